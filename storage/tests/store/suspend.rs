//! Tests that a suspended process is not mistaken for a hung disk.

use std::time::{Duration, Instant};

use crate::child::ChildProcess;
use crate::harness::StoreDir;

/// Longer than the storage thread may stall.
const SUSPEND_DURATION: Duration = Duration::from_secs(7);

/// Long enough for the watchdog to run a few checks.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

#[test]
fn calls_succeed_after_process_is_suspended() {
    let dir = StoreDir::new();
    let mut writer = ChildProcess::start("write", &dir.path());
    for _ in 0..3 {
        writer.next_line().unwrap();
    }
    writer.pause(SUSPEND_DURATION);
    let resumed_at = Instant::now();
    let mut written = 0;
    while resumed_at.elapsed() < OBSERVATION_PERIOD {
        assert!(
            writer.next_line().is_some(),
            "the writer failed after {written} writes"
        );
        written += 1;
    }
}
