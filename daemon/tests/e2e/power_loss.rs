//! Tests of a single node's history after a power failure (rule *salvage*), and on a copied disk.

use std::{fs, path::PathBuf, process::Command};

use serde_json::{Value, json};
use tidings_harness::{
    NodeBuilder, RunningNode,
    cluster::{cluster_node_builder, generate_cluster_key},
};

const CHANNELS: &str = "
[channels.chat]
rooms = ['chat:{id}']
open = true
class = 'recoverable'
history = true
window = '1h'
max_entries = 3
";

/// The point up to which a node's journal counts as fsynced.
struct SyncPoint {
    segment: PathBuf,
    len: u64,
}

impl SyncPoint {
    fn now(node: &RunningNode) -> Self {
        let segment = segments(node).max().expect("a segment");
        let len = segment.metadata().expect("metadata").len();
        Self { segment, len }
    }

    /// Kills the node, drops its later writes, and starts it as if the machine had rebooted.
    async fn cut_power(&self, node: &mut RunningNode) {
        node.force_kill();
        for later in segments(node).filter(|it| *it > self.segment) {
            fs::remove_file(later).expect("removal");
        }
        let file = fs::OpenOptions::new().write(true).open(&self.segment);
        file.and_then(|it| it.set_len(self.len))
            .expect("truncation");
        let state = "tidings-store 1\nanother-boot\nopen\n";
        fs::write(node.data_dir().join("store/state"), state).expect("the state file");
        node.start_again().await;
    }
}

fn segments(node: &RunningNode) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(node.data_dir().join("store/history")).expect("the journal");
    files
        .flatten()
        .map(|it| it.path())
        .filter(|it| it.extension().is_none())
}

/// Runs a command in the parent of the data directory.
fn run_shell(node: &RunningNode, command: &str) {
    let mut shell = Command::new("sh");
    let shell = shell.args(["-c", command]);
    let status = shell.current_dir(node.data_dir().join("..")).status();
    assert!(status.expect("a shell").success(), "{command}");
}

async fn run_while_stopped(node: &mut RunningNode, command: &str) {
    assert!(node.terminate_and_wait().await.success());
    run_shell(node, command);
    node.start_again().await;
}

async fn start_node() -> RunningNode {
    NodeBuilder::new().toml_tables(CHANNELS).start().await
}

/// Emits an event, and returns its offset if it has one room.
async fn emit(node: &RunningNode, body: Value) -> String {
    let (status, response) = node.api_request("POST", "/api/v1/emit", body).await;
    assert!(matches!(status, 200 | 202), "{response}");
    response["offset"].as_str().unwrap_or_default().to_owned()
}

async fn say(node: &RunningNode, id: &str, text: &str) -> String {
    let room = format!("chat:{id}");
    emit(
        node,
        json!({"room": room, "event": "note", "data": text, "id": text}),
    )
    .await
}

fn path(id: &str, query: &str) -> String {
    format!("/api/v1/rooms/chat:{id}/history?{query}")
}

/// Returns the texts of a page of a room's history, and its field `complete`.
async fn read(node: &RunningNode, id: &str, query: &str) -> Value {
    let page = node.api_get(&path(id, query)).await;
    let events = page["events"].as_array().expect("a list");
    let texts: Vec<_> = events.iter().map(|it| &it["args"][0]).collect();
    json!([texts, page["complete"]])
}

#[tokio::test]
async fn full_room_keeps_its_events_with_their_ids_and_times() {
    let mut node = start_node().await;
    say(&node, "x", "trimmed").await;
    let offset = say(&node, "x", "a").await;
    say(&node, "x", "b").await;
    let (rooms, data) = (["chat:x", "chat:y"], "large".repeat(20_000));
    emit(
        &node,
        json!({"rooms": rooms, "except": ["chat:z"], "event": "note", "data": data}),
    )
    .await;
    let paths = ["x", "y"].map(|id| path(id, "order=newest&limit=3"));
    let before = [node.api_get(&paths[0]).await, node.api_get(&paths[1]).await];
    let synced = SyncPoint::now(&node);
    say(&node, "x", "lost").await;
    synced.cut_power(&mut node).await;

    node.wait_for_log("may have lost events in a power failure")
        .await;
    assert_eq!(say(&node, "x", "a").await, offset);
    for (path, before) in paths.iter().zip(before) {
        let page = node.api_get(path).await;
        assert_eq!(page["events"], before["events"]);
        assert_eq!(page["complete"], false);
    }
}

#[tokio::test]
async fn only_reads_across_the_cut_are_incomplete() {
    let mut node = start_node().await;
    let session = node.create_session("ann").await;
    let mut client = node.connect_client(&session).await;
    client.subscribe("chat", json!({"id": "x"})).await;
    let kept = say(&node, "x", "old").await;
    client.expect_event("note").await;
    let token = client.drop_connection();
    let synced = SyncPoint::now(&node);
    say(&node, "x", "lost").await;
    let lost = say(&node, "x", "lost too").await;
    say(&node, "y", "a room's only event").await;
    synced.cut_power(&mut node).await;
    say(&node, "x", "new").await;

    assert!(!node.reconnect_client(&session, &token).await.is_recovered());
    assert_eq!(read(&node, "x", "limit=1").await, json!([["old"], true]));
    assert_eq!(
        read(&node, "x", &format!("after={kept}")).await,
        json!([["new"], false])
    );
    let after_lost = path("x", &format!("after={lost}"));
    assert_eq!(
        node.api_request("GET", &after_lost, Value::Null).await.0,
        410
    );
    assert_eq!(node.api_get(&path("y", "")).await["trimmed"], true);
    for (id, range, texts, is_complete) in [
        ("x", json!({"all": true}), &["old", "new"][..], false),
        ("x", json!({"last": 2}), &["old", "new"], false),
        ("x", json!({"last": 1}), &["new"], true),
        ("x", json!({"after": kept}), &["new"], false),
        ("x", json!({"after": lost}), &["new"], false),
        ("y", json!({"all": true}), &[], false),
    ] {
        let mut client = node.connect_client(&session).await;
        let reply = client
            .emit_with_ack("subscribe:chat", json!([{"id": id}, range]))
            .await;
        assert_eq!(reply[0]["complete"], is_complete, "{id} {range}");
        for text in texts {
            assert_eq!(client.expect_event("note").await.args[0], *text);
        }
    }
}

#[tokio::test]
async fn client_recovers_at_a_moved_disk_but_not_from_an_event_that_a_copy_lacks() {
    let mut node = start_node().await;
    let session = node.create_session("ann").await;
    let mut client = node.connect_client(&session).await;
    client.subscribe("chat", json!({"id": "x"})).await;
    say(&node, "x", "old").await;
    client.expect_event("note").await;
    let token = client.drop_connection();
    run_while_stopped(&mut node, "mv data original && cp -r original data").await;
    say(&node, "x", "lost").await;
    let mut client = node.reconnect_client(&session, &token).await;
    assert!(client.is_recovered());
    assert_eq!(client.expect_event("note").await.args[0], "lost");
    assert_eq!(read(&node, "x", "").await, json!([["old", "lost"], true]));

    let token = client.drop_connection();
    run_while_stopped(&mut node, "rm -r data && mv original data").await;
    say(&node, "x", "new").await;
    assert!(!node.reconnect_client(&session, &token).await.is_recovered());
}

#[tokio::test]
async fn seal_of_the_previous_version_tells_when_it_stopped() {
    for (is_clean_stop, is_complete) in [(false, true), (true, false)] {
        let mut node = start_node().await;
        say(&node, "x", "old").await;
        match is_clean_stop {
            true => assert!(node.terminate_and_wait().await.success()),
            false => node.force_kill(),
        }
        let seal = node.data_dir().join("store/seal");
        fs::write(&seal, "1700000000000000000\n/var/lib/tidings/store").expect("the seal");
        node.start_again().await;
        say(&node, "x", "new").await;
        let history = read(&node, "x", "").await;
        assert_eq!(history, json!([["old", "new"], is_complete]));
        assert!(!seal.exists());
    }
}

#[tokio::test]
async fn only_voter_of_a_cluster_keeps_its_events() {
    let node = cluster_node_builder("a", &generate_cluster_key());
    let node = node.with_setting("cluster.size", 1).toml_tables(CHANNELS);
    let mut node = node.start().await;
    say(&node, "x", "old").await;
    let synced = SyncPoint::now(&node);
    say(&node, "x", "lost").await;
    synced.cut_power(&mut node).await;
    say(&node, "x", "new").await;
    assert_eq!(read(&node, "x", "").await, json!([["old", "new"], false]));
}

#[tokio::test]
async fn client_recovers_from_a_salvaged_event() {
    let mut node = start_node().await;
    say(&node, "x", "old").await;
    SyncPoint::now(&node).cut_power(&mut node).await;
    let session = node.create_session("ann").await;
    let mut client = node.connect_client(&session).await;
    client
        .emit_with_ack("subscribe:chat", json!([{"id": "x"}, {"all": true}]))
        .await;
    client.expect_event("note").await;
    let token = client.drop_connection();
    say(&node, "x", "new").await;
    let mut client = node.reconnect_client(&session, &token).await;
    assert!(client.is_recovered());
    assert_eq!(client.expect_event("note").await.args[0], "new");
}

#[tokio::test]
async fn deletions_hold_without_their_journal_writes() {
    let mut node = start_node().await;
    say(&node, "x", "deleted with its room").await;
    let up_to = format!("upTo={}", say(&node, "y", "deleted").await);
    say(&node, "y", "kept").await;
    let synced = SyncPoint::now(&node);
    for path in [path("x", ""), path("y", &up_to)] {
        assert_eq!(node.api_request("DELETE", &path, Value::Null).await.0, 200);
    }
    synced.cut_power(&mut node).await;
    assert_eq!(read(&node, "y", "").await[0], json!(["kept"]));
    say(&node, "x", "new").await;
    assert_eq!(read(&node, "x", "").await[0], json!(["new"]));
}

#[tokio::test]
async fn events_and_gap_outlast_further_cuts_and_kills() {
    let mut node = start_node().await;
    say(&node, "x", "old").await;
    let synced = SyncPoint::now(&node);
    // The second cut takes the start of an epoch whose assignment is on disk.
    for _ in 0..2 {
        say(&node, "x", "lost").await;
        synced.cut_power(&mut node).await;
    }
    say(&node, "x", "new").await;
    node.force_kill();
    node.start_again().await;
    assert_eq!(read(&node, "x", "").await, json!([["old", "new"], false]));
    SyncPoint::now(&node).cut_power(&mut node).await;
    assert_eq!(read(&node, "x", "").await, json!([["old", "new"], false]));
}

#[tokio::test]
async fn damaged_store_is_not_salvaged() {
    let mut node = start_node().await;
    say(&node, "x", "old").await;
    node.force_kill();
    fs::write(node.data_dir().join("store/history.extent"), "invalid").expect("the extent");
    node.start_again().await;
    assert_eq!(read(&node, "x", "").await[0], json!([]));
}
