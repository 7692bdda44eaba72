//! Tests for connection state recovery: missed events arrive once and in order, or `recovered` is
//! false.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_tests::sio::RecoveryToken;
use tidings_tests::{
    Node, RunningNode, SILENCE_PERIOD, Script, SessionCreds, SioClient, cases, eventually,
};

async fn connect_subscribed(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let mut client = node.connect(session).await;
    client.subscribe("trades", Value::Null).await;
    client
}

/// Starts `node` and connects Alice, subscribed to her trades.
async fn start_with_subscriber(node: Node) -> (RunningNode, SessionCreds, SioClient) {
    let node = node.start().await;
    let session = node.session("alice").await;
    let client = connect_subscribed(&node, &session).await;
    (node, session, client)
}

/// Like `start_with_subscriber`, but drops the connection after the first trade and returns its
/// recovery state.
async fn start_and_drop_connection(node: Node) -> (RunningNode, SessionCreds, RecoveryToken) {
    let (node, session, mut client) = start_with_subscriber(node).await;
    trade(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    (node, session, client.drop_connection())
}

/// Emits `count` trades, numbered from `first`.
async fn trade(node: &RunningNode, first: u64, count: u64) {
    for n in first..first + count {
        node.post_trade("alice", json!({"n": n})).await;
    }
}

async fn expect_trades(client: &mut SioClient, first: u64, count: u64) {
    for n in first..first + count {
        let trade = client.expect("trade:executed").await;
        assert_eq!(trade.args[0], json!({"n": n}));
    }
}

#[tokio::test]
async fn replays_missed_events_on_every_reconnect() {
    let (node, session, mut client) = start_with_subscriber(Node::new()).await;
    let sid = client.sid().to_owned();
    trade(&node, 0, 2).await;
    expect_trades(&mut client, 0, 2).await;
    let mut next = 2;
    for round in 0..4 {
        let recovery = client.drop_connection();
        trade(&node, next, 5).await;
        client = node.reconnect(&session, &recovery).await;
        assert!(client.recovered(), "round {round}");
        assert_eq!(client.sid(), sid, "round {round}");
        expect_trades(&mut client, next, 5).await;
        trade(&node, next + 5, 1).await;
        expect_trades(&mut client, next + 5, 1).await;
        next += 6;
    }
    client.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn recovers_without_offset() {
    let (node, session, client) = start_with_subscriber(Node::new()).await;
    let recovery = client.drop_connection();
    assert_eq!(recovery.offset, None);
    trade(&node, 0, 3).await;
    let mut client = node.reconnect(&session, &recovery).await;
    assert!(client.recovered());
    expect_trades(&mut client, 0, 3).await;
}

#[tokio::test]
async fn recovers_across_restarts_and_crashes() {
    let (mut node, session, mut client) = start_with_subscriber(Node::new()).await;
    trade(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    let mut next = 1;
    for killed in [false, true, false, true] {
        let recovery = client.recovery();
        trade(&node, next, 2).await;
        drop(client);
        if killed {
            node.kill9();
            node.start_again().await;
        } else {
            node.restart().await;
        }
        trade(&node, next + 2, 2).await;
        client = node.reconnect(&session, &recovery).await;
        assert!(client.recovered(), "after event {next}, killed: {killed}");
        expect_trades(&mut client, next, 4).await;
        next += 4;
    }
    client.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn restores_exact_room_membership() {
    let (node, session, mut client) = start_with_subscriber(Node::new()).await;
    client.subscribe("portfolio", Value::Null).await;
    assert_eq!(
        client.call("unsubscribe:trades", Value::Null).await["ok"],
        true
    );
    let recovery = client.drop_connection();
    trade(&node, 0, 1).await;
    let path = "users/alice/portfolio";
    node.post(path, json!({"cash": 1})).await;
    let mut client = node.reconnect(&session, &recovery).await;
    assert!(client.recovered());
    let portfolio = client.expect("portfolio:updated").await;
    assert_eq!(portfolio.args[0], json!({"cash": 1}));
    node.post(path, json!({"cash": 2})).await;
    let portfolio = client.expect("portfolio:updated").await;
    assert_eq!(portfolio.args[0], json!({"cash": 2}));
    trade(&node, 1, 1).await;
    client.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn live_events_are_not_replayed() {
    let (node, session, client) = start_with_subscriber(Node::new()).await;
    let recovery = client.drop_connection();
    node.emit(json!({"user": "alice", "event": "live", "args": [1]}))
        .await;
    trade(&node, 0, 1).await;
    let mut client = node.reconnect(&session, &recovery).await;
    expect_trades(&mut client, 0, 1).await;
    node.emit(json!({"user": "alice", "event": "live", "args": [2]}))
        .await;
    assert_eq!(client.expect("live").await.args[0], 2);
}

#[tokio::test]
async fn trailing_string_argument_does_not_corrupt_offset() {
    let (node, session, mut client) = start_with_subscriber(Node::new()).await;
    trade(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    // The JavaScript client treats any trailing string as an offset.
    node.emit(json!({"user": "alice", "event": "live", "args": ["not an offset"]}))
        .await;
    client.expect("live").await;
    node.emit(json!({"user": "alice", "event": "live", "args": []}))
        .await;
    client.expect("live").await;
    let recovery = client.drop_connection();
    trade(&node, 1, 2).await;
    let mut client = node.reconnect(&session, &recovery).await;
    assert!(client.recovered());
    expect_trades(&mut client, 1, 2).await;
}

#[tokio::test]
async fn invalid_offset_or_pid_does_not_recover() {
    let (node, session, recovery) = start_and_drop_connection(Node::new()).await;
    for offset in ["", "nonsense", "AAAA", "é", &"a".repeat(5000)] {
        let bad = RecoveryToken {
            pid: recovery.pid.clone(),
            offset: Some(offset.to_owned()),
        };
        let mut client = node.reconnect(&session, &bad).await;
        assert!(!client.recovered(), "{offset:?}");
        client.assert_silent_for(Duration::from_millis(50)).await;
    }
    for pid in ["", "nobodys", &"p".repeat(5000)] {
        let bad = RecoveryToken {
            pid: pid.to_owned(),
            offset: recovery.offset.clone(),
        };
        assert!(!node.reconnect(&session, &bad).await.recovered(), "{pid:?}");
    }
}

#[tokio::test]
async fn another_user_cannot_recover_with_stolen_pid() {
    let (node, _, recovery) = start_and_drop_connection(Node::new()).await;
    trade(&node, 1, 1).await;
    let mallory = node.session("mallory").await;
    let mut thief = node.reconnect(&mallory, &recovery).await;
    assert!(!thief.recovered());
    thief.assert_silent_for(SILENCE_PERIOD).await;
}

#[tokio::test]
async fn checks_the_session_again() {
    let (node, session, client) = start_with_subscriber(Node::new()).await;
    let recovery = client.drop_connection();
    node.end_session(&session).await;
    let error = node
        .client()
        .auth(session.auth())
        .recover(&recovery)
        .connect_error()
        .await;
    assert_eq!(error["data"]["code"], "invalid_session");
}

#[tokio::test]
async fn history_gap_prevents_recovery() {
    assert_gap_prevents_recovery(Node::new().config("recovery.entries_per_room", 10)).await;
}

#[tokio::test]
async fn channel_max_entries_limits_history() {
    let trades = "[channels.trades]\nrooms = [\"trades:{user}\"]\nclass = \"recoverable\"\n\
                  max_entries = 10\n";
    assert_gap_prevents_recovery(Node::new().tables(trades)).await;
}

/// Asserts that a client does not recover after missing more than the ten retained trades.
async fn assert_gap_prevents_recovery(node: Node) {
    let (node, session, recovery) = start_and_drop_connection(node).await;
    trade(&node, 1, 50).await;
    // Wait for the history to be trimmed, which happens several times a second.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut client = node.reconnect(&session, &recovery).await;
    assert!(!client.recovered());
    client.assert_silent_for(SILENCE_PERIOD).await;
    client.subscribe("trades", Value::Null).await;
    trade(&node, 51, 1).await;
    expect_trades(&mut client, 51, 1).await;
}

const ALERTS_CHANNEL: &str = "[channels.alerts]\nrooms = [\"alert:{item}\"]\nclass = \"recoverable\"\n\
                      params.item = {}\n";

/// Emits one event to `rooms` rooms, starting at `alert:0`.
async fn emit_alert(node: &RunningNode, rooms: usize, n: u64) {
    let rooms: Vec<_> = (0..rooms).map(|item| format!("alert:{item}")).collect();
    let emit = json!({"rooms": rooms, "event": "alert", "data": n});
    assert_eq!(node.emit(emit).await["kept"], true);
}

/// The client is in several of the rooms. Its offset points at the copy that it received, and the
/// later copies must not be replayed.
#[tokio::test]
async fn multi_room_emit_is_delivered_once() {
    for rooms in [10, 100] {
        let node = Node::new().tables(ALERTS_CHANNEL).start().await;
        let session = node.session("alice").await;
        let mut client = node.connect(&session).await;
        for item in ["7", "3", "5", "8"] {
            client.subscribe("alerts", json!({"item": item})).await;
        }
        for n in (0..30).step_by(3) {
            emit_alert(&node, rooms, n).await;
            assert_eq!(client.expect("alert").await.args[0], n);
            let recovery = client.drop_connection();
            if n % 2 == 0 {
                emit_alert(&node, rooms, n + 1).await;
            }
            client = node.reconnect(&session, &recovery).await;
            assert!(client.recovered());
            emit_alert(&node, rooms, n + 2).await;
            if n % 2 == 0 {
                assert_eq!(client.expect("alert").await.args[0], n + 1);
            }
            assert_eq!(client.expect("alert").await.args[0], n + 2);
        }
        client.assert_silent_for(SILENCE_PERIOD).await;
    }
}

#[tokio::test]
async fn history_size_is_linear_in_room_count() {
    let node = Node::new().tables(ALERTS_CHANNEL).start().await;
    let bytes = async || {
        let health = node.health().await;
        health["recovery"]["bytes"].as_u64().expect("history size")
    };
    emit_alert(&node, 100, 1).await;
    let bytes_for_100_rooms = bytes().await;
    assert!(
        (1..50_000).contains(&bytes_for_100_rooms),
        "{bytes_for_100_rooms} bytes"
    );
    emit_alert(&node, 1000, 2).await;
    assert_eq!(
        bytes().await - bytes_for_100_rooms,
        10 * bytes_for_100_rooms
    );
}

#[tokio::test]
async fn ends_with_its_window() {
    let (node, session, recovery) =
        start_and_drop_connection(Node::new().config("recovery.window", "1s")).await;
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(!node.reconnect(&session, &recovery).await.recovered());
}

#[tokio::test]
async fn window_does_not_expire_while_connected() {
    let (node, session, client) =
        start_with_subscriber(Node::new().config("recovery.window", "1s")).await;
    tokio::time::sleep(Duration::from_millis(3000)).await;
    let recovery = client.drop_connection();
    trade(&node, 0, 1).await;
    let mut client = node.reconnect(&session, &recovery).await;
    assert!(client.recovered());
    expect_trades(&mut client, 0, 1).await;
}

#[tokio::test]
async fn explicit_disconnect_prevents_recovery() {
    let (node, session, client) = start_with_subscriber(Node::new()).await;
    let recovery = client.recovery();
    client.disconnect().await;
    // Otherwise the reconnect could overtake the DISCONNECT.
    eventually("the node has processed the disconnect", async || {
        let alice = node.get("/api/v1/users/alice").await;
        alice["connected"] == false
    })
    .await;
    assert!(!node.reconnect(&session, &recovery).await.recovered());
    let mut client = connect_subscribed(&node, &session).await;
    let recovery = client.recovery();
    node.post("users/alice/disconnect", json!({})).await;
    client.wait_for_end().await;
    assert!(!node.reconnect(&session, &recovery).await.recovered());
}

mod not_offered {
    use super::*;

    #[tokio::test]
    async fn client_can_opt_out_of_recovery() {
        let node = Node::new().start().await;
        let session = node.session("alice").await;
        let mut auth = session.auth();
        auth["recovery"] = json!(false);
        for connector in [
            node.client().auth(auth),
            node.client().auth(session.auth()).query("recovery=0"),
        ] {
            let mut client = connector.connect().await.expect("a valid session connects");
            assert_eq!(client.pid(), None);
            client.subscribe("trades", Value::Null).await;
            trade(&node, 0, 1).await;
            let event = client.expect("trade:executed").await;
            assert_eq!(event.args, [json!({"n": 0})], "no offset may be appended");
        }
    }

    #[tokio::test]
    async fn no_pid_without_recoverable_channels() {
        let node = Node::new()
            .tables("[channels.news]\nrooms = [\"news\"]\nclass = \"live\"\n")
            .start()
            .await;
        let mut client = node.connect_new_session("alice").await;
        assert_eq!(client.pid(), None);
        node.emit(json!({"user": "alice", "event": "e", "args": ["text"]}))
            .await;
        assert_eq!(client.expect("e").await.args, [json!("text")]);
    }
}

/// Waits for the script's second subscription, which proves that its first one was acknowledged.
async fn wait_until_subscribed(node: &RunningNode) {
    eventually("the client is subscribed", async || {
        let room = node.get("/api/v1/rooms/quote:READY").await;
        room["count"] == 1
    })
    .await;
}

/// Restarts the node while trades flow. The JavaScript client must see each trade exactly once.
async fn assert_javascript_client_recovers(transports: &str) {
    let mut node = Node::new().start().await;
    let session = node.session("alice").await;
    let script = Script::node("recover.mjs")
        .arg(node.public_url())
        .args(["--transports", transports, "--last", "60", "--drops", "3"])
        .with_session(&node, &session);
    let script = tokio::spawn(script.run());
    for round in 0..3 {
        // Wait for the client to reconnect, so that it sees each restart as a separate drop.
        wait_until_subscribed(&node).await;
        trade(&node, round * 20, 15).await;
        if round == 1 {
            node.kill9();
            node.start_again().await;
        } else {
            node.restart().await;
        }
        trade(&node, round * 20 + 15, 5).await;
    }
    wait_until_subscribed(&node).await;
    trade(&node, 60, 1).await;
    script.await.expect("the script saw each trade once");
}

cases! {
    javascript_client_recovers_over_websocket: assert_javascript_client_recovers("websocket"),
    javascript_client_recovers_over_polling: assert_javascript_client_recovers("polling"),
    javascript_client_recovers_with_upgrade: assert_javascript_client_recovers("polling,websocket"),
}
