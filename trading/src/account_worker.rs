//! The account worker, which executes the orders of one account at its broker.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use futures_util::future::Either;
use tokio::sync::Notify;

mod actions;
mod close;
mod errors;
mod external_trades;
mod fees;
mod fills;
mod flatten;
mod halt;
mod health;
mod holdings;
mod market;
mod notices;
mod positions;
mod reconcile;
mod risk_checks;
mod statement;
#[cfg(test)]
mod tests;

pub(crate) use external_trades::ExternalTrade;
pub(crate) use flatten::FlattenJob;
pub(crate) use halt::{HaltScope, set_trading_halted};
pub(crate) use notices::UserNotice;

use self::{
    external_trades::FillLog,
    halt::HaltMarkerFiles,
    health::{BrokerHealth, RequestKind},
    holdings::HoldingsLog,
};
use crate::{
    book::{JournalRecord, OrderBook},
    broker::{AccountSnapshot, Broker, BrokerError, logins},
    files,
    journal::{Journal, JournalWriteError},
    locks::lock,
    metrics::Metrics,
    order::{
        BrokerCapabilities, ListedOrder, Order, OrderEvent, OrderNotification, OrderRequest,
        OrderState, ReplaceRequest,
    },
    settings::AccountSettings,
    timestamp::now_ms,
};

/// Base delay before retrying after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Upper bound of the exponential backoff between reconnects of the update stream.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(60);

/// Error from placing, replacing or resolving an order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    #[error("another order has this id")]
    DuplicateOrderId,
    #[error("{0}")]
    WrongAccount(String),
    #[error("{0}")]
    NotModifiable(String),
    #[error("the account is disconnected: set a new key, or log in again")]
    AccountDisconnected,
    #[error(transparent)]
    JournalWriteFailed(#[from] JournalWriteError),
}

/// Result of verifying the account's identity with the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountVerification {
    /// The broker has not responded yet.
    Unconfirmed,
    Confirmed,
    /// The account's key or login was deleted on request.
    Disconnected,
    /// The credentials belong to a different account or environment than configured.
    CredentialsMismatch(String),
}

pub(crate) struct AccountWorker {
    pub(crate) account_name: String,
    pub(crate) account_settings: AccountSettings,
    broker: Box<dyn Broker>,
    journal: Journal,
    order_book: Mutex<OrderBook>,
    verification_status: Mutex<AccountVerification>,
    health: Mutex<BrokerHealth>,
    /// Trading restriction reported by the broker.
    trading_restriction: Mutex<Option<String>>,
    /// The broker's account number, once known.
    account_number: OnceLock<String>,
    /// Error from the last notification to the gateway, if it failed.
    last_notification_error: Mutex<Option<String>>,
    /// Open orders that were placed outside the trader.
    external_orders: Mutex<Vec<ListedOrder>>,
    /// Signalled when the user logs in at the broker.
    login_signal: Notify,
    /// Signalled to trigger a reconciliation with the broker, for example when the stream reports
    /// an order that is not in the book.
    reconcile_signal: Notify,
    /// Signalled when a request to the broker fails.
    probe_signal: Notify,
    book_changed_signal: Notify,
    metrics: Arc<Metrics>,
    account_cache: risk_checks::AccountCache,
    /// Lock held from an order's risk check until it is in the book, so that the next check
    /// includes it.
    risk_check_lock: tokio::sync::Mutex<()>,
    flatten_job_store: flatten::FlattenJobStore,
    market_hours_cache: market::MarketHoursCache,
    /// Never held while the book is being locked.
    fill_log: Mutex<FillLog>,
    fill_log_paths: external_trades::FillLogPaths,
    external_trade_signal: Notify,
    holdings_log: Mutex<HoldingsLog>,
    /// Whether the worker was closed and refuses journal writes. Set only while the book is locked.
    is_closed: AtomicBool,
    fee_log: fees::FeeLog,
    notice_queue: notices::NoticeQueue,
    /// Whether the gateway has the latest portfolio.
    pub(crate) has_gateway_latest_portfolio: AtomicBool,
    halt_files: HaltMarkerFiles,
    /// File that stores the broker's account number.
    account_number_path: PathBuf,
}

impl AccountWorker {
    pub(crate) fn new(
        name: &str,
        account_settings: AccountSettings,
        broker: Box<dyn Broker>,
        journal: Journal,
        records: &[JournalRecord],
        dir: &Path,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let fill_log_paths = external_trades::FillLogPaths::new(dir, name);
        let is_logged_out = account_settings.uses_oauth() && logins::is_disconnected(dir, name);
        let status = match account_settings.is_disconnected || is_logged_out {
            true => AccountVerification::Disconnected,
            false => AccountVerification::Unconfirmed,
        };
        let halt_files = HaltMarkerFiles::new(dir, name);
        let mut book = OrderBook::new(account_settings.requests_per_minute);
        book.broker_capabilities = BrokerCapabilities {
            deduplicates_by_client_id: broker.deduplicates_by_client_id(),
            allows_short_sales: broker.allows_short_sales(),
        };
        records
            .iter()
            .for_each(|record| book.apply_journal_record(record));
        book.finish_journal_replay(now_ms());
        book.is_sending_allowed = !halt_files.any_marker_exists();
        let flatten_job_store = flatten::FlattenJobStore::open(dir, name);
        book.flatten_order_id_prefix = flatten_job_store.order_id_prefix();
        Ok(Self {
            account_name: name.to_owned(),
            account_settings,
            broker,
            journal,
            order_book: Mutex::new(book),
            verification_status: Mutex::new(status),
            health: Mutex::default(),
            trading_restriction: Mutex::default(),
            account_number: OnceLock::new(),
            last_notification_error: Mutex::default(),
            external_orders: Mutex::default(),
            login_signal: Notify::new(),
            reconcile_signal: Notify::new(),
            probe_signal: Notify::new(),
            book_changed_signal: Notify::new(),
            metrics,
            account_cache: risk_checks::AccountCache::default(),
            risk_check_lock: tokio::sync::Mutex::default(),
            flatten_job_store,
            market_hours_cache: market::MarketHoursCache::default(),
            fill_log: Mutex::new(FillLog::open(fill_log_paths.clone(), now_ms())?),
            fill_log_paths,
            external_trade_signal: Notify::new(),
            holdings_log: Mutex::new(HoldingsLog::new(dir, name)),
            is_closed: AtomicBool::new(false),
            fee_log: fees::FeeLog::open(dir, name),
            notice_queue: notices::NoticeQueue::default(),
            has_gateway_latest_portfolio: AtomicBool::new(false),
            halt_files,
            account_number_path: dir.join(format!("account-{name}")),
        })
    }

    pub(crate) fn order_book(&self) -> MutexGuard<'_, OrderBook> {
        lock(&self.order_book)
    }

    pub(crate) fn verification_status(&self) -> AccountVerification {
        lock(&self.verification_status).clone()
    }

    /// Returns the message of the current broker error or, if there is none, of the last failed
    /// notification to the gateway.
    pub(crate) fn last_error(&self) -> Option<String> {
        let notify_error = || {
            let reason = lock(&self.last_notification_error).clone()?;
            Some(format!(
                "failed to notify the user through the gateway: {reason}"
            ))
        };
        let last_error = self.broker_error();
        last_error
            .map(|reason| reason.to_string())
            .or_else(notify_error)
    }

    /// Returns why new orders are not being sent, if they are not. Locks the book.
    pub(crate) fn sending_blocked_reason(&self) -> Option<String> {
        match self.verification_status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountVerification::Confirmed if self.order_book().is_reconciling() => {
                Some("reconciling open orders with the broker".into())
            }
            AccountVerification::Confirmed => self.broker_error_message(),
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            AccountVerification::Disconnected => Some(OrderError::AccountDisconnected.to_string()),
            AccountVerification::Unconfirmed => {
                let reason = self
                    .broker_error_message()
                    .unwrap_or_else(|| "no response yet".into());
                Some(format!(
                    "the broker has not confirmed the account: {reason}"
                ))
            }
        }
    }

    /// Records the result of the latest notification to the gateway (`None` for success). Logs only
    /// when notifications start or stop failing.
    pub(crate) fn set_notification_error(&self, error: Option<String>) {
        let had_error =
            std::mem::replace(&mut *lock(&self.last_notification_error), error.clone()).is_some();
        match error {
            Some(reason) if !had_error => {
                tracing::warn!(account = %self.account_name, "failed to notify the user: {reason}")
            }
            None if had_error => {
                tracing::info!(account = %self.account_name, "notifications to the user have recovered")
            }
            _ => {}
        }
    }

    /// Journals a new order. Idempotent: the same id and request return the existing order.
    pub(crate) async fn place_order(
        &self,
        id: &str,
        request: OrderRequest,
    ) -> Result<Order, OrderError> {
        if let AccountVerification::CredentialsMismatch(reason) = self.verification_status() {
            return Err(OrderError::WrongAccount(reason));
        }
        let written = {
            let mut book = self.order_book();
            match book.matches_existing_request(id, &request) {
                Some(true) => None,
                Some(false) => return Err(OrderError::DuplicateOrderId),
                None => Some(self.apply_and_journal_event(
                    &mut book,
                    id,
                    OrderEvent::Submitted(request),
                )),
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
            (!is_over && !order.is_cancel_requested).then_some(OrderEvent::CancelRequested)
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
        lock(&self.external_orders).clone()
    }

    /// Updates whether the book may send orders, after a change of halt or account status.
    pub(crate) fn refresh_send_permission(&self) {
        let mut book = self.order_book();
        book.is_sending_allowed = !self.is_halted();
        book.is_account_confirmed = self.verification_status() == AccountVerification::Confirmed;
        drop(book);
        self.book_changed_signal.notify_waiters();
    }

    /// Returns an error if the broker is currently rate-limiting the account.
    fn rate_limit_error(&self) -> Option<BrokerError> {
        self.broker
            .rate_limit_pause_remaining()
            .map(BrokerError::RateLimited)
    }

    pub(crate) async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        if let Some(reason) = self.rate_limit_error() {
            return Err(reason);
        }
        if self.account_settings.is_disconnected {
            return Err(BrokerError::RequestNotSent(
                OrderError::AccountDisconnected.to_string(),
            ));
        }
        let account_snapshot = self.broker.fetch_account_snapshot().await;
        self.update_health(RequestKind::Balances, &account_snapshot);
        let account_snapshot = account_snapshot?;
        self.record_positions(&account_snapshot.positions);
        Ok(account_snapshot)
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

    /// Journals that a notification was delivered.
    pub(crate) async fn mark_notification_delivered(
        &self,
        notification: OrderNotification,
    ) -> Result<(), JournalWriteError> {
        let written = self.apply_and_journal_event(
            &mut self.order_book(),
            &notification.order_id,
            OrderEvent::NotificationDelivered(notification.id),
        );
        self.fee_log.notify_of_new_trade();
        written.await
    }

    /// Runs the worker until a journal write fails.
    pub(crate) async fn run(&self) -> JournalWriteError {
        if self.account_settings.is_disconnected {
            return std::future::pending().await;
        }
        let work = async {
            loop {
                if let Err(error) = self.run_or_await_next_order_action().await {
                    return error;
                }
            }
        };
        let background = async {
            self.verify_account_identity().await;
            let more = async {
                tokio::join!(
                    self.run_flatten_jobs(),
                    self.poll_market_hours(),
                    self.log_unreadable_rows(),
                    self.probe_while_failing(),
                    self.report_outages_and_waiting_orders()
                )
                .0
            };
            tokio::join!(
                self.consume_broker_update_stream(),
                self.run_reconciliation(),
                more,
                self.poll_fees_forever()
            )
            .0
        };
        tokio::select! {
            error = work => error,
            error = self.expire_overdue_orders() => error,
            never = background => match never {},
        }
    }

    /// Fails orders whose deadline has passed, even while the broker is rate-limiting.
    async fn expire_overdue_orders(&self) -> JournalWriteError {
        let mut was_rate_limited = false;
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            self.sync_halt_state();
            let rate_limit_error = self.rate_limit_error();
            let is_known = was_rate_limited || lock(&self.health).error().is_some();
            if let Some(reason) = rate_limit_error.as_ref().filter(|_| !is_known) {
                tracing::warn!(account = %self.account_name, "{reason}");
            }
            was_rate_limited = rate_limit_error.is_some();
            loop {
                let written = {
                    let mut book = self.order_book();
                    let Some((id, reason)) = book.next_overdue_order(now_ms()) else {
                        break;
                    };
                    let reason = self.append_delay_cause(&reason);
                    self.apply_and_journal_event(
                        &mut book,
                        &id,
                        OrderEvent::RefusedByTrader(reason),
                    )
                };
                if let Err(error) = written.await {
                    return error;
                }
            }
        }
    }

    /// Applies an event to the book and queues it for the journal. The future resolves once it is
    /// durable, and fails if the worker is closed.
    fn apply_and_journal_event(
        &self,
        book: &mut OrderBook,
        order: &str,
        mut event: OrderEvent,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        if self.is_closed() {
            return Either::Left(std::future::ready(Err(JournalWriteError)));
        }
        if let OrderEvent::ReportedByBroker(report) = &mut event {
            lock(&self.fill_log).mark_external_fills(report);
        }
        let record = JournalRecord {
            recorded_at: now_ms(),
            account_name: self.account_name.clone(),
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
                self.metrics
                    .record_send_latency(record.recorded_at.saturating_sub(since));
            }
            (OrderEvent::RejectedByBroker(_) | OrderEvent::RefusedByTrader(_), _) => {
                self.metrics.record_order_refusal()
            }
            _ => {}
        }
        book.apply_journal_record(&record);
        self.book_changed_signal.notify_waiters();
        Either::Right(self.journal.write(record))
    }

    /// Records an event and waits until it is durable.
    async fn record_event_durably(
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
    async fn record_event_durably_if_any(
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
}
