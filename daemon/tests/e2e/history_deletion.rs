//! Tests of `DELETE /api/v1/rooms/{room}/history`.

use std::{fs, ops::Range, os::unix::fs::MetadataExt, path::Path, time::Duration};

use serde_json::{Value, json};
use tidings_dataplane::cursor::slot::LogOffset;
use tidings_harness::{
    ClusterBuilder, NodeBuilder, RunningCluster, RunningNode, eventually_within,
};

const CHANNELS: &str = "
[[namespaces]]
name = '/'
[[namespaces]]
name = '/staff'
[channels.chat]
rooms = ['chat:{id}']
open = true
class = 'recoverable'
history = true
window = '1h'
[channels.brief]
rooms = ['brief:{id}']
open = true
class = 'recoverable'
max_entries = 1
[channels.feed]
rooms = ['feed:{id}']
open = true
class = 'recoverable'
[channels.staff]
namespace = '/staff'
rooms = ['chat:{id}']
open = true
class = 'recoverable'
[channels.price]
rooms = ['price:{id}']
open = true
class = 'conflated'
per_event = true
";

/// Data of the events that a test deletes.
const SECRET: &str = "a-regretted-message";

/// Time allowed for a failover or an erasure on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Enough rooms for each node to own and to follow some.
fn rooms() -> impl Iterator<Item = String> {
    (0..12).map(|n| format!("chat:{n}"))
}

async fn start_node() -> RunningNode {
    NodeBuilder::new().toml_tables(CHANNELS).start().await
}

fn cluster_builder() -> ClusterBuilder {
    ClusterBuilder::with_nodes(["a", "b", "c"])
        .with_toml_tables(CHANNELS)
        .with_config_value("cluster.grace_period", "0s")
}

/// Sends a request, and repeats it while the node is unavailable.
async fn call(node: &RunningNode, method: &str, path: &str, body: Value) -> Value {
    let retrying = async {
        loop {
            match node.api_request(method, path, body.clone()).await {
                (200 | 202, response) => return response,
                (status, response) => assert_eq!(status, 503, "{response}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, retrying)
        .await
        .expect("the node stayed unavailable")
}

/// Emits an event whose id depends on its room and length. Returns its offset.
async fn say(node: &RunningNode, room: &str, text: &str) -> String {
    let emit = json!({"room": room, "event": "note", "data": text, "id": format!("{room} {}", text.len())});
    let response = call(node, "POST", "/api/v1/emit", emit).await;
    response["offset"].as_str().unwrap_or_default().to_owned()
}

fn path(room: &str, query: &str) -> String {
    format!("/api/v1/rooms/{room}/history?{query}")
}

async fn delete(node: &RunningNode, room: &str, query: &str) -> Value {
    call(node, "DELETE", &path(room, query), Value::Null).await
}

async fn read(node: &RunningNode, room: &str, query: &str) -> Vec<Value> {
    let page = call(node, "GET", &path(room, query), Value::Null).await;
    let events = page["events"].as_array().expect("a list");
    events.iter().map(|it| it["args"][0].clone()).collect()
}

fn count_secrets(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| count_secrets(&it.path())).sum(),
        Err(_) => {
            fs::read(path).map_or(0, |it| String::from_utf8_lossy(&it).matches(SECRET).count())
        }
    }
}

fn has_secret(path: &Path) -> bool {
    count_secrets(path) > 0
}

/// Waits until the memory of a node's history is in this range.
async fn wait_for_history_memory(node: &RunningNode, bytes: Range<u64>) {
    eventually_within(TIMEOUT, "the history has the expected memory", async || {
        let page = node.fetch_metrics_page().await;
        let mut lines = page
            .lines()
            .filter(|it| it.starts_with(r#"tidings_memory_bytes{use="history""#));
        let value = lines
            .next()
            .and_then(|it| it.rsplit(' ').next()?.parse().ok());
        value.is_some_and(|it| bytes.contains(&it))
    })
    .await;
}

async fn wait_until_erased(node: &RunningNode) {
    eventually_within(TIMEOUT, "the bytes have left the disk", async || {
        !has_secret(&node.data_dir())
    })
    .await;
}

async fn fill_rooms(cluster: &RunningCluster) {
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    for room in rooms() {
        say(&cluster["a"], &room, SECRET).await;
    }
}

#[tokio::test]
async fn deletion_is_limited_to_its_room_namespace_and_offset_across_a_crash() {
    let mut node = start_node().await;
    node.emit(json!({"rooms": ["chat:x", "feed:x"], "event": "note", "data": "both"}))
        .await;
    node.emit(json!({"room": "chat:x", "namespace": "/staff", "event": "note", "data": "staff"}))
        .await;
    let offset = say(&node, "chat:x", SECRET).await;
    say(&node, "chat:x", "kept").await;
    assert!(has_secret(&node.data_dir()));
    let response = delete(&node, "chat:x", &format!("upTo={offset}")).await;
    assert_eq!(
        response,
        json!({"room": "chat:x", "namespace": "/", "upTo": offset})
    );
    node.force_kill();
    node.start_again().await;
    assert_eq!(say(&node, "chat:x", SECRET).await, offset);
    assert_eq!(read(&node, "chat:x", "").await, ["kept"]);
    assert_eq!(read(&node, "chat:x", "namespace=/staff").await, ["staff"]);
    wait_until_erased(&node).await;

    delete(&node, "chat:x", "namespace=/staff").await;
    node.restart().await;
    assert!(read(&node, "chat:x", "namespace=/staff").await.is_empty());
    assert_eq!(read(&node, "chat:x", "order=newest").await, ["kept"]);
    assert_eq!(read(&node, "feed:x", "").await, ["both"]);
}

#[tokio::test]
async fn deletion_erases_events_that_were_trimmed_before() {
    let node = start_node().await;
    let offset = say(&node, "brief:x", SECRET).await;
    say(&node, "brief:x", "kept").await;
    eventually_within(TIMEOUT, "the event is trimmed", async || {
        read(&node, "brief:x", "").await == ["kept"]
    })
    .await;
    assert!(has_secret(&node.data_dir()));
    delete(&node, "brief:x", &format!("upTo={offset}")).await;
    wait_until_erased(&node).await;
}

#[tokio::test]
async fn emit_to_many_rooms_is_kept_once_until_its_last_room_is_deleted() {
    let mut cluster = cluster_builder().start().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    let rooms: Vec<_> = rooms().collect();
    let except: Vec<_> = (0..100).map(|n| format!("user:{n:0100}")).collect();
    let emit =
        json!({"rooms": rooms, "except": except, "event": "note", "data": SECRET, "id": "1"});
    call(&cluster["a"], "POST", "/api/v1/emit", emit).await;
    let one_payload_bytes = 10_000..22_000;
    for name in ["a", "b", "c"] {
        wait_for_history_memory(&cluster[name], one_payload_bytes.clone()).await;
        assert_eq!(count_secrets(&cluster[name].data_dir()), 1);
    }
    cluster["b"].force_kill();
    cluster["b"].start_again().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    wait_for_history_memory(&cluster["b"], one_payload_bytes).await;
    for room in &rooms {
        assert_eq!(read(&cluster["b"], room, "").await, [SECRET]);
        delete(&cluster["b"], room, "").await;
    }
    for name in ["a", "b", "c"] {
        wait_until_erased(&cluster[name]).await;
        wait_for_history_memory(&cluster[name], 0..10_000).await;
    }
}

#[tokio::test]
async fn deletion_leaves_the_files_of_other_rooms_alone() {
    let mut node = start_node().await;
    say(&node, "chat:x", SECRET).await;
    for n in 0..100 {
        say(&node, &format!("chat:{n}"), &"x".repeat(90_000)).await;
    }
    say(&node, "chat:x", &SECRET.repeat(2)).await;
    let middle =
        fs::File::open(node.data_dir().join("store/history/0000000002")).expect("a segment");
    delete(&node, "chat:x", "").await;
    wait_until_erased(&node).await;
    node.force_kill();
    node.start_again().await;
    for room in ["chat:0", "chat:50", "chat:99"] {
        assert_eq!(read(&node, room, "").await.len(), 1);
    }
    assert_eq!(middle.metadata().expect("metadata").nlink(), 1);
}

#[tokio::test]
async fn only_clients_that_missed_deleted_events_fail_to_recover() {
    let node = start_node().await;
    let (session, mut tokens) = (node.create_session("ann").await, Vec::new());
    for (channel, text) in [("feed", "a"), ("chat", "a"), ("chat", SECRET)] {
        let mut client = node.connect_client(&session).await;
        client.subscribe(channel, json!({"id": "x"})).await;
        say(&node, &format!("{channel}:x"), text).await;
        client.expect_event("note").await;
        tokens.push(client.drop_connection());
    }
    delete(&node, "chat:x", "").await;
    for (token, recovers) in tokens.iter().zip([true, false, true]) {
        assert_eq!(
            node.reconnect_client(&session, token).await.is_recovered(),
            recovers
        );
    }
    say(&node, "chat:x", "later").await;
    for (last, is_complete) in [(1, true), (5, false)] {
        let mut client = node.connect_client(&session).await;
        let reply = client
            .emit_with_ack("subscribe:chat", json!([{"id": "x"}, {"last": last}]))
            .await;
        assert_eq!(reply[0]["complete"], is_complete);
        assert_eq!(client.expect_event("note").await.args[0], "later");
    }
    assert_eq!(node.api_get(&path("chat:x", "")).await["trimmed"], true);
    wait_until_erased(&node).await;
}

#[tokio::test]
async fn refused_requests_delete_nothing() {
    let node = start_node().await;
    let offset = LogOffset::decode(&say(&node, "chat:x", "kept").await).expect("an offset");
    let (mut future, mut other_branch, mut other_slot) = (offset, offset, offset);
    future.position.seq += 1000;
    other_branch.position.epoch.counter += 1;
    other_slot.slot ^= 1;
    let up_to = |offset: LogOffset| format!("upTo={}", offset.encode());
    for (query, expected) in [
        (up_to(future), 410),
        (up_to(other_branch), 410),
        (up_to(other_slot), 400),
        ("upTo=".to_owned(), 400),
        ("after=1".to_owned(), 400),
        ("namespace=staff".to_owned(), 400),
    ] {
        let (status, _) = node
            .api_request("DELETE", &path("chat:x", &query), Value::Null)
            .await;
        assert_eq!(status, expected, "{query}");
    }
    let body = json!({"upTo": offset.encode()});
    assert_eq!(
        node.api_request("DELETE", &path("chat:x", ""), body)
            .await
            .0,
        400
    );
    let args = [
        "key", "create", "shop", "--json", "--scope", "emit", "--scope", "read",
    ];
    let created: Value =
        serde_json::from_str(&node.run_cli_expecting_success(&args, "")).expect("JSON");
    let key = created["key"].as_str().expect("a key");
    assert_eq!(
        node.request_with_api_key(key, "DELETE", &path("chat:x", ""), "")
            .await
            .status,
        403
    );
    assert_eq!(read(&node, "chat:x", "").await, ["kept"]);
}

#[tokio::test]
async fn last_values_are_dropped_in_a_room_with_members() {
    let node = start_node().await;
    let mut members = Vec::new();
    for text in [SECRET, "next"] {
        // Several clients, so that old and new members share shards.
        let first = members.len();
        for n in first..first + 4 {
            let mut client = node.connect_with_new_session(&format!("u{n}")).await;
            client.subscribe("price", json!({"id": "x"})).await;
            members.push(client);
        }
        for event in ["bid", "ask"] {
            node.emit_to_room("price:x", event, text).await;
            for client in &mut members {
                assert_eq!(client.expect_event(event).await.args[0], text);
            }
        }
        delete(&node, "price:x", "").await;
    }
}

#[tokio::test]
async fn events_stay_gone_after_failovers_and_on_a_node_that_was_down() {
    let mut cluster = cluster_builder().start().await;
    fill_rooms(&cluster).await;
    cluster["c"].force_kill();
    cluster.wait_for_peer_liveness("a", "c", false).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    for room in rooms() {
        assert_eq!(
            delete(&cluster["a"], &room, "").await["unreachable"],
            json!(["c"])
        );
        say(&cluster["a"], &room, "later").await;
    }
    for name in ["a", "b"] {
        wait_until_erased(&cluster[name]).await;
    }
    cluster["a"].force_kill();
    cluster["c"].start_again().await;
    cluster.wait_for_slot_owners(&["b", "c"]).await;
    for room in rooms() {
        say(&cluster["c"], &room, SECRET).await;
        assert_eq!(read(&cluster["c"], &room, "").await, ["later"]);
    }
    wait_until_erased(&cluster["c"]).await;
}

#[tokio::test]
async fn node_that_is_cut_off_refuses_and_deletes_its_copies_when_it_rejoins() {
    let (cluster, network) = cluster_builder()
        .with_config_value("cluster.require_quorum", false)
        .start_on_emulated_network()
        .await;
    fill_rooms(&cluster).await;
    say(&cluster["c"], "price:x", SECRET).await;
    say(&cluster["a"], "feed:x", "kept").await;
    network.disconnect("c");
    assert_eq!(
        cluster["c"]
            .api_request("DELETE", &path("feed:x", ""), Value::Null)
            .await
            .0,
        503
    );
    cluster.wait_for_peer_liveness("a", "c", false).await;
    cluster.wait_for_slot_owners(&["a", "b"]).await;
    for room in rooms() {
        say(
            &cluster["c"],
            &room,
            &format!("{SECRET} on a dropped branch"),
        )
        .await;
    }
    for room in ["price:x".to_owned()].into_iter().chain(rooms()) {
        assert_eq!(
            delete(&cluster["a"], &room, "").await["unreachable"],
            json!(["c"])
        );
    }
    assert!(has_secret(&cluster["c"].data_dir()));
    network.reconnect("c");
    cluster.wait_until_nodes_synced().await;
    cluster.wait_for_slot_owners(&["a", "b", "c"]).await;
    cluster["c"].emit_to_room("price:x", "bid", 1).await;
    for name in ["a", "b", "c"] {
        wait_until_erased(&cluster[name]).await;
        for room in rooms() {
            assert!(read(&cluster[name], &room, "").await.is_empty());
        }
        // Values arrive oldest first.
        let mut client = cluster[name].connect_as_user("ann").await;
        client.subscribe("price", json!({"id": "x"})).await;
        client.expect_event("bid").await;
    }
    assert_eq!(read(&cluster["c"], "feed:x", "").await, ["kept"]);
}
