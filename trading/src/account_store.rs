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

use crate::{
    cipher::Cipher,
    files,
    settings::{Account, AccountRequest, Settings, SettingsError},
};

/// Fields of an account request, without `name`.
pub(crate) type AccountFields = Map<String, Value>;

/// Decrypted contents of an account's file.
#[derive(Deserialize, Serialize)]
pub(crate) struct StoredAccount {
    pub(crate) fields: AccountFields,
    /// Whether the account's broker key was deleted.
    pub(crate) is_disconnected: bool,
}

impl StoredAccount {
    pub(crate) fn resolve(&self, name: &str) -> Result<Account, SettingsError> {
        let request = AccountRequest::deserialize(&self.fields);
        let request = request.map_err(|error| {
            SettingsError::Request(tidings_common::secret::redact_serde_error(
                &error.to_string(),
            ))
        })?;
        request.resolve(name, self.is_disconnected)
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
            cipher: settings.token_key.as_ref().map(Cipher::new),
        }
    }

    /// Loads all stored accounts. Fails if any cannot be read, because its open orders would go
    /// unmonitored.
    pub(crate) fn load_all(&self) -> Result<BTreeMap<String, Account>, SettingsError> {
        let mut accounts = BTreeMap::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(accounts),
            entries => entries.map_err(file_error(&self.dir))?,
        };
        for entry in entries {
            let name = entry.map_err(file_error(&self.dir))?.file_name();
            // Account names contain no dot; temporary files left by an interrupted write do.
            if let Some(name) = name.to_str().filter(|name| !name.contains('.')) {
                accounts.insert(name.to_owned(), self.load(name)?.resolve(name)?);
            }
        }
        Ok(accounts)
    }

    pub(crate) fn load(&self, name: &str) -> Result<StoredAccount, SettingsError> {
        let path = self.dir.join(name);
        let text = fs::read(&path).map_err(file_error(&path))?;
        let cipher = self.cipher.as_ref();
        let stored = cipher.and_then(|cipher| cipher.decrypt(&cipher_purpose(name), &text));
        stored.ok_or(SettingsError::Undecryptable(path))
    }

    pub(crate) fn save(&self, name: &str, account: &StoredAccount) -> io::Result<()> {
        let cipher = self.cipher.as_ref();
        let cipher = cipher.ok_or_else(|| io::Error::other("token_key is not set"))?;
        if !self.dir.exists() {
            fs::DirBuilder::new().mode(0o700).create(&self.dir)?;
            files::sync_dir(&self.dir.join(".."))?;
        }
        let text = cipher.encrypt(&cipher_purpose(name), account)?;
        files::write_atomic(&self.dir.join(name), &text)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        files::remove_if_exists(&self.dir.join(name))
    }
}

fn cipher_purpose(name: &str) -> String {
    format!("account:{name}")
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> SettingsError {
    move |error| SettingsError::File {
        path: path.to_owned(),
        error,
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "account").assert_round_trip::<StoredAccount>();
    }
}
