//! Fetches a log snapshot from another node, chunk by chunk.
//!
//! The source has promised the epoch, so its log changes during the transfer only by trimming.
//! Entries are therefore sent before the trim watermarks.

use super::context::Context;
use super::log::{LogSnapshot, SlotLog, SnapshotCursor};
use super::{EpochId, NodeId, SlotMessage, SlotNo};

/// Interval at which an unanswered request is resent.
const RESEND_INTERVAL_MS: u64 = 250;

/// A fetch in progress: the chunks received so far, and where to continue.
#[derive(Clone, Debug)]
pub(super) struct LogFetch {
    epoch: EpochId,
    source: NodeId,
    snapshot: LogSnapshot,
    cursor: Option<SnapshotCursor>,
    requested_at_ms: u64,
    /// Time at which the last chunk arrived, or the fetch started.
    pub(super) last_chunk_at_ms: u64,
}

/// One received chunk of a log snapshot.
#[derive(Debug)]
pub(super) struct FetchedChunk {
    /// The cursor of the request that this chunk answers.
    pub(super) requested: Option<SnapshotCursor>,
    pub(super) snapshot: LogSnapshot,
    /// Start of the next chunk, or `None` if this is the last.
    pub(super) cursor: Option<SnapshotCursor>,
}

/// Result of adding a chunk to a fetch.
#[derive(Debug)]
pub(super) enum FetchProgress {
    /// The chunk is a duplicate or was not requested.
    Duplicate,
    /// The chunk is from a different log than the earlier ones.
    SourceChanged,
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
        context: &mut Context,
    ) -> Self {
        let mut fetch = Self {
            epoch,
            source: from,
            snapshot: LogSnapshot::default(),
            cursor: None,
            requested_at_ms: 0,
            last_chunk_at_ms: context.now.monotonic_ms,
        };
        fetch.request_next(slot, log, context);
        fetch
    }

    pub(super) fn epoch(&self) -> EpochId {
        self.epoch
    }

    /// Requests the next chunk.
    fn request_next(&mut self, slot: SlotNo, log: &SlotLog, context: &mut Context) {
        self.requested_at_ms = context.now.monotonic_ms;
        let message = SlotMessage::Fetch {
            epoch: self.epoch,
            chain: log.chain.clone(),
            end_seq: log.end_seq,
            cursor: self.cursor.clone(),
        };
        context.send(self.source, slot, message);
    }

    pub(super) fn resend_if_due(&mut self, slot: SlotNo, log: &SlotLog, context: &mut Context) {
        if context.now.monotonic_ms >= self.requested_at_ms + RESEND_INTERVAL_MS {
            self.request_next(slot, log, context);
        }
    }

    /// Adds a chunk to the snapshot, and requests the next one if any remain.
    pub(super) fn on_chunk(
        &mut self,
        slot: SlotNo,
        from: NodeId,
        chunk: FetchedChunk,
        log: &SlotLog,
        context: &mut Context,
    ) -> FetchProgress {
        let FetchedChunk {
            requested,
            mut snapshot,
            cursor,
        } = chunk;
        if from != self.source || requested != self.cursor {
            return FetchProgress::Duplicate;
        }
        if self.cursor.is_some() {
            let own = &mut self.snapshot;
            if own.chain != snapshot.chain || own.end_seq != snapshot.end_seq {
                return FetchProgress::SourceChanged;
            }
            own.payloads_above = snapshot.payloads_above;
            own.entries.append(&mut snapshot.entries);
            own.watermarks.append(&mut snapshot.watermarks);
            own.records.append(&mut snapshot.records);
        } else {
            self.snapshot = snapshot;
        }
        self.last_chunk_at_ms = context.now.monotonic_ms;
        if cursor.is_none() {
            return FetchProgress::Complete(std::mem::take(&mut self.snapshot));
        }
        self.cursor = cursor;
        self.request_next(slot, log, context);
        FetchProgress::Partial
    }
}
