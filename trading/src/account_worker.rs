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
pub(crate) use halt::{HaltScope, set_halt};
pub(crate) use notices::Notice;

use self::{external_trades::FillLog, halt::HaltFiles, holdings::HoldingsLog};
use crate::{
    book::{JournalRecord, OrderBook},
    broker::{AccountSnapshot, Broker, BrokerError, logins},
    files,
    journal::{Journal, JournalWriteError},
    locks::lock,
    log,
    metrics::Metrics,
    order::{
        BrokerCapabilities, ListedOrder, Order, OrderEvent, OrderNotification, OrderRequest,
        OrderState, ReplaceRequest,
    },
    settings::Account,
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
    DuplicateId,
    #[error("{0}")]
    WrongAccount(String),
    #[error("{0}")]
    NotModifiable(String),
    #[error("the account is disconnected: set a new key, or log in again")]
    Disconnected,
    #[error(transparent)]
    Journal(#[from] JournalWriteError),
}

/// Result of verifying the account's identity with the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountStatus {
    /// The broker has not responded yet.
    Unconfirmed,
    Confirmed,
    /// The account's key or login was deleted on request.
    Disconnected,
    /// The credentials belong to a different account or environment than configured.
    Mismatch(String),
}

pub(crate) struct AccountWorker {
    pub(crate) name: String,
    pub(crate) account: Account,
    broker: Box<dyn Broker>,
    journal: Journal,
    book: Mutex<OrderBook>,
    status: Mutex<AccountStatus>,
    /// Last broker error. Cleared by the next successful request.
    last_error: Mutex<Option<BrokerError>>,
    /// Trading restriction reported by the broker.
    restriction: Mutex<Option<String>>,
    /// The broker's account number, once known.
    account_number: OnceLock<String>,
    /// Error from the last notification to the gateway, if it failed.
    notify_error: Mutex<Option<String>>,
    /// Open orders that were placed outside the trader.
    external_orders: Mutex<Vec<ListedOrder>>,
    /// Signalled when the user logs in at the broker.
    login_completed: Notify,
    /// Signalled when an unknown order changes, to trigger reconciliation.
    reconcile_needed: Notify,
    changed: Notify,
    metrics: Arc<Metrics>,
    account_cache: risk_checks::AccountCache,
    /// Held from an order's risk check until it is in the book, so that the next check includes it.
    admission: tokio::sync::Mutex<()>,
    flattenings: flatten::FlattenStore,
    market: market::MarketHoursCache,
    fills: Mutex<FillLog>,
    fill_paths: external_trades::FillLogPaths,
    has_external_trade: Notify,
    holdings: Mutex<HoldingsLog>,
    /// Set only while the book is locked.
    is_closed: AtomicBool,
    fees: fees::FeeLog,
    notices: notices::NoticeQueue,
    /// Whether the gateway has the latest portfolio.
    pub(crate) is_portfolio_synced: AtomicBool,
    halt: HaltFiles,
    /// File that stores the broker's account number.
    account_number_path: PathBuf,
}

impl AccountWorker {
    pub(crate) fn new(
        name: &str,
        account: Account,
        broker: Box<dyn Broker>,
        journal: Journal,
        records: &[JournalRecord],
        dir: &Path,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let fill_paths = external_trades::FillLogPaths::new(dir, name);
        let is_logged_out = account.uses_oauth() && logins::is_disconnected(dir, name);
        let status = match account.is_disconnected || is_logged_out {
            true => AccountStatus::Disconnected,
            false => AccountStatus::Unconfirmed,
        };
        let halt = HaltFiles::new(dir, name);
        let mut book = OrderBook::new(account.requests_per_minute);
        book.capabilities = BrokerCapabilities {
            has_idempotent_orders: broker.has_idempotent_orders(),
            allows_short_sales: broker.allows_short_sales(),
        };
        records.iter().for_each(|record| book.apply(record));
        book.finish_replay(now_ms());
        book.may_send = !halt.is_active();
        let flattenings = flatten::FlattenStore::open(dir, name);
        book.flatten_prefix = flattenings.order_id_prefix();
        Ok(Self {
            name: name.to_owned(),
            account,
            broker,
            journal,
            book: Mutex::new(book),
            status: Mutex::new(status),
            last_error: Mutex::default(),
            restriction: Mutex::default(),
            account_number: OnceLock::new(),
            notify_error: Mutex::default(),
            external_orders: Mutex::default(),
            login_completed: Notify::new(),
            reconcile_needed: Notify::new(),
            changed: Notify::new(),
            metrics,
            account_cache: risk_checks::AccountCache::default(),
            admission: tokio::sync::Mutex::default(),
            flattenings,
            market: market::MarketHoursCache::default(),
            fills: Mutex::new(FillLog::open(fill_paths.clone(), now_ms())?),
            fill_paths,
            has_external_trade: Notify::new(),
            holdings: Mutex::new(HoldingsLog::new(dir, name)),
            is_closed: AtomicBool::new(false),
            fees: fees::FeeLog::open(dir, name),
            notices: notices::NoticeQueue::default(),
            is_portfolio_synced: AtomicBool::new(false),
            halt,
            account_number_path: dir.join(format!("account-{name}")),
        })
    }

    pub(crate) fn book(&self) -> MutexGuard<'_, OrderBook> {
        lock(&self.book)
    }

    pub(crate) fn status(&self) -> AccountStatus {
        lock(&self.status).clone()
    }

    /// Returns the current broker error or, failing that, the gateway error.
    pub(crate) fn last_error(&self) -> Option<String> {
        let notify_error = || {
            let reason = lock(&self.notify_error).clone()?;
            Some(format!(
                "failed to notify the user through the gateway: {reason}"
            ))
        };
        let last_error = lock(&self.last_error)
            .clone()
            .or_else(|| self.rate_limit_error());
        last_error
            .map(|reason| reason.to_string())
            .or_else(notify_error)
    }

    /// Returns why new orders are not being sent, if they are not. Locks the book.
    pub(crate) fn send_blocker(&self) -> Option<String> {
        match self.status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountStatus::Confirmed if self.book().is_reconciling() => {
                Some("reconciling open orders with the broker".into())
            }
            AccountStatus::Confirmed => self.broker_error_message(),
            AccountStatus::Mismatch(reason) => Some(reason),
            AccountStatus::Disconnected => Some(OrderError::Disconnected.to_string()),
            AccountStatus::Unconfirmed => {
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
    pub(crate) fn set_notify_error(&self, error: Option<String>) {
        let had_error = std::mem::replace(&mut *lock(&self.notify_error), error.clone()).is_some();
        match error {
            Some(reason) if !had_error => self.log(&format!("failed to notify the user: {reason}")),
            None if had_error => self.log("notifications to the user have recovered"),
            _ => {}
        }
    }

    /// Journals a new order. Idempotent: the same id and request return the existing order.
    pub(crate) async fn place(&self, id: &str, request: OrderRequest) -> Result<Order, OrderError> {
        if let AccountStatus::Mismatch(reason) = self.status() {
            return Err(OrderError::WrongAccount(reason));
        }
        let written = {
            let mut book = self.book();
            match book.matches_existing(id, &request) {
                Some(true) => None,
                Some(false) => return Err(OrderError::DuplicateId),
                None => Some(self.record(&mut book, id, OrderEvent::Submitted(request))),
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.flushed().await?,
        }
        self.book()
            .order(id)
            .cloned()
            .ok_or(OrderError::DuplicateId)
    }

    /// Requests cancellation of an order. Returns `None` if there is no such order.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Option<Order>, JournalWriteError> {
        let cancel_event = |book: &mut OrderBook| {
            let order = book.order(id)?;
            let is_over = order.state.is_final() && order.state != OrderState::NotPlaced;
            (!is_over && !order.cancel_requested).then_some(OrderEvent::CancelRequested)
        };
        self.record_if(id, cancel_event).await?;
        Ok(self.book().order(id).cloned())
    }

    /// Requests replacement of an order. Returns `None` if there is no such order.
    pub(crate) async fn replace(
        &self,
        id: &str,
        terms: ReplaceRequest,
    ) -> Result<Option<Order>, OrderError> {
        let written = {
            let mut book = self.book();
            let Some(order) = book.order(id) else {
                return Ok(None);
            };
            // A retry of the same replacement succeeds without a new event.
            if order.already_targets(&terms) && !order.state.is_final() {
                None
            } else if let Some(reason) = order.replace_blocker(&terms) {
                return Err(OrderError::NotModifiable(reason.into()));
            } else {
                Some(self.record(&mut book, id, OrderEvent::ReplaceRequested(terms)))
            }
        };
        match written {
            Some(written) => written.await?,
            None => self.journal.flushed().await?,
        }
        Ok(self.book().order(id).cloned())
    }

    /// Records which broker order an ambiguous order is, as determined by a person. Returns `None`
    /// if there is no such order.
    pub(crate) async fn resolve_manually(
        &self,
        id: &str,
        broker_id: Option<String>,
    ) -> Result<Option<Order>, OrderError> {
        let written = {
            let mut book = self.book();
            let Some(order) = book.order(id) else {
                return Ok(None);
            };
            if !matches!(order.state, OrderState::Unknown | OrderState::NeedsReview) {
                return Err(OrderError::NotModifiable(
                    "the order's state is already known".into(),
                ));
            }
            if broker_id
                .as_ref()
                .is_some_and(|id| book.claimed_broker_ids().contains(id))
            {
                return Err(OrderError::NotModifiable(
                    "that broker id belongs to another order".into(),
                ));
            }
            self.record(&mut book, id, OrderEvent::ManuallyResolved(broker_id))
        };
        written.await?;
        Ok(self.book().order(id).cloned())
    }

    /// Returns the open orders that were placed outside the trader.
    pub(crate) fn external_orders(&self) -> Vec<ListedOrder> {
        lock(&self.external_orders).clone()
    }

    /// Updates whether the book may send orders, after a change of halt or account status.
    pub(crate) fn refresh_send_gate(&self) {
        let mut book = self.book();
        book.may_send = !self.is_halted();
        book.is_confirmed = self.status() == AccountStatus::Confirmed;
        drop(book);
        self.changed.notify_waiters();
    }

    /// Returns an error if the broker is currently rate-limiting the account.
    fn rate_limit_error(&self) -> Option<BrokerError> {
        self.broker.rate_limited_for().map(BrokerError::RateLimited)
    }

    pub(crate) async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        if let Some(reason) = self.rate_limit_error() {
            return Err(reason);
        }
        if self.account.is_disconnected {
            return Err(BrokerError::Unsent(OrderError::Disconnected.to_string()));
        }
        let account_snapshot = self.broker.account_snapshot().await?;
        self.record_positions(&account_snapshot.positions);
        Ok(account_snapshot)
    }

    /// Waits for the next order notification, and returns it once its event is durable.
    pub(crate) async fn next_notification(
        &self,
    ) -> Result<(OrderNotification, Order), JournalWriteError> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let notification = {
                let book = self.book();
                let notification = book.next_notification();
                notification.and_then(|notification| {
                    Some((
                        notification.clone(),
                        book.order(&notification.order)?.clone(),
                    ))
                })
            };
            match notification {
                Some(notification) => {
                    self.journal.flushed().await?;
                    return Ok(notification);
                }
                None => changed.await,
            }
        }
    }

    /// Journals that a notification was delivered.
    pub(crate) async fn mark_notified(
        &self,
        notification: OrderNotification,
    ) -> Result<(), JournalWriteError> {
        let written = self.record(
            &mut self.book(),
            &notification.order,
            OrderEvent::Notified(notification.id),
        );
        self.fees.notify_trade();
        written.await
    }

    /// Runs the worker until a journal write fails.
    pub(crate) async fn run(&self) -> JournalWriteError {
        if self.account.is_disconnected {
            return std::future::pending().await;
        }
        let work = async {
            loop {
                if let Err(error) = self.run_next_action().await {
                    return error;
                }
            }
        };
        let background = async {
            self.confirm_account().await;
            let more = async {
                tokio::join!(
                    self.run_flatten(),
                    self.poll_market_hours(),
                    self.notify_waiting()
                )
                .0
            };
            tokio::join!(
                self.run_update_stream(),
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
            self.apply_halt();
            let rate_limit_error = self.rate_limit_error();
            let is_known = was_rate_limited || lock(&self.last_error).is_some();
            if let Some(reason) = rate_limit_error.as_ref().filter(|_| !is_known) {
                self.log(&reason.to_string());
            }
            was_rate_limited = rate_limit_error.is_some();
            loop {
                let written = {
                    let mut book = self.book();
                    let Some((id, reason)) = book.next_overdue(now_ms()) else {
                        break;
                    };
                    let reason = self.with_delay_cause(&reason);
                    self.record(&mut book, &id, OrderEvent::Refused(reason))
                };
                if let Err(error) = written.await {
                    return error;
                }
            }
        }
    }

    /// Applies an event to the book and queues it for the journal. The future resolves once it is
    /// durable, and fails if the worker is closed.
    fn record(
        &self,
        book: &mut OrderBook,
        order: &str,
        event: OrderEvent,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        if self.is_closed() {
            return Either::Left(std::future::ready(Err(JournalWriteError)));
        }
        let record = JournalRecord {
            at: now_ms(),
            account: self.name.clone(),
            order: order.to_owned(),
            event,
        };
        let order = book.order(order);
        match (&record.event, order) {
            // First send of this order.
            (OrderEvent::Sending, Some(order)) if order.sent_at == 0 => {
                // A replacement has been waiting only since its predecessor ended.
                let since = order.replaced_at().unwrap_or(order.created_at);
                self.metrics.record_send(record.at.saturating_sub(since));
            }
            (OrderEvent::Rejected(_) | OrderEvent::Refused(_), _) => self.metrics.record_refusal(),
            _ => {}
        }
        book.apply(&record);
        self.changed.notify_waiters();
        Either::Right(self.journal.write(record))
    }

    /// Records an event and waits until it is durable.
    async fn record_event(&self, order: &str, event: OrderEvent) -> Result<(), JournalWriteError> {
        self.record_if(order, |_| Some(event)).await.map(drop)
    }

    /// Records the event that `decide` returns, if any, and waits until it is durable. Returns
    /// whether there was one.
    async fn record_if(
        &self,
        order: &str,
        decide: impl FnOnce(&mut OrderBook) -> Option<OrderEvent>,
    ) -> Result<bool, JournalWriteError> {
        let written = {
            let mut book = self.book();
            decide(&mut book).map(|event| self.record(&mut book, order, event))
        };
        match written {
            Some(written) => written.await.map(|()| true),
            None => Ok(false),
        }
    }

    async fn back_off(&self, error: &BrokerError) {
        self.metrics.record_failure();
        self.record_error(error);
        let delay = match error {
            BrokerError::RateLimited(delay) => *delay,
            BrokerError::Unauthorized(_) | BrokerError::ActionRequired { .. } => RETRY_DELAY * 10,
            _ => RETRY_DELAY / 10,
        };
        match error.needs_login() {
            // A login ends the backoff early.
            true => drop(tokio::time::timeout(delay, self.login_completed.notified()).await),
            false => tokio::time::sleep(delay).await,
        }
    }

    fn record_success(&self) {
        self.metrics.record_response();
        if lock(&self.last_error).take().is_some() {
            self.log("requests to the broker have recovered");
        }
    }

    fn log(&self, message: &str) {
        log::write(format_args!("account {}: {message}", self.name));
    }
}
