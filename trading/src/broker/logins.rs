//! Users' broker logins, stored encrypted on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tidings_common::{files, secret::Secret};
use tidings_trading_common::timestamp::now_ms;

use super::BrokerError;
use crate::cipher::Cipher;

mod sharing;

pub(crate) use sharing::SharedLogins;
use sharing::{LoginScope, Membership};

/// Lifetime of a Schwab login. Refreshing tokens does not extend it.
const SCHWAB_LOGIN_LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// Decrypted contents of a login file.
#[derive(Clone, Default, Deserialize, Serialize)]
struct StoredLogin {
    token: String,
    /// Time of the login, in Unix ms.
    #[serde(rename = "since")]
    logged_in_at: u64,
    /// Broker account number that the user selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "account")]
    selected_account_number: Option<String>,
    /// Accounts that may share the login. Absent at Alpaca, and in files of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<LoginScope>,
    /// Number of times that the token was rotated, which identifies the latest of several copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rotations: Option<u64>,
}

/// Returns the broker account number bound to an account name, once confirmed.
pub(crate) fn read_confirmed_account_number(dir: &Path, name: &str) -> Option<String> {
    let number = fs::read_to_string(dir.join(format!("account-{name}")));
    number.ok().filter(|number| !number.is_empty())
}

/// Deletes an account's stored login.
pub(crate) fn delete_login(dir: &Path, name: &str) -> io::Result<()> {
    files::remove_if_exists(&login_file_path(dir, name))
}

/// Replaces the stored login with an empty file, which marks the account as disconnected until the
/// next login.
pub(crate) fn mark_disconnected(dir: &Path, name: &str) -> io::Result<()> {
    files::write_atomic(&login_file_path(dir, name), b"")
}

pub(crate) fn is_disconnected(dir: &Path, name: &str) -> bool {
    fs::metadata(login_file_path(dir, name)).is_ok_and(|file| file.len() == 0)
}

fn login_file_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("login-{name}"))
}

/// An account's broker login: its token, expiry and selected account number.
pub(crate) struct BrokerLogin {
    /// Account name. It is authenticated with the file, so another account's file does not decrypt.
    account_name: String,
    path: PathBuf,
    cipher: Option<Cipher>,
    /// Time from login to expiry, if logins expire.
    pub(crate) lifetime_ms: Option<u64>,
    stored_login: Mutex<Option<StoredLogin>>,
    /// Time at which the broker first rejected the token, in Unix ms.
    revoked_at: Mutex<Option<u64>>,
    /// Link to the user's other Schwab accounts.
    membership: OnceLock<Membership>,
    /// Whether writes are disabled. Locked during each write.
    are_writes_disabled: Mutex<bool>,
}

impl BrokerLogin {
    /// Opens an account's login, loading the stored token if there is one.
    pub(crate) fn open(dir: &Path, name: &str, key: Option<&Secret>) -> Self {
        let login = Self {
            account_name: name.to_owned(),
            path: login_file_path(dir, name),
            cipher: key.map(Cipher::new),
            lifetime_ms: Some(SCHWAB_LOGIN_LIFETIME_MS),
            stored_login: Mutex::default(),
            revoked_at: Mutex::default(),
            membership: OnceLock::new(),
            are_writes_disabled: Mutex::default(),
        };
        let stored = login.read_login_file();
        *login.stored_login() = stored;
        login
    }

    /// Creates an in-memory login from a given token.
    pub(crate) fn from_token(token: &str) -> Self {
        let stored = StoredLogin {
            token: token.to_owned(),
            logged_in_at: 0,
            ..StoredLogin::default()
        };
        Self {
            account_name: String::new(),
            path: PathBuf::new(),
            cipher: None,
            lifetime_ms: None,
            stored_login: Mutex::new(Some(stored)),
            revoked_at: Mutex::default(),
            membership: OnceLock::new(),
            are_writes_disabled: Mutex::default(),
        }
    }

    /// Returns the token. The error explains how to log in.
    pub(crate) fn token(&self) -> Result<String, BrokerError> {
        let stored = self
            .stored_login()
            .as_ref()
            .map(|stored| stored.token.clone());
        stored.ok_or_else(|| BrokerError::ManualActionRequired {
            problem: "nobody has logged in at the broker".into(),
            remedy: match self.cipher {
                Some(_) => self.login_instructions(),
                None => "set token_key, which is required to encrypt logins".into(),
            },
        })
    }

    /// Records that the broker rejected the token, and returns the error to report.
    pub(crate) fn mark_token_revoked(&self, reason: &str) -> BrokerError {
        self.revoked_at.lock().get_or_insert_with(now_ms);
        BrokerError::ManualActionRequired {
            problem: "the login at the broker has ended, log in again".into(),
            remedy: format!("{} ({reason})", self.login_instructions()),
        }
    }

    fn login_instructions(&self) -> String {
        match self.account_name.as_str() {
            "" => "obtain a new refresh token".into(),
            name => format!("`tidings-trader login {name}`"),
        }
    }

    /// Returns when the login expires or was revoked, in Unix ms.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        let logged_in_at = self.stored_login().as_ref()?.logged_in_at;
        let expiry = self.lifetime_ms.map(|lifetime| logged_in_at + lifetime);
        expiry.into_iter().chain(*self.revoked_at.lock()).min()
    }

    /// Records that the broker accepted the token.
    pub(crate) fn mark_token_valid(&self) {
        *self.revoked_at.lock() = None;
    }

    /// Stores the token of a new login that gives access to `account_numbers`, and shares it.
    pub(crate) fn store_new_token(
        &self,
        token: &str,
        account_numbers: &[String],
        now: u64,
    ) -> io::Result<()> {
        self.share_new_token(token, account_numbers, now);
        self.update(|_| Some(self.describe_login(token, account_numbers, now)))?;
        self.mark_token_valid();
        Ok(())
    }

    /// Stores the selected broker account number.
    pub(crate) fn select_account(&self, number: &str) -> io::Result<()> {
        if self.stored_login().is_none() {
            return Err(io::Error::other("not logged in"));
        }
        let selected_account_number = Some(number.to_owned());
        self.update(|stored| {
            Some(StoredLogin {
                selected_account_number,
                ..stored?
            })
        })
    }

    /// Stores a rotated refresh token in each account whose token is still `old`.
    pub(crate) fn store_rotated_refresh_token(&self, old: &str, new: &str) {
        let rotate = |login: &Self| {
            let written = login.update(|stored| {
                let stored = stored.filter(|stored| stored.token == old)?;
                Some(StoredLogin {
                    token: new.to_owned(),
                    rotations: Some(stored.rotations.unwrap_or(0) + 1),
                    ..stored
                })
            });
            if let Err(error) = written {
                tracing::error!(account = %login.account_name, "failed to store the refreshed broker login: {error}");
            }
        };
        // This account comes first, so that one that starts meanwhile copies the new token.
        rotate(self);
        self.siblings().iter().for_each(|sibling| rotate(sibling));
    }

    /// Returns whether logins can be stored, which requires `token_key`.
    pub(crate) fn can_persist(&self) -> bool {
        self.cipher.is_some()
    }

    /// Returns the broker account number that the account's name is bound to.
    pub(crate) fn confirmed_account_number(&self) -> Option<String> {
        read_confirmed_account_number(self.path.parent()?, &self.account_name)
    }

    /// Returns the confirmed broker account number, or else the one that the user selected.
    pub(crate) fn account_number(&self) -> Option<String> {
        self.confirmed_account_number().or_else(|| {
            self.stored_login()
                .as_ref()?
                .selected_account_number
                .clone()
        })
    }

    /// Disables writes. Once this returns, no login or refresh in flight can write the file.
    pub(crate) fn disable_writes(&self) {
        *self.are_writes_disabled.lock() = true;
    }

    /// Atomically replaces the login with the result of `change`, if there is one.
    fn update(
        &self,
        change: impl FnOnce(Option<StoredLogin>) -> Option<StoredLogin>,
    ) -> io::Result<()> {
        let is_closed = self.are_writes_disabled.lock();
        if *is_closed {
            return Err(io::Error::other(
                "the account was changed or removed during the login",
            ));
        }
        let mut current = self.stored_login();
        let Some(stored) = change(current.clone()) else {
            return Ok(());
        };
        // Update memory even if the write fails, since the old token may already be invalid.
        *current = Some(stored.clone());
        drop(current);
        let cipher = self.cipher.as_ref();
        let cipher = cipher.ok_or_else(|| io::Error::other("token_key is not set"))?;
        files::write_atomic(&self.path, &cipher.encrypt(&self.account_name, &stored)?)
    }

    fn read_login_file(&self) -> Option<StoredLogin> {
        let text = fs::read(&self.path).ok()?;
        self.cipher.as_ref()?.decrypt(&self.account_name, &text)
    }

    fn stored_login(&self) -> MutexGuard<'_, Option<StoredLogin>> {
        self.stored_login.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_restored_only_with_same_key_and_name() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str, key: Option<&str>| {
            let key = key.map(Secret::new);
            BrokerLogin::open(dir.path(), name, key.as_ref())
        };
        let login = open("ann", Some("key"));
        let reason = |login: &BrokerLogin| login.token().unwrap_err().to_string();
        assert!(reason(&login).contains("login ann"));
        login.store_new_token("shown nowhere", &[], 7).unwrap();
        login.store_rotated_refresh_token("other", "nor that");
        login.store_rotated_refresh_token("shown nowhere", "nor this, ever");
        login.select_account("22222222").unwrap();
        let file = dir.path().join("login-ann");
        assert!(!fs::read_to_string(&file).unwrap().contains("this, ever"));
        let reopened = open("ann", Some("key"));
        assert_eq!(reopened.token(), Ok("nor this, ever".into()));
        assert_eq!(reopened.expires_at(), Some(SCHWAB_LOGIN_LIFETIME_MS + 7));
        assert_eq!(reopened.account_number().as_deref(), Some("22222222"));
        // The broker may revoke a login early.
        reopened.store_new_token("new", &[], now_ms()).unwrap();
        reopened.mark_token_revoked("why");
        assert!(reopened.expires_at().unwrap() <= now_ms());
        assert!(open("ann", Some("other")).token().is_err());
        assert!(reason(&open("ann", None)).contains("token_key"));
        fs::copy(&file, dir.path().join("login-bob")).unwrap();
        assert!(open("bob", Some("key")).token().is_err());

        reopened.disable_writes();
        mark_disconnected(dir.path(), "ann").unwrap();
        reopened.store_rotated_refresh_token("new", "renewed late");
        assert!(reopened.store_new_token("redeemed late", &[], 8).is_err());
        assert!(is_disconnected(dir.path(), "ann"));
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "login").assert_round_trip::<StoredLogin>();
    }
}
