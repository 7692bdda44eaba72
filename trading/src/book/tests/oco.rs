//! Tests of one-cancels-other (OCO) orders and how brokers handle them.

use super::*;

/// Creates a book that holds five shares, with OCO order "p" (take-profit and stop) sent for them.
fn build_fixture_with_oco_order() -> BookFixture {
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 10, BrokerOrderStatus::Filled),
    );
    fixture.send_order("p", |request| {
        (request.side, request.order_type, request.oco_stop) = (
            Side::Sell,
            SAMPLE_BRACKET_EXITS.take_profit,
            Some(SAMPLE_BRACKET_EXITS.stop_loss),
        );
    });
    fixture.delivered_notifications.clear();
    fixture
}

fn build_oco_report(
    profit: (i64, BrokerOrderStatus),
    loss: (i64, BrokerOrderStatus),
) -> OrderReport {
    OrderReport {
        exit_legs: vec![build_order_report("l", loss.0, 8, loss.1)],
        ..build_order_report("p", profit.0, 12, profit.1)
    }
}

fn build_oco_report_with_open_legs() -> OrderReport {
    build_oco_report((0, BrokerOrderStatus::Open), (0, BrokerOrderStatus::Open))
}

/// Builds the report of a repriced stop: broker order "n", which replaced order "l".
fn build_repriced_stop_report(old: OrderReport) -> OrderReport {
    OrderReport {
        current_terms: build_current_order_terms(5, Some(9)),
        predecessor: Some(old.into()),
        ..build_order_report("n", 0, 0, BrokerOrderStatus::Open)
    }
}

#[test]
fn oco_order_tracks_both_legs() {
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    assert_eq!(fixture.order_state("p.loss"), OrderState::Working);
    // The stop triggered, but the take-profit is reported as canceled first.
    fixture.apply_poll_result(
        "p",
        build_oco_report(
            (0, BrokerOrderStatus::Canceled),
            (0, BrokerOrderStatus::Open),
        ),
    );
    assert_eq!(fixture.order_state("p"), OrderState::Working);
    fixture.apply_poll_result(
        "p",
        build_oco_report(
            (0, BrokerOrderStatus::Canceled),
            (5, BrokerOrderStatus::Filled),
        ),
    );
    assert_eq!(fixture.order_state("p"), OrderState::Canceled);
    assert_eq!(fixture.order_state("p.loss"), OrderState::Filled);
    let notified: Vec<&str> = fixture
        .delivered_notifications
        .iter()
        .map(|notification| &*notification.id)
        .collect();
    assert_eq!(notified, ["p.loss:5"]);

    // Both legs are canceled, which leaves the shares unprotected.
    let mut fixture = build_fixture_with_oco_order();
    let over = (0, BrokerOrderStatus::Canceled);
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    fixture.apply_poll_result("p", build_oco_report(over, over));
    assert_eq!(fixture.warnings_within(300, Some(5)), [(0, 5)]);
}

/// Models Schwab, whose OCO orders are «live until one of the orders receives a partial or complete
/// execution. When this occurs, a request to cancel the other order is sent» (help of StreetSmart
/// Central, Advanced Order Types).
#[test]
fn partial_take_profit_fill_may_cancel_the_stop() {
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    let part = build_oco_report(
        (2, BrokerOrderStatus::Open),
        (0, BrokerOrderStatus::Canceled),
    );
    fixture.apply_poll_result("p", part.clone());
    // Poll again, since the remainder may have been sold at the same moment.
    fixture.apply_poll_result("p", part);
    assert_eq!(fixture.warnings_within(300, Some(5)), [(0, 3)]);

    // Other brokers reduce the stop by the quantity sold.
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    let mut part = build_oco_report((2, BrokerOrderStatus::Open), (0, BrokerOrderStatus::Open));
    part.exit_legs[0].current_terms = build_current_order_terms(3, None);
    fixture.apply_poll_result("p", part);
    assert_eq!(
        fixture
            .book
            .find_order("p.loss")
            .unwrap()
            .remaining_quantity(),
        to_decimal(3)
    );
    assert!(fixture.book.gap_watches.is_empty());
}

/// Schwab gives a replacement a new id, and the old order may have been partly filled just before.
#[test]
fn replaced_stop_is_followed_and_its_late_fills_count() {
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    fixture.request_replace("p.loss", stop_order_with_price(9), 5);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    fixture.apply_poll_result(
        "p.loss",
        build_repriced_stop_report(build_order_report("l", 0, 0, BrokerOrderStatus::Replaced)),
    );
    let loss = fixture.book.find_order("p.loss").unwrap();
    assert_eq!(loss.request.order_type.stop_price(), Some(to_decimal(9)));
    assert!(
        loss.state == OrderState::Working
            && loss.pending_replacement.is_none()
            && !loss.is_modifying_in_place()
    );
    assert!(
        ["l", "n"]
            .iter()
            .all(|id| fixture.book.known_broker_order_ids().contains(*id))
    );
    // A stale report of the pair changes nothing.
    fixture.apply_poll_result(
        "p",
        build_oco_report(
            (0, BrokerOrderStatus::Open),
            (0, BrokerOrderStatus::Replaced),
        ),
    );
    assert_eq!(fixture.order_state("p.loss"), OrderState::Working);
    assert_eq!(fixture.delivered_notifications, []);

    let late = build_order_report("l", 2, 8, BrokerOrderStatus::Replaced);
    let event = fixture
        .book
        .on_replaced_order_poll("p.loss", 0, Some(late), fixture.now_ms);
    fixture.apply_event("p.loss", event.unwrap());
    assert_eq!(
        fixture.delivered_notifications.last().unwrap().id,
        "p.loss:2"
    );
    // The old and new stops together would sell seven shares.
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    let loss = fixture.book.find_order("p.loss").unwrap();
    assert_eq!(loss.replacement_quantity(), to_decimal(3));
}

#[test]
fn orphaned_exit_is_canceled() {
    let orphan_id = |fixture: &BookFixture| {
        fixture
            .book
            .orphaned_exits_to_cancel()
            .map(|order| order.id.clone())
            .next()
    };
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    fixture.apply_poll_result(
        "p",
        build_oco_report((5, BrokerOrderStatus::Filled), (0, BrokerOrderStatus::Open)),
    );
    assert_eq!(
        orphan_id(&fixture),
        None,
        "the broker should cancel it itself"
    );
    fixture.now_ms += 10_000;
    assert_eq!(
        orphan_id(&fixture),
        None,
        "the broker may have canceled it since the last poll"
    );
    fixture.apply_poll_result(
        "p.loss",
        build_order_report("l", 0, 0, BrokerOrderStatus::Open),
    );
    assert_eq!(orphan_id(&fixture), Some("p.loss".into()));
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::CancelOrphanedExitLeg
    );
    fixture.apply_event("p.loss", OrderEvent::CancelRequested);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
    fixture.apply_poll_result(
        "p.loss",
        build_order_report("l", 0, 0, BrokerOrderStatus::Canceled),
    );
    assert_eq!(
        (orphan_id(&fixture), fixture.delivered_notifications.len()),
        (None, 1)
    );

    // Canceling the take-profit also cancels the stop.
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    fixture.apply_event("p", OrderEvent::CancelRequested);
    fixture.apply_poll_result(
        "p",
        build_oco_report(
            (0, BrokerOrderStatus::Canceled),
            (0, BrokerOrderStatus::Open),
        ),
    );
    assert_eq!(fixture.order_state("p"), OrderState::Canceled);
    fixture.now_ms += 10_000;
    fixture.apply_poll_result(
        "p.loss",
        build_order_report("l", 0, 0, BrokerOrderStatus::Open),
    );
    assert_eq!(orphan_id(&fixture), Some("p.loss".into()));
}

#[test]
fn take_profit_fill_cancels_stop_with_pending_replace() {
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    fixture.request_replace("p.loss", stop_order_with_price(9), 5);
    fixture.apply_poll_result(
        "p",
        build_oco_report(
            (5, BrokerOrderStatus::Filled),
            (0, BrokerOrderStatus::Canceled),
        ),
    );
    assert_eq!(fixture.order_state("p.loss"), OrderState::Canceled);
    assert_eq!(
        fixture.delivered_notifications.len(),
        1,
        "{:?}",
        fixture.delivered_notifications
    );
}

/// Users report that Alpaca answers a new quantity for a pair with 422 "qty cannot be changed for
/// advanced orders". Both legs are then canceled and sent again.
#[test]
fn rejected_oco_replacement_reports_unprotected_position() {
    let mut fixture = build_fixture_with_oco_order();
    fixture.apply_poll_result("p", build_oco_report_with_open_legs());
    let mut moved_stop = build_oco_report_with_open_legs();
    moved_stop.exit_legs[0].current_terms = build_current_order_terms(5, Some(9));
    fixture.apply_poll_result("p", moved_stop);
    // A price is modified in place; if the broker rejects that, the old price stays.
    fixture.request_replace("p", limit_order_with_price(13), 5);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
    fixture.book.on_modify_rejected("p", "not now".into());
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );

    fixture.request_replace("p", SAMPLE_BRACKET_EXITS.take_profit, 4);
    assert!(fixture.order("p").is_resizing());
    fixture.book.on_modify_unsupported("p");
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
    fixture.apply_event("p", OrderEvent::CancelingForReplace);
    let over = (0, BrokerOrderStatus::Canceled);
    fixture.apply_poll_result("p", build_oco_report(over, over));
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    let order = fixture.book.find_order("p").unwrap();
    let stop = order.request.oco_stop.and_then(OrderType::stop_price);
    assert_eq!(
        stop,
        Some(to_decimal(9)),
        "the stop keeps its modified price"
    );
    assert_eq!(
        order.original_request().oco_stop,
        Some(SAMPLE_BRACKET_EXITS.stop_loss)
    );
    fixture.apply_event("p", OrderEvent::AboutToSend);
    fixture.apply_event("p", OrderEvent::RejectedByBroker("not today".into()));
    fixture.review(Some(5), &[]);
    let notified: Vec<&NotificationKind> = fixture
        .delivered_notifications
        .iter()
        .map(|notification| &notification.kind)
        .collect();
    let expected = [
        &NotificationKind::Failed("not today".into()),
        &NotificationKind::PositionUnprotected(to_decimal(4)),
    ];
    assert_eq!(notified, expected);
}

#[test]
fn stop_follows_its_enlarged_take_profit_or_the_user_is_warned() {
    for (stop_quantity, warnings) in [(8, vec![]), (5, vec![(60, 3)])] {
        let mut fixture = build_fixture_with_oco_order();
        let mut report = build_oco_report_with_open_legs();
        fixture.apply_poll_result("p", report.clone());
        fixture.request_replace("p", SAMPLE_BRACKET_EXITS.take_profit, 8);
        report.current_terms = build_current_order_terms(8, None);
        fixture.apply_poll_result("p", report);
        assert_eq!(fixture.order("p.loss").modified_quantity(), to_decimal(8));
        fixture.report_terms("p.loss", stop_quantity, 8);
        assert_eq!(fixture.warnings_within(600, Some(8)), warnings);
    }
}
