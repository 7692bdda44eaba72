//! PURE: the difference between a peer's system clock and this node's.

use std::fmt;

/// Largest difference between the nodes' system clocks that is supported.
pub(crate) const MAX_CLOCK_SKEW_MS: u64 = 1000;

/// Milliseconds by which a peer's clock is at least ahead of this node's. Negative if it is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    /// Returns the smallest offset that explains the time in a peer's response.
    ///
    /// The peer read its clock between the two local readings. A slow link or a pause widens that
    /// interval, so it can hide part of an offset, but never feign one.
    pub(crate) fn measure(sent_at_ms: u64, peer_ms: u64, received_at_ms: u64) -> Self {
        // Not `clamp`, which would panic if the local clock was set back meanwhile.
        let nearest_ms = peer_ms.max(sent_at_ms).min(received_at_ms);
        Self(peer_ms.wrapping_sub(nearest_ms) as i64)
    }

    /// Returns the absolute offset in seconds.
    pub fn abs_secs(self) -> f64 {
        self.0.unsigned_abs() as f64 / 1000.0
    }

    /// Returns whether the offset is outside the supported range.
    pub fn is_excessive(self) -> bool {
        self.0.unsigned_abs() > MAX_CLOCK_SKEW_MS
    }
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.0 < 0 { "behind" } else { "ahead" };
        write!(f, "{:.1} s {direction}", self.abs_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_in_either_direction_is_not_an_offset() {
        for peer_ms in [10_000, 14_000, 19_000] {
            assert_eq!(ClockOffset::measure(10_000, peer_ms, 19_000).0, 0);
        }
    }

    #[test]
    fn offset_is_the_distance_from_the_round_trip() {
        assert_eq!(ClockOffset::measure(10_000, 15_010, 10_020).0, 4990);
        assert_eq!(ClockOffset::measure(10_000, 5010, 10_020).0, -4990);
        // The local clock was corrected during the request.
        assert_eq!(ClockOffset::measure(15_000, 10_010, 10_020).0, -10);
    }
}
