//! Tests of the comparison of positions with stops and exits.

use super::*;
use crate::order::BrokerOrderStatus::{Canceled, Expired, Filled, Open, Rejected};

impl BookFixture {
    /// Creates a book with stop "s" for five shares.
    pub(super) fn with_stop(side: Side) -> Self {
        let mut fixture = Self::new(None);
        fixture.report("1", Canceled);
        fixture.add_stop("s", side);
        fixture.delivered_notifications.clear();
        fixture
    }

    pub(super) fn add_stop(&mut self, id: &str, side: Side) {
        self.send_order(id, |it| {
            (it.side, it.order_type, it.close_only) = (side, stop_order_with_price(8), Some(true));
        });
        self.report(id, Open);
    }

    pub(super) fn report(&mut self, id: &str, status: BrokerOrderStatus) {
        self.apply_poll_result(id, build_order_report(id, 0, 0, status));
    }

    pub(super) fn report_terms(&mut self, id: &str, quantity: i64, stop: i64) {
        let mut report = self.order(id).last_broker_report.clone().unwrap();
        report.current_terms = build_current_order_terms(quantity, Some(stop));
        self.apply_poll_result(id, report);
    }

    pub(super) fn order(&self, id: &str) -> &Order {
        self.book.find_order(id).unwrap()
    }

    pub(super) fn trade(&mut self, quantity: i64) -> SharesAt {
        self.now_ms += 1;
        SharesAt {
            quantity: quantity.into(),
            at: self.now_ms,
        }
    }

    pub(super) fn review_for_minutes(&mut self, view: &BrokerView) {
        for _ in 0..30 {
            self.now_ms += 5_000;
            self.review_view(view);
        }
    }

    pub(super) fn notified(&self) -> Vec<&str> {
        self.delivered_notifications
            .iter()
            .map(|it| &*it.id)
            .collect()
    }
}

#[test]
fn exit_is_cut_only_if_trades_and_position_agree() {
    for (side, sign) in [(Side::Sell, 1), (Side::Buy, -1)] {
        for (listed_before, trades, held, left, notices) in [
            (5, &[-5][..], Some(0), 0, 1),
            (5, &[-8], Some(-3), 0, 1),
            (5, &[-2], Some(3), 3, 1),
            (10, &[-5], Some(5), 5, 0),
            (5, &[2, -7], Some(0), 0, 1),
            // The list lags, is empty, or is unreadable.
            (5, &[-5], Some(5), 5, 0),
            (5, &[], Some(0), 5, 0),
            (5, &[-2], Some(0), 5, 1),
            (10, &[-5], Some(0), 5, 1),
            (5, &[-5, 5], Some(0), 5, 1),
            (5, &[-5], None, 5, 1),
            (5, &[5, -5], Some(0), 5, 1),
        ] {
            let mut fixture = BookFixture::with_stop(side);
            let last = fixture.trade(listed_before * sign);
            let trades: Vec<_> = trades.iter().map(|it| fixture.trade(it * sign)).collect();
            let mut view = build_view(held.map(|it| it * sign), &trades);
            view.listings.insert("AAPL".into(), vec![last]);
            fixture.review_for_minutes(&view);
            let stop = fixture.order("s");
            let actual = if stop.is_cancel_requested {
                Decimal::ZERO
            } else {
                stop.modified_quantity()
            };
            assert_eq!(
                (actual, fixture.notified().len()),
                (left.into(), notices),
                "{view:?}"
            );
        }
    }
}

#[test]
fn sale_counts_once_and_only_for_earlier_exits() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.add_stop("t", Side::Sell);
    let sale = [fixture.trade(-5)];
    fixture.add_stop("u", Side::Sell);
    fixture.review_for_minutes(&build_view(Some(0), &sale));
    let canceled = ["s", "t", "u"].map(|id| fixture.order(id).is_cancel_requested);
    assert_eq!(canceled, [false, true, false]);
}

#[test]
fn both_exits_of_a_bracket_are_reduced_and_then_canceled() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
    let first = fixture.trade(-2);
    fixture.review_for_minutes(&build_view(Some(3), &[first]));
    for id in ["1.profit", "1.loss"] {
        assert_eq!(fixture.order(id).modified_quantity(), to_decimal(3));
        fixture.report_terms(id, 3, 8);
    }
    let second = fixture.trade(-3);
    fixture.review_for_minutes(&build_view(Some(0), &[first, second]));
    assert!(
        fixture
            .book
            .unfinished_orders()
            .all(|it| it.is_cancel_requested)
    );
    assert_eq!(
        fixture.notified(),
        ["1:5", "1.loss:notice:1", "1.loss:notice:2"]
    );
}

#[test]
fn bracket_is_reduced_after_a_split() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
    fixture.report_terms("1.profit", 50, 1);
    fixture.report_terms("1.loss", 50, 1);
    let view = build_view(Some(30), &[fixture.trade(-20)]);
    fixture.review_for_minutes(&view);
    assert_eq!(fixture.order("1.loss").modified_quantity(), to_decimal(30));
    assert!(fixture.book.entry_ids_with_orphaned_exit.is_empty());
}

#[test]
fn reduction_keeps_the_price_that_the_broker_has() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    let view = build_view(Some(3), &[fixture.trade(-2)]);
    for _ in 0..2 {
        fixture.now_ms += 5_000;
        fixture.review_view(&view);
    }
    assert_eq!(
        advance_to_next_action(&mut fixture),
        ("s".into(), OrderAction::Poll)
    );
    assert!(!fixture.order("s").has_reported_prices());
    fixture.report_terms("s", 5, 1);
    assert_eq!(
        advance_to_next_action(&mut fixture).1,
        OrderAction::ModifyPricesInPlace
    );
    let terms = fixture.order("s").pending_replacement.clone().unwrap();
    assert_eq!(
        (terms.order_type, terms.quantity),
        (stop_order_with_price(1), to_decimal(3))
    );
}

#[test]
fn purchase_that_is_listed_before_its_poll_counts_once() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    let listed = fixture.trade(5);
    fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
    let mut view = build_view(Some(0), &[fixture.trade(-5)]);
    view.listings.insert("AAPL".into(), vec![listed]);
    fixture.review_for_minutes(&view);
    assert!(fixture.order("1.loss").is_cancel_requested);
}

#[test]
fn entry_that_fills_after_a_sale_keeps_its_exits() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    let listed = fixture.trade(5);
    let mut view = build_view(Some(0), &[fixture.trade(-5)]);
    view.listings.insert("AAPL".into(), vec![listed]);
    fixture.apply_poll_result("1", build_bracket_report((0, Open), (0, Open)));
    fixture.review_for_minutes(&view);
    assert!(!fixture.order("1.loss").is_cancel_requested);
}

#[test]
fn failed_reduction_keeps_the_stop_is_retried_and_is_reported_once() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    let view = build_view(Some(3), &[fixture.trade(-2)]);
    for _ in 0..3 {
        fixture.book.is_sending_allowed = true;
        fixture.review_for_minutes(&view);
        assert_eq!(fixture.order("s").modified_quantity(), to_decimal(3));
        fixture.book.on_modify_unsupported("s");
        let event = fixture.book.on_modify_rejected("s", "no".into());
        fixture.apply_event("s", event.unwrap());
        fixture.book.is_sending_allowed = false;
        fixture.review_for_minutes(&view);
        assert_eq!(fixture.order("s").pending_replacement, None);
    }
    assert_eq!(fixture.notified(), ["s:notice:1", "s:notice:2"]);
}

#[test]
fn rejected_price_keeps_the_stop() {
    for (side, quantity) in [(Side::Sell, 5), (Side::Buy, 5), (Side::Sell, 3)] {
        let mut fixture = BookFixture::with_stop(side);
        fixture.request_replace("s", stop_order_with_price(9), quantity);
        assert_eq!(
            advance_to_next_non_poll_action(&mut fixture),
            OrderAction::ModifyPricesInPlace
        );
        let event = fixture.book.on_modify_rejected("s", "no".into());
        fixture.apply_event("s", event.unwrap());
        assert_eq!(fixture.order("s").pending_replacement, None);
        assert_eq!(fixture.notified(), ["s:notice:1"]);
    }
}

#[test]
fn fractional_quantity_changes_after_the_price_is_accepted() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    let mut terms = fixture.build_replace_request(stop_order_with_price(9), 0);
    terms.quantity = Decimal::new(35, 1);
    fixture.apply_event("s", OrderEvent::ReplaceRequested(terms));
    assert_eq!(fixture.order("s").modified_quantity(), to_decimal(5));
    advance_to_next_non_poll_action(&mut fixture);
    fixture.report_terms("s", 5, 9);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
}

#[test]
fn stop_is_not_changed_for_more_shares_than_are_held() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.request_replace("s", stop_order_with_price(8), 6);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::CheckEnoughSharesToClose
    );
    let mut check = |held| {
        fixture.book.check_position_covers_order(
            "s",
            to_decimal(held),
            Decimal::ZERO,
            fixture.now_ms,
        )
    };
    assert!(matches!(check(5), Some(OrderEvent::ReplacementFailed(_))));
    assert_eq!(check(6), None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::ModifyPricesInPlace
    );
}

/// A split changes an open order in place (alpacahq/alpaca-py#469).
#[test]
fn stop_that_cannot_be_modified_is_resent_with_its_split_quantity() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.request_replace("s", stop_order_with_price(2), 5);
    fixture.report_terms("s", 50, 1);
    fixture.book.on_modify_unsupported("s");
    assert_eq!(fixture.book.on_modify_rejected("s", "no".into()), None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Cancel
    );
    fixture.report("s", Canceled);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    assert_eq!(fixture.order("s").quantity(), to_decimal(50));
}

#[test]
fn ended_stop_warns_of_shares_that_no_other_stop_protects() {
    for (status, held, is_warned) in [
        (Expired, 10, true),
        (Canceled, 6, true),
        (Rejected, 10, true),
        (Expired, 5, false),
        (Filled, 10, false),
    ] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        fixture.add_stop("t", Side::Sell);
        fixture.report("s", status);
        fixture.review_for_minutes(&build_view(Some(held), &[]));
        let warning = NotificationKind::PositionUnprotected(to_decimal(held - 5));
        let kinds = fixture
            .delivered_notifications
            .iter()
            .skip(1)
            .map(|it| &it.kind);
        assert!(kinds.eq(is_warned.then_some(&warning)), "{status:?} {held}");
    }
}

#[test]
fn warning_of_an_earlier_release_is_not_repeated() {
    let mut fixture = BookFixture::with_stop(Side::Sell);
    fixture.report("s", Rejected);
    fixture.apply_event(
        "s",
        OrderEvent::NotificationDelivered("s:unprotected".into()),
    );
    fixture.review(Some(5), &[]);
    assert_eq!(fixture.notified(), ["s:failed"]);
}

/// Interactive Brokers works an order after showing it as `Inactive`
/// (nautechsystems/nautilus_trader#3723).
#[test]
fn ended_order_that_is_listed_as_open_is_reopened() {
    for status in [Rejected, Canceled, Expired] {
        let mut fixture = BookFixture::with_stop(Side::Sell);
        fixture.report("s", status);
        fixture.report("s", Open);
        assert!(
            fixture.order_state("s").is_final(),
            "the report may be stale"
        );
        fixture.review(Some(5), &[]);
        fixture.now_ms += 3_600_000;
        let listed = build_listed_order("s", None, build_order_report("s", 0, 0, Open));
        fixture.book.reconcile_open_orders(&[listed]);
        assert_eq!(
            advance_to_next_action(&mut fixture),
            ("s".into(), OrderAction::Poll)
        );
        fixture.report("s", Open);
        assert_eq!(fixture.order_state("s"), OrderState::Working);
        fixture.report("s", status);
        fixture.review(Some(5), &[]);
        assert_eq!(
            fixture.notified(),
            [
                "s:failed",
                "s:unprotected",
                "s:notice:1",
                "s:failed~1",
                "s:unprotected~1"
            ]
        );
    }
}

/// Mixes trades elsewhere, rejected reductions, and lists that lag, are empty or fail.
#[test]
fn seeded_trades_never_strip_protection_or_leave_an_excess_unreported() {
    let mut cut_count = 0;
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (side, sign) = [(Side::Sell, 1), (Side::Buy, -1)][rng.usize(..2)];
        let mut fixture = BookFixture::with_stop(side);
        fixture.add_stop("t", side);
        let covered = |fixture: &BookFixture| -> Decimal {
            let open = fixture
                .book
                .unfinished_orders()
                .filter(|it| !it.is_cancel_requested);
            open.map(Order::modified_quantity).sum()
        };
        let (mut held, mut history, mut trades) = (10, vec![10; 5], vec![]);
        for round in 0..80 {
            fixture.now_ms += 5_000;
            if round < 50 && rng.u8(..12) == 0 {
                let quantity = rng.i64(-held..=3);
                held += quantity;
                trades.push(fixture.trade(quantity * sign));
            }
            history.insert(0, held);
            let listed = match rng.u8(..6) {
                0 if round < 50 => Some(0),
                1 if round < 50 => None,
                _ => Some(history[rng.usize(..5)] * sign),
            };
            let before = covered(&fixture);
            fixture.review(listed, &trades);
            assert!(covered(&fixture) >= before.min(held.into()), "seed {seed}");
            cut_count += usize::from(covered(&fixture) < before);
            for id in ["s", "t"] {
                let stop = fixture.order(id);
                if stop.is_reducing() && rng.bool() {
                    fixture.report_terms(id, stop.modified_quantity().try_into().unwrap(), 8);
                } else if let Some(event) = fixture.book.on_modify_rejected(id, "no".into()) {
                    fixture.apply_event(id, event);
                }
            }
        }
        let mut unreported = covered(&fixture) - to_decimal(held);
        for stop in fixture.book.unfinished_orders() {
            unreported -= stop.reported_excess().unwrap_or_default();
        }
        assert!(unreported <= Decimal::ZERO, "seed {seed}");
    }
    assert!(cut_count > 200, "{cut_count}");
}
