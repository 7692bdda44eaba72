//! Tests of the replication of sessions, users, admins, API keys and cookie secrets: they outlive
//! any node, changes apply on all nodes, and deleted rows stay deleted.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tidings_storage::{ReplicatedRecord, SYNCHRONIZED_KEY, Session, Store, StoreConfig};
use tidings_tests::raw_http::Response;
use tidings_tests::sio::{ConnectFailure, SocketEnd};
use tidings_tests::{
    Cluster, DEFAULT_TIMEOUT, Network, RawHttp, RunningCluster, RunningNode, eventually,
};

const PASSWORD: &str = "correct horse battery";
const OTHER_PASSWORD: &str = "another long password";

/// Guaranteed maximum time until a change applies on all nodes.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(2);

async fn start<const N: usize>(names: [&'static str; N]) -> RunningCluster {
    let cluster = Cluster::of(names).config("auth.mode", "session");
    cluster.start().await
}

/// Runs `tidings user|admin add|passwd NAME`.
fn set_password(node: &RunningNode, [list, verb, name]: [&str; 3], password: &str) {
    let out = node.run_ok(&[list, verb, name, "--password-stdin"], password);
    assert!(!out.contains("Not applied on all nodes"), "{out}");
}

/// Creates an API key, and returns its id and token.
fn create_key(node: &RunningNode) -> (String, String) {
    let out = node.run_ok(&["key", "create", "shop", "--scope", "read", "--json"], "");
    let created: Value = serde_json::from_str(&out).expect("invalid JSON");
    let field = |name: &str| created[name].as_str().expect("a string").to_owned();
    (field("id"), field("key"))
}

async fn key_status(node: &RunningNode, token: &str) -> u16 {
    let response = node
        .request_with_key(token, "GET", "/api/v1/cluster", "")
        .await;
    response.status
}

async fn session_status(node: &RunningNode, id: &str) -> u16 {
    let path = format!("/api/v1/sessions/{id}");
    node.api("GET", &path, Value::Null).await.0
}

async fn admin_login(node: &RunningNode, password: &str) -> Response {
    let origin = node.private_url();
    let headers = [("Content-Type", "application/json"), ("Origin", &origin)];
    let body = json!({"username": "root", "password": password}).to_string();
    let path = "/admin/login";
    RawHttp::once(node.private(), "POST", path, &headers, body.as_bytes()).await
}

async fn connects_with(node: &RunningNode, cookie: &str) -> bool {
    let client = node.client().header("Cookie", cookie);
    client.connect().await.is_ok()
}

/// Returns `field` of each row that `tidings user|admin|key|session list` prints from the node's
/// own store.
fn list_via_cli(node: &RunningNode, resource: &str, field: &str) -> Vec<String> {
    let out = node.run_ok(&[resource, "list", "--json"], "");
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
    let mut cluster = start(["a", "b"]).await;
    set_password(&cluster["a"], ["user", "add", "ann"], PASSWORD);
    set_password(&cluster["b"], ["admin", "add", "root"], PASSWORD);
    let (_, token) = create_key(&cluster["a"]);
    let cookie = cluster["b"].log_in("ann", PASSWORD).await.cookie();
    let bob = cluster["a"].session("bob").await;
    let secrets = async |node: &RunningNode| {
        let file = node.data_dir().with_extension("backup");
        let out = node.run_ok(&["backup", file.to_str().expect("UTF-8"), "--json"], "");
        let summary: Value = serde_json::from_str(&out).expect("invalid JSON");
        summary["rows"]["cookie_secrets"].as_u64().expect("a count")
    };
    let before = secrets(&cluster["a"]).await;

    let new = cluster.new_member("c").config("auth.mode", "session");
    cluster.add("c", new.start().await);
    // A ready node no longer depends on the others.
    cluster["a"].kill9();
    cluster["b"].kill9();
    let node = &cluster["c"];
    node.connect(&bob).await;
    assert!(connects_with(node, &cookie).await);
    assert_eq!(key_status(node, &token).await, 200);
    assert_eq!(node.log_in("ann", PASSWORD).await.status, 200);
    assert_eq!(admin_login(node, PASSWORD).await.status, 200);
    assert_eq!(secrets(node).await, before, "a new node adds no secret");
    let metrics = node.metrics().await;
    assert!(metrics.contains("tidings_cluster_state_synchronized 1\n"));
    assert!(!metrics.contains("tidings_cluster_state_pulled_rows_total 0\n"));
    cluster["c"].kill9();
}

#[tokio::test]
async fn a_change_clears_the_caches_and_logins_of_other_nodes() {
    let cluster = start(["a", "b"]).await;
    let (here, there) = (&cluster["a"], &cluster["b"]);
    let (id, token) = create_key(here);
    assert_eq!(key_status(there, &token).await, 200);
    here.run_ok(&["key", "revoke", &id], "");
    assert_eq!(key_status(there, &token).await, 401);

    set_password(here, ["admin", "add", "root"], PASSWORD);
    let cookie = admin_login(there, PASSWORD).await.cookie();
    let login_status = async || {
        let headers = [("Cookie", cookie.as_str())];
        let request = RawHttp::once(there.private(), "GET", "/admin/session", &headers, b"");
        request.await.status
    };
    assert_eq!(login_status().await, 200);
    set_password(here, ["admin", "passwd", "root"], OTHER_PASSWORD);
    assert_eq!(login_status().await, 204);
    assert_eq!(admin_login(there, OTHER_PASSWORD).await.status, 200);

    set_password(here, ["user", "add", "ann"], PASSWORD);
    there.run_ok(&["user", "remove", "ann"], "");
    assert_eq!(here.log_in("ann", PASSWORD).await.status, 401);
    set_password(here, ["user", "add", "ann"], OTHER_PASSWORD);
    assert_eq!(there.log_in("ann", OTHER_PASSWORD).await.status, 200);
}

#[tokio::test]
async fn deleted_rows_do_not_return_with_an_old_disk_or_a_backup() {
    let mut cluster = start(["a", "b"]).await;
    set_password(&cluster["a"], ["user", "add", "gone"], PASSWORD);
    set_password(&cluster["a"], ["admin", "add", "root"], PASSWORD);
    let (id, token) = create_key(&cluster["a"]);
    let ended = cluster["a"].session("bob").await;
    let backup = cluster["b"].data_dir().with_extension("backup");
    let backup = backup.to_str().expect("UTF-8");
    cluster["b"].run_ok(&["backup", backup], "");
    assert!(cluster["b"].term().await.success());
    cluster["a"].run_ok(&["user", "remove", "gone"], "");
    cluster["a"].run_ok(&["admin", "remove", "root"], "");
    cluster["a"].run_ok(&["key", "revoke", &id], "");
    cluster["a"].end_session(&ended).await;
    // Written directly to the stopped node's store.
    set_password(&cluster["b"], ["user", "add", "offline"], PASSWORD);

    for is_restored in [false, true] {
        if is_restored {
            cluster["b"].kill9();
            std::fs::remove_dir_all(cluster["b"].data_dir())
                .expect("failed to remove the data directory");
            cluster["b"].run_ok(&["restore", backup, "--sessions", "keep"], "");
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
            assert_eq!(key_status(node, &token).await, 401);
        }
    }
}

#[tokio::test]
async fn lone_survivor_serves_known_sessions_and_defers_unknown_ones() {
    let mut cluster = start(["a", "b"]).await;
    let known = cluster["a"].session("ann").await;
    let ended = cluster["a"].session("bob").await;
    cluster["a"].end_session(&ended).await;
    assert_eq!(session_status(&cluster["a"], "unknown").await, 404);
    cluster["b"].kill9();
    cluster["a"].kill9();
    cluster["a"].start_again().await;
    let node = &cluster["a"];
    node.connect(&known).await;
    assert_eq!(session_status(node, &ended.session_id).await, 404);
    assert_eq!(session_status(node, "unknown").await, 503);
    let auth = json!({"sessionID": "unknown", "userId": "ann"});
    let foreign_cookie = node.client().header("Cookie", "connect.sid=s%3Aid.other");
    for client in [node.client().auth(auth), foreign_cookie] {
        // A CONNECT_ERROR would be final.
        assert!(matches!(
            client.connect().await,
            Err(ConnectFailure::Closed(_))
        ));
    }
    cluster["b"].start_again().await;
    eventually("unknown sessions are rejected again", async || {
        session_status(&cluster["a"], "unknown").await == 404
    })
    .await;
}

#[tokio::test]
async fn a_node_that_ran_alone_is_merged() {
    let mut cluster = start(["a"]).await;
    let mut alone = cluster.new_member("b").config("auth.mode", "session");
    alone = alone.config("cluster.seeds", json!([]));
    cluster.add("b", alone.start().await);
    let mut cookies = Vec::new();
    for (name, password) in [("a", PASSWORD), ("b", OTHER_PASSWORD)] {
        for user in ["both", name] {
            set_password(&cluster[name], ["user", "add", user], password);
        }
        cookies.push(cluster[name].log_in(name, password).await.cookie());
    }
    let seed = cluster["a"].cluster_address().to_owned();
    cluster["b"].reconfigure("cluster.seeds", json!([seed]));
    cluster["b"].restart().await;
    for node in [&cluster["a"], &cluster["b"]] {
        eventually("the stores are merged", async || {
            list_via_cli(node, "session", "userId").len() == 2
        })
        .await;
        assert_eq!(list_via_cli(node, "user", "name"), ["a", "b", "both"]);
        assert_eq!(node.log_in("both", PASSWORD).await.status, 401);
        for cookie in &cookies {
            assert!(connects_with(node, cookie).await);
        }
    }
    assert_eq!(
        cluster["a"].log_in("both", OTHER_PASSWORD).await.status,
        200
    );
    let log = cluster["a"].log();
    let conflicts: Vec<_> = log.lines().filter(|it| it.contains("conflict:")).collect();
    assert!(!conflicts.is_empty(), "{log}");
    assert!(conflicts.iter().all(|it| it.contains("\"both\"")), "{log}");
}

#[tokio::test]
async fn login_with_stale_password_is_revoked_after_sync() {
    let mut cluster = start(["a", "b"]).await;
    set_password(&cluster["a"], ["user", "add", "ann"], PASSWORD);
    assert!(cluster["a"].term().await.success());
    set_password(&cluster["a"], ["user", "passwd", "ann"], OTHER_PASSWORD);
    let cookie = cluster["b"].log_in("ann", PASSWORD).await.cookie();
    let connecting = cluster["b"].client().header("Cookie", &cookie);
    let mut client = connecting
        .connect()
        .await
        .expect("the old password must still work on this node");
    cluster["a"].start_again().await;
    assert_eq!(client.wait_for_end().await, SocketEnd::Disconnected);
    for node in [&cluster["a"], &cluster["b"]] {
        eventually("the session is gone", async || {
            list_via_cli(node, "session", "userId").is_empty()
        })
        .await;
    }
}

#[tokio::test]
async fn a_draining_node_waits_until_a_peer_has_its_rows() {
    let mut cluster = start(["a", "b"]).await;
    cluster["b"].freeze();
    cluster.wait_for_peer_liveness("a", "b", false).await;
    let session = cluster["a"].session("ann").await;
    cluster["a"].signal_term();
    eventually("the node waits for a peer", async || {
        cluster["a"].log().contains("waiting for a peer to take")
    })
    .await;
    cluster["b"].thaw();
    cluster["a"].wait_for_exit(3 * DEFAULT_TIMEOUT).await;
    let stored = list_via_cli(&cluster["b"], "session", "sessionID");
    assert_eq!(stored, [session.session_id]);
}

/// Uses more sessions than are pulled one window at a time, with expiries spread over many window
/// groups.
#[tokio::test]
async fn new_node_is_ready_only_after_full_session_sync() {
    const COUNT: u64 = 21_000;
    let mut cluster = start(["a"]).await;
    assert!(cluster["a"].term().await.success());
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("clock is before 1970").as_millis() as u64;
    let session = |number: u64| Session {
        id: format!("session-{number}"),
        user: "ann".to_owned(),
        created_ms: now_ms,
        expires_ms: now_ms + 3_600_000 + number * 100_000,
    };
    let config = |node: &RunningNode| StoreConfig::new(node.data_dir().join("store"));
    let (store, _) = Store::open(config(&cluster["a"])).expect("failed to open the store");
    let records = (0..COUNT)
        .map(session)
        .map(ReplicatedRecord::Session)
        .collect();
    let merged = store.merge(records, now_ms, false).await;
    assert_eq!(merged.expect("failed to merge sessions").changed, COUNT);
    let expected = store.table_digests().await.expect("failed to read digests");
    store.close().await.expect("failed to close the store");
    cluster["a"].start_again().await;

    let mut new = cluster.new_member("b").start().await;
    new.kill9();
    let (store, _) = Store::open(config(&new)).expect("failed to open the store");
    assert_eq!(store.table_digests().await, Ok(expected));
    store.close().await.expect("failed to close the store");
}

#[tokio::test]
async fn interrupted_initial_sync_waits_for_synced_peer() {
    let mut cluster = start(["a", "b", "c"]).await;
    set_password(&cluster["c"], ["user", "add", "ann"], PASSWORD);
    for name in ["a", "b", "c"] {
        cluster[name].kill9();
    }
    for name in ["a", "b"] {
        let config = StoreConfig::new(cluster[name].data_dir().join("store"));
        let (store, _) = Store::open(config).expect("failed to open the store");
        let marked = store.put_meta(SYNCHRONIZED_KEY, b"copying".to_vec()).await;
        marked.expect("failed to write the sync marker");
        store.close().await.expect("failed to close the store");
        cluster[name].launch_again();
    }
    eventually("node a accepts commands", async || {
        cluster["a"].command(&["cluster", "status"], "").0.success()
    })
    .await;
    let add = ["user", "add", "bob", "--password-stdin"];
    let (status, _, error) = cluster["a"].command(&add, PASSWORD);
    assert!(
        !status.success() && error.contains("still copying"),
        "{error}"
    );
    let health = RawHttp::get(cluster["a"].private(), "/health").await;
    assert_eq!(health.json()["status"], "starting");

    cluster["c"].start_again().await;
    cluster["a"].wait_until_listening().await;
    cluster["a"].run_ok(&add, PASSWORD);
}

/// Needs root.
#[tokio::test]
async fn change_is_forwarded_around_broken_link() {
    let network = Network::of(3);
    let cluster = Cluster::of(["a", "b", "c"]).config("auth.mode", "session");
    let cluster = cluster.in_network(&network).start().await;
    let session = cluster["a"].session("ann").await;
    let mut client = cluster["c"].connect(&session).await;
    network.cut(0, 2);
    let path = format!("/api/v1/sessions/{}", session.session_id);
    let started_at = Instant::now();
    let closed = async {
        assert_eq!(client.wait_for_end().await, SocketEnd::Disconnected);
        let elapsed = started_at.elapsed();
        network.heal();
        elapsed
    };
    let (_, elapsed) = tokio::join!(cluster["a"].api("DELETE", &path, Value::Null), closed);
    assert!(
        elapsed < PROPAGATION_LIMIT,
        "the socket was closed after {elapsed:?}"
    );
}
