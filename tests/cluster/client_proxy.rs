//! Tests of client proxying, which makes sticky sessions unnecessary: a node transparently forwards
//! requests to the node that owns the connection.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::cluster::generate_cluster_key;
use tidings_tests::node::API_KEY;
use tidings_tests::port;
use tidings_tests::{
    Certificate, ClientScript, ClusterBuilder, EnginePollingClient, EngineWsClient,
    IncomingMessage, LoadBalancer, NodeBuilder, RawHttpClient, RunningCluster, RunningNode, cases,
    check_latency, eventually,
};

const SOCKET_IO_PATH: &str = "/socket.io/";

/// Maximum time until peers stop routing to a dead node.
const MAX_FAILURE_DETECTION_TIME: Duration = Duration::from_secs(3);

fn three_node_cluster_builder() -> ClusterBuilder {
    let log_level = "info,tidings_dataplane::shard::state::input::polling=trace";
    ClusterBuilder::with_nodes(["a", "b", "c"]).with_config_value("log.level", log_level)
}

/// Starts a long poll, and waits until it has reached the `owner` of the session.
async fn start_poll_held_by(owner: &RunningNode, session: &EnginePollingClient) -> RawHttpClient {
    let polls = owner.count_in_log("received a long poll");
    let waiting = session.start_pending_poll().await;
    owner
        .wait_for_log_count("received a long poll", polls + 1)
        .await;
    waiting
}

/// Returns the number of sockets that this node itself owns.
async fn local_socket_count(node: &RunningNode) -> usize {
    let metrics = RawHttpClient::get(node.private_address(), "/metrics").await;
    let lines = metrics.text().lines();
    let counts = lines.filter_map(|line| line.strip_prefix("tidings_sockets{")?.rsplit_once(' '));
    counts
        .map(|(_, count)| count.parse::<usize>().expect("a number"))
        .sum()
}

/// Opens a polling session on `owner`, and joins `/` with requests sent through `proxy`.
async fn open_proxied_polling_session(
    owner: &RunningNode,
    proxy: &RunningNode,
) -> EnginePollingClient {
    let (session, _) = EnginePollingClient::open(owner.public_address(), SOCKET_IO_PATH).await;
    let session = session.with_address(proxy.public_address());
    session.send(&[r#"40{"userId":"alice"}"#]).await;
    assert!(session.poll().await[0].starts_with("40{"));
    session
}

/// Like `open_proxied_polling_session`, then upgrades to a WebSocket through `proxy`.
async fn open_proxied_websocket(owner: &RunningNode, proxy: &RunningNode) -> EngineWsClient {
    let session = open_proxied_polling_session(owner, proxy).await;
    let mut ws = EngineWsClient::connect(
        proxy.public_address(),
        SOCKET_IO_PATH,
        &session.upgrade_query(),
    )
    .await;
    upgrade_to_websocket(&session, &mut ws).await;
    // After a round trip, the owner has processed the final upgrade packet.
    assert_event_is_acked(&mut ws).await;
    ws
}

async fn upgrade_to_websocket(session: &EnginePollingClient, ws: &mut EngineWsClient) {
    ws.send("2probe").await;
    assert_eq!(ws.recv_text().await, "3probe");
    assert_eq!(
        session.poll().await,
        ["6"],
        "the pending poll must be released with a noop"
    );
    ws.send("5").await;
}

async fn assert_upgrade_rejected(session: &EnginePollingClient, proxy: &RunningNode) {
    let query = session.upgrade_query();
    let upgraded =
        EngineWsClient::try_connect(proxy.public_address(), SOCKET_IO_PATH, &query, &[]).await;
    let refused = upgraded.err().expect("the upgrade must be rejected");
    assert_eq!(
        (refused.status, &*refused.body),
        (400, "Session ID unknown")
    );
}

/// Sends an event and asserts that it is acknowledged.
async fn assert_event_is_acked(ws: &mut EngineWsClient) {
    ws.send(r#"421["subscribe:news",{"topic":"A"}]"#).await;
    let response = ws.recv_text_skipping_pings().await;
    assert!(response.starts_with(r#"431[{"ok":true"#), "{response}");
}

async fn wait_for_close_frame(ws: &mut EngineWsClient) -> Option<(u16, String)> {
    loop {
        match ws.recv().await {
            IncomingMessage::Closed(frame) => return frame,
            IncomingMessage::Text(_) | IncomingMessage::Binary(_) => {}
        }
    }
}

mod requests {
    use super::*;

    #[tokio::test]
    async fn proxied_responses_match_direct_ones() {
        let nodes = three_node_cluster_builder()
            .with_config_value("http.origins", json!(["https://a.example"]))
            .start()
            .await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let there = nodes["c"].public_address();
        session
            .send(&[r#"420["subscribe:news",{"topic":"A"}]"#])
            .await;
        assert!(session.with_address(there).poll().await[0].starts_with("430["));

        // A poll waits on one node while packets are posted to another.
        let mut waiting = session.start_pending_poll().await;
        session
            .with_address(there)
            .send(&[r#"421["subscribe:news",{"topic":"B"}]"#])
            .await;
        let response = waiting
            .read_response_with_timeout()
            .await
            .expect("no response to the poll");
        assert!(response.text().starts_with("431["), "{response:?}");

        let headers = |response: tidings_tests::raw_http::Response| -> Vec<String> {
            let named = response
                .headers
                .into_iter()
                .filter(|(name, _)| name != "date");
            named
                .map(|(name, value)| format!("{name}: {value}"))
                .collect()
        };
        let mut header_sets = Vec::new();
        for node in [&nodes["a"], &nodes["b"]] {
            node.emit(json!({"broadcast": true, "event": "e", "data": 1}))
                .await;
            let origin = [("Origin", "https://a.example")];
            let target = session.path_and_query();
            let response = RawHttpClient::request_on_new_connection(
                node.public_address(),
                "GET",
                &target,
                &origin,
                b"",
            )
            .await;
            assert_eq!((response.status, response.text()), (200, r#"42["e",1]"#));
            header_sets.push(headers(response));
            let refused = [("Origin", "https://b.example")];
            let response = RawHttpClient::request_on_new_connection(
                node.public_address(),
                "GET",
                &target,
                &refused,
                b"",
            )
            .await;
            assert_eq!(response.status, 403);
            let body = b"3";
            let response = RawHttpClient::request_on_new_connection(
                node.public_address(),
                "POST",
                &target,
                &origin,
                body,
            )
            .await;
            assert_eq!((response.status, response.text()), (200, "ok"));
            header_sets.push(headers(response));
        }
        let allowed = "access-control-allow-origin: https://a.example";
        for headers in &header_sets {
            assert!(headers.iter().any(|it| it == allowed), "{headers:?}");
        }
        assert_eq!(
            header_sets[..2],
            header_sets[2..],
            "proxied and direct responses must have the same headers"
        );
    }

    #[tokio::test]
    async fn proxied_errors_match_direct_ones() {
        let nodes = three_node_cluster_builder()
            .with_config_value("limits.payload", "2KiB")
            .start()
            .await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(session.post("4".repeat(3000)).await.status, 413);

        let waiting = start_poll_held_by(&nodes["a"], &session).await;
        let second = session
            .with_address(nodes["c"].public_address())
            .get()
            .await;
        assert_eq!((second.status, second.text()), (400, ""));
        drop(waiting);
        let gone = session.get().await;
        assert_eq!((gone.status, &gone.json()["code"]), (400, &json!(1)));

        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(session.post("no packet").await.status, 400);
        let gone = session.get().await;
        assert_eq!((gone.status, &gone.json()["code"]), (400, &json!(1)));
    }

    #[tokio::test]
    async fn aborted_poll_closes_session() {
        let nodes = three_node_cluster_builder().start().await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 1);
        let waiting = start_poll_held_by(&nodes["a"], &session).await;
        drop(waiting);
        eventually("the owner closes the session", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
    }

    #[tokio::test]
    async fn requests_for_session_on_dead_node_fail_fast() {
        let mut nodes = three_node_cluster_builder().start().await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut waiting = start_poll_held_by(&nodes["a"], &session).await;
        nodes["a"].force_kill();
        let killed = Instant::now();
        let response = waiting
            .read_response_with_timeout()
            .await
            .expect("no response to the poll");
        assert!([400, 503].contains(&response.status), "{response:?}");
        check_latency(killed.elapsed(), MAX_FAILURE_DETECTION_TIME);
        eventually("the session is reported as unknown", async || {
            let requested_at = Instant::now();
            let response = session.get().await;
            check_latency(requested_at.elapsed(), Duration::from_secs(1));
            response.status == 400 && response.json()["code"] == 1
        })
        .await;
        assert_upgrade_rejected(&session, &nodes["b"]).await;
    }

    #[tokio::test]
    async fn proxied_requests_do_not_count_against_rate_limit() {
        let nodes = three_node_cluster_builder()
            .with_config_value("limits.connections_per_minute_per_ip", 1)
            .start()
            .await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        for _ in 0..5 {
            session.send(&["3"]).await;
        }
        let ws = EngineWsClient::connect(
            nodes["b"].public_address(),
            SOCKET_IO_PATH,
            &session.upgrade_query(),
        )
        .await;
        drop(ws);
    }
}

mod websockets {
    use super::*;

    #[tokio::test]
    async fn tunnel_passes_large_messages_both_ways() {
        let nodes = three_node_cluster_builder().start().await;
        let mut ws = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        assert_event_is_acked(&mut ws).await;
        assert_eq!(
            [
                local_socket_count(&nodes["a"]).await,
                local_socket_count(&nodes["b"]).await
            ],
            [1, 0]
        );

        // Larger than the flow control window.
        let large = "x".repeat(700_000);
        let emit = json!({"broadcast": true, "event": "large", "data": large});
        nodes["c"].emit(emit).await;
        let packet = ws.recv_text_skipping_pings().await;
        assert_eq!(packet, format!(r#"42["large","{large}"]"#));
        ws.send(format!(r#"427["no such event","{large}"]"#)).await;
        let response = ws.recv_text_skipping_pings().await;
        assert!(response.starts_with("437["), "{response}");
        ws.ping_and_await_pong().await;
    }

    #[tokio::test]
    async fn websocket_tunnel_forwards_close_frame() {
        let mut nodes = three_node_cluster_builder().start().await;
        let mut ws = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let target = "/api/v1/users/alice/disconnect";
        let (status, _) = nodes["c"]
            .api_request("POST", target, json!({"close": true}))
            .await;
        assert_eq!(status, 202);
        let frame = wait_for_close_frame(&mut ws).await.expect("a close frame");
        assert_eq!(frame, (1000, String::new()));

        let mut ws = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        nodes["a"].send_sigterm();
        // No 1013 close frame: the client sent no `Origin` or `User-Agent`, like the .NET client.
        assert_eq!(wait_for_close_frame(&mut ws).await, None);
        assert!(
            nodes["a"]
                .wait_for_exit(Duration::from_secs(10))
                .await
                .success()
        );
    }

    #[tokio::test]
    async fn websocket_tunnel_closes_when_client_disconnects() {
        let nodes = three_node_cluster_builder().start().await;
        let dropped = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut leaving = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 2);
        dropped.drop_connection();
        eventually("the owner closes the socket", async || {
            local_socket_count(&nodes["a"]).await == 1
        })
        .await;
        leaving.send("1").await;
        wait_for_close_frame(&mut leaving).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 0);
    }

    #[tokio::test]
    async fn websocket_tunnel_works_over_tls() {
        let certificate = Certificate::new();
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("failed to write the file");
            path.to_str().expect("a path in UTF-8").to_owned()
        };
        let nodes = three_node_cluster_builder()
            .with_config_value("tls.cert", file("chain.pem", &certificate.chain_pem))
            .with_config_value("tls.key", file("key.pem", &certificate.key_pem))
            .start()
            .await;
        let stream =
            async |node: &RunningNode| certificate.open_tls_stream(node.public_address()).await;
        let mut first = RawHttpClient::from_stream(stream(&nodes["a"]).await, "localhost");
        let open = format!("{SOCKET_IO_PATH}?EIO=4&transport=polling");
        let open = first.request("GET", &open, &[], b"").await;
        let open: Value = serde_json::from_str(&open.text()[1..]).expect("an open packet");
        let sid = open["sid"].as_str().expect("open packet has no sid");

        let mut second = RawHttpClient::from_stream(stream(&nodes["b"]).await, "localhost");
        let target = format!("{SOCKET_IO_PATH}?EIO=4&transport=polling&sid={sid}");
        let connect = br#"40{"userId":"alice"}"#;
        assert_eq!(
            second.request("POST", &target, &[], connect).await.status,
            200
        );
        assert!(
            second
                .request("GET", &target, &[], b"")
                .await
                .text()
                .starts_with("40{")
        );
        let query = format!("EIO=4&transport=websocket&sid={sid}");
        let over = stream(&nodes["b"]).await;
        let ws = EngineWsClient::from_stream(over, "localhost", SOCKET_IO_PATH, &query, &[]).await;
        let mut ws = ws.expect("upgrade failed");
        ws.send("2probe").await;
        assert_eq!(ws.recv_text().await, "3probe");
        ws.send("5").await;
        assert_event_is_acked(&mut ws).await;
        let large = "x".repeat(700_000);
        nodes["c"]
            .emit(json!({"broadcast": true, "event": "large", "data": large}))
            .await;
        assert_eq!(
            ws.recv_text_skipping_pings().await.len(),
            large.len() + r#"42["large",""]"#.len()
        );
    }

    #[tokio::test]
    async fn upgrade_works_on_reused_connection() {
        let nodes = three_node_cluster_builder().start().await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut http = RawHttpClient::connect(nodes["b"].public_address()).await;
        assert_eq!(http.request("GET", "/health", &[], b"").await.status, 200);
        let (stream, rest) = http.into_parts();
        assert!(rest.is_empty());
        let query = session.upgrade_query();
        let ws = EngineWsClient::from_stream(
            stream,
            nodes["b"].public_address(),
            SOCKET_IO_PATH,
            &query,
            &[],
        )
        .await;
        let mut ws = ws.expect("upgrade failed");
        upgrade_to_websocket(&session, &mut ws).await;
        assert_event_is_acked(&mut ws).await;
    }

    #[tokio::test]
    async fn upgrade_of_closed_session_is_rejected() {
        let nodes = three_node_cluster_builder().start().await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        session.send(&["1"]).await;
        assert_upgrade_rejected(&session, &nodes["b"]).await;
    }

    #[tokio::test]
    async fn slow_readers_do_not_block_other_tunnels() {
        /// Number of emits: enough to overflow a slow client's tunnel, socket buffers and outbox,
        /// and to fill the link between two nodes.
        const EMIT_COUNT: usize = 200;
        const SLOW_READER_COUNT: usize = 8;
        let nodes = three_node_cluster_builder()
            .with_config_value("limits.outbox", "4MiB")
            .start()
            .await;
        let mut reader = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut slow = Vec::new();
        for _ in 0..SLOW_READER_COUNT {
            slow.push(open_proxied_websocket(&nodes["a"], &nodes["b"]).await);
        }
        let filler = "x".repeat(100_000);
        // Each emit waits for the reader, whose own outbox would overflow if the proxy fell behind.
        for n in 0..EMIT_COUNT {
            let emit = json!({"broadcast": true, "event": "e", "args": [n, filler]});
            nodes["a"].emit(emit).await;
            let packet = reader.recv_text_skipping_pings().await;
            let expected_prefix = format!(r#"42["e",{n},"#);
            assert!(
                packet.starts_with(&expected_prefix),
                "expected {expected_prefix}, got {}",
                &packet[..20]
            );
        }
        eventually("the slow readers are disconnected", async || {
            local_socket_count(&nodes["a"]).await == 1
        })
        .await;
        assert_event_is_acked(&mut reader).await;
    }
}

mod nodes {
    use super::*;

    #[tokio::test]
    async fn node_crash_closes_its_tunnels() {
        let mut nodes = three_node_cluster_builder().start().await;
        let mut proxied_by_b = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut owned_by_b = open_proxied_websocket(&nodes["b"], &nodes["c"]).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 1);
        nodes["b"].force_kill();
        let killed = Instant::now();
        wait_for_close_frame(&mut proxied_by_b).await;
        wait_for_close_frame(&mut owned_by_b).await;
        check_latency(killed.elapsed(), MAX_FAILURE_DETECTION_TIME);
        eventually("the owner closes the socket", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
        check_latency(killed.elapsed(), MAX_FAILURE_DETECTION_TIME);
    }

    #[tokio::test]
    async fn draining_node_closes_its_tunnels() {
        let mut nodes = three_node_cluster_builder().start().await;
        let mut proxied_by_b = open_proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let session = open_proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut waiting = start_poll_held_by(&nodes["a"], &session).await;
        let started_at = Instant::now();
        nodes["b"].send_sigterm();
        wait_for_close_frame(&mut proxied_by_b).await;
        let response = waiting
            .read_response_with_timeout()
            .await
            .expect("no response to the poll");
        assert_eq!(
            (response.status, &response.json()["code"]),
            (503, &json!("shutting_down"))
        );
        let status = nodes["b"].wait_for_exit(Duration::from_secs(10)).await;
        assert!(
            status.success(),
            "{status}; its log:\n{}",
            nodes["b"].log_output()
        );
        check_latency(started_at.elapsed(), Duration::from_secs(5));
        eventually("the owner closes the sockets", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
    }
}

/// Real clients behind a round-robin TCP load balancer.
mod clients {
    use super::*;

    async fn start_load_balancer(nodes: &RunningCluster) -> LoadBalancer {
        let publics = nodes
            .node_names()
            .into_iter()
            .map(|name| nodes[name].public_address());
        LoadBalancer::start_round_robin(&publics.collect::<Vec<_>>()).await
    }

    async fn run_javascript_client(transports: &str) {
        let nodes = three_node_cluster_builder().start().await;
        let balancer = start_load_balancer(&nodes).await;
        ClientScript::javascript("carried.mjs")
            .arg(balancer.url())
            .args(["--transports", transports])
            .env("TIDINGS_API", &nodes["a"].private_url())
            .env("TIDINGS_API_KEY", API_KEY)
            .run()
            .await;
    }

    cases! {
        javascript_client_upgrades: run_javascript_client("polling,websocket"),
        javascript_client_polls: run_javascript_client("polling"),
    }

    /// Runs the Python client with the default channels and a session created on one node.
    async fn run_python_client(client: &str, transports: &str) {
        tidings_tests::reserve_nodes(3);
        let (key, mut nodes) = (generate_cluster_key(), Vec::<RunningNode>::new());
        for name in ["a", "b", "c"] {
            let node = NodeBuilder::new();
            let key = node.write_file("cluster.key", &key);
            let seeds: Vec<&str> = nodes.iter().map(RunningNode::cluster_address).collect();
            let node = node
                .with_setting("node.name", name)
                .with_setting("cluster.key", key)
                .with_setting("cluster.size", 1)
                .with_setting("cluster.listen", port::free_loopback_address())
                .with_setting("cluster.seeds", json!(seeds));
            nodes.push(node.start().await);
        }
        let publics: Vec<&str> = nodes.iter().map(RunningNode::public_address).collect();
        let balancer = LoadBalancer::start_round_robin(&publics).await;
        let session = nodes[0].create_session("alice").await;
        ClientScript::python("session.py")
            .arg(balancer.url())
            .args(["--client", client, "--transports", transports])
            .env("TIDINGS_SESSION", &session.auth_payload().to_string())
            .env("TIDINGS_API", &nodes[1].private_url())
            .env("TIDINGS_API_KEY", API_KEY)
            .run()
            .await;
    }

    cases! {
        python_client_upgrades: run_python_client("asyncio", "polling,websocket"),
        python_client_polls: run_python_client("threads", "polling"),
    }

    #[tokio::test]
    async fn clients_reconnect_after_node_crash() {
        let mut nodes = three_node_cluster_builder().start().await;
        let balancer = start_load_balancer(&nodes).await;
        let mut script = ClientScript::javascript("carried.mjs")
            .arg(balancer.url())
            .args(["--transports", "polling,websocket", "--lasts", "12"])
            .env("TIDINGS_API", &nodes["a"].private_url())
            .env("TIDINGS_API_KEY", API_KEY)
            .start();
        script.wait_for_line("all are connected").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        nodes["c"].force_kill();
        let reconnects = script.wait_for_line("12 clients, ").await;
        script.wait_for_success().await;
        assert_ne!(reconnects, "0 came back");
    }
}
