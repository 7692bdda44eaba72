//! PURE: converts between bytes of output and the time that a client needs to read them.

use std::time::Duration;

/// Slowest link that timeouts allow for where the node cannot observe progress: 33 kbit/s.
pub(super) const MIN_BYTES_PER_SECOND: usize = 4 << 10;

/// Returns the whole seconds that the slowest link needs for `bytes`.
pub(super) fn max_download_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
}

/// Returns the bytes that a client reads in `period`, if it has read `bytes` in `elapsed`.
pub(super) fn extrapolate(bytes: usize, elapsed: Duration, period: Duration) -> usize {
    let scaled = bytes as u128 * period.as_micros() / elapsed.as_micros().max(1);
    usize::try_from(scaled).unwrap_or(usize::MAX)
}
