//! Replication of sessions, revocations, users, admins, API keys and cookie secrets to every node's store.
//!
//! A change is pushed to all peers at once. Anti-entropy repairs what pushes miss: a node compares digests with
//! a peer and pulls the rows that differ. The merge rule is the store's.
//!
//! | module | what it is |
//! |---|---|
//! | `message` | requests between nodes, and their responses |
//! | `members` | the peers, and what follows from them for readiness and quorum |
//! | `push` | sends changes, through a third node if a link is down |
//! | `pull` | anti-entropy |
//! | `apply` | merges records, and closes the sockets and clears the caches that they affect |
//! | `removals` | applies the removals that this node has missed, before later events |
//!
//! **Invariant:** a node pulls from each peer when that comes up, and when any peer goes down. A peer that misses
//! a push is asked to pull until it answers.

mod apply;
mod members;
mod message;
mod pull;
mod push;
mod removals;

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use members::{PeerTaskSignals, ReplicationPeers};
use tidings_cluster::{BoxFuture, Cluster};
use tidings_common::backoff::Backoff;
use tidings_storage::{AccountChange, SYNC_STATE_METADATA_KEY, Store};
use tokio::{
    sync::{Mutex, RwLock, watch},
    task::JoinSet,
    time::{sleep, sleep_until, timeout},
};

use super::LocalNodeHandle;
use crate::peers::Peers;
use message::SyncResponse;
pub(super) use message::{SyncError, SyncRequest, push_records};

/// Time without progress after which a previously synchronized node serves what it has stored.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The value of [`SYNC_STATE_METADATA_KEY`] while the first copy is incomplete.
const INITIAL_SYNC_IN_PROGRESS_MARKER: &[u8] = b"copying";

/// Bounds of the exponential backoff between retries of a failed request.
const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);

/// Callbacks through which the application learns of replicated changes to users, admins, keys and
/// secrets.
pub trait AccountObserver: Send + Sync {
    /// Applies the effects of a peer's change to a user, admin, key or secret, which is in the
    /// store by now.
    fn on_account_changed(self: Arc<Self>, change: AccountChange) -> BoxFuture<'static, ()>;

    /// Runs once the store has caught up with the cluster, before clients are accepted.
    fn on_store_synchronized(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// Metrics of replication.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationMetrics {
    /// Whether the node has caught up with its cluster since it started.
    pub is_synchronized: bool,
    /// Rows changed by peers' pushes.
    pub rows_changed_by_push: u64,
    /// Rows changed by anti-entropy.
    pub rows_changed_by_pull: u64,
    /// Pushes and pulls that failed.
    pub error_count: u64,
}

/// The sending side of replication: pushes local changes, and knows which nodes are reachable.
pub struct Replicator {
    store: Store,
    peers: Arc<Peers>,
    /// The live peers and the progress with each, which [`Replica`] keeps up to date.
    members: watch::Sender<ReplicationPeers>,
    /// Number of pushes that no peer acknowledged, counted since a peer last had the same rows as
    /// this node.
    unacked_push_count: AtomicU64,
    /// Pushes and pulls that failed.
    error_count: AtomicU64,
}

/// The receiving side of replication: pulls and merges peers' changes, and applies their effects.
pub struct Replica {
    /// Sends the requests, and passes pushes on.
    replicator: Arc<Replicator>,
    local_node: LocalNodeHandle,
    /// `None` for an application without accounts.
    account_observer: Option<Weak<dyn AccountObserver>>,
    /// Held while sessions are pulled, so that a new node fetches them from one peer and not from
    /// each.
    session_pull_lock: Mutex<()>,
    /// Lock that is held exclusively while account changes are merged and take effect, and shared
    /// for other merges. A changed password ends the sessions that are here at that moment, and
    /// must not find those of the new password.
    merge_lock: RwLock<()>,
    missed_removals: removals::MissedRemovals,
    rows_changed_by_push: AtomicU64,
    rows_changed_by_pull: AtomicU64,
}

impl Replicator {
    pub(super) fn new(
        store: Store,
        peers: Arc<Peers>,
        cluster_size: usize,
        is_store_new: bool,
    ) -> Self {
        Self {
            store,
            peers,
            members: watch::Sender::new(ReplicationPeers::new(cluster_size, is_store_new)),
            unacked_push_count: AtomicU64::new(0),
            error_count: AtomicU64::new(0),
        }
    }

    /// Whether the store has caught up with the cluster since the start. True without a cluster.
    pub fn is_store_synchronized(&self) -> bool {
        self.peers.cluster().is_none() || self.members.borrow().is_synchronized
    }

    /// Waits up to `limit` for the store to catch up. Returns whether it still lacks rows that a
    /// live peer may have.
    pub async fn catch_up_wait_times_out(&self, limit: Duration) -> bool {
        let mut members = self.members.subscribe();
        !self.is_store_synchronized()
            && (timeout(limit, members.wait_for(|it| it.is_synchronized)).await).is_err()
            && !members.borrow().live_peer_names().is_empty()
    }

    /// Whether a row that neither this node nor a live peer has can be taken not to exist.
    pub(super) fn is_row_absence_conclusive(&self) -> bool {
        let members = self.members.borrow();
        self.peers.cluster().is_none()
            || members.is_synchronized && members.has_majority(Instant::now())
    }

    /// Whether no node is missing that could hold changes which this one has not seen.
    pub fn are_all_nodes_reachable(&self) -> bool {
        let members = self.members.borrow();
        self.peers.cluster().is_none()
            || members.is_synchronized && members.are_all_nodes_reachable(Instant::now())
    }

    /// Waits until a peer that stays has stored all rows of this node. Does not wait if all peers
    /// are leaving too, nor for vanished peers that have missed nothing.
    /// Returns false if `deadline` came first.
    pub async fn hand_over(self: &Arc<Self>, deadline: tokio::time::Instant) -> bool {
        if self.peers.cluster().is_none() {
            return true;
        }
        let retrying = async {
            let mut backoff = RETRY_BACKOFF;
            while !self.try_hand_over().await {
                let delay = backoff.next_delay();
                if delay == MIN_BACKOFF {
                    tracing::info!(
                        "waiting for a peer to take this node's sessions, users and keys"
                    );
                }
                sleep(delay).await;
            }
        };
        tokio::select! {
            biased;
            () = retrying => true,
            // Nothing can be read from it, and closing it fails.
            () = self.store.wait_until_unavailable() => true,
            () = sleep_until(deadline) => {
                tracing::error!(
                    "no peer has confirmed this node's latest sessions, revocations, users and keys; \
                     they are lost unless it starts again with its data"
                );
                false
            }
        }
    }

    async fn try_hand_over(self: &Arc<Self>) -> bool {
        let is_confirmed = self.unacked_push_count.load(Relaxed) == 0;
        if is_confirmed && self.members.borrow().is_initial_sync_unfinished() {
            return true;
        }
        let peers = self.members.borrow().live_peer_names();
        if peers.is_empty() {
            return is_confirmed || self.members.borrow().lost_peer_count(Instant::now()) == 0;
        }
        let mut requests = JoinSet::new();
        for peer in peers {
            let this = self.clone();
            requests
                .spawn(async move { this.send_sync_request(&peer, SyncRequest::HandOver).await });
        }
        let mut is_done = true;
        while let Some(Ok(response)) = requests.join_next().await {
            match response {
                Ok(SyncResponse::HandOverComplete { is_leaving: false }) => {
                    // The others are still to learn that this node leaves on purpose.
                    requests.detach_all();
                    return true;
                }
                Ok(_) => {}
                Err(_) => is_done = false,
            }
        }
        is_done
    }

    fn task_signals(&self, peer: &str) -> Option<Arc<PeerTaskSignals>> {
        self.members.borrow().peer_signals(peer)
    }

    fn require_cluster(&self) -> Result<&Cluster, SyncError> {
        self.peers.cluster().ok_or(SyncError::NodeNotRunning)
    }
}

impl Replica {
    pub(super) fn new(
        replicator: Arc<Replicator>,
        local_node: LocalNodeHandle,
        account_observer: Option<Weak<dyn AccountObserver>>,
    ) -> Self {
        Self {
            replicator,
            local_node,
            account_observer,
            session_pull_lock: Mutex::default(),
            merge_lock: RwLock::default(),
            missed_removals: removals::MissedRemovals::new(),
            rows_changed_by_push: AtomicU64::new(0),
            rows_changed_by_pull: AtomicU64::new(0),
        }
    }

    /// Returns the metrics of replication.
    pub fn metrics(&self) -> ReplicationMetrics {
        let members = self.replicator.members.borrow();
        ReplicationMetrics {
            is_synchronized: members.is_synchronized,
            rows_changed_by_push: self.rows_changed_by_push.load(Relaxed),
            rows_changed_by_pull: self.rows_changed_by_pull.load(Relaxed),
            error_count: self.replicator.error_count.load(Relaxed),
        }
    }

    /// Waits until the store has caught up with the cluster, and marks it as synchronized.
    pub(super) async fn catch_up(&self) {
        if self.replicator.peers.cluster().is_none() {
            return;
        }
        let store = self.store();
        let started_at = Instant::now();
        let stored = store
            .get_metadata(SYNC_STATE_METADATA_KEY)
            .await
            .ok()
            .flatten();
        let is_returning = stored
            .as_deref()
            .is_some_and(|it| it != INITIAL_SYNC_IN_PROGRESS_MARKER);
        let mut members = self.replicator.members.subscribe();
        if stored.is_some() && !is_returning {
            // Only a source can complete the copy that the last run began.
            self.replicator
                .members
                .send_modify(|it| it.has_met_synchronized_peer = true);
        }
        let (mut is_marked, mut rows_before) = (stored.is_some(), 0);
        loop {
            let changed = members
                .wait_for(|it| it.has_caught_up() || it.has_met_synchronized_peer && !is_marked);
            if timeout(CATCH_UP_TIMEOUT, changed).await.is_ok() {
                if members.borrow().has_caught_up() {
                    break;
                }
                is_marked = true;
                persist_sync_status(store, INITIAL_SYNC_IN_PROGRESS_MARKER).await;
                continue;
            }
            let (peers, rows) = (
                members.borrow().live_peer_names(),
                self.metrics().rows_changed_by_pull,
            );
            if std::mem::replace(&mut rows_before, rows) < rows {
                tracing::info!(rows, "not ready: copying the shared state");
            } else if is_returning {
                tracing::warn!(
                    ?peers,
                    rows,
                    "shared state has not caught up; serving what is stored"
                );
                break;
            } else {
                tracing::warn!(
                    ?peers,
                    rows,
                    "not ready: waiting for a full copy of the shared state"
                );
            }
        }
        if let Some(observer) = self.account_observer() {
            observer.on_store_synchronized().await;
        }
        if !is_returning {
            persist_sync_status(store, &[]).await;
        }
        self.replicator.members.send_modify(|members| {
            members.is_synchronized = true;
            // Peers do not pull sessions from a node that is still catching up.
            members
                .all_peer_signals()
                .for_each(|it| it.peer_missed_changes.notify_one());
        });
        let rows = self.metrics().rows_changed_by_pull;
        tracing::info!(rows, took = ?started_at.elapsed(), "shared state synchronized");
    }

    /// Begins to replicate with a peer that came up.
    pub(super) fn start_replicating_with(self: &Arc<Self>, peer: Arc<str>) {
        let this = self.clone();
        let signals = Arc::new(PeerTaskSignals::default());
        // A peer that was paused has missed pushes, but never saw this node go down and come up.
        signals.peer_missed_changes.notify_one();
        let up = |members: &mut ReplicationPeers| {
            members.on_peer_up(peer.clone(), signals.clone(), Instant::now())
        };
        self.replicator.members.send_modify(up);
        let down = signals.cancelled_when_down.clone();
        super::spawn_for_peer("replication", down, async move {
            tokio::select! {
                () = this.run_pull_loop(&peer, &signals) => {}
                () = this.replicator.run_missed_changes_notifier(&peer, &signals) => {}
            }
        });
    }

    /// Stops replicating with a peer. Its last pushes may have reached only some nodes.
    pub(super) fn stop_replicating_with(&self, peer: &str) {
        self.replicator.members.send_modify(|members| {
            members.on_peer_down(peer, Instant::now());
            members
                .all_peer_signals()
                .for_each(|it| it.pull_needed.notify_one());
        });
    }

    fn account_observer(&self) -> Option<Arc<dyn AccountObserver>> {
        self.account_observer.as_ref()?.upgrade()
    }

    fn store(&self) -> &Store {
        &self.replicator.store
    }
}

async fn persist_sync_status(store: &Store, value: &[u8]) {
    if let Err(error) = store
        .put_metadata(SYNC_STATE_METADATA_KEY, value.to_vec())
        .await
    {
        tracing::warn!(%error, "failed to record whether the store is synchronized");
    }
}
