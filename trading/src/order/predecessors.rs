//! PURE: an order's predecessors, the broker orders that were replaced on its behalf.
//!
//! Brokers treat a cancel as final, yet users have seen fills arrive afterwards. Predecessors are
//! therefore polled for a while, and their late fills count. This includes orders that the broker
//! itself replaced.

use std::ops::Add;

use rust_decimal::Decimal;

use super::{
    Execution, FillTotals, MAX_REQUEST_IN_FLIGHT_MS, NotificationKind, Order, OrderNotification,
    OrderReport, OrderState, ReplaceRequest, incremental_fill_cost,
};

/// Times after an order's end at which it is polled for late fills.
const LATE_FILL_POLL_DELAYS_MS: [u64; 5] = [1_000, 4_000, 15_000, 45_000, 120_000];

#[derive(Clone, Debug)]
pub(super) struct ReplacedBrokerOrder {
    /// Last report from the broker.
    pub(super) last_report: OrderReport,
    /// Quantity for which this broker order was placed.
    pub(super) quantity: Decimal,
    pub(super) ended_at: u64,
    /// Number of polls since the order ended. This and `needs_poll` are not persisted.
    pub(super) poll_count: u32,
    needs_poll: bool,
}

/// Returns when to poll an ended order next for late fills, or `None` if polling is over.
pub(super) fn next_late_fill_poll_time(ended_at: u64, poll_count: u32, now: u64) -> Option<u64> {
    let at = ended_at + LATE_FILL_POLL_DELAYS_MS.get(poll_count as usize)?;
    // The poll count is lost on restart, so skip polls that are long overdue.
    (now < at + MAX_REQUEST_IN_FLIGHT_MS).then_some(at)
}

impl ReplacedBrokerOrder {
    pub(super) fn new(last_report: OrderReport, quantity: Decimal, ended_at: u64) -> Self {
        Self {
            last_report,
            quantity,
            ended_at,
            poll_count: 0,
            needs_poll: false,
        }
    }
}

impl Order {
    /// Returns the total fills of the earlier broker orders that this order replaced.
    pub(super) fn replaced_order_fills(&self) -> FillTotals {
        let all = self
            .replaced_orders
            .iter()
            .map(|predecessor| predecessor.last_report.fill_totals());
        all.fold(FillTotals::default(), Add::add)
    }

    /// Returns when to poll a replaced broker order next for late fills, and its index in
    /// `predecessors`.
    pub(super) fn next_replaced_order_poll(&self, now: u64) -> Option<(u64, usize)> {
        let last = self.replaced_orders.len().checked_sub(1)?;
        let all = self.replaced_orders.iter().enumerate();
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
                    next_late_fill_poll_time(predecessor.ended_at, predecessor.poll_count, now)?,
                    index,
                )),
            }
        });
        next.min()
    }

    /// Returns whether a report is for a new broker order that replaced the current one.
    pub(super) fn is_replaced_by_reported_order(&self, report: &OrderReport) -> bool {
        let report = self
            .last_broker_report
            .as_ref()
            .zip(report.predecessor.as_ref());
        report.is_some_and(|(report, old)| report.id == old.id)
    }

    /// Moves the current broker order to `predecessors` if the report shows that it was replaced.
    pub(super) fn apply_broker_replacement(&mut self, report: &OrderReport, at: u64) {
        if self.is_replaced_by_reported_order(report)
            && let Some(old) = report.predecessor.as_deref()
        {
            let predecessor = ReplacedBrokerOrder::new(old.clone(), self.quantity(), at);
            self.replaced_orders.push(predecessor);
            self.sent_quantity = None;
        }
    }

    /// Returns a copy of the order in which the replaced broker order at `index` is the current
    /// one, so that it can be polled.
    pub(crate) fn clone_as_replaced_order(&self, index: usize) -> Option<Self> {
        let predecessor = self.replaced_orders.get(index)?;
        let mut order = self.clone();
        order.replaced_orders.truncate(index);
        order.sent_quantity = Some(predecessor.quantity);
        order.last_broker_report = Some(predecessor.last_report.clone());
        Some(order)
    }

    /// Records a poll of a predecessor. Returns whether the report shows new fills.
    pub(crate) fn record_replaced_order_poll(
        &mut self,
        index: usize,
        report: Option<&OrderReport>,
    ) -> bool {
        let Some(predecessor) = self.replaced_orders.get_mut(index) else {
            return false;
        };
        predecessor.poll_count += 1;
        predecessor.needs_poll = false;
        report.is_some_and(|report| {
            report.id == predecessor.last_report.id
                && report.filled_quantity > predecessor.last_report.filled_quantity
        })
    }

    /// Returns the listed reports of predecessors that show more fills than are known.
    pub(crate) fn replaced_orders_with_late_fills<'a>(
        &self,
        listed: impl Fn(&str) -> Option<&'a OrderReport>,
    ) -> impl Iterator<Item = OrderReport> {
        self.replaced_orders.iter().filter_map(move |predecessor| {
            // The list shows only an order's own fills, not those of its replace chain.
            let is_unchained = predecessor.last_report.replace_chain.is_none();
            let listed = listed(&predecessor.last_report.id).filter(|_| is_unchained)?;
            (listed.filled_quantity > predecessor.last_report.filled_quantity)
                .then(|| listed.clone())
        })
    }

    /// Schedules an immediate poll of the predecessor with this broker id. Returns whether there is
    /// one.
    pub(crate) fn schedule_replaced_order_poll(&mut self, id: &str) -> bool {
        let predecessor = self
            .replaced_orders
            .iter_mut()
            .find(|predecessor| predecessor.last_report.id == id);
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
        let predecessor = &mut self.replaced_orders[index];
        let (before, after) = (predecessor.last_report.fill_totals(), report.fill_totals());
        if after.quantity <= before.quantity {
            return vec![];
        }
        predecessor.last_report = report.clone();
        let quantity = after.quantity - before.quantity;
        self.filled_quantity += quantity;
        self.filled_cost += after.cost - before.cost;
        let filled = NotificationKind::Filled(Execution {
            quantity,
            cost: incremental_fill_cost(before, after, report.is_cost_from_average),
            cumulative_quantity: self.filled_quantity,
            filled_at: report.filled_at,
        });
        let mut notifications =
            vec![self.build_notification(&self.fill_notification_id_suffix(), at, filled)];
        if self.request.bracket_exits.is_some() {
            // The exits for these shares were canceled with the predecessor.
            self.coverage.late_filled_quantity += quantity;
            let name = format!("unprotected:{}", self.fill_notification_id_suffix());
            notifications.push(self.build_notification(
                &name,
                at,
                NotificationKind::PositionUnprotected(quantity),
            ));
        }
        self.reduce_quantity_after_late_fill();
        notifications
    }

    /// Shrinks or completes the current order if a late fill would otherwise overfill it.
    fn reduce_quantity_after_late_fill(&mut self) {
        let is_enough = self.filled_quantity >= self.request.quantity;
        match self.state {
            OrderState::Queued if is_enough => self.state = OrderState::Filled,
            OrderState::SentUnconfirmed | OrderState::Working
                if self.pending_replacement.is_none() =>
            {
                let all = self.replaced_order_fills().quantity + self.quantity();
                self.pending_replacement =
                    (all > self.request.quantity).then_some(ReplaceRequest {
                        order_type: self.request.order_type,
                        quantity: self.request.quantity,
                        send_deadline_ms: u64::MAX,
                    });
            }
            _ => {}
        }
    }
}
