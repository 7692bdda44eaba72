use proptest::prelude::{any, prop_assert, proptest};
use tempfile::TempDir;
use tidings_common::reloadable::Reloadable;
use tidings_storage::{Session, Store, StoreConfig};

use super::{AuthError, Authenticator, Credentials, Identity, RejectionCode};
use crate::{auth::cookie::CookieKeyring, test_table::parse_test_cases};

const NOW_MS: u64 = 1_800_000_000_000;

/// Creates an authenticator with two sessions of user `ann`: `good` is valid and `old` has expired.
async fn authenticator_with_test_sessions() -> (Authenticator, Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(StoreConfig::new(dir.path().join("store"))).unwrap();
    for (id, expires_ms) in [("good", NOW_MS + 1), ("old", NOW_MS)] {
        let (id, user) = (id.to_owned(), "ann".to_owned());
        let session = Session {
            claims: None,
            id,
            user,
            created_ms: NOW_MS - 9,
            expires_ms,
        };
        store.put_session(session).await.unwrap();
    }
    let authenticator = Authenticator::requiring_sessions(
        store.clone(),
        "connect.sid",
        Reloadable::new(test_keyring()),
        None,
        None,
    );
    (authenticator, store, dir)
}

fn test_keyring() -> CookieKeyring {
    CookieKeyring::new(["new secret", "old secret"]).unwrap()
}

fn expected_identity() -> Identity {
    Identity {
        claims: Default::default(),
        session_id: "good".into(),
        user_id: "ann".into(),
        session_expires_at_ms: NOW_MS + 1,
        is_session_shared: false,
    }
}

async fn describe_auth_outcome(
    authenticator: &Authenticator,
    auth: &str,
    cookie: Option<&str>,
) -> String {
    let cookie = cookie.map(|value| format!("theme=dark; connect.sid={value}"));
    match authenticator.authenticate(Some(auth), cookie, NOW_MS).await {
        Ok(login) => {
            assert_eq!(login, expected_identity());
            "ok".to_owned()
        }
        Err(AuthError::Rejected { code, message }) => format!("{}: {message}", code.as_str()),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn long_expired_session_is_not_answered_from_cache() {
    let (authenticator, _store, _dir) = authenticator_with_test_sessions().await;
    let auth = Some(r#"{"sessionID":"old","userId":"ann"}"#);
    let is_decided = |now_ms| {
        authenticator
            .authenticate_from_cache(auth, None, now_ms)
            .is_some()
    };
    assert!(is_decided(
        NOW_MS + tidings_storage::EXPIRED_SESSION_RETENTION_MS - 1
    ));
    assert!(!is_decided(
        NOW_MS + tidings_storage::EXPIRED_SESSION_RETENTION_MS
    ));
}

#[tokio::test]
async fn auth_payload_requires_valid_session_of_user() {
    let (authenticator, _store, _dir) = authenticator_with_test_sessions().await;
    for (auth, outcome) in parse_test_cases(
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
        let actual = describe_auth_outcome(&authenticator, auth, None).await;
        assert!(actual.starts_with(outcome), "{auth}: {actual}");
    }
    let nothing = authenticator
        .authenticate(None, None, NOW_MS)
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
        describe_auth_outcome(&authenticator, &long, None)
            .await
            .starts_with("invalid_session")
    );
}

#[tokio::test]
async fn signed_cookie_authenticates() {
    let (authenticator, _store, _dir) = authenticator_with_test_sessions().await;
    let old_secret = CookieKeyring::new(["old secret"]).unwrap();
    let foreign = CookieKeyring::new(["foreign"]).unwrap().sign("good");
    let stale_first = format!("{foreign}; connect.sid={}", test_keyring().sign("good"));
    for (auth, cookie, outcome) in [
        ("{}", test_keyring().sign("good"), "ok"),
        ("{}", old_secret.sign("good"), "ok"),
        ("{}", stale_first, "ok"),
        (r#"{"userId":"ann"}"#, test_keyring().sign("good"), "ok"),
        (
            r#"{"userId":"bob"}"#,
            test_keyring().sign("good"),
            "user_mismatch",
        ),
        ("{}", test_keyring().sign("old"), "expired_session"),
        ("{}", test_keyring().sign("none"), "invalid_session"),
        ("{}", test_keyring().sign("go\nod"), "invalid_session"),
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
            test_keyring().sign("good"),
            "invalid_session",
        ),
        (
            r#"{"sessionID":"good"}"#,
            test_keyring().sign("good"),
            "missing_credentials",
        ),
    ] {
        let actual = describe_auth_outcome(&authenticator, auth, Some(&cookie)).await;
        assert!(actual.starts_with(outcome), "{auth} {cookie}: {actual}");
    }
}

#[tokio::test]
async fn store_failure_yields_retryable_auth_error() {
    let (authenticator, store, _dir) = authenticator_with_test_sessions().await;
    store.close().await.unwrap();
    let auth = r#"{"sessionID":"good","userId":"ann"}"#;
    let error = authenticator
        .authenticate(Some(auth), None, NOW_MS)
        .await
        .unwrap_err();
    assert!(matches!(error, AuthError::SessionLookupFailed(_)));
}

#[tokio::test]
async fn disabled_auth_trusts_claimed_user_id() {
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
            .authenticate(auth, None, NOW_MS)
            .await
            .unwrap();
        assert_eq!(
            (
                &*login.user_id,
                &*login.session_id,
                login.session_expires_at_ms
            ),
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
