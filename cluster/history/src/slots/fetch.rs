//! Fetches a log snapshot from another node, chunk by chunk.
//!
//! The source has promised the epoch, so its log changes during the transfer only by trimming.
//! Entries are therefore sent before the trim watermarks.

use super::context::NodeContext;
use super::log::{LogSnapshot, SlotLog, SnapshotCursor};
use super::resend::{Awaited, ResendTimer};
use super::{EpochId, NodeId, SlotMessage, SlotNo};

/// A fetch in progress: the chunks received so far, and where to continue.
#[derive(Clone, Debug)]
pub(super) struct LogFetch {
    epoch: EpochId,
    source_node: NodeId,
    partial_snapshot: LogSnapshot,
    cursor: Option<SnapshotCursor>,
    resend_timer: ResendTimer,
    /// Time at which the last chunk arrived, or the fetch started.
    last_chunk_at_ms: u64,
}

/// One received chunk of a log snapshot.
#[derive(Debug)]
pub(super) struct FetchedChunk {
    /// The cursor of the request that this chunk answers.
    pub(super) requested_cursor: Option<SnapshotCursor>,
    pub(super) snapshot: LogSnapshot,
    /// Start of the next chunk, or `None` if this is the last.
    pub(super) next_cursor: Option<SnapshotCursor>,
}

/// Result of adding a chunk to a fetch.
#[derive(Debug)]
pub(super) enum FetchProgress {
    /// The chunk is a duplicate or was not requested.
    DuplicateChunk,
    /// The chunk is from a different log than the earlier ones.
    SourceLogChanged,
    /// More chunks follow.
    Partial,
    /// The snapshot is complete.
    Complete(LogSnapshot),
}

impl LogFetch {
    /// Starts a fetch by requesting the first chunk.
    pub(super) fn start(
        slot: SlotNo,
        epoch: EpochId,
        from: NodeId,
        log: &SlotLog,
        context: &mut NodeContext,
    ) -> Self {
        let fetch = Self {
            epoch,
            source_node: from,
            partial_snapshot: LogSnapshot::default(),
            cursor: None,
            resend_timer: ResendTimer::start(context),
            last_chunk_at_ms: context.now.monotonic_ms,
        };
        fetch.request_next_chunk(slot, log, context);
        fetch
    }

    pub(super) fn epoch(&self) -> EpochId {
        self.epoch
    }

    /// Requests the next chunk.
    fn request_next_chunk(&self, slot: SlotNo, log: &SlotLog, context: &mut NodeContext) {
        let message = SlotMessage::FetchLogRequest {
            epoch: self.epoch,
            epoch_chain: log.epoch_chain.clone(),
            end_seq: log.end_seq,
            cursor: self.cursor.clone(),
        };
        context.send_message(self.source_node, slot, message);
    }

    /// Returns whether the source has taken more than `timeout_ms` for the next chunk.
    pub(super) fn has_timed_out(&self, timeout_ms: u64, context: &mut NodeContext) -> bool {
        context.has_timed_out(self.source_node, self.last_chunk_at_ms, timeout_ms)
    }

    pub(super) fn resend_if_due(&mut self, slot: SlotNo, log: &SlotLog, context: &mut NodeContext) {
        if self
            .resend_timer
            .poll(self.source_node, Awaited::Response, context)
        {
            self.request_next_chunk(slot, log, context);
        }
    }

    /// Adds a chunk to the snapshot, and requests the next one if any remain.
    pub(super) fn on_chunk(
        &mut self,
        slot: SlotNo,
        from: NodeId,
        chunk: FetchedChunk,
        log: &SlotLog,
        context: &mut NodeContext,
    ) -> FetchProgress {
        let FetchedChunk {
            requested_cursor,
            mut snapshot,
            next_cursor,
        } = chunk;
        if from != self.source_node || requested_cursor != self.cursor {
            return FetchProgress::DuplicateChunk;
        }
        if self.cursor.is_some() {
            let own = &mut self.partial_snapshot;
            if own.epoch_chain != snapshot.epoch_chain || own.end_seq != snapshot.end_seq {
                return FetchProgress::SourceLogChanged;
            }
            own.payloads_above_seq = snapshot.payloads_above_seq;
            own.entries.append(&mut snapshot.entries);
            own.trim_watermarks.append(&mut snapshot.trim_watermarks);
            own.recovery_records.append(&mut snapshot.recovery_records);
        } else {
            self.partial_snapshot = snapshot;
        }
        self.last_chunk_at_ms = context.now.monotonic_ms;
        if next_cursor.is_none() {
            return FetchProgress::Complete(std::mem::take(&mut self.partial_snapshot));
        }
        self.cursor = next_cursor;
        self.resend_timer = ResendTimer::start(context);
        self.request_next_chunk(slot, log, context);
        FetchProgress::Partial
    }
}
