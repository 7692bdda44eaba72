use super::{AuthRefusal, Authenticator, Credentials, FinalCode, Login};
use crate::{app::cookie::Keyring, reloadable::Live, test_table::cases};
use proptest::prelude::{any, prop_assert, proptest};
use tempfile::TempDir;
use tidings_storage::{Session, Store, StoreConfig};

const T0: u64 = 1_800_000_000_000;

/// An authenticator over one session, `good` of ann, and one that has ended, `old` of ann.
async fn bench() -> (Authenticator, Store, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(StoreConfig::new(folder.path().join("store"))).unwrap();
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
    let authenticator =
        Authenticator::sessions(store.clone(), "connect.sid", Live::new(ring()), None, None);
    (authenticator, store, folder)
}

fn ring() -> Keyring {
    Keyring::new(["new secret", "old secret"]).unwrap()
}

fn ann() -> Login {
    Login {
        session: "good".into(),
        user: "ann".into(),
        expires_ms: T0 + 1,
    }
}

async fn code(authenticator: &Authenticator, auth: &str, cookie: Option<&str>) -> String {
    let cookie = cookie.map(|value| format!("theme=dark; connect.sid={value}"));
    match authenticator.connect(Some(auth), cookie, T0).await {
        Ok(login) => {
            assert_eq!(login, ann());
            "ok".to_owned()
        }
        Err(AuthRefusal::Final { code, message }) => format!("{}: {message}", code.as_str()),
        Err(refusal) => panic!("{refusal}"),
    }
}

#[tokio::test]
async fn of_a_session_that_is_long_over_the_store_is_asked() {
    let (authenticator, _store, _folder) = bench().await;
    let auth = Some(r#"{"sessionID":"old","userId":"ann"}"#);
    let is_decided = |now_ms| authenticator.connect_now(auth, None, now_ms).is_some();
    assert!(is_decided(T0 + tidings_storage::SESSION_KEPT_MS - 1));
    assert!(!is_decided(T0 + tidings_storage::SESSION_KEPT_MS));
}

#[tokio::test]
async fn a_session_of_the_user_lets_in() {
    let (authenticator, _store, _folder) = bench().await;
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
        let answer = code(&authenticator, auth, None).await;
        assert!(answer.starts_with(outcome), "{auth}: {answer}");
    }
    let nothing = authenticator.connect(None, None, T0).await.unwrap_err();
    assert!(matches!(
        nothing,
        AuthRefusal::Final {
            code: FinalCode::MissingCredentials,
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
async fn a_signed_cookie_lets_in() {
    let (authenticator, _store, _folder) = bench().await;
    let old_secret = Keyring::new(["old secret"]).unwrap();
    let foreign = Keyring::new(["foreign"]).unwrap().sign("good");
    let stale_first = format!("{foreign}; connect.sid={}", ring().sign("good"));
    for (auth, cookie, outcome) in [
        ("{}", ring().sign("good"), "ok"),
        ("{}", old_secret.sign("good"), "ok"),
        ("{}", stale_first, "ok"),
        (r#"{"userId":"ann"}"#, ring().sign("good"), "ok"),
        (r#"{"userId":"bob"}"#, ring().sign("good"), "user_mismatch"),
        ("{}", ring().sign("old"), "expired_session"),
        ("{}", ring().sign("none"), "invalid_session"),
        ("{}", ring().sign("go\nod"), "invalid_session"),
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
            ring().sign("good"),
            "invalid_session",
        ),
        (
            r#"{"sessionID":"good"}"#,
            ring().sign("good"),
            "missing_credentials",
        ),
    ] {
        let answer = code(&authenticator, auth, Some(&cookie)).await;
        assert!(answer.starts_with(outcome), "{auth} {cookie}: {answer}");
    }
}

#[tokio::test]
async fn a_store_that_fails_refuses_only_for_now() {
    let (authenticator, store, _folder) = bench().await;
    store.close().await.unwrap();
    let auth = r#"{"sessionID":"good","userId":"ann"}"#;
    let refusal = authenticator
        .connect(Some(auth), None, T0)
        .await
        .unwrap_err();
    assert!(matches!(refusal, AuthRefusal::Unavailable(_)));
}

#[tokio::test]
async fn where_nobody_is_asked_everyone_is_who_they_say() {
    let long = format!(r#"{{"userId":"{}"}}"#, "x".repeat(129));
    for (auth, user) in [
        (Some(r#"{"userId":"ann"}"#), "ann"),
        (Some(r#"{"userId":"a\nb"}"#), "anonymous"),
        (Some(r#"{"userId":7}"#), "7"),
        (Some(r#"{"userId":true}"#), "anonymous"),
        (Some(long.as_str()), "anonymous"),
        (None, "anonymous"),
    ] {
        let login = Authenticator::open().connect(auth, None, T0).await.unwrap();
        assert_eq!(
            (&*login.user, &*login.session, login.expires_ms),
            (user, "", u64::MAX)
        );
    }
}

proptest! {
    #[test]
    fn any_auth_is_parsed_or_refused(auth in any::<String>(), id in any::<String>()) {
        let _ = Credentials::parse(Some(&auth), None);
        let auth = serde_json::json!({ "sessionID": id, "userId": "ann", "more": auth });
        let credentials = Credentials::parse(Some(&auth.to_string()), None).unwrap();
        prop_assert!(credentials.session_id == Some(id) && credentials.user_id.is_some());
    }
}
