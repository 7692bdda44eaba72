//! Tests for connection state recovery: missed events arrive once and in order, or `recovered` is
//! false.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_harness::sio::RecoveryToken;
use tidings_harness::trades::emit_trades;
use tidings_harness::{
    EXPECT_NOTHING_DURATION, NodeBuilder, RunningNode, SessionCreds, SioClient, eventually,
};

async fn connect_and_subscribe_to_trades(node: &RunningNode, session: &SessionCreds) -> SioClient {
    let mut client = node.connect_client(session).await;
    client.subscribe("trades", Value::Null).await;
    client
}

/// Starts `node` and connects Alice, subscribed to her trades.
async fn start_node_with_subscriber(node: NodeBuilder) -> (RunningNode, SessionCreds, SioClient) {
    let node = node.start().await;
    let session = node.create_session("alice").await;
    let client = connect_and_subscribe_to_trades(&node, &session).await;
    (node, session, client)
}

/// Starts `node`, connects Alice, delivers one trade to her and drops her connection. Returns the
/// node, her session and her recovery token.
async fn start_node_and_drop_subscriber(
    node: NodeBuilder,
) -> (RunningNode, SessionCreds, RecoveryToken) {
    let (node, session, mut client) = start_node_with_subscriber(node).await;
    emit_trades(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    (node, session, client.drop_connection())
}

async fn expect_trades(client: &mut SioClient, first: u64, count: u64) {
    for n in first..first + count {
        let trade = client.expect_event("trade:executed").await;
        assert_eq!(trade.args[0], json!({"n": n}));
    }
}

#[tokio::test]
async fn replays_missed_events_on_every_reconnect() {
    let (node, session, mut client) = start_node_with_subscriber(NodeBuilder::new()).await;
    let sid = client.sid().to_owned();
    emit_trades(&node, 0, 2).await;
    expect_trades(&mut client, 0, 2).await;
    let mut next = 2;
    for round in 0..4 {
        let recovery = client.drop_connection();
        emit_trades(&node, next, 5).await;
        client = node.reconnect_client(&session, &recovery).await;
        assert!(client.is_recovered(), "round {round}");
        assert_eq!(client.sid(), sid, "round {round}");
        expect_trades(&mut client, next, 5).await;
        emit_trades(&node, next + 5, 1).await;
        expect_trades(&mut client, next + 5, 1).await;
        next += 6;
    }
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn client_recovers_without_sending_offset() {
    let (node, session, client) = start_node_with_subscriber(NodeBuilder::new()).await;
    let recovery = client.drop_connection();
    assert_eq!(recovery.last_event_offset, None);
    emit_trades(&node, 0, 3).await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    assert!(client.is_recovered());
    expect_trades(&mut client, 0, 3).await;
}

#[tokio::test]
async fn recovers_across_restarts_and_crashes() {
    let (mut node, session, mut client) = start_node_with_subscriber(NodeBuilder::new()).await;
    emit_trades(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    let mut next = 1;
    for killed in [false, true, false, true] {
        let recovery = client.recovery_token();
        emit_trades(&node, next, 2).await;
        drop(client);
        if killed {
            node.force_kill();
            node.start_again().await;
        } else {
            node.restart().await;
        }
        emit_trades(&node, next + 2, 2).await;
        client = node.reconnect_client(&session, &recovery).await;
        assert!(
            client.is_recovered(),
            "after event {next}, killed: {killed}"
        );
        expect_trades(&mut client, next, 4).await;
        next += 4;
    }
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn restores_exact_room_membership() {
    let (node, session, mut client) = start_node_with_subscriber(NodeBuilder::new()).await;
    client.subscribe("portfolio", Value::Null).await;
    assert_eq!(
        client
            .emit_and_await_reply("unsubscribe:trades", Value::Null)
            .await["ok"],
        true
    );
    let recovery = client.drop_connection();
    emit_trades(&node, 0, 1).await;
    let path = "users/alice/portfolio";
    node.api_post(path, json!({"cash": 1})).await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    assert!(client.is_recovered());
    let portfolio = client.expect_event("portfolio:updated").await;
    assert_eq!(portfolio.args[0], json!({"cash": 1}));
    node.api_post(path, json!({"cash": 2})).await;
    let portfolio = client.expect_event("portfolio:updated").await;
    assert_eq!(portfolio.args[0], json!({"cash": 2}));
    emit_trades(&node, 1, 1).await;
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn live_events_are_not_replayed() {
    let (node, session, client) = start_node_with_subscriber(NodeBuilder::new()).await;
    let sid = client.sid().to_owned();
    let recovery = client.drop_connection();
    node.emit_to_room(&sid, "live", 1).await;
    emit_trades(&node, 0, 1).await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    expect_trades(&mut client, 0, 1).await;
    node.emit_to_room(&sid, "live", 2).await;
    assert_eq!(client.expect_event("live").await.args[0], 2);
}

#[tokio::test]
async fn trailing_string_argument_does_not_corrupt_offset() {
    let (node, session, mut client) = start_node_with_subscriber(NodeBuilder::new()).await;
    emit_trades(&node, 0, 1).await;
    expect_trades(&mut client, 0, 1).await;
    // The JavaScript client treats any trailing string as an offset.
    node.emit(json!({"room": client.sid(), "event": "live", "args": ["not an offset"]}))
        .await;
    client.expect_event("live").await;
    node.emit(json!({"room": client.sid(), "event": "live", "args": []}))
        .await;
    client.expect_event("live").await;
    let recovery = client.drop_connection();
    emit_trades(&node, 1, 2).await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    assert!(client.is_recovered());
    expect_trades(&mut client, 1, 2).await;
}

#[tokio::test]
async fn invalid_offset_or_recovery_id_does_not_recover() {
    let (node, session, recovery) = start_node_and_drop_subscriber(NodeBuilder::new()).await;
    for offset in ["", "nonsense", "AAAA", "é", &"a".repeat(5000)] {
        let bad = RecoveryToken {
            recovery_id: recovery.recovery_id.clone(),
            last_event_offset: Some(offset.to_owned()),
        };
        let mut client = node.reconnect_client(&session, &bad).await;
        assert!(!client.is_recovered(), "{offset:?}");
        client.assert_no_event_for(Duration::from_millis(50)).await;
    }
    for pid in ["", "nobodys", &"p".repeat(5000)] {
        let bad = RecoveryToken {
            recovery_id: pid.to_owned(),
            last_event_offset: recovery.last_event_offset.clone(),
        };
        assert!(
            !node.reconnect_client(&session, &bad).await.is_recovered(),
            "{pid:?}"
        );
    }
}

/// `socket.io-client` lets a page's `auth` override its own `pid` and `offset`
/// (`_sendConnectPacket` in `lib/socket.ts`), and Socket.IO's guide to delivery guarantees has such a page.
#[tokio::test]
async fn own_offset_of_a_page_never_repeats_events() {
    let node = NodeBuilder::new().start().await;
    let session = node.create_session("alice").await;
    for offset in [json!(0), json!("latest"), json!({"n": 1})] {
        let mut auth =
            json!({"sessionID": session.session_id, "userId": "alice", "offset": offset});
        for round in 0..3 {
            let builder = node.client_builder().auth(auth.clone());
            let mut client = builder.connect().await.expect("the login is valid");
            assert!(!client.is_recovered(), "{offset}, round {round}");
            client.subscribe("trades", Value::Null).await;
            emit_trades(&node, round, 1).await;
            expect_trades(&mut client, round, 1).await;
            auth["pid"] = json!(client.drop_connection().recovery_id);
        }
    }
}

#[tokio::test]
async fn another_user_cannot_recover_with_stolen_recovery_id() {
    let (node, _, recovery) = start_node_and_drop_subscriber(NodeBuilder::new()).await;
    emit_trades(&node, 1, 1).await;
    let mallory = node.create_session("mallory").await;
    let mut thief = node.reconnect_client(&mallory, &recovery).await;
    assert!(!thief.is_recovered());
    thief.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
}

#[tokio::test]
async fn recovery_is_rejected_if_session_was_deleted() {
    let (node, session, client) = start_node_with_subscriber(NodeBuilder::new()).await;
    let recovery = client.drop_connection();
    node.delete_session(&session).await;
    let error = node
        .client_builder()
        .auth(session.auth_payload())
        .with_recovery_token(&recovery)
        .expect_connect_error()
        .await;
    assert_eq!(error["data"]["code"], "invalid_session");
}

#[tokio::test]
async fn history_gap_prevents_recovery() {
    assert_gap_prevents_recovery(NodeBuilder::new().with_setting("recovery.entries_per_room", 10))
        .await;
}

#[tokio::test]
async fn channel_max_entries_limits_history() {
    let trades = "[channels.trades]\nrooms = [\"trades:{user}\"]\nclass = \"recoverable\"\n\
                  max_entries = 10\n";
    assert_gap_prevents_recovery(NodeBuilder::new().toml_tables(trades)).await;
}

/// Asserts that a client does not recover after missing more than the ten retained trades.
async fn assert_gap_prevents_recovery(node: NodeBuilder) {
    let (node, session, recovery) = start_node_and_drop_subscriber(node).await;
    emit_trades(&node, 1, 50).await;
    eventually("the history is trimmed", async || {
        let history = node.api_get("/api/v1/rooms/trades:alice/history").await;
        history["events"].as_array().map(Vec::len) == Some(10)
    })
    .await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    assert!(!client.is_recovered());
    client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    client.subscribe("trades", Value::Null).await;
    emit_trades(&node, 51, 1).await;
    expect_trades(&mut client, 51, 1).await;
}

const ALERTS_CHANNEL_TOML: &str = "[channels.alerts]\nrooms = [\"alert:{item}\"]\nopen = true\nclass = \"recoverable\"\n\
                      params.item = {}\n";

/// Emits one event to `rooms` rooms, starting at `alert:0`.
async fn emit_alert(node: &RunningNode, rooms: usize, n: u64) {
    let rooms: Vec<_> = (0..rooms).map(|item| format!("alert:{item}")).collect();
    let emit = json!({"rooms": rooms, "event": "alert", "data": n});
    assert_eq!(node.emit(emit).await["kept"], true);
}

/// Checks that a client in several of an emit's rooms gets the event once, also across reconnects.
/// Each room's history holds a copy. The client's offset points at the one that it received, and
/// the later copies must not be replayed.
#[tokio::test]
async fn multi_room_emit_is_delivered_once() {
    for rooms in [10, 100] {
        let node = NodeBuilder::new()
            .toml_tables(ALERTS_CHANNEL_TOML)
            .start()
            .await;
        let session = node.create_session("alice").await;
        let mut client = node.connect_client(&session).await;
        for item in ["7", "3", "5", "8"] {
            client.subscribe("alerts", json!({"item": item})).await;
        }
        for n in (0..30).step_by(3) {
            emit_alert(&node, rooms, n).await;
            assert_eq!(client.expect_event("alert").await.args[0], n);
            let recovery = client.drop_connection();
            if n % 2 == 0 {
                emit_alert(&node, rooms, n + 1).await;
            }
            client = node.reconnect_client(&session, &recovery).await;
            assert!(client.is_recovered());
            emit_alert(&node, rooms, n + 2).await;
            if n % 2 == 0 {
                assert_eq!(client.expect_event("alert").await.args[0], n + 1);
            }
            assert_eq!(client.expect_event("alert").await.args[0], n + 2);
        }
        client.assert_no_event_for(EXPECT_NOTHING_DURATION).await;
    }
}

#[tokio::test]
async fn history_size_is_linear_in_room_count() {
    let node = NodeBuilder::new()
        .toml_tables(ALERTS_CHANNEL_TOML)
        .start()
        .await;
    let bytes = async || {
        let health = node.fetch_health_report().await;
        health["recovery"]["bytes"].as_u64().expect("history size")
    };
    // A room's name and its index count too, so the names are equally long and the rooms exist.
    let growth_by_emit = async |rooms: usize| {
        let rooms: Vec<_> = (0..rooms).map(|item| format!("alert:{item:03}")).collect();
        let before = bytes().await;
        node.emit(json!({"rooms": rooms, "event": "alert", "data": 1}))
            .await;
        bytes().await - before
    };
    growth_by_emit(1000).await;
    let bytes_for_100_rooms = growth_by_emit(100).await;
    assert!(
        (1..50_000).contains(&bytes_for_100_rooms),
        "{bytes_for_100_rooms} bytes"
    );
    assert_eq!(growth_by_emit(1000).await, 10 * bytes_for_100_rooms);
}

#[tokio::test]
async fn recovery_fails_after_window_expires() {
    let (node, session, recovery) =
        start_node_and_drop_subscriber(NodeBuilder::new().with_setting("recovery.window", "1s"))
            .await;
    // The window starts when the node notices the drop.
    eventually("the node has noticed the drop", async || {
        node.api_get("/api/v1/users/alice").await["sockets"] == json!([])
    })
    .await;
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(
        !node
            .reconnect_client(&session, &recovery)
            .await
            .is_recovered()
    );
}

#[tokio::test]
async fn recovery_window_does_not_expire_while_connected() {
    // The reconnect below must fit in the window, even on a busy machine.
    let (node, session, client) =
        start_node_with_subscriber(NodeBuilder::new().with_setting("recovery.window", "4s")).await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let recovery = client.drop_connection();
    emit_trades(&node, 0, 1).await;
    let mut client = node.reconnect_client(&session, &recovery).await;
    assert!(client.is_recovered());
    expect_trades(&mut client, 0, 1).await;
}

#[tokio::test]
async fn explicit_disconnect_prevents_recovery() {
    let (node, session, client) = start_node_with_subscriber(NodeBuilder::new()).await;
    let recovery = client.recovery_token();
    client.disconnect().await;
    // Otherwise the reconnect could overtake the DISCONNECT.
    eventually("the node has processed the disconnect", async || {
        let alice = node.api_get("/api/v1/users/alice").await;
        alice["connected"] == false
    })
    .await;
    assert!(
        !node
            .reconnect_client(&session, &recovery)
            .await
            .is_recovered()
    );
    let mut client = connect_and_subscribe_to_trades(&node, &session).await;
    let recovery = client.recovery_token();
    node.api_post("users/alice/disconnect", json!({})).await;
    client.wait_for_disconnect().await;
    assert!(
        !node
            .reconnect_client(&session, &recovery)
            .await
            .is_recovered()
    );
}

mod not_offered {
    use super::*;

    #[tokio::test]
    async fn client_can_opt_out_of_recovery() {
        let node = NodeBuilder::new().start().await;
        let session = node.create_session("alice").await;
        let mut auth = session.auth_payload();
        auth["recovery"] = json!(false);
        for connector in [
            node.client_builder().auth(auth),
            node.client_builder()
                .auth(session.auth_payload())
                .query("recovery=0"),
        ] {
            let mut client = connector.connect().await.expect("a valid session connects");
            assert_eq!(client.recovery_id(), None);
            client.subscribe("trades", Value::Null).await;
            emit_trades(&node, 0, 1).await;
            let event = client.expect_event("trade:executed").await;
            assert_eq!(event.args, [json!({"n": 0})], "no offset may be appended");
        }
    }

    #[tokio::test]
    async fn no_recovery_id_is_issued_without_recoverable_channels() {
        let node = NodeBuilder::new()
            .toml_tables("[channels.news]\nrooms = [\"news\"]\nclass = \"live\"\n")
            .start()
            .await;
        let mut client = node.connect_with_new_session("alice").await;
        assert_eq!(client.recovery_id(), None);
        node.emit(json!({"user": "alice", "event": "e", "args": ["text"]}))
            .await;
        assert_eq!(client.expect_event("e").await.args, [json!("text")]);
    }
}
