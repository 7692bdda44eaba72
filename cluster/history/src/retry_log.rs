//! Logs the emits on which this node has given up.

use crate::slots::RetryStatus;

/// Minimum time between two log lines.
const LOG_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct RetryLog {
    logged: RetryStatus,
    quiet_until_ms: u64,
}

impl RetryLog {
    pub(super) fn report_if_due(&mut self, status: RetryStatus, now_ms: u64) {
        if now_ms >= self.quiet_until_ms {
            self.report(status, now_ms);
        }
    }

    pub(super) fn report(&mut self, status: RetryStatus, now_ms: u64) {
        if status.abandoned_count > self.logged.abandoned_count {
            tracing::error!(
                count = status.abandoned_count - self.logged.abandoned_count,
                without_notice = status.unreported_count - self.logged.unreported_count,
                "gave up storing events; their rooms' clients get recovered: false once there is a quorum"
            );
            (self.logged, self.quiet_until_ms) = (status, now_ms + LOG_INTERVAL_MS);
        }
    }
}
