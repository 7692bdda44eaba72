//! Rate limiting for repeated log messages: at most one line a minute, with a count and one
//! example.
//!
//! A client that floods the node can neither flood the log nor make it use more memory.

use std::sync::{
    Once,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::{clock::now_ms, utf8::truncate_utf8};

/// Minimum time between two log lines.
const LOG_INTERVAL_MS: u64 = 60_000;

/// Maximum length, in bytes, of the example text in a log line.
const MAX_EXAMPLE_BYTES: usize = 200;

/// Throttles the logging of one kind of recurring event.
#[derive(Debug, Default)]
pub struct LogThrottle {
    /// Earliest time of the next log line, in Unix milliseconds.
    next_log_at_ms: AtomicU64,
    /// Number of occurrences since the last log line.
    occurrence_count: AtomicU64,
    /// Description of one occurrence since the last log line, shown as an example in the next.
    example_message: Mutex<Option<String>>,
}

/// The content of one throttled log line.
#[derive(Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// Number of occurrences since the previous line.
    pub occurrence_count: u64,
    /// Description of one of the counted occurrences, shown as an example.
    pub example_message: String,
}

/// The state of one use of [`warn_throttled!`](crate::warn_throttled).
pub struct ThrottledWarning {
    throttle: LogThrottle,
    log: fn(LogSummary),
    registration: Once,
}

/// The warnings that have occurred, and so may have suppressed occurrences.
static WARNINGS: Mutex<Vec<&ThrottledWarning>> = Mutex::new(Vec::new());

/// Logs a warning that can recur for each client, room or event: at most once a minute, with the
/// `count` of its occurrences, and optionally with one field that describes one of them.
#[macro_export]
macro_rules! warn_throttled {
    ($($field:ident = $value:expr,)? $message:literal $(,)?) => {{
        static WARNING: $crate::log_throttle::ThrottledWarning =
            $crate::log_throttle::ThrottledWarning::new(|summary| {
                let count = summary.occurrence_count;
                ::tracing::warn!(count, $($field = %summary.example_message,)? $message);
            });
        WARNING.record(|| String::from_iter::<[String; _]>([$($value.to_string())?]));
    }};
}

impl ThrottledWarning {
    /// Creates a warning that `log` writes.
    pub const fn new(log: fn(LogSummary)) -> Self {
        Self {
            throttle: LogThrottle::new(),
            log,
            registration: Once::new(),
        }
    }

    /// Counts one occurrence, and logs it unless the last line is too recent.
    pub fn record(&'static self, example: impl FnOnce() -> String) {
        self.registration.call_once(|| WARNINGS.lock().push(self));
        if let Some(summary) = self.throttle.record_occurrence(now_ms(), example) {
            (self.log)(summary);
        }
    }
}

/// Logs the occurrences that [`warn_throttled!`](crate::warn_throttled) has suppressed. Call this
/// every few seconds.
pub fn log_suppressed_warnings(now_ms: u64) {
    for warning in WARNINGS.lock().iter() {
        if let Some(summary) = warning.throttle.take_due_summary(now_ms) {
            (warning.log)(summary);
        }
    }
}

impl LogThrottle {
    /// Creates a throttle that lets the first occurrence through.
    pub const fn new() -> Self {
        Self {
            next_log_at_ms: AtomicU64::new(0),
            occurrence_count: AtomicU64::new(0),
            example_message: Mutex::new(None),
        }
    }

    /// Counts one occurrence. Returns a summary to log unless one was returned within the last
    /// minute.
    pub fn record_occurrence(
        &self,
        now_ms: u64,
        example: impl FnOnce() -> String,
    ) -> Option<LogSummary> {
        self.occurrence_count.fetch_add(1, Relaxed);
        if self.try_claim_next_log_line(now_ms) {
            return Some(self.take_summary(truncate_example(&example())));
        }
        // If another thread holds the lock, its example will do.
        if let Some(mut stored) = self.example_message.try_lock()
            && stored.is_none()
        {
            *stored = Some(truncate_example(&example()));
        }
        None
    }

    /// Returns a summary of suppressed occurrences once a minute has passed since the last line.
    /// Call this every few seconds.
    pub fn take_due_summary(&self, now_ms: u64) -> Option<LogSummary> {
        if self.occurrence_count.load(Relaxed) == 0 || !self.try_claim_next_log_line(now_ms) {
            return None;
        }
        Some(self.take_summary(String::new()))
    }

    /// Returns whether a log line is due. If so, the caller has claimed the right to write it and
    /// must do so.
    fn try_claim_next_log_line(&self, now_ms: u64) -> bool {
        let next = self.next_log_at_ms.load(Relaxed);
        // The second condition handles a clock that jumped backwards.
        let is_due = now_ms >= next || next > now_ms + LOG_INTERVAL_MS;
        let then = now_ms + LOG_INTERVAL_MS;
        is_due
            && (self
                .next_log_at_ms
                .compare_exchange(next, then, Relaxed, Relaxed))
            .is_ok()
    }

    fn take_summary(&self, example: String) -> LogSummary {
        let stored = self.example_message.try_lock().and_then(|mut it| it.take());
        LogSummary {
            occurrence_count: self.occurrence_count.swap(0, Relaxed).max(1),
            example_message: match example.is_empty() {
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

    const NOW_MS: u64 = 1_700_000_000_000;

    fn expected_summary(occurrence_count: u64, example: &str) -> Option<LogSummary> {
        let example_message = example.to_owned();
        Some(LogSummary {
            occurrence_count,
            example_message,
        })
    }

    #[test]
    fn logs_first_occurrence_then_once_a_minute() {
        let it = LogThrottle::new();
        assert_eq!(it.take_due_summary(NOW_MS), None);
        assert_eq!(
            it.record_occurrence(NOW_MS, || "a".into()),
            expected_summary(1, "a")
        );
        for n in 0..1000 {
            assert_eq!(it.record_occurrence(NOW_MS + n, || format!("b{n}")), None);
        }
        assert_eq!(it.take_due_summary(NOW_MS + LOG_INTERVAL_MS - 1), None);
        assert_eq!(
            it.take_due_summary(NOW_MS + LOG_INTERVAL_MS),
            expected_summary(1000, "b0")
        );
        assert_eq!(it.take_due_summary(NOW_MS + 2 * LOG_INTERVAL_MS), None);
        assert_eq!(
            it.record_occurrence(NOW_MS + 2 * LOG_INTERVAL_MS, || "c".into()),
            expected_summary(1, "c")
        );
    }

    #[test]
    fn backward_clock_jump_does_not_suppress_logging() {
        let it = LogThrottle::new();
        assert!(it.record_occurrence(NOW_MS, String::new).is_some());
        assert!(
            it.record_occurrence(NOW_MS - 3_600_000, String::new)
                .is_some()
        );
    }

    #[test]
    fn example_is_truncated() {
        let logged = LogThrottle::new()
            .record_occurrence(NOW_MS, || "ä".repeat(MAX_EXAMPLE_BYTES))
            .unwrap();
        assert_eq!(logged.example_message.len(), MAX_EXAMPLE_BYTES);
    }

    #[test]
    fn suppressed_warnings_are_logged_later_with_their_count() {
        static COUNTS: Mutex<Vec<u64>> = Mutex::new(Vec::new());
        static WARNING: ThrottledWarning =
            ThrottledWarning::new(|summary| COUNTS.lock().push(summary.occurrence_count));
        for _ in 0..100 {
            WARNING.record(String::new);
        }
        log_suppressed_warnings(now_ms());
        assert_eq!(*COUNTS.lock(), [1]);
        log_suppressed_warnings(now_ms() + LOG_INTERVAL_MS);
        assert_eq!(*COUNTS.lock(), [1, 99]);
    }
}
