//! The history of rooms: a log of files that go as a whole, and in memory where its rows stand in them.
//!
//! | module | what it is |
//! |---|---|
//! | `record` | PURE: what the files are made of |
//! | `scan` | reads a file |
//! | `load` | what a journal's folder held when it was opened |
//! | `tidy` | rows that still count move on, then the oldest file goes |
//! | `syncer` | takes to the disk what was written, in the background |
//! | `index` | the tables: where the values stand |
//!
//! A change is written behind all others, and nothing is ever written over. So a write costs one
//! system call for all that is waiting, no lock, and no other thread; and a row that ended costs
//! nothing until the file that holds it goes. When files hold more that ended than counts, the oldest
//! is read again, the rows in it that count are written anew, and it is removed: a little after each
//! group of calls, so that none waits for it.
//!
//! **Invariant:** files go in the order in which they were written. What says that a row was removed
//! goes after the row.

mod compact;
pub(crate) mod index;
mod load;
mod record;
mod scan;
pub(crate) mod syncer;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::{create_private_dir, remove_dir_if_exists};
use compact::Compaction;
pub(crate) use load::{LoadError, RecoveryMode};
use record::MAGIC;
pub(crate) use record::RowWrite;
use syncer::{SyncedFile, Syncer};

/// A file that is longer gets a successor. Tests see more of them.
const MAX_SEGMENT_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Bytes that may wait to be written before the calls that wait for them are done.
const MAX_PENDING_BYTES: usize = 1 << 20;

/// Where a value stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The number of the file.
    pub(crate) segment: u32,
    /// How many bytes stand before it.
    pub(crate) offset: u32,
}

/// The rows of a journal, as they are in memory.
pub(crate) trait JournalIndex {
    /// Makes a change that stands at `place`. Says how long the value was that does not count any
    /// more, if there was one.
    fn apply(&mut self, write: RowWrite<'_>, position: Position) -> Option<usize>;

    /// Whether a row still is what stands at `place`.
    fn is_live(&self, write: RowWrite<'_>, position: Position) -> bool;

    /// A row that counts was written anew at `place`.
    fn relocate(&mut self, write: RowWrite<'_>, position: Position);
}

/// One of the files.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u32,
    length: u64,
}

/// Rows, and what they take on the disk.
pub(crate) struct SizedIndex<R> {
    pub(crate) rows: R,
    /// Bytes of rows that count.
    live_bytes: u64,
}

/// A journal that is open.
pub(crate) struct Journal<R> {
    index: SizedIndex<R>,
    dir: PathBuf,
    /// The files that are complete, oldest first.
    sealed: VecDeque<Segment>,
    /// The one that is written to, without what is pending.
    active: Segment,
    file: Arc<SyncedFile>,
    /// What is to be written next, at the end of the last file.
    pending: Vec<u8>,
    compaction: Option<Compaction>,
    /// Bytes written since the last step of tidying.
    written_since_compaction: u64,
    syncer: Syncer,
}

impl<R: JournalIndex> SizedIndex<R> {
    fn new(rows: R) -> Self {
        Self {
            rows,
            live_bytes: 0,
        }
    }

    fn apply(&mut self, write: RowWrite<'_>, position: Position) {
        let key = write.key.len();
        if let Some(value) = self.rows.apply(write, position) {
            self.live_bytes -= record::encoded_len(key, value);
        }
        if let Some(value) = write.value {
            self.live_bytes += record::encoded_len(key, value.len());
        }
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Makes a new one in the place of whatever a start that was cut short has left.
    pub(crate) fn create(dir: &Path, rows: R, syncer: Syncer) -> io::Result<Self> {
        remove_dir_if_exists(dir)?;
        create_private_dir(dir)?;
        syncer.sync_parent(dir);
        let (active, file) = create_segment(dir, 1, &syncer)?;
        Ok(Self::new(
            dir,
            SizedIndex::new(rows),
            VecDeque::new(),
            active,
            file,
            syncer,
        ))
    }

    fn new(
        dir: &Path,
        index: SizedIndex<R>,
        sealed: VecDeque<Segment>,
        active: Segment,
        file: Arc<SyncedFile>,
        syncer: Syncer,
    ) -> Self {
        Self {
            index,
            dir: dir.to_owned(),
            sealed,
            active,
            file,
            pending: Vec::new(),
            compaction: None,
            written_since_compaction: 0,
            syncer,
        }
    }

    /// The rows as they are now.
    pub(crate) fn rows(&self) -> &R {
        &self.index.rows
    }

    /// Makes changes that are kept all together or not at all. They are on their way to the disk
    /// after the next [`Journal::flush`].
    pub(crate) fn commit(&mut self, writes: &[RowWrite<'_>]) -> io::Result<()> {
        let positions = self.append(writes)?;
        for (write, position) in writes.iter().zip(positions) {
            self.index.apply(*write, position);
        }
        Ok(())
    }

    /// Writes a record; says where its values stand.
    fn append(&mut self, writes: &[RowWrite<'_>]) -> io::Result<Vec<Position>> {
        let start = self.begin_record()?;
        let positions = writes.iter().map(|write| self.put(*write));
        let positions = positions.collect::<io::Result<_>>()?;
        record::end(&mut self.pending, start);
        Ok(positions)
    }

    /// Begins a record, in a new file if this one is long enough.
    fn begin_record(&mut self) -> io::Result<usize> {
        if self.pending.len() >= MAX_PENDING_BYTES {
            self.flush()?;
        }
        if self.active.length + self.pending.len() as u64 >= MAX_SEGMENT_BYTES {
            self.flush()?;
            let (next, file) = create_segment(&self.dir, self.active.number + 1, &self.syncer)?;
            self.sealed.push_back(self.active);
            (self.active, self.file) = (next, file);
        }
        Ok(record::begin(&mut self.pending))
    }

    /// Adds a write to the record that was begun; says where its value stands.
    fn put(&mut self, write: RowWrite<'_>) -> io::Result<Position> {
        let offset = self.active.length + record::put(&mut self.pending, write) as u64;
        let offset = u32::try_from(offset).map_err(io::Error::other)?;
        let segment = self.active.number;
        Ok(Position { segment, offset })
    }

    /// Hands what is pending to the system: it survives the death of the process.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.file.write(&self.pending, self.active.length)?;
        self.syncer.sync(&self.file);
        self.active.length += self.pending.len() as u64;
        self.written_since_compaction += self.pending.len() as u64;
        self.pending.clear();
        self.pending.shrink_to(MAX_PENDING_BYTES);
        Ok(())
    }

    /// Reads a value.
    pub(crate) fn read(&self, position: Position, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let offset = u64::from(position.offset);
        if position.segment != self.active.number {
            SyncedFile::new(std::fs::File::open(self.path(position.segment))?)
                .read(&mut bytes, offset)?;
        } else if offset < self.active.length {
            self.file.read(&mut bytes, offset)?;
        } else {
            let from = (offset - self.active.length) as usize;
            bytes.copy_from_slice(&self.pending[from..from + length]);
        }
        Ok(bytes)
    }

    /// Bytes of all files.
    fn length(&self) -> u64 {
        let sealed: u64 = self.sealed.iter().map(|segment| segment.length).sum();
        sealed + self.active.length + self.pending.len() as u64
    }

    fn path(&self, number: u32) -> PathBuf {
        path(&self.dir, number)
    }
}

/// Makes a file to write to.
fn create_segment(
    dir: &Path,
    number: u32,
    syncer: &Syncer,
) -> io::Result<(Segment, Arc<SyncedFile>)> {
    let path = path(dir, number);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = SyncedFile::new(options.open(&path)?);
    file.write(MAGIC, 0)?;
    syncer.sync_parent(&path);
    syncer.sync(&file);
    let length = MAGIC.len() as u64;
    Ok((Segment { number, length }, file))
}

/// Names sort by number.
fn path(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("{number:010}"))
}
