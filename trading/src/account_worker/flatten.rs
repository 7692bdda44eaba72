//! Flattening an account: canceling all open orders and closing all positions.
//!
//! The job is persisted, so that it resumes after a crash. Each closing order's id is derived from
//! the job and the symbol, so a resumed job never places it twice.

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

/// Interval between the steps of a flatten job.
const STEP_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the account status shows what a finished job left open.
const RESULT_SHOWN_MS: u64 = 24 * 3_600_000;
/// Time for which a job's orders may wait to be sent.
const ORDER_VALIDITY_MS: u64 = 4 * 24 * 3_600_000;

/// Persisted state of one request to flatten an account.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct FlattenJob {
    /// Idempotency key chosen by the caller: the same id refers to the same job.
    pub(crate) id: String,
    /// Prefix of the ids of the job's orders.
    #[serde(rename = "prefix")]
    order_id_prefix: String,
    /// Whether to cancel orders only and keep the positions.
    cancel_only: bool,
    #[serde(rename = "begun")]
    started_at: u64,
    #[serde(rename = "ended")]
    pub(crate) ended_at: Option<u64>,
    /// Description of what the job is waiting for or, once it has ended, of what it left open.
    reason: Option<String>,
    /// Stops that the job canceled, kept until their positions are closed or they are restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops: Vec<SavedStop>,
}

impl FlattenJob {
    fn is_unfinished(&self) -> bool {
        self.ended_at.is_none() || !self.stops.is_empty()
    }
}

/// Holds and persists an account's latest flatten job.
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
                "account {account}: failed to read {file} ({error}); if the account was being \
                 flattened, start that again"
            ));
            None
        });
        Self {
            path,
            last: Mutex::new(last),
            requested: Notify::new(),
        }
    }

    /// Returns the id prefix of the orders that are sent even while the account is halted.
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

    /// Writes a job to disk, and only then makes it current.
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
    /// Starts a flatten job, or returns the one that is in progress or has this id.
    pub(crate) fn flatten(&self, id: Option<String>, cancel_only: bool) -> io::Result<FlattenJob> {
        let last = lock(&self.flattenings.last).clone();
        let stops = last
            .as_ref()
            .map(|it| it.unrestored_stops(&self.book()))
            .filter(|_| !cancel_only);
        let is_same = |last: &FlattenJob| last.ended_at.is_none() || id.as_ref() == Some(&last.id);
        let job = match last.filter(is_same) {
            // Upgrade a cancel-only job to a full flatten.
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
                    // Inherit the unrestored stops of a job that was just aborted.
                    stops: stops.unwrap_or_default(),
                }
            }
        };
        {
            // Under the lock, so that removing the account either sees the job or prevents it.
            let mut stored = lock(&self.flattenings.last);
            if self.is_closed() {
                return Err(io::Error::other(JournalWriteError));
            }
            self.flattenings.write(&job)?;
            *stored = Some(job.clone());
        }
        self.log(match cancel_only {
            true => "all orders are being canceled",
            false => "canceling all orders and closing all positions",
        });
        self.book().flatten_prefix = Some(job.order_id_prefix.clone());
        self.flattenings.requested.notify_one();
        Ok(job)
    }

    /// Aborts the flatten job. Orders already sent stay, unsent ones are canceled, and positions
    /// that remain open get their stops back.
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
        // Cancel concurrently: each cancel waits for the disk, and the next order could be sent
        // meanwhile.
        futures_util::future::try_join_all(unsent.iter().map(|id| self.cancel(id))).await?;
        let ended = self.update_flatten_job(&job, |stored| {
            stored.ended_at = Some(now_ms());
            stored.reason = Some("flattening was aborted".into());
        });
        ended.ok_or(JournalWriteError).map(Some)
    }

    /// Updates and persists the job. Returns `None` if another job has started or the write fails.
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
                .map_err(|error| self.log(&format!("failed to persist the flatten job: {error}")))
                .ok()?;
            stored.clone_from(&changed);
        }
        Some(changed)
    }

    /// Returns whether a job is still canceling orders, closing positions or restoring stops, and
    /// can reach the broker.
    pub(crate) fn is_flattening(&self) -> bool {
        let is_unfinished = self.last_flatten_job().is_some_and(|it| it.is_unfinished());
        let has_no_login = lock(&self.last_error)
            .as_ref()
            .is_some_and(BrokerError::needs_login);
        is_unfinished && self.status() == AccountStatus::Confirmed && !has_no_login
    }

    /// Ends the flatten job without any further broker request.
    pub(super) fn abandon_flatten(&self) -> io::Result<()> {
        let Some(last) = self.last_flatten_job().filter(FlattenJob::is_unfinished) else {
            return Ok(());
        };
        let reason = "flattening was interrupted when the account was disconnected or removed; positions \
             may be held WITHOUT their stop";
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

    /// Describes the positions and orders that the last job left open, for a day after it ended.
    pub(crate) fn flatten_result(&self) -> Option<String> {
        let last = self.last_flatten_job()?;
        last.reason.filter(|_| {
            last.ended_at
                .is_some_and(|at| now_ms() < at + RESULT_SHOWN_MS)
        })
    }

    /// Returns why new orders are rejected, if a flatten job is in progress.
    pub(crate) fn flatten_blocker(&self) -> Option<String> {
        let job = self.flattenings.in_progress()?;
        let what = match job.cancel_only {
            true => "all orders are being canceled",
            false => "all positions are being closed",
        };
        Some(format!(
            "{what}: new orders are rejected until that has finished"
        ))
    }

    /// Runs flatten jobs as they are requested. Never returns.
    pub(super) async fn run_flatten(&self) -> Infallible {
        // Never cancel the orders of a mismatched account.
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
            // Journal errors are ignored here, since they stop the trader anyway.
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
                    // The job may have been aborted or upgraded during the step.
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
                self.log(&format!("flattening finished: {text}"));
                (job.ended_at, job.reason) = (Some(now_ms()), left);
                job.stops.clear();
            }
        }
    }

    /// Renders a flatten job with its orders.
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
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("trader", "flatten")
            .assert_round_trip::<FlattenJob>()
            .assert_covers::<SavedStop>();
    }
}
