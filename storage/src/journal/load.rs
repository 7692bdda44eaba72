//! Opens an existing journal by replaying its segments, oldest first.
//!
//! A process crash leaves at most one torn record at the very end. It was never acknowledged, and
//! is truncated. A power loss drops unsynced data, which is in the last two segments unless the
//! disk was very slow. Everything from the first bad record on is then truncated, so that the
//! remainder is a consistent earlier state. Anything else is corruption, as is a journal that
//! falls short of its recorded [extent](super::extent).

use std::{
    collections::VecDeque,
    fs::{self, OpenOptions},
    io,
    path::Path,
    sync::Arc,
};

use tidings_util::files::{create_private_dir, sync_parent_dir};

use super::{
    Journal, JournalIndex, RowWrite, Segment, SizeTrackingIndex, create_segment,
    extent::Extent,
    record::MAGIC,
    rewrite::remove_unfinished_copy,
    scan::{ScanResult, SegmentScanner, damaged_segment_error},
    segment_path,
    syncer::{FileSyncer, SyncedFile},
    tails::ScannedTails,
};
use crate::error::StoreError;

/// Number of trailing segments that a power loss may have left incomplete.
const MAX_UNSYNCED_SEGMENTS: usize = 2;

/// The kind of damage that replay tolerates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryMode {
    /// Tolerates nothing.
    CleanClose,
    /// Tolerates a torn, unacknowledged record at the very end, as a process crash may leave.
    ProcessCrash,
    /// Tolerates a missing or invalid tail in the last two segments, as a power loss may leave.
    PowerLoss,
    /// Tolerates any corruption: readable records are recovered and rewritten.
    Salvage,
}

/// Error loading a journal or table.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// The data is corrupt, with a description.
    Corrupt(String),
    Io(io::Error),
}

impl From<LoadError> for StoreError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Corrupt(into_reason) => Self::Failed { into_reason },
            LoadError::Io(error) => error.into(),
        }
    }
}

impl From<io::Error> for LoadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// State of a journal while its segments are replayed.
struct JournalReplayer<'a, R> {
    dir: &'a Path,
    index: SizeTrackingIndex<R>,
    segments: VecDeque<Segment>,
    recovery_mode: RecoveryMode,
    /// Tells a torn write from a damaged length field, which look alike.
    extent: Option<Extent>,
    /// Called periodically as replay advances.
    on_progress: &'a dyn Fn(),
}

impl<R: JournalIndex> Journal<R> {
    /// Opens the journal in `dir`. Calls `on_progress` as replay advances.
    pub(crate) fn open(
        dir: &Path,
        rows: R,
        recovery_mode: RecoveryMode,
        syncer: FileSyncer,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let numbers = list_segment_numbers(dir)?;
        let are_all_there = numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]);
        if recovery_mode != RecoveryMode::Salvage && (numbers.is_empty() || !are_all_there) {
            let detail = format!("journal segments in {} are missing", dir.display());
            return Err(LoadError::Corrupt(detail));
        }
        let mut replay = JournalReplayer {
            dir,
            index: SizeTrackingIndex::new(rows),
            segments: VecDeque::new(),
            recovery_mode,
            extent: Extent::verify(dir, &numbers, recovery_mode)?,
            on_progress,
        };
        let has_corruption = replay.replay_segments(&numbers)? || !are_all_there;
        let JournalReplayer {
            index,
            mut segments,
            ..
        } = replay;
        remove_unfinished_copy(dir)?;
        if recovery_mode == RecoveryMode::ProcessCrash {
            // The killed process's last writes must not reach the disk later than the next ones.
            for segment in segments.iter().rev().take(MAX_UNSYNCED_SEGMENTS).rev() {
                let path = segment_path(dir, segment.number);
                syncer.queue_file_sync(&open_for_append(&path)?);
                syncer.queue_parent_dir_sync(&path);
            }
        }
        let next = numbers.last().map_or(1, |last| last + 1);
        // Skipped records and gaps would stay, so all live rows are rewritten into a new segment.
        let last = match has_corruption {
            true => None,
            false => segments.pop_back(),
        };
        let (last, file) = match last {
            Some(last) => (last, open_for_append(&segment_path(dir, last.number))?),
            None => {
                // The directory itself may be missing.
                create_private_dir(dir)?;
                syncer.queue_parent_dir_sync(dir);
                create_segment(dir, next, &syncer)?
            }
        };
        let mut journal = Self::new(dir, index, segments, last, file, syncer);
        if has_corruption {
            journal.compact_all(on_progress)?;
        }
        Ok(journal)
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Calls the closure with the table, key and value of every live row, in no particular order.
    pub(crate) fn for_each_live_row<E: From<io::Error>>(
        &mut self,
        mut visit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.flush()?;
        for segment in self.sealed_segments.iter().chain([&self.active_segment]) {
            let path = self.segment_path(segment.number);
            let corrupt = || damaged_segment_error(&path);
            let mut scan = SegmentScanner::open(&path)?.ok_or_else(corrupt)?;
            let mut tails = ScannedTails::default();
            loop {
                match scan.next_record()? {
                    ScanResult::Record => {}
                    ScanResult::EndOfFile if scan.record_start() == segment.size_bytes => break,
                    _ => return Err(corrupt().into()),
                }
                for (write, position) in scan.writes_in_current_record(segment.number) {
                    tails.note_write(write, position);
                    let value = write
                        .value
                        .filter(|_| self.index.row_index.is_live(write, position));
                    match (value, write.tail) {
                        (None, _) => {}
                        (Some(value), None) => visit(write.table_id, write.key, value)?,
                        (Some(head), Some(tail)) => {
                            let value = [head, tails.get(tail).ok_or_else(corrupt)?].concat();
                            visit(write.table_id, write.key, &value)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl<R: JournalIndex> JournalReplayer<'_, R> {
    /// Replays the segments with these numbers, in order. Returns whether any corruption was
    /// skipped.
    fn replay_segments(&mut self, numbers: &[u32]) -> Result<bool, LoadError> {
        let mut has_corruption = numbers.is_empty();
        for (index, number) in numbers.iter().enumerate() {
            let Some((problem, at)) = self.replay_segment(*number)? else {
                continue;
            };
            let remaining = numbers.len() - index;
            let is_tolerated = match self.recovery_mode {
                RecoveryMode::Salvage => {
                    has_corruption = true;
                    continue;
                }
                RecoveryMode::PowerLoss => remaining <= MAX_UNSYNCED_SEGMENTS,
                RecoveryMode::ProcessCrash => {
                    remaining == 1
                        && matches!(problem, ScanResult::Truncated)
                        && self.extent.is_none_or(|it| (*number, at) >= it.end())
                }
                RecoveryMode::CleanClose => false,
            };
            if !is_tolerated {
                let path = segment_path(self.dir, *number);
                let detail = format!("{} has an invalid record at byte {at}", path.display());
                return Err(LoadError::Corrupt(detail));
            }
            self.truncate_journal_at(&numbers[index..], at)?;
            break;
        }
        Ok(has_corruption)
    }

    /// Replays one segment. Returns the first problem in it and its offset, if any.
    fn replay_segment(&mut self, number: u32) -> io::Result<Option<(ScanResult, u64)>> {
        let path = segment_path(self.dir, number);
        let size_bytes = fs::metadata(&path)?.len();
        self.segments.push_back(Segment { number, size_bytes });
        let Some(mut scan) = SegmentScanner::open(&path)? else {
            let is_torn_header = size_bytes < MAGIC.len() as u64;
            let problem = if is_torn_header {
                ScanResult::Truncated
            } else {
                ScanResult::Corrupt
            };
            return Ok(Some((problem, 0)));
        };
        let (mut first, mut tails) = (None, ScannedTails::default());
        loop {
            match scan.next_record()? {
                ScanResult::EndOfFile => return Ok(first),
                ScanResult::Record => {
                    (self.on_progress)();
                    for (mut write, position) in scan.writes_in_current_record(number) {
                        tails.note_write(write, position);
                        if write.tail.is_some_and(|tail| tails.get(tail).is_none()) {
                            // The row is dead, or lost with a corrupt record.
                            write = RowWrite::new(write.table_id, write.key, None);
                        }
                        self.index.apply_write(write, position);
                    }
                }
                problem => {
                    let ends = matches!(problem, ScanResult::Truncated)
                        || self.recovery_mode != RecoveryMode::Salvage;
                    first.get_or_insert((problem, scan.record_start()));
                    if ends {
                        return Ok(first);
                    }
                    scan.skip_corrupt_record();
                }
            }
        }
    }

    /// Truncates the first segment in `numbers` at offset `at`, and removes the others.
    fn truncate_journal_at(&mut self, numbers: &[u32], at: u64) -> io::Result<()> {
        let Some((first, others)) = numbers.split_first() else {
            return Ok(());
        };
        // Remove the last one first, so that a crash never leaves a gap.
        for number in others.iter().rev() {
            fs::remove_file(segment_path(self.dir, *number))?;
        }
        let first = segment_path(self.dir, *first);
        tracing::warn!(file = %first.display(), at, "truncating an incomplete write at the end of the journal");
        if at < MAGIC.len() as u64 {
            fs::remove_file(&first)?;
            self.segments.pop_back();
        } else {
            let file = OpenOptions::new().write(true).open(&first)?;
            file.set_len(at)?;
            file.sync_all()?;
            self.segments
                .back_mut()
                .expect("the segment was replayed")
                .size_bytes = at;
        }
        sync_parent_dir(&first)
    }
}

fn open_for_append(path: &Path) -> io::Result<Arc<SyncedFile>> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    Ok(SyncedFile::new(file))
}

/// Returns the sorted numbers of the segments in `dir`.
fn list_segment_numbers(dir: &Path) -> Result<Vec<u32>, LoadError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}
