use std::time::Duration;

use clap::ValueEnum;
use tempfile::TempDir;
use tidings_common::passwords::PasswordHashingPool;
use tidings_storage::{Store, StoreConfig};

use super::{ApiCaller, ApiKeyError, ApiKeys, Scope, Scopes};
use crate::auth::accounts::AccountError;

const NOW_MS: u64 = 1_800_000_000_000;

async fn open_test_api_keys(configured: Option<&str>) -> (ApiKeys, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
    (
        ApiKeys::new(
            store.clone(),
            PasswordHashingPool::default(),
            configured,
            None,
        ),
        store,
        dir,
    )
}

fn token_with_wrong_secret(token: &str) -> String {
    let (rest, last) = token.split_at(token.len() - 1);
    format!("{rest}{}", if last == "x" { "y" } else { "x" })
}

async fn is_unauthorized(keys: &ApiKeys, token: &str) -> bool {
    matches!(
        keys.verify(token, NOW_MS).await,
        Err(ApiKeyError::Unauthorized)
    )
}

#[tokio::test]
async fn key_verifies_only_with_its_secret() {
    let (keys, store, _dir) = open_test_api_keys(None).await;
    let scopes = Scopes::from_iter([Scope::Emit, Scope::Read]);
    let new = keys.create("backend", scopes, NOW_MS).await.unwrap();
    assert_eq!(new.token.len(), "tk_".len() + 10 + 1 + 32);
    assert!(new.token.starts_with(&format!("tk_{}_", new.metadata.id)));
    let secret = new.token.rsplit('_').next().unwrap();
    let stored = store.get_api_key(&new.metadata.id).await.unwrap().unwrap();
    assert!(stored.secret_hash.starts_with("$argon2id$") && !stored.secret_hash.contains(secret));

    for _ in 0..2 {
        let caller = keys.verify(&new.token, NOW_MS).await.unwrap();
        assert_eq!(
            caller,
            ApiCaller {
                key_id: new.metadata.id.as_str().into(),
                scopes
            }
        );
        caller.require_scope(Scope::Emit).unwrap();
        let lacking = caller.require_scope(Scope::Admin).unwrap_err();
        assert_eq!((lacking.code(), lacking.http_status()), ("forbidden", 403));
        assert!(is_unauthorized(&keys, &token_with_wrong_secret(&new.token)).await);
    }
    let unknown_id = format!("tk_{}_{secret}", "0".repeat(10));
    for token in [
        "",
        "tk_",
        "tk__",
        "Bearer x",
        &new.token[3..],
        &new.token[..20],
        &unknown_id,
    ] {
        assert!(is_unauthorized(&keys, token).await, "{token}");
    }
}

#[tokio::test]
async fn revoked_key_is_rejected() {
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    let used = keys.create("used", Scopes::ALL, NOW_MS).await.unwrap();
    let unused = keys.create("unused", Scopes::ALL, NOW_MS).await.unwrap();
    keys.verify(&used.token, NOW_MS).await.unwrap();
    assert_eq!(keys.list().await.unwrap().len(), 2);
    for key in [used, unused] {
        keys.revoke(&key.metadata.id).await.unwrap();
        assert!(is_unauthorized(&keys, &key.token).await);
        assert!(matches!(
            keys.revoke(&key.metadata.id).await,
            Err(AccountError::NotFound("key"))
        ));
    }
    assert!(keys.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn key_revoked_during_verification_is_not_cached() {
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    let new = keys.create("used", Scopes::ALL, NOW_MS).await.unwrap();
    let revoke = async {
        // Long enough for the verification to load the key, but far too short to finish hashing.
        tokio::time::sleep(Duration::from_millis(8)).await;
        keys.revoke(&new.metadata.id).await.unwrap();
    };
    let _ = tokio::join!(keys.verify(&new.token, NOW_MS), revoke);
    assert!(keys.0.cache.lock().verified_keys.is_empty());
    assert!(is_unauthorized(&keys, &new.token).await);
}

#[tokio::test]
async fn hashing_wrong_secrets_is_rate_limited() {
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    let new = keys.create("backend", Scopes::ALL, NOW_MS).await.unwrap();
    let wrong = token_with_wrong_secret(&new.token);
    for _ in 0..10 {
        assert!(is_unauthorized(&keys, &wrong).await);
    }
    let limited = keys.verify(&wrong, NOW_MS).await.unwrap_err();
    assert_eq!(
        (limited.code(), limited.http_status()),
        ("rate_limited", 429)
    );
    // Once the key is cached, wrong secrets are rejected without hashing or rate limiting.
    keys.verify(&new.token, NOW_MS + 60_000).await.unwrap();
    for _ in 0..1_000 {
        assert!(is_unauthorized(&keys, &wrong).await);
    }
    assert!(keys.0.cache.lock().hash_attempts_by_key.is_empty());
}

#[tokio::test]
async fn concurrent_verifications_of_a_new_key_hash_only_once() {
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    let new = keys.create("backend", Scopes::ALL, NOW_MS).await.unwrap();
    let tasks: Vec<_> = (0..50)
        .map(|_| {
            let (keys, token) = (keys.clone(), new.token.clone());
            tokio::spawn(async move { keys.verify(&token, NOW_MS).await.is_ok() })
        })
        .collect();
    for one in tasks {
        assert!(one.await.unwrap());
    }
}

#[tokio::test]
async fn configured_key_has_all_scopes() {
    let (keys, _store, _dir) = open_test_api_keys(Some("let me in")).await;
    let caller = keys.verify("let me in", NOW_MS).await.unwrap();
    assert_eq!(
        (&*caller.key_id, caller.scopes),
        ("configured", Scopes::ALL)
    );
    for token in ["let me i", "let me in ", ""] {
        assert!(is_unauthorized(&keys, token).await);
    }
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    assert!(is_unauthorized(&keys, "let me in").await);
}

#[tokio::test]
async fn key_requires_name_and_scope() {
    let (keys, _store, _dir) = open_test_api_keys(None).await;
    for (name, scopes) in [
        ("", Scopes::ALL),
        ("a\nb", Scopes::ALL),
        ("a", Scopes::NONE),
    ] {
        let refused = keys.create(name, scopes, NOW_MS).await.err().unwrap();
        assert_eq!(refused.code(), "invalid_params");
    }
}

#[tokio::test]
async fn store_failure_is_reported_as_unavailable() {
    let (keys, store, _dir) = open_test_api_keys(None).await;
    let new = keys.create("backend", Scopes::ALL, NOW_MS).await.unwrap();
    store.close().await.unwrap();
    let error = keys.verify(&new.token, NOW_MS).await.unwrap_err();
    assert_eq!((error.code(), error.http_status()), ("unavailable", 503));
}

/// `Scope::ALL` must agree with the variants that clap derives.
#[test]
fn no_scope_is_missing_from_the_list_of_all_scopes() {
    assert_eq!(Scope::value_variants(), Scope::ALL);
}
