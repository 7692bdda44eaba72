//! Checks the data directory, its disk and the store.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

use rustix::fs::{Access, access, statvfs};
use tidings_common::service::data_dir::check_service_access;
use tidings_storage::{StoreInspection, inspect_store};

use super::{CheckContext, Finding, NodeProbeResult, skipped_check_finding};
use crate::http::bodies::health::StorageStatus;

const DATA_DIR_CHECK_LABEL: &str = "data folder";
const DISK_CHECK_LABEL: &str = "disk";
const STORE_CHECK_LABEL: &str = "store";

/// Advice for a stuck or failed store.
const RESTART_ADVICE: &str = "the node exits and is restarted automatically, unless the disk itself is failing; check \
     dmesg and mount, and see docs/trouble.md, When storage does not work";

/// Free space below which the store rejects writes; see `StoreConfig`.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// Free space below which a warning is reported.
const FREE_BYTES_WARNING_THRESHOLD: u64 = 1 << 30;

pub(super) fn check_data_dir(context: &CheckContext) -> Vec<Finding> {
    let path = &context.config.node.data_dir;
    if let Err(error) = check_service_access(path) {
        return vec![unusable_dir_finding(path, &error.to_string())];
    }
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let message = format!(
                "{} does not exist; it is created at the first start",
                path.display()
            );
            let ancestor = path.ancestors().skip(1).find(|ancestor| ancestor.exists());
            let mut findings = vec![Finding::ok(DATA_DIR_CHECK_LABEL, message)];
            findings.extend(ancestor.and_then(check_disk));
            return findings;
        }
        Err(error) => return vec![unusable_dir_finding(path, &error.to_string())],
    };
    let mut findings = vec![assess_permissions(path, &metadata)];
    findings.extend(check_disk(path));
    let inspection = inspect_store(&context.config.node.store_dir());
    findings.push(check_store(context, inspection.as_ref()));
    findings.extend(inspection.iter().flat_map(check_leftover_dirs));
    findings
}

fn unusable_dir_finding(path: &Path, reason: &str) -> Finding {
    Finding::problem(
        DATA_DIR_CHECK_LABEL,
        format!("{}: {reason}", path.display()),
    )
    .with_advice("node.data_dir must be a directory owned by the node's user")
}

fn assess_permissions(path: &Path, metadata: &Metadata) -> Finding {
    if !metadata.is_dir() {
        return unusable_dir_finding(path, "not a directory");
    }
    if access(path, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).is_err() {
        let reason = format!(
            "not writable by this user; it is owned by uid {}",
            metadata.uid()
        );
        return unusable_dir_finding(path, &reason);
    }
    let mode = metadata.mode() & 0o777;
    let label = path.display();
    if mode & 0o022 != 0 {
        return Finding::warning(
            DATA_DIR_CHECK_LABEL,
            format!("{label} is writable by other users (mode {mode:o})"),
        )
        .with_advice(format!("chmod go-w {label}"));
    }
    let store = fs::metadata(path.join("store"));
    let open = store.map_or(0, |store| store.mode() & 0o077);
    if open != 0 && mode & 0o077 != 0 {
        let store = path.join("store");
        let message = format!(
            "{} contains secrets and is accessible to other users",
            store.display()
        );
        return Finding::warning(DATA_DIR_CHECK_LABEL, message)
            .with_advice(format!("chmod 700 {}", store.display()));
    }
    if metadata.uid() != rustix::process::geteuid().as_raw()
        && !rustix::process::geteuid().is_root()
    {
        let message = format!(
            "{label} is owned by uid {}, not by this user",
            metadata.uid()
        );
        return Finding::warning(DATA_DIR_CHECK_LABEL, message)
            .with_advice("run the node and this command as the directory's owner");
    }
    Finding::ok(DATA_DIR_CHECK_LABEL, format!("{label}, mode {mode:o}"))
}

fn check_disk(path: &Path) -> Option<Finding> {
    let space = statvfs(path).ok()?;
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    let kind = tidings_util::os::file_system_magic(path).unwrap_or(0);
    Some(assess_disk(free, kind))
}

/// File systems that are unsafe for the store, by `statfs(2)` magic number, with the reason.
const RISKY_FILESYSTEMS: [(&[(u64, &str)], &str); 4] = [
    (
        &[(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB")],
        "its locking and write durability are unreliable",
    ),
    (
        &[(0x6573_5546, "FUSE")],
        "it may report writes as durable before they are",
    ),
    (
        &[(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")],
        "the data is lost at the next reboot",
    ),
    (
        &[(0x794c_7630, "overlay")],
        "the data is lost when the container is removed",
    ),
];

fn assess_disk(free: u64, kind: u64) -> Finding {
    let label = format!("{} MiB free", free >> 20);
    if free < MIN_FREE_BYTES {
        return Finding::problem(DISK_CHECK_LABEL, format!("{label}: nothing can be stored"))
            .with_advice("free up space; see docs/trouble.md, A full disk");
    }
    let mut kinds = RISKY_FILESYSTEMS
        .iter()
        .flat_map(|(kinds, reason)| kinds.iter().map(move |it| (it, reason)));
    if let Some(((_, name), reason)) = kinds.find(|((number, _), _)| *number == kind) {
        return Finding::warning(
            DISK_CHECK_LABEL,
            format!("node.data_dir is on {name}: {reason}"),
        )
        .with_advice("use a directory or volume on a local disk");
    }
    if free < FREE_BYTES_WARNING_THRESHOLD {
        return Finding::warning(DISK_CHECK_LABEL, label)
            .with_advice("free up space before the disk is full");
    }
    Finding::ok(DISK_CHECK_LABEL, label)
}

/// Reports the store's health from the running node, or else from inspecting it without opening it.
fn check_store(
    context: &CheckContext,
    inspection: Result<&StoreInspection, &io::Error>,
) -> Finding {
    if matches!(context.node_probe, NodeProbeResult::Unknown) {
        return skipped_check_finding(STORE_CHECK_LABEL);
    }
    if let Some(report) = context.node_probe.health_report() {
        let storage = &report.storage;
        let message = storage.message.as_deref().unwrap_or_default();
        return match storage.status {
            StorageStatus::Ok => Finding::ok(STORE_CHECK_LABEL, "the node reports it as healthy"),
            StorageStatus::Degraded => Finding::warning(STORE_CHECK_LABEL, message)
                .with_advice("see docs/trouble.md, A full disk and A damaged store"),
            StorageStatus::Stuck => {
                Finding::problem(STORE_CHECK_LABEL, message).with_advice(RESTART_ADVICE)
            }
            StorageStatus::Failed => {
                Finding::problem(STORE_CHECK_LABEL, format!("failed: {message}"))
                    .with_advice(RESTART_ADVICE)
            }
        };
    }
    match inspection {
        Ok(_) if context.node_probe.is_running() => {
            Finding::ok(STORE_CHECK_LABEL, "in use by a running node")
        }
        Ok(inspection) => assess_store(inspection),
        Err(error) => Finding::problem(STORE_CHECK_LABEL, error.to_string())
            .with_advice("run this as the node's user"),
    }
}

fn assess_store(inspection: &StoreInspection) -> Finding {
    if inspection.is_corrupt {
        return Finding::problem(
            STORE_CHECK_LABEL,
            "corruption was detected and has not been repaired",
        )
        .with_advice(
            "the next start resumes the repair; if that fails, use tidings restore; see \
             docs/trouble.md, A damaged store",
        );
    }
    if !inspection.exists {
        return Finding::ok(
            STORE_CHECK_LABEL,
            "does not exist; it is created at the first start",
        );
    }
    if !inspection.closed_cleanly {
        return Finding::warning(STORE_CHECK_LABEL, "not closed cleanly by the last run")
            .with_advice("the next start verifies it; find out why the last run ended");
    }
    Finding::ok(
        STORE_CHECK_LABEL,
        "closed cleanly by the last run; it is verified at every start",
    )
}

/// Reports leftovers next to the store: copies of a damaged store and interrupted restores.
fn check_leftover_dirs(inspection: &StoreInspection) -> Vec<Finding> {
    let mut findings = Vec::new();
    if inspection.corrupt_copy_count > 0 {
        let message = format!(
            "found {} copies of a damaged store next to it",
            inspection.corrupt_copy_count
        );
        let advice =
            "check the log from that time and the disk's health, then delete them if all is well";
        findings.push(Finding::warning(STORE_CHECK_LABEL, message).with_advice(advice));
    }
    if let Some(path) = &inspection.restore_staging_dir {
        let message = format!("{} is a partially written restore", path.display());
        let advice = "if no restore is running, it was interrupted; delete it and restore again";
        findings.push(Finding::warning(STORE_CHECK_LABEL, message).with_advice(advice));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    #[test]
    fn disk_severity_depends_on_free_space_and_filesystem() {
        const EXT4_MAGIC: u64 = 0xef53;
        assert_eq!(assess_disk(2 << 30, EXT4_MAGIC).severity, Severity::Ok);
        assert_eq!(assess_disk(2 << 29, EXT4_MAGIC).severity, Severity::Ok);
        assert_eq!(assess_disk(1 << 29, EXT4_MAGIC).severity, Severity::Warning);
        assert_eq!(assess_disk(1 << 25, EXT4_MAGIC).severity, Severity::Problem);
        let nfs = assess_disk(2 << 30, 0x6969);
        assert!(nfs.severity == Severity::Warning && nfs.message.contains("on NFS"));
    }

    #[test]
    fn store_severity_depends_on_last_shutdown() {
        let healthy = StoreInspection {
            exists: true,
            is_corrupt: false,
            closed_cleanly: true,
            corrupt_copy_count: 0,
            restore_staging_dir: None,
        };
        let mark = |change: fn(&mut StoreInspection)| {
            let mut inspection = healthy.clone();
            change(&mut inspection);
            assess_store(&inspection).severity
        };
        assert_eq!(mark(|_| {}), Severity::Ok);
        assert_eq!(mark(|inspection| inspection.exists = false), Severity::Ok);
        assert_eq!(
            mark(|inspection| inspection.closed_cleanly = false),
            Severity::Warning
        );
        assert_eq!(
            mark(|inspection| inspection.is_corrupt = true),
            Severity::Problem
        );
    }
}
