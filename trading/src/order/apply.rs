//! PURE: applies events and broker reports to an order.

use super::{
    BrokerStatus, Execution, FillTotals, MAX_IN_FLIGHT_MS, NotificationKind, Order, OrderEvent,
    OrderNotification, OrderReport, OrderState, Predecessor, ReplaceRequest, incremental_cost,
};

/// Maximum time that a replacement waits to be sent, unless it is a protective stop.
const MAX_REPLACEMENT_VALIDITY_MS: u64 = 24 * 3_600_000;

impl Order {
    /// Applies an event, and returns the resulting notifications.
    pub(crate) fn apply(&mut self, event: &OrderEvent, at: u64) -> Vec<OrderNotification> {
        self.updated_at = at;
        match event {
            OrderEvent::Sending => {
                self.sent_quantity = Some(self.quantity());
                self.send_count += 1;
                self.sent_at = at;
                (self.poll_count, self.missing_since, self.delay_reason) = (0, None, None);
                self.state = OrderState::Unknown;
            }
            OrderEvent::Reported(report) => return self.apply_report(report, at),
            OrderEvent::Rejected(reason)
                if self.state == OrderState::Unknown && self.send_count == 1 =>
            {
                return self.fail_as(OrderState::Rejected, reason.clone(), at);
            }
            // An earlier send may have been accepted and caused this rejection, so keep polling.
            OrderEvent::Rejected(reason) => self.resend_rejection = Some(reason.clone()),
            OrderEvent::Refused(reason) if self.state == OrderState::Queued => {
                return self.fail_as(OrderState::Refused, reason.clone(), at);
            }
            OrderEvent::NotPlaced
                if matches!(self.state, OrderState::Unknown | OrderState::Working) =>
            {
                (self.abandoned_at, self.pending_replace) = (at, None);
                if self.filled >= self.request.quantity {
                    // The predecessors have filled the whole quantity.
                    self.state = OrderState::Filled;
                    return vec![];
                }
                let reason = match (self.resend_rejection.clone(), self.delay_reason.take()) {
                    (Some(reason), _) => reason,
                    (None, Some(delay)) => format!("the broker does not have it: {delay}"),
                    (None, None) => "the broker does not have it".into(),
                };
                let notifications = self.fail_as(OrderState::NotPlaced, reason, at);
                return if self.cancel_requested {
                    vec![]
                } else {
                    notifications
                };
            }
            OrderEvent::CancelRequested => {
                self.cancel_requested = true;
                self.poll_now();
                if self.state == OrderState::Queued {
                    self.state = OrderState::Canceled;
                }
            }
            OrderEvent::Unsent(reason)
                if self.state == OrderState::Unknown && self.send_count == 1 =>
            {
                (self.send_count, self.state, self.sent_quantity) = (0, OrderState::Queued, None);
                self.unsent_count += 1;
                self.delay_reason = Some(reason.clone());
            }
            OrderEvent::Unanswered(reason) => self.delay_reason = Some(reason.clone()),
            OrderEvent::Ambiguous(ids) if self.state == OrderState::Unknown => {
                (self.state, self.resolved_broker_id) = (OrderState::NeedsReview, None);
                self.reason = Some(match &ids[..] {
                    [] => "the broker does not have the order that was specified".into(),
                    ids => format!("several broker orders match: {}", ids.join(", ")),
                });
            }
            OrderEvent::ManuallyResolved(id)
                if matches!(self.state, OrderState::Unknown | OrderState::NeedsReview) =>
            {
                self.reason = None;
                let Some(id) = id else {
                    self.abandoned_at = at;
                    let reason = "the broker does not have it (resolved manually)";
                    return self.fail_as(OrderState::NotPlaced, reason.into(), at);
                };
                (self.resolved_broker_id, self.state) = (Some(id.clone()), OrderState::Unknown);
                self.poll_now();
            }
            OrderEvent::ReplaceRequested(terms) if self.state == OrderState::Queued => {
                self.adopt_terms(terms)
            }
            OrderEvent::ReplaceRequested(terms) if !self.state.is_final() => {
                (self.pending_replace, self.replace_requested_at) = (Some(terms.clone()), at);
                (self.modify_error, self.reason) = (None, None);
                self.poll_now();
                if !self.is_canceling_for_replace {
                    self.cancel_sent_at = 0;
                }
            }
            OrderEvent::CancelingForReplace => self.is_canceling_for_replace = true,
            OrderEvent::Refused(reason) if self.pending_replace.is_some() => {
                (self.pending_replace, self.reason) = (None, Some(reason.clone()));
            }
            OrderEvent::Corrected(report) => return self.apply_correction(report, at),
            OrderEvent::Unprotected(quantity) => {
                self.unprotected_notified = true;
                // Zero means that the position is closed, so no warning is needed.
                if !quantity.is_zero() {
                    return vec![self.notification(
                        "unprotected",
                        at,
                        NotificationKind::Unprotected(*quantity),
                    )];
                }
            }
            OrderEvent::Refused(_) | OrderEvent::NotPlaced => {}
            OrderEvent::Unsent(_) | OrderEvent::Ambiguous(_) | OrderEvent::ManuallyResolved(_) => {}
            OrderEvent::ReplaceRequested(_)
            | OrderEvent::Submitted(_)
            | OrderEvent::Notified(_) => {}
        }
        vec![]
    }

    /// Handles a poll that found the order. Returns the event to journal, if anything changed.
    pub(crate) fn on_found(&mut self, report: OrderReport, now: u64) -> Option<OrderEvent> {
        (self.missing_since, self.confirmed_at) = (None, now);
        if self.is_broker_replacement(&report) {
            return Some(OrderEvent::Reported(report));
        }
        if self
            .predecessors
            .iter()
            .any(|predecessor| predecessor.report.id == report.id)
        {
            return None;
        }
        let reported = self.total_fills(&report);
        if reported.quantity > self.filled
            || (reported.quantity, reported.cost) == (self.filled, self.cost)
        {
            self.pending_correction = None;
            let is_back = self.state == OrderState::NotPlaced;
            return (is_back || self.last_report.as_ref() != Some(&report))
                .then_some(OrderEvent::Reported(report));
        }
        // A stale response can also show fewer fills, so accept a correction only once it persists.
        match self.pending_correction {
            Some((since, pending)) if pending == reported => {
                (now >= since + MAX_IN_FLIGHT_MS).then_some(OrderEvent::Corrected(report))
            }
            _ => {
                self.pending_correction = Some((now, reported));
                None
            }
        }
    }

    /// Returns whether the order is final, or the broker has confirmed it after time `at`.
    pub(crate) fn is_confirmed_since(&self, at: u64) -> bool {
        self.state.is_final() || self.confirmed_at > at
    }

    /// Handles a poll that did not find the order. Returns the event to journal, if any.
    pub(crate) fn on_missing(&mut self, now: u64) -> Option<OrderEvent> {
        if self.resolved_broker_id.is_some() && self.state == OrderState::Unknown {
            // The manually assigned broker id was wrong.
            return Some(OrderEvent::Ambiguous(vec![]));
        }
        let since = *self.missing_since.get_or_insert(now);
        let is_over = match self.state {
            OrderState::Unknown => {
                let is_given_up =
                    !self.capabilities.has_idempotent_orders || !self.may_be_sent(now);
                now >= self.sent_at + MAX_IN_FLIGHT_MS && is_given_up
            }
            // The broker had the order and no longer reports it.
            OrderState::Working => now >= since + MAX_IN_FLIGHT_MS,
            _ => false,
        };
        is_over.then_some(OrderEvent::NotPlaced)
    }

    fn apply_report(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        self.apply_broker_replacement(report, at);
        let mut all = self.predecessors.iter();
        if let Some(index) = all.position(|predecessor| predecessor.report.id == report.id) {
            return self.apply_late_fill(index, report, at);
        }
        let mut notifications = Vec::new();
        let before = FillTotals {
            quantity: self.filled,
            cost: self.cost,
        };
        let after = self.total_fills(report);
        if after.quantity > before.quantity {
            let filled = NotificationKind::Filled(Execution {
                quantity: after.quantity - before.quantity,
                cost: report
                    .new_fills
                    .filter(|part| part.quantity == after.quantity - before.quantity)
                    .map_or_else(
                        || incremental_cost(before, after, report.is_cost_from_average),
                        |it| it.cost,
                    ),
                filled: after.quantity,
                filled_at: report.filled_at,
            });
            (self.filled, self.cost) = (after.quantity, after.cost);
            notifications.push(self.notification(&self.fill_key(), at, filled));
        }
        let was_final = self.state.is_final() && self.state != OrderState::NotPlaced;
        if after.quantity < before.quantity || was_final && report.status == BrokerStatus::Open {
            // The report is stale.
            return notifications;
        }
        if self.state != OrderState::Working && report.is_open() {
            self.poll_now();
        }
        self.sync_terms(report);
        self.missing_since = None;
        self.last_report = Some(OrderReport {
            new_fills: None,
            predecessor: None,
            ..report.clone()
        });
        if was_final && report.status != BrokerStatus::Filled {
            return notifications;
        }
        notifications.extend(self.apply_status(report, at));
        notifications
    }

    /// Adopts the quantity and prices from a report, in case the order was modified or replaced at
    /// the broker.
    fn sync_terms(&mut self, report: &OrderReport) {
        let earlier = self.predecessor_fills().quantity;
        let (quantity, limit, stop) = match (&report.replace_chain, &report.current_terms) {
            (Some(replaced), _) => (replaced.quantity, replaced.limit, replaced.stop),
            (None, Some(now)) => (now.quantity, now.limit, now.stop),
            (None, None) => return,
        };
        let before = self.request.quantity;
        let terms = ReplaceRequest {
            kind: self.request.kind.with_prices(stop, limit),
            quantity: match quantity == self.quantity() {
                true => before,
                false => earlier + quantity,
            },
            valid_until: self.request.valid_until,
        };
        if (terms.kind, terms.quantity) != (self.request.kind, before) {
            self.adopt_terms(&terms);
            self.sent_quantity = Some(quantity);
        }
        let Some(pending) = &mut self.pending_replace else {
            return;
        };
        if pending.quantity == before {
            // The pending replacement changes only prices.
            pending.quantity = terms.quantity;
        }
        let is_done = (pending.kind, pending.quantity) == (terms.kind, earlier + quantity);
        if is_done && !self.is_canceling_for_replace && report.is_open() {
            self.pending_replace = None;
        }
    }

    /// Applies the status from a report.
    fn apply_status(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        let (mut pending, mut status) = (None, report.status);
        if self.request.oco_stop.is_some()
            && !self.cancel_requested
            && status == BrokerStatus::Canceled
            && report.legs.iter().any(OrderReport::is_open)
        {
            // The stop may have triggered this cancel, so wait for the stop's report.
            status = BrokerStatus::Open;
        }
        if status != BrokerStatus::Open {
            pending = self.pending_replace.take();
            self.ended_at = Some(at);
            (self.poll_count, self.needs_poll) = (0, false);
        }
        // The order was already replaced at the broker.
        let pending = pending.filter(|_| status != BrokerStatus::Replaced);
        // One leg's fill cancels the other.
        let is_closed = self.request.oco_stop.is_some()
            && report
                .legs
                .iter()
                .any(|leg| !leg.is_open() && !leg.filled.is_zero());
        let is_leg = self.is_leg || is_closed;
        let (state, is_expected) = match status {
            BrokerStatus::Filled => (OrderState::Filled, true),
            BrokerStatus::Open => (OrderState::Working, true),
            BrokerStatus::Canceled => (OrderState::Canceled, self.cancel_requested || is_leg),
            BrokerStatus::Replaced => (OrderState::Canceled, is_leg),
            BrokerStatus::Expired => (OrderState::Expired, false),
            BrokerStatus::Rejected => (OrderState::Rejected, false),
        };
        (self.state, self.reason) = (state, None);
        // Never resend an exit that was canceled with its sibling: it would sell shares no longer
        // held.
        match pending.filter(|_| state == OrderState::Canceled && !self.cancel_requested && !is_leg)
        {
            Some(terms) => self
                .requeue_as_replacement(&terms, report, at)
                .into_iter()
                .collect(),
            None if is_expected => vec![],
            None => self.fail_as(state, format!("the broker says: {}", report.raw_status), at),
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
        let predecessor = Predecessor::new(report.clone(), quantity, at);
        if self.filled >= terms.quantity {
            self.state = OrderState::Filled;
            self.request.quantity = self.filled;
            return None;
        }
        if self.request.exits.is_some() && !self.filled.is_zero() {
            // The exits for the filled part were canceled with the order.
            let reason = "the order was partly filled before it could be replaced";
            return Some(self.fail(OrderState::Canceled, reason.into(), at));
        }
        self.adopt_terms(terms);
        // Restart the deadline, since the cancel may have taken a weekend. A protective stop never
        // expires.
        let time = terms
            .valid_until
            .saturating_sub(self.replace_requested_at)
            .min(MAX_REPLACEMENT_VALIDITY_MS);
        self.request.valid_until = match self.has_protective_stop() {
            true => u64::MAX,
            false => at + time,
        };
        self.predecessors.push(predecessor);
        (self.state, self.last_report, self.resend_rejection) = (OrderState::Queued, None, None);
        (self.send_count, self.sent_at, self.unsent_count) = (0, 0, 0);
        (
            self.cancel_sent_at,
            self.resolved_broker_id,
            self.sent_quantity,
        ) = (0, None, None);
        (self.delay_reason, self.ended_at, self.unprotected_notified) = (None, None, false);
        None
    }

    /// Fails the order. If it was a replacement stop, also warns that the position is unprotected.
    fn fail_as(&mut self, state: OrderState, reason: String, at: u64) -> Vec<OrderNotification> {
        let mut notifications = vec![self.fail(state, reason, at)];
        // Exits that exist at the broker are monitored separately.
        let has_no_legs = !self.is_leg
            && self
                .last_report
                .as_ref()
                .is_none_or(|it| it.legs.is_empty());
        let is_unprotected = !self.predecessors.is_empty()
            && self.has_protective_stop()
            && has_no_legs
            && !self.unprotected_notified;
        if is_unprotected && !self.cancel_requested {
            self.unprotected_notified = true;
            notifications.push(self.notification(
                "unprotected",
                at,
                NotificationKind::Unprotected(self.remaining_quantity()),
            ));
        }
        notifications
    }

    /// Applies fills that the broker has busted or repriced.
    fn apply_correction(&mut self, report: &OrderReport, at: u64) -> Vec<OrderNotification> {
        let FillTotals { quantity, cost } = self.total_fills(report);
        let corrected = NotificationKind::Corrected(Execution {
            quantity: quantity - self.filled,
            cost: cost - self.cost,
            filled: quantity,
            filled_at: None,
        });
        (self.filled, self.cost, self.pending_correction) = (quantity, cost, None);
        self.correction_count += 1;
        self.last_report = Some(report.clone());
        let notification = self.notification(&self.fill_key(), at, corrected);
        [notification]
            .into_iter()
            .chain(self.apply_status(report, at))
            .collect()
    }
}
