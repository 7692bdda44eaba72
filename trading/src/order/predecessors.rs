//! PURE: former orders at the broker, in whose place others were put for one order of ours.
//!
//! Brokers call an order canceled for good, and yet people have seen fills come after that. So such orders are looked
//! at for a while, and what they have filled counts. So it is with those that the broker itself has replaced.

use std::ops::Add;

use rust_decimal::Decimal;

use super::{
    Execution, FillTotals, MAX_IN_FLIGHT_MS, NotificationKind, Order, OrderNotification,
    OrderReport, OrderState, ReplaceRequest, incremental_cost,
};

/// So long after its end an order is looked at again, in ms.
const LATE_FILL_POLL_DELAYS_MS: [u64; 5] = [1_000, 4_000, 15_000, 45_000, 120_000];

#[derive(Clone, Debug)]
pub(super) struct Predecessor {
    /// The last that the broker said of it.
    pub(super) report: OrderReport,
    /// For how much it was.
    pub(super) quantity: Decimal,
    pub(super) ended_at: u64,
    /// What is not kept: how often it was looked at since then, and whether something has happened to it.
    pub(super) poll_count: u32,
    needs_poll: bool,
}

/// When an order is looked at next that ended then and was looked at so often since.
pub(super) fn next_late_fill_poll(ended_at: u64, poll_count: u32, now: u64) -> Option<u64> {
    let at = ended_at + LATE_FILL_POLL_DELAYS_MS.get(poll_count as usize)?;
    // After a restart, nobody knows how often it was looked at.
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
    /// What it has filled as another order.
    pub(super) fn predecessor_fills(&self) -> FillTotals {
        let all = self
            .predecessors
            .iter()
            .map(|predecessor| predecessor.report.fills());
        all.fold(FillTotals::default(), Add::add)
    }

    /// Which former one is to be looked at, and when.
    pub(super) fn next_predecessor_poll(&self, now: u64) -> Option<(u64, usize)> {
        let last = self.predecessors.len().checked_sub(1)?;
        let all = self.predecessors.iter().enumerate();
        let next = all.filter_map(|(index, predecessor)| {
            // Before anything takes its place.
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

    /// Whether a view is that of another order, which the broker has put in its place.
    pub(super) fn is_broker_replacement(&self, report: &OrderReport) -> bool {
        let report = self.last_report.as_ref().zip(report.predecessor.as_ref());
        report.is_some_and(|(report, old)| report.id == old.id)
    }

    /// Takes in that it is another order there, if that is so.
    pub(super) fn apply_broker_replacement(&mut self, report: &OrderReport, at: u64) {
        if self.is_broker_replacement(report)
            && let Some(old) = report.predecessor.as_deref()
        {
            let predecessor = Predecessor::new(old.clone(), self.quantity(), at);
            self.predecessors.push(predecessor);
            self.sent_quantity = None;
        }
    }

    /// As which order the broker knows a former one.
    pub(crate) fn as_predecessor(&self, index: usize) -> Option<Self> {
        let predecessor = self.predecessors.get(index)?;
        let mut order = self.clone();
        order.predecessors.truncate(index);
        order.sent_quantity = Some(predecessor.quantity);
        order.last_report = Some(predecessor.report.clone());
        Some(order)
    }

    /// Takes in that a former one was looked at; says whether there is something new.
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

    /// Those former ones of which a list says that more is filled than is known.
    pub(crate) fn late_filled_predecessors<'a>(
        &self,
        listed: impl Fn(&str) -> Option<&'a OrderReport>,
    ) -> impl Iterator<Item = OrderReport> {
        self.predecessors.iter().filter_map(move |predecessor| {
            // The list has the order alone, and not what it had replaced.
            let is_unchained = predecessor.report.replace_chain.is_none();
            let listed = listed(&predecessor.report.id).filter(|_| is_unchained)?;
            (listed.filled > predecessor.report.filled).then(|| listed.clone())
        })
    }

    /// Has a former one looked at at once, if it has this name at the broker.
    pub(crate) fn poll_predecessor_now(&mut self, id: &str) -> bool {
        let predecessor = self
            .predecessors
            .iter_mut()
            .find(|predecessor| predecessor.report.id == id);
        predecessor
            .map(|predecessor| predecessor.needs_poll = true)
            .is_some()
    }

    /// Takes in what a former one has filled after its end.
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
            // Those of that part have ended with it.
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

    /// Less is wanted of what is in its place, if that would be too much.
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
