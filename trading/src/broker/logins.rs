//! Users' broker logins, stored encrypted on disk.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use serde::{Deserialize, Serialize};

use super::BrokerError;
use crate::{cipher::Cipher, files, locks::lock, log, settings::Secret, timestamp::now_ms};

/// Lifetime of a Schwab login. Refreshing tokens does not extend it.
const SCHWAB_LOGIN_LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// Decrypted contents of a login file.
#[derive(Clone, Deserialize, Serialize)]
struct StoredLogin {
    token: String,
    /// Unix time in ms.
    #[serde(rename = "since")]
    logged_in_at: u64,
    /// Broker account number that the user selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    account: Option<String>,
}

/// Returns the broker account number bound to an account name, once confirmed.
pub(crate) fn confirmed_account_number(dir: &Path, name: &str) -> Option<String> {
    let number = fs::read_to_string(dir.join(format!("account-{name}")));
    number.ok().filter(|number| !number.is_empty())
}

/// Deletes an account's stored login.
pub(crate) fn delete(dir: &Path, name: &str) -> io::Result<()> {
    files::remove_if_exists(&path(dir, name))
}

/// Replaces the stored login with an empty file, which marks the account as disconnected until the
/// next login.
pub(crate) fn disconnect(dir: &Path, name: &str) -> io::Result<()> {
    files::write_atomic(&path(dir, name), b"")
}

pub(crate) fn is_disconnected(dir: &Path, name: &str) -> bool {
    fs::metadata(path(dir, name)).is_ok_and(|file| file.len() == 0)
}

fn path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("login-{name}"))
}

/// An account's broker login: its token, expiry and selected account number.
pub(crate) struct BrokerLogin {
    /// Account name. It is authenticated with the file, so another account's file does not decrypt.
    name: String,
    path: PathBuf,
    cipher: Option<Cipher>,
    /// Time from login to expiry, if logins expire.
    pub(crate) lifetime_ms: Option<u64>,
    stored: Mutex<Option<StoredLogin>>,
    /// Time at which the broker first rejected the token, in Unix ms.
    revoked_at: Mutex<Option<u64>>,
    /// Whether writes are disabled. Locked during each write.
    is_closed: Mutex<bool>,
}

impl BrokerLogin {
    /// Opens an account's login, loading the stored token if there is one.
    pub(crate) fn open(dir: &Path, name: &str, key: Option<&Secret>) -> Self {
        let login = Self {
            name: name.to_owned(),
            path: path(dir, name),
            cipher: key.map(Cipher::new),
            lifetime_ms: Some(SCHWAB_LOGIN_LIFETIME_MS),
            stored: Mutex::default(),
            revoked_at: Mutex::default(),
            is_closed: Mutex::default(),
        };
        let stored = login.read();
        *login.stored() = stored;
        login
    }

    /// Creates an in-memory login from a given token.
    pub(crate) fn from_token(token: &str) -> Self {
        let stored = StoredLogin {
            token: token.to_owned(),
            logged_in_at: 0,
            account: None,
        };
        Self {
            name: String::new(),
            path: PathBuf::new(),
            cipher: None,
            lifetime_ms: None,
            stored: Mutex::new(Some(stored)),
            revoked_at: Mutex::default(),
            is_closed: Mutex::default(),
        }
    }

    /// Returns the token. The error explains how to log in.
    pub(crate) fn token(&self) -> Result<String, BrokerError> {
        let stored = self.stored().as_ref().map(|stored| stored.token.clone());
        stored.ok_or_else(|| BrokerError::ActionRequired {
            problem: "nobody has logged in at the broker".into(),
            remedy: match self.cipher {
                Some(_) => self.login_hint(),
                None => "set token_key, which is required to encrypt logins".into(),
            },
        })
    }

    /// Records that the broker rejected the token, and returns the error to report.
    pub(crate) fn mark_revoked(&self, reason: &str) -> BrokerError {
        lock(&self.revoked_at).get_or_insert_with(now_ms);
        BrokerError::ActionRequired {
            problem: "the login at the broker has ended, log in again".into(),
            remedy: format!("{} ({reason})", self.login_hint()),
        }
    }

    fn login_hint(&self) -> String {
        match self.name.as_str() {
            "" => "obtain a new refresh token".into(),
            name => format!("`tidings-trader login {name}`"),
        }
    }

    /// Returns when the login expires or was revoked, in Unix ms.
    pub(crate) fn expires_at(&self) -> Option<u64> {
        let logged_in_at = self.stored().as_ref()?.logged_in_at;
        let expiry = self.lifetime_ms.map(|lifetime| logged_in_at + lifetime);
        expiry.into_iter().chain(*lock(&self.revoked_at)).min()
    }

    /// Records that the broker accepted the token.
    pub(crate) fn mark_valid(&self) {
        *lock(&self.revoked_at) = None;
    }

    /// Stores the token of a new login.
    pub(crate) fn store_new(&self, token: &str, now: u64) -> io::Result<()> {
        self.persist(StoredLogin {
            token: token.to_owned(),
            logged_in_at: now,
            account: None,
        })?;
        self.mark_valid();
        Ok(())
    }

    /// Stores the selected broker account number.
    pub(crate) fn select_account(&self, number: &str) -> io::Result<()> {
        let stored = self.stored().clone();
        let stored = stored.ok_or_else(|| io::Error::other("not logged in"))?;
        let account = Some(number.to_owned());
        self.persist(StoredLogin { account, ..stored })
    }

    /// Stores a rotated refresh token, unless a new login has replaced `old` meanwhile.
    pub(crate) fn rotate_token(&self, old: &str, new: &str) {
        let stored = self.stored().clone();
        if let Some(stored) = stored.filter(|stored| stored.token == old) {
            let token = new.to_owned();
            if let Err(error) = self.persist(StoredLogin { token, ..stored }) {
                log::write(format_args!(
                    "failed to store the refreshed broker login: {error}"
                ));
            }
        }
    }

    /// Returns whether logins can be stored, which requires `token_key`.
    pub(crate) fn can_persist(&self) -> bool {
        self.cipher.is_some()
    }

    /// Returns the confirmed broker account number, or else the one that the user selected.
    pub(crate) fn account_number(&self) -> Option<String> {
        let known = self.path.parent();
        let known = known.and_then(|dir| confirmed_account_number(dir, &self.name));
        known.or_else(|| self.stored().as_ref()?.account.clone())
    }

    /// Disables writes. Once this returns, no login or refresh in flight can write the file.
    pub(crate) fn close(&self) {
        *lock(&self.is_closed) = true;
    }

    fn persist(&self, stored: StoredLogin) -> io::Result<()> {
        let is_closed = lock(&self.is_closed);
        if *is_closed {
            return Err(io::Error::other(
                "the account was changed or removed during the login",
            ));
        }
        // Update memory even if the write fails, since the old token may already be invalid.
        *self.stored() = Some(stored.clone());
        let cipher = self.cipher.as_ref();
        let cipher = cipher.ok_or_else(|| io::Error::other("token_key is not set"))?;
        files::write_atomic(&self.path, &cipher.encrypt(&self.name, &stored)?)
    }

    fn read(&self) -> Option<StoredLogin> {
        let text = fs::read(&self.path).ok()?;
        self.cipher.as_ref()?.decrypt(&self.name, &text)
    }

    fn stored(&self) -> MutexGuard<'_, Option<StoredLogin>> {
        lock(&self.stored)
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
        login.store_new("shown nowhere", 7).unwrap();
        login.rotate_token("other", "nor that");
        login.rotate_token("shown nowhere", "nor this, ever");
        login.select_account("22222222").unwrap();
        let file = dir.path().join("login-ann");
        assert!(!fs::read_to_string(&file).unwrap().contains("this, ever"));
        let reopened = open("ann", Some("key"));
        assert_eq!(reopened.token(), Ok("nor this, ever".into()));
        assert_eq!(reopened.expires_at(), Some(SCHWAB_LOGIN_LIFETIME_MS + 7));
        assert_eq!(reopened.account_number().as_deref(), Some("22222222"));
        // The broker may revoke a login early.
        reopened.store_new("new", now_ms()).unwrap();
        reopened.mark_revoked("why");
        assert!(reopened.expires_at().unwrap() <= now_ms());
        assert!(open("ann", Some("other")).token().is_err());
        assert!(reason(&open("ann", None)).contains("token_key"));
        fs::copy(&file, dir.path().join("login-bob")).unwrap();
        assert!(open("bob", Some("key")).token().is_err());

        reopened.close();
        disconnect(dir.path(), "ann").unwrap();
        reopened.rotate_token("new", "renewed late");
        assert!(reopened.store_new("redeemed late", 8).is_err());
        assert!(is_disconnected(dir.path(), "ann"));
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "login").assert_round_trip::<StoredLogin>();
    }
}
