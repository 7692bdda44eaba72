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

use crate::{book::Record, files::sync_folder, log};

mod snapshot;

const NAME: &str = "orders";
const ARCHIVE: &str = "archive";
/// What is to take the journal's place.
const NEW: &str = "orders.new";
/// Two bits lie between any two of these numbers: one that flips makes none of another.
const FORMAT: &str = "tidings-trader orders 4\n";
/// They knew fewer events; all of them are read still.
const FORMER_FORMATS: [&str; 2] = ["tidings-trader orders 1\n", "tidings-trader orders 2\n"];
/// Disks write so many bytes at once, or a multiple of that.
const SECTOR: u64 = 512;
/// Records that may be written together.
const TOGETHER: usize = 1_000;

/// Why there is no journal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalError {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    #[error("{0} is of another format: a newer version wrote it")]
    Format(PathBuf),
    #[error(
        "line {line} of {path} is damaged. Orders may be missing: compare it with a copy, or move it away \
         and look through your orders at the broker"
    )]
    Damaged { path: PathBuf, line: usize },
}

impl JournalError {
    /// What has failed with this file.
    fn at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io {
            path: path.to_owned(),
            error,
        }
    }
}

/// The disk has failed: nothing more can be relied on.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("orders cannot be written to the disk")]
pub(crate) struct Lost;

/// Accounts with the ids of orders. The id of a removed account's order may be used again.
type OrderKeys = BTreeSet<(String, String)>;

/// What is to be done before somebody goes on.
enum Task {
    Write(Box<Record>),
    Flush,
    /// These orders belong into the archive.
    Archive(OrderKeys),
}

/// Who waits is told whether it was done.
type Waiting = (Task, oneshot::Sender<bool>);

/// Writes, in the order of its calls.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    waiting: Sender<Waiting>,
    path: PathBuf,
    /// Closed once the disk has failed.
    alive: watch::Receiver<()>,
}

impl Journal {
    /// Opens the journal of a folder; gives what it holds.
    pub(crate) fn open(folder: &Path) -> Result<(Self, Vec<Record>), JournalError> {
        let path = folder.join(NAME);
        let failed = JournalError::at(&path);
        fs::create_dir_all(folder).map_err(failed)?;
        let mut file = open(&path).map_err(failed)?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(JournalError::InUse(path));
        }
        let (records, good) = read(&path, &file)?;
        file.set_len(good)
            .and_then(|()| file.seek(io::SeekFrom::End(0)))
            .map_err(failed)?;
        if good == 0 {
            file.write_all(FORMAT.as_bytes()).map_err(failed)?;
        }
        // An earlier version says then that a newer one was here.
        let marked = file.write_all_at(FORMAT.as_bytes(), 0);
        marked.map_err(failed)?;
        file.sync_all().map_err(failed)?;
        sync_folder(folder).map_err(failed)?;
        let (waiting, queue) = channel();
        let (living, alive) = watch::channel(());
        let folder = folder.to_owned();
        let write = move || {
            if let Err(error) = write_all(file, &folder, &queue) {
                log::say(format_args!("orders cannot be written: {error}"));
            }
            drop(living);
        };
        thread::Builder::new()
            .name("journal".into())
            .spawn(write)
            .map_err(failed)?;
        let journal = Self {
            waiting,
            path: path.clone(),
            alive,
        };
        Ok((journal, records))
    }

    /// Writes a record. It takes its place now, and is on the disk once the future is ready.
    pub(crate) fn write(&self, record: Record) -> impl Future<Output = Result<(), Lost>> + use<> {
        let written = self.put(Task::Write(Box::new(record)));
        async { written.await.map(drop) }
    }

    /// Ready once all is on the disk that was written before.
    pub(crate) fn flushed(&self) -> impl Future<Output = Result<(), Lost>> + use<> {
        let flushed = self.put(Task::Flush);
        async { flushed.await.map(drop) }
    }

    /// Moves orders to the archive; says whether the disk has allowed it.
    pub(crate) fn archive(
        &self,
        orders: OrderKeys,
    ) -> impl Future<Output = Result<bool, Lost>> + use<> {
        self.put(Task::Archive(orders))
    }

    fn put(&self, task: Task) -> impl Future<Output = Result<bool, Lost>> + use<> {
        let (done, ready) = oneshot::channel();
        // Without a thread that writes, nobody answers.
        let _ = self.waiting.send((task, done));
        async { ready.await.map_err(|_| Lost) }
    }

    /// Ready if the disk fails.
    pub(crate) async fn failed(&self) {
        let _ = self.alive.clone().changed().await;
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Reads all records; says how many bytes they take.
fn read(path: &Path, file: &File) -> Result<(Vec<Record>, u64), JournalError> {
    let mut lines = BufReader::new(file);
    let (mut records, mut good) = (Vec::new(), 0);
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let read = lines.read_until(b'\n', &mut line);
        let length = read.map_err(JournalError::at(path))?;
        if length == 0 {
            break;
        }
        let path = path.to_owned();
        match line.strip_suffix(b"\n") {
            None if number > 1 || FORMAT.as_bytes().starts_with(&line) => {
                log::say(format_args!(
                    "{} was cut short in line {number}; its last write is dropped",
                    path.display()
                ));
                break;
            }
            Some(_) if number == 1 && is_format(&line) => {}
            _ if number == 1 => return Err(JournalError::Format(path)),
            whole => match whole.and_then(parse) {
                Some(found) => records.extend(found),
                None if lacks_blocks(&line, good) && is_last(&mut lines) => {
                    log::say(format_args!(
                        "{} lacks a part of line {number}, its last one; that write is dropped",
                        path.display()
                    ));
                    break;
                }
                None => return Err(JournalError::Damaged { path, line: number }),
            },
        }
        good += length as u64;
    }
    Ok((records, good))
}

fn is_format(line: &[u8]) -> bool {
    let all = FORMER_FORMATS.iter().chain([&FORMAT]);
    all.into_iter().any(|format| line == format.as_bytes())
}

/// Whether whole blocks of a line that begins there were never written: they read as zeros, which no record has.
fn lacks_blocks(line: &[u8], begin: u64) -> bool {
    let first = (SECTOR - begin % SECTOR) as usize;
    let (first, rest) = line.split_at(first.min(line.len()));
    // The last one has the end of the line.
    let (rest, _) = rest.as_chunks::<{ SECTOR as usize }>();
    let is_blank = |block: &[u8]| !block.is_empty() && block.iter().all(|byte| *byte == 0);
    is_blank(first) || rest.iter().any(|block| is_blank(block))
}

fn is_last(lines: &mut impl BufRead) -> bool {
    lines.fill_buf().is_ok_and(<[u8]>::is_empty)
}

fn parse(line: &[u8]) -> Option<Vec<Record>> {
    let (sum, json) = line.split_at_checked(9)?;
    let is_whole = sum == format!("{:08x} ", crc32fast::hash(json)).as_bytes();
    is_whole.then(|| serde_json::from_slice(json).ok())?
}

fn write_all(mut file: File, folder: &Path, queue: &Receiver<Waiting>) -> io::Result<()> {
    while let Ok(first) = queue.recv() {
        let all = std::iter::once(first).chain(queue.try_iter().take(TOGETHER));
        let (tasks, waiting): (Vec<_>, Vec<_>) = all.unzip();
        let mut records = Vec::new();
        let mut old = BTreeSet::new();
        for task in tasks {
            match task {
                Task::Write(record) => records.push(*record),
                Task::Flush => {}
                Task::Archive(orders) => old.extend(orders),
            }
        }
        if !records.is_empty() {
            file.write_all(&line(&records)?)?;
            file.sync_data()?;
        }
        let mut is_done = true;
        if !old.is_empty() {
            match archive(&file, folder, &old) {
                Ok(new) => {
                    file = new;
                    // Until then, the old one may come back.
                    sync_folder(folder)?;
                }
                // It only grows.
                Err(error) => {
                    log::say(format_args!("old orders stay in the journal: {error}"));
                    is_done = false;
                }
            }
        }
        for done in waiting {
            // Whoever asked may have left.
            let _ = done.send(is_done);
        }
    }
    Ok(())
}

fn line(records: &[Record]) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(records)?;
    let mut line = format!("{:08x} ", crc32fast::hash(&json)).into_bytes();
    line.extend(json);
    line.push(b'\n');
    Ok(line)
}

/// Moves orders from the journal to the archive; gives the journal without them.
fn archive(mut journal: &File, folder: &Path, orders: &OrderKeys) -> io::Result<File> {
    journal.rewind()?;
    let broken = |error: JournalError| io::Error::other(error.to_string());
    let records = read(&folder.join(NAME), journal).map_err(broken);
    journal.seek(io::SeekFrom::End(0))?;
    let is_old = |record: &Record| orders.contains(&(record.account.clone(), record.order.clone()));
    let (old, kept): (Vec<Record>, Vec<Record>) = records?.0.into_iter().partition(is_old);

    let path = folder.join(ARCHIVE);
    let mut file = open(&path)?;
    // Its last write may have been cut short.
    let good = last_end(&file)?;
    file.set_len(good)?;
    append(&mut file, &old)?;
    let path = folder.join(NEW);
    let mut new = open(&path)?;
    new.set_len(0)?;
    append(&mut new, &kept)?;
    flock(&new, FlockOperation::NonBlockingLockExclusive)?;
    fs::rename(path, folder.join(NAME))?;
    Ok(new)
}

/// Where the last whole line ends.
fn last_end(file: &File) -> io::Result<u64> {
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
fn append(file: &mut File, records: &[Record]) -> io::Result<()> {
    if file.seek(io::SeekFrom::End(0))? == 0 {
        file.write_all(FORMAT.as_bytes())?;
    }
    for records in records.chunks(TOGETHER) {
        file.write_all(&line(records)?)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests;
