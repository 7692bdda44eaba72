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
    step::{FlattenProgress, StepStatus},
    stops::SavedStop,
};
use super::{AccountStatus, AccountWorker, files, lock, now_ms};
use crate::{
    broker::BrokerError,
    journal::JournalWriteError,
    log,
    order::OrderState,
    order_json::{self, format_timestamp},
};

mod decide;
mod plan;
mod step;
mod stops;

/// From one look at what is left to the next.
const STEP_INTERVAL: Duration = Duration::from_secs(2);
/// How long an account shows what a flattening has left, in ms.
const RESULT_SHOWN_MS: u64 = 24 * 3_600_000;
/// The orders may wait so long for the market, in ms.
const ORDER_VALIDITY_MS: u64 = 4 * 24 * 3_600_000;

/// One flattening of an account.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct FlattenJob {
    /// As its caller names it: the same again is the same flattening.
    pub(crate) id: String,
    /// What the ids of its orders begin with.
    #[serde(rename = "prefix")]
    order_id_prefix: String,
    /// Whether positions stay.
    cancel_only: bool,
    #[serde(rename = "begun")]
    started_at: u64,
    #[serde(rename = "ended")]
    pub(crate) ended_at: Option<u64>,
    /// What it waits for, or what it has left.
    reason: Option<String>,
    /// The stops that it has canceled, until their positions are closed or they are placed again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops: Vec<SavedStop>,
}

impl FlattenJob {
    fn is_unfinished(&self) -> bool {
        self.ended_at.is_none() || !self.stops.is_empty()
    }
}

/// The last flattening of an account.
#[derive(Debug)]
pub(super) struct FlattenStore {
    path: PathBuf,
    last: Mutex<Option<FlattenJob>>,
    requested: Notify,
}

impl FlattenStore {
    pub(super) fn open(dir: &Path, account: &str) -> Self {
        let path = dir.join(format!("exit-{account}"));
        let last = files::read_if_exists(&path).and_then(|text| match text {
            Some(text) => Ok(serde_json::from_slice(&text)?),
            None => Ok(None),
        });
        let last = last.unwrap_or_else(|error| {
            let file = path.display();
            log::write(format_args!(
                "account {account}: {file} cannot be read ({error}): if its positions were being closed, ask for that again"
            ));
            None
        });
        Self {
            path,
            last: Mutex::new(last),
            requested: Notify::new(),
        }
    }

    /// What the ids of orders begin with that are sent also while the account is halted.
    pub(super) fn order_id_prefix(&self) -> Option<String> {
        lock(&self.last)
            .as_ref()
            .map(|job| job.order_id_prefix.clone())
    }

    fn in_progress(&self) -> Option<FlattenJob> {
        lock(&self.last)
            .clone()
            .filter(|job| job.ended_at.is_none())
    }

    /// Has it on the disk before anything follows from it.
    fn persist(&self, job: &FlattenJob) -> io::Result<()> {
        let mut last = lock(&self.last);
        self.write(job)?;
        *last = Some(job.clone());
        Ok(())
    }

    fn write(&self, job: &FlattenJob) -> io::Result<()> {
        files::write_atomic(&self.path, &serde_json::to_vec(job)?)
    }
}

impl AccountWorker {
    /// Wants all orders canceled, and all positions closed, or one of these that is under way already.
    pub(crate) fn flatten(&self, id: Option<String>, cancel_only: bool) -> io::Result<FlattenJob> {
        let last = lock(&self.flattenings.last).clone();
        let stops = last
            .as_ref()
            .map(|it| it.unrestored_stops(&self.book()))
            .filter(|_| !cancel_only);
        let is_same = |last: &FlattenJob| last.ended_at.is_none() || id.as_ref() == Some(&last.id);
        let job = match last.filter(is_same) {
            // Whoever wants more gets it.
            Some(last) if last.cancel_only && !cancel_only && last.ended_at.is_none() => {
                FlattenJob {
                    cancel_only,
                    ..last
                }
            }
            Some(last) => return Ok(last),
            None => {
                let new = format!("{:08x}", fastrand::u32(..));
                FlattenJob {
                    id: id.unwrap_or_else(|| new.clone()),
                    order_id_prefix: format!("exit-{new}-"),
                    cancel_only,
                    started_at: now_ms(),
                    ended_at: None,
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
                return Err(io::Error::other(JournalWriteError));
            }
            self.flattenings.write(&job)?;
            *stored = Some(job.clone());
        }
        self.log(match cancel_only {
            true => "all orders are being canceled",
            false => "all orders are being canceled, and all positions closed",
        });
        self.book().flatten_prefix = Some(job.order_id_prefix.clone());
        self.flattenings.requested.notify_one();
        Ok(job)
    }

    /// Calls the flattening off. Orders that were sent stay, the others are canceled, and the positions that stay
    /// open get their stops back.
    pub(crate) async fn abort_flatten(&self) -> Result<Option<FlattenJob>, JournalWriteError> {
        let _admission = self.admission.lock().await;
        let Some(job) = self.flattenings.in_progress() else {
            return Ok(self.last_flatten_job());
        };
        let unsent: Vec<String> = {
            let book = self.book();
            let queued = book
                .unfinished()
                .filter(|order| order.state == OrderState::Queued);
            let ids = queued.map(|order| order.id.clone());
            ids.filter(|id| job.is_closing_order(id)).collect()
        };
        // All at once: each waits for the disk, and the next would be sent meanwhile.
        futures_util::future::try_join_all(unsent.iter().map(|id| self.cancel(id))).await?;
        let ended = self.update_flatten_job(&job, |stored| {
            stored.ended_at = Some(now_ms());
            stored.reason = Some("it was called off".into());
        });
        ended.ok_or(JournalWriteError).map(Some)
    }

    /// Changes the stored flattening, and returns it. Returns none if another has begun, or the disk fails.
    fn update_flatten_job(
        &self,
        job: &FlattenJob,
        change: impl FnOnce(&mut FlattenJob),
    ) -> Option<FlattenJob> {
        let mut last = lock(&self.flattenings.last);
        let is_current =
            |it: &&mut FlattenJob| it.order_id_prefix == job.order_id_prefix && !self.is_closed();
        let stored = last.as_mut().filter(is_current)?;
        let mut changed = stored.clone();
        change(&mut changed);
        if changed != *stored {
            let written = self.flattenings.write(&changed);
            written
                .map_err(|error| self.log(&format!("the exit cannot be written: {error}")))
                .ok()?;
            stored.clone_from(&changed);
        }
        Some(changed)
    }

    /// Whether orders are being canceled, positions closed or stops restored, and the broker allows it.
    pub(crate) fn is_flattening(&self) -> bool {
        let is_unfinished = self.last_flatten_job().is_some_and(|it| it.is_unfinished());
        let has_no_login = lock(&self.last_error)
            .as_ref()
            .is_some_and(BrokerError::needs_login);
        is_unfinished && self.status() == AccountStatus::Confirmed && !has_no_login
    }

    /// Ends a flattening without another request to the broker.
    pub(super) fn abandon_flatten(&self) -> io::Result<()> {
        let Some(last) = self.last_flatten_job().filter(FlattenJob::is_unfinished) else {
            return Ok(());
        };
        let reason = "it was cut off when the account was disconnected or removed; \
                      positions may be held WITHOUT their stop";
        self.log(&format!("flatten: {reason}"));
        self.flattenings.persist(&FlattenJob {
            ended_at: Some(now_ms()),
            reason: Some(reason.into()),
            stops: Vec::new(),
            ..last
        })
    }

    pub(crate) fn last_flatten_job(&self) -> Option<FlattenJob> {
        lock(&self.flattenings.last).clone()
    }

    /// Describes the positions and orders that the last flattening left, for a day after its end.
    pub(crate) fn flatten_result(&self) -> Option<String> {
        let last = self.last_flatten_job()?;
        last.reason.filter(|_| {
            last.ended_at
                .is_some_and(|at| now_ms() < at + RESULT_SHOWN_MS)
        })
    }

    /// Why no new order is taken, if positions are being closed.
    pub(crate) fn flatten_blocker(&self) -> Option<String> {
        let job = self.flattenings.in_progress()?;
        let what = match job.cancel_only {
            true => "all orders are being canceled",
            false => "all positions are being closed",
        };
        Some(format!("{what}: new orders are taken once that is over"))
    }

    /// Works on each flattening that is wanted, for good.
    pub(super) async fn run_flatten(&self) -> Infallible {
        // The orders of an account that was not meant must not be canceled.
        if self.status() != AccountStatus::Confirmed {
            return std::future::pending().await;
        }
        let (mut progress, mut prefix) = (FlattenProgress::default(), String::new());
        loop {
            let last = self.last_flatten_job();
            let Some(job) = last.filter(FlattenJob::is_unfinished) else {
                self.flattenings.requested.notified().await;
                continue;
            };
            if std::mem::replace(&mut prefix, job.order_id_prefix.clone()) != job.order_id_prefix {
                progress = FlattenProgress::default();
            }
            // After an error of the journal, the program is about to end.
            if job.ended_at.is_some() {
                if let Ok(Some(unprotected)) = self.restore_stops_after_abort(&job).await {
                    self.update_flatten_job(&job, |stored| {
                        stored.stops.clear();
                        let reason = stored.reason.get_or_insert_default();
                        unprotected.iter().for_each(|symbol| {
                            *reason +=
                                &format!("; the shares of {symbol} are held WITHOUT their stop");
                        });
                    });
                }
            } else if let Ok(status) = self.flatten_step(&job, &mut progress).await {
                self.update_flatten_job(&job, |stored| {
                    // Somebody may have called it off, or wanted more.
                    if stored.ended_at.is_none() && stored.cancel_only == job.cancel_only {
                        self.record_status(stored, status);
                    }
                });
            }
            tokio::time::sleep(STEP_INTERVAL).await;
        }
    }

    fn record_status(&self, job: &mut FlattenJob, status: StepStatus) {
        match status {
            StepStatus::Working(reason) => job.reason = Some(reason),
            StepStatus::Ended(left) => {
                let text = left.as_deref().unwrap_or("nothing is left");
                self.log(&format!(
                    "its orders are canceled, its positions closed: {text}"
                ));
                (job.ended_at, job.reason) = (Some(now_ms()), left);
                job.stops.clear();
            }
        }
    }

    /// A flattening, with its orders.
    pub(crate) fn flatten_job_json(&self, job: &FlattenJob) -> Value {
        let book = self.book();
        let closing_orders = book
            .orders()
            .filter(|order| order.id.starts_with(&job.order_id_prefix));
        json!({
            "id": job.id,
            "account": self.name,
            "cancelOnly": job.cancel_only,
            "state": if job.ended_at.is_some() { "ended" } else { "working" },
            "begun": format_timestamp(job.started_at),
            "ended": job.ended_at.map(format_timestamp),
            "reason": job.reason,
            "orders": closing_orders.map(|order| order_json::render_order(&self.name, order)).collect::<Vec<_>>(),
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
            .assert_round_trip::<FlattenJob>()
            .assert_covers::<SavedStop>();
    }
}
