//! Flattening and limits, against a broker whose account holds whatever a test puts there.

use std::collections::HashSet;

use async_trait::async_trait;
use rust_decimal::Decimal;

use super::super::*;
use crate::{
    broker::{Changed, Position},
    instrument::{AssetClass, Instrument},
    limits::Role,
    order::{Standing, View},
    order_types::{Kind, Side, limit_at, stop_at},
    settings::Settings,
};

#[derive(Default)]
struct Ledger {
    funds: Funds,
    net_deposits: Decimal,
    /// Open orders that were made elsewhere.
    external: Vec<Listed>,
    sent: Vec<Wish>,
    canceled: Vec<String>,
    rejects_market_orders: bool,
    /// Whether the response to a market order is held back.
    stalls: bool,
}

/// Accepts orders and fills none. The US listing of each symbol has the id `us`.
#[derive(Clone, Default)]
struct FakeBroker(Arc<Mutex<Ledger>>);

#[async_trait]
impl Broker for FakeBroker {
    async fn ready(&self) {}

    async fn send(&self, order: &Order) -> Result<View, Failure> {
        lock(&self.0).sent.push(order.wish.clone());
        until(|| !lock(&self.0).stalls).await;
        if order.wish.kind == Kind::Market && lock(&self.0).rejects_market_orders {
            return Err(Failure::Rejected("the stock is halted".into()));
        }
        let id = order.id.clone();
        Ok(View {
            id,
            ..View::default()
        })
    }

    async fn look(&self, order: &Order, _: &HashSet<String>) -> Result<Option<View>, Failure> {
        let standing = match lock(&self.0).canceled.contains(&order.id) {
            true => Standing::Canceled,
            false => Standing::Open,
        };
        Ok(order.seen.clone().map(|seen| View { standing, ..seen }))
    }

    async fn change(&self, _: &Order, _: Kind) -> Result<(), Failure> {
        Ok(())
    }

    async fn cancel(&self, id: &str) -> Result<(), Failure> {
        let mut ledger = lock(&self.0);
        ledger.external.retain(|order| order.view.id != id);
        ledger.canceled.push(id.to_owned());
        Ok(())
    }

    async fn funds(&self) -> Result<Funds, Failure> {
        Ok(lock(&self.0).funds.clone())
    }

    async fn instrument_id(&self, _: &str) -> Result<Option<String>, Failure> {
        Ok(Some("us".into()))
    }

    async fn net_deposits_today(&self) -> Result<Decimal, Failure> {
        Ok(lock(&self.0).net_deposits)
    }

    async fn ping(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn list(&self, is_open: bool) -> Result<Vec<Listed>, Failure> {
        let external = lock(&self.0).external.clone();
        Ok(if is_open { external } else { Vec::new() })
    }

    async fn listen(&self, _: &Changed<'_>) -> Result<(), Failure> {
        std::future::pending().await
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a test beside a desk with these limits.
async fn with_desk(limits: &str, ledger: Ledger, test: impl AsyncFnOnce(&Desk, &Mutex<Ledger>)) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("trader.toml");
    let text = format!(
        "api_key = '0123456789abcdef0123456789abcdef'\ngateway.api_key = 'key'\n\
         [accounts.ann]\nbroker = 'ibkr'\nlimits = {{ {limits} }}\n"
    );
    std::fs::write(&path, text).unwrap();
    let account = Settings::load(&path).unwrap().accounts["ann"].clone();
    let (journal, _) = Journal::open(folder.path()).unwrap();
    let broker = FakeBroker(Arc::new(Mutex::new(ledger)));
    let boxed = Box::new(broker.clone());
    let desk = Desk::new(
        "ann",
        account,
        boxed,
        journal,
        &[],
        folder.path(),
        Arc::default(),
    )
    .unwrap();
    tokio::select! {
        lost = Box::pin(desk.run()) => panic!("{lost}"),
        () = tokio::time::sleep(Duration::from_secs(90)) => panic!("{:?}", desk.last_flattening()),
        () = test(&desk, &broker.0) => {}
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

/// An order from the broker's app for all of a position, with a stop at 90.
fn stop_for(position: &Position) -> Listed {
    Listed {
        symbol: position.symbol.clone(),
        instrument: position.instrument.clone(),
        side: position.closing_side().name().into(),
        kind: "stop".into(),
        quantity: position.quantity.abs(),
        stop: Some(90.into()),
        view: View {
            id: format!("stop {}", position.symbol),
            ..View::default()
        },
        ..Listed::default()
    }
}

/// An account in which each position has a stop.
fn protected(positions: Vec<Position>) -> Ledger {
    Ledger {
        external: positions.iter().map(stop_for).collect(),
        funds: Funds {
            positions,
            ..Funds::default()
        },
        ..Ledger::default()
    }
}

async fn flatten(desk: &Desk, cancel_only: bool) -> String {
    desk.flatten(None, cancel_only).unwrap();
    until(|| desk.leaves().is_none()).await;
    desk.flatten_result().unwrap_or_default()
}

#[tokio::test]
async fn what_cannot_be_closed_keeps_its_stop() {
    let mut in_toronto = position("T", "telus", AssetClass::Stock, 100);
    in_toronto.instrument.currency = Some("CAD".into());
    let mut ledger = protected(vec![
        in_toronto,
        position("VUSD", "london", AssetClass::Stock, 5),
        position("BTCUSD", "coin", AssetClass::Crypto, 1),
        position("AAPL300118C00250000", "call", AssetClass::Option, -1),
        stock("AAPL", 100),
    ]);
    let mut purchase = stop_for(&position("ETHUSD", "coin", AssetClass::Crypto, -1));
    purchase.view.id = "purchase".into();
    ledger.external.push(purchase);
    with_desk("", ledger, async |desk, ledger| {
        let left = flatten(desk, false).await;
        assert!(
            left.contains("100 T are still held: only US stocks"),
            "{left}"
        );
        assert!(
            left.contains("100 AAPL are still held: they cover"),
            "{left}"
        );
        let ledger = lock(ledger);
        assert_eq!(
            (&ledger.sent[..], &ledger.canceled[..]),
            (&[][..], &["purchase".to_owned()][..])
        );
    })
    .await;
}

#[tokio::test]
async fn canceling_all_orders_spares_the_stop_of_another_listing() {
    let ledger = protected(vec![
        position("VUSD", "london", AssetClass::Stock, 5),
        stock("AAPL", 1),
    ]);
    with_desk("", ledger, async |desk, ledger| {
        assert_eq!(
            flatten(desk, true).await,
            "order stop VUSD protects VUSD, and stays"
        );
        assert_eq!(lock(ledger).canceled, ["stop AAPL"]);
    })
    .await;
}

#[tokio::test]
async fn a_stop_returns_if_the_closing_order_fails_after_the_call_off() {
    let mut ledger = protected(vec![stock("AAPL", 10)]);
    (ledger.stalls, ledger.rejects_market_orders) = (true, true);
    with_desk("", ledger, async |desk, ledger| {
        desk.flatten(None, false).unwrap();
        until(|| lock(ledger).sent.len() == 1).await;
        let flattening = desk.stay().await.unwrap().unwrap();
        assert_eq!(desk.wind_down(&flattening).await.unwrap(), None);
        lock(ledger).stalls = false;
        until(|| desk.book().open_orders() == 1).await;
        let stop = lock(ledger).sent[1].clone();
        assert_eq!((stop.kind, stop.quantity), (stop_at(90), 10.into()));
    })
    .await;
}

#[tokio::test]
async fn stops_are_placed_again_if_the_closing_order_is_rejected() {
    let mut ledger = protected(vec![stock("AAPL", 10)]);
    ledger.external[0].quantity = 6.into();
    ledger.rejects_market_orders = true;
    with_desk("", ledger, async |desk, ledger| {
        desk.place("own", Wish::new("AAPL", Side::Sell, stop_at(80), 4))
            .await
            .unwrap();
        until(|| desk.book().open_orders() == 1).await;
        let left = flatten(desk, false).await;
        assert_eq!(
            left,
            "10 AAPL are still held: the stock is halted (their stop was placed again)"
        );
        let sent = lock(ledger).sent.clone();
        let stops = sent[1..].iter().filter(|it| it.kind != Kind::Market);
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
async fn calling_off_stops_what_was_not_sent_and_restores_its_stops() {
    let mut ledger = protected(vec![stock("AAPL", 10), stock("TSLA", -3)]);
    // The fake gives all US listings one id, so symbols must tell them apart.
    ledger
        .external
        .iter_mut()
        .for_each(|it| it.instrument.id = None);
    ledger.stalls = true;
    with_desk("", ledger, async |desk, ledger| {
        desk.flatten(None, false).unwrap();
        until(|| desk.book().unfinished().count() == 2 && lock(ledger).sent.len() == 1).await;
        desk.stay().await.unwrap();
        lock(ledger).stalls = false;
        until(|| desk.book().open_orders() == 2).await;
        let sent = lock(ledger).sent.clone();
        let [closing, stop] = &sent[..] else {
            panic!("{sent:?}")
        };
        assert_eq!((closing.kind, stop.kind), (Kind::Market, stop_at(90)));
        assert_ne!(closing.symbol, stop.symbol);
    })
    .await;
}

#[tokio::test]
async fn only_what_other_orders_leave_of_a_position_counts_as_closing() {
    let mut ledger = protected(vec![stock("GME", 20)]);
    let mut second = ledger.external[0].clone();
    second.view.id = "second".into();
    ledger.external.push(second);
    ledger
        .external
        .iter_mut()
        .for_each(|it| it.quantity = 5.into());
    with_desk("no_symbols = ['GME']", ledger, async |desk, _| {
        until(|| desk.elsewhere().len() == 2).await;
        let sale = |quantity| Wish {
            close_only: Some(false),
            ..Wish::new("GME", Side::Sell, limit_at(101), quantity)
        };
        assert!(desk.check("one", &sale(11), Role::Order).await.is_err());
        assert_eq!(desk.check("one", &sale(10), Role::Order).await, Ok(()));
        desk.place("one", sale(10)).await.unwrap();
        assert_eq!(desk.check("one", &sale(10), Role::Order).await, Ok(()));
        assert!(desk.check("two", &sale(1), Role::Order).await.is_err());
    })
    .await;
}

#[tokio::test]
async fn a_deposit_hides_no_loss_and_an_unknown_loss_refuses_the_order() {
    for (day_change, net_deposits, refusal) in [
        (Some(4000), 5000, Some("1000 were lost")),
        (Some(-5000), -5000, None),
        (None, 0, Some("does not say what was lost")),
    ] {
        let mut ledger = Ledger {
            net_deposits: net_deposits.into(),
            ..Ledger::default()
        };
        ledger.funds.day_change = day_change.unwrap_or_default().into();
        ledger.funds.lacks_day_change = day_change.is_none();
        with_desk("day_loss = 1000", ledger, async |desk, _| {
            let purchase = Wish::new("AAPL", Side::Buy, Kind::Market, 1);
            let checked = desk.check("one", &purchase, Role::Order).await;
            assert_eq!(checked.is_err(), refusal.is_some(), "{checked:?}");
            assert!(
                checked
                    .err()
                    .zip(refusal)
                    .is_none_or(|(why, part)| why.contains(part))
            );
        })
        .await;
    }
}
