//! Memory budget shared by all request bodies of a listener.
//!
//! Each body is limited in size, but many at once could still exhaust memory. When the budget is
//! used up, requests wait without being read, which applies backpressure to their senders.

use std::{sync::Arc, time::Duration};

use hyper::body::Body;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Total size of the large bodies held at once. Processing them takes a few times as much memory.
const TOTAL_BUDGET_BYTES: usize = 128 << 20;

/// Granularity in which the budget is allocated.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// Bodies up to this size bypass the budget, so small requests never wait.
const MAX_BUDGET_EXEMPT_BODY_BYTES: usize = 64 << 10;

/// Maximum time to wait for budget. Equal to the timeout for reading a body.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// The body memory budget of one listener. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BodyMemoryBudget {
    permits: Arc<Semaphore>,
    total_permits: usize,
    acquire_timeout: Duration,
}

/// A body's share of the budget, released on drop.
#[derive(Debug)]
pub(crate) struct BodyMemoryPermit(Option<OwnedSemaphorePermit>);

/// Error returned when no budget became available in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

impl BodyMemoryBudget {
    /// Creates a budget for bodies of up to `limit` bytes each.
    pub(crate) fn new(limit: usize) -> Self {
        let total_permits = TOTAL_BUDGET_BYTES.max(limit).div_ceil(BYTES_PER_PERMIT);
        Self {
            permits: Arc::new(Semaphore::new(total_permits)),
            total_permits,
            acquire_timeout: ACQUIRE_TIMEOUT,
        }
    }

    /// Waits for enough budget for `body`. A body of unknown length reserves the full `limit` until
    /// it has been read. One that exceeds the whole budget takes all of it.
    pub(crate) async fn acquire(
        &self,
        body: &impl Body,
        limit: usize,
    ) -> Result<BodyMemoryPermit, BudgetExhausted> {
        let declared = body
            .size_hint()
            .upper()
            .and_then(|len| usize::try_from(len).ok());
        let len = declared.map_or(limit, |len| len.min(limit));
        if len <= MAX_BUDGET_EXEMPT_BODY_BYTES {
            return Ok(BodyMemoryPermit(None));
        }
        let permits = len.div_ceil(BYTES_PER_PERMIT).min(self.total_permits);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let permit = self.permits.clone().acquire_many_owned(permits);
        match tokio::time::timeout(self.acquire_timeout, permit).await {
            Ok(Ok(permit)) => Ok(BodyMemoryPermit(Some(permit))),
            Ok(Err(_)) | Err(_) => Err(BudgetExhausted),
        }
    }
}

impl BodyMemoryPermit {
    /// Releases the part of the reservation that a body of `len` bytes does not need.
    pub(crate) fn shrink_to(&mut self, len: usize) {
        let needed = match len {
            ..=MAX_BUDGET_EXEMPT_BODY_BYTES => 0,
            len => len.div_ceil(BYTES_PER_PERMIT),
        };
        let spare = |permit: &OwnedSemaphorePermit| permit.num_permits().saturating_sub(needed);
        if let Some(permit) = &mut self.0 {
            let spare = spare(permit);
            drop(permit.split(spare));
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full as FullBody;

    use super::*;

    #[tokio::test]
    async fn only_large_bodies_wait_for_budget() {
        let budget = BodyMemoryBudget {
            acquire_timeout: Duration::from_millis(50),
            ..BodyMemoryBudget::new(TOTAL_BUDGET_BYTES / 2)
        };
        let large = FullBody::new(&[0; TOTAL_BUDGET_BYTES / 2][..]);
        let small = FullBody::new(&b"small"[..]);
        let (one, other) = (
            budget.acquire(&large, TOTAL_BUDGET_BYTES / 2).await,
            budget.acquire(&large, TOTAL_BUDGET_BYTES / 2).await,
        );
        assert!(one.is_ok() && other.is_ok());
        assert_eq!(
            budget.acquire(&large, TOTAL_BUDGET_BYTES / 2).await.err(),
            Some(BudgetExhausted)
        );
        assert!(budget.acquire(&small, TOTAL_BUDGET_BYTES / 2).await.is_ok());
        let (third, ()) = tokio::join!(budget.acquire(&large, TOTAL_BUDGET_BYTES / 2), async {
            drop(one)
        });
        // The body turned out smaller than it declared.
        third.unwrap().shrink_to(10);
        assert!(budget.acquire(&large, TOTAL_BUDGET_BYTES / 2).await.is_ok());
    }

    #[tokio::test]
    async fn body_larger_than_the_budget_takes_all_of_it() {
        let budget = BodyMemoryBudget::new(1000);
        let body = vec![0; 2 * TOTAL_BUDGET_BYTES];
        let permit = budget.acquire(&FullBody::new(&body[..]), usize::MAX).await;
        assert!(permit.is_ok());
        assert_eq!(budget.permits.available_permits(), 0);
    }

    #[tokio::test]
    async fn budget_grows_to_fit_the_body_limit() {
        let budget = BodyMemoryBudget::new(2 * TOTAL_BUDGET_BYTES);
        let body = vec![0; 2 * TOTAL_BUDGET_BYTES];
        assert!(
            budget
                .acquire(&FullBody::new(&body[..]), 2 * TOTAL_BUDGET_BYTES)
                .await
                .is_ok()
        );
    }
}
