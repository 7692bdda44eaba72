//! Tests for numbered requests, the protocol of `@tidings/client`.

use serde_json::{Value, json};
use tidings_harness::{NodeBuilder, RunningNode, SioClient};

const CHANNELS: &str = "[channels]
chat = { rooms = ['chat:{id}'], open = true, class = 'recoverable', history = true }
plain = { rooms = ['plain:{id}'], open = true, class = 'recoverable' }
team = { rooms = ['team:{id}'], class = 'recoverable', history = true, params.id.claim = 'teams' }
live = { rooms = ['live:{id}'], open = true, class = 'live' }
";

async fn connect(node: &RunningNode, extension: &str) -> SioClient {
    let mut auth = node.create_session("ann").await.auth_payload();
    auth[extension] = json!(true);
    node.client_builder()
        .auth(auth)
        .connect()
        .await
        .expect("the session is valid")
}

async fn request(client: &mut SioClient, channel: &str, options: Value) -> Value {
    let event = format!("subscribe:{channel}");
    client
        .emit_with_ack(&event, json!([{"id": "a"}, options]))
        .await
        .remove(0)
}

#[tokio::test]
async fn member_gets_marked_events_up_to_the_acknowledged_position() {
    let node = NodeBuilder::new().toml_tables(CHANNELS).start().await;
    let mut client = connect(&node, "withRequests").await;
    node.emit_to_room("chat:a", "note", 1).await;
    let first = request(&mut client, "chat", json!({"request": 1})).await;
    assert_eq!(first["states"][0]["class"], "recoverable");
    node.emit_to_room("chat:a", "note", 2).await;
    let seq = client.expect_event("note").await.args[1]["$seq"].clone();

    let offsets = json!({"chat:a": first["states"][0]["offset"]});
    let second = request(
        &mut client,
        "chat",
        json!({"request": 2, "offsets": offsets}),
    )
    .await;
    assert_eq!(second["complete"], true);
    assert_eq!(second["states"][0]["seq"], seq);
    let marks = json!({"$rooms": ["chat:a"], "$seq": seq, "$request": 2});
    assert_eq!(client.expect_event("note").await.args, [json!(2), marks]);
}

#[tokio::test]
async fn replay_continues_only_after_an_event_of_its_room() {
    let node = NodeBuilder::new().toml_tables(CHANNELS).start().await;
    let mut client = connect(&node, "withRequests").await;
    for value in [1, 2] {
        node.emit_to_room("chat:a", "note", value).await;
    }
    let options = |offset: Value| json!({"request": 1, "last": 2, "received": {"chat:a": offset}});
    let mut first_offset = Value::Null;
    for invalid in ["", "1AAB.B.B"] {
        let reply = request(&mut client, "chat", options(json!(invalid))).await;
        assert_eq!(reply["states"][0]["continued"], Value::Null);
        first_offset = client.expect_event("note").await.args[1]["$offset"].clone();
        assert_eq!(client.expect_event("note").await.args[0], 2);
    }

    let reply = request(&mut client, "chat", options(first_offset)).await;
    assert_eq!(reply["states"][0]["continued"], true);
    let args = client.expect_event("note").await.args;
    assert_eq!(args[0], 2);
    assert_eq!(args[1]["$continued"], 1);
}

#[tokio::test]
async fn membership_grants_no_history_and_only_subscribable_rooms_are_left() {
    let node = NodeBuilder::new().toml_tables(CHANNELS).start().await;
    let mut client = connect(&node, "withRequests").await;
    for channel in ["plain", "team"] {
        node.api_request(
            "POST",
            &format!("/api/v1/rooms/{channel}:a/join"),
            json!({"users": ["ann"]}),
        )
        .await;
        for options in [
            json!({"request": 1, "last": 1}),
            json!({"request": 2, "offsets": {}}),
        ] {
            let reply = request(&mut client, channel, options).await;
            assert_eq!(reply["error"]["code"], "forbidden");
        }
    }
    let rooms = json!(["plain:a", "team:a", "user:ann", ""]);
    let reply = client.emit_and_await_reply("rooms:leave", rooms).await;
    assert_eq!(reply["left"], json!(["plain:a"]));
}

#[tokio::test]
async fn other_clients_are_not_affected() {
    let node = NodeBuilder::new().toml_tables(CHANNELS).start().await;
    let mut client = connect(&node, "withRooms").await;
    let reply = request(&mut client, "chat", json!({"request": 1})).await;
    assert_eq!(
        reply,
        json!({"ok": true, "joined": ["a"], "rejected": [], "rooms": ["chat:a"]})
    );
    client.subscribe("live", json!({"id": "a"})).await;
    for room in ["chat:a", "live:a", "user:ann"] {
        node.emit_to_room(room, "note", 1).await;
        assert_eq!(
            client.expect_event("note").await.args[1],
            json!({"$rooms": [room]})
        );
    }
    let reply = client
        .emit_and_await_reply("rooms:leave", json!(["chat:a"]))
        .await;
    assert_eq!(reply["error"]["code"], "unknown_event");
}

#[tokio::test]
async fn batch_is_bounded_and_ignoring_a_pause_is_abuse() {
    let node = NodeBuilder::new()
        .with_setting("limits.events_per_minute_per_user", 1)
        .toml_tables(CHANNELS)
        .start()
        .await;
    let mut client = connect(&node, "withRequests").await;
    let options = json!({"request": 1, "batch": 1});
    for index in 0..301 {
        let reply = request(&mut client, "live", options.clone()).await;
        assert_eq!(reply["ok"], index < 100, "request {index}");
    }
    for _ in 0..3 {
        client
            .emit("subscribe:live", json!([{"id": "a"}, options]))
            .await;
    }
    while client.next_event_or_disconnect().await.is_some() {}
}

#[tokio::test]
async fn replays_of_one_batch_add_up_to_the_limit() {
    let node = NodeBuilder::new()
        .with_setting("limits.events_per_minute_per_user", 1)
        .toml_tables(CHANNELS)
        .start()
        .await;
    let emits = vec![json!({"room": "chat:a", "event": "note", "data": 1}); 100];
    node.api_request("POST", "/api/v1/emit/batch", json!(emits))
        .await;
    let mut client = connect(&node, "withRequests").await;
    let options = json!({"request": 1, "batch": 1, "all": true});
    for _ in 0..50 {
        client
            .emit("subscribe:chat", json!([{"id": "a"}, options]))
            .await;
    }
    let reply = request(&mut client, "chat", options).await;
    assert_eq!(reply["error"]["code"], "rate_limited");
}

#[tokio::test]
async fn requests_that_call_a_hook_count_one_by_one() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let hook = format!(
        "[[hooks]]\nurl = 'http://{address}'\nsecret = 'the secret of a hook in a test'\nevents = ['subscribe:chat']"
    );
    let node = NodeBuilder::new()
        .with_setting("limits.events_per_minute_per_user", 1)
        .toml_tables(&format!("{CHANNELS}{hook}"))
        .start()
        .await;
    let mut client = connect(&node, "withRequests").await;
    let options = json!({"request": 1, "batch": 1});
    assert_eq!(
        request(&mut client, "live", options.clone()).await["ok"],
        true
    );
    let reply = request(&mut client, "chat", options).await;
    assert_eq!(reply["error"]["code"], "rate_limited");
}
