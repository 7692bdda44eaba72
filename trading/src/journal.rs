//! Write-ahead journal of order events. Each event is durable before anything acts on it.
//!
//! The file `orders` starts with a header line that names the format. Each further line is one
//! batch of records: a hexadecimal CRC-32, a space, and JSON. A crash during the last write leaves
//! a line without its newline, or with missing sectors, since those reach the disk in any order.
//! Nothing has acted on such a line, so it is dropped. Any other corruption aborts startup.
//!
//! Compaction moves finished orders to the file `archive`, which has the same format and is read
//! only for order histories and statements.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Seek, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, Sender, channel},
    thread,
};

use tidings_common::files::{create_dir_durably, sync_dir};
use tokio::sync::{oneshot, watch};

use crate::{book::JournalRecord, restore};

mod snapshot;

const JOURNAL_FILE: &str = "orders";
const ARCHIVE_FILE: &str = "archive";
/// Temporary file that replaces the journal after compaction.
const COMPACTION_TEMP_FILE: &str = "orders.new";
/// First line of the journal. Versions are numbered 1, 2, 4, 8 so that a single flipped bit cannot
/// turn one valid version into another.
const FORMAT_HEADER_LINE: &str = "tidings-trader orders 8\n";
/// Headers of earlier versions, which had fewer event types and are still readable.
const LEGACY_HEADERS: [&str; 3] = [
    "tidings-trader orders 1\n",
    "tidings-trader orders 2\n",
    "tidings-trader orders 4\n",
];
/// Smallest unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;
/// Maximum number of records per write.
const MAX_BATCH_RECORDS: usize = 1_000;

/// Error from opening the journal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalOpenError {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0} is in use by another process")]
    LockedByAnotherProcess(PathBuf),
    #[error("{0} has an unknown format: a newer version may have written it")]
    UnknownFormat(PathBuf),
    #[error(
        "line {line} of {path} is damaged. Orders may be missing: compare the file with a backup, \
         or move it away and review your orders at the broker"
    )]
    Corrupt { path: PathBuf, line: usize },
}

impl JournalOpenError {
    /// Returns a closure that wraps an I/O error with `path`.
    fn io_error_mapper(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io {
            path: path.to_owned(),
            error,
        }
    }
}

/// A journal write failed, so no further event can be made durable.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("orders cannot be written to the disk")]
pub(crate) struct JournalWriteError;

/// Pairs of account name and order id. Ids alone are not unique, since those of a removed account
/// can be reused.
type AccountAndOrderIds = BTreeSet<(String, String)>;

/// Command for the writer thread.
enum WriterCommand {
    WriteRecord(Box<JournalRecord>),
    Flush,
    /// Compacts the journal by moving these orders to the archive.
    ArchiveOrders(AccountAndOrderIds),
}

/// A command and the channel that reports whether it succeeded.
type QueuedCommand = (WriterCommand, oneshot::Sender<bool>);

/// Handle to the journal's writer thread. Records are written in call order.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    command_sender: Sender<QueuedCommand>,
    path: PathBuf,
    /// Channel that closes when the writer thread stops after a disk failure.
    writer_stopped_receiver: watch::Receiver<()>,
}

impl Journal {
    /// Opens the journal in `dir`, and returns it with its records.
    pub(crate) fn open(dir: &Path) -> Result<(Self, Vec<JournalRecord>), JournalOpenError> {
        let path = dir.join(JOURNAL_FILE);
        let failed = JournalOpenError::io_error_mapper(&path);
        create_dir_durably(dir).map_err(failed)?;
        let mut file = open_or_create_file(&path).map_err(failed)?;
        if file.try_lock().is_err() {
            return Err(JournalOpenError::LockedByAnotherProcess(path));
        }
        let (records, valid_len) = read_records(&path, &file)?;
        restore::record_if_copied(dir, &file).map_err(failed)?;
        file.set_len(valid_len)
            .and_then(|()| file.seek(io::SeekFrom::End(0)))
            .map_err(failed)?;
        if valid_len == 0 {
            file.write_all(FORMAT_HEADER_LINE.as_bytes())
                .map_err(failed)?;
        }
        // Upgrade the header, so that older versions refuse the file.
        let marked = file.write_all_at(FORMAT_HEADER_LINE.as_bytes(), 0);
        marked.map_err(failed)?;
        file.sync_all().map_err(failed)?;
        sync_dir(dir).map_err(failed)?;
        let (command_sender, queue) = channel();
        let (alive_tx, writer_stopped_receiver) = watch::channel(());
        let dir = dir.to_owned();
        let write = move || {
            if let Err(error) = run_writer(file, &dir, &queue) {
                tracing::error!("failed to write the order journal: {error}");
            }
            drop(alive_tx);
        };
        thread::Builder::new()
            .name("journal".into())
            .spawn(write)
            .map_err(failed)?;
        let journal = Self {
            command_sender,
            path: path.clone(),
            writer_stopped_receiver,
        };
        Ok((journal, records))
    }

    /// Queues a record immediately. The future resolves once the record is durable.
    pub(crate) fn write(
        &self,
        record: JournalRecord,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        let written = self.enqueue_command(WriterCommand::WriteRecord(Box::new(record)));
        async { written.await.map(drop) }
    }

    /// Resolves once all previously queued records are durable.
    pub(crate) fn wait_until_flushed(
        &self,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        let flushed = self.enqueue_command(WriterCommand::Flush);
        async { flushed.await.map(drop) }
    }

    /// Compacts the journal by moving orders to the archive. Resolves to `false` if that failed but
    /// the journal is still usable.
    pub(crate) fn archive_orders(
        &self,
        orders: AccountAndOrderIds,
    ) -> impl Future<Output = Result<bool, JournalWriteError>> + use<> {
        self.enqueue_command(WriterCommand::ArchiveOrders(orders))
    }

    fn enqueue_command(
        &self,
        task: WriterCommand,
    ) -> impl Future<Output = Result<bool, JournalWriteError>> + use<> {
        let (done, ready) = oneshot::channel();
        // If the writer thread is gone, the sender is dropped and the future fails.
        let _ = self.command_sender.send((task, done));
        async { ready.await.map_err(|_| JournalWriteError) }
    }

    /// Resolves when a journal write has failed.
    pub(crate) async fn wait_for_failure(&self) {
        let _ = self.writer_stopped_receiver.clone().changed().await;
    }
}

fn open_or_create_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Reads all records. Also returns the length of the file's valid prefix.
fn read_records(path: &Path, file: &File) -> Result<(Vec<JournalRecord>, u64), JournalOpenError> {
    let mut lines = BufReader::new(file);
    let (mut records, mut valid_len) = (Vec::new(), 0);
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let read = lines.read_until(b'\n', &mut line);
        let length = read.map_err(JournalOpenError::io_error_mapper(path))?;
        if length == 0 {
            break;
        }
        let path = path.to_owned();
        match line.strip_suffix(b"\n") {
            None if number > 1 || FORMAT_HEADER_LINE.as_bytes().starts_with(&line) => {
                tracing::warn!(
                    "{} is truncated in line {number}; dropping its last write",
                    path.display()
                );
                break;
            }
            Some(_) if number == 1 && is_known_header(&line) => {}
            _ if number == 1 => return Err(JournalOpenError::UnknownFormat(path)),
            whole => match whole.and_then(decode_line) {
                Some(found) => records.extend(found),
                None if has_unwritten_sectors(&line, valid_len) && is_at_eof(&mut lines) => {
                    tracing::warn!(
                        "{} has a torn write in line {number}, its last; dropping that write",
                        path.display()
                    );
                    break;
                }
                None => return Err(JournalOpenError::Corrupt { path, line: number }),
            },
        }
        valid_len += length as u64;
    }
    Ok((records, valid_len))
}

fn is_known_header(line: &[u8]) -> bool {
    let all = LEGACY_HEADERS.iter().chain([&FORMAT_HEADER_LINE]);
    all.into_iter().any(|format| line == format.as_bytes())
}

/// Returns whether a line at file offset `begin` contains unwritten sectors. They read as zeros,
/// which no record contains.
fn has_unwritten_sectors(line: &[u8], begin: u64) -> bool {
    let first = (SECTOR_BYTES - begin % SECTOR_BYTES) as usize;
    let (first, rest) = line.split_at(first.min(line.len()));
    // Skip the final partial sector, which holds the newline.
    let (rest, _) = rest.as_chunks::<{ SECTOR_BYTES as usize }>();
    let is_blank = |block: &[u8]| !block.is_empty() && block.iter().all(|byte| *byte == 0);
    is_blank(first) || rest.iter().any(|block| is_blank(block))
}

fn is_at_eof(lines: &mut impl BufRead) -> bool {
    lines.fill_buf().is_ok_and(<[u8]>::is_empty)
}

fn decode_line(line: &[u8]) -> Option<Vec<JournalRecord>> {
    let (checksum, json) = line.split_at_checked(9)?;
    let is_intact = checksum == format!("{:08x} ", crc32fast::hash(json)).as_bytes();
    is_intact.then(|| serde_json::from_slice(json).ok())?
}

fn run_writer(mut file: File, dir: &Path, queue: &Receiver<QueuedCommand>) -> io::Result<()> {
    while let Ok(first) = queue.recv() {
        let all = std::iter::once(first).chain(queue.try_iter().take(MAX_BATCH_RECORDS));
        let (tasks, waiters): (Vec<_>, Vec<_>) = all.unzip();
        let mut records = Vec::new();
        let mut old = BTreeSet::new();
        for task in tasks {
            match task {
                WriterCommand::WriteRecord(record) => records.push(*record),
                WriterCommand::Flush => {}
                WriterCommand::ArchiveOrders(orders) => old.extend(orders),
            }
        }
        if !records.is_empty() {
            file.write_all(&encode_line(&records)?)?;
            file.sync_data()?;
        }
        let mut is_done = true;
        if !old.is_empty() {
            match move_orders_to_archive(&file, dir, &old) {
                Ok(new) => {
                    file = new;
                    // Until the directory is synced, a crash could bring back the old journal.
                    sync_dir(dir)?;
                }
                // Not fatal: the journal just keeps growing.
                Err(error) => {
                    tracing::warn!(
                        "journal compaction failed, so old orders stay in the journal: {error}"
                    );
                    is_done = false;
                }
            }
        }
        for done in waiters {
            // The caller may have stopped waiting.
            let _ = done.send(is_done);
        }
    }
    Ok(())
}

fn encode_line(records: &[JournalRecord]) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(records)?;
    let mut encoded_line = format!("{:08x} ", crc32fast::hash(&json)).into_bytes();
    encoded_line.extend(json);
    encoded_line.push(b'\n');
    Ok(encoded_line)
}

/// Moves orders from the journal to the archive. Returns the compacted journal file.
fn move_orders_to_archive(
    mut journal: &File,
    dir: &Path,
    orders: &AccountAndOrderIds,
) -> io::Result<File> {
    journal.rewind()?;
    let broken = |error: JournalOpenError| io::Error::other(error.to_string());
    let records = read_records(&dir.join(JOURNAL_FILE), journal).map_err(broken);
    journal.seek(io::SeekFrom::End(0))?;
    let is_old = |record: &JournalRecord| {
        orders.contains(&(record.account_name.clone(), record.order_id.clone()))
    };
    let (old, retained): (Vec<JournalRecord>, Vec<JournalRecord>) =
        records?.0.into_iter().partition(is_old);

    let path = dir.join(ARCHIVE_FILE);
    let mut file = open_or_create_file(&path)?;
    // The archive's last write may have been torn.
    let valid_len = last_complete_line_end(&file)?;
    file.set_len(valid_len)?;
    append_records(&mut file, &old)?;
    // A new archive must be on disk before its orders leave the journal.
    sync_dir(dir)?;
    let path = dir.join(COMPACTION_TEMP_FILE);
    let mut new = open_or_create_file(&path)?;
    new.set_len(0)?;
    append_records(&mut new, &retained)?;
    new.try_lock()?;
    fs::rename(path, dir.join(JOURNAL_FILE))?;
    Ok(new)
}

/// Returns the offset just past the last complete line.
fn last_complete_line_end(file: &File) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut block = [0; 1 << 16];
    while end > 0 {
        let begin = end.saturating_sub(block.len() as u64);
        let part = &mut block[..(end - begin) as usize];
        file.read_exact_at(part, begin)?;
        if let Some(at) = part.iter().rposition(|byte| *byte == b'\n') {
            return Ok(begin + at as u64 + 1);
        }
        end = begin;
    }
    Ok(0)
}

/// Appends records in batches and fsyncs. Writes the header if the file is empty.
fn append_records(file: &mut File, records: &[JournalRecord]) -> io::Result<()> {
    if file.seek(io::SeekFrom::End(0))? == 0 {
        file.write_all(FORMAT_HEADER_LINE.as_bytes())?;
    }
    for records in records.chunks(MAX_BATCH_RECORDS) {
        file.write_all(&encode_line(records)?)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests;
