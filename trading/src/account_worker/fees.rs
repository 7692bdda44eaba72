//! Fees of an account: the broker is asked after trades, and what it says is kept, as some brokers
//! tell it for days only.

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

/// From a trade to the first question. Each further one comes after twice the time.
const MIN_POLL_BACKOFF: Duration = Duration::from_secs(5);
/// While it is asked more often than that, another trade changes nothing.
const BACKOFF_RESET_THRESHOLD: Duration = Duration::from_secs(60);
/// From one question to the next, at most.
const MAX_POLL_BACKOFF: Duration = Duration::from_secs(3_600);
/// Charges may come or change so long after their trades, in ms.
const LATE_CHARGE_WINDOW_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct FeeLog {
    /// Has all that was charged, a line for each; the last line about a charge counts.
    charges_path: PathBuf,
    /// Has the time until which the broker has told it.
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

    /// Something was traded: that costs something.
    pub(super) fn notify_trade(&self) {
        self.traded.notify_one();
    }

    /// When the broker was asked last; none, if it never was.
    fn last_polled_at(&self) -> io::Result<Option<u64>> {
        let text = files::read_if_exists(&self.polled_at_path)?.unwrap_or_default();
        // Without a time in it, all is asked for again.
        Ok(String::from_utf8_lossy(&text).trim().parse().ok())
    }

    /// All that was charged, by the broker's names for it.
    fn load_charges(&self) -> io::Result<BTreeMap<String, Charge>> {
        let mut charges = BTreeMap::new();
        files::read_lines(&self.charges_path, |charge: Charge| {
            charges.insert(charge.id.clone(), charge);
        })?;
        Ok(charges)
    }

    /// Takes in what the broker has said at this time.
    fn record(&self, charges: Vec<Charge>, now: u64) -> io::Result<()> {
        let mut known = self.load_charges()?;
        let mut new = Vec::new();
        for charge in charges {
            let before = known.get(&charge.id);
            // A fee that was said once is not forgotten.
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
    /// What is known of the fees of the account.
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

    /// Asks for fees after each trade until they can be expected to be there, and then now and then.
    pub(super) async fn poll_fees_forever(&self) -> Infallible {
        let (mut backoff, mut last_error) = (MIN_POLL_BACKOFF, None);
        loop {
            let result = self.poll_fees().await;
            let failed = result.as_ref().err().cloned();
            if let Some(reason) = failed.as_ref().filter(|_| last_error.is_none()) {
                self.log(&format!("its fees are not known: {reason}"));
            }
            last_error = failed;
            let is_woken = match (result, backoff > BACKOFF_RESET_THRESHOLD) {
                // Nothing was traded yet.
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

    /// Asks the broker what it has charged; says whether there was anything to ask for.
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

    /// When the account was first traded with, as far as that is known here.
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
        // The broker tells nothing of it any more, or not the fee.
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
        // A power cut has torn the last line.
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
