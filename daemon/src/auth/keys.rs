//! API keys of the form `tk_<id>_<secret>`. Only the argon2id hash of the secret is stored.
//!
//! The first successful use of a key pays for the argon2id check. After that, the secret's SHA-256
//! is cached and compared in constant time, so a wrong secret for a key in use is cheap to reject.
//! For uncached keys, one check runs at a time and failed checks are rate-limited.

mod machine;
mod scopes;

use tidings_common::{
    clock::now_ms, passwords::PasswordHashingPool, random, reloadable::Reloadable,
};
use tidings_dataplane::{
    ingress::relay::{Replicator, SessionLookupError},
    limits::{
        RetryAfter,
        window::{RateLimitDecision, SlidingWindow},
    },
};

use super::accounts::{AccountError, invalid_argument_error, replicate_account, validate_name};
pub use scopes::{Scope, Scopes};
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tidings_storage::{AccountTable, ApiKey, Store};
use tidings_util::timestamp::format_rfc3339;

const KEY_PREFIX: &str = "tk_";
/// Length of a key id in base62 characters: 59 random bits, enough to rule out collisions.
const KEY_ID_LEN: usize = 10;
/// Length of a key's secret in base62 characters: 190 random bits.
const SECRET_LEN: usize = 32;
/// Maximum number of argon2id checks per key and minute.
const MAX_HASH_CHECKS_PER_MINUTE: u32 = 10;
/// Key id reported for `auth.api_key`.
const CONFIGURED_KEY_ID: &str = "configured";

/// Creates, verifies and revokes API keys. Cheap to clone.
#[derive(Clone)]
pub struct ApiKeys(Arc<ApiKeysShared>);

struct ApiKeysShared {
    store: Store,
    password_hashing_pool: PasswordHashingPool,
    /// Sends changes to peers. `None` when the CLI opens the store without a node.
    replicator: Option<Arc<Replicator>>,
    /// Fingerprint of `auth.api_key`, if that is set.
    configured_key_fingerprint: Reloadable<Option<SecretFingerprint>>,
    /// Key that is written to the data directory for local linked servers.
    local_server_key: OnceLock<machine::LocalServerKey>,
    cache: Mutex<KeyCache>,
    /// Lock held while a secret is hashed, so that concurrent requests with the same key then hit
    /// the cache.
    secret_hashing_lock: tokio::sync::Mutex<()>,
}

/// Verification cache. Has entries only for stored keys, so its size is bounded by their number.
#[derive(Default)]
struct KeyCache {
    /// Successfully verified keys, by id.
    verified_keys: HashMap<String, (SecretFingerprint, ApiCaller)>,
    /// Recent argon2id checks of keys that are not verified yet, by id.
    hash_attempts_by_key: HashMap<String, SlidingWindow>,
}

/// SHA-256 of a secret, which has too much entropy to be brute-forced.
type SecretFingerprint = [u8; 32];

/// The authenticated caller of an API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiCaller {
    /// Id of the key. Unlike the key itself, it is safe to log.
    pub key_id: Arc<str>,
    /// Scopes of the key.
    pub scopes: Scopes,
}

/// Error from authenticating or authorizing an API request.
#[derive(Debug, thiserror::Error)]
pub enum ApiKeyError {
    /// The key is missing, wrong or revoked.
    #[error("the API key is missing, wrong or revoked")]
    Unauthorized,
    /// The key lacks the required scope.
    #[error("the API key lacks the scope `{0}`")]
    MissingScope(Scope),
    /// Too many wrong secrets were tried.
    #[error("too many wrong API keys: {0}")]
    RateLimited(RetryAfter),
    /// The key cannot be checked at the moment.
    #[error("the API key cannot be checked: {0}")]
    Unavailable(AccountError),
}

/// A stored key, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKeyView {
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
pub struct CreatedApiKey {
    /// The bearer token: `tk_<id>_<secret>`.
    pub token: String,
    /// Metadata of the key.
    pub metadata: ApiKeyView,
    /// The live peers that did not acknowledge the key.
    pub unacknowledged_by: Vec<Arc<str>>,
}

impl ApiKeys {
    /// Creates a manager for the keys in `store`. The `configured` key, if any, has all scopes.
    pub fn new(
        store: Store,
        password_hashing_pool: PasswordHashingPool,
        configured: Option<&str>,
        replicator: Option<Arc<Replicator>>,
    ) -> Self {
        Self(Arc::new(ApiKeysShared {
            store,
            password_hashing_pool,
            replicator,
            configured_key_fingerprint: Reloadable::new(configured.map(secret_fingerprint)),
            local_server_key: OnceLock::new(),
            cache: Mutex::default(),
            secret_hashing_lock: tokio::sync::Mutex::new(()),
        }))
    }

    /// Verifies a bearer token and returns its caller.
    pub async fn verify(&self, token: &str, now_ms: u64) -> Result<ApiCaller, ApiKeyError> {
        if self.is_configured_key(token) {
            return Ok(ApiCaller {
                key_id: CONFIGURED_KEY_ID.into(),
                scopes: Scopes::ALL,
            });
        }
        if let Some(caller) = self.verify_local_server_key(token) {
            return Ok(caller);
        }
        let (id, secret) = parse_token(token).ok_or(ApiKeyError::Unauthorized)?;
        if let Some(result) = self.verify_cached(id, secret) {
            return result;
        }
        let _hash_guard = self.0.secret_hashing_lock.lock().await;
        match self.verify_cached(id, secret) {
            Some(result) => result,
            None => self.verify_against_stored_hash(id, secret, now_ms).await,
        }
    }

    /// Replaces the configured key, invalidating the previous one.
    pub fn replace_configured_key(&self, token: Option<&str>) {
        self.0
            .configured_key_fingerprint
            .replace(token.map(secret_fingerprint));
    }

    fn is_configured_key(&self, token: &str) -> bool {
        let configured = self.0.configured_key_fingerprint.load();
        let matches =
            |matches: &SecretFingerprint| constant_time_eq(matches, &secret_fingerprint(token));
        configured.as_ref().as_ref().is_some_and(matches)
    }

    /// Creates, stores and replicates a key.
    pub async fn create(
        &self,
        name: &str,
        scopes: Scopes,
        now_ms: u64,
    ) -> Result<CreatedApiKey, AccountError> {
        validate_name("the name of a key", name)?;
        if scopes == Scopes::NONE {
            return invalid_scopes_error();
        }
        let (id, secret) = (
            random::base62_string(KEY_ID_LEN),
            random::base62_string(SECRET_LEN),
        );
        let key = ApiKey {
            secret_hash: self.0.password_hashing_pool.hash(&secret).await?,
            name: name.to_owned(),
            scopes: scopes
                .iter()
                .map(|scope| scope.as_str().to_owned())
                .collect(),
            created_ms: now_ms,
            id,
        };
        let token = format!("{KEY_PREFIX}{}_{secret}", key.id);
        let metadata = ApiKeyView::from(&key);
        self.0.store.put_api_key(key).await?;
        let unacknowledged_by = self.replicate_key(&metadata.id).await;
        Ok(CreatedApiKey {
            token,
            metadata,
            unacknowledged_by,
        })
    }

    /// Returns the stored keys, ordered by id.
    pub async fn list(&self) -> Result<Vec<ApiKeyView>, AccountError> {
        let keys = self.0.store.list_api_keys().await?;
        Ok(keys.iter().map(ApiKeyView::from).collect())
    }

    /// Revokes a key. It is rejected from the moment this returns, except at the returned live peers,
    /// which did not acknowledge that.
    pub async fn revoke(&self, id: &str) -> Result<Vec<Arc<str>>, AccountError> {
        let deleted = is_valid_key_id(id) && self.0.store.delete_api_key(id, now_ms()).await?;
        self.evict_from_cache(id);
        if !deleted {
            return Err(AccountError::NotFound("key"));
        }
        let unacknowledged = self.replicate_key(id).await;
        self.0.store.sync_before_reply().await?;
        Ok(unacknowledged)
    }

    async fn replicate_key(&self, id: &str) -> Vec<Arc<str>> {
        replicate_account(self.0.replicator.as_ref(), AccountTable::Keys, id).await
    }

    /// Fast path: checks a secret against the cache. Returns `None` if the key is not cached.
    fn verify_cached(&self, id: &str, secret: &str) -> Option<Result<ApiCaller, ApiKeyError>> {
        let cache = self.0.cache.lock();
        let (expected, caller) = cache.verified_keys.get(id)?;
        let expected = constant_time_eq(expected, &secret_fingerprint(secret));
        Some(if expected {
            Ok(caller.clone())
        } else {
            Err(ApiKeyError::Unauthorized)
        })
    }

    async fn verify_against_stored_hash(
        &self,
        id: &str,
        secret: &str,
        now_ms: u64,
    ) -> Result<ApiCaller, ApiKeyError> {
        let key = self.load_stored_key(id).await?;
        self.rate_limit_hash_attempt(id, now_ms)?;
        let is_valid = self
            .0
            .password_hashing_pool
            .verify(secret, Some(&key.secret_hash))
            .await;
        if !is_valid.map_err(|error| ApiKeyError::Unavailable(error.into()))? {
            return Err(ApiKeyError::Unauthorized);
        }
        let caller = ApiCaller {
            key_id: id.into(),
            scopes: Scopes::from_names(&key.scopes),
        };
        self.cache_verified_key(id, secret, caller.clone());
        // Recheck: a concurrent revocation may have invalidated the cache just before this insert.
        self.load_stored_key(id)
            .await
            .inspect_err(|_| self.evict_from_cache(id))?;
        Ok(caller)
    }

    async fn load_stored_key(&self, id: &str) -> Result<ApiKey, ApiKeyError> {
        let is_synchronized = self
            .0
            .replicator
            .as_ref()
            .is_none_or(|it| it.is_store_synchronized());
        let stored = self.0.store.get_api_key(id).await;
        let stored = stored.map_err(|error| ApiKeyError::Unavailable(error.into()))?;
        stored.ok_or(match is_synchronized {
            true => ApiKeyError::Unauthorized,
            false => ApiKeyError::Unavailable(AccountError::PeerSessionLookupFailed(
                SessionLookupError::NodeIsolated,
            )),
        })
    }

    fn rate_limit_hash_attempt(&self, id: &str, now_ms: u64) -> Result<(), ApiKeyError> {
        let mut cache = self.0.cache.lock();
        let window = cache.hash_attempts_by_key.entry(id.to_owned()).or_default();
        match window.try_record_hit(now_ms, MAX_HASH_CHECKS_PER_MINUTE) {
            RateLimitDecision::Allowed { .. } => Ok(()),
            RateLimitDecision::Rejected { retry_after } => {
                Err(ApiKeyError::RateLimited(RetryAfter(retry_after)))
            }
        }
    }

    fn cache_verified_key(&self, id: &str, secret: &str, caller: ApiCaller) {
        let mut cache = self.0.cache.lock();
        cache.hash_attempts_by_key.remove(id);
        cache
            .verified_keys
            .insert(id.to_owned(), (secret_fingerprint(secret), caller));
    }

    /// Removes a key from the cache.
    pub(super) fn evict_from_cache(&self, id: &str) {
        let mut cache = self.0.cache.lock();
        cache.hash_attempts_by_key.remove(id);
        cache.verified_keys.remove(id);
    }
}

impl ApiCaller {
    /// Fails unless the caller has `scope`.
    pub fn require_scope(&self, scope: Scope) -> Result<(), ApiKeyError> {
        if self.scopes.contains(scope) {
            Ok(())
        } else {
            Err(ApiKeyError::MissingScope(scope))
        }
    }
}

impl ApiKeyError {
    /// Returns the error code for an HTTP response.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unauthorized => "unauthorized",
            Self::MissingScope(_) => "forbidden",
            Self::RateLimited(_) => "rate_limited",
            Self::Unavailable(_) => "unavailable",
        }
    }

    /// Returns the HTTP status for this error.
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Unauthorized => 401,
            Self::MissingScope(_) => 403,
            Self::RateLimited(_) => 429,
            Self::Unavailable(_) => 503,
        }
    }
}

impl From<&ApiKey> for ApiKeyView {
    fn from(key: &ApiKey) -> Self {
        Self {
            id: key.id.clone(),
            name: key.name.clone(),
            scopes: Scopes::from_names(&key.scopes),
            created: format_rfc3339(key.created_ms),
        }
    }
}

fn parse_token(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.strip_prefix(KEY_PREFIX)?.split_once('_')?;
    (is_valid_key_id(id) && secret.len() == SECRET_LEN).then_some((id, secret))
}

fn is_valid_key_id(id: &str) -> bool {
    id.len() == KEY_ID_LEN && id.bytes().all(|b| b.is_ascii_alphanumeric())
}

/// Returns the error for an empty or unknown list of scopes.
pub(super) fn invalid_scopes_error<T>() -> Result<T, AccountError> {
    invalid_argument_error(
        "the scopes of a key",
        "one or more of emit, read, admin and backend",
    )
}

fn secret_fingerprint(secret: &str) -> SecretFingerprint {
    Sha256::digest(secret).into()
}

fn constant_time_eq(one: &SecretFingerprint, other: &SecretFingerprint) -> bool {
    one.ct_eq(other).into()
}

#[cfg(test)]
mod tests;
