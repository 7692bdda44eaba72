//! Tests of surprising broker behaviour, each with the source that reported it.

use tidings_trading_common::order_types::TimeInForce;

use super::*;

/// Creates a book with stop order "s" for five shares working at the broker.
fn build_fixture_with_working_stop() -> BookFixture {
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 10, BrokerOrderStatus::Filled),
    );
    fixture.send_order("s", |request| {
        (request.side, request.order_type, request.time_in_force) = (
            Side::Sell,
            stop_order_with_price(8),
            TimeInForce::GoodTillCanceled,
        );
    });
    fixture.apply_poll_result("s", build_order_report("b", 0, 0, BrokerOrderStatus::Open));
    fixture
}

/// Outside market hours, Alpaca completes a cancel only at the open
/// (alpacahq/alpaca-trade-api-python#595, alpacahq/alpaca-py#400).
#[test]
fn stop_is_replaced_after_slow_cancel() {
    let mut fixture = build_fixture_with_working_stop();
    fixture.request_replace("s", stop_order_with_price(9), 5);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    fixture.book.on_modify_unsupported("s");
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
    fixture.apply_event("s", OrderEvent::CancelingForReplace);
    // A weekend passes, during which the trader restarts.
    fixture.now_ms += 60 * 3_600_000;
    fixture.book.finish_journal_replay(fixture.now_ms);
    assert_eq!(fixture.book.next_overdue_order(fixture.now_ms), None);
    fixture.apply_poll_result(
        "s",
        build_order_report("b", 0, 0, BrokerOrderStatus::Canceled),
    );
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::LookUpStoredOrder
    );
    fixture.book.on_lookup_result("s", None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    let order = fixture.book.find_order("s").unwrap();
    assert_eq!(order.client_id().as_str(), "s/2");
    assert_eq!(order.request.order_type, stop_order_with_price(9));

    // The broker releases the shares a moment later (alpacahq/Alpaca-API#282, #276).
    fixture.apply_event("s", OrderEvent::AboutToSend);
    assert!(
        fixture
            .book
            .may_release_reserved_shares("s", fixture.now_ms)
    );
    fixture.apply_event(
        "s",
        OrderEvent::SendNotDelivered("insufficient qty available".into()),
    );
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    // If the shares are never released, the user must be notified.
    fixture.delivered_notifications.clear();
    fixture.now_ms += 3_600_000;
    assert!(
        !fixture
            .book
            .may_release_reserved_shares("s", fixture.now_ms)
    );
    fixture.apply_event("s", OrderEvent::AboutToSend);
    fixture.apply_event(
        "s",
        OrderEvent::RejectedByBroker("insufficient qty available".into()),
    );
    fixture.review(Some(5), &[]);
    let notified: Vec<&NotificationKind> = fixture
        .delivered_notifications
        .iter()
        .map(|notification| &notification.kind)
        .collect();
    let expected = [
        &NotificationKind::Failed("insufficient qty available".into()),
        &NotificationKind::PositionUnprotected(to_decimal(5)),
    ];
    assert_eq!(notified, expected);
}

#[test]
fn unsent_replacement_stop_reports_unprotected_position() {
    let mut fixture = build_fixture_with_working_stop();
    fixture.request_replace("s", stop_order_with_price(9), 5);
    fixture.apply_poll_result(
        "s",
        build_order_report("b", 0, 0, BrokerOrderStatus::Canceled),
    );
    fixture.book.is_sending_allowed = false;
    assert_eq!(fixture.warnings_within(600, Some(3)), [(60, 3)]);
}

/// Checks that a stop is repriced in place, which Alpaca documents as safe: «if the existing open
/// order is filled before the replacing order reaches the execution venue, the replacing order is
/// rejected».
#[test]
fn stop_price_is_modified_in_place() {
    let mut fixture = build_fixture_with_working_stop();
    fixture.request_replace("s", stop_order_with_price(9), 5);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    let changed = OrderReport {
        current_terms: build_current_order_terms(5, Some(9)),
        ..build_order_report("b", 0, 0, BrokerOrderStatus::Open)
    };
    fixture.apply_poll_result("s", changed);
    let order = fixture.book.find_order("s").unwrap();
    assert_eq!(
        (
            order.request.order_type,
            order.pending_replacement.is_none()
        ),
        (stop_order_with_price(9), true)
    );

    fixture.request_replace("s", stop_order_with_price(9), 4);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
}

/// An exit cannot be canceled and resent, because that would also cancel the other exit.
#[test]
fn bracket_stop_is_modified_in_place() {
    let mut fixture = BookFixture::new(None);
    fixture.send_order("2", |request| {
        request.bracket_exits = Some(SAMPLE_BRACKET_EXITS)
    });
    let open = (0, BrokerOrderStatus::Open);
    fixture.apply_poll_result("2", build_bracket_report(open, open));
    let loss = fixture.book.find_order("2.loss").unwrap();
    let is_blocked = |quantity| {
        loss.replace_blocked_reason(
            &fixture.build_replace_request(stop_order_with_price(9), quantity),
        )
        .is_some()
    };
    assert!(is_blocked(4) && !is_blocked(5));
    fixture.request_replace("2.loss", stop_order_with_price(9), 5);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    fixture.book.on_modify_rejected("2.loss", "not now".into());
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace,
        "the modification is retried"
    );
    // Once the deadline passes, the stop keeps its old price.
    fixture.now_ms += 5_000;
    let (id, reason) = fixture.book.next_overdue_order(fixture.now_ms).unwrap();
    assert_eq!(id, "2.loss");
    assert_eq!(reason, "it could not be replaced in time: not now");
}

/// A fill can arrive after the order is reported canceled (alpacahq/Alpaca-API#71,
/// bennycode/trading-signals#1060).
#[test]
fn fill_after_cancel_notifies_user_and_does_not_overbuy() {
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result("1", build_order_report("a", 0, 0, BrokerOrderStatus::Open));
    fixture.apply_event("1", OrderEvent::CancelRequested);
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 0, 0, BrokerOrderStatus::Canceled),
    );
    assert_eq!(fixture.order_state("1"), OrderState::Canceled);
    let ended = fixture.now_ms;
    assert_eq!(
        advance_to_next_action(&mut fixture),
        ("1".into(), OrderAction::Poll)
    );
    assert!(
        fixture.now_ms < ended + 2_000,
        "the order is polled again soon"
    );
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 10, BrokerOrderStatus::Filled),
    );
    assert_eq!(
        (
            fixture.order_state("1"),
            fixture.delivered_notifications.len()
        ),
        (OrderState::Filled, 1)
    );

    // The late fill arrives after a replacement has been sent.
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result("1", build_order_report("a", 0, 0, BrokerOrderStatus::Open));
    fixture.request_replace("1", OrderType::Market, 6);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 0, 0, BrokerOrderStatus::Canceled),
    );
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    fixture.apply_event("1", OrderEvent::AboutToSend);
    fixture.apply_poll_result("1", build_order_report("b", 1, 10, BrokerOrderStatus::Open));
    let late = build_order_report("a", 5, 10, BrokerOrderStatus::Filled);
    let event = fixture
        .book
        .on_replaced_order_poll("1", 0, Some(late), fixture.now_ms);
    fixture.apply_event("1", event.unwrap());
    assert_eq!(fixture.delivered_notifications.last().unwrap().id, "1:6");
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel,
        "the requested quantity is filled"
    );
    fixture.apply_poll_result(
        "1",
        build_order_report("b", 1, 10, BrokerOrderStatus::Canceled),
    );
    assert_eq!(fixture.order_state("1"), OrderState::Filled);
    assert!(
        fixture
            .delivered_notifications
            .iter()
            .all(|notification| matches!(notification.kind, NotificationKind::Filled(_)))
    );
}

/// A split modifies an open order in place (alpacahq/alpaca-py#469), and so can the user in the
/// broker's app.
#[test]
fn terms_changed_at_broker_are_adopted() {
    let mut fixture = build_fixture_with_working_stop();
    let split = OrderReport {
        current_terms: build_current_order_terms(50, Some(1)),
        ..build_order_report("b", 0, 0, BrokerOrderStatus::Open)
    };
    fixture.apply_poll_result("s", split);
    let order = fixture.book.find_order("s").unwrap();
    assert_eq!(order.request.quantity, to_decimal(50));
    assert_eq!(order.request.order_type, stop_order_with_price(1));
    assert_eq!(order.original_request().quantity, to_decimal(5));
}

/// Average prices are rounded to a cent: of 1000 shares averaging 10.01, the last one did not cost
/// 20 dollars (marketcalls/openalgo#1987).
#[test]
fn partial_fill_price_is_not_skewed_by_rounded_average() {
    let mut fixture = BookFixture::new(None);
    for (filled, price) in [(999, "10.00"), (1_000, "10.01")] {
        let price: Decimal = price.parse().unwrap();
        let part = OrderReport {
            filled_cost: price * to_decimal(filled),
            is_cost_from_average: true,
            ..build_order_report("a", filled, 0, BrokerOrderStatus::Open)
        };
        fixture.apply_poll_result("1", part);
    }
    let NotificationKind::Filled(part) = &fixture.delivered_notifications[1].kind else {
        panic!("{:?}", fixture.delivered_notifications);
    };
    let cost = "10.01".parse().unwrap();
    assert_eq!((part.quantity, part.cost), (to_decimal(1), cost));
}

/// Selling twice by mistake opens a short position (alpacahq/Alpaca-API#85, #86).
#[test]
fn sell_order_does_not_open_short_by_default() {
    let sells = |fixture: &mut BookFixture, id: &str, quantity, close_only| {
        let request = OrderRequest {
            side: Side::Sell,
            quantity: to_decimal(quantity),
            close_only,
            ..fixture.book.find_order("1").unwrap().request.clone()
        };
        fixture.apply_event(id, OrderEvent::Submitted(request));
    };
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 10, BrokerOrderStatus::Filled),
    );
    sells(&mut fixture, "x", 5, None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::CheckEnoughSharesToClose
    );
    // The position list lags behind the fill.
    let covered =
        fixture
            .book
            .check_position_covers_order("x", to_decimal(0), to_decimal(0), fixture.now_ms);
    assert_eq!(covered, None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    fixture.apply_event("x", OrderEvent::AboutToSend);
    fixture.apply_poll_result("x", build_order_report("b", 0, 0, BrokerOrderStatus::Open));

    // The shares are reserved for order "x".
    fixture.now_ms += 30_000;
    sells(&mut fixture, "y", 1, None);
    let event =
        fixture
            .book
            .check_position_covers_order("y", to_decimal(5), to_decimal(0), fixture.now_ms);
    let Some(OrderEvent::RefusedByTrader(reason)) = event else {
        panic!("{event:?}");
    };
    assert!(
        reason.contains("5 AAPL are held, and other orders are to close 5"),
        "{reason}"
    );
    fixture.apply_event("x", OrderEvent::CancelRequested);
    let covered =
        fixture
            .book
            .check_position_covers_order("y", to_decimal(5), to_decimal(0), fixture.now_ms);
    assert_eq!(covered, None);
    assert_ne!(
        advance_to_next_action(&mut fixture),
        ("y".into(), OrderAction::Send),
        "not yet"
    );

    // Short selling must be requested explicitly.
    sells(&mut fixture, "z", 9, Some(false));
    assert!(!fixture.book.find_order("z").unwrap().needs_position_check());
}

/// The position list lags by about 10 s (alpacahq/Alpaca-API#276).
#[test]
fn missing_stop_warning_waits_until_broker_lists_position() {
    // No warning if the shares were sold externally, but warn if the broker does not respond.
    for (held, warnings) in [
        (Some(5), vec![(0, 5)]),
        (Some(0), vec![]),
        (None, vec![(60, 5)]),
    ] {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        fixture.apply_poll_result(
            "1",
            build_bracket_report(
                (0, BrokerOrderStatus::Canceled),
                (0, BrokerOrderStatus::Rejected),
            ),
        );
        assert_eq!(fixture.warnings_within(10, Some(0)), []);
        assert_eq!(fixture.warnings_within(600, held), warnings);
        assert!(fixture.book.gap_watches.is_empty());
    }
}
