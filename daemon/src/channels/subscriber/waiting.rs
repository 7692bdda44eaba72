//! A socket's requests that wait for a stored list, a hook, a snapshot or earlier events.

use std::{collections::HashSet, sync::Arc};

use tidings_common::{
    memory::{MemoryCharge, MemoryUse},
    small_map::SmallMap,
};
use tidings_dataplane::memory_budget::{MemoryBudget, ShedAction};

use crate::channels::{params::EventError, subscribe::SubscribeRequest};

/// Memory of a socket's waiting requests, beyond which it can make no further ones.
const MAX_WAITING_BYTES: usize = 8 << 20;

/// Lower limit that applies while the node is short of memory.
const MAX_WAITING_BYTES_WHEN_SHORT: usize = 64 << 10;

/// The waiting requests of one socket, by id. They count against the memory budget.
#[derive(Default)]
pub(in crate::channels) struct WaitingRequests {
    requests: SmallMap<u32, (Box<SubscribeRequest>, MemoryCharge)>,
    last_id: u32,
    total_bytes: usize,
}

impl WaitingRequests {
    /// Fails if there is no memory for another request.
    pub(in crate::channels) fn check_capacity(
        &self,
        request: &SubscribeRequest,
        budget: &MemoryBudget,
    ) -> Result<(), EventError> {
        let is_short = self.total_bytes + request.memory_bytes() > MAX_WAITING_BYTES_WHEN_SHORT
            && budget.requires(ShedAction::CloseClient);
        if is_short {
            budget.record(ShedAction::RejectSubscription);
        }
        match is_short || self.total_bytes > MAX_WAITING_BYTES {
            true => Err(EventError::new(
                "unavailable",
                "there is no memory for more pending subscriptions; try again later",
            )),
            false => Ok(()),
        }
    }

    /// Stores a request, and returns its id.
    pub(in crate::channels) fn insert(&mut self, request: SubscribeRequest) -> u32 {
        let charge = MemoryUse::RequestBodies.charge(request.memory_bytes());
        self.total_bytes += charge.bytes();
        self.last_id = self.last_id.wrapping_add(1);
        self.requests
            .insert(self.last_id, (Box::new(request), charge));
        self.last_id
    }

    pub(in crate::channels) fn take(&mut self, id: u32) -> Option<SubscribeRequest> {
        let (request, charge) = self.requests.remove(&id)?;
        self.total_bytes -= charge.bytes();
        if self.total_bytes == 0 {
            // An idle socket should not keep the allocation.
            self.requests = SmallMap::default();
        }
        Some(*request)
    }

    /// Keeps the waiting requests from joining rooms that the client has since unsubscribed from.
    pub(in crate::channels) fn cancel_rooms(&mut self, rooms: &[Arc<str>]) {
        let rooms: HashSet<_> = rooms.iter().collect();
        for (_, (request, _)) in self.requests.iter_mut() {
            let cancelled = request.rooms().into_iter().filter(|it| rooms.contains(it));
            request.unsubscribed_rooms.extend(cancelled);
        }
    }
}
