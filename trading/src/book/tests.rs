//! Unit tests of the order book, one situation each.

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{
    BracketExits, OrderType, Side, limit_order_with_price, stop_order_with_price,
};

use super::*;
use crate::order::{
    BrokerOrderStatus, CurrentOrderTerms, ListedOrder, MAX_REQUEST_IN_FLIGHT_MS, NotificationKind,
    OrderNotification, ReplaceRequest, ReplacementChainTotals,
};

fn to_decimal(decimal: i64) -> Decimal {
    Decimal::from(decimal)
}

/// Take-profit at 12 and stop-loss at 8.
const SAMPLE_BRACKET_EXITS: BracketExits = BracketExits {
    take_profit: OrderType::Limit {
        limit_price: Decimal::from_parts(12, 0, 0, false, 0),
    },
    stop_loss: OrderType::Stop {
        stop_price: Decimal::from_parts(8, 0, 0, false, 0),
    },
};

/// Builds a report in which all shares were filled at the same price.
fn build_order_report(id: &str, filled: i64, price: i64, status: BrokerOrderStatus) -> OrderReport {
    OrderReport {
        id: id.into(),
        status,
        raw_status: format!("{status:?}"),
        filled_quantity: to_decimal(filled),
        filled_cost: to_decimal(filled * price),
        ..OrderReport::default()
    }
}

/// Builds an entry of the broker's order list.
fn build_listed_order(name: &str, replaces: Option<&str>, report: OrderReport) -> ListedOrder {
    ListedOrder {
        client_id: name.into(),
        replaced_order_id: replaces.map(str::to_owned),
        report,
        ..ListedOrder::default()
    }
}

/// Builds the current terms of an order, as the broker reports them.
fn build_current_order_terms(quantity: i64, stop: Option<i64>) -> Option<CurrentOrderTerms> {
    Some(CurrentOrderTerms {
        quantity: to_decimal(quantity),
        limit_price: None,
        stop_price: stop.map(to_decimal),
    })
}

fn build_view(held: Option<i64>, trades: &[SharesAt]) -> BrokerView {
    BrokerView {
        held: held
            .iter()
            .map(|it| ("AAPL".into(), to_decimal(*it)))
            .collect(),
        external_trades: [("AAPL".into(), trades.to_vec())].into(),
        ..BrokerView::default()
    }
}

/// An order book with a fake clock and a record of its notifications.
struct BookFixture {
    book: OrderBook,
    now_ms: u64,
    delivered_notifications: Vec<OrderNotification>,
}

impl BookFixture {
    /// Creates a book in which order 1, for five shares, has been sent.
    fn new(bracket_exits: Option<BracketExits>) -> Self {
        let mut book = OrderBook::new(NonZeroU32::new(200).unwrap());
        (book.is_sending_allowed, book.is_account_confirmed) = (true, true);
        let (now_ms, delivered_notifications) = (1_000_000, vec![]);
        let mut fixture = Self {
            book,
            now_ms,
            delivered_notifications,
        };
        let request = OrderRequest {
            bracket_exits,
            send_deadline_ms: now_ms + 60_000,
            ..OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 5)
        };
        fixture.apply_event("1", OrderEvent::Submitted(request));
        fixture.apply_event("1", OrderEvent::AboutToSend);
        fixture
    }

    fn apply_event(&mut self, order: &str, event: OrderEvent) {
        self.now_ms += 1;
        let record = JournalRecord {
            recorded_at: self.now_ms,
            account_name: "ann".into(),
            order_id: order.into(),
            event,
        };
        self.book.apply_journal_record(&record);
        while let Some(notification) = self.book.next_notification().cloned() {
            self.delivered_notifications.push(notification.clone());
            let notified = OrderEvent::NotificationDelivered(notification.id);
            self.book.apply_journal_record(&JournalRecord {
                event: notified,
                ..record.clone()
            });
        }
    }

    /// Submits and sends a copy of order 1, modified by `change`.
    fn send_order(&mut self, order: &str, change: impl FnOnce(&mut OrderRequest)) {
        let mut request = self.book.find_order("1").unwrap().request.clone();
        change(&mut request);
        self.apply_event(order, OrderEvent::Submitted(request));
        self.apply_event(order, OrderEvent::AboutToSend);
    }

    /// Builds a replace request that is valid for 5 s.
    fn build_replace_request(&self, order_type: OrderType, quantity: i64) -> ReplaceRequest {
        ReplaceRequest {
            order_type,
            quantity: to_decimal(quantity),
            send_deadline_ms: self.now_ms + 5_000,
        }
    }

    /// Requests the replacement of an order.
    fn request_replace(&mut self, order: &str, kind: OrderType, quantity: i64) {
        let replace_request = self.build_replace_request(kind, quantity);
        self.apply_event(order, OrderEvent::ReplaceRequested(replace_request));
    }

    /// Polls an order, with `report` as the broker's response.
    fn apply_poll_result(&mut self, order: &str, report: OrderReport) {
        self.now_ms += 1;
        if let Some(event) = self.book.on_poll_result(order, Some(report), self.now_ms) {
            self.apply_event(order, event);
        }
    }

    /// Reviews protection, given the listed position and the external trades.
    fn review(&mut self, held: Option<i64>, trades: &[SharesAt]) {
        self.review_view(&build_view(held, trades));
    }

    fn review_view(&mut self, view: &BrokerView) {
        let mut events = self.book.review_coverage(view, self.now_ms).events;
        events.extend(self.book.review_protection(view, self.now_ms).events);
        for (id, event) in events {
            self.apply_event(&id, event);
        }
    }

    /// Reviews once a second. Returns the second and the quantity of each warning.
    fn warnings_within(&mut self, seconds: u64, held: Option<i64>) -> Vec<(u64, i64)> {
        self.warnings_with_view(seconds, &build_view(held, &[]))
    }

    fn warnings_with_view(&mut self, seconds: u64, view: &BrokerView) -> Vec<(u64, i64)> {
        let mut warnings = Vec::new();
        for second in 0..seconds {
            let known = self.delivered_notifications.len();
            for (id, event) in self.book.review_coverage(view, self.now_ms).events {
                self.apply_event(&id, event);
            }
            for notification in &self.delivered_notifications[known..] {
                if let NotificationKind::PositionUnprotected(quantity) = notification.kind {
                    warnings.push((second, quantity.try_into().unwrap()));
                }
            }
            self.now_ms += 1_000;
        }
        warnings
    }

    fn order_state(&self, order: &str) -> OrderState {
        self.book.find_order(order).unwrap().state
    }
}

/// Advances the clock to the next action and returns it.
fn advance_to_next_action(fixture: &mut BookFixture) -> (String, OrderAction) {
    loop {
        match fixture.book.next_action(fixture.now_ms) {
            NextAction::RunNow(id, step) => {
                fixture
                    .book
                    .record_action_attempt(&id, step, fixture.now_ms);
                return (id, step);
            }
            NextAction::WaitUntil(at) => fixture.now_ms = at,
            NextAction::Idle => panic!("no action is scheduled: {:?}", fixture.book),
        }
    }
}

/// Skips polls and returns the next other action.
fn advance_to_next_non_poll_action(fixture: &mut BookFixture) -> OrderAction {
    loop {
        match advance_to_next_action(fixture) {
            (id, OrderAction::PollReplacedOrder(which)) => {
                let predecessor = fixture
                    .book
                    .find_order(&id)
                    .unwrap()
                    .clone_as_replaced_order(which)
                    .unwrap();
                let event = fixture.book.on_replaced_order_poll(
                    &id,
                    which,
                    predecessor.last_broker_report,
                    fixture.now_ms,
                );
                assert_eq!(event, None);
            }
            (_, OrderAction::Poll) => {}
            (_, step) => return step,
        }
    }
}

#[test]
fn stale_final_report_with_fewer_fills_is_ignored() {
    let mut fixture = BookFixture::new(None);
    fixture.apply_event(
        "1",
        OrderEvent::ReportedByBroker(build_order_report("a", 4, 10, BrokerOrderStatus::Open)),
    );
    fixture.apply_event(
        "1",
        OrderEvent::ReportedByBroker(build_order_report("a", 2, 10, BrokerOrderStatus::Canceled)),
    );
    assert_eq!(fixture.order_state("1"), OrderState::Working);
}

/// Notified quantities must add up to the position even if a trade is busted, and ids must be
/// unique.
#[test]
fn fill_correction_is_notified_once_confirmed() {
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 10, BrokerOrderStatus::Filled),
    );
    for (filled, price) in [(3, 10), (3, 11)] {
        let corrected = build_order_report("a", filled, price, BrokerOrderStatus::Open);
        let count = fixture.delivered_notifications.len();
        fixture.apply_poll_result("1", corrected.clone());
        fixture.now_ms += MAX_REQUEST_IN_FLIGHT_MS / 2;
        fixture.apply_poll_result("1", corrected.clone());
        assert_eq!(
            fixture.delivered_notifications.len(),
            count,
            "the report may be stale"
        );
        fixture.now_ms += MAX_REQUEST_IN_FLIGHT_MS / 2;
        fixture.apply_poll_result("1", corrected);
        assert_eq!(fixture.delivered_notifications.len(), count + 1);
        assert_eq!(fixture.order_state("1"), OrderState::Working);
    }
    fixture.apply_poll_result(
        "1",
        build_order_report("a", 5, 11, BrokerOrderStatus::Filled),
    );
    let (mut shares, mut cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut ids = BTreeSet::new();
    for notification in &fixture.delivered_notifications {
        assert!(ids.insert(&notification.id), "{notification:?}");
        let (NotificationKind::Filled(traded) | NotificationKind::FillsCorrected(traded)) =
            &notification.kind
        else {
            panic!("{notification:?}");
        };
        (shares, cost) = (shares + traded.quantity, cost + traded.cost);
        assert_eq!(shares, traded.cumulative_quantity);
    }
    assert_eq!((shares, cost), (to_decimal(5), to_decimal(55)));
}

/// Builds the report of a filled entry order with both its exits.
fn build_bracket_report(
    profit: (i64, BrokerOrderStatus),
    loss: (i64, BrokerOrderStatus),
) -> OrderReport {
    OrderReport {
        exit_legs: vec![
            build_order_report("p", profit.0, 12, profit.1),
            build_order_report("l", loss.0, 8, loss.1),
        ],
        ..build_order_report("a", 5, 10, BrokerOrderStatus::Filled)
    }
}

#[test]
fn user_is_notified_once_of_lost_stop_order() {
    let open = (0, BrokerOrderStatus::Open);
    let warn = |fixture: &BookFixture| !fixture.book.symbols_to_cover(fixture.now_ms).is_empty();
    let bought = || {
        let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
        fixture.apply_event(
            "1",
            OrderEvent::ReportedByBroker(build_bracket_report(open, open)),
        );
        assert!(!warn(&fixture));
        fixture
    };
    // The take-profit fills and the broker cancels the stop; either may be seen first.
    let mut fixture = bought();
    fixture.apply_poll_result(
        "1.loss",
        build_order_report("l", 0, 8, BrokerOrderStatus::Canceled),
    );
    assert!(!warn(&fixture));
    fixture.apply_poll_result(
        "1.profit",
        build_order_report("p", 5, 12, BrokerOrderStatus::Filled),
    );
    assert!(!warn(&fixture));

    // Only the stop is canceled.
    let mut fixture = bought();
    fixture.apply_poll_result(
        "1.loss",
        build_order_report("l", 0, 8, BrokerOrderStatus::Canceled),
    );
    fixture.apply_poll_result(
        "1.profit",
        build_order_report("p", 2, 12, BrokerOrderStatus::Open),
    );
    assert_eq!(fixture.warnings_within(600, Some(5)), [(0, 3)]);
    assert_eq!(fixture.notified().last(), Some(&"1.loss:unprotected"));
    assert!(fixture.book.gap_watches.is_empty());

    // Both exits expired at the close.
    let mut fixture = bought();
    let over = (0, BrokerOrderStatus::Expired);
    fixture.apply_event(
        "1",
        OrderEvent::ReportedByBroker(build_bracket_report(over, over)),
    );
    assert!(warn(&fixture));

    // Canceling one exit also cancels the other, which the user may not expect.
    let mut fixture = bought();
    fixture.apply_event("1.profit", OrderEvent::CancelRequested);
    fixture.apply_poll_result(
        "1.profit",
        build_order_report("p", 0, 12, BrokerOrderStatus::Canceled),
    );
    fixture.apply_poll_result(
        "1.loss",
        build_order_report("l", 0, 8, BrokerOrderStatus::Canceled),
    );
    assert!(warn(&fixture));
    fixture.now_ms += ENDED_ORDER_WATCH_WINDOW_MS + 1;
    fixture.book.finish_journal_replay(fixture.now_ms);
    assert!(!warn(&fixture), "the lost stop is no longer recent");

    // The user canceled the stop on purpose.
    let mut fixture = bought();
    fixture.apply_event("1.loss", OrderEvent::CancelRequested);
    fixture.apply_poll_result(
        "1.loss",
        build_order_report("l", 0, 8, BrokerOrderStatus::Canceled),
    );
    fixture.apply_poll_result(
        "1.profit",
        build_order_report("p", 0, 12, BrokerOrderStatus::Canceled),
    );
    assert!(!warn(&fixture));
}

#[test]
fn replacement_order_gets_new_exit_orders() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    let open = (0, BrokerOrderStatus::Open);
    let waiting = |status| OrderReport {
        exit_legs: build_bracket_report(open, open).exit_legs,
        ..build_order_report("a", 0, 10, status)
    };
    fixture.apply_poll_result("1", waiting(BrokerOrderStatus::Open));
    let replace_request = fixture.build_replace_request(OrderType::Market, 3);
    assert!(
        fixture
            .book
            .find_order("1")
            .unwrap()
            .replace_blocked_reason(&replace_request)
            .is_none()
    );
    fixture.apply_event("1", OrderEvent::ReplaceRequested(replace_request));
    assert_eq!(
        fixture.book.next_action(fixture.now_ms),
        NextAction::RunNow("1".into(), OrderAction::Cancel)
    );
    // After a crash at this point, the entry and both exits must be reconciled.
    fixture.book.finish_journal_replay(fixture.now_ms);
    assert!(fixture.book.is_reconciling());
    fixture.apply_poll_result("1", waiting(BrokerOrderStatus::Canceled));
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::LookUpStoredOrder
    );
    fixture.book.on_lookup_result("1", None);
    assert_eq!(
        advance_to_next_non_poll_action(&mut fixture),
        OrderAction::Send
    );
    let order = fixture.book.find_order("1").unwrap();
    assert_eq!(order.client_id().as_str(), "1/2");
    assert_eq!(order.quantity(), to_decimal(3));
    assert_eq!(fixture.book.orders().count(), 1);
    fixture.apply_event("1", OrderEvent::AboutToSend);
    let other = OrderReport {
        id: "b".into(),
        filled_quantity: to_decimal(3),
        filled_cost: to_decimal(30),
        ..build_bracket_report(open, open)
    };
    fixture.apply_poll_result("1", other);
    assert_eq!(fixture.order_state("1"), OrderState::Filled);
    assert_eq!(fixture.order_state("1.loss"), OrderState::Working);
    assert!(
        fixture
            .delivered_notifications
            .iter()
            .all(|notification| notification.id == "1:3"),
        "{:?}",
        fixture.delivered_notifications
    );
}

/// Simulates a user who replaces the order in the broker's app.
#[test]
fn order_replaced_at_broker_adopts_new_terms() {
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result("1", build_order_report("a", 2, 10, BrokerOrderStatus::Open));
    let replaced = ReplacementChainTotals {
        predecessor_filled_quantity: to_decimal(2),
        predecessor_fill_cost: to_decimal(20),
        total_quantity: to_decimal(4),
        limit_price: None,
        stop_price: None,
    };
    let replaced = OrderReport {
        replace_chain: Some(replaced.into()),
        ..build_order_report("b", 2, 10, BrokerOrderStatus::Open)
    };
    fixture.apply_poll_result("1", replaced.clone());
    assert_eq!(
        fixture.book.find_order("1").unwrap().request.quantity,
        to_decimal(4)
    );
    // The list shows only the replacement's own fills.
    let listed = |filled| {
        build_listed_order(
            "new",
            Some("a"),
            build_order_report("b", filled, 10, BrokerOrderStatus::Filled),
        )
    };
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now_ms),
        []
    );
    let new = fixture
        .book
        .reconcile_closed_orders(&[listed(2)], fixture.now_ms);
    let [(_, OrderEvent::ReportedByBroker(report))] = &new[..] else {
        panic!("{new:?}");
    };
    assert_eq!(
        (report.filled_quantity, report.filled_cost),
        (to_decimal(4), to_decimal(40))
    );

    // Earlier releases did not journal which fills belong to the replaced order.
    let old = OrderReport {
        replace_chain: None,
        predecessor: None,
        ..replaced
    };
    let mut fixture = BookFixture::new(None);
    fixture.apply_poll_result("1", old);
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now_ms),
        []
    );
    fixture.now_ms += MAX_REQUEST_IN_FLIGHT_MS;
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now_ms),
        []
    );
}

#[test]
fn external_orders_are_distinguished_from_own() {
    let mut fixture = BookFixture::new(None);
    let listed = |id, name, replaces| {
        build_listed_order(
            name,
            replaces,
            build_order_report(id, 0, 0, BrokerOrderStatus::Open),
        )
    };
    let all = vec![listed("a", "1", None), listed("x", "other", None)];
    let external = |fixture: &BookFixture, all: &[ListedOrder]| {
        let external = fixture.book.filter_external_orders(all.to_vec());
        external
            .into_iter()
            .map(|listed| listed.report.id)
            .collect::<Vec<_>>()
    };
    // The response to the send is still in flight.
    assert_eq!(external(&fixture, &all), ["x"]);
    fixture.apply_poll_result("1", build_order_report("a", 0, 0, BrokerOrderStatus::Open));
    assert_eq!(external(&fixture, &all), ["x"]);
    assert_eq!(
        external(&fixture, &[listed("b", "new", Some("a"))]),
        [""; 0]
    );
}

#[test]
fn finished_order_is_archived_with_its_exits() {
    let mut fixture = BookFixture::new(Some(SAMPLE_BRACKET_EXITS));
    let (open, filled) = ((0, BrokerOrderStatus::Open), (5, BrokerOrderStatus::Filled));
    fixture.apply_poll_result("1", build_bracket_report(filled, open));
    let later = fixture.now_ms + 1_000;
    assert_eq!(fixture.book.order_ids_archivable_before(later).len(), 0);
    fixture.apply_poll_result(
        "1.loss",
        build_order_report("l", 0, 8, BrokerOrderStatus::Canceled),
    );
    assert_eq!(
        fixture
            .book
            .order_ids_archivable_before(fixture.now_ms - 1)
            .len(),
        0
    );
    let old = fixture.book.order_ids_archivable_before(later);
    assert_eq!(old.len(), 3);
    fixture.book.remove_archived_orders(&old);
    assert_eq!(fixture.book.next_action(later), NextAction::Idle);
    assert_eq!(fixture.book.orders().count(), 0);
}

mod backlog;
mod broker_quirks;
mod coverage;
mod held_changes;
mod oco;
mod protection;
mod remedies;
