//! Executes the book's scheduled order actions at the broker.

use std::{collections::HashSet, time::Duration};

use super::{AccountWorker, now_ms};
use crate::{
    book::{NextAction, OrderBook},
    broker::BrokerError,
    journal::JournalWriteError,
    order::{Order, OrderAction, OrderEvent, OrderReport},
};

impl AccountWorker {
    /// Runs the next action, or waits until one is due or the book changes.
    pub(super) async fn run_next_action(&self) -> Result<(), JournalWriteError> {
        let changed = self.changed.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();
        let next = self.book().next_action(now_ms());
        match next {
            NextAction::Idle => changed.await,
            NextAction::WaitUntil(at) => {
                let wait = Duration::from_millis(at.saturating_sub(now_ms()));
                let _ = tokio::time::timeout(wait, changed).await;
            }
            NextAction::Run(id, action) => {
                self.broker.ready().await;
                if action == OrderAction::Send {
                    self.pre_send_check(&id).await?;
                    self.apply_halt();
                }
                self.perform_action(&id).await?;
            }
        }
        Ok(())
    }

    /// Performs the next action. An order is sent only if it is `checked_id`, the one that passed
    /// the pre-send check.
    async fn perform_action(&self, checked_id: &str) -> Result<(), JournalWriteError> {
        let now = now_ms();
        // Queue the decision for the journal under the lock, so that no other event precedes it.
        let (id, action, order, written) = {
            let mut book = self.book();
            let NextAction::Run(id, action) = book.next_action(now) else {
                return Ok(());
            };
            if action == OrderAction::Send && id != checked_id {
                return Ok(());
            }
            book.record_attempt(&id, action, now);
            let order = book.order(&id);
            let starts_replace = order.is_some_and(Order::needs_cancel_for_replace);
            let event = match action {
                OrderAction::Refuse(reason) => {
                    let reason = order.map_or_else(
                        || reason.to_owned(),
                        |order| order.with_delay_reason(reason),
                    );
                    Some(OrderEvent::Refused(self.with_delay_cause(&reason)))
                }
                OrderAction::Send => Some(OrderEvent::Sending),
                OrderAction::Cancel if starts_replace => Some(OrderEvent::CancelingForReplace),
                OrderAction::CancelOrphan => Some(OrderEvent::CancelRequested),
                _ => None,
            };
            let written = event.map(|event| self.record(&mut book, &id, event));
            let Some(order) = book.order(&id).cloned() else {
                return Ok(());
            };
            (id, action, order, written)
        };
        if let Some(written) = written {
            written.await?;
        }
        let error = match action {
            OrderAction::Refuse(_) | OrderAction::CancelOrphan => return Ok(()),
            OrderAction::CheckUnprotected(quantity) => {
                return self.check_unprotected(&order, quantity).await;
            }
            OrderAction::CheckCover => match self.check_cover(&order).await? {
                Some(error) => error,
                None => return Ok(()),
            },
            // The order may have expired or been canceled during the journal write.
            OrderAction::Send if !self.may_still_send(&id) => return Ok(()),
            OrderAction::Send => match self.broker.send_order(&order).await {
                Ok(report) => return self.record_report(&id, Some(report)).await,
                Err(BrokerError::Rejected(reason)) => {
                    self.record_success();
                    return self.record_event(&id, OrderEvent::Rejected(reason)).await;
                }
                Err(BrokerError::SharesReserved(reason)) => {
                    self.record_success();
                    let event = |book: &mut OrderBook| match book.may_release_shares(&id, now_ms())
                    {
                        true => Some(OrderEvent::Unsent(reason)),
                        false => Some(OrderEvent::Rejected(reason)),
                    };
                    return self.record_if(&id, event).await.map(drop);
                }
                Err(error) => {
                    let event = match &error {
                        BrokerError::Unsent(reason) => OrderEvent::Unsent(reason.clone()),
                        BrokerError::ActionRequired { .. } => {
                            OrderEvent::Unsent(error.user_message())
                        }
                        // The broker definitely did not process the request.
                        BrokerError::RateLimited(_) | BrokerError::Unauthorized(_)
                            if !order.capabilities.has_idempotent_orders =>
                        {
                            OrderEvent::Unsent(error.to_string())
                        }
                        error => OrderEvent::Unanswered(error.to_string()),
                    };
                    self.record_event(&id, event).await?;
                    error
                }
            },
            OrderAction::Poll => {
                match self
                    .broker
                    .poll_order(&order, &self.claimed_broker_ids(&order))
                    .await
                {
                    Err(BrokerError::Ambiguous(ids)) => {
                        self.log(&format!("order {id} needs manual resolution: it may be any of the broker orders {}", ids.join(", ")));
                        return self.record_event(&id, OrderEvent::Ambiguous(ids)).await;
                    }
                    Ok(report) => return self.record_report(&id, report).await,
                    Err(duplicate @ BrokerError::DuplicateClientId) => {
                        let rejected = OrderEvent::Rejected(duplicate.to_string());
                        drop(self.record(&mut self.book(), &id, rejected));
                        return self.record_event(&id, OrderEvent::NotPlaced).await;
                    }
                    Err(error) => error,
                }
            }
            OrderAction::PollPredecessor(index) => {
                let Some(predecessor) = order.as_predecessor(index) else {
                    return Ok(());
                };
                match self.broker.poll_order(&predecessor, &HashSet::new()).await {
                    Ok(report) => return self.record_predecessor_report(&id, index, report).await,
                    // The predecessor cannot be identified, so count it as polled.
                    Err(BrokerError::Ambiguous(_) | BrokerError::DuplicateClientId) => {
                        return self.record_predecessor_report(&id, index, None).await;
                    }
                    Err(error) => error,
                }
            }
            OrderAction::Modify => {
                let kind = order.pending_replace.as_ref().map(|terms| terms.kind);
                let kind = kind.unwrap_or(order.request.kind);
                match self.broker.modify_order(&order, kind).await {
                    Ok(()) => return Ok(()),
                    Err(BrokerError::Rejected(reason) | BrokerError::SharesReserved(reason)) => {
                        self.record_success();
                        self.book().on_modify_rejected(&id, reason);
                        return Ok(());
                    }
                    Err(error) => error,
                }
            }
            OrderAction::Cancel => {
                // A broker might treat an empty id as all orders.
                let Some(report) = order.last_report.filter(|report| !report.id.is_empty()) else {
                    return Ok(());
                };
                match self.broker.cancel_order(&report.id).await {
                    // If the cancel is rejected, the next poll shows why.
                    Ok(()) | Err(BrokerError::Rejected(_)) => return Ok(()),
                    Err(error) => error,
                }
            }
        };
        self.back_off(&error).await;
        Ok(())
    }

    /// Records the result of polling a predecessor.
    async fn record_predecessor_report(
        &self,
        id: &str,
        index: usize,
        report: Option<OrderReport>,
    ) -> Result<(), JournalWriteError> {
        self.record_success();
        let apply = |book: &mut OrderBook| book.on_predecessor_poll(id, index, report, now_ms());
        self.record_if(id, apply).await.map(drop)
    }

    /// Returns the broker ids of known orders, if they are needed to identify this order or its
    /// exits.
    fn claimed_broker_ids(&self, order: &Order) -> HashSet<String> {
        let has_all_legs = |report: &OrderReport| !order.has_exits() || !report.legs.is_empty();
        let has_client_id = order.capabilities.has_idempotent_orders;
        match has_client_id
            && (!order.has_exits() || order.last_report.as_ref().is_some_and(has_all_legs))
        {
            true => HashSet::new(),
            false => self.book().claimed_broker_ids(),
        }
    }

    fn may_still_send(&self, id: &str) -> bool {
        let book = self.book();
        let order = book.order(id);
        order.is_some_and(|order| book.may_send_order(order) && order.may_be_sent(now_ms()))
    }

    /// Records the broker's report of an order, or its absence.
    async fn record_report(
        &self,
        id: &str,
        report: Option<OrderReport>,
    ) -> Result<(), JournalWriteError> {
        self.record_success();
        let apply = |book: &mut OrderBook| book.on_poll_result(id, report, now_ms());
        self.record_if(id, apply).await.map(drop)
    }
}
