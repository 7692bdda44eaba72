//! Generated cookie secrets, used when none are configured.
//!
//! The secrets form a grow-only set. Nodes merge their sets, so that every cookie stays valid, and
//! all sign with the same secret. A new cluster node generates one only if it has none after its
//! first synchronization, so the set does not grow as nodes are replaced.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use tidings_common::random;
use tidings_dataplane::ingress::relay::Replicator;
use tidings_storage::{AccountTable, Store, StoreError};

use crate::auth::cookie::CookieKeyring;

/// Metadata key under which earlier releases stored their single secret.
const LEGACY_SECRET_METADATA_KEY: &str = "cookie-secret";

/// Adds the single cookie secret that an earlier release stored, if any, to the stored set of
/// secrets.
pub(super) async fn migrate_legacy_secret(store: &Store) -> Result<(), StoreError> {
    match store.get_metadata(LEGACY_SECRET_METADATA_KEY).await? {
        Some(secret) if !store.list_cookie_secrets().await?.contains(&secret) => {
            store
                .put_cookie_secret(&secret_fingerprint(&secret), &secret)
                .await
        }
        _ => Ok(()),
    }
}

/// Returns a keyring of the stored secrets. If there are none, generates, stores and replicates
/// one.
pub(super) async fn load_or_generate_keyring(
    store: &Store,
    replicator: Option<&Arc<Replicator>>,
) -> Result<CookieKeyring, StoreError> {
    if store.list_cookie_secrets().await?.is_empty() {
        let secret = random::bytes::<32>();
        let fingerprint = secret_fingerprint(&secret);
        store.put_cookie_secret(&fingerprint, &secret).await?;
        if let Some(replicator) = replicator.cloned() {
            // Spawned, because the caller may hold a lock that a peer's push of its own secret is
            // waiting for.
            tokio::spawn(async move {
                let table = AccountTable::Secrets;
                replicator.replicate_account(table, &fingerprint).await;
            });
        }
    }
    load_keyring(store).await
}

/// Returns a keyring of the stored secrets, or of one temporary secret if there are none.
pub(super) async fn load_keyring(store: &Store) -> Result<CookieKeyring, StoreError> {
    let mut secrets = store.list_cookie_secrets().await?;
    if secrets.is_empty() {
        secrets.push(random::bytes::<32>().to_vec());
    }
    Ok(CookieKeyring::from_generated_secrets(secrets).expect("there is at least one secret"))
}

fn secret_fingerprint(secret: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(secret))
}
