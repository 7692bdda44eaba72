//! Tests of the warnings about shares whose stop is not active.

use tidings_trading_common::order_types::TimeInForce;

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

fn build_view_with_external_stop(status: &str) -> BrokerView {
    let mut stop = ListedOrder {
        symbol: "AAPL".into(),
        side: "sell".into(),
        time_in_force: "day".into(),
        quantity: to_decimal(5),
        stop_price: Some(to_decimal(8)),
        ..ListedOrder::default()
    };
    stop.report.raw_status = status.into();
    BrokerView {
        external_orders: vec![stop],
        ..build_view(Some(5), &[])
    }
}

/// Statuses are from Alpaca's "Order Lifecycle" and, for Interactive Brokers,
/// <https://docs.rs/ibapi/3.0.1/ibapi/orders/enum.OrderStatusKind.html>.
#[test]
fn own_and_external_stops_count_only_if_they_can_execute() {
    let active = ["new", "accepted", "PreSubmitted"];
    let inactive = [
        "pending_new",
        "PendingSubmit",
        "suspended",
        "held",
        "calculated",
    ];
    for status in active.into_iter().chain(inactive) {
        let expected = |second| Vec::from_iter(inactive.contains(&status).then_some((second, 5)));
        let mut fixture = BookFixture::new(None);
        fixture.send_order("s", |it| {
            (it.side, it.order_type) = (Side::Sell, stop_order_with_price(8));
            it.time_in_force = TimeInForce::Day;
        });
        let mut report = build_order_report("s", 0, 0, Open);
        report.raw_status = status.into();
        fixture.apply_poll_result("s", report);
        assert_eq!(
            fixture.warnings_within(600, Some(5)),
            expected(60),
            "{status}"
        );

        let mut fixture = BookFixture::with_stop(Side::Sell);
        fixture.report("s", Canceled);
        let view = build_view_with_external_stop(status);
        assert_eq!(
            fixture.warnings_with_view(600, &view),
            expected(0),
            "{status}"
        );
    }
}

#[test]
fn lost_stop_is_reported_when_its_external_substitute_ends() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.report("s", Canceled);
    let view = build_view_with_external_stop("new");
    assert_eq!(fixture.warnings_with_view(600, &view), []);
    fixture.book.finish_journal_replay(fixture.now_ms);
    assert_eq!(fixture.warnings_within(5, Some(5)), []);
    assert_eq!(fixture.warnings_with_view(600, &view), []);
    assert!(matches!(
        fixture.warnings_within(600, Some(5))[..],
        [(0..=60, 5)]
    ));
}

#[test]
fn bracket_protects_fewer_shares_after_a_reverse_split() {
    for (price_factor, profit, expected) in [
        (5, (1, Filled), vec![]),
        (5, (0, Canceled), vec![(0, 1)]),
        (1, (1, Filled), vec![(0, 4)]),
    ] {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        report_entry(&mut fixture, 5, Filled, "new");
        for (profit, loss) in [((0, Open), Open), (profit, Canceled)] {
            let mut report = build_bracket_report(profit, (0, loss));
            report.exit_legs[0].current_terms = Some(CurrentOrderTerms {
                quantity: Decimal::ONE,
                limit_price: Some(to_decimal(12 * price_factor)),
                stop_price: None,
            });
            report.exit_legs[1].current_terms =
                build_current_order_terms(1, Some(8 * price_factor));
            fixture.apply_poll_result("1", report);
        }
        assert_eq!(fixture.warnings_within(600, Some(20)), expected);
    }
}

/// Builds the report of a bracket with exits for `size` shares, each less the other's fills.
fn build_resized_bracket_report(
    size: i64,
    (profit, loss): (i64, i64),
    status: BrokerOrderStatus,
) -> OrderReport {
    let mut report = build_bracket_report((profit, status), (loss, status));
    report.exit_legs[0].current_terms = build_current_order_terms(size - loss, None);
    report.exit_legs[1].current_terms = build_current_order_terms(size - profit, None);
    report
}

/// Alpaca reduces the stop when the take-profit fills partly
/// (<https://docs.alpaca.markets/docs/orders-at-alpaca>).
#[test]
fn partly_filled_exits_keep_their_shares_after_a_split() {
    for size in [5, 7, 10, 15] {
        for fills in (0..size).flat_map(|profit| (0..size - profit).map(move |it| (profit, it))) {
            let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
            report_entry(&mut fixture, 5, Filled, "new");
            fixture.apply_poll_result("1", build_resized_bracket_report(size, (0, 0), Open));
            let report = build_resized_bracket_report(size, fills, Open);
            fixture.apply_poll_result("1", report.clone());
            fixture.now_ms += 60_000;
            poll_exits(&mut fixture, report);
            let orphan_count = fixture.book.orphaned_exits_to_cancel().count();
            assert_eq!(orphan_count, 0, "{size} {fills:?}");

            fixture.apply_poll_result("1", build_resized_bracket_report(size, fills, Expired));
            assert_eq!(
                fixture.warnings_within(5, Some(20)),
                [(0, size - fills.0 - fills.1)],
                "{size} {fills:?}"
            );
        }
    }
}

fn poll_exits(fixture: &mut BookFixture, report: OrderReport) {
    for (id, leg) in ["1.profit", "1.loss"].into_iter().zip(report.exit_legs) {
        fixture.apply_poll_result(id, leg);
    }
}

fn assert_bracket_has_left(fixture: &BookFixture, shares: i64) {
    let [entry, stop] = ["1", "1.loss"].map(|id| fixture.book.find_order(id).unwrap());
    assert_eq!(
        fixture.book.quantity_to_protect(entry, stop),
        to_decimal(shares)
    );
    let has_orphan = fixture.book.entry_ids_with_orphaned_exit.contains("1");
    assert_eq!(has_orphan, shares == 0);
}

#[test]
fn exits_of_a_canceled_entry_keep_their_shares_after_splits() {
    for (bought, size) in (1..5).flat_map(|it| [(it, it), (it, 5)]) {
        for ratios in [[1, 1], [1, 2], [1, 5], [2, 6]] {
            println!("{bought} shares, exits for {size}, ratios {ratios:?}");
            let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
            report_entry(&mut fixture, bought, Canceled, "new");
            for ratio in [1].into_iter().chain(ratios) {
                poll_exits(
                    &mut fixture,
                    build_resized_bracket_report(size * ratio, (0, 0), Open),
                );
                assert_bracket_has_left(&fixture, bought * ratio);
            }
            let (held, size) = (bought * ratios[1], size * ratios[1]);
            for sold in 1..=held.min(size - 1) {
                let fills = (sold - sold / 3, sold / 3);
                poll_exits(
                    &mut fixture,
                    build_resized_bracket_report(size, fills, Open),
                );
                assert_bracket_has_left(&fixture, held - sold);
            }
        }
    }
}

#[test]
fn exits_that_grow_with_the_entry_show_no_split() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    for (bought, status) in [(2, Open), (5, Filled)] {
        report_entry(&mut fixture, bought, status, "new");
        poll_exits(
            &mut fixture,
            build_resized_bracket_report(bought, (0, 0), Open),
        );
    }
    poll_exits(&mut fixture, build_bracket_report((3, Open), (2, Open)));
    assert_bracket_has_left(&fixture, 0);
}

fn list_position(fixture: &mut BookFixture, quantity: i64, average_price: i64) {
    let holding = Holding {
        quantity: to_decimal(quantity),
        average_price: to_decimal(average_price),
    };
    let listed = HashMap::from([("AAPL".to_owned(), holding)]);
    fixture.book.detect_splits(listed, fixture.now_ms);
}

#[test]
fn split_multiplies_the_shares_of_a_stop_that_is_not_adjusted() {
    for (side, sign) in [(Side::Sell, 1), (Side::Buy, -1)] {
        for (status, average_price, expected) in [
            (Canceled, 5, vec![(0, 10)]),
            (Open, 5, vec![(60, 5)]),
            // A purchase has doubled the position.
            (Canceled, 9, vec![(0, 5)]),
            (Open, 9, vec![]),
        ] {
            let mut fixture = BookFixture::with_stop(side);
            list_position(&mut fixture, 8 * sign, 10);
            fixture.report("s", status);
            list_position(&mut fixture, 16 * sign, average_price);
            assert_eq!(fixture.warnings_within(600, Some(16 * sign)), expected);
        }
    }
}

#[test]
fn split_after_the_loss_of_a_stop_warns_again_unless_it_has_a_successor() {
    for (has_successor, expected) in [(false, vec![(0, 10)]), (true, vec![])] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        list_position(&mut fixture, 20, 10);
        fixture.report("s", Canceled);
        assert!(!fixture.book.is_split_check_due(fixture.now_ms));
        assert_eq!(fixture.warnings_within(600, Some(20)), [(0, 5)]);
        assert!(fixture.book.is_split_check_due(fixture.now_ms));
        if has_successor {
            fixture.add_stop("t", Side::Sell);
        }
        list_position(&mut fixture, 40, 5);
        assert_eq!(fixture.warnings_within(600, Some(40)), expected);
    }
}

#[test]
fn stop_that_is_adjusted_before_or_after_the_position_gives_no_warning() {
    for is_order_first in [true, false] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        list_position(&mut fixture, 8, 10);
        if is_order_first {
            fixture.report_terms("s", 10, 4);
        }
        list_position(&mut fixture, 16, 5);
        assert_eq!(fixture.warnings_within(40, Some(16)), []);
        fixture.report_terms("s", 10, 4);
        assert_eq!(fixture.warnings_within(600, Some(16)), []);
    }
}
