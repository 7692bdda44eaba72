//! Tests of the account worker from the broker's side.

mod answers;
mod safety;

use std::{
    collections::HashSet,
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side};

use super::*;
use crate::{
    broker::{AccountSnapshot, BrokerError, OrderUpdateCallback},
    order::{BrokerOrderStatus, ListedOrder, Order, OrderReport, OrderRequest},
    settings::Settings,
};

/// Fake broker that asserts that each order's `Sending` event is on disk before the order arrives.
struct JournalCheckingBroker {
    journal_path: PathBuf,
    accepted_order_count: Arc<AtomicU32>,
}

#[async_trait]
impl Broker for JournalCheckingBroker {
    async fn wait_for_rate_limit(&self) {}

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let known = fs::read_to_string(&self.journal_path).unwrap();
        let sending = format!("\"order\":\"{}\",\"event\":\"sending\"", order.id);
        assert!(known.contains(&sending), "{known}");
        self.accepted_order_count.fetch_add(1, Relaxed);
        Ok(OrderReport {
            id: order.id.clone(),
            status: BrokerOrderStatus::Filled,
            raw_status: "filled".into(),
            filled_quantity: order.quantity(),
            filled_cost: Decimal::ONE,
            ..OrderReport::default()
        })
    }

    async fn poll_order(
        &self,
        _: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        Ok(None)
    }

    async fn modify_order(&self, _: &Order, _: OrderType) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn cancel_order(&self, _: &str) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        Ok(AccountSnapshot {
            account_number: "1".into(),
            is_simulated: true,
            ..AccountSnapshot::default()
        })
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn list_orders(&self, _: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        Ok(vec![])
    }

    async fn stream_order_updates(&self, _: &OrderUpdateCallback<'_>) -> Result<(), BrokerError> {
        std::future::pending().await
    }
}

fn load_account_settings(dir: &Path) -> AccountSettings {
    let settings = dir.join("trader.toml");
    let text = "api_key = '0123456789abcdef0123456789abcdef'\ngateway.api_key = 'key'\n\
                [accounts.ann]\nbroker = 'alpaca'\nkey = 'key'\nsecret = 'secret'\n";
    fs::write(&settings, text).unwrap();
    Settings::load(&settings).unwrap().accounts["ann"].clone()
}

#[tokio::test]
async fn order_is_journaled_before_it_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let account = load_account_settings(dir.path());
    let (journal, _) = Journal::open(dir.path()).unwrap();
    let accepted = Arc::new(AtomicU32::new(0));
    let broker = JournalCheckingBroker {
        journal_path: dir.path().join("orders"),
        accepted_order_count: accepted.clone(),
    };
    let metrics = Arc::default();
    let worker = AccountWorker::new(
        "ann",
        account,
        Box::new(broker),
        journal,
        &[],
        dir.path(),
        metrics,
    )
    .unwrap();
    let owners = AccountOwners::default();
    let orders = async {
        for number in 0..50 {
            let request = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 1);
            worker
                .orders
                .place_order(&number.to_string(), request)
                .await
                .unwrap();
        }
        while accepted.load(Relaxed) < 50 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        error = worker.run(&owners) => panic!("{error}"),
        () = orders => {}
    }
}
