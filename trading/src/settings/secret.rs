//! Secrets in the settings: as they are written, in files of their own, or in the environment.

use std::{
    env, fmt, fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use super::SettingsError;

/// A text that is shown nowhere.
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

/// A secret as it is written, or the variable of the environment that has it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a secret is a text, or { env = \"VARIABLE\" }")]
pub(super) enum SecretSource {
    Text(String),
    Variable { env: String },
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The secret that is set, if any is.
pub(super) fn perhaps(
    name: &str,
    text: Option<SecretSource>,
    file: Option<PathBuf>,
) -> Result<Option<Secret>, SettingsError> {
    match (&text, &file) {
        (None, None) => Ok(None),
        _ => one(name, text, file).map(Some),
    }
}

/// The secret that is set, in the one way or the other.
pub(super) fn one(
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
    match (text, file) {
        (Some(_), Some(_)) => Err(SettingsError::Both { name }),
        (None, None) => Err(SettingsError::Missing { name }),
        (Some(SecretSource::Text(text)), None) => Ok(Secret(text)),
        (Some(SecretSource::Variable { env: variable }), None) => match env::var(&variable) {
            Ok(text) if !text.is_empty() => Ok(Secret(text)),
            _ => Err(SettingsError::Variable { name, variable }),
        },
        (None, Some(path)) => {
            let path = credential(path);
            match fs::read_to_string(&path) {
                Ok(text) => Ok(Secret(text.trim().to_owned())),
                Err(error) => Err(SettingsError::File { path, error }),
            }
        }
    }
}

/// The file of a secret: systemd puts what LoadCredential= names into a folder of its own. For commands that
/// somebody types there is none, so they take it from where systemd has it.
fn credential(path: PathBuf) -> PathBuf {
    if let Some(folder) = env::var_os("CREDENTIALS_DIRECTORY") {
        return Path::new(&folder).join(path);
    }
    let kept = format!("/etc/credstore/tidings-trader.{}", path.display());
    let kept = Some(PathBuf::from(kept)).filter(|kept| !path.exists() && kept.exists());
    kept.unwrap_or(path)
}
