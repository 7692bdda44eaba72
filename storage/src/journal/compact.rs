//! Compaction: appends the live rows of the oldest segment to the journal, then deletes that
//! segment.

use std::collections::HashMap;
use std::io;

use super::record::{self, TailRef};
use super::scan::{ScanResult, SegmentScanner, damaged_segment_error};
use super::tails::ScannedTails;
use super::{Journal, JournalIndex, MAX_SEGMENT_BYTES};

/// Minimum bytes that one compaction step reads, which takes about a millisecond.
const MIN_COMPACTION_STEP_BYTES: u64 = MAX_SEGMENT_BYTES / 32;

/// Bytes by which the journal may exceed twice the size of its live rows before compaction starts.
const COMPACTION_MARGIN_BYTES: u64 = 2 * MAX_SEGMENT_BYTES;

/// Dead bytes that each segment counts as. Bounds the number of small ones that erasure seals.
const SEGMENT_OVERHEAD_BYTES: u64 = MAX_SEGMENT_BYTES / 64;

/// Progress of compacting the oldest segment.
pub(super) struct Compaction {
    scanner: SegmentScanner,
    tails: ScannedTails,
    /// Whether corrupt records are skipped instead of failing.
    skips_corrupt_records: bool,
}

impl<R: JournalIndex> Journal<R> {
    /// Runs one compaction step if needed. Returns whether there may be more to do.
    ///
    /// A step reads twice as much as was written since the last one, so compaction outpaces growth.
    pub(crate) fn compact_step_if_needed(&mut self) -> io::Result<bool> {
        let max_bytes = MIN_COMPACTION_STEP_BYTES
            .max(2 * std::mem::take(&mut self.bytes_since_compaction_step));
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
        let overhead_bytes = self.sealed_segments.len() as u64 * SEGMENT_OVERHEAD_BYTES;
        !self.sealed_segments.is_empty()
            && self.total_bytes() + overhead_bytes
                > 2 * self.index.live_bytes + COMPACTION_MARGIN_BYTES
    }

    /// Compacts all sealed segments, skipping corrupt records.
    pub(super) fn compact_all(&mut self, on_progress: &dyn Fn()) -> io::Result<()> {
        for _ in 0..self.sealed_segments.len() {
            let mut compaction = self.start_compaction(true)?;
            if compaction.is_none() {
                self.delete_oldest_segment()?;
            }
            while let Some(current) = compaction {
                on_progress();
                compaction = self.compact_step(current, MIN_COMPACTION_STEP_BYTES)?;
            }
        }
        Ok(())
    }

    fn start_compaction(&self, skips_corrupt_records: bool) -> io::Result<Option<Compaction>> {
        let Some(oldest_segment) = self.sealed_segments.front() else {
            return Ok(None);
        };
        let scan = SegmentScanner::open(&self.segment_path(oldest_segment.number))?;
        Ok(scan.map(|scanner| Compaction {
            scanner,
            tails: ScannedTails::default(),
            skips_corrupt_records,
        }))
    }

    fn compact_step(
        &mut self,
        mut compaction: Compaction,
        max_bytes: u64,
    ) -> io::Result<Option<Compaction>> {
        let (file, size_bytes) = self
            .sealed_segments
            .front()
            .map_or((0, 0), |oldest| (oldest.number, oldest.size_bytes));
        let scan = &mut compaction.scanner;
        let until = scan.record_start() + max_bytes;
        let start = self.begin_record()?;
        let (tails, mut moved_tails) = (&mut compaction.tails, HashMap::new());
        let mut is_done = false;
        while !is_done && scan.record_start() < until {
            match scan.next_record()? {
                ScanResult::Record => {
                    for (mut write, position) in scan.writes_in_current_record(file) {
                        tails.note_write(write, position);
                        if write.value.is_some() && self.index.row_index.is_live(write, position) {
                            if let Some(tail) = &mut write.tail {
                                *tail = self.move_tail(*tail, tails, &mut moved_tails)?;
                            }
                            let position = self.add_write_to_record(write, &[])?;
                            self.index.row_index.relocate_row(write, position);
                        }
                    }
                }
                ScanResult::EndOfFile if scan.record_start() == size_bytes => is_done = true,
                _ if !compaction.skips_corrupt_records => return Err(self.corruption_error()),
                ScanResult::EndOfFile | ScanResult::Truncated => is_done = true,
                ScanResult::Corrupt => scan.skip_corrupt_record(),
            }
        }
        record::finish_record(&mut self.write_buffer, start);
        if !is_done {
            return Ok(Some(compaction));
        }
        self.delete_oldest_segment()?;
        Ok(None)
    }

    /// Returns the new location of a tail of the oldest segment. `moved` caches the results for
    /// the current record.
    fn move_tail(
        &mut self,
        old: TailRef,
        tails: &ScannedTails,
        moved: &mut HashMap<TailRef, TailRef>,
    ) -> io::Result<TailRef> {
        if let Some(new) = moved.get(&old) {
            return Ok(*new);
        }
        let bytes = tails.get(old).ok_or_else(|| self.corruption_error())?;
        let new = self.add_tail_to_record(bytes)?;
        moved.insert(old, new);
        Ok(new)
    }

    /// Deletes the oldest segment once everything written so far is synced.
    fn delete_oldest_segment(&mut self) -> io::Result<()> {
        self.flush()?;
        if let Some(oldest) = self.sealed_segments.pop_front() {
            self.sealed_bytes -= oldest.size_bytes;
            self.erasure.forget_segment(oldest.number);
            self.record_extent()?;
            self.file_syncer
                .queue_file_removal(self.segment_path(oldest.number));
        }
        Ok(())
    }

    /// Returns the error for damage to the oldest segment.
    fn corruption_error(&self) -> io::Error {
        let oldest = self
            .sealed_segments
            .front()
            .map(|oldest| self.segment_path(oldest.number));
        damaged_segment_error(&oldest.unwrap_or_default())
    }
}
