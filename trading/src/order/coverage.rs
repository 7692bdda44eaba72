//! PURE: whether a stop is in force at the broker, and what its user has been warned of.

use rust_decimal::Decimal;
use tidings_trading_common::order_types::TimeInForce;

use super::{
    ListedOrder, NotificationKind, Order, OrderNotification, OrderReport, OrderRequest, OrderState,
    repeated_suffix,
};

#[derive(Clone, Debug, Default)]
pub(super) struct CoverageState {
    /// Quantity of the last warning, until the stop is active again.
    warned_quantity: Decimal,
    /// Number of findings, which makes the ids of warnings unique.
    finding_count: u32,
    /// Whether the stop has ended, and nothing more is to be reported of its shares.
    is_dismissed: bool,
    /// The quantity that the user asked for, and a smaller one that the stop may have instead.
    pub(super) wanted_and_smaller_quantity: Option<(Decimal, Decimal)>,
    /// Late fills of replaced entries. They have no exits, and are warned of as they arrive.
    pub(super) late_filled_quantity: Decimal,
}

impl Order {
    /// Returns whether the broker keeps the order open without working it.
    pub(crate) fn is_suspended(&self) -> bool {
        let is_day_order = self.request.time_in_force == TimeInForce::Day;
        let report = self.last_broker_report.as_ref();
        report.is_some_and(|it| it.is_suspended(is_day_order, self.is_exit_leg))
    }

    /// Returns whether the order has fewer shares at a higher price than when it was placed.
    pub(crate) fn shows_reverse_split(&self) -> bool {
        let price = |it: &OrderRequest| it.order_type.stop_price().or(it.order_type.limit_price());
        let original = self.original_request();
        self.request.quantity < original.quantity && price(&self.request) > price(original)
    }

    /// Returns whether this take-profit has the status that it had before its entry filled.
    pub(crate) fn may_await_entry(&self) -> bool {
        let report = self.last_broker_report.as_ref();
        report.is_some_and(|it| it.has_status(&["held", "AWAITING_PARENT_ORDER", "PreSubmitted"]))
    }

    /// Returns whether the order was canceled for a replacement that the broker does not have.
    pub(crate) fn lacks_replacement(&self) -> bool {
        self.last_broker_report.is_none() && !self.replaced_orders.is_empty()
    }

    /// Returns by how many shares the stop is smaller than the user asked for.
    pub(crate) fn missing_quantity(&self) -> Decimal {
        let sizes = self.coverage.wanted_and_smaller_quantity;
        let sizes = sizes.filter(|(_, smaller)| *smaller == self.request.quantity);
        sizes.map_or(Decimal::ZERO, |(wanted, smaller)| wanted - smaller)
    }

    /// Records that the stop is too small by `missing` shares, until its quantity changes.
    pub(crate) fn set_missing_quantity(&mut self, missing: Decimal) {
        let quantity = self.request.quantity;
        self.coverage.wanted_and_smaller_quantity =
            Some((quantity.saturating_add(missing), quantity));
    }

    pub(crate) fn late_filled_quantity(&self) -> Decimal {
        self.coverage.late_filled_quantity
    }

    pub(crate) fn warned_quantity(&self) -> Decimal {
        self.coverage.warned_quantity
    }

    pub(crate) fn is_gap_dismissed(&self) -> bool {
        self.coverage.is_dismissed && self.state.is_final()
    }

    /// Records that nothing more is to be reported of the shares that lack this stop.
    pub(crate) fn dismiss_gap(&mut self) {
        if !self.missing_quantity().is_zero() {
            self.coverage.wanted_and_smaller_quantity = None;
        }
        self.coverage.warned_quantity = Decimal::ZERO;
        self.coverage.is_dismissed = self.state.is_final();
    }

    pub(crate) fn rearm_unprotected_warning(&mut self) {
        (self.coverage.warned_quantity, self.coverage.is_dismissed) = (Decimal::ZERO, false);
    }

    /// Records a warning of which an earlier release journaled only the delivery.
    pub(crate) fn record_legacy_warning(&mut self) {
        self.coverage.finding_count = self.coverage.finding_count.max(1);
        self.coverage.is_dismissed = self.state.is_final();
    }

    pub(super) fn apply_unprotected(
        &mut self,
        quantity: Decimal,
        at: u64,
    ) -> Option<OrderNotification> {
        let suffix = repeated_suffix("unprotected", self.coverage.finding_count);
        self.coverage.finding_count += 1;
        if quantity.is_zero() {
            self.dismiss_gap();
            return None;
        }
        self.coverage.warned_quantity = quantity;
        Some(self.build_notification(&suffix, at, NotificationKind::PositionUnprotected(quantity)))
    }

    /// Returns the `reason` of a warning, which must not make an open order look failed.
    pub(crate) fn unprotected_reason(&self) -> &'static str {
        match self.state {
            OrderState::Working => "the order is still open, but these shares have no active stop",
            state if state.is_final() => "the position has lost its stop",
            _ => "the stop is not at the broker yet",
        }
    }
}

impl ListedOrder {
    /// Returns whether this is a stop in force. A linked stop may be waiting for its entry.
    pub(crate) fn is_active_stop(&self) -> bool {
        (self.stop_price.is_some() || self.trail_offset.is_some())
            && self.oco_group_id.is_none()
            && !self.report.is_suspended(self.time_in_force == "day", false)
    }
}

impl OrderReport {
    /// Returns whether the status is that of an open order which cannot execute. Alpaca shows the
    /// stop of a bracket or pair as `held` even while it is in force.
    fn is_suspended(&self, is_day_order: bool, is_leg: bool) -> bool {
        self.has_status(&[
            "suspended",
            "AWAITING_PARENT_ORDER",
            "AWAITING_MANUAL_REVIEW",
        ]) || self.has_status(&["pending_new", "PendingSubmit"])
            || is_day_order && self.has_status(&["done_for_day", "calculated"])
            || !is_leg && self.has_status(&["held"])
    }

    pub(super) fn is_pending_replace(&self) -> bool {
        self.has_status(&["pending_replace", "PENDING_REPLACE"])
    }

    fn has_status(&self, statuses: &[&str]) -> bool {
        statuses.iter().any(|it| self.raw_status.starts_with(it))
    }
}
