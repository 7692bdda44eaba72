//! The `process_*` metrics that Prometheus client libraries export.

use std::{
    fs,
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};
use tidings_common::prometheus::MetricsPage;

/// Adds the metrics, without their prefix. Omits those that `/proc` does not provide. Blocks.
pub(super) fn write_metrics(uptime: Duration, page: &mut MetricsPage) {
    /// Computed once, because alerts take any change for a restart.
    static STARTED_AT: OnceLock<SystemTime> = OnceLock::new();
    let started_at = STARTED_AT.get_or_init(|| SystemTime::now() - uptime);
    let started_at = started_at.duration_since(SystemTime::UNIX_EPOCH).ok();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<f64>().ok()
    };
    let bytes = |name| field(name).map(|kib| kib * 1024.0);
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).ok();
    let metrics = [
        (
            "cpu_seconds_total",
            "User and system CPU time.",
            cpu.map(|it| it.as_secs_f64()),
        ),
        ("resident_memory_bytes", "Resident memory.", bytes("VmRSS:")),
        ("virtual_memory_bytes", "Virtual memory.", bytes("VmSize:")),
        ("threads", "Operating system threads.", field("Threads:")),
        (
            "open_fds",
            "Open file descriptors.",
            count_open_files().map(|it| it as f64),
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

/// Returns the number of open file descriptors. Blocks.
pub(super) fn count_open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2 the size is the count, which saves listing an entry for each client.
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}
