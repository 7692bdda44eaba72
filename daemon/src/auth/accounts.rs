//! Users, sessions, admins and API keys in the embedded store.
//!
//! Callers pass in the current time in Unix milliseconds. In a cluster, each change is stored
//! locally first and then replicated (`ingress/relay/replication.rs`).
//!
//! | module | contents |
//! |---|---|
//! | `sessions` | creating, listing and revoking sessions |
//! | `changes` | the single path that stores session changes and notifies sockets and peers |
//! | `shared_sessions` | logouts of the application's sessions in MongoDB |
//! | `secrets` | generated cookie secrets |
//! | `replicated` | side effects of changes made on other nodes |
//!
//! **Invariant:** no session created by a login outlives its user or password. A change to either
//! holds `write_lock` until the sessions are revoked, and a login rechecks the user under that lock.

mod changes;
mod replicated;
mod secrets;
mod sessions;
mod shared_sessions;

use tidings_common::{
    passwords::{PasswordError, PasswordHashingPool},
    reloadable::Reloadable,
};
use tidings_config::Secret;
use tidings_dataplane::ingress::relay::{
    AccountObserver, ClusterServices, EndedSessions, Replicator, SessionLookupError,
};

use super::{admins::AdminAccounts, cookie::CookieKeyring, keys::ApiKeys};
pub use changes::RevokedSessions;
use serde::{Deserialize, Serialize};
pub use sessions::SessionView;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tidings_config::ParamRule;
use tidings_mongo::MongoSessions;
use tidings_storage::{AccountTable, SYNC_STATE_METADATA_KEY, Session, Store, StoreError, User};
use tidings_util::timestamp::format_rfc3339;
use tokio::sync::Mutex;

const MAX_NAME_CHARS: usize = 128;
const MAX_SESSION_ID_LEN: usize = 256;

/// Options for [`Accounts::open`].
#[derive(Clone, Default)]
pub struct AccountOptions {
    /// Default lifetime of a session.
    pub session_ttl: Duration,
    /// The rule that the ids of new users and sessions must meet.
    pub user_id_rule: Option<ParamRule>,
    /// How long the logout of one device is remembered.
    pub device_logout_ttl: Duration,
    /// Cookie secrets, of which the first signs. If empty, one is generated and stored.
    pub cookie_secrets: Vec<Secret>,
    /// An API key with all scopes.
    pub api_key: Option<Secret>,
    /// Whether other nodes may hold copies of the sessions.
    pub is_clustered: bool,
    /// Whether clients log in with tokens or through the application, which a logout must revoke
    /// without knowing them.
    pub has_external_logins: bool,
    /// The application's sessions in MongoDB, which a logout cannot destroy.
    pub shared_sessions: Option<MongoSessions>,
    /// Reaches sockets and peers. `None` when the CLI opens the store without a node.
    pub cluster: Option<ClusterServices>,
    /// Whether the store belongs to a stopped node, whose clients may recover once it starts.
    pub is_node_stopped: bool,
}

/// Error from an account operation.
///
/// Nothing has changed unless the store failed midway, in which case retrying completes the
/// operation.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// An argument is invalid.
    #[error("{field} must be {allowed_values}")]
    InvalidArgument {
        /// The invalid argument.
        field: &'static str,
        /// Description of the valid values.
        allowed_values: &'static str,
    },
    /// The user, session, key or admin does not exist.
    #[error("there is no such {0}")]
    NotFound(&'static str),
    /// The entry already exists.
    #[error("{0} already exists")]
    AlreadyExists(&'static str),
    /// The name or the password is wrong. Deliberately does not say which.
    #[error("wrong user name or password")]
    WrongCredentials,
    /// Too many operations are in progress. The caller may retry.
    #[error("too many requests in progress, try again")]
    Busy,
    /// Hashing or verifying a password failed.
    #[error("cannot check passwords: {0}")]
    PasswordHashing(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Looking up a session on other nodes failed, so it is unknown whether it exists.
    #[error(transparent)]
    PeerSessionLookupFailed(SessionLookupError),
}

/// A user as returned by the API, without the password hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserView {
    /// Login name, which is also the user id of the user's sessions.
    pub name: String,
    /// Creation time in RFC 3339 format.
    pub created: String,
}

/// Manages users, sessions, admins and API keys. Cheap to clone.
#[derive(Clone)]
pub struct Accounts(Arc<AccountsShared>);

struct AccountsShared {
    store: Store,
    password_hashing_pool: PasswordHashingPool,
    api_keys: ApiKeys,
    admins: AdminAccounts,
    cookie_keyring: Reloadable<CookieKeyring>,
    session_ttl: Duration,
    user_id_rule: Option<ParamRule>,
    device_logout_ttl: Duration,
    is_clustered: bool,
    has_external_logins: bool,
    shared_sessions: Option<MongoSessions>,
    cluster: Option<ClusterServices>,
    is_node_stopped: bool,
    /// Makes read-modify-write sequences atomic, and blocks logins while sessions are being
    /// revoked.
    write_lock: Mutex<()>,
}

impl Accounts {
    /// Opens the accounts in `store`.
    ///
    /// Generates a cookie secret if there is none. A cluster node defers that until it has
    /// synchronized.
    pub async fn open(store: Store, options: AccountOptions) -> Result<Self, AccountError> {
        let password_hashing_pool = PasswordHashingPool::default();
        secrets::migrate_legacy_secret(&store).await?;
        let keyring = match keyring_from_secrets(&options.cookie_secrets) {
            Some(keyring) => keyring,
            None if options.is_clustered => secrets::load_keyring(&store).await?,
            None => secrets::load_or_generate_keyring(&store, None).await?,
        };
        // A store that was once part of a cluster may rejoin it.
        let is_clustered =
            options.is_clustered || store.get_metadata(SYNC_STATE_METADATA_KEY).await?.is_some();
        let replicator = options.cluster.as_ref().map(|it| &it.replicator);
        let inner = Arc::new(AccountsShared {
            // Separate hashing pools, so that a flood of public logins cannot delay backends or
            // admins.
            admins: AdminAccounts::new(
                store.clone(),
                PasswordHashingPool::new_dedicated(),
                replicator.cloned(),
            ),
            api_keys: ApiKeys::new(
                store.clone(),
                PasswordHashingPool::new_dedicated(),
                options.api_key.as_ref().map(Secret::expose),
                replicator.cloned(),
            ),
            store,
            password_hashing_pool,
            cookie_keyring: Reloadable::new(keyring),
            session_ttl: options.session_ttl,
            user_id_rule: options.user_id_rule,
            device_logout_ttl: options.device_logout_ttl,
            is_clustered,
            has_external_logins: options.has_external_logins,
            shared_sessions: options.shared_sessions,
            cluster: options.cluster,
            is_node_stopped: options.is_node_stopped,
            write_lock: Mutex::new(()),
        });
        Ok(Self(inner))
    }

    /// Returns the observer that applies the effects of other nodes' changes.
    pub fn observer(&self) -> Weak<dyn AccountObserver> {
        Arc::<AccountsShared>::downgrade(&self.0)
    }

    /// Returns the API keys.
    pub fn api_keys(&self) -> &ApiKeys {
        &self.0.api_keys
    }

    /// Returns the accounts of the admin page.
    pub fn admins(&self) -> &AdminAccounts {
        &self.0.admins
    }

    /// Returns when a user was last logged out everywhere, in Unix milliseconds.
    pub fn last_logout_ms(&self, user: &str) -> Option<u64> {
        self.0.store.user_revoked_at_ms(user)
    }

    /// Returns the keyring that signs and verifies session cookies.
    pub fn cookie_keyring(&self) -> &Reloadable<CookieKeyring> {
        &self.0.cookie_keyring
    }

    /// Builds a replacement for [`Accounts::cookie_keyring`] from `secrets`, or from the generated
    /// secrets if `secrets` is empty.
    pub async fn build_cookie_keyring(
        &self,
        secrets: &[Secret],
    ) -> Result<CookieKeyring, AccountError> {
        match keyring_from_secrets(secrets) {
            Some(keyring) => Ok(keyring),
            None => Ok(secrets::load_or_generate_keyring(&self.0.store, self.replicator()).await?),
        }
    }

    /// Rejects an id with which no client could connect.
    fn validate_new_user_id(&self, user: &str) -> Result<(), AccountError> {
        validate_user_id(user)?;
        match self.0.user_id_rule.iter().all(|rule| rule.allows(user)) {
            true => Ok(()),
            false => {
                invalid_argument_error("a user", "within auth.user_id_chars and auth.user_id_max")
            }
        }
    }

    /// Adds a user. Also returns the live peers that did not acknowledge that.
    pub async fn add_user(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<(UserView, Vec<Arc<str>>), AccountError> {
        self.validate_new_user_id(name)?;
        let password_hash = self.0.password_hashing_pool.hash(password).await?;
        let changes = self.0.write_lock.lock().await;
        if self.0.store.get_user(name).await?.is_some() {
            return Err(AccountError::AlreadyExists("user"));
        }
        let user = User {
            name: name.to_owned(),
            password_hash,
            created_ms: now_ms,
        };
        self.0.store.put_user(user.clone(), now_ms).await?;
        drop(changes);
        Ok((UserView::from(user), self.replicate_user(name).await))
    }

    /// Changes a user's password and revokes the user's sessions.
    pub async fn set_password(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let password_hash = self.0.password_hashing_pool.hash(password).await?;
        let (this, name) = (self.clone(), name.to_owned());
        self.end_logins(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                let user = this.require_user(&name).await?;
                let user = User {
                    password_hash,
                    ..user
                };
                this.0.store.put_user(user, now_ms).await?;
                this.revoke_user_sessions_in_store(&name, now_ms).await?
            };
            this.broadcast_user_change(&name, ended).await
        })
        .await
    }

    /// Removes a user and revokes the user's sessions.
    pub async fn remove_user(
        &self,
        name: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let (this, name) = (self.clone(), name.to_owned());
        self.end_logins(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                this.require_user(&name).await?;
                // Delete the user last, so that the removal can be retried if the store fails in
                // between.
                let ended = this.revoke_user_sessions_in_store(&name, now_ms).await?;
                this.0.store.delete_user(&name, now_ms).await?;
                ended
            };
            this.broadcast_user_change(&name, ended).await
        })
        .await
    }

    /// Returns all users, ordered by name.
    pub async fn list_users(&self) -> Result<Vec<UserView>, AccountError> {
        let users = self.0.store.list_users().await?;
        Ok(users.into_iter().map(UserView::from).collect())
    }

    /// Verifies a password and creates a session. The caller must apply rate limits first.
    pub async fn login(
        &self,
        name: &str,
        password: &str,
        now_ms: u64,
    ) -> Result<Session, AccountError> {
        let user = self.find_user(name).await?;
        let hash = user.as_ref().map(|user| user.password_hash.as_str());
        if !self.0.password_hashing_pool.verify(password, hash).await? {
            return Err(AccountError::WrongCredentials);
        }
        let _changes = self.0.write_lock.lock().await;
        if self.find_user(name).await? != user {
            return Err(AccountError::WrongCredentials);
        }
        let session = self.build_session(name, self.0.session_ttl, None, now_ms)?;
        // Do not wait for replication, as a peer may hang. A peer that misses the session looks it
        // up.
        let (session, _replication) = self.store_session(session, None).await?;
        Ok(session)
    }

    async fn require_user(&self, name: &str) -> Result<User, AccountError> {
        let user = self.find_user(name).await?;
        user.ok_or(AccountError::NotFound("user"))
    }

    /// Returns the nodes that may be serving without this one.
    pub async fn find_nodes_out_of_contact(&self) -> Vec<Arc<str>> {
        match self
            .0
            .cluster
            .as_ref()
            .and_then(|it| it.local_node.upgrade())
        {
            Some(local) => {
                tidings_dataplane::ingress::relay::find_nodes_out_of_contact(&local).await
            }
            None => Vec::new(),
        }
    }

    fn replicator(&self) -> Option<&Arc<Replicator>> {
        self.0.cluster.as_ref().map(|it| &it.replicator)
    }

    async fn replicate_user(&self, name: &str) -> Vec<Arc<str>> {
        replicate_account(self.replicator(), AccountTable::Users, name).await
    }

    /// Replicates a user's change, and disconnects the sessions that it has ended.
    async fn broadcast_user_change(
        &self,
        name: &str,
        ended: EndedSessions,
    ) -> Result<RevokedSessions, AccountError> {
        let (unacknowledged, revoked) = tokio::join!(
            self.replicate_user(name),
            self.broadcast_user_revocation(ended)
        );
        let mut revoked = revoked?;
        let nodes = &mut revoked.unreachable_nodes;
        nodes.extend(unacknowledged);
        nodes.sort();
        nodes.dedup();
        Ok(revoked)
    }

    /// Looks up a user. An invalid name is treated as not found.
    async fn find_user(&self, name: &str) -> Result<Option<User>, StoreError> {
        if is_valid_user_id(name) {
            self.0.store.get_user(name).await
        } else {
            Ok(None)
        }
    }
}

/// Replicates a user, admin or key if a node is running. Returns the live peers that did not acknowledge it.
pub(in crate::auth) async fn replicate_account(
    replicator: Option<&Arc<Replicator>>,
    table: AccountTable,
    key: &str,
) -> Vec<Arc<str>> {
    match replicator {
        Some(replicator) => replicator.replicate_account(table, key).await,
        None => Vec::new(),
    }
}

/// Returns whether `user` is a valid user id: 1 to 128 characters, none of them a control
/// character.
///
/// The rule is permissive because applications bring their own ids (email addresses, `auth0|…`).
/// Ids are inserted into room names unchanged.
pub fn is_valid_user_id(user: &str) -> bool {
    !user.is_empty()
        && user.chars().count() <= MAX_NAME_CHARS
        && !user.chars().any(char::is_control)
}

/// Returns whether `id` is a valid session id: 1 to 256 printable ASCII characters.
pub fn is_valid_session_id(id: &str) -> bool {
    let printable = |b: u8| b == b' ' || b.is_ascii_graphic();
    (1..=MAX_SESSION_ID_LEN).contains(&id.len()) && id.bytes().all(printable)
}

pub(in crate::auth) fn validate_user_id(user: &str) -> Result<(), AccountError> {
    validate_name("a user", user)
}

/// Validates a name, such as that of an API key, by the rules for user ids.
pub(in crate::auth) fn validate_name(field: &'static str, name: &str) -> Result<(), AccountError> {
    match is_valid_user_id(name) {
        true => Ok(()),
        false => invalid_argument_error(field, "1 to 128 characters without control characters"),
    }
}

pub(in crate::auth) fn invalid_argument_error<T>(
    field: &'static str,
    allowed_values: &'static str,
) -> Result<T, AccountError> {
    Err(AccountError::InvalidArgument {
        field,
        allowed_values,
    })
}

fn keyring_from_secrets(secrets: &[Secret]) -> Option<CookieKeyring> {
    CookieKeyring::new(secrets.iter().map(Secret::expose))
}

impl AccountError {
    /// Returns the error code for HTTP and CLI responses.
    pub fn code(&self) -> &'static str {
        match self {
            Self::InvalidArgument { .. } => "invalid_params",
            Self::NotFound(_) => "not_found",
            Self::AlreadyExists(_) => "conflict",
            Self::WrongCredentials => "invalid_credentials",
            Self::Busy | Self::Store(_) | Self::PeerSessionLookupFailed(_) => "unavailable",
            Self::PasswordHashing(_) => "internal",
        }
    }

    /// Returns the HTTP status for this error.
    pub fn http_status(&self) -> u16 {
        match self {
            Self::InvalidArgument { .. } => 400,
            Self::NotFound(_) => 404,
            Self::AlreadyExists(_) => 409,
            Self::WrongCredentials => 401,
            Self::Busy | Self::Store(_) | Self::PeerSessionLookupFailed(_) => 503,
            Self::PasswordHashing(_) => 500,
        }
    }
}

impl From<PasswordError> for AccountError {
    fn from(error: PasswordError) -> Self {
        match error {
            PasswordError::HashingQueueFull => Self::Busy,
            PasswordError::TooShort | PasswordError::InvalidLength => Self::InvalidArgument {
                field: "a password",
                allowed_values: "1 to 1024 bytes long",
            },
            PasswordError::HashingFailed(error) => Self::PasswordHashing(error.to_string()),
        }
    }
}

impl From<User> for UserView {
    fn from(user: User) -> Self {
        Self {
            name: user.name,
            created: format_rfc3339(user.created_ms),
        }
    }
}

#[cfg(test)]
mod tests;
