//! Users' logins at brokers: on the disk they are encrypted.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use serde::{Deserialize, Serialize};

use crate::{
    broker::Failure, cipher::Cipher, files, locks::lock, log, settings::Secret, timestamp::now_ms,
};

/// A login at Schwab holds so long, whatever is renewed meanwhile, in ms.
const LASTS: u64 = 7 * 24 * 3_600_000;

/// What a login is worth.
#[derive(Clone, Deserialize, Serialize)]
struct StoredLogin {
    token: String,
    /// When the user has logged in, in ms since 1970.
    since: u64,
    /// Which of its accounts the user has chosen, by the broker's number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    account: Option<String>,
}

/// The broker's number for an account of ours, once the broker has confirmed it.
pub(crate) fn confirmed(folder: &Path, name: &str) -> Option<String> {
    let number = fs::read_to_string(folder.join(format!("account-{name}")));
    number.ok().filter(|number| !number.is_empty())
}

/// Deletes the stored login of an account.
pub(crate) fn delete(folder: &Path, name: &str) -> io::Result<()> {
    files::remove(&path(folder, name))
}

/// Replaces the stored login with an empty file, which marks the account as disconnected until the
/// next login.
pub(crate) fn disconnect(folder: &Path, name: &str) -> io::Result<()> {
    files::write(&path(folder, name), b"")
}

pub(crate) fn is_disconnected(folder: &Path, name: &str) -> bool {
    fs::metadata(path(folder, name)).is_ok_and(|file| file.len() == 0)
}

fn path(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("login-{name}"))
}

/// One account's login.
pub(crate) struct Login {
    /// The account it is for: another one's file is none of it.
    name: String,
    path: PathBuf,
    key: Option<Cipher>,
    /// How long it holds after the user has logged in, if it expires.
    pub(crate) lifetime_ms: Option<u64>,
    held: Mutex<Option<StoredLogin>>,
    /// Since when the broker takes it no more, in ms since 1970.
    over: Mutex<Option<u64>>,
    /// Locked during each write.
    is_closed: Mutex<bool>,
}

impl Login {
    /// The login of an account, if its user has one.
    pub(crate) fn open(folder: &Path, name: &str, key: Option<&Secret>) -> Self {
        let login = Self {
            name: name.to_owned(),
            path: path(folder, name),
            key: key.map(Cipher::new),
            lifetime_ms: Some(LASTS),
            held: Mutex::default(),
            over: Mutex::default(),
            is_closed: Mutex::default(),
        };
        let held = login.read();
        *login.held() = held;
        login
    }

    /// One that is given, and kept nowhere.
    pub(crate) fn given(token: &str) -> Self {
        let held = StoredLogin {
            token: token.to_owned(),
            since: 0,
            account: None,
        };
        Self {
            name: String::new(),
            path: PathBuf::new(),
            key: None,
            lifetime_ms: None,
            held: Mutex::new(Some(held)),
            over: Mutex::default(),
            is_closed: Mutex::default(),
        }
    }

    /// The login's token. An error tells the user how to log in.
    pub(crate) fn token(&self) -> Result<String, Failure> {
        let held = self.held().as_ref().map(|held| held.token.clone());
        held.ok_or_else(|| Failure::Person {
            what: "nobody has logged in at the broker".into(),
            how: match self.key {
                Some(_) => self.again(),
                None => "there is no token_key, with which logins are encrypted".into(),
            },
        })
    }

    /// What is said once the broker takes it no more, and why that is.
    pub(crate) fn is_over(&self, why: &str) -> Failure {
        lock(&self.over).get_or_insert_with(now_ms);
        Failure::Person {
            what: "the login at the broker has ended, log in again".into(),
            how: format!("{} ({why})", self.again()),
        }
    }

    fn again(&self) -> String {
        match self.name.as_str() {
            "" => "its user gets a new refresh token".into(),
            name => format!("`tidings-trader login {name}`"),
        }
    }

    /// Until when it holds at most, or since when the broker takes it no more, in ms since 1970.
    pub(crate) fn ends(&self) -> Option<u64> {
        let since = self.held().as_ref()?.since;
        let expiry = self.lifetime_ms.map(|lifetime| since + lifetime);
        expiry.into_iter().chain(*lock(&self.over)).min()
    }

    /// Records that the broker has accepted it.
    pub(crate) fn mark_valid(&self) {
        *lock(&self.over) = None;
    }

    /// Keeps a new login.
    pub(crate) fn begin(&self, token: &str, now: u64) -> io::Result<()> {
        self.keep(StoredLogin {
            token: token.to_owned(),
            since: now,
            account: None,
        })?;
        self.mark_valid();
        Ok(())
    }

    /// Keeps which of its accounts is meant.
    pub(crate) fn choose(&self, number: &str) -> io::Result<()> {
        let held = self.held().clone();
        let held = held.ok_or_else(|| io::Error::other("nobody has logged in"))?;
        let account = Some(number.to_owned());
        self.keep(StoredLogin { account, ..held })
    }

    /// Keeps what renews the same login from now on, unless there is another one meanwhile.
    pub(crate) fn renewed(&self, old: &str, new: &str) {
        let held = self.held().clone();
        if let Some(held) = held.filter(|held| held.token == old) {
            let token = new.to_owned();
            if let Err(error) = self.keep(StoredLogin { token, ..held }) {
                log::say(format_args!("a login cannot be kept: {error}"));
            }
        }
    }

    /// Whether a login could be kept.
    pub(crate) fn is_kept(&self) -> bool {
        self.key.is_some()
    }

    /// The broker's number for the account: what was confirmed counts, and then what its user has chosen.
    pub(crate) fn account(&self) -> Option<String> {
        let known = self.path.parent();
        let known = known.and_then(|folder| confirmed(folder, &self.name));
        known.or_else(|| self.held().as_ref()?.account.clone())
    }

    /// Once this returns, no login or renewal that is still in flight writes the file.
    pub(crate) fn close(&self) {
        *lock(&self.is_closed) = true;
    }

    fn keep(&self, held: StoredLogin) -> io::Result<()> {
        let is_closed = lock(&self.is_closed);
        if *is_closed {
            return Err(io::Error::other(
                "the account was changed or removed meanwhile",
            ));
        }
        // The old one may have ended already.
        *self.held() = Some(held.clone());
        let key = self.key.as_ref();
        let key = key.ok_or_else(|| io::Error::other("there is no token_key"))?;
        files::write(&self.path, &key.encrypt(&self.name, &held)?)
    }

    fn read(&self) -> Option<StoredLogin> {
        let text = fs::read(&self.path).ok()?;
        self.key.as_ref()?.decrypt(&self.name, &text)
    }

    fn held(&self) -> MutexGuard<'_, Option<StoredLogin>> {
        lock(&self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_there_again_for_who_has_the_key_and_the_name() {
        let folder = tempfile::tempdir().unwrap();
        let open = |name: &str, key: Option<&str>| {
            let key = key.map(Secret::new);
            Login::open(folder.path(), name, key.as_ref())
        };
        let login = open("ann", Some("key"));
        let why = |login: &Login| login.token().unwrap_err().to_string();
        assert!(why(&login).contains("login ann"));
        login.begin("shown nowhere", 7).unwrap();
        login.renewed("other", "nor that");
        login.renewed("shown nowhere", "nor this, ever");
        login.choose("22222222").unwrap();
        let file = folder.path().join("login-ann");
        assert!(!fs::read_to_string(&file).unwrap().contains("this, ever"));
        let again = open("ann", Some("key"));
        assert_eq!(again.token(), Ok("nor this, ever".into()));
        assert_eq!(again.ends(), Some(LASTS + 7));
        assert_eq!(again.account().as_deref(), Some("22222222"));
        // The broker may end it earlier.
        again.begin("new", now_ms()).unwrap();
        again.is_over("why");
        assert!(again.ends().unwrap() <= now_ms());
        assert!(open("ann", Some("other")).token().is_err());
        assert!(why(&open("ann", None)).contains("token_key"));
        fs::copy(&file, folder.path().join("login-bob")).unwrap();
        assert!(open("bob", Some("key")).token().is_err());

        again.close();
        disconnect(folder.path(), "ann").unwrap();
        again.renewed("new", "renewed late");
        assert!(again.begin("redeemed late", 8).is_err());
        assert!(is_disconnected(folder.path(), "ann"));
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "login").assert_round_trip::<StoredLogin>();
    }
}
