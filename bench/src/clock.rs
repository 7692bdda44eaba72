//! The clock used for all timestamps.

use rustix::time::{ClockId, clock_gettime};

/// Returns the monotonic clock in nanoseconds.
pub(crate) fn monotonic_nanos() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
