//! What happens again and again, as the log is told of it: in one line a minute, with how often it was
//! and one example. Whoever floods the node does not flood the log, and takes up no memory.

use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::protocol::frame::truncate_utf8;

/// How long the log is left alone after a line, in milliseconds.
const LOG_INTERVAL_MS: u64 = 60_000;

/// Bytes of an example.
const MAX_EXAMPLE_BYTES: usize = 200;

/// One thing that happens again and again.
#[derive(Debug, Default)]
pub struct LogThrottle {
    /// When the log may hear of it again, unix milliseconds.
    next_log_at_ms: AtomicU64,
    /// How often it has happened since the last line.
    count: AtomicU64,
    /// One of those times.
    example: Mutex<Option<String>>,
}

/// What a line of the log has to say.
#[derive(Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// How often it has happened since the line before.
    pub count: u64,
    /// One of those times.
    pub example: String,
}

impl LogThrottle {
    /// One that has not happened yet.
    pub const fn new() -> Self {
        Self {
            next_log_at_ms: AtomicU64::new(0),
            count: AtomicU64::new(0),
            example: Mutex::new(None),
        }
    }

    /// It has happened once more. Gives what to tell the log, if that has not heard of it for a minute.
    pub fn record(&self, now_ms: u64, example: impl FnOnce() -> String) -> Option<LogSummary> {
        self.count.fetch_add(1, Relaxed);
        if self.try_claim_log_slot(now_ms) {
            return Some(self.take_summary(truncate_example(&example())));
        }
        // Whoever finds it locked leaves it to the one who writes.
        if let Ok(mut stored) = self.example.try_lock()
            && stored.is_none()
        {
            *stored = Some(truncate_example(&example()));
        }
        None
    }

    /// Gives what happened since the last line, once that is a minute old. To be asked every few seconds.
    pub fn flush(&self, now_ms: u64) -> Option<LogSummary> {
        if self.count.load(Relaxed) == 0 || !self.try_claim_log_slot(now_ms) {
            return None;
        }
        Some(self.take_summary(String::new()))
    }

    /// Whether a line is due, which then is the caller's to write.
    fn try_claim_log_slot(&self, now_ms: u64) -> bool {
        let next = self.next_log_at_ms.load(Relaxed);
        // The clock may have been put back.
        let is_due = now_ms >= next || next > now_ms + LOG_INTERVAL_MS;
        let then = now_ms + LOG_INTERVAL_MS;
        is_due
            && (self
                .next_log_at_ms
                .compare_exchange(next, then, Relaxed, Relaxed))
            .is_ok()
    }

    fn take_summary(&self, example: String) -> LogSummary {
        let stored = self.example.try_lock().ok().and_then(|mut it| it.take());
        LogSummary {
            count: self.count.swap(0, Relaxed).max(1),
            example: match example.is_empty() {
                true => stored.unwrap_or_default(),
                false => example,
            },
        }
    }
}

fn truncate_example(example: &str) -> String {
    truncate_utf8(example, MAX_EXAMPLE_BYTES).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn summary(count: u64, example: &str) -> Option<LogSummary> {
        let example = example.to_owned();
        Some(LogSummary { count, example })
    }

    #[test]
    fn logs_first_occurrence_then_once_a_minute() {
        let it = LogThrottle::new();
        assert_eq!(it.flush(NOW), None);
        assert_eq!(it.record(NOW, || "a".into()), summary(1, "a"));
        for n in 0..1000 {
            assert_eq!(it.record(NOW + n, || format!("b{n}")), None);
        }
        assert_eq!(it.flush(NOW + LOG_INTERVAL_MS - 1), None);
        assert_eq!(it.flush(NOW + LOG_INTERVAL_MS), summary(1000, "b0"));
        assert_eq!(it.flush(NOW + 2 * LOG_INTERVAL_MS), None);
        assert_eq!(
            it.record(NOW + 2 * LOG_INTERVAL_MS, || "c".into()),
            summary(1, "c")
        );
    }

    #[test]
    fn backward_clock_jump_does_not_suppress_logging() {
        let it = LogThrottle::new();
        assert!(it.record(NOW, String::new).is_some());
        assert!(it.record(NOW - 3_600_000, String::new).is_some());
    }

    #[test]
    fn example_is_truncated() {
        let logged = LogThrottle::new()
            .record(NOW, || "ä".repeat(MAX_EXAMPLE_BYTES))
            .unwrap();
        assert_eq!(logged.example.len(), MAX_EXAMPLE_BYTES);
    }
}
