//! The room history's storage: an append-only log of segment files, with an in-memory index.
//!
//! | module | purpose |
//! |---|---|
//! | `record` | PURE: the record format |
//! | `scan` | reads one segment |
//! | `tails` | stores the common end of several values once per segment |
//! | `extent` | records where the journal ends, so that missing data is noticed |
//! | `scrub` | verifies the segments of an open journal |
//! | `load` | replay and crash recovery on open |
//! | `compact` | compaction: moves live rows forward, then deletes the oldest segment |
//! | `erase` | finds the segments that hold deleted events |
//! | `rewrite` | replaces such a segment with a copy that lacks them |
//! | `sweep` | schedules the erasure of all dead events |
//! | `syncer` | background fsync, removals and rewrites |
//! | `index` | the history tables' index of value positions |
//!
//! Changes are appended and nothing is overwritten. A flush therefore costs two system calls for all
//! pending writes, without locks or other threads, and a dead row costs nothing until its segment is
//! deleted. When the segments hold more dead than live data, compaction rewrites the live rows of the
//! oldest one and deletes it. It runs in small steps between group commits, so no call waits for it.
//!
//! **Invariant:** segments are deleted in the order in which they were written, so a tombstone is never
//! deleted before its row.

mod compact;
mod erase;
mod extent;
pub(crate) mod index;
mod load;
mod record;
mod rewrite;
mod scan;
pub(crate) mod scrub;
mod sweep;
pub(crate) mod syncer;
mod tails;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, VecDeque},
    fs::{File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use compact::Compaction;
pub(crate) use erase::RoomOfWriteFn;
pub(crate) use load::{LoadError, RecoveryMode};
pub(crate) use record::RowWrite;
use record::{MAGIC, TAILS_TABLE_ID, TailRef};
use syncer::{FileSyncer, SyncedFile};
use tidings_util::files::{create_private_dir, remove_dir_if_exists};

/// Size at which a new segment is started. Small in tests, so that they see many segments.
const MAX_SEGMENT_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Buffered bytes at which the journal flushes without waiting for the end of the group commit.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// Position of a value in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// Number of the segment.
    pub(crate) segment_number: u32,
    /// Byte offset in the segment.
    pub(crate) offset: u32,
}

/// In-memory index of a journal's rows.
pub(crate) trait JournalIndex {
    /// Applies a write whose value is stored at `position`. Returns the length of the value that it
    /// replaced, if any.
    fn apply_write(&mut self, write: RowWrite<'_>, position: Position) -> Option<usize>;

    /// Returns whether the write at `position` is still the row's current value.
    fn is_live(&self, write: RowWrite<'_>, position: Position) -> bool;

    /// Records that compaction moved a live row to `position`.
    fn relocate_row(&mut self, write: RowWrite<'_>, position: Position);
}

/// One file of the journal.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u32,
    size_bytes: u64,
}

/// A journal's row index, together with the on-disk size of its live rows. A tail counts for
/// each of its rows, because compaction may move them to different segments.
pub(crate) struct SizeTrackingIndex<R> {
    pub(crate) row_index: R,
    live_bytes: u64,
}

/// An open journal.
pub(crate) struct Journal<R> {
    index: SizeTrackingIndex<R>,
    dir: PathBuf,
    /// The complete segments, oldest first.
    sealed_segments: VecDeque<Segment>,
    /// Total size of `sealed_segments`.
    sealed_bytes: u64,
    /// The segment being appended to. Its length excludes `write_buffer`.
    active_segment: Segment,
    active_file: Arc<SyncedFile>,
    active_tails_by_checksum: HashMap<u32, TailRef>,
    /// `None` until [`Journal::start_recording_extent`].
    extent_file: Option<File>,
    /// Records buffered for the end of the active segment.
    write_buffer: Vec<u8>,
    compaction: Option<Compaction>,
    erasure: erase::Erasure,
    /// `None` until [`Journal::enable_sweeps`].
    sweep_schedule: Option<sweep::SweepSchedule>,
    /// Bytes written since the last compaction step.
    bytes_since_compaction_step: u64,
    file_syncer: FileSyncer,
}

impl<R: JournalIndex> SizeTrackingIndex<R> {
    fn new(row_index: R) -> Self {
        Self {
            row_index,
            live_bytes: 0,
        }
    }

    fn apply_write(&mut self, write: RowWrite<'_>, position: Position) {
        if write.table_id == TAILS_TABLE_ID {
            return;
        }
        let key = write.key.len();
        if let Some(value) = self.row_index.apply_write(write, position) {
            self.live_bytes -= record::encoded_write_len(key, value);
        }
        if let Some(value) = write.whole_value_len() {
            self.live_bytes += record::encoded_write_len(key, value);
        }
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Creates an empty journal, replacing any leftovers of an interrupted start.
    pub(crate) fn create(dir: &Path, rows: R, syncer: FileSyncer) -> io::Result<Self> {
        remove_dir_if_exists(dir)?;
        create_private_dir(dir)?;
        syncer.queue_parent_dir_sync(dir);
        let (active, file) = create_segment(dir, 1, &syncer)?;
        Ok(Self::new(
            dir,
            SizeTrackingIndex::new(rows),
            VecDeque::new(),
            active,
            file,
            syncer,
        ))
    }

    fn new(
        dir: &Path,
        index: SizeTrackingIndex<R>,
        sealed_segments: VecDeque<Segment>,
        active_segment: Segment,
        active_file: Arc<SyncedFile>,
        file_syncer: FileSyncer,
    ) -> Self {
        Self {
            index,
            dir: dir.to_owned(),
            sealed_bytes: sealed_segments.iter().map(|it| it.size_bytes).sum(),
            sealed_segments,
            active_segment,
            active_file,
            active_tails_by_checksum: HashMap::new(),
            extent_file: None,
            write_buffer: Vec::new(),
            compaction: None,
            erasure: erase::Erasure::default(),
            sweep_schedule: None,
            bytes_since_compaction_step: 0,
            file_syncer,
        }
    }

    /// Returns the in-memory index of the journal's rows.
    pub(crate) fn row_index(&self) -> &R {
        &self.index.row_index
    }

    /// Appends `writes` as one atomic record, with `value_prefix` before each value. The record reaches
    /// the operating system at the next [`Journal::flush`].
    ///
    /// The values of the first writes continue with `tails`, one each.
    pub(crate) fn commit(
        &mut self,
        writes: &[RowWrite<'_>],
        tails: &[&[u8]],
        value_prefix: &[u8],
    ) -> io::Result<()> {
        let start = self.begin_record()?;
        for (index, mut write) in writes.iter().copied().enumerate() {
            if let Some(bytes) = tails.get(index) {
                write.tail = Some(self.add_tail_to_record(bytes)?);
            }
            let position = self.add_write_to_record(write, value_prefix)?;
            let value = write.value.map(|value| {
                &self.write_buffer[self.write_buffer.len() - value_prefix.len() - value.len()..]
            });
            self.index
                .apply_write(RowWrite { value, ..write }, position);
        }
        record::finish_record(&mut self.write_buffer, start);
        Ok(())
    }

    /// Starts a record, rolling over to a new segment if the active one is full.
    fn begin_record(&mut self) -> io::Result<usize> {
        if self.write_buffer.len() >= MAX_BUFFERED_BYTES {
            self.flush()?;
        }
        if self.active_segment.size_bytes + self.write_buffer.len() as u64 >= MAX_SEGMENT_BYTES {
            self.start_next_segment()?;
        }
        Ok(record::begin_record(&mut self.write_buffer))
    }

    fn start_next_segment(&mut self) -> io::Result<()> {
        self.flush()?;
        let (next, file) =
            create_segment(&self.dir, self.active_segment.number + 1, &self.file_syncer)?;
        self.sealed_segments.push_back(self.active_segment);
        self.sealed_bytes += self.active_segment.size_bytes;
        (self.active_segment, self.active_file) = (next, file);
        self.active_tails_by_checksum.clear();
        self.record_extent()
    }

    /// Adds a write to the current record. Returns the position of its value.
    fn add_write_to_record(
        &mut self,
        write: RowWrite<'_>,
        value_prefix: &[u8],
    ) -> io::Result<Position> {
        let offset = self.active_segment.size_bytes
            + record::append_row_write(&mut self.write_buffer, write, value_prefix) as u64;
        let offset = u32::try_from(offset).map_err(io::Error::other)?;
        let segment_number = self.active_segment.number;
        Ok(Position {
            segment_number,
            offset,
        })
    }

    /// Writes the buffered records to the operating system, so that they survive a process crash.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.write_buffer.is_empty() {
            return Ok(());
        }
        self.active_file
            .write(&self.write_buffer, self.active_segment.size_bytes)?;
        self.file_syncer.queue_file_sync(&self.active_file);
        self.active_segment.size_bytes += self.write_buffer.len() as u64;
        self.bytes_since_compaction_step += self.write_buffer.len() as u64;
        self.write_buffer.clear();
        self.write_buffer.shrink_to(MAX_BUFFERED_BYTES);
        self.record_extent()
    }

    /// Flushes, and starts the pending fsyncs of all files that share the journal's syncer. The
    /// receiver gets a value once they have succeeded.
    pub(crate) fn start_sync(&mut self) -> io::Result<tokio::sync::oneshot::Receiver<()>> {
        self.flush()?;
        Ok(self.file_syncer.queue_barrier())
    }

    /// Reads a value without its tail.
    fn read_value(&self, position: Position, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let offset = u64::from(position.offset);
        if position.segment_number != self.active_segment.number {
            SyncedFile::new(File::open(self.segment_path(position.segment_number))?)
                .read(&mut bytes, offset)?;
        } else if offset < self.active_segment.size_bytes {
            self.active_file.read(&mut bytes, offset)?;
        } else {
            let from = (offset - self.active_segment.size_bytes) as usize;
            bytes.copy_from_slice(&self.write_buffer[from..from + length]);
        }
        Ok(bytes)
    }

    /// Returns the total size of all segments.
    fn total_bytes(&self) -> u64 {
        self.sealed_bytes + self.active_segment.size_bytes + self.write_buffer.len() as u64
    }

    fn segment_path(&self, number: u32) -> PathBuf {
        segment_path(&self.dir, number)
    }
}

/// Creates an empty segment file.
fn create_segment(
    dir: &Path,
    number: u32,
    syncer: &FileSyncer,
) -> io::Result<(Segment, Arc<SyncedFile>)> {
    let path = segment_path(dir, number);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = SyncedFile::new(options.open(&path)?);
    file.write(MAGIC, 0)?;
    syncer.queue_parent_dir_sync(&path);
    syncer.queue_file_sync(&file);
    let size_bytes = MAGIC.len() as u64;
    Ok((Segment { number, size_bytes }, file))
}

/// Returns a segment's path. Names are zero-padded, so that they sort by number.
fn segment_path(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("{number:010}"))
}
