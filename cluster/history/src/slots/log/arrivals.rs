//! Tells which entries have only just arrived, without relying on any node's wall clock.

use super::SlotLog;
use crate::slots::Position;
use crate::slots::eviction::RECENT_EMIT_ID_MS;

/// The end of a log at the last two of a series of times, at least `RECENT_EMIT_ID_MS` apart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ArrivalMarks {
    previous: Position,
    latest: Position,
    latest_at_ms: u64,
}

impl SlotLog {
    /// Notes how far the log reaches at this monotonic time.
    pub(in super::super) fn mark_arrivals(&mut self, now_ms: u64) {
        let marks = self.arrival_marks;
        if marks.is_none_or(|it| now_ms >= it.latest_at_ms + RECENT_EMIT_ID_MS) {
            let epoch = self.epoch_chain.last_epoch().unwrap_or_default();
            self.arrival_marks = Some(ArrivalMarks {
                previous: marks.unwrap_or_default().latest,
                latest: Position {
                    epoch,
                    seq: self.end_seq,
                },
                latest_at_ms: now_ms,
            });
        }
    }

    /// Returns whether an entry may be so new that its request is still being resent. Its timestamp
    /// cannot tell, because it may come from a clock that is behind.
    pub(in super::super) fn may_be_recent(&self, seq: u64) -> bool {
        self.arrival_marks
            .is_some_and(|ArrivalMarks { previous, .. }| {
                seq > previous.seq || !self.epoch_chain.contains_position(previous, self.end_seq)
            })
    }
}
