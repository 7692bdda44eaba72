//! `tidings backup` and `tidings restore`.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead, IsTerminal, Read, Write},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use serde::Serialize;
use tidings_common::files::{self, ignore_not_found};
use tidings_config::Config;
use tidings_storage::{
    BackupError, BackupInfo, BackupSummary, RestoreError, RestoreOptions, RestoreReport,
    restore as refill, verify_backup, verify_backup_stream,
};
use tidings_util::timestamp::format_rfc3339;

use super::{
    CliError,
    admin::{self, AdminError, OfflineStoreError},
    args::{RestoreArgs, SessionRestorePolicy, TargetNodeArgs},
    output::format_key_value_lines,
};
use crate::{backup, gateway};

/// Magic bytes at the start of every backup file.
const BACKUP_MAGIC: &[u8] = b"tidings-backup ";
/// File name that stands for standard input or output.
const STANDARD_STREAM: &str = "-";
/// File in the data directory that holds standard input during a restore, which reads it twice.
const SPOOL_FILE_NAME: &str = "restore.partial";

/// Error from `tidings backup` or `tidings restore`.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupCommandError {
    /// Neither the daemon nor the store could provide the backup.
    #[error(transparent)]
    FetchBackup(#[from] AdminError),
    /// Writing failed. An existing backup file is unchanged.
    #[error("cannot write {}: {error}", file.display())]
    Write { file: PathBuf, error: io::Error },
    /// The destination exists and is not a backup.
    #[error("{} exists and is not a backup; refusing to overwrite it", .0.display())]
    DestinationNotABackup(PathBuf),
    /// Standard input or output is a terminal, which would corrupt the backup and show its secrets.
    #[error("a backup cannot pass through a terminal; redirect it, and allocate no TTY (-t)")]
    Terminal,
    /// The backup is incomplete or corrupt.
    #[error("the backup {} cannot be used: {error}", file.display())]
    Corrupt {
        file: PathBuf,
        /// The verification error.
        error: BackupError,
    },
    /// The restore failed and nothing was restored.
    #[error("nothing was restored from {}: {error}", file.display())]
    Restore { file: PathBuf, error: RestoreError },
    /// The data directory to restore into is not empty.
    #[error(
        "{} is not empty (it contains {first_entry_name:?}); stop the node, move the directory away and \
         restore into an empty one",
        dir.display()
    )]
    DataDirNotEmpty {
        dir: PathBuf,
        /// Name of one entry in the directory.
        first_entry_name: String,
    },
    /// The caller is root and would create files that the daemon's user cannot read.
    #[error(transparent)]
    WrongDataDirOwner(OfflineStoreError),
}

/// The description of a backup file.
#[derive(Serialize)]
struct BackupOutput<'a> {
    file: &'a Path,
    node: &'a str,
    version: &'a str,
    taken: String,
    #[serde(rename = "running")]
    was_node_running: bool,
    bytes: u64,
    #[serde(rename = "rows")]
    row_counts_by_table: &'a BTreeMap<String, u64>,
    #[serde(rename = "files")]
    file_sizes_by_name: &'a BTreeMap<String, u64>,
}

/// The result of a restore.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RestoreOutput<'a> {
    #[serde(flatten)]
    backup: BackupOutput<'a>,
    #[serde(rename = "sessionsKept")]
    has_sessions: bool,
    /// The id of the node that the backup was taken from.
    former_id: Option<String>,
}

impl BackupCommandError {
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self, Self::FetchBackup(error) if error.is_unavailable())
    }
}

/// Runs `tidings backup` and returns its output.
pub(super) fn create_backup(file: &Path, target: &TargetNodeArgs) -> Result<String, CliError> {
    let node = admin::TargetNode::resolve(target)?;
    if is_standard_stream(file) {
        write_backup_to_stdout(&node)?;
        return Ok(String::new());
    }
    let (header, contents) = write_backup_file(&node, file)?;
    Ok(admin::format_output(
        target,
        &describe_backup(file, &header, &contents),
        |report| {
            format!(
                "wrote {}\n{}",
                file.display(),
                format_backup_summary(report)
            )
        },
    ))
}

fn is_standard_stream(file: &Path) -> bool {
    file.as_os_str() == STANDARD_STREAM
}

fn write_backup_to_stdout(node: &admin::TargetNode) -> Result<(), BackupCommandError> {
    if io::stdout().is_terminal() {
        return Err(BackupCommandError::Terminal);
    }
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    let mut out = File::from(stdout.map_err(AdminError::WriteBackup)?);
    Ok(admin::write_backup(node, &mut out)?)
}

/// Writes and verifies a backup, then atomically replaces `file`. On error, `file` is unchanged.
fn write_backup_file(
    node: &admin::TargetNode,
    file: &Path,
) -> Result<(BackupInfo, BackupSummary), BackupCommandError> {
    let failed = |error| BackupCommandError::Write {
        file: file.to_owned(),
        error,
    };
    check_overwritable(file)?;
    // Create the file exclusively and with a unique name: another backup may be running, and a
    // planted file or symlink must not receive the secrets.
    let partial = path_with_suffix(file, &format!(".{}.partial", std::process::id()));
    let mut out = files::create_private_file(&partial).map_err(failed)?;
    let written = admin::write_backup(node, &mut out)
        .map_err(BackupCommandError::from)
        .and_then(|()| out.sync_all().map_err(failed))
        .and_then(|()| {
            verify_backup(&partial).map_err(|error| BackupCommandError::Corrupt {
                file: file.to_owned(),
                error,
            })
        })
        .and_then(|found| {
            files::rename_durably(&partial, file).map_err(failed)?;
            Ok(found)
        });
    if written.is_err() {
        // Ignore a cleanup failure and report the original error.
        let _ = fs::remove_file(&partial);
    }
    written
}

fn check_overwritable(file: &Path) -> Result<(), BackupCommandError> {
    let mut found = Vec::new();
    let read = ignore_not_found(File::open(file).and_then(|open| {
        let magic_len = BACKUP_MAGIC.len() as u64;
        open.take(magic_len).read_to_end(&mut found)
    }));
    match read {
        Ok(Some(_)) if found != BACKUP_MAGIC => {
            Err(BackupCommandError::DestinationNotABackup(file.to_owned()))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(BackupCommandError::Write {
            file: file.to_owned(),
            error,
        }),
    }
}

/// Runs `tidings restore`, or only verifies the backup with `--check`, and returns the output.
pub(super) fn restore_backup(command: &RestoreArgs) -> Result<String, CliError> {
    let (file, target) = (&command.file, &command.target);
    if is_standard_stream(file) && io::stdin().is_terminal() {
        return Err(BackupCommandError::Terminal.into());
    }
    if command.check {
        let verified = match is_standard_stream(file) {
            true => verify_backup_stream(io::stdin()),
            false => verify_backup(file),
        };
        let (header, contents) = verified.map_err(|error| BackupCommandError::Corrupt {
            file: file.clone(),
            error,
        })?;
        let report = describe_backup(file, &header, &contents);
        return Ok(admin::format_output(target, &report, |report| {
            format!(
                "{} is intact\n{}",
                file.display(),
                format_backup_summary(report)
            )
        }));
    }
    let node = admin::TargetNode::resolve(target)?;
    let config = node.settings()?;
    // In a cluster the peers have the current sessions; a standalone node has only the backup's.
    let in_cluster = config.cluster.key.is_some();
    let sessions = match command.sessions {
        Some(choice) => choice == SessionRestorePolicy::Keep,
        None => !in_cluster,
    };
    let restored = restore_into_data_dir(config, file, sessions)?;
    let old = restored.skipped_metadata.get(backup::NODE_ID_KEY);
    let old = old.and_then(|id| id.as_slice().try_into().ok());
    let report = RestoreOutput {
        backup: describe_backup(file, &restored.backup_info, &restored.contents_summary),
        has_sessions: sessions,
        former_id: old.map(|id| format!("{:016x}", u64::from_be_bytes(id))),
    };
    Ok(admin::format_output(target, &report, |report| {
        let dir = config.node.data_dir.display();
        format!(
            "restored {} into {dir}\n{}\n{}",
            file.display(),
            format_backup_summary(&report.backup),
            post_restore_notes(report, in_cluster)
        )
    }))
}

fn restore_into_data_dir(
    config: &Config,
    file: &Path,
    include_sessions: bool,
) -> Result<RestoreReport, BackupCommandError> {
    let dir = &config.node.data_dir;
    let failed = |error| BackupCommandError::Write {
        file: dir.clone(),
        error,
    };
    let broken = |error| BackupCommandError::Restore {
        file: file.to_owned(),
        error,
    };
    prepare_data_dir(dir)?;
    let choice = RestoreOptions {
        include_sessions,
        metadata_keys_to_skip: &[backup::NODE_ID_KEY, gateway::KNOWN_PEERS_KEY],
    };
    let restore = |source: &Path| refill(source, &config.node.store_dir(), choice);
    let restored = match is_standard_stream(file) {
        true => with_spooled_stdin(dir, restore).map_err(failed)?,
        false => restore(file),
    };
    let restored = restored.map_err(broken)?;
    // Written last, because these files can be recreated if they are lost.
    backup::restore_acme_files(dir, &restored.extra_files).map_err(failed)?;
    Ok(restored)
}

/// Copies standard input to a file in `dir`, calls `read` with its path, and removes the file.
fn with_spooled_stdin<T>(dir: &Path, read: impl FnOnce(&Path) -> T) -> io::Result<T> {
    let mut stdin = io::stdin().lock();
    // A process that is killed while it waits for input must leave the directory empty.
    stdin.fill_buf()?;
    let path = dir.join(SPOOL_FILE_NAME);
    let mut spool = files::create_private_file(&path)?;
    let result = io::copy(&mut stdin, &mut spool).map(|_| read(&path));
    fs::remove_file(&path)?;
    result
}

/// Creates the data directory if needed, and checks that it is empty and has a suitable owner.
fn prepare_data_dir(dir: &Path) -> Result<(), BackupCommandError> {
    let failed = |error| BackupCommandError::Write {
        file: dir.to_owned(),
        error,
    };
    files::create_private_dir(dir).map_err(failed)?;
    if let Some(entry) = fs::read_dir(dir).map_err(failed)?.next() {
        let entry = entry.map_err(failed)?.file_name();
        return Err(BackupCommandError::DataDirNotEmpty {
            dir: dir.to_owned(),
            first_entry_name: entry.to_string_lossy().into_owned(),
        });
    }
    admin::check_data_dir(dir).map_err(BackupCommandError::WrongDataDirOwner)
}

fn describe_backup<'a>(
    file: &'a Path,
    header: &'a BackupInfo,
    contents: &'a BackupSummary,
) -> BackupOutput<'a> {
    BackupOutput {
        file,
        node: &header.node_name,
        version: &header.program_version,
        taken: format_rfc3339(header.started_at_ms),
        was_node_running: header.was_node_running,
        bytes: contents.total_bytes,
        row_counts_by_table: &contents.row_counts_by_table,
        file_sizes_by_name: &contents.file_sizes_by_name,
    }
}

fn format_backup_summary(report: &BackupOutput<'_>) -> String {
    let rows = |table: &str| {
        let count = report.row_counts_by_table.get(table);
        count.unwrap_or(&0).to_string()
    };
    let state = match report.was_node_running {
        true => "running",
        false => "stopped",
    };
    format_key_value_lines(&[
        ("node", &format!("{} ({state})", report.node)),
        ("taken", &report.taken),
        ("version", report.version),
        ("bytes", &report.bytes.to_string()),
        ("users", &rows("users")),
        ("keys", &rows("keys")),
        ("sessions", &rows("sessions")),
    ])
}

/// Returns notes on the consequences of a restore that the operator may need to act on.
fn post_restore_notes(report: &RestoreOutput<'_>, in_cluster: bool) -> String {
    let mut restore_notes =
        "The history of recoverable rooms was reset: each client will see `recovered: false` \
         once.\n"
            .to_owned();
    if in_cluster {
        restore_notes += "The following applies only until the node joins the cluster, whose newer changes \
             take precedence.\n";
    }
    restore_notes += "Keys and users that were removed after the backup have been restored: check `tidings key \
         list` and `tidings user list`.\n";
    restore_notes += match report.has_sessions {
        true => {
            "Sessions that were revoked after the backup are valid again: revoke them, or restore \
             with --sessions drop.\n"
        }
        false => "Sessions were not restored.\n",
    };
    if let (true, Some(id)) = (in_cluster, &report.former_id) {
        restore_notes += &format!(
            "The cluster will treat this as a new node and remove its former id {id} \
             automatically.\n"
        );
    }
    restore_notes
}

fn path_with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Appends a chunk of the backup to `out`.
pub(super) fn write_chunk(out: &mut File, bytes: &[u8]) -> Result<(), AdminError> {
    out.write_all(bytes).map_err(AdminError::WriteBackup)
}
