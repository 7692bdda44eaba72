//! Tests for hooks: HTTP callbacks that notify an application of clients and let it handle their
//! events.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{
    EnginePollingClient, EngineWsClient, MockWebhookServer, NodeBuilder, RunningNode,
    check_latency, eventually, sio::ConnectFailure,
};
use tokio::time::sleep;

const CHANNELS_TOML: &str = "[channels.news]\nrooms = ['news']\nclass = 'live'\n[channels.orders]\n
                        rooms = ['orders:{user}']\nclass = 'recoverable'\n";

/// Starts a node that sends `events` to the hook server and has the channels in `CHANNELS_TOML`.
async fn start_node_with_hook(server: &MockWebhookServer, events: &[&str]) -> RunningNode {
    let tables = server.config_toml(events) + CHANNELS_TOML;
    let node = NodeBuilder::new().with_setting("limits.events_per_minute_per_user", 0);
    node.toml_tables(&tables).start().await
}

fn ack_error_code(ack: &Value) -> &str {
    assert_eq!(ack["ok"], false, "{ack}");
    ack["error"]["code"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn hook_actions_run_before_ack() {
    let server = MockWebhookServer::start(|event| match event["event"].as_str() {
        Some("order:place") => json!({
            "ack": [{"placed": event["args"][0]["symbol"]}, 2],
            "do": [
                {"join": "desk"},
                {"emit": {"room": "desk", "event": "placed", "data": event["user"]}},
                {"leave": ["desk"]},
                {"emit": {"room": "desk", "event": "for nobody"}},
                {"emit": {"user": "ann", "event": "yours", "args": [1, {"base64": "AQI="}]}},
            ],
        }),
        Some("order:cancel") => json!({"refuse": {"code": "too_late", "message": "it is filled"}}),
        _ => Value::Null,
    });
    let server = server.await;
    let node = start_node_with_hook(&server, &["order:*"]).await;
    let mut ann = node.connect_with_new_session("ann").await;
    let ack = ann
        .emit_with_ack("order:place", json!([{"symbol": "AAPL"}, 1.5]))
        .await;
    assert_eq!(ack, [json!({"placed": "AAPL"}), json!(2)]);
    // The emits arrived before the ack.
    assert_eq!(ann.expect_event("placed").await.args[0], "ann");
    assert_eq!(ann.expect_event("yours").await.args[0], 1);

    let ack = ann.emit_and_await_reply("order:cancel", json!({})).await;
    assert_eq!(
        ack["error"],
        json!({"code": "too_late", "message": "it is filled"})
    );
    ann.emit("order:cancel", json!([])).await;
    assert_eq!(ann.expect_event("error").await.args[0]["code"], "too_late");
    assert_eq!(
        ann.emit_with_ack("order:other", json!([])).await,
        [] as [Value; 0]
    );
    assert_eq!(
        ack_error_code(&ann.emit_and_await_reply("other", json!({})).await),
        "unknown_event"
    );
    // Clients cannot send events that are reserved for the node.
    let ack = ann.emit_and_await_reply("snapshot:news", json!({})).await;
    assert_eq!(ack_error_code(&ack), "unknown_event");

    let first = &server.received_events()[0];
    assert_eq!(first["args"], json!([{"symbol": "AAPL"}, 1.5]));
    let metadata = [
        &first["socket"],
        &first["user"],
        &first["namespace"],
        &first["ack"],
    ];
    assert_eq!(
        metadata,
        [&json!(ann.sid()), &json!("ann"), &json!("/"), &json!(true)]
    );
}

#[tokio::test]
async fn events_are_sequential_per_client_and_batched_across_clients() {
    let server = MockWebhookServer::start(|event| json!({"ack": [event["args"][0]]})).await;
    server.set_response_delay(Duration::from_millis(50));
    let node = start_node_with_hook(&server, &["*"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.connect_with_new_session(&format!("u{user}")).await);
    }
    let start = Instant::now();
    for number in 0..20 {
        for client in &mut clients {
            client.emit("e", json!([number])).await;
        }
    }
    for client in &mut clients {
        assert_eq!(client.emit_and_await_reply("last", json!("l")).await, "l");
    }
    let took = start.elapsed();
    let requests = server.received_requests();
    assert!(
        requests.len() < 100,
        "events were not batched: {} requests",
        requests.len()
    );
    check_latency(took, Duration::from_secs(5));
    for client in &clients {
        let events = server.received_events();
        let client_events = events.iter().filter(|it| it["socket"] == client.sid());
        let (args, seqs): (Vec<_>, Vec<_>) = client_events
            .map(|it| (it["args"][0].clone(), it["seq"].as_u64()))
            .unzip();
        let expected: Vec<Value> = (0..20).map(Value::from).chain([json!("l")]).collect();
        assert_eq!(args, expected);
        assert!(seqs.is_sorted_by(|a, b| a < b));
    }
}

#[tokio::test]
async fn hook_authorizes_subscriptions_and_supplies_snapshots() {
    let server =
        MockWebhookServer::start(
            |event| match (event["event"].as_str(), event["user"].as_str()) {
                (Some("subscribe:news"), Some("eve")) => json!({"refuse": {"message": "not you"}}),
                (Some("snapshot:news"), _) => {
                    json!({"snapshot": {"of": event["rooms"], "n": 1.50}})
                }
                _ => json!({}),
            },
        );
    let server = server.await;
    let node = start_node_with_hook(
        &server,
        &["subscribe:news", "snapshot:*", "subscribe:orders"],
    )
    .await;
    let mut eve = node.connect_with_new_session("eve").await;
    let ack = eve.emit_and_await_reply("subscribe:news", json!({})).await;
    assert_eq!(
        ack["error"],
        json!({"code": "forbidden", "message": "not you"})
    );
    let mut ann = node.connect_with_new_session("ann").await;
    let ack = ann.subscribe("news", json!({})).await;
    assert_eq!(ack["snapshot"], json!({"of": ["news"], "n": 1.5}));
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.expect_event("headline").await;
    eve.assert_no_event_for(Duration::from_millis(200)).await;
    assert_eq!(
        ann.emit_and_await_reply("unsubscribe:news", json!({}))
            .await["ok"],
        true
    );
    // The hook returns no snapshot for this channel.
    let ack = ann
        .emit_and_await_reply("subscribe:orders", json!({}))
        .await;
    assert_eq!(ack["snapshot"], Value::Null);
    server.fail_next_requests(500, 1);
    let ack = eve
        .emit_and_await_reply("subscribe:orders", json!({}))
        .await;
    assert_eq!(
        ack_error_code(&ack),
        "unavailable",
        "a failed hook must not authorize a subscription"
    );
}

#[tokio::test]
async fn only_transient_failures_are_retried_with_same_id() {
    let mut server = MockWebhookServer::start(|_| json!({"ack": ["ok"]})).await;
    let node = start_node_with_hook(&server, &["*"]).await;
    let mut ann = node.connect_with_new_session("ann").await;
    for status in [429, 502, 503, 504] {
        server.fail_next_requests(status, 2);
        assert_eq!(ann.emit_and_await_reply("e", json!(status)).await, "ok");
        let events = server.received_events();
        let ids: Vec<_> = events.iter().filter(|it| it["args"][0] == status).collect();
        assert_eq!(ids.len(), 3);
        assert!(ids.iter().all(|it| it["id"] == ids[0]["id"]));
    }
    for status in [302, 400, 500] {
        server.fail_next_requests(status, 1);
        let ack = ann.emit_and_await_reply("e", json!(status)).await;
        assert_eq!(ack_error_code(&ack), "unavailable");
        let events = server.received_events();
        let count = events.iter().filter(|it| it["args"][0] == status).count();
        assert_eq!(count, 1, "{status}");
    }
    server.shutdown().await;
    ann.emit("e", json!(["while it is away"])).await;
    sleep(Duration::from_millis(500)).await;
    server.listen().await;
    assert_eq!(ann.emit_and_await_reply("e", json!("after")).await, "ok");
    server.wait_for_events("e", 1).await;
    let all = server.received_events();
    assert!(all.iter().any(|it| it["args"][0] == "while it is away"));

    server.shutdown().await;
    let start = Instant::now();
    assert_eq!(
        ack_error_code(&ann.emit_and_await_reply("e", json!("for long")).await),
        "unavailable"
    );
    assert!(
        start.elapsed() >= Duration::from_secs(2),
        "gave up without retrying"
    );
    let health = node.fetch_health_report().await;
    let last_error = health["hooks"][0]["trouble"]
        .as_str()
        .expect("hook reports an error");
    assert!(last_error.contains("refused"), "{last_error}");
}

#[tokio::test]
async fn slow_hook_has_bounded_queue_and_does_not_block_other_work() {
    let server = MockWebhookServer::start(|_| Value::Null).await;
    server.set_response_delay(Duration::from_secs(60));
    let node = start_node_with_hook(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..101 {
        clients.push(node.connect_with_new_session(&format!("u{user}")).await);
    }
    for client in &mut clients {
        for number in 0..100 {
            client.emit("e", json!([number])).await;
        }
    }
    let first = &mut clients[0];
    assert_eq!(
        ack_error_code(&first.emit_and_await_reply("e", json!({})).await),
        "unavailable"
    );
    let start = Instant::now();
    first.subscribe("news", json!({})).await;
    node.connect_with_new_session("late").await;
    let took = start.elapsed();
    check_latency(took, Duration::from_secs(2));
    let error_event = first.expect_event("error").await;
    assert_eq!(error_event.args[0]["code"], "unavailable");
}

#[tokio::test]
async fn connect_hook_accepts_or_rejects_client() {
    let server = MockWebhookServer::start(|event| {
        if event["event"] == "connect" && event["user"] == "eve" {
            return json!({"refuse": {"code": "banned", "message": "go away"}});
        }
        json!({"do": [{"emit": {"room": event["socket"], "event": "welcome"}}]})
    });
    let server = server.await;
    let node = start_node_with_hook(&server, &["connect"]).await;
    let eve = node
        .client_builder()
        .auth(node.create_session("eve").await.auth_payload());
    let error = eve.expect_connect_error().await;
    assert_eq!(
        error,
        json!({"message": "go away", "data": {"code": "banned"}})
    );

    node.connect_with_new_session("ann")
        .await
        .expect_event("welcome")
        .await;
    let event = server.wait_for_events("connect", 2).await.remove(1);
    assert_eq!(event["args"][0]["recovered"], false);
    assert_eq!(event["args"][0]["transport"], "websocket");

    server.fail_next_requests(500, 1);
    let ann = node
        .client_builder()
        .auth(node.create_session("ann").await.auth_payload());
    assert!(
        ann.connect().await.is_err(),
        "connect must fail while the hook fails"
    );
    ann.connect()
        .await
        .expect("receive response")
        .expect_event("welcome")
        .await;
}

#[tokio::test]
async fn events_are_buffered_until_connect_hook_accepts() {
    let server = MockWebhookServer::start(|event| json!({"do": [{"join": event["user"]}]})).await;
    server.set_response_delay(Duration::from_millis(400));
    let node = start_node_with_hook(&server, &["connect"]).await;
    let session = node.create_session("ann").await;
    let (mut ann, ()) = tokio::join!(node.connect_client(&session), async {
        server.wait_for_events("connect", 1).await;
        node.emit(json!({"user": "ann", "event": "meanwhile"}))
            .await;
    });
    ann.expect_event("meanwhile").await;
    node.emit(json!({"room": "ann", "event": "joined"})).await;
    ann.expect_event("joined").await;
}

#[tokio::test]
async fn recovered_client_joins_rooms_before_hook_emits() {
    let server = MockWebhookServer::start(|event| {
        let room = match event["args"][0]["recovered"].as_bool() {
            Some(true) => "orders:desk",
            _ => "orders:all",
        };
        json!({"do": [{"join": room}, {"emit": {"room": room, "event": "for", "data": room}}]})
    });
    let server = server.await;
    let tables = server.config_toml(&["connect"])
        + "[channels.orders]\nrooms = ['orders:{room}']\nopen = true\nclass = 'recoverable'\n";
    let node = NodeBuilder::new().toml_tables(&tables).start().await;
    let session = node.create_session("ann").await;
    let mut ann = node.connect_client(&session).await;
    assert_eq!(ann.expect_event("for").await.args[0], "orders:all");
    for _ in 0..2 {
        let recovery = ann.drop_connection();
        node.emit(json!({"room": "orders:all", "event": "missed"}))
            .await;
        let start = Instant::now();
        ann = node.reconnect_client(&session, &recovery).await;
        let took = start.elapsed();
        check_latency(took, Duration::from_secs(2));
        assert!(ann.is_recovered());
        ann.expect_event("missed").await;
        assert_eq!(ann.expect_event("for").await.args[0], "orders:desk");
        node.emit(json!({"room": "orders:desk", "event": "later"}))
            .await;
        ann.expect_event("later").await;
    }
}

#[tokio::test]
async fn logout_during_connect_hook_closes_connection() {
    const HOOK_DELAY: Duration = Duration::from_secs(1);
    let server = MockWebhookServer::start(|_| json!({})).await;
    server.set_response_delay(HOOK_DELAY);
    let node = start_node_with_hook(&server, &["connect"]).await;
    eventually("a logout precedes the hook's response", async || {
        let session = node.create_session("ann").await;
        let ann = node.client_builder().auth(session.auth_payload());
        let earlier_count = server.received_events().len();
        let start = Instant::now();
        let (first, logged_out_after) = tokio::join!(ann.connect(), async {
            server.wait_for_events("connect", earlier_count + 1).await;
            node.delete_session(&session).await;
            start.elapsed()
        });
        if !matches!(first, Err(ConnectFailure::TransportClosed(_))) {
            // Repeat only an attempt that was held up for longer than the hook takes.
            assert!(logged_out_after >= HOOK_DELAY, "{:?}", first.err());
            return false;
        }
        ann.expect_connect_error().await;
        true
    })
    .await;
}

#[tokio::test]
async fn unsubscribe_cancels_pending_subscription() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    server.set_response_delay(Duration::from_millis(300));
    let node = start_node_with_hook(&server, &["subscribe:news"]).await;
    let mut ann = node.connect_with_new_session("ann").await;
    ann.emit("subscribe:news", json!([])).await;
    assert_eq!(
        ann.emit_and_await_reply("unsubscribe:news", json!({}))
            .await["ok"],
        true
    );
    server.wait_for_events("subscribe:news", 1).await;
    sleep(Duration::from_millis(600)).await;
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.assert_no_event_for(Duration::from_millis(300)).await;
    assert_eq!(
        ann.emit_and_await_reply("subscribe:news", json!({})).await["joined"],
        json!(["news"])
    );
}

#[tokio::test]
async fn malformed_result_does_not_fail_other_events() {
    let server = MockWebhookServer::start(|event| match event["args"][0].as_str() {
        // A malformed result, which is handled like invalid JSON.
        Some("bad") => json!({"ack": "no list"}),
        _ => json!({"ack": [event["args"][0]]}),
    });
    let server = server.await;
    server.set_response_delay(Duration::from_millis(100));
    let node = start_node_with_hook(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.connect_with_new_session(&format!("u{user}")).await);
    }
    let requests = clients
        .iter_mut()
        .enumerate()
        .map(async |(number, client)| {
            let arg = if number == 5 { "bad" } else { "good" };
            client.emit_and_await_reply("e", json!(arg)).await
        });
    let acks = join_all(requests).await;
    for (number, ack) in acks.iter().enumerate() {
        match number {
            5 => assert_eq!(ack_error_code(ack), "unavailable"),
            _ => assert_eq!(ack, "good"),
        }
    }
}

#[tokio::test]
async fn disconnect_is_reported_after_crash_unless_client_recovers() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let mut node = start_node_with_hook(&server, &["connect", "disconnect"]).await;
    let session = node.create_session("ann").await;
    let ann = node.connect_client(&session).await;
    let sid = ann.sid().to_owned();
    let recovery = ann.drop_connection();
    eventually("the node has removed the socket", async || {
        node.api_get("/api/v1/users/ann").await["sockets"] == json!([])
    })
    .await;
    let ann = node.reconnect_client(&session, &recovery).await;
    assert!(ann.is_recovered());
    let bob = node.connect_with_new_session("bob").await;
    let bob_sid = bob.sid().to_owned();
    server.wait_for_events("connect", 3).await;
    let start = Instant::now();
    bob.disconnect().await;
    let event = server.wait_for_events("disconnect", 1).await.remove(0);
    assert_eq!(
        event["socket"], bob_sid,
        "ann recovered, so only bob disconnects"
    );
    assert_eq!(event["args"], json!(["client namespace disconnect"]));
    assert!(
        start.elapsed() >= Duration::from_secs(2),
        "disconnect was reported before the recovery grace period ended"
    );

    // Two clients are connected during the crash, and one of them recovers.
    let cleo = node.connect_with_new_session("cleo").await;
    let cleo_sid = cleo.sid().to_owned();
    server.wait_for_events("connect", 4).await;
    node.force_kill();
    let recovery = ann.drop_connection();
    // The hook's URL changes across the restart.
    let tables = server.config_toml(&["connect", "disconnect"]);
    node.replace_toml_tables(&(CHANNELS_TOML.to_owned() + &tables.replace("/hook", "/moved")));
    node.start_again().await;
    let ann = node.reconnect_client(&session, &recovery).await;
    assert!(ann.is_recovered() && ann.sid() == sid);
    // Fail the first delivery to force a retry.
    server.fail_next_requests(500, 1);
    server.wait_for_events("disconnect", 2).await;
    let disconnects = server.wait_for_events("disconnect", 3).await;
    let sockets: Vec<_> = disconnects.iter().map(|it| it["socket"].clone()).collect();
    assert_eq!(sockets, [json!(bob_sid), json!(cleo_sid), json!(cleo_sid)]);
    assert_eq!(
        disconnects[1]["id"], disconnects[2]["id"],
        "a retry must reuse the event id"
    );
    let last = server
        .received_requests()
        .pop()
        .expect("at least one hook request");
    assert_eq!(last.path, "/moved");
}

#[tokio::test]
async fn secret_in_hook_url_is_redacted() {
    const URL_SECRET: &str = "9f86d081884c7d65";
    let server = MockWebhookServer::start(|_| Value::Null).await;
    let one = format!("/hooks/{URL_SECRET}?token=very-{URL_SECRET}");
    let two = format!("/hooks/other-{URL_SECRET}?token={URL_SECRET}");
    let tables = [("e", &one), ("f", &two)];
    let tables = tables.map(|(event, path)| server.config_toml(&[event]).replace("/hook", path));
    let tables = tables.concat();
    let node = NodeBuilder::new().toml_tables(&tables).start().await;
    server.fail_next_requests(500, 1);
    let mut ann = node.connect_with_new_session("ann").await;
    assert_eq!(
        ack_error_code(&ann.emit_and_await_reply("e", json!(1)).await),
        "unavailable"
    );
    assert_eq!(server.received_requests()[0].path, one);

    let metrics = node.fetch_metrics_page().await;
    let redacted = server.url().replace("/hook", "/hooks/***?token=***");
    for url in [redacted.clone(), format!("{redacted} (2)")] {
        let sample = format!("tidings_hook_waiting{{url={url:?}}} 0");
        assert!(metrics.contains(&sample), "{metrics}");
    }
    let health = node.fetch_health_report().await;
    assert_eq!(health["hooks"][0]["url"], redacted);
    let mut outputs = vec![metrics, health.to_string(), node.log_output()];
    for command in ["check", "doctor"] {
        let (_, out, err) = node.run_cli(&[command], "");
        assert!(out.contains(&redacted), "{command}: {out}{err}");
        outputs.extend([out, err]);
    }
    assert!(outputs[2].contains("hook request failed"), "{}", outputs[2]);
    for text in outputs {
        assert!(!text.contains(URL_SECRET), "{text}");
    }
}

#[tokio::test]
async fn connect_storm_succeeds_with_slow_hook() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    // The server handles events sequentially, so a full batch would exceed the request timeout.
    server.set_per_event_delay(Duration::from_millis(40));
    let tables = server.config_toml(&["connect"]);
    let node = NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .toml_tables(&tables);
    let node = node.start().await;
    let connects = (0..400).map(async |user| {
        let auth = json!({"userId": format!("u{user}")});
        node.client_builder().auth(auth).connect().await
    });
    let results = join_all(connects).await;
    let failed = results.iter().filter(|results| results.is_err()).count();
    assert_eq!(failed, 0);
}

#[tokio::test]
async fn hook_failures_do_not_count_against_connection_limit() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let tables = server.config_toml(&["connect"]);
    let node = NodeBuilder::new().with_setting("limits.connections_per_minute_per_ip", 3);
    let node = node.toml_tables(&tables).start().await;
    let session = node.create_session("ann").await;
    server.fail_next_requests(500, 30);
    for _ in 0..30 {
        let failure = node
            .client_builder()
            .auth(session.auth_payload())
            .connect()
            .await;
        assert!(
            matches!(failure, Err(ConnectFailure::TransportClosed(_))),
            "{:?}",
            failure.err()
        );
    }
    node.connect_client(&session).await;
}

#[tokio::test]
async fn intermittent_failure_is_logged_once() {
    let server = MockWebhookServer::start(|event| match event["args"][0].as_u64() {
        Some(number) if number % 10 == 0 => json!({"ack": "no list"}),
        _ => json!({"ack": null, "refuse": null, "snapshot": null, "do": null}),
    });
    let server = server.await;
    let node = start_node_with_hook(&server, &["e"]).await;
    let mut ann = node.connect_with_new_session("ann").await;
    for number in 0..100 {
        let ack = ann.emit_with_ack("e", json!([number])).await;
        assert_eq!(ack.is_empty(), number % 10 != 0, "{ack:?}");
    }
    let log = node.log_output();
    let lines: Vec<_> = log.lines().filter(|it| it.contains("hook")).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].contains("`results[0].ack` is a string; it must be a list"));
    assert!(lines[1].contains("hook has recovered"));
}

#[tokio::test]
async fn hook_failure_during_upgrade_closes_websocket() {
    const SOCKET_IO_PATH: &str = "/socket.io/";
    let server = MockWebhookServer::start(|_| json!({})).await;
    server.set_response_delay(Duration::from_secs(1));
    server.fail_next_requests(500, 1);
    let node = start_node_with_hook(&server, &["connect"]).await;
    let session = node.create_session("ann").await;
    let (polling, _) = EnginePollingClient::open(node.public_address(), SOCKET_IO_PATH).await;
    let mut ws = EngineWsClient::connect(
        node.public_address(),
        SOCKET_IO_PATH,
        &polling.upgrade_query(),
    )
    .await;
    ws.send("2probe").await;
    assert_eq!(ws.recv_text().await, "3probe");
    assert_eq!(polling.poll().await, ["6"]);
    // Send the CONNECT only now, so that the hook cannot fail before the probe.
    polling
        .send(&[&format!("40{}", session.auth_payload())])
        .await;
    server.wait_for_events("connect", 1).await;
    // A browser client has stopped polling by now and would not notice the polling session ending.
    ws.assert_silent_for(Duration::from_millis(1500)).await;
    ws.send("5").await;
    ws.wait_for_close().await;
}

#[tokio::test]
async fn integer_ids_are_accepted_and_invalid_requests_skip_hook() {
    let server = MockWebhookServer::start(|_| json!({})).await;
    let tables = server.config_toml(&["subscribe:project"])
        + "[channels.project]\nrooms = ['project:{id}']\nclass = 'live'";
    let node = NodeBuilder::new().toml_tables(&tables).start().await;
    let session = node.create_session_from_body(json!({"userId": 7})).await;
    let mut client = node.connect_client(&session).await;
    let ack = client
        .emit_and_await_reply("subscribe:project", json!({"id": 4.2}))
        .await;
    assert_eq!(ack_error_code(&ack), "invalid_params");
    let ack = client
        .subscribe("project", json!({"id": 42, "userId": 7}))
        .await;
    assert_eq!(ack["joined"], json!(["42"]));
    let requests: Vec<Value> = server
        .received_events()
        .iter()
        .map(|it| it["rooms"].clone())
        .collect();
    assert_eq!(requests, [json!(["project:42"])]);
    for target in [
        json!({"user": 7}),
        json!({"users": [7, "bob"], "except": 8}),
    ] {
        let mut emit = target;
        emit["event"] = json!("e");
        node.emit(emit).await;
        client.expect_event("e").await;
    }
}
