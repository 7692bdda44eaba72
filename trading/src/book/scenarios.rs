//! Randomized simulation of orders against a broker that loses requests and responses, with trader
//! crashes in between. Like real brokers, the simulated one delays cancels until the open, fills
//! orders after reporting them canceled, releases their shares late, and modifies open orders in
//! place.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use rust_decimal::Decimal;

use super::*;
use crate::{
    order::{
        BrokerStatus, CurrentTerms, ListedOrder, MAX_IN_FLIGHT_MS, NotificationKind, ReplaceRequest,
    },
    order_types::{OrderType, Side},
};

mod oco;

const SCENARIO_COUNT: u64 = 3_000;
const SHARES: i64 = 5;

fn new_book(is_repeatable: bool) -> OrderBook {
    let mut empty_book = OrderBook::new(NonZeroU32::new(200).unwrap());
    (empty_book.may_send, empty_book.is_confirmed) = (true, true);
    empty_book.capabilities.has_idempotent_orders = is_repeatable;
    empty_book
}

/// An order as the simulated broker stores it.
#[derive(Clone, Default)]
struct BrokerOrder {
    received_at: u64,
    quantity: i64,
    filled: i64,
    status: BrokerStatus,
    /// Time at which a requested cancel takes effect.
    cancels_at: Option<u64>,
    /// Time at which the order gets another fill despite being canceled.
    late_fill_at: Option<u64>,
}

impl BrokerOrder {
    fn new(filled: i64, status: BrokerStatus) -> Self {
        Self {
            quantity: SHARES,
            filled,
            status,
            ..Self::default()
        }
    }

    fn report(&self, id: &str) -> OrderReport {
        OrderReport {
            id: format!("broker's {id}"),
            status: self.status,
            raw_status: format!("{:?}", self.status),
            filled: Decimal::from(self.filled),
            cost: Decimal::from(self.filled * 10),
            current_terms: Some(CurrentTerms {
                quantity: self.quantity.into(),
                limit: None,
                stop: None,
            }),
            ..OrderReport::default()
        }
    }
}

#[derive(Default)]
struct Simulation {
    chance: Rng,
    /// Whether the broker stores our client order ids.
    has_client_ids: bool,
    now: u64,
    book: OrderBook,
    journal: Vec<JournalRecord>,
    broker: BTreeMap<String, BrokerOrder>,
    /// Requests still in transit: arrival time, client id and quantity.
    delayed_requests: Vec<(u64, String, i64)>,
    notified: Vec<OrderNotification>,
    faults_disabled: bool,
    /// Time at which the latest cancel took effect.
    last_canceled_at: u64,
    /// Time at which closed orders were last listed.
    closed_listed_at: u64,
    /// Orders with a late fill. These may be overfilled if a replacement had already been sent.
    filled_after_cancel: BTreeSet<String>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self::with_broker(seed, true)
    }

    fn with_broker(seed: u64, has_client_ids: bool) -> Self {
        Self {
            chance: Rng::with_seed(seed),
            has_client_ids,
            now: 1_000_000,
            book: new_book(has_client_ids),
            ..Self::default()
        }
    }

    fn record(&mut self, order: &str, event: OrderEvent) {
        let (at, account) = (self.now, String::new());
        let order = order.to_owned();
        let record = JournalRecord {
            at,
            account,
            order,
            event,
        };
        self.book.apply(&record);
        self.journal.push(record);
    }

    fn crash_and_restart(&mut self) {
        self.book = new_book(self.has_client_ids);
        self.journal
            .iter()
            .for_each(|record| self.book.apply(record));
        self.book.finish_replay(self.now);
    }

    fn submit_order(&mut self, number: u64) {
        let request = OrderRequest {
            valid_until: self.now + self.chance.u64(0..100_000),
            ..OrderRequest::new("AAPL", Side::Buy, OrderType::Market, SHARES)
        };
        self.record(&number.to_string(), OrderEvent::Submitted(request));
    }

    /// Returns `true` with probability `1 / one_in`, unless faults are disabled.
    fn roll_fault(&mut self, one_in: u32) -> bool {
        !self.faults_disabled && self.chance.u32(0..one_in) == 0
    }

    /// Requests a replacement with a random quantity.
    fn request_replace(&mut self, id: &str) {
        let terms = ReplaceRequest {
            kind: OrderType::Market,
            quantity: Decimal::from(self.chance.i64(1..=2 * SHARES)),
            valid_until: self.now + self.chance.u64(0..100_000),
        };
        if self
            .book
            .order(id)
            .unwrap()
            .replace_blocker(&terms)
            .is_none()
        {
            self.record(id, OrderEvent::ReplaceRequested(terms));
        }
    }

    fn deliver_to_broker(&mut self, name: &str, quantity: i64, received_at: u64) {
        let new = BrokerOrder {
            received_at,
            quantity,
            ..BrokerOrder::new(0, BrokerStatus::Open)
        };
        assert!(
            self.has_client_ids || !self.broker.contains_key(name),
            "{name} was placed twice"
        );
        // The broker ignores a duplicate client id.
        self.broker.entry(name.to_owned()).or_insert(new);
    }

    fn send(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        assert!(!order.cancel_requested && self.now <= order.request.valid_until);
        assert!(self.book.may_send, "order sent while halted");
        let name = order.client_id();
        let quantity = order.quantity().try_into().unwrap();
        let unknown =
            |record: &JournalRecord| record.order == id && record.event == OrderEvent::Sending;
        let is_first = !self.journal.iter().any(unknown);
        assert!(
            !is_first || self.book.unreconciled.is_empty(),
            "order sent before reconciliation finished"
        );
        self.record(id, OrderEvent::Sending);
        if self.roll_fault(8) {
            return self.crash_and_restart();
        }
        if self.roll_fault(8) {
            // The request is lost.
            return;
        }
        if name.contains('/') && self.roll_fault(4) {
            // The shares are still reserved for the replaced order.
            return self.record(id, OrderEvent::Unsent("no shares are free".into()));
        }
        if self.roll_fault(6) {
            let at = self.now + self.chance.u64(0..MAX_IN_FLIGHT_MS);
            return self.delayed_requests.push((at, name, quantity));
        }
        if self.roll_fault(6) {
            // The rejection may be caused by funds that an earlier request for the same order has
            // used.
            return self.record(id, OrderEvent::Rejected("too little money".into()));
        }
        self.deliver_to_broker(&name, quantity, self.now);
        if self.roll_fault(6) {
            return self.crash_and_restart();
        }
        if !self.roll_fault(4) {
            self.poll(id);
        }
    }

    fn poll(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let (name, quantity) = (order.client_id(), order.quantity());
        let is_known = self.has_client_ids
            || order.last_report.is_some()
            || order.resolved_broker_id.is_some();
        let report = match is_known {
            true => self
                .broker
                .get(&name)
                .map(|broker_order| broker_order.report(&name)),
            false => {
                let taken = self.book.claimed_broker_ids();
                let all = self.broker.iter();
                let may_be = order.sent_at..=order.sent_at + MAX_IN_FLIGHT_MS;
                let is_like = |broker_order: &BrokerOrder| {
                    Decimal::from(broker_order.quantity) == quantity
                        && may_be.contains(&broker_order.received_at)
                };
                let like = all.filter(|(_, broker_order)| is_like(broker_order));
                let like = like.map(|(name, broker_order)| broker_order.report(name));
                let mut like: Vec<OrderReport> =
                    like.filter(|report| !taken.contains(&report.id)).collect();
                if like.len() > 1 {
                    let ids = like.into_iter().map(|report| report.id).collect();
                    return self.record(id, OrderEvent::Ambiguous(ids));
                }
                like.pop()
            }
        };
        if let Some(event) = self.book.on_poll_result(id, report, self.now) {
            self.record(id, event);
        }
    }

    /// Polls an order that this one replaced.
    fn poll_predecessor(&mut self, id: &str, which: usize) {
        let predecessor = self.book.order(id).unwrap().as_predecessor(which).unwrap();
        let broker_order = self.broker.get(&predecessor.client_id());
        let report = broker_order.map(|broker_order| broker_order.report(&predecessor.client_id()));
        if let Some(event) = self.book.on_predecessor_poll(id, which, report, self.now) {
            self.record(id, event);
        }
    }

    /// Lists the closed orders and reconciles the book with them.
    fn reconcile_closed_orders(&mut self) {
        let closed = self.broker.iter();
        let closed = closed.filter(|(_, broker_order)| broker_order.status != BrokerStatus::Open);
        let listed = closed.map(|(name, broker_order)| ListedOrder {
            client_id: name.clone(),
            report: broker_order.report(name),
            ..ListedOrder::default()
        });
        let listed: Vec<ListedOrder> = listed.collect();
        for (id, event) in self.book.reconcile_closed_orders(&listed, self.now) {
            self.record(&id, event);
        }
    }

    /// Sends a cancel request to the broker.
    fn cancel(&mut self, id: &str) {
        if self.book.order(id).unwrap().needs_cancel_for_replace() {
            self.record(id, OrderEvent::CancelingForReplace);
            if self.roll_fault(8) {
                return self.crash_and_restart();
            }
        }
        if self.roll_fault(4) {
            return;
        }
        let name = self.book.order(id).unwrap().client_id();
        let waits = if self.roll_fault(4) { 200_000 } else { 1 };
        let at = self.now + self.chance.u64(0..waits);
        let broker_order = self
            .broker
            .get_mut(&name)
            .expect("a canceled order was seen at the broker");
        if broker_order.status == BrokerStatus::Open {
            broker_order.cancels_at.get_or_insert(at);
        }
    }

    /// Completes due cancels, and gives some canceled orders a late fill.
    fn complete_cancels(&mut self) {
        for (name, broker_order) in &mut self.broker {
            let is_due = |at: &mut u64| *at <= self.now;
            if broker_order.status == BrokerStatus::Open
                && broker_order.cancels_at.take_if(is_due).is_some()
            {
                broker_order.status = BrokerStatus::Canceled;
                let is_filled = self.chance.u32(0..8) == 0;
                broker_order.late_fill_at =
                    is_filled.then(|| self.now + self.chance.u64(0..30_000));
                self.last_canceled_at = self.now;
            }
            if broker_order.status == BrokerStatus::Canceled
                && broker_order.late_fill_at.take_if(is_due).is_some()
            {
                broker_order.filled += self
                    .chance
                    .i64(1..=broker_order.quantity - broker_order.filled);
                if broker_order.filled == broker_order.quantity {
                    broker_order.status = BrokerStatus::Filled;
                }
                let id = name.split('/').next().unwrap_or_default();
                self.filled_after_cancel.insert(id.to_owned());
            }
        }
    }

    /// Changes an order's quantity at the broker, as a split or the broker's app would.
    fn modify_at_broker(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let name = order.client_id();
        let Some(broker_order) = self
            .broker
            .get_mut(&name)
            .filter(|_| order.last_report.is_some())
        else {
            return;
        };
        if broker_order.status == BrokerStatus::Open && broker_order.cancels_at.is_none() {
            broker_order.quantity = broker_order.filled + self.chance.i64(1..=2 * SHARES);
        }
    }

    /// Resolves ambiguous orders as an operator would.
    fn resolve_manually(&mut self) {
        let orders = self.book.orders();
        let ambiguous = orders.filter(|order| order.state == OrderState::NeedsReview);
        let ambiguous: Vec<(String, String)> = ambiguous
            .map(|order| (order.id.clone(), order.client_id()))
            .collect();
        for (id, name) in ambiguous {
            let broker_order = self
                .broker
                .get(&name)
                .map(|broker_order| broker_order.report(&name).id);
            self.record(&id, OrderEvent::ManuallyResolved(broker_order));
        }
    }

    fn run_market(&mut self) {
        self.complete_cancels();
        let (faults_disabled, rng) = (self.faults_disabled, &mut self.chance);
        for broker_order in self
            .broker
            .values_mut()
            .filter(|broker_order| broker_order.status == BrokerStatus::Open)
        {
            if faults_disabled || rng.u32(0..6) == 0 {
                broker_order.filled += rng.i64(1..=broker_order.quantity - broker_order.filled);
            }
            if broker_order.filled == broker_order.quantity {
                broker_order.status = BrokerStatus::Filled;
            }
        }
        let now = self.now;
        if self.faults_disabled || self.chance.u32(0..20) == 0 {
            self.resolve_manually();
            if now >= self.closed_listed_at + 60_000 {
                self.closed_listed_at = now;
                self.reconcile_closed_orders();
            }
        }
        let (due, delayed_requests) = self
            .delayed_requests
            .drain(..)
            .partition(|(at, ..)| *at <= now);
        self.delayed_requests = delayed_requests;
        let due: Vec<(u64, String, i64)> = due;
        due.iter()
            .for_each(|(at, name, quantity)| self.deliver_to_broker(name, *quantity, *at));
    }

    fn notify(&mut self) {
        let Some(notification) = self.book.next_notification().cloned() else {
            return;
        };
        self.notified.push(notification.clone());
        if self.roll_fault(4) {
            return self.crash_and_restart();
        }
        self.record(&notification.order, OrderEvent::Notified(notification.id));
    }

    fn tick(&mut self) {
        self.run_market();
        if self.faults_disabled || self.chance.bool() {
            self.notify();
        }
        match self.book.next_action(self.now) {
            NextAction::Idle => self.now += 1_000,
            NextAction::WaitUntil(at) => self.now = at.min(self.now + 5_000),
            NextAction::Run(id, OrderAction::Refuse(reason)) => {
                self.record(&id, OrderEvent::Refused(reason.into()))
            }
            NextAction::Run(_, OrderAction::CheckUnprotected(_)) => {
                unreachable!("no order has exits")
            }
            NextAction::Run(id, step) => {
                self.book.record_attempt(&id, step, self.now);
                match step {
                    OrderAction::Send => self.send(&id),
                    OrderAction::Cancel => self.cancel(&id),
                    _ if self.roll_fault(4) => {}
                    OrderAction::PollPredecessor(which) => self.poll_predecessor(&id, which),
                    OrderAction::Poll => self.poll(&id),
                    other => unreachable!("{other:?}"),
                }
                self.now += self.chance.u64(0..50);
            }
        }
    }

    /// Returns the filled quantity that the user was notified of, asserting that each share was
    /// notified once and in order despite retries.
    fn notified_quantity(&self, id: &str) -> Decimal {
        let mut known = BTreeMap::new();
        let mut sum = Decimal::ZERO;
        for notification in self
            .notified
            .iter()
            .filter(|notification| notification.order == id)
        {
            match known.get(&notification.id) {
                Some(before) => assert_eq!(
                    *before, notification,
                    "a repeated notification must be identical"
                ),
                None => {
                    known.insert(notification.id.clone(), notification);
                    if let NotificationKind::Filled(traded) = notification.kind {
                        sum += traded.quantity;
                        assert_eq!(sum, traded.filled, "neither a gap nor an overlap");
                    }
                }
            }
        }
        sum
    }

    /// Returns the quantity filled by the order's other broker orders.
    fn filled_by_predecessors(&self, order: &Order, report: &OrderReport) -> Decimal {
        let is_same_order = |name: &str| name.split('/').next() == Some(&*order.id);
        let filled_by_predecessors = self.broker.iter().filter(|(name, broker_order)| {
            is_same_order(name) && broker_order.report(name).id != report.id
        });
        filled_by_predecessors
            .map(|(_, broker_order)| Decimal::from(broker_order.filled))
            .sum()
    }

    fn check(&self) {
        for order in self.book.orders() {
            let id = &order.id;
            let failure_notified = self.notified.iter().any(|notification| {
                notification.order == *id
                    && matches!(notification.kind, NotificationKind::Failed(_))
            });
            let broker_order = self.broker.get(&order.client_id());
            let is_same_order = |name: &str| name.split('/').next() == Some(id);
            let parts = self.broker.iter().filter(|(name, _)| is_same_order(name));
            let filled: i64 = parts.map(|(_, broker_order)| broker_order.filled).sum();
            assert_eq!(
                self.notified_quantity(id),
                Decimal::from(filled),
                "{order:?}"
            );
            let records = self.journal.iter().filter(|record| record.order == *id);
            let requested = records.filter_map(|record| match &record.event {
                OrderEvent::Submitted(request) => Some(request.quantity),
                OrderEvent::ReplaceRequested(terms) => Some(terms.quantity),
                // The quantity may have been modified at the broker.
                OrderEvent::Reported(report) => Some(
                    self.filled_by_predecessors(order, report)
                        + report.current_terms.as_ref()?.quantity,
                ),
                _ => None,
            });
            let was_filled_late = self.filled_after_cancel.contains(id);
            let is_right = was_filled_late || Some(order.filled) <= requested.max();
            assert!(is_right, "overfilled: {order:?}");
            // The order may have been canceled for a replacement that missed its deadline.
            let is_over = |broker_order: &BrokerOrder| {
                broker_order.status == BrokerStatus::Canceled && !order.cancel_requested
            };
            assert!(
                broker_order.is_none_or(is_over) || !failure_notified,
                "falsely reported as failed: {order:?}"
            );
            match (
                order.state,
                broker_order.map(|broker_order| broker_order.status),
            ) {
                (OrderState::Filled, _) if was_filled_late => {
                    assert!(order.filled >= order.request.quantity)
                }
                (OrderState::Filled, Some(_)) => assert_eq!(order.filled, order.request.quantity),
                (OrderState::Canceled, Some(BrokerStatus::Canceled)) => {}
                (OrderState::Canceled, None) => assert!(order.cancel_requested),
                (OrderState::Rejected | OrderState::Refused, None) => assert!(failure_notified),
                (OrderState::NotPlaced, None) => {
                    assert!(failure_notified || order.cancel_requested)
                }
                other => panic!("{other:?}: {order:?}"),
            }
        }
    }
}

#[test]
fn no_order_is_duplicated_lost_or_falsely_failed() {
    run_scenarios(true);
}

#[test]
fn no_order_is_duplicated_without_client_ids() {
    run_scenarios(false);
}

fn run_scenarios(has_client_ids: bool) {
    let (mut states, mut replaced) = (BTreeMap::new(), 0);
    for seed in 0..SCENARIO_COUNT {
        let mut sim = Simulation::with_broker(seed, has_client_ids);
        for number in 0..4 {
            sim.submit_order(number);
            for _ in 0..sim.chance.u32(0..40) {
                sim.tick();
                match sim.chance.u32(0..60) {
                    0 => sim.crash_and_restart(),
                    1 => sim.book.may_send ^= true,
                    _ => {}
                }
                let id = sim.chance.u64(0..=number).to_string();
                let is_open = !sim.book.order(&id).unwrap().state.is_final();
                match sim.chance.u32(0..60) {
                    10..12 => sim.modify_at_broker(&id),
                    0 if is_open => sim.record(&id, OrderEvent::CancelRequested),
                    1..4 if is_open => sim.request_replace(&id),
                    _ => {}
                }
            }
        }
        (sim.faults_disabled, sim.book.may_send) = (true, true);
        let is_done = |sim: &Simulation| {
            let mut orders = sim.book.orders();
            sim.book.next_notification().is_none() && orders.all(|order| order.state.is_final())
        };
        let mut turns = 0;
        // Keep running: delayed requests and late fills may still arrive.
        while !is_done(&sim)
            || !sim.delayed_requests.is_empty()
            || turns < 200
            || sim.now < sim.last_canceled_at + 150_000
        {
            sim.tick();
            turns += 1;
            assert!(turns < 5_000, "seed {seed}: {:?}", sim.book);
        }
        sim.check();
        for order in sim.book.orders() {
            replaced += usize::from(order.client_id() != order.id);
            *states.entry(format!("{:?}", order.state)).or_insert(0) += 1;
        }
    }
    assert_eq!(
        states.len(),
        5,
        "every final state must be reached: {states:?}"
    );
    assert!(replaced > 100, "{replaced}");
}

#[test]
fn reports_converge_in_any_order() {
    let report =
        |filled, status| OrderEvent::Reported(BrokerOrder::new(filled, status).report("1"));
    let reports = [
        report(0, BrokerStatus::Open),
        report(2, BrokerStatus::Open),
        report(4, BrokerStatus::Open),
        report(5, BrokerStatus::Filled),
    ];
    for seed in 0..100 {
        let mut sim = Simulation::new(seed);
        sim.submit_order(1);
        sim.record("1", OrderEvent::Sending);
        let mut shuffled = [reports.clone(), reports.clone()].concat();
        sim.chance.shuffle(&mut shuffled);
        shuffled
            .into_iter()
            .for_each(|event| sim.record("1", event));
        let order = sim.book.order("1").unwrap();
        assert_eq!(order.state, OrderState::Filled);
        assert_eq!(order.filled, Decimal::from(SHARES));
        while sim.book.next_notification().is_some() {
            sim.notify();
        }
        assert_eq!(sim.notified_quantity("1"), Decimal::from(SHARES));
    }
}

/// Under a low rate limit every order is polled in turn, and capacity is left for new orders.
#[test]
fn low_rate_limit_starves_no_order() {
    let mut sim = Simulation::new(1);
    sim.book.requests_per_minute = 60;
    for number in 0..10 {
        sim.submit_order(number);
        sim.record(&number.to_string(), OrderEvent::Sending);
        let open = BrokerOrder::new(0, BrokerStatus::Open);
        sim.record(&number.to_string(), OrderEvent::Reported(open.report("1")));
    }
    let (mut polls, end) = (BTreeMap::new(), sim.now + 300_000);
    while sim.now < end {
        if let NextAction::Run(id, step) = sim.book.next_action(sim.now) {
            sim.book.record_attempt(&id, step, sim.now);
            *polls.entry(id).or_insert(0) += 1;
        }
        sim.now += 1_000;
    }
    assert!(
        polls.len() == 10 && polls.values().all(|polls| (8..12).contains(polls)),
        "{polls:?}"
    );
}

#[test]
fn unsent_order_expires_and_missing_order_becomes_not_placed() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.book.may_send = false;
    let until = sim.book.order("1").unwrap().request.valid_until;
    assert_eq!(
        sim.book.next_action(sim.now),
        NextAction::WaitUntil(until + 1)
    );
    assert!(matches!(
        sim.book.next_action(until + 1),
        NextAction::Run(_, OrderAction::Refuse(_))
    ));

    sim.record("1", OrderEvent::Sending);
    sim.record(
        "1",
        OrderEvent::Reported(BrokerOrder::new(0, BrokerStatus::Open).report("1")),
    );
    sim.poll("1");
    let state = |sim: &Simulation| sim.book.order("1").unwrap().state;
    assert_eq!(state(&sim), OrderState::Working, "the order may reappear");
    // The order reappears, which resets the timeout.
    sim.broker
        .insert("1".into(), BrokerOrder::new(0, BrokerStatus::Open));
    sim.poll("1");
    let broker_order = sim.broker.remove("1").unwrap();
    sim.now += MAX_IN_FLIGHT_MS;
    sim.poll("1");
    assert_eq!(state(&sim), OrderState::Working);
    sim.now += MAX_IN_FLIGHT_MS;
    sim.poll("1");
    assert_eq!(state(&sim), OrderState::NotPlaced);
    sim.broker.insert("1".into(), broker_order);
    sim.poll("1");
    assert_eq!(state(&sim), OrderState::Working, "the order has reappeared");
}

#[test]
fn unconfirmed_account_gets_no_requests() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.submit_order(2);
    sim.record("2", OrderEvent::Sending);
    sim.book.is_confirmed = false;
    let until = sim.book.order("1").unwrap().request.valid_until;
    assert_eq!(
        sim.book.next_action(sim.now),
        NextAction::WaitUntil(until + 1)
    );
}
