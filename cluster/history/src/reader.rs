//! Limits the memory of concurrent reads (rule *read*). Each response is a private copy of entries.
//!
//! A client reads all its rooms at once, and the reads divide the size of one chunk among them. A
//! read that needs more than its share learns its size, and is repeated once that much is free.

use std::{iter::repeat_n, sync::Arc};

use tokio::sync::{Semaphore, mpsc};

use crate::{
    History, HistoryError,
    driver::MAX_CHUNK_BYTES,
    input::{DriverInput, SlotRead},
    read_limit::Reservation,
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

/// The responses to reads that were sent together.
pub(super) struct ReadResponses<'a> {
    reservation: Reservation<'a>,
    response_rx: mpsc::UnboundedReceiver<(SlotNo, SlotResponse)>,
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
        reader.reserved_bytes = share_of_chunk(count);
        reader.group_size = count.next_power_of_two();
        repeat_n(reader, count)
    }

    /// Sends reads of different slots to their owners. Together, they reserve at most one chunk.
    pub(super) async fn send_reads(
        &self,
        reads: Vec<SlotRead>,
    ) -> Result<ReadResponses<'_>, HistoryError> {
        let shared = &self.shared_state;
        let sizes = reads
            .iter()
            .map(|it| (it.slot, it.reserved_bytes))
            .collect();
        let mut reservation = shared.read_limit.reserve(sizes).await;
        let permit = reservation
            .wait_for(shared.admission.admit_reads(&reads))
            .await;
        let (response_tx, response_rx) = mpsc::unbounded_channel();
        self.send_to_driver(DriverInput::Reads {
            reads,
            response_tx,
            permit,
        })?;
        Ok(ReadResponses {
            reservation,
            response_rx,
        })
    }
}

impl ReadResponses<'_> {
    /// Returns the next response to arrive, or `None` after the last or once the driver has stopped.
    pub(super) async fn next(&mut self) -> Option<(SlotNo, SlotResponse)> {
        let (slot, response) = self.reservation.wait_for(self.response_rx.recv()).await?;
        self.reservation.on_response(slot, &response);
        Some((slot, response))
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
            let reserved_bytes = self.reserved_bytes;
            let _client_permit = self.client_bytes.acquire_many(reserved_bytes as u32).await;
            let read = SlotRead {
                slot,
                request: request.clone(),
                reserved_bytes,
            };
            let mut responses = self.history.send_reads(vec![read]).await?;
            match responses.next().await.ok_or(HistoryError::ShuttingDown)? {
                (_, SlotResponse::ReadTooLarge { bytes }) => {
                    self.reserved_bytes = with_margin(bytes)
                }
                (_, response) => return Ok(response),
            }
        }
    }
}

/// Returns what each of a client's `count` reads reserves at first.
pub(super) fn share_of_chunk(count: usize) -> usize {
    (MAX_CHUNK_BYTES / count.max(1)).max(MIN_READ_BYTES)
}

/// Returns what a read that was too large reserves next. The margin is for a room that has grown
/// meanwhile, and for the following chunks.
pub(super) fn with_margin(needed_bytes: u32) -> usize {
    (needed_bytes.saturating_add(needed_bytes / 8) as usize).min(MAX_CHUNK_BYTES)
}
