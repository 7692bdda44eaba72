//! An issuer's key set (JWKS): fetched in the background and for unknown keys, and kept while
//! the issuer is down, also across a restart.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header::ACCEPT};
use serde::Deserialize;
use serde_json::Value;
use tidings_common::{
    clock::now_ms,
    http_client::{PoolConfig, PooledClient, ProxyChoice, format_error_chain},
    reloadable::Reloadable,
    tls,
};
use tidings_config::{JwtSettings, RedactedUrl, Secret};
use tidings_storage::Store;
use tokio::sync::{Mutex, Semaphore};

use super::{TokenError, VerifiedToken, key::VerificationKey};

/// Timeout of each request to the issuer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a key set or a discovery document.
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// Maximum number of clients that wait for a fetch; further ones must retry. Each occupies a job of
/// the control plane, which other logins need too.
const MAX_WAITING_CLIENTS: usize = 256;

/// The keys of one issuer. They are never used for another's tokens (RFC 8725, 3.8).
pub(super) struct KeySet {
    settings: JwtSettings,
    http_client: PooledClient,
    /// Holds the last key set. `None` on the command line.
    store: Option<Store>,
    current: Reloadable<FetchedKeys>,
    /// The end of the last fetch. Locked during a fetch, so that callers share it.
    last_fetch: Mutex<Option<Instant>>,
    waiting_clients: Semaphore,
    is_reachable: AtomicBool,
}

/// The usable keys of one response.
#[derive(Default)]
struct FetchedKeys {
    keys: Vec<VerificationKey>,
    /// Start of the request, in Unix milliseconds; 0 for stored keys.
    requested_at_ms: u64,
}

#[derive(Deserialize)]
struct KeySetDocument {
    keys: Vec<Value>,
}

/// OpenID Connect Discovery 1.0, section 3.
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

impl KeySet {
    pub(super) fn new(settings: &JwtSettings, store: Option<Store>) -> Result<Self, String> {
        let roots = tls::trusted_roots(settings.ca.as_deref())?;
        let proxy =
            ProxyChoice::Environment.unless_configured(settings.proxy.as_ref().map(Secret::expose));
        let config = PoolConfig {
            follow_redirects: true,
            ..PoolConfig::new(roots, REQUEST_TIMEOUT, proxy)
        };
        Ok(Self {
            settings: settings.clone(),
            http_client: PooledClient::new(config)?,
            store,
            current: Reloadable::new(FetchedKeys::default()),
            last_fetch: Mutex::default(),
            waiting_clients: Semaphore::new(MAX_WAITING_CLIENTS),
            is_reachable: AtomicBool::new(true),
        })
    }

    pub(super) fn issuer(&self) -> &str {
        self.settings.issuer.as_deref().unwrap_or_default()
    }

    /// Returns whether the last fetch succeeded.
    pub(super) fn is_reachable(&self) -> bool {
        self.is_reachable.load(Relaxed)
    }

    /// Verifies a token with the current keys. If none fits, tries again after a fetch, because the
    /// issuer may have added a key, or replaced one under the same id.
    ///
    /// A mismatch is final only if the keys are newer than the token, or than this call. Otherwise a
    /// stranger's token could use up the fetch, and have valid tokens rejected for good.
    pub(super) async fn verify(
        &self,
        verify_with: impl Fn(&[VerificationKey]) -> Result<VerifiedToken, TokenError>,
        issued_by_ms: Option<u64>,
    ) -> Result<VerifiedToken, TokenError> {
        let called_at_ms = now_ms();
        let outcome = verify_with(&self.current.load().keys);
        if !outcome.as_ref().is_err_and(TokenError::is_key_mismatch) {
            return outcome;
        }
        let unavailable = |reason: &str| TokenError::KeysUnavailable(reason.to_owned());
        let permit = self.waiting_clients.try_acquire();
        let _permit = permit.map_err(|_| unavailable("too many clients are waiting for them"))?;
        let fetched = self.fetch_unless_recent(self.settings.jwks_cooldown).await;
        let needed_at_ms = issued_by_ms.map_or(called_at_ms, |it| it.min(called_at_ms));
        let current = self.current.load();
        let is_conclusive = current.requested_at_ms >= needed_at_ms.max(1);
        match verify_with(&current.keys) {
            Err(error) if error.is_key_mismatch() && !is_conclusive => {
                let in_cooldown = || format!("{error}, and jwks_cooldown has not passed");
                Err(unavailable(&fetched.err().unwrap_or_else(in_cooldown)))
            }
            outcome => outcome,
        }
    }

    /// Keeps the keys up to date. Never returns.
    pub(super) async fn refresh_periodically(&self) {
        let (interval, cooldown) = (self.settings.jwks_refresh, self.settings.jwks_cooldown);
        loop {
            // A failure is logged, and shows in `is_reachable`.
            let _ = self.fetch_unless_recent(cooldown.min(interval)).await;
            tokio::time::sleep(if self.is_reachable() {
                interval
            } else {
                cooldown
            })
            .await;
        }
    }

    /// Fetches the keys, unless the last fetch has ended less than `min_age` ago.
    async fn fetch_unless_recent(&self, min_age: Duration) -> Result<(), String> {
        let mut last_fetch = self.last_fetch.lock().await;
        if last_fetch.is_some_and(|at| at.elapsed() < min_age) {
            return Ok(());
        }
        let result = self.fetch().await;
        *last_fetch = Some(Instant::now());
        if result.is_err() && self.current.load().keys.is_empty() {
            self.load_stored_keys().await;
        }
        let (issuer, cached_keys) = (self.issuer(), self.current.load().keys.len());
        match (&result, self.is_reachable.swap(result.is_ok(), Relaxed)) {
            (Err(error), true) => {
                tracing::warn!(issuer, error, cached_keys, "cannot fetch an issuer's keys");
            }
            (Ok(()), false) => tracing::info!(issuer, "fetched an issuer's keys again"),
            _ => {}
        }
        result
    }

    pub(super) async fn fetch(&self) -> Result<(), String> {
        let requested_at_ms = now_ms();
        let url = match &self.settings.jwks_url {
            Some(url) => url.clone(),
            None => self.discover_url().await?,
        };
        let document = self.get(&url).await?;
        let keys = self
            .parse_keys(&document)
            .map_err(|error| format!("{url}: {error}"))?;
        self.current.replace(FetchedKeys {
            keys,
            requested_at_ms,
        });
        if let Some(store) = self.store.clone() {
            let key = self.metadata_key();
            // Clients need not wait for the disk. Without the copy, only a restart in an outage suffers.
            tokio::spawn(async move {
                if store
                    .get_metadata(&key)
                    .await
                    .is_ok_and(|it| it.as_deref() != Some(&document))
                {
                    let _ = store.put_metadata(&key, document.to_vec()).await;
                }
            });
        }
        Ok(())
    }

    async fn load_stored_keys(&self) {
        if let Some(store) = &self.store
            && let Ok(Some(document)) = store.get_metadata(&self.metadata_key()).await
            && let Ok(keys) = self.parse_keys(&document)
        {
            self.current.replace(FetchedKeys {
                keys,
                requested_at_ms: 0,
            });
        }
    }

    fn metadata_key(&self) -> String {
        let url = self.settings.jwks_url.clone().unwrap_or_default();
        format!("jwks {} {url}", self.issuer())
    }

    fn parse_keys(&self, document: &[u8]) -> Result<Vec<VerificationKey>, &'static str> {
        let document: KeySetDocument =
            serde_json::from_slice(document).map_err(|_| "the response is not a key set (JWKS)")?;
        let keys = document.keys.iter();
        let keys: Vec<_> = keys
            .filter_map(|it| VerificationKey::from_jwk(it, &self.settings))
            .collect();
        match keys.is_empty() {
            true => {
                Err("the key set has no usable key; if the tokens are HS256, set auth.jwt.secret")
            }
            false => Ok(keys),
        }
    }

    async fn discover_url(&self) -> Result<RedactedUrl, String> {
        let issuer = self.issuer();
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let url = RedactedUrl::new(url);
        let document: DiscoveryDocument = serde_json::from_slice(&self.get(&url).await?)
            .map_err(|_| format!("{url}: the response is not an OpenID configuration"))?;
        if document.issuer != issuer {
            return Err(format!("{url} names another issuer, {:?}", document.issuer));
        }
        if issuer.starts_with("https:") && !document.jwks_uri.starts_with("https:") {
            return Err(format!("{url} names a key set without TLS"));
        }
        Ok(RedactedUrl::new(document.jwks_uri))
    }

    async fn get(&self, url: &RedactedUrl) -> Result<Bytes, String> {
        let request = Request::get(url.expose())
            .header(
                ACCEPT,
                "application/json, application/jwk-set+json, */*;q=0.1",
            )
            .body(Full::default())
            .map_err(|error| format!("{url}: {error}"))?;
        let response = self
            .http_client
            .fetch(request, REQUEST_TIMEOUT, MAX_DOCUMENT_BYTES)
            .await;
        let response =
            response.map_err(|error| format!("{url}: {}", format_error_chain(&error)))?;
        match response.status().is_success() {
            true => Ok(response.into_body()),
            false => Err(format!("{url} returned {}", response.status())),
        }
    }
}
