//! Tests that sessions are cluster-wide: creating or revoking one on any node takes effect on all.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::node::SessionCreds;
use tidings_tests::sio::{ConnectFailure, SocketEnd};
use tidings_tests::{Cluster, RawHttp, RunningCluster, RunningNode, SioClient, eventually};

const PASSWORD: &str = "correct horse battery";

/// Guaranteed maximum time from a revocation until its sockets are closed.
const REVOCATION_LIMIT: Duration = Duration::from_secs(2);

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes that require sessions.
async fn cluster() -> RunningCluster {
    let cluster = Cluster::of(NAMES).config("auth.mode", "session");
    cluster.start().await
}

/// Starts two nodes that require sessions; see `start_third_node`.
async fn two_nodes() -> RunningCluster {
    let cluster = Cluster::of(["a", "b"]).config("auth.mode", "session");
    cluster.start().await
}

/// Adds node `c` and waits until the cluster is in sync.
async fn start_third_node(cluster: &mut RunningCluster) {
    let third = cluster.new_member("c").config("auth.mode", "session");
    cluster.add("c", third.start().await);
    cluster.wait_for_sync().await;
}

/// Connects one client with `session` to each node.
async fn connect_to_each_node(cluster: &RunningCluster, session: &SessionCreds) -> Vec<SioClient> {
    let clients = NAMES.map(|name| cluster[name].connect(session));
    join_all(clients).await
}

/// Asserts that all clients get a DISCONNECT within `REVOCATION_LIMIT` of `started_at`.
async fn assert_all_disconnected(clients: Vec<SioClient>, started_at: Instant) {
    for mut client in clients {
        assert_eq!(client.wait_for_end().await, SocketEnd::Disconnected);
    }
    let elapsed = started_at.elapsed();
    assert!(
        elapsed < REVOCATION_LIMIT,
        "the last socket ended after {elapsed:?}"
    );
}

/// Asserts that every node rejects the session.
async fn assert_rejected_on_all_nodes(cluster: &RunningCluster, session: &SessionCreds) {
    for node in NAMES.map(|name| &cluster[name]) {
        assert_eq!(connect_error_code(node, session).await, "invalid_session");
    }
}

async fn connect_error_code(node: &RunningNode, session: &SessionCreds) -> String {
    let error = node.client().auth(session.auth()).connect_error().await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

async fn session_status(node: &RunningNode, session: &SessionCreds) -> u16 {
    let path = format!("/api/v1/sessions/{}", session.session_id);
    node.api("GET", &path, Value::Null).await.0
}

async fn post(node: &RunningNode, path: &str, body: Value) -> Value {
    let headers = [("Content-Type", "application/json")];
    let body = body.to_string();
    let response = RawHttp::once(node.public(), "POST", path, &headers, body.as_bytes()).await;
    assert!(
        response.status < 300,
        "{} {}",
        response.status,
        response.text()
    );
    response.json()
}

/// Creates a user on `node` and logs in there.
async fn log_in(node: &RunningNode, user: &str) -> SessionCreds {
    node.run_ok(&["user", "add", user, "--password-stdin"], PASSWORD);
    let created = node.log_in(user, PASSWORD).await.json();
    SessionCreds {
        session_id: created["sessionID"].as_str().expect("an id").to_owned(),
        user_id: user.to_owned(),
    }
}

/// Creates a session with `tidings session create`.
fn create_session_via_cli(node: &RunningNode, user: &str) -> SessionCreds {
    let out = node.run_ok(&["session", "create", user, "--json"], "");
    let created: Value = serde_json::from_str(&out).expect("invalid JSON");
    SessionCreds {
        session_id: created["sessionID"].as_str().expect("an id").to_owned(),
        user_id: user.to_owned(),
    }
}

#[tokio::test]
async fn session_created_on_any_node_is_valid_on_all() {
    let mut cluster = cluster().await;
    let alice = cluster["b"].session("alice").await;
    let bob = log_in(&cluster["a"], "bob").await;
    for session in [&alice, &bob] {
        connect_to_each_node(&cluster, session).await;
        for node in NAMES.map(|name| &cluster[name]) {
            assert_eq!(session_status(node, session).await, 200);
        }
    }
    let auth = json!({"sessionID": alice.session_id, "userId": "mallory"});
    let error = cluster["c"].client().auth(auth).connect_error().await;
    assert_eq!(error["data"]["code"], "user_mismatch");
    // Sessions are replicated eagerly, so they survive the node that created them.
    let carol = cluster["b"].session("carol").await;
    let dave = create_session_via_cli(&cluster["b"], "dave");
    cluster["b"].kill9();
    for session in [&carol, &dave] {
        cluster["a"].connect(session).await;
        cluster["c"].connect(session).await;
    }
    cluster["b"].start_again().await;
}

#[tokio::test]
async fn late_joining_node_persists_existing_sessions() {
    let mut cluster = two_nodes().await;
    let alice = cluster["a"].session("alice").await;
    start_third_node(&mut cluster).await;
    cluster["c"].connect(&alice).await;
    // The new node has persisted the session.
    cluster["a"].kill9();
    cluster["b"].kill9();
    cluster["c"].connect(&alice).await;
    cluster["c"].restart().await;
    cluster["c"].connect(&alice).await;
    cluster["a"].start_again().await;
    cluster["b"].start_again().await;
}

#[tokio::test]
async fn concurrent_lookups_of_unknown_session_are_coalesced() {
    let debug = Cluster::of(NAMES).config("log.level", "info,tidings=debug");
    let cluster = debug.config("auth.mode", "session").start().await;
    let unknown = SessionCreds {
        session_id: "nobodys".to_owned(),
        user_id: "alice".to_owned(),
    };
    let node = &cluster["a"];
    let attempts = (0..100).map(|_| connect_error_code(node, &unknown));
    for code in join_all(attempts).await {
        assert_eq!(code, "invalid_session");
    }
    let lookups = node.log().matches("looking up a session on peers").count();
    // More than one if the attempts outlast the negative cache.
    assert!((1..=5).contains(&lookups), "{lookups} peer lookups");
    // A session created meanwhile is valid immediately.
    let body = json!({"userId": "alice", "sessionID": "nobodys"});
    cluster["b"].session_with(body).await;
    node.connect(&unknown).await;
}

#[tokio::test]
async fn unknown_session_is_retryable_while_peer_is_unresponsive() {
    let cluster = cluster().await;
    let unknown = SessionCreds {
        session_id: "nobodys".to_owned(),
        user_id: "alice".to_owned(),
    };
    let known = cluster["a"].session("alice").await;
    let node = &cluster["a"];
    cluster["c"].freeze();
    let started_at = Instant::now();
    assert_eq!(session_status(node, &unknown).await, 503);
    assert!(started_at.elapsed() < Duration::from_millis(1_900));
    // The transport closes. Clients would treat a CONNECT_ERROR as final.
    match node.client().auth(unknown.auth()).connect().await {
        Err(ConnectFailure::Closed(_)) => {}
        Err(other) => panic!("expected the transport to close, got {other:?}"),
        Ok(_) => panic!("expected the transport to close, but the client connected"),
    }
    let started_at = Instant::now();
    assert_eq!(session_status(node, &known).await, 200);
    assert!(started_at.elapsed() < Duration::from_millis(500));
    node.connect(&known).await;
    // Once the peer is considered dead, it is no longer waited for.
    eventually("the frozen node is considered dead", async || {
        session_status(node, &unknown).await == 404
    })
    .await;
    cluster["c"].thaw();
}

mod revocation {
    use super::*;

    #[tokio::test]
    async fn api_revocation_reaches_all_nodes() {
        let cluster = cluster().await;
        let alice = cluster["a"].session("alice").await;
        let clients = connect_to_each_node(&cluster, &alice).await;
        let started_at = Instant::now();
        cluster["c"].end_session(&alice).await;
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        for node in NAMES.map(|name| &cluster[name]) {
            assert_eq!(session_status(node, &alice).await, 404);
        }
    }

    #[tokio::test]
    async fn revoking_user_sessions_covers_all_nodes() {
        let mut cluster = two_nodes().await;
        let one = cluster["a"].session("alice").await;
        let two = cluster["b"].session("alice").await;
        let bob = cluster["b"].session("bob").await;
        // Revoke on a node that created none of the sessions.
        start_third_node(&mut cluster).await;
        let mut bob_client = cluster["b"].connect(&bob).await;
        let clients = vec![
            cluster["a"].connect(&one).await,
            cluster["b"].connect(&two).await,
        ];
        let started_at = Instant::now();
        let path = "/api/v1/users/alice/sessions";
        let (status, response) = cluster["c"].api("DELETE", path, Value::Null).await;
        assert_eq!(status, 204, "{response}");
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &one).await;
        assert_rejected_on_all_nodes(&cluster, &two).await;
        bob_client
            .assert_silent_for(Duration::from_millis(100))
            .await;
        // A session created afterwards is valid on all nodes.
        let new = cluster["b"].session("alice").await;
        connect_to_each_node(&cluster, &new).await;
    }

    #[tokio::test]
    async fn logout_password_change_and_user_removal_reach_all_nodes() {
        let cluster = cluster().await;
        for method in ["logout", "password", "revoke", "removal"] {
            let session = log_in(&cluster["a"], method).await;
            let clients = connect_to_each_node(&cluster, &session).await;
            let started_at = Instant::now();
            let (first, second) = (&cluster["a"], &cluster["b"]);
            match method {
                "logout" => {
                    let body = json!({"sessionID": session.session_id, "userId": method});
                    post(second, "/auth/logout", body).await;
                }
                "password" => {
                    drop(first.run_ok(&["user", "passwd", method, "--password-stdin"], "other"))
                }
                "revoke" => drop(second.run_ok(&["session", "revoke", &session.session_id], "")),
                _ => drop(first.run_ok(&["user", "remove", method], "")),
            }
            assert_all_disconnected(clients, started_at).await;
            assert_rejected_on_all_nodes(&cluster, &session).await;
        }
    }

    #[tokio::test]
    async fn shortened_expiry_applies_on_all_nodes() {
        let cluster = cluster().await;
        let alice = cluster["a"].session("alice").await;
        let clients = connect_to_each_node(&cluster, &alice).await;
        let soon = json!({"userId": "alice", "sessionID": alice.session_id, "ttl": 2});
        cluster["b"].session_with(soon).await;
        for mut client in clients {
            assert_eq!(client.wait_for_end().await, SocketEnd::Disconnected);
        }
        assert_eq!(
            connect_error_code(&cluster["c"], &alice).await,
            "expired_session"
        );
        // A session id created on another node cannot be given to a different user.
        let bob = cluster["a"].session("bob").await;
        let body = json!({"userId": "mallory", "sessionID": bob.session_id});
        let (status, _) = cluster["c"].api("POST", "/api/v1/sessions", body).await;
        assert_eq!(status, 409);
    }

    /// The node resumes with sockets and copies of sessions that were revoked meanwhile.
    #[tokio::test]
    async fn revocation_reaches_node_that_was_unreachable() {
        let cluster = cluster().await;
        let alice = cluster["a"].session("alice").await;
        let bob = cluster["a"].session("bob").await;
        let shorter = cluster["a"].session("carol").await;
        let mut sockets = Vec::new();
        for session in [&alice, &bob, &shorter] {
            sockets.push(cluster["c"].connect(session).await);
        }
        cluster["c"].freeze();
        cluster.wait_for_peer_liveness("a", "c", false).await;
        cluster.wait_for_peer_liveness("b", "c", false).await;
        cluster["a"].end_session(&alice).await;
        let path = "/api/v1/users/bob/sessions";
        cluster["b"].api("DELETE", path, Value::Null).await;
        let body = json!({"userId": "carol", "sessionID": shorter.session_id, "ttl": 60});
        cluster["a"].session_with(body).await;
        cluster["c"].thaw();
        cluster.wait_for_peer_liveness("a", "c", true).await;
        let linked = Instant::now();
        assert_all_disconnected(sockets, linked).await;
        cluster.wait_for_sync().await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        assert_rejected_on_all_nodes(&cluster, &bob).await;
        connect_to_each_node(&cluster, &shorter).await;
    }

    /// The revocation must be persisted: every node restarts before it reaches the one that was
    /// down.
    #[tokio::test]
    async fn revocation_reaches_offline_node_after_peers_restart() {
        let mut cluster = cluster().await;
        let alice = cluster["a"].session("alice").await;
        let bob = cluster["a"].session("bob").await;
        cluster["c"].connect(&alice).await;
        // Give the node time to persist its copy.
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster["c"].kill9();
        cluster.wait_for_peer_liveness("a", "c", false).await;
        cluster["a"].end_session(&alice).await;
        cluster["b"].restart().await;
        cluster["a"].restart().await;
        cluster["c"].start_again().await;
        cluster.wait_for_sync().await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        connect_to_each_node(&cluster, &bob).await;
    }

    /// The command writes directly to the stopped node's store; the peers learn of it when the node
    /// starts.
    #[tokio::test]
    async fn offline_cli_revocation_propagates_on_start() {
        let mut cluster = cluster().await;
        let alice = cluster["a"].session("alice").await;
        let clients = vec![
            cluster["b"].connect(&alice).await,
            cluster["c"].connect(&alice).await,
        ];
        assert!(cluster["a"].term().await.success());
        let args = ["session", "revoke", &alice.session_id];
        cluster["a"].run_ok(&args, "");
        cluster["a"].start_again().await;
        let started_at = Instant::now();
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
    }
}
