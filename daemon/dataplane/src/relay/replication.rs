//! Replication of sessions, revocations, users, admins, API keys and cookie secrets to every node's store.
//!
//! A change is pushed to all peers at once. Anti-entropy repairs what pushes miss: a node compares digests with
//! a peer and pulls the rows that differ. The merge rule is the store's.
//!
//! | module | what it is |
//! |---|---|
//! | `message` | requests between nodes, and their responses |
//! | `members` | PURE: the peers, and what follows from them for readiness and quorum |
//! | `push` | sends changes, through a third node if a link is down |
//! | `pull` | anti-entropy |
//! | `apply` | merges records, and closes the sockets and clears the caches that they affect |
//! | `legacy` | peers of releases that do not replicate |
//!
//! **Invariant:** a node pulls from each peer when that comes up, and when any peer goes down. A peer that misses
//! a push is asked to pull until it answers.

mod apply;
mod legacy;
mod members;
mod message;
mod pull;
mod push;

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tidings_cluster::{BoxFuture, Cluster};
use tidings_storage::{AccountChange, SYNCHRONIZED_KEY, Store};
use tokio::{
    sync::{Mutex, RwLock, watch},
    task::JoinSet,
    time::{sleep, sleep_until, timeout},
};

use super::Relay;
use members::{Members, Signals};
pub(super) use message::SyncRequest;
use message::{SyncError, SyncResponse};

/// Time without progress after which a previously synchronized node serves what it has stored.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The value of [`SYNCHRONIZED_KEY`] while the first copy is incomplete.
const COPYING: &[u8] = b"copying";

/// Bounds of the exponential backoff between retries of a failed request.
const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The application's part in replication.
pub trait AccountObserver: Send + Sync {
    /// Applies the effects of a peer's change to a user, admin, key or secret, which is in the
    /// store by now.
    fn changed(self: Arc<Self>, change: AccountChange) -> BoxFuture<'static, ()>;

    /// Runs once the store has caught up with the cluster, before clients are accepted.
    fn synchronized(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// Metrics of replication.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationMetrics {
    /// Whether the node has caught up with its cluster since it started.
    pub synchronized: bool,
    /// Rows changed by peers' pushes.
    pub pushed: u64,
    /// Rows changed by anti-entropy.
    pub pulled: u64,
    /// Pushes and pulls that failed.
    pub errors: u64,
    /// Live peers of releases that do not replicate.
    pub legacy_peers: usize,
}

/// The replication state of a node.
#[derive(Default)]
pub(super) struct Replication {
    members: watch::Sender<Members>,
    observer: OnceLock<Weak<dyn AccountObserver>>,
    /// Held while sessions are pulled, so that a new node fetches them from one peer and not from
    /// each.
    pulling_sessions: Mutex<()>,
    /// Held exclusively while accounts are merged and take effect. A changed password ends the
    /// sessions that are here at that moment, and must not find those of the new password.
    merging: RwLock<()>,
    /// Pushes that no peer acknowledged, since a peer last had the same rows as this node.
    unconfirmed: AtomicU64,
    pushed: AtomicU64,
    pulled: AtomicU64,
    errors: AtomicU64,
}

impl Relay {
    /// Sets the number of nodes that the cluster is meant to have.
    pub fn expect_nodes(&self, size: usize) {
        self.replication.members.send_modify(|it| it.size = size);
    }

    /// Records that the node has started with an empty store.
    pub fn mark_new(&self) {
        self.replication.members.send_modify(|it| it.is_new = true);
    }

    /// Registers the observer of accounts. To be called before the cluster starts.
    pub fn observe_accounts(&self, observer: Weak<dyn AccountObserver>) {
        let _ = self.replication.observer.set(observer);
    }

    /// Whether the store has caught up with the cluster since the start. True without a cluster.
    pub fn is_synchronized(&self) -> bool {
        self.cluster().is_none() || self.replication.members.borrow().is_synchronized
    }

    /// Waits up to `limit` for the store to catch up. Returns whether it still lacks rows that a
    /// live peer may have.
    pub async fn is_still_copying(&self, limit: Duration) -> bool {
        let mut members = self.replication.members.subscribe();
        !self.is_synchronized()
            && (timeout(limit, members.wait_for(|it| it.is_synchronized)).await).is_err()
            && !members.borrow().names().is_empty()
    }

    /// Whether a row that neither this node nor a live peer has can be taken not to exist.
    pub fn is_authoritative(&self) -> bool {
        let members = self.replication.members.borrow();
        self.cluster().is_none() || members.is_synchronized && members.has_majority(Instant::now())
    }

    /// Whether no node is missing that could hold changes which this one has not seen.
    pub fn sees_all_nodes(&self) -> bool {
        let members = self.replication.members.borrow();
        self.cluster().is_none() || members.is_synchronized && members.is_complete(Instant::now())
    }

    /// Returns the metrics of replication.
    pub fn replication_metrics(&self) -> ReplicationMetrics {
        let replication = &self.replication;
        let members = replication.members.borrow();
        ReplicationMetrics {
            synchronized: members.is_synchronized,
            pushed: replication.pushed.load(Relaxed),
            pulled: replication.pulled.load(Relaxed),
            errors: replication.errors.load(Relaxed),
            legacy_peers: members.legacy_peers(),
        }
    }

    /// Waits until the store has caught up with the cluster. To be called once the node has met its
    /// peers.
    pub async fn synchronize(&self) {
        let (Some(store), Some(_)) = (self.store(), self.cluster()) else {
            return;
        };
        let started_at = Instant::now();
        let stored = store.meta(SYNCHRONIZED_KEY).await.ok().flatten();
        let is_returning = stored.as_deref().is_some_and(|it| it != COPYING);
        let mut members = self.replication.members.subscribe();
        if stored.is_some() && !is_returning {
            // Only a source can complete the copy that the last run began.
            (self.replication.members).send_modify(|it| it.has_met_source = true);
        }
        let (mut is_marked, mut rows_before) = (stored.is_some(), 0);
        loop {
            let changed =
                members.wait_for(|it| it.has_caught_up() || it.has_met_source && !is_marked);
            if timeout(CATCH_UP_TIMEOUT, changed).await.is_ok() {
                if members.borrow().has_caught_up() {
                    break;
                }
                is_marked = true;
                store_progress(store, COPYING).await;
                continue;
            }
            let (peers, rows) = (members.borrow().names(), self.replication_metrics().pulled);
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
        if let Some(observer) = self.observer() {
            observer.synchronized().await;
        }
        if !is_returning {
            store_progress(store, &[]).await;
        }
        self.replication.members.send_modify(|members| {
            members.is_synchronized = true;
            // Peers do not pull sessions from a node that is still catching up.
            members.signals().for_each(|it| it.notify.notify_one());
        });
        let rows = self.replication_metrics().pulled;
        tracing::info!(rows, took = ?started_at.elapsed(), "shared state synchronized");
    }

    /// Waits until a peer that stays has stored all rows of this node. Does not wait if all peers
    /// are leaving too or do not replicate, nor for vanished peers that have missed nothing.
    /// Returns false if `deadline` came first.
    pub async fn hand_over_state(self: &Arc<Self>, deadline: tokio::time::Instant) -> bool {
        let Some(store) = self.cluster().and(self.store()) else {
            return true;
        };
        let retrying = async {
            let mut backoff = MIN_BACKOFF;
            while !self.try_hand_over().await {
                if backoff == MIN_BACKOFF {
                    tracing::info!(
                        "waiting for a peer to take this node's sessions, users and keys"
                    );
                }
                back_off(&mut backoff).await;
            }
        };
        tokio::select! {
            biased;
            () = retrying => true,
            // Nothing can be read from it, and closing it fails.
            () = store.wait_until_unavailable() => true,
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
        let is_confirmed = self.replication.unconfirmed.load(Relaxed) == 0;
        if is_confirmed && self.replication.members.borrow().has_only_partial_copy() {
            return true;
        }
        let peers = self.replication.members.borrow().names();
        if peers.is_empty() {
            return is_confirmed || self.replication.members.borrow().lost(Instant::now()) == 0;
        }
        let mut requests = JoinSet::new();
        for peer in peers {
            let relay = self.clone();
            requests.spawn(async move { relay.request(&peer, SyncRequest::HandOver).await });
        }
        let mut is_done = true;
        while let Some(Ok(response)) = requests.join_next().await {
            match response {
                Ok(SyncResponse::TakenOver { is_leaving: false }) => {
                    // The others are still to learn that this node leaves on purpose.
                    requests.detach_all();
                    return true;
                }
                Ok(_) | Err(SyncError::Unsupported) => {}
                Err(_) => is_done = false,
            }
        }
        is_done
    }

    /// Begins to replicate with a peer that came up.
    pub(super) fn replica_up(&self, peer: Arc<str>) {
        let Some(relay) = self.weak_self.upgrade() else {
            return;
        };
        let signals = Arc::new(Signals::default());
        let up = |members: &mut Members| members.up(peer.clone(), signals.clone(), Instant::now());
        self.replication.members.send_modify(up);
        tokio::spawn(async move {
            tokio::select! {
                () = relay.keep_pulling(&peer, &signals) => {}
                () = relay.keep_notifying(&peer, &signals) => {}
                () = signals.gone.cancelled() => {}
            }
        });
    }

    /// Stops replicating with a peer. Its last pushes may have reached only some nodes.
    pub(super) fn replica_down(&self, peer: &str) {
        self.replication.members.send_modify(|members| {
            members.down(peer, Instant::now());
            members.signals().for_each(|it| it.pull.notify_one());
        });
    }

    fn observer(&self) -> Option<Arc<dyn AccountObserver>> {
        self.replication.observer.get()?.upgrade()
    }

    fn signals_of(&self, peer: &str) -> Option<Arc<Signals>> {
        self.replication.members.borrow().signals_of(peer)
    }

    fn sync_store(&self) -> Result<&Store, SyncError> {
        self.store().ok_or(SyncError::Starting)
    }

    fn sync_cluster(&self) -> Result<&Cluster, SyncError> {
        self.cluster().ok_or(SyncError::Starting)
    }
}

async fn store_progress(store: &Store, value: &[u8]) {
    if let Err(error) = store.put_meta(SYNCHRONIZED_KEY, value.to_vec()).await {
        tracing::warn!(%error, "failed to record whether the store is synchronized");
    }
}

/// Sleeps for `backoff`, and doubles it.
async fn back_off(backoff: &mut Duration) {
    sleep(*backoff).await;
    *backoff = MAX_BACKOFF.min(*backoff * 2);
}
