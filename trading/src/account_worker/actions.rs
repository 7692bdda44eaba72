//! Executes the book's scheduled order actions at the broker.

use std::{collections::HashSet, time::Duration};

use tidings_trading_common::timestamp::now_ms;

use super::{AccountWorker, RETRY_DELAY, health::RequestKind};
use crate::{
    book::{NextAction, OrderBook},
    broker::BrokerError,
    journal::JournalWriteError,
    order::{Order, OrderAction, OrderEvent, OrderReport},
};

impl AccountWorker {
    /// Checks that the position covers a close-only order, and refuses the order if not. Returns
    /// the broker error if the check could not be made.
    pub(super) async fn check_position_covers_order(
        &self,
        order: &Order,
    ) -> Result<Option<BrokerError>, JournalWriteError> {
        let held = match self
            .positions
            .fetch_held_quantity(&order.request.symbol)
            .await
        {
            Ok(held) => held,
            Err(error) => {
                self.orders.order_book().on_position_check_failed(
                    &order.id,
                    error.user_message(),
                    now_ms(),
                );
                return Ok(Some(error));
            }
        };
        self.connection.record_broker_success();
        let external = self.orders.external_open_order_quantity(&order.request);
        let check = |book: &mut OrderBook| {
            book.check_position_covers_order(&order.id, held, external, now_ms())
        };
        let is_refused = self
            .orders
            .record_event_durably_if_any(&order.id, check)
            .await?;
        if !is_refused && !external.is_zero() {
            // The external order may have ended since it was listed.
            self.reconcile_signal.notify_one();
        }
        Ok(None)
    }

    /// Runs the next action, or waits until one is due or the book changes.
    pub(super) async fn run_or_await_next_order_action(&self) -> Result<(), JournalWriteError> {
        let changed = self.orders.book_changed_signal.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let next = self.orders.order_book().next_action(now_ms());
        match next {
            NextAction::Idle => changed.await,
            NextAction::WaitUntil(at) => {
                let wait = Duration::from_millis(at.saturating_sub(now_ms()));
                let _ = tokio::time::timeout(wait, changed).await;
            }
            NextAction::RunNow(id, action) => {
                self.connection.broker.wait_for_rate_limit().await;
                if action == OrderAction::Send {
                    self.risk.recheck_risk_before_send(&id).await?;
                    self.sync_halt_state();
                }
                self.perform_due_order_action(&id).await?;
            }
        }
        Ok(())
    }

    /// Performs the book's next due action. A send is performed only for order `checked_id`, which
    /// has just been through `recheck_risk_before_send`.
    async fn perform_due_order_action(&self, checked_id: &str) -> Result<(), JournalWriteError> {
        let now = now_ms();
        // Queue the decision for the journal under the lock, so that no other event precedes it.
        let (id, action, order, written) = {
            let mut book = self.orders.order_book();
            let NextAction::RunNow(id, action) = book.next_action(now) else {
                return Ok(());
            };
            if action == OrderAction::Send && id != checked_id {
                return Ok(());
            }
            book.record_action_attempt(&id, action, now);
            let order = book.find_order(&id);
            let starts_replace = order.is_some_and(Order::needs_cancel_for_replace);
            let event = match action {
                OrderAction::RefuseAfterSendDeadline(reason) => order.map(|order| {
                    let reason = order.append_send_delay_reason(reason);
                    order.refusal_event(self.append_delay_cause(&reason))
                }),
                OrderAction::Send => Some(OrderEvent::AboutToSend),
                OrderAction::Cancel if starts_replace => Some(OrderEvent::CancelingForReplace),
                OrderAction::CancelOrphanedExitLeg => Some(OrderEvent::CancelRequested),
                _ => None,
            };
            let written =
                event.map(|event| self.orders.apply_and_journal_event(&mut book, &id, event));
            let Some(order) = book.find_order(&id).cloned() else {
                return Ok(());
            };
            (id, action, order, written)
        };
        if let Some(written) = written {
            written.await?;
        }
        let error = match action {
            OrderAction::RefuseAfterSendDeadline(_) | OrderAction::CancelOrphanedExitLeg => {
                return Ok(());
            }
            OrderAction::CheckEnoughSharesToClose => {
                match self.check_position_covers_order(&order).await? {
                    Some(error) => error,
                    None => return Ok(()),
                }
            }
            // The order may have expired or been canceled during the journal write.
            OrderAction::Send if !self.may_still_send_order(&id) => return Ok(()),
            OrderAction::Send => match self.connection.broker.send_order(&order).await {
                Ok(report) => return self.record_order_report(&id, Some(report)).await,
                Err(BrokerError::Rejected(reason)) => {
                    self.connection.record_broker_success();
                    return self
                        .orders
                        .record_event_durably(&id, OrderEvent::RejectedByBroker(reason))
                        .await;
                }
                Err(BrokerError::SharesHeldForOtherOrders(reason)) => {
                    self.connection.record_broker_success();
                    let event = |book: &mut OrderBook| match book
                        .may_release_reserved_shares(&id, now_ms())
                    {
                        true => Some(OrderEvent::SendNotDelivered(reason)),
                        false => Some(OrderEvent::RejectedByBroker(reason)),
                    };
                    return self
                        .orders
                        .record_event_durably_if_any(&id, event)
                        .await
                        .map(drop);
                }
                Err(error) => {
                    let event = match &error {
                        BrokerError::RequestNotSent(reason) => {
                            OrderEvent::SendNotDelivered(reason.clone())
                        }
                        BrokerError::ManualActionRequired { .. } => {
                            OrderEvent::SendNotDelivered(error.user_message())
                        }
                        // The broker definitely did not process the request.
                        BrokerError::RateLimited(_) | BrokerError::Unauthorized(_)
                            if !order.broker_capabilities.deduplicates_by_client_id =>
                        {
                            OrderEvent::SendNotDelivered(error.to_string())
                        }
                        error => OrderEvent::SendUnanswered(error.to_string()),
                    };
                    self.orders.record_event_durably(&id, event).await?;
                    error
                }
            },
            OrderAction::LookUpStoredOrder => match self.look_up_stored_order(&order).await {
                Ok(finding) => {
                    self.connection.record_broker_success();
                    let apply = |book: &mut OrderBook| book.on_lookup_result(&id, finding);
                    return self
                        .orders
                        .record_event_durably_if_any(&id, apply)
                        .await
                        .map(drop);
                }
                Err(error) => {
                    // A lookup can be slow, so its backoff starts at its end.
                    self.orders
                        .order_book()
                        .record_action_attempt(&id, action, now_ms());
                    error
                }
            },
            OrderAction::Poll => {
                match self
                    .connection
                    .broker
                    .poll_order(&order, &self.known_broker_order_ids(&order))
                    .await
                {
                    Err(BrokerError::AmbiguousOrderMatch(ids)) => {
                        self.connection.record_broker_success();
                        return self
                            .orders
                            .record_event_durably(&id, self.report_ambiguous_match(&id, ids))
                            .await;
                    }
                    Ok(report) => return self.record_order_report(&id, report).await,
                    Err(duplicate @ BrokerError::DuplicateClientId) => {
                        let rejected = OrderEvent::RejectedByBroker(duplicate.to_string());
                        drop(self.orders.apply_and_journal_event(
                            &mut self.orders.order_book(),
                            &id,
                            rejected,
                        ));
                        return self
                            .orders
                            .record_event_durably(&id, OrderEvent::NotPlaced)
                            .await;
                    }
                    Err(error) => {
                        let is_outage = self.connection.is_outage(&error);
                        self.orders.order_book().on_poll_failed(&id, is_outage);
                        error
                    }
                }
            }
            OrderAction::PollReplacedOrder(index) => {
                let Some(predecessor) = order.clone_as_replaced_order(index) else {
                    return Ok(());
                };
                match self
                    .connection
                    .broker
                    .poll_order(&predecessor, &HashSet::new())
                    .await
                {
                    Ok(report) => {
                        return self.record_replaced_order_report(&id, index, report).await;
                    }
                    // The predecessor cannot be identified, so count it as polled.
                    Err(BrokerError::AmbiguousOrderMatch(_) | BrokerError::DuplicateClientId) => {
                        return self.record_replaced_order_report(&id, index, None).await;
                    }
                    Err(error) => error,
                }
            }
            OrderAction::ModifyPricesInPlace => {
                let kind = order
                    .pending_replacement
                    .as_ref()
                    .map(|terms| terms.order_type);
                let kind = kind.unwrap_or(order.request.order_type);
                match self.connection.broker.modify_order(&order, kind).await {
                    Ok(()) => return Ok(()),
                    Err(
                        error @ (BrokerError::Rejected(_)
                        | BrokerError::SharesHeldForOtherOrders(_)
                        | BrokerError::CannotModifyInPlace(_)),
                    ) => return self.record_modify_rejection(&order, &error).await,
                    Err(error) => error,
                }
            }
            OrderAction::Cancel => {
                // A broker might treat an empty id as all orders.
                let Some(report) = order
                    .last_broker_report
                    .filter(|report| !report.id.is_empty())
                else {
                    return Ok(());
                };
                match self.connection.broker.cancel_order(&report.id).await {
                    // If the cancel is rejected, the next poll shows why.
                    Ok(()) | Err(BrokerError::Rejected(_)) => return Ok(()),
                    Err(error) => error,
                }
            }
        };
        self.connection
            .update_health::<()>(RequestKind::Order, &Err(error.clone()));
        // Each order has a backoff of its own.
        self.connection
            .back_off_after_error(&error, RETRY_DELAY / 10)
            .await;
        Ok(())
    }

    async fn record_modify_rejection(
        &self,
        order: &Order,
        error: &BrokerError,
    ) -> Result<(), JournalWriteError> {
        self.connection.record_broker_success();
        let decide = |book: &mut OrderBook| {
            // The user may have asked for other terms during the request.
            if book.find_order(&order.id)?.pending_replacement != order.pending_replacement {
                return None;
            }
            if matches!(error, BrokerError::CannotModifyInPlace(_)) {
                book.on_modify_unsupported(&order.id);
            }
            book.on_modify_rejected(&order.id, error.to_string())
        };
        self.orders
            .record_event_durably_if_any(&order.id, decide)
            .await
            .map(drop)
    }

    /// Returns the event to journal if the broker has, or may have, an order that is queued.
    async fn look_up_stored_order(&self, order: &Order) -> Result<Option<OrderEvent>, BrokerError> {
        match self
            .connection
            .broker
            .find_stored_order(order, &self.known_broker_order_ids(order))
            .await
        {
            Ok(report) => Ok(report.map(OrderEvent::ReportedByBroker)),
            Err(BrokerError::AmbiguousOrderMatch(ids)) => {
                Ok(Some(self.report_ambiguous_match(&order.id, ids)))
            }
            Err(error @ BrokerError::DuplicateClientId) => {
                Ok(Some(OrderEvent::RefusedByTrader(error.to_string())))
            }
            Err(error) => Err(error),
        }
    }

    fn report_ambiguous_match(&self, id: &str, broker_ids: Vec<String>) -> OrderEvent {
        tracing::error!(
            account = %self.account_name,
            "order {id} needs manual resolution: it may be any of the broker orders {}",
            broker_ids.join(", ")
        );
        OrderEvent::AmbiguousMatch(broker_ids)
    }

    /// Records the result of polling a predecessor, that is, an earlier broker order that order
    /// `id` replaced.
    async fn record_replaced_order_report(
        &self,
        id: &str,
        index: usize,
        report: Option<OrderReport>,
    ) -> Result<(), JournalWriteError> {
        self.connection.record_broker_success();
        let apply = |book: &mut OrderBook| book.on_replaced_order_poll(id, index, report, now_ms());
        self.orders
            .record_event_durably_if_any(id, apply)
            .await
            .map(drop)
    }

    /// Returns the broker ids that belong to orders in the book, so that a search for `order` or
    /// its exits can skip them. The set is empty if no such search is needed.
    fn known_broker_order_ids(&self, order: &Order) -> HashSet<String> {
        let has_all_legs =
            |report: &OrderReport| !order.has_exit_legs() || !report.exit_legs.is_empty();
        let has_client_id = order.broker_capabilities.deduplicates_by_client_id;
        match has_client_id
            && (!order.has_exit_legs()
                || order.last_broker_report.as_ref().is_some_and(has_all_legs))
        {
            true => HashSet::new(),
            false => self.orders.order_book().known_broker_order_ids(),
        }
    }

    fn may_still_send_order(&self, id: &str) -> bool {
        let book = self.orders.order_book();
        let order = book.find_order(id);
        order.is_some_and(|order| book.may_send_order(order) && order.may_be_sent(now_ms()))
    }

    /// Records the broker's report of an order, or its absence.
    async fn record_order_report(
        &self,
        id: &str,
        report: Option<OrderReport>,
    ) -> Result<(), JournalWriteError> {
        self.connection.record_broker_success();
        let apply = |book: &mut OrderBook| book.on_poll_result(id, report, now_ms());
        self.orders
            .record_event_durably_if_any(id, apply)
            .await
            .map(drop)
    }
}
