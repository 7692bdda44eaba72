//! Tests of one-cancels-other (OCO) orders and how brokers handle them.

use super::*;

/// Creates a book that holds five shares, with OCO order "p" (take-profit and stop) sent for them.
fn oco_fixture() -> Fixture {
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 5, 10, BrokerStatus::Filled));
    fixture.send_order("p", |request| {
        (request.side, request.kind, request.oco_stop) =
            (Side::Sell, EXITS.take_profit, Some(EXITS.stop_loss));
    });
    fixture.notified.clear();
    fixture
}

fn oco_report(profit: (i64, BrokerStatus), loss: (i64, BrokerStatus)) -> OrderReport {
    OrderReport {
        legs: vec![report("l", loss.0, 8, loss.1)],
        ..report("p", profit.0, 12, profit.1)
    }
}

fn both_legs_open() -> OrderReport {
    oco_report((0, BrokerStatus::Open), (0, BrokerStatus::Open))
}

/// Builds the report of a repriced stop: broker order "n", which replaced order "l".
fn moved_stop(old: OrderReport) -> OrderReport {
    OrderReport {
        current_terms: terms_at_broker(5, Some(9)),
        predecessor: Some(old.into()),
        ..report("n", 0, 0, BrokerStatus::Open)
    }
}

#[test]
fn oco_order_tracks_both_legs() {
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    assert_eq!(fixture.state("p.loss"), OrderState::Working);
    // The stop triggered, but the take-profit is reported as canceled first.
    fixture.poll(
        "p",
        oco_report((0, BrokerStatus::Canceled), (0, BrokerStatus::Open)),
    );
    assert_eq!(fixture.state("p"), OrderState::Working);
    fixture.poll(
        "p",
        oco_report((0, BrokerStatus::Canceled), (5, BrokerStatus::Filled)),
    );
    assert_eq!(fixture.state("p"), OrderState::Canceled);
    assert_eq!(fixture.state("p.loss"), OrderState::Filled);
    let notified: Vec<&str> = fixture
        .notified
        .iter()
        .map(|notification| &*notification.id)
        .collect();
    assert_eq!(notified, ["p.loss:5"]);

    // Both legs are canceled, which leaves the shares unprotected.
    let mut fixture = oco_fixture();
    let over = (0, BrokerStatus::Canceled);
    fixture.poll("p", both_legs_open());
    fixture.poll("p", oco_report(over, over));
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CheckUnprotected(dec(5))
    );
}

/// Schwab: «live until one of the orders receives a partial or complete execution. When this
/// occurs, a request to cancel the other order is sent» (help of StreetSmart Central, Advanced
/// Order Types).
#[test]
fn partial_take_profit_fill_may_cancel_the_stop() {
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    let part = oco_report((2, BrokerStatus::Open), (0, BrokerStatus::Canceled));
    fixture.poll("p", part.clone());
    // Poll again, since the remainder may have been sold at the same moment.
    fixture.poll("p", part);
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CheckUnprotected(dec(3))
    );

    // Other brokers reduce the stop by the quantity sold.
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    let mut part = oco_report((2, BrokerStatus::Open), (0, BrokerStatus::Open));
    part.legs[0].current_terms = terms_at_broker(3, None);
    fixture.poll("p", part);
    assert_eq!(
        fixture.book.order("p.loss").unwrap().remaining_quantity(),
        dec(3)
    );
    assert!(fixture.book.unprotected(fixture.now).next().is_none());
}

/// Schwab gives a replacement a new id, and the old order may have been partly filled just before.
#[test]
fn replaced_stop_is_followed_and_its_late_fills_count() {
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    fixture.request_replace("p.loss", stop_at(9), 5);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    fixture.poll(
        "p.loss",
        moved_stop(report("l", 0, 0, BrokerStatus::Replaced)),
    );
    let loss = fixture.book.order("p.loss").unwrap();
    assert_eq!(loss.request.kind.stop(), Some(dec(9)));
    assert!(
        loss.state == OrderState::Working && loss.pending_replace.is_none() && !loss.is_modifying()
    );
    assert!(
        ["l", "n"]
            .iter()
            .all(|id| fixture.book.claimed_broker_ids().contains(*id))
    );
    // A stale report of the pair changes nothing.
    fixture.poll(
        "p",
        oco_report((0, BrokerStatus::Open), (0, BrokerStatus::Replaced)),
    );
    assert_eq!(fixture.state("p.loss"), OrderState::Working);
    assert_eq!(fixture.notified, []);

    let late = report("l", 2, 8, BrokerStatus::Replaced);
    let event = fixture
        .book
        .on_predecessor_poll("p.loss", 0, Some(late), fixture.now);
    fixture.apply("p.loss", event.unwrap());
    assert_eq!(fixture.notified.last().unwrap().id, "p.loss:2");
    // The old and new stops together would sell seven shares.
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    let loss = fixture.book.order("p.loss").unwrap();
    assert_eq!(loss.replacement_quantity(), dec(3));
}

#[test]
fn orphaned_exit_is_canceled() {
    let orphan_id = |fixture: &Fixture| {
        fixture
            .book
            .orphaned_exits()
            .map(|order| order.id.clone())
            .next()
    };
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    fixture.poll(
        "p",
        oco_report((5, BrokerStatus::Filled), (0, BrokerStatus::Open)),
    );
    assert_eq!(
        orphan_id(&fixture),
        None,
        "the broker should cancel it itself"
    );
    fixture.now += 10_000;
    assert_eq!(
        orphan_id(&fixture),
        None,
        "the broker may have canceled it since the last poll"
    );
    fixture.poll("p.loss", report("l", 0, 0, BrokerStatus::Open));
    assert_eq!(orphan_id(&fixture), Some("p.loss".into()));
    assert_eq!(
        next_non_poll_action(&mut fixture),
        OrderAction::CancelOrphan
    );
    fixture.apply("p.loss", OrderEvent::CancelRequested);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Cancel);
    fixture.poll("p.loss", report("l", 0, 0, BrokerStatus::Canceled));
    assert_eq!((orphan_id(&fixture), fixture.notified.len()), (None, 1));

    // Canceling the take-profit also cancels the stop.
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    fixture.apply("p", OrderEvent::CancelRequested);
    fixture.poll(
        "p",
        oco_report((0, BrokerStatus::Canceled), (0, BrokerStatus::Open)),
    );
    assert_eq!(fixture.state("p"), OrderState::Canceled);
    fixture.now += 10_000;
    fixture.poll("p.loss", report("l", 0, 0, BrokerStatus::Open));
    assert_eq!(orphan_id(&fixture), Some("p.loss".into()));
}

#[test]
fn take_profit_fill_cancels_stop_with_pending_replace() {
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    fixture.request_replace("p.loss", stop_at(9), 5);
    fixture.poll(
        "p",
        oco_report((5, BrokerStatus::Filled), (0, BrokerStatus::Canceled)),
    );
    assert_eq!(fixture.state("p.loss"), OrderState::Canceled);
    assert_eq!(fixture.notified.len(), 1, "{:?}", fixture.notified);
}

/// Changing the quantity cancels both legs and sends them again.
#[test]
fn rejected_oco_replacement_reports_unprotected_position() {
    let mut fixture = oco_fixture();
    fixture.poll("p", both_legs_open());
    let mut moved_stop = both_legs_open();
    moved_stop.legs[0].current_terms = terms_at_broker(5, Some(9));
    fixture.poll("p", moved_stop);
    // A price is modified in place; if the broker rejects that, the old price stays.
    fixture.request_replace("p", limit_at(13), 5);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);
    fixture.book.on_modify_rejected("p", "not now".into());
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Modify);

    fixture.request_replace("p", EXITS.take_profit, 4);
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Cancel);
    fixture.apply("p", OrderEvent::CancelingForReplace);
    let over = (0, BrokerStatus::Canceled);
    fixture.poll("p", oco_report(over, over));
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    let order = fixture.book.order("p").unwrap();
    let stop = order.request.oco_stop.and_then(OrderType::stop);
    assert_eq!(stop, Some(dec(9)), "the stop keeps its modified price");
    assert_eq!(order.original_request().oco_stop, Some(EXITS.stop_loss));
    fixture.apply("p", OrderEvent::Sending);
    fixture.apply("p", OrderEvent::Rejected("not today".into()));
    let notified: Vec<&NotificationKind> = fixture
        .notified
        .iter()
        .map(|notification| &notification.kind)
        .collect();
    let expected = [
        &NotificationKind::Failed("not today".into()),
        &NotificationKind::Unprotected(dec(4)),
    ];
    assert_eq!(notified, expected);
}
