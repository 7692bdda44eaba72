//! PURE: decides what to log about an operation that fails repeatedly: the first failure, then a
//! count each minute.

/// Tracks a period of failures, from the first until a minute passes without any.
#[derive(Debug, Default)]
pub(super) struct OutageTracker {
    /// Whether an outage is in progress and its start has been logged.
    is_outage_ongoing: bool,
    /// Whether the latest attempt failed.
    last_attempt_failed: bool,
    /// Whether a recovery has been logged.
    is_recovery_logged: bool,
    /// Error of the latest failure.
    last_error: String,
    /// Number of failed attempts since the last log line.
    failure_count: u64,
    attempt_count: u64,
}

/// A line to log about an outage.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OutageLogEntry {
    /// The operation started failing with this error.
    Started(String),
    /// The operation works again.
    Recovered,
    /// Number of failures and of attempts since the last line, and the latest error.
    FailureSummary(u64, u64, String),
}

impl OutageTracker {
    /// Records an attempt, with its error if it failed. Returns a line to log, if any.
    pub(super) fn record_attempt(&mut self, failure: Option<String>) -> Option<OutageLogEntry> {
        self.last_attempt_failed = failure.is_some();
        if !self.is_outage_ongoing {
            self.is_outage_ongoing = self.last_attempt_failed;
            return failure.map(OutageLogEntry::Started);
        }
        self.attempt_count += 1;
        if let Some(last_error) = failure {
            self.failure_count += 1;
            self.last_error = last_error;
            return None;
        }
        // Log a recovery only once, or an intermittent failure would produce one each time.
        (!std::mem::replace(&mut self.is_recovery_logged, true))
            .then_some(OutageLogEntry::Recovered)
    }

    /// Returns the failure count since the last line, and ends the outage if it is over. Call this
    /// once a minute.
    pub(super) fn take_summary(&mut self) -> Option<OutageLogEntry> {
        let (failures, attempts) = (self.failure_count, self.attempt_count);
        if failures == 0 {
            if !self.last_attempt_failed {
                *self = Self::default();
            }
            return None;
        }
        (self.failure_count, self.attempt_count) = (0, 0);
        self.is_recovery_logged = !self.last_attempt_failed;
        Some(OutageLogEntry::FailureSummary(
            failures,
            attempts,
            std::mem::take(&mut self.last_error),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_failure() -> Option<String> {
        Some("500".to_owned())
    }

    #[test]
    fn logs_start_and_end_of_outage() {
        let mut outage = OutageTracker::default();
        assert_eq!(outage.record_attempt(None), None);
        assert_eq!(
            outage.record_attempt(sample_failure()),
            Some(OutageLogEntry::Started("500".into()))
        );
        assert_eq!(
            outage.take_summary(),
            None,
            "no attempts since the last line"
        );
        assert_eq!(outage.record_attempt(sample_failure()), None);
        assert_eq!(
            outage.take_summary(),
            Some(OutageLogEntry::FailureSummary(1, 1, "500".into()))
        );
        assert_eq!(outage.record_attempt(None), Some(OutageLogEntry::Recovered));
        assert_eq!(outage.take_summary(), None);
        assert_eq!(
            outage.record_attempt(sample_failure()),
            Some(OutageLogEntry::Started("500".into()))
        );
    }

    #[test]
    fn intermittent_failures_are_summarized() {
        let mut outage = OutageTracker::default();
        for minute in 0..3 {
            let mut lines = Vec::new();
            for nth in 0..1000 {
                lines.extend(outage.record_attempt((nth % 10 == 0).then(|| "500".to_owned())));
            }
            lines.extend(outage.take_summary());
            let count = |failures| {
                OutageLogEntry::FailureSummary(
                    failures,
                    if minute == 0 { 999 } else { 1000 },
                    "500".into(),
                )
            };
            match minute {
                0 => assert_eq!(
                    lines,
                    [
                        OutageLogEntry::Started("500".into()),
                        OutageLogEntry::Recovered,
                        count(99)
                    ]
                ),
                _ => assert_eq!(lines, [count(100)]),
            }
        }
    }
}
