//! Tests of flattening and risk limits against a fake broker with scripted positions.

use std::collections::HashSet;

use async_trait::async_trait;
use rust_decimal::Decimal;

use super::super::*;
use crate::{
    broker::{Position, UpdateCallback},
    instrument::{AssetClass, Instrument},
    limits::CheckKind,
    order::{BrokerStatus, OrderReport},
    order_types::{OrderType, Side, limit_at, stop_at},
    settings::Settings,
};

#[derive(Default)]
struct FakeAccount {
    funds: AccountSnapshot,
    net_deposits: Decimal,
    /// Open external orders.
    external: Vec<ListedOrder>,
    sent: Vec<OrderRequest>,
    canceled: Vec<String>,
    rejects_market_orders: bool,
    /// Whether responses to new orders are withheld.
    stalls: bool,
}

/// Broker that accepts orders and never fills them. Each symbol's US listing has the id `us`.
#[derive(Clone, Default)]
struct FakeBroker(Arc<Mutex<FakeAccount>>);

#[async_trait]
impl Broker for FakeBroker {
    async fn ready(&self) {}

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        lock(&self.0).sent.push(order.request.clone());
        wait_until(|| !lock(&self.0).stalls).await;
        if order.request.kind == OrderType::Market && lock(&self.0).rejects_market_orders {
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
        let status = match lock(&self.0).canceled.contains(&order.id) {
            true => BrokerStatus::Canceled,
            false => BrokerStatus::Open,
        };
        Ok(order
            .last_report
            .clone()
            .map(|report| OrderReport { status, ..report }))
    }

    async fn modify_order(&self, _: &Order, _: OrderType) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let mut state = lock(&self.0);
        state.external.retain(|order| order.report.id != id);
        state.canceled.push(id.to_owned());
        Ok(())
    }

    async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        Ok(lock(&self.0).funds.clone())
    }

    async fn instrument_id(&self, _: &str) -> Result<Option<String>, BrokerError> {
        Ok(Some("us".into()))
    }

    async fn net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        Ok(lock(&self.0).net_deposits)
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        Ok(())
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        let external = lock(&self.0).external.clone();
        Ok(if is_open { external } else { Vec::new() })
    }

    async fn stream_updates(&self, _: &UpdateCallback<'_>) -> Result<(), BrokerError> {
        std::future::pending().await
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a test alongside an account worker with the given limits.
async fn with_worker(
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
    tokio::select! {
        error = Box::pin(worker.run()) => panic!("{error}"),
        () = tokio::time::sleep(Duration::from_secs(90)) => panic!("{:?}", worker.last_flatten_job()),
        () = test(&worker, &broker.0) => {}
    }
}

fn position(symbol: &str, id: &str, class: AssetClass, quantity: i64) -> Position {
    Position {
        symbol: symbol.into(),
        quantity: quantity.into(),
        instrument: Instrument {
            id: Some(id.into()),
            class,
            ..Instrument::default()
        },
        ..Position::default()
    }
}

fn stock(symbol: &str, quantity: i64) -> Position {
    position(symbol, "us", AssetClass::Stock, quantity)
}

/// Builds an external stop at 90 for a whole position.
fn stop_for(position: &Position) -> ListedOrder {
    ListedOrder {
        symbol: position.symbol.clone(),
        instrument: position.instrument.clone(),
        side: position.closing_side().name().into(),
        kind: "stop".into(),
        quantity: position.quantity.abs(),
        stop: Some(90.into()),
        report: OrderReport {
            id: format!("stop {}", position.symbol),
            ..OrderReport::default()
        },
        ..ListedOrder::default()
    }
}

/// Builds an account in which each position has a stop.
fn protected(positions: Vec<Position>) -> FakeAccount {
    FakeAccount {
        external: positions.iter().map(stop_for).collect(),
        funds: AccountSnapshot {
            positions,
            ..AccountSnapshot::default()
        },
        ..FakeAccount::default()
    }
}

async fn flatten(worker: &AccountWorker, cancel_only: bool) -> String {
    worker.flatten(None, cancel_only).unwrap();
    wait_until(|| worker.flatten_blocker().is_none()).await;
    worker.flatten_result().unwrap_or_default()
}

#[tokio::test]
async fn unclosable_position_keeps_its_stop() {
    let mut in_toronto = position("T", "telus", AssetClass::Stock, 100);
    in_toronto.instrument.currency = Some("CAD".into());
    let mut state = protected(vec![
        in_toronto,
        position("VUSD", "london", AssetClass::Stock, 5),
        position("BTCUSD", "coin", AssetClass::Crypto, 1),
        position("AAPL300118C00250000", "call", AssetClass::Option, -1),
        stock("AAPL", 100),
    ]);
    let mut purchase = stop_for(&position("ETHUSD", "coin", AssetClass::Crypto, -1));
    purchase.report.id = "purchase".into();
    state.external.push(purchase);
    with_worker("", state, async |worker, state| {
        let left = flatten(worker, false).await;
        assert!(
            left.contains("100 T are still held: only US stocks"),
            "{left}"
        );
        assert!(
            left.contains("100 AAPL are still held: they cover"),
            "{left}"
        );
        let state = lock(state);
        assert_eq!(
            (&state.sent[..], &state.canceled[..]),
            (&[][..], &["purchase".to_owned()][..])
        );
    })
    .await;
}

#[tokio::test]
async fn cancel_only_keeps_stop_of_other_listing() {
    let state = protected(vec![
        position("VUSD", "london", AssetClass::Stock, 5),
        stock("AAPL", 1),
    ]);
    with_worker("", state, async |worker, state| {
        assert_eq!(
            flatten(worker, true).await,
            "order stop VUSD stays open because it protects VUSD"
        );
        assert_eq!(lock(state).canceled, ["stop AAPL"]);
    })
    .await;
}

#[tokio::test]
async fn stop_is_restored_if_close_fails_after_abort() {
    let mut state = protected(vec![stock("AAPL", 10)]);
    (state.stalls, state.rejects_market_orders) = (true, true);
    with_worker("", state, async |worker, state| {
        worker.flatten(None, false).unwrap();
        wait_until(|| lock(state).sent.len() == 1).await;
        let job = worker.abort_flatten().await.unwrap().unwrap();
        assert_eq!(worker.restore_stops_after_abort(&job).await.unwrap(), None);
        lock(state).stalls = false;
        wait_until(|| worker.book().working_count() == 1).await;
        let stop = lock(state).sent[1].clone();
        assert_eq!((stop.kind, stop.quantity), (stop_at(90), 10.into()));
    })
    .await;
}

#[tokio::test]
async fn stops_are_restored_if_close_is_rejected() {
    let mut state = protected(vec![stock("AAPL", 10)]);
    state.external[0].quantity = 6.into();
    state.rejects_market_orders = true;
    with_worker("", state, async |worker, state| {
        worker
            .place("own", OrderRequest::new("AAPL", Side::Sell, stop_at(80), 4))
            .await
            .unwrap();
        wait_until(|| worker.book().working_count() == 1).await;
        let left = flatten(worker, false).await;
        assert_eq!(
            left,
            "10 AAPL are still held: the stock is halted (their stop was restored)"
        );
        let sent = lock(state).sent.clone();
        let stops = sent[1..].iter().filter(|it| it.kind != OrderType::Market);
        let stops: Vec<_> = stops.map(|it| (it.side, it.kind, it.quantity)).collect();
        assert_eq!(
            stops,
            [
                (Side::Sell, stop_at(80), 4.into()),
                (Side::Sell, stop_at(90), 6.into())
            ]
        );
    })
    .await;
}

#[tokio::test]
async fn abort_cancels_unsent_orders_and_restores_stops() {
    let mut state = protected(vec![stock("AAPL", 10), stock("TSLA", -3)]);
    // The fake gives all US listings one id, so symbols must tell them apart.
    state
        .external
        .iter_mut()
        .for_each(|it| it.instrument.id = None);
    state.stalls = true;
    with_worker("", state, async |worker, state| {
        worker.flatten(None, false).unwrap();
        wait_until(|| worker.book().unfinished().count() == 2 && lock(state).sent.len() == 1).await;
        worker.abort_flatten().await.unwrap();
        lock(state).stalls = false;
        wait_until(|| worker.book().working_count() == 2).await;
        let sent = lock(state).sent.clone();
        let [closing, stop] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert_eq!((closing.kind, stop.kind), (OrderType::Market, stop_at(90)));
        assert_ne!(closing.symbol, stop.symbol);
    })
    .await;
}

#[tokio::test]
async fn closable_quantity_excludes_other_open_orders() {
    let mut state = protected(vec![stock("GME", 20)]);
    let mut second = state.external[0].clone();
    second.report.id = "second".into();
    state.external.push(second);
    state
        .external
        .iter_mut()
        .for_each(|it| it.quantity = 5.into());
    with_worker("no_symbols = ['GME']", state, async |worker, _| {
        wait_until(|| worker.external_orders().len() == 2).await;
        let sale = |quantity| OrderRequest {
            close_only: Some(false),
            ..OrderRequest::new("GME", Side::Sell, limit_at(101), quantity)
        };
        assert!(
            worker
                .check_limits("one", &sale(11), CheckKind::Order)
                .await
                .is_err()
        );
        assert_eq!(
            worker
                .check_limits("one", &sale(10), CheckKind::Order)
                .await,
            Ok(())
        );
        worker.place("one", sale(10)).await.unwrap();
        assert_eq!(
            worker
                .check_limits("one", &sale(10), CheckKind::Order)
                .await,
            Ok(())
        );
        assert!(
            worker
                .check_limits("two", &sale(1), CheckKind::Order)
                .await
                .is_err()
        );
    })
    .await;
}

#[tokio::test]
async fn day_loss_ignores_deposits_and_fails_closed() {
    for (day_change, net_deposits, expected_error) in [
        (Some(4000), 5000, Some("1000 were lost")),
        (Some(-5000), -5000, None),
        (None, 0, Some("did not report today's loss")),
    ] {
        let mut state = FakeAccount {
            net_deposits: net_deposits.into(),
            ..FakeAccount::default()
        };
        state.funds.day_change = day_change.unwrap_or_default().into();
        state.funds.lacks_day_change = day_change.is_none();
        with_worker("day_loss = 1000", state, async |worker, _| {
            let purchase = OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 1);
            let checked = worker
                .check_limits("one", &purchase, CheckKind::Order)
                .await;
            assert_eq!(checked.is_err(), expected_error.is_some(), "{checked:?}");
            assert!(
                checked
                    .err()
                    .zip(expected_error)
                    .is_none_or(|(reason, part)| reason.contains(part))
            );
        })
        .await;
    }
}
