//! Tests of the sizes of recovery records and offsets, and of the memory that records may take.

use std::ops::Range;

use serde_json::{Value, json};
use tidings::cursor::progress::ClientOffset;
use tidings_tests::{
    ClusterBuilder, NodeBuilder, RecoveryToken, RunningNode, SioClient, eventually,
};

const CHAT: &str =
    "[channels.chat]\nrooms = ['chat:{id}']\nopen = true\nclass = 'recoverable'\nhistory = true";
const ROOM_COUNT: usize = 50;

fn node_builder() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("limits.connections_per_minute_per_ip", 0)
        .with_setting("limits.events_per_minute_per_user", 0)
        .toml_tables(CHAT)
}

/// Returns an id with the length of a UUID.
fn id(number: usize) -> String {
    format!("{number:036}")
}

fn room(number: usize) -> String {
    format!("chat:{}", id(number))
}

async fn member(node: &RunningNode, user: usize, rooms: Range<usize>) -> SioClient {
    let builder = node.client_builder().auth(json!({"userId": id(user)}));
    let mut client = builder.connect().await.expect("the client connects");
    let ids: Vec<_> = rooms.map(id).collect();
    client.subscribe("chat", json!({"ids": ids})).await;
    client
}

async fn reconnect(node: &RunningNode, user: usize, token: &RecoveryToken) -> SioClient {
    let builder = node.client_builder().auth(json!({"userId": id(user)}));
    builder
        .with_recovery_token(token)
        .connect()
        .await
        .expect("the client connects")
}

/// Emits to one of a client's rooms, and returns the number of slots in the event's offset.
async fn deliver(node: &RunningNode, client: &mut SioClient, number: usize) -> usize {
    node.emit_to_room(&room(number), "note", number).await;
    assert_eq!(client.expect_event("note").await.args[0], number);
    slot_count(client)
}

fn slot_count(client: &SioClient) -> usize {
    let text = client.recovery_offset().expect("an offset");
    let offset = ClientOffset::decode(text).expect("a valid offset");
    offset.cursor.iter().count()
}

async fn unsubscribe(client: &mut SioClient, number: usize) {
    let reply = client
        .emit_and_await_reply("unsubscribe:chat", json!({"id": id(number)}))
        .await;
    assert_eq!(reply["ok"], true);
}

async fn remove(node: &RunningNode, client: &mut SioClient, number: usize) {
    let path = format!("/api/v1/rooms/{}/leave", room(number));
    let body = json!({"sockets": [client.sid()]});
    assert!(node.api_request("POST", &path, body).await.0 < 300);
    client.expect_event("rooms:lost").await;
}

async fn recovery_figure(node: &RunningNode, name: &str) -> usize {
    let report = node.fetch_health_report().await;
    report["recovery"]
        .get(name)
        .and_then(Value::as_u64)
        .expect("a number") as usize
}

#[tokio::test]
async fn offset_drops_the_rooms_that_were_left_or_lost() {
    let node = node_builder().start().await;
    let mut client = member(&node, 0, 0..1).await;
    deliver(&node, &mut client, 0).await;
    for job in 1..20 {
        client.subscribe("chat", json!({"id": id(job)})).await;
        assert!(deliver(&node, &mut client, job).await <= 2);
        match job % 2 {
            0 => unsubscribe(&mut client, job).await,
            _ => remove(&node, &mut client, job).await,
        }
    }
    let mut client = reconnect(&node, 0, &client.drop_connection()).await;
    assert!(client.is_recovered());
    client.expect_event("rooms:lost").await;
    // A recovery adds the slot of the broadcasts. The user's room shares the first room's.
    assert_eq!(deliver(&node, &mut client, 0).await, 2);
}

#[tokio::test]
async fn offsets_of_earlier_events_stay_short_and_serve_as_after() {
    let node = node_builder().start().await;
    let mut client = member(&node, 0, 0..1).await;
    for job in 1..10 {
        let mut option = json!({"all": true});
        for data in 0..2 {
            node.emit_to_room(&room(job), "note", data).await;
            let reply = client
                .emit_with_ack("subscribe:chat", json!([{"id": id(job)}, option]))
                .await;
            assert_eq!(reply[0]["complete"], true);
            assert_eq!(client.expect_event("note").await.args[0], data);
            assert!(slot_count(&client) <= 2);
            option = json!({"after": client.recovery_offset()});
            unsubscribe(&mut client, job).await;
        }
    }
}

#[tokio::test]
async fn client_recovers_a_rejoined_room_that_its_offset_had_dropped() {
    let node = node_builder().start().await;
    let mut client = member(&node, 0, 0..2).await;
    deliver(&node, &mut client, 1).await;
    remove(&node, &mut client, 1).await;
    assert_eq!(deliver(&node, &mut client, 0).await, 1);
    client.subscribe("chat", json!({"id": id(1)})).await;
    let token = client.drop_connection();
    node.emit_to_room(&room(1), "missed", 0).await;
    let mut client = reconnect(&node, 0, &token).await;
    assert!(client.is_recovered());
    client.expect_event("missed").await;
}

#[tokio::test]
async fn offset_keeps_a_left_room_that_has_delivered_a_copy() {
    let node = node_builder().start().await;
    let mut client = member(&node, 0, 0..2).await;
    node.emit(json!({"rooms": [room(1), room(2)], "event": "copy"}))
        .await;
    client.expect_event("copy").await;
    unsubscribe(&mut client, 1).await;
    assert_eq!(deliver(&node, &mut client, 0).await, 2);
}

#[tokio::test]
async fn only_an_explicit_limit_counts_records_and_doctor_warns_of_it() {
    const CLIENT_COUNT: usize = 20;
    for (limit, fits) in [("auto", true), ("32KiB", false)] {
        let mut node = node_builder()
            .with_setting("recovery.memory", limit)
            .start()
            .await;
        let mut clients = Vec::new();
        for user in 0..CLIENT_COUNT {
            clients.push(member(&node, user, 0..ROOM_COUNT).await);
        }
        let bytes_per_room =
            async || recovery_figure(&node, "recordBytes").await / (CLIENT_COUNT * ROOM_COUNT);
        eventually("records are counted", async || bytes_per_room().await > 80).await;
        let (_, findings, _) = node.run_cli(&["doctor", "--json"], "");
        assert_eq!(findings.contains("may not recover"), !fits, "{findings}");
        assert!(bytes_per_room().await < 110);
        node.restart().await;
        eventually("the history is within 32 KiB", async || {
            recovery_figure(&node, "bytes").await <= 32 << 10
        })
        .await;
        let mut recovered_count = 0;
        for (user, client) in clients.into_iter().enumerate() {
            let client = reconnect(&node, user, &client.drop_connection()).await;
            recovered_count += usize::from(client.is_recovered());
        }
        assert_eq!(recovered_count == CLIENT_COUNT, fits);
    }
}

#[tokio::test]
async fn small_nodes_recover_the_clients_of_a_large_one() {
    let nodes = ["a", "b", "large"];
    let mut cluster = ClusterBuilder::with_nodes(nodes)
        .with_config_value("auth.mode", "none")
        .with_config_value("limits.memory", "32MiB")
        .with_config_value("limits.connections_per_minute_per_ip", 0)
        .with_toml_tables(CHAT)
        .start()
        .await;
    cluster["large"].set_config_value("limits.memory", "4GiB");
    cluster["large"].restart().await;
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&nodes).await;
    let mut tokens = Vec::new();
    for user in 0..20 {
        tokens.push(
            member(&cluster["large"], user, 0..ROOM_COUNT)
                .await
                .drop_connection(),
        );
    }
    cluster["large"].emit_to_room(&room(7), "missed", 0).await;
    cluster["large"].force_kill();
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    let mut clients = Vec::new();
    for (user, token) in tokens.iter().enumerate() {
        let mut client = reconnect(&cluster[nodes[user % 2]], user, token).await;
        assert!(client.is_recovered());
        client.expect_event("missed").await;
        clients.push(client);
    }
    // Offsets stay compact although a voter is dead.
    cluster["a"].emit_to_room(&room(7), "note", 0).await;
    for mut client in clients {
        client.expect_event("note").await;
        assert!(slot_count(&client) > 40);
        assert!(client.recovery_offset().expect("an offset").len() <= 300);
    }
}
