//! An account's orders. Each event is applied to the book and queued for the journal under one lock.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use futures_util::future::Either;
use parking_lot::{Mutex, MutexGuard};
use rust_decimal::Decimal;
use tidings_trading_common::timestamp::now_ms;
use tokio::sync::Notify;

use super::{AccountVerification, OrderError, errors::BrokerConnection, external_trades::FillLog};
use crate::{
    book::{JournalRecord, OrderBook},
    journal::{Journal, JournalWriteError},
    order::{
        ListedOrder, Order, OrderEvent, OrderNotification, OrderRequest, OrderState, ReplaceRequest,
    },
};

/// The book of one account, and the only writer of that account's journal records.
pub(crate) struct OrderStore {
    connection: Arc<BrokerConnection>,
    journal: Journal,
    order_book: Mutex<OrderBook>,
    /// Shows which fills were announced as external. Never held while the book is being locked.
    fill_log: Arc<Mutex<FillLog>>,
    /// Open orders that were placed outside the trader.
    external_orders: Mutex<Vec<ListedOrder>>,
    /// Signalled when the book may have a new action or notification.
    pub(super) book_changed_signal: Notify,
    /// Whether journal writes are refused. Set only while the book is locked.
    is_closed: AtomicBool,
}

impl OrderStore {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        journal: Journal,
        order_book: OrderBook,
        fill_log: &Arc<Mutex<FillLog>>,
    ) -> Self {
        Self {
            connection: connection.clone(),
            journal,
            order_book: Mutex::new(order_book),
            fill_log: fill_log.clone(),
            external_orders: Mutex::default(),
            book_changed_signal: Notify::new(),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn order_book(&self) -> MutexGuard<'_, OrderBook> {
        self.order_book.lock()
    }

    /// Journals a new order. Idempotent: the same id and request return the existing order.
    pub(crate) async fn place_order(
        &self,
        id: &str,
        request: OrderRequest,
    ) -> Result<Order, OrderError> {
        if let AccountVerification::CredentialsMismatch(reason) =
            self.connection.verification_status()
        {
            return Err(OrderError::WrongAccount(reason));
        }
        let written = {
            let mut book = self.order_book();
            match book.matches_existing_request(id, &request) {
                Some(true) => None,
                Some(false) => return Err(OrderError::DuplicateOrderId),
                None => {
                    let written =
                        self.apply_and_journal_event(&mut book, id, OrderEvent::Submitted(request));
                    if self.fill_log.lock().lost_orders.contains(id) {
                        book.require_lookup(id, now_ms());
                    }
                    Some(written)
                }
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.wait_until_flushed().await?,
        }
        self.order_book()
            .find_order(id)
            .cloned()
            .ok_or(OrderError::DuplicateOrderId)
    }

    /// Requests cancellation of an order. Returns `None` if there is no such order.
    pub(crate) async fn cancel_order(&self, id: &str) -> Result<Option<Order>, JournalWriteError> {
        let cancel_event = |book: &mut OrderBook| {
            let order = book.find_order(id)?;
            let is_over = order.state.is_final() && order.state != OrderState::NotPlaced;
            (!is_over && !order.is_canceled_by_user()).then_some(OrderEvent::CancelRequested)
        };
        self.record_event_durably_if_any(id, cancel_event).await?;
        Ok(self.order_book().find_order(id).cloned())
    }

    /// Requests replacement of an order. Returns `None` if there is no such order.
    pub(crate) async fn replace_order(
        &self,
        id: &str,
        terms: ReplaceRequest,
    ) -> Result<Option<Order>, OrderError> {
        let written = {
            let mut book = self.order_book();
            let Some(order) = book.find_order(id) else {
                return Ok(None);
            };
            // A retry of the same replacement succeeds without a new event.
            if order.is_redundant_replacement(&terms) && !order.state.is_final() {
                None
            } else if let Some(reason) = order.replace_blocked_reason(&terms) {
                return Err(OrderError::NotModifiable(reason.into()));
            } else {
                Some(self.apply_and_journal_event(
                    &mut book,
                    id,
                    OrderEvent::ReplaceRequested(terms),
                ))
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.wait_until_flushed().await?,
        }
        Ok(self.order_book().find_order(id).cloned())
    }

    /// Records a person's decision about which broker order, if any, corresponds to an order whose
    /// outcome is unknown. Returns `None` if no order has this id.
    pub(crate) async fn resolve_order_manually(
        &self,
        id: &str,
        broker_id: Option<String>,
    ) -> Result<Option<Order>, OrderError> {
        let written = {
            let mut book = self.order_book();
            let Some(order) = book.find_order(id) else {
                return Ok(None);
            };
            if !matches!(
                order.state,
                OrderState::SentUnconfirmed | OrderState::NeedsReview
            ) {
                return Err(OrderError::NotModifiable(
                    "the order's state is already known".into(),
                ));
            }
            if broker_id
                .as_ref()
                .is_some_and(|id| book.known_broker_order_ids().contains(id))
            {
                return Err(OrderError::NotModifiable(
                    "that broker id belongs to another order".into(),
                ));
            }
            self.apply_and_journal_event(&mut book, id, OrderEvent::ManuallyResolved(broker_id))
        };
        written.await?;
        Ok(self.order_book().find_order(id).cloned())
    }

    /// Returns the open orders that were placed outside the trader.
    pub(crate) fn external_orders(&self) -> Vec<ListedOrder> {
        self.external_orders.lock().clone()
    }

    /// Waits until all events applied so far are durable.
    pub(crate) async fn wait_until_durable(&self) -> Result<(), JournalWriteError> {
        self.journal.wait_until_flushed().await
    }

    /// Waits for the next order notification, and returns it once its event is durable.
    pub(crate) async fn next_notification(
        &self,
    ) -> Result<(OrderNotification, Order), JournalWriteError> {
        loop {
            let changed = self.book_changed_signal.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let notification = {
                let book = self.order_book();
                let notification = book.next_notification();
                notification.and_then(|notification| {
                    Some((
                        notification.clone(),
                        book.find_order(&notification.order_id)?.clone(),
                    ))
                })
            };
            match notification {
                Some(notification) => {
                    self.journal.wait_until_flushed().await?;
                    return Ok(notification);
                }
                None => changed.await,
            }
        }
    }

    /// Applies an event to the book and queues it for the journal. The future resolves once it is
    /// durable, and fails if the worker is closed.
    pub(super) fn apply_and_journal_event(
        &self,
        book: &mut OrderBook,
        order: &str,
        mut event: OrderEvent,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        if self.is_closed() {
            return Either::Left(std::future::ready(Err(JournalWriteError)));
        }
        if let OrderEvent::ReportedByBroker(report) | OrderEvent::Reopened(report) = &mut event {
            self.fill_log.lock().mark_external_fills(report);
        }
        let record = JournalRecord {
            recorded_at: now_ms(),
            account_name: self.connection.account_name.clone(),
            order_id: order.to_owned(),
            event,
        };
        let order = book.find_order(order);
        match (&record.event, order) {
            // First send of this order.
            (OrderEvent::AboutToSend, Some(order)) if order.sent_at == 0 => {
                // A replacement has been waiting only since its predecessor ended.
                let since = order
                    .last_replaced_order_ended_at()
                    .unwrap_or(order.created_at);
                self.connection
                    .metrics
                    .record_send_latency(record.recorded_at.saturating_sub(since));
            }
            (
                OrderEvent::RejectedByBroker(_)
                | OrderEvent::RefusedByTrader(_)
                | OrderEvent::ReplacementFailed(_),
                _,
            ) => self.connection.metrics.record_order_refusal(),
            _ => {}
        }
        book.apply_journal_record(&record);
        self.book_changed_signal.notify_waiters();
        Either::Right(self.journal.write(record))
    }

    /// Records an event and waits until it is durable.
    pub(super) async fn record_event_durably(
        &self,
        order: &str,
        event: OrderEvent,
    ) -> Result<(), JournalWriteError> {
        self.record_event_durably_if_any(order, |_| Some(event))
            .await
            .map(drop)
    }

    /// Records the event that `decide` returns, if any, and waits until it is durable. Returns
    /// whether there was one.
    pub(super) async fn record_event_durably_if_any(
        &self,
        order: &str,
        decide: impl FnOnce(&mut OrderBook) -> Option<OrderEvent>,
    ) -> Result<bool, JournalWriteError> {
        let written = {
            let mut book = self.order_book();
            decide(&mut book).map(|event| self.apply_and_journal_event(&mut book, order, event))
        };
        match written {
            Some(written) => written.await.map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the open quantity of external orders with the same stock and side.
    pub(super) fn external_open_order_quantity(&self, request: &OrderRequest) -> Decimal {
        let external = self.external_orders.lock();
        let same = external.iter().filter(|listed| {
            let is_same_stock = listed.symbol == request.symbol && listed.instrument.is_tradable();
            is_same_stock && listed.parsed_side() == Some(request.side)
        });
        let mut groups: HashMap<&str, Decimal> = HashMap::new();
        for listed in same {
            let group = listed.oco_group_id.as_ref().unwrap_or(&listed.report.id);
            let largest = groups.entry(group).or_default();
            *largest = (listed.quantity - listed.report.filled_quantity).max(*largest);
        }
        groups.into_values().sum()
    }

    /// Stops all further journal writes, and therefore all sends. Requests that still hold the
    /// worker must not change anything, since another worker may own the account by then.
    pub(crate) fn close(&self) {
        let _book = self.order_book();
        self.is_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    pub(super) fn set_external_orders(&self, orders: Vec<ListedOrder>) {
        *self.external_orders.lock() = orders;
    }

    /// Cancels the unsent orders and closes the store, under one lock. Returns their ids.
    pub(super) fn cancel_unsent_and_close(&self) -> Vec<String> {
        let mut book = self.order_book();
        let unsent = book
            .unfinished_orders()
            .filter(|it| it.state == OrderState::Queued);
        let unsent: Vec<String> = unsent.map(|order| order.id.clone()).collect();
        for id in &unsent {
            // The caller waits for the journal flush.
            drop(self.apply_and_journal_event(&mut book, id, OrderEvent::CancelRequested));
        }
        self.is_closed.store(true, SeqCst);
        drop(book);
        unsent
    }
}
