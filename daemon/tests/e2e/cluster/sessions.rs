//! Tests that sessions are cluster-wide: creating or revoking one on any node takes effect on all.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_harness::node::SessionCreds;
use tidings_harness::sio::{ConnectFailure, DisconnectKind};
use tidings_harness::{
    ClusterBuilder, RawHttpClient, RunningCluster, RunningNode, SioClient, check_latency,
    eventually,
};

const PASSWORD: &str = "correct horse battery";

/// Guaranteed maximum time from a revocation until its sockets are closed.
const MAX_REVOCATION_TIME: Duration = Duration::from_secs(2);

const NODE_NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes that require sessions.
async fn start_three_nodes() -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(NODE_NAMES).with_config_value("auth.mode", "session");
    cluster.start_settled().await
}

/// Starts two nodes that require sessions; see `start_third_node`.
async fn start_two_nodes() -> RunningCluster {
    let cluster = ClusterBuilder::with_nodes(["a", "b"]).with_config_value("auth.mode", "session");
    cluster.start().await
}

/// Adds node `c` and waits until the cluster is in sync.
async fn start_third_node(cluster: &mut RunningCluster) {
    let third = cluster
        .new_member_builder("c")
        .with_setting("auth.mode", "session");
    cluster.add_node("c", third.start().await);
    cluster.wait_until_nodes_synced().await;
}

/// Connects one client with `session` to each node.
async fn connect_to_each_node(cluster: &RunningCluster, session: &SessionCreds) -> Vec<SioClient> {
    let clients = NODE_NAMES.map(|name| cluster[name].connect_client(session));
    join_all(clients).await
}

/// Asserts that all clients get a DISCONNECT within `MAX_REVOCATION_TIME` of `started_at`.
async fn assert_all_disconnected(clients: Vec<SioClient>, started_at: Instant) {
    for mut client in clients {
        assert_eq!(
            client.wait_for_disconnect().await,
            DisconnectKind::ServerDisconnect
        );
    }
    let elapsed = started_at.elapsed();
    check_latency(elapsed, MAX_REVOCATION_TIME);
}

/// Asserts that every node rejects the session.
async fn assert_rejected_on_all_nodes(cluster: &RunningCluster, session: &SessionCreds) {
    for node in NODE_NAMES.map(|name| &cluster[name]) {
        assert_eq!(connect_error_code(node, session).await, "invalid_session");
    }
}

async fn connect_error_code(node: &RunningNode, session: &SessionCreds) -> String {
    let error = node
        .client_builder()
        .auth(session.auth_payload())
        .expect_connect_error()
        .await;
    error["data"]["code"].as_str().expect("a code").to_owned()
}

async fn session_lookup_status(node: &RunningNode, session: &SessionCreds) -> u16 {
    let path = format!("/api/v1/sessions/{}", session.session_id);
    node.api_request("GET", &path, Value::Null).await.0
}

async fn post_to_public_listener(node: &RunningNode, path: &str, body: Value) -> Value {
    let headers = [("Content-Type", "application/json")];
    let body = body.to_string();
    let response = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "POST",
        path,
        &headers,
        body.as_bytes(),
    )
    .await;
    assert!(
        response.status < 300,
        "{} {}",
        response.status,
        response.text()
    );
    response.json()
}

/// Creates a user on `node` and logs in there.
async fn create_user_and_log_in(node: &RunningNode, user: &str) -> SessionCreds {
    node.run_cli_expecting_success(&["user", "add", user, "--password-stdin"], PASSWORD);
    let created = node.log_in(user, PASSWORD).await.json();
    SessionCreds {
        session_id: created["sessionID"].as_str().expect("an id").to_owned(),
        user_id: user.to_owned(),
    }
}

/// Creates a session with `tidings session create`.
fn create_session_via_cli(node: &RunningNode, user: &str) -> SessionCreds {
    let out = node.run_cli_expecting_success(&["session", "create", user, "--json"], "");
    let created: Value = serde_json::from_str(&out).expect("invalid JSON");
    SessionCreds {
        session_id: created["sessionID"].as_str().expect("an id").to_owned(),
        user_id: user.to_owned(),
    }
}

#[tokio::test]
async fn session_created_on_any_node_is_valid_on_all() {
    let mut cluster = start_three_nodes().await;
    let alice = cluster["b"].create_session("alice").await;
    let bob = create_user_and_log_in(&cluster["a"], "bob").await;
    for session in [&alice, &bob] {
        connect_to_each_node(&cluster, session).await;
        for node in NODE_NAMES.map(|name| &cluster[name]) {
            assert_eq!(session_lookup_status(node, session).await, 200);
        }
    }
    let auth = json!({"sessionID": alice.session_id, "userId": "mallory"});
    let error = cluster["c"]
        .client_builder()
        .auth(auth)
        .expect_connect_error()
        .await;
    assert_eq!(error["data"]["code"], "user_mismatch");
    // Sessions are replicated eagerly, so they survive the node that created them.
    let carol = cluster["b"].create_session("carol").await;
    let dave = create_session_via_cli(&cluster["b"], "dave");
    cluster["b"].force_kill();
    for session in [&carol, &dave] {
        cluster["a"].connect_client(session).await;
        cluster["c"].connect_client(session).await;
    }
    cluster["b"].start_again().await;
}

#[tokio::test]
async fn late_joining_node_persists_existing_sessions() {
    tidings_harness::reserve_nodes(3);
    let mut cluster = start_two_nodes().await;
    let alice = cluster["a"].create_session("alice").await;
    start_third_node(&mut cluster).await;
    cluster["c"].connect_client(&alice).await;
    // The new node has persisted the session.
    cluster["a"].force_kill();
    cluster["b"].force_kill();
    cluster["c"].connect_client(&alice).await;
    cluster["c"].restart().await;
    cluster["c"].connect_client(&alice).await;
    cluster["a"].start_again().await;
    cluster["b"].start_again().await;
}

#[tokio::test]
async fn concurrent_lookups_of_unknown_session_are_coalesced() {
    let debug =
        ClusterBuilder::with_nodes(NODE_NAMES).with_config_value("log.level", "info,tidings=debug");
    let cluster = debug
        .with_config_value("auth.mode", "session")
        .start_settled()
        .await;
    let unknown = SessionCreds {
        session_id: "nobodys".to_owned(),
        user_id: "alice".to_owned(),
    };
    let node = &cluster["a"];
    let attempts = (0..100).map(|_| connect_error_code(node, &unknown));
    for code in join_all(attempts).await {
        assert_eq!(code, "invalid_session");
    }
    let lookups = node
        .log_output()
        .matches("looking up a session on peers")
        .count();
    // More than one if the attempts outlast the negative cache.
    assert!((1..=5).contains(&lookups), "{lookups} peer lookups");
    // A session created meanwhile is valid immediately.
    let body = json!({"userId": "alice", "sessionID": "nobodys"});
    cluster["b"].create_session_from_body(body).await;
    node.connect_client(&unknown).await;
}

#[tokio::test]
async fn unknown_session_is_retryable_while_peer_is_unresponsive() {
    let cluster = start_three_nodes().await;
    let unknown = SessionCreds {
        session_id: "nobodys".to_owned(),
        user_id: "alice".to_owned(),
    };
    let known = cluster["a"].create_session("alice").await;
    let node = &cluster["a"];
    cluster["c"].suspend();
    let started_at = Instant::now();
    // Both at once: a lookup takes a second, and the peer is considered dead soon after that.
    let client = node.client_builder().auth(unknown.auth_payload());
    let (status, connected) = tokio::join!(session_lookup_status(node, &unknown), client.connect());
    assert_eq!(status, 503);
    check_latency(started_at.elapsed(), Duration::from_millis(1_900));
    // The transport closes. Clients would treat a CONNECT_ERROR as final.
    match connected {
        Err(ConnectFailure::TransportClosed(_)) => {}
        Err(other) => panic!("expected the transport to close, got {other:?}"),
        Ok(_) => panic!("expected the transport to close, but the client connected"),
    }
    // A client with a known session waits for no peer. The API asks them, for up to a second.
    let started_at = Instant::now();
    node.connect_client(&known).await;
    check_latency(started_at.elapsed(), Duration::from_millis(500));
    let started_at = Instant::now();
    assert_eq!(session_lookup_status(node, &known).await, 200);
    check_latency(started_at.elapsed(), Duration::from_millis(1_500));
    // Once the peer is considered dead, it is no longer waited for.
    eventually("the frozen node is considered dead", async || {
        session_lookup_status(node, &unknown).await == 404
    })
    .await;
    cluster["c"].resume();
    cluster.wait_until_nodes_synced().await;
}

mod revocation {
    use super::*;

    #[tokio::test]
    async fn api_revocation_reaches_all_nodes() {
        let cluster = start_three_nodes().await;
        let alice = cluster["a"].create_session("alice").await;
        let clients = connect_to_each_node(&cluster, &alice).await;
        let started_at = Instant::now();
        cluster["c"].delete_session(&alice).await;
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        for node in NODE_NAMES.map(|name| &cluster[name]) {
            assert_eq!(session_lookup_status(node, &alice).await, 404);
        }
    }

    #[tokio::test]
    async fn revoking_user_sessions_covers_all_nodes() {
        tidings_harness::reserve_nodes(3);
        let mut cluster = start_two_nodes().await;
        let one = cluster["a"].create_session("alice").await;
        let two = cluster["b"].create_session("alice").await;
        let bob = cluster["b"].create_session("bob").await;
        // Revoke on a node that created none of the sessions.
        start_third_node(&mut cluster).await;
        let mut bob_client = cluster["b"].connect_client(&bob).await;
        let clients = vec![
            cluster["a"].connect_client(&one).await,
            cluster["b"].connect_client(&two).await,
        ];
        let started_at = Instant::now();
        let path = "/api/v1/users/alice/sessions";
        let (status, response) = cluster["c"].api_request("DELETE", path, Value::Null).await;
        assert_eq!(status, 204, "{response}");
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &one).await;
        assert_rejected_on_all_nodes(&cluster, &two).await;
        bob_client
            .assert_no_event_for(Duration::from_millis(100))
            .await;
        // A session created afterwards is valid on all nodes.
        let new = cluster["b"].create_session("alice").await;
        connect_to_each_node(&cluster, &new).await;
        cluster.wait_until_slots_settled().await;
    }

    #[tokio::test]
    async fn logout_password_change_and_user_removal_reach_all_nodes() {
        let cluster = start_three_nodes().await;
        for method in ["logout", "password", "revoke", "removal"] {
            let session = create_user_and_log_in(&cluster["a"], method).await;
            let clients = connect_to_each_node(&cluster, &session).await;
            let started_at = Instant::now();
            let (first, second) = (&cluster["a"], &cluster["b"]);
            match method {
                "logout" => {
                    let body = json!({"sessionID": session.session_id, "userId": method});
                    post_to_public_listener(second, "/auth/logout", body).await;
                }
                "password" => drop(first.run_cli_expecting_success(
                    &["user", "passwd", method, "--password-stdin"],
                    "other",
                )),
                "revoke" => drop(
                    second
                        .run_cli_expecting_success(&["session", "revoke", &session.session_id], ""),
                ),
                _ => drop(first.run_cli_expecting_success(&["user", "remove", method], "")),
            }
            assert_all_disconnected(clients, started_at).await;
            assert_rejected_on_all_nodes(&cluster, &session).await;
        }
    }

    #[tokio::test]
    async fn shortened_expiry_applies_on_all_nodes() {
        let cluster = start_three_nodes().await;
        let alice = cluster["a"].create_session("alice").await;
        let clients = connect_to_each_node(&cluster, &alice).await;
        let soon = json!({"userId": "alice", "sessionID": alice.session_id, "ttl": 2});
        cluster["b"].create_session_from_body(soon).await;
        for mut client in clients {
            assert_eq!(
                client.wait_for_disconnect().await,
                DisconnectKind::ServerDisconnect
            );
        }
        assert_eq!(
            connect_error_code(&cluster["c"], &alice).await,
            "expired_session"
        );
        // A session id created on another node cannot be given to a different user.
        let bob = cluster["a"].create_session("bob").await;
        let body = json!({"userId": "mallory", "sessionID": bob.session_id});
        let (status, _) = cluster["c"]
            .api_request("POST", "/api/v1/sessions", body)
            .await;
        assert_eq!(status, 409);
    }

    /// Freezes a node while sessions are revoked elsewhere, so that it resumes with sockets and
    /// stored copies of those sessions.
    #[tokio::test]
    async fn revocation_reaches_node_that_was_unreachable() {
        let cluster = start_three_nodes().await;
        let alice = cluster["a"].create_session("alice").await;
        let bob = cluster["a"].create_session("bob").await;
        let shorter = cluster["a"].create_session("carol").await;
        let mut sockets = Vec::new();
        for session in [&alice, &bob, &shorter] {
            sockets.push(cluster["c"].connect_client(session).await);
        }
        cluster["c"].suspend();
        cluster.wait_for_peer_liveness("a", "c", false).await;
        cluster.wait_for_peer_liveness("b", "c", false).await;
        cluster["a"].delete_session(&alice).await;
        let path = "/api/v1/users/bob/sessions";
        cluster["b"].api_request("DELETE", path, Value::Null).await;
        let body = json!({"userId": "carol", "sessionID": shorter.session_id, "ttl": 60});
        cluster["a"].create_session_from_body(body).await;
        cluster["c"].resume();
        cluster.wait_for_peer_liveness("a", "c", true).await;
        let linked = Instant::now();
        assert_all_disconnected(sockets, linked).await;
        cluster.wait_until_nodes_synced().await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        assert_rejected_on_all_nodes(&cluster, &bob).await;
        connect_to_each_node(&cluster, &shorter).await;
    }

    /// Checks that a revocation is persisted: both running nodes restart before it can reach the
    /// node that was down.
    #[tokio::test]
    async fn revocation_reaches_offline_node_after_peers_restart() {
        let mut cluster = start_three_nodes().await;
        let alice = cluster["a"].create_session("alice").await;
        let bob = cluster["a"].create_session("bob").await;
        cluster["c"].connect_client(&alice).await;
        // Give the node time to persist its copy.
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster["c"].force_kill();
        cluster.wait_for_peer_liveness("a", "c", false).await;
        cluster["a"].delete_session(&alice).await;
        cluster["b"].restart().await;
        cluster["a"].restart().await;
        cluster["c"].start_again().await;
        cluster.wait_until_nodes_synced().await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
        connect_to_each_node(&cluster, &bob).await;
    }

    /// Runs `tidings session revoke` on a stopped node, which writes directly to its store. The
    /// peers learn of the revocation when the node starts.
    #[tokio::test]
    async fn offline_cli_revocation_propagates_on_start() {
        let mut cluster = start_three_nodes().await;
        let alice = cluster["a"].create_session("alice").await;
        let clients = vec![
            cluster["b"].connect_client(&alice).await,
            cluster["c"].connect_client(&alice).await,
        ];
        assert!(cluster["a"].terminate_and_wait().await.success());
        let args = ["session", "revoke", &alice.session_id];
        let (status, _, error) = cluster["a"].run_cli(&args, "");
        assert_eq!(status.code(), Some(69), "{error}");
        cluster["a"].start_again().await;
        let started_at = Instant::now();
        assert_all_disconnected(clients, started_at).await;
        assert_rejected_on_all_nodes(&cluster, &alice).await;
    }
}
