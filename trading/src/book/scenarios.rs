//! Randomized simulation of orders against a broker that loses requests and responses, with trader
//! crashes in between. Like real brokers, the simulated one delays cancels until the open, fills
//! orders after reporting them canceled, releases their shares late, and modifies open orders in
//! place.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side};

use super::*;
use crate::order::{
    BrokerOrderStatus, CurrentOrderTerms, ListedOrder, MAX_REQUEST_IN_FLIGHT_MS, NotificationKind,
    ReplaceRequest,
};

mod coverage;
mod oco;
mod restore;
mod round_trips;

const SCENARIO_COUNT: u64 = 3_000;
const SHARES_PER_ORDER: i64 = 5;

fn new_order_book(is_repeatable: bool) -> OrderBook {
    let mut empty_book = OrderBook::new(NonZeroU32::new(200).unwrap());
    (
        empty_book.is_sending_allowed,
        empty_book.is_account_confirmed,
    ) = (true, true);
    empty_book.broker_capabilities.deduplicates_by_client_id = is_repeatable;
    empty_book
}

/// An order as the simulated broker stores it.
#[derive(Clone, Default)]
struct SimulatedBrokerOrder {
    received_at: u64,
    quantity: i64,
    filled_quantity: i64,
    status: BrokerOrderStatus,
    /// Time at which a requested cancel takes effect.
    cancel_effective_at: Option<u64>,
    /// Time at which the order gets another fill despite being canceled.
    late_fill_at: Option<u64>,
}

impl SimulatedBrokerOrder {
    fn new(filled_quantity: i64, status: BrokerOrderStatus) -> Self {
        Self {
            quantity: SHARES_PER_ORDER,
            filled_quantity,
            status,
            ..Self::default()
        }
    }

    fn to_report(&self, id: &str) -> OrderReport {
        OrderReport {
            id: format!("broker's {id}"),
            status: self.status,
            raw_status: format!("{:?}", self.status),
            filled_quantity: Decimal::from(self.filled_quantity),
            filled_cost: Decimal::from(self.filled_quantity * 10),
            current_terms: Some(CurrentOrderTerms {
                quantity: self.quantity.into(),
                limit_price: None,
                stop_price: None,
            }),
            ..OrderReport::default()
        }
    }
}

#[derive(Default)]
struct Simulation {
    rng: Rng,
    /// Whether the broker stores our client order ids.
    has_client_order_ids: bool,
    now_ms: u64,
    book: OrderBook,
    journal: Vec<JournalRecord>,
    broker_orders: BTreeMap<String, SimulatedBrokerOrder>,
    /// Requests still in transit: arrival time, client id and quantity.
    delayed_requests: Vec<(u64, String, i64)>,
    delivered_notifications: Vec<OrderNotification>,
    faults_disabled: bool,
    /// Time at which the latest cancel took effect.
    last_canceled_at: u64,
    /// Time at which closed orders were last listed.
    closed_orders_listed_at: u64,
    /// Orders with a late fill. These may be overfilled if a replacement had already been sent.
    late_filled_order_ids: BTreeSet<String>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self::with_client_id_support(seed, true)
    }

    fn with_client_id_support(seed: u64, has_client_order_ids: bool) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            has_client_order_ids,
            now_ms: 1_000_000,
            book: new_order_book(has_client_order_ids),
            ..Self::default()
        }
    }

    fn record_event(&mut self, order: &str, event: OrderEvent) {
        let (recorded_at, account_name) = (self.now_ms, String::new());
        let order_id = order.to_owned();
        let record = JournalRecord {
            recorded_at,
            account_name,
            order_id,
            event,
        };
        self.book.apply_journal_record(&record);
        self.journal.push(record);
    }

    fn crash_and_restart(&mut self) {
        self.book = new_order_book(self.has_client_order_ids);
        self.journal
            .iter()
            .for_each(|record| self.book.apply_journal_record(record));
        self.book.finish_journal_replay(self.now_ms);
    }

    fn submit_order(&mut self, number: u64) {
        let request = OrderRequest {
            send_deadline_ms: self.now_ms + self.rng.u64(0..100_000),
            ..OrderRequest::new("AAPL", Side::Buy, OrderType::Market, SHARES_PER_ORDER)
        };
        self.record_event(&number.to_string(), OrderEvent::Submitted(request));
    }

    /// Returns `true` with probability `1 / one_in`, unless faults are disabled.
    fn should_inject_fault(&mut self, one_in: u32) -> bool {
        !self.faults_disabled && self.rng.u32(0..one_in) == 0
    }

    /// Requests a replacement with a random quantity.
    fn request_replace(&mut self, id: &str) {
        let terms = ReplaceRequest {
            order_type: OrderType::Market,
            quantity: Decimal::from(self.rng.i64(1..=2 * SHARES_PER_ORDER)),
            send_deadline_ms: self.now_ms + self.rng.u64(0..100_000),
        };
        if self
            .book
            .find_order(id)
            .unwrap()
            .replace_blocked_reason(&terms)
            .is_none()
        {
            self.record_event(id, OrderEvent::ReplaceRequested(terms));
        }
    }

    fn deliver_order_to_broker(&mut self, name: &str, quantity: i64, received_at: u64) {
        let new = SimulatedBrokerOrder {
            received_at,
            quantity,
            ..SimulatedBrokerOrder::new(0, BrokerOrderStatus::Open)
        };
        assert!(
            self.has_client_order_ids || !self.broker_orders.contains_key(name),
            "{name} was placed twice"
        );
        // The broker ignores a duplicate client id.
        self.broker_orders.entry(name.to_owned()).or_insert(new);
    }

    fn send_order(&mut self, id: &str) {
        let order = self.book.find_order(id).unwrap();
        assert!(!order.is_cancel_requested && self.now_ms <= order.request.send_deadline_ms);
        assert!(self.book.is_sending_allowed, "order sent while halted");
        let name = order.client_id();
        let quantity = order.quantity().try_into().unwrap();
        let unknown = |record: &JournalRecord| {
            record.order_id == id && record.event == OrderEvent::AboutToSend
        };
        let is_first = !self.journal.iter().any(unknown);
        assert!(
            !is_first || self.book.unreconciled_order_ids.is_empty(),
            "order sent before reconciliation finished"
        );
        self.record_event(id, OrderEvent::AboutToSend);
        if self.should_inject_fault(8) {
            return self.crash_and_restart();
        }
        if self.should_inject_fault(8) {
            // The request is lost.
            return;
        }
        if name.contains('/') && self.should_inject_fault(4) {
            // The shares are still reserved for the replaced order.
            return self.record_event(
                id,
                OrderEvent::SendNotDelivered("no shares are free".into()),
            );
        }
        if self.should_inject_fault(6) {
            let at = self.now_ms + self.rng.u64(0..MAX_REQUEST_IN_FLIGHT_MS);
            return self.delayed_requests.push((at, name, quantity));
        }
        if self.should_inject_fault(6) {
            // The rejection may be caused by funds that an earlier request for the same order has
            // used.
            return self.record_event(id, OrderEvent::RejectedByBroker("too little money".into()));
        }
        self.deliver_order_to_broker(&name, quantity, self.now_ms);
        if self.should_inject_fault(6) {
            return self.crash_and_restart();
        }
        if !self.should_inject_fault(4) {
            self.poll_order(id);
        }
    }

    fn poll_order(&mut self, id: &str) {
        let order = self.book.find_order(id).unwrap();
        let (name, quantity) = (order.client_id(), order.quantity());
        let is_known = self.has_client_order_ids
            || order.last_broker_report.is_some()
            || order.manually_resolved_broker_id.is_some();
        let report = match is_known {
            true => self
                .broker_orders
                .get(&name)
                .map(|broker_order| broker_order.to_report(&name)),
            false => {
                let taken = self.book.known_broker_order_ids();
                let all = self.broker_orders.iter();
                let may_be = order.sent_at..=order.sent_at + MAX_REQUEST_IN_FLIGHT_MS;
                let is_like = |broker_order: &SimulatedBrokerOrder| {
                    Decimal::from(broker_order.quantity) == quantity
                        && may_be.contains(&broker_order.received_at)
                };
                let like = all.filter(|(_, broker_order)| is_like(broker_order));
                let like = like.map(|(name, broker_order)| broker_order.to_report(name));
                let mut like: Vec<OrderReport> =
                    like.filter(|report| !taken.contains(&report.id)).collect();
                if like.len() > 1 {
                    let ids = like.into_iter().map(|report| report.id).collect();
                    return self.record_event(id, OrderEvent::AmbiguousMatch(ids));
                }
                like.pop()
            }
        };
        if let Some(event) = self.book.on_poll_result(id, report, self.now_ms) {
            self.record_event(id, event);
        }
    }

    /// Polls an earlier broker order that order `id` replaced.
    fn poll_replaced_order(&mut self, id: &str, which: usize) {
        let predecessor = self
            .book
            .find_order(id)
            .unwrap()
            .clone_as_replaced_order(which)
            .unwrap();
        let broker_order = self.broker_orders.get(&predecessor.client_id());
        let report =
            broker_order.map(|broker_order| broker_order.to_report(&predecessor.client_id()));
        if let Some(event) = self
            .book
            .on_replaced_order_poll(id, which, report, self.now_ms)
        {
            self.record_event(id, event);
        }
    }

    /// Lists the closed orders and reconciles the book with them.
    fn reconcile_closed_orders(&mut self) {
        let closed = self.broker_orders.iter();
        let closed =
            closed.filter(|(_, broker_order)| broker_order.status != BrokerOrderStatus::Open);
        let listed = closed.map(|(name, broker_order)| ListedOrder {
            client_id: name.clone(),
            report: broker_order.to_report(name),
            ..ListedOrder::default()
        });
        let listed: Vec<ListedOrder> = listed.collect();
        for (id, event) in self.book.reconcile_closed_orders(&listed, self.now_ms) {
            self.record_event(&id, event);
        }
    }

    /// Sends a cancel request to the broker.
    fn send_cancel(&mut self, id: &str) {
        if self.book.find_order(id).unwrap().needs_cancel_for_replace() {
            self.record_event(id, OrderEvent::CancelingForReplace);
            if self.should_inject_fault(8) {
                return self.crash_and_restart();
            }
        }
        if self.should_inject_fault(4) {
            return;
        }
        let name = self.book.find_order(id).unwrap().client_id();
        let waits = if self.should_inject_fault(4) {
            200_000
        } else {
            1
        };
        let at = self.now_ms + self.rng.u64(0..waits);
        let broker_order = self
            .broker_orders
            .get_mut(&name)
            .expect("a canceled order was seen at the broker");
        if broker_order.status == BrokerOrderStatus::Open {
            broker_order.cancel_effective_at.get_or_insert(at);
        }
    }

    /// Completes due cancels, and gives some canceled orders a late fill.
    fn complete_cancels(&mut self) {
        for (name, broker_order) in &mut self.broker_orders {
            let is_due = |at: &mut u64| *at <= self.now_ms;
            if broker_order.status == BrokerOrderStatus::Open
                && broker_order.cancel_effective_at.take_if(is_due).is_some()
            {
                broker_order.status = BrokerOrderStatus::Canceled;
                let is_filled = self.rng.u32(0..8) == 0;
                broker_order.late_fill_at =
                    is_filled.then(|| self.now_ms + self.rng.u64(0..30_000));
                self.last_canceled_at = self.now_ms;
            }
            if broker_order.status == BrokerOrderStatus::Canceled
                && broker_order.late_fill_at.take_if(is_due).is_some()
            {
                broker_order.filled_quantity += self
                    .rng
                    .i64(1..=broker_order.quantity - broker_order.filled_quantity);
                if broker_order.filled_quantity == broker_order.quantity {
                    broker_order.status = BrokerOrderStatus::Filled;
                }
                let id = name.split('/').next().unwrap_or_default();
                self.late_filled_order_ids.insert(id.to_owned());
            }
        }
    }

    /// Changes an order's quantity at the broker, as a split or the broker's app would.
    fn change_quantity_at_broker(&mut self, id: &str) {
        let order = self.book.find_order(id).unwrap();
        let name = order.client_id();
        let Some(broker_order) = self
            .broker_orders
            .get_mut(&name)
            .filter(|_| order.last_broker_report.is_some())
        else {
            return;
        };
        if broker_order.status == BrokerOrderStatus::Open
            && broker_order.cancel_effective_at.is_none()
        {
            broker_order.quantity =
                broker_order.filled_quantity + self.rng.i64(1..=2 * SHARES_PER_ORDER);
        }
    }

    /// Resolves ambiguous orders as an operator would.
    fn resolve_ambiguous_orders(&mut self) {
        let orders = self.book.orders();
        let ambiguous = orders.filter(|order| order.state == OrderState::NeedsReview);
        let ambiguous: Vec<(String, String)> = ambiguous
            .map(|order| (order.id.clone(), order.client_id()))
            .collect();
        for (id, name) in ambiguous {
            let broker_order = self
                .broker_orders
                .get(&name)
                .map(|broker_order| broker_order.to_report(&name).id);
            self.record_event(&id, OrderEvent::ManuallyResolved(broker_order));
        }
    }

    fn simulate_market_step(&mut self) {
        self.complete_cancels();
        let (faults_disabled, rng) = (self.faults_disabled, &mut self.rng);
        for broker_order in self
            .broker_orders
            .values_mut()
            .filter(|broker_order| broker_order.status == BrokerOrderStatus::Open)
        {
            if faults_disabled || rng.u32(0..6) == 0 {
                broker_order.filled_quantity +=
                    rng.i64(1..=broker_order.quantity - broker_order.filled_quantity);
            }
            if broker_order.filled_quantity == broker_order.quantity {
                broker_order.status = BrokerOrderStatus::Filled;
            }
        }
        let now = self.now_ms;
        if self.faults_disabled || self.rng.u32(0..20) == 0 {
            self.resolve_ambiguous_orders();
            if now >= self.closed_orders_listed_at + 60_000 {
                self.closed_orders_listed_at = now;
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
            .for_each(|(at, name, quantity)| self.deliver_order_to_broker(name, *quantity, *at));
    }

    fn deliver_next_notification(&mut self) {
        let Some(notification) = self.book.next_notification().cloned() else {
            return;
        };
        self.delivered_notifications.push(notification.clone());
        if self.should_inject_fault(4) {
            return self.crash_and_restart();
        }
        self.record_event(
            &notification.order_id,
            OrderEvent::NotificationDelivered(notification.id),
        );
    }

    fn tick(&mut self) {
        self.simulate_market_step();
        if self.faults_disabled || self.rng.bool() {
            self.deliver_next_notification();
        }
        match self.book.next_action(self.now_ms) {
            NextAction::Idle => self.now_ms += 1_000,
            NextAction::WaitUntil(at) => self.now_ms = at.min(self.now_ms + 5_000),
            NextAction::RunNow(id, OrderAction::RefuseAfterSendDeadline(reason)) => {
                self.record_event(&id, OrderEvent::RefusedByTrader(reason.into()))
            }
            NextAction::RunNow(id, step) => {
                self.book.record_action_attempt(&id, step, self.now_ms);
                match step {
                    OrderAction::Send => self.send_order(&id),
                    OrderAction::Cancel => self.send_cancel(&id),
                    _ if self.should_inject_fault(4) => {}
                    OrderAction::PollReplacedOrder(which) => self.poll_replaced_order(&id, which),
                    OrderAction::LookUpStoredOrder => self.look_up_stored_order(&id),
                    OrderAction::Poll => self.poll_order(&id),
                    other => unreachable!("{other:?}"),
                }
                self.now_ms += self.rng.u64(0..50);
            }
        }
    }

    /// Returns the filled quantity that the user was notified of, asserting that each share was
    /// notified once and in order despite retries.
    fn notified_fill_quantity(&self, id: &str) -> Decimal {
        let mut known = BTreeMap::new();
        let mut sum = Decimal::ZERO;
        for notification in self
            .delivered_notifications
            .iter()
            .filter(|notification| notification.order_id == id)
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
                        assert_eq!(
                            sum, traded.cumulative_quantity,
                            "neither a gap nor an overlap"
                        );
                    }
                }
            }
        }
        sum
    }

    /// Returns the quantity filled by the broker orders of `order` other than the one in `report`.
    fn replaced_orders_filled_quantity(&self, order: &Order, report: &OrderReport) -> Decimal {
        let is_same_order = |name: &str| name.split('/').next() == Some(&*order.id);
        let filled_by_predecessors = self.broker_orders.iter().filter(|(name, broker_order)| {
            is_same_order(name) && broker_order.to_report(name).id != report.id
        });
        filled_by_predecessors
            .map(|(_, broker_order)| Decimal::from(broker_order.filled_quantity))
            .sum()
    }

    fn assert_invariants(&self) {
        for order in self.book.orders() {
            let id = &order.id;
            let failure_notified = self.delivered_notifications.iter().any(|notification| {
                notification.order_id == *id
                    && matches!(notification.kind, NotificationKind::Failed(_))
            });
            let broker_order = self.broker_orders.get(&order.client_id());
            let is_same_order = |name: &str| name.split('/').next() == Some(id);
            let parts = self
                .broker_orders
                .iter()
                .filter(|(name, _)| is_same_order(name));
            let filled: i64 = parts
                .map(|(_, broker_order)| broker_order.filled_quantity)
                .sum();
            assert_eq!(
                self.notified_fill_quantity(id),
                Decimal::from(filled),
                "{order:?}"
            );
            let records = self.journal.iter().filter(|record| record.order_id == *id);
            let requested = records.filter_map(|record| match &record.event {
                OrderEvent::Submitted(request) => Some(request.quantity),
                OrderEvent::ReplaceRequested(terms) => Some(terms.quantity),
                // The quantity may have been modified at the broker.
                OrderEvent::ReportedByBroker(report) => Some(
                    self.replaced_orders_filled_quantity(order, report)
                        + report.current_terms.as_ref()?.quantity,
                ),
                _ => None,
            });
            let was_filled_late = self.late_filled_order_ids.contains(id);
            let is_right = was_filled_late || Some(order.filled_quantity) <= requested.max();
            assert!(is_right, "overfilled: {order:?}");
            // The order may have been canceled for a replacement that missed its deadline.
            let is_over = |broker_order: &SimulatedBrokerOrder| {
                broker_order.status == BrokerOrderStatus::Canceled && !order.is_cancel_requested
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
                    assert!(order.filled_quantity >= order.request.quantity)
                }
                (OrderState::Filled, Some(_)) => {
                    assert_eq!(order.filled_quantity, order.request.quantity)
                }
                (OrderState::Canceled, Some(BrokerOrderStatus::Canceled)) => {}
                (OrderState::Canceled, None) => assert!(order.is_cancel_requested),
                (OrderState::RejectedByBroker | OrderState::RefusedByTrader, None) => {
                    assert!(failure_notified)
                }
                (OrderState::NotPlaced, None) => {
                    assert!(failure_notified || order.is_cancel_requested)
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
        let mut sim = Simulation::with_client_id_support(seed, has_client_ids);
        for number in 0..4 {
            sim.submit_order(number);
            for _ in 0..sim.rng.u32(0..40) {
                sim.tick();
                match sim.rng.u32(0..60) {
                    0 => sim.crash_and_restart(),
                    1 => sim.book.is_sending_allowed ^= true,
                    _ => {}
                }
                let id = sim.rng.u64(0..=number).to_string();
                let is_open = !sim.book.find_order(&id).unwrap().state.is_final();
                match sim.rng.u32(0..60) {
                    10..12 => sim.change_quantity_at_broker(&id),
                    0 if is_open => sim.record_event(&id, OrderEvent::CancelRequested),
                    1..4 if is_open => sim.request_replace(&id),
                    _ => {}
                }
            }
        }
        (sim.faults_disabled, sim.book.is_sending_allowed) = (true, true);
        let is_done = |sim: &Simulation| {
            let mut orders = sim.book.orders();
            sim.book.next_notification().is_none() && orders.all(|order| order.state.is_final())
        };
        let mut turns = 0;
        // Keep running: delayed requests and late fills may still arrive.
        while !is_done(&sim)
            || !sim.delayed_requests.is_empty()
            || turns < 200
            || sim.now_ms < sim.last_canceled_at + 150_000
        {
            sim.tick();
            turns += 1;
            assert!(turns < 5_000, "seed {seed}: {:?}", sim.book);
        }
        sim.assert_invariants();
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
fn broker_reports_in_any_sequence_yield_same_state() {
    let report = |filled, status| {
        OrderEvent::ReportedByBroker(SimulatedBrokerOrder::new(filled, status).to_report("1"))
    };
    let reports = [
        report(0, BrokerOrderStatus::Open),
        report(2, BrokerOrderStatus::Open),
        report(4, BrokerOrderStatus::Open),
        report(5, BrokerOrderStatus::Filled),
    ];
    for seed in 0..100 {
        let mut sim = Simulation::new(seed);
        sim.submit_order(1);
        sim.record_event("1", OrderEvent::AboutToSend);
        let mut shuffled = [reports.clone(), reports.clone()].concat();
        sim.rng.shuffle(&mut shuffled);
        shuffled
            .into_iter()
            .for_each(|event| sim.record_event("1", event));
        let order = sim.book.find_order("1").unwrap();
        assert_eq!(order.state, OrderState::Filled);
        assert_eq!(order.filled_quantity, Decimal::from(SHARES_PER_ORDER));
        while sim.book.next_notification().is_some() {
            sim.deliver_next_notification();
        }
        assert_eq!(
            sim.notified_fill_quantity("1"),
            Decimal::from(SHARES_PER_ORDER)
        );
    }
}

/// Under a low rate limit every order is polled in turn, and capacity is left for new orders.
#[test]
fn low_rate_limit_starves_no_order() {
    let mut sim = Simulation::new(1);
    sim.book.max_requests_per_minute = 60;
    for number in 0..10 {
        sim.submit_order(number);
        sim.record_event(&number.to_string(), OrderEvent::AboutToSend);
        let open = SimulatedBrokerOrder::new(0, BrokerOrderStatus::Open);
        sim.record_event(
            &number.to_string(),
            OrderEvent::ReportedByBroker(open.to_report("1")),
        );
    }
    let (mut polls, end) = (BTreeMap::new(), sim.now_ms + 300_000);
    while sim.now_ms < end {
        if let NextAction::RunNow(id, step) = sim.book.next_action(sim.now_ms) {
            sim.book.record_action_attempt(&id, step, sim.now_ms);
            *polls.entry(id).or_insert(0) += 1;
        }
        sim.now_ms += 1_000;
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
    sim.book.is_sending_allowed = false;
    let until = sim.book.find_order("1").unwrap().request.send_deadline_ms;
    assert_eq!(
        sim.book.next_action(sim.now_ms),
        NextAction::WaitUntil(until + 1)
    );
    assert!(matches!(
        sim.book.next_action(until + 1),
        NextAction::RunNow(_, OrderAction::RefuseAfterSendDeadline(_))
    ));

    sim.record_event("1", OrderEvent::AboutToSend);
    sim.record_event(
        "1",
        OrderEvent::ReportedByBroker(
            SimulatedBrokerOrder::new(0, BrokerOrderStatus::Open).to_report("1"),
        ),
    );
    sim.poll_order("1");
    let state = |sim: &Simulation| sim.book.find_order("1").unwrap().state;
    assert_eq!(state(&sim), OrderState::Working, "the order may reappear");
    // The order reappears, which resets the timeout.
    sim.broker_orders.insert(
        "1".into(),
        SimulatedBrokerOrder::new(0, BrokerOrderStatus::Open),
    );
    sim.poll_order("1");
    let broker_order = sim.broker_orders.remove("1").unwrap();
    sim.now_ms += MAX_REQUEST_IN_FLIGHT_MS;
    sim.poll_order("1");
    assert_eq!(state(&sim), OrderState::Working);
    sim.now_ms += MAX_REQUEST_IN_FLIGHT_MS;
    sim.poll_order("1");
    assert_eq!(state(&sim), OrderState::NotPlaced);
    sim.broker_orders.insert("1".into(), broker_order);
    sim.poll_order("1");
    assert_eq!(state(&sim), OrderState::Working, "the order has reappeared");
}

#[test]
fn unconfirmed_account_gets_no_requests() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.submit_order(2);
    sim.record_event("2", OrderEvent::AboutToSend);
    sim.book.is_account_confirmed = false;
    let until = sim.book.find_order("1").unwrap().request.send_deadline_ms;
    assert_eq!(
        sim.book.next_action(sim.now_ms),
        NextAction::WaitUntil(until + 1)
    );
}

#[test]
fn resting_order_is_polled_rarely_while_the_stream_is_healthy() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.record_event("1", OrderEvent::AboutToSend);
    let open = SimulatedBrokerOrder::new(0, BrokerOrderStatus::Open).to_report("1");
    sim.record_event("1", OrderEvent::ReportedByBroker(open));
    for (is_healthy, has_update, expected) in [
        (true, false, 7),
        (true, false, 3),
        (true, true, 7),
        (false, false, 30),
    ] {
        sim.book.is_stream_healthy = is_healthy;
        if has_update {
            sim.book.on_stream_update(&OrderStreamUpdate {
                client_id: "1",
                broker_order_id: "",
            });
        }
        let mut poll_count = 0;
        for _ in 0..60 {
            if let NextAction::RunNow(id, action) = sim.book.next_action(sim.now_ms) {
                sim.book.record_action_attempt(&id, action, sim.now_ms);
                poll_count += 1;
            }
            sim.now_ms += 1_000;
        }
        assert_eq!(poll_count, expected);
    }
}
