//! Storage for accounts added through the API. Each is a file in `accounts`, encrypted with
//! `token_key`.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidings_common::files;

use crate::{
    cipher::Cipher,
    settings::{AccountRequest, AccountSettings, Settings, SettingsError},
};

/// JSON fields of an API request that adds or updates an account, without the account's `name`.
pub(crate) type AccountJsonFields = Map<String, Value>;

/// Decrypted contents of an account's file.
#[derive(Deserialize, Serialize)]
pub(crate) struct StoredAccount {
    #[serde(rename = "fields")]
    pub(crate) request_fields: AccountJsonFields,
    /// Whether the account's broker key was deleted.
    pub(crate) is_disconnected: bool,
}

impl StoredAccount {
    pub(crate) fn to_account_settings(&self, name: &str) -> Result<AccountSettings, SettingsError> {
        let request = AccountRequest::deserialize(&self.request_fields);
        let request = request.map_err(|error| {
            SettingsError::InvalidAccountRequest(tidings_common::secret::redact_serde_error(
                &error.to_string(),
            ))
        })?;
        request.into_account_settings(name, self.is_disconnected)
    }
}

pub(crate) struct AccountStore {
    dir: PathBuf,
    cipher: Option<Cipher>,
}

impl AccountStore {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            dir: settings.data_dir.join("accounts"),
            cipher: settings.token_encryption_key.as_ref().map(Cipher::new),
        }
    }

    /// Loads all stored accounts. Fails if any cannot be read, because its open orders would go
    /// unmonitored.
    pub(crate) fn load_all(&self) -> Result<BTreeMap<String, AccountSettings>, SettingsError> {
        let mut accounts = BTreeMap::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(accounts),
            entries => entries.map_err(io_to_settings_error_mapper(&self.dir))?,
        };
        for entry in entries {
            let name = entry
                .map_err(io_to_settings_error_mapper(&self.dir))?
                .file_name();
            // Account names contain no dot; temporary files left by an interrupted write do.
            if let Some(name) = name.to_str().filter(|name| !name.contains('.')) {
                accounts.insert(name.to_owned(), self.load(name)?.to_account_settings(name)?);
            }
        }
        Ok(accounts)
    }

    pub(crate) fn load(&self, name: &str) -> Result<StoredAccount, SettingsError> {
        let path = self.dir.join(name);
        let text = fs::read(&path).map_err(io_to_settings_error_mapper(&path))?;
        let cipher = self.cipher.as_ref();
        let stored = cipher.and_then(|cipher| cipher.decrypt(&encryption_context(name), &text));
        stored.ok_or(SettingsError::UndecryptableFile(path))
    }

    pub(crate) fn save(&self, name: &str, account: &StoredAccount) -> io::Result<()> {
        let cipher = self.cipher.as_ref();
        let cipher = cipher.ok_or_else(|| io::Error::other("token_key is not set"))?;
        if !self.dir.exists() {
            fs::DirBuilder::new().mode(0o700).create(&self.dir)?;
            files::sync_dir(&self.dir.join(".."))?;
        }
        let text = cipher.encrypt(&encryption_context(name), account)?;
        files::write_atomic(&self.dir.join(name), &text)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        files::remove_if_exists(&self.dir.join(name))
    }
}

fn encryption_context(name: &str) -> String {
    format!("account:{name}")
}

fn io_to_settings_error_mapper(path: &Path) -> impl Fn(io::Error) -> SettingsError {
    move |error| SettingsError::FileUnreadable {
        path: path.to_owned(),
        error,
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "account").assert_round_trip::<StoredAccount>();
    }
}
