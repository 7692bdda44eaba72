//! Graceful shutdown: moves clients away, finishes accepted work, and persists all state.

use std::time::Duration;

use futures_util::FutureExt;
use tidings_common::clock::now_ms;
use tidings_dataplane::shard::{command::Command, context::NodePhase};
use tidings_history::HandoverProgress;
use tidings_storage::Store;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::task::TaskTracker;

use super::Gateway;
use crate::node::Node;

/// The steps of a drain that completed before the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainReport {
    /// All clients were told to reconnect elsewhere.
    pub all_clients_told_to_reconnect: bool,
    /// All accepted work was finished.
    pub all_tasks_finished: bool,
    /// The history of recoverable rooms was handed over and persisted.
    pub is_history_handed_over: bool,
    /// Whether a peer has a copy of this node's sessions, users and API keys, or there was no peer
    /// to wait for.
    pub is_state_replicated: bool,
    /// The store was closed cleanly.
    pub is_store_closed: bool,
}

impl DrainReport {
    /// Returns whether every step completed.
    pub fn is_clean(self) -> bool {
        self.all_clients_told_to_reconnect
            && self.all_tasks_finished
            && self.is_history_handed_over
            && self.is_state_replicated
            && self.is_store_closed
    }
}

impl Gateway {
    /// Drains the node: moves clients away, finishes in-flight emits, and persists all state.
    ///
    /// Returns which steps completed before the deadline. Does not wait for a store that has
    /// failed.
    pub async fn drain(self) -> DrainReport {
        let Self {
            node,
            rate_limits,
            store,
            is_restart: _,
            was_blank: _,
            shard_threads,
            tasks,
            history_delivery_task,
            late_tasks,
            drain,
            channels: _,
            access_policy: _,
        } = self;
        let drain_timeout = match store.wait_until_restart_needed().now_or_never() {
            Some(()) => drain
                .deadline
                .min(drain.spread + FAILED_STORE_DRAIN_TIMEOUT),
            None => drain.deadline,
        };
        let deadline = Instant::now() + drain_timeout;
        // A node that has not reached its peers must not begin to serve calls now.
        node.advance_phase(match node.peers.is_joining_cluster() {
            true => NodePhase::Closed,
            false => NodePhase::Draining,
        });
        let cluster = node.relay.cluster().cloned();
        if let Some(cluster) = &cluster {
            cluster.start_draining();
            let history = node.recovery_service.event_log();
            history.start_slot_handover(history_handover_timeout(deadline));
        }
        let moved = timeout_at(deadline, drain_clients_from_shards(&node, drain.spread)).await;
        let _ = timeout_at(
            deadline,
            timeout(HOOK_DRAIN_TIMEOUT, node.webhooks.wait_idle()),
        )
        .await;
        node.webhooks
            .hand_over_reports((&node, &node.relay), &store, handover_deadline(deadline))
            .await;
        node.relay
            .hand_over_linked_servers(&node, handover_deadline(deadline))
            .await;
        // New emits are rejected from here on. Accepted ones are still committed and delivered.
        node.advance_phase(NodePhase::Closed);
        tasks.stop.cancel();
        let all_tasks_finished = finish_accepted_work(&node, &tasks.tracker, deadline).await;
        let relay = node.relay.clone();
        let state = tokio::spawn(async move {
            let values = relay.hand_over_latest_values(handover_deadline(deadline));
            tokio::join!(relay.replicator.hand_over(deadline), values).0
        });
        if let Err(error) = rate_limits.save_changed_windows(&store, now_ms()).await {
            tracing::warn!(%error, "failed to persist rate limit counters");
        }
        let history_closed = timeout_at(
            deadline,
            close_history(&node, &store, history_delivery_task, deadline),
        )
        .await;
        // Peers have had until now to pull any state that they lack.
        let is_state_replicated = state.await.unwrap_or(false);
        late_tasks.stop.cancel();
        late_tasks.tracker.close();
        let _ = timeout_at(deadline, late_tasks.tracker.wait()).await;
        if let Some(cluster) = &cluster {
            cluster.stop().await;
        }
        let closed = store.close().await;
        if let Err(error) = &closed {
            tracing::error!(%error, "the store did not close cleanly");
        }
        drop(node);
        // A shard stops when the last handle to its mailbox is dropped, which happens at process
        // exit.
        drop(shard_threads);
        DrainReport {
            all_clients_told_to_reconnect: moved.is_ok(),
            all_tasks_finished,
            is_history_handed_over: history_closed.unwrap_or(false),
            is_state_replicated,
            is_store_closed: closed.is_ok(),
        }
    }
}

/// Waits for the requests and the parked commands. Returns whether all took effect.
async fn finish_accepted_work(node: &Node, tasks: &TaskTracker, deadline: Instant) -> bool {
    let queues = &node.hub.sender_queues;
    tasks.close();
    queues.commands.close();
    let accepted_work = || async {
        tasks.wait().await;
        queues.commands.wait().await;
    };
    if timeout_at(handover_deadline(deadline), accepted_work())
        .await
        .is_ok()
    {
        return true;
    }
    let count = queues.commands.len();
    if count > 0 {
        tracing::error!(
            count,
            "senders still have commands queued; giving up on the recoverable events among them"
        );
        queues.abandoned.cancel();
    }
    // The other half is for the history's hand-over.
    let rest = deadline.saturating_duration_since(Instant::now()) / 2;
    timeout(rest, accepted_work()).await.is_ok() && count == 0
}

/// Time that hooks get to process the events that clients sent before they moved.
const HOOK_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time to hand over hooks' reports, linked servers or last values. It lets a disconnect that
/// no peer takes become due and be reported.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(6);

/// Returns the deadline of such a hand-over, which leaves half of the remaining time to later steps.
fn handover_deadline(drain_deadline: Instant) -> Instant {
    let now = Instant::now();
    now + HANDOVER_TIMEOUT.min(drain_deadline.saturating_duration_since(now) / 2)
}

/// Time allowed for shutdown, after clients were told to move, when the store has failed. It is
/// short because nothing can be written, and no client can connect until the restart.
const FAILED_STORE_DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Hands this node's history slots over to other nodes, then persists and delivers the events
/// appended here. Returns whether the remaining nodes lose nothing if this one never comes back.
async fn close_history(
    node: &Node,
    store: &Store,
    feed: tokio::task::JoinHandle<()>,
    deadline: Instant,
) -> bool {
    let history = node.recovery_service.event_log();
    let progress = history
        .hand_over_slots(history_handover_timeout(deadline))
        .await;
    let is_only_node = node.relay.cluster().is_none() || history.stats().cluster_size <= 1;
    let is_handed_over = check_history_handover(&progress, is_only_node);
    tokio::select! {
        () = history.close() => {}
        // With an unresponsive store, closing would retry forever.
        () = store.wait_until_unavailable() => return false,
    }
    let _ = feed.await;
    is_handed_over
}

/// Time reserved before the drain deadline for closing the history after its slots are handed over.
const TIME_RESERVED_TO_CLOSE_HISTORY: Duration = Duration::from_secs(1);

fn history_handover_timeout(deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(Instant::now());
    remaining - TIME_RESERVED_TO_CLOSE_HISTORY.min(remaining / 2)
}

/// Logs what the hand-over of history slots has left undone. Returns whether the remaining nodes
/// have all of this node's recoverable events.
fn check_history_handover(progress: &HandoverProgress, is_only_node: bool) -> bool {
    let (slots, rooms) = (&progress.pending_slots, progress.unconfirmed_room_count);
    if progress.pending_event_count > 0 {
        tracing::error!(
            slots = slots.len(),
            events = progress.pending_event_count,
            "hand-over incomplete: the recoverable events of these slots may be lost unless this \
             node starts again with its data; raise drain.deadline or stop fewer nodes at once"
        );
    }
    // No majority can go on without a single node, whose next start confirms its events.
    let has_unconfirmed_events = rooms > 0 && !(is_only_node && progress.is_finished);
    if has_unconfirmed_events {
        tracing::error!(
            rooms,
            "hand-over incomplete: events that were accepted with `kept: false` in these rooms have \
             not reached a majority; start this node again with its data, so that clients receive \
             them or learn of the loss"
        );
    }
    if progress.awaits_roster_removal {
        tracing::warn!("this node could not be removed from the roster before it stopped");
    }
    progress.pending_event_count == 0 && !has_unconfirmed_events
}

async fn drain_clients_from_shards(node: &Node, spread_duration: Duration) {
    let mut waiting = Vec::new();
    for shard in node.shards.iter() {
        let (done_tx, done_rx) = oneshot::channel();
        if shard
            .mailbox
            .send(Command::DrainConnections {
                spread_duration,
                done_tx,
            })
            .await
            .is_ok()
        {
            waiting.push(done_rx);
        }
    }
    for done_rx in waiting {
        let _ = done_rx.await;
    }
}
