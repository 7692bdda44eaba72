//! Limits the total size of a node's reads in flight (rule *read*).

use std::{
    pin::pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

use crate::{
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

/// The memory of reads that were sent together, each to another slot.
pub(super) struct Reservation<'a> {
    limit: &'a ReadLimit,
    permit: SemaphorePermit<'a>,
    /// The reads that still count.
    reads: Vec<ReservedRead>,
    next_stall_check: Instant,
}

struct ReservedRead {
    slot: SlotNo,
    bytes: usize,
    /// The slot's count of successful reads at the last check.
    read_count: u32,
}

impl ReadLimit {
    pub(super) fn new() -> Self {
        Self {
            free_bytes: Semaphore::new(MAX_NODE_READ_BYTES),
            read_counts: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }

    /// Waits until there is space for reads of these slots and sizes.
    pub(super) async fn reserve(&self, reads: Vec<(SlotNo, usize)>) -> Reservation<'_> {
        let bytes: usize = reads.iter().map(|(_, bytes)| bytes).sum();
        let permit = self.free_bytes.acquire_many(bytes as u32).await;
        let reads = reads.into_iter().map(|(slot, bytes)| ReservedRead {
            slot,
            bytes,
            read_count: self.read_count(slot),
        });
        Reservation {
            limit: self,
            permit: permit.expect("the semaphore is never closed"),
            reads: reads.collect(),
            next_stall_check: Instant::now() + STALL_TIMEOUT,
        }
    }

    fn read_count(&self, slot: SlotNo) -> u32 {
        self.read_counts[usize::from(slot)].load(Relaxed)
    }
}

impl Reservation<'_> {
    /// Awaits `event`, and meanwhile releases the reads of stalled slots.
    pub(super) async fn wait_for<T>(&mut self, event: impl Future<Output = T>) -> T {
        let mut event = pin!(event);
        loop {
            if let Ok(output) = timeout_at(self.next_stall_check, &mut event).await {
                return output;
            }
            let stalled = self.reads.extract_if(.., |read| {
                let count = self.limit.read_count(read.slot);
                std::mem::replace(&mut read.read_count, count) == count
            });
            drop(self.permit.split(stalled.map(|it| it.bytes).sum()));
            self.next_stall_check = Instant::now() + STALL_TIMEOUT;
        }
    }

    /// Releases a read that has its response.
    pub(super) fn on_response(&mut self, slot: SlotNo, response: &SlotResponse) {
        if let SlotResponse::Entries { .. } | SlotResponse::ReadTooLarge { .. } = response {
            self.limit.read_counts[usize::from(slot)].fetch_add(1, Relaxed);
        }
        if let Some(index) = self.reads.iter().position(|it| it.slot == slot) {
            drop(self.permit.split(self.reads.swap_remove(index).bytes));
        }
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
        };
        let limited_read = async |_| {
            let mut reservation = limit.reserve(vec![(7, MAX_CHUNK_BYTES)]).await;
            reservation.wait_for(read()).await;
            reservation.on_response(7, &response);
        };
        join_all((0..200).map(limited_read)).await;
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

    #[tokio::test(start_paused = true)]
    async fn reads_of_a_batch_are_released_one_by_one() {
        let (limit, response) = (ReadLimit::new(), SlotResponse::ReadTooLarge { bytes: 1 });
        let reserved_bytes = || MAX_NODE_READ_BYTES - limit.free_bytes.available_permits();
        let (answered, busy, stalled) = ((0, 1), (1, 20), (2, 300));
        let mut batch = limit.reserve(vec![answered, busy, stalled]).await;
        batch.on_response(answered.0, &response);
        limit
            .reserve(vec![busy])
            .await
            .on_response(busy.0, &response);
        assert_eq!(reserved_bytes(), 320);
        batch.wait_for(sleep(STALL_TIMEOUT * 3 / 2)).await;
        assert_eq!(reserved_bytes(), 20);
        batch.on_response(stalled.0, &response);
        assert_eq!(reserved_bytes(), 20);
        drop(batch);
        assert_eq!(reserved_bytes(), 0);
    }
}
