//! Opens a journal that is there: reads all its files, oldest first, and goes on in a new one.
//!
//! A process that is killed leaves at most a record that is cut short at the very end. It was promised
//! to nobody, and goes. A power cut takes what was not synced yet, which is in one of the last two files
//! unless the disk was very slow; from the first flaw on, all that is behind it goes too, so that what
//! is left is how the rows were at some moment. Anything else is damage.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::record::MAGIC;
use super::scan::{ScanResult, SegmentScanner};
use super::syncer::{SyncedFile, Syncer};
use super::{Journal, JournalIndex, Segment, SizedIndex, create_segment, path};
use crate::error::StoreError;
use crate::files::{create_private_dir, sync_parent_dir};

/// The last files, which a power cut may have left unfinished.
const MAX_UNSYNCED_SEGMENTS: usize = 2;

/// What is lived with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryMode {
    /// A record that is cut short at the end.
    ProcessCrash,
    /// An end that never came to the disk.
    PowerLoss,
    /// Anything: what can be read is taken, and written anew.
    Salvage,
}

/// Why a journal was not opened.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// It is not as it was written; says how.
    Corrupt(String),
    Io(io::Error),
}

impl From<LoadError> for StoreError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Corrupt(reason) => Self::Failed { reason },
            LoadError::Io(error) => error.into(),
        }
    }
}

impl From<io::Error> for LoadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// A journal whose files are being read.
struct Replay<'a, R> {
    dir: &'a Path,
    index: SizedIndex<R>,
    segments: VecDeque<Segment>,
    mode: RecoveryMode,
    /// Called now and then as long as it gets on.
    on_progress: &'a dyn Fn(),
}

impl<R: JournalIndex> Journal<R> {
    /// Opens the journal in `folder`. `moves` is called now and then as long as it gets on.
    pub(crate) fn open(
        dir: &Path,
        rows: R,
        mode: RecoveryMode,
        syncer: Syncer,
        on_progress: &dyn Fn(),
    ) -> Result<Self, LoadError> {
        let numbers = numbers(dir)?;
        let are_all_there = numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]);
        if mode != RecoveryMode::Salvage && (numbers.is_empty() || !are_all_there) {
            let detail = format!("files of {} are missing", dir.display());
            return Err(LoadError::Corrupt(detail));
        }
        let mut replay = Replay {
            dir,
            index: SizedIndex::new(rows),
            segments: VecDeque::new(),
            mode,
            on_progress,
        };
        let has_corruption = replay.replay_all(&numbers)?;
        let Replay {
            index,
            mut segments,
            ..
        } = replay;
        let next = numbers.last().map_or(1, |last| last + 1);
        // What was passed over stays in its file, so all that is left is written anew behind it.
        let last = match has_corruption {
            true => None,
            false => segments.pop_back(),
        };
        let (last, file) = match last {
            Some(last) => (last, open_for_append(&path(dir, last.number))?),
            None => {
                // The folder itself may be what is missing.
                create_private_dir(dir)?;
                syncer.sync_parent(dir);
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
    /// Reads all rows that count, in no order: their table, key and value.
    pub(crate) fn for_each_live<E: From<io::Error>>(
        &mut self,
        mut visit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.flush()?;
        for segment in self.sealed.iter().chain([&self.active]) {
            let path = self.path(segment.number);
            let corrupt = || io::Error::other(format!("{} is damaged", path.display()));
            let mut scan = SegmentScanner::open(&path)?.ok_or_else(corrupt)?;
            loop {
                match scan.next()? {
                    ScanResult::Record => {}
                    ScanResult::End => break,
                    _ => return Err(corrupt().into()),
                }
                for (write, position) in scan.writes(segment.number) {
                    let value = write
                        .value
                        .filter(|_| self.index.rows.is_live(write, position));
                    if let Some(value) = value {
                        visit(write.table, write.key, value)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl<R: JournalIndex> Replay<'_, R> {
    /// Reads these files. Says whether some of what they held was passed over.
    fn replay_all(&mut self, numbers: &[u32]) -> Result<bool, LoadError> {
        let mut has_corruption = numbers.is_empty();
        for (index, number) in numbers.iter().enumerate() {
            let Some((problem, at)) = self.replay_segment(*number)? else {
                continue;
            };
            let remaining = numbers.len() - index;
            let is_tolerated = match self.mode {
                RecoveryMode::Salvage => {
                    has_corruption = true;
                    continue;
                }
                RecoveryMode::PowerLoss => remaining <= MAX_UNSYNCED_SEGMENTS,
                RecoveryMode::ProcessCrash => {
                    remaining == 1 && matches!(problem, ScanResult::Truncated)
                }
            };
            if !is_tolerated {
                let path = path(self.dir, *number);
                let detail = format!("{} holds no record at byte {at}", path.display());
                return Err(LoadError::Corrupt(detail));
            }
            self.truncate(&numbers[index..], at)?;
            break;
        }
        Ok(has_corruption)
    }

    /// Applies what a file holds. Says what stands there that is no record, and where.
    fn replay_segment(&mut self, number: u32) -> io::Result<Option<(ScanResult, u64)>> {
        let path = path(self.dir, number);
        let length = fs::metadata(&path)?.len();
        self.segments.push_back(Segment { number, length });
        let Some(mut scan) = SegmentScanner::open(&path)? else {
            let is_torn_header = length < MAGIC.len() as u64;
            let problem = if is_torn_header {
                ScanResult::Truncated
            } else {
                ScanResult::Corrupt
            };
            return Ok(Some((problem, 0)));
        };
        let mut first = None;
        loop {
            match scan.next()? {
                ScanResult::End => return Ok(first),
                ScanResult::Record => {
                    (self.on_progress)();
                    for (write, position) in scan.writes(number) {
                        self.index.apply(write, position);
                    }
                }
                problem => {
                    let ends = matches!(problem, ScanResult::Truncated)
                        || self.mode != RecoveryMode::Salvage;
                    first.get_or_insert((problem, scan.record_start()));
                    if ends {
                        return Ok(first);
                    }
                    scan.skip();
                }
            }
        }
    }

    /// Cuts the first of these files there, and removes the others.
    fn truncate(&mut self, numbers: &[u32], at: u64) -> io::Result<()> {
        let Some((first, others)) = numbers.split_first() else {
            return Ok(());
        };
        // The last one first: what is left has no gap at any moment.
        for number in others.iter().rev() {
            fs::remove_file(path(self.dir, *number))?;
        }
        let first = path(self.dir, *first);
        tracing::warn!(file = %first.display(), at, "what was never written to its end goes");
        if at < MAGIC.len() as u64 {
            fs::remove_file(&first)?;
            self.segments.pop_back();
        } else {
            let file = OpenOptions::new().write(true).open(&first)?;
            file.set_len(at)?;
            file.sync_all()?;
            self.segments.back_mut().expect("it was read").length = at;
        }
        sync_parent_dir(&first)
    }
}

/// Opens a file to write behind what it holds.
fn open_for_append(path: &Path) -> io::Result<Arc<SyncedFile>> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    Ok(SyncedFile::new(file))
}

/// The numbers of the files in a folder, in their order.
fn numbers(dir: &Path) -> Result<Vec<u32>, LoadError> {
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
