//! Secrets in the settings, given inline, in a file or in an environment variable.

use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use tidings_common::{
    secret::{self, Secret, SecretFile},
    shell_syntax::{self, UnexpandedShellSyntax},
    text_file::redact_path,
};

use super::SettingsError;

/// An inline secret, or the name of the environment variable that holds it.
#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "a secret must be a string, or { env = \"VARIABLE\" }"
)]
pub(super) enum SecretSource {
    Inline(String),
    EnvVariable { env: String },
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Resolves a secret that may be unset.
pub(super) fn resolve_optional_secret(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Option<Secret>, SettingsError> {
    match (&text, &file) {
        (None, None) => Ok(None),
        _ => resolve_required_secret(name, text, file).map(Some),
    }
}

/// Resolves a secret from exactly one of its inline and file settings.
pub(super) fn resolve_required_secret(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Secret, SettingsError> {
    let secret = read_secret(name.to_owned(), text, file)?;
    match secret.expose().trim().is_empty() {
        true => Err(SettingsError::EmptySetting(name.to_owned())),
        false => Ok(secret),
    }
}

fn read_secret(
    name: String,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Secret, SettingsError> {
    let secret = match (text, file) {
        (Some(_), Some(_)) => return Err(SettingsError::ConflictingSecretSources { name }),
        (None, None) => return Err(SettingsError::MissingSetting { name }),
        (Some(SecretSource::Inline(text)), None) => text,
        (Some(SecretSource::EnvVariable { env: variable }), None) => match env::var(&variable) {
            Ok(text) if !text.is_empty() => text,
            _ => {
                let variable = redact_if_secret_like(variable);
                return Err(SettingsError::UnsetEnvVariable { name, variable });
            }
        },
        (None, Some(path)) => {
            let key = format!("{name}_file");
            report_unexpanded_shell_syntax(
                &key,
                shell_syntax::check_unexpanded_path(&path.to_string_lossy()),
            )?;
            let file = SecretFile::read(&resolve_credential_path(&path)).map_err(|error| {
                let path = redact_path(&path);
                SettingsError::InvalidSetting {
                    name: key,
                    why: format!("{path} cannot be read: {error}"),
                }
            })?;
            file.bom_warning()
                .inspect(|message| log_setting_warning(&name, message));
            file.text
        }
    };
    let advice = format!("write the value itself, {{ env = \"VARIABLE\" }}, or set {name}_file");
    report_unexpanded_shell_syntax(
        &name,
        shell_syntax::check_unexpanded_secret(&secret, &advice),
    )?;
    secret::copy_paste_mistake_warning(&secret)
        .inspect(|message| log_setting_warning(&name, message));
    Ok(Secret::new(secret))
}

/// Returns an error or logs a warning if the `finding` says that setting `name` contains unexpanded
/// shell syntax, such as `$VAR`.
pub(super) fn report_unexpanded_shell_syntax(
    name: &str,
    finding: Option<UnexpandedShellSyntax>,
) -> Result<(), SettingsError> {
    match finding {
        Some(UnexpandedShellSyntax::Reject(reason)) => {
            return Err(SettingsError::InvalidSetting {
                name: name.to_owned(),
                why: reason,
            });
        }
        Some(UnexpandedShellSyntax::Warn(message)) => log_setting_warning(name, &message),
        None => {}
    }
    Ok(())
}

fn log_setting_warning(name: &str, message: &str) {
    tracing::warn!("{name}: {message}");
}

/// Returns a variable name for display, or `***` if it looks like a secret itself.
fn redact_if_secret_like(variable: String) -> String {
    let is_name =
        variable.len() < 16 || variable.contains('_') && variable == variable.to_uppercase();
    if is_name { variable } else { "***".into() }
}

/// Resolves the path of a secret file. Under systemd, `LoadCredential=` files are in
/// `$CREDENTIALS_DIRECTORY`. Interactive commands and `ExecReload=` lack that directory, and fall
/// back to `/etc/credstore`.
fn resolve_credential_path(path: &Path) -> PathBuf {
    let dir = env::var_os("CREDENTIALS_DIRECTORY").unwrap_or_default();
    let given = Path::new(&dir).join(path);
    let stored = PathBuf::from(format!("/etc/credstore/tidings-trader.{}", path.display()));
    if !given.exists() && stored.exists() {
        stored
    } else {
        given
    }
}
