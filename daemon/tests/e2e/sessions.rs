//! Tests for client authentication by session, from the CONNECT payload or the signed cookie.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_harness::sio::DisconnectKind;
use tidings_harness::{NodeBuilder, RawHttpClient, RunningNode, SioClient, eventually};

const PASSWORD: &str = "correct horse battery";

fn connect_error_code(error: &Value) -> &str {
    error["data"]["code"]
        .as_str()
        .unwrap_or_else(|| panic!("no data.code in {error}"))
}

/// Logs in and returns the `connect.sid=…` cookie.
async fn log_in_for_cookie(node: &RunningNode, user: &str) -> String {
    let response = node.log_in(user, PASSWORD).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.cookie()
}

/// Connects a client that authenticates with only the cookie.
async fn connect_with_cookie(node: &RunningNode, cookie: &str) -> SioClient {
    let connector = node.client_builder().header("Cookie", cookie);
    connector.connect().await.expect("connect with cookie")
}

fn add_user(node: &RunningNode, user: &str) {
    node.run_cli_expecting_success(&["user", "add", user, "--password-stdin"], PASSWORD);
}

#[tokio::test]
async fn valid_session_connects_and_receives_user_events() {
    let node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    let mut client = node.connect_client(&alice).await;
    node.emit(json!({"user": "alice", "event": "hello", "data": {"n": 1}}))
        .await;
    assert_eq!(client.expect_event("hello").await.args[0], json!({"n": 1}));
}

#[tokio::test]
async fn missing_credentials_are_rejected() {
    let node = NodeBuilder::new().start().await;
    for auth in [json!(null), json!({}), json!({"userId": "alice"})] {
        let error = node
            .client_builder()
            .auth(auth.clone())
            .expect_connect_error()
            .await;
        assert_eq!(connect_error_code(&error), "missing_credentials", "{auth}");
        assert!(error["message"].is_string());
    }
}

#[tokio::test]
async fn unknown_session_is_rejected() {
    let node = NodeBuilder::new().start().await;
    for id in ["nobodys", "", "../../etc/passwd", "é\u{0}"] {
        let auth = json!({"sessionID": id, "userId": "alice"});
        let error = node
            .client_builder()
            .auth(auth)
            .expect_connect_error()
            .await;
        let expected = ["invalid_session", "missing_credentials"];
        assert!(
            expected.contains(&connect_error_code(&error)),
            "{id:?}: {error}"
        );
    }
    for auth in [
        json!({"sessionID": 1, "userId": "a"}),
        json!({"sessionID": {}, "userId": []}),
    ] {
        let error = node
            .client_builder()
            .auth(auth)
            .expect_connect_error()
            .await;
        let expected = ["invalid_session", "missing_credentials"];
        assert!(expected.contains(&connect_error_code(&error)), "{error}");
    }
}

#[tokio::test]
async fn session_of_another_user_is_rejected() {
    let node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    let auth = json!({"sessionID": alice.session_id, "userId": "mallory"});
    assert_eq!(
        connect_error_code(
            &node
                .client_builder()
                .auth(auth)
                .expect_connect_error()
                .await
        ),
        "user_mismatch"
    );
}

#[tokio::test]
async fn expired_session_closes_sockets_and_is_rejected() {
    let node = NodeBuilder::new().start().await;
    // The session must last until the client has connected, even on a busy machine.
    let alice = node
        .create_session_from_body(json!({"userId": "alice", "ttl": 5}))
        .await;
    let mut client = node.connect_client(&alice).await;
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    let error = node
        .client_builder()
        .auth(alice.auth_payload())
        .expect_connect_error()
        .await;
    assert_eq!(connect_error_code(&error), "expired_session");
}

#[tokio::test]
async fn session_survives_restart_and_crash() {
    let mut node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    node.restart().await;
    node.connect_client(&alice).await;
    let bob = node.create_session("bob").await;
    node.force_kill();
    node.start_again().await;
    node.connect_client(&alice).await;
    node.connect_client(&bob).await;
}

#[tokio::test]
async fn anyone_can_connect_with_auth_disabled() {
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .start()
        .await;
    let mut client = node
        .client_builder()
        .connect()
        .await
        .expect("no session is needed");
    node.emit(json!({"broadcast": true, "event": "hello", "args": [1]}))
        .await;
    assert_eq!(client.expect_event("hello").await.args[0], 1);
}

mod api {
    use super::*;

    #[tokio::test]
    async fn api_creates_reads_and_deletes_sessions() {
        let node = NodeBuilder::new().start().await;
        let (status, created) = node
            .api_request(
                "POST",
                "/api/v1/sessions",
                json!({"userId": "alice", "ttl": 60}),
            )
            .await;
        assert_eq!(status, 201, "{created}");
        assert_eq!(created["userId"], "alice");
        assert!(
            created["expires"].as_str().expect("a time").ends_with('Z'),
            "{created}"
        );
        let id = created["sessionID"].as_str().expect("an id");
        assert!(id.len() >= 20, "120 bits need 20 characters: {id}");
        let path = format!("/api/v1/sessions/{id}");
        let (status, fetched) = node.api_request("GET", &path, Value::Null).await;
        assert_eq!(
            (status, &fetched["userId"]),
            (200, &json!("alice")),
            "{fetched}"
        );
        assert_eq!(
            node.api_request("DELETE", &path, Value::Null).await,
            (204, Value::Null)
        );
        let (status, gone) = node.api_request("GET", &path, Value::Null).await;
        assert_eq!(status, 404);
        assert!(gone["error"]["code"].is_string(), "{gone}");
        assert_eq!(node.api_request("DELETE", &path, Value::Null).await.0, 404);
    }

    #[tokio::test]
    async fn api_accepts_caller_chosen_session_id() {
        let node = NodeBuilder::new().start().await;
        let body = json!({"userId": "alice", "sessionID": "backend's own: 1/2?3"});
        let creds = node.create_session_from_body(body).await;
        assert_eq!(creds.session_id, "backend's own: 1/2?3");
        node.connect_client(&creds).await;
    }

    #[tokio::test]
    async fn api_rejects_invalid_session_bodies() {
        let node = NodeBuilder::new().start().await;
        for body in [
            json!({}),
            json!([]),
            json!("alice"),
            json!({"userId": ""}),
            json!({"userId": 7.5}),
            json!({"userId": "alice", "ttl": 0}),
            json!({"userId": "alice", "ttl": -5}),
            json!({"userId": "alice", "ttl": "soon"}),
            json!({"userId": "alice", "sessionID": ""}),
            json!({"userId": "alice", "sessionID": "a".repeat(257)}),
            json!({"userId": "alice", "sessionID": "tab\tin it"}),
            json!({"userId": "alice", "unknown": 1}),
        ] {
            let (status, response) = node
                .api_request("POST", "/api/v1/sessions", body.clone())
                .await;
            assert!(matches!(status, 400 | 422), "{body}: {status} {response}");
            assert!(response["error"]["code"].is_string(), "{body}: {response}");
            assert!(
                response["error"]["message"].is_string(),
                "{body}: {response}"
            );
        }
    }
}

mod cookies {
    use super::*;

    async fn start_node_with_user_alice(secrets: Value) -> RunningNode {
        let node = NodeBuilder::new()
            .with_setting("auth.secrets", secrets)
            .start()
            .await;
        add_user(&node, "alice");
        node
    }

    #[tokio::test]
    async fn login_cookie_is_enough_to_connect() {
        let node = start_node_with_user_alice(json!(["a secret that is long enough"])).await;
        let cookie = log_in_for_cookie(&node, "alice").await;
        let mut client = connect_with_cookie(&node, &cookie).await;
        node.emit(json!({"user": "alice", "event": "hello", "args": [1]}))
            .await;
        assert_eq!(client.expect_event("hello").await.args[0], 1);
    }

    #[tokio::test]
    async fn tampered_cookie_is_rejected() {
        let node = start_node_with_user_alice(json!(["a secret that is long enough"])).await;
        let cookie = log_in_for_cookie(&node, "alice").await;
        let mut changed = cookie.clone();
        let last = if changed.pop() == Some('A') { 'B' } else { 'A' };
        // Change the last two characters, since the signature's last one contains padding bits.
        changed.pop();
        changed.push(last);
        changed.push(last);
        for bad in [
            changed.as_str(),
            "connect.sid=s%3Aabc.def",
            "connect.sid=",
            "connect.sid=%",
        ] {
            let error = node
                .client_builder()
                .header("Cookie", bad)
                .expect_connect_error()
                .await;
            let expected = ["invalid_session", "missing_credentials"];
            assert!(
                expected.contains(&connect_error_code(&error)),
                "{bad}: {error}"
            );
        }
    }

    #[tokio::test]
    async fn old_cookie_secret_works_until_removed() {
        let (old, new) = ("the secret of last year", "the secret of this year");
        let mut node = start_node_with_user_alice(json!([old])).await;
        let cookie = log_in_for_cookie(&node, "alice").await;
        node.set_config_value("auth.secrets", json!([new, old]));
        node.restart().await;
        connect_with_cookie(&node, &cookie).await;
        node.set_config_value("auth.secrets", json!([new]));
        node.restart().await;
        let error = node
            .client_builder()
            .header("Cookie", &cookie)
            .expect_connect_error()
            .await;
        assert_eq!(connect_error_code(&error), "invalid_session");
    }

    #[tokio::test]
    async fn cookie_is_http_only_and_same_site() {
        let node = start_node_with_user_alice(json!(["a secret that is long enough"])).await;
        let response = node.log_in("alice", PASSWORD).await;
        let header = response
            .header("set-cookie")
            .expect("a login sets a cookie");
        for attribute in ["HttpOnly", "SameSite=Lax", "Path=/"] {
            assert!(header.contains(attribute), "no {attribute} in {header}");
        }
        let body = response.json();
        assert_eq!(body["userId"], "alice");
        assert!(
            body["sessionID"].is_string() && body["expires"].is_string(),
            "{body}"
        );
    }

    #[tokio::test]
    async fn wrong_password_gets_no_cookie() {
        let node = start_node_with_user_alice(json!(["a secret that is long enough"])).await;
        let wrong = node.log_in("alice", "guess").await;
        let unknown = node.log_in("nobody", "guess").await;
        assert_eq!((wrong.status, unknown.status), (401, 401));
        // The response must not reveal which names exist.
        assert_eq!(wrong.text(), unknown.text());
        assert_eq!(wrong.header("set-cookie"), None);
    }
}

#[tokio::test]
async fn secrets_stay_out_of_the_log() {
    let node = NodeBuilder::new()
        .with_setting("log.level", "trace")
        .with_setting("auth.secrets", json!(["a-secret-for-cookies-1"]));
    let node = node.start().await;
    add_user(&node, "alice");
    let creds = node.create_session("alice").await;
    let mut client = node.connect_client(&creds).await;
    let cookie = log_in_for_cookie(&node, "alice").await;
    connect_with_cookie(&node, &cookie).await;
    node.emit(json!({"user": "alice", "event": "e", "args": ["a-payload-nobody-reads"]}))
        .await;
    client.expect_event("e").await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let log = node.log_output();
    let cookie = cookie.trim_start_matches("connect.sid=");
    for secret in [
        creds.session_id.as_str(),
        cookie,
        PASSWORD,
        tidings_harness::node::API_KEY,
        "a-secret-for-cookies-1",
        "a-payload-nobody-reads",
    ] {
        assert!(
            !log.contains(secret),
            "{secret:?} appears in the log:\n{log}"
        );
    }
}

#[tokio::test]
async fn http_logout_ends_session() {
    let node = NodeBuilder::new();
    let node = node.start().await;
    add_user(&node, "alice");
    let cookie = log_in_for_cookie(&node, "alice").await;
    let mut client = connect_with_cookie(&node, &cookie).await;
    let headers = [("Cookie", cookie.as_str())];
    let response = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "POST",
        "/auth/logout",
        &headers,
        b"",
    )
    .await;
    assert!(matches!(response.status, 200 | 204), "{}", response.status);
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    eventually("the cookie is rejected", async || {
        node.client_builder()
            .header("Cookie", &cookie)
            .connect()
            .await
            .is_err()
    })
    .await;
}
