use super::{
    AccountError, AccountOptions, Accounts, SessionView, is_valid_session_id, is_valid_user_id,
    rfc3339,
};
use std::time::Duration;
use tempfile::TempDir;
use tidings_storage::{Session, Store, StoreConfig};

const T0: u64 = 1_800_000_000_000;
const HOUR: Duration = Duration::from_secs(3_600);

fn open_store(dir: &TempDir) -> Store {
    Store::open(StoreConfig::new(dir.path().join("store")))
        .unwrap()
        .0
}

fn options() -> AccountOptions {
    AccountOptions {
        session_ttl: HOUR,
        ..AccountOptions::default()
    }
}

async fn setup() -> (Accounts, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(&dir);
    (
        Accounts::open(store.clone(), options()).await.unwrap(),
        store,
        dir,
    )
}

fn ids(sessions: &[Session]) -> Vec<&str> {
    sessions.iter().map(|session| session.id.as_str()).collect()
}

impl Accounts {
    async fn seed_session(&self, user: &str, id: &str, ttl: Duration) -> Session {
        self.create_session(user, Some(ttl), Some(id.to_owned()), T0)
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn login_requires_correct_password() {
    let (accounts, _store, _dir) = setup().await;
    let user = accounts.add_user("ann", "secret", T0).await.unwrap();
    assert_eq!(
        (user.name.as_str(), user.created.as_str()),
        ("ann", "2027-01-15T08:00:00.000Z")
    );
    let session = accounts.login("ann", "secret", T0).await.unwrap();
    assert_eq!(
        (session.user.as_str(), session.expires_ms),
        ("ann", T0 + 3_600_000)
    );
    assert_eq!(accounts.session(&session.id, T0).await.unwrap(), session);
    let another = accounts.login("ann", "secret", T0).await.unwrap();
    assert_ne!(another.id, session.id);
    for (name, password) in [
        ("ann", "Secret"),
        ("ann", ""),
        ("bob", "secret"),
        ("a\n", "secret"),
    ] {
        let error = accounts.login(name, password, T0).await.unwrap_err();
        assert_eq!(
            (error.code(), error.status()),
            ("invalid_credentials", 401),
            "{name}"
        );
    }
    assert_eq!(accounts.users().await.unwrap(), [user]);
}

#[tokio::test]
async fn duplicate_and_invalid_users_are_rejected() {
    let (accounts, _store, _dir) = setup().await;
    accounts.add_user("ann", "secret", T0).await.unwrap();
    let twice = accounts.add_user("ann", "other", T0).await.unwrap_err();
    assert_eq!((twice.code(), twice.status()), ("conflict", 409));
    accounts.login("ann", "secret", T0).await.unwrap();
    for (name, password) in [
        ("", "x"),
        ("a\u{7}", "x"),
        (&"x".repeat(129), "x"),
        ("bob", ""),
    ] {
        let error = accounts.add_user(name, password, T0).await.unwrap_err();
        assert_eq!((error.code(), error.status()), ("invalid_params", 400));
    }
    let (one, two) = tokio::join!(
        accounts.add_user("eve", "one", T0),
        accounts.add_user("eve", "two", T0),
    );
    assert!(one.is_ok() != two.is_ok());
}

#[tokio::test]
async fn password_change_or_removal_revokes_sessions() {
    let (accounts, _store, _dir) = setup().await;
    accounts.add_user("ann", "old", T0).await.unwrap();
    accounts.seed_session("ann", "a1", HOUR).await;
    accounts.seed_session("ann", "a2", HOUR).await;
    accounts.seed_session("bob", "b1", HOUR).await;
    let ended = accounts.set_password("ann", "new", T0).await.unwrap();
    assert_eq!(ids(&ended.sessions), ["a1", "a2"]);
    accounts.login("ann", "old", T0).await.unwrap_err();
    let session = accounts.login("ann", "new", T0).await.unwrap();
    let ended = accounts.remove_user("ann", T0).await.unwrap();
    assert_eq!(ended.sessions, [session]);
    accounts.login("ann", "new", T0).await.unwrap_err();
    accounts.session("b1", T0).await.unwrap();
    for missing in [
        accounts.remove_user("ann", T0).await.unwrap_err(),
        accounts.set_password("ann", "x", T0).await.unwrap_err(),
    ] {
        assert_eq!((missing.code(), missing.status()), ("not_found", 404));
    }
}

#[tokio::test]
async fn concurrent_login_does_not_survive_password_change() {
    let (accounts, _store, _dir) = setup().await;
    accounts.add_user("ann", "old", T0).await.unwrap();
    for round in 0..4 {
        let (old, new) = (["old", "new"][round % 2], ["new", "old"][round % 2]);
        let (login, _) = tokio::join!(
            accounts.login("ann", old, T0),
            accounts.set_password("ann", new, T0),
        );
        let left = accounts.sessions_of("ann", T0).await.unwrap();
        assert!(
            left.is_empty(),
            "round {round}: {:?}",
            login.map(|session| session.id)
        );
    }
}

#[tokio::test]
async fn sessions_can_be_created_listed_and_revoked() {
    let (accounts, _store, _dir) = setup().await;
    let created = accounts.create_session("app|7", None, None, T0).await;
    let created = created.unwrap();
    assert_eq!(created.expires_ms, T0 + 3_600_000);
    let view = serde_json::to_value(SessionView::from(&created)).unwrap();
    let expected = serde_json::json!({
        "sessionID": created.id, "userId": "app|7", "expires": "2027-01-15T09:00:00.000Z",
    });
    assert_eq!(view, expected);
    let short = accounts
        .seed_session("app|7", "my own", Duration::from_secs(1))
        .await;
    assert_eq!(accounts.sessions_of("app|7", T0).await.unwrap().len(), 2);
    assert_eq!(
        accounts.sessions_of("app|7", T0 + 1_000).await.unwrap(),
        std::slice::from_ref(&created)
    );
    let ended = accounts.session("my own", T0 + 1_000).await.unwrap_err();
    assert_eq!(ended.to_string(), "there is no such session");

    let ended = accounts.revoke_session("my own", T0).await.unwrap();
    assert_eq!(ended.sessions, [short]);
    let ended = accounts.revoke_user("app|7", T0).await.unwrap();
    assert_eq!(ended.sessions, [created]);
    let ended = accounts.revoke_user("app|7", T0).await.unwrap();
    assert_eq!(ended.sessions, []);
    for id in ["my own", "", "ä"] {
        let revoked = accounts.revoke_session(id, T0).await.unwrap_err();
        let found = accounts.session(id, T0).await.unwrap_err();
        assert_eq!([revoked.code(), found.code()], ["not_found"; 2]);
    }
}

#[tokio::test]
async fn session_can_be_extended_but_not_by_another_user() {
    let (accounts, _store, _dir) = setup().await;
    accounts.seed_session("ann", "id", HOUR).await;
    let longer = accounts.seed_session("ann", "id", 2 * HOUR).await;
    assert_eq!(accounts.session("id", T0).await.unwrap(), longer);
    let other = accounts
        .create_session("bob", None, Some("id".to_owned()), T0)
        .await;
    assert!(matches!(other, Err(AccountError::Conflict("session"))));
    let over = T0 + 2 * 3_600_000;
    accounts
        .create_session("bob", None, Some("id".to_owned()), over)
        .await
        .unwrap();
    let sessions = accounts.sessions_of("bob", over).await.unwrap();
    assert_eq!(ids(&sessions), ["id"]);
    assert!(accounts.sessions_of("ann", 0).await.unwrap().is_empty());
}

#[tokio::test]
async fn invalid_session_parameters_are_rejected() {
    let (accounts, _store, _dir) = setup().await;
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
            .create_session(user, Some(ttl), Some(id.to_owned()), T0)
            .await;
        assert_eq!(
            created.unwrap_err().code(),
            "invalid_params",
            "{user} {ttl:?} {id}"
        );
    }
    accounts
        .create_session("ann", Some(seconds(315_360_000)), None, T0)
        .await
        .unwrap();
}

#[tokio::test]
async fn session_list_is_paginated() {
    let (accounts, _store, _dir) = setup().await;
    for number in 0..10 {
        let ttl = [HOUR, Duration::from_secs(1)][number % 2];
        accounts
            .seed_session("ann", &format!("s{number}"), ttl)
            .await;
    }
    let later = T0 + 1_000;
    let page = accounts.sessions(None, 3, later).await.unwrap();
    assert_eq!(ids(&page), ["s0", "s2", "s4"]);
    let page = accounts.sessions(Some("s4".to_owned()), 3, later).await;
    assert_eq!(ids(&page.unwrap()), ["s6", "s8"]);
    let page = accounts.sessions(Some("s8".to_owned()), 3, later).await;
    assert!(page.unwrap().is_empty());
}

#[tokio::test]
async fn generated_cookie_secret_survives_restart() {
    let (accounts, store, dir) = setup().await;
    let cookie = accounts.keyring().load().sign("id");
    store.close().await.unwrap();
    drop((accounts, store));
    let store = open_store(&dir);
    let again = Accounts::open(store.clone(), options()).await.unwrap();
    assert_eq!(
        again.keyring().load().verify(&cookie).as_deref(),
        Some("id")
    );
    let configured = AccountOptions {
        cookie_secrets: vec![crate::config::Secret::new("mine")],
        ..options()
    };
    let configured = Accounts::open(store, configured).await.unwrap();
    assert_eq!(configured.keyring().load().verify(&cookie), None);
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

#[test]
fn timestamps_are_clamped_to_rfc_3339_range() {
    assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
    assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
}

#[tokio::test]
async fn tombstones_reject_copies_of_revoked_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_store(&dir);
    let shared = AccountOptions {
        is_clustered: true,
        ..options()
    };
    let accounts = Accounts::open(store.clone(), shared).await.unwrap();
    accounts.add_user("ann", "old", T0).await.unwrap();
    let one = accounts.seed_session("ann", "1", HOUR).await;
    let two = accounts.seed_session("ann", "2", HOUR).await;
    let bob = accounts.seed_session("bob", "3", HOUR).await;
    accounts.revoke_session("1", T0).await.unwrap();
    let ended = accounts.set_password("ann", "new", T0).await.unwrap();
    assert_eq!(ended.sessions, std::slice::from_ref(&two));
    for copy in [&one, &two] {
        assert!(!store.merge_session(copy.clone()).await.unwrap());
    }
    // Even with the same timestamp, new sessions are ordered after the revocation.
    let recreated = accounts.seed_session("ann", "1", HOUR).await;
    let login = accounts.login("ann", "new", T0).await.unwrap();
    for copy in [recreated, login, bob.clone()] {
        assert!(store.merge_session(copy).await.unwrap());
    }
    let shorter = accounts.seed_session("bob", "3", HOUR / 2).await;
    assert!(!store.merge_session(bob).await.unwrap());
    assert_eq!(accounts.session("3", T0).await.unwrap(), shorter);
    let revocations = store.revocations(None, 0, 9).await.unwrap();
    let ends: Vec<u64> = revocations
        .revocations
        .iter()
        .map(|it| it.expires_ms)
        .collect();
    // No other node is reachable, so one of them may hold a copy with the maximum TTL.
    let latest_ms = T0 + (3_650 + 7) * 24 * 3_600_000;
    assert_eq!(ends, [latest_ms; 3]);
}

#[tokio::test]
async fn standalone_node_stores_no_tombstones() {
    let (accounts, store, _dir) = setup().await;
    accounts.seed_session("ann", "1", HOUR).await;
    accounts.seed_session("ann", "2", HOUR).await;
    accounts.revoke_session("1", T0).await.unwrap();
    accounts.revoke_user("ann", T0).await.unwrap();
    assert!(accounts.sessions_of("ann", T0).await.unwrap().is_empty());
    let revocations = store.revocations(None, 0, 9).await.unwrap();
    assert_eq!(revocations.revocations, []);
}
