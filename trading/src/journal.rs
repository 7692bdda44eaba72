//! The journal of orders: an event is on the disk before anything follows from it.
//!
//! The file `orders` begins with a line that names its format. Each further line holds the records that were
//! written together: their CRC-32 in hexadecimal, a space, and JSON. If the machine dies while the last line
//! is written, it has no end, or lacks some of its blocks, as these reach the disk in any order. Nothing has followed
//! from it: it is dropped. Any other damage ends the start.
//!
//! What nobody waits for any more moves to the file `archive`, which is written the same way and read only for
//! the story of an order.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Seek, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, Sender, channel},
    thread,
};

use rustix::fs::{FlockOperation, flock};
use tokio::sync::{oneshot, watch};

use crate::{book::JournalRecord, files::sync_dir, log};

mod snapshot;

const JOURNAL_FILE: &str = "orders";
const ARCHIVE_FILE: &str = "archive";
/// What is to take the journal's place.
const COMPACTION_TEMP_FILE: &str = "orders.new";
/// Two bits lie between any two of these numbers: one that flips makes none of another.
const HEADER: &str = "tidings-trader orders 4\n";
/// They knew fewer events; all of them are read still.
const LEGACY_HEADERS: [&str; 2] = ["tidings-trader orders 1\n", "tidings-trader orders 2\n"];
/// Disks write so many bytes at once, or a multiple of that.
const SECTOR_BYTES: u64 = 512;
/// Records that may be written together.
const MAX_BATCH_RECORDS: usize = 1_000;

/// Why there is no journal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalError {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    #[error("{0} is of another format: a newer version wrote it")]
    UnknownFormat(PathBuf),
    #[error(
        "line {line} of {path} is damaged. Orders may be missing: compare it with a copy, or move it away \
         and look through your orders at the broker"
    )]
    Corrupt { path: PathBuf, line: usize },
}

impl JournalError {
    /// What has failed with this file.
    fn io_at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io {
            path: path.to_owned(),
            error,
        }
    }
}

/// The disk has failed: nothing more can be relied on.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("orders cannot be written to the disk")]
pub(crate) struct JournalWriteError;

/// Accounts with the ids of orders. The id of a removed account's order may be used again.
type OrderKeys = BTreeSet<(String, String)>;

/// What is to be done before somebody goes on.
enum WriterCommand {
    Write(Box<JournalRecord>),
    Flush,
    /// These orders belong into the archive.
    Archive(OrderKeys),
}

/// Who waits is told whether it was done.
type QueuedCommand = (WriterCommand, oneshot::Sender<bool>);

/// Writes, in the order of its calls.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    commands: Sender<QueuedCommand>,
    path: PathBuf,
    /// Closed once the disk has failed.
    writer_alive: watch::Receiver<()>,
}

impl Journal {
    /// Opens the journal of a folder; gives what it holds.
    pub(crate) fn open(dir: &Path) -> Result<(Self, Vec<JournalRecord>), JournalError> {
        let path = dir.join(JOURNAL_FILE);
        let failed = JournalError::io_at(&path);
        fs::create_dir_all(dir).map_err(failed)?;
        let mut file = open(&path).map_err(failed)?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(JournalError::InUse(path));
        }
        let (records, valid_len) = read_records(&path, &file)?;
        file.set_len(valid_len)
            .and_then(|()| file.seek(io::SeekFrom::End(0)))
            .map_err(failed)?;
        if valid_len == 0 {
            file.write_all(HEADER.as_bytes()).map_err(failed)?;
        }
        // An earlier version says then that a newer one was here.
        let marked = file.write_all_at(HEADER.as_bytes(), 0);
        marked.map_err(failed)?;
        file.sync_all().map_err(failed)?;
        sync_dir(dir).map_err(failed)?;
        let (commands, queue) = channel();
        let (alive_tx, writer_alive) = watch::channel(());
        let dir = dir.to_owned();
        let write = move || {
            if let Err(error) = run_writer(file, &dir, &queue) {
                log::write(format_args!("orders cannot be written: {error}"));
            }
            drop(alive_tx);
        };
        thread::Builder::new()
            .name("journal".into())
            .spawn(write)
            .map_err(failed)?;
        let journal = Self {
            commands,
            path: path.clone(),
            writer_alive,
        };
        Ok((journal, records))
    }

    /// Writes a record. It takes its place now, and is on the disk once the future is ready.
    pub(crate) fn write(
        &self,
        record: JournalRecord,
    ) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        let written = self.enqueue(WriterCommand::Write(Box::new(record)));
        async { written.await.map(drop) }
    }

    /// Ready once all is on the disk that was written before.
    pub(crate) fn flushed(&self) -> impl Future<Output = Result<(), JournalWriteError>> + use<> {
        let flushed = self.enqueue(WriterCommand::Flush);
        async { flushed.await.map(drop) }
    }

    /// Moves orders to the archive; says whether the disk has allowed it.
    pub(crate) fn archive(
        &self,
        orders: OrderKeys,
    ) -> impl Future<Output = Result<bool, JournalWriteError>> + use<> {
        self.enqueue(WriterCommand::Archive(orders))
    }

    fn enqueue(
        &self,
        task: WriterCommand,
    ) -> impl Future<Output = Result<bool, JournalWriteError>> + use<> {
        let (done, ready) = oneshot::channel();
        // Without a thread that writes, nobody answers.
        let _ = self.commands.send((task, done));
        async { ready.await.map_err(|_| JournalWriteError) }
    }

    /// Ready if the disk fails.
    pub(crate) async fn wait_for_failure(&self) {
        let _ = self.writer_alive.clone().changed().await;
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Reads all records; says how many bytes they take.
fn read_records(path: &Path, file: &File) -> Result<(Vec<JournalRecord>, u64), JournalError> {
    let mut lines = BufReader::new(file);
    let (mut records, mut valid_len) = (Vec::new(), 0);
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let read = lines.read_until(b'\n', &mut line);
        let length = read.map_err(JournalError::io_at(path))?;
        if length == 0 {
            break;
        }
        let path = path.to_owned();
        match line.strip_suffix(b"\n") {
            None if number > 1 || HEADER.as_bytes().starts_with(&line) => {
                log::write(format_args!(
                    "{} was cut short in line {number}; its last write is dropped",
                    path.display()
                ));
                break;
            }
            Some(_) if number == 1 && is_known_header(&line) => {}
            _ if number == 1 => return Err(JournalError::UnknownFormat(path)),
            whole => match whole.and_then(decode_line) {
                Some(found) => records.extend(found),
                None if has_unwritten_sectors(&line, valid_len) && is_at_eof(&mut lines) => {
                    log::write(format_args!(
                        "{} lacks a part of line {number}, its last one; that write is dropped",
                        path.display()
                    ));
                    break;
                }
                None => return Err(JournalError::Corrupt { path, line: number }),
            },
        }
        valid_len += length as u64;
    }
    Ok((records, valid_len))
}

fn is_known_header(line: &[u8]) -> bool {
    let all = LEGACY_HEADERS.iter().chain([&HEADER]);
    all.into_iter().any(|format| line == format.as_bytes())
}

/// Whether whole blocks of a line that begins there were never written: they read as zeros, which no record has.
fn has_unwritten_sectors(line: &[u8], begin: u64) -> bool {
    let first = (SECTOR_BYTES - begin % SECTOR_BYTES) as usize;
    let (first, rest) = line.split_at(first.min(line.len()));
    // The last one has the end of the line.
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
                WriterCommand::Write(record) => records.push(*record),
                WriterCommand::Flush => {}
                WriterCommand::Archive(orders) => old.extend(orders),
            }
        }
        if !records.is_empty() {
            file.write_all(&encoded_line(&records)?)?;
            file.sync_data()?;
        }
        let mut is_done = true;
        if !old.is_empty() {
            match archive(&file, dir, &old) {
                Ok(new) => {
                    file = new;
                    // Until then, the old one may come back.
                    sync_dir(dir)?;
                }
                // It only grows.
                Err(error) => {
                    log::write(format_args!("old orders stay in the journal: {error}"));
                    is_done = false;
                }
            }
        }
        for done in waiters {
            // Whoever asked may have left.
            let _ = done.send(is_done);
        }
    }
    Ok(())
}

fn encoded_line(records: &[JournalRecord]) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(records)?;
    let mut encoded_line = format!("{:08x} ", crc32fast::hash(&json)).into_bytes();
    encoded_line.extend(json);
    encoded_line.push(b'\n');
    Ok(encoded_line)
}

/// Moves orders from the journal to the archive; gives the journal without them.
fn archive(mut journal: &File, dir: &Path, orders: &OrderKeys) -> io::Result<File> {
    journal.rewind()?;
    let broken = |error: JournalError| io::Error::other(error.to_string());
    let records = read_records(&dir.join(JOURNAL_FILE), journal).map_err(broken);
    journal.seek(io::SeekFrom::End(0))?;
    let is_old =
        |record: &JournalRecord| orders.contains(&(record.account.clone(), record.order.clone()));
    let (old, retained): (Vec<JournalRecord>, Vec<JournalRecord>) =
        records?.0.into_iter().partition(is_old);

    let path = dir.join(ARCHIVE_FILE);
    let mut file = open(&path)?;
    // Its last write may have been cut short.
    let valid_len = last_line_end(&file)?;
    file.set_len(valid_len)?;
    append_records(&mut file, &old)?;
    let path = dir.join(COMPACTION_TEMP_FILE);
    let mut new = open(&path)?;
    new.set_len(0)?;
    append_records(&mut new, &retained)?;
    flock(&new, FlockOperation::NonBlockingLockExclusive)?;
    fs::rename(path, dir.join(JOURNAL_FILE))?;
    Ok(new)
}

/// Where the last whole line ends.
fn last_line_end(file: &File) -> io::Result<u64> {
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

/// Writes records at the end of a file, in a few lines.
fn append_records(file: &mut File, records: &[JournalRecord]) -> io::Result<()> {
    if file.seek(io::SeekFrom::End(0))? == 0 {
        file.write_all(HEADER.as_bytes())?;
    }
    for records in records.chunks(MAX_BATCH_RECORDS) {
        file.write_all(&encoded_line(records)?)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests;
