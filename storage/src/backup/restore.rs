//! Restoring: a new store from a backup.
//!
//! What is restored is older than what the node had promised since: to sequence numbers that it gave,
//! to epochs that it sealed for, to clients that it told. Nothing can tell how much older. So the
//! history and what the node knew of the cluster's slots are left where they are, in the backup, and
//! the caller gives the node another id: to the other nodes it is a new one, as after the loss of a
//! disk, which is what every rule was checked for. Users, keys, sessions and the rest are taken up, but
//! for what was read of an application's sessions: it is read again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{
    decode::{BackupError, Block, Decoder},
    format::{BackupContents, BackupInfo},
    online::{ROSTER_FILE, SLOTS_FILE},
};
use crate::{
    codec::RowReader,
    embedded::{
        kinds::TableKind,
        meta::{self, FORMAT_VERSION},
        tables::TableName,
    },
    error::StoreError,
    files::{RunState, StorePaths, free_bytes, sync_parent_dir},
    open::{create_store, sync_sled},
    store::replication::SYNCHRONIZED_KEY,
};

/// Tables that stores of format 1 had besides. What was in them follows from the others.
const OBSOLETE_TABLES: [&str; 2] = ["expiry", "sessions_by_user"];

/// How much room a restored store may take, as a multiple of its backup, while it is written.
const SPACE_AMPLIFICATION: u64 = 4;

/// Bytes that must stay free beyond that.
const RESERVE_BYTES: u64 = 64 << 20;

/// What to take up from a backup.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions<'a> {
    /// Whether sessions are: some may have ended since.
    pub include_sessions: bool,
    /// Single values (`Store::meta`) that are left out.
    pub skip_meta_keys: &'a [&'a str],
}

/// What was restored.
#[derive(Debug)]
pub struct RestoreReport {
    /// What the backup said of itself.
    pub info: BackupInfo,
    /// What it had.
    pub contents: BackupContents,
    /// The single values that were left out, by name.
    pub skipped_meta: BTreeMap<String, Vec<u8>>,
    /// Files that are no part of the store, by name.
    pub extra_files: Vec<(String, Vec<u8>)>,
}

/// Why nothing was restored. What was written is removed again, as far as that goes.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// It holds something that this program has no place for.
    #[error("it holds {0}, which this program does not know: use the tidings that made it")]
    UnknownContent(String),
    /// It was changed while it was read.
    #[error("it was changed while it was read")]
    ChangedWhileReading,
    /// There is something where the store is to be.
    #[error("{0} exists already: a backup is restored only where nothing is")]
    Exists(PathBuf),
    /// There is not enough room.
    #[error("it may need {needed} bytes where {free} are free: make room, nothing was changed")]
    DiskFull {
        /// Bytes that it may need.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// The system refused.
    #[error("cannot write {path}: {source}")]
    Io {
        /// Where.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
    /// sled failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Makes the store in `store` from the backup in `path`. All of the backup is read and checked
/// before anything is written; the store is there at the end, whole, or not at all. Blocks.
pub fn restore(
    path: &Path,
    store: &Path,
    options: RestoreOptions<'_>,
) -> Result<RestoreReport, RestoreError> {
    let checked = validate(path)?;
    let files = StorePaths::new(store).map_err(io_error(store))?;
    if files.root.exists() {
        return Err(RestoreError::Exists(files.root));
    }
    let unfinished = StorePaths {
        root: files.restoring(),
    };
    let dir = files.root.parent().unwrap_or(&files.root);
    check_free_space(&checked.1, dir)?;
    create_staging_dir(&unfinished.root)?;
    let restored = write(path, &unfinished, options).and_then(|restored| {
        // Between the two readings somebody may have put another file there.
        match (&restored.info, &restored.contents) == (&checked.0, &checked.1) {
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
        // The error that counts is the first one; what is left says what it is by its name.
        let _ = fs::remove_dir_all(&unfinished.root);
    }
    restored
}

/// Reads everything, and looks whether there is a place for it.
fn validate(path: &Path) -> Result<(BackupInfo, BackupContents), RestoreError> {
    let mut decoder = open(path)?;
    let is_table =
        |name: &str| TableName::from_name(name).is_some() || OBSOLETE_TABLES.contains(&name);
    let mut format = None;
    while let Some(block) = decoder.next()? {
        match block {
            Block::Rows { tree, rows } => {
                if !is_table(&tree) {
                    return Err(RestoreError::UnknownContent(format!("a table {tree:?}")));
                }
                for (key, value) in rows {
                    if (tree.as_str(), &key[..]) == ("store", meta::FORMAT_KEY) {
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
    let row = format.ok_or_else(|| decoder.corrupt("no format of the store is in it"))?;
    let format = RowReader::new("store", &row).and_then(|mut reader| reader.u64())?;
    if format > u64::from(FORMAT_VERSION) {
        return Err(RestoreError::UnknownContent(format!(
            "a store of format {format}"
        )));
    }
    Ok((decoder.info().clone(), decoder.contents().clone()))
}

/// Files of the store, and those whose place the caller knows.
fn is_known_file(name: &str) -> bool {
    let is_plain = |name: &str| {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        !name.is_empty() && !name.starts_with('.') && name.bytes().all(good)
    };
    match name.split_once('/') {
        Some(("store", _)) => [SLOTS_FILE, ROSTER_FILE].contains(&name),
        Some((dir, file)) => is_plain(dir) && is_plain(file),
        None => is_plain(name),
    }
}

fn check_free_space(contents: &BackupContents, dir: &Path) -> Result<(), RestoreError> {
    let needed = contents
        .bytes
        .saturating_mul(SPACE_AMPLIFICATION)
        .saturating_add(RESERVE_BYTES);
    let free = free_bytes(dir).map_err(io_error(dir))?;
    if free < needed {
        return Err(RestoreError::DiskFull { needed, free });
    }
    Ok(())
}

/// Not over the remains of another one: it may still be under way.
fn create_staging_dir(unfinished: &Path) -> Result<(), RestoreError> {
    let created = fs::DirBuilder::new().mode(0o700).create(unfinished);
    created.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => RestoreError::Exists(unfinished.to_owned()),
        _ => io_error(unfinished)(source),
    })
}

fn write(
    path: &Path,
    files: &StorePaths,
    options: RestoreOptions<'_>,
) -> Result<RestoreReport, RestoreError> {
    let mut decoder = open(path)?;
    let mut trees = create_store(files)?;
    let mut skipped_meta = BTreeMap::new();
    let mut extra_files = Vec::new();
    while let Some(block) = decoder.next()? {
        match block {
            Block::File { name, content } if !name.starts_with("store/") => {
                extra_files.push((name, content));
            }
            Block::File { .. } => {}
            Block::Rows { tree, rows } => {
                let table =
                    TableName::from_name(&tree).filter(|table| should_restore(*table, options));
                let Some(table) = table else { continue };
                for (key, value) in rows {
                    let is_skipped = options.skip_meta_keys.iter().any(|it| it.as_bytes() == key);
                    let is_meta = table == TableName::Persisted(TableKind::Meta);
                    if is_meta && is_skipped {
                        record_skipped(&mut skipped_meta, &key, value.as_deref())?;
                    } else if !(is_meta && key == SYNCHRONIZED_KEY.as_bytes()) {
                        trees.set_row(table, &key, value.as_deref())?;
                    }
                }
            }
        }
    }
    trees.put_format(&|| {})?;
    trees.close(true)?;
    finish(files).map_err(io_error(&files.root))?;
    Ok(RestoreReport {
        info: decoder.info().clone(),
        contents: decoder.contents().clone(),
        skipped_meta,
        extra_files,
    })
}

/// Remembers a single value that is left out.
fn record_skipped(
    skipped_meta: &mut BTreeMap<String, Vec<u8>>,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), StoreError> {
    let name = String::from_utf8_lossy(key).into_owned();
    match value {
        Some(value) => skipped_meta.insert(name, RowReader::new("meta", value)?.rest().to_vec()),
        None => skipped_meta.remove(&name),
    };
    Ok(())
}

/// The history stays in the backup, and so does what can be read again from where it is kept, or what a
/// store makes anew.
fn should_restore(table: TableName, options: RestoreOptions<'_>) -> bool {
    match table {
        TableName::Persisted(TableKind::Session) => options.include_sessions,
        TableName::Persisted(kind) => {
            !matches!(kind, TableKind::MongoSession | TableKind::Connection)
        }
        TableName::History(_) | TableName::Format => false,
    }
}

/// What is there is all on the disk, and nothing of it is in doubt: it has no history.
fn finish(files: &StorePaths) -> io::Result<()> {
    sync_sled(files)?;
    RunState::write(files, true)
}

fn open(path: &Path) -> Result<Decoder<BufReader<File>>, BackupError> {
    Decoder::new(BufReader::new(File::open(path)?))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io {
        path: path.clone(),
        source,
    }
}
