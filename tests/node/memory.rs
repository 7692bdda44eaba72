//! Tests that a node stays within its memory. These are small versions of `bench/run memory`, and
//! count bytes, not time.

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidings_tests::node::API_KEY;
use tidings_tests::{
    EnginePollingClient, EngineWsClient, NodeBuilder, RawHttpClient, RecoveryToken, RunningNode,
    SioClient, eventually,
};

const USER: &str = "ann";
const MIB: usize = 1 << 20;

const CHANNELS_TOML: &str = r#"
[channels.feed]
rooms = ["feed:{id}"]
open = true
class = "recoverable"
[channels.progress]
rooms = ["progress:{id}"]
open = true
class = "conflated"
"#;

fn node_builder() -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("auth.mode", "none")
        .with_setting("engine.ping_interval", "5m")
        .with_setting("limits.connections_per_minute_per_ip", 0)
        .with_setting("limits.events_per_minute_per_user", 0)
        .with_setting("limits.subscriptions_per_user", 0)
        .toml_tables(CHANNELS_TOML)
}

/// Returns the sum of the samples that start with `prefix`.
async fn metric(node: &RunningNode, prefix: &str) -> usize {
    let page = node.fetch_metrics_page().await;
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values
        .reduce(|sum, value| sum + value)
        .unwrap_or_else(|| panic!("no metric {prefix}")) as usize
}

async fn resident_bytes(node: &RunningNode) -> usize {
    metric(node, "process_resident_memory_bytes").await
}

async fn counted_bytes(node: &RunningNode, purpose: &str) -> usize {
    metric(node, &format!(r#"tidings_memory_bytes{{use="{purpose}""#)).await
}

async fn shed_count(node: &RunningNode, action: &str) -> usize {
    metric(
        node,
        &format!(r#"tidings_memory_shed_total{{action="{action}""#),
    )
    .await
}

async fn subscriber(node: &RunningNode, channel: &str, id: impl ToString) -> SioClient {
    let mut client = node
        .client_builder()
        .auth(json!({"userId": USER}))
        .connect()
        .await
        .expect("the client connects");
    client
        .subscribe(channel, json!({"id": id.to_string()}))
        .await;
    client
}

/// Connects a client that reads only when asked to, unlike `SioClient`. Also returns its `pid`.
async fn raw_client(node: &RunningNode, mut auth: Value) -> (EngineWsClient, String) {
    auth["userId"] = USER.into();
    let (mut client, _) = EngineWsClient::open(node.public_address(), "/socket.io/").await;
    client.send(format!("40{auth}")).await;
    let reply: Value =
        serde_json::from_str(&client.recv_text().await[2..]).expect("a CONNECT reply");
    (client, reply["pid"].as_str().expect("a pid").to_owned())
}

async fn stalled_subscriber(
    node: &RunningNode,
    id: impl ToString,
) -> (EngineWsClient, RecoveryToken) {
    let (mut client, recovery_id) = raw_client(node, json!({})).await;
    client
        .send(format!(
            "420{}",
            json!(["subscribe:feed", {"id": id.to_string()}])
        ))
        .await;
    assert!(client.recv_text().await.contains(r#""ok":true"#));
    (
        client,
        RecoveryToken {
            recovery_id,
            last_event_offset: None,
        },
    )
}

async fn polling_subscriber(node: &RunningNode, id: &str) -> EnginePollingClient {
    let (client, _) = EnginePollingClient::open(node.public_address(), "/socket.io/").await;
    client.send(&["40"]).await;
    client.poll().await;
    client
        .send(&[&format!("420{}", json!(["subscribe:feed", {"id": id}]))])
        .await;
    assert!(client.poll().await[0].contains(r#""ok":true"#));
    client
}

fn numbered_emit(room: String, number: usize, bytes: usize) -> Value {
    json!({"room": room, "event": "e", "args": [number, {"text": "x".repeat(bytes)}]})
}

async fn emit_all(node: &RunningNode, emits: impl Iterator<Item = Value>) {
    let mut emits = emits.peekable();
    while emits.peek().is_some() {
        let response = node
            .api_post("emit/batch", emits.by_ref().take(200).collect())
            .await;
        assert!(!response.to_string().contains("error"), "{response}");
    }
}

async fn wait_until_queues_are_freed(node: &RunningNode) {
    eventually("the queues are freed", async || {
        counted_bytes(node, "client_queues").await < 64 << 10
    })
    .await;
}

#[tokio::test]
async fn recipients_share_a_recoverable_event() {
    let node = node_builder()
        .with_setting("limits.memory", "32MiB")
        .start()
        .await;
    let mut clients = join_all((0..60).map(|_| stalled_subscriber(&node, "all"))).await;
    let pollers = join_all((0..60).map(|_| polling_subscriber(&node, "all"))).await;
    let mut polls = join_all(pollers.iter().map(|it| it.start_pending_poll())).await;
    let before = resident_bytes(&node).await;
    node.emit(numbered_emit("feed:all".into(), 7, 900_000))
        .await;
    eventually("the event is queued", async || {
        metric(&node, "tidings_deliveries_total").await >= 120
    })
    .await;
    let grown = resident_bytes(&node).await.saturating_sub(before);
    assert!(grown < 16 * MIB, "grew by {grown} bytes");
    let counted = counted_bytes(&node, "client_queues").await;
    assert!(
        (900_000..2 * MIB).contains(&counted),
        "counted {counted} bytes"
    );
    for (client, _) in &mut clients {
        assert!(
            client
                .recv_text_skipping_pings()
                .await
                .starts_with(r#"42["e",7,"#)
        );
    }
    for poll in &mut polls {
        let response = poll.read_response_with_timeout().await.expect("a response");
        assert!(response.text().len() > 900_000 && response.text().ends_with(r#""]"#));
    }
    wait_until_queues_are_freed(&node).await;
}

#[tokio::test]
async fn returning_clients_share_a_replay_and_can_resume_in_its_middle() {
    const EVENT_COUNT: usize = 500;
    let node = node_builder().start().await;
    let clients = join_all((0..100).map(|_| subscriber(&node, "feed", "all"))).await;
    let tokens: Vec<_> = clients
        .into_iter()
        .map(SioClient::drop_connection)
        .collect();
    emit_all(
        &node,
        (0..EVENT_COUNT).map(|n| numbered_emit("feed:all".into(), n, 4000)),
    )
    .await;
    let before = resident_bytes(&node).await;
    let recover = async |token| {
        let client = node
            .client_builder()
            .auth(json!({"userId": USER}))
            .with_recovery_token(&token)
            .connect()
            .await;
        client
            .ok()
            .filter(SioClient::is_recovered)
            .expect("the client recovers")
    };
    let clients = join_all(tokens[1..].iter().map(async |token| {
        let (client, pid) = raw_client(&node, json!({"pid": token.recovery_id})).await;
        assert_eq!(pid, token.recovery_id);
        client
    }))
    .await;
    let mut client = recover(tokens[0].clone()).await;
    let grown = resident_bytes(&node).await.saturating_sub(before);
    assert!(grown < 40 * MIB, "grew by {grown} bytes");
    let counted = counted_bytes(&node, "client_queues").await;
    assert!((MIB..5 * MIB).contains(&counted), "counted {counted} bytes");
    node.emit(numbered_emit("feed:all".into(), EVENT_COUNT, 0))
        .await;
    drop(clients);
    for number in 0..=EVENT_COUNT {
        assert_eq!(client.expect_event("e").await.args[0], number);
        if number == 100 {
            client = recover(client.drop_connection()).await;
        }
    }
    wait_until_queues_are_freed(&node).await;
}

#[tokio::test]
async fn retained_events_take_what_is_counted() {
    const EVENT_COUNT: usize = 40_000;
    let node = node_builder().start().await;
    let emits = |count| (0..count).map(|n| numbered_emit(format!("feed:{}", n % 200), n, 180));
    let counted = async || metric(&node, "tidings_recovery_bytes").await;
    emit_all(&node, emits(5000)).await;
    let before = (counted().await, resident_bytes(&node).await);
    emit_all(&node, emits(EVENT_COUNT)).await;
    let (counted, grown) = (
        counted().await - before.0,
        resident_bytes(&node).await - before.1,
    );
    assert!(counted < EVENT_COUNT * 500, "counted {counted} bytes");
    assert!(
        grown < counted * 5 / 4,
        "grew by {grown} bytes, counted {counted}"
    );
}

#[tokio::test]
async fn churn_levels_off_and_an_idle_client_still_recovers_after_a_restart() {
    let mut node = node_builder()
        .with_setting("recovery.memory", "2MiB")
        .start()
        .await;
    let idle = subscriber(&node, "feed", "quiet").await;
    let mut sizes = Vec::new();
    for batch in 0..6 {
        emit_all(
            &node,
            (0..8000).map(|n| numbered_emit(format!("feed:{batch}-{n}"), n, 200)),
        )
        .await;
        drop(
            join_all((0..50).map(|n| subscriber(&node, "feed", format!("tab-{batch}-{n}")))).await,
        );
        eventually("the history is within its limit", async || {
            metric(&node, "tidings_recovery_bytes").await <= 2 * MIB
        })
        .await;
        sizes.push(resident_bytes(&node).await);
    }
    assert!(sizes[5] < sizes[2] + 6 * MIB, "{sizes:?}");
    eventually("the journal is compacted", async || {
        let segments = node
            .data_dir()
            .join("store/history")
            .read_dir()
            .expect("a journal");
        segments
            .filter_map(|it| Some(it.ok()?.metadata().ok()?.len() as usize))
            .sum::<usize>()
            < 16 * MIB
    })
    .await;
    assert!(metric(&node, r#"tidings_evictions_total{item="recovery_record""#).await > 0);
    node.wait_for_log("raise recovery.memory").await;
    let token = idle.drop_connection();
    node.restart().await;
    node.emit(numbered_emit("feed:quiet".into(), 7, 0)).await;
    let mut idle = node
        .client_builder()
        .auth(json!({"userId": USER}))
        .with_recovery_token(&token)
        .connect()
        .await
        .expect("the client connects");
    assert!(idle.is_recovered());
    assert_eq!(idle.expect_event("e").await.args[0], 7);
}

/// Compare nats-io/nats-server#5929, in which a server runs out of memory while it starts.
#[tokio::test]
async fn history_above_a_lowered_budget_is_evicted_before_it_is_loaded() {
    let mut node = node_builder().start().await;
    let mut tokens = Vec::new();
    for room in ["busy", "quiet"] {
        tokens.push(subscriber(&node, "feed", room).await.drop_connection());
    }
    node.emit(numbered_emit("feed:quiet".into(), 7, 0)).await;
    emit_all(
        &node,
        (0..800).map(|n| numbered_emit("feed:busy".into(), n, 30_000)),
    )
    .await;
    node.set_config_value("limits.memory", "16MiB");
    node.restart().await;
    node.wait_for_log("the stored history exceeds limits.memory")
        .await;
    let reconnect = async |token| {
        let client = node
            .client_builder()
            .auth(json!({"userId": USER}))
            .with_recovery_token(token);
        client.connect().await.expect("the client connects")
    };
    assert!(!reconnect(&tokens[0]).await.is_recovered());
    assert_eq!(
        reconnect(&tokens[1]).await.expect_event("e").await.args[0],
        7
    );
}

#[tokio::test]
async fn last_values_are_limited_in_bytes() {
    let node = node_builder()
        .with_setting("limits.last_values", "2MiB")
        .start()
        .await;
    let _member = subscriber(&node, "progress", 0).await;
    emit_all(
        &node,
        (0..1000).map(|n| numbered_emit(format!("progress:{n}"), n, 8000)),
    )
    .await;
    assert!((MIB..=2 * MIB).contains(&counted_bytes(&node, "last_values").await));
    wait_until_queues_are_freed(&node).await;
    node.wait_for_log("limits.last_values").await;
    for kept in [0, 999] {
        assert_eq!(
            subscriber(&node, "progress", kept)
                .await
                .expect_event("e")
                .await
                .args[0],
            kept
        );
    }
}

/// Each stalled client stays below `limits.outbox`, so only the budget can close it.
#[tokio::test]
async fn clients_furthest_behind_are_shed_and_lose_nothing_silently() {
    const STALLED_COUNT: usize = 60;
    const ROUNDS: usize = 9;
    let node = node_builder()
        .with_setting("limits.memory", "24MiB")
        .with_setting("recovery.memory", "4MiB")
        .start()
        .await;
    let stalled = join_all((0..STALLED_COUNT).map(|n| stalled_subscriber(&node, n))).await;
    let mut reader = subscriber(&node, "feed", "reader").await;
    let emit = async |emit: Value| {
        eventually("the emit is accepted", async || {
            node.api_request("POST", "/api/v1/emit", emit.clone())
                .await
                .0
                == 202
        })
        .await;
    };
    emit(numbered_emit("progress:unused".into(), 0, 0)).await;
    for round in 0..ROUNDS {
        for room in 0..STALLED_COUNT {
            emit(numbered_emit(format!("feed:{room}"), round, 100_000)).await;
        }
        emit(numbered_emit("feed:reader".into(), round, 100)).await;
        assert_eq!(reader.expect_event("e").await.args[0], round);
        assert!(counted_bytes(&node, "client_queues").await < 24 * MIB);
    }
    assert!((20..STALLED_COUNT).contains(&shed_count(&node, "close_client").await));
    assert_eq!(
        counted_bytes(&node, "last_values").await,
        0,
        "caches go first"
    );
    node.wait_for_log("shedding load").await;
    assert!(
        !node.log_output().contains("limits.outbox"),
        "the log blames the wrong limit"
    );
    let tokens: Vec<_> = stalled.into_iter().map(|(_, token)| token).collect();
    for token in tokens {
        wait_until_queues_are_freed(&node).await;
        let mut client = node
            .client_builder()
            .auth(json!({"userId": USER}))
            .with_recovery_token(&token)
            .connect()
            .await
            .expect("the client connects");
        for round in 0..ROUNDS * usize::from(client.is_recovered()) {
            assert_eq!(client.expect_event("e").await.args[0], round);
        }
    }
}

#[tokio::test]
async fn full_node_rejects_new_work_until_memory_is_free() {
    let node = node_builder()
        .with_setting("limits.memory", "16MiB")
        .with_setting("limits.api_body", "32MiB")
        .start()
        .await;
    let mut client = subscriber(&node, "feed", "all").await;
    let poller = polling_subscriber(&node, "download").await;
    let _stalled_download = poller.start_pending_poll().await;
    node.emit(numbered_emit("feed:download".into(), 0, 900_000))
        .await;
    // An unfinished upload holds memory that the node cannot shed.
    let mut upload = RawHttpClient::connect(node.private_address()).await;
    let head = format!(
        "POST /api/v1/emit HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {API_KEY}\r\nContent-Length: {}\r\n\r\n",
        20 * MIB
    );
    upload
        .send_bytes(&[head.into_bytes(), vec![b' '; 17 * MIB]].concat())
        .await
        .expect("the node reads");
    eventually("the body is counted", async || {
        counted_bytes(&node, "request_bodies").await >= 17 * MIB
    })
    .await;

    let emit = |number| numbered_emit("feed:all".into(), number, 0);
    let post = async |path, body: Value| {
        node.request_with_api_key(API_KEY, "POST", path, &format!("{body}\n"))
            .await
    };
    let handshake = async || {
        RawHttpClient::get(node.public_address(), "/socket.io/?EIO=4&transport=polling").await
    };
    for response in [
        post("/api/v1/emit", emit(0)).await,
        post("/api/v1/emit/batch", json!([emit(0)])).await,
        handshake().await,
    ] {
        assert_eq!(response.status, 503, "{}", response.text());
        assert!(response.header("retry-after").is_some());
    }
    assert_eq!(
        (
            shed_count(&node, "reject_emit").await,
            shed_count(&node, "reject_client").await
        ),
        (2, 1)
    );
    let health = RawHttpClient::get(node.public_address(), "/health").await;
    assert_eq!(
        (health.status, health.json()),
        (200, json!({"status": "degraded", "reasons": ["memory"]}))
    );
    // A stream is only slowed down, and a client that keeps up stays.
    post("/api/v1/emit/stream", emit(1)).await;
    assert_eq!(client.expect_event("e").await.args[0], 1);
    wait_until_queues_are_freed(&node).await;

    drop(upload);
    eventually("clients are accepted", async || {
        handshake().await.status == 200
    })
    .await;
    node.emit(emit(2)).await;
    assert_eq!(client.expect_event("e").await.args[0], 2);
}

/// Subscribes clients to 20 rooms each until the node rejects a handshake.
async fn fill_with_clients(node: &RunningNode) -> Vec<SioClient> {
    let mut clients = Vec::new();
    let builder = node.client_builder().auth(json!({"userId": USER}));
    while let Ok(mut client) = builder.connect().await {
        let ids: Vec<_> = (0..20).map(|n| format!("{}-{n}", clients.len())).collect();
        client.subscribe("feed", json!({"ids": ids})).await;
        clients.push(client);
    }
    clients
}

#[tokio::test]
async fn node_that_is_full_of_clients_still_serves_them() {
    for budget in ["16MiB", "24MiB"] {
        let node = node_builder()
            .with_setting("limits.memory", budget)
            .start()
            .await;
        let mut clients = fill_with_clients(&node).await;
        assert!(clients.len() > 200, "{} clients", clients.len());
        let mut refusal_count = 0;
        for (number, client) in clients.iter_mut().enumerate() {
            let ids: Vec<_> = (20..40).map(|n| format!("{number}-{n}")).collect();
            let reply = client
                .emit_and_await_reply("subscribe:feed", json!({"ids": ids}))
                .await;
            refusal_count += usize::from(reply["error"]["code"] == "unavailable");
        }
        assert!(
            refusal_count > clients.len() / 2,
            "{refusal_count} refusals"
        );
        clients[0].subscribe("feed", json!({"id": "0-0"})).await;
        let path = "/socket.io/?EIO=4&transport=polling";
        let rejected = RawHttpClient::get(node.public_address(), path).await;
        assert_eq!(
            (rejected.status, rejected.header("connection")),
            (503, Some("close"))
        );

        for (number, client) in clients.iter_mut().enumerate() {
            node.emit(numbered_emit(format!("feed:{number}-0"), number, 3000))
                .await;
            assert_eq!(client.expect_event("e").await.args[0], number);
        }
        assert_eq!(shed_count(&node, "close_client").await, 0);

        clients.truncate(100);
        eventually("clients are accepted", async || {
            RawHttpClient::get(node.public_address(), path).await.status == 200
        })
        .await;
        clients[0].subscribe("feed", json!({"id": "new"})).await;
    }
}

#[tokio::test]
async fn default_budget_is_a_share_of_the_available_memory_and_caps_the_history() {
    let node = node_builder()
        // The first 256 MiB are not available.
        .wrapper_command(&["prlimit", "--data=1268435456"])
        .with_setting("recovery.memory", "8GiB")
        .start()
        .await;
    assert_eq!(
        metric(&node, "tidings_memory_limit_bytes").await,
        500_000_000
    );
    eventually("the history is capped", async || {
        (330_000_000..334_000_000).contains(&metric(&node, "tidings_recovery_limit_bytes").await)
    })
    .await;
    node.wait_for_log("recovery.memory does not fit").await;
}
