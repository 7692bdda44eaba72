//! Users, their sessions, the admins and the API keys, over the embedded store.
//!
//! The caller brings the time, in unix milliseconds.
//!
//! In a cluster each change is stored here first and then replicated (`relay/replication.rs`).
//!
//! | module | what it does |
//! |---|---|
//! | `sessions` | makes sessions, looks at them, ends them |
//! | `changes` | the one way in which they come and go: kept here, and told to the sockets and the other nodes |
//! | `secrets` | the generated secrets that sign cookies |
//! | `replicated` | the effects of other nodes' changes |
//!
//! **Invariant:** no session that a login made outlives its user or its password: whoever changes
//! either holds `changes` until the sessions are gone, and a login looks again once it holds it.

mod changes;
mod replicated;
mod secrets;
mod sessions;

use super::{admins::Admins, cookie::Keyring, keys::ApiKeys};
use crate::{
    config::Secret,
    passwords::{PasswordError, PasswordPool},
    relay::{AccountObserver, Relay, SessionLookupError},
    reloadable::Reloadable,
};
pub use changes::RevokedSessions;
use changes::run_to_completion;
use serde::Serialize;
pub use sessions::SessionView;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tidings_storage::{AccountTable, SYNCHRONIZED_KEY, Session, Store, StoreError, User};
use tokio::sync::Mutex;

/// The end of the year 9999, which is as far as RFC 3339 goes.
pub(crate) const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_999;
const MAX_NAME_CHARS: usize = 128;
const MAX_SESSION_ID_LEN: usize = 256;

/// What [`Accounts::open`] needs to know.
#[derive(Clone, Default)]
pub struct AccountOptions {
    /// How long a session lasts when nobody says.
    pub session_ttl: Duration,
    /// The secrets of session cookies, the signing one first; none: one is made and kept.
    pub cookie_secrets: Vec<Secret>,
    /// An API key with all scopes.
    pub api_key: Option<Secret>,
    /// Whether other nodes may have copies of the sessions.
    pub is_clustered: bool,
    /// The way to the sockets and to the other nodes; none where no node runs.
    pub relay: Option<Arc<Relay>>,
}

/// Why something was not done. Nothing changed, unless the store failed in between: then doing it
/// again completes it.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// What was asked for cannot be.
    #[error("{field} must be {allowed}")]
    Invalid {
        /// Which part of it.
        field: &'static str,
        /// What it may be.
        allowed: &'static str,
    },
    /// There is no such user, session, key or admin.
    #[error("there is no such {0}")]
    NotFound(&'static str),
    /// There is one already, and it is not to be replaced.
    #[error("there is such a {0} already")]
    Conflict(&'static str),
    /// The name or the password is wrong; which of them is not said.
    #[error("wrong user name or password")]
    WrongCredentials,
    /// Too much of this is under way; worth trying again.
    #[error("too many requests are being worked on, try again")]
    Busy,
    /// A password could not be hashed or checked.
    #[error("cannot check passwords: {0}")]
    PasswordHashing(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another node may know, and did not say.
    #[error(transparent)]
    Lookup(SessionLookupError),
}

/// A user, without the password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UserView {
    /// The name to log in with, and the user id of the sessions.
    pub name: String,
    /// When it was added, as RFC 3339.
    pub created: String,
}

/// The accounts of this node; a cheap handle.
#[derive(Clone)]
pub struct Accounts(Arc<Inner>);

struct Inner {
    store: Store,
    passwords: PasswordPool,
    keys: ApiKeys,
    admins: Admins,
    keyring: Reloadable<Keyring>,
    session_ttl: Duration,
    is_clustered: bool,
    relay: Option<Arc<Relay>>,
    /// Makes read-then-write one step, and keeps logins out while sessions are being ended.
    write_lock: Mutex<()>,
}

impl Accounts {
    /// Takes up the accounts in `store`. Makes the secret that signs cookies if there is none; a node of a
    /// cluster does so once it has synchronized.
    pub async fn open(store: Store, options: AccountOptions) -> Result<Self, AccountError> {
        let passwords = PasswordPool::default();
        secrets::migrate_legacy_secret(&store).await?;
        let keyring = match configured_keyring(&options.cookie_secrets) {
            Some(keyring) => keyring,
            None if options.is_clustered => secrets::load_keyring(&store).await?,
            None => secrets::load_or_generate(&store, None).await?,
        };
        // A store that has been in a cluster may return to it.
        let is_clustered = options.is_clustered || store.meta(SYNCHRONIZED_KEY).await?.is_some();
        let inner = Arc::new(Inner {
            // Whoever floods the public login keeps neither backends nor admins waiting.
            admins: Admins::new(
                store.clone(),
                PasswordPool::dedicated(),
                options.relay.clone(),
            ),
            keys: ApiKeys::new(
                store.clone(),
                PasswordPool::dedicated(),
                options.api_key.as_ref().map(Secret::expose),
                options.relay.clone(),
            ),
            store,
            passwords,
            keyring: Reloadable::new(keyring),
            session_ttl: options.session_ttl,
            is_clustered,
            relay: options.relay,
            write_lock: Mutex::new(()),
        });
        if let Some(relay) = &inner.relay {
            let observer: Arc<dyn AccountObserver> = inner.clone();
            relay.observe_accounts(Arc::downgrade(&observer));
        }
        Ok(Self(inner))
    }

    /// The API keys.
    pub fn keys(&self) -> &ApiKeys {
        &self.0.keys
    }

    /// Who may use the admin page.
    pub fn admins(&self) -> &Admins {
        &self.0.admins
    }

    /// What signs and verifies session cookies.
    pub fn keyring(&self) -> &Reloadable<Keyring> {
        &self.0.keyring
    }

    /// The ring of these secrets, for [`Accounts::keyring`] to go by; of the generated secrets, if
    /// there are none.
    pub async fn build_keyring(&self, secrets: &[Secret]) -> Result<Keyring, AccountError> {
        match configured_keyring(secrets) {
            Some(keyring) => Ok(keyring),
            None => Ok(secrets::load_or_generate(&self.0.store, self.0.relay.as_ref()).await?),
        }
    }

    /// Adds a user.
    pub async fn add_user(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<UserView, AccountError> {
        validate_user_id(name)?;
        let password_hash = self.0.passwords.hash(password).await?;
        let changes = self.0.write_lock.lock().await;
        if self.0.store.user(name).await?.is_some() {
            return Err(AccountError::Conflict("user"));
        }
        let user = User {
            name: name.to_owned(),
            password_hash,
            created_ms: now_ms,
        };
        self.0.store.put_user(user.clone(), now_ms).await?;
        drop(changes);
        self.replicate_user(name).await;
        Ok(UserView::from(user))
    }

    /// Gives a user another password, and ends the sessions of the old one.
    pub async fn set_password(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let password_hash = self.0.passwords.hash(password).await?;
        let (this, name) = (self.clone(), name.to_owned());
        run_to_completion(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                let user = this.require_user(&name).await?;
                let user = User {
                    password_hash,
                    ..user
                };
                this.0.store.put_user(user, now_ms).await?;
                this.revoke_all_sessions(&name, now_ms).await?
            };
            Ok(tokio::join!(this.replicate_user(&name), this.broadcast_revocation(ended)).1)
        })
        .await
    }

    /// Removes a user, and ends the user's sessions.
    pub async fn remove_user(
        &self,
        name: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let (this, name) = (self.clone(), name.to_owned());
        run_to_completion(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                this.require_user(&name).await?;
                // The user last: if the store fails in between, there is still a user to be removed
                // again.
                let ended = this.revoke_all_sessions(&name, now_ms).await?;
                this.0.store.delete_user(&name, now_ms).await?;
                ended
            };
            Ok(tokio::join!(this.replicate_user(&name), this.broadcast_revocation(ended)).1)
        })
        .await
    }

    /// All users, ordered by name.
    pub async fn users(&self) -> Result<Vec<UserView>, AccountError> {
        let users = self.0.store.users().await?;
        Ok(users.into_iter().map(UserView::from).collect())
    }

    /// Makes a session for who knows the password. The caller counts the attempt against its limits
    /// first.
    pub async fn login(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<Session, AccountError> {
        let user = self.user(name).await?;
        let hash = user.as_ref().map(|user| user.password_hash.as_str());
        if !self.0.passwords.verify(password, hash).await? {
            return Err(AccountError::WrongCredentials);
        }
        let _changes = self.0.write_lock.lock().await;
        if self.user(name).await? != user {
            return Err(AccountError::WrongCredentials);
        }
        let session = self.new_session(name, self.0.session_ttl, None, now_ms)?;
        // Nobody who logs in waits for a peer that hangs: what it was not told it asks for.
        let (session, _replication) = self.store_session(session, None).await?;
        Ok(session)
    }

    async fn require_user(&self, name: &str) -> Result<User, AccountError> {
        let user = self.user(name).await?;
        user.ok_or(AccountError::NotFound("user"))
    }

    /// Whether a live node is of a release that has users, admins and keys of its own.
    pub fn has_legacy_peers(&self) -> bool {
        let relay = self.0.relay.as_ref();
        relay.is_some_and(|relay| relay.replication_metrics().legacy_peers > 0)
    }

    async fn replicate_user(&self, name: &str) {
        if let Some(relay) = &self.0.relay {
            relay.replicate_account(AccountTable::Users, name).await;
        }
    }

    /// An illegal name is that of nobody.
    async fn user(&self, name: &str) -> Result<Option<User>, StoreError> {
        if is_valid_user_id(name) {
            self.0.store.user(name).await
        } else {
            Ok(None)
        }
    }
}

/// Whether this can be a user id: 1 to 128 characters, none of them a control character. Anything
/// else may be in it, as applications bring the ids they have (e-mail addresses, `auth0|…`); room
/// names take it in as it is.
pub fn is_valid_user_id(user: &str) -> bool {
    !user.is_empty()
        && user.chars().count() <= MAX_NAME_CHARS
        && !user.chars().any(char::is_control)
}

/// Whether this can be a session id: 1 to 256 printable ASCII characters.
pub fn is_valid_session_id(id: &str) -> bool {
    let printable = |b: u8| b == b' ' || b.is_ascii_graphic();
    (1..=MAX_SESSION_ID_LEN).contains(&id.len()) && id.bytes().all(printable)
}

/// A time as RFC 3339 in UTC, with milliseconds.
pub fn rfc3339(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(MAX_TIMESTAMP_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

pub(in crate::app) fn validate_user_id(user: &str) -> Result<(), AccountError> {
    validate_name("a user", user)
}

/// What is called as a user may be, names of keys among them.
pub(in crate::app) fn validate_name(field: &'static str, name: &str) -> Result<(), AccountError> {
    match is_valid_user_id(name) {
        true => Ok(()),
        false => invalid(field, "1 to 128 characters without control characters"),
    }
}

pub(in crate::app) fn invalid<T>(
    field: &'static str,
    allowed: &'static str,
) -> Result<T, AccountError> {
    Err(AccountError::Invalid { field, allowed })
}

fn configured_keyring(secrets: &[Secret]) -> Option<Keyring> {
    Keyring::new(secrets.iter().map(Secret::expose))
}

impl AccountError {
    /// The code for an answer over HTTP or the command line.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "invalid_params",
            Self::NotFound(_) => "not_found",
            Self::Conflict(_) => "conflict",
            Self::WrongCredentials => "invalid_credentials",
            Self::Busy | Self::Store(_) | Self::Lookup(_) => "unavailable",
            Self::PasswordHashing(_) => "internal",
        }
    }

    /// The HTTP status that goes with the code.
    pub fn status(&self) -> u16 {
        match self {
            Self::Invalid { .. } => 400,
            Self::NotFound(_) => 404,
            Self::Conflict(_) => 409,
            Self::WrongCredentials => 401,
            Self::Busy | Self::Store(_) | Self::Lookup(_) => 503,
            Self::PasswordHashing(_) => 500,
        }
    }
}

impl From<PasswordError> for AccountError {
    fn from(error: PasswordError) -> Self {
        match error {
            PasswordError::Busy => Self::Busy,
            PasswordError::TooShort | PasswordError::InvalidLength => Self::Invalid {
                field: "a password",
                allowed: "1 to 1024 bytes long",
            },
            PasswordError::Hash(error) => Self::PasswordHashing(error.to_string()),
        }
    }
}

impl From<User> for UserView {
    fn from(user: User) -> Self {
        Self {
            name: user.name,
            created: rfc3339(user.created_ms),
        }
    }
}

#[cfg(test)]
mod tests;
