//! Binds an account name to one account number at the broker.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use tidings_common::files;

/// The broker account that an account name stands for.
pub(crate) struct AccountIdentity {
    /// The broker's account number, once known.
    account_number: OnceLock<String>,
    /// File that stores the broker's account number.
    account_number_path: PathBuf,
}

impl AccountIdentity {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            account_number: OnceLock::new(),
            account_number_path: dir.join(format!("account-{account}")),
        }
    }

    /// Returns the broker's account number, once known.
    pub(crate) fn account_number(&self) -> Option<&str> {
        self.account_number.get().map(String::as_str)
    }

    /// Binds the account name to a broker account number on first use. Returns the previously bound
    /// number if it differs, or an I/O error's message.
    pub(super) fn bind_account_number(&self, number: &str) -> Option<String> {
        match fs::read_to_string(&self.account_number_path) {
            // An empty file counts as unbound.
            Ok(before) if !before.is_empty() => (before != number).then_some(before),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Some(error.to_string()),
            _ => {
                let written = files::write_atomic(&self.account_number_path, number.as_bytes());
                written.err().map(|error| error.to_string())
            }
        }
    }

    /// Records the number that the broker reports. Only the first call has an effect.
    pub(super) fn set_account_number(&self, number: String) {
        let _ = self.account_number.set(number);
    }
}
