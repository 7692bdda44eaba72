//! Tests of changes that the broker holds. In Alpaca's order lifecycle, a `pending_replace` order
//! waits for its replacement; Schwab's status is `PENDING_REPLACE`.

use super::*;

fn report_stop(fixture: &mut BookFixture, id: &str, status: &str, price: i64) {
    let report = OrderReport {
        raw_status: status.into(),
        current_terms: build_current_order_terms(5, Some(price)),
        ..build_order_report(id, 0, 0, BrokerOrderStatus::Open)
    };
    fixture.apply_poll_result("s", report);
}

fn assert_only_polls(fixture: &mut BookFixture) {
    for _ in 0..100 {
        assert_eq!(advance_to_next_action(fixture).1, OrderAction::Poll);
        assert_eq!(fixture.book.next_overdue_order(fixture.now_ms), None);
    }
}

/// Creates a book whose stop has been waiting at the broker to move from 8 to 9.
fn build_fixture_with_held_change(status: &str) -> BookFixture {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.request_replace("s", stop_order_with_price(9), 5);
    assert_eq!(
        advance_to_next_action(&mut fixture).1,
        OrderAction::ModifyPricesInPlace
    );
    report_stop(&mut fixture, "s", status, 8);
    assert_only_polls(&mut fixture);
    fixture
}

#[test]
fn held_change_is_neither_repeated_nor_refused() {
    for status in ["pending_replace", "PENDING_REPLACE"] {
        let mut fixture = build_fixture_with_held_change(status);
        report_stop(&mut fixture, "next", "new", 9);
        assert_eq!(fixture.order("s").pending_replacement, None);
        assert!(fixture.notified().is_empty());
    }
}

#[test]
fn further_change_follows_the_held_one() {
    for price in [8, 10] {
        let mut fixture = build_fixture_with_held_change("pending_replace");
        fixture.request_replace("s", stop_order_with_price(price), 5);
        assert_only_polls(&mut fixture);
        report_stop(&mut fixture, "next", "new", 9);
        assert_eq!(
            advance_to_next_action(&mut fixture).1,
            OrderAction::ModifyPricesInPlace
        );
    }
}

#[test]
fn change_that_the_broker_drops_is_refused() {
    let mut fixture = build_fixture_with_held_change("pending_replace");
    report_stop(&mut fixture, "s", "new", 8);
    assert!(fixture.book.next_overdue_order(fixture.now_ms).is_some());
}

#[test]
fn cancel_does_not_wait_for_a_held_change() {
    let mut fixture = build_fixture_with_held_change("pending_replace");
    fixture.apply_event("s", OrderEvent::CancelRequested);
    assert!((0..100).any(|_| advance_to_next_action(&mut fixture).1 == OrderAction::Cancel));
}
