//! Keeps the account in sync with the broker: confirms its identity, follows the update stream, and
//! periodically reconciles orders and fills.

use std::{
    convert::Infallible,
    fs, io,
    time::{Duration, Instant},
};

use super::{
    AccountStatus, AccountWorker, MAX_RECONNECT_BACKOFF, RETRY_DELAY, files, lock, now_ms,
};
use crate::{
    order::{ListedOrder, StreamUpdate},
    settings::Environment,
};

/// Interval between reconciliation rounds.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);
/// Closed orders are listed once in this many rounds, unless an order ended recently.
const CLOSED_ORDERS_EVERY_N_ROUNDS: u32 = 10;

impl AccountWorker {
    /// Verifies with the broker that the credentials match the configured account and environment.
    pub(super) async fn confirm_account(&self) {
        let funds = loop {
            match self.account_snapshot().await {
                Ok(funds) => break funds,
                Err(error) => self.back_off(&error).await,
            }
        };
        self.record_success();
        let _ = self.account_number.set(funds.account_number.clone());
        let is_live = self.account.environment == Environment::Live;
        // A key for the wrong environment must not bind the account name to its number.
        let configured = self.account.number.as_ref();
        let mismatched_number = configured.filter(|number| **number != funds.account_number);
        let is_expected = funds.is_live == is_live && mismatched_number.is_none();
        let other = is_expected
            .then(|| self.bind_account_number(&funds.account_number))
            .flatten();
        let status = match (funds.is_live, is_live) {
            _ if other.is_some() => AccountStatus::Mismatch(format!(
                "the orders of {} belong to broker account {}, but its key is for {}: add the new \
                 account under a different name",
                self.name,
                other.unwrap_or_default(),
                funds.account_number
            )),
            _ if mismatched_number.is_some() => AccountStatus::Mismatch(format!(
                "its configured number is {}, but its key is for account {}",
                configured.map_or("", String::as_str),
                funds.account_number
            )),
            (true, false) => AccountStatus::Mismatch(format!(
                "account {} uses real money: no orders are sent unless its environment is \"live\"",
                funds.account_number
            )),
            (false, true) => AccountStatus::Mismatch(format!(
                "account {} is a paper account, but its environment is \"live\"",
                funds.account_number
            )),
            _ => AccountStatus::Confirmed,
        };
        if let AccountStatus::Mismatch(reason) = &status {
            self.log(reason);
        }
        *lock(&self.status) = status;
        self.record_positions(&funds.positions);
        self.refresh_send_gate();
    }

    /// Binds the account name to a broker account number on first use. Returns the previously bound
    /// number if it differs, or an I/O error's message.
    fn bind_account_number(&self, number: &str) -> Option<String> {
        match fs::read_to_string(&self.account_number_path) {
            // An empty file counts as unbound.
            Ok(before) if !before.is_empty() => (before != number).then_some(before),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Some(error.to_string()),
            _ => {
                let written = files::write_atomic(&self.account_number_path, number.as_bytes());
                written.err().map(|error| error.to_string())
            }
        }
    }

    pub(super) async fn run_update_stream(&self) -> Infallible {
        let mut backoff = RETRY_DELAY;
        loop {
            let on_update = |update: Option<StreamUpdate<'_>>| {
                match update {
                    None => {
                        self.book().poll_all_now();
                        // External orders may have changed too.
                        self.reconcile_needed.notify_one();
                    }
                    Some(update) if self.book().on_stream_update(&update) => {}
                    Some(_) => self.reconcile_needed.notify_one(),
                }
                self.changed.notify_waiters();
            };
            let connected_at = Instant::now();
            // Errors are ignored: polling continues without the stream.
            let _ = self.broker.stream_updates(&on_update).await;
            backoff = match connected_at.elapsed() > MAX_RECONNECT_BACKOFF {
                true => RETRY_DELAY,
                false => (backoff * 2).min(MAX_RECONNECT_BACKOFF),
            };
            tokio::time::sleep(backoff).await;
        }
    }

    /// Periodically reconciles what order polling does not cover: external orders, closed orders
    /// and fills.
    pub(super) async fn run_reconciliation(&self) {
        // Anything may have happened before startup.
        let mut is_due = true;
        let mut last_error = None;
        for round in 0_u32.. {
            if self.status() == AccountStatus::Confirmed {
                is_due |= round.is_multiple_of(CLOSED_ORDERS_EVERY_N_ROUNDS)
                    || self.book().has_recently_ended_order(now_ms());
                is_due = !self.reconcile(is_due, &mut last_error).await;
                if round.is_multiple_of(CLOSED_ORDERS_EVERY_N_ROUNDS) {
                    self.refresh_restriction().await;
                }
            }
            let woken =
                tokio::time::timeout(RECONCILE_INTERVAL, self.reconcile_needed.notified()).await;
            is_due |= woken.is_ok();
            // Limit how many requests frequent external activity can cause.
            tokio::time::sleep(RETRY_DELAY * 10).await;
        }
    }

    /// Reconciles open orders. If `should_open` or an external order has fills, also reconciles
    /// closed orders and records fills. Returns `false` if the round must be repeated.
    async fn reconcile(&self, is_due: bool, last_error: &mut Option<String>) -> bool {
        let listed_at = now_ms();
        let open = self.broker.list_orders(true).await;
        self.track_login_state(&open);
        let Ok(mut listed) = open else {
            return false;
        };
        let external = {
            let mut book = self.book();
            book.reconcile_open_orders(&listed);
            book.filter_external(listed.clone())
        };
        let has_fills = external.iter().any(|order| !order.report.filled.is_zero());
        *lock(&self.external_orders) = external;
        self.changed.notify_waiters();
        if !is_due && !has_fills {
            return true;
        }
        let Ok(ended) = self.broker.list_orders(false).await else {
            return false;
        };
        self.reconcile_closed_orders(&ended);
        listed.extend(ended);
        let recorded = self.record_fills(&listed, listed_at).await;
        let error = recorded.as_ref().err().map(ToString::to_string);
        if let Some(error) = error.as_ref().filter(|_| last_error.is_none()) {
            self.log(error);
        }
        *last_error = error;
        recorded.unwrap_or(false)
    }

    fn reconcile_closed_orders(&self, ended: &[ListedOrder]) {
        let mut book = self.book();
        for (id, event) in book.reconcile_closed_orders(ended, now_ms()) {
            // No need to wait: only a notification follows, and that waits for the journal.
            drop(self.record(&mut book, &id, event));
        }
    }
}
