//! Limits the total size of a node's reads in flight (rule *read*).

use std::{
    pin::pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Semaphore, time::timeout};

use crate::{
    HistoryError,
    driver::MAX_CHUNK_BYTES,
    slots::{SlotNo, SlotResponse},
};

const MAX_NODE_READ_BYTES: usize = 32 * MAX_CHUNK_BYTES;

/// Time without a response from a slot, after which its reads no longer count. An unavailable owner
/// must not hold up the clients of other slots, but a busy one must not get more reads.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct ReadLimit {
    free_bytes: Semaphore,
    /// Number of successful reads of each slot.
    read_counts: [AtomicU32; SlotNo::MAX as usize + 1],
}

impl ReadLimit {
    pub(super) fn new() -> Self {
        Self {
            free_bytes: Semaphore::new(MAX_NODE_READ_BYTES),
            read_counts: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }

    /// Starts `reading` once `bytes` are free, and returns its response.
    pub(super) async fn run(
        &self,
        slot: SlotNo,
        bytes: u32,
        reading: impl Future<Output = Result<SlotResponse, HistoryError>>,
    ) -> Result<SlotResponse, HistoryError> {
        let permit = self.free_bytes.acquire_many(bytes).await;
        let (read_count, mut reading) = (&self.read_counts[usize::from(slot)], pin!(reading));
        let response = loop {
            let earlier_count = read_count.load(Relaxed);
            if let Ok(response) = timeout(STALL_TIMEOUT, &mut reading).await {
                break response;
            }
            if read_count.load(Relaxed) == earlier_count {
                drop(permit);
                break reading.await;
            }
        };
        if let Ok(SlotResponse::Entries { .. } | SlotResponse::ReadTooLarge { .. }) = response {
            read_count.fetch_add(1, Relaxed);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::{sync::Mutex, time::sleep};

    use super::*;

    /// Returns the most reads in flight at an owner that gives `response` every 100 ms.
    async fn peak_read_count(response: SlotResponse) -> usize {
        let (limit, owner) = (ReadLimit::new(), Mutex::new(()));
        let (in_flight, peak) = (Cell::new(0), Cell::new(0));
        let read = async || {
            in_flight.set(in_flight.get() + 1);
            peak.set(peak.get().max(in_flight.get()));
            let _turn = owner.lock().await;
            sleep(Duration::from_millis(100)).await;
            in_flight.set(in_flight.get() - 1);
            Ok(response.clone())
        };
        join_all((0..200).map(|_| limit.run(7, MAX_CHUNK_BYTES as u32, read()))).await;
        peak.get()
    }

    #[tokio::test(start_paused = true)]
    async fn busy_owner_gets_no_more_reads() {
        let response = SlotResponse::ReadTooLarge { bytes: 1 };
        assert_eq!(peak_read_count(response).await, 32);
    }

    #[tokio::test(start_paused = true)]
    async fn unavailable_owner_does_not_hold_the_limit() {
        assert!(peak_read_count(SlotResponse::Unavailable).await > 150);
    }
}
