//! Room for the bodies of all requests together: each alone is bounded, and many at once would still
//! fill the memory. Beyond the bound callers wait, and their bytes with them.

use std::{sync::Arc, time::Duration};

use hyper::body::Body;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes for large bodies at once. What is made of them takes some times as much.
const BUDGET_BYTES: usize = 128 << 20;

/// The unit that room is given out in.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// A smaller body takes no room, so that nobody with little to say waits.
const MAX_UNBUDGETED_BYTES: usize = 64 << 10;

/// How long a caller waits for room: as long as a body may take.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// The room of one listener; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BodyBudget {
    permits: Arc<Semaphore>,
    acquire_timeout: Duration,
}

/// The room that a body takes, until it is dropped.
#[derive(Debug)]
pub(crate) struct BodyPermit(Option<OwnedSemaphorePermit>);

/// There was no room for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

impl BodyBudget {
    /// Room for bodies of at most `limit` bytes each.
    pub(crate) fn new(limit: usize) -> Self {
        let permits = Arc::new(Semaphore::new(
            BUDGET_BYTES.max(limit).div_ceil(BYTES_PER_PERMIT),
        ));
        Self {
            permits,
            acquire_timeout: ACQUIRE_TIMEOUT,
        }
    }

    /// Waits for room for a body of at most `limit` bytes. One that does not tell its length may have
    /// all of them, until it is there.
    pub(crate) async fn acquire(
        &self,
        body: &impl Body,
        limit: usize,
    ) -> Result<BodyPermit, BudgetExhausted> {
        let declared = body
            .size_hint()
            .upper()
            .and_then(|len| usize::try_from(len).ok());
        let len = declared.map_or(limit, |len| len.min(limit));
        if len <= MAX_UNBUDGETED_BYTES {
            return Ok(BodyPermit(None));
        }
        let permits = u32::try_from(len.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX);
        let permit = self.permits.clone().acquire_many_owned(permits);
        match tokio::time::timeout(self.acquire_timeout, permit).await {
            Ok(Ok(permit)) => Ok(BodyPermit(Some(permit))),
            Ok(Err(_)) | Err(_) => Err(BudgetExhausted),
        }
    }
}

impl BodyPermit {
    /// The body is there: what it did not need is free again.
    pub(crate) fn shrink(&mut self, len: usize) {
        let needed = match len {
            ..=MAX_UNBUDGETED_BYTES => 0,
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
    use http_body_util::Full as Whole;

    use super::*;

    #[tokio::test]
    async fn only_large_bodies_wait_for_budget() {
        let budget = BodyBudget {
            acquire_timeout: Duration::from_millis(50),
            ..BodyBudget::new(BUDGET_BYTES / 2)
        };
        let large = Whole::new(&[0; BUDGET_BYTES / 2][..]);
        let small = Whole::new(&b"small"[..]);
        let (one, other) = (
            budget.acquire(&large, BUDGET_BYTES / 2).await,
            budget.acquire(&large, BUDGET_BYTES / 2).await,
        );
        assert!(one.is_ok() && other.is_ok());
        assert_eq!(
            budget.acquire(&large, BUDGET_BYTES / 2).await.err(),
            Some(BudgetExhausted)
        );
        assert!(budget.acquire(&small, BUDGET_BYTES / 2).await.is_ok());
        let (third, ()) = tokio::join!(budget.acquire(&large, BUDGET_BYTES / 2), async {
            drop(one)
        });
        // It said that it would be long.
        third.unwrap().shrink(10);
        assert!(budget.acquire(&large, BUDGET_BYTES / 2).await.is_ok());
    }

    #[tokio::test]
    async fn budget_grows_to_fit_the_body_limit() {
        let budget = BodyBudget::new(2 * BUDGET_BYTES);
        let body = vec![0; 2 * BUDGET_BYTES];
        assert!(
            budget
                .acquire(&Whole::new(&body[..]), 2 * BUDGET_BYTES)
                .await
                .is_ok()
        );
    }
}
