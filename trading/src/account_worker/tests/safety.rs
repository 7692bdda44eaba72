//! Tests of flattening and risk limits against a fake broker with scripted positions.

use std::collections::HashSet;

use async_trait::async_trait;
use rust_decimal::Decimal;
use tidings_trading_common::{
    instrument::{AssetClass, Instrument},
    order_types::{
        OrderType, Side, TrailingStopOffset, limit_order_with_price, stop_order_with_price,
    },
};

use super::super::*;
use crate::{
    broker::{AccountSnapshot, BrokerError, OrderUpdateCallback, Position},
    limits::RiskCheckKind,
    order::{BrokerOrderStatus, ListedOrder, Order, OrderReport, OrderRequest},
    settings::Settings,
};

#[derive(Default)]
struct FakeAccount {
    account_snapshot: AccountSnapshot,
    net_deposits: Decimal,
    /// Open external orders.
    external_orders: Vec<ListedOrder>,
    sent_orders: Vec<OrderRequest>,
    canceled_order_ids: Vec<String>,
    rejects_market_orders: bool,
    unreadable_order_id: Option<String>,
    /// Whether responses to new orders are withheld.
    withholds_order_responses: bool,
}

/// Broker that accepts orders and never fills them. Each symbol's US listing has the id `us`.
#[derive(Clone, Default)]
struct FakeBroker(Arc<Mutex<FakeAccount>>);

#[async_trait]
impl Broker for FakeBroker {
    async fn wait_for_rate_limit(&self) {}

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        self.0.lock().sent_orders.push(order.request.clone());
        wait_until(|| !self.0.lock().withholds_order_responses).await;
        if order.request.order_type == OrderType::Market && self.0.lock().rejects_market_orders {
            return Err(BrokerError::Rejected("the stock is halted".into()));
        }
        let id = order.id.clone();
        Ok(OrderReport {
            id,
            ..OrderReport::default()
        })
    }

    async fn poll_order(
        &self,
        order: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        if self.0.lock().unreadable_order_id.as_ref() == Some(&order.id) {
            return Err(BrokerError::OutcomeUnknown("no price".into()));
        }
        let status = match self.0.lock().canceled_order_ids.contains(&order.id) {
            true => BrokerOrderStatus::Canceled,
            false => BrokerOrderStatus::Open,
        };
        Ok(order
            .last_broker_report
            .clone()
            .map(|report| OrderReport { status, ..report }))
    }

    async fn modify_order(&self, _: &Order, _: OrderType) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let mut state = self.0.lock();
        state.external_orders.retain(|order| order.report.id != id);
        state.canceled_order_ids.push(id.to_owned());
        Ok(())
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        Ok(self.0.lock().account_snapshot.clone())
    }

    async fn fetch_instrument_id(&self, _: &str) -> Result<Option<String>, BrokerError> {
        Ok(Some("us".into()))
    }

    async fn fetch_net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        Ok(self.0.lock().net_deposits)
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        let external = self.0.lock().external_orders.clone();
        Ok(if is_open { external } else { Vec::new() })
    }

    async fn stream_order_updates(&self, _: &OrderUpdateCallback<'_>) -> Result<(), BrokerError> {
        std::future::pending().await
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a test alongside an account worker with the given limits.
async fn run_test_with_worker(
    limits: &str,
    state: FakeAccount,
    test: impl AsyncFnOnce(&AccountWorker, &Mutex<FakeAccount>),
) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("trader.toml");
    let text = format!(
        "api_key = '0123456789abcdef0123456789abcdef'\ngateway.api_key = 'key'\n\
         [accounts.ann]\nbroker = 'ibkr'\nlimits = {{ {limits} }}\n"
    );
    std::fs::write(&path, text).unwrap();
    let account = Settings::load(&path).unwrap().accounts["ann"].clone();
    let (journal, _) = Journal::open(dir.path()).unwrap();
    let broker = FakeBroker(Arc::new(Mutex::new(state)));
    let boxed = Box::new(broker.clone());
    let worker = AccountWorker::new(
        "ann",
        account,
        boxed,
        journal,
        &[],
        dir.path(),
        Arc::default(),
    )
    .unwrap();
    let owners = AccountOwners::default();
    tokio::select! {
        error = Box::pin(worker.run(&owners)) => panic!("{error}"),
        () = tokio::time::sleep(Duration::from_secs(90)) => panic!("{:?}", worker.flattener.last_flatten_job()),
        () = test(&worker, &broker.0) => {}
    }
}

fn build_position(symbol: &str, id: &str, asset_class: AssetClass, quantity: i64) -> Position {
    Position {
        symbol: symbol.into(),
        quantity: quantity.into(),
        instrument: Instrument {
            id: Some(id.into()),
            asset_class,
            ..Instrument::default()
        },
        ..Position::default()
    }
}

fn build_stock_position(symbol: &str, quantity: i64) -> Position {
    build_position(symbol, "us", AssetClass::Stock, quantity)
}

/// Builds an external stop at 90 for a whole position.
fn build_stop_order_for_position(position: &Position) -> ListedOrder {
    ListedOrder {
        symbol: position.symbol.clone(),
        instrument: position.instrument.clone(),
        side: position.closing_side().name().into(),
        order_type: "stop".into(),
        quantity: position.quantity.abs(),
        stop_price: Some(90.into()),
        report: OrderReport {
            id: format!("stop {}", position.symbol),
            ..OrderReport::default()
        },
        ..ListedOrder::default()
    }
}

/// Builds an account in which each position has a stop.
fn build_account_with_stops(positions: Vec<Position>) -> FakeAccount {
    FakeAccount {
        external_orders: positions
            .iter()
            .map(build_stop_order_for_position)
            .collect(),
        account_snapshot: AccountSnapshot {
            positions,
            ..AccountSnapshot::default()
        },
        ..FakeAccount::default()
    }
}

async fn flatten_and_wait(worker: &AccountWorker, cancel_only: bool) -> String {
    worker
        .flattener
        .start_flatten_job(None, cancel_only)
        .unwrap();
    wait_until(|| {
        worker
            .flattener
            .orders_blocked_by_flatten_reason()
            .is_none()
    })
    .await;
    worker
        .flattener
        .describe_unclosed_positions()
        .unwrap_or_default()
}

#[tokio::test]
async fn unclosable_position_keeps_its_stop() {
    let mut in_toronto = build_position("T", "telus", AssetClass::Stock, 100);
    in_toronto.instrument.currency = Some("CAD".into());
    let mut state = build_account_with_stops(vec![
        in_toronto,
        build_position("VUSD", "london", AssetClass::Stock, 5),
        build_position("BTCUSD", "coin", AssetClass::Crypto, 1),
        build_position("AAPL300118C00250000", "call", AssetClass::Option, -1),
        build_stock_position("AAPL", 100),
    ]);
    let mut purchase =
        build_stop_order_for_position(&build_position("ETHUSD", "coin", AssetClass::Crypto, -1));
    purchase.report.id = "purchase".into();
    state.external_orders.push(purchase);
    run_test_with_worker("", state, async |worker, state| {
        let left = flatten_and_wait(worker, false).await;
        assert!(
            left.contains("100 T are still held: only US stocks"),
            "{left}"
        );
        assert!(
            left.contains("100 AAPL are still held: they cover"),
            "{left}"
        );
        let state = state.lock();
        assert_eq!(
            (&state.sent_orders[..], &state.canceled_order_ids[..]),
            (&[][..], &["purchase".to_owned()][..])
        );
    })
    .await;
}

#[tokio::test]
async fn cancel_only_flatten_keeps_stop_order_of_foreign_listing() {
    let state = build_account_with_stops(vec![
        build_position("VUSD", "london", AssetClass::Stock, 5),
        build_stock_position("AAPL", 1),
    ]);
    run_test_with_worker("", state, async |worker, state| {
        assert_eq!(
            flatten_and_wait(worker, true).await,
            "order stop VUSD stays open because it protects VUSD"
        );
        assert_eq!(state.lock().canceled_order_ids, ["stop AAPL"]);
    })
    .await;
}

#[tokio::test]
async fn stop_is_restored_if_close_fails_after_abort() {
    let mut state = build_account_with_stops(vec![build_stock_position("AAPL", 10)]);
    (state.withholds_order_responses, state.rejects_market_orders) = (true, true);
    run_test_with_worker("", state, async |worker, state| {
        worker.flattener.start_flatten_job(None, false).unwrap();
        wait_until(|| state.lock().sent_orders.len() == 1).await;
        let job = worker.flattener.abort_flatten().await.unwrap().unwrap();
        assert_eq!(
            worker
                .flattener
                .restore_stops_after_abort(&job)
                .await
                .unwrap(),
            None
        );
        state.lock().withholds_order_responses = false;
        wait_until(|| worker.orders.order_book().working_order_count() == 1).await;
        let stop = state.lock().sent_orders[1].clone();
        assert_eq!(
            (stop.order_type, stop.quantity),
            (stop_order_with_price(90), 10.into())
        );
    })
    .await;
}

#[tokio::test]
async fn stops_are_restored_if_close_is_rejected() {
    let mut state = build_account_with_stops(vec![build_stock_position("AAPL", 10)]);
    state.external_orders[0].quantity = 6.into();
    state.rejects_market_orders = true;
    run_test_with_worker("", state, async |worker, state| {
        worker
            .orders
            .place_order(
                "own",
                OrderRequest::new("AAPL", Side::Sell, stop_order_with_price(80), 4),
            )
            .await
            .unwrap();
        wait_until(|| worker.orders.order_book().working_order_count() == 1).await;
        let left = flatten_and_wait(worker, false).await;
        assert_eq!(
            left,
            "10 AAPL are still held: the stock is halted (their stop was restored)"
        );
        let sent = state.lock().sent_orders.clone();
        let stops = sent[1..]
            .iter()
            .filter(|it| it.order_type != OrderType::Market);
        let stops: Vec<_> = stops
            .map(|it| (it.side, it.order_type, it.quantity))
            .collect();
        assert_eq!(
            stops,
            [
                (Side::Sell, stop_order_with_price(80), 4.into()),
                (Side::Sell, stop_order_with_price(90), 6.into())
            ]
        );
    })
    .await;
}

#[tokio::test]
async fn abort_cancels_unsent_orders_and_restores_stops() {
    let mut state = build_account_with_stops(vec![
        build_stock_position("AAPL", 10),
        build_stock_position("TSLA", -3),
    ]);
    // The fake gives all US listings one id, so symbols must tell them apart.
    state
        .external_orders
        .iter_mut()
        .for_each(|it| it.instrument.id = None);
    state.withholds_order_responses = true;
    run_test_with_worker("", state, async |worker, state| {
        worker.flattener.start_flatten_job(None, false).unwrap();
        wait_until(|| {
            worker.orders.order_book().unfinished_orders().count() == 2
                && state.lock().sent_orders.len() == 1
        })
        .await;
        worker.flattener.abort_flatten().await.unwrap();
        state.lock().withholds_order_responses = false;
        wait_until(|| worker.orders.order_book().working_order_count() == 2).await;
        let sent = state.lock().sent_orders.clone();
        let [closing, stop] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert_eq!(
            (closing.order_type, stop.order_type),
            (OrderType::Market, stop_order_with_price(90))
        );
        assert_ne!(closing.symbol, stop.symbol);
    })
    .await;
}

#[tokio::test]
async fn closable_quantity_excludes_other_open_orders() {
    let mut state = build_account_with_stops(vec![build_stock_position("GME", 20)]);
    let mut second = state.external_orders[0].clone();
    second.report.id = "second".into();
    state.external_orders.push(second);
    state
        .external_orders
        .iter_mut()
        .for_each(|it| it.quantity = 5.into());
    run_test_with_worker("no_symbols = ['GME']", state, async |worker, _| {
        wait_until(|| worker.orders.external_orders().len() == 2).await;
        let sale = |quantity| OrderRequest {
            close_only: Some(false),
            ..OrderRequest::new("GME", Side::Sell, limit_order_with_price(101), quantity)
        };
        assert!(
            worker
                .risk
                .check_risk_limits("one", &sale(11), RiskCheckKind::NewOrReplacedOrder)
                .await
                .is_err()
        );
        assert_eq!(
            worker
                .risk
                .check_risk_limits("one", &sale(10), RiskCheckKind::NewOrReplacedOrder)
                .await,
            Ok(())
        );
        worker.orders.place_order("one", sale(10)).await.unwrap();
        assert_eq!(
            worker
                .risk
                .check_risk_limits("one", &sale(10), RiskCheckKind::NewOrReplacedOrder)
                .await,
            Ok(())
        );
        assert!(
            worker
                .risk
                .check_risk_limits("two", &sale(1), RiskCheckKind::NewOrReplacedOrder)
                .await
                .is_err()
        );
    })
    .await;
}

#[tokio::test]
async fn daily_loss_limit_ignores_deposits_and_rejects_without_data() {
    for (day_change, net_deposits, expected_error) in [
        (Some(4000), 5000, Some("1000 were lost")),
        (Some(-5000), -5000, None),
        (None, 0, Some("did not report today's loss")),
    ] {
        let mut state = FakeAccount {
            net_deposits: net_deposits.into(),
            ..FakeAccount::default()
        };
        state.account_snapshot.daily_pnl = day_change.map(Into::into);
        run_test_with_worker("day_loss = 1000", state, async |worker, _| {
            let purchase = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 1);
            let checked = worker
                .risk
                .check_risk_limits("one", &purchase, RiskCheckKind::NewOrReplacedOrder)
                .await;
            assert_eq!(checked.is_err(), expected_error.is_some(), "{checked:?}");
            assert!(
                checked
                    .err()
                    .zip(expected_error)
                    .is_none_or(|(reason, part)| reason.to_string().contains(part))
            );
        })
        .await;
    }
}

#[tokio::test]
async fn trailing_stop_without_a_price_is_restored() {
    let mut state = build_account_with_stops(vec![build_stock_position("AAPL", 10)]);
    let (stop, offset) = (
        &mut state.external_orders[0],
        TrailingStopOffset::Amount(3.into()),
    );
    stop.order_type = "trailing_stop".into();
    (stop.stop_price, stop.trail_offset) = (None, Some(offset));
    state.rejects_market_orders = true;
    run_test_with_worker("", state, async |worker, state| {
        flatten_and_wait(worker, false).await;
        let last = state.lock().sent_orders.pop().unwrap();
        assert_eq!(last.order_type, OrderType::TrailingStop(offset));
    })
    .await;
}

#[tokio::test]
async fn unreadable_order_keeps_only_its_own_position_and_stop() {
    let positions = ["AAPL", "MSFT"].map(|symbol| build_stock_position(symbol, 10));
    let mut state = build_account_with_stops(positions.into());
    (state.unreadable_order_id, state.rejects_market_orders) = (Some("odd".into()), true);
    run_test_with_worker("", state, async |worker, state| {
        let request = OrderRequest::new("MSFT", Side::Buy, limit_order_with_price(80), 1);
        worker.orders.place_order("odd", request).await.unwrap();
        wait_until(|| worker.orders.order_book().working_order_count() == 1).await;
        worker.orders.order_book().finish_journal_replay(now_ms());
        let left = flatten_and_wait(worker, false).await;
        assert!(left.contains("10 MSFT are still held: an order"), "{left}");
        let state = state.lock();
        assert!(!state.canceled_order_ids.contains(&"stop MSFT".into()));
        assert_eq!(state.sent_orders[1].order_type, OrderType::Market);
        assert!(state.sent_orders[1..].iter().all(|it| it.symbol == "AAPL"));
    })
    .await;
}
