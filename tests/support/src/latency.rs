//! Limits on wall-clock time. They hold only on a quiet machine, so `bench/latency` enforces them
//! and the gate does not.

use std::time::Duration;

/// The environment variable that enables the limits.
const ENFORCE_VARIABLE: &str = "TIDINGS_ENFORCE_LATENCY";

/// Under `bench/latency`, panics unless `elapsed` is below `limit`.
#[track_caller]
pub fn check_latency(elapsed: Duration, limit: Duration) {
    let is_enforced = std::env::var_os(ENFORCE_VARIABLE).is_some();
    assert!(
        elapsed < limit || !is_enforced,
        "took {elapsed:?}, and the limit is {limit:?}"
    );
}
