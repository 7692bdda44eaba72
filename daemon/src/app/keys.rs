//! API keys: `tk_<id>_<secret>`, of which only the argon2id hash is kept.
//!
//! The first use of a key pays for the hash; from then on the SHA-256 of the secret is remembered
//! and compared in constant time, so a wrong secret for a key in use costs next to nothing. For a
//! key not yet used, one check runs at a time and only a few wrong ones are made in a
//! minute.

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
/// 59 random bits: keys do not meet by chance.
const ID_LEN: usize = 10;
/// 190 random bits.
const SECRET_LEN: usize = 32;
/// How many wrong secrets are hashed for one key in a minute.
const MAX_HASH_CHECKS_PER_MINUTE: u32 = 10;
/// The id of the key that the configuration brings.
const CONFIGURED_KEY_ID: &str = "configured";

/// The API keys; a cheap handle.
#[derive(Clone)]
pub struct ApiKeys(Arc<Inner>);

struct Inner {
    store: Store,
    passwords: PasswordPool,
    /// The way to the other nodes; none where no node runs.
    relay: Option<Arc<Relay>>,
    /// The configured key, if there is one.
    configured: Reloadable<Option<Fingerprint>>,
    /// The one that is in a file.
    machine_key: OnceLock<machine::MachineKey>,
    cache: Mutex<KeyCache>,
    /// Held while a secret is hashed: those who come with the same key meanwhile find it
    /// remembered.
    hash_lock: tokio::sync::Mutex<()>,
}

/// What is remembered of stored keys, and so no larger than their number.
#[derive(Default)]
struct KeyCache {
    /// Keys that have been used.
    verified: HashMap<String, (Fingerprint, Caller)>,
    /// Checks of keys that have not.
    attempts: HashMap<String, SlidingWindow>,
}

/// The SHA-256 of a secret with so many random bits that nobody can go back from it.
type Fingerprint = [u8; 32];

/// Who makes a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The key's id: for logs, where the key itself must not be.
    pub key: Arc<str>,
    /// What the key may do.
    pub scopes: Scopes,
}

/// Why a request is not let in.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// There is no such key.
    #[error("the API key is missing, wrong or revoked")]
    Unauthorized,
    /// The key may do other things, but not this.
    #[error("the API key lacks the scope `{0}`")]
    Forbidden(Scope),
    /// Too many wrong keys were tried.
    #[error("too many wrong API keys: {0}")]
    RateLimited(RetryAfter),
    /// It cannot be told now.
    #[error("the API key cannot be checked: {0}")]
    Unavailable(AccountError),
}

/// A stored key, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyView {
    /// What to revoke it by.
    pub id: String,
    /// What it is for, in the words of who made it.
    pub name: String,
    /// What it may do.
    pub scopes: Scopes,
    /// When it was made, as RFC 3339.
    pub created: String,
}

/// A new key: the only time that it can be seen.
pub struct NewKey {
    /// What the caller sends: `tk_<id>_<secret>`.
    pub token: String,
    /// The rest of it.
    pub view: KeyView,
}

impl ApiKeys {
    /// The keys in `store`, and one that the configuration brings, which has all scopes.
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

    /// Whose key this is.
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

    /// Replaces the key that the configuration brings: the one before lets nobody in any more.
    pub fn replace_configured(&self, token: Option<&str>) {
        self.0.configured.replace(token.map(fingerprint));
    }

    fn is_configured(&self, token: &str) -> bool {
        let configured = self.0.configured.load();
        let matches = |matches: &Fingerprint| constant_time_eq(matches, &fingerprint(token));
        configured.as_ref().as_ref().is_some_and(matches)
    }

    /// Makes a key.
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

    /// The stored keys, ordered by id.
    pub async fn list(&self) -> Result<Vec<KeyView>, AccountError> {
        let keys = self.0.store.keys().await?;
        Ok(keys.iter().map(KeyView::from).collect())
    }

    /// Ends a key: once this returns, it lets nobody in.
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

    /// What is known without hashing; nothing of a key that has not been used.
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
        // Revoked meanwhile, it may have been forgotten before it was remembered.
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

    /// Drops what is cached of a key.
    pub(super) fn invalidate(&self, id: &str) {
        let mut cache = lock(&self.0.cache);
        cache.attempts.remove(id);
        cache.verified.remove(id);
    }
}

impl Caller {
    /// Lets the caller on only with a scope.
    pub fn require(&self, scope: Scope) -> Result<(), KeyError> {
        if self.scopes.contains(scope) {
            Ok(())
        } else {
            Err(KeyError::Forbidden(scope))
        }
    }
}

impl KeyError {
    /// The code for an answer over HTTP.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unauthorized => "unauthorized",
            Self::Forbidden(_) => "forbidden",
            Self::RateLimited(_) => "rate_limited",
            Self::Unavailable(_) => "unavailable",
        }
    }

    /// The HTTP status that goes with the code.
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

/// What is answered to who names no scope, or one that does not exist.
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
