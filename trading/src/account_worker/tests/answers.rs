//! Tests of restores and of an account's health, against a broker that already has an order.

use super::*;
use crate::{
    account_worker::health::RequestKind,
    broker::{RowKind, UnreadableRow},
    fill::{Fill, FillPage},
    order::{NotificationKind, OrderState},
};

const DAY_MS: u64 = 24 * 3_600_000;

/// An account with the order `first` for ten shares, which the broker calls `b1`.
#[derive(Default)]
struct Account {
    filled_quantity: i64,
    filled_at: u64,
    error: Option<BrokerError>,
    unreadable_rows: Vec<UnreadableRow>,
    send_count: u32,
}

#[derive(Clone, Default)]
struct ScriptedBroker(Arc<Mutex<Account>>);

impl ScriptedBroker {
    fn report(&self) -> Result<OrderReport, BrokerError> {
        let account = self.0.lock();
        let report = OrderReport {
            id: "b1".into(),
            status: if account.filled_quantity == 10 {
                BrokerOrderStatus::Filled
            } else {
                BrokerOrderStatus::Open
            },
            filled_quantity: account.filled_quantity.into(),
            filled_cost: (account.filled_quantity * 100).into(),
            filled_at: Some(account.filled_at),
            ..OrderReport::default()
        };
        account.error.clone().map_or(Ok(report), Err)
    }
}

#[async_trait]
impl Broker for ScriptedBroker {
    async fn wait_for_rate_limit(&self) {}

    async fn send_order(&self, _: &Order) -> Result<OrderReport, BrokerError> {
        self.0.lock().send_count += 1;
        Err(BrokerError::DuplicateClientId)
    }

    async fn poll_order(
        &self,
        _: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.report().map(Some)
    }

    async fn modify_order(&self, _: &Order, _: OrderType) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn cancel_order(&self, _: &str) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        self.report().map(|_| AccountSnapshot::default())
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn list_orders(&self, _: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        Ok(vec![ListedOrder {
            client_id: "first".into(),
            symbol: "AAPL".into(),
            side: "buy".into(),
            report: self.report()?,
            ..ListedOrder::default()
        }])
    }

    async fn fetch_fill_page(&self, _: u64, _: Option<&str>) -> Result<FillPage, BrokerError> {
        let report = self.report()?;
        let fill = Fill {
            id: "f1".into(),
            broker_order_id: report.id,
            executed_at: report.filled_at.unwrap(),
            symbol: "AAPL".into(),
            quantity: report.filled_quantity,
            price: 100.into(),
            ..Fill::default()
        };
        Ok(FillPage {
            fills: vec![fill],
            ..FillPage::default()
        })
    }

    fn unreadable_rows(&self) -> Vec<UnreadableRow> {
        self.0.lock().unreadable_rows.clone()
    }

    async fn stream_order_updates(&self, _: &OrderUpdateCallback<'_>) -> Result<(), BrokerError> {
        std::future::pending().await
    }
}

/// A data directory whose fill log began 60 days ago, and its broker.
struct Fixture {
    dir: tempfile::TempDir,
    journal: Journal,
    broker: ScriptedBroker,
}

impl Fixture {
    fn new(filled_quantity: i64, age_ms: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = Journal::open(dir.path()).unwrap();
        let account = Account {
            filled_quantity,
            filled_at: now_ms() - age_ms,
            ..Account::default()
        };
        let fixture = Self {
            dir,
            journal,
            broker: ScriptedBroker(Arc::new(Mutex::new(account))),
        };
        fixture
            .open_worker()
            .fills
            .fill_log
            .lock()
            .save_preexisting_fills(&[], now_ms() - 60 * DAY_MS)
            .unwrap();
        fixture
    }

    fn open_worker(&self) -> AccountWorker {
        let (dir, broker) = (self.dir.path(), Box::new(self.broker.clone()));
        let records = self.journal.read_account_records("ann").unwrap();
        AccountWorker::new(
            "ann",
            load_account_settings(dir),
            broker,
            self.journal.clone(),
            &records,
            dir,
            Arc::default(),
        )
        .unwrap()
    }
}

async fn place_first(worker: &AccountWorker) {
    let request = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 10);
    worker.orders.place_order("first", request).await.unwrap();
}

async fn run_until_filled(worker: &AccountWorker) {
    worker
        .wait_for_right_account(&AccountOwners::default())
        .await;
    while worker
        .orders
        .order_book()
        .find_order("first")
        .unwrap()
        .state
        != OrderState::Filled
    {
        Box::pin(worker.run_or_await_next_order_action())
            .await
            .unwrap();
    }
}

async fn sync_fills(worker: &AccountWorker) {
    let listed = worker.connection.broker.list_orders(false).await.unwrap();
    worker
        .fills
        .sync_fills_from_broker(&listed, now_ms())
        .await
        .unwrap();
}

fn list_trades(worker: &AccountWorker) -> Vec<String> {
    let trades = worker.ledger.make_ledger_reader()().unwrap().trades;
    trades
        .iter()
        .map(|it| format!("{} {} {}", it.id, it.quantity, it.cost.normalize()))
        .collect()
}

#[tokio::test]
async fn stored_order_is_recognized_instead_of_sent() {
    let fixture = Fixture::new(10, 0);
    place_first(&fixture.open_worker()).await;
    let worker = fixture.open_worker();
    sync_fills(&worker).await;
    run_until_filled(&worker).await;
    assert_eq!(fixture.broker.0.lock().send_count, 0);
    assert_eq!(list_trades(&worker), ["first:10 10 1000"]);
}

#[tokio::test]
async fn repeated_request_announces_only_the_fills_that_are_new() {
    for (announced, new, trades) in [
        (10, None, &["elsewhere:b1:10 10 1000"][..]),
        (4, Some(6), &["first:10 6 600", "elsewhere:b1:4 4 400"]),
    ] {
        let fixture = Fixture::new(announced, 0);
        let worker = fixture.open_worker();
        sync_fills(&worker).await;
        fixture.broker.0.lock().filled_quantity = 10;
        place_first(&worker).await;
        run_until_filled(&worker).await;
        let worker = fixture.open_worker();
        sync_fills(&worker).await;
        assert_eq!(list_trades(&worker), trades);
        let book = worker.orders.order_book();
        let quantity = book.next_notification().map(|it| match it.kind {
            NotificationKind::Filled(fill) => fill.quantity,
            _ => panic!("{it:?}"),
        });
        assert_eq!(quantity, new.map(Decimal::from));
        assert_eq!(book.find_order("first").unwrap().filled_quantity, 10.into());
    }
}

#[tokio::test]
async fn fill_of_an_archived_order_is_not_external() {
    let fixture = Fixture::new(10, 45 * DAY_MS);
    let worker = fixture.open_worker();
    place_first(&worker).await;
    run_until_filled(&worker).await;
    fixture
        .journal
        .archive_orders([("ann".into(), "first".into())].into())
        .await
        .unwrap();
    let worker = fixture.open_worker();
    sync_fills(&worker).await;
    assert_eq!(worker.fills.fill_log.lock().next_unnotified_trade(), None);
    // Earlier releases did log it.
    let listed = worker.connection.broker.list_orders(false).await.unwrap();
    worker
        .fills
        .fill_log
        .lock()
        .add_trades_from_order_totals(&listed, now_ms(), true)
        .unwrap();
    assert_eq!(list_trades(&worker), ["first:10 10 1000"]);
}

#[tokio::test]
async fn idle_account_is_in_trouble_until_the_broker_answers_again() {
    let fixture = Fixture::new(0, 0);
    let worker = fixture.open_worker();
    fixture.broker.0.lock().error = Some(BrokerError::Rejected("invalid account".into()));
    worker.positions.fetch_account_snapshot().await.unwrap_err();
    worker.connection.record_broker_success();
    assert_eq!(worker.last_error().unwrap(), "invalid account");
    // The last order has failed too, so it makes no further request.
    worker
        .connection
        .update_health(RequestKind::Order, &fixture.broker.report());
    fixture.broker.0.lock().error = None;
    let recovered = async {
        while worker.last_error().is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        never = worker.probe_while_failing() => match never {},
        result = tokio::time::timeout(Duration::from_secs(60), recovered) => result.unwrap(),
    }
}

#[tokio::test]
async fn unreadable_position_is_not_taken_for_none() {
    let fixture = Fixture::new(0, 0);
    let row = UnreadableRow::new(RowKind::Position, Some("AAPL".into()), &"no quantity");
    fixture.broker.0.lock().unreadable_rows.push(row);
    let worker = fixture.open_worker();
    assert!(
        worker
            .positions
            .held_us_stock_quantity(&[], "AAPL")
            .await
            .is_err()
    );
    assert_eq!(
        worker.positions.held_us_stock_quantity(&[], "MSFT").await,
        Ok(Decimal::ZERO)
    );
}

#[tokio::test]
async fn account_that_awaits_its_login_counts_no_failure() {
    let fixture = Fixture::new(0, 0);
    let worker = fixture.open_worker();
    worker.positions.fetch_account_snapshot().await.unwrap();
    let (problem, remedy) = ("not logged in".into(), "log in".into());
    for (error, success) in [
        (BrokerError::ManualActionRequired { problem, remedy }, 1.0),
        (BrokerError::Unauthorized("forbidden".into()), 1.0),
        (BrokerError::OutcomeUnknown("timeout".into()), 0.5),
    ] {
        fixture.broker.0.lock().error = Some(error);
        worker.positions.fetch_account_snapshot().await.unwrap_err();
        assert_eq!(
            worker.connection.metrics.summary().broker_success,
            Some(success)
        );
    }
}
