//! The room history's storage: an append-only log of segment files, with an in-memory index.
//!
//! | module | purpose |
//! |---|---|
//! | `record` | PURE: the record format |
//! | `scan` | reads one segment |
//! | `load` | replay and crash recovery on open |
//! | `compact` | compaction: moves live rows forward, then deletes the oldest segment |
//! | `syncer` | background fsync |
//! | `index` | the history tables' index of value positions |
//!
//! Changes are appended and nothing is overwritten. A flush therefore costs one system call for all
//! pending writes, without locks or other threads, and a dead row costs nothing until its segment is
//! deleted. When the segments hold more dead than live data, compaction rewrites the live rows of the
//! oldest one and deletes it. It runs in small steps between group commits, so no call waits for it.
//!
//! **Invariant:** segments are deleted in the order in which they were written, so a tombstone is never
//! deleted before its row.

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

/// Size at which a new segment is started. Small in tests, so that they see many segments.
const MAX_SEGMENT_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Buffered bytes at which the journal flushes without waiting for the end of the group commit.
const MAX_PENDING_BYTES: usize = 1 << 20;

/// Position of a value in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Number of the segment.
    pub(crate) segment: u32,
    /// Byte offset in the segment.
    pub(crate) offset: u32,
}

/// In-memory index of a journal's rows.
pub(crate) trait JournalIndex {
    /// Applies a write whose value is stored at `position`. Returns the length of the value that it
    /// replaced, if any.
    fn apply(&mut self, write: RowWrite<'_>, position: Position) -> Option<usize>;

    /// Returns whether the write at `position` is still the row's current value.
    fn is_live(&self, write: RowWrite<'_>, position: Position) -> bool;

    /// Records that compaction moved a live row to `position`.
    fn relocate(&mut self, write: RowWrite<'_>, position: Position);
}

/// One file of the journal.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u32,
    length: u64,
}

/// An index with the on-disk size of its live rows.
pub(crate) struct SizedIndex<R> {
    pub(crate) rows: R,
    live_bytes: u64,
}

/// An open journal.
pub(crate) struct Journal<R> {
    index: SizedIndex<R>,
    dir: PathBuf,
    /// The complete segments, oldest first.
    sealed: VecDeque<Segment>,
    /// The segment being appended to. Its length excludes `pending`.
    active: Segment,
    file: Arc<SyncedFile>,
    /// Records buffered for the end of the active segment.
    pending: Vec<u8>,
    compaction: Option<Compaction>,
    /// Bytes written since the last compaction step.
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
    /// Creates an empty journal, replacing any leftovers of an interrupted start.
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

    /// Returns the index.
    pub(crate) fn rows(&self) -> &R {
        &self.index.rows
    }

    /// Appends `writes` as one atomic record. It reaches the operating system at the next
    /// [`Journal::flush`].
    pub(crate) fn commit(&mut self, writes: &[RowWrite<'_>]) -> io::Result<()> {
        let positions = self.append(writes)?;
        for (write, position) in writes.iter().zip(positions) {
            self.index.apply(*write, position);
        }
        Ok(())
    }

    /// Buffers a record. Returns the positions of its values.
    fn append(&mut self, writes: &[RowWrite<'_>]) -> io::Result<Vec<Position>> {
        let start = self.begin_record()?;
        let positions = writes.iter().map(|write| self.put(*write));
        let positions = positions.collect::<io::Result<_>>()?;
        record::end(&mut self.pending, start);
        Ok(positions)
    }

    /// Starts a record, rolling over to a new segment if the active one is full.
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

    /// Adds a write to the current record. Returns the position of its value.
    fn put(&mut self, write: RowWrite<'_>) -> io::Result<Position> {
        let offset = self.active.length + record::put(&mut self.pending, write) as u64;
        let offset = u32::try_from(offset).map_err(io::Error::other)?;
        let segment = self.active.number;
        Ok(Position { segment, offset })
    }

    /// Writes the buffered records to the operating system, so that they survive a process crash.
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

    /// Returns the total size of all segments.
    fn length(&self) -> u64 {
        let sealed: u64 = self.sealed.iter().map(|segment| segment.length).sum();
        sealed + self.active.length + self.pending.len() as u64
    }

    fn path(&self, number: u32) -> PathBuf {
        path(&self.dir, number)
    }
}

/// Creates an empty segment file.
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

/// Returns a segment's path. Names are zero-padded, so that they sort by number.
fn path(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("{number:010}"))
}
