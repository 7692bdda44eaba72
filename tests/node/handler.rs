//! Tests that embed the daemon as a library with a custom `ApplicationHandler`: panic isolation,
//! and queueing of work deferred to the control plane.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http_body_util::Full;
use hyper::Response;
use serde_json::json;
use tempfile::TempDir;
use tidings::config::Config;
use tidings::cursor::room::room_log_key;
use tidings::event::{EmitRequest, Event, RoomClass};
use tidings::gateway::{self, Application, Gateway, TestOptions};
use tidings::handler::{
    AdmittedClient, ApplicationHandler, BoxFuture, ClientEvent, ConnectError, ConnectRequest,
    Effect, NamespaceRules, SocketContext,
};
use tidings::http::public::{AppRoutes, PublicRequest};
use tidings::node::Node;
use tidings_tests::sio::SioClientBuilder;
use tidings_tests::{
    EXPECT_NOTHING_DURATION, EnginePollingClient, EngineWsClient, SioClient, check_latency,
    eventually,
};
use tokio::sync::watch;

/// Number of deferred jobs, chosen to exceed the control plane's in-flight and queue capacity.
const FLOOD_JOB_COUNT: usize = 6000;

/// Room whose emits are buffered while deferred work is pending.
const BUFFERED_ROOM: &str = "settled";

/// A `pid` whose admission is held back like a deferred ack.
const HELD_PID: &str = "held-pid";

/// Room that the event `join` adds.
const RECOVERABLE_ROOM: &str = "log";

/// A handler that echoes events, unless the event's name tells it to panic or to defer the ack.
#[derive(Default)]
struct ScriptedHandler {
    /// Time that `connect` takes to admit a client.
    connect_delay: Duration,
    /// CONNECT payloads received so far.
    connect_payloads: Mutex<Vec<String>>,
    /// Watch channel that holds back deferred acks until it is set to `true`.
    deferred_acks_released: watch::Sender<bool>,
    /// Number of `later` events so far.
    deferred_ack_count: watch::Sender<usize>,
    /// Whether each socket gets a recovery record.
    has_recoverable_rooms: bool,
    /// Number of sockets that were checked after a reload.
    checked_socket_count: AtomicUsize,
    /// Time for which each of those checks blocks its shard, until deferred acks are released.
    check_duration: Duration,
}

impl ScriptedHandler {
    fn connect_payloads(&self) -> Vec<String> {
        let connect_payloads = self.connect_payloads.lock().expect("mutex not poisoned");
        connect_payloads.clone()
    }
}

impl ApplicationHandler for ScriptedHandler {
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules> {
        (name == "/").then_some(NamespaceRules {
            has_recoverable_rooms: self.has_recoverable_rooms,
            is_configured_by_name: true,
        })
    }

    fn room_class(&self, _namespace: &str, room: &str) -> RoomClass {
        match room {
            RECOVERABLE_ROOM => RoomClass::Recoverable,
            _ => RoomClass::Live,
        }
    }

    fn authorize_connect(
        &self,
        request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>> {
        let auth = request.auth_payload.map(|auth| auth.get().to_owned());
        let is_held = auth.as_ref().is_some_and(|it| it.contains(HELD_PID));
        let mut gate = self.deferred_acks_released.subscribe();
        let mut connect_payloads = self.connect_payloads.lock().expect("mutex not poisoned");
        connect_payloads.push(auth.unwrap_or_default());
        let delay = self.connect_delay;
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            let _ = gate.wait_for(|is_open| *is_open || !is_held).await;
            Ok(AdmittedClient::default())
        })
    }

    fn on_settings_changed(&self, _: &mut SocketContext<'_>) -> usize {
        self.checked_socket_count.fetch_add(1, Relaxed);
        if !*self.deferred_acks_released.borrow() {
            std::thread::sleep(self.check_duration);
        }
        1
    }

    fn on_client_event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        assert_ne!(event.event.name, "panic", "panic requested by test");
        let args = event
            .event
            .args
            .iter()
            .map(|arg| (*arg).to_owned())
            .collect();
        let Some(id) = event.ack_id else {
            return;
        };
        let ack = Effect::Ack {
            id,
            args,
            attachments: Vec::new(),
        };
        if event.event.name == "join" {
            context.push_effect(Effect::JoinRoom(RECOVERABLE_ROOM.into()));
        }
        let mut gate = self.deferred_acks_released.subscribe();
        let read_snapshot: BoxFuture<Vec<Effect>> = match &*event.event.name {
            "later" | "settled" => Box::pin(async move {
                let _ = gate.wait_for(|is_open| *is_open).await;
                vec![ack]
            }),
            "settled panic" => Box::pin(async { panic!("panic requested by test") }),
            _ => return context.push_effect(ack),
        };
        if event.event.name == "later" {
            self.deferred_ack_count.send_modify(|count| *count += 1);
            return context.push_effect(Effect::SpawnTask(read_snapshot));
        }
        context.push_effect(Effect::JoinRoom(BUFFERED_ROOM.into()));
        context.push_effect(Effect::ReadAndSendSnapshot {
            buffered_rooms: vec![BUFFERED_ROOM.into()],
            read_snapshot,
        });
    }
}

struct EmptyAppRoutes;

impl AppRoutes for EmptyAppRoutes {
    fn has_path(&self, _path: &str) -> bool {
        false
    }

    fn handle_request(
        &self,
        _node: Arc<Node>,
        _: PublicRequest,
    ) -> BoxFuture<Response<Full<bytes::Bytes>>> {
        Box::pin(async { Response::default() })
    }
}

/// An in-process gateway that runs a `ScriptedHandler`.
struct EmbeddedNode {
    handler: Arc<ScriptedHandler>,
    gateway: Gateway,
    listen_address: String,
    /// Declared last, so that it is dropped after the gateway.
    _data_dir: TempDir,
}

impl EmbeddedNode {
    async fn start(handler: ScriptedHandler, configure: impl FnOnce(&mut Config)) -> EmbeddedNode {
        tidings_tests::reserve_nodes(1);
        let dir = tempfile::tempdir().expect("create temp dir");
        let mut config = Config::default();
        config.node.data_dir = dir.path().to_owned();
        config.node.shards = 1;
        config.limits.connections_per_minute_per_ip = Some(0);
        configure(&mut config);
        let handler = Arc::new(handler);
        let application = async |_| {
            Ok(Application {
                client_handler: handler.clone(),
                public_routes: Arc::new(EmptyAppRoutes),
                account_observer: None,
                admin_ui: None,
                webhooks: Default::default(),
            })
        };
        let gateway = gateway::build_gateway(&config, TestOptions::default(), application).await;
        let gateway = gateway.expect("build gateway");
        let listener = gateway::bind("test", "127.0.0.1:0".parse().expect("an address")).await;
        let listener = listener.expect("bind listener");
        let address = listener
            .local_addr()
            .expect("a bound listener has an address");
        gateway
            .start_accepting(listener)
            .expect("start acceptor thread");
        gateway.mark_ready();
        EmbeddedNode {
            handler,
            gateway,
            listen_address: address.to_string(),
            _data_dir: dir,
        }
    }

    async fn connect_client(&self) -> SioClient {
        let connected = SioClientBuilder::new(&self.listen_address).connect().await;
        connected.unwrap_or_else(|failure| panic!("connect failed: {failure:?}"))
    }

    /// Opens an Engine.IO connection. Also returns the prefix of its session id, which encodes node
    /// and shard.
    async fn open_engine_connection(&self) -> (EngineWsClient, String) {
        let (client, handshake) = EngineWsClient::open(&self.listen_address, "/socket.io/").await;
        let id = handshake["sid"].as_str().expect("an id");
        (client, id[..8].to_owned())
    }

    /// Opens a connection and sends a CONNECT with `name` in its payload. Also returns the session
    /// id prefix that encodes node and shard.
    async fn connect_named_client(&self, name: &str) -> (EngineWsClient, String) {
        let (mut client, shard_prefix) = self.open_engine_connection().await;
        client.send(format!("40{{\"name\":\"{name}\"}}")).await;
        assert!(client.recv_text_skipping_pings().await.starts_with("40{"));
        (client, shard_prefix)
    }

    async fn recovery_record_count(&self) -> usize {
        let history = self.gateway.node().recovery_service.event_log();
        let slots = history.slot_statuses().await.into_iter();
        let owned = slots.filter_map(|slot| slot.owner_status);
        owned.map(|slot| slot.recovery_record_count).sum()
    }

    async fn shut_down(self) {
        assert!(self.gateway.drain().await.is_clean());
    }

    fn set_deferred_acks_released(&self, is_open: bool) {
        self.handler.deferred_acks_released.send_replace(is_open);
    }
}

/// Sends events whose acks are deferred, and returns once the shard has processed them all.
async fn request_deferred_acks(
    node: &EmbeddedNode,
    client: &mut EngineWsClient,
    ids: Range<usize>,
) {
    let count = || *node.handler.deferred_ack_count.borrow();
    let expected = count() + ids.len();
    for id in ids {
        client.send(format!("42{id}[\"later\"]")).await;
    }
    // A pong can overtake the events of the same read. An ack waits for any rewrite of the client's
    // recovery record, which these jobs would block.
    eventually("the handler has all events", async || count() == expected).await;
}

/// Waits for the acks with these ids, in any order.
async fn expect_acks(client: &mut EngineWsClient, ids: Range<usize>) {
    let mut pending: std::collections::HashSet<_> = ids.map(|id| format!("43{id}[]")).collect();
    while !pending.is_empty() {
        let ack = client.recv_text_skipping_pings().await;
        assert!(pending.remove(&ack), "unexpected ack: {ack}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_panic_closes_only_its_connection() {
    let embedded = EmbeddedNode::start(ScriptedHandler::default(), |_| {}).await;
    let (mut bystander, mut victim) = (
        embedded.connect_client().await,
        embedded.connect_client().await,
    );
    victim.emit("panic", json!([])).await;
    victim.wait_for_disconnect().await;
    assert_eq!(
        bystander
            .emit_and_await_reply("echo", json!("still here"))
            .await,
        "still here"
    );
    let mut next = embedded.connect_client().await;
    assert_eq!(next.emit_and_await_reply("echo", json!("new")).await, "new");
    drop((bystander, next));
    embedded.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_checks_a_client_whose_admission_it_has_overtaken() {
    let node = EmbeddedNode::start(ScriptedHandler::default(), |_| {}).await;
    let (mut client, _) = node.open_engine_connection().await;
    client.send(format!("40{}", json!({"pid": HELD_PID}))).await;
    eventually("the admission starts", async || {
        !node.handler.connect_payloads().is_empty()
    })
    .await;
    assert_eq!(node.gateway.node().hub.apply_settings().await, 0);
    node.set_deferred_acks_released(true);
    assert!(client.recv_text_skipping_pings().await.starts_with("40{"));
    let later_client = node.connect_client().await;
    assert_eq!(node.handler.checked_socket_count.load(Relaxed), 1);
    drop((client, later_client));
    node.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_serves_clients_during_a_reload() {
    const CLIENT_COUNT: usize = 50;
    let handler = ScriptedHandler {
        check_duration: Duration::from_millis(100),
        ..ScriptedHandler::default()
    };
    let node = EmbeddedNode::start(handler, |_| {}).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENT_COUNT {
        clients.push(node.connect_client().await);
    }
    let checked_count = || node.handler.checked_socket_count.load(Relaxed);
    let echo = async {
        eventually("the checks start", async || checked_count() > 0).await;
        assert_eq!(clients[0].emit_and_await_reply("echo", json!(1)).await, 1);
        assert!(checked_count() < CLIENT_COUNT);
        node.set_deferred_acks_released(true);
    };
    let (ended_count, ()) = tokio::join!(node.gateway.node().hub.apply_settings(), echo);
    assert_eq!(ended_count, CLIENT_COUNT);
    drop(clients);
    node.shut_down().await;
}

/// Checks that a handler that is slow to admit a client does not trigger the connect timeout, which
/// stops once the client has sent CONNECT.
#[tokio::test(flavor = "multi_thread")]
async fn slow_connect_handler_does_not_trigger_connect_timeout() {
    let slow = ScriptedHandler {
        connect_delay: Duration::from_millis(900),
        ..ScriptedHandler::default()
    };
    let connect_timeout = Duration::from_millis(300);
    let embedded =
        EmbeddedNode::start(slow, |config| config.auth.connect_timeout = connect_timeout).await;
    let (mut silent, _) = embedded.open_engine_connection().await;
    let connect = async {
        for _ in 0..10 {
            match SioClientBuilder::new(&embedded.listen_address)
                .connect()
                .await
            {
                Ok(client) => return client,
                // On a busy machine the CONNECT itself can be late. Retry only in that case.
                Err(_) if embedded.handler.connect_payloads().is_empty() => {}
                Err(failure) => panic!("connect failed: {failure:?}"),
            }
        }
        panic!("no CONNECT reached the handler")
    };
    let (mut client, closed) = tokio::join!(connect, silent.wait_for_close());
    assert_eq!(closed, Some((1008, "connect_timeout".to_owned())));
    assert_eq!(client.emit_and_await_reply("echo", json!("in")).await, "in");
    embedded.shut_down().await;
}

/// Checks that a shard without connections, which sleeps without a timer, wakes for the timers of
/// its first connection. An embedded node has no watchdog that would wake it.
#[tokio::test(flavor = "multi_thread")]
async fn first_connection_of_idle_shard_times_out() {
    let embedded = EmbeddedNode::start(ScriptedHandler::default(), |config| {
        // Longer than the housekeeping interval: an earlier timer always wakes the shard.
        config.auth.connect_timeout = Duration::from_millis(1500);
    })
    .await;
    // Work that is left from the startup can wake the shard in the first round.
    for _ in 0..3 {
        // A WebSocket would wake the shard to flush its first packet.
        EnginePollingClient::open(&embedded.listen_address, "/socket.io/").await;
        eventually("the silent connection times out", async || {
            embedded.gateway.node().connection_count() == 0
        })
        .await;
    }
    embedded.shut_down().await;
}

/// Checks that a shard retries work that did not fit the control plane's queue, even after its last
/// connection has closed and its housekeeping has stopped.
#[tokio::test(flavor = "multi_thread")]
async fn record_of_last_client_is_deleted_after_queue_drains() {
    let handler = ScriptedHandler {
        has_recoverable_rooms: true,
        ..ScriptedHandler::default()
    };
    let embedded = EmbeddedNode::start(handler, |config| config.node.shards = 2).await;
    let (mut flooding, one) = embedded.connect_named_client("flooding").await;
    let (mut leaving, other) = embedded.connect_named_client("leaving").await;
    assert_ne!(one, other, "clients must be on different shards");
    assert_eq!(embedded.recovery_record_count().await, 2);
    request_deferred_acks(&embedded, &mut flooding, 1..FLOOD_JOB_COUNT).await;
    leaving.send("41").await;
    leaving.send("1").await;
    leaving.wait_for_close().await;
    drop(leaving);
    // Let the shard fail to submit the release, and go to sleep.
    tokio::time::sleep(EXPECT_NOTHING_DURATION).await;
    assert_eq!(embedded.recovery_record_count().await, 2);
    embedded.set_deferred_acks_released(true);
    eventually("the record is deleted", async || {
        embedded.recovery_record_count().await == 1
    })
    .await;
    embedded.shut_down().await;
}

/// Checks that a shard promptly resubmits deferred work that did not fit in the control plane's
/// full queue.
#[tokio::test(flavor = "multi_thread")]
async fn deferred_work_runs_promptly_after_queue_drains() {
    let embedded =
        EmbeddedNode::start(ScriptedHandler::default(), |config| config.node.shards = 2).await;
    let (mut flooding, one) = embedded.connect_named_client("flooding").await;
    let (mut waiting, other) = embedded.connect_named_client("waiting").await;
    assert_ne!(one, other, "clients must be on different shards");
    let mut total_delay = Duration::ZERO;
    for _ in 0..5 {
        embedded.set_deferred_acks_released(false);
        request_deferred_acks(&embedded, &mut flooding, 1..FLOOD_JOB_COUNT).await;
        request_deferred_acks(&embedded, &mut waiting, 1..2).await;
        embedded.set_deferred_acks_released(true);
        expect_acks(&mut flooding, 1..FLOOD_JOB_COUNT).await;
        let start = Instant::now();
        expect_acks(&mut waiting, 1..2).await;
        total_delay += start.elapsed();
    }
    // The once-a-second housekeeping would also retry, so require a much shorter delay.
    check_latency(total_delay, Duration::from_millis(500));
    embedded.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_is_not_called_for_disconnected_client() {
    let embedded = EmbeddedNode::start(ScriptedHandler::default(), |_| {}).await;
    let (mut flooding, _) = embedded.connect_named_client("flooding").await;
    request_deferred_acks(&embedded, &mut flooding, 1..FLOOD_JOB_COUNT).await;
    let (mut gone, _) = embedded.open_engine_connection().await;
    gone.send("40{\"name\":\"gone\"}").await;
    gone.ping_and_await_pong().await;
    gone.drop_connection();
    eventually("the connection is closed", async || {
        embedded.gateway.node().connection_count() == 1
    })
    .await;
    let (mut patient, _) = embedded.open_engine_connection().await;
    patient.send("40{\"name\":\"patient\"}").await;
    patient.ping_and_await_pong().await;
    embedded.set_deferred_acks_released(true);
    assert!(patient.recv_text_skipping_pings().await.starts_with("40{"));
    let handler = embedded.handler.clone();
    // Draining waits for all control plane jobs to finish.
    embedded.shut_down().await;
    assert_eq!(
        handler.connect_payloads(),
        ["{\"name\":\"flooding\"}", "{\"name\":\"patient\"}"]
    );
}

/// Checks that emits to a room wait for the ack of the deferred work that joined it
/// (`Effect::ReadAndSendSnapshot`), while other emits do not.
#[tokio::test(flavor = "multi_thread")]
async fn room_emits_are_buffered_until_deferred_work_completes() {
    let embedded = EmbeddedNode::start(ScriptedHandler::default(), |_| {}).await;
    let (mut client, _) = embedded.connect_named_client("waiting").await;
    client.send("421[\"settled\"]").await;
    client.send_and_assert_reply("422[\"echo\"]", "432[]").await;
    let node = embedded.gateway.node();
    for (room, name) in [
        (BUFFERED_ROOM, "held"),
        ("", "all"),
        (BUFFERED_ROOM, "held too"),
    ] {
        let rooms = [room].into_iter().filter(|room| !room.is_empty());
        let request = EmitRequest {
            namespace: "/".into(),
            rooms: rooms.map(str::to_owned).collect(),
            excluded_rooms: Vec::new(),
            event: Event {
                name: name.into(),
                args: Vec::new(),
                attachments: Vec::new(),
            },
            volatile: false,
            idempotency_key: None,
            local_only: false,
        };
        let emitted = node.hub().emit(node, request).await;
        emitted.expect("emit");
    }
    assert_eq!(client.recv_text_skipping_pings().await, "42[\"all\"]");
    embedded.set_deferred_acks_released(true);
    for text in ["431[]", "42[\"held\"]", "42[\"held too\"]"] {
        assert_eq!(client.recv_text_skipping_pings().await, text);
    }
    drop(client);
    embedded.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_deferred_work_closes_connection() {
    let embedded = EmbeddedNode::start(ScriptedHandler::default(), |_| {}).await;
    let mut victim = embedded.connect_client().await;
    victim
        .send_raw_packet("427[\"settled panic\"]".to_owned())
        .await;
    victim.wait_for_disconnect().await;
    embedded.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_entry_counts_as_a_gap() {
    let handler = ScriptedHandler {
        has_recoverable_rooms: true,
        ..ScriptedHandler::default()
    };
    let embedded = EmbeddedNode::start(handler, |_| {}).await;
    let mut client = embedded.connect_client().await;
    client.emit_with_ack("join", json!([])).await;
    let history = embedded.gateway.node().recovery_service.event_log();
    let appended = history
        .submit_append(
            room_log_key("/", RECOVERABLE_ROOM),
            "id".into(),
            "damaged".into(),
            None,
        )
        .await;
    appended.await.expect("the node runs").expect("append");
    assert!(client.next_event_or_disconnect().await.is_none());
    let returning = SioClientBuilder::new(&embedded.listen_address)
        .with_recovery_token(&client.recovery_token());
    assert!(!returning.connect().await.expect("connect").is_recovered());
    embedded.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_client_passes_waiting_recoveries() {
    /// More than the control plane runs at a time.
    const RECOVERY_COUNT: usize = 1100;
    let handler = ScriptedHandler {
        has_recoverable_rooms: true,
        ..ScriptedHandler::default()
    };
    let node = EmbeddedNode::start(handler, |_| {}).await;
    let mut last_client = None;
    for _ in 0..RECOVERY_COUNT {
        // An admission outlasts its connection, which saves file descriptors.
        let client = last_client.insert(node.open_engine_connection().await.0);
        client.send(format!("40{}", json!({"pid": HELD_PID}))).await;
    }
    assert!(node.connect_client().await.recovery_id().is_some());
    let started_count = node.handler.connect_payloads().len();
    assert!(started_count <= 512 + 1, "{started_count}");

    node.set_deferred_acks_released(true);
    let reply = last_client.unwrap().recv_text_skipping_pings().await;
    assert!(reply.starts_with("40{"), "{reply}");
    node.shut_down().await;
}
