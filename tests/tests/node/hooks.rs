//! Tests for hooks: HTTP callbacks that notify an application of clients and let it handle their
//! events.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::{EnginePolling, EngineWs, HookServer, Node, RunningNode, sio::ConnectFailure};
use tokio::time::sleep;

const CHANNELS: &str = "[channels.news]\nrooms = ['news']\n[channels.orders]\n
                        rooms = ['orders:{user}']\nclass = 'recoverable'\n";

/// Starts a node that sends `events` to the hook server and has the channels in `CHANNELS`.
async fn node(server: &HookServer, events: &[&str]) -> RunningNode {
    let tables = server.config_toml(events) + CHANNELS;
    let node = Node::new().config("limits.events_per_minute_per_user", 0);
    node.tables(&tables).start().await
}

fn error_code(ack: &Value) -> &str {
    assert_eq!(ack["ok"], false, "{ack}");
    ack["error"]["code"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn hook_actions_run_before_ack() {
    let server = HookServer::start(|event| match event["event"].as_str() {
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
    let node = node(&server, &["order:*"]).await;
    let mut ann = node.connect_new_session("ann").await;
    let ack = ann
        .emit_with_ack("order:place", json!([{"symbol": "AAPL"}, 1.5]))
        .await;
    assert_eq!(ack, [json!({"placed": "AAPL"}), json!(2)]);
    // The emits arrived before the ack.
    assert_eq!(ann.expect("placed").await.args[0], "ann");
    assert_eq!(ann.expect("yours").await.args[0], 1);

    let ack = ann.call("order:cancel", json!({})).await;
    assert_eq!(
        ack["error"],
        json!({"code": "too_late", "message": "it is filled"})
    );
    ann.emit("order:cancel", json!([])).await;
    assert_eq!(ann.expect("error").await.args[0]["code"], "too_late");
    assert_eq!(
        ann.emit_with_ack("order:other", json!([])).await,
        [] as [Value; 0]
    );
    assert_eq!(
        error_code(&ann.call("other", json!({})).await),
        "unknown_event"
    );
    // Clients cannot send events that are reserved for the node.
    let ack = ann.call("snapshot:news", json!({})).await;
    assert_eq!(error_code(&ack), "unknown_event");

    let first = &server.events()[0];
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
    let server = HookServer::start(|event| json!({"ack": [event["args"][0]]})).await;
    server.set_delay(Duration::from_millis(50));
    let node = node(&server, &["*"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.connect_new_session(&format!("u{user}")).await);
    }
    let start = Instant::now();
    for number in 0..20 {
        for client in &mut clients {
            client.emit("e", json!([number])).await;
        }
    }
    for client in &mut clients {
        assert_eq!(client.call("last", json!("l")).await, "l");
    }
    let took = start.elapsed();
    let requests = server.requests();
    assert!(
        requests.len() < 100,
        "events were not batched: {} requests",
        requests.len()
    );
    assert!(
        took < Duration::from_secs(5),
        "clients waited for one another: {took:?}"
    );
    for client in &clients {
        let events = server.events();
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
        HookServer::start(
            |event| match (event["event"].as_str(), event["user"].as_str()) {
                (Some("subscribe:news"), Some("eve")) => json!({"refuse": {"message": "not you"}}),
                (Some("snapshot:news"), _) => {
                    json!({"snapshot": {"of": event["rooms"], "n": 1.50}})
                }
                _ => Value::Null,
            },
        );
    let server = server.await;
    let node = node(
        &server,
        &["subscribe:news", "snapshot:*", "subscribe:orders"],
    )
    .await;
    let mut eve = node.connect_new_session("eve").await;
    let ack = eve.call("subscribe:news", json!({})).await;
    assert_eq!(
        ack["error"],
        json!({"code": "forbidden", "message": "not you"})
    );
    let mut ann = node.connect_new_session("ann").await;
    let ack = ann.subscribe("news", json!({})).await;
    assert_eq!(ack["snapshot"], json!({"of": ["news"], "n": 1.5}));
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.expect("headline").await;
    eve.assert_silent_for(Duration::from_millis(200)).await;
    assert_eq!(ann.call("unsubscribe:news", json!({})).await["ok"], true);
    // The hook returns no snapshot for this channel.
    let ack = ann.call("subscribe:orders", json!({})).await;
    assert_eq!(ack["snapshot"], Value::Null);
    server.fail_next(500, 1);
    let ack = eve.call("subscribe:orders", json!({})).await;
    assert_eq!(
        error_code(&ack),
        "unavailable",
        "a failed hook must not authorize a subscription"
    );
}

#[tokio::test]
async fn only_transient_failures_are_retried_with_same_id() {
    let mut server = HookServer::start(|_| json!({"ack": ["ok"]})).await;
    let node = node(&server, &["*"]).await;
    let mut ann = node.connect_new_session("ann").await;
    for status in [429, 502, 503, 504] {
        server.fail_next(status, 2);
        assert_eq!(ann.call("e", json!(status)).await, "ok");
        let events = server.events();
        let ids: Vec<_> = events.iter().filter(|it| it["args"][0] == status).collect();
        assert_eq!(ids.len(), 3);
        assert!(ids.iter().all(|it| it["id"] == ids[0]["id"]));
    }
    for status in [302, 400, 500] {
        server.fail_next(status, 1);
        let ack = ann.call("e", json!(status)).await;
        assert_eq!(error_code(&ack), "unavailable");
        let events = server.events();
        let count = events.iter().filter(|it| it["args"][0] == status).count();
        assert_eq!(count, 1, "{status}");
    }
    server.shutdown().await;
    ann.emit("e", json!(["while it is away"])).await;
    sleep(Duration::from_millis(500)).await;
    server.listen().await;
    assert_eq!(ann.call("e", json!("after")).await, "ok");
    server.wait_for_events("e", 1).await;
    let all = server.events();
    assert!(all.iter().any(|it| it["args"][0] == "while it is away"));

    server.shutdown().await;
    let start = Instant::now();
    assert_eq!(
        error_code(&ann.call("e", json!("for long")).await),
        "unavailable"
    );
    assert!(
        start.elapsed() >= Duration::from_secs(2),
        "gave up without retrying"
    );
    let health = node.health().await;
    let last_error = health["hooks"][0]["trouble"]
        .as_str()
        .expect("hook reports an error");
    assert!(last_error.contains("refused"), "{last_error}");
}

#[tokio::test]
async fn slow_hook_has_bounded_queue_and_blocks_nothing_else() {
    let server = HookServer::start(|_| Value::Null).await;
    server.set_delay(Duration::from_secs(60));
    let node = node(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..101 {
        clients.push(node.connect_new_session(&format!("u{user}")).await);
    }
    for client in &mut clients {
        for number in 0..100 {
            client.emit("e", json!([number])).await;
        }
    }
    let first = &mut clients[0];
    assert_eq!(error_code(&first.call("e", json!({})).await), "unavailable");
    let start = Instant::now();
    first.subscribe("news", json!({})).await;
    node.connect_new_session("late").await;
    let took = start.elapsed();
    assert!(
        took < Duration::from_secs(2),
        "other clients were blocked for {took:?}"
    );
    let error_event = first.expect("error").await;
    assert_eq!(error_event.args[0]["code"], "unavailable");
}

#[tokio::test]
async fn connect_hook_accepts_or_rejects_client() {
    let server = HookServer::start(|event| {
        if event["event"] == "connect" && event["user"] == "eve" {
            return json!({"refuse": {"code": "banned", "message": "go away"}});
        }
        json!({"do": [{"emit": {"room": event["socket"], "event": "welcome"}}]})
    });
    let server = server.await;
    let node = node(&server, &["connect"]).await;
    let eve = node.client().auth(node.session("eve").await.auth());
    let error = eve.connect_error().await;
    assert_eq!(
        error,
        json!({"message": "go away", "data": {"code": "banned"}})
    );

    node.connect_new_session("ann")
        .await
        .expect("welcome")
        .await;
    let event = server.wait_for_events("connect", 2).await.remove(1);
    assert_eq!(event["args"][0]["recovered"], false);
    assert_eq!(event["args"][0]["transport"], "websocket");

    server.fail_next(500, 1);
    let ann = node.client().auth(node.session("ann").await.auth());
    assert!(
        ann.connect().await.is_err(),
        "connect must fail while the hook fails"
    );
    ann.connect()
        .await
        .expect("receive response")
        .expect("welcome")
        .await;
}

#[tokio::test]
async fn events_are_buffered_until_connect_hook_accepts() {
    let server = HookServer::start(|event| json!({"do": [{"join": event["user"]}]})).await;
    server.set_delay(Duration::from_millis(400));
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let (mut ann, ()) = tokio::join!(node.connect(&session), async {
        sleep(Duration::from_millis(200)).await;
        node.emit(json!({"user": "ann", "event": "meanwhile"}))
            .await;
    });
    ann.expect("meanwhile").await;
    node.emit(json!({"room": "ann", "event": "joined"})).await;
    ann.expect("joined").await;
}

#[tokio::test]
async fn recovered_client_joins_rooms_before_hook_emits() {
    let server = HookServer::start(|event| {
        let room = match event["args"][0]["recovered"].as_bool() {
            Some(true) => "orders:desk",
            _ => "orders:all",
        };
        json!({"do": [{"join": room}, {"emit": {"room": room, "event": "for", "data": room}}]})
    });
    let server = server.await;
    let tables = server.config_toml(&["connect"])
        + "[channels.orders]\nrooms = ['orders:{room}']\nclass = 'recoverable'\n";
    let node = Node::new().tables(&tables).start().await;
    let session = node.session("ann").await;
    let mut ann = node.connect(&session).await;
    assert_eq!(ann.expect("for").await.args[0], "orders:all");
    for _ in 0..2 {
        let recovery = ann.drop_connection();
        node.emit(json!({"room": "orders:all", "event": "missed"}))
            .await;
        let start = Instant::now();
        ann = node.reconnect(&session, &recovery).await;
        let took = start.elapsed();
        assert!(took < Duration::from_secs(2), "{took:?}");
        assert!(ann.recovered());
        ann.expect("missed").await;
        assert_eq!(ann.expect("for").await.args[0], "orders:desk");
        node.emit(json!({"room": "orders:desk", "event": "later"}))
            .await;
        ann.expect("later").await;
    }
}

#[tokio::test]
async fn logout_during_connect_hook_closes_connection() {
    let server = HookServer::start(|_| Value::Null).await;
    server.set_delay(Duration::from_secs(1));
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let ann = node.client().auth(session.auth());
    let (first, ()) = tokio::join!(ann.connect(), async {
        server.wait_for_events("connect", 1).await;
        node.end_session(&session).await;
    });
    assert!(matches!(first, Err(ConnectFailure::Closed(_))));
    ann.connect_error().await;
}

#[tokio::test]
async fn unsubscribe_cancels_pending_subscription() {
    let server = HookServer::start(|_| Value::Null).await;
    server.set_delay(Duration::from_millis(300));
    let node = node(&server, &["subscribe:news"]).await;
    let mut ann = node.connect_new_session("ann").await;
    ann.emit("subscribe:news", json!([])).await;
    assert_eq!(ann.call("unsubscribe:news", json!({})).await["ok"], true);
    server.wait_for_events("subscribe:news", 1).await;
    sleep(Duration::from_millis(600)).await;
    node.emit(json!({"room": "news", "event": "headline"}))
        .await;
    ann.assert_silent_for(Duration::from_millis(300)).await;
    assert_eq!(
        ann.call("subscribe:news", json!({})).await["joined"],
        json!(["news"])
    );
}

#[tokio::test]
async fn malformed_result_does_not_fail_other_events() {
    let server = HookServer::start(|event| match event["args"][0].as_str() {
        // A malformed result, which is handled like invalid JSON.
        Some("bad") => json!({"ack": "no list"}),
        _ => json!({"ack": [event["args"][0]]}),
    });
    let server = server.await;
    server.set_delay(Duration::from_millis(100));
    let node = node(&server, &["e"]).await;
    let mut clients = Vec::new();
    for user in 0..10 {
        clients.push(node.connect_new_session(&format!("u{user}")).await);
    }
    let requests = clients
        .iter_mut()
        .enumerate()
        .map(async |(number, client)| {
            let arg = if number == 5 { "bad" } else { "good" };
            client.call("e", json!(arg)).await
        });
    let acks = join_all(requests).await;
    for (number, ack) in acks.iter().enumerate() {
        match number {
            5 => assert_eq!(error_code(ack), "unavailable"),
            _ => assert_eq!(ack, "good"),
        }
    }
}

#[tokio::test]
async fn disconnect_is_reported_after_crash_unless_client_recovers() {
    let server = HookServer::start(|_| Value::Null).await;
    let mut node = node(&server, &["connect", "disconnect"]).await;
    let session = node.session("ann").await;
    let ann = node.connect(&session).await;
    let sid = ann.sid().to_owned();
    let recovery = ann.drop_connection();
    sleep(Duration::from_secs(1)).await;
    let ann = node.reconnect(&session, &recovery).await;
    assert!(ann.recovered());
    let bob = node.connect_new_session("bob").await;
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
    let cleo = node.connect_new_session("cleo").await;
    let cleo_sid = cleo.sid().to_owned();
    server.wait_for_events("connect", 4).await;
    node.kill9();
    let recovery = ann.drop_connection();
    // The hook's URL changes across the restart.
    let tables = server.config_toml(&["connect", "disconnect"]);
    node.replace_tables(&(CHANNELS.to_owned() + &tables.replace("/hook", "/moved")));
    node.start_again().await;
    let ann = node.reconnect(&session, &recovery).await;
    assert!(ann.recovered() && ann.sid() == sid);
    // Fail the first delivery to force a retry.
    server.fail_next(500, 1);
    server.wait_for_events("disconnect", 2).await;
    let disconnects = server.wait_for_events("disconnect", 3).await;
    let sockets: Vec<_> = disconnects.iter().map(|it| it["socket"].clone()).collect();
    assert_eq!(sockets, [json!(bob_sid), json!(cleo_sid), json!(cleo_sid)]);
    assert_eq!(
        disconnects[1]["id"], disconnects[2]["id"],
        "a retry must reuse the event id"
    );
    let last = server.requests().pop().expect("at least one hook request");
    assert_eq!(last.path, "/moved");
}

#[tokio::test]
async fn secret_in_hook_url_is_redacted() {
    const SECRET: &str = "9f86d081884c7d65";
    let server = HookServer::start(|_| Value::Null).await;
    let one = format!("/hooks/{SECRET}?token=very-{SECRET}");
    let two = format!("/hooks/other-{SECRET}?token={SECRET}");
    let tables = [("e", &one), ("f", &two)];
    let tables = tables.map(|(event, path)| server.config_toml(&[event]).replace("/hook", path));
    let tables = tables.concat();
    let node = Node::new().tables(&tables).start().await;
    server.fail_next(500, 1);
    let mut ann = node.connect_new_session("ann").await;
    assert_eq!(error_code(&ann.call("e", json!(1)).await), "unavailable");
    assert_eq!(server.requests()[0].path, one);

    let metrics = node.metrics().await;
    let redacted = server.url().replace("/hook", "/hooks/***?token=***");
    for url in [redacted.clone(), format!("{redacted} (2)")] {
        let sample = format!("tidings_hook_waiting{{url={url:?}}} 0");
        assert!(metrics.contains(&sample), "{metrics}");
    }
    let health = node.health().await;
    assert_eq!(health["hooks"][0]["url"], redacted);
    let mut outputs = vec![metrics, health.to_string(), node.log()];
    for command in ["check", "doctor"] {
        let (_, out, err) = node.command(&[command], "");
        assert!(out.contains(&redacted), "{command}: {out}{err}");
        outputs.extend([out, err]);
    }
    assert!(outputs[2].contains("hook request failed"), "{}", outputs[2]);
    for text in outputs {
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[tokio::test]
async fn connect_storm_succeeds_with_slow_hook() {
    let server = HookServer::start(|_| Value::Null).await;
    // The server handles events sequentially, so a full batch would exceed the request timeout.
    server.set_per_event_delay(Duration::from_millis(40));
    let tables = server.config_toml(&["connect"]);
    let node = Node::new().config("auth.mode", "none").tables(&tables);
    let node = node.start().await;
    let connects = (0..400).map(async |user| {
        let auth = json!({"userId": format!("u{user}")});
        node.client().auth(auth).connect().await
    });
    let results = join_all(connects).await;
    let failed = results.iter().filter(|results| results.is_err()).count();
    assert_eq!(failed, 0);
}

#[tokio::test]
async fn hook_failures_do_not_count_against_connection_limit() {
    let server = HookServer::start(|_| Value::Null).await;
    let tables = server.config_toml(&["connect"]);
    let node = Node::new().config("limits.connections_per_minute_per_ip", 3);
    let node = node.tables(&tables).start().await;
    let session = node.session("ann").await;
    server.fail_next(500, 30);
    for _ in 0..30 {
        let failure = node.client().auth(session.auth()).connect().await;
        assert!(
            matches!(failure, Err(ConnectFailure::Closed(_))),
            "{:?}",
            failure.err()
        );
    }
    node.connect(&session).await;
}

#[tokio::test]
async fn intermittent_failure_is_logged_once() {
    let server = HookServer::start(|event| match event["args"][0].as_u64() {
        Some(number) if number % 10 == 0 => json!({"ack": "no list"}),
        _ => json!({"ack": null, "refuse": null, "snapshot": null, "do": null}),
    });
    let server = server.await;
    let node = node(&server, &["e"]).await;
    let mut ann = node.connect_new_session("ann").await;
    for number in 0..100 {
        let ack = ann.emit_with_ack("e", json!([number])).await;
        assert_eq!(ack.is_empty(), number % 10 != 0, "{ack:?}");
    }
    let log = node.log();
    let lines: Vec<_> = log.lines().filter(|it| it.contains("hook")).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].contains("`results[0].ack` is a string; it must be a list"));
    assert!(lines[1].contains("hook has recovered"));
}

#[tokio::test]
async fn hook_failure_during_upgrade_closes_websocket() {
    const PATH: &str = "/socket.io/";
    let server = HookServer::start(|_| Value::Null).await;
    server.set_delay(Duration::from_secs(1));
    server.fail_next(500, 1);
    let node = node(&server, &["connect"]).await;
    let session = node.session("ann").await;
    let (polling, _) = EnginePolling::open(node.public(), PATH).await;
    polling.send(&[&format!("40{}", session.auth())]).await;
    let mut ws = EngineWs::connect(node.public(), PATH, &polling.upgrade_query()).await;
    ws.send("2probe").await;
    assert_eq!(ws.text().await, "3probe");
    assert_eq!(polling.poll().await, ["6"]);
    // A browser client has stopped polling by now and would not notice the polling session ending.
    ws.assert_silent_for(Duration::from_millis(1500)).await;
    ws.send("5").await;
    ws.wait_for_close().await;
}

#[tokio::test]
async fn integer_ids_are_accepted_and_invalid_requests_skip_hook() {
    let server = HookServer::start(|_| Value::Null).await;
    let tables =
        server.config_toml(&["subscribe:project"]) + "[channels.project]\nrooms = ['project:{id}']";
    let node = Node::new().tables(&tables).start().await;
    let session = node.session_with(json!({"userId": 7})).await;
    let mut client = node.connect(&session).await;
    let ack = client.call("subscribe:project", json!({"id": 4.2})).await;
    assert_eq!(error_code(&ack), "invalid_params");
    let ack = client
        .subscribe("project", json!({"id": 42, "userId": 7}))
        .await;
    assert_eq!(ack["joined"], json!(["42"]));
    let requests: Vec<Value> = server
        .events()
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
        client.expect("e").await;
    }
}
