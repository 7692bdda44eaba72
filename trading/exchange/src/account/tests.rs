//! Tests of order matching, linked orders, and the account's balances.

use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use tidings_trading_common::order_types::{
    TrailingStopOffset, limit_order_with_price, stop_order_with_price,
};

use std::time::Duration;

use super::*;

const NOW: SystemTime = SystemTime::UNIX_EPOCH;

fn new_account() -> Account {
    Account::new(
        "PA1".into(),
        Decimal::new(100_000, 0),
        Rng::with_seed(1),
        NOW,
    )
}

fn quote_with_price(price: i64) -> Quote {
    Quote {
        bid: Decimal::new(price, 0),
        ask: Decimal::new(price, 0),
    }
}

fn order_request(side: Side, order_type: OrderType, quantity: i64) -> OrderRequest {
    OrderRequest {
        client_order_id: None,
        symbol: "AAPL".into(),
        side,
        order_type,
        time_in_force: TimeInForce::GoodTillCanceled,
        quantity: Decimal::new(quantity, 0),
        bracket_exits: None,
        oco_stop_leg: None,
    }
}

/// Returns an account that holds five shares, bought at 100.
fn account_with_position() -> Account {
    let mut account = new_account();
    let buy = order_request(Side::Buy, OrderType::Market, 5);
    account
        .place_order(buy, quote_with_price(100), NOW)
        .unwrap();
    match_orders_at_price(&mut account, 100);
    account
}

fn match_orders_at_price(account: &mut Account, price: i64) {
    // Match repeatedly, since some fills are partial.
    (0..20).for_each(|_| account.fill_executable_orders(|_| quote_with_price(price), NOW));
}

fn order_statuses(account: &Account) -> Vec<OrderStatus> {
    account.orders().iter().map(|order| order.status).collect()
}

#[test]
fn only_margin_account_sells_shares_that_have_a_stop() {
    let (mut account, quote) = (account_with_position(), quote_with_price(100));
    let sale = |kind| order_request(Side::Sell, kind, 5);
    account
        .place_order(sale(stop_order_with_price(90)), quote, NOW)
        .unwrap();
    account
        .place_order(sale(OrderType::Market), quote, NOW)
        .unwrap_err();
    account.is_margin = true;
    account
        .place_order(sale(OrderType::Market), quote, NOW)
        .unwrap();
    match_orders_at_price(&mut account, 80);
    assert_eq!(account.positions["AAPL"].quantity, Decimal::from(-5));
}

#[test]
fn orders_fill_only_at_their_price() {
    let stop_price = Decimal::new(110, 0);
    for (kind, waits_at, fills_at) in [
        (limit_order_with_price(90), 91, 90),
        (stop_order_with_price(stop_price), 109, 111),
        (
            OrderType::StopLimit {
                stop_price,
                limit_price: stop_price,
            },
            109,
            110,
        ),
    ] {
        let mut account = new_account();
        account
            .place_order(
                order_request(Side::Buy, kind, 3),
                quote_with_price(100),
                NOW,
            )
            .unwrap();
        match_orders_at_price(&mut account, waits_at);
        assert_eq!(order_statuses(&account), [OrderStatus::Open], "{kind:?}");
        match_orders_at_price(&mut account, fills_at);
        assert_eq!(order_statuses(&account), [OrderStatus::Filled], "{kind:?}");
        let price = account.orders()[0].average_price();
        assert_eq!(price, Some(Decimal::new(fills_at, 0)));
    }
}

#[test]
fn bracket_exits_activate_after_entry_and_cancel_each_other() {
    let bracket = || OrderRequest {
        bracket_exits: Some((limit_order_with_price(120), stop_order_with_price(80))),
        ..order_request(Side::Buy, OrderType::Market, 5)
    };
    for (price, expected) in [
        (
            120,
            [
                OrderStatus::Filled,
                OrderStatus::Filled,
                OrderStatus::Canceled,
            ],
        ),
        (
            80,
            [
                OrderStatus::Filled,
                OrderStatus::Canceled,
                OrderStatus::Filled,
            ],
        ),
    ] {
        let mut account = new_account();
        account
            .place_order(bracket(), quote_with_price(100), NOW)
            .unwrap();
        let waiting = [
            OrderStatus::Open,
            OrderStatus::AwaitingEntryFill,
            OrderStatus::AwaitingEntryFill,
        ];
        assert_eq!(order_statuses(&account), waiting);
        match_orders_at_price(&mut account, 100);
        let open = [OrderStatus::Filled, OrderStatus::Open, OrderStatus::Open];
        assert_eq!(order_statuses(&account), open);
        match_orders_at_price(&mut account, price);
        assert_eq!(order_statuses(&account), expected);
        assert!(account.positions.is_empty());
    }
    let mut account = new_account();
    let id = account
        .place_order(bracket(), quote_with_price(100), NOW)
        .unwrap();
    account.cancel_order(id, NOW).unwrap();
    assert_eq!(order_statuses(&account), [OrderStatus::Canceled; 3]);
}

#[test]
fn rejects_duplicate_or_unaffordable_orders_and_changes_to_finished_ones() {
    let mut account = new_account();
    let named = OrderRequest {
        client_order_id: Some("one".into()),
        ..order_request(Side::Buy, OrderType::Market, 10)
    };
    let id = account
        .place_order(named.clone(), quote_with_price(100), NOW)
        .unwrap();
    assert_eq!(
        account.place_order(named, quote_with_price(100), NOW),
        Err(OrderError::DuplicateClientId)
    );
    let oversized = account.place_order(
        order_request(Side::Buy, OrderType::Market, 1001),
        quote_with_price(100),
        NOW,
    );
    assert!(matches!(
        oversized,
        Err(OrderError::InsufficientFunds { .. })
    ));
    match_orders_at_price(&mut account, 100);
    assert!(matches!(
        account.cancel_order(id, NOW),
        Err(OrderError::AlreadyInFinalState(_))
    ));
    let sale = order_request(Side::Sell, limit_order_with_price(200), 8);
    account
        .place_order(sale, quote_with_price(100), NOW)
        .unwrap();
    let more = account.place_order(
        order_request(Side::Sell, OrderType::Market, 3),
        quote_with_price(100),
        NOW,
    );
    assert!(
        matches!(more, Err(OrderError::InsufficientShares { .. })),
        "8 of 10 shares are reserved"
    );
    let oversized = order_request(Side::Buy, limit_order_with_price(90), 1_000);
    let rest = account
        .place_order(oversized.clone(), quote_with_price(100), NOW)
        .unwrap();
    let more = ReplaceRequest {
        quantity: Some(Decimal::new(1_200, 0)),
        ..ReplaceRequest::default()
    };
    let more = account.replace_order(rest, more, |_| quote_with_price(100), NOW);
    assert!(matches!(more, Err(OrderError::InsufficientFunds { .. })));
    let again = account.place_order(oversized, quote_with_price(100), NOW);
    assert!(
        matches!(again, Err(OrderError::InsufficientFunds { .. })),
        "the cash is reserved"
    );
}

/// Covers the broker delays described in `find_order::InjectedDelays`.
#[test]
fn injected_delays_cause_late_cancel_late_fill_or_late_share_release() {
    let then = Some(NOW + Duration::from_secs(5));
    let sells = || {
        let mut account = account_with_position();
        let sell = order_request(Side::Sell, limit_order_with_price(120), 5);
        let id = account
            .place_order(sell.clone(), quote_with_price(100), NOW)
            .unwrap();
        (account, id, sell)
    };
    let later = |account: &mut Account| {
        (0..20).for_each(|_| {
            account.fill_executable_orders(|_| quote_with_price(100), NOW + Duration::from_secs(5))
        });
    };
    let (mut account, id, _) = sells();
    let ends = InjectedDelays {
        cancel_at: then,
        ..InjectedDelays::default()
    };
    account.cancel_with_injected_delays(id, ends, NOW).unwrap();
    match_orders_at_price(&mut account, 100);
    assert_eq!(account.find_order(id).unwrap().status, OrderStatus::Open);
    later(&mut account);
    assert_eq!(
        account.find_order(id).unwrap().status,
        OrderStatus::Canceled
    );

    let (mut account, id, _) = sells();
    let fills = InjectedDelays {
        late_fill_at: then,
        ..InjectedDelays::default()
    };
    account.cancel_with_injected_delays(id, fills, NOW).unwrap();
    match_orders_at_price(&mut account, 100);
    assert_eq!(
        account.find_order(id).unwrap().status,
        OrderStatus::Canceled
    );
    later(&mut account);
    assert_eq!(account.find_order(id).unwrap().status, OrderStatus::Filled);
    assert!(account.positions.is_empty());

    let (mut account, id, sell) = sells();
    let frees = InjectedDelays {
        shares_released_at: then,
        ..InjectedDelays::default()
    };
    account.cancel_with_injected_delays(id, frees, NOW).unwrap();
    let early = account.place_order(sell.clone(), quote_with_price(100), NOW);
    assert!(matches!(early, Err(OrderError::InsufficientShares { .. })));
    let later = NOW + Duration::from_secs(5);
    assert!(
        account
            .place_order(sell, quote_with_price(100), later)
            .is_ok()
    );
}

#[test]
fn oco_or_trailing_stop_closes_position() {
    for (price, expected) in [
        (120, [OrderStatus::Filled, OrderStatus::Canceled]),
        (80, [OrderStatus::Canceled, OrderStatus::Filled]),
    ] {
        let mut account = account_with_position();
        let pair = OrderRequest {
            oco_stop_leg: Some((stop_order_with_price(80), None)),
            ..order_request(Side::Sell, limit_order_with_price(120), 5)
        };
        account
            .place_order(pair, quote_with_price(100), NOW)
            .unwrap();
        match_orders_at_price(&mut account, price);
        assert_eq!(order_statuses(&account)[1..], expected);
        assert!(account.positions.is_empty());
    }

    for trail in [
        TrailingStopOffset::Amount(Decimal::new(11, 0)),
        TrailingStopOffset::Percent(Decimal::TEN),
    ] {
        let mut account = account_with_position();
        let follows = order_request(Side::Sell, OrderType::TrailingStop(trail), 5);
        account
            .place_order(follows, quote_with_price(100), NOW)
            .unwrap();
        for price in [100, 91, 110, 100] {
            match_orders_at_price(&mut account, price);
            assert_eq!(order_statuses(&account)[1], OrderStatus::Open, "{price}");
        }
        match_orders_at_price(&mut account, 99);
        assert_eq!(order_statuses(&account)[1], OrderStatus::Filled);
    }
}

/// Checks that a stock split adjusts open orders in place, as Alpaca does (alpacahq/alpaca-py#469).
#[test]
fn split_adjusts_positions_and_open_orders() {
    let mut account = account_with_position();
    let stop = order_request(Side::Sell, stop_order_with_price(90), 5);
    let id = account
        .place_order(stop, quote_with_price(100), NOW)
        .unwrap();
    account.apply_stock_split("AAPL", Decimal::TEN);
    let order = account.find_order(id).unwrap();
    assert_eq!(order.quantity, Decimal::new(50, 0));
    assert_eq!(order.order_type, stop_order_with_price(9));
    assert_eq!(account.positions["AAPL"].quantity, order.quantity);
}

proptest! {
    /// No sequence of operations creates or destroys cash or shares.
    #[test]
    fn cash_and_shares_are_conserved(
        steps in proptest::collection::vec((0u8..5, 1i64..20, 50i64..150, any::<bool>()), 0..60))
    {
        let mut account = new_account();
        for (operation, quantity, price, buys) in steps {
            let side = if buys { Side::Buy } else { Side::Sell };
            let last = account.orders().last().map(|order| order.id);
            match (operation, last) {
                (0, _) => drop(account.place_order(order_request(side, OrderType::Market, quantity), quote_with_price(price), NOW)),
                (1, _) => drop(account.place_order(order_request(side, limit_order_with_price(price), quantity), quote_with_price(price), NOW)),
                (2, Some(id)) => drop(account.cancel_order(id, NOW)),
                (3, Some(id)) => {
                    let quantity = Some(Decimal::new(quantity, 0));
                    drop(account.replace_order(id, ReplaceRequest { quantity, ..ReplaceRequest::default() }, |_| quote_with_price(price), NOW));
                }
                _ => account.fill_executable_orders(|_| quote_with_price(price), NOW),
            }
        }
        let (mut cash, mut shares) = (Decimal::new(100_000, 0), Decimal::ZERO);
        for order in account.orders() {
            prop_assert!(order.filled_quantity <= order.quantity);
            prop_assert_eq!(order.status == OrderStatus::Filled, order.remaining_quantity().is_zero());
            let (paid, got) = match order.side {
                Side::Buy => (order.filled_cost, order.filled_quantity),
                Side::Sell => (-order.filled_cost, -order.filled_quantity),
            };
            cash -= paid;
            shares += got;
        }
        let position = account.positions.get("AAPL").copied().unwrap_or_default();
        prop_assert_eq!((cash, shares), (account.cash, position.quantity));
        let filled: Decimal = account.take_order_updates().iter().map(|update| match update.event {
            OrderEvent::Filled { quantity, .. } => quantity,
            _ => Decimal::ZERO,
        }).sum();
        prop_assert_eq!(filled, account.orders().iter().map(|order| order.filled_quantity).sum());
    }
}
