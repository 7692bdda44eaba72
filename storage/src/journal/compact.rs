//! Compaction: appends the live rows of the oldest segment to the journal, then deletes that
//! segment.

use std::io;

use super::record;
use super::scan::{ScanResult, SegmentScanner};
use super::{Journal, JournalIndex, MAX_SEGMENT_BYTES};

/// Minimum bytes that one compaction step reads, which takes about a millisecond.
const MIN_STEP_BYTES: u64 = MAX_SEGMENT_BYTES / 32;

/// Bytes allowed on top of twice the live data before compaction starts.
const GARBAGE_SLACK_BYTES: u64 = 2 * MAX_SEGMENT_BYTES;

/// Progress of compacting the oldest segment.
pub(super) struct Compaction {
    scan: SegmentScanner,
    /// Whether corrupt records are skipped instead of failing.
    skips_corruption: bool,
}

impl<R: JournalIndex> Journal<R> {
    /// Runs one compaction step if needed. Returns whether there may be more to do.
    ///
    /// A step reads twice as much as was written since the last one, so compaction outpaces growth.
    pub(crate) fn compact(&mut self) -> io::Result<bool> {
        let max_bytes = MIN_STEP_BYTES.max(2 * std::mem::take(&mut self.written_since_compaction));
        let compaction = match self.compaction.take() {
            Some(compaction) => compaction,
            None if !self.needs_compaction() => return Ok(false),
            None => self
                .start_compaction(false)?
                .ok_or_else(|| self.corruption_error())?,
        };
        self.compaction = self.compact_step(compaction, max_bytes)?;
        Ok(true)
    }

    fn needs_compaction(&self) -> bool {
        !self.sealed.is_empty() && self.length() > 2 * self.index.live_bytes + GARBAGE_SLACK_BYTES
    }

    /// Compacts all sealed segments, skipping corrupt records.
    pub(super) fn compact_all(&mut self, on_progress: &dyn Fn()) -> io::Result<()> {
        for _ in 0..self.sealed.len() {
            let mut compaction = self.start_compaction(true)?;
            if compaction.is_none() {
                self.drop_oldest()?;
            }
            while let Some(current) = compaction {
                on_progress();
                compaction = self.compact_step(current, MIN_STEP_BYTES)?;
            }
        }
        Ok(())
    }

    fn start_compaction(&self, skips_corruption: bool) -> io::Result<Option<Compaction>> {
        let Some(oldest_segment) = self.sealed.front() else {
            return Ok(None);
        };
        let scan = SegmentScanner::open(&self.path(oldest_segment.number))?;
        Ok(scan.map(|scan| Compaction {
            scan,
            skips_corruption,
        }))
    }

    fn compact_step(
        &mut self,
        mut compaction: Compaction,
        max_bytes: u64,
    ) -> io::Result<Option<Compaction>> {
        let file = self.sealed.front().map_or(0, |oldest| oldest.number);
        let scan = &mut compaction.scan;
        let until = scan.record_start() + max_bytes;
        let start = self.begin_record()?;
        let mut is_done = false;
        while !is_done && scan.record_start() < until {
            match scan.next()? {
                ScanResult::Record => {
                    for (write, position) in scan.writes(file) {
                        if write.value.is_some() && self.index.rows.is_live(write, position) {
                            let position = self.put(write)?;
                            self.index.rows.relocate(write, position);
                        }
                    }
                }
                ScanResult::End => is_done = true,
                _ if !compaction.skips_corruption => return Err(self.corruption_error()),
                ScanResult::Truncated => is_done = true,
                ScanResult::Corrupt => scan.skip(),
            }
        }
        record::end(&mut self.pending, start);
        if !is_done {
            return Ok(Some(compaction));
        }
        self.drop_oldest()?;
        Ok(None)
    }

    /// Deletes the oldest segment once everything written so far is synced.
    fn drop_oldest(&mut self) -> io::Result<()> {
        self.flush()?;
        if let Some(oldest) = self.sealed.pop_front() {
            self.syncer.remove(self.path(oldest.number));
        }
        Ok(())
    }

    /// Returns the error for a segment that became corrupt after it was written or loaded.
    fn corruption_error(&self) -> io::Error {
        let oldest = self.sealed.front().map(|oldest| self.path(oldest.number));
        io::Error::other(format!(
            "{} is damaged",
            oldest.unwrap_or_default().display()
        ))
    }
}
