//! Creates a new store from a backup.
//!
//! A backup is older, by an unknown amount, than the node's later promises: sequence numbers that
//! it assigned, epochs that it sealed, events that it delivered. The room history and the node's
//! knowledge of the cluster's slots are therefore not restored, and the caller gives the node a new
//! id. To its peers it is a new node, as after a disk loss, which is the case that the recovery
//! rules were verified for.
//!
//! Users, keys, sessions and the remaining tables are restored, except for cached MongoDB sessions,
//! which are read again.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufReader},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use tidings_util::files::sync_parent_dir;

use super::{
    decode::{BackupError, Block, Decoder},
    format::{BackupInfo, BackupSummary},
    online::{NODE_ROSTER_FILE_NAME, SLOT_TABLE_FILE_NAME},
};
use crate::{
    codec::RowReader,
    embedded::{
        kinds::TableKind,
        meta::{self, FORMAT_VERSION},
        tables::TableName,
    },
    error::StoreError,
    files::{LastRunState, StorePaths, free_disk_bytes},
    open::{create_store, sync_sled},
    store::replication::SYNC_STATE_METADATA_KEY,
};

/// Tables that only stores of format 1 had. Their contents can be derived from the other tables.
const OBSOLETE_TABLES: [&str; 2] = ["expiry", "sessions_by_user"];

/// Peak disk usage of a restore, as a multiple of the backup's size.
const PEAK_DISK_USAGE_FACTOR: u64 = 4;

/// Disk space that must stay free beyond what the restore itself may need.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// Selects the data to restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions<'a> {
    /// Whether to restore sessions. Some may have been revoked since the backup.
    pub include_sessions: bool,
    /// Keys of metadata values (`StoreWriteFailed::get_metadata`) to skip.
    pub metadata_keys_to_skip: &'a [&'a str],
}

/// Result of a successful restore.
#[derive(Debug)]
pub struct RestoreReport {
    /// The backup's header.
    pub backup_info: BackupInfo,
    /// Summary of the backup's contents.
    pub contents_summary: BackupSummary,
    /// The skipped metadata values, by key.
    pub skipped_metadata: BTreeMap<String, Vec<u8>>,
    /// Files in the backup that do not belong to the store, by name.
    pub extra_files: Vec<(String, Vec<u8>)>,
}

/// Error restoring a backup. Partial output is removed where possible.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup file is unreadable or invalid.
    #[error(transparent)]
    InvalidBackup(#[from] BackupError),
    /// The backup contains a table, file or format that this program does not know.
    #[error(
        "the backup contains {0}, which this version does not support; use the tidings version \
         that made the backup"
    )]
    UnknownContent(String),
    /// The backup file changed during the restore.
    #[error("the backup file changed during the restore")]
    ChangedWhileReading,
    /// The target path already exists.
    #[error("{0} already exists; move it away before restoring")]
    TargetExists(PathBuf),
    /// There is not enough free disk space.
    #[error(
        "the restore may need {needed} bytes, but only {free} are free; free disk space and retry \
         (nothing was changed)"
    )]
    DiskFull {
        /// Bytes that the restore may need.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// Writing a file failed.
    #[error("cannot write {path}: {source}")]
    Io {
        /// The path being written.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Writing the new store's database failed.
    #[error(transparent)]
    StoreWriteFailed(#[from] StoreError),
}

/// Creates a store in the directory `store` from the backup at `path`. Blocking.
///
/// The whole backup is verified before anything is written, and the store appears atomically.
pub fn restore(
    path: &Path,
    store: &Path,
    options: RestoreOptions<'_>,
) -> Result<RestoreReport, RestoreError> {
    let checked = validate_backup(path)?;
    let files = StorePaths::new(store).map_err(io_error(store))?;
    if files.root.exists() {
        return Err(RestoreError::TargetExists(files.root));
    }
    let unfinished = StorePaths {
        root: files.restore_staging_dir(),
    };
    let dir = files.root.parent().unwrap_or(&files.root);
    check_free_space(&checked.1, dir)?;
    create_staging_dir(&unfinished.root)?;
    let restored = write_restored_store(path, &unfinished, options).and_then(|restored| {
        // The file may have been replaced between the two passes.
        match (&restored.backup_info, &restored.contents_summary) == (&checked.0, &checked.1) {
            true => Ok(restored),
            false => Err(RestoreError::ChangedWhileReading),
        }
    });
    let restored = restored.and_then(|restored| {
        let renamed = fs::rename(&unfinished.root, &files.root);
        renamed
            .and_then(|()| sync_parent_dir(&files.root))
            .map_err(io_error(&files.root))?;
        Ok(restored)
    });
    if restored.is_err() {
        // Report the original error. Any leftover is recognizable by its name.
        let _ = fs::remove_dir_all(&unfinished.root);
    }
    restored
}

/// Verifies the whole backup, and checks that this program knows all its tables and files.
fn validate_backup(path: &Path) -> Result<(BackupInfo, BackupSummary), RestoreError> {
    let mut decoder = open_backup(path)?;
    let is_table =
        |name: &str| TableName::from_name(name).is_some() || OBSOLETE_TABLES.contains(&name);
    let mut format = None;
    while let Some(block) = decoder.next_block()? {
        match block {
            Block::TableRows { table_name, rows } => {
                if !is_table(&table_name) {
                    return Err(RestoreError::UnknownContent(format!(
                        "a table {table_name:?}"
                    )));
                }
                for (key, value) in rows {
                    if (table_name.as_str(), &key[..]) == ("store", meta::FORMAT_VERSION_KEY) {
                        format = value;
                    }
                }
            }
            Block::File { name, .. } if !is_known_file(&name) => {
                return Err(RestoreError::UnknownContent(format!("a file {name:?}")));
            }
            Block::File { .. } => {}
        }
    }
    let row =
        format.ok_or_else(|| decoder.corruption_error("the store's format version is missing"))?;
    let format = RowReader::new("store", &row).and_then(|mut reader| reader.read_u64())?;
    if format > u64::from(FORMAT_VERSION) {
        return Err(RestoreError::UnknownContent(format!(
            "a store of format {format}"
        )));
    }
    Ok((
        decoder.backup_info().clone(),
        decoder.contents_summary().clone(),
    ))
}

/// Returns whether a file name in a backup is one of the store's own files (slot table, roster), or
/// a safe relative path for the caller to place.
fn is_known_file(name: &str) -> bool {
    let is_plain = |name: &str| {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        !name.is_empty() && !name.starts_with('.') && name.bytes().all(good)
    };
    match name.split_once('/') {
        Some(("store", _)) => [SLOT_TABLE_FILE_NAME, NODE_ROSTER_FILE_NAME].contains(&name),
        Some((dir, file)) => is_plain(dir) && is_plain(file),
        None => is_plain(name),
    }
}

fn check_free_space(contents: &BackupSummary, dir: &Path) -> Result<(), RestoreError> {
    let needed = contents
        .total_bytes
        .saturating_mul(PEAK_DISK_USAGE_FACTOR)
        .saturating_add(DISK_RESERVE_BYTES);
    let free = free_disk_bytes(dir).map_err(io_error(dir))?;
    if free < needed {
        return Err(RestoreError::DiskFull { needed, free });
    }
    Ok(())
}

/// Creates the staging directory. Fails if it exists, as another restore may still be running.
fn create_staging_dir(unfinished: &Path) -> Result<(), RestoreError> {
    let created = fs::DirBuilder::new().mode(0o700).create(unfinished);
    created.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => RestoreError::TargetExists(unfinished.to_owned()),
        _ => io_error(unfinished)(source),
    })
}

fn write_restored_store(
    path: &Path,
    files: &StorePaths,
    options: RestoreOptions<'_>,
) -> Result<RestoreReport, RestoreError> {
    let mut decoder = open_backup(path)?;
    let mut trees = create_store(files)?;
    let mut skipped_metadata = BTreeMap::new();
    let mut extra_files = Vec::new();
    while let Some(block) = decoder.next_block()? {
        match block {
            Block::File { name, content } if !name.starts_with("store/") => {
                extra_files.push((name, content));
            }
            Block::File { .. } => {}
            Block::TableRows { table_name, rows } => {
                let table = TableName::from_name(&table_name)
                    .filter(|table| should_restore_table(*table, options));
                let Some(table) = table else { continue };
                for (key, value) in rows {
                    let is_skipped = options
                        .metadata_keys_to_skip
                        .iter()
                        .any(|it| it.as_bytes() == key);
                    let is_meta = table == TableName::Persisted(TableKind::Metadata);
                    if is_meta && is_skipped {
                        record_skipped_metadata(&mut skipped_metadata, &key, value.as_deref())?;
                    } else if !(is_meta && key == SYNC_STATE_METADATA_KEY.as_bytes()) {
                        trees.set_raw_row(table, &key, value.as_deref())?;
                    }
                }
            }
        }
    }
    trees.write_format_version(&|| {})?;
    trees.close(true)?;
    sync_and_mark_cleanly_closed(files).map_err(io_error(&files.root))?;
    Ok(RestoreReport {
        backup_info: decoder.backup_info().clone(),
        contents_summary: decoder.contents_summary().clone(),
        skipped_metadata,
        extra_files,
    })
}

/// Records a metadata value that is not restored.
fn record_skipped_metadata(
    skipped_meta: &mut BTreeMap<String, Vec<u8>>,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), StoreError> {
    let name = String::from_utf8_lossy(key).into_owned();
    match value {
        Some(value) => skipped_meta.insert(
            name,
            RowReader::new("meta", value)?.into_remaining().to_vec(),
        ),
        None => skipped_meta.remove(&name),
    };
    Ok(())
}

/// Returns whether a table is restored. The history, cached MongoDB sessions, connection records
/// and the format row are not.
fn should_restore_table(table: TableName, options: RestoreOptions<'_>) -> bool {
    match table {
        TableName::Persisted(TableKind::Session) => options.include_sessions,
        TableName::Persisted(kind) => {
            !matches!(kind, TableKind::MongoSession | TableKind::ConnectionRecord)
        }
        TableName::History(_) | TableName::FormatVersion => false,
    }
}

/// Syncs the new store and marks it as cleanly closed. It has no history, so nothing can be
/// missing.
fn sync_and_mark_cleanly_closed(files: &StorePaths) -> io::Result<()> {
    sync_sled(files)?;
    LastRunState::write(files, true)
}

fn open_backup(path: &Path) -> Result<Decoder<BufReader<File>>, BackupError> {
    Decoder::new(BufReader::new(File::open(path)?))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io {
        path: path.clone(),
        source,
    }
}
