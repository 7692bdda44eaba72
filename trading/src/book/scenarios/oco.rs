//! Randomized simulation of bracket and OCO orders against models of the three brokers. Stops are
//! moved, orders fill in part, responses are lost, and the trader crashes in between.

use super::*;
use crate::{
    order::ReplaceChain,
    order_types::{BracketExits, TimeInForce, limit_at, stop_at},
};

const SCENARIO_COUNT: u64 = 1_000;
/// Maximum time until the user is warned of a lost stop.
const MAX_WARNING_DELAY_MS: u64 = 600_000;
/// Maximum time from one exit's fill until the trader cancels the other, if the broker does not.
const MAX_ORPHAN_CANCEL_DELAY_MS: u64 = 300_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BrokerModel {
    /// Replaces an order with a new one and links the two. Reduces one exit by the other's fills.
    #[default]
    Alpaca,
    /// Modifies an order in place, and may unlink it from its OCO group in doing so.
    Interactive,
    /// Has no client ids, replaces both exits at once without linking old and new, and cancels one
    /// exit on a partial fill of the other.
    Schwab,
}

/// An order as the simulated broker stores it.
#[derive(Clone, Debug, Default)]
struct BrokerOrder {
    name: String,
    kind: OrderType,
    side: Side,
    quantity: i64,
    filled: i64,
    status: BrokerStatus,
    /// Quantity filled by the orders that this one replaced.
    predecessor_filled: i64,
    /// Index of the order that replaced this one.
    replaced_by: Option<usize>,
    /// Whether this is an exit waiting for its entry order to fill.
    awaits_entry: bool,
}

#[derive(Default)]
struct Scenario {
    broker: BrokerModel,
    chance: Rng,
    now: u64,
    book: OrderBook,
    journal: Vec<JournalRecord>,
    broker_orders: Vec<BrokerOrder>,
    /// Indices of the current orders: the entry (if any), the take-profit and the stop.
    group: Vec<usize>,
    /// Time since which one exit has been open although the other is filled.
    orphaned_since: Option<u64>,
    /// Whether the broker has lost the OCO link between the exits.
    is_unlinked: bool,
    /// Number of shares held.
    position: i64,
    unprotected_since: Option<u64>,
    notified: Vec<OrderNotification>,
    faults_disabled: bool,
}

impl Scenario {
    fn new(broker: BrokerModel, seed: u64, is_oco: bool) -> Self {
        let mut scenario = Self {
            broker,
            chance: Rng::with_seed(seed),
            now: 1_000_000,
            position: if is_oco { SHARES } else { 0 },
            ..Self::default()
        };
        scenario.crash_and_restart();
        let (take_profit, stop_loss) = (limit_at(130), stop_at(90));
        let (side, kind) = match is_oco {
            true => (Side::Sell, take_profit),
            false => (Side::Buy, OrderType::Market),
        };
        let request = OrderRequest {
            time_in_force: TimeInForce::GoodTillCanceled,
            exits: (!is_oco).then_some(BracketExits {
                take_profit,
                stop_loss,
            }),
            oco_stop: is_oco.then_some(stop_loss),
            valid_until: scenario.now + 100_000,
            ..OrderRequest::new("AAPL", side, kind, SHARES)
        };
        scenario.record("x", OrderEvent::Submitted(request));
        scenario
    }

    fn record(&mut self, order: &str, event: OrderEvent) {
        let record = JournalRecord {
            at: self.now,
            account: String::new(),
            order: order.to_owned(),
            event,
        };
        self.book.apply(&record);
        self.journal.push(record);
    }

    fn crash_and_restart(&mut self) {
        self.book = new_book(self.broker != BrokerModel::Schwab);
        self.book.capabilities.allows_short_sales = self.broker != BrokerModel::Schwab;
        self.journal
            .iter()
            .for_each(|record| self.book.apply(record));
        self.book.finish_replay(self.now);
    }

    fn roll_fault(&mut self, one_in: u32) -> bool {
        !self.faults_disabled && self.chance.u32(0..one_in) == 0
    }

    /// Returns the report of a single broker order.
    fn report(&self, at: usize) -> OrderReport {
        let it = &self.broker_orders[at];
        OrderReport {
            id: at.to_string(),
            status: it.status,
            raw_status: format!("{:?}", it.status),
            filled: it.filled.into(),
            cost: (it.filled * 10).into(),
            current_terms: Some(CurrentTerms {
                quantity: it.quantity.into(),
                limit: it.kind.limit(),
                stop: it.kind.stop(),
            }),
            ..OrderReport::default()
        }
    }

    /// Returns the index of the last order in a chain of replacements.
    fn latest_replacement(&self, mut at: usize) -> usize {
        while let Some(next) = self.broker_orders[at].replaced_by {
            at = next;
        }
        at
    }

    /// Returns the report that this broker gives when order `at` is polled, following replacements.
    fn report_with_replacements(&self, at: usize) -> OrderReport {
        let latest = self.latest_replacement(at);
        let report = self.report(latest);
        let it = &self.broker_orders[latest];
        match self.broker {
            _ if latest == at && it.predecessor_filled == 0 => report,
            BrokerModel::Schwab => OrderReport {
                predecessor: (latest != at).then(|| self.report(at).into()),
                ..report
            },
            BrokerModel::Alpaca | BrokerModel::Interactive => {
                let now = report.current_terms.clone().unwrap();
                let replaced = ReplaceChain {
                    filled: it.predecessor_filled.into(),
                    cost: (it.predecessor_filled * 10).into(),
                    quantity: now.quantity + Decimal::from(it.predecessor_filled),
                    limit: now.limit,
                    stop: now.stop,
                };
                OrderReport {
                    filled: report.filled + replaced.filled,
                    cost: report.cost + replaced.cost,
                    replace_chain: Some(replaced.into()),
                    ..report
                }
            }
        }
    }

    fn deliver_to_broker(&mut self, name: &str) {
        if self.broker_orders.iter().any(|it| it.name == name) {
            assert_ne!(self.broker, BrokerModel::Schwab, "{name} was placed twice");
            return;
        }
        let order = self.book.order("x").unwrap();
        let (request, quantity) = (order.request.clone(), order.quantity().try_into().unwrap());
        let new = |kind, side, awaits_entry, name: &str| BrokerOrder {
            name: name.to_owned(),
            kind,
            side,
            quantity,
            awaits_entry,
            ..BrokerOrder::default()
        };
        let mut group = vec![new(request.kind, request.side, false, name)];
        if let Some(BracketExits {
            take_profit,
            stop_loss,
        }) = request.exits
        {
            let back = request.side.opposite();
            group.extend([take_profit, stop_loss].map(|kind| new(kind, back, true, "")));
        }
        group.extend(
            request
                .oco_stop
                .map(|kind| new(kind, request.side, false, "")),
        );
        self.group = (self.broker_orders.len()..).take(group.len()).collect();
        self.broker_orders.extend(group);
        (self.is_unlinked, self.orphaned_since) = (false, None);
    }

    fn send(&mut self) {
        let name = self.book.order("x").unwrap().client_id();
        self.record("x", OrderEvent::Sending);
        if self.roll_fault(8) {
            return self.crash_and_restart();
        }
        if !self.roll_fault(8) {
            self.deliver_to_broker(&name);
        }
        if self.roll_fault(6) {
            return self.crash_and_restart();
        }
        if !self.roll_fault(4) {
            self.poll("x");
        }
    }

    fn poll(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let known = order.last_report.clone();
        let by_name = || {
            let name = order.client_id();
            self.broker_orders.iter().position(|it| it.name == name)
        };
        let at = known.as_ref().map(|report| report.id.parse().unwrap());
        let at: Option<usize> = at.or_else(by_name);
        let mut report = at.map(|at| self.report_with_replacements(at));
        if let Some(report) = report.as_mut().filter(|_| order.has_exits()) {
            let old = known.map(|report| report.legs).unwrap_or_default();
            let all: Vec<usize> = match old.is_empty() {
                true => self.group[1..].to_vec(),
                false => old.iter().map(|leg| leg.id.parse().unwrap()).collect(),
            };
            let is_old = self.broker == BrokerModel::Interactive && order.request.exits.is_some();
            report.legs = match is_old && !old.is_empty() {
                // The exits are polled separately.
                true => old,
                false => all
                    .iter()
                    .map(|at| self.report_with_replacements(*at))
                    .collect(),
            };
        }
        let is_moved = report
            .as_ref()
            .is_some_and(|report| report.predecessor.is_some());
        if is_moved && self.roll_fault(3) {
            // Schwab's order list lags behind.
            return;
        }
        if let Some(event) = self.book.on_poll_result(id, report, self.now) {
            self.record(id, event);
        }
    }

    fn poll_predecessor(&mut self, id: &str, which: usize) {
        let predecessor = self.book.order(id).unwrap().as_predecessor(which).unwrap();
        let at = predecessor.last_report.unwrap().id.parse().unwrap();
        let report = Some(self.report(at));
        if let Some(event) = self.book.on_predecessor_poll(id, which, report, self.now) {
            self.record(id, event);
        }
    }

    /// Sends a request to modify an order's price.
    fn modify(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let (kind, quantity) = (
            order.pending_replace.as_ref().unwrap().kind,
            order.replacement_quantity(),
        );
        let at: usize = order.last_report.as_ref().unwrap().id.parse().unwrap();
        let is_valid = |at: &usize| {
            let it = &self.broker_orders[*at];
            it.status == BrokerStatus::Open && it.filled == 0
        };
        let group: Vec<usize> = match self.broker {
            BrokerModel::Schwab => {
                let is_opened =
                    |at: &usize| self.broker_orders[*at].side == Side::Buy && !is_valid(at);
                let group = self.group.iter().copied();
                group.filter(|at| !is_opened(at)).collect()
            }
            _ => vec![at],
        };
        if !group.iter().all(is_valid) || quantity <= Decimal::ZERO || self.roll_fault(6) {
            return self.book.on_modify_rejected(id, "not now".into());
        }
        if self.roll_fault(6) {
            // The request is lost.
            return;
        }
        for old in group {
            let mut new = self.broker_orders[old].clone();
            if old == at {
                new.kind = kind;
            }
            if self.broker == BrokerModel::Interactive {
                self.is_unlinked |= !new.awaits_entry && self.roll_fault(4);
                self.broker_orders[old] = new;
                continue;
            }
            if self.broker == BrokerModel::Schwab {
                new.quantity = quantity.try_into().unwrap();
            }
            let next = self.broker_orders.len();
            self.broker_orders.push(new);
            (
                self.broker_orders[old].replaced_by,
                self.broker_orders[old].status,
            ) = (Some(next), BrokerStatus::Replaced);
            let matching = self.group.iter_mut().filter(|at| **at == old);
            matching.for_each(|at| *at = next);
        }
        if self.roll_fault(6) {
            self.crash_and_restart();
        }
    }

    fn finish_order(&mut self, at: usize, status: BrokerStatus) {
        if self.broker_orders[at].status == BrokerStatus::Open {
            self.broker_orders[at].status = status;
        }
    }

    fn cancel(&mut self, id: &str) {
        if self.book.order(id).unwrap().needs_cancel_for_replace() {
            self.record(id, OrderEvent::CancelingForReplace);
        }
        if self.roll_fault(4) {
            return;
        }
        let report = self.book.order(id).unwrap().last_report.clone().unwrap();
        let at: usize = report.id.parse().unwrap();
        let was_open = self.broker_orders[at].status == BrokerStatus::Open;
        self.finish_order(at, BrokerStatus::Canceled);
        if was_open && !self.is_unlinked {
            let is_entry = self.broker_orders[at].side == Side::Buy;
            let exits = self.exits();
            let others = exits
                .into_iter()
                .filter(|it| is_entry || self.group.contains(&at) && *it != at);
            let others: Vec<usize> = others.collect();
            others
                .into_iter()
                .for_each(|at| self.finish_order(at, BrokerStatus::Canceled));
        }
    }

    fn exits(&self) -> Vec<usize> {
        let group = self.group.iter().copied();
        group
            .filter(|at| self.broker_orders[*at].side == Side::Sell)
            .collect()
    }

    fn run_market(&mut self) {
        for at in self.group.clone() {
            let it = &self.broker_orders[at];
            let is_open = it.status == BrokerStatus::Open && !it.awaits_entry;
            let left = it.quantity - it.filled;
            let is_due = self
                .orphaned_since
                .is_none_or(|since| self.now > since + MAX_ORPHAN_CANCEL_DELAY_MS);
            let is_now = self.faults_disabled || self.chance.u32(0..12) == 0;
            if !is_open || !is_due || !is_now {
                continue;
            }
            let is_full_fill = self.is_unlinked || self.chance.bool();
            let quantity = if is_full_fill {
                left
            } else {
                self.chance.i64(1..=left)
            };
            let it = &mut self.broker_orders[at];
            it.filled += quantity;
            let is_filled = it.filled == it.quantity;
            if is_filled {
                it.status = BrokerStatus::Filled;
            }
            if it.side == Side::Buy {
                self.position += quantity;
                for at in self.exits().into_iter().filter(|_| is_filled) {
                    self.broker_orders[at].awaits_entry = false;
                }
                continue;
            }
            self.position -= quantity;
            assert!(
                self.position >= 0,
                "sold more than was held: {:?}",
                self.broker_orders
            );
            for other in self.exits().into_iter().filter(|other| *other != at) {
                let is_open = self.broker_orders[other].status == BrokerStatus::Open;
                match self.is_unlinked {
                    true if is_open => self.orphaned_since = Some(self.now),
                    _ if is_filled || self.broker == BrokerModel::Schwab => {
                        self.finish_order(other, BrokerStatus::Canceled);
                    }
                    _ if is_open => self.broker_orders[other].quantity -= quantity,
                    _ => {}
                }
            }
        }
        if self.roll_fault(2_000) {
            // The market closes.
            self.exits()
                .into_iter()
                .for_each(|at| self.finish_order(at, BrokerStatus::Expired));
        }
    }

    /// Cancels or reprices a random leg, as a user might.
    fn random_user_action(&mut self) {
        let id = ["x", "x.profit", "x.loss"][self.chance.usize(0..3)];
        let Some(order) = self.book.order(id).filter(|it| !it.state.is_final()) else {
            return;
        };
        let price = self.chance.i64(1..=9);
        let terms = ReplaceRequest {
            kind: order
                .request
                .kind
                .with_prices(Some((85 + price).into()), Some((125 + price).into())),
            quantity: order.request.quantity,
            valid_until: self.now + self.chance.u64(0..100_000),
        };
        match self.chance.u32(0..12) {
            0 => self.record(id, OrderEvent::CancelRequested),
            _ if order.already_targets(&terms) || order.replace_blocker(&terms).is_some() => {}
            _ => self.record(id, OrderEvent::ReplaceRequested(terms)),
        }
    }

    fn notify(&mut self) {
        if let Some(notification) = self.book.next_notification().cloned() {
            self.notified.push(notification.clone());
            self.record(&notification.order, OrderEvent::Notified(notification.id));
        }
    }

    fn tick(&mut self) {
        self.run_market();
        self.notify();
        match self.book.next_action(self.now) {
            NextAction::Idle => self.now += 1_000,
            NextAction::WaitUntil(at) => self.now = at.min(self.now + 5_000),
            NextAction::Run(id, step) => {
                self.book.record_attempt(&id, step, self.now);
                match step {
                    OrderAction::Refuse(reason) => {
                        self.record(&id, OrderEvent::Refused(reason.into()))
                    }
                    OrderAction::CancelOrphan => self.record(&id, OrderEvent::CancelRequested),
                    OrderAction::Send => {
                        assert_eq!(id, "x", "an exit is never sent by itself");
                        self.send();
                    }
                    OrderAction::Cancel => self.cancel(&id),
                    _ if self.roll_fault(4) => {}
                    OrderAction::Poll => self.poll(&id),
                    OrderAction::PollPredecessor(which) => self.poll_predecessor(&id, which),
                    OrderAction::Modify => self.modify(&id),
                    OrderAction::CheckCover => {
                        let position = self.position.into();
                        let event = self
                            .book
                            .check_cover(&id, position, Decimal::ZERO, self.now);
                        event.into_iter().for_each(|event| self.record(&id, event));
                    }
                    OrderAction::CheckUnprotected(quantity) => {
                        let position = Some(self.position.into());
                        let event = self
                            .book
                            .on_unprotected_check(&id, quantity, position, self.now);
                        event.into_iter().for_each(|event| self.record(&id, event));
                    }
                }
                self.now += self.chance.u64(0..50);
            }
        }
        self.assert_protected_or_warned();
    }

    /// Asserts that a position without its requested stop leads to a warning in time.
    fn assert_protected_or_warned(&mut self) {
        let is_stop = |at: &usize| {
            let it = &self.broker_orders[*at];
            it.status == BrokerStatus::Open && it.kind.is_stop()
        };
        let is_given_up = |record: &JournalRecord| record.event == OrderEvent::CancelRequested;
        let is_warning = |notification: &OrderNotification| {
            matches!(
                notification.kind,
                NotificationKind::Unprotected(_) | NotificationKind::Failed(_)
            )
        };
        let is_fine = self.position == 0
            || self.broker_orders.is_empty()
            || self.group.iter().any(is_stop)
            || self.journal.iter().any(is_given_up)
            || self.notified.iter().any(is_warning);
        match self.unprotected_since {
            _ if is_fine => self.unprotected_since = None,
            None => self.unprotected_since = Some(self.now),
            Some(since) => assert!(
                self.now < since + MAX_WARNING_DELAY_MS,
                "no warning about the lost stop: {:?} {:?}",
                self.broker_orders,
                self.book
            ),
        }
    }

    /// Asserts that each filled share was notified exactly once.
    fn check(&self) {
        let mut known = BTreeSet::new();
        let mut sums: BTreeMap<&str, Decimal> = BTreeMap::new();
        for notification in &self.notified {
            assert!(
                known.insert(&notification.id),
                "{notification:?} was notified twice"
            );
            if let NotificationKind::Filled(traded) = notification.kind {
                let sum = sums.entry(&notification.order).or_default();
                *sum += traded.quantity;
                assert_eq!(*sum, traded.filled, "neither a gap nor an overlap");
            }
        }
        let filled: i64 = self.broker_orders.iter().map(|it| it.filled).sum();
        let notified: Decimal = sums.values().sum();
        assert_eq!(
            notified,
            filled.into(),
            "{:?} {:?}",
            self.notified,
            self.broker_orders
        );
    }
}

/// Runs all scenarios against one broker. Returns the number of replacements, orphaned exits and
/// lost-stop warnings.
fn run_scenarios(broker: BrokerModel) -> [usize; 3] {
    let mut counts = [0; 3];
    for seed in 0..SCENARIO_COUNT {
        let mut scenario = Scenario::new(broker, seed, seed % 2 == 0);
        for _ in 0..200 {
            scenario.tick();
            match scenario.chance.u32(0..80) {
                0 => scenario.crash_and_restart(),
                1..5 => scenario.random_user_action(),
                _ => {}
            }
        }
        scenario.faults_disabled = true;
        let is_open = |scenario: &Scenario| {
            let is_open = |it: &BrokerOrder| it.status == BrokerStatus::Open;
            let mut orders = scenario.book.orders();
            scenario.broker_orders.iter().any(is_open)
                || scenario.book.next_notification().is_some()
                || orders.any(|order| !order.state.is_final())
        };
        let mut turns = 0;
        while is_open(&scenario) || turns < 300 {
            scenario.tick();
            turns += 1;
            assert!(
                turns < 5_000,
                "seed {seed}: {:?} {:?}",
                scenario.broker_orders,
                scenario.book
            );
        }
        scenario.check();
        let notified = |what: &dyn Fn(&NotificationKind) -> bool| {
            let notified = scenario.notified.iter();
            notified
                .filter(|notification| what(&notification.kind))
                .count()
        };
        counts[0] += scenario
            .broker_orders
            .iter()
            .filter(|it| it.replaced_by.is_some())
            .count();
        counts[1] += usize::from(scenario.orphaned_since.is_some());
        counts[2] += notified(&|what| matches!(what, NotificationKind::Unprotected(_)));
    }
    counts
}

#[test]
fn alpaca_closes_position_once_and_reports_lost_stops() {
    let [moved, _, unprotected] = run_scenarios(BrokerModel::Alpaca);
    assert!(moved > 100 && unprotected > 10, "{moved} {unprotected}");
}

#[test]
fn ibkr_closes_position_once_and_reports_lost_stops() {
    let [_, orphaned, unprotected] = run_scenarios(BrokerModel::Interactive);
    assert!(
        orphaned > 10 && unprotected > 10,
        "{orphaned} {unprotected}"
    );
}

#[test]
fn schwab_closes_position_once_and_reports_lost_stops() {
    let [moved, _, unprotected] = run_scenarios(BrokerModel::Schwab);
    assert!(moved > 100 && unprotected > 10, "{moved} {unprotected}");
}
