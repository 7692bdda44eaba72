//! Keeps the account in sync with the broker: confirms its identity, follows the update stream, and
//! periodically reconciles orders and fills.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use tidings_common::backoff::Backoff;
use tidings_trading_common::timestamp::now_ms;

use super::{
    AccountVerification, AccountWorker, MAX_RECONNECT_BACKOFF, RETRY_DELAY, errors::PROBE_BACKOFF,
    health::RequestKind,
};
use crate::{
    account_owners::AccountOwners,
    broker::AccountSnapshot,
    order::{ListedOrder, OrderStreamUpdate},
    settings::TradingEnvironment,
};

/// Delays before a login that led to the wrong account is checked again.
const WRONG_ACCOUNT_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// Interval between reconciliation rounds.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between rounds while an exit may have lost its shares.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Number of reconciliation rounds between listings of closed orders, unless an order ended
/// recently.
const ROUNDS_PER_CLOSED_ORDER_CHECK: u32 = 10;

impl AccountWorker {
    /// Repeats the kinds of request that have failed, so that an idle account recovers with the broker.
    pub(super) async fn probe_while_failing(&self) -> Infallible {
        let is_failing = |kind| self.connection.is_failing(kind);
        let mut backoff = PROBE_BACKOFF;
        loop {
            let Some(error) = self.connection.broker_error() else {
                backoff.reset();
                self.connection.wait_for_failure().await;
                continue;
            };
            self.connection
                .back_off_after_error(&error, backoff.next_delay())
                .await;
            // Open orders retry their own requests.
            let is_stale =
                is_failing(RequestKind::Order) && !self.orders.order_book().has_pending_requests();
            if is_stale || is_failing(RequestKind::OrderList) {
                let listed = self.connection.broker.list_orders(true).await;
                self.connection
                    .update_health(RequestKind::OrderList, &listed);
                if is_stale && listed.is_ok() {
                    self.connection.clear_error(RequestKind::Order);
                }
            }
            if is_failing(RequestKind::Balances) {
                // The result updates the health.
                let _ = self.positions.fetch_account_snapshot().await;
            }
        }
    }

    /// Waits until the broker confirms that the credentials lead to the right account.
    pub(super) async fn wait_for_right_account(&self, owners: &AccountOwners) {
        if self.verify_account_identity(owners).await {
            return;
        }
        let retry = async {
            let mut backoff = WRONG_ACCOUNT_BACKOFF;
            loop {
                self.connection.wait_for_login(backoff.next_delay()).await;
                if self.verify_account_identity(owners).await {
                    return;
                }
            }
        };
        // The reports are cancel-safe.
        tokio::select! {
            () = retry => self.risk.clear_caches(),
            never = self.report_outages_and_waiting_orders() => match never {},
        }
    }

    /// Asks the broker which account the credentials lead to. Returns whether it is the right one.
    async fn verify_account_identity(&self, owners: &AccountOwners) -> bool {
        let mut backoff = PROBE_BACKOFF;
        let funds = loop {
            self.connection.broker.forget_account().await;
            match self.positions.fetch_account_snapshot().await {
                Ok(funds) => break funds,
                Err(error) => {
                    self.connection
                        .back_off_after_error(&error, backoff.next_delay())
                        .await
                }
            }
        };
        // The account's user sees its number and its reason, and must not learn another user's number.
        let number = funds.account_number.as_str();
        let is_foreign = owners.is_foreign(&self.account_name, &self.account_settings, number);
        let visible_number = (!is_foreign).then_some(number);
        self.identity.set_account_number(visible_number);
        // A key for the wrong environment must not bind the account name to its number.
        let mismatch = self
            .find_settings_mismatch(&funds, visible_number)
            .or_else(|| self.claim_account(owners, number));
        let is_right = mismatch.is_none();
        let status = mismatch.map_or(
            AccountVerification::Confirmed,
            AccountVerification::CredentialsMismatch,
        );
        if let AccountVerification::CredentialsMismatch(reason) = &status
            && status != self.connection.verification_status()
        {
            tracing::warn!(account = %self.account_name, number, "{reason}");
        }
        self.connection.set_verification_status(status);
        self.positions.record_positions(&funds.positions);
        self.refresh_send_permission();
        is_right
    }

    /// Returns how the broker's account differs from the configured number or environment.
    fn find_settings_mismatch(
        &self,
        funds: &AccountSnapshot,
        visible_number: Option<&str>,
    ) -> Option<String> {
        let account = match visible_number {
            Some(number) => format!("account {number}"),
            None => "another user's account".to_owned(),
        };
        if let Some(configured) = &self.account_settings.broker_account_number
            && *configured != funds.account_number
        {
            return Some(format!(
                "its configured number is {configured}, but its key is for {account}"
            ));
        }
        match (funds.is_live, self.account_settings.environment) {
            (true, TradingEnvironment::Paper) => Some(format!(
                "{account} uses real money: no orders are sent unless its environment is \"live\""
            )),
            (false, TradingEnvironment::Live) => Some(format!(
                "{account} is a paper account, but its environment is \"live\""
            )),
            _ => None,
        }
    }

    /// Binds the account name to a broker account. Returns the reason if that is not allowed.
    fn claim_account(&self, owners: &AccountOwners, number: &str) -> Option<String> {
        let name = &self.account_name;
        let warning = match owners.claim(name, &self.account_settings, number) {
            Ok(warning) => warning,
            Err(error) => return Some(error.to_string()),
        };
        if let Some(bound) = self.identity.bind_account_number(number) {
            return Some(format!(
                "the orders of {name} belong to broker account {bound}, but its key is for {number}: \
                 add the new account under a different name"
            ));
        }
        if let Some(warning) = warning {
            tracing::warn!(account = %name, "{warning}");
        }
        None
    }

    pub(super) async fn consume_broker_update_stream(&self) -> Infallible {
        let mut backoff = Backoff::new(RETRY_DELAY, MAX_RECONNECT_BACKOFF);
        // The shortest delay follows only a connection that has lasted.
        backoff.next_delay();
        loop {
            let on_update = |update: Option<OrderStreamUpdate<'_>>| {
                self.orders.order_book().is_stream_healthy = true;
                match update {
                    None => {
                        self.orders.order_book().schedule_poll_of_open_orders();
                        // External orders may have changed too.
                        self.reconcile_signal.notify_one();
                    }
                    Some(update) if self.orders.order_book().on_stream_update(&update) => {}
                    Some(_) => self.reconcile_signal.notify_one(),
                }
                self.orders.book_changed_signal.notify_waiters();
            };
            let connected_at = Instant::now();
            if let Err(error) = self
                .connection
                .broker
                .stream_order_updates(&on_update)
                .await
            {
                tracing::debug!(account = %self.account_name, "polling without the stream: {error}");
            }
            self.orders.order_book().is_stream_healthy = false;
            self.orders.book_changed_signal.notify_waiters();
            if connected_at.elapsed() > MAX_RECONNECT_BACKOFF {
                backoff.reset();
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Periodically reconciles what order polling does not cover: external orders, closed orders
    /// and fills.
    pub(super) async fn run_reconciliation(&self) {
        // Anything may have happened before startup.
        let mut is_due = true;
        let mut last_error = None;
        for round in (0..ROUNDS_PER_CLOSED_ORDER_CHECK).cycle() {
            is_due |= round == 0 || self.orders.order_book().has_recently_ended_order(now_ms());
            // The stream may have missed a sale of an exit's shares.
            is_due |= self.orders.order_book().has_exits();
            is_due = !self.run_reconciliation_round(is_due, &mut last_error).await;
            if round == 0 {
                self.connection.refresh_trading_restriction().await;
            }
            if self.review_after_reconciliation(!is_due).await {
                is_due = true;
                tokio::time::sleep(REVIEW_INTERVAL).await;
                continue;
            }
            let woken =
                tokio::time::timeout(RECONCILE_INTERVAL, self.reconcile_signal.notified()).await;
            is_due |= woken.is_ok();
            // Limit how many requests frequent external activity can cause.
            tokio::time::sleep(RETRY_DELAY * 10).await;
        }
    }

    /// Reconciles open orders with the broker. If `is_due` is set or an external order has fills,
    /// also reconciles closed orders and records fills. Returns `false` if the round must be
    /// repeated.
    async fn run_reconciliation_round(
        &self,
        is_due: bool,
        last_error: &mut Option<String>,
    ) -> bool {
        let listed_at = now_ms();
        let open = self.connection.broker.list_orders(true).await;
        self.connection.update_health(RequestKind::OrderList, &open);
        let Ok(mut listed) = open else {
            return false;
        };
        let external = {
            let mut book = self.orders.order_book();
            book.reconcile_open_orders(&listed);
            book.filter_external_orders(listed.clone())
        };
        let has_fills = external
            .iter()
            .any(|order| !order.report.filled_quantity.is_zero());
        self.orders.set_external_orders(external);
        self.orders.book_changed_signal.notify_waiters();
        if !is_due && !has_fills {
            return true;
        }
        let Ok(ended) = self.connection.broker.list_orders(false).await else {
            return false;
        };
        self.reconcile_closed_orders(&ended);
        listed.extend(ended);
        let recorded = self.fills.sync_fills_from_broker(&listed, listed_at).await;
        let error = recorded.as_ref().err().map(ToString::to_string);
        if let Some(error) = error.as_ref().filter(|_| last_error.is_none()) {
            tracing::warn!(account = %self.account_name, "{error}");
        }
        *last_error = error;
        recorded.unwrap_or(false)
    }

    fn reconcile_closed_orders(&self, ended: &[ListedOrder]) {
        let mut book = self.orders.order_book();
        for (id, event) in book.reconcile_closed_orders(ended, now_ms()) {
            // No need to wait: only a notification follows, and that waits for the journal.
            drop(self.orders.apply_and_journal_event(&mut book, &id, event));
        }
    }
}
