use super::{AuthError, Authenticator, Credentials, Identity, RejectionCode};
use crate::{app::cookie::Keyring, reloadable::Reloadable, test_table::cases};
use proptest::prelude::{any, prop_assert, proptest};
use tempfile::TempDir;
use tidings_storage::{Session, Store, StoreConfig};

const T0: u64 = 1_800_000_000_000;

/// Creates an authenticator with two sessions of user `ann`: `good` is valid and `old` has expired.
async fn setup() -> (Authenticator, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
    for (id, expires_ms) in [("good", T0 + 1), ("old", T0)] {
        let (id, user) = (id.to_owned(), "ann".to_owned());
        let session = Session {
            id,
            user,
            created_ms: T0 - 9,
            expires_ms,
        };
        store.put_session(session).await.unwrap();
    }
    let authenticator = Authenticator::with_sessions(
        store.clone(),
        "connect.sid",
        Reloadable::new(keyring()),
        None,
        None,
    );
    (authenticator, store, dir)
}

fn keyring() -> Keyring {
    Keyring::new(["new secret", "old secret"]).unwrap()
}

fn ann() -> Identity {
    Identity {
        session: "good".into(),
        user: "ann".into(),
        expires_ms: T0 + 1,
    }
}

async fn code(authenticator: &Authenticator, auth: &str, cookie: Option<&str>) -> String {
    let cookie = cookie.map(|value| format!("theme=dark; connect.sid={value}"));
    match authenticator.authenticate(Some(auth), cookie, T0).await {
        Ok(login) => {
            assert_eq!(login, ann());
            "ok".to_owned()
        }
        Err(AuthError::Rejected { code, message }) => format!("{}: {message}", code.as_str()),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn long_expired_session_skips_fast_path() {
    let (authenticator, _store, _dir) = setup().await;
    let auth = Some(r#"{"sessionID":"old","userId":"ann"}"#);
    let is_decided = |now_ms| authenticator.try_authenticate(auth, None, now_ms).is_some();
    assert!(is_decided(
        T0 + tidings_storage::EXPIRED_SESSION_RETENTION_MS - 1
    ));
    assert!(!is_decided(
        T0 + tidings_storage::EXPIRED_SESSION_RETENTION_MS
    ));
}

#[tokio::test]
async fn auth_payload_requires_valid_session_of_user() {
    let (authenticator, _store, _dir) = setup().await;
    for (auth, outcome) in cases(
        r#"
        {"sessionID":"good","userId":"ann"} => ok
        {"sessionID":"go\u006fd","userId":"ann","x":[1]} => ok
        {"sessionID":"good","userId":"bob"} => user_mismatch: the session belongs
        {"sessionID":"old","userId":"ann"} => expired_session: the session has expired
        {"sessionID":"old","userId":"bob"} => user_mismatch: the session belongs
        {"sessionID":"none","userId":"ann"} => invalid_session: there is no such
        {"sessionID":"","userId":"ann"} => invalid_session: there is no such
        {"sessionID":"gööd","userId":"ann"} => invalid_session: there is no such
        {"sessionID":"good"} => missing_credentials: userId is missing
        {"sessionID":"good","userId":null} => missing_credentials: userId is missing
        {"userId":"ann"} => missing_credentials: sessionID is missing
        {} => missing_credentials: sessionID and userId are missing
        {"sessionID":7.5,"userId":"ann"} => missing_credentials: sessionID is not a string
        {"sessionID":"good","userId":["ann"]} => missing_credentials: userId is not a
        7 => missing_credentials: auth must be an object
        "#,
    ) {
        let actual = code(&authenticator, auth, None).await;
        assert!(actual.starts_with(outcome), "{auth}: {actual}");
    }
    let nothing = authenticator
        .authenticate(None, None, T0)
        .await
        .unwrap_err();
    assert!(matches!(
        nothing,
        AuthError::Rejected {
            code: RejectionCode::MissingCredentials,
            ..
        }
    ));
    let long = format!(r#"{{"sessionID":"{}","userId":"ann"}}"#, "x".repeat(5_000));
    assert!(
        code(&authenticator, &long, None)
            .await
            .starts_with("invalid_session")
    );
}

#[tokio::test]
async fn signed_cookie_authenticates() {
    let (authenticator, _store, _dir) = setup().await;
    let old_secret = Keyring::new(["old secret"]).unwrap();
    let foreign = Keyring::new(["foreign"]).unwrap().sign("good");
    let stale_first = format!("{foreign}; connect.sid={}", keyring().sign("good"));
    for (auth, cookie, outcome) in [
        ("{}", keyring().sign("good"), "ok"),
        ("{}", old_secret.sign("good"), "ok"),
        ("{}", stale_first, "ok"),
        (r#"{"userId":"ann"}"#, keyring().sign("good"), "ok"),
        (
            r#"{"userId":"bob"}"#,
            keyring().sign("good"),
            "user_mismatch",
        ),
        ("{}", keyring().sign("old"), "expired_session"),
        ("{}", keyring().sign("none"), "invalid_session"),
        ("{}", keyring().sign("go\nod"), "invalid_session"),
        (
            "{}",
            foreign,
            "invalid_session: the cookie connect.sid is not signed",
        ),
        (
            "{}",
            "good".to_owned(),
            "invalid_session: the cookie connect.sid is not signed",
        ),
        (
            r#"{"sessionID":"none","userId":"ann"}"#,
            keyring().sign("good"),
            "invalid_session",
        ),
        (
            r#"{"sessionID":"good"}"#,
            keyring().sign("good"),
            "missing_credentials",
        ),
    ] {
        let actual = code(&authenticator, auth, Some(&cookie)).await;
        assert!(actual.starts_with(outcome), "{auth} {cookie}: {actual}");
    }
}

#[tokio::test]
async fn store_failure_is_transient() {
    let (authenticator, store, _dir) = setup().await;
    store.close().await.unwrap();
    let auth = r#"{"sessionID":"good","userId":"ann"}"#;
    let error = authenticator
        .authenticate(Some(auth), None, T0)
        .await
        .unwrap_err();
    assert!(matches!(error, AuthError::Unavailable(_)));
}

#[tokio::test]
async fn open_mode_trusts_claimed_user_id() {
    let long = format!(r#"{{"userId":"{}"}}"#, "x".repeat(129));
    for (auth, user) in [
        (Some(r#"{"userId":"ann"}"#), "ann"),
        (Some(r#"{"userId":"a\nb"}"#), "anonymous"),
        (Some(r#"{"userId":7}"#), "7"),
        (Some(r#"{"userId":true}"#), "anonymous"),
        (Some(long.as_str()), "anonymous"),
        (None, "anonymous"),
    ] {
        let login = Authenticator::allow_all()
            .authenticate(auth, None, T0)
            .await
            .unwrap();
        assert_eq!(
            (&*login.user, &*login.session, login.expires_ms),
            (user, "", u64::MAX)
        );
    }
}

proptest! {
    #[test]
    fn parsing_auth_never_panics(auth in any::<String>(), id in any::<String>()) {
        let _ = Credentials::parse(Some(&auth), None);
        let auth = serde_json::json!({ "sessionID": id, "userId": "ann", "more": auth });
        let credentials = Credentials::parse(Some(&auth.to_string()), None).unwrap();
        prop_assert!(credentials.session_id == Some(id) && credentials.user_id.is_some());
    }
}
