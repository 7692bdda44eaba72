//! Soak test: clients connect, drop and recover while trades flow, and the node restarts at the
//! end. Runs only with `tests/run --long`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{NodeBuilder, RunningNode, SessionCreds, SioClient};

const SOAK_DURATION: Duration = Duration::from_secs(90);
const USER_COUNT: usize = 20;

/// Maximum growth of resident memory after warm-up.
const MAX_MEMORY_GROWTH_BYTES: usize = 48 << 20;

fn read_resident_memory_bytes(id: u32) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{id}/statm")).expect("a running process");
    let pages: usize = status
        .split(' ')
        .nth(1)
        .expect("a number")
        .parse()
        .expect("a number");
    pages * 4096
}

/// A user who must receive each trade exactly once and in order, across reconnects.
struct SoakUser {
    session: SessionCreds,
    client: Option<SioClient>,
    sent_trade_count: u64,
    received_trade_count: u64,
}

impl SoakUser {
    async fn new(node: &RunningNode, name: &str) -> SoakUser {
        let session = node.create_session(name).await;
        let mut client = node.connect_client(&session).await;
        client.subscribe("trades", Value::Null).await;
        SoakUser {
            session,
            client: Some(client),
            sent_trade_count: 0,
            received_trade_count: 0,
        }
    }

    async fn emit_next_trade(&mut self, node: &RunningNode) {
        let trade = json!({"n": self.sent_trade_count});
        node.report_executed_trade(&self.session.user_id, trade)
            .await;
        self.sent_trade_count += 1;
    }

    /// Receives all outstanding trades, checking their order.
    async fn receive_pending_trades(&mut self) {
        let client = self.client.as_mut().expect("client is connected");
        while self.received_trade_count < self.sent_trade_count {
            let event = client.expect_event("trade:executed").await;
            assert_eq!(
                event.args[0]["n"], self.received_trade_count,
                "user {}",
                self.session.user_id
            );
            self.received_trade_count += 1;
        }
    }

    /// Drops the connection, misses three trades, and recovers them.
    async fn drop_connection_and_recover(&mut self, node: &RunningNode) {
        let recovery = self
            .client
            .take()
            .expect("client is connected")
            .drop_connection();
        for _ in 0..3 {
            self.emit_next_trade(node).await;
        }
        let client = node.reconnect_client(&self.session, &recovery).await;
        assert!(client.is_recovered(), "{}", self.session.user_id);
        self.client = Some(client);
        self.receive_pending_trades().await;
    }
}

#[tokio::test]
#[ignore = "takes a minute and a half; tests/run --long runs it"]
async fn soak_loses_no_events_and_leaks_no_memory() {
    let mut node = NodeBuilder::new()
        .with_setting("limits.events_per_minute_per_user", 0)
        .start()
        .await;
    let mut users = Vec::new();
    for n in 0..USER_COUNT {
        users.push(SoakUser::new(&node, &format!("trader-{n}")).await);
    }
    let start = Instant::now();
    let mut warm_rss = None;
    let mut round = 0;
    while start.elapsed() < SOAK_DURATION {
        for (n, user) in users.iter_mut().enumerate() {
            user.emit_next_trade(&node).await;
            if (n + round) % 4 == 0 {
                user.drop_connection_and_recover(&node).await;
            }
        }
        for _ in 0..10 {
            let mut client = node.connect_with_new_session("passer-by").await;
            client
                .emit_and_await_reply("subscribe:watchlist", json!({"symbols": ["A", "B", "C"]}))
                .await;
            node.api_request("DELETE", "/api/v1/users/passer-by/sessions", Value::Null)
                .await;
            client.wait_for_disconnect().await;
        }
        for user in &mut users {
            user.receive_pending_trades().await;
        }
        round += 1;
        if start.elapsed() > SOAK_DURATION / 3 {
            warm_rss.get_or_insert_with(|| read_resident_memory_bytes(node.pid()));
        }
    }
    let grown =
        read_resident_memory_bytes(node.pid()).saturating_sub(warm_rss.expect("warm-up completed"));
    assert!(
        grown < MAX_MEMORY_GROWTH_BYTES,
        "{} KiB more after {round} rounds",
        grown / 1024
    );
    let recoveries: Vec<_> = users
        .iter_mut()
        .map(|user| {
            user.client
                .take()
                .expect("client is connected")
                .drop_connection()
        })
        .collect();
    node.restart().await;
    for (user, recovery) in users.iter_mut().zip(recoveries) {
        let client = node.reconnect_client(&user.session, &recovery).await;
        assert!(client.is_recovered(), "after the restart");
        user.client = Some(client);
        user.emit_next_trade(&node).await;
        user.receive_pending_trades().await;
    }
}
