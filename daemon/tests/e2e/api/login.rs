//! Tests for login and logout on the public listener.

use super::*;

const JSON_CONTENT_TYPE_HEADER: (&str, &str) = ("Content-Type", "application/json");

async fn post_to_public_listener(
    node: &RunningNode,
    path: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> Response {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    RawHttpClient::request_on_new_connection(
        node.public_address(),
        "POST",
        path,
        headers,
        body.as_bytes(),
    )
    .await
}

async fn start_node_with_user_alice(node: NodeBuilder) -> RunningNode {
    let node = node.start().await;
    let args = ["user", "add", "alice", "--password-stdin"];
    node.run_cli_expecting_success(&args, "correct horse\n");
    node
}

fn alice_login_body(password: &str) -> Value {
    json!({"username": "alice", "password": password})
}

#[tokio::test]
async fn login_creates_session_and_cookie_and_logout_ends_both() {
    let node = start_node_with_user_alice(NodeBuilder::new()).await;
    let response = post_to_public_listener(
        &node,
        "/auth/login",
        &[JSON_CONTENT_TYPE_HEADER],
        &alice_login_body("correct horse"),
    )
    .await;
    assert_eq!(response.status, 200, "{}", response.text());
    let session = response.json();
    assert_eq!(session["userId"], "alice");
    let set_cookie = response.header("set-cookie").expect("a cookie");
    for part in ["connect.sid=s%3A", "HttpOnly", "SameSite=Lax", "Path=/"] {
        assert!(set_cookie.contains(part), "{set_cookie}");
    }
    let cookie = &*response.cookie();
    let mut by_auth = node
        .client_builder()
        .auth(session.clone())
        .connect()
        .await
        .expect("connect with valid session");
    let mut by_cookie = node
        .client_builder()
        .header("Cookie", cookie)
        .connect()
        .await
        .expect("connect with valid session");
    let response =
        post_to_public_listener(&node, "/auth/logout", &[("Cookie", cookie)], &Value::Null).await;
    assert_eq!(response.status, 204);
    assert!(
        response
            .header("set-cookie")
            .expect("a cookie")
            .contains("Max-Age=0")
    );
    by_auth.wait_for_disconnect().await;
    by_cookie.wait_for_disconnect().await;
    let refused = node
        .client_builder()
        .auth(session)
        .expect_connect_error()
        .await;
    assert_eq!(refused["data"]["code"], "invalid_session", "{refused}");
}

#[tokio::test]
async fn logout_ignores_session_of_another_user() {
    let node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    let mut alice = node.connect_client(&session).await;
    let id = session.session_id.as_str();
    for (body, ends) in [
        (json!({"sessionID": id, "userId": "bob"}), false),
        (json!({"sessionID": "unknown", "userId": "alice"}), false),
        (json!({"sessionID": id, "userId": "alice"}), true),
    ] {
        let response =
            post_to_public_listener(&node, "/auth/logout", &[JSON_CONTENT_TYPE_HEADER], &body)
                .await;
        assert_eq!(response.status, 204, "{body}");
        if ends {
            alice.wait_for_disconnect().await;
        } else {
            alice.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
        }
    }
}

#[tokio::test]
async fn wrong_name_and_wrong_password_get_same_response() {
    let node = start_node_with_user_alice(NodeBuilder::new()).await;
    let wrong = json!({"username": "nobody", "password": "correct horse"});
    let mut bodies = Vec::new();
    for body in [alice_login_body("wrong"), wrong] {
        let response =
            post_to_public_listener(&node, "/auth/login", &[JSON_CONTENT_TYPE_HEADER], &body).await;
        assert_eq!(response.status, 401);
        assert_eq!(response.json()["error"]["code"], "invalid_credentials");
        bodies.push(response.text().to_owned());
    }
    assert_eq!(bodies[0], bodies[1]);
}

#[tokio::test]
async fn login_requires_json_post() {
    let node = start_node_with_user_alice(NodeBuilder::new()).await;
    let form = [("Content-Type", "text/plain")];
    let response = post_to_public_listener(
        &node,
        "/auth/login",
        &form,
        &alice_login_body("correct horse"),
    )
    .await;
    assert_eq!(response.status, 415);
    assert_eq!(response.header("set-cookie"), None);
    for body in [json!({}), json!({"username": 1, "password": 2}), json!([])] {
        let response =
            post_to_public_listener(&node, "/auth/login", &[JSON_CONTENT_TYPE_HEADER], &body).await;
        assert_eq!(response.status, 400, "{body}");
    }
    for path in ["/auth/login", "/auth/logout"] {
        let response = RawHttpClient::get(node.public_address(), path).await;
        assert_eq!(
            (response.status, response.header("allow")),
            (405, Some("POST"))
        );
    }
}

#[tokio::test]
async fn login_attempts_are_rate_limited() {
    let node = start_node_with_user_alice(
        NodeBuilder::new().with_setting("limits.logins_per_minute_per_user", 2),
    )
    .await;
    for status in [401, 401, 429] {
        let response = post_to_public_listener(
            &node,
            "/auth/login",
            &[JSON_CONTENT_TYPE_HEADER],
            &alice_login_body("wrong"),
        )
        .await;
        assert_eq!(response.status, status, "{}", response.text());
        if status == 429 {
            assert_eq!(response.json()["error"]["code"], "rate_limited");
            assert!(response.header("retry-after").is_some());
        }
    }
    let response = post_to_public_listener(
        &node,
        "/auth/login",
        &[JSON_CONTENT_TYPE_HEADER],
        &alice_login_body("correct horse"),
    )
    .await;
    assert_eq!(response.status, 429);
}
