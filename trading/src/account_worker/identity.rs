//! Binds an account name to one account number at the broker.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use tidings_common::files;

use crate::broker::logins::read_confirmed_account_number;

/// The broker account that an account name stands for.
pub(crate) struct AccountIdentity {
    /// The broker's account number, once known.
    account_number: Mutex<Option<String>>,
    /// File that stores the broker's account number.
    account_number_path: PathBuf,
}

impl AccountIdentity {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            account_number: Mutex::new(read_confirmed_account_number(dir, account)),
            account_number_path: dir.join(format!("account-{account}")),
        }
    }

    /// Returns the broker's account number, once known.
    pub(crate) fn account_number(&self) -> Option<String> {
        self.account_number.lock().clone()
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

    /// Records the number that the broker reports, or `None` if the account's user must not see it.
    pub(super) fn set_account_number(&self, number: Option<&str>) {
        *self.account_number.lock() = number.map(str::to_owned);
    }
}
