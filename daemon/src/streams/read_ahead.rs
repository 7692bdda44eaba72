//! Limits the bytes that a stream has read but not yet emitted.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum size of a stream's queued and in-flight documents. At this limit, reading pauses.
const MAX_READ_AHEAD_BYTES: usize = 8 << 20;

/// The space for one stream's queued and in-flight documents.
pub(super) struct ReadAheadBudget(Arc<Semaphore>);

impl ReadAheadBudget {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_READ_AHEAD_BYTES)))
    }

    /// Waits for space for a document. A document above the limit takes all the space.
    pub(super) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = bytes.min(MAX_READ_AHEAD_BYTES) as u32;
        let permit = self.0.clone().acquire_many_owned(bytes).await;
        permit.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{MAX_READ_AHEAD_BYTES, ReadAheadBudget};

    #[test]
    fn document_above_the_limit_passes_alone() {
        let budget = ReadAheadBudget::new();
        let try_reserve = |bytes| budget.reserve(bytes).now_or_never();
        let small = [try_reserve(100), try_reserve(100)];
        assert!(small.iter().all(Option::is_some));
        assert!(try_reserve(2 * MAX_READ_AHEAD_BYTES).is_none());
        drop(small);
        let large = try_reserve(2 * MAX_READ_AHEAD_BYTES);
        assert!(large.is_some());
        assert!(try_reserve(1).is_none());
    }
}
