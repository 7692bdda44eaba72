//! Secrets in the settings, given inline, in a file or in an environment variable.

use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tidings_common::{
    secret::{self, SecretFile},
    shell_syntax::{self, Finding},
    text_file::redact_path,
};

use super::SettingsError;
use crate::log;

/// String that is redacted in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Secret(String);

impl Secret {
    #[cfg(test)]
    pub(crate) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// An inline secret, or the name of the environment variable that holds it.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "a secret must be a string, or { env = \"VARIABLE\" }"
)]
pub(super) enum SecretSource {
    Text(String),
    Variable { env: String },
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Resolves a secret that may be unset.
pub(super) fn optional_secret(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Option<Secret>, SettingsError> {
    match (&text, &file) {
        (None, None) => Ok(None),
        _ => required_secret(name, text, file).map(Some),
    }
}

/// Resolves a secret from exactly one of its inline and file settings.
pub(super) fn required_secret(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Secret, SettingsError> {
    let secret = read(name.to_owned(), text, file)?;
    match secret.0.trim().is_empty() {
        true => Err(SettingsError::Empty(name.to_owned())),
        false => Ok(secret),
    }
}

fn read(
    name: String,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Secret, SettingsError> {
    let secret = match (text, file) {
        (Some(_), Some(_)) => return Err(SettingsError::ConflictingSources { name }),
        (None, None) => return Err(SettingsError::Missing { name }),
        (Some(SecretSource::Text(text)), None) => text,
        (Some(SecretSource::Variable { env: variable }), None) => match env::var(&variable) {
            Ok(text) if !text.is_empty() => text,
            _ => {
                let variable = redact_variable(variable);
                return Err(SettingsError::UnsetVariable { name, variable });
            }
        },
        (None, Some(path)) => {
            let key = format!("{name}_file");
            check_shell_syntax(&key, shell_syntax::check_path(&path.to_string_lossy()))?;
            let file = SecretFile::read(&credential_path(&path)).map_err(|error| {
                let path = redact_path(&path);
                SettingsError::Invalid {
                    name: key,
                    why: format!("{path} cannot be read: {error}"),
                }
            })?;
            file.bom_warning().inspect(|message| warn(&name, message));
            file.text
        }
    };
    let advice = format!("write the value itself, {{ env = \"VARIABLE\" }}, or set {name}_file");
    check_shell_syntax(&name, shell_syntax::check_secret(&secret, &advice))?;
    secret::warning(&secret).inspect(|message| warn(&name, message));
    Ok(Secret(secret))
}

/// Turns a finding about unexpanded shell syntax into an error or a warning.
pub(super) fn check_shell_syntax(
    name: &str,
    finding: Option<Finding>,
) -> Result<(), SettingsError> {
    match finding {
        Some(Finding::Reject(reason)) => {
            return Err(SettingsError::Invalid {
                name: name.to_owned(),
                why: reason,
            });
        }
        Some(Finding::Warn(message)) => warn(name, &message),
        None => {}
    }
    Ok(())
}

fn warn(name: &str, message: &str) {
    log::write(format_args!("warning: {name}: {message}"));
}

/// Returns a variable name for display, or `***` if it looks like a secret itself.
fn redact_variable(variable: String) -> String {
    let is_name =
        variable.len() < 16 || variable.contains('_') && variable == variable.to_uppercase();
    if is_name { variable } else { "***".into() }
}

/// Resolves the path of a secret file. Under systemd, `LoadCredential=` files are in
/// `$CREDENTIALS_DIRECTORY`. Interactive commands lack that directory and fall back to
/// `/etc/credstore`.
fn credential_path(path: &Path) -> PathBuf {
    if let Some(dir) = env::var_os("CREDENTIALS_DIRECTORY") {
        return Path::new(&dir).join(path);
    }
    let stored = format!("/etc/credstore/tidings-trader.{}", path.display());
    let stored = Some(PathBuf::from(stored)).filter(|stored| !path.exists() && stored.exists());
    stored.unwrap_or_else(|| path.to_owned())
}
