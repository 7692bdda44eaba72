//! Detects a link whose packets are no longer acknowledged, well before its idle timeout.

/// Time without any acknowledgement after which a link has stalled.
const STALL_THRESHOLD_MS: u64 = 3000;

/// Watches the number of acknowledgements that a link has received.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    /// That number, and the time of the first send since it last changed.
    first_send: Option<(u64, u64)>,
}

impl StallDetector {
    pub(crate) fn on_sent(&mut self, ack_count: u64, now_ms: u64) {
        if self.first_send.is_none_or(|(count, _)| count != ack_count) {
            self.first_send = Some((ack_count, now_ms));
        }
    }

    pub(crate) fn is_stalled(&self, ack_count: u64, now_ms: u64) -> bool {
        self.first_send.is_some_and(|(count, at_ms)| {
            count == ack_count && now_ms >= at_ms + STALL_THRESHOLD_MS
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_stalls_only_while_a_send_is_unacknowledged() {
        let mut detector = StallDetector::default();
        assert!(!detector.is_stalled(0, 9000), "the link is idle");
        detector.on_sent(0, 9000);
        detector.on_sent(0, 11_000);
        assert!(!detector.is_stalled(0, 11_999) && detector.is_stalled(0, 12_000));
        assert!(!detector.is_stalled(1, 20_000));
        detector.on_sent(1, 20_000);
        assert!(!detector.is_stalled(1, 22_999) && detector.is_stalled(1, 23_000));
    }
}
