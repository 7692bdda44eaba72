//! Tests of surprising broker behaviour, each with the source that reported it.

use super::*;
use crate::order_types::TimeInForce;

/// Creates a book with stop order "s" for five shares working at the broker.
fn stop_fixture() -> Fixture {
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 5, 10, BrokerStatus::Filled));
    fixture.send_order("s", |request| {
        (request.side, request.kind, request.time_in_force) =
            (Side::Sell, stop_at(8), TimeInForce::GoodTillCanceled);
    });
    fixture.poll("s", report("b", 0, 0, BrokerStatus::Open));
    fixture
}

/// Outside market hours, Alpaca completes a cancel only at the open
/// (alpacahq/alpaca-trade-api-python#595, alpacahq/alpaca-py#400).
#[test]
fn stop_is_replaced_after_slow_cancel() {
    let mut fixture = stop_fixture();
    fixture.request_replace("s", stop_at(9), 5);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    fixture.book.on_modify_rejected("s", "not now".into());
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Cancel);
    fixture.apply("s", OrderEvent::CancelingForReplace);
    // A weekend passes, during which the trader restarts.
    fixture.now += 60 * 3_600_000;
    fixture.book.finish_replay(fixture.now);
    assert_eq!(fixture.book.next_overdue(fixture.now), None);
    fixture.poll("s", report("b", 0, 0, BrokerStatus::Canceled));
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    let order = fixture.book.order("s").unwrap();
    assert_eq!(order.client_id().as_str(), "s/2");
    assert_eq!(order.request.kind, stop_at(9));

    // The broker releases the shares a moment later (alpacahq/Alpaca-API#282, #276).
    fixture.apply("s", OrderEvent::Sending);
    assert!(fixture.book.may_release_shares("s", fixture.now));
    fixture.apply("s", OrderEvent::Unsent("insufficient qty available".into()));
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    // If the shares are never released, the user must be notified.
    fixture.notified.clear();
    fixture.now += 3_600_000;
    assert!(!fixture.book.may_release_shares("s", fixture.now));
    fixture.apply("s", OrderEvent::Sending);
    fixture.apply(
        "s",
        OrderEvent::Rejected("insufficient qty available".into()),
    );
    let notified: Vec<&NotificationKind> = fixture
        .notified
        .iter()
        .map(|notification| &notification.kind)
        .collect();
    let expected = [
        &NotificationKind::Failed("insufficient qty available".into()),
        &NotificationKind::Unprotected(dec(5)),
    ];
    assert_eq!(notified, expected);
}

#[test]
fn unsent_replacement_stop_reports_unprotected_position() {
    let mut fixture = stop_fixture();
    fixture.request_replace("s", stop_at(9), 5);
    fixture.poll("s", report("b", 0, 0, BrokerStatus::Canceled));
    fixture.book.may_send = false;
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CheckUnprotected(dec(5))
    );
    let event = fixture
        .book
        .on_unprotected_check("s", dec(5), Some(dec(3)), fixture.now);
    assert_eq!(event, Some(OrderEvent::Unprotected(dec(3))));
}

/// Alpaca's documents: «if the existing open order is filled before the replacing order reaches the
/// execution venue, the replacing order is rejected».
#[test]
fn stop_price_is_modified_in_place() {
    let mut fixture = stop_fixture();
    fixture.request_replace("s", stop_at(9), 5);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    let changed = OrderReport {
        current_terms: terms_at_broker(5, Some(9)),
        ..report("b", 0, 0, BrokerStatus::Open)
    };
    fixture.poll("s", changed);
    let order = fixture.book.order("s").unwrap();
    assert_eq!(
        (order.request.kind, order.pending_replace.is_none()),
        (stop_at(9), true)
    );

    // Changing the quantity needs a cancel and a new order.
    fixture.request_replace("s", stop_at(9), 4);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Cancel);
}

/// An exit cannot be canceled and resent, because that would also cancel the other exit.
#[test]
fn bracket_stop_is_modified_in_place() {
    let mut fixture = Fixture::new(None);
    fixture.send_order("2", |request| request.exits = Some(EXITS));
    let open = (0, BrokerStatus::Open);
    fixture.poll("2", bracket_report(open, open));
    let loss = fixture.book.order("2.loss").unwrap();
    let is_blocked = |quantity| {
        loss.replace_blocker(&fixture.replace_request(stop_at(9), quantity))
            .is_some()
    };
    assert!(is_blocked(4) && !is_blocked(5));
    fixture.request_replace("2.loss", stop_at(9), 5);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    fixture.book.on_modify_rejected("2.loss", "not now".into());
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::Modify,
        "the modification is retried"
    );
    // Once the deadline passes, the stop keeps its old price.
    fixture.now += 5_000;
    let (id, reason) = fixture.book.next_overdue(fixture.now).unwrap();
    assert_eq!(id, "2.loss");
    assert_eq!(reason, "it could not be replaced in time: not now");
}

/// A fill can arrive after the order is reported canceled (alpacahq/Alpaca-API#71,
/// bennycode/trading-signals#1060).
#[test]
fn fill_after_cancel_is_notified_without_overbuying() {
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 0, 0, BrokerStatus::Open));
    fixture.apply("1", OrderEvent::CancelRequested);
    fixture.poll("1", report("a", 0, 0, BrokerStatus::Canceled));
    assert_eq!(fixture.state("1"), OrderState::Canceled);
    let ended = fixture.now;
    assert_eq!(next_action(&mut fixture), ("1".into(), OrderAction::Poll));
    assert!(
        fixture.now < ended + 2_000,
        "the order is polled again soon"
    );
    fixture.poll("1", report("a", 5, 10, BrokerStatus::Filled));
    assert_eq!(
        (fixture.state("1"), fixture.notified.len()),
        (OrderState::Filled, 1)
    );

    // The late fill arrives after a replacement has been sent.
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 0, 0, BrokerStatus::Open));
    fixture.request_replace("1", OrderType::Market, 6);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Cancel);
    fixture.poll("1", report("a", 0, 0, BrokerStatus::Canceled));
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    fixture.apply("1", OrderEvent::Sending);
    fixture.poll("1", report("b", 1, 10, BrokerStatus::Open));
    let late = report("a", 5, 10, BrokerStatus::Filled);
    let event = fixture
        .book
        .on_predecessor_poll("1", 0, Some(late), fixture.now);
    fixture.apply("1", event.unwrap());
    assert_eq!(fixture.notified.last().unwrap().id, "1:6");
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::Cancel,
        "the requested quantity is filled"
    );
    fixture.poll("1", report("b", 1, 10, BrokerStatus::Canceled));
    assert_eq!(fixture.state("1"), OrderState::Filled);
    assert!(
        fixture
            .notified
            .iter()
            .all(|notification| matches!(notification.kind, NotificationKind::Filled(_)))
    );
}

/// A split modifies an open order in place (alpacahq/alpaca-py#469), and so can the user in the
/// broker's app.
#[test]
fn terms_changed_at_broker_are_adopted() {
    let mut fixture = stop_fixture();
    let split = OrderReport {
        current_terms: terms_at_broker(50, Some(1)),
        ..report("b", 0, 0, BrokerStatus::Open)
    };
    fixture.poll("s", split);
    let order = fixture.book.order("s").unwrap();
    assert_eq!(order.request.quantity, dec(50));
    assert_eq!(order.request.kind, stop_at(1));
    assert_eq!(order.original_request().quantity, dec(5));
}

/// Average prices are rounded to a cent: of 1000 shares averaging 10.01, the last one did not cost
/// 20 dollars (marketcalls/openalgo#1987).
#[test]
fn partial_fill_price_is_not_skewed_by_rounded_average() {
    let mut fixture = Fixture::new(None);
    for (filled, price) in [(999, "10.00"), (1_000, "10.01")] {
        let price: Decimal = price.parse().unwrap();
        let part = OrderReport {
            cost: price * dec(filled),
            is_cost_from_average: true,
            ..report("a", filled, 0, BrokerStatus::Open)
        };
        fixture.poll("1", part);
    }
    let NotificationKind::Filled(part) = &fixture.notified[1].kind else {
        panic!("{:?}", fixture.notified);
    };
    let cost = "10.01".parse().unwrap();
    assert_eq!((part.quantity, part.cost), (dec(1), cost));
}

/// Selling twice by mistake opens a short position (alpacahq/Alpaca-API#85, #86).
#[test]
fn sell_order_does_not_open_short_by_default() {
    let sells = |fixture: &mut Fixture, id: &str, quantity, close_only| {
        let request = OrderRequest {
            side: Side::Sell,
            quantity: dec(quantity),
            close_only,
            ..fixture.book.order("1").unwrap().request.clone()
        };
        fixture.apply(id, OrderEvent::Submitted(request));
    };
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 5, 10, BrokerStatus::Filled));
    sells(&mut fixture, "x", 5, None);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::CheckCover);
    // The position list lags behind the fill.
    let covered = fixture.book.check_cover("x", dec(0), dec(0), fixture.now);
    assert_eq!(covered, None);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    fixture.apply("x", OrderEvent::Sending);
    fixture.poll("x", report("b", 0, 0, BrokerStatus::Open));

    // The shares are reserved for order "x".
    fixture.now += 30_000;
    sells(&mut fixture, "y", 1, None);
    let event = fixture.book.check_cover("y", dec(5), dec(0), fixture.now);
    let Some(OrderEvent::Refused(reason)) = event else {
        panic!("{event:?}");
    };
    assert!(
        reason.contains("5 AAPL are held, and other orders are to close 5"),
        "{reason}"
    );
    fixture.apply("x", OrderEvent::CancelRequested);
    let covered = fixture.book.check_cover("y", dec(5), dec(0), fixture.now);
    assert_eq!(covered, None);
    assert_ne!(
        next_action(&mut fixture),
        ("y".into(), OrderAction::Send),
        "not yet"
    );

    // Short selling must be requested explicitly.
    sells(&mut fixture, "z", 9, Some(false));
    assert!(!fixture.book.order("z").unwrap().needs_cover_check());
}

/// The position list lags by about 10 s (alpacahq/Alpaca-API#276).
#[test]
fn lost_stop_is_notified_once_position_is_listed() {
    let mut fixture = Fixture::new(Some(EXITS));
    let (over, held) = ((0, BrokerStatus::Canceled), dec(5));
    fixture.apply(
        "1",
        OrderEvent::Reported(bracket_report(over, (0, BrokerStatus::Rejected))),
    );
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CheckUnprotected(held)
    );
    let check = |held: Option<i64>, fixture: &mut Fixture| {
        fixture
            .book
            .on_unprotected_check("1.loss", dec(5), held.map(dec), fixture.now)
    };
    assert_eq!(check(Some(0), &mut fixture), None);
    let before = fixture.now;
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CheckUnprotected(held)
    );
    assert!(fixture.now > before);
    assert_eq!(
        check(Some(5), &mut fixture),
        Some(OrderEvent::Unprotected(held))
    );
    // No warning if the shares were sold externally, but warn if the broker does not respond.
    fixture.now += 120_000;
    assert_eq!(
        check(Some(0), &mut fixture),
        Some(OrderEvent::Unprotected(dec(0)))
    );
    assert_eq!(
        check(None, &mut fixture),
        Some(OrderEvent::Unprotected(held))
    );
}
