//! Where the responses to this node's requests go. The core tracks the requests themselves.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::OwnedSemaphorePermit;

use crate::{
    input::{AppendResultSender, ResponseSender},
    slots::SlotNo,
};

/// Number of responders for which the emptied queue keeps its capacity.
const MAX_IDLE_CAPACITY: usize = 1024;

/// The caller of a request.
pub(crate) struct Responder {
    pub(crate) slot: SlotNo,
    pub(crate) sender: ResponseSender,
    /// Whether the core keeps trying after the caller has timed out.
    pub(crate) is_retried: bool,
    /// Counts the request as in flight.
    pub(super) _permit: OwnedSemaphorePermit,
}

/// Responders, indexed by request id. The core completes each request by its deadline, which bounds
/// the queue.
#[derive(Default)]
pub(crate) struct Responders {
    first_id: u64,
    queue: VecDeque<Option<Responder>>,
    /// The callers that wait for the core's retry queue, which is bounded too.
    pub(crate) awaiting_retry: BTreeMap<u64, AppendResultSender>,
}

impl Responders {
    pub(super) fn next_id(&self) -> u64 {
        self.first_id + self.queue.len() as u64
    }

    /// Adds a responder, and returns the id of its request.
    pub(super) fn push(&mut self, responder: Responder) -> u64 {
        self.queue.push_back(Some(responder));
        self.next_id() - 1
    }

    pub(crate) fn slot_of(&self, id: u64) -> Option<SlotNo> {
        let responder = self.queue.get(id.checked_sub(self.first_id)? as usize)?;
        Some(responder.as_ref()?.slot)
    }

    pub(crate) fn take(&mut self, id: u64) -> Option<Responder> {
        let responder = self
            .queue
            .get_mut(id.checked_sub(self.first_id)? as usize)?
            .take();
        while let Some(None) = self.queue.front() {
            self.queue.pop_front();
            self.first_id += 1;
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(MAX_IDLE_CAPACITY);
        }
        responder
    }
}
