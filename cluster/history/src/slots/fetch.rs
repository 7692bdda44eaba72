//! Fetching a log from another node, piece by piece.
//!
//! Whoever serves it has promised the epoch, so that its log does not change meanwhile but for what
//! is trimmed: that is why entries come first, then up to where rooms are trimmed.

use super::context::Context;
use super::log::{LogSnapshot, SlotLog, SnapshotCursor};
use super::{EpochId, NodeId, SlotMessage, SlotNo};

/// How often what is not answered is asked again.
const RESEND_INTERVAL_MS: u64 = 250;

/// What came so far, and where to go on.
#[derive(Clone, Debug)]
pub(super) struct LogFetch {
    epoch: EpochId,
    source: NodeId,
    snapshot: LogSnapshot,
    cursor: Option<SnapshotCursor>,
    requested_at_ms: u64,
    /// When the last piece came.
    pub(super) last_chunk_at_ms: u64,
}

/// A piece of the log that is fetched.
#[derive(Debug)]
pub(super) struct FetchedChunk {
    /// Where it goes on from: what was asked for.
    pub(super) requested: Option<SnapshotCursor>,
    pub(super) snapshot: LogSnapshot,
    /// Where the next piece goes on; none if this is the last one.
    pub(super) cursor: Option<SnapshotCursor>,
}

/// What a piece made of it.
#[derive(Debug)]
pub(super) enum FetchProgress {
    /// It is one that came before, or was not asked for.
    Duplicate,
    /// It is of another log than those before.
    SourceChanged,
    /// More must come.
    Partial,
    /// This is all.
    Complete(LogSnapshot),
}

impl LogFetch {
    /// Asks for the first piece.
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

    /// Asks for the next piece.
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

    /// Takes a piece, and asks for the next.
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
