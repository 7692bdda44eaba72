//! API keys of the form `tk_<id>_<secret>`. Only the argon2id hash of the secret is stored.
//!
//! The first successful use of a key pays for the argon2id check. After that, the secret's SHA-256
//! is cached and compared in constant time, so a wrong secret for a key in use is cheap to reject.
//! For uncached keys, one check runs at a time and failed checks are rate-limited.

mod machine;
mod scopes;

use super::accounts::{AccountError, invalid, rfc3339, validate_name};
use crate::{
    clock::now_ms,
    limits::{
        RetryAfter,
        window::{HitResult, SlidingWindow},
    },
    locks::lock,
    passwords::PasswordPool,
    random,
    relay::{Relay, SessionLookupError},
    reloadable::Reloadable,
};
pub use scopes::{Scope, Scopes};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use subtle::ConstantTimeEq;
use tidings_storage::{AccountTable, ApiKey, Store};

const KEY_PREFIX: &str = "tk_";
/// 59 random bits, enough to rule out collisions.
const ID_LEN: usize = 10;
/// 190 random bits.
const SECRET_LEN: usize = 32;
/// Maximum number of argon2id checks per key and minute.
const MAX_HASH_CHECKS_PER_MINUTE: u32 = 10;
/// Key id reported for `auth.api_key`.
const CONFIGURED_KEY_ID: &str = "configured";

/// Creates, verifies and revokes API keys. Cheap to clone.
#[derive(Clone)]
pub struct ApiKeys(Arc<Inner>);

struct Inner {
    store: Store,
    passwords: PasswordPool,
    /// Relay for replication. `None` when the CLI opens the store without a node.
    relay: Option<Arc<Relay>>,
    /// Fingerprint of `auth.api_key`, if that is set.
    configured: Reloadable<Option<Fingerprint>>,
    /// Key that is written to the data directory for local linked servers.
    machine_key: OnceLock<machine::MachineKey>,
    cache: Mutex<KeyCache>,
    /// Held while a secret is hashed, so that concurrent requests with the same key then hit the
    /// cache.
    hash_lock: tokio::sync::Mutex<()>,
}

/// Verification cache. Has entries only for stored keys, so its size is bounded by their number.
#[derive(Default)]
struct KeyCache {
    /// Successfully verified keys, by id.
    verified: HashMap<String, (Fingerprint, Caller)>,
    /// Recent argon2id checks of keys that are not verified yet, by id.
    attempts: HashMap<String, SlidingWindow>,
}

/// SHA-256 of a secret, which has too much entropy to be brute-forced.
type Fingerprint = [u8; 32];

/// The authenticated caller of an API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Id of the key. Unlike the key itself, it is safe to log.
    pub key: Arc<str>,
    /// Scopes of the key.
    pub scopes: Scopes,
}

/// Error from authenticating or authorizing an API request.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is missing, wrong or revoked.
    #[error("the API key is missing, wrong or revoked")]
    Unauthorized,
    /// The key lacks the required scope.
    #[error("the API key lacks the scope `{0}`")]
    Forbidden(Scope),
    /// Too many wrong secrets were tried.
    #[error("too many wrong API keys: {0}")]
    RateLimited(RetryAfter),
    /// The key cannot be checked at the moment.
    #[error("the API key cannot be checked: {0}")]
    Unavailable(AccountError),
}

/// A stored key, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyView {
    /// Id by which the key is revoked.
    pub id: String,
    /// Label that describes the key's purpose.
    pub name: String,
    /// Scopes of the key.
    pub scopes: Scopes,
    /// Creation time in RFC 3339 format.
    pub created: String,
}

/// A newly created key. Its secret cannot be retrieved later.
pub struct NewKey {
    /// The bearer token: `tk_<id>_<secret>`.
    pub token: String,
    /// Metadata of the key.
    pub view: KeyView,
}

impl ApiKeys {
    /// Creates a manager for the keys in `store`. The `configured` key, if any, has all scopes.
    pub fn new(
        store: Store,
        passwords: PasswordPool,
        configured: Option<&str>,
        relay: Option<Arc<Relay>>,
    ) -> Self {
        Self(Arc::new(Inner {
            store,
            passwords,
            relay,
            configured: Reloadable::new(configured.map(fingerprint)),
            machine_key: OnceLock::new(),
            cache: Mutex::default(),
            hash_lock: tokio::sync::Mutex::new(()),
        }))
    }

    /// Verifies a bearer token and returns its caller.
    pub async fn verify(&self, token: &str, now_ms: u64) -> Result<Caller, KeyError> {
        if self.is_configured(token) {
            return Ok(Caller {
                key: CONFIGURED_KEY_ID.into(),
                scopes: Scopes::ALL,
            });
        }
        if let Some(caller) = self.verify_machine_key(token) {
            return Ok(caller);
        }
        let (id, secret) = parse_token(token).ok_or(KeyError::Unauthorized)?;
        if let Some(result) = self.verify_cached(id, secret) {
            return result;
        }
        let _hash_guard = self.0.hash_lock.lock().await;
        match self.verify_cached(id, secret) {
            Some(result) => result,
            None => self.verify_hash(id, secret, now_ms).await,
        }
    }

    /// Replaces the configured key, invalidating the previous one.
    pub fn replace_configured(&self, token: Option<&str>) {
        self.0.configured.replace(token.map(fingerprint));
    }

    fn is_configured(&self, token: &str) -> bool {
        let configured = self.0.configured.load();
        let matches = |matches: &Fingerprint| constant_time_eq(matches, &fingerprint(token));
        configured.as_ref().as_ref().is_some_and(matches)
    }

    /// Creates, stores and replicates a key.
    pub async fn create(
        &self,
        name: &str,
        scopes: Scopes,
        now_ms: u64,
    ) -> Result<NewKey, AccountError> {
        validate_name("the name of a key", name)?;
        if scopes == Scopes::NONE {
            return invalid_scopes();
        }
        let (id, secret) = (random::base62(ID_LEN), random::base62(SECRET_LEN));
        let key = ApiKey {
            hash: self.0.passwords.hash(&secret).await?,
            name: name.to_owned(),
            scopes: scopes
                .iter()
                .map(|scope| scope.as_str().to_owned())
                .collect(),
            created_ms: now_ms,
            id,
        };
        let token = format!("{KEY_PREFIX}{}_{secret}", key.id);
        let view = KeyView::from(&key);
        self.0.store.put_key(key).await?;
        self.replicate(&view.id).await;
        Ok(NewKey { token, view })
    }

    /// Returns the stored keys, ordered by id.
    pub async fn list(&self) -> Result<Vec<KeyView>, AccountError> {
        let keys = self.0.store.keys().await?;
        Ok(keys.iter().map(KeyView::from).collect())
    }

    /// Revokes a key. It is rejected from the moment this returns.
    pub async fn revoke(&self, id: &str) -> Result<(), AccountError> {
        let deleted = is_key_id(id) && self.0.store.delete_key(id, now_ms()).await?;
        self.invalidate(id);
        if !deleted {
            return Err(AccountError::NotFound("key"));
        }
        self.replicate(id).await;
        Ok(())
    }

    async fn replicate(&self, id: &str) {
        if let Some(relay) = &self.0.relay {
            relay.replicate_account(AccountTable::Keys, id).await;
        }
    }

    /// Fast path: checks a secret against the cache. Returns `None` if the key is not cached.
    fn verify_cached(&self, id: &str, secret: &str) -> Option<Result<Caller, KeyError>> {
        let cache = lock(&self.0.cache);
        let (expected, caller) = cache.verified.get(id)?;
        let expected = constant_time_eq(expected, &fingerprint(secret));
        Some(if expected {
            Ok(caller.clone())
        } else {
            Err(KeyError::Unauthorized)
        })
    }

    async fn verify_hash(&self, id: &str, secret: &str, now_ms: u64) -> Result<Caller, KeyError> {
        let key = self.stored_key(id).await?;
        self.count_attempt(id, now_ms)?;
        let is_valid = self.0.passwords.verify(secret, Some(&key.hash)).await;
        if !is_valid.map_err(|error| KeyError::Unavailable(error.into()))? {
            return Err(KeyError::Unauthorized);
        }
        let caller = Caller {
            key: id.into(),
            scopes: Scopes::from_names(&key.scopes),
        };
        self.cache_verified(id, secret, caller.clone());
        // Recheck: a concurrent revocation may have invalidated the cache just before this insert.
        self.stored_key(id)
            .await
            .inspect_err(|_| self.invalidate(id))?;
        Ok(caller)
    }

    async fn stored_key(&self, id: &str) -> Result<ApiKey, KeyError> {
        let is_synchronized = self.0.relay.as_ref().is_none_or(|it| it.is_synchronized());
        let stored = self.0.store.key(id).await;
        let stored = stored.map_err(|error| KeyError::Unavailable(error.into()))?;
        stored.ok_or(match is_synchronized {
            true => KeyError::Unauthorized,
            false => KeyError::Unavailable(AccountError::Lookup(SessionLookupError::Isolated)),
        })
    }

    fn count_attempt(&self, id: &str, now_ms: u64) -> Result<(), KeyError> {
        let mut cache = lock(&self.0.cache);
        let window = cache.attempts.entry(id.to_owned()).or_default();
        match window.hit(now_ms, MAX_HASH_CHECKS_PER_MINUTE) {
            HitResult::Allowed { .. } => Ok(()),
            HitResult::Rejected { retry_after } => {
                Err(KeyError::RateLimited(RetryAfter(retry_after)))
            }
        }
    }

    fn cache_verified(&self, id: &str, secret: &str, caller: Caller) {
        let mut cache = lock(&self.0.cache);
        cache.attempts.remove(id);
        cache
            .verified
            .insert(id.to_owned(), (fingerprint(secret), caller));
    }

    /// Removes a key from the cache.
    pub(super) fn invalidate(&self, id: &str) {
        let mut cache = lock(&self.0.cache);
        cache.attempts.remove(id);
        cache.verified.remove(id);
    }
}

impl Caller {
    /// Fails unless the caller has `scope`.
    pub fn require(&self, scope: Scope) -> Result<(), KeyError> {
        if self.scopes.contains(scope) {
            Ok(())
        } else {
            Err(KeyError::Forbidden(scope))
        }
    }
}

impl KeyError {
    /// Returns the error code for an HTTP response.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unauthorized => "unauthorized",
            Self::Forbidden(_) => "forbidden",
            Self::RateLimited(_) => "rate_limited",
            Self::Unavailable(_) => "unavailable",
        }
    }

    /// Returns the HTTP status for this error.
    pub fn status(&self) -> u16 {
        match self {
            Self::Unauthorized => 401,
            Self::Forbidden(_) => 403,
            Self::RateLimited(_) => 429,
            Self::Unavailable(_) => 503,
        }
    }
}

impl From<&ApiKey> for KeyView {
    fn from(key: &ApiKey) -> Self {
        Self {
            id: key.id.clone(),
            name: key.name.clone(),
            scopes: Scopes::from_names(&key.scopes),
            created: rfc3339(key.created_ms),
        }
    }
}

fn parse_token(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.strip_prefix(KEY_PREFIX)?.split_once('_')?;
    (is_key_id(id) && secret.len() == SECRET_LEN).then_some((id, secret))
}

fn is_key_id(id: &str) -> bool {
    id.len() == ID_LEN && id.bytes().all(|b| b.is_ascii_alphanumeric())
}

/// Returns the error for an empty or unknown list of scopes.
pub(super) fn invalid_scopes<T>() -> Result<T, AccountError> {
    invalid(
        "the scopes of a key",
        "one or more of emit, read, admin and backend",
    )
}

fn fingerprint(secret: &str) -> Fingerprint {
    Sha256::digest(secret).into()
}

fn constant_time_eq(one: &Fingerprint, other: &Fingerprint) -> bool {
    one.ct_eq(other).into()
}

#[cfg(test)]
mod tests;
