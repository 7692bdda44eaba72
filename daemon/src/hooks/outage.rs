//! PURE: decides what to log about an operation that fails repeatedly: the first failure, then a
//! count each minute.

/// Tracks a period of failures, from the first until a minute passes without any.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// Whether an outage is in progress and its start has been logged.
    is_active: bool,
    /// Whether the latest attempt failed.
    last_failed: bool,
    /// Whether a recovery has been logged.
    recovery_logged: bool,
    /// Error of the latest failure.
    last_error: String,
    /// Number of failures, and of attempts, since the last log line.
    failures: u64,
    attempts: u64,
}

/// A line to log about an outage.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OutageLog {
    /// The operation started failing with this error.
    Started(String),
    /// The operation works again.
    Recovered,
    /// Number of failures and of attempts since the last line, and the latest error.
    Summary(u64, u64, String),
}

impl Outage {
    /// Records an attempt, with its error if it failed. Returns a line to log, if any.
    pub(super) fn record(&mut self, failure: Option<String>) -> Option<OutageLog> {
        self.last_failed = failure.is_some();
        if !self.is_active {
            self.is_active = self.last_failed;
            return failure.map(OutageLog::Started);
        }
        self.attempts += 1;
        if let Some(last_error) = failure {
            self.failures += 1;
            self.last_error = last_error;
            return None;
        }
        // Log a recovery only once, or an intermittent failure would produce one each time.
        (!std::mem::replace(&mut self.recovery_logged, true)).then_some(OutageLog::Recovered)
    }

    /// Returns the failure count since the last line, and ends the outage if it is over. Call this
    /// once a minute.
    pub(super) fn take_summary(&mut self) -> Option<OutageLog> {
        let (failures, attempts) = (self.failures, self.attempts);
        if failures == 0 {
            if !self.last_failed {
                *self = Self::default();
            }
            return None;
        }
        (self.failures, self.attempts) = (0, 0);
        self.recovery_logged = !self.last_failed;
        Some(OutageLog::Summary(
            failures,
            attempts,
            std::mem::take(&mut self.last_error),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> Option<String> {
        Some("500".to_owned())
    }

    #[test]
    fn logs_start_and_end_of_outage() {
        let mut outage = Outage::default();
        assert_eq!(outage.record(None), None);
        assert_eq!(
            outage.record(failure()),
            Some(OutageLog::Started("500".into()))
        );
        assert_eq!(
            outage.take_summary(),
            None,
            "no attempts since the last line"
        );
        assert_eq!(outage.record(failure()), None);
        assert_eq!(
            outage.take_summary(),
            Some(OutageLog::Summary(1, 1, "500".into()))
        );
        assert_eq!(outage.record(None), Some(OutageLog::Recovered));
        assert_eq!(outage.take_summary(), None);
        assert_eq!(
            outage.record(failure()),
            Some(OutageLog::Started("500".into()))
        );
    }

    #[test]
    fn intermittent_failures_are_summarized() {
        let mut outage = Outage::default();
        for minute in 0..3 {
            let mut lines = Vec::new();
            for nth in 0..1000 {
                lines.extend(outage.record((nth % 10 == 0).then(|| "500".to_owned())));
            }
            lines.extend(outage.take_summary());
            let count = |failures| {
                OutageLog::Summary(failures, if minute == 0 { 999 } else { 1000 }, "500".into())
            };
            match minute {
                0 => assert_eq!(
                    lines,
                    [
                        OutageLog::Started("500".into()),
                        OutageLog::Recovered,
                        count(99)
                    ]
                ),
                _ => assert_eq!(lines, [count(100)]),
            }
        }
    }
}
