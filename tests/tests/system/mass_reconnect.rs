//! Tests `systemctl restart` with a thousand connected clients: all reconnect, and none misses a
//! trade or receives one twice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidings_tests::sio::SioClientBuilder;
use tidings_tests::{SessionCreds, SioClient};
use tokio::task::JoinSet;

use crate::installation::Installation;

const CLIENT_COUNT: usize = 1000;

/// Number of trades per user before the restart, and again after it.
const TRADES_PER_PHASE: u64 = 3;

/// Time allowed for all clients to reconnect, equal to the recovery window.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// One user's client and its progress.
struct Subscriber {
    session: SessionCreds,
    client: Option<SioClient>,
    received_trade_count: u64,
    reconnect_count: u32,
}

impl Subscriber {
    /// Receives `total` trades in order, reconnecting as often as needed.
    async fn receive_trades(mut self, public: Arc<str>, total: u64) -> Subscriber {
        while self.received_trade_count < total {
            let mut client = self.client.take().expect("client is connected");
            match client.next_event_or_disconnect().await {
                Some(event) if event.name == "trade:executed" => {
                    assert_eq!(
                        event.args[0]["n"], self.received_trade_count,
                        "of {}",
                        self.session.user_id
                    );
                    self.received_trade_count += 1;
                    self.client = Some(client);
                }
                Some(_) => self.client = Some(client),
                None => {
                    let recovery = client.recovery_token();
                    self.client = Some(self.reconnect(&public, &recovery).await);
                    self.reconnect_count += 1;
                }
            }
        }
        self
    }

    async fn reconnect(&self, public: &str, recovery: &tidings_tests::RecoveryToken) -> SioClient {
        let connector = SioClientBuilder::new(public).auth(self.session.auth_payload());
        let connector = connector.with_recovery_token(recovery);
        let mut backoff = Duration::from_millis(200);
        loop {
            // Retry with exponential backoff, as real clients do.
            if let Ok(client) = connector.connect().await {
                assert!(client.is_recovered(), "{}", self.session.user_id);
                return client;
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 3 / 2).min(Duration::from_secs(2));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn thousand_clients_recover_across_restart() {
    let site = Arc::new(Installation::install_and_start());
    let public: Arc<str> = site.public_address.as_str().into();
    let mut subscribers = Vec::new();
    for n in 0..CLIENT_COUNT {
        let session = site.create_session(&format!("trader-{n}")).await;
        let client = Some(site.subscribe_to_trades(&session).await);
        subscribers.push(Subscriber {
            session,
            client,
            received_trade_count: 0,
            reconnect_count: 0,
        });
    }
    let users: Vec<_> = subscribers
        .iter()
        .map(|it| it.session.user_id.clone())
        .collect();
    for n in 0..TRADES_PER_PHASE {
        for user in &users {
            site.report_executed_trade(user, n).await;
        }
    }
    let mut receivers = JoinSet::new();
    for subscriber in subscribers {
        receivers.spawn(subscriber.receive_trades(public.clone(), 2 * TRADES_PER_PHASE));
    }
    let restarted = Instant::now();
    let machine = site.clone();
    let restart =
        tokio::task::spawn_blocking(move || machine.run_systemctl(&["restart", "tidings"]));
    restart.await.expect("restart failed");
    let elapsed = restarted.elapsed();
    for n in TRADES_PER_PHASE..2 * TRADES_PER_PHASE {
        for user in &users {
            site.report_executed_trade(user, n).await;
        }
    }
    let mut reconnects = 0;
    let all = async {
        while let Some(result) = receivers.join_next().await {
            let subscriber = result.expect("a subscriber missed or repeated a trade");
            assert!(
                subscriber.reconnect_count >= 1,
                "{} must have reconnected",
                subscriber.session.user_id
            );
            reconnects += subscriber.reconnect_count;
        }
    };
    tokio::time::timeout(RECONNECT_TIMEOUT, all)
        .await
        .expect("clients did not recover in time");
    println!(
        "{CLIENT_COUNT} clients: restart took {elapsed:?}, all trades delivered after {:?}; \
         {reconnects} reconnects",
        restarted.elapsed()
    );
}
