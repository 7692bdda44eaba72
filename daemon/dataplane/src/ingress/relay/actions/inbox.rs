//! Receives peers' actions, and pairs each with the request for its outcome.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::BoxFuture};
use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};
use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

use super::{Confirmation, PeerAction, start_locally};
use crate::{
    hub::{
        LocalNode,
        actions::ActionOutcome,
        audience::short_hash,
        order::{ORDER_TIMEOUT, OrderTimeout},
    },
    ingress::relay::{confirmation::find_disputed, rpc::REQUEST_TIMEOUT},
};

/// Limits of the actions of which only the frame or only the request has arrived. Beyond them, a
/// removal may be applied twice.
const UNPAIRED_LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(120),
    max_bytes: 16 << 20,
    max_entries: None,
};

/// Estimated memory of a `Pairing`.
const PAIRING_BYTES: usize = 2048;

/// Far more than there are peers. Two that share a counter may cause a removal to be repeated.
const JOIN_COUNTERS: usize = 1024;

/// The actions from all peers.
pub(in crate::ingress::relay) struct ActionInbox {
    unpaired: SharedExpiringMap<u64, Arc<Pairing>>,
    /// The number of joins applied, by a hash of their sender's name.
    join_counts: [AtomicU64; JOIN_COUNTERS],
}

#[derive(Default)]
struct Pairing {
    progress: Mutex<Progress>,
    frame_applied: Notify,
}

#[derive(Default)]
enum Progress {
    #[default]
    AwaitingFrame,
    Started(BoxFuture<'static, ActionOutcome>),
    /// A removal has overtaken its frame, when this many of the peer's joins had been applied.
    Enforced {
        join_count: u64,
    },
}

impl Default for ActionInbox {
    fn default() -> Self {
        Self {
            unpaired: SharedExpiringMap::new(UNPAIRED_LIMITS),
            join_counts: [const { AtomicU64::new(0) }; JOIN_COUNTERS],
        }
    }
}

impl ActionInbox {
    /// Applies an action at its place among a peer's frames.
    pub(in crate::ingress::relay) async fn receive(
        &self,
        local: &LocalNode,
        peer: &str,
        action: PeerAction,
    ) {
        note_foreign_removal(local, &action);
        let pairing = self.pair(action.id);
        let mut progress = pairing.progress.lock().await;
        let joins_so_far = self
            .join_count(peer)
            .fetch_add(action.command.action.is_join().into(), Relaxed);
        // An enforced removal is repeated only if it may have overtaken a join.
        if !matches!(*progress, Progress::Enforced { join_count } if join_count == joins_so_far) {
            *progress = Progress::Started(start_locally(local, action).await.boxed());
            pairing.frame_applied.notify_one();
        }
    }

    /// Returns an action's outcome. If its frame is late, a removal takes effect without it.
    pub(in crate::ingress::relay) async fn confirm(
        &self,
        local: &LocalNode,
        peer: &str,
        action: PeerAction,
    ) -> Confirmation {
        note_foreign_removal(local, &action);
        let (started_at, dead_voters) = (Instant::now(), action.dead_voters.clone());
        let (pairing, is_join) = (self.pair(action.id), action.command.action.is_join());
        let limit = if is_join {
            REQUEST_TIMEOUT
        } else {
            ORDER_TIMEOUT
        };
        let _ = timeout(limit, pairing.frame_applied.notified()).await;
        let mut progress = pairing.progress.lock().await;
        let outcome = match std::mem::take(&mut *progress) {
            Progress::Started(outcome) => outcome,
            _ if is_join => return Confirmation::default(),
            _ => {
                local.hub.order_timeouts.report(OrderTimeout::Action);
                let join_count = self.join_count(peer).load(Relaxed);
                let outcome = start_locally(local, action).await.boxed();
                *progress = Progress::Enforced { join_count };
                outcome
            }
        };
        drop(progress);
        // In this order, so that a node that returns after the check finds the removal in the store.
        Confirmation {
            outcome: outcome.await,
            disputed_voters: find_disputed(&local.peers, &dead_voters, started_at.into()).await,
        }
    }

    fn join_count(&self, peer: &str) -> &AtomicU64 {
        &self.join_counts[short_hash(peer) as usize % JOIN_COUNTERS]
    }

    /// Returns the state that the frame and the request of an action share.
    fn pair(&self, id: u64) -> Arc<Pairing> {
        let mut unpaired = self.unpaired.lock();
        unpaired.remove(&id).unwrap_or_else(|| {
            let pairing = Arc::<Pairing>::default();
            unpaired.insert(id, pairing.clone(), PAIRING_BYTES, Instant::now());
            pairing
        })
    }
}

fn note_foreign_removal(local: &LocalNode, action: &PeerAction) {
    if let Some(period) = action.period {
        local
            .hub
            .newest_foreign_removal_ms
            .fetch_max(period.issued_ms, Relaxed);
    }
}
