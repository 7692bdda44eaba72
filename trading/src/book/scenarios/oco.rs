//! Randomized simulation of bracket and OCO orders against models of the three brokers. Stops are
//! moved, orders fill in part, responses are lost, and the trader crashes in between.

use tidings_trading_common::order_types::{
    BracketExits, TimeInForce, limit_order_with_price, stop_order_with_price,
};

use super::*;
use crate::order::ReplacementChainTotals;

const SCENARIO_COUNT: u64 = 1_000;
/// Maximum time until the user is warned of a lost stop.
const MAX_LOST_STOP_WARNING_DELAY_MS: u64 = 600_000;
/// Maximum time from one exit's fill until the trader cancels the other, if the broker does not.
const MAX_ORPHAN_CANCEL_DELAY_MS: u64 = 300_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SimulatedBrokerKind {
    /// Replaces an order with a new one and links the two. Reduces one exit by the other's fills.
    #[default]
    Alpaca,
    /// Modifies an order in place, and may unlink it from its OCO group in doing so.
    InteractiveBrokers,
    /// Has no client ids, replaces both exits at once without linking old and new, and cancels one
    /// exit on a partial fill of the other.
    Schwab,
}

/// An order as the simulated broker stores it.
#[derive(Clone, Debug, Default)]
struct SimulatedBrokerOrder {
    client_id: String,
    order_type: OrderType,
    side: Side,
    quantity: i64,
    filled_quantity: i64,
    status: BrokerOrderStatus,
    /// Quantity filled by the orders that this one replaced.
    replaced_orders_filled_quantity: i64,
    /// Index of the order that replaced this one.
    replaced_by_order_index: Option<usize>,
    /// Whether this is an exit waiting for its entry order to fill.
    is_waiting_for_entry_fill: bool,
}

#[derive(Default)]
struct OcoSimulation {
    broker_kind: SimulatedBrokerKind,
    rng: Rng,
    now_ms: u64,
    book: OrderBook,
    journal: Vec<JournalRecord>,
    broker_orders: Vec<SimulatedBrokerOrder>,
    /// Indices into `broker_orders` of the current orders: the entry (if any), the take-profit and
    /// the stop.
    current_order_indices: Vec<usize>,
    /// Time since which one exit has been open although the other is filled.
    exit_orphaned_since: Option<u64>,
    /// Whether the broker has lost the OCO link between the exits.
    is_oco_link_lost: bool,
    /// Number of shares held.
    shares_held: i64,
    position_unprotected_since: Option<u64>,
    delivered_notifications: Vec<OrderNotification>,
    faults_disabled: bool,
}

impl OcoSimulation {
    fn new(broker_kind: SimulatedBrokerKind, seed: u64, is_oco: bool) -> Self {
        let mut scenario = Self {
            broker_kind,
            rng: Rng::with_seed(seed),
            now_ms: 1_000_000,
            shares_held: if is_oco { SHARES_PER_ORDER } else { 0 },
            ..Self::default()
        };
        scenario.crash_and_restart();
        let (take_profit, stop_loss) = (limit_order_with_price(130), stop_order_with_price(90));
        let (side, kind) = match is_oco {
            true => (Side::Sell, take_profit),
            false => (Side::Buy, OrderType::Market),
        };
        let request = OrderRequest {
            time_in_force: TimeInForce::GoodTillCanceled,
            bracket_exits: (!is_oco).then_some(BracketExits {
                take_profit,
                stop_loss,
            }),
            oco_stop: is_oco.then_some(stop_loss),
            send_deadline_ms: scenario.now_ms + 100_000,
            ..OrderRequest::new("AAPL", side, kind, SHARES_PER_ORDER)
        };
        scenario.record_event("x", OrderEvent::Submitted(request));
        scenario
    }

    fn record_event(&mut self, order: &str, event: OrderEvent) {
        let record = JournalRecord {
            recorded_at: self.now_ms,
            account_name: String::new(),
            order_id: order.to_owned(),
            event,
        };
        self.book.apply_journal_record(&record);
        self.journal.push(record);
    }

    fn crash_and_restart(&mut self) {
        self.book = new_order_book(self.broker_kind != SimulatedBrokerKind::Schwab);
        self.book.broker_capabilities.allows_short_sales =
            self.broker_kind != SimulatedBrokerKind::Schwab;
        self.journal
            .iter()
            .for_each(|record| self.book.apply_journal_record(record));
        self.book.finish_journal_replay(self.now_ms);
    }

    fn should_inject_fault(&mut self, one_in: u32) -> bool {
        !self.faults_disabled && self.rng.u32(0..one_in) == 0
    }

    /// Returns the report of a single broker order.
    fn build_order_report(&self, at: usize) -> OrderReport {
        let it = &self.broker_orders[at];
        OrderReport {
            id: at.to_string(),
            status: it.status,
            raw_status: format!("{:?}", it.status),
            filled_quantity: it.filled_quantity.into(),
            filled_cost: (it.filled_quantity * 10).into(),
            current_terms: Some(CurrentOrderTerms {
                quantity: it.quantity.into(),
                limit_price: it.order_type.limit_price(),
                stop_price: it.order_type.stop_price(),
            }),
            ..OrderReport::default()
        }
    }

    /// Returns the index of the last order in a chain of replacements.
    fn latest_replacement_index(&self, mut at: usize) -> usize {
        while let Some(next) = self.broker_orders[at].replaced_by_order_index {
            at = next;
        }
        at
    }

    /// Returns the report that this broker gives when order `at` is polled, following replacements.
    fn build_report_with_replacements(&self, at: usize) -> OrderReport {
        let latest = self.latest_replacement_index(at);
        let report = self.build_order_report(latest);
        let it = &self.broker_orders[latest];
        match self.broker_kind {
            _ if latest == at && it.replaced_orders_filled_quantity == 0 => report,
            SimulatedBrokerKind::Schwab => OrderReport {
                predecessor: (latest != at).then(|| self.build_order_report(at).into()),
                ..report
            },
            SimulatedBrokerKind::Alpaca | SimulatedBrokerKind::InteractiveBrokers => {
                let now = report.current_terms.clone().unwrap();
                let replaced = ReplacementChainTotals {
                    predecessor_filled_quantity: it.replaced_orders_filled_quantity.into(),
                    predecessor_fill_cost: (it.replaced_orders_filled_quantity * 10).into(),
                    total_quantity: now.quantity
                        + Decimal::from(it.replaced_orders_filled_quantity),
                    limit_price: now.limit_price,
                    stop_price: now.stop_price,
                };
                OrderReport {
                    filled_quantity: report.filled_quantity + replaced.predecessor_filled_quantity,
                    filled_cost: report.filled_cost + replaced.predecessor_fill_cost,
                    replace_chain: Some(replaced.into()),
                    ..report
                }
            }
        }
    }

    fn deliver_order_to_broker(&mut self, name: &str) {
        if self.broker_orders.iter().any(|it| it.client_id == name) {
            assert_ne!(
                self.broker_kind,
                SimulatedBrokerKind::Schwab,
                "{name} was placed twice"
            );
            return;
        }
        let order = self.book.find_order("x").unwrap();
        let (request, quantity) = (order.request.clone(), order.quantity().try_into().unwrap());
        let new = |order_type, side, is_waiting_for_entry_fill, name: &str| SimulatedBrokerOrder {
            client_id: name.to_owned(),
            order_type,
            side,
            quantity,
            is_waiting_for_entry_fill,
            ..SimulatedBrokerOrder::default()
        };
        let mut group = vec![new(request.order_type, request.side, false, name)];
        if let Some(BracketExits {
            take_profit,
            stop_loss,
        }) = request.bracket_exits
        {
            let back = request.side.opposite();
            group.extend([take_profit, stop_loss].map(|kind| new(kind, back, true, "")));
        }
        group.extend(
            request
                .oco_stop
                .map(|kind| new(kind, request.side, false, "")),
        );
        self.current_order_indices = (self.broker_orders.len()..).take(group.len()).collect();
        self.broker_orders.extend(group);
        (self.is_oco_link_lost, self.exit_orphaned_since) = (false, None);
    }

    fn send_order(&mut self) {
        let name = self.book.find_order("x").unwrap().client_id();
        self.record_event("x", OrderEvent::AboutToSend);
        if self.should_inject_fault(8) {
            return self.crash_and_restart();
        }
        if !self.should_inject_fault(8) {
            self.deliver_order_to_broker(&name);
        }
        if self.should_inject_fault(6) {
            return self.crash_and_restart();
        }
        if !self.should_inject_fault(4) {
            self.poll_order("x");
        }
    }

    fn poll_order(&mut self, id: &str) {
        let order = self.book.find_order(id).unwrap();
        let known = order.last_broker_report.clone();
        let by_name = || {
            let name = order.client_id();
            self.broker_orders
                .iter()
                .position(|it| it.client_id == name)
        };
        let at = known.as_ref().map(|report| report.id.parse().unwrap());
        let at: Option<usize> = at.or_else(by_name);
        let mut report = at.map(|at| self.build_report_with_replacements(at));
        if let Some(report) = report.as_mut().filter(|_| order.has_exit_legs()) {
            let old = known.map(|report| report.exit_legs).unwrap_or_default();
            let all: Vec<usize> = match old.is_empty() {
                true => self.current_order_indices[1..].to_vec(),
                false => old.iter().map(|leg| leg.id.parse().unwrap()).collect(),
            };
            let is_old = self.broker_kind == SimulatedBrokerKind::InteractiveBrokers
                && order.request.bracket_exits.is_some();
            report.exit_legs = match is_old && !old.is_empty() {
                // The exits are polled separately.
                true => old,
                false => all
                    .iter()
                    .map(|at| self.build_report_with_replacements(*at))
                    .collect(),
            };
        }
        let is_moved = report
            .as_ref()
            .is_some_and(|report| report.predecessor.is_some());
        if is_moved && self.should_inject_fault(3) {
            // Schwab's order list lags behind.
            return;
        }
        if let Some(event) = self.book.on_poll_result(id, report, self.now_ms) {
            self.record_event(id, event);
        }
    }

    fn poll_replaced_order(&mut self, id: &str, which: usize) {
        let predecessor = self
            .book
            .find_order(id)
            .unwrap()
            .clone_as_replaced_order(which)
            .unwrap();
        let at = predecessor.last_broker_report.unwrap().id.parse().unwrap();
        let report = Some(self.build_order_report(at));
        if let Some(event) = self
            .book
            .on_replaced_order_poll(id, which, report, self.now_ms)
        {
            self.record_event(id, event);
        }
    }

    /// Sends a request to modify an order's price.
    fn modify_order_price(&mut self, id: &str) {
        let order = self.book.find_order(id).unwrap();
        let (kind, quantity) = (
            order.pending_replacement.as_ref().unwrap().order_type,
            order.replacement_quantity(),
        );
        let at: usize = order
            .last_broker_report
            .as_ref()
            .unwrap()
            .id
            .parse()
            .unwrap();
        let is_valid = |at: &usize| {
            let it = &self.broker_orders[*at];
            it.status == BrokerOrderStatus::Open && it.filled_quantity == 0
        };
        let group: Vec<usize> = match self.broker_kind {
            SimulatedBrokerKind::Schwab => {
                let is_opened =
                    |at: &usize| self.broker_orders[*at].side == Side::Buy && !is_valid(at);
                let group = self.current_order_indices.iter().copied();
                group.filter(|at| !is_opened(at)).collect()
            }
            _ => vec![at],
        };
        if !group.iter().all(is_valid) || quantity <= Decimal::ZERO || self.should_inject_fault(6) {
            assert_eq!(self.book.on_modify_rejected(id, "not now".into()), None);
            return;
        }
        if self.should_inject_fault(6) {
            // The request is lost.
            return;
        }
        for old in group {
            let mut new = self.broker_orders[old].clone();
            if old == at {
                new.order_type = kind;
            }
            if self.broker_kind == SimulatedBrokerKind::InteractiveBrokers {
                self.is_oco_link_lost |=
                    !new.is_waiting_for_entry_fill && self.should_inject_fault(4);
                self.broker_orders[old] = new;
                continue;
            }
            if self.broker_kind == SimulatedBrokerKind::Schwab {
                new.quantity = quantity.try_into().unwrap();
            }
            let next = self.broker_orders.len();
            self.broker_orders.push(new);
            (
                self.broker_orders[old].replaced_by_order_index,
                self.broker_orders[old].status,
            ) = (Some(next), BrokerOrderStatus::Replaced);
            let matching = self
                .current_order_indices
                .iter_mut()
                .filter(|at| **at == old);
            matching.for_each(|at| *at = next);
        }
        if self.should_inject_fault(6) {
            self.crash_and_restart();
        }
    }

    fn finish_order(&mut self, at: usize, status: BrokerOrderStatus) {
        if self.broker_orders[at].status == BrokerOrderStatus::Open {
            self.broker_orders[at].status = status;
        }
    }

    fn send_cancel(&mut self, id: &str) {
        if self.book.find_order(id).unwrap().needs_cancel_for_replace() {
            self.record_event(id, OrderEvent::CancelingForReplace);
        }
        if self.should_inject_fault(4) {
            return;
        }
        let report = self
            .book
            .find_order(id)
            .unwrap()
            .last_broker_report
            .clone()
            .unwrap();
        let at: usize = report.id.parse().unwrap();
        let was_open = self.broker_orders[at].status == BrokerOrderStatus::Open;
        self.finish_order(at, BrokerOrderStatus::Canceled);
        if was_open && !self.is_oco_link_lost {
            let is_entry = self.broker_orders[at].side == Side::Buy;
            let exits = self.exit_order_indices();
            let others = exits
                .into_iter()
                .filter(|it| is_entry || self.current_order_indices.contains(&at) && *it != at);
            let others: Vec<usize> = others.collect();
            others
                .into_iter()
                .for_each(|at| self.finish_order(at, BrokerOrderStatus::Canceled));
        }
    }

    fn exit_order_indices(&self) -> Vec<usize> {
        let group = self.current_order_indices.iter().copied();
        group
            .filter(|at| self.broker_orders[*at].side == Side::Sell)
            .collect()
    }

    fn simulate_market_step(&mut self) {
        for at in self.current_order_indices.clone() {
            let it = &self.broker_orders[at];
            let is_open = it.status == BrokerOrderStatus::Open && !it.is_waiting_for_entry_fill;
            let left = it.quantity - it.filled_quantity;
            let is_due = self
                .exit_orphaned_since
                .is_none_or(|since| self.now_ms > since + MAX_ORPHAN_CANCEL_DELAY_MS);
            let is_now = self.faults_disabled || self.rng.u32(0..12) == 0;
            if !is_open || !is_due || !is_now {
                continue;
            }
            let is_full_fill = self.is_oco_link_lost || self.rng.bool();
            let quantity = if is_full_fill {
                left
            } else {
                self.rng.i64(1..=left)
            };
            let it = &mut self.broker_orders[at];
            it.filled_quantity += quantity;
            let is_filled = it.filled_quantity == it.quantity;
            if is_filled {
                it.status = BrokerOrderStatus::Filled;
            }
            if it.side == Side::Buy {
                self.shares_held += quantity;
                for at in self.exit_order_indices().into_iter().filter(|_| is_filled) {
                    self.broker_orders[at].is_waiting_for_entry_fill = false;
                }
                continue;
            }
            self.shares_held -= quantity;
            assert!(
                self.shares_held >= 0,
                "sold more than was held: {:?}",
                self.broker_orders
            );
            for other in self
                .exit_order_indices()
                .into_iter()
                .filter(|other| *other != at)
            {
                let is_open = self.broker_orders[other].status == BrokerOrderStatus::Open;
                match self.is_oco_link_lost {
                    true if is_open => self.exit_orphaned_since = Some(self.now_ms),
                    _ if is_filled || self.broker_kind == SimulatedBrokerKind::Schwab => {
                        self.finish_order(other, BrokerOrderStatus::Canceled);
                    }
                    _ if is_open => self.broker_orders[other].quantity -= quantity,
                    _ => {}
                }
            }
        }
        if self.should_inject_fault(2_000) {
            // The market closes.
            self.exit_order_indices()
                .into_iter()
                .for_each(|at| self.finish_order(at, BrokerOrderStatus::Expired));
        }
    }

    /// Cancels or reprices a random leg, as a user might.
    fn perform_random_user_action(&mut self) {
        let id = ["x", "x.profit", "x.loss"][self.rng.usize(0..3)];
        let Some(order) = self.book.find_order(id).filter(|it| !it.state.is_final()) else {
            return;
        };
        let price = self.rng.i64(1..=9);
        let terms = ReplaceRequest {
            order_type: order
                .request
                .order_type
                .with_prices(Some((85 + price).into()), Some((125 + price).into())),
            quantity: order.request.quantity,
            send_deadline_ms: self.now_ms + self.rng.u64(0..100_000),
        };
        match self.rng.u32(0..12) {
            0 => self.record_event(id, OrderEvent::CancelRequested),
            _ if order.is_redundant_replacement(&terms)
                || order.replace_blocked_reason(&terms).is_some() => {}
            _ => self.record_event(id, OrderEvent::ReplaceRequested(terms)),
        }
    }

    fn deliver_next_notification(&mut self) {
        if let Some(notification) = self.book.next_notification().cloned() {
            self.delivered_notifications.push(notification.clone());
            self.record_event(
                &notification.order_id,
                OrderEvent::NotificationDelivered(notification.id),
            );
        }
    }

    fn tick(&mut self) {
        self.simulate_market_step();
        self.deliver_next_notification();
        match self.book.next_action(self.now_ms) {
            NextAction::Idle => self.now_ms += 1_000,
            NextAction::WaitUntil(at) => self.now_ms = at.min(self.now_ms + 5_000),
            NextAction::RunNow(id, step) => {
                self.book.record_action_attempt(&id, step, self.now_ms);
                match step {
                    OrderAction::RefuseAfterSendDeadline(reason) => {
                        self.record_event(&id, OrderEvent::RefusedByTrader(reason.into()))
                    }
                    OrderAction::CancelOrphanedExitLeg => {
                        self.record_event(&id, OrderEvent::CancelRequested)
                    }
                    OrderAction::Send => {
                        assert_eq!(id, "x", "an exit is never sent by itself");
                        self.send_order();
                    }
                    OrderAction::Cancel => self.send_cancel(&id),
                    _ if self.should_inject_fault(4) => {}
                    // These scenarios restore no backup.
                    OrderAction::LookUpStoredOrder => drop(self.book.on_lookup_result(&id, None)),
                    OrderAction::Poll => self.poll_order(&id),
                    OrderAction::PollReplacedOrder(which) => self.poll_replaced_order(&id, which),
                    OrderAction::ModifyPricesInPlace => self.modify_order_price(&id),
                    OrderAction::CheckEnoughSharesToClose => {
                        let position = self.shares_held.into();
                        let event = self.book.check_position_covers_order(
                            &id,
                            position,
                            Decimal::ZERO,
                            self.now_ms,
                        );
                        event
                            .into_iter()
                            .for_each(|event| self.record_event(&id, event));
                    }
                }
                self.now_ms += self.rng.u64(0..50);
            }
        }
        if !self.book.symbols_to_cover(self.now_ms).is_empty() {
            let held = [("AAPL".into(), self.shares_held.into())].into();
            let view = BrokerView {
                held,
                ..BrokerView::default()
            };
            for (id, event) in self.book.review_coverage(&view, self.now_ms).events {
                self.record_event(&id, event);
            }
        }
        self.assert_stop_active_or_user_warned();
    }

    /// Asserts that a position without its requested stop leads to a warning in time.
    fn assert_stop_active_or_user_warned(&mut self) {
        let is_stop = |at: &usize| {
            let it = &self.broker_orders[*at];
            it.status == BrokerOrderStatus::Open && it.order_type.is_stop()
        };
        let is_given_up = |record: &JournalRecord| record.event == OrderEvent::CancelRequested;
        let is_warning = |notification: &OrderNotification| {
            matches!(
                notification.kind,
                NotificationKind::PositionUnprotected(_) | NotificationKind::Failed(_)
            )
        };
        let is_fine = self.shares_held == 0
            || self.broker_orders.is_empty()
            || self.current_order_indices.iter().any(is_stop)
            || self.journal.iter().any(is_given_up)
            || self.delivered_notifications.iter().any(is_warning);
        match self.position_unprotected_since {
            _ if is_fine => self.position_unprotected_since = None,
            None => self.position_unprotected_since = Some(self.now_ms),
            Some(since) => assert!(
                self.now_ms < since + MAX_LOST_STOP_WARNING_DELAY_MS,
                "no warning about the lost stop: {:?} {:?}",
                self.broker_orders,
                self.book
            ),
        }
    }

    /// Asserts that each filled share was notified exactly once.
    fn assert_fills_notified_once(&self) {
        let mut known = BTreeSet::new();
        let mut sums: BTreeMap<&str, Decimal> = BTreeMap::new();
        for notification in &self.delivered_notifications {
            assert!(
                known.insert(&notification.id),
                "{notification:?} was notified twice"
            );
            if let NotificationKind::Filled(traded) = notification.kind {
                let sum = sums.entry(&notification.order_id).or_default();
                *sum += traded.quantity;
                assert_eq!(
                    *sum, traded.cumulative_quantity,
                    "neither a gap nor an overlap"
                );
            }
        }
        let filled: i64 = self.broker_orders.iter().map(|it| it.filled_quantity).sum();
        let notified: Decimal = sums.values().sum();
        assert_eq!(
            notified,
            filled.into(),
            "{:?} {:?}",
            self.delivered_notifications,
            self.broker_orders
        );
    }
}

/// Runs all scenarios against one broker. Returns the number of replacements, orphaned exits and
/// lost-stop warnings.
fn run_scenarios(broker: SimulatedBrokerKind) -> [usize; 3] {
    let mut counts = [0; 3];
    for seed in 0..SCENARIO_COUNT {
        let mut scenario = OcoSimulation::new(broker, seed, seed % 2 == 0);
        for _ in 0..200 {
            scenario.tick();
            match scenario.rng.u32(0..80) {
                0 => scenario.crash_and_restart(),
                1..5 => scenario.perform_random_user_action(),
                _ => {}
            }
        }
        scenario.faults_disabled = true;
        let is_open = |scenario: &OcoSimulation| {
            let is_open = |it: &SimulatedBrokerOrder| it.status == BrokerOrderStatus::Open;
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
        scenario.assert_fills_notified_once();
        let notified = |what: &dyn Fn(&NotificationKind) -> bool| {
            let notified = scenario.delivered_notifications.iter();
            notified
                .filter(|notification| what(&notification.kind))
                .count()
        };
        counts[0] += scenario
            .broker_orders
            .iter()
            .filter(|it| it.replaced_by_order_index.is_some())
            .count();
        counts[1] += usize::from(scenario.exit_orphaned_since.is_some());
        counts[2] += notified(&|what| matches!(what, NotificationKind::PositionUnprotected(_)));
    }
    counts
}

#[test]
fn alpaca_closes_position_once_and_reports_lost_stops() {
    let [moved, _, unprotected] = run_scenarios(SimulatedBrokerKind::Alpaca);
    assert!(moved > 100 && unprotected > 10, "{moved} {unprotected}");
}

#[test]
fn ibkr_closes_position_once_and_reports_lost_stops() {
    let [_, orphaned, unprotected] = run_scenarios(SimulatedBrokerKind::InteractiveBrokers);
    assert!(
        orphaned > 10 && unprotected > 10,
        "{orphaned} {unprotected}"
    );
}

#[test]
fn schwab_closes_position_once_and_reports_lost_stops() {
    let [moved, _, unprotected] = run_scenarios(SimulatedBrokerKind::Schwab);
    assert!(moved > 100 && unprotected > 10, "{moved} {unprotected}");
}
