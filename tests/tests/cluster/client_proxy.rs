//! Tests of client proxying, which makes sticky sessions unnecessary: a node transparently forwards
//! requests to the node that owns the connection.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::cluster::new_key;
use tidings_tests::node::API_KEY;
use tidings_tests::port;
use tidings_tests::{
    Balancer, Certificate, Cluster, EnginePolling, EngineWs, Incoming, Node, RawHttp,
    RunningCluster, RunningNode, Script, assert_within, cases, eventually,
};

const PATH: &str = "/socket.io/";

/// Maximum time until peers stop routing to a dead node.
const FAILURE_DETECTION_LIMIT: Duration = Duration::from_secs(3);

fn three_nodes() -> Cluster {
    Cluster::of(["a", "b", "c"])
}

/// Returns the number of sockets that this node itself owns.
async fn local_socket_count(node: &RunningNode) -> usize {
    let metrics = RawHttp::get(node.private(), "/metrics").await;
    let lines = metrics.text().lines();
    let counts = lines.filter_map(|line| line.strip_prefix("tidings_sockets{")?.rsplit_once(' '));
    counts
        .map(|(_, count)| count.parse::<usize>().expect("a number"))
        .sum()
}

/// Opens a polling session on `owner`, and joins `/` with requests sent through `proxy`.
async fn proxied_polling_session(owner: &RunningNode, proxy: &RunningNode) -> EnginePolling {
    let (session, _) = EnginePolling::open(owner.public(), PATH).await;
    let session = session.with_address(proxy.public());
    session.send(&[r#"40{"userId":"alice"}"#]).await;
    assert!(session.poll().await[0].starts_with("40{"));
    session
}

/// Like `proxied_polling_session`, then upgrades to a WebSocket through `proxy`.
async fn proxied_websocket(owner: &RunningNode, proxy: &RunningNode) -> EngineWs {
    let session = proxied_polling_session(owner, proxy).await;
    let mut ws = EngineWs::connect(proxy.public(), PATH, &session.upgrade_query()).await;
    upgrade(&session, &mut ws).await;
    // After a round trip, the owner has processed the final upgrade packet.
    assert_round_trip(&mut ws).await;
    ws
}

async fn upgrade(session: &EnginePolling, ws: &mut EngineWs) {
    ws.send("2probe").await;
    assert_eq!(ws.text().await, "3probe");
    assert_eq!(
        session.poll().await,
        ["6"],
        "the pending poll must be released with a noop"
    );
    ws.send("5").await;
}

async fn assert_upgrade_rejected(session: &EnginePolling, proxy: &RunningNode) {
    let query = session.upgrade_query();
    let upgraded = EngineWs::try_connect(proxy.public(), PATH, &query, &[]).await;
    let refused = upgraded.err().expect("the upgrade must be rejected");
    assert_eq!(
        (refused.status, &*refused.body),
        (400, "Session ID unknown")
    );
}

/// Sends an event and asserts that it is acknowledged.
async fn assert_round_trip(ws: &mut EngineWs) {
    ws.send(r#"421["subscribe:news",{"topic":"A"}]"#).await;
    let response = ws.text_skipping_pings().await;
    assert!(response.starts_with(r#"431[{"ok":true"#), "{response}");
}

async fn wait_for_close_frame(ws: &mut EngineWs) -> Option<(u16, String)> {
    loop {
        match ws.recv().await {
            Incoming::Closed(frame) => return frame,
            Incoming::Text(_) | Incoming::Binary(_) => {}
        }
    }
}

mod requests {
    use super::*;

    #[tokio::test]
    async fn proxied_responses_match_direct_ones() {
        let nodes = three_nodes()
            .config("http.origins", json!(["https://a.example"]))
            .start()
            .await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let there = nodes["c"].public();
        session
            .send(&[r#"420["subscribe:news",{"topic":"A"}]"#])
            .await;
        assert!(session.with_address(there).poll().await[0].starts_with("430["));

        // A poll waits on one node while packets are posted to another.
        let mut waiting = session.start_get().await;
        session
            .with_address(there)
            .send(&[r#"421["subscribe:news",{"topic":"B"}]"#])
            .await;
        let response = waiting.response().await.expect("no response to the poll");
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
            let target = session.target();
            let response = RawHttp::once(node.public(), "GET", &target, &origin, b"").await;
            assert_eq!((response.status, response.text()), (200, r#"42["e",1]"#));
            header_sets.push(headers(response));
            let refused = [("Origin", "https://b.example")];
            let response = RawHttp::once(node.public(), "GET", &target, &refused, b"").await;
            assert_eq!(response.status, 403);
            let body = b"3";
            let response = RawHttp::once(node.public(), "POST", &target, &origin, body).await;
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
        let nodes = three_nodes().config("limits.payload", "2KiB").start().await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(session.post("4".repeat(3000)).await.status, 413);

        let waiting = session.start_get().await;
        // The second poll takes a different route; make sure that this one arrives first.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let second = session.with_address(nodes["c"].public()).get().await;
        assert_eq!((second.status, second.text()), (400, ""));
        drop(waiting);
        let gone = session.get().await;
        assert_eq!((gone.status, &gone.json()["code"]), (400, &json!(1)));

        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(session.post("no packet").await.status, 400);
        let gone = session.get().await;
        assert_eq!((gone.status, &gone.json()["code"]), (400, &json!(1)));
    }

    #[tokio::test]
    async fn aborted_poll_closes_session() {
        let nodes = three_nodes().start().await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 1);
        let waiting = session.start_get().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(waiting);
        eventually("the owner closes the session", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
    }

    #[tokio::test]
    async fn requests_for_dead_owner_fail_fast() {
        let mut nodes = three_nodes().start().await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut waiting = session.start_get().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        nodes["a"].kill9();
        let killed = Instant::now();
        let response = waiting.response().await.expect("no response to the poll");
        assert!([400, 503].contains(&response.status), "{response:?}");
        assert_within(FAILURE_DETECTION_LIMIT, killed);
        eventually("the session is reported as unknown", async || {
            let requested_at = Instant::now();
            let response = session.get().await;
            assert!(requested_at.elapsed() < Duration::from_secs(1));
            response.status == 400 && response.json()["code"] == 1
        })
        .await;
        assert_upgrade_rejected(&session, &nodes["b"]).await;
    }

    #[tokio::test]
    async fn proxied_requests_do_not_count_against_rate_limit() {
        let nodes = three_nodes()
            .config("limits.connections_per_minute_per_ip", 1)
            .start()
            .await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        for _ in 0..5 {
            session.send(&["3"]).await;
        }
        let ws = EngineWs::connect(nodes["b"].public(), PATH, &session.upgrade_query()).await;
        drop(ws);
    }
}

mod websockets {
    use super::*;

    #[tokio::test]
    async fn tunnel_passes_large_messages_both_ways() {
        let nodes = three_nodes().start().await;
        let mut ws = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        assert_round_trip(&mut ws).await;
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
        let packet = ws.text_skipping_pings().await;
        assert_eq!(packet, format!(r#"42["large","{large}"]"#));
        ws.send(format!(r#"427["no such event","{large}"]"#)).await;
        let response = ws.text_skipping_pings().await;
        assert!(response.starts_with("437["), "{response}");
        ws.ping().await;
    }

    #[tokio::test]
    async fn tunnel_forwards_close_frame() {
        let mut nodes = three_nodes().start().await;
        let mut ws = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let target = "/api/v1/users/alice/disconnect";
        let (status, _) = nodes["c"].api("POST", target, json!({"close": true})).await;
        assert_eq!(status, 202);
        let frame = wait_for_close_frame(&mut ws).await.expect("a close frame");
        assert_eq!(frame, (1000, String::new()));

        let mut ws = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        nodes["a"].signal_term();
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
    async fn tunnel_closes_with_client() {
        let nodes = three_nodes().start().await;
        let dropped = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut leaving = proxied_websocket(&nodes["a"], &nodes["b"]).await;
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
    async fn tunnel_works_over_tls() {
        let certificate = Certificate::new();
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("failed to write the file");
            path.to_str().expect("a path in UTF-8").to_owned()
        };
        let nodes = three_nodes()
            .config("tls.cert", file("chain.pem", &certificate.chain))
            .config("tls.key", file("key.pem", &certificate.key))
            .start()
            .await;
        let stream = async |node: &RunningNode| certificate.connect(node.public()).await;
        let mut first = RawHttp::from_stream(stream(&nodes["a"]).await, "localhost");
        let open = format!("{PATH}?EIO=4&transport=polling");
        let open = first.request("GET", &open, &[], b"").await;
        let open: Value = serde_json::from_str(&open.text()[1..]).expect("an open packet");
        let sid = open["sid"].as_str().expect("open packet has no sid");

        let mut second = RawHttp::from_stream(stream(&nodes["b"]).await, "localhost");
        let target = format!("{PATH}?EIO=4&transport=polling&sid={sid}");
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
        let ws = EngineWs::from_stream(over, "localhost", PATH, &query, &[]).await;
        let mut ws = ws.expect("upgrade failed");
        ws.send("2probe").await;
        assert_eq!(ws.text().await, "3probe");
        ws.send("5").await;
        assert_round_trip(&mut ws).await;
        let large = "x".repeat(700_000);
        nodes["c"]
            .emit(json!({"broadcast": true, "event": "large", "data": large}))
            .await;
        assert_eq!(
            ws.text_skipping_pings().await.len(),
            large.len() + r#"42["large",""]"#.len()
        );
    }

    #[tokio::test]
    async fn upgrade_works_on_reused_connection() {
        let nodes = three_nodes().start().await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut http = RawHttp::connect(nodes["b"].public()).await;
        assert_eq!(http.request("GET", "/health", &[], b"").await.status, 200);
        let (stream, rest) = http.into_parts();
        assert!(rest.is_empty());
        let query = session.upgrade_query();
        let ws = EngineWs::from_stream(stream, nodes["b"].public(), PATH, &query, &[]).await;
        let mut ws = ws.expect("upgrade failed");
        upgrade(&session, &mut ws).await;
        assert_round_trip(&mut ws).await;
    }

    #[tokio::test]
    async fn upgrade_of_closed_session_is_rejected() {
        let nodes = three_nodes().start().await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        session.send(&["1"]).await;
        assert_upgrade_rejected(&session, &nodes["b"]).await;
    }

    #[tokio::test]
    async fn slow_readers_do_not_block_other_tunnels() {
        /// Enough to overflow the link, socket buffers and outbox of a client, and to fill a link.
        const EMITS: usize = 200;
        const SLOW: usize = 8;
        let nodes = three_nodes().config("limits.outbox", "4MiB").start().await;
        let mut reader = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut slow = Vec::new();
        for _ in 0..SLOW {
            slow.push(proxied_websocket(&nodes["a"], &nodes["b"]).await);
        }
        let filler = "x".repeat(100_000);
        let emitting = async {
            for n in 0..EMITS {
                let emit = json!({"broadcast": true, "event": "e", "args": [n, filler]});
                nodes["a"].emit(emit).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let reading = async {
            for n in 0..EMITS {
                let packet = reader.text_skipping_pings().await;
                let expected_prefix = format!(r#"42["e",{n},"#);
                assert!(
                    packet.starts_with(&expected_prefix),
                    "expected {expected_prefix}, got {}",
                    &packet[..20]
                );
            }
        };
        tokio::join!(emitting, reading);
        eventually("the slow readers are disconnected", async || {
            local_socket_count(&nodes["a"]).await == 1
        })
        .await;
        assert_round_trip(&mut reader).await;
    }
}

mod nodes {
    use super::*;

    #[tokio::test]
    async fn node_crash_closes_its_tunnels() {
        let mut nodes = three_nodes().start().await;
        let mut proxied_by_b = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let mut owned_by_b = proxied_websocket(&nodes["b"], &nodes["c"]).await;
        assert_eq!(local_socket_count(&nodes["a"]).await, 1);
        nodes["b"].kill9();
        let killed = Instant::now();
        wait_for_close_frame(&mut proxied_by_b).await;
        wait_for_close_frame(&mut owned_by_b).await;
        assert_within(FAILURE_DETECTION_LIMIT, killed);
        eventually("the owner closes the socket", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
        assert_within(FAILURE_DETECTION_LIMIT, killed);
    }

    #[tokio::test]
    async fn draining_node_closes_its_tunnels() {
        let mut nodes = three_nodes().start().await;
        let mut proxied_by_b = proxied_websocket(&nodes["a"], &nodes["b"]).await;
        let session = proxied_polling_session(&nodes["a"], &nodes["b"]).await;
        let mut waiting = session.start_get().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        let started_at = Instant::now();
        nodes["b"].signal_term();
        wait_for_close_frame(&mut proxied_by_b).await;
        let response = waiting.response().await.expect("no response to the poll");
        assert_eq!(
            (response.status, &response.json()["code"]),
            (503, &json!("shutting_down"))
        );
        let status = nodes["b"].wait_for_exit(Duration::from_secs(10)).await;
        assert!(status.success(), "{status}; its log:\n{}", nodes["b"].log());
        assert_within(Duration::from_secs(5), started_at);
        eventually("the owner closes the sockets", async || {
            local_socket_count(&nodes["a"]).await == 0
        })
        .await;
    }
}

/// Real clients behind a round-robin TCP load balancer.
mod clients {
    use super::*;

    async fn balancer(nodes: &RunningCluster) -> Balancer {
        let publics = nodes.names().into_iter().map(|name| nodes[name].public());
        Balancer::round_robin(&publics.collect::<Vec<_>>()).await
    }

    async fn run_javascript_client(transports: &str) {
        let nodes = three_nodes().start().await;
        let balancer = balancer(&nodes).await;
        Script::node("carried.mjs")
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
        let (key, mut nodes) = (new_key(), Vec::<RunningNode>::new());
        for name in ["a", "b", "c"] {
            let node = Node::new();
            let key = node.file("cluster.key", &key);
            let seeds: Vec<&str> = nodes.iter().map(RunningNode::cluster_address).collect();
            let node = node
                .config("node.name", name)
                .config("cluster.key", key)
                .config("cluster.listen", port::address())
                .config("cluster.seeds", json!(seeds));
            nodes.push(node.start().await);
        }
        let publics: Vec<&str> = nodes.iter().map(RunningNode::public).collect();
        let balancer = Balancer::round_robin(&publics).await;
        let session = nodes[0].session("alice").await;
        Script::python("session.py")
            .arg(balancer.url())
            .args(["--client", client, "--transports", transports])
            .env("TIDINGS_SESSION", &session.auth().to_string())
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
        let mut nodes = three_nodes().start().await;
        let balancer = balancer(&nodes).await;
        let mut script = Script::node("carried.mjs")
            .arg(balancer.url())
            .args(["--transports", "polling,websocket", "--lasts", "12"])
            .env("TIDINGS_API", &nodes["a"].private_url())
            .env("TIDINGS_API_KEY", API_KEY)
            .start();
        script.wait_for_line("all are connected").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        nodes["c"].kill9();
        let reconnects = script.wait_for_line("12 clients, ").await;
        script.wait_for_success().await;
        assert_ne!(reconnects, "0 came back");
    }
}
