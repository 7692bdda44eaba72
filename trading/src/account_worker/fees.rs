//! Polls an account's fees after trades and persists them, since some brokers report fees for only
//! a few days.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tidings_common::{backoff::Backoff, files};
use tidings_trading_common::timestamp::now_ms;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{AccountVerification, errors::BrokerConnection, ledger_source::LedgerSource};
use crate::{
    broker::BrokerError,
    fees::{BrokerCharge, RecordedAccountFees},
    json_lines::{append_json_lines, read_json_lines},
};

/// Delay from a trade to the first poll. The backoff doubles after each poll.
const MIN_POLL_BACKOFF: Duration = Duration::from_secs(5);
/// Poll backoff above which a new trade resets it to the minimum.
const BACKOFF_RESET_THRESHOLD: Duration = Duration::from_secs(60);
/// Upper bound of the backoff between polls.
const MAX_POLL_BACKOFF: Duration = Duration::from_secs(3_600);
/// Time after a trade within which its fees may still appear or change.
const LATE_FEE_REPORT_WINDOW_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct FeeLog {
    /// Append-only file with one line per charge. The last line for an id wins.
    charges_path: PathBuf,
    /// File with the time of the last successful poll.
    last_poll_time_path: PathBuf,
}

impl FeeLog {
    pub(super) fn open(dir: &Path, account: &str) -> Self {
        Self {
            charges_path: dir.join(format!("fees-{account}.all")),
            last_poll_time_path: dir.join(format!("fees-{account}")),
        }
    }

    /// Returns the time of the last successful poll, if any.
    fn last_polled_at(&self) -> io::Result<Option<u64>> {
        let text = files::read_if_exists(&self.last_poll_time_path)?.unwrap_or_default();
        // An unreadable time causes all fees to be fetched again.
        Ok(String::from_utf8_lossy(&text).trim().parse().ok())
    }

    /// Loads all charges, keyed by broker id.
    fn load_charges(&self) -> io::Result<BTreeMap<String, BrokerCharge>> {
        let mut charges = BTreeMap::new();
        read_json_lines(&self.charges_path, |charge: BrokerCharge| {
            charges.insert(charge.id.clone(), charge);
        })?;
        Ok(charges)
    }

    /// Persists the new or changed charges from a poll at time `now`.
    fn record_charges(&self, charges: Vec<BrokerCharge>, now: u64) -> io::Result<()> {
        let mut known = self.load_charges()?;
        let mut new = Vec::new();
        for charge in charges {
            let before = known.get(&charge.id);
            // Never overwrite a known fee with an unknown one.
            let is_new = before.is_none_or(|before| *before != charge && charge.fee.is_some());
            if is_new {
                new.push(charge.clone());
                known.insert(charge.id.clone(), charge);
            }
        }
        append_json_lines(&self.charges_path, new)?;
        files::write_atomic(&self.last_poll_time_path, now.to_string().as_bytes())
    }
}

#[derive(Debug, thiserror::Error)]
enum FeePollError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// Keeps an account's fee log up to date.
pub(super) struct FeeTracker {
    connection: Arc<BrokerConnection>,
    /// Source of the first trade's time, from which the first poll reads.
    ledger: LedgerSource,
    fee_log: FeeLog,
    /// Signalled after a trade, to restart the polls.
    new_trade_signal: Notify,
}

impl FeeTracker {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        ledger: LedgerSource,
        fee_log: FeeLog,
    ) -> Self {
        Self {
            connection: connection.clone(),
            ledger,
            fee_log,
            new_trade_signal: Notify::new(),
        }
    }

    /// Loads the account's known fees.
    pub(super) fn load_known_fees(&self) -> io::Result<RecordedAccountFees> {
        let daily_fees_polled_at = match self.connection.broker.charges_fees_per_day() {
            true => Some(self.fee_log.last_polled_at()?.unwrap_or_default()),
            false => None,
        };
        Ok(RecordedAccountFees {
            charges: self.fee_log.load_charges()?.into_values().collect(),
            daily_fees_polled_at,
        })
    }

    /// Polls fees with exponential backoff, which restarts after a trade.
    pub(super) async fn poll_fees_forever(&self) -> Infallible {
        let mut backoff = Backoff::new(MIN_POLL_BACKOFF, MAX_POLL_BACKOFF);
        let mut last_error = None;
        loop {
            let result = self.poll_fees().await;
            let failed = result.as_ref().err().map(ToString::to_string);
            if let Some(reason) = failed.as_ref().filter(|_| last_error.is_none()) {
                tracing::warn!(account = %self.connection.account_name, "failed to update fees: {reason}");
            }
            last_error = failed;
            let delay = backoff.next_delay();
            let is_woken = match (result, delay > BACKOFF_RESET_THRESHOLD) {
                // There are no trades yet.
                (Ok(false), _) => {
                    self.new_trade_signal.notified().await;
                    true
                }
                (_, true) => timeout(delay, self.new_trade_signal.notified())
                    .await
                    .is_ok(),
                (_, false) => {
                    sleep(delay).await;
                    false
                }
            };
            if is_woken {
                backoff.reset();
                sleep(MIN_POLL_BACKOFF).await;
            }
        }
    }

    /// Fetches and stores new charges. Returns `false` if the account has no trades yet.
    async fn poll_fees(&self) -> Result<bool, FeePollError> {
        if self.connection.verification_status() != AccountVerification::Confirmed
            || self.connection.rate_limit_error().is_some()
        {
            return Ok(true);
        }
        let polled_at = self.fee_log.last_polled_at()?;
        let since = match polled_at {
            Some(polled_at) => Some(polled_at.saturating_sub(LATE_FEE_REPORT_WINDOW_MS)),
            None => self.first_trade_at().await,
        };
        let Some(since) = since else {
            return Ok(false);
        };
        let now = now_ms();
        let charges = self.connection.broker.fetch_charges_since(since).await?;
        self.fee_log.record_charges(charges, now)?;
        Ok(true)
    }

    /// Returns the time of the account's first known trade.
    async fn first_trade_at(&self) -> Option<u64> {
        let ledger = tokio::task::spawn_blocking(self.ledger.make_ledger_reader()).await;
        ledger
            .ok()?
            .ok()?
            .trades
            .iter()
            .map(|trade| trade.traded_at)
            .min()
    }

    /// Signals that a trade occurred, so that its fees get polled.
    pub(super) fn notify_of_new_trade(&self) {
        self.new_trade_signal.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::fees::ChargeKind;

    #[test]
    fn latest_reported_fee_is_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let open = || FeeLog::open(dir.path(), "ann");
        let charge = |id: &str, fee: Option<i64>| BrokerCharge {
            id: id.into(),
            charged_at: 1,
            fee: fee.map(Decimal::from),
            kind: ChargeKind::AccountLevel {
                fee_type: "TAF".into(),
                symbol: None,
            },
        };
        assert_eq!(open().last_polled_at().unwrap(), None);
        open().record_charges(vec![charge("1", None)], 5).unwrap();
        let all = vec![charge("1", Some(2)), charge("2", Some(3))];
        open().record_charges(all, 6).unwrap();
        // The broker no longer lists charge 1, and lists charge 2 without its fee.
        open().record_charges(vec![charge("2", None)], 7).unwrap();
        let size = || {
            std::fs::metadata(dir.path().join("fees-ann.all"))
                .unwrap()
                .len()
        };
        let before = size();
        open()
            .record_charges(vec![charge("1", Some(2))], 8)
            .unwrap();
        assert_eq!(
            (size(), open().last_polled_at().unwrap()),
            (before, Some(8))
        );
        // Simulate a last line torn by a power failure.
        let path = dir.path().join("fees-ann.all");
        let torn = std::fs::read_to_string(&path).unwrap() + "\n{\"id\"";
        std::fs::write(path, torn).unwrap();
        open()
            .record_charges(vec![charge("3", Some(4))], 9)
            .unwrap();
        let fees = open()
            .load_charges()
            .unwrap()
            .into_values()
            .map(|it| it.fee);
        let expected = [2, 3, 4].map(|fee| Some(Decimal::from(fee)));
        assert_eq!(fees.collect::<Vec<_>>(), expected);
    }
}
