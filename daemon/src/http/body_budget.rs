//! Memory budget shared by all request bodies of a listener.
//!
//! Each body is limited in size, but many at once could still exhaust memory. When the budget is
//! used up, requests wait without being read, which applies backpressure to their senders.

use std::{error::Error, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Total size of the large bodies held at once. Processing them takes a few times as much memory.
const TOTAL_BUDGET_BYTES: usize = 128 << 20;

/// Granularity in which the budget is allocated.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// Bodies up to this size bypass the budget, so small requests never wait.
pub(crate) const MAX_BUDGET_EXEMPT_BODY_BYTES: usize = 64 << 10;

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
pub(crate) struct BodyMemoryPermit {
    /// `None` for a small body.
    reservation: Option<OwnedSemaphorePermit>,
    /// Counts the bytes that have arrived. A declared length takes no memory.
    charge: MemoryCharge,
}

/// Error returned when no budget became available in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

impl BodyMemoryBudget {
    /// Creates a budget for bodies of up to `limit` bytes each. It takes at most an eighth of the
    /// node's memory budget, but one body always fits.
    pub(crate) fn new(limit: usize, node_budget_bytes: usize) -> Self {
        let total_bytes = TOTAL_BUDGET_BYTES.min(node_budget_bytes / 8).max(limit);
        let total_permits = total_bytes.div_ceil(BYTES_PER_PERMIT);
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
        let reservation = match len {
            ..=MAX_BUDGET_EXEMPT_BODY_BYTES => None,
            len => {
                let reservation = tokio::time::timeout(self.acquire_timeout, self.reserve(len));
                Some(reservation.await.map_err(|_| BudgetExhausted)?)
            }
        };
        Ok(BodyMemoryPermit {
            reservation,
            charge: MemoryUse::RequestBodies.charge(0),
        })
    }

    /// Waits, without a timeout, until `len` bytes or the whole budget are free, and takes them.
    pub(crate) async fn reserve(&self, len: usize) -> OwnedSemaphorePermit {
        let permits = len.div_ceil(BYTES_PER_PERMIT).min(self.total_permits);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let reservation = self.permits.clone().acquire_many_owned(permits).await;
        reservation.expect("the semaphore is never closed")
    }
}

impl BodyMemoryPermit {
    /// Reads a body, and counts its bytes from their arrival until the permit is dropped. Fails
    /// with a `LengthLimitError` beyond `limit` bytes.
    pub(crate) async fn read_body(
        &mut self,
        body: impl Body<Data = Bytes, Error = hyper::Error>,
        limit: usize,
    ) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
        let counted = Limited::new(body, limit).map_frame(|frame| {
            let len = frame.data_ref().map_or(0, Bytes::len);
            self.charge.set(self.charge.bytes() + len);
            frame
        });
        let body = counted.collect().await?.to_bytes();
        self.shrink_to(body.len());
        Ok(body)
    }

    /// Releases the part of the reservation that a body of `len` bytes does not need.
    fn shrink_to(&mut self, len: usize) {
        let needed = match len {
            ..=MAX_BUDGET_EXEMPT_BODY_BYTES => 0,
            len => len.div_ceil(BYTES_PER_PERMIT),
        };
        let spare = |permit: &OwnedSemaphorePermit| permit.num_permits().saturating_sub(needed);
        if let Some(permit) = &mut self.reservation {
            let spare = spare(permit);
            drop(permit.split(spare));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt, stream};
    use http_body_util::{Full as FullBody, StreamBody};
    use hyper::body::Frame;

    use super::*;

    #[tokio::test]
    async fn only_large_bodies_wait_for_budget() {
        let budget = BodyMemoryBudget {
            acquire_timeout: Duration::from_millis(50),
            ..BodyMemoryBudget::new(TOTAL_BUDGET_BYTES / 2, usize::MAX)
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
        let budget = BodyMemoryBudget::new(1000, usize::MAX);
        let body = vec![0; 2 * TOTAL_BUDGET_BYTES];
        let permit = budget.acquire(&FullBody::new(&body[..]), usize::MAX).await;
        assert!(permit.is_ok());
        assert_eq!(budget.permits.available_permits(), 0);
    }

    #[tokio::test]
    async fn budget_grows_to_fit_the_body_limit() {
        let budget = BodyMemoryBudget::new(2 * TOTAL_BUDGET_BYTES, usize::MAX);
        let body = vec![0; 2 * TOTAL_BUDGET_BYTES];
        assert!(
            budget
                .acquire(&FullBody::new(&body[..]), 2 * TOTAL_BUDGET_BYTES)
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn only_received_bytes_are_counted() {
        for limit in [100, 1 << 20] {
            let frame = Ok(Frame::data(Bytes::from("start")));
            let stalled = StreamBody::new(stream::iter([frame]).chain(stream::pending()));
            let budget = BodyMemoryBudget::new(limit, usize::MAX);
            let mut permit = budget.acquire(&stalled, limit).await.unwrap();
            assert_eq!(permit.charge.bytes(), 0);
            assert!(permit.read_body(stalled, limit).now_or_never().is_none());
            assert_eq!(permit.charge.bytes(), "start".len());
        }
    }

    #[test]
    fn lowered_total_still_fits_one_body() {
        let totals = [0, 8 << 20, usize::MAX].map(|max| {
            BodyMemoryBudget::new(1 << 20, usize::saturating_mul(max, 8)).total_permits
                * BYTES_PER_PERMIT
        });
        assert_eq!(totals, [1 << 20, 8 << 20, TOTAL_BUDGET_BYTES]);
    }
}
