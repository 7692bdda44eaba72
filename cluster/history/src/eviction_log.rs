//! Warns of evictions from the history, at most once a minute.

use crate::slots::{Evictions, MemoryStatus};

const LOG_INTERVAL_MS: u64 = 60_000;

/// Tracks which evictions have been logged.
#[derive(Default)]
pub(super) struct EvictionLog {
    logged: Evictions,
    next_line_at_ms: u64,
}

impl EvictionLog {
    /// Logs the events and records that were evicted since the last line, if a line is due.
    pub(super) fn report(&mut self, status: &MemoryStatus, limit_bytes: u64, now_ms: u64) {
        let events = status.evictions.events - self.logged.events;
        let records = status.evictions.records - self.logged.records;
        if events + records == 0 || now_ms < self.next_line_at_ms {
            return;
        }
        (self.logged, self.next_line_at_ms) = (status.evictions, now_ms + LOG_INTERVAL_MS);
        let room = status.largest_room.as_ref().filter(|_| events > 0);
        let name = room.and_then(|key| key.rsplit(|byte| *byte == 0).next());
        tracing::warn!(
            events,
            records,
            largest_room = name.map(String::from_utf8_lossy).as_deref(),
            limit_bytes,
            "the history is full and was evicted early, so some clients may not recover; raise \
             recovery.memory"
        );
    }
}
