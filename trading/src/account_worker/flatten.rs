//! Flattening an account: canceling all open orders and closing all positions.
//!
//! The job is persisted, so that it resumes after a crash. Each closing order's id is derived from
//! the job and the symbol, so a resumed job never places it twice.

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_common::files;
use tidings_trading_common::timestamp::now_ms;
use tokio::sync::Notify;

use self::{
    step::{FlattenProgress, FlattenStepStatus},
    stops::SavedStopOrder,
};
use super::{
    AccountVerification, errors::BrokerConnection, orders::OrderStore, positions::PositionTracker,
};
use crate::{
    journal::JournalWriteError,
    order::OrderState,
    order_json::{self, format_timestamp},
    responses::{FlattenJobBody, FlattenState},
    settings::BrokerName,
};

mod decide;
mod obstacles;
mod plan;
mod step;
mod stops;
mod survey;
mod unreadable;

/// Interval between the steps of a flatten job.
const FLATTEN_STEP_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the account status shows the positions and orders that a finished flatten job
/// left open.
const RESULT_DISPLAY_DURATION_MS: u64 = 24 * 3_600_000;
/// Time for which a flatten job's orders may wait to be sent.
const ORDER_SEND_TIMEOUT_MS: u64 = 4 * 24 * 3_600_000;

/// Persisted state of one request to flatten an account.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct FlattenJob {
    /// Idempotency key chosen by the caller: the same id refers to the same job.
    pub(crate) id: String,
    /// Prefix of the ids of the job's orders.
    #[serde(rename = "prefix")]
    order_id_prefix: String,
    /// Whether to cancel orders only and keep the positions.
    #[serde(rename = "cancel_only")]
    is_cancel_only: bool,
    #[serde(rename = "begun")]
    started_at: u64,
    #[serde(rename = "ended")]
    pub(crate) ended_at: Option<u64>,
    /// Description of what the job is waiting for or, once it has ended, of what it left open.
    #[serde(rename = "reason")]
    status_message: Option<String>,
    /// Stops that the job canceled, kept until their positions are closed or they are restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "stops")]
    saved_stops: Vec<SavedStopOrder>,
}

impl FlattenJob {
    fn is_unfinished(&self) -> bool {
        self.ended_at.is_none() || !self.saved_stops.is_empty()
    }
}

/// Holds and persists an account's latest flatten job.
#[derive(Debug)]
pub(super) struct FlattenJobStore {
    path: PathBuf,
    latest_job: Mutex<Option<FlattenJob>>,
    job_requested_signal: Notify,
}

impl FlattenJobStore {
    pub(super) fn open(dir: &Path, account: &str) -> Self {
        let path = dir.join(format!("exit-{account}"));
        let last = files::read_if_exists(&path).and_then(|text| match text {
            Some(text) => Ok(serde_json::from_slice(&text)?),
            None => Ok(None),
        });
        let last = last.unwrap_or_else(|error| {
            let file = path.display();
            tracing::error!(
                "account {account}: failed to read {file} ({error}); if the account was being \
                 flattened, start that again"
            );
            None
        });
        Self {
            path,
            latest_job: Mutex::new(last),
            job_requested_signal: Notify::new(),
        }
    }

    /// Returns the id prefix of the orders that are sent even while the account is halted.
    pub(super) fn order_id_prefix(&self) -> Option<String> {
        self.latest_job
            .lock()
            .as_ref()
            .map(|job| job.order_id_prefix.clone())
    }

    fn job_in_progress(&self) -> Option<FlattenJob> {
        self.latest_job
            .lock()
            .clone()
            .filter(|job| job.ended_at.is_none())
    }

    /// Writes a job to disk, and only then makes it current.
    fn save_as_latest_job(&self, job: &FlattenJob) -> io::Result<()> {
        let mut last = self.latest_job.lock();
        self.write_job_file(job)?;
        *last = Some(job.clone());
        Ok(())
    }

    fn write_job_file(&self, job: &FlattenJob) -> io::Result<()> {
        files::write_atomic(&self.path, &serde_json::to_vec(job)?)
    }
}

/// Starts, runs and aborts an account's flatten jobs.
pub(crate) struct Flattener {
    connection: Arc<BrokerConnection>,
    orders: Arc<OrderStore>,
    positions: Arc<PositionTracker>,
    /// The risk checker's lock, held to place a closing order and to abort a job.
    risk_check_lock: Arc<tokio::sync::Mutex<()>>,
    /// Determines the lot size, and how orders are grouped.
    broker_name: BrokerName,
    job_store: FlattenJobStore,
}

impl Flattener {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        orders: &Arc<OrderStore>,
        positions: &Arc<PositionTracker>,
        risk_check_lock: &Arc<tokio::sync::Mutex<()>>,
        broker_name: BrokerName,
        job_store: FlattenJobStore,
    ) -> Self {
        Self {
            connection: connection.clone(),
            orders: orders.clone(),
            positions: positions.clone(),
            risk_check_lock: risk_check_lock.clone(),
            broker_name,
            job_store,
        }
    }

    /// Starts a flatten job, or returns the one that is in progress or has this id.
    pub(crate) fn start_flatten_job(
        &self,
        id: Option<String>,
        is_cancel_only: bool,
    ) -> io::Result<FlattenJob> {
        let last = self.job_store.latest_job.lock().clone();
        let stops = last
            .as_ref()
            .map(|it| it.unrestored_stop_orders(&self.orders.order_book()))
            .filter(|_| !is_cancel_only);
        let is_same = |last: &FlattenJob| last.ended_at.is_none() || id.as_ref() == Some(&last.id);
        let job = match last.filter(is_same) {
            // Upgrade a cancel-only job to a full flatten.
            Some(last) if last.is_cancel_only && !is_cancel_only && last.ended_at.is_none() => {
                FlattenJob {
                    is_cancel_only,
                    ..last
                }
            }
            Some(last) => return Ok(last),
            None => {
                let new = format!("{:08x}", fastrand::u32(..));
                FlattenJob {
                    id: id.unwrap_or_else(|| new.clone()),
                    order_id_prefix: format!("exit-{new}-"),
                    is_cancel_only,
                    started_at: now_ms(),
                    ended_at: None,
                    status_message: None,
                    // Inherit the unrestored stops of a job that was just aborted.
                    saved_stops: stops.unwrap_or_default(),
                }
            }
        };
        {
            // Under the lock, so that removing the account either sees the job or prevents it.
            let mut stored = self.job_store.latest_job.lock();
            if self.orders.is_closed() {
                return Err(io::Error::other(JournalWriteError));
            }
            self.job_store.write_job_file(&job)?;
            *stored = Some(job.clone());
        }
        let message = match is_cancel_only {
            true => "all orders are being canceled",
            false => "canceling all orders and closing all positions",
        };
        tracing::info!(account = %self.connection.account_name, "{message}");
        self.orders.order_book().flatten_order_id_prefix = Some(job.order_id_prefix.clone());
        self.job_store.job_requested_signal.notify_one();
        Ok(job)
    }

    /// Aborts the flatten job. Orders already sent stay, unsent ones are canceled, and positions
    /// that remain open get their stops back.
    pub(crate) async fn abort_flatten(&self) -> Result<Option<FlattenJob>, JournalWriteError> {
        let _admission = self.risk_check_lock.lock().await;
        let Some(job) = self.job_store.job_in_progress() else {
            return Ok(self.last_flatten_job());
        };
        let unsent: Vec<String> = {
            let book = self.orders.order_book();
            let queued = book
                .unfinished_orders()
                .filter(|order| order.state == OrderState::Queued);
            let ids = queued.map(|order| order.id.clone());
            ids.filter(|id| job.is_closing_order(id)).collect()
        };
        // Cancel concurrently: each cancel waits for the disk, and the next order could be sent
        // meanwhile.
        futures_util::future::try_join_all(unsent.iter().map(|id| self.orders.cancel_order(id)))
            .await?;
        let ended = self.update_flatten_job(&job, |stored| {
            stored.ended_at = Some(now_ms());
            stored.status_message = Some("flattening was aborted".into());
        });
        ended.ok_or(JournalWriteError).map(Some)
    }

    /// Applies `change` to the stored flatten job and persists it. Returns `None` if another job
    /// has started or the write fails.
    fn update_flatten_job(
        &self,
        job: &FlattenJob,
        change: impl FnOnce(&mut FlattenJob),
    ) -> Option<FlattenJob> {
        let mut last = self.job_store.latest_job.lock();
        let is_current = |it: &&mut FlattenJob| {
            it.order_id_prefix == job.order_id_prefix && !self.orders.is_closed()
        };
        let stored = last.as_mut().filter(is_current)?;
        let mut changed = stored.clone();
        change(&mut changed);
        if changed != *stored {
            let written = self.job_store.write_job_file(&changed);
            written
                .map_err(|error| {
                    tracing::error!(account = %self.connection.account_name, "failed to persist the flatten job: {error}")
                })
                .ok()?;
            stored.clone_from(&changed);
        }
        Some(changed)
    }

    /// Returns whether a flatten job is still canceling orders, closing positions or restoring
    /// stops, and can reach the broker.
    pub(crate) fn is_flattening(&self) -> bool {
        let is_unfinished = self.last_flatten_job().is_some_and(|it| it.is_unfinished());
        let has_no_login = self
            .connection
            .last_request_error()
            .is_some_and(|error| error.needs_login());
        is_unfinished
            && self.connection.verification_status() == AccountVerification::Confirmed
            && !has_no_login
    }

    /// Ends the flatten job without any further broker request.
    pub(super) fn end_flatten_without_cleanup(&self) -> io::Result<()> {
        let Some(last) = self.last_flatten_job().filter(FlattenJob::is_unfinished) else {
            return Ok(());
        };
        let reason = "flattening was interrupted when the account was disconnected or removed; positions \
             may be held WITHOUT their stop";
        tracing::warn!(account = %self.connection.account_name, "flatten: {reason}");
        self.job_store.save_as_latest_job(&FlattenJob {
            ended_at: Some(now_ms()),
            status_message: Some(reason.into()),
            saved_stops: Vec::new(),
            ..last
        })
    }

    pub(crate) fn last_flatten_job(&self) -> Option<FlattenJob> {
        self.job_store.latest_job.lock().clone()
    }

    /// Describes the positions and orders that the last flatten job left open, for a day after it
    /// ended.
    pub(crate) fn describe_unclosed_positions(&self) -> Option<String> {
        let last = self.last_flatten_job()?;
        last.status_message.filter(|_| {
            last.ended_at
                .is_some_and(|at| now_ms() < at + RESULT_DISPLAY_DURATION_MS)
        })
    }

    /// Returns why new orders are rejected, if a flatten job is in progress.
    pub(crate) fn orders_blocked_by_flatten_reason(&self) -> Option<String> {
        let job = self.job_store.job_in_progress()?;
        let what = match job.is_cancel_only {
            true => "all orders are being canceled",
            false => "all positions are being closed",
        };
        Some(format!(
            "{what}: new orders are rejected until that has finished"
        ))
    }

    /// Runs flatten jobs as they are requested. The account must be confirmed. Never returns.
    pub(super) async fn run_flatten_jobs(&self) -> Infallible {
        let (mut progress, mut prefix) = (FlattenProgress::default(), String::new());
        loop {
            let last = self.last_flatten_job();
            let Some(job) = last.filter(FlattenJob::is_unfinished) else {
                self.job_store.job_requested_signal.notified().await;
                continue;
            };
            if std::mem::replace(&mut prefix, job.order_id_prefix.clone()) != job.order_id_prefix {
                progress = FlattenProgress::default();
            }
            // Journal errors are ignored here, since they stop the trader anyway.
            if job.ended_at.is_some() {
                if let Ok(Some(unprotected)) = self.restore_stops_after_abort(&job).await {
                    self.update_flatten_job(&job, |stored| {
                        stored.saved_stops.clear();
                        let reason = stored.status_message.get_or_insert_default();
                        unprotected.iter().for_each(|symbol| {
                            *reason +=
                                &format!("; the shares of {symbol} are held WITHOUT their stop");
                        });
                    });
                }
            } else if let Ok(status) = self.run_flatten_step(&job, &mut progress).await {
                self.update_flatten_job(&job, |stored| {
                    // The job may have been aborted or upgraded during the step.
                    if stored.ended_at.is_none() && stored.is_cancel_only == job.is_cancel_only {
                        self.apply_flatten_step_status(stored, status);
                    }
                });
            }
            tokio::time::sleep(FLATTEN_STEP_INTERVAL).await;
        }
    }

    fn apply_flatten_step_status(&self, job: &mut FlattenJob, status: FlattenStepStatus) {
        match status {
            FlattenStepStatus::InProgress(reason) => job.status_message = Some(reason),
            FlattenStepStatus::JobFinished(left) => {
                let text = left.as_deref().unwrap_or("nothing is left");
                tracing::info!(account = %self.connection.account_name, "flattening finished: {text}");
                (job.ended_at, job.status_message) = (Some(now_ms()), left);
                job.saved_stops.clear();
            }
        }
    }

    /// Renders a flatten job with its orders.
    pub(crate) fn flatten_job_json(&self, job: &FlattenJob) -> FlattenJobBody {
        let book = self.orders.order_book();
        let closing_orders = book
            .orders()
            .filter(|order| order.id.starts_with(&job.order_id_prefix));
        FlattenJobBody {
            id: job.id.clone(),
            account: self.connection.account_name.clone(),
            cancel_only: job.is_cancel_only,
            state: match job.ended_at {
                Some(_) => FlattenState::Ended,
                None => FlattenState::Working,
            },
            started_at: format_timestamp(job.started_at),
            ended_at: job.ended_at.map(format_timestamp),
            reason: job.status_message.clone(),
            orders: closing_orders
                .map(|order| order_json::render_order(&self.connection.account_name, order))
                .collect::<Vec<_>>(),
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "flatten")
            .assert_round_trip::<FlattenJob>()
            .assert_covers_fields_and_variants::<SavedStopOrder>();
    }
}
