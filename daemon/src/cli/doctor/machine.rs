//! Checks the open file limit, the clock and kernel parameters.

use std::{path::Path, time::UNIX_EPOCH};

use tidings_cluster::SOCKET_BUFFER_BYTES;
use tidings_common::open_files::FileUse;
use tidings_util::os;
use tidings_util::timestamp::format_rfc3339;

use super::{CheckContext, Finding};
use crate::gateway::{LISTEN_BACKLOG, max_shard_count, reserved_files};

/// Minimum number of clients that the open file limit should allow.
const MIN_CLIENT_CAPACITY: u64 = 1000;

/// Checks the running node's open file limit, or else the one that it would have in this shell.
pub(super) fn check_open_file_limit(context: &CheckContext) -> Vec<Finding> {
    let report = context.node_probe.health_report();
    let node_limit = report.and_then(|report| report.open_files.limit);
    let required = context.config.limits.connections as u64;
    // A higher limit can give the node more shards.
    let shard_count =
        max_shard_count(context.config.node.shards).max(report.map_or(0, |it| it.shards.len()));
    // The open files that no client holds, such as the connections of backends.
    let other_files = report.and_then(|it| {
        Some(
            it.open_files
                .open?
                .saturating_sub(it.connections.open as u64),
        )
    });
    let reserved =
        reserved_files(shard_count).max(other_files.unwrap_or(0) + FileUse::Client.headroom());
    vec![assess_file_limit(
        node_limit,
        os::max_open_file_limit(),
        required,
        reserved,
    )]
}

fn assess_file_limit(
    node_limit: Option<u64>,
    shell_limit: u64,
    required: u64,
    reserved: u64,
) -> Finding {
    const CHECK_LABEL: &str = "open files";
    let limit = node_limit.unwrap_or(shell_limit);
    let capacity = limit.saturating_sub(reserved);
    let source_note = match node_limit {
        Some(_) => "",
        None if tidings_common::service::is_in_transient_unit() => "",
        None => " (measured in this shell; a service has its own limit)",
    };
    if required > capacity || capacity < MIN_CLIENT_CAPACITY {
        let enough = required.max(MIN_CLIENT_CAPACITY) + reserved;
        let shortfall_note = match required {
            0 => String::new(),
            required => format!(", but limits.connections is {required}"),
        };
        let message = format!(
            "the limit is {limit}, enough for {capacity} clients{shortfall_note}{source_note}"
        );
        return Finding::warning(CHECK_LABEL, message).with_advice(format!(
            "set LimitNOFILE={enough} in the unit (systemctl edit tidings), or run ulimit -n \
             {enough}"
        ));
    }
    Finding::ok(
        CHECK_LABEL,
        format!("the limit is {limit}, enough for {capacity} clients{source_note}"),
    )
}

/// Checks the system clock and the network sysctls.
pub(super) fn check_kernel_and_clock(context: &CheckContext) -> Vec<Finding> {
    let program = std::env::current_exe().ok();
    let built_at = program.and_then(|path| file_mtime_secs(&path)).unwrap_or(0);
    let store = context.config.node.store_dir();
    let written = STORE_SUBDIRS
        .iter()
        .filter_map(|part| newest_mtime(&store.join(part)));
    let written = written.max();
    let mut findings = vec![assess_clock(
        context.now_unix_secs,
        built_at,
        written.unwrap_or(0),
    )];
    let backlog = (
        "net.core.somaxconn",
        u64::from(LISTEN_BACKLOG),
        "some clients will be rejected during connection bursts",
    );
    let buffer = SOCKET_BUFFER_BYTES as u64;
    let slow = "links to other nodes will drop packets under load";
    let buffers = [
        ("net.core.rmem_max", buffer, slow),
        ("net.core.wmem_max", buffer, slow),
    ];
    let is_clustered = context.config.cluster.key.is_some();
    let buffers = buffers.into_iter().filter(|_| is_clustered);
    findings.extend(
        [backlog]
            .into_iter()
            .chain(buffers)
            .map(|(name, required, risk)| assess_sysctl(name, read_sysctl(name), required, risk)),
    );
    findings
}

/// Directories of the store that hold its most recently written files.
const STORE_SUBDIRS: [&str; 3] = ["", "sled", "history"];

/// Returns the latest modification time of the files in `dir`.
fn newest_mtime(dir: &Path) -> Option<i64> {
    let files = dir.read_dir().ok()?.flatten();
    files.filter_map(|file| file_mtime_secs(&file.path())).max()
}

/// Returns a file's modification time in Unix seconds.
fn file_mtime_secs(path: &Path) -> Option<i64> {
    let mtime = path.metadata().ok()?.modified().ok()?;
    let since = mtime.duration_since(UNIX_EPOCH).ok()?;
    since.as_secs().try_into().ok()
}

/// Detects a clock that is behind the modification time of the program or the store. Drift is
/// detected by the `cluster` and `mongo` checks instead.
fn assess_clock(now: i64, program: i64, store: i64) -> Finding {
    const CHECK_LABEL: &str = "clock";
    /// Tolerance when comparing the clock with file times, since network file systems use another
    /// machine's clock.
    const MAX_CLOCK_SKEW_SECS: i64 = 60;
    let timestamp = format_rfc3339(u64::try_from(now).unwrap_or_default().saturating_mul(1000));
    for (reference, message) in [
        (program, "this program was built"),
        (store, "the store was last written"),
    ] {
        if now + MAX_CLOCK_SKEW_SECS < reference {
            return Finding::problem(
                CHECK_LABEL,
                format!("the time is {timestamp}, which is before {message}"),
            )
            .with_advice(
                "set the clock and keep it synchronized: timedatectl set-ntp true, or chrony",
            );
        }
    }
    Finding::ok(CHECK_LABEL, format!("the time is {timestamp}"))
}

fn read_sysctl(name: &str) -> Option<u64> {
    os::read_sysctl(name)?.parse().ok()
}

fn assess_sysctl(name: &'static str, actual: Option<u64>, required: u64, risk: &str) -> Finding {
    match actual {
        None => Finding::ok(name, "cannot be read on this system"),
        Some(actual) if actual >= required => Finding::ok(name, actual.to_string()),
        Some(actual) => Finding::warning(name, format!("{actual}: {risk}")).with_advice(format!(
            "sysctl -w {name}={required}, and persist it in /etc/sysctl.d"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn low_open_file_limit_warning_states_required_limit() {
        let found = assess_file_limit(Some(1024), 9, 0, 256);
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.advice.unwrap().starts_with("set LimitNOFILE=1256 "));
        let found = assess_file_limit(None, 20_000, 50_000, 256);
        let capacity = "enough for 19744 clients, but limits.connections is 50000";
        assert!(found.message.contains(capacity), "{}", found.message);
        assert!(found.message.ends_with("a service has its own limit)"));
        assert_eq!(
            assess_file_limit(Some(20_000), 9, 19_744, 256).severity,
            Severity::Ok
        );
    }

    #[test]
    fn clock_earlier_than_file_mtimes_is_reported_as_problem() {
        assert_eq!(assess_clock(1000, 900, 900).severity, Severity::Ok);
        assert_eq!(assess_clock(1000, 1050, 900).severity, Severity::Ok);
        let made = assess_clock(1000, 2000, 0).message;
        assert!(made.ends_with("this program was built"), "{made}");
        let written = assess_clock(1000, 0, 2000).message;
        assert!(written.ends_with("the store was last written"), "{written}");
    }

    #[test]
    fn low_sysctl_value_is_a_warning() {
        let found = assess_sysctl("net.core.somaxconn", Some(128), 4096, "risk");
        assert_eq!(
            (found.severity, &*found.message),
            (Severity::Warning, "128: risk")
        );
        let advice = found.advice.unwrap();
        assert!(advice.starts_with("sysctl -w net.core.somaxconn=4096,"));
        assert_eq!(
            assess_sysctl("a", Some(4096), 4096, "").severity,
            Severity::Ok
        );
        assert_eq!(assess_sysctl("a", None, 4096, "").severity, Severity::Ok);
    }
}
