//! Tests of the replication of sessions, users, admins, API keys and cookie secrets: they outlive
//! any node, changes apply on all nodes, and deleted rows stay deleted.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tidings_storage::{
    ReplicatedRecord, Revocation, SYNC_STATE_METADATA_KEY, Session, Store, StoreConfig,
};
use tidings_tests::raw_http::Response;
use tidings_tests::sio::{ConnectFailure, DisconnectKind};
use tidings_tests::{
    ClusterBuilder, DEFAULT_TIMEOUT, LinkProfile, RawHttpClient, RunningCluster, RunningNode,
    VirtualNetwork, check_latency, eventually,
};

const PASSWORD: &str = "correct horse battery";
const OTHER_PASSWORD: &str = "another long password";

/// Guaranteed maximum time until a change applies on all nodes.
const MAX_PROPAGATION_TIME: Duration = Duration::from_secs(2);

async fn start_cluster_with_session_auth<const N: usize>(
    names: [&'static str; N],
) -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(names).with_config_value("auth.mode", "session");
    cluster.start().await
}

/// Runs `tidings user|admin add|passwd NAME`.
fn set_password_via_cli(node: &RunningNode, [list, verb, name]: [&str; 3], password: &str) {
    node.run_cli_expecting_success(&[list, verb, name, "--password-stdin"], password);
}

/// Runs `tidings user add|passwd NAME` in the store of a stopped node, which cannot confirm it.
fn set_password_while_stopped(node: &RunningNode, [verb, name]: [&str; 2], password: &str) {
    let (status, _, error) = node.run_cli(&["user", verb, name, "--password-stdin"], password);
    assert_eq!(status.code(), Some(69), "{error}");
    assert!(error.contains("not confirmed"), "{error}");
}

/// Creates an API key, and returns its id and token.
fn create_api_key(node: &RunningNode) -> (String, String) {
    let out =
        node.run_cli_expecting_success(&["key", "create", "shop", "--scope", "read", "--json"], "");
    let created: Value = serde_json::from_str(&out).expect("invalid JSON");
    let field = |name: &str| created[name].as_str().expect("a string").to_owned();
    (field("id"), field("key"))
}

async fn http_status_with_api_key(node: &RunningNode, token: &str) -> u16 {
    let response = node
        .request_with_api_key(token, "GET", "/api/v1/cluster", "")
        .await;
    response.status
}

async fn session_lookup_status(node: &RunningNode, id: &str) -> u16 {
    let path = format!("/api/v1/sessions/{id}");
    node.api_request("GET", &path, Value::Null).await.0
}

async fn log_in_as_admin(node: &RunningNode, password: &str) -> Response {
    let origin = node.private_url();
    let headers = [("Content-Type", "application/json"), ("Origin", &origin)];
    let body = json!({"username": "root", "password": password}).to_string();
    let path = "/admin/login";
    RawHttpClient::request_on_new_connection(
        node.private_address(),
        "POST",
        path,
        &headers,
        body.as_bytes(),
    )
    .await
}

async fn can_connect_with_cookie(node: &RunningNode, cookie: &str) -> bool {
    let client = node.client_builder().header("Cookie", cookie);
    client.connect().await.is_ok()
}

/// Returns `field` of each row that `tidings user|admin|key|session list` prints from the node's
/// own store.
fn list_via_cli(node: &RunningNode, resource: &str, field: &str) -> Vec<String> {
    let out = node.run_cli_expecting_success(&[resource, "list", "--json"], "");
    let all: Value = serde_json::from_str(&out).expect("invalid JSON");
    let rows = all[format!("{resource}s")]
        .as_array()
        .expect("a list")
        .iter();
    rows.map(|row| row[field].as_str().expect("a string").to_owned())
        .collect()
}

#[tokio::test]
async fn shared_state_outlives_originating_nodes() {
    tidings_tests::reserve_nodes(3);
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    set_password_via_cli(&cluster["a"], ["user", "add", "ann"], PASSWORD);
    set_password_via_cli(&cluster["b"], ["admin", "add", "root"], PASSWORD);
    let (_, token) = create_api_key(&cluster["a"]);
    let cookie = cluster["b"].log_in("ann", PASSWORD).await.cookie();
    let bob = cluster["a"].create_session("bob").await;
    let secrets = async |node: &RunningNode| {
        let file = node.data_dir().with_extension("backup");
        let out = node
            .run_cli_expecting_success(&["backup", file.to_str().expect("UTF-8"), "--json"], "");
        let summary: Value = serde_json::from_str(&out).expect("invalid JSON");
        summary["rows"]["cookie_secrets"].as_u64().expect("a count")
    };
    let before = secrets(&cluster["a"]).await;

    let new = cluster
        .new_member_builder("c")
        .with_setting("auth.mode", "session");
    cluster.add_node("c", new.start().await);
    // A ready node no longer depends on the others.
    cluster["a"].force_kill();
    cluster["b"].force_kill();
    let node = &cluster["c"];
    node.connect_client(&bob).await;
    assert!(can_connect_with_cookie(node, &cookie).await);
    assert_eq!(http_status_with_api_key(node, &token).await, 200);
    assert_eq!(node.log_in("ann", PASSWORD).await.status, 200);
    assert_eq!(log_in_as_admin(node, PASSWORD).await.status, 200);
    assert_eq!(secrets(node).await, before, "a new node adds no secret");
    let metrics = node.fetch_metrics_page().await;
    assert!(metrics.contains("tidings_cluster_state_synchronized 1\n"));
    assert!(!metrics.contains("tidings_cluster_state_pulled_rows_total 0\n"));
    cluster["c"].force_kill();
}

#[tokio::test]
async fn a_change_clears_the_caches_and_logins_of_other_nodes() {
    let cluster = start_cluster_with_session_auth(["a", "b"]).await;
    let (here, there) = (&cluster["a"], &cluster["b"]);
    let (id, token) = create_api_key(here);
    assert_eq!(http_status_with_api_key(there, &token).await, 200);
    here.run_cli_expecting_success(&["key", "revoke", &id], "");
    assert_eq!(http_status_with_api_key(there, &token).await, 401);

    set_password_via_cli(here, ["admin", "add", "root"], PASSWORD);
    let cookie = log_in_as_admin(there, PASSWORD).await.cookie();
    let login_status = async || {
        let headers = [("Cookie", cookie.as_str())];
        let request = RawHttpClient::request_on_new_connection(
            there.private_address(),
            "GET",
            "/admin/session",
            &headers,
            b"",
        );
        request.await.status
    };
    assert_eq!(login_status().await, 200);
    set_password_via_cli(here, ["admin", "passwd", "root"], OTHER_PASSWORD);
    assert_eq!(login_status().await, 204);
    assert_eq!(log_in_as_admin(there, OTHER_PASSWORD).await.status, 200);

    set_password_via_cli(here, ["user", "add", "ann"], PASSWORD);
    there.run_cli_expecting_success(&["user", "remove", "ann"], "");
    assert_eq!(here.log_in("ann", PASSWORD).await.status, 401);
    set_password_via_cli(here, ["user", "add", "ann"], OTHER_PASSWORD);
    assert_eq!(there.log_in("ann", OTHER_PASSWORD).await.status, 200);
}

#[tokio::test]
async fn deleted_rows_do_not_return_with_an_old_disk_or_a_backup() {
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    set_password_via_cli(&cluster["a"], ["user", "add", "gone"], PASSWORD);
    set_password_via_cli(&cluster["a"], ["admin", "add", "root"], PASSWORD);
    let (id, token) = create_api_key(&cluster["a"]);
    let ended = cluster["a"].create_session("bob").await;
    let backup = cluster["b"].data_dir().with_extension("backup");
    let backup = backup.to_str().expect("UTF-8");
    cluster["b"].run_cli_expecting_success(&["backup", backup], "");
    assert!(cluster["b"].terminate_and_wait().await.success());
    cluster["a"].run_cli_expecting_success(&["user", "remove", "gone"], "");
    cluster["a"].run_cli_expecting_success(&["admin", "remove", "root"], "");
    cluster["a"].run_cli_expecting_success(&["key", "revoke", &id], "");
    cluster["a"].delete_session(&ended).await;
    set_password_while_stopped(&cluster["b"], ["add", "offline"], PASSWORD);

    for is_restored in [false, true] {
        if is_restored {
            cluster["b"].force_kill();
            std::fs::remove_dir_all(cluster["b"].data_dir())
                .expect("failed to remove the data directory");
            cluster["b"].run_cli_expecting_success(&["restore", backup, "--sessions", "keep"], "");
        }
        cluster["b"].start_again().await;
        eventually("the change on the stopped node arrives", async || {
            list_via_cli(&cluster["a"], "user", "name") == ["offline"]
        })
        .await;
        for node in [&cluster["b"], &cluster["a"]] {
            assert_eq!(list_via_cli(node, "user", "name"), ["offline"]);
            assert_eq!(list_via_cli(node, "admin", "name"), [""; 0]);
            assert_eq!(list_via_cli(node, "session", "sessionID"), [""; 0]);
            assert_eq!(http_status_with_api_key(node, &token).await, 401);
        }
    }
}

#[tokio::test]
async fn last_node_serves_known_sessions_and_defers_unknown_ones() {
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    let known = cluster["a"].create_session("ann").await;
    let ended = cluster["a"].create_session("bob").await;
    cluster["a"].delete_session(&ended).await;
    assert_eq!(session_lookup_status(&cluster["a"], "unknown").await, 404);
    cluster["b"].force_kill();
    cluster["a"].force_kill();
    cluster["a"].start_again().await;
    let node = &cluster["a"];
    node.connect_client(&known).await;
    assert_eq!(session_lookup_status(node, &ended.session_id).await, 404);
    assert_eq!(session_lookup_status(node, "unknown").await, 503);
    let auth = json!({"sessionID": "unknown", "userId": "ann"});
    let foreign_cookie = node
        .client_builder()
        .header("Cookie", "connect.sid=s%3Aid.other");
    for client in [node.client_builder().auth(auth), foreign_cookie] {
        // A CONNECT_ERROR would be final.
        assert!(matches!(
            client.connect().await,
            Err(ConnectFailure::TransportClosed(_))
        ));
    }
    cluster["b"].start_again().await;
    eventually("unknown sessions are rejected again", async || {
        session_lookup_status(&cluster["a"], "unknown").await == 404
    })
    .await;
}

#[tokio::test]
async fn accounts_that_were_created_apart_are_merged() {
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    let mut cookies = Vec::new();
    cluster["a"].force_kill();
    cluster["b"].force_kill();
    for (name, password) in [("a", PASSWORD), ("b", OTHER_PASSWORD)] {
        for user in ["both", name] {
            set_password_while_stopped(&cluster[name], ["add", user], password);
        }
        cluster[name].start_again().await;
        cookies.push(cluster[name].log_in(name, password).await.cookie());
        cluster[name].force_kill();
    }
    cluster.start_again(&["a", "b"]).await;
    for node in [&cluster["a"], &cluster["b"]] {
        eventually("the stores are merged", async || {
            list_via_cli(node, "session", "userId").len() == 2
        })
        .await;
        assert_eq!(list_via_cli(node, "user", "name"), ["a", "b", "both"]);
        assert_eq!(node.log_in("both", PASSWORD).await.status, 401);
        for cookie in &cookies {
            assert!(can_connect_with_cookie(node, cookie).await);
        }
    }
    assert_eq!(
        cluster["a"].log_in("both", OTHER_PASSWORD).await.status,
        200
    );
    let log = cluster["a"].log_output();
    let conflicts: Vec<_> = log.lines().filter(|it| it.contains("conflict:")).collect();
    assert!(!conflicts.is_empty(), "{log}");
    assert!(conflicts.iter().all(|it| it.contains("\"both\"")), "{log}");
}

#[tokio::test]
async fn login_with_stale_password_is_revoked_after_sync() {
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    set_password_via_cli(&cluster["a"], ["user", "add", "ann"], PASSWORD);
    assert!(cluster["a"].terminate_and_wait().await.success());
    set_password_while_stopped(&cluster["a"], ["passwd", "ann"], OTHER_PASSWORD);
    let cookie = cluster["b"].log_in("ann", PASSWORD).await.cookie();
    let connecting = cluster["b"].client_builder().header("Cookie", &cookie);
    let mut client = connecting
        .connect()
        .await
        .expect("the old password must still work on this node");
    cluster["a"].start_again().await;
    assert_eq!(
        client.wait_for_disconnect().await,
        DisconnectKind::ServerDisconnect
    );
    for node in [&cluster["a"], &cluster["b"]] {
        eventually("the session is gone", async || {
            list_via_cli(node, "session", "userId").is_empty()
        })
        .await;
    }
}

#[tokio::test]
async fn a_draining_node_waits_until_a_peer_has_its_rows() {
    let mut cluster = start_cluster_with_session_auth(["a", "b"]).await;
    cluster["b"].suspend();
    cluster.wait_for_peer_liveness("a", "b", false).await;
    let session = cluster["a"].create_session("ann").await;
    cluster["a"].send_sigterm();
    eventually("the node waits for a peer", async || {
        cluster["a"]
            .log_output()
            .contains("waiting for a peer to take")
    })
    .await;
    cluster["b"].resume();
    cluster["a"].wait_for_exit(3 * DEFAULT_TIMEOUT).await;
    let stored = list_via_cli(&cluster["b"], "session", "sessionID");
    assert_eq!(stored, [session.session_id]);
}

/// Uses more sessions than a joining node pulls one expiry window at a time. Replication groups
/// rows into windows by expiry time; these sessions span many groups of windows.
#[tokio::test]
async fn new_node_is_ready_only_after_full_session_sync() {
    const SESSION_COUNT: u64 = 21_000;
    tidings_tests::reserve_nodes(2);
    let mut cluster = start_cluster_with_session_auth(["a"]).await;
    assert!(cluster["a"].terminate_and_wait().await.success());
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("clock is before 1970").as_millis() as u64;
    let session = |number: u64| Session {
        id: format!("session-{number}"),
        user: "ann".to_owned(),
        created_ms: now_ms,
        expires_ms: now_ms + 3_600_000 + number * 100_000,
        claims: None,
    };
    let config = |node: &RunningNode| StoreConfig::new(node.data_dir().join("store"));
    let (store, _) = Store::open(config(&cluster["a"])).expect("failed to open the store");
    let records = (0..SESSION_COUNT)
        .map(session)
        .map(ReplicatedRecord::Session)
        .collect();
    let merged = store.merge_peer_records(records, now_ms, false).await;
    assert_eq!(
        merged
            .expect("failed to merge sessions")
            .applied_record_count,
        SESSION_COUNT
    );
    let expected = store.table_digests().await.expect("failed to read digests");
    store.close().await.expect("failed to close the store");
    cluster["a"].start_again().await;

    let mut new = cluster.new_member_builder("b").start().await;
    new.force_kill();
    let (store, _) = Store::open(config(&new)).expect("failed to open the store");
    assert_eq!(store.table_digests().await, Ok(expected));
    store.close().await.expect("failed to close the store");
}

/// With a round trip for each day's rows, the node would not get ready for minutes.
#[tokio::test]
async fn rows_that_expire_over_years_are_copied_across_a_distant_link() {
    let cluster = ClusterBuilder::with_nodes(["a", "b"]);
    let (mut cluster, network) = cluster.start_on_emulated_network().await;
    cluster["a"].force_kill();
    cluster["b"].force_kill();
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("clock is before 1970").as_millis() as u64;
    // More groups of expiry windows than one response lists.
    let records = (1..=1100).flat_map(|day| {
        let expires_ms = now_ms + day * 86_400_000;
        [
            ReplicatedRecord::Revocation(Revocation {
                session_id: None,
                user: format!("user-{day}"),
                revoked_ms: now_ms,
                expires_ms,
            }),
            ReplicatedRecord::Session(Session {
                id: format!("session-{day}"),
                user: "ann".to_owned(),
                created_ms: now_ms,
                expires_ms,
                claims: None,
            }),
        ]
    });
    let config = |node: &RunningNode| StoreConfig::new(node.data_dir().join("store"));
    let (store, _) = Store::open(config(&cluster["a"])).expect("failed to open the store");
    let merged = store
        .merge_peer_records(records.collect(), now_ms, false)
        .await;
    assert_eq!(merged.expect("failed to merge").applied_record_count, 2200);
    let expected = store.table_digests().await.expect("failed to read digests");
    store.close().await.expect("failed to close the store");

    network.set_all_links(LinkProfile::default().with_rtt_ms(40));
    cluster.start_again(&["a", "b"]).await;
    cluster["b"].force_kill();
    let (store, _) = Store::open(config(&cluster["b"])).expect("failed to open the store");
    let copied = store.table_digests().await.expect("failed to read digests");
    assert_eq!(copied[1..], expected[1..]);
    store.close().await.expect("failed to close the store");
}

#[tokio::test]
async fn interrupted_initial_sync_waits_for_synced_peer() {
    let mut cluster = start_cluster_with_session_auth(["a", "b", "c"]).await;
    set_password_via_cli(&cluster["c"], ["user", "add", "ann"], PASSWORD);
    for name in ["a", "b", "c"] {
        cluster[name].force_kill();
    }
    for name in ["a", "b"] {
        let config = StoreConfig::new(cluster[name].data_dir().join("store"));
        let (store, _) = Store::open(config).expect("failed to open the store");
        let marked = store
            .put_metadata(SYNC_STATE_METADATA_KEY, b"copying".to_vec())
            .await;
        marked.expect("failed to write the sync marker");
        store.close().await.expect("failed to close the store");
        cluster[name].start_again_without_waiting();
    }
    eventually("node a accepts commands", async || {
        cluster["a"].run_cli(&["cluster", "status"], "").0.success()
    })
    .await;
    let add = ["user", "add", "bob", "--password-stdin"];
    let (status, _, error) = cluster["a"].run_cli(&add, PASSWORD);
    assert!(
        !status.success() && error.contains("still copying"),
        "{error}"
    );
    let health = RawHttpClient::get(cluster["a"].private_address(), "/health").await;
    assert_eq!(health.json()["status"], "starting");

    cluster["c"].start_again().await;
    cluster["a"].wait_until_listening().await;
    cluster["a"].run_cli_expecting_success(&add, PASSWORD);
}

/// Checks that a revocation reaches a node through a third one when their direct link is cut. Needs
/// root.
#[tokio::test]
async fn change_is_forwarded_around_broken_link() {
    let network = VirtualNetwork::with_namespaces(3);
    let cluster =
        ClusterBuilder::with_nodes(["a", "b", "c"]).with_config_value("auth.mode", "session");
    let cluster = cluster.in_network_namespaces(&network).start().await;
    let session = cluster["a"].create_session("ann").await;
    let mut client = cluster["c"].connect_client(&session).await;
    network.cut_link(0, 2);
    let path = format!("/api/v1/sessions/{}", session.session_id);
    let started_at = Instant::now();
    let closed = async {
        assert_eq!(
            client.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
        let elapsed = started_at.elapsed();
        network.clear_faults();
        elapsed
    };
    let (_, elapsed) = tokio::join!(
        cluster["a"].api_request("DELETE", &path, Value::Null),
        closed
    );
    check_latency(elapsed, MAX_PROPAGATION_TIME);
}
