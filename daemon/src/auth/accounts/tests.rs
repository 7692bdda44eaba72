use super::{
    AccountError, AccountOptions, Accounts, SessionView, is_valid_session_id, is_valid_user_id,
};
use std::time::Duration;
use tempfile::TempDir;
use tidings_storage::{Session, Store, StoreConfig};

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR: Duration = Duration::from_secs(3_600);

fn open_store(dir: &TempDir) -> Store {
    Store::open(StoreConfig::new(dir.path().join("store")))
        .unwrap()
        .0
}

fn test_account_options() -> AccountOptions {
    AccountOptions {
        session_ttl: HOUR,
        ..AccountOptions::default()
    }
}

async fn open_test_accounts() -> (Accounts, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(&dir);
    (
        Accounts::open(store.clone(), test_account_options())
            .await
            .unwrap(),
        store,
        dir,
    )
}

fn session_ids(sessions: &[Session]) -> Vec<&str> {
    sessions.iter().map(|session| session.id.as_str()).collect()
}

impl Accounts {
    async fn create_test_session(&self, user: &str, id: &str, ttl: Duration) -> Session {
        self.create_session(user, Some(ttl), Some(id.to_owned()), NOW_MS)
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn login_requires_correct_password() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    let (user, _) = accounts.add_user("ann", "secret", NOW_MS).await.unwrap();
    assert_eq!(
        (user.name.as_str(), user.created.as_str()),
        ("ann", "2027-01-15T08:00:00.000Z")
    );
    let session = accounts.login("ann", "secret", NOW_MS).await.unwrap();
    assert_eq!(
        (session.user.as_str(), session.expires_ms),
        ("ann", NOW_MS + 3_600_000)
    );
    assert_eq!(
        accounts
            .require_valid_session(&session.id, NOW_MS)
            .await
            .unwrap(),
        session
    );
    let another = accounts.login("ann", "secret", NOW_MS).await.unwrap();
    assert_ne!(another.id, session.id);
    for (name, password) in [
        ("ann", "Secret"),
        ("ann", ""),
        ("bob", "secret"),
        ("a\n", "secret"),
    ] {
        let error = accounts.login(name, password, NOW_MS).await.unwrap_err();
        assert_eq!(
            (error.code(), error.http_status()),
            ("invalid_credentials", 401),
            "{name}"
        );
    }
    assert_eq!(accounts.list_users().await.unwrap(), [user]);
}

#[tokio::test]
async fn duplicate_and_invalid_users_are_rejected() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    accounts.add_user("ann", "secret", NOW_MS).await.unwrap();
    let twice = accounts.add_user("ann", "other", NOW_MS).await.unwrap_err();
    assert_eq!((twice.code(), twice.http_status()), ("conflict", 409));
    accounts.login("ann", "secret", NOW_MS).await.unwrap();
    for (name, password) in [
        ("", "x"),
        ("a\u{7}", "x"),
        (&"x".repeat(129), "x"),
        ("bob", ""),
    ] {
        let error = accounts.add_user(name, password, NOW_MS).await.unwrap_err();
        assert_eq!((error.code(), error.http_status()), ("invalid_params", 400));
    }
    let (one, two) = tokio::join!(
        accounts.add_user("eve", "one", NOW_MS),
        accounts.add_user("eve", "two", NOW_MS),
    );
    assert!(one.is_ok() != two.is_ok());
}

#[tokio::test]
async fn password_change_or_removal_revokes_sessions() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    accounts.add_user("ann", "old", NOW_MS).await.unwrap();
    accounts.create_test_session("ann", "a1", HOUR).await;
    accounts.create_test_session("ann", "a2", HOUR).await;
    accounts.create_test_session("bob", "b1", HOUR).await;
    let ended = accounts.set_password("ann", "new", NOW_MS).await.unwrap();
    assert_eq!(session_ids(&ended.sessions), ["a1", "a2"]);
    accounts.login("ann", "old", NOW_MS).await.unwrap_err();
    let session = accounts.login("ann", "new", NOW_MS).await.unwrap();
    let ended = accounts.remove_user("ann", NOW_MS).await.unwrap();
    assert_eq!(ended.sessions, [session]);
    accounts.login("ann", "new", NOW_MS).await.unwrap_err();
    accounts.require_valid_session("b1", NOW_MS).await.unwrap();
    for missing in [
        accounts.remove_user("ann", NOW_MS).await.unwrap_err(),
        accounts.set_password("ann", "x", NOW_MS).await.unwrap_err(),
    ] {
        assert_eq!((missing.code(), missing.http_status()), ("not_found", 404));
    }
}

#[tokio::test]
async fn concurrent_login_does_not_survive_password_change() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    accounts.add_user("ann", "old", NOW_MS).await.unwrap();
    for round in 0..4 {
        let (old, new) = (["old", "new"][round % 2], ["new", "old"][round % 2]);
        let (login, _) = tokio::join!(
            accounts.login("ann", old, NOW_MS),
            accounts.set_password("ann", new, NOW_MS),
        );
        let left = accounts.list_user_sessions("ann", NOW_MS).await.unwrap();
        assert!(
            left.is_empty(),
            "round {round}: {:?}",
            login.map(|session| session.id)
        );
    }
}

#[tokio::test]
async fn sessions_can_be_created_listed_and_revoked() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    let created = accounts.create_session("app|7", None, None, NOW_MS).await;
    let created = created.unwrap();
    assert_eq!(created.expires_ms, NOW_MS + 3_600_000);
    let view = serde_json::to_value(SessionView::from(&created)).unwrap();
    let expected = serde_json::json!({
        "sessionID": created.id, "userId": "app|7", "expires": "2027-01-15T09:00:00.000Z",
    });
    assert_eq!(view, expected);
    let short = accounts
        .create_test_session("app|7", "my own", Duration::from_secs(1))
        .await;
    assert_eq!(
        accounts
            .list_user_sessions("app|7", NOW_MS)
            .await
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        accounts
            .list_user_sessions("app|7", NOW_MS + 1_000)
            .await
            .unwrap(),
        std::slice::from_ref(&created)
    );
    let ended = accounts
        .require_valid_session("my own", NOW_MS + 1_000)
        .await
        .unwrap_err();
    assert_eq!(ended.to_string(), "there is no such session");

    let ended = accounts.revoke_session("my own", NOW_MS).await.unwrap();
    assert_eq!(ended.sessions, [short]);
    let ended = accounts
        .revoke_user_sessions("app|7", NOW_MS)
        .await
        .unwrap();
    assert_eq!(ended.sessions, [created]);
    let ended = accounts
        .revoke_user_sessions("app|7", NOW_MS)
        .await
        .unwrap();
    assert_eq!(ended.sessions, []);
    for id in ["my own", "", "ä"] {
        let revoked = accounts.revoke_session(id, NOW_MS).await.unwrap_err();
        let found = accounts
            .require_valid_session(id, NOW_MS)
            .await
            .unwrap_err();
        assert_eq!([revoked.code(), found.code()], ["not_found"; 2]);
    }
}

#[tokio::test]
async fn session_can_be_extended_but_not_by_another_user() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    accounts.create_test_session("ann", "id", HOUR).await;
    let longer = accounts.create_test_session("ann", "id", 2 * HOUR).await;
    assert_eq!(
        accounts.require_valid_session("id", NOW_MS).await.unwrap(),
        longer
    );
    let other = accounts
        .create_session("bob", None, Some("id".to_owned()), NOW_MS)
        .await;
    assert!(matches!(other, Err(AccountError::AlreadyExists("session"))));
    let over = NOW_MS + 2 * 3_600_000;
    accounts
        .create_session("bob", None, Some("id".to_owned()), over)
        .await
        .unwrap();
    let sessions = accounts.list_user_sessions("bob", over).await.unwrap();
    assert_eq!(session_ids(&sessions), ["id"]);
    assert!(
        accounts
            .list_user_sessions("ann", 0)
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn invalid_session_parameters_are_rejected() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    let seconds = Duration::from_secs;
    for (user, ttl, id) in [
        ("", HOUR, "id"),
        ("a\0", HOUR, "id"),
        ("ann", seconds(0), "id"),
        ("ann", Duration::from_millis(999), "id"),
        ("ann", seconds(315_360_001), "id"),
        ("ann", Duration::MAX, "id"),
        ("ann", HOUR, ""),
        ("ann", HOUR, "i\nd"),
        ("ann", HOUR, &"x".repeat(257)),
    ] {
        let created = accounts
            .create_session(user, Some(ttl), Some(id.to_owned()), NOW_MS)
            .await;
        assert_eq!(
            created.unwrap_err().code(),
            "invalid_params",
            "{user} {ttl:?} {id}"
        );
    }
    accounts
        .create_session("ann", Some(seconds(315_360_000)), None, NOW_MS)
        .await
        .unwrap();
}

#[tokio::test]
async fn session_list_is_paginated() {
    let (accounts, _store, _dir) = open_test_accounts().await;
    for number in 0..10 {
        let ttl = [HOUR, Duration::from_secs(1)][number % 2];
        accounts
            .create_test_session("ann", &format!("s{number}"), ttl)
            .await;
    }
    let later = NOW_MS + 1_000;
    let page = accounts.list_sessions_page(None, 3, later).await.unwrap();
    assert_eq!(session_ids(&page), ["s0", "s2", "s4"]);
    let page = accounts
        .list_sessions_page(Some("s4".to_owned()), 3, later)
        .await;
    assert_eq!(session_ids(&page.unwrap()), ["s6", "s8"]);
    let page = accounts
        .list_sessions_page(Some("s8".to_owned()), 3, later)
        .await;
    assert!(page.unwrap().is_empty());
}

#[tokio::test]
async fn generated_cookie_secret_survives_restart() {
    let (accounts, store, dir) = open_test_accounts().await;
    let cookie = accounts.cookie_keyring().load().sign("id");
    store.close().await.unwrap();
    drop((accounts, store));
    let store = open_store(&dir);
    let again = Accounts::open(store.clone(), test_account_options())
        .await
        .unwrap();
    assert_eq!(
        again.cookie_keyring().load().verify(&cookie).as_deref(),
        Some("id")
    );
    let configured = AccountOptions {
        cookie_secrets: vec![tidings_config::Secret::new("mine")],
        ..test_account_options()
    };
    let configured = Accounts::open(store, configured).await.unwrap();
    assert_eq!(configured.cookie_keyring().load().verify(&cookie), None);
}

#[test]
fn validates_user_and_session_ids() {
    for user in [
        "a",
        "ann@example.com",
        "auth0|x",
        "{symbol}",
        "Zoë Ω",
        &"é".repeat(128),
    ] {
        assert!(is_valid_user_id(user), "{user}");
    }
    for user in ["", "a\tb", "\u{85}", "\u{7f}", &"é".repeat(129)] {
        assert!(!is_valid_user_id(user), "{user:?}");
    }
    assert!(is_valid_session_id("~ x!") && is_valid_session_id(&"x".repeat(256)));
    for id in ["", "a\x7f", "a\n", "é", &"x".repeat(257)] {
        assert!(!is_valid_session_id(id), "{id:?}");
    }
}

#[tokio::test]
async fn tombstones_reject_copies_of_revoked_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(&dir);
    let shared = AccountOptions {
        is_clustered: true,
        ..test_account_options()
    };
    let accounts = Accounts::open(store.clone(), shared).await.unwrap();
    accounts.add_user("ann", "old", NOW_MS).await.unwrap();
    let one = accounts.create_test_session("ann", "1", HOUR).await;
    let two = accounts.create_test_session("ann", "2", HOUR).await;
    let bob = accounts.create_test_session("bob", "3", HOUR).await;
    accounts.revoke_session("1", NOW_MS).await.unwrap();
    let ended = accounts.set_password("ann", "new", NOW_MS).await.unwrap();
    assert_eq!(ended.sessions, std::slice::from_ref(&two));
    for copy in [&one, &two] {
        assert!(!store.merge_peer_session(copy.clone()).await.unwrap());
    }
    // Even with the same timestamp, new sessions are ordered after the revocation.
    let recreated = accounts.create_test_session("ann", "1", HOUR).await;
    let login = accounts.login("ann", "new", NOW_MS).await.unwrap();
    for copy in [recreated, login, bob.clone()] {
        assert!(store.merge_peer_session(copy).await.unwrap());
    }
    let shorter = accounts.create_test_session("bob", "3", HOUR / 2).await;
    assert!(!store.merge_peer_session(bob).await.unwrap());
    assert_eq!(
        accounts.require_valid_session("3", NOW_MS).await.unwrap(),
        shorter
    );
    let revocations = store.list_revocations(None, 0, 9).await.unwrap();
    let ends: Vec<u64> = revocations
        .revocations
        .iter()
        .map(|it| it.expires_ms)
        .collect();
    // No other node is reachable, so one of them may hold a copy with the maximum TTL.
    let latest_ms = NOW_MS + (3_650 + 7) * 24 * 3_600_000;
    assert_eq!(ends, [latest_ms; 3]);
}

#[tokio::test]
async fn standalone_node_stores_no_tombstones() {
    let (accounts, store, _dir) = open_test_accounts().await;
    accounts.create_test_session("ann", "1", HOUR).await;
    accounts.create_test_session("ann", "2", HOUR).await;
    accounts.revoke_session("1", NOW_MS).await.unwrap();
    accounts.revoke_user_sessions("ann", NOW_MS).await.unwrap();
    assert!(
        accounts
            .list_user_sessions("ann", NOW_MS)
            .await
            .unwrap()
            .is_empty()
    );
    let revocations = store.list_revocations(None, 0, 9).await.unwrap();
    assert_eq!(revocations.revocations, []);
}
