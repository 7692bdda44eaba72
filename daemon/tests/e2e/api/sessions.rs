//! Tests for creating and deleting sessions through the API.

use super::*;

#[tokio::test]
async fn session_can_be_created_read_and_deleted() {
    let node = NodeBuilder::new().start().await;
    let body = json!({"userId": "alice", "ttl": 60, "sessionID": "a b/c"});
    let (status, created) = node.api_request("POST", "/api/v1/sessions", body).await;
    assert_eq!(
        (status, &created["userId"]),
        (201, &json!("alice")),
        "{created}"
    );
    let path = "/api/v1/sessions/a%20b%2Fc";
    let (status, fetched) = node.api_request("GET", path, Value::Null).await;
    assert_eq!((status, &fetched), (200, &created));
    let response = node
        .api_request_full_response("DELETE", path, &Value::Null)
        .await;
    assert_eq!((response.status, response.text()), (204, ""));
    for method in ["GET", "DELETE"] {
        let (status, response) = node.api_request(method, path, Value::Null).await;
        assert_eq!(
            (status, &response["error"]["code"]),
            (404, &json!("not_found"))
        );
    }
}

#[tokio::test]
async fn session_id_of_another_user_conflicts() {
    let node = NodeBuilder::new().start().await;
    let body = |user: &str| json!({"userId": user, "sessionID": "one"});
    assert_eq!(
        node.api_request("POST", "/api/v1/sessions", body("alice"))
            .await
            .0,
        201
    );
    let (status, response) = node
        .api_request("POST", "/api/v1/sessions", body("bob"))
        .await;
    assert_eq!(
        (status, &response["error"]["code"]),
        (409, &json!("conflict"))
    );
    assert_eq!(
        node.api_request("POST", "/api/v1/sessions", body("alice"))
            .await
            .0,
        201
    );
}

#[tokio::test]
async fn all_sessions_of_user_can_be_deleted() {
    let node = NodeBuilder::new().start().await;
    let mut one = node.connect_with_new_session("alice").await;
    let mut two = node.connect_with_new_session("alice").await;
    let mut bob = node.connect_with_new_session("bob").await;
    let path = "/api/v1/users/alice/sessions";
    let response = node
        .api_request_full_response("DELETE", path, &Value::Null)
        .await;
    assert_eq!(response.status, 204);
    one.wait_for_disconnect().await;
    two.wait_for_disconnect().await;
    bob.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    let response = node
        .api_request_full_response("DELETE", path, &Value::Null)
        .await;
    assert_eq!(response.status, 204);
}

#[tokio::test]
async fn validation_error_names_the_field() {
    let node = NodeBuilder::new().start().await;
    for (body, message) in [
        (json!({}), "`userId` is missing; it must be a string"),
        (
            json!({"userId": 7.5}),
            "`userId` is a number; it must be a string",
        ),
        (
            json!({"userId": "a", "ttl": "8h"}),
            "`ttl` is a string; it must be a whole number of seconds",
        ),
        (
            json!({"userId": "a", "ttl": 0}),
            "the ttl of a session must be between 1 second and 10 years (315360000 seconds)",
        ),
        (
            json!({"userId": "a", "sessionID": "é"}),
            "sessionID must be 1 to 256 printable ASCII characters",
        ),
        (
            json!({"userId": "a", "user": "b"}),
            "unknown field `user`; allowed fields: `userId`, `ttl`, `sessionID`, `claims`",
        ),
    ] {
        let (status, response) = node
            .api_request("POST", "/api/v1/sessions", body.clone())
            .await;
        assert_eq!(status, 400, "{body}");
        assert_eq!(response["error"]["code"], "invalid_params", "{body}");
        assert_eq!(response["error"]["message"], message, "{body}");
    }
}
