//! Tests that a suspended process is not mistaken for a hung disk.

use std::time::{Duration, Instant};

use crate::child::ChildProcess;
use crate::harness::TempStoreDir;

/// Time for which the writer process is suspended: longer than the storage thread may stall.
const SUSPEND_DURATION: Duration = Duration::from_secs(7);

/// Time for which the writer is observed after it resumes: long enough for the watchdog to run a
/// few checks.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);

#[test]
fn calls_succeed_after_process_is_suspended() {
    let dir = TempStoreDir::new();
    let mut writer = ChildProcess::start("write", &dir.path());
    for _ in 0..3 {
        writer.next_message().unwrap();
    }
    writer.suspend_for(SUSPEND_DURATION);
    let resumed_at = Instant::now();
    let mut written = 0;
    while resumed_at.elapsed() < OBSERVATION_PERIOD {
        assert!(
            writer.next_message().is_some(),
            "the writer failed after {written} writes"
        );
        written += 1;
    }
}
