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

use super::{AccountStanding, Desk, files, now_ms};
use crate::{
    broker::Failure,
    fees::{Charge, KnownFees},
};

/// From a trade to the first question. Each further one comes after twice the time.
const FIRST: Duration = Duration::from_secs(5);
/// While it is asked more often than that, another trade changes nothing.
const OFTEN: Duration = Duration::from_secs(60);
/// From one question to the next, at most.
const LONGEST: Duration = Duration::from_secs(3_600);
/// Charges may come or change so long after their trades, in ms.
const LATE: u64 = 7 * 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct Fees {
    /// Has all that was charged, a line for each; the last line about a charge counts.
    all: PathBuf,
    /// Has the time until which the broker has told it.
    asked: PathBuf,
    traded: Notify,
}

impl Fees {
    pub(super) fn open(folder: &Path, account: &str) -> Self {
        Self {
            all: folder.join(format!("fees-{account}.all")),
            asked: folder.join(format!("fees-{account}")),
            traded: Notify::new(),
        }
    }

    /// Something was traded: that costs something.
    pub(super) fn has_traded(&self) {
        self.traded.notify_one();
    }

    /// When the broker was asked last; none, if it never was.
    fn asked(&self) -> io::Result<Option<u64>> {
        let text = files::read(&self.asked)?.unwrap_or_default();
        // Without a time in it, all is asked for again.
        Ok(String::from_utf8_lossy(&text).trim().parse().ok())
    }

    /// All that was charged, by the broker's names for it.
    fn all(&self) -> io::Result<BTreeMap<String, Charge>> {
        let mut charges = BTreeMap::new();
        files::read_lines(&self.all, |charge: Charge| {
            charges.insert(charge.id.clone(), charge);
        })?;
        Ok(charges)
    }

    /// Takes in what the broker has said at this time.
    fn hear(&self, told: Vec<Charge>, now: u64) -> io::Result<()> {
        let mut known = self.all()?;
        let mut new = Vec::new();
        for charge in told {
            let before = known.get(&charge.id);
            // A fee that was said once is not forgotten.
            let is_new = before.is_none_or(|before| *before != charge && charge.fee.is_some());
            if is_new {
                new.push(charge.clone());
                known.insert(charge.id.clone(), charge);
            }
        }
        files::append_lines(&self.all, new)?;
        files::write(&self.asked, now.to_string().as_bytes())
    }
}

impl Desk {
    /// What is known of the fees of the account.
    pub(super) fn fees(&self) -> io::Result<KnownFees> {
        let by_day = match self.broker.charges_by_day() {
            true => Some(self.fees.asked()?.unwrap_or_default()),
            false => None,
        };
        Ok(KnownFees {
            charges: self.fees.all()?.into_values().collect(),
            by_day,
        })
    }

    /// Asks for fees after each trade until they can be expected to be there, and then now and then.
    pub(super) async fn watch_fees(&self) -> Infallible {
        let (mut pause, mut trouble) = (FIRST, None);
        loop {
            let asked = self.ask_fees().await;
            let failed = asked.as_ref().err().cloned();
            if let Some(why) = failed.as_ref().filter(|_| trouble.is_none()) {
                self.says(&format!("its fees are not known: {why}"));
            }
            trouble = failed;
            let is_woken = match (asked, pause > OFTEN) {
                // Nothing was traded yet.
                (Ok(false), _) => {
                    self.fees.traded.notified().await;
                    true
                }
                (_, true) => timeout(pause, self.fees.traded.notified()).await.is_ok(),
                (_, false) => {
                    sleep(pause).await;
                    false
                }
            };
            pause = (pause * 2).min(LONGEST);
            if is_woken {
                pause = FIRST;
                sleep(pause).await;
            }
        }
    }

    /// Asks the broker what it has charged; says whether there was anything to ask for.
    async fn ask_fees(&self) -> Result<bool, String> {
        if self.standing() != AccountStanding::Good || self.shut_out().is_some() {
            return Ok(true);
        }
        let asked = self.fees.asked().map_err(|error| error.to_string())?;
        let since = match asked {
            Some(asked) => Some(asked.saturating_sub(LATE)),
            None => self.first_trade().await,
        };
        let Some(since) = since else {
            return Ok(false);
        };
        let now = now_ms();
        let told = self.broker.charges(since).await;
        let told = told.map_err(|failure: Failure| failure.to_string())?;
        let heard = self.fees.hear(told, now);
        heard.map_err(|error| error.to_string())?;
        Ok(true)
    }

    /// When the account was first traded with, as far as that is known here.
    async fn first_trade(&self) -> Option<u64> {
        let ledger = tokio::task::spawn_blocking(self.ledger_reader()).await;
        ledger.ok()?.ok()?.trades.iter().map(|trade| trade.at).min()
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::fees::Reason;

    #[test]
    fn the_last_that_was_said_of_a_fee_is_kept_for_good() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Fees::open(folder.path(), "ann");
        let charge = |id: &str, fee: Option<i64>| Charge {
            id: id.into(),
            at: 1,
            fee: fee.map(Decimal::from),
            reason: Reason::Account {
                kind: "TAF".into(),
                symbol: None,
            },
        };
        assert_eq!(open().asked().unwrap(), None);
        open().hear(vec![charge("1", None)], 5).unwrap();
        let all = vec![charge("1", Some(2)), charge("2", Some(3))];
        open().hear(all, 6).unwrap();
        // The broker tells nothing of it any more, or not the fee.
        open().hear(vec![charge("2", None)], 7).unwrap();
        let size = || {
            std::fs::metadata(folder.path().join("fees-ann.all"))
                .unwrap()
                .len()
        };
        let before = size();
        open().hear(vec![charge("1", Some(2))], 8).unwrap();
        assert_eq!((size(), open().asked().unwrap()), (before, Some(8)));
        // A power cut has torn the last line.
        let path = folder.path().join("fees-ann.all");
        let torn = std::fs::read_to_string(&path).unwrap() + "\n{\"id\"";
        std::fs::write(path, torn).unwrap();
        open().hear(vec![charge("3", Some(4))], 9).unwrap();
        let fees = open().all().unwrap().into_values().map(|it| it.fee);
        let expected = [2, 3, 4].map(|fee| Some(Decimal::from(fee)));
        assert_eq!(fees.collect::<Vec<_>>(), expected);
    }
}
