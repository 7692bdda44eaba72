//! Graceful shutdown: moves clients away, finishes accepted work, and persists all state.

use std::time::Duration;

use futures_util::FutureExt;
use tidings_history::HandoverProgress;
use tidings_storage::Store;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use super::Gateway;
use crate::{
    clock::now_ms,
    node::Node,
    shard::{command::Command, context::Phase},
};

/// The steps of a drain that completed before the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainReport {
    /// All clients were told to reconnect elsewhere.
    pub clients_moved: bool,
    /// All accepted work was finished.
    pub tasks_finished: bool,
    /// The history of recoverable rooms was handed over and persisted.
    pub history_handed_over: bool,
    /// A peer has this node's sessions, users and keys, or there was none to wait for.
    pub state_replicated: bool,
    /// The store was closed cleanly.
    pub store_closed: bool,
}

impl DrainReport {
    /// Returns whether every step completed.
    pub fn is_clean(self) -> bool {
        self.clients_moved
            && self.tasks_finished
            && self.history_handed_over
            && self.state_replicated
            && self.store_closed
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
            limits,
            store,
            shards,
            tasks,
            feed,
            stop,
            drain,
            channels: _,
            access: _,
        } = self;
        let drain_timeout = match store.wait_until_restart_needed().now_or_never() {
            Some(()) => drain.deadline.min(drain.spread + STORE_LOST_DRAIN_TIMEOUT),
            None => drain.deadline,
        };
        let deadline = Instant::now() + drain_timeout;
        node.advance_phase(Phase::Draining);
        let cluster = node.relay.cluster().cloned();
        if let Some(cluster) = &cluster {
            cluster.drain();
            let history = node.recovery.history();
            history.start_handover(handover_timeout(deadline));
        }
        let moved = timeout_at(deadline, move_clients(&node, drain.spread)).await;
        let _ = timeout_at(
            deadline,
            timeout(HOOK_DRAIN_TIMEOUT, node.hooks.wait_idle()),
        )
        .await;
        // New emits are rejected from here on. Accepted ones are still committed and delivered.
        node.advance_phase(Phase::Closed);
        stop.cancel();
        tasks.close();
        let finished = timeout_at(deadline, tasks.wait()).await;
        let relay = node.relay.clone();
        let state = tokio::spawn(async move { relay.hand_over_state(deadline).await });
        if let Err(error) = limits.save(&store, now_ms()).await {
            tracing::warn!(%error, "failed to persist rate limit counters");
        }
        let history_closed =
            timeout_at(deadline, close_history(&node, &store, feed, deadline)).await;
        // Peers have had until now to pull any state that they lack.
        let state_replicated = state.await.unwrap_or(false);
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
        drop(shards);
        DrainReport {
            clients_moved: moved.is_ok(),
            tasks_finished: finished.is_ok(),
            history_handed_over: history_closed.unwrap_or(false),
            state_replicated,
            store_closed: closed.is_ok(),
        }
    }
}

/// Time that hooks get to process the events that clients sent before they moved.
const HOOK_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Time allowed for shutdown, after clients were told to move, when the store has failed. It is
/// short because nothing can be written, and no client can connect until the restart.
const STORE_LOST_DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Hands the slots over to other nodes, then persists and delivers the events appended here.
/// Returns whether the remaining nodes lose nothing if this one never comes back.
async fn close_history(
    node: &Node,
    store: &Store,
    feed: tokio::task::JoinHandle<()>,
    deadline: Instant,
) -> bool {
    let history = node.recovery.history();
    let is_handed_over = log_handover(&history.hand_over(handover_timeout(deadline)).await);
    tokio::select! {
        () = history.close() => {}
        // With an unresponsive store, closing would retry forever.
        () = store.wait_until_unavailable() => return false,
    }
    // The feed has ended normally, or its panic has already been logged.
    let _ = feed.await;
    is_handed_over
}

/// The part of the deadline that is left for closing the history after the hand-over.
const CLOSE_RESERVE: Duration = Duration::from_secs(1);

fn handover_timeout(deadline: Instant) -> Duration {
    let remaining = deadline.saturating_duration_since(Instant::now());
    remaining - CLOSE_RESERVE.min(remaining / 2)
}

/// Logs what a hand-over has left undone. Returns whether the remaining nodes have everything.
fn log_handover(progress: &HandoverProgress) -> bool {
    let (slots, rooms) = (&progress.slots, progress.unconfirmed_rooms);
    if progress.events > 0 {
        tracing::error!(
            slots = slots.len(),
            events = progress.events,
            "hand-over incomplete: the recoverable events of these slots may be lost unless this \
             node starts again with its data; raise drain.deadline or stop fewer nodes at once"
        );
    }
    if rooms > 0 {
        tracing::warn!(
            rooms,
            "events that were accepted with `kept: false` in these rooms have not reached a \
             majority; start this node again with its data, so that clients receive them or learn \
             of the loss"
        );
    }
    if progress.awaits_removal {
        tracing::warn!("this node could not be removed from the roster before it stopped");
    }
    progress.events == 0 && (progress.is_finished || rooms == 0)
}

async fn move_clients(node: &Node, spread: Duration) {
    let mut waiting = Vec::new();
    for shard in node.shards.iter() {
        let (done, done_rx) = oneshot::channel();
        if shard
            .mailbox
            .send(Command::Drain { spread, done })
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
