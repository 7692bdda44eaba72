//! Unit tests of the order book, one situation each.

use rust_decimal::Decimal;

use super::*;
use crate::{
    order::{
        BrokerStatus, CurrentTerms, ListedOrder, MAX_IN_FLIGHT_MS, NotificationKind,
        OrderNotification, ReplaceChain, ReplaceRequest,
    },
    order_types::{BracketExits, OrderType, Side, limit_at, stop_at},
};

fn dec(decimal: i64) -> Decimal {
    Decimal::from(decimal)
}

/// Take-profit at 12 and stop-loss at 8.
const EXITS: BracketExits = BracketExits {
    take_profit: OrderType::Limit {
        limit: Decimal::from_parts(12, 0, 0, false, 0),
    },
    stop_loss: OrderType::Stop {
        stop: Decimal::from_parts(8, 0, 0, false, 0),
    },
};

/// Builds a report in which all shares were filled at the same price.
fn report(id: &str, filled: i64, price: i64, status: BrokerStatus) -> OrderReport {
    OrderReport {
        id: id.into(),
        status,
        raw_status: format!("{status:?}"),
        filled: dec(filled),
        cost: dec(filled * price),
        ..OrderReport::default()
    }
}

/// Builds an entry of the broker's order list.
fn listed(name: &str, replaces: Option<&str>, report: OrderReport) -> ListedOrder {
    ListedOrder {
        client_id: name.into(),
        replaces: replaces.map(str::to_owned),
        report,
        ..ListedOrder::default()
    }
}

/// Builds the current terms of an order, as the broker reports them.
fn terms_at_broker(quantity: i64, stop: Option<i64>) -> Option<CurrentTerms> {
    Some(CurrentTerms {
        quantity: dec(quantity),
        limit: None,
        stop: stop.map(dec),
    })
}

/// An order book with a fake clock and a record of its notifications.
struct Fixture {
    book: OrderBook,
    now: u64,
    notified: Vec<OrderNotification>,
}

impl Fixture {
    /// Creates a book in which order 1, for five shares, has been sent.
    fn new(exits: Option<BracketExits>) -> Self {
        let mut book = OrderBook::new(NonZeroU32::new(200).unwrap());
        (book.may_send, book.is_confirmed) = (true, true);
        let (now, notified) = (1_000_000, vec![]);
        let mut fixture = Self {
            book,
            now,
            notified,
        };
        let request = OrderRequest {
            exits,
            valid_until: now + 60_000,
            ..OrderRequest::new("AAPL", Side::Buy, OrderType::Market, 5)
        };
        fixture.apply("1", OrderEvent::Submitted(request));
        fixture.apply("1", OrderEvent::Sending);
        fixture
    }

    fn apply(&mut self, order: &str, event: OrderEvent) {
        self.now += 1;
        let record = JournalRecord {
            at: self.now,
            account: "ann".into(),
            order: order.into(),
            event,
        };
        self.book.apply(&record);
        while let Some(notification) = self.book.next_notification().cloned() {
            self.notified.push(notification.clone());
            let notified = OrderEvent::Notified(notification.id);
            self.book.apply(&JournalRecord {
                event: notified,
                ..record.clone()
            });
        }
    }

    /// Submits and sends a copy of order 1, modified by `change`.
    fn send_order(&mut self, order: &str, change: impl FnOnce(&mut OrderRequest)) {
        let mut request = self.book.order("1").unwrap().request.clone();
        change(&mut request);
        self.apply(order, OrderEvent::Submitted(request));
        self.apply(order, OrderEvent::Sending);
    }

    /// Builds a replace request that is valid for 5 s.
    fn replace_request(&self, kind: OrderType, quantity: i64) -> ReplaceRequest {
        ReplaceRequest {
            kind,
            quantity: dec(quantity),
            valid_until: self.now + 5_000,
        }
    }

    /// Requests the replacement of an order.
    fn request_replace(&mut self, order: &str, kind: OrderType, quantity: i64) {
        let replace_request = self.replace_request(kind, quantity);
        self.apply(order, OrderEvent::ReplaceRequested(replace_request));
    }

    /// Polls an order, with `report` as the broker's response.
    fn poll(&mut self, order: &str, report: OrderReport) {
        self.now += 1;
        if let Some(event) = self.book.on_poll_result(order, Some(report), self.now) {
            self.apply(order, event);
        }
    }

    fn state(&self, order: &str) -> OrderState {
        self.book.order(order).unwrap().state
    }
}

/// Advances the clock to the next action and returns it.
fn next_action(fixture: &mut Fixture) -> (String, OrderAction) {
    loop {
        match fixture.book.next_action(fixture.now) {
            NextAction::Run(id, step) => {
                fixture.book.record_attempt(&id, step, fixture.now);
                return (id, step);
            }
            NextAction::WaitUntil(at) => fixture.now = at,
            NextAction::Idle => panic!("no action is scheduled: {:?}", fixture.book),
        }
    }
}

/// Skips polls and returns the next other action.
fn next_non_poll_action(fixture: &mut Fixture) -> OrderAction {
    loop {
        match next_action(fixture) {
            (id, OrderAction::PollPredecessor(which)) => {
                let predecessor = fixture
                    .book
                    .order(&id)
                    .unwrap()
                    .as_predecessor(which)
                    .unwrap();
                let event = fixture.book.on_predecessor_poll(
                    &id,
                    which,
                    predecessor.last_report,
                    fixture.now,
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
    let mut fixture = Fixture::new(None);
    fixture.apply(
        "1",
        OrderEvent::Reported(report("a", 4, 10, BrokerStatus::Open)),
    );
    fixture.apply(
        "1",
        OrderEvent::Reported(report("a", 2, 10, BrokerStatus::Canceled)),
    );
    assert_eq!(fixture.state("1"), OrderState::Working);
}

/// Notified quantities must add up to the position even if a trade is busted, and ids must be
/// unique.
#[test]
fn fill_correction_is_notified_once_confirmed() {
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 5, 10, BrokerStatus::Filled));
    for (filled, price) in [(3, 10), (3, 11)] {
        let corrected = report("a", filled, price, BrokerStatus::Open);
        let count = fixture.notified.len();
        fixture.poll("1", corrected.clone());
        fixture.now += MAX_IN_FLIGHT_MS / 2;
        fixture.poll("1", corrected.clone());
        assert_eq!(fixture.notified.len(), count, "the report may be stale");
        fixture.now += MAX_IN_FLIGHT_MS / 2;
        fixture.poll("1", corrected);
        assert_eq!(fixture.notified.len(), count + 1);
        assert_eq!(fixture.state("1"), OrderState::Working);
    }
    fixture.poll("1", report("a", 5, 11, BrokerStatus::Filled));
    let (mut shares, mut cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut ids = BTreeSet::new();
    for notification in &fixture.notified {
        assert!(ids.insert(&notification.id), "{notification:?}");
        let (NotificationKind::Filled(traded) | NotificationKind::Corrected(traded)) =
            &notification.kind
        else {
            panic!("{notification:?}");
        };
        (shares, cost) = (shares + traded.quantity, cost + traded.cost);
        assert_eq!(shares, traded.filled);
    }
    assert_eq!((shares, cost), (dec(5), dec(55)));
}

/// Builds the report of a filled entry order with both its exits.
fn bracket_report(profit: (i64, BrokerStatus), loss: (i64, BrokerStatus)) -> OrderReport {
    OrderReport {
        legs: vec![
            report("p", profit.0, 12, profit.1),
            report("l", loss.0, 8, loss.1),
        ],
        ..report("a", 5, 10, BrokerStatus::Filled)
    }
}

#[test]
fn lost_stop_is_notified_once() {
    let open = (0, BrokerStatus::Open);
    let warn = |fixture: &Fixture| {
        matches!(
            fixture.book.next_action(fixture.now),
            NextAction::Run(_, OrderAction::CheckUnprotected(_))
        )
    };
    let bought = || {
        let mut fixture = Fixture::new(Some(EXITS));
        fixture.apply("1", OrderEvent::Reported(bracket_report(open, open)));
        assert!(!warn(&fixture));
        fixture
    };
    // The take-profit fills and the broker cancels the stop; either may be seen first.
    let mut fixture = bought();
    fixture.poll("1.loss", report("l", 0, 8, BrokerStatus::Canceled));
    assert!(!warn(&fixture));
    fixture.poll("1.profit", report("p", 5, 12, BrokerStatus::Filled));
    assert!(!warn(&fixture));

    // Only the stop is canceled.
    let mut fixture = bought();
    fixture.poll("1.loss", report("l", 0, 8, BrokerStatus::Canceled));
    fixture.poll("1.profit", report("p", 2, 12, BrokerStatus::Open));
    let NextAction::Run(id, OrderAction::CheckUnprotected(held)) =
        fixture.book.next_action(fixture.now)
    else {
        panic!("{:?}", fixture.book);
    };
    assert_eq!((id.as_str(), held), ("1.loss", dec(3)));
    fixture.apply(&id, OrderEvent::Unprotected(held));
    assert!(!warn(&fixture));
    assert_eq!(
        fixture.notified.last().unwrap().kind,
        NotificationKind::Unprotected(held)
    );

    // Both exits expired at the close.
    let mut fixture = bought();
    let over = (0, BrokerStatus::Expired);
    fixture.apply("1", OrderEvent::Reported(bracket_report(over, over)));
    assert!(warn(&fixture));

    // Canceling one exit also cancels the other, which the user may not expect.
    let mut fixture = bought();
    fixture.apply("1.profit", OrderEvent::CancelRequested);
    fixture.poll("1.profit", report("p", 0, 12, BrokerStatus::Canceled));
    fixture.poll("1.loss", report("l", 0, 8, BrokerStatus::Canceled));
    assert!(warn(&fixture));
    fixture.now += RECENT_WINDOW_MS + 1;
    assert!(!warn(&fixture), "the lost stop is no longer recent");

    // The user canceled the stop on purpose.
    let mut fixture = bought();
    fixture.apply("1.loss", OrderEvent::CancelRequested);
    fixture.poll("1.loss", report("l", 0, 8, BrokerStatus::Canceled));
    fixture.poll("1.profit", report("p", 0, 12, BrokerStatus::Canceled));
    assert!(!warn(&fixture));
}

#[test]
fn replacement_order_gets_new_exits() {
    let mut fixture = Fixture::new(Some(EXITS));
    let open = (0, BrokerStatus::Open);
    let waiting = |status| OrderReport {
        legs: bracket_report(open, open).legs,
        ..report("a", 0, 10, status)
    };
    fixture.poll("1", waiting(BrokerStatus::Open));
    let replace_request = fixture.replace_request(OrderType::Market, 3);
    assert!(
        fixture
            .book
            .order("1")
            .unwrap()
            .replace_blocker(&replace_request)
            .is_none()
    );
    fixture.apply("1", OrderEvent::ReplaceRequested(replace_request));
    assert_eq!(
        fixture.book.next_action(fixture.now),
        NextAction::Run("1".into(), OrderAction::Cancel)
    );
    // After a crash at this point, the entry and both exits must be reconciled.
    fixture.book.finish_replay(fixture.now);
    assert!(fixture.book.is_reconciling());
    fixture.poll("1", waiting(BrokerStatus::Canceled));
    assert_eq!(next_non_poll_action(&mut fixture), OrderAction::Send);
    let order = fixture.book.order("1").unwrap();
    assert_eq!(order.client_id().as_str(), "1/2");
    assert_eq!(order.quantity(), dec(3));
    assert_eq!(fixture.book.orders().count(), 1);
    fixture.apply("1", OrderEvent::Sending);
    let other = OrderReport {
        id: "b".into(),
        filled: dec(3),
        cost: dec(30),
        ..bracket_report(open, open)
    };
    fixture.poll("1", other);
    assert_eq!(fixture.state("1"), OrderState::Filled);
    assert_eq!(fixture.state("1.loss"), OrderState::Working);
    assert!(
        fixture
            .notified
            .iter()
            .all(|notification| notification.id == "1:3"),
        "{:?}",
        fixture.notified
    );
}

/// The user replaced the order in the broker's app.
#[test]
fn order_replaced_at_broker_adopts_new_terms() {
    let mut fixture = Fixture::new(None);
    fixture.poll("1", report("a", 2, 10, BrokerStatus::Open));
    let replaced = ReplaceChain {
        filled: dec(2),
        cost: dec(20),
        quantity: dec(4),
        limit: None,
        stop: None,
    };
    let replaced = OrderReport {
        replace_chain: Some(replaced.into()),
        ..report("b", 2, 10, BrokerStatus::Open)
    };
    fixture.poll("1", replaced.clone());
    assert_eq!(fixture.book.order("1").unwrap().request.quantity, dec(4));
    // The list shows only the replacement's own fills.
    let listed = |filled| {
        listed(
            "new",
            Some("a"),
            report("b", filled, 10, BrokerStatus::Filled),
        )
    };
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now),
        []
    );
    let new = fixture
        .book
        .reconcile_closed_orders(&[listed(2)], fixture.now);
    let [(_, OrderEvent::Reported(report))] = &new[..] else {
        panic!("{new:?}");
    };
    assert_eq!((report.filled, report.cost), (dec(4), dec(40)));

    // Earlier releases did not journal which fills belong to the replaced order.
    let old = OrderReport {
        replace_chain: None,
        predecessor: None,
        ..replaced
    };
    let mut fixture = Fixture::new(None);
    fixture.poll("1", old);
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now),
        []
    );
    fixture.now += MAX_IN_FLIGHT_MS;
    assert_eq!(
        fixture
            .book
            .reconcile_closed_orders(&[listed(0)], fixture.now),
        []
    );
}

#[test]
fn external_orders_are_distinguished_from_own() {
    let mut fixture = Fixture::new(None);
    let listed = |id, name, replaces| listed(name, replaces, report(id, 0, 0, BrokerStatus::Open));
    let all = vec![listed("a", "1", None), listed("x", "other", None)];
    let external = |fixture: &Fixture, all: &[ListedOrder]| {
        let external = fixture.book.filter_external(all.to_vec());
        external
            .into_iter()
            .map(|listed| listed.report.id)
            .collect::<Vec<_>>()
    };
    // The response to the send is still in flight.
    assert_eq!(external(&fixture, &all), ["x"]);
    fixture.poll("1", report("a", 0, 0, BrokerStatus::Open));
    assert_eq!(external(&fixture, &all), ["x"]);
    assert_eq!(
        external(&fixture, &[listed("b", "new", Some("a"))]),
        [""; 0]
    );
}

#[test]
fn finished_order_is_archived_with_its_exits() {
    let mut fixture = Fixture::new(Some(EXITS));
    let (open, filled) = ((0, BrokerStatus::Open), (5, BrokerStatus::Filled));
    fixture.poll("1", bracket_report(filled, open));
    let later = fixture.now + 1_000;
    assert_eq!(fixture.book.archivable_before(later).len(), 0);
    fixture.poll("1.loss", report("l", 0, 8, BrokerStatus::Canceled));
    assert_eq!(fixture.book.archivable_before(fixture.now - 1).len(), 0);
    let old = fixture.book.archivable_before(later);
    assert_eq!(old.len(), 3);
    fixture.book.forget(&old);
    assert_eq!(fixture.book.next_action(later), NextAction::Idle);
    assert_eq!(fixture.book.orders().count(), 0);
}

mod broker_quirks;
mod oco;
