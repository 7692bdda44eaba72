//! PURE: an order's predecessors, the broker orders that were replaced on its behalf.
//!
//! Brokers treat a cancel as final, yet users have seen fills arrive afterwards. Predecessors are
//! therefore polled for a while, and their late fills count. This includes orders that the broker
//! itself replaced.

use std::ops::Add;

use rust_decimal::Decimal;

use super::{
    Execution, FillTotals, MAX_IN_FLIGHT_MS, NotificationKind, Order, OrderNotification,
    OrderReport, OrderState, ReplaceRequest, incremental_cost,
};

/// Times after an order's end at which it is polled for late fills.
const LATE_FILL_POLL_DELAYS_MS: [u64; 5] = [1_000, 4_000, 15_000, 45_000, 120_000];

#[derive(Clone, Debug)]
pub(super) struct Predecessor {
    /// Last report from the broker.
    pub(super) report: OrderReport,
    /// Quantity for which this broker order was placed.
    pub(super) quantity: Decimal,
    pub(super) ended_at: u64,
    /// Number of polls since the order ended. This and `needs_poll` are not persisted.
    pub(super) poll_count: u32,
    needs_poll: bool,
}

/// Returns when to poll an ended order next for late fills, or `None` if polling is over.
pub(super) fn next_late_fill_poll(ended_at: u64, poll_count: u32, now: u64) -> Option<u64> {
    let at = ended_at + LATE_FILL_POLL_DELAYS_MS.get(poll_count as usize)?;
    // The poll count is lost on restart, so skip polls that are long overdue.
    (now < at + MAX_IN_FLIGHT_MS).then_some(at)
}

impl Predecessor {
    pub(super) fn new(report: OrderReport, quantity: Decimal, ended_at: u64) -> Self {
        Self {
            report,
            quantity,
            ended_at,
            poll_count: 0,
            needs_poll: false,
        }
    }
}

impl Order {
    /// Returns the total fills of all predecessors.
    pub(super) fn predecessor_fills(&self) -> FillTotals {
        let all = self
            .predecessors
            .iter()
            .map(|predecessor| predecessor.report.fills());
        all.fold(FillTotals::default(), Add::add)
    }

    /// Returns the time and index of the next predecessor poll.
    pub(super) fn next_predecessor_poll(&self, now: u64) -> Option<(u64, usize)> {
        let last = self.predecessors.len().checked_sub(1)?;
        let all = self.predecessors.iter().enumerate();
        let next = all.filter_map(|(index, predecessor)| {
            // The last predecessor must be polled once before its replacement is sent.
            let is_needed =
                index == last && self.state == OrderState::Queued && predecessor.poll_count == 0;
            match predecessor.needs_poll {
                true => Some((0, index)),
                false if is_needed => {
                    Some((predecessor.ended_at + LATE_FILL_POLL_DELAYS_MS[0], index))
                }
                false => Some((
                    next_late_fill_poll(predecessor.ended_at, predecessor.poll_count, now)?,
                    index,
                )),
            }
        });
        next.min()
    }

    /// Returns whether a report is for a new broker order that replaced the current one.
    pub(super) fn is_broker_replacement(&self, report: &OrderReport) -> bool {
        let report = self.last_report.as_ref().zip(report.predecessor.as_ref());
        report.is_some_and(|(report, old)| report.id == old.id)
    }

    /// Makes the current broker order a predecessor if the report shows that it was replaced.
    pub(super) fn apply_broker_replacement(&mut self, report: &OrderReport, at: u64) {
        if self.is_broker_replacement(report)
            && let Some(old) = report.predecessor.as_deref()
        {
            let predecessor = Predecessor::new(old.clone(), self.quantity(), at);
            self.predecessors.push(predecessor);
            self.sent_quantity = None;
        }
    }

    /// Returns a copy of the order as it was at predecessor `index`, for polling.
    pub(crate) fn as_predecessor(&self, index: usize) -> Option<Self> {
        let predecessor = self.predecessors.get(index)?;
        let mut order = self.clone();
        order.predecessors.truncate(index);
        order.sent_quantity = Some(predecessor.quantity);
        order.last_report = Some(predecessor.report.clone());
        Some(order)
    }

    /// Records a poll of a predecessor. Returns whether the report shows new fills.
    pub(crate) fn record_predecessor_poll(
        &mut self,
        index: usize,
        report: Option<&OrderReport>,
    ) -> bool {
        let Some(predecessor) = self.predecessors.get_mut(index) else {
            return false;
        };
        predecessor.poll_count += 1;
        predecessor.needs_poll = false;
        report.is_some_and(|report| {
            report.id == predecessor.report.id && report.filled > predecessor.report.filled
        })
    }

    /// Returns the listed reports of predecessors that show more fills than are known.
    pub(crate) fn late_filled_predecessors<'a>(
        &self,
        listed: impl Fn(&str) -> Option<&'a OrderReport>,
    ) -> impl Iterator<Item = OrderReport> {
        self.predecessors.iter().filter_map(move |predecessor| {
            // The list shows only an order's own fills, not those of its replace chain.
            let is_unchained = predecessor.report.replace_chain.is_none();
            let listed = listed(&predecessor.report.id).filter(|_| is_unchained)?;
            (listed.filled > predecessor.report.filled).then(|| listed.clone())
        })
    }

    /// Schedules an immediate poll of the predecessor with this broker id. Returns whether there is
    /// one.
    pub(crate) fn poll_predecessor_now(&mut self, id: &str) -> bool {
        let predecessor = self
            .predecessors
            .iter_mut()
            .find(|predecessor| predecessor.report.id == id);
        predecessor
            .map(|predecessor| predecessor.needs_poll = true)
            .is_some()
    }

    /// Applies a predecessor's late fill, and returns the notifications.
    pub(super) fn apply_late_fill(
        &mut self,
        index: usize,
        report: &OrderReport,
        at: u64,
    ) -> Vec<OrderNotification> {
        let predecessor = &mut self.predecessors[index];
        let (before, after) = (predecessor.report.fills(), report.fills());
        if after.quantity <= before.quantity {
            return vec![];
        }
        predecessor.report = report.clone();
        let quantity = after.quantity - before.quantity;
        self.filled += quantity;
        self.cost += after.cost - before.cost;
        let filled = NotificationKind::Filled(Execution {
            quantity,
            cost: incremental_cost(before, after, report.is_cost_from_average),
            filled: self.filled,
            filled_at: report.filled_at,
        });
        let mut notifications = vec![self.notification(&self.fill_key(), at, filled)];
        if self.request.exits.is_some() {
            // The exits for these shares were canceled with the predecessor.
            let name = format!("unprotected:{}", self.fill_key());
            notifications.push(self.notification(
                &name,
                at,
                NotificationKind::Unprotected(quantity),
            ));
        }
        self.reduce_after_late_fill();
        notifications
    }

    /// Shrinks or completes the current order if a late fill would otherwise overfill it.
    fn reduce_after_late_fill(&mut self) {
        let is_enough = self.filled >= self.request.quantity;
        match self.state {
            OrderState::Queued if is_enough => self.state = OrderState::Filled,
            OrderState::Unknown | OrderState::Working if self.pending_replace.is_none() => {
                let all = self.predecessor_fills().quantity + self.quantity();
                self.pending_replace = (all > self.request.quantity).then_some(ReplaceRequest {
                    kind: self.request.kind,
                    quantity: self.request.quantity,
                    valid_until: u64::MAX,
                });
            }
            _ => {}
        }
    }
}
