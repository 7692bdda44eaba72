//! The account worker, which executes the orders of one account at its broker.

use std::{io, path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tidings_trading_common::timestamp::now_ms;
use tokio::sync::Notify;

use self::{
    errors::BrokerConnection,
    external_trades::{FillLog, FillLogPaths},
    fees::{FeeLog, FeeTracker},
    fills::FillTracker,
    flatten::{FlattenJobStore, Flattener},
    gateway_status::GatewayStatus,
    halt::HaltMarkerFiles,
    holdings::HoldingsLog,
    identity::AccountIdentity,
    ledger_source::LedgerSource,
    market::MarketHoursCache,
    notices::NoticeQueue,
    orders::OrderStore,
    positions::PositionTracker,
    risk_checks::RiskChecker,
    unreadable_fills::UnreadableFillLog,
};
use crate::{
    account_owners::AccountOwners,
    book::{JournalRecord, OrderBook},
    broker::{Broker, logins},
    journal::{Journal, JournalWriteError},
    metrics::Metrics,
    order::{BrokerCapabilities, OrderEvent, OrderNotification},
    settings::AccountSettings,
};

mod actions;
mod coverage;
mod errors;
mod external_trades;
mod fees;
mod fills;
mod flatten;
mod gateway_status;
mod halt;
mod health;
mod holdings;
mod identity;
mod ledger_source;
mod market;
mod notices;
mod orders;
mod positions;
mod protection;
mod reconcile;
mod risk_checks;
mod statement;
#[cfg(test)]
mod tests;
mod unreadable_fills;

pub(crate) use external_trades::ExternalTrade;
pub(crate) use flatten::FlattenJob;
pub(crate) use halt::{HaltScope, set_trading_halted};
pub(crate) use notices::UserNotice;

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
    /// The credentials belong to a different account or environment than configured, or to another
    /// user.
    CredentialsMismatch(String),
}

/// Runs the tasks of one account. Each part owns its state, and uses only the parts listed before it.
pub(crate) struct AccountWorker {
    pub(crate) account_name: String,
    pub(crate) account_settings: AccountSettings,
    pub(crate) identity: AccountIdentity,
    pub(crate) connection: Arc<BrokerConnection>,
    pub(crate) orders: Arc<OrderStore>,
    pub(crate) positions: Arc<PositionTracker>,
    pub(crate) risk: RiskChecker,
    pub(crate) flattener: Flattener,
    ledger: LedgerSource,
    fees: Arc<FeeTracker>,
    pub(crate) fills: FillTracker,
    market_hours: MarketHoursCache,
    pub(crate) notices: NoticeQueue,
    pub(crate) gateway: GatewayStatus,
    halt_files: HaltMarkerFiles,
    /// Signalled to trigger a reconciliation with the broker, for example when the stream reports
    /// an order that is not in the book.
    reconcile_signal: Notify,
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
        let fill_log_paths = FillLogPaths::new(dir, name);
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
        let flatten_job_store = FlattenJobStore::open(dir, name);
        book.flatten_order_id_prefix = flatten_job_store.order_id_prefix();
        let fill_log = Arc::new(Mutex::new(FillLog::open(fill_log_paths.clone(), now_ms())?));

        let connection = Arc::new(BrokerConnection::new(
            name,
            broker,
            status,
            account_settings.uses_oauth(),
            metrics,
        ));
        let ledger = LedgerSource::new(name, journal.clone(), fill_log_paths);
        let orders = Arc::new(OrderStore::new(&connection, journal, book, &fill_log));
        let positions = Arc::new(PositionTracker::new(
            &connection,
            &orders,
            HoldingsLog::new(dir, name),
            account_settings.is_disconnected,
        ));
        let fees = Arc::new(FeeTracker::new(
            &connection,
            ledger.clone(),
            FeeLog::open(dir, name),
        ));
        let risk_check_lock = Arc::default();
        Ok(Self {
            account_name: name.to_owned(),
            risk: RiskChecker::new(
                &connection,
                &orders,
                &positions,
                &risk_check_lock,
                account_settings.risk_limits.clone(),
            ),
            flattener: Flattener::new(
                &connection,
                &orders,
                &positions,
                &risk_check_lock,
                account_settings.broker,
                flatten_job_store,
            ),
            fills: FillTracker::new(
                &connection,
                &orders,
                &fees,
                ledger.clone(),
                &fill_log,
                UnreadableFillLog::new(dir, name),
            ),
            market_hours: MarketHoursCache::new(&connection),
            identity: AccountIdentity::new(dir, name),
            gateway: GatewayStatus::new(name),
            notices: NoticeQueue::default(),
            reconcile_signal: Notify::new(),
            account_settings,
            connection,
            orders,
            positions,
            fees,
            ledger,
            halt_files,
        })
    }

    /// Returns the message of the current broker error or, if there is none, of the last failed
    /// notification to the gateway.
    pub(crate) fn last_error(&self) -> Option<String> {
        let notify_error = || {
            let reason = self.gateway.notification_error()?;
            Some(format!(
                "failed to notify the user through the gateway: {reason}"
            ))
        };
        let last_error = self.connection.broker_error();
        last_error
            .map(|reason| reason.to_string())
            .or_else(notify_error)
    }

    /// Returns why new orders are not being sent, if they are not. Locks the book.
    pub(crate) fn sending_blocked_reason(&self) -> Option<String> {
        match self.connection.verification_status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountVerification::Confirmed if self.orders.order_book().is_reconciling() => {
                Some("reconciling open orders with the broker".into())
            }
            AccountVerification::Confirmed => self.connection.broker_error_message(),
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            AccountVerification::Disconnected => Some(OrderError::AccountDisconnected.to_string()),
            AccountVerification::Unconfirmed => {
                let reason = self
                    .connection
                    .broker_error_message()
                    .unwrap_or_else(|| "no response yet".into());
                Some(format!(
                    "the broker has not confirmed the account: {reason}"
                ))
            }
        }
    }

    /// Updates whether the book may send orders, after a change of halt or account status.
    pub(crate) fn refresh_send_permission(&self) {
        let mut book = self.orders.order_book();
        let was_allowed = std::mem::replace(&mut book.is_sending_allowed, !self.is_halted());
        if book.is_sending_allowed && !was_allowed && book.has_shortfall() {
            // A reduction may have waited for the end of the halt.
            self.reconcile_signal.notify_one();
        }
        book.is_account_confirmed =
            self.connection.verification_status() == AccountVerification::Confirmed;
        drop(book);
        self.orders.book_changed_signal.notify_waiters();
    }

    /// Journals that a notification was delivered.
    pub(crate) async fn mark_notification_delivered(
        &self,
        notification: OrderNotification,
    ) -> Result<(), JournalWriteError> {
        let written = self.orders.apply_and_journal_event(
            &mut self.orders.order_book(),
            &notification.order_id,
            OrderEvent::NotificationDelivered(notification.id),
        );
        self.fees.notify_of_new_trade();
        written.await
    }

    /// Runs the worker until a journal write fails.
    pub(crate) async fn run(&self, owners: &AccountOwners) -> JournalWriteError {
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
            self.wait_for_right_account(owners).await;
            let more = async {
                tokio::join!(
                    self.flattener.run_flatten_jobs(),
                    self.market_hours.poll_market_hours(),
                    self.connection.log_unreadable_rows(),
                    self.probe_while_failing(),
                    self.report_outages_and_waiting_orders()
                )
                .0
            };
            tokio::join!(
                self.consume_broker_update_stream(),
                self.run_reconciliation(),
                more,
                self.fees.poll_fees_forever()
            )
            .0
        };
        tokio::select! {
            error = work => error,
            error = self.watch_stop_coverage() => error,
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
            let rate_limit_error = self.connection.rate_limit_error();
            let is_known = was_rate_limited || self.connection.last_request_error().is_some();
            if let Some(reason) = rate_limit_error.as_ref().filter(|_| !is_known) {
                tracing::warn!(account = %self.account_name, "{reason}");
            }
            was_rate_limited = rate_limit_error.is_some();
            loop {
                let written = {
                    let mut book = self.orders.order_book();
                    let Some((id, reason)) = book.next_overdue_order(now_ms()) else {
                        break;
                    };
                    let Some(order) = book.find_order(&id) else {
                        break;
                    };
                    let event = order.refusal_event(self.append_delay_cause(&reason));
                    self.orders.apply_and_journal_event(&mut book, &id, event)
                };
                if let Err(error) = written.await {
                    return error;
                }
            }
        }
    }

    /// Appends the cause of a delay (a halt, an account mismatch or a broker error) to a
    /// missed-deadline message. Does not lock the book.
    fn append_delay_cause(&self, message: &str) -> String {
        let reason = match self.connection.verification_status() {
            _ if self.is_halted() => Some("halted".into()),
            AccountVerification::CredentialsMismatch(reason) => Some(reason),
            _ => self.connection.broker_error_message(),
        };
        let reason = reason.filter(|reason| !message.contains(reason));
        reason.map_or_else(
            || message.to_owned(),
            |reason| format!("{message}: {reason}"),
        )
    }

    /// Called after a broker login. Clears login errors and wakes the waiting tasks.
    pub(crate) fn on_broker_login(&self) {
        self.connection.record_login();
        self.reconcile_signal.notify_one();
        self.orders.book_changed_signal.notify_waiters();
    }

    /// Closes the worker of an account that is being removed or disconnected. Cancels unsent orders
    /// and ends any flatten job, so that neither resumes if the account returns. Returns the ids of
    /// the canceled orders.
    pub(crate) fn close_and_cancel_unsent_orders(&self) -> io::Result<Vec<String>> {
        let unsent = self.orders.cancel_unsent_and_close();
        self.flattener
            .end_flatten_without_cleanup()
            .map(|()| unsent)
    }
}
