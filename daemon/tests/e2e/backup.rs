//! Tests for backup and restore of running and stopped nodes. A restored node keeps its data, but
//! never tells a reconnecting client that its missed events were recovered.

use std::path::Path;

use serde_json::{Value, json};
use tidings_harness::node::API_KEY;
use tidings_harness::{NodeBuilder, RawHttpClient, RunningNode, eventually};

/// Runs a `tidings` command with `--json` and returns the parsed output. Panics on failure.
fn run_json_command(node: &NodeBuilder, args: &[&str]) -> Value {
    let args = [args, &["--json"]].concat();
    let out = node.run_cli_expecting_success(&args, "");
    serde_json::from_str(&out).unwrap_or_else(|e| panic!("{e}: {out}"))
}

fn run_json_command_on_started_node(node: &RunningNode, args: &[&str]) -> Value {
    let args = [args, &["--json"]].concat();
    let out = node.run_cli_expecting_success(&args, "");
    serde_json::from_str(&out).unwrap_or_else(|e| panic!("{e}: {out}"))
}

fn run_command_expecting_failure(node: &NodeBuilder, args: &[&str]) -> String {
    let (status, out, errors) = node.run_cli(args, "");
    assert_eq!(status.code(), Some(1), "{args:?}: {out}{errors}");
    errors
}

fn path_as_str(path: &Path) -> &str {
    path.to_str().expect("UTF-8 path")
}

#[tokio::test]
async fn backup_of_busy_node_can_be_restored() {
    tidings_harness::reserve_nodes(2);
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join("backup");
    let file = path_as_str(&file);
    let node = NodeBuilder::new().start().await;
    node.run_cli_expecting_success(&["user", "add", "bob", "--password-stdin"], "open sesame\n");
    let root = ["admin", "add", "root", "--password-stdin"];
    node.run_cli_expecting_success(&root, "correct horse battery staple\n");
    let alice = node.create_session("alice").await;
    let key =
        run_json_command_on_started_node(&node, &["key", "create", "shop", "--scope", "emit"]);
    let mut client = node.connect_client(&alice).await;
    client
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    let trade =
        |number: u32| json!({"room": "trades:alice", "event": "trade:executed", "data": number});
    node.emit(trade(1)).await;

    // Keep writing sessions and events during the backup.
    let busy = async {
        for number in 2..40 {
            node.emit(trade(number)).await;
            node.create_session(&format!("user-{number}")).await;
        }
    };
    let backup = async {
        node.request_with_api_key(API_KEY, "GET", "/api/v1/backup", "")
            .await
    };
    let ((), over_http) = tokio::join!(busy, backup);
    assert_eq!(over_http.status, 200);
    std::fs::write(file, &over_http.body).expect("write file");
    run_json_command(&NodeBuilder::new(), &["restore", "--check", file]);
    let output = run_json_command_on_started_node(&node, &["backup", file]);
    assert_eq!(
        (&output["running"], &output["rows"]["users"]),
        (&json!(true), &json!(1))
    );
    assert_eq!(output["rows"]["sessions"], 39);

    let restored = NodeBuilder::new();
    let output = run_json_command(&restored, &["restore", file]);
    assert_eq!(output["sessionsKept"], true);
    let other = restored.start().await;
    // Sessions, API keys and accounts survive the restore.
    let path = format!("/api/v1/sessions/{}", alice.session_id);
    assert_eq!(other.api_request("GET", &path, Value::Null).await.0, 200);
    let (key, body) = (key["key"].as_str().expect("a key"), trade(100).to_string());
    let response = other
        .request_with_api_key(key, "POST", "/api/v1/emit", &body)
        .await;
    assert_eq!(response.status, 202);
    assert_eq!(other.log_in("bob", "open sesame").await.status, 200);
    let login = json!({"username": "root", "password": "correct horse battery staple"}).to_string();
    let origin = other.private_url();
    let headers = [("Content-Type", "application/json"), ("Origin", &*origin)];
    let address = other.private_address();
    let response = RawHttpClient::request_on_new_connection(
        address,
        "POST",
        "/admin/login",
        &headers,
        login.as_bytes(),
    )
    .await;
    assert_eq!(response.status, 200);
    // The history starts afresh, so that old offsets cannot match it.
    let history = other.api_get("/api/v1/rooms/trades%3Aalice/history").await;
    let events = history["events"].as_array().expect("JSON array");
    assert_eq!(events.len(), 1, "{history}");
    assert_eq!(events[0]["args"], json!([100]));
}

#[tokio::test]
async fn client_does_not_recover_on_restored_node() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let file = dir.path().join("backup");
    let mut node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    let mut client = node.connect_client(&alice).await;
    client
        .emit_and_await_reply("subscribe:trades", Value::Null)
        .await;
    let trade =
        |number: u32| json!({"room": "trades:alice", "event": "trade:executed", "data": number});
    node.emit(trade(1)).await;
    client.expect_event("trade:executed").await;
    let recovery = client.drop_connection();
    run_json_command_on_started_node(&node, &["backup", path_as_str(&file)]);
    // This event is not in the backup. Recovering from the restored history would silently skip it.
    node.emit(trade(2)).await;
    assert!(node.terminate_and_wait().await.success());

    std::fs::remove_dir_all(node.data_dir()).expect("remove data dir");
    let out = node.run_cli_expecting_success(&["restore", path_as_str(&file)], "");
    assert!(out.contains("recovered: false"), "{out}");
    node.start_again().await;
    node.emit(trade(3)).await;
    let reconnected = node.reconnect_client(&alice, &recovery).await;
    assert!(
        !reconnected.is_recovered(),
        "must not recover, since trade 2 is lost"
    );
}

#[tokio::test]
async fn backup_and_restore_never_overwrite_other_data() {
    tidings_harness::reserve_nodes(2);
    let dir = tempfile::tempdir().expect("create temp dir");
    let (file, note) = (dir.path().join("backup"), dir.path().join("note"));
    let mut node = NodeBuilder::new().start().await;
    let alice = node.create_session("alice").await;
    assert!(node.terminate_and_wait().await.success());
    std::fs::write(&note, "mine").expect("write file");
    let (status, _, errors) = node.run_cli(&["backup", path_as_str(&note)], "");
    assert_eq!(status.code(), Some(1));
    assert!(errors.contains("is not a backup"), "{errors}");
    assert_eq!(std::fs::read_to_string(&note).expect("file exists"), "mine");

    // Back up the stopped node twice: an existing backup may be overwritten.
    for _ in 0..2 {
        let output = run_json_command_on_started_node(&node, &["backup", path_as_str(&file)]);
        assert_eq!(output["running"], false);
    }
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(&file).expect("file exists").permissions(),
    );
    assert_eq!(mode & 0o777, 0o600);
    let (status, _, errors) = node.run_cli(&["restore", path_as_str(&file)], "");
    assert_eq!(status.code(), Some(1));
    assert!(errors.contains("is not empty"), "{errors}");

    let backup_bytes = std::fs::read(&file).expect("file exists");
    std::fs::write(&note, &backup_bytes[..backup_bytes.len() / 2]).expect("write file");
    let fresh = NodeBuilder::new();
    let output = run_command_expecting_failure(&fresh, &["restore", path_as_str(&note)]);
    assert!(output.contains("copied only in part"), "{output}");
    run_json_command(
        &fresh,
        &["restore", path_as_str(&file), "--sessions", "drop"],
    );
    let fresh = fresh.start().await;
    let path = format!("/api/v1/sessions/{}", alice.session_id);
    assert_eq!(fresh.api_request("GET", &path, Value::Null).await.0, 404);
    node.start_again().await;
    eventually("the original node still has the session", async || {
        node.api_request("GET", &path, Value::Null).await.0 == 200
    })
    .await;
}
