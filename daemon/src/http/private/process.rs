//! The `process_*` metrics that Prometheus client libraries export.

use std::{
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};
use tidings_common::prometheus::MetricsPage;
use tidings_util::os;

/// Adds the metrics, without their prefix. Omits those that the system does not provide. Blocks.
pub(super) fn write_metrics(uptime: Duration, page: &mut MetricsPage) {
    /// Computed once, because alerts take any change for a restart.
    static STARTED_AT: OnceLock<SystemTime> = OnceLock::new();
    let started_at = STARTED_AT.get_or_init(|| SystemTime::now() - uptime);
    let started_at = started_at.duration_since(SystemTime::UNIX_EPOCH).ok();
    let usage = os::process_usage();
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
    let metrics = [
        (
            "cpu_seconds_total",
            "User and system CPU time.",
            cpu.map(|it| it.as_secs_f64()),
        ),
        (
            "resident_memory_bytes",
            "Resident memory.",
            usage.resident_bytes.map(|it| it as f64),
        ),
        (
            "virtual_memory_bytes",
            "Virtual memory.",
            usage.virtual_bytes.map(|it| it as f64),
        ),
        (
            "threads",
            "Operating system threads.",
            usage.threads.map(|it| it as f64),
        ),
        (
            "open_fds",
            "Open file descriptors.",
            os::count_open_files().map(|it| it as f64),
        ),
        (
            "max_fds",
            "Limit on open file descriptors.",
            getrlimit(Resource::Nofile).current.map(|it| it as f64),
        ),
        (
            "start_time_seconds",
            "Start time, in seconds since the Unix epoch.",
            started_at.map(|it| it.as_secs() as f64),
        ),
    ];
    for (name, help, value) in metrics {
        if let Some(value) = value {
            page.add_metric(name, help, value);
        }
    }
}
