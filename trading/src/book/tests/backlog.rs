//! Tests of the sequence of requests after a restart with queued orders.

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Restarts with order 1 unconfirmed, and with orders 2 to 4 queued and valid for an hour.
fn restart_with_backlog(change_last: impl FnOnce(&mut OrderRequest)) -> BookFixture {
    let mut fixture = BookFixture::new(None);
    let mut request = OrderRequest {
        send_deadline_ms: fixture.now_ms + HOUR_MS,
        ..OrderRequest::new("MSFT", Side::Buy, OrderType::Market, 5)
    };
    for id in ["2", "3"] {
        fixture.apply_event(id, OrderEvent::Submitted(request.clone()));
    }
    change_last(&mut request);
    fixture.apply_event("4", OrderEvent::Submitted(request));
    fixture.book.finish_journal_replay(fixture.now_ms);
    fixture
}

#[track_caller]
fn assert_next_action(fixture: &BookFixture, id: &str, action: OrderAction) {
    let next = fixture.book.next_action(fixture.now_ms);
    assert_eq!(next, NextAction::RunNow(id.into(), action));
}

#[test]
fn backlog_shrinks_with_three_requests_between_crashes() {
    let mut fixture = restart_with_backlog(|_| {});
    for (sent, queued) in [("1", "2"), ("2", "3"), ("3", "4")] {
        assert_next_action(&fixture, sent, OrderAction::Poll);
        let report = build_order_report(sent, 5, 10, BrokerOrderStatus::Filled);
        fixture.apply_poll_result(sent, report);
        assert_next_action(&fixture, queued, OrderAction::LookUpStoredOrder);
        fixture.book.on_lookup_result(queued, None);
        assert_next_action(&fixture, queued, OrderAction::Send);
        fixture.apply_event(queued, OrderEvent::AboutToSend);
        fixture.book.finish_journal_replay(fixture.now_ms);
    }
}

#[test]
fn canceled_order_is_looked_up_first() {
    let mut fixture = restart_with_backlog(|_| {});
    fixture.apply_event("4", OrderEvent::CancelRequested);
    assert_next_action(&fixture, "4", OrderAction::LookUpStoredOrder);
}

#[test]
fn order_near_its_deadline_is_looked_up_first() {
    let fixture = restart_with_backlog(|last| last.send_deadline_ms -= HOUR_MS - 30_000);
    assert_next_action(&fixture, "4", OrderAction::LookUpStoredOrder);
}

#[test]
fn all_lookups_precede_a_position_check() {
    let mut fixture = restart_with_backlog(|last| last.close_only = Some(true));
    for id in ["2", "3", "4"] {
        assert_next_action(&fixture, id, OrderAction::LookUpStoredOrder);
        fixture.book.on_lookup_result(id, None);
    }
}
