//! Tests of order matching, linked orders, and the account's balances.

use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

use std::time::Duration;

use super::*;
use crate::order_types::{TrailOffset, limit_at, stop_at};

const NOW: SystemTime = SystemTime::UNIX_EPOCH;

fn account() -> Account {
    Account::new(
        "PA1".into(),
        Decimal::new(100_000, 0),
        Rng::with_seed(1),
        NOW,
    )
}

fn quote_at(price: i64) -> Quote {
    Quote {
        bid: Decimal::new(price, 0),
        ask: Decimal::new(price, 0),
    }
}

fn order_request(side: Side, kind: OrderType, quantity: i64) -> OrderRequest {
    OrderRequest {
        client_id: None,
        symbol: "AAPL".into(),
        side,
        kind,
        time_in_force: TimeInForce::GoodTillCanceled,
        quantity: Decimal::new(quantity, 0),
        exits: None,
        oco_stop: None,
    }
}

/// Returns an account that holds five shares, bought at 100.
fn account_with_position() -> Account {
    let mut account = account();
    let buy = order_request(Side::Buy, OrderType::Market, 5);
    account.place(buy, quote_at(100), NOW).unwrap();
    match_at(&mut account, 100);
    account
}

fn match_at(account: &mut Account, price: i64) {
    // Match repeatedly, since some fills are partial.
    (0..20).for_each(|_| account.match_orders(|_| quote_at(price), NOW));
}

fn statuses(account: &Account) -> Vec<Status> {
    account.orders().iter().map(|order| order.status).collect()
}

#[test]
fn orders_fill_only_at_their_price() {
    let stop = Decimal::new(110, 0);
    for (kind, waits_at, fills_at) in [
        (limit_at(90), 91, 90),
        (stop_at(stop), 109, 111),
        (OrderType::StopLimit { stop, limit: stop }, 109, 110),
    ] {
        let mut account = account();
        account
            .place(order_request(Side::Buy, kind, 3), quote_at(100), NOW)
            .unwrap();
        match_at(&mut account, waits_at);
        assert_eq!(statuses(&account), [Status::Working], "{kind:?}");
        match_at(&mut account, fills_at);
        assert_eq!(statuses(&account), [Status::Filled], "{kind:?}");
        let price = account.orders()[0].average_price();
        assert_eq!(price, Some(Decimal::new(fills_at, 0)));
    }
}

#[test]
fn bracket_exits_activate_after_entry_and_cancel_each_other() {
    let bracket = || OrderRequest {
        exits: Some((limit_at(120), stop_at(80))),
        ..order_request(Side::Buy, OrderType::Market, 5)
    };
    for (price, expected) in [
        (120, [Status::Filled, Status::Filled, Status::Canceled]),
        (80, [Status::Filled, Status::Canceled, Status::Filled]),
    ] {
        let mut account = account();
        account.place(bracket(), quote_at(100), NOW).unwrap();
        let waiting = [Status::Working, Status::Held, Status::Held];
        assert_eq!(statuses(&account), waiting);
        match_at(&mut account, 100);
        let open = [Status::Filled, Status::Working, Status::Working];
        assert_eq!(statuses(&account), open);
        match_at(&mut account, price);
        assert_eq!(statuses(&account), expected);
        assert!(account.positions.is_empty());
    }
    let mut account = account();
    let id = account.place(bracket(), quote_at(100), NOW).unwrap();
    account.cancel(id, NOW).unwrap();
    assert_eq!(statuses(&account), [Status::Canceled; 3]);
}

#[test]
fn rejects_duplicate_unaffordable_and_final_orders() {
    let mut account = account();
    let named = OrderRequest {
        client_id: Some("one".into()),
        ..order_request(Side::Buy, OrderType::Market, 10)
    };
    let id = account.place(named.clone(), quote_at(100), NOW).unwrap();
    assert_eq!(
        account.place(named, quote_at(100), NOW),
        Err(OrderError::DuplicateClientId)
    );
    let oversized = account.place(
        order_request(Side::Buy, OrderType::Market, 1001),
        quote_at(100),
        NOW,
    );
    assert!(matches!(
        oversized,
        Err(OrderError::InsufficientFunds { .. })
    ));
    match_at(&mut account, 100);
    assert!(matches!(
        account.cancel(id, NOW),
        Err(OrderError::AlreadyFinal(_))
    ));
    let sale = order_request(Side::Sell, limit_at(200), 8);
    account.place(sale, quote_at(100), NOW).unwrap();
    let more = account.place(
        order_request(Side::Sell, OrderType::Market, 3),
        quote_at(100),
        NOW,
    );
    assert!(
        matches!(more, Err(OrderError::InsufficientShares { .. })),
        "8 of 10 shares are reserved"
    );
    let oversized = order_request(Side::Buy, limit_at(90), 1_000);
    let rest = account
        .place(oversized.clone(), quote_at(100), NOW)
        .unwrap();
    let more = ReplaceRequest {
        quantity: Some(Decimal::new(1_200, 0)),
        ..ReplaceRequest::default()
    };
    let more = account.replace(rest, more, |_| quote_at(100), NOW);
    assert!(matches!(more, Err(OrderError::InsufficientFunds { .. })));
    let again = account.place(oversized, quote_at(100), NOW);
    assert!(
        matches!(again, Err(OrderError::InsufficientFunds { .. })),
        "the cash is reserved"
    );
}

/// Covers the broker delays described in `order::Delays`.
#[test]
fn cancel_can_complete_fill_or_release_shares_late() {
    let then = Some(NOW + Duration::from_secs(5));
    let sells = || {
        let mut account = account_with_position();
        let sell = order_request(Side::Sell, limit_at(120), 5);
        let id = account.place(sell.clone(), quote_at(100), NOW).unwrap();
        (account, id, sell)
    };
    let later = |account: &mut Account| {
        (0..20).for_each(|_| account.match_orders(|_| quote_at(100), NOW + Duration::from_secs(5)));
    };
    let (mut account, id, _) = sells();
    let ends = Delays {
        cancel_at: then,
        ..Delays::default()
    };
    account.cancel_with_delays(id, ends, NOW).unwrap();
    match_at(&mut account, 100);
    assert_eq!(account.order(id).unwrap().status, Status::Working);
    later(&mut account);
    assert_eq!(account.order(id).unwrap().status, Status::Canceled);

    let (mut account, id, _) = sells();
    let fills = Delays {
        late_fill_at: then,
        ..Delays::default()
    };
    account.cancel_with_delays(id, fills, NOW).unwrap();
    match_at(&mut account, 100);
    assert_eq!(account.order(id).unwrap().status, Status::Canceled);
    later(&mut account);
    assert_eq!(account.order(id).unwrap().status, Status::Filled);
    assert!(account.positions.is_empty());

    let (mut account, id, sell) = sells();
    let frees = Delays {
        shares_released_at: then,
        ..Delays::default()
    };
    account.cancel_with_delays(id, frees, NOW).unwrap();
    let early = account.place(sell.clone(), quote_at(100), NOW);
    assert!(matches!(early, Err(OrderError::InsufficientShares { .. })));
    let later = NOW + Duration::from_secs(5);
    assert!(account.place(sell, quote_at(100), later).is_ok());
}

#[test]
fn oco_or_trailing_stop_closes_position() {
    for (price, expected) in [
        (120, [Status::Filled, Status::Canceled]),
        (80, [Status::Canceled, Status::Filled]),
    ] {
        let mut account = account_with_position();
        let pair = OrderRequest {
            oco_stop: Some((stop_at(80), None)),
            ..order_request(Side::Sell, limit_at(120), 5)
        };
        account.place(pair, quote_at(100), NOW).unwrap();
        match_at(&mut account, price);
        assert_eq!(statuses(&account)[1..], expected);
        assert!(account.positions.is_empty());
    }

    for trail in [
        TrailOffset::Amount(Decimal::new(11, 0)),
        TrailOffset::Percent(Decimal::TEN),
    ] {
        let mut account = account_with_position();
        let follows = order_request(Side::Sell, OrderType::TrailingStop(trail), 5);
        account.place(follows, quote_at(100), NOW).unwrap();
        for price in [100, 91, 110, 100] {
            match_at(&mut account, price);
            assert_eq!(statuses(&account)[1], Status::Working, "{price}");
        }
        match_at(&mut account, 99);
        assert_eq!(statuses(&account)[1], Status::Filled);
    }
}

/// Alpaca adjusts open orders in place (alpacahq/alpaca-py#469).
#[test]
fn split_adjusts_positions_and_open_orders() {
    let mut account = account_with_position();
    let stop = order_request(Side::Sell, stop_at(90), 5);
    let id = account.place(stop, quote_at(100), NOW).unwrap();
    account.split("AAPL", Decimal::TEN);
    let order = account.order(id).unwrap();
    assert_eq!(order.quantity, Decimal::new(50, 0));
    assert_eq!(order.kind, stop_at(9));
    assert_eq!(account.positions["AAPL"].quantity, order.quantity);
}

proptest! {
    /// No sequence of operations creates or destroys cash or shares.
    #[test]
    fn cash_and_shares_are_conserved(
        steps in proptest::collection::vec((0u8..5, 1i64..20, 50i64..150, any::<bool>()), 0..60))
    {
        let mut account = account();
        for (operation, quantity, price, buys) in steps {
            let side = if buys { Side::Buy } else { Side::Sell };
            let last = account.orders().last().map(|order| order.id);
            match (operation, last) {
                (0, _) => drop(account.place(order_request(side, OrderType::Market, quantity), quote_at(price), NOW)),
                (1, _) => drop(account.place(order_request(side, limit_at(price), quantity), quote_at(price), NOW)),
                (2, Some(id)) => drop(account.cancel(id, NOW)),
                (3, Some(id)) => {
                    let quantity = Some(Decimal::new(quantity, 0));
                    drop(account.replace(id, ReplaceRequest { quantity, ..ReplaceRequest::default() }, |_| quote_at(price), NOW));
                }
                _ => account.match_orders(|_| quote_at(price), NOW),
            }
        }
        let (mut cash, mut shares) = (Decimal::new(100_000, 0), Decimal::ZERO);
        for order in account.orders() {
            prop_assert!(order.filled <= order.quantity);
            prop_assert_eq!(order.status == Status::Filled, order.remaining().is_zero());
            let (paid, got) = match order.side {
                Side::Buy => (order.cost, order.filled),
                Side::Sell => (-order.cost, -order.filled),
            };
            cash -= paid;
            shares += got;
        }
        let position = account.positions.get("AAPL").copied().unwrap_or_default();
        prop_assert_eq!((cash, shares), (account.cash, position.quantity));
        let filled: Decimal = account.take_updates().iter().map(|update| match update.event {
            OrderEvent::Filled { quantity, .. } => quantity,
            _ => Decimal::ZERO,
        }).sum();
        prop_assert_eq!(filled, account.orders().iter().map(|order| order.filled).sum());
    }
}
