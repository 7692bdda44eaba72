//! Tests of the warnings about shares whose stop is not active.

use super::*;
use crate::order::BrokerOrderStatus::{Canceled, Expired, Filled, Open};

fn report_entry(fixture: &mut BookFixture, filled: i64, status: BrokerOrderStatus, legs: &str) {
    let mut exit_legs = build_bracket_report((0, Open), (0, Open)).exit_legs;
    exit_legs
        .iter_mut()
        .for_each(|it| it.raw_status = legs.into());
    fixture.apply_poll_result(
        "1",
        OrderReport {
            exit_legs,
            ..build_order_report("a", filled, 10, status)
        },
    );
}

/// Alpaca activates the exits once the entry is filled
/// (<https://alpaca.markets/learn/placing-bracket-orders/>).
#[test]
fn partly_filled_entry_warns_once_per_quantity() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    report_entry(&mut fixture, 2, Open, "held");
    assert_eq!(fixture.warnings_within(600, Some(12)), [(60, 2)]);
    assert_eq!(fixture.order_state("1.loss"), OrderState::Working);
    assert_eq!(fixture.order("1.loss").failure_reason, None);
    report_entry(&mut fixture, 4, Open, "held");
    assert_eq!(fixture.warnings_within(600, Some(14)), [(0, 4)]);
    report_entry(&mut fixture, 5, Filled, "held");
    assert_eq!(fixture.warnings_within(600, Some(15)), []);
    fixture.apply_poll_result("1", build_bracket_report((0, Expired), (0, Expired)));
    assert_eq!(fixture.warnings_within(600, Some(3)), [(0, 3)]);
}

#[test]
fn exits_of_an_ended_entry_count_only_if_the_broker_works_them() {
    for (filled, status, legs, is_warned) in [
        (2, Canceled, "held", true),
        (2, Canceled, "PreSubmitted", true),
        (2, Expired, "AWAITING_PARENT_ORDER", true),
        (5, Filled, "AWAITING_PARENT_ORDER", true),
        (2, Canceled, "Submitted", false),
        (5, Filled, "PreSubmitted", false),
    ] {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        report_entry(&mut fixture, filled, status, legs);
        let expected = Vec::from_iter(is_warned.then_some((60, filled)));
        assert_eq!(
            fixture.warnings_within(600, Some(filled)),
            expected,
            "{legs}"
        );
    }
}

#[test]
fn entry_without_reported_exits_warns() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    fixture.apply_poll_result("1", build_order_report("a", 5, 10, Filled));
    assert_eq!(fixture.warnings_within(600, Some(5)), [(60, 5)]);
}

#[test]
fn shares_of_two_lost_stops_are_counted_once() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.add_stop("t", Side::Sell);
    fixture.report("s", Expired);
    fixture.report("t", Expired);
    assert_eq!(fixture.warnings_within(600, Some(7)), [(0, 5), (0, 2)]);
}

#[test]
fn stop_that_ends_before_its_purchase_warns_after_the_fill() {
    let mut fixture = BookFixture::new(None);
    fixture.report("1", Open);
    fixture.add_stop("s", Side::Sell);
    fixture.report("s", Expired);
    assert_eq!(fixture.warnings_within(600, Some(0)), []);
    fixture.apply_poll_result("1", build_order_report("1", 5, 10, Filled));
    assert_eq!(fixture.warnings_within(600, Some(5)), [(0, 5)]);
}

#[test]
fn stops_that_a_flatten_cancels_are_wanted_until_the_sale() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.add_stop("t", Side::Sell);
    let stop = |id: &str| FlattenedStop {
        id: id.into(),
        symbol: "AAPL".into(),
        side: Side::Sell,
        quantity: to_decimal(5),
    };
    for id in ["s", "t"] {
        fixture.apply_event(id, OrderEvent::CancelRequested);
    }
    fixture.report("t", Canceled);
    fixture
        .book
        .set_flattened_stops(vec![stop("s"), stop("t")], fixture.now_ms);
    assert_eq!(fixture.warnings_within(600, Some(10)), [(60, 5)]);

    fixture
        .book
        .set_flattened_stops(vec![stop("external")], fixture.now_ms);
    let view = build_view(Some(10), &[]);
    let warnings = [0, 60_000, 120_000].map(|ms| {
        fixture
            .book
            .review_coverage(&view, fixture.now_ms + ms)
            .external_warnings
    });
    assert_eq!(warnings, [vec![], vec![stop("external")], vec![]]);
}
