//! Soak test: clients connect, drop and recover while trades flow, and the node restarts at the
//! end. Runs only with `tests/run --long`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_tests::{Node, RunningNode, SessionCreds, SioClient};

const SOAK_DURATION: Duration = Duration::from_secs(90);
const USERS: usize = 20;

/// Maximum growth of resident memory after warm-up.
const MAX_MEMORY_GROWTH_BYTES: usize = 48 << 20;

fn resident_bytes(id: u32) -> usize {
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
    sent: u64,
    received: u64,
}

impl SoakUser {
    async fn new(node: &RunningNode, name: &str) -> SoakUser {
        let session = node.session(name).await;
        let mut client = node.connect(&session).await;
        client.subscribe("trades", Value::Null).await;
        SoakUser {
            session,
            client: Some(client),
            sent: 0,
            received: 0,
        }
    }

    async fn trade(&mut self, node: &RunningNode) {
        let trade = json!({"n": self.sent});
        node.post_trade(&self.session.user_id, trade).await;
        self.sent += 1;
    }

    /// Receives all outstanding trades, checking their order.
    async fn catch_up(&mut self) {
        let client = self.client.as_mut().expect("client is connected");
        while self.received < self.sent {
            let event = client.expect("trade:executed").await;
            assert_eq!(
                event.args[0]["n"], self.received,
                "user {}",
                self.session.user_id
            );
            self.received += 1;
        }
    }

    /// Drops the connection, misses three trades, and recovers them.
    async fn drop_and_recover(&mut self, node: &RunningNode) {
        let recovery = self
            .client
            .take()
            .expect("client is connected")
            .drop_connection();
        for _ in 0..3 {
            self.trade(node).await;
        }
        let client = node.reconnect(&self.session, &recovery).await;
        assert!(client.recovered(), "{}", self.session.user_id);
        self.client = Some(client);
        self.catch_up().await;
    }
}

#[tokio::test]
#[ignore = "takes a minute and a half; tests/run --long runs it"]
async fn soak_loses_no_events_and_leaks_no_memory() {
    let mut node = Node::new()
        .config("limits.events_per_minute_per_user", 0)
        .start()
        .await;
    let mut users = Vec::new();
    for n in 0..USERS {
        users.push(SoakUser::new(&node, &format!("trader-{n}")).await);
    }
    let start = Instant::now();
    let mut warm_rss = None;
    let mut round = 0;
    while start.elapsed() < SOAK_DURATION {
        for (n, user) in users.iter_mut().enumerate() {
            user.trade(&node).await;
            if (n + round) % 4 == 0 {
                user.drop_and_recover(&node).await;
            }
        }
        for _ in 0..10 {
            let mut client = node.connect_new_session("passer-by").await;
            client
                .call("subscribe:watchlist", json!({"symbols": ["A", "B", "C"]}))
                .await;
            node.api("DELETE", "/api/v1/users/passer-by/sessions", Value::Null)
                .await;
            client.wait_for_end().await;
        }
        for user in &mut users {
            user.catch_up().await;
        }
        round += 1;
        if start.elapsed() > SOAK_DURATION / 3 {
            warm_rss.get_or_insert_with(|| resident_bytes(node.id()));
        }
    }
    let grown = resident_bytes(node.id()).saturating_sub(warm_rss.expect("warm-up completed"));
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
        let client = node.reconnect(&user.session, &recovery).await;
        assert!(client.recovered(), "after the restart");
        user.client = Some(client);
        user.trade(&node).await;
        user.catch_up().await;
    }
}
