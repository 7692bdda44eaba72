//! Drives one stream's [`Reader`]: executes its actions and feeds back the results.

use std::{sync::Arc, time::Duration};

use tidings_storage::mongo::{LeaseDocument, LeaseUpdate, ResumePoint};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    pump::{Pump, StreamContext},
    reader::{
        Action, Input, Lease, LeaseRenewal, LeaseTiming, LeaseVersion, Millis, Reader, WriteOutcome,
    },
};
use crate::{hub::LocalNode, ids, shard::context::Phase};

/// Capacity of the channel that carries results back to the loop.
const INPUT_QUEUE_CAPACITY: usize = 64;

/// Interval for checking whether the node is ready or draining.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Executes the actions of one stream's state machine.
struct Runner {
    context: Arc<StreamContext>,
    started_at: Instant,
    inputs: mpsc::Sender<Input<ResumePoint>>,
    /// Time until which this node may emit.
    lease_deadline: watch::Sender<Instant>,
    pump: Option<Pump>,
    /// Resume token of the last attempt to open the stream, and the number of earlier attempts with
    /// it.
    last_open: Option<(Option<ResumePoint>, u32)>,
}

/// Competes for a stream's lease and reads the stream while holding it, until the node drains.
pub(crate) async fn run(context: StreamContext) {
    let context = Arc::new(context);
    let local = context.local.clone();
    if !wait_until_ready(&local).await {
        return;
    }
    let (inputs, mut input_rx) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let started_at = Instant::now();
    let mut runner = Runner {
        context: context.clone(),
        started_at,
        inputs,
        lease_deadline: watch::Sender::new(started_at),
        pump: None,
        last_open: None,
    };
    // Unique across nodes and restarts.
    let name = format!("{}/{}", local.name(), ids::emit());
    let mut reader = Reader::new(name, LeaseTiming::default(), runner.now());
    let mut input = Input::Tick;
    let (mut is_leaving, mut position) = (false, None);
    while !reader.is_stopped() {
        let previous_fence = reader.fence();
        let mut actions = reader.handle(input, runner.now());
        if !is_leaving && local.is_draining() {
            is_leaving = true;
            actions.extend(reader.handle(Input::Leave, runner.now()));
        }
        let lease_deadline = reader.lease_expires_at().unwrap_or(0);
        runner
            .lease_deadline
            .send_replace(runner.to_instant(lease_deadline));
        for action in actions {
            runner.execute(action);
        }
        log_ownership_change(&context, previous_fence, reader.fence());
        if position.as_ref() != reader.resume_token() {
            position = reader.resume_token().cloned();
            context
                .metrics
                .set_position(position.as_ref().and_then(ResumePoint::unix_seconds));
        }
        let due = reader.next_deadline().map(|at| runner.to_instant(at));
        let next_poll = Instant::now() + DRAIN_POLL_INTERVAL;
        let due = due.map_or(next_poll, |due| due.min(next_poll));
        // Both branches are cancel-safe.
        input = tokio::select! {
            response = input_rx.recv() => response.unwrap_or(Input::Tick),
            () = tokio::time::sleep_until(due) => Input::Tick,
        };
    }
}

/// Waits until the node has joined, so that emits reach the whole cluster. Returns `false` if it
/// starts draining first.
async fn wait_until_ready(local: &LocalNode) -> bool {
    while local.phase() == Phase::Starting || local.peers.is_joining() {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        if local.is_draining() {
            return false;
        }
    }
    true
}

fn report_gap(context: &StreamContext) {
    context.metrics.record_gap();
    tracing::error!(
        stream = context.stream.name,
        collection = context.stream.collection,
        "changes were missed: MongoDB can no longer deliver them (the oplog is shorter than the \
         time for which the stream was not read, or a change exceeds 16 MB); resuming from the \
         present"
    );
}

fn log_ownership_change(context: &StreamContext, before: Option<i64>, after: Option<i64>) {
    if before == after {
        return;
    }
    let stream = &context.stream.name;
    match after {
        Some(fence) => tracing::info!(
            stream,
            fence,
            "acquired the lease; this node reads the stream"
        ),
        None => tracing::info!(
            stream,
            "lost or released the lease; no longer reading the stream"
        ),
    }
}

impl Runner {
    fn now(&self) -> Millis {
        self.started_at.elapsed().as_millis() as Millis
    }

    fn to_instant(&self, ms: Millis) -> Instant {
        self.started_at + Duration::from_millis(ms)
    }

    fn execute(&mut self, action: Action<ResumePoint>) {
        let stream = format!("stream:{}", self.context.stream.name);
        let mongo = self.context.mongo.clone();
        match action {
            Action::ReadLease => self.spawn_request(async move {
                let row = mongo.read_lease(&stream).await;
                Input::LeaseRead(row.ok().map(lease_from_row))
            }),
            Action::Claim { from, claim } => self.spawn_request(async move {
                let from = (from.fence, from.renewals);
                let claimed = mongo.claim_lease(&stream, from, &claim).await;
                Input::ClaimResult(match claimed {
                    Ok(Some(row)) => WriteOutcome::Applied(lease_from_row(row)),
                    Ok(None) => WriteOutcome::Rejected,
                    Err(_) => WriteOutcome::Unknown,
                })
            }),
            Action::Renew(renewal) => self.spawn_request(async move {
                let renewed = mongo.renew_lease(&stream, renewal_to_row(renewal)).await;
                Input::RenewalResult(match renewed {
                    Ok(true) => WriteOutcome::Applied(()),
                    Ok(false) => WriteOutcome::Rejected,
                    Err(_) => WriteOutcome::Unknown,
                })
            }),
            Action::Open { generation, token } => {
                let same_token = self.last_open.take().filter(|(last, _)| *last == token);
                let start = (
                    token,
                    same_token.map_or(0, |(_, retries)| retries.saturating_add(1)),
                );
                self.last_open = Some(start.clone());
                self.pump = Some(Pump::start(
                    self.context.clone(),
                    generation,
                    start,
                    self.lease_deadline.subscribe(),
                    self.inputs.clone(),
                ));
            }
            Action::Finish => {
                if let Some(pump) = &self.pump {
                    pump.finish();
                }
            }
            Action::Close => self.pump = None,
            Action::ReportGap => report_gap(&self.context),
        }
    }

    fn spawn_request(&self, work: impl Future<Output = Input<ResumePoint>> + Send + 'static) {
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let response = work.await;
            // Fails only if the loop has ended.
            let _ = inputs.send(response).await;
        });
    }
}

fn lease_from_row(row: LeaseDocument) -> Lease<ResumePoint> {
    Lease {
        version: LeaseVersion {
            fence: row.fence,
            renewals: row.renewals,
        },
        holder: row.holder,
        is_released: row.free,
        token: row.token,
        accepted_count: row.done,
    }
}

fn renewal_to_row(renewal: LeaseRenewal<ResumePoint>) -> LeaseUpdate {
    LeaseUpdate {
        fence: renewal.fence,
        done: renewal.accepted_count,
        lost: renewal.gaps,
        free: renewal.is_released,
        token: renewal.token,
    }
}
