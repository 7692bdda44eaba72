//! Limits the memory of concurrent reads (rule *read*). Each response is a private copy of entries.
//!
//! A client reads all its rooms at once, and the reads divide the size of one chunk among them. A
//! read that needs more than its share learns its size, and is repeated once that much is free.

use std::{iter::repeat_n, sync::Arc};

use tokio::sync::Semaphore;

use crate::{
    History, HistoryError,
    driver::MAX_CHUNK_BYTES,
    slots::{SlotNo, SlotRequest, SlotResponse},
};

/// Smallest share of a read, which limits the number of a client's reads in flight.
const MIN_READ_BYTES: usize = 1 << 10;

/// Reads one room or slot, a chunk at a time.
#[derive(Clone)]
pub struct LogReader<'a> {
    pub(super) history: &'a History,
    /// Limits the total size of one client's reads in flight.
    client_bytes: Arc<Semaphore>,
    /// Size that the next read reserves.
    reserved_bytes: usize,
    /// Number of the client's readers, rounded up to a power of two. Only equal groups share
    /// reads, because a read may wait behind all others of its client.
    pub(super) group_size: usize,
}

impl History {
    /// Returns a reader for a caller that makes one read at a time.
    pub fn reader(&self) -> LogReader<'_> {
        LogReader {
            history: self,
            client_bytes: Arc::new(Semaphore::new(MAX_CHUNK_BYTES)),
            reserved_bytes: MAX_CHUNK_BYTES,
            group_size: 1,
        }
    }

    /// Returns `count` readers for concurrent use, which together take the memory of one.
    pub fn readers(&self, count: usize) -> impl Iterator<Item = LogReader<'_>> {
        let mut reader = self.reader();
        reader.reserved_bytes = (MAX_CHUNK_BYTES / count.max(1)).max(MIN_READ_BYTES);
        reader.group_size = count.next_power_of_two();
        repeat_n(reader, count)
    }
}

impl LogReader<'_> {
    /// Sends a read to a slot's owner, and repeats it until the response fits.
    pub(super) async fn read(
        &mut self,
        slot: SlotNo,
        request: SlotRequest,
    ) -> Result<SlotResponse, HistoryError> {
        loop {
            let needed_bytes = match self.read_once(slot, request.clone()).await? {
                SlotResponse::ReadTooLarge { bytes } => bytes as usize,
                response => return Ok(response),
            };
            // The margin is for a room that has grown meanwhile, and for the following chunks.
            self.reserved_bytes = needed_bytes
                .saturating_add(needed_bytes / 8)
                .min(MAX_CHUNK_BYTES);
        }
    }

    async fn read_once(
        &self,
        slot: SlotNo,
        request: SlotRequest,
    ) -> Result<SlotResponse, HistoryError> {
        let (history, bytes) = (self.history, self.reserved_bytes as u32);
        let _client_permit = self.client_bytes.acquire_many(bytes).await;
        // A full chunk has no strict limit, since a single event may exceed it.
        let limit = (self.reserved_bytes < MAX_CHUNK_BYTES).then_some(bytes);
        let reading = history.request_with_read_limit(slot, request, limit);
        history
            .shared_state
            .read_limit
            .run(slot, bytes, reading)
            .await
    }
}
