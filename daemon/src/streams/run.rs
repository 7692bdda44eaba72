//! Drives one change stream's lease state machine: executes its actions and feeds back the results.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidings_dataplane::{hub::LocalNode, ids, shard::context::NodePhase};
use tidings_mongo::{LeaseDocument, LeaseUpdate, ResumePoint};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    pump::{ChangeForwarder, StreamContext},
    reader::{
        Lease, LeaseAction, LeaseInput, LeaseRenewal, LeaseStateMachine, LeaseTiming, LeaseVersion,
        MonotonicMillis, WriteOutcome,
    },
};

/// Capacity of the channel that carries the results of actions back to the lease state machine.
const INPUT_QUEUE_CAPACITY: usize = 64;

/// Interval for checking whether the node is ready or draining.
const NODE_PHASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time for which a node without a quorum leaves a released lease to the other nodes.
const LEASE_YIELD_DURATION: Duration = Duration::from_secs(2);

/// Executes the actions of one stream's state machine.
struct LeaseActionRunner {
    context: Arc<StreamContext>,
    started_at: Instant,
    input_sender: mpsc::Sender<LeaseInput<ResumePoint>>,
    /// Time until which this node may emit.
    lease_deadline: watch::Sender<Instant>,
    change_forwarder: Option<ChangeForwarder>,
    /// Resume token of the last attempt to open the stream, and the number of earlier attempts with
    /// it.
    last_open_attempt: Option<(Option<ResumePoint>, u32)>,
}

/// Competes for a stream's lease and reads the stream while holding it, until the node drains.
pub(crate) async fn run_change_stream(context: StreamContext) {
    let context = Arc::new(context);
    let local = context.local_node.clone();
    if !wait_until_node_ready(&local).await {
        return;
    }
    while !local.is_draining() {
        compete_for_lease(&context).await;
        let resume_at = Instant::now() + LEASE_YIELD_DURATION;
        while !local.is_draining() && Instant::now() < resume_at {
            tokio::time::sleep(NODE_PHASE_POLL_INTERVAL).await;
        }
    }
}

/// Runs the lease's state machine until the node drains or cannot emit for lack of a quorum, and
/// releases the lease.
async fn compete_for_lease(context: &Arc<StreamContext>) {
    let local = &context.local_node;
    let (input_sender, mut input_rx) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let started_at = Instant::now();
    let mut runner = LeaseActionRunner {
        context: context.clone(),
        started_at,
        input_sender,
        lease_deadline: watch::Sender::new(started_at),
        change_forwarder: None,
        last_open_attempt: None,
    };
    // Unique across nodes and restarts.
    let name = format!("{}/{}", local.node_name(), ids::new_emit_id());
    let mut reader = LeaseStateMachine::new(name, LeaseTiming::default(), runner.elapsed_ms());
    let mut input = LeaseInput::Tick;
    let (mut is_leaving, mut position) = (false, None);
    while !reader.is_stopped() {
        let previous_fence = reader.fencing_token();
        let mut actions = reader.handle_input(input, runner.elapsed_ms());
        // Without a checkpoint, the next reader would skip the changes that are waiting here.
        let should_yield =
            context.is_cut_off.swap(false, Relaxed) && reader.resume_token().is_some();
        if !is_leaving && (local.is_draining() || should_yield) {
            is_leaving = true;
            actions.extend(reader.handle_input(LeaseInput::Shutdown, runner.elapsed_ms()));
        }
        let lease_deadline = reader.lease_expires_at().unwrap_or(0);
        runner
            .lease_deadline
            .send_replace(runner.millis_to_instant(lease_deadline));
        for action in actions {
            runner.execute_action(action);
        }
        log_lease_ownership_change(context, previous_fence, reader.fencing_token());
        if position.as_ref() != reader.resume_token() {
            position = reader.resume_token().cloned();
            context
                .metrics
                .set_resume_token_time(position.as_ref().and_then(ResumePoint::unix_seconds));
        }
        let due = reader
            .next_deadline()
            .map(|at| runner.millis_to_instant(at));
        let next_poll = Instant::now() + NODE_PHASE_POLL_INTERVAL;
        let due = due.map_or(next_poll, |due| due.min(next_poll));
        // Both branches are cancel-safe.
        input = tokio::select! {
            response = input_rx.recv() => response.unwrap_or(LeaseInput::Tick),
            () = tokio::time::sleep_until(due) => LeaseInput::Tick,
        };
    }
}

/// Waits until the node has joined, so that emits reach the whole cluster. Returns `false` if it
/// starts draining first.
async fn wait_until_node_ready(local: &LocalNode) -> bool {
    while local.phase() == NodePhase::Starting || local.peers.is_joining_cluster() {
        tokio::time::sleep(NODE_PHASE_POLL_INTERVAL).await;
        if local.is_draining() {
            return false;
        }
    }
    true
}

fn report_missed_changes(context: &StreamContext) {
    context.metrics.record_history_loss();
    tracing::error!(
        stream = context.settings.name,
        collection = context.settings.collection,
        "changes were missed: MongoDB can no longer deliver them (the oplog is shorter than the \
         time for which the stream was not read, or a change exceeds 16 MB); resuming from the \
         present"
    );
}

fn log_lease_ownership_change(context: &StreamContext, before: Option<i64>, after: Option<i64>) {
    if before == after {
        return;
    }
    let stream = &context.settings.name;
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

impl LeaseActionRunner {
    fn elapsed_ms(&self) -> MonotonicMillis {
        self.started_at.elapsed().as_millis() as MonotonicMillis
    }

    fn millis_to_instant(&self, ms: MonotonicMillis) -> Instant {
        self.started_at + Duration::from_millis(ms)
    }

    fn execute_action(&mut self, action: LeaseAction<ResumePoint>) {
        let stream = self.context.lease_id();
        let mongo = self.context.mongo.clone();
        match action {
            LeaseAction::ReadLease => self.spawn_lease_request(async move {
                let row = mongo.read_lease(&stream).await;
                LeaseInput::LeaseRead(row.ok().map(lease_from_document))
            }),
            LeaseAction::ClaimLease {
                expected_version,
                claim_id,
            } => self.spawn_lease_request(async move {
                let from = (
                    expected_version.fencing_token,
                    expected_version.renewal_count,
                );
                let claimed = mongo.claim_lease(&stream, from, &claim_id).await;
                LeaseInput::ClaimResult(match claimed {
                    Ok(Some(row)) => WriteOutcome::Applied(lease_from_document(row)),
                    Ok(None) => WriteOutcome::Rejected,
                    Err(_) => WriteOutcome::Unknown,
                })
            }),
            LeaseAction::RenewLease(renewal) => self.spawn_lease_request(async move {
                let renewed = mongo.renew_lease(&stream, renewal_to_update(renewal)).await;
                LeaseInput::RenewalResult(match renewed {
                    Ok(true) => WriteOutcome::Applied(()),
                    Ok(false) => WriteOutcome::Rejected,
                    Err(_) => WriteOutcome::Unknown,
                })
            }),
            LeaseAction::OpenStream {
                stream_generation,
                resume_token,
            } => {
                let same_token = self
                    .last_open_attempt
                    .take()
                    .filter(|(last, _)| *last == resume_token);
                let start = (
                    resume_token,
                    same_token.map_or(0, |(_, retries)| retries.saturating_add(1)),
                );
                self.last_open_attempt = Some(start.clone());
                self.change_forwarder = Some(ChangeForwarder::start(
                    self.context.clone(),
                    stream_generation,
                    start,
                    self.lease_deadline.subscribe(),
                    self.input_sender.clone(),
                ));
            }
            LeaseAction::DrainStream => {
                if let Some(pump) = &self.change_forwarder {
                    pump.stop_and_drain();
                }
            }
            LeaseAction::CloseStream => self.change_forwarder = None,
            LeaseAction::ReportMissedChanges => report_missed_changes(&self.context),
        }
    }

    fn spawn_lease_request(
        &self,
        work: impl Future<Output = LeaseInput<ResumePoint>> + Send + 'static,
    ) {
        let inputs = self.input_sender.clone();
        tokio::spawn(async move {
            let response = work.await;
            // Fails only if the loop has ended.
            let _ = inputs.send(response).await;
        });
    }
}

fn lease_from_document(row: LeaseDocument) -> Lease<ResumePoint> {
    Lease {
        version: LeaseVersion {
            fencing_token: row.fencing_token,
            renewal_count: row.renewal_count,
        },
        holder_claim_id: row.holder,
        is_released: row.is_released,
        resume_token: row.resume_point,
        processed_change_count: row.processed_change_count,
    }
}

fn renewal_to_update(renewal: LeaseRenewal<ResumePoint>) -> LeaseUpdate {
    LeaseUpdate {
        fencing_token: renewal.fencing_token,
        processed_change_count: renewal.processed_change_count,
        new_history_loss_count: renewal.new_history_loss_count,
        should_release: renewal.releases_lease,
        resume_point: renewal.resume_token,
    }
}
