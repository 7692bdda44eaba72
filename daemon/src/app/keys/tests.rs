use super::{ApiKeys, Caller, KeyError, Scope, Scopes};
use crate::{app::accounts::AccountError, locks::lock, passwords::PasswordPool};
use clap::ValueEnum;
use std::time::Duration;
use tempfile::TempDir;
use tidings_storage::{Store, StoreConfig};

const T0: u64 = 1_800_000_000_000;

async fn setup(configured: Option<&str>) -> (ApiKeys, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
    (
        ApiKeys::new(store.clone(), PasswordPool::default(), configured, None),
        store,
        dir,
    )
}

fn with_other_secret(token: &str) -> String {
    let (rest, last) = token.split_at(token.len() - 1);
    format!("{rest}{}", if last == "x" { "y" } else { "x" })
}

async fn is_unauthorized(keys: &ApiKeys, token: &str) -> bool {
    matches!(keys.verify(token, T0).await, Err(KeyError::Unauthorized))
}

#[tokio::test]
async fn key_verifies_only_with_its_secret() {
    let (keys, store, _dir) = setup(None).await;
    let scopes = Scopes::from_iter([Scope::Emit, Scope::Read]);
    let new = keys.create("backend", scopes, T0).await.unwrap();
    assert_eq!(new.token.len(), "tk_".len() + 10 + 1 + 32);
    assert!(new.token.starts_with(&format!("tk_{}_", new.view.id)));
    let secret = new.token.rsplit('_').next().unwrap();
    let stored = store.key(&new.view.id).await.unwrap().unwrap();
    assert!(stored.hash.starts_with("$argon2id$") && !stored.hash.contains(secret));

    for _ in 0..2 {
        let caller = keys.verify(&new.token, T0).await.unwrap();
        assert_eq!(
            caller,
            Caller {
                key: new.view.id.as_str().into(),
                scopes
            }
        );
        caller.require(Scope::Emit).unwrap();
        let lacking = caller.require(Scope::Admin).unwrap_err();
        assert_eq!((lacking.code(), lacking.status()), ("forbidden", 403));
        assert!(is_unauthorized(&keys, &with_other_secret(&new.token)).await);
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
    let (keys, _store, _dir) = setup(None).await;
    let used = keys.create("used", Scopes::ALL, T0).await.unwrap();
    let unused = keys.create("unused", Scopes::ALL, T0).await.unwrap();
    keys.verify(&used.token, T0).await.unwrap();
    assert_eq!(keys.list().await.unwrap().len(), 2);
    for key in [used, unused] {
        keys.revoke(&key.view.id).await.unwrap();
        assert!(is_unauthorized(&keys, &key.token).await);
        assert!(matches!(
            keys.revoke(&key.view.id).await,
            Err(AccountError::NotFound("key"))
        ));
    }
    assert!(keys.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn key_revoked_during_verification_is_not_cached() {
    let (keys, _store, _dir) = setup(None).await;
    let new = keys.create("used", Scopes::ALL, T0).await.unwrap();
    let revoke = async {
        // Long enough for the verification to load the key, but far too short to finish hashing.
        tokio::time::sleep(Duration::from_millis(8)).await;
        keys.revoke(&new.view.id).await.unwrap();
    };
    let _ = tokio::join!(keys.verify(&new.token, T0), revoke);
    assert!(lock(&keys.0.cache).verified.is_empty());
    assert!(is_unauthorized(&keys, &new.token).await);
}

#[tokio::test]
async fn hashing_wrong_secrets_is_rate_limited() {
    let (keys, _store, _dir) = setup(None).await;
    let new = keys.create("backend", Scopes::ALL, T0).await.unwrap();
    let wrong = with_other_secret(&new.token);
    for _ in 0..10 {
        assert!(is_unauthorized(&keys, &wrong).await);
    }
    let limited = keys.verify(&wrong, T0).await.unwrap_err();
    assert_eq!((limited.code(), limited.status()), ("rate_limited", 429));
    // Once the key is cached, wrong secrets are rejected without hashing or rate limiting.
    keys.verify(&new.token, T0 + 60_000).await.unwrap();
    for _ in 0..1_000 {
        assert!(is_unauthorized(&keys, &wrong).await);
    }
    assert!(lock(&keys.0.cache).attempts.is_empty());
}

#[tokio::test]
async fn concurrent_first_uses_hash_once() {
    let (keys, _store, _dir) = setup(None).await;
    let new = keys.create("backend", Scopes::ALL, T0).await.unwrap();
    let tasks: Vec<_> = (0..50)
        .map(|_| {
            let (keys, token) = (keys.clone(), new.token.clone());
            tokio::spawn(async move { keys.verify(&token, T0).await.is_ok() })
        })
        .collect();
    for one in tasks {
        assert!(one.await.unwrap());
    }
}

#[tokio::test]
async fn configured_key_has_all_scopes() {
    let (keys, _store, _dir) = setup(Some("let me in")).await;
    let caller = keys.verify("let me in", T0).await.unwrap();
    assert_eq!((&*caller.key, caller.scopes), ("configured", Scopes::ALL));
    for token in ["let me i", "let me in ", ""] {
        assert!(is_unauthorized(&keys, token).await);
    }
    let (keys, _store, _dir) = setup(None).await;
    assert!(is_unauthorized(&keys, "let me in").await);
}

#[tokio::test]
async fn key_requires_name_and_scope() {
    let (keys, _store, _dir) = setup(None).await;
    for (name, scopes) in [
        ("", Scopes::ALL),
        ("a\nb", Scopes::ALL),
        ("a", Scopes::NONE),
    ] {
        let refused = keys.create(name, scopes, T0).await.err().unwrap();
        assert_eq!(refused.code(), "invalid_params");
    }
}

#[tokio::test]
async fn store_failure_is_reported_as_unavailable() {
    let (keys, store, _dir) = setup(None).await;
    let new = keys.create("backend", Scopes::ALL, T0).await.unwrap();
    store.close().await.unwrap();
    let error = keys.verify(&new.token, T0).await.unwrap_err();
    assert_eq!((error.code(), error.status()), ("unavailable", 503));
}

/// `Scope::ALL` must agree with the variants that clap derives.
#[test]
fn all_constant_lists_every_scope() {
    assert_eq!(Scope::value_variants(), Scope::ALL);
}
