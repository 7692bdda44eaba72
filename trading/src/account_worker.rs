//! The desk of one account: it carries out the account's orders.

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
    broker::{AccountSnapshot, Broker, BrokerError},
    files,
    journal::{Journal, JournalWriteError},
    locks::lock,
    log, logins,
    metrics::Metrics,
    order::{
        BrokerCapabilities, ListedOrder, Order, OrderEvent, OrderNotification, OrderRequest,
        OrderState, ReplaceRequest,
    },
    settings::Account,
    timestamp::now_ms,
};

/// From a failure to the next try.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The same, at most.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(60);

/// Why an order is not taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    #[error("another order has this id")]
    DuplicateId,
    #[error("{0}")]
    WrongAccount(String),
    #[error("{0}")]
    NotModifiable(String),
    #[error("the account is disconnected: give it a new key, or log in again")]
    Disconnected,
    #[error(transparent)]
    Journal(#[from] JournalWriteError),
}

/// What the broker says of the account itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountStatus {
    /// It has not answered yet.
    Unconfirmed,
    Confirmed,
    /// The account's key or login was deleted on request.
    Disconnected,
    /// It is not the account that was meant.
    Mismatch(String),
}

pub(crate) struct AccountWorker {
    pub(crate) name: String,
    pub(crate) account: Account,
    broker: Box<dyn Broker>,
    journal: Journal,
    book: Mutex<OrderBook>,
    status: Mutex<AccountStatus>,
    /// The last failure, until something succeeds.
    last_error: Mutex<Option<BrokerError>>,
    /// Why the broker takes no orders, or only some.
    restriction: Mutex<Option<String>>,
    /// The broker's number for the account.
    account_number: OnceLock<String>,
    /// Why its owner is not told, if that is so.
    notify_error: Mutex<Option<String>>,
    /// Open orders that the user has made elsewhere.
    external_orders: Mutex<Vec<ListedOrder>>,
    /// Somebody has logged in at the broker.
    login_completed: Notify,
    /// Something has happened to an order that is not known.
    reconcile_needed: Notify,
    changed: Notify,
    metrics: Arc<Metrics>,
    account_cache: risk_checks::AccountCache,
    /// Held from the check of an order until it is in the book, so that the next check counts it.
    admission: tokio::sync::Mutex<()>,
    flattenings: flatten::FlattenStore,
    market: market::MarketHoursCache,
    fills: Mutex<FillLog>,
    fill_paths: external_trades::FillLogPaths,
    has_external_trade: Notify,
    holdings: Mutex<HoldingsLog>,
    /// Changed only while the book is locked.
    is_closed: AtomicBool,
    fees: fees::FeeLog,
    notices: notices::NoticeQueue,
    /// Whether the gateway has the last portfolio.
    pub(crate) is_portfolio_synced: AtomicBool,
    halt: HaltFiles,
    /// Holds the broker's number for the account.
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

    /// What goes wrong with the broker, or else with the gateway.
    pub(crate) fn last_error(&self) -> Option<String> {
        let notify_error = || {
            let reason = lock(&self.notify_error).clone()?;
            Some(format!("its user is not told, as the node says: {reason}"))
        };
        let last_error = lock(&self.last_error)
            .clone()
            .or_else(|| self.rate_limit_error());
        last_error
            .map(|reason| reason.to_string())
            .or_else(notify_error)
    }

    /// Why nothing new is sent, if that is so. Looks into the book.
    pub(crate) fn send_blocker(&self) -> Option<String> {
        match self.status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountStatus::Confirmed if self.book().is_reconciling() => {
                Some("the broker is asked about the open orders first".into())
            }
            AccountStatus::Confirmed => self.broker_error_message(),
            AccountStatus::Mismatch(reason) => Some(reason),
            AccountStatus::Disconnected => Some(OrderError::Disconnected.to_string()),
            AccountStatus::Unconfirmed => {
                let reason = self
                    .broker_error_message()
                    .unwrap_or_else(|| "no answer yet".into());
                Some(format!(
                    "the broker has not confirmed the account: {reason}"
                ))
            }
        }
    }

    /// The gateway takes what happens, or does not.
    pub(crate) fn set_notify_error(&self, error: Option<String>) {
        let had_error = std::mem::replace(&mut *lock(&self.notify_error), error.clone()).is_some();
        match error {
            Some(reason) if !had_error => self.log(&format!("its user is not told: {reason}")),
            None if had_error => self.log("its user is told again"),
            _ => {}
        }
    }

    /// Takes an order. One that is there already is the same order.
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

    /// Wants an order to end; none, if there is no such order.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Option<Order>, JournalWriteError> {
        let cancel_event = |book: &mut OrderBook| {
            let order = book.order(id)?;
            let is_over = order.state.is_final() && order.state != OrderState::NotPlaced;
            (!is_over && !order.cancel_requested).then_some(OrderEvent::CancelRequested)
        };
        self.record_if(id, cancel_event).await?;
        Ok(self.book().order(id).cloned())
    }

    /// Wants another order in the place of one; none, if there is no such order.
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
            // Whoever missed the answer asks again.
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

    /// Takes in which order at the broker one is, as a person says; none, if there is no such order.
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
                    "it is known what became of it".into(),
                ));
            }
            if broker_id
                .as_ref()
                .is_some_and(|id| book.claimed_broker_ids().contains(id))
            {
                return Err(OrderError::NotModifiable("that is another order's".into()));
            }
            self.record(&mut book, id, OrderEvent::ManuallyResolved(broker_id))
        };
        written.await?;
        Ok(self.book().order(id).cloned())
    }

    /// Open orders at the broker that this program has not sent.
    pub(crate) fn external_orders(&self) -> Vec<ListedOrder> {
        lock(&self.external_orders).clone()
    }

    /// Decides anew whether anything new may be sent.
    pub(crate) fn refresh_send_gate(&self) {
        let mut book = self.book();
        book.may_send = !self.is_halted();
        book.is_confirmed = self.status() == AccountStatus::Confirmed;
        drop(book);
        self.changed.notify_waiters();
    }

    /// Why the broker would take no request now, if that is so.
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

    /// What its owner is to be told next, once it is certain.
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

    /// Its owner was told.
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

    /// Works until the disk fails.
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

    /// Ends orders whose time is over, also while the broker takes no requests.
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

    /// Takes in what happens to an order, and has it written. Fails if the desk is closed.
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
            // Sent for the first time.
            (OrderEvent::Sending, Some(order)) if order.sent_at == 0 => {
                // One that takes the place of another has waited since that one's end.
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

    /// Has something written that happens to an order.
    async fn record_event(&self, order: &str, event: OrderEvent) -> Result<(), JournalWriteError> {
        self.record_if(order, |_| Some(event)).await.map(drop)
    }

    /// Has written what follows for an order, if anything does; says whether that is so.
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
            // That may be over any moment.
            true => drop(tokio::time::timeout(delay, self.login_completed.notified()).await),
            false => tokio::time::sleep(delay).await,
        }
    }

    fn record_success(&self) {
        self.metrics.record_response();
        if lock(&self.last_error).take().is_some() {
            self.log("the broker answers again");
        }
    }

    fn log(&self, message: &str) {
        log::write(format_args!("account {}: {message}", self.name));
    }
}
