//! Tests that each review decides afresh whether to cancel or reduce an exit.

use super::*;
use crate::order::{
    BrokerOrderStatus::{Canceled, Open},
    ExitRemedy,
};

fn count_cancels_in_a_minute(fixture: &mut BookFixture) -> usize {
    let (end, mut count) = (fixture.now_ms + 60_000, 0);
    while fixture.now_ms < end {
        count += usize::from(advance_to_next_action(fixture).1 == OrderAction::Cancel);
    }
    count
}

/// Creates a book whose stop the trader has decided to cancel. Returns it with the sale.
fn build_fixture_with_sold_shares() -> (BookFixture, SharesAt) {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    let sale = fixture.trade(-5);
    fixture.review_for_minutes(&build_view(Some(0), &[sale]));
    (fixture, sale)
}

#[test]
fn each_automatic_cancel_needs_a_review() {
    let (mut fixture, sale) = build_fixture_with_sold_shares();
    assert_eq!(count_cancels_in_a_minute(&mut fixture), 1);
    fixture.review(Some(0), &[sale]);
    assert_eq!(count_cancels_in_a_minute(&mut fixture), 1);
    let purchase = fixture.trade(5);
    fixture.review(Some(5), &[sale, purchase]);
    assert_eq!(count_cancels_in_a_minute(&mut fixture), 0);
    assert!(!fixture.order("s").is_cancel_requested);
    assert_eq!(fixture.notified(), ["s:notice:1", "s:notice:2"]);
}

#[test]
fn cancel_by_the_user_is_never_withdrawn() {
    let (mut fixture, sale) = build_fixture_with_sold_shares();
    fixture.apply_event("s", OrderEvent::CancelRequested);
    let purchase = fixture.trade(5);
    fixture.review(Some(5), &[sale, purchase]);
    assert!(count_cancels_in_a_minute(&mut fixture) > 1);
}

#[test]
fn cancel_that_crosses_a_purchase_warns() {
    for (held, warnings) in [(Some(5), vec![(60, 5)]), (Some(0), vec![]), (None, vec![])] {
        let (mut fixture, _) = build_fixture_with_sold_shares();
        fixture.report("s", Canceled);
        assert_eq!(fixture.warnings_within(600, held), warnings);
    }
}

#[test]
fn exit_stays_while_a_purchase_is_open() {
    for is_own in [true, false] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        let mut view = build_view(Some(0), &[fixture.trade(-5)]);
        match is_own {
            true => fixture.send_order("buy", |_| {}),
            false => view.external_orders.push(ListedOrder {
                symbol: "AAPL".into(),
                side: "buy".into(),
                ..ListedOrder::default()
            }),
        }
        fixture.review_for_minutes(&view);
        assert_eq!(fixture.order("s").pending_remedy(), None);
        assert_eq!(fixture.notified(), ["s:notice:1"]);
        fixture.report("buy", Canceled);
        view.external_orders.clear();
        fixture.review_for_minutes(&view);
        assert_eq!(
            fixture.order("s").pending_remedy(),
            Some(ExitRemedy::Cancel)
        );
    }
}

#[test]
fn sale_of_spare_shares_proves_nothing_in_a_split() {
    // A split reaches the order first, or a reverse split the position.
    for (stop_quantity, held) in [(10, 5), (5, 1)] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        let [before, sale, after, current] = [10, -5, 5, held].map(|it| fixture.trade(it));
        fixture.report_terms("s", stop_quantity, 4);
        let mut view = build_view(Some(held), &[sale]);
        view.listings
            .insert("AAPL".into(), vec![before, after, current]);
        fixture.review_for_minutes(&view);
        assert_eq!(fixture.order("s").pending_remedy(), None, "{held}");
        assert_eq!(fixture.notified(), ["s:notice:1"]);
    }
}

#[test]
fn sale_counts_once_the_position_shows_the_split() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    let [before, sale] = [5, -4].map(|it| fixture.trade(it));
    fixture.report_terms("s", 10, 4);
    let mut view = build_view(Some(6), &[sale]);
    view.listings.insert("AAPL".into(), vec![before]);
    fixture.review_for_minutes(&view);
    assert_eq!(fixture.order("s").modified_quantity(), to_decimal(6));
}

#[test]
fn either_leg_is_retried_after_the_other_was_reduced() {
    for (reduced, failed) in [("1.profit", "1.loss"), ("1.loss", "1.profit")] {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
        let view = build_view(Some(3), &[fixture.trade(-2)]);
        fixture.review_for_minutes(&view);
        fixture.report_terms(reduced, 3, 8);
        fixture.apply_event(failed, OrderEvent::ReplacementFailed("no".into()));
        fixture.review_for_minutes(&view);
        let remedies = [reduced, failed].map(|id| fixture.order(id).pending_remedy());
        assert_eq!(remedies, [None, Some(ExitRemedy::ReduceTo(to_decimal(3)))]);
    }
}

#[test]
fn sale_counts_although_a_lagging_list_first_shows_the_shares_after_it() {
    for skipped in [0, 1] {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        let partial = fixture.trade(1);
        fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
        let [sale, stale, current] = [-2, 5, 3].map(|it| fixture.trade(it));
        let mut view = build_view(Some(3), &[sale]);
        view.listings
            .insert("AAPL".into(), [partial, stale, current][skipped..].to_vec());
        fixture.review_for_minutes(&view);
        assert_eq!(fixture.order("1.loss").modified_quantity(), to_decimal(3));
    }
}
