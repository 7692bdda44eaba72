//! Tests for linked Socket.IO servers, using the installed npm package.

mod handshake;
mod options;

use std::{os::unix::fs::PermissionsExt, time::Duration};

use serde_json::{Value, json};
use tidings_tests::{
    Certificate, ClientScript, DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, EnginePollingClient,
    EngineWsClient, NodeBuilder, RawHttpClient, RunningNode, RunningScript, cases, check_latency,
    eventually, node::API_KEY,
};
use tokio::time::{Instant, sleep, timeout};

/// Node config that hands the main namespace and the dynamic `/room-*` namespaces to linked
/// Socket.IO servers. `/news` is served by the node alone.
const LINKED_NAMESPACES_TOML: &str = "
[[namespaces]]
name = '/'
linked = true
[[namespaces]]
name = '/room-*'
linked = true
[[namespaces]]
name = '/news'
[channels.quotes]
rooms = ['quote:{symbol}']
open = true
class = 'live'
[channels.news]
namespace = '/news'
rooms = ['news:all']
class = 'live'
";

fn build_node_with_linked_namespaces() -> NodeBuilder {
    NodeBuilder::new()
        .toml_tables(LINKED_NAMESPACES_TOML)
        .with_setting("auth.mode", "backend")
}

/// Starts a Socket.IO server called `name` and waits until it is linked to the nodes at `urls`.
async fn start_linked_server(name: &str, urls: &str) -> RunningScript {
    start_linked_server_with(name, urls, json!({})).await
}

/// Like `start_linked_server`, with further options for the server.
async fn start_linked_server_with(name: &str, urls: &str, options: Value) -> RunningScript {
    let script = ClientScript::javascript("link/server.mjs")
        .env("SERVER_OPTIONS", &options.to_string())
        .arg(name)
        .arg(urls);
    let mut server = script.env("TIDINGS_API_KEY", API_KEY).start();
    server.wait_for_line("linked").await;
    server
}

/// Starts a client that exchanges numbered events, and waits until it is running.
async fn start_event_counting_client(node: &RunningNode) -> RunningScript {
    let url = node.public_url();
    let mut client = ClientScript::javascript("link/counts.mjs")
        .args([&url, "ann"])
        .start();
    client.wait_for_line("began").await;
    client
}

async fn open_engine_connection(node: &RunningNode) -> EngineWsClient {
    EngineWsClient::open(node.public_address(), "/socket.io/")
        .await
        .0
}

/// Returns the next packet, asserting that it begins with `start`.
async fn expect_packet(client: &mut EngineWsClient, start: &str) -> String {
    let packet = client.recv_text_skipping_pings().await;
    assert!(packet.starts_with(start), "expected {start}, got {packet}");
    packet
}

/// Connects a client to the main namespace.
async fn connect_client(node: &RunningNode) -> EngineWsClient {
    let mut client = open_engine_connection(node).await;
    client.send("40").await;
    expect_packet(&mut client, "40{\"sid\":").await;
    client
}

/// Runs a JavaScript file with `args` and the node's API key.
async fn run_script_with_api_key(file: &str, args: &[&str]) {
    let script = ClientScript::javascript(file).args(args.iter().copied());
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

/// Stops a client started by `start_event_counting_client`. Returns its counts of missing events,
/// duplicate events and disconnects.
async fn stop_client_and_read_counts(client: &mut RunningScript) -> (u64, u64, u64) {
    client.send_line("stop").await;
    let line = client.wait_for_line("missing").await;
    let numbers: Vec<u64> = line.split(' ').filter_map(|it| it.parse().ok()).collect();
    assert_eq!(numbers[3], 1, "the socket id changed: {line}");
    (numbers[0], numbers[1], numbers[2])
}

#[tokio::test]
async fn linked_server_behaves_like_socket_io() {
    let node = build_node_with_linked_namespaces().start().await;
    let _server = start_linked_server("one", &node.private_url()).await;
    run_script_with_api_key("link/basics.mjs", &[&node.public_url()]).await;
}

#[tokio::test]
async fn failover_is_invisible_to_clients() {
    let node = build_node_with_linked_namespaces().start().await;
    let url = node.private_url();
    let mut one = start_linked_server("one", &url).await;
    let mut client = start_event_counting_client(&node).await;
    let mut two = start_linked_server("two", &url).await;
    one.force_kill();
    two.wait_for_line("connection ann true").await;
    sleep(Duration::from_millis(300)).await;
    // Stop it with SIGTERM, as a process manager would.
    two.terminate();
    sleep(Duration::from_millis(300)).await;
    let mut three = start_linked_server("three", &url).await;
    three.wait_for_line("connection ann true").await;
    sleep(Duration::from_millis(300)).await;
    let (missing, _, drops) = stop_client_and_read_counts(&mut client).await;
    assert_eq!((missing, drops), (0, 0));
}

#[tokio::test]
async fn closing_server_hands_clients_to_another_server() {
    let node = build_node_with_linked_namespaces().start().await;
    let url = node.private_url();
    let mut one = start_linked_server("one", &url).await;
    let mut client = start_event_counting_client(&node).await;
    let mut two = start_linked_server("two", &url).await;
    one.send_line("close").await;
    one.wait_for_line("disconnect ann server shutting down")
        .await;
    one.wait_for_line("closed").await;
    one.wait_for_success().await;
    two.wait_for_line("connection ann true").await;
    // Events that the first server handled are not redelivered.
    assert_eq!(stop_client_and_read_counts(&mut client).await, (0, 0, 0));
}

#[tokio::test]
async fn server_emits_keep_their_order() {
    let recoverable = "[channels.kept]\nrooms = ['kept:{of}']\nopen = true\nclass = 'recoverable'";
    let node = build_node_with_linked_namespaces()
        .toml_tables(recoverable)
        .start()
        .await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let mut client = connect_client(&node).await;
    client.send("42[\"in turn\",99]").await;
    for n in 0..99 {
        // Recoverable clients get an offset after the argument.
        let packet = expect_packet(&mut client, &format!("42[\"turn\",{n}")).await;
        assert!(packet.contains(&format!(",{n},")) || packet.ends_with(&format!(",{n}]")));
    }
    expect_packet(&mut client, "42[\"turn\",\"last\"").await;
}

#[tokio::test]
async fn servers_track_other_linked_servers() {
    let node = build_node_with_linked_namespaces().start().await;
    let url = node.private_url();
    let _one = start_linked_server("one", &url).await;
    let mut client = connect_client(&node).await;
    let mut two = start_linked_server("two", &url).await;
    wait_for_other_servers(&mut client, r#"["two"]"#).await;
    two.force_kill();
    let killed_at = Instant::now();
    wait_for_other_servers(&mut client, "[]").await;
    // The request must not wait for its timeout.
    check_latency(killed_at.elapsed(), Duration::from_secs(2));
}

/// Asks the client's server for the names of the other servers, until they are `expected`.
async fn wait_for_other_servers(client: &mut EngineWsClient, expected: &str) {
    let ask = async {
        loop {
            client.send(r#"421["other servers"]"#).await;
            if expect_packet(client, "431[").await == format!("431[{expected}]") {
                return;
            }
        }
    };
    let known = timeout(DEFAULT_TIMEOUT, ask).await;
    known.unwrap_or_else(|_| panic!("the other servers never were {expected}"));
}

#[tokio::test]
async fn busy_server_keeps_its_link_and_clients() {
    let node = build_node_with_linked_namespaces().start().await;
    let mut server = start_linked_server("one", &node.private_url()).await;
    let mut client = connect_client(&node).await;
    // Longer than the minimum timeouts of both the node and the package.
    server.send_line("hang 13000").await;
    server.wait_for_line("awake").await;
    client.send(r#"421["echo","hi"]"#).await;
    expect_packet(&mut client, r#"431["hi"]"#).await;
    server.send_line("close").await;
    let reason = server.wait_for_line("disconnect nobody").await;
    assert_eq!(reason.trim(), "server shutting down");
}

#[tokio::test]
async fn hung_server_triggers_failover() {
    let node = build_node_with_linked_namespaces().start().await;
    let url = node.private_url();
    // A server counts as hung after the sum of these.
    let heartbeat = json!({ "pingInterval": 5000, "pingTimeout": 5000 });
    let mut one = start_linked_server_with("one", &url, heartbeat).await;
    let mut client = start_event_counting_client(&node).await;
    let mut two = start_linked_server("two", &url).await;
    one.send_line("hang 14000").await;
    two.wait_for_line("connection ann true").await;
    one.wait_for_line("disconnect ann transport close").await;
    one.wait_for_line("linked").await;
    let (missing, _, drops) = stop_client_and_read_counts(&mut client).await;
    assert_eq!((missing, drops), (0, 0));
}

#[tokio::test]
async fn clients_are_closed_for_retry_if_no_server_links_in_time() {
    let node = build_node_with_linked_namespaces()
        .with_setting("link.patience", "1s")
        .start()
        .await;
    let started_at = Instant::now();
    let mut waiting = open_engine_connection(&node).await;
    waiting.send("40").await;
    // Closing without a close frame makes every client library reconnect.
    assert_eq!(waiting.wait_for_close().await, None);
    assert!(started_at.elapsed() >= Duration::from_secs(1));

    // A client that also uses an unlinked namespace stays connected, and is admitted once a server
    // links.
    let mut both = open_engine_connection(&node).await;
    let session = node.create_session("ann").await;
    both.send(&format!("40/news,{}", session.auth_payload()))
        .await;
    both.send("40{\"name\":\"ann\"}").await;
    expect_packet(&mut both, "40/news,").await;
    both.send("42/news,1[\"subscribe:news\"]").await;
    expect_packet(&mut both, "43/news,1[{\"ok\":true").await;
    sleep(Duration::from_millis(2500)).await;
    node.emit(json!({"namespace": "/news", "room": "news:all", "event": "hot", "data": 1}))
        .await;
    expect_packet(&mut both, "42/news,[\"hot\",1").await;
    let _server = start_linked_server("one", &node.private_url()).await;
    expect_packet(&mut both, "40{\"sid\":").await;
}

/// Sends a CONNECT packet on a new connection. Returns the connection and the reply.
async fn send_connect_and_read_reply(
    node: &RunningNode,
    connect: &str,
) -> (EngineWsClient, String) {
    let mut client = open_engine_connection(node).await;
    client.send(connect).await;
    let reply = client.recv_text_skipping_pings().await;
    (client, reply)
}

#[tokio::test]
async fn unconfigured_node_hands_namespaces_to_linked_server() {
    let mut node = NodeBuilder::new().start().await;
    let ann = node.create_session("ann").await;
    let (mut own, reply) =
        send_connect_and_read_reply(&node, &format!("40{}", ann.auth_payload())).await;
    assert!(reply.starts_with("40{"), "{reply}");
    own.send("421[\"subscribe:watchlist\",{\"symbol\":\"AAPL\"}]")
        .await;
    expect_packet(&mut own, "431[{\"ok\":true").await;
    for (connect, code) in [
        ("40", "missing_credentials"),
        ("40/room-1,", "Invalid namespace"),
    ] {
        let (_, reply) = send_connect_and_read_reply(&node, connect).await;
        assert!(reply.starts_with("44") && reply.contains(code), "{reply}");
    }

    let one = start_linked_server("one", &node.private_url()).await;
    // The existing client is closed, so that it reconnects to the linked server.
    own.wait_for_close().await;
    for (connect, expected) in [
        ("40", "40{"),
        ("40/room-1,", "40/room-1,{"),
        (
            "40/nowhere,",
            "44/nowhere,{\"message\":\"Invalid namespace\"",
        ),
    ] {
        let (_, reply) = send_connect_and_read_reply(&node, connect).await;
        assert!(reply.starts_with(expected), "{reply}");
    }
    let (mut client, _) = send_connect_and_read_reply(&node, "40").await;
    client.send("421[\"echo\",1]").await;
    expect_packet(&mut client, "431[1]").await;

    // After a reboot, clients may connect before the server has linked.
    drop(one);
    node.restart().await;
    let mut early = open_engine_connection(&node).await;
    early.send("40").await;
    let _two = start_linked_server("two", &node.private_url()).await;
    expect_packet(&mut early, "40{\"sid\":").await;
}

#[tokio::test]
async fn linked_server_cannot_take_over_configured_namespaces() {
    let own = "[channels.news]\nrooms = ['news:all']\nclass = 'live'";
    for tables in [own, "[[namespaces]]\nname = '/'"] {
        let node = NodeBuilder::new().toml_tables(tables).start().await;
        let _server = start_linked_server("one", &node.private_url()).await;
        let ann = node.create_session("ann").await;
        let (_, reply) =
            send_connect_and_read_reply(&node, &format!("40{}", ann.auth_payload())).await;
        assert!(reply.starts_with("40{"), "{reply}");
        let (_, reply) = send_connect_and_read_reply(&node, "40/room-1,").await;
        assert!(reply.contains("Invalid namespace"), "{reply}");
        let log = node.log_output();
        assert!(
            log.contains("a server has linked but will get no clients"),
            "{log}"
        );
        assert!(
            log.contains("/room-1 from") && log.contains("linked = true"),
            "{log}"
        );
    }
}

#[tokio::test]
async fn session_auth_applies_to_linked_namespaces() {
    let node = build_node_with_linked_namespaces()
        .with_setting("auth.mode", "session")
        .start()
        .await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let (_, reply) = send_connect_and_read_reply(&node, "40").await;
    assert!(reply.contains("missing_credentials"), "{reply}");
    let ann = node.create_session("ann").await;
    let (_, reply) = send_connect_and_read_reply(&node, &format!("40{}", ann.auth_payload())).await;
    assert!(reply.starts_with("40{"), "{reply}");
}

#[tokio::test]
async fn auto_connection_limit_admits_many_clients_from_one_address() {
    let node = NodeBuilder::new().with_setting("limits.connections_per_minute_per_ip", "auto");
    let node = node.start().await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let mut pupils = Vec::new();
    for _ in 0..25 {
        let (pupil, reply) = send_connect_and_read_reply(&node, "40").await;
        assert!(reply.starts_with("40{"), "{reply}");
        pupils.push(pupil);
    }
}

#[tokio::test]
async fn local_key_file_authorizes_only_server_links() {
    let node = build_node_with_linked_namespaces().start().await;
    let response = RawHttpClient::get(node.private_address(), "/api/v1/link").await;
    let file = response
        .header("tidings-key-file")
        .expect("key file header");
    let file = file.strip_prefix("file://").expect("valid URL");
    let mode = std::fs::metadata(file)
        .expect("file exists")
        .permissions()
        .mode();
    assert_eq!((response.status, mode & 0o777), (401, 0o640));
    let key = std::fs::read_to_string(file).expect("read key file");
    let script = ClientScript::javascript("link/server.mjs").args(["one", &node.private_url()]);
    let mut server = script.env("TIDINGS_API_KEY", &key).start();
    server.wait_for_line("linked").await;
    // The key has no other scope.
    let bearer = format!("Bearer {key}");
    let headers = [("Authorization", bearer.as_str())];
    let rooms = RawHttpClient::request_on_new_connection(
        node.private_address(),
        "GET",
        "/api/v1/rooms",
        &headers,
        b"",
    )
    .await;
    assert_eq!(rooms.status, 403);
}

#[tokio::test]
async fn server_flood_does_not_starve_other_clients() {
    let node = build_node_with_linked_namespaces().start().await;
    let mut one = start_linked_server("one", &node.private_url()).await;
    let _flooded = connect_client(&node).await;
    let session = node.create_session("bob").await;
    let mut other = open_engine_connection(&node).await;
    other
        .send(&format!("40/news,{}", session.auth_payload()))
        .await;
    expect_packet(&mut other, "40/news,").await;
    one.send_line("flood 100000").await;
    let emitted = async {
        for n in 0..20 {
            node.emit(json!({"namespace": "/news", "broadcast": true, "event": "hot", "data": n}))
                .await;
            expect_packet(&mut other, &format!("42/news,[\"hot\",{n}")).await;
        }
    };
    timeout(Duration::from_secs(20), emitted)
        .await
        .expect("others are served meanwhile");
    one.wait_for_line("flooded").await;
}

#[tokio::test]
async fn wrong_key_is_reported_by_server() {
    let node = build_node_with_linked_namespaces().start().await;
    let key = node.api_get("/api/v1/link").await;
    assert_eq!(key["error"]["code"], "invalid_params");
    let script = ClientScript::javascript("link/server.mjs").args(["one", &node.private_url()]);
    let mut server = script
        .env("TIDINGS_API_KEY", "a wrong key of some length")
        .start();
    let error = server.wait_for_line("not linked:").await;
    assert!(
        error.contains("401") && error.contains("`backend`"),
        "{error}"
    );
}

#[tokio::test]
async fn node_address_is_normalized() {
    let node = build_node_with_linked_namespaces().start().await;
    let private = node.private_address();
    let quoted = format!("\"http://{private}\"");
    for address in [private, &quoted, &format!(" HTTP://{private}/api/v1/ ")] {
        drop(start_linked_server("one", address).await);
    }
}

#[tokio::test]
async fn incompatible_servers_are_rejected_with_reason() {
    let node = build_node_with_linked_namespaces().start().await;
    run_script_with_api_key("link/strangers.mjs", &[&node.private_url()]).await;
}

#[tokio::test]
async fn clients_are_routed_to_matching_server() {
    let node = build_node_with_linked_namespaces().start().await;
    let urls = [&*node.private_url(), &node.public_url()];
    run_script_with_api_key("link/chosen.mjs", &urls).await;
}

#[tokio::test]
async fn npm_package_handles_every_link_message() {
    ClientScript::javascript("link/words.mjs").run().await;
}

#[tokio::test]
async fn npm_package_codec_matches_reference_libraries() {
    ClientScript::javascript("link/wire.mjs").run().await;
}

#[tokio::test]
async fn chat_example_works_with_default_config() {
    let node = NodeBuilder::new().start().await;
    run_script_with_api_key("link/chat.mjs", &[&node.private_url()]).await;
}

#[tokio::test]
async fn npm_package_finds_api_key_of_local_node() {
    ClientScript::javascript("link/key.mjs").run().await;
}

#[tokio::test]
async fn proxied_clients_cannot_spoof_their_identity() {
    run_script_against_new_node("link/own-port.mjs").await;
}

/// Starts a node that trusts loopback as a proxy, and runs the script `name` with the node's
/// private and public URLs.
async fn run_script_against_new_node(name: &str) {
    let node = build_node_with_linked_namespaces()
        .with_setting("http.trusted_proxies", json!(["127.0.0.1", "::1"]));
    let node = node.start().await;
    run_script_with_api_key(name, &[&node.private_url(), &node.public_url()]).await;
}

cases! {
    application_controls_admission_on_its_port: run_script_against_new_node("link/admitted.mjs"),
    connections_expose_engine_io_api: run_script_against_new_node("link/engine.mjs"),
    servers_in_one_process_have_separate_clients: run_script_against_new_node("link/applications.mjs"),
    second_server_on_a_path_warns_about_its_name: run_script_against_new_node("link/second-server.mjs"),
    frameworks_create_servers_unchanged: run_script_against_new_node("link/frameworks.mjs"),
    server_processes_exit_and_report_errors: run_script_against_new_node("link/process.mjs"),
}

#[tokio::test]
async fn adapter_works_in_namespaces_that_the_node_does_not_serve() {
    let tables = "[[namespaces]]\nname = '/news'\n\
                  [channels.news]\nnamespace = '/news'\nrooms = ['news:all']\nclass = 'live'\n";
    let node = NodeBuilder::new().toml_tables(tables).start().await;
    let url = node.private_url();
    let script = ClientScript::javascript("adapter/broadcasts.mjs").args([&*url, &url]);
    let script = script.env("ONLY", "a process gets only");
    script.env("TIDINGS_API_KEY", API_KEY).run().await;
}

#[tokio::test]
async fn clients_recover_on_another_server() {
    let node = build_node_with_linked_namespaces().start().await;
    let url = node.private_url();
    run_script_with_api_key("adapter/recovery.mjs", &[&url, &url]).await;
}

#[tokio::test]
async fn clients_are_proxied_to_tls_node() {
    let certificate = Certificate::new();
    let node = build_node_with_linked_namespaces();
    let files = [
        node.write_file("ca.pem", &certificate.ca_pem),
        node.write_file("chain.pem", &certificate.chain_pem),
        node.write_file("key.pem", &certificate.key_pem),
    ];
    let node = node
        .with_setting("tls.cert", &*files[1])
        .with_setting("tls.key", &*files[2]);
    let node = node.start().await;
    run_script_with_api_key("link/tls.mjs", &[&node.private_url(), &files[0]]).await;
}

/// Checks that requests to other servers fail while the node is down, and that they work again
/// afterwards although one server has exited meanwhile.
#[tokio::test]
async fn requests_fail_without_a_node_and_recover_without_a_lost_server() {
    let mut node = build_node_with_linked_namespaces().start().await;
    let mut one = start_linked_server("one", &node.private_url()).await;
    let mut two = start_linked_server("two", &node.private_url()).await;
    let mut others = async || {
        one.send_line("others").await;
        let others = one.wait_for_line("others:").await;
        [others, one.wait_for_line("sockets:").await]
    };
    // Wait until the servers have discovered each other.
    while others().await != ["two", "0"] {}
    node.force_kill();
    assert_eq!(
        others().await,
        ["timeout reached: only 0 responses received out of 1"; 2]
    );
    two.force_kill();
    node.start_again().await;
    let recovered = async { while others().await != ["", "0"] {} };
    tokio::time::timeout(Duration::from_secs(60), recovered)
        .await
        .expect("requests still fail");
    let _two = start_linked_server("two", &node.private_url()).await;
    while others().await != ["two", "0"] {}
}

/// Asserts that the acks for `count` echo events arrive in order.
async fn expect_echo_acks(client: &mut EngineWsClient, count: usize) {
    for n in 0..count {
        expect_packet(client, &format!("43{n}[{n}")).await;
    }
}

#[tokio::test]
async fn rate_limit_applies_backpressure() {
    let node = build_node_with_linked_namespaces()
        .with_setting("limits.events_per_second_per_socket", 20)
        .with_setting("engine.ping_interval", "500ms")
        .with_setting("engine.ping_timeout", "2s");
    let node = node.start().await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let mut client = connect_client(&node).await;
    let started_at = Instant::now();
    for n in 0..100 {
        client.send(&format!("42{n}[\"echo\",{n}]")).await;
    }
    // Backpressure also delays the client's pongs, which must not cause a ping timeout.
    expect_echo_acks(&mut client, 100).await;
    // The initial burst passes immediately, and the rest at the configured rate.
    assert!(
        started_at.elapsed() >= Duration::from_millis(3500),
        "{started_at:?}"
    );

    let polling = EnginePollingClient::open(node.public_address(), "/socket.io/")
        .await
        .0;
    polling.send(&["40"]).await;
    while !polling.poll().await.iter().any(|it| it.starts_with("40{")) {}
    let events: Vec<_> = (0..100).map(|n| format!("42{n}[\"echo\",{n}]")).collect();
    let events: Vec<_> = events.iter().map(String::as_str).collect();
    let acks = async {
        let mut acks = Vec::new();
        while acks.len() < events.len() {
            let packets = polling.poll().await;
            acks.extend(packets.into_iter().filter(|it| it.starts_with("43")));
        }
        acks
    };
    let started_at = Instant::now();
    let posted = async {
        polling.send(&events).await;
        started_at.elapsed()
    };
    let (acks, took) = tokio::join!(acks, posted);
    let expected: Vec<_> = (0..100).map(|n| format!("43{n}[{n}]")).collect();
    assert_eq!(acks, expected);
    let min_duration = Duration::from_millis(3500);
    assert!(took >= min_duration, "POST completed after only {took:?}");
}

#[tokio::test]
async fn busy_server_applies_backpressure() {
    let node = build_node_with_linked_namespaces()
        .with_setting("link.queue", "80KB")
        .start()
        .await;
    let one = start_linked_server("one", &node.private_url()).await;
    let mut client = connect_client(&node).await;
    one.suspend();
    let text = "x".repeat(1000);
    for n in 0..600 {
        client
            .send(&format!("42{n}[\"echo\",{n},\"{text}\"]"))
            .await;
    }
    let waiting_bytes = async || {
        let health = node.fetch_health_report().await;
        let waiting = health["backends"]["linked"][0]["waitingBytes"].as_u64();
        waiting.expect("a linked server")
    };
    // One client may use an eighth of the queue.
    eventually("the queue fills", async || waiting_bytes().await >= 10_000).await;
    sleep(EXPECT_NOTHING_DURATION).await;
    assert!(waiting_bytes().await < 12_000);
    one.resume();
    expect_echo_acks(&mut client, 600).await;
}

#[tokio::test]
async fn large_event_burst_does_not_disconnect_client() {
    let node = build_node_with_linked_namespaces().start().await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let polling = EnginePollingClient::open(node.public_address(), "/socket.io/")
        .await
        .0;
    polling.send(&["40"]).await;
    while !polling.poll().await.iter().any(|it| it.starts_with("40{")) {}
    // A page that was offline sends all of its buffered events at once.
    let events = vec!["42[\"leave\",\"all\"]"; 20_000];
    polling.send(&events).await;
    polling.send(&["421[\"echo\",1]"]).await;
    while !polling.poll().await.iter().any(|it| it == "431[1]") {}
}

#[tokio::test]
async fn node_handles_channel_subscriptions_itself() {
    let node = build_node_with_linked_namespaces().start().await;
    let _server = start_linked_server("one", &node.private_url()).await;
    let mut client = connect_client(&node).await;
    // The node handles this subscription without the linked server.
    client
        .send("4210[\"subscribe:quotes\",{\"symbol\":\"AAPL\"}]")
        .await;
    expect_packet(&mut client, "4310[{\"ok\":true").await;
    node.emit_to_room("quote:AAPL", "quote", 3).await;
    expect_packet(&mut client, "42[\"quote\",3").await;
}

#[tokio::test]
async fn joins_and_disconnects_via_api_reach_linked_server() {
    let node = build_node_with_linked_namespaces().start().await;
    let mut one = start_linked_server("one", &node.private_url()).await;
    let mut client = open_engine_connection(&node).await;
    client.send("40{\"name\":\"ann\"}").await;
    expect_packet(&mut client, "40{\"sid\":").await;
    let line = one.wait_for_line("connection ann false").await;
    let id = line.rsplit(' ').next().unwrap().to_owned();
    let body = json!({"sockets": [id]});
    node.api_post("rooms/vip/join", body).await;
    client.send("421[\"who\"]").await;
    let rooms = expect_packet(&mut client, "431[\"one\",1,").await;
    assert!(
        rooms.contains("\"vip\"") && rooms.contains("\"all\""),
        "{rooms}"
    );
    let path = format!("/api/v1/sockets/{id}/disconnect");
    node.api_request("POST", &path, json!({})).await;
    one.wait_for_line("disconnect ann server namespace disconnect")
        .await;
}
