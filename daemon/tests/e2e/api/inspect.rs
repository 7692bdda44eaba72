//! Tests for the paginated routes that list rooms, sockets and users.

use super::*;

#[tokio::test]
async fn socket_lists_are_paginated() {
    let node = NodeBuilder::new().start().await;
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.push(node.connect_with_new_session("alice").await);
    }
    for base in [
        "/api/v1/sockets",
        "/api/v1/users/alice",
        "/api/v1/rooms/user:alice",
    ] {
        let (mut seen, mut path) = (Vec::new(), format!("{base}?limit=2"));
        for expected in [2, 2, 1] {
            let (status, page) = node.api_request("GET", &path, Value::Null).await;
            assert_eq!((status, &page["count"]), (200, &json!(5)), "{page}");
            let sockets = page["sockets"].as_array().expect("JSON array");
            assert_eq!(sockets.len(), expected, "{page}");
            seen.extend(sockets.iter().map(|socket| socket["id"].clone()));
            match page["next"].as_str() {
                Some(next) => path = format!("{base}?limit=2&after={next}"),
                None => path.clear(),
            }
        }
        assert_eq!(path, "");
        let mut ids: Vec<Value> = clients.iter().map(|client| json!(client.sid())).collect();
        ids.sort_by_key(Value::to_string);
        assert_eq!(seen, ids, "{base}");
    }
}

#[tokio::test]
async fn socket_details_contain_no_secrets() {
    let node = NodeBuilder::new().start().await;
    let alice = node.connect_with_new_session("alice").await;
    let socket = node
        .api_get(&format!("/api/v1/sockets/{}", alice.sid()))
        .await;
    let mut fields: Vec<_> = socket.as_object().expect("JSON object").keys().collect();
    fields.sort();
    let expected = [
        "id",
        "ip",
        "namespace",
        "node",
        "recovered",
        "rooms",
        "since",
        "transport",
        "userId",
    ];
    assert_eq!(fields, expected);
}

#[tokio::test]
async fn invalid_query_parameters_are_rejected() {
    let node = NodeBuilder::new().start().await;
    for path in [
        "sockets?limit=0",
        "rooms?limit=x",
        "users/a?page=2",
        "sockets/a?x=1",
    ] {
        let (status, response) = node
            .api_request("GET", &format!("/api/v1/{path}"), Value::Null)
            .await;
        assert_eq!(status, 400, "{path}");
        assert_eq!(response["error"]["code"], "invalid_params", "{path}");
    }
    let (status, _) = node
        .api_request("GET", "/api/v1/sockets/nobody", Value::Null)
        .await;
    assert_eq!(status, 404);
}
