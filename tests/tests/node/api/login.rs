//! Tests for login and logout on the public listener.

use super::*;

const JSON: (&str, &str) = ("Content-Type", "application/json");

async fn post(node: &RunningNode, path: &str, headers: &[(&str, &str)], body: &Value) -> Response {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    RawHttp::once(node.public(), "POST", path, headers, body.as_bytes()).await
}

async fn start_with_alice(node: Node) -> RunningNode {
    let node = node.start().await;
    let args = ["user", "add", "alice", "--password-stdin"];
    node.run_ok(&args, "correct horse\n");
    node
}

fn alice(password: &str) -> Value {
    json!({"username": "alice", "password": password})
}

#[tokio::test]
async fn login_creates_session_and_cookie_and_logout_ends_both() {
    let node = start_with_alice(Node::new()).await;
    let response = post(&node, "/auth/login", &[JSON], &alice("correct horse")).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let session = response.json();
    assert_eq!(session["userId"], "alice");
    let set_cookie = response.header("set-cookie").expect("a cookie");
    for part in ["connect.sid=s%3A", "HttpOnly", "SameSite=Lax", "Path=/"] {
        assert!(set_cookie.contains(part), "{set_cookie}");
    }
    let cookie = &*response.cookie();
    let mut by_auth = node
        .client()
        .auth(session.clone())
        .connect()
        .await
        .expect("connect with valid session");
    let mut by_cookie = node
        .client()
        .header("Cookie", cookie)
        .connect()
        .await
        .expect("connect with valid session");
    let response = post(&node, "/auth/logout", &[("Cookie", cookie)], &Value::Null).await;
    assert_eq!(response.status, 204);
    assert!(
        response
            .header("set-cookie")
            .expect("a cookie")
            .contains("Max-Age=0")
    );
    by_auth.wait_for_end().await;
    by_cookie.wait_for_end().await;
    let refused = node.client().auth(session).connect_error().await;
    assert_eq!(refused["data"]["code"], "invalid_session", "{refused}");
}

#[tokio::test]
async fn logout_ignores_session_of_another_user() {
    let node = Node::new().start().await;
    let session = node.session("alice").await;
    let mut alice = node.connect(&session).await;
    let id = session.session_id.as_str();
    for (body, ends) in [
        (json!({"sessionID": id, "userId": "bob"}), false),
        (json!({"sessionID": "unknown", "userId": "alice"}), false),
        (json!({"sessionID": id, "userId": "alice"}), true),
    ] {
        let response = post(&node, "/auth/logout", &[JSON], &body).await;
        assert_eq!(response.status, 204, "{body}");
        if ends {
            alice.wait_for_end().await;
        } else {
            alice.assert_silent_for(SILENCE_PERIOD).await;
        }
    }
}

#[tokio::test]
async fn wrong_name_and_wrong_password_get_same_response() {
    let node = start_with_alice(Node::new()).await;
    let wrong = json!({"username": "nobody", "password": "correct horse"});
    let mut bodies = Vec::new();
    for body in [alice("wrong"), wrong] {
        let response = post(&node, "/auth/login", &[JSON], &body).await;
        assert_eq!(response.status, 401);
        assert_eq!(response.json()["error"]["code"], "invalid_credentials");
        bodies.push(response.text().to_owned());
    }
    assert_eq!(bodies[0], bodies[1]);
}

#[tokio::test]
async fn login_requires_json_post() {
    let node = start_with_alice(Node::new()).await;
    let form = [("Content-Type", "text/plain")];
    let response = post(&node, "/auth/login", &form, &alice("correct horse")).await;
    assert_eq!(response.status, 415);
    assert_eq!(response.header("set-cookie"), None);
    for body in [json!({}), json!({"username": 1, "password": 2}), json!([])] {
        let response = post(&node, "/auth/login", &[JSON], &body).await;
        assert_eq!(response.status, 400, "{body}");
    }
    for path in ["/auth/login", "/auth/logout"] {
        let response = RawHttp::get(node.public(), path).await;
        assert_eq!(
            (response.status, response.header("allow")),
            (405, Some("POST"))
        );
    }
}

#[tokio::test]
async fn login_attempts_are_rate_limited() {
    let node = start_with_alice(Node::new().config("limits.logins_per_minute_per_user", 2)).await;
    for status in [401, 401, 429] {
        let response = post(&node, "/auth/login", &[JSON], &alice("wrong")).await;
        assert_eq!(response.status, status, "{}", response.text());
        if status == 429 {
            assert_eq!(response.json()["error"]["code"], "rate_limited");
            assert!(response.header("retry-after").is_some());
        }
    }
    let response = post(&node, "/auth/login", &[JSON], &alice("correct horse")).await;
    assert_eq!(response.status, 429);
}
