//! Counts the memory that one client's queue takes apart from the shared frames in it.

use tidings_common::memory::{MemoryCharge, MemoryUse};

/// Step in which the size is rounded down, so that a delivery rarely touches the shared counter.
const STEP_BYTES: usize = 4 << 10;

/// A coarse charge of [`MemoryUse::ClientQueues`].
#[derive(Clone, Debug)]
pub(crate) struct QueueCharge(MemoryCharge);

impl Default for QueueCharge {
    fn default() -> Self {
        Self(MemoryUse::ClientQueues.charge(0))
    }
}

impl QueueCharge {
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        self.0.set(bytes / STEP_BYTES * STEP_BYTES);
    }
}
