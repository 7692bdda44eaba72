//! PURE: applies events and broker reports to an order.

use super::{
    BrokerOrderStatus, Execution, FillTotals, MAX_REQUEST_IN_FLIGHT_MS, NotificationKind, Order,
    OrderEvent, OrderNotification, OrderReport, OrderState, ReplaceRequest, ReplacedBrokerOrder,
    incremental_fill_cost,
};

/// Maximum time that a replacement waits to be sent, unless it is a protective stop.
const REPLACEMENT_SEND_TIMEOUT_MS: u64 = 24 * 3_600_000;

impl Order {
    /// Applies an event, and returns the resulting notifications.
    pub(crate) fn apply_event(&mut self, event: &OrderEvent, at: u64) -> Vec<OrderNotification> {
        self.updated_at = at;
        match event {
            OrderEvent::AboutToSend => {
                self.sent_quantity = Some(self.quantity());
                self.send_count += 1;
                self.sent_at = at;
                (
                    self.poll_count,
                    self.missing_at_broker_since,
                    self.send_delay_reason,
                ) = (0, None, None);
                self.state = OrderState::SentUnconfirmed;
            }
            OrderEvent::ReportedByBroker(report) => return self.apply_broker_report(report, at),
            OrderEvent::RejectedByBroker(reason)
                if self.state == OrderState::SentUnconfirmed && self.send_count == 1 =>
            {
                return vec![self.mark_failed(OrderState::RejectedByBroker, reason.clone(), at)];
            }
            // An earlier send may have been accepted and caused this rejection, so keep polling.
            OrderEvent::RejectedByBroker(reason) => {
                self.resend_rejection_reason = Some(reason.clone())
            }
            OrderEvent::RefusedByTrader(reason) if self.state == OrderState::Queued => {
                return vec![self.mark_failed(OrderState::RefusedByTrader, reason.clone(), at)];
            }
            OrderEvent::NotPlaced
                if matches!(
                    self.state,
                    OrderState::SentUnconfirmed | OrderState::Working
                ) =>
            {
                (self.declared_not_placed_at, self.pending_replacement) = (at, None);
                if self.filled_quantity >= self.request.quantity {
                    // The predecessors have filled the whole quantity.
                    self.state = OrderState::Filled;
                    return vec![];
                }
                let reason = match (
                    self.resend_rejection_reason.clone(),
                    self.send_delay_reason.take(),
                ) {
                    (Some(reason), _) => reason,
                    (None, Some(delay)) => format!("the broker does not have it: {delay}"),
                    (None, None) => "the broker does not have it".into(),
                };
                let notifications = vec![self.mark_failed(OrderState::NotPlaced, reason, at)];
                return if self.is_cancel_requested {
                    vec![]
                } else {
                    notifications
                };
            }
            OrderEvent::CancelRequested => {
                (self.is_cancel_requested, self.remedy.is_canceling) = (true, false);
                self.schedule_immediate_poll();
                if self.state == OrderState::Queued {
                    self.state = OrderState::Canceled;
                }
            }
            OrderEvent::SendNotDelivered(reason)
                if self.state == OrderState::SentUnconfirmed && self.send_count == 1 =>
            {
                (self.send_count, self.state, self.sent_quantity) = (0, OrderState::Queued, None);
                self.undelivered_send_count += 1;
                self.send_delay_reason = Some(reason.clone());
            }
            OrderEvent::SendUnanswered(reason) => self.send_delay_reason = Some(reason.clone()),
            OrderEvent::AmbiguousMatch(ids)
                if self.state == OrderState::SentUnconfirmed || self.is_unsent() =>
            {
                self.assume_sent();
                (self.state, self.manually_resolved_broker_id) = (OrderState::NeedsReview, None);
                self.failure_reason = Some(match &ids[..] {
                    [] => "the broker does not have the order that was specified".into(),
                    [id] => format!("the broker order {id} may be this one"),
                    ids => format!("several broker orders match: {}", ids.join(", ")),
                });
            }
            OrderEvent::ManuallyResolved(id)
                if matches!(
                    self.state,
                    OrderState::SentUnconfirmed | OrderState::NeedsReview
                ) =>
            {
                self.failure_reason = None;
                let Some(id) = id else {
                    self.declared_not_placed_at = at;
                    let reason = "the broker does not have it (resolved manually)";
                    return vec![self.mark_failed(OrderState::NotPlaced, reason.into(), at)];
                };
                (self.manually_resolved_broker_id, self.state) =
                    (Some(id.clone()), OrderState::SentUnconfirmed);
                self.schedule_immediate_poll();
            }
            OrderEvent::ReplaceRequested(terms) if self.state == OrderState::Queued => {
                self.apply_replacement_terms(terms)
            }
            OrderEvent::ReplaceRequested(terms) if !self.state.is_final() => {
                self.withdraw_remedy();
                if terms.quantity != self.request.quantity {
                    self.coverage.wanted_and_smaller_quantity = None;
                }
                (self.is_modify_unsupported, self.has_enough_shares_to_close) = (false, false);
                (self.pending_replacement, self.replace_requested_at) = (Some(terms.clone()), at);
                (self.modify_rejection_reason, self.failure_reason) = (None, None);
                self.schedule_immediate_poll();
                if !self.is_canceling_for_replace {
                    self.cancel_sent_at = 0;
                }
            }
            OrderEvent::CancelingForReplace => self.is_canceling_for_replace = true,
            OrderEvent::RefusedByTrader(reason) if self.pending_replacement.is_some() => {
                (self.pending_replacement, self.failure_reason) = (None, Some(reason.clone()));
            }
            OrderEvent::FillsCorrected(report) => return self.apply_fill_correction(report, at),
            OrderEvent::ReplacementFailed(reason) => {
                return Vec::from_iter(self.abandon_replacement(reason, at));
            }
            OrderEvent::ExcessExit(found) => return Vec::from_iter(self.apply_excess(found, at)),
            OrderEvent::Reopened(report) => {
                let mut notifications = vec![self.reopen(at)];
                notifications.extend(self.apply_broker_report(report, at));
                return notifications;
            }
            OrderEvent::PositionUnprotected(quantity) => {
                return Vec::from_iter(self.apply_unprotected(*quantity, at));
            }
            OrderEvent::RefusedByTrader(_) | OrderEvent::NotPlaced => {}
            OrderEvent::SendNotDelivered(_)
            | OrderEvent::AmbiguousMatch(_)
            | OrderEvent::ManuallyResolved(_) => {}
            OrderEvent::ReplaceRequested(_)
            | OrderEvent::Submitted(_)
            | OrderEvent::NotificationDelivered(_) => {}
        }
        vec![]
    }

    /// Handles a poll that found the order. Returns the event to journal, if anything changed.
    pub(crate) fn on_found_at_broker(
        &mut self,
        report: OrderReport,
        now: u64,
    ) -> Option<OrderEvent> {
        (self.missing_at_broker_since, self.broker_last_confirmed_at) = (None, now);
        if self.is_replaced_by_reported_order(&report) {
            return Some(OrderEvent::ReportedByBroker(report));
        }
        if self
            .replaced_orders
            .iter()
            .any(|predecessor| predecessor.last_report.id == report.id)
        {
            return None;
        }
        let reported = self.fills_including_replaced_orders(&report);
        if reported.quantity > self.filled_quantity
            || (reported.quantity, reported.cost) == (self.filled_quantity, self.filled_cost)
        {
            self.pending_fill_correction = None;
            if self.is_reopened_by(&report, now) {
                return Some(OrderEvent::Reopened(report));
            }
            let is_back = self.state == OrderState::NotPlaced;
            return (is_back || self.last_broker_report.as_ref() != Some(&report))
                .then_some(OrderEvent::ReportedByBroker(report));
        }
        // A stale response can also show fewer fills, so accept a correction only once it persists.
        match self.pending_fill_correction {
            Some((since, pending)) if pending == reported => (now
                >= since + MAX_REQUEST_IN_FLIGHT_MS)
                .then_some(OrderEvent::FillsCorrected(report)),
            _ => {
                self.pending_fill_correction = Some((now, reported));
                None
            }
        }
    }

    /// Returns whether the order is final, or the broker has confirmed it after time `at`.
    pub(crate) fn is_confirmed_since(&self, at: u64) -> bool {
        self.state.is_final() || self.broker_last_confirmed_at > at
    }

    /// Handles a poll that did not find the order. Returns the event to journal, if any.
    pub(crate) fn on_missing_at_broker(&mut self, now: u64) -> Option<OrderEvent> {
        self.protection.is_listed_open = false;
        if self.manually_resolved_broker_id.is_some() && self.state == OrderState::SentUnconfirmed {
            // The manually assigned broker id was wrong.
            return Some(OrderEvent::AmbiguousMatch(vec![]));
        }
        let since = *self.missing_at_broker_since.get_or_insert(now);
        let is_over = match self.state {
            OrderState::SentUnconfirmed => {
                let is_given_up =
                    !self.broker_capabilities.deduplicates_by_client_id || !self.may_be_sent(now);
                now >= self.sent_at + MAX_REQUEST_IN_FLIGHT_MS && is_given_up
            }
            // The broker had the order and no longer reports it.
            OrderState::Working => now >= since + MAX_REQUEST_IN_FLIGHT_MS,
            _ => false,
        };
        is_over.then_some(OrderEvent::NotPlaced)
    }

    fn apply_broker_report(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        self.resume_waiting_replacement(report, at);
        self.apply_broker_replacement(report, at);
        let mut all = self.replaced_orders.iter();
        if let Some(index) = all.position(|predecessor| predecessor.last_report.id == report.id) {
            return self.apply_late_fill(index, report, at);
        }
        self.assume_sent();
        let announced = report
            .externally_announced
            .map(|it| self.replaced_order_fills() + it);
        if let Some(announced) = announced.filter(|it| it.quantity > self.filled_quantity) {
            (self.filled_quantity, self.filled_cost) = (announced.quantity, announced.cost);
        }
        let mut notifications = Vec::new();
        let before = FillTotals {
            quantity: self.filled_quantity,
            cost: self.filled_cost,
        };
        let after = self.fills_including_replaced_orders(report);
        if after.quantity > before.quantity {
            let filled = NotificationKind::Filled(Execution {
                quantity: after.quantity - before.quantity,
                cost: report
                    .new_fills
                    .filter(|part| part.quantity == after.quantity - before.quantity)
                    .map_or_else(
                        || incremental_fill_cost(before, after, report.is_cost_from_average),
                        |it| it.cost,
                    ),
                cumulative_quantity: after.quantity,
                filled_at: report.filled_at,
            });
            (self.filled_quantity, self.filled_cost) = (after.quantity, after.cost);
            notifications.push(self.build_notification(
                &self.fill_notification_id_suffix(),
                at,
                filled,
            ));
        }
        let was_final = self.state.is_final() && self.state != OrderState::NotPlaced;
        if after.quantity < before.quantity || was_final && report.status == BrokerOrderStatus::Open
        {
            // The report is stale.
            return notifications;
        }
        if self.state != OrderState::Working && report.is_open() {
            self.schedule_immediate_poll();
        }
        self.sync_terms_from_report(report, at);
        self.missing_at_broker_since = None;
        let stored = self.last_broker_report.insert(OrderReport {
            new_fills: None,
            predecessor: None,
            externally_announced: None,
            ..report.clone()
        });
        for leg in &mut stored.exit_legs {
            leg.externally_announced = None;
        }
        if was_final && report.status != BrokerOrderStatus::Filled {
            return notifications;
        }
        notifications.extend(self.apply_reported_status(report, at));
        notifications
    }

    /// Adopts the quantity and prices from a report, in case the order was modified or replaced at
    /// the broker.
    fn sync_terms_from_report(&mut self, report: &OrderReport, at: u64) {
        let earlier = self.replaced_order_fills().quantity;
        let (quantity, limit, stop) = match (&report.replace_chain, &report.current_terms) {
            (Some(replaced), _) => (
                replaced.total_quantity,
                replaced.limit_price,
                replaced.stop_price,
            ),
            (None, Some(now)) => (now.quantity, now.limit_price, now.stop_price),
            (None, None) => return,
        };
        let before = self.request.quantity;
        let terms = ReplaceRequest {
            order_type: self.request.order_type.with_prices(stop, limit),
            quantity: match quantity == self.quantity() {
                true => before,
                false => earlier + quantity,
            },
            send_deadline_ms: self.request.send_deadline_ms,
        };
        if (terms.order_type, terms.quantity) != (self.request.order_type, before) {
            self.apply_replacement_terms(&terms);
            self.sent_quantity = Some(quantity);
        }
        if terms.quantity != before {
            self.on_resized(before, at);
        }
        let Some(pending) = &mut self.pending_replacement else {
            return;
        };
        if self.remedy.is_reducing {
            pending.order_type = terms.order_type;
        }
        if pending.quantity == before {
            // The pending replacement changes only prices.
            pending.quantity = terms.quantity;
        }
        let is_done =
            (pending.order_type, pending.quantity) == (terms.order_type, earlier + quantity);
        if is_done
            && !self.is_canceling_for_replace
            && report.is_open()
            && !report.is_pending_replace()
        {
            (self.pending_replacement, self.remedy.is_reducing) = (None, false);
        }
    }

    /// Applies the status from a report.
    fn apply_reported_status(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        let (mut pending, mut status) = (None, report.status);
        if self.request.oco_stop.is_some()
            && !self.is_cancel_requested
            && status == BrokerOrderStatus::Canceled
            && report.exit_legs.iter().any(OrderReport::is_open)
        {
            // The stop may have triggered this cancel, so wait for the stop's report.
            status = BrokerOrderStatus::Open;
        }
        if status != BrokerOrderStatus::Open {
            // A reduction must not bring back an exit that somebody has canceled.
            pending = self
                .pending_replacement
                .take()
                .filter(|_| !self.remedy.is_reducing);
            self.ended_at = Some(at);
            (self.poll_count, self.needs_poll) = (0, false);
        }
        // The order was already replaced at the broker.
        let pending = pending.filter(|_| status != BrokerOrderStatus::Replaced);
        // One leg's fill cancels the other.
        let is_closed = self.request.oco_stop.is_some()
            && report
                .exit_legs
                .iter()
                .any(|leg| !leg.is_open() && !leg.filled_quantity.is_zero());
        let is_leg = self.is_exit_leg || is_closed;
        let (state, is_expected) = match status {
            BrokerOrderStatus::Filled => (OrderState::Filled, true),
            BrokerOrderStatus::Open => (OrderState::Working, true),
            BrokerOrderStatus::Canceled => {
                (OrderState::Canceled, self.is_cancel_requested || is_leg)
            }
            BrokerOrderStatus::Replaced => (OrderState::Canceled, is_leg),
            BrokerOrderStatus::Expired => (OrderState::Expired, false),
            BrokerOrderStatus::Rejected => (OrderState::RejectedByBroker, false),
        };
        (self.state, self.failure_reason) = (state, None);
        // Never resend an exit that was canceled with its sibling: it would sell shares no longer
        // held.
        match pending
            .filter(|_| state == OrderState::Canceled && !self.is_cancel_requested && !is_leg)
        {
            Some(terms) => self
                .requeue_as_replacement(&terms, report, at)
                .into_iter()
                .collect(),
            None if is_expected => vec![],
            None => {
                vec![self.mark_failed(state, format!("the broker says: {}", report.raw_status), at)]
            }
        }
    }

    /// Queues the replacement once the broker has canceled the old order.
    fn requeue_as_replacement(
        &mut self,
        terms: &ReplaceRequest,
        report: &OrderReport,
        at: u64,
    ) -> Option<OrderNotification> {
        self.is_canceling_for_replace = false;
        let quantity = self.quantity();
        let predecessor = ReplacedBrokerOrder::new(report.clone(), quantity, at);
        if self.filled_quantity >= terms.quantity {
            self.state = OrderState::Filled;
            self.request.quantity = self.filled_quantity;
            return None;
        }
        if self.request.bracket_exits.is_some() && !self.filled_quantity.is_zero() {
            // The exits for the filled part were canceled with the order.
            let reason = "the order was partly filled before it could be replaced";
            return Some(self.mark_failed(OrderState::Canceled, reason.into(), at));
        }
        self.apply_replacement_terms(terms);
        // Restart the deadline, since the cancel may have taken a weekend. A protective stop never
        // expires.
        let time = terms
            .send_deadline_ms
            .saturating_sub(self.replace_requested_at)
            .min(REPLACEMENT_SEND_TIMEOUT_MS);
        self.request.send_deadline_ms = match self.has_protective_stop() {
            true => u64::MAX,
            false => at + time,
        };
        self.replaced_orders.push(predecessor);
        (
            self.state,
            self.last_broker_report,
            self.resend_rejection_reason,
        ) = (OrderState::Queued, None, None);
        (self.send_count, self.sent_at, self.undelivered_send_count) = (0, 0, 0);
        (
            self.cancel_sent_at,
            self.manually_resolved_broker_id,
            self.sent_quantity,
        ) = (0, None, None);
        (self.send_delay_reason, self.ended_at) = (None, None);
        None
    }

    /// Applies fills that the broker has busted or repriced.
    fn apply_fill_correction(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        let FillTotals { quantity, cost } = self.fills_including_replaced_orders(report);
        let corrected = NotificationKind::FillsCorrected(Execution {
            quantity: quantity - self.filled_quantity,
            cost: cost - self.filled_cost,
            cumulative_quantity: quantity,
            filled_at: None,
        });
        (
            self.filled_quantity,
            self.filled_cost,
            self.pending_fill_correction,
        ) = (quantity, cost, None);
        self.fill_correction_count += 1;
        self.last_broker_report = Some(report.clone());
        let notification =
            self.build_notification(&self.fill_notification_id_suffix(), at, corrected);
        [notification]
            .into_iter()
            .chain(self.apply_reported_status(report, at))
            .collect()
    }
}
