//! Rest between ticks: when time alone changes nothing soon, a node need not look at all slots ten
//! times a second.

use super::Slots;
use super::context::PAUSE_THRESHOLD_MS;
use super::replica::{Role, SlotReplica};
use super::subscriber::FeedSubscriber;

/// How long after a tick the next one may come while a node rests, in milliseconds.
pub(crate) const IDLE_TICK_INTERVAL_MS: u64 = 500;
const _: () = assert!(
    IDLE_TICK_INTERVAL_MS < PAUSE_THRESHOLD_MS,
    "it would be taken for a stop"
);

impl Slots {
    /// Whether nothing was under way at the last tick. Unless something happens, the next one may then come
    /// [`REST_MS`] after it.
    pub(crate) fn is_idle(&self) -> bool {
        self.context.is_idle
    }

    /// The same for what is no slot's own.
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
    /// Whether nothing is under way with the slot.
    pub(super) fn is_idle(&self) -> bool {
        let is_idle = match &self.role {
            Role::None | Role::Following(_) => true,
            Role::CatchingUp(_) | Role::Opening(_) => false,
            // All has been kept and told.
            Role::Owner(owner_state) => owner_state.commit_seq == self.log.end_seq,
        };
        is_idle && self.due_since_ms.is_none() && self.backfill.is_none()
    }
}
