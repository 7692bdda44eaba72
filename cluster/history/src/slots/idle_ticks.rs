//! Rest between ticks: when time alone changes nothing soon, a node need not look at all slots ten
//! times a second.

use super::Slots;
use super::context::STOPPED_MS;
use super::replica::{Machine, Role};
use super::subscriber::Listening;

/// How long after a tick the next one may come while a node rests, in milliseconds.
pub(crate) const REST_MS: u64 = 500;
const _: () = assert!(REST_MS < STOPPED_MS, "it would be taken for a stop");

impl Slots {
    /// Whether nothing was under way at the last tick. Unless something happens, the next one may then come
    /// [`REST_MS`] after it.
    pub(crate) fn rests(&self) -> bool {
        self.context.rests
    }

    /// The same for what is no slot's own.
    pub(super) fn waits_for_nothing(&self) -> bool {
        self.asked.is_empty()
            && self.handover.is_none()
            && self.context.waits_for_nothing()
            && !self.listening.values().any(Listening::waits)
    }
}

impl Machine {
    /// Whether nothing is under way with the slot.
    pub(super) fn rests(&self) -> bool {
        let rests = match &self.role {
            Role::None | Role::Following(_) => true,
            Role::Taking(_) | Role::Opening(_) => false,
            // All has been kept and told.
            Role::Open(owned) => owned.commit == self.log.end,
        };
        rests && self.due_since_ms.is_none() && self.fill.is_none()
    }
}
