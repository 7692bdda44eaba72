//! Idle detection: a node without pending work need not visit all slots ten times a second.

use super::SlotProtocol;
use super::context::PROCESS_PAUSE_THRESHOLD_MS;
use super::replica::{ReplicaRole, SlotReplica};
use super::subscriber::FeedSubscriber;

/// Maximum interval between ticks while the node is idle.
pub(crate) const IDLE_TICK_INTERVAL_MS: u64 = 500;
const _: () = assert!(
    IDLE_TICK_INTERVAL_MS < PROCESS_PAUSE_THRESHOLD_MS,
    "an idle tick would be mistaken for a process pause"
);

impl SlotProtocol {
    /// Returns whether no work was pending at the last tick and nothing has happened since. The
    /// next tick may then wait for [`IDLE_TICK_INTERVAL_MS`].
    pub(crate) fn is_idle(&self) -> bool {
        self.node_context.is_idle
    }

    /// Returns whether no request, handover, write or subscription is pending.
    pub(super) fn has_no_pending_work(&self) -> bool {
        self.requests.is_empty()
            && self.slot_handover.is_none()
            && self.node_context.has_no_pending_work()
            && !self
                .feed_subscribers
                .values()
                .any(FeedSubscriber::is_awaiting_response)
    }
}

impl SlotReplica {
    /// Returns whether the slot has no pending work.
    pub(super) fn is_idle(&self) -> bool {
        let is_idle = match &self.role {
            ReplicaRole::None | ReplicaRole::Following(_) => true,
            ReplicaRole::CatchingUp(_) | ReplicaRole::OpeningEpoch(_) => false,
            // Every entry is committed and acknowledged.
            ReplicaRole::Owner(owner_state) => owner_state.commit_seq == self.log.end_seq,
        };
        is_idle && self.new_epoch_due_since_ms.is_none() && self.backfill.is_none()
    }
}
