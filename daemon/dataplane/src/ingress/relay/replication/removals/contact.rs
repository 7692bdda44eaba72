//! PURE: detects an outage that lasted longer than removals are kept.

/// Time within which a new link follows the pull that ends an outage. If none does, only the clock
/// has jumped.
const OUTAGE_END_MS: u64 = 30_000;

/// Tracks the time without a quorum. It uses the wall clock, as the expiry of removals does.
#[derive(Clone, Copy)]
pub(super) struct Contact {
    last_pull_at_ms: u64,
    long_outage_ended_at_ms: Option<u64>,
}

impl Contact {
    pub(super) fn new(now_ms: u64) -> Self {
        Self {
            last_pull_at_ms: now_ms,
            long_outage_ended_at_ms: None,
        }
    }

    pub(super) fn record_pull(&mut self, now_ms: u64, retention_ms: u64) {
        if now_ms.saturating_sub(std::mem::replace(&mut self.last_pull_at_ms, now_ms))
            > retention_ms
        {
            self.long_outage_ended_at_ms = Some(now_ms);
        }
    }

    /// Returns `true` once for an outage in which removals may have expired.
    pub(super) fn take_long_outage(&mut self, now_ms: u64, retention_ms: u64) -> bool {
        if now_ms.saturating_sub(self.last_pull_at_ms) > retention_ms {
            self.record_pull(now_ms, retention_ms);
        }
        self.long_outage_ended_at_ms
            .take()
            .is_some_and(|at_ms| now_ms < at_ms + OUTAGE_END_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_outage_is_reported_once_and_a_clock_step_is_not() {
        const RETENTION_MS: u64 = 100_000;
        for (pull_at_ms, link_at_ms, expected) in [
            (0, 100_000, false),
            (0, 100_001, true),
            (200_000, 201_000, true),
            (200_000, 230_000, false),
        ] {
            let mut contact = Contact::new(0);
            contact.record_pull(pull_at_ms, RETENTION_MS);
            assert_eq!(
                contact.take_long_outage(link_at_ms, RETENTION_MS),
                expected,
                "{link_at_ms}"
            );
            assert!(!contact.take_long_outage(link_at_ms, RETENTION_MS));
        }
    }
}
