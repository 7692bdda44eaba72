//! Flattening an account: all open orders are canceled, and all positions closed.
//!
//! It is kept in a file, so that it goes on after a death, and each position is closed by one order whose id
//! follows from the flattening and the symbol: what was ordered before is not ordered again.

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Notify;

use self::{
    step::{Progress, Status},
    stops::SavedStop,
};
use super::{AccountStanding, Desk, files, lock, now_ms};
use crate::{
    broker::Failure,
    journal::Lost,
    log,
    order::State,
    order_json::{self, moment},
};

mod decide;
mod plan;
mod step;
mod stops;

/// From one look at what is left to the next.
const LOOK: Duration = Duration::from_secs(2);
/// How long an account shows what a flattening has left, in ms.
const RESULT_SHOWN_MS: u64 = 24 * 3_600_000;
/// The orders may wait so long for the market, in ms.
const VALID: u64 = 4 * 24 * 3_600_000;

/// One flattening of an account.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Flattening {
    /// As its caller names it: the same again is the same flattening.
    pub(crate) id: String,
    /// What the ids of its orders begin with.
    prefix: String,
    /// Whether positions stay.
    cancel_only: bool,
    begun: u64,
    pub(crate) ended: Option<u64>,
    /// What it waits for, or what it has left.
    reason: Option<String>,
    /// The stops that it has canceled, until their positions are closed or they are placed again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops: Vec<SavedStop>,
}

impl Flattening {
    fn is_unfinished(&self) -> bool {
        self.ended.is_none() || !self.stops.is_empty()
    }
}

/// The last flattening of an account.
#[derive(Debug)]
pub(super) struct Flattenings {
    path: PathBuf,
    last: Mutex<Option<Flattening>>,
    is_wanted: Notify,
}

impl Flattenings {
    pub(super) fn open(folder: &Path, account: &str) -> Self {
        let path = folder.join(format!("exit-{account}"));
        let last = files::read(&path).and_then(|text| match text {
            Some(text) => Ok(serde_json::from_slice(&text)?),
            None => Ok(None),
        });
        let last = last.unwrap_or_else(|error| {
            let file = path.display();
            log::say(format_args!(
                "account {account}: {file} cannot be read ({error}): if its positions were being closed, ask for that again"
            ));
            None
        });
        Self {
            path,
            last: Mutex::new(last),
            is_wanted: Notify::new(),
        }
    }

    /// What the ids of orders begin with that are sent also while the account is halted.
    pub(super) fn prefix(&self) -> Option<String> {
        lock(&self.last)
            .as_ref()
            .map(|flattening| flattening.prefix.clone())
    }

    fn under_way(&self) -> Option<Flattening> {
        lock(&self.last)
            .clone()
            .filter(|flattening| flattening.ended.is_none())
    }

    /// Has it on the disk before anything follows from it.
    fn keep(&self, flattening: &Flattening) -> io::Result<()> {
        let mut last = lock(&self.last);
        self.write(flattening)?;
        *last = Some(flattening.clone());
        Ok(())
    }

    fn write(&self, flattening: &Flattening) -> io::Result<()> {
        files::write(&self.path, &serde_json::to_vec(flattening)?)
    }
}

impl Desk {
    /// Wants all orders canceled, and all positions closed, or one of these that is under way already.
    pub(crate) fn flatten(&self, id: Option<String>, cancel_only: bool) -> io::Result<Flattening> {
        let last = lock(&self.flattenings.last).clone();
        let stops = last
            .as_ref()
            .map(|it| it.unrestored_stops(&self.book()))
            .filter(|_| !cancel_only);
        let is_same = |last: &Flattening| last.ended.is_none() || id.as_ref() == Some(&last.id);
        let flattening = match last.filter(is_same) {
            // Whoever wants more gets it.
            Some(last) if last.cancel_only && !cancel_only && last.ended.is_none() => Flattening {
                cancel_only,
                ..last
            },
            Some(last) => return Ok(last),
            None => {
                let new = format!("{:08x}", fastrand::u32(..));
                Flattening {
                    id: id.unwrap_or_else(|| new.clone()),
                    prefix: format!("exit-{new}-"),
                    cancel_only,
                    begun: now_ms(),
                    ended: None,
                    reason: None,
                    // Those of one that was called off a moment ago.
                    stops: stops.unwrap_or_default(),
                }
            }
        };
        {
            // Under the lock, so that a removal of the account either sees it or prevents it.
            let mut stored = lock(&self.flattenings.last);
            if self.is_closed() {
                return Err(io::Error::other(Lost));
            }
            self.flattenings.write(&flattening)?;
            *stored = Some(flattening.clone());
        }
        self.says(match cancel_only {
            true => "all orders are being canceled",
            false => "all orders are being canceled, and all positions closed",
        });
        self.book().leaves = Some(flattening.prefix.clone());
        self.flattenings.is_wanted.notify_one();
        Ok(flattening)
    }

    /// Calls the flattening off. Orders that were sent stay, the others are canceled, and the positions that stay
    /// open get their stops back.
    pub(crate) async fn stay(&self) -> Result<Option<Flattening>, Lost> {
        let _admission = self.admission.lock().await;
        let Some(flattening) = self.flattenings.under_way() else {
            return Ok(self.last_flattening());
        };
        let unsent: Vec<String> = {
            let book = self.book();
            let queued = book
                .unfinished()
                .filter(|order| order.state == State::Queued);
            let ids = queued.map(|order| order.id.clone());
            ids.filter(|id| flattening.is_closing_order(id)).collect()
        };
        // All at once: each waits for the disk, and the next would be sent meanwhile.
        futures_util::future::try_join_all(unsent.iter().map(|id| self.cancel(id))).await?;
        let ended = self.update_flattening(&flattening, |stored| {
            stored.ended = Some(now_ms());
            stored.reason = Some("it was called off".into());
        });
        ended.ok_or(Lost).map(Some)
    }

    /// Changes the stored flattening, and returns it. Returns none if another has begun, or the disk fails.
    fn update_flattening(
        &self,
        flattening: &Flattening,
        change: impl FnOnce(&mut Flattening),
    ) -> Option<Flattening> {
        let mut last = lock(&self.flattenings.last);
        let is_current = |it: &&mut Flattening| it.prefix == flattening.prefix && !self.is_closed();
        let stored = last.as_mut().filter(is_current)?;
        let mut changed = stored.clone();
        change(&mut changed);
        if changed != *stored {
            let written = self.flattenings.write(&changed);
            written
                .map_err(|error| self.says(&format!("the exit cannot be written: {error}")))
                .ok()?;
            stored.clone_from(&changed);
        }
        Some(changed)
    }

    /// Whether orders are being canceled, positions closed or stops restored, and the broker allows it.
    pub(crate) fn is_flattening(&self) -> bool {
        let is_unfinished = self.last_flattening().is_some_and(|it| it.is_unfinished());
        let has_no_login = lock(&self.trouble).as_ref().is_some_and(Failure::is_login);
        is_unfinished && self.standing() == AccountStanding::Good && !has_no_login
    }

    /// Ends a flattening without another request to the broker.
    pub(super) fn abandon_flattening(&self) -> io::Result<()> {
        let Some(last) = self.last_flattening().filter(Flattening::is_unfinished) else {
            return Ok(());
        };
        let reason = "it was cut off when the account was disconnected or removed; \
                      positions may be held WITHOUT their stop";
        self.says(&format!("flatten: {reason}"));
        self.flattenings.keep(&Flattening {
            ended: Some(now_ms()),
            reason: Some(reason.into()),
            stops: Vec::new(),
            ..last
        })
    }

    pub(crate) fn last_flattening(&self) -> Option<Flattening> {
        lock(&self.flattenings.last).clone()
    }

    /// Describes the positions and orders that the last flattening left, for a day after its end.
    pub(crate) fn flatten_result(&self) -> Option<String> {
        let last = self.last_flattening()?;
        last.reason
            .filter(|_| last.ended.is_some_and(|at| now_ms() < at + RESULT_SHOWN_MS))
    }

    /// Why no new order is taken, if positions are being closed.
    pub(crate) fn leaves(&self) -> Option<String> {
        let flattening = self.flattenings.under_way()?;
        let what = match flattening.cancel_only {
            true => "all orders are being canceled",
            false => "all positions are being closed",
        };
        Some(format!("{what}: new orders are taken once that is over"))
    }

    /// Works on each flattening that is wanted, for good.
    pub(super) async fn leave(&self) -> Infallible {
        // The orders of an account that was not meant must not be canceled.
        if self.standing() != AccountStanding::Good {
            return std::future::pending().await;
        }
        let (mut progress, mut prefix) = (Progress::default(), String::new());
        loop {
            let last = self.last_flattening();
            let Some(flattening) = last.filter(Flattening::is_unfinished) else {
                self.flattenings.is_wanted.notified().await;
                continue;
            };
            if std::mem::replace(&mut prefix, flattening.prefix.clone()) != flattening.prefix {
                progress = Progress::default();
            }
            // After an error of the journal, the program is about to end.
            if flattening.ended.is_some() {
                if let Ok(Some(unprotected)) = self.wind_down(&flattening).await {
                    self.update_flattening(&flattening, |stored| {
                        stored.stops.clear();
                        let reason = stored.reason.get_or_insert_default();
                        unprotected.iter().for_each(|symbol| {
                            *reason +=
                                &format!("; the shares of {symbol} are held WITHOUT their stop");
                        });
                    });
                }
            } else if let Ok(status) = self.step(&flattening, &mut progress).await {
                self.update_flattening(&flattening, |stored| {
                    // Somebody may have called it off, or wanted more.
                    if stored.ended.is_none() && stored.cancel_only == flattening.cancel_only {
                        self.record_status(stored, status);
                    }
                });
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    fn record_status(&self, flattening: &mut Flattening, status: Status) {
        match status {
            Status::Working(why) => flattening.reason = Some(why),
            Status::Ended(left) => {
                let text = left.as_deref().unwrap_or("nothing is left");
                self.says(&format!(
                    "its orders are canceled, its positions closed: {text}"
                ));
                (flattening.ended, flattening.reason) = (Some(now_ms()), left);
                flattening.stops.clear();
            }
        }
    }

    /// A flattening, with its orders.
    pub(crate) fn flattening_shown(&self, flattening: &Flattening) -> Value {
        let book = self.book();
        let closes = book
            .orders()
            .filter(|order| order.id.starts_with(&flattening.prefix));
        json!({
            "id": flattening.id,
            "account": self.name,
            "cancelOnly": flattening.cancel_only,
            "state": if flattening.ended.is_some() { "ended" } else { "working" },
            "begun": moment(flattening.begun),
            "ended": flattening.ended.map(moment),
            "reason": flattening.reason,
            "orders": closes.map(|order| order_json::order(&self.name, order)).collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "flatten")
            .assert_round_trip::<Flattening>()
            .assert_covers::<SavedStop>();
    }
}
