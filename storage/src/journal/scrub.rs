//! Verifies the segments of an open journal, without holding up its writer.

use std::io;
use std::path::PathBuf;

use super::scan::{ScanResult, SegmentScanner};
use super::{Journal, segment_path};

/// The part of a segment that had been written when it was listed.
pub(crate) struct WrittenSegment {
    pub(crate) path: PathBuf,
    size_bytes: u64,
}

impl<R> Journal<R> {
    /// Lists the segments, oldest first.
    pub(crate) fn written_segments(&self) -> Vec<WrittenSegment> {
        let segments = self.sealed_segments.iter().chain([&self.active_segment]);
        let written = segments.map(|segment| WrittenSegment {
            path: segment_path(&self.dir, segment.number),
            size_bytes: segment.size_bytes,
        });
        written.collect()
    }
}

impl WrittenSegment {
    /// Returns whether a record is invalid, unreadable or missing. Blocking.
    pub(crate) fn is_damaged(&self) -> bool {
        let mut scan = match SegmentScanner::open(&self.path) {
            Ok(Some(scan)) => scan,
            Ok(None) => return true,
            // Compaction may have deleted the segment meanwhile.
            Err(error) => return error.kind() != io::ErrorKind::NotFound,
        };
        while let Ok(ScanResult::Record) = scan.next_record() {}
        scan.record_start() < self.size_bytes
    }
}
