//! Polls an account's fees after trades and persists them, since some brokers report fees for only
//! a few days.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{AccountStatus, AccountWorker, files, now_ms};
use crate::{
    broker::BrokerError,
    fees::{Charge, KnownFees},
};

/// Delay from a trade to the first poll. The backoff doubles after each poll.
const MIN_POLL_BACKOFF: Duration = Duration::from_secs(5);
/// A new trade resets the backoff only once it exceeds this.
const BACKOFF_RESET_THRESHOLD: Duration = Duration::from_secs(60);
/// Upper bound of the backoff between polls.
const MAX_POLL_BACKOFF: Duration = Duration::from_secs(3_600);
/// Time after a trade within which its fees may still appear or change.
const LATE_CHARGE_WINDOW_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct FeeLog {
    /// Append-only file with one line per charge. The last line for an id wins.
    charges_path: PathBuf,
    /// File with the time of the last successful poll.
    polled_at_path: PathBuf,
    traded: Notify,
}

impl FeeLog {
    pub(super) fn open(dir: &Path, account: &str) -> Self {
        Self {
            charges_path: dir.join(format!("fees-{account}.all")),
            polled_at_path: dir.join(format!("fees-{account}")),
            traded: Notify::new(),
        }
    }

    /// Signals that a trade occurred, so that its fees get polled.
    pub(super) fn notify_trade(&self) {
        self.traded.notify_one();
    }

    /// Returns the time of the last successful poll, if any.
    fn last_polled_at(&self) -> io::Result<Option<u64>> {
        let text = files::read_if_exists(&self.polled_at_path)?.unwrap_or_default();
        // An unreadable time causes all fees to be fetched again.
        Ok(String::from_utf8_lossy(&text).trim().parse().ok())
    }

    /// Loads all charges, keyed by broker id.
    fn load_charges(&self) -> io::Result<BTreeMap<String, Charge>> {
        let mut charges = BTreeMap::new();
        files::read_lines(&self.charges_path, |charge: Charge| {
            charges.insert(charge.id.clone(), charge);
        })?;
        Ok(charges)
    }

    /// Persists the new or changed charges from a poll at time `now`.
    fn record(&self, charges: Vec<Charge>, now: u64) -> io::Result<()> {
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
        files::append_lines(&self.charges_path, new)?;
        files::write_atomic(&self.polled_at_path, now.to_string().as_bytes())
    }
}

impl AccountWorker {
    /// Loads the account's known fees.
    pub(super) fn known_fees(&self) -> io::Result<KnownFees> {
        let daily_fees_polled_at = match self.broker.charges_by_day() {
            true => Some(self.fees.last_polled_at()?.unwrap_or_default()),
            false => None,
        };
        Ok(KnownFees {
            charges: self.fees.load_charges()?.into_values().collect(),
            daily_fees_polled_at,
        })
    }

    /// Polls fees with exponential backoff, which restarts after a trade.
    pub(super) async fn poll_fees_forever(&self) -> Infallible {
        let (mut backoff, mut last_error) = (MIN_POLL_BACKOFF, None);
        loop {
            let result = self.poll_fees().await;
            let failed = result.as_ref().err().cloned();
            if let Some(reason) = failed.as_ref().filter(|_| last_error.is_none()) {
                self.log(&format!("failed to update fees: {reason}"));
            }
            last_error = failed;
            let is_woken = match (result, backoff > BACKOFF_RESET_THRESHOLD) {
                // There are no trades yet.
                (Ok(false), _) => {
                    self.fees.traded.notified().await;
                    true
                }
                (_, true) => timeout(backoff, self.fees.traded.notified()).await.is_ok(),
                (_, false) => {
                    sleep(backoff).await;
                    false
                }
            };
            backoff = (backoff * 2).min(MAX_POLL_BACKOFF);
            if is_woken {
                backoff = MIN_POLL_BACKOFF;
                sleep(backoff).await;
            }
        }
    }

    /// Fetches and stores new charges. Returns `false` if the account has no trades yet.
    async fn poll_fees(&self) -> Result<bool, String> {
        if self.status() != AccountStatus::Confirmed || self.rate_limit_error().is_some() {
            return Ok(true);
        }
        let polled_at = self
            .fees
            .last_polled_at()
            .map_err(|error| error.to_string())?;
        let since = match polled_at {
            Some(polled_at) => Some(polled_at.saturating_sub(LATE_CHARGE_WINDOW_MS)),
            None => self.first_trade_at().await,
        };
        let Some(since) = since else {
            return Ok(false);
        };
        let now = now_ms();
        let charges = self.broker.charges(since).await;
        let charges = charges.map_err(|error: BrokerError| error.to_string())?;
        let stored = self.fees.record(charges, now);
        stored.map_err(|error| error.to_string())?;
        Ok(true)
    }

    /// Returns the time of the account's first known trade.
    async fn first_trade_at(&self) -> Option<u64> {
        let ledger = tokio::task::spawn_blocking(self.ledger_reader()).await;
        ledger.ok()?.ok()?.trades.iter().map(|trade| trade.at).min()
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
        let charge = |id: &str, fee: Option<i64>| Charge {
            id: id.into(),
            at: 1,
            fee: fee.map(Decimal::from),
            reason: ChargeKind::Account {
                kind: "TAF".into(),
                symbol: None,
            },
        };
        assert_eq!(open().last_polled_at().unwrap(), None);
        open().record(vec![charge("1", None)], 5).unwrap();
        let all = vec![charge("1", Some(2)), charge("2", Some(3))];
        open().record(all, 6).unwrap();
        // The broker no longer lists charge 1, and lists charge 2 without its fee.
        open().record(vec![charge("2", None)], 7).unwrap();
        let size = || {
            std::fs::metadata(dir.path().join("fees-ann.all"))
                .unwrap()
                .len()
        };
        let before = size();
        open().record(vec![charge("1", Some(2))], 8).unwrap();
        assert_eq!(
            (size(), open().last_polled_at().unwrap()),
            (before, Some(8))
        );
        // Simulate a last line torn by a power failure.
        let path = dir.path().join("fees-ann.all");
        let torn = std::fs::read_to_string(&path).unwrap() + "\n{\"id\"";
        std::fs::write(path, torn).unwrap();
        open().record(vec![charge("3", Some(4))], 9).unwrap();
        let fees = open()
            .load_charges()
            .unwrap()
            .into_values()
            .map(|it| it.fee);
        let expected = [2, 3, 4].map(|fee| Some(Decimal::from(fee)));
        assert_eq!(fees.collect::<Vec<_>>(), expected);
    }
}
