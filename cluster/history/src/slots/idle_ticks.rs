//! Idle detection: a node without pending work need not visit all slots ten times a second.

use super::Slots;
use super::context::PAUSE_THRESHOLD_MS;
use super::replica::{Role, SlotReplica};
use super::subscriber::FeedSubscriber;

/// Maximum interval between ticks while the node is idle.
pub(crate) const IDLE_TICK_INTERVAL_MS: u64 = 500;
const _: () = assert!(
    IDLE_TICK_INTERVAL_MS < PAUSE_THRESHOLD_MS,
    "an idle tick would be mistaken for a process pause"
);

impl Slots {
    /// Returns whether no work was pending at the last tick and nothing has happened since. The
    /// next tick may then wait for [`IDLE_TICK_INTERVAL_MS`].
    pub(crate) fn is_idle(&self) -> bool {
        self.context.is_idle
    }

    /// Returns whether no request, handover, write or subscription is pending.
    pub(super) fn has_no_pending_work(&self) -> bool {
        self.pending_requests.is_empty()
            && self.handover.is_none()
            && self.context.has_no_pending_work()
            && !self
                .subscribers
                .values()
                .any(FeedSubscriber::awaits_response)
    }
}

impl SlotReplica {
    /// Returns whether the slot has no pending work.
    pub(super) fn is_idle(&self) -> bool {
        let is_idle = match &self.role {
            Role::None | Role::Following(_) => true,
            Role::CatchingUp(_) | Role::Opening(_) => false,
            // Every entry is committed and acknowledged.
            Role::Owner(owner_state) => owner_state.commit_seq == self.log.end_seq,
        };
        is_idle && self.due_since_ms.is_none() && self.backfill.is_none()
    }
}
