//! Replaces a sealed segment with a copy that has padding in place of some dead rows.
//!
//! All other rows keep their positions, and the file keeps its size. The index, the extent and any
//! reader are therefore right for both files, whichever a crash leaves.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidings_util::files::{create_private_file, remove_if_exists, rename_durably};

use super::record::{self, MAGIC};
use super::scan::{ScanResult, SegmentScanner, damaged_segment_error};

/// Name of the copy until it is complete.
pub(super) const UNFINISHED_COPY_NAME: &str = "segment.new";

const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// The rows to erase from one segment.
pub(super) struct SegmentRewrite {
    pub(super) path: PathBuf,
    /// Ascending offsets of the rows' values.
    pub(super) value_offsets: Vec<u32>,
    /// Counts the rewrite as unfinished until it is dropped.
    pub(super) _token: Arc<()>,
}

impl SegmentRewrite {
    /// Writes and syncs the copy, and renames it over the segment. Blocking.
    pub(super) fn run(self) -> io::Result<()> {
        let copy_path = self.path.with_file_name(UNFINISHED_COPY_NAME);
        let mut copy =
            BufWriter::with_capacity(WRITE_BUFFER_BYTES, create_private_file(&copy_path)?);
        self.write_copy(&mut copy)?;
        copy.into_inner()?.sync_all()?;
        rename_durably(&copy_path, &self.path)
    }

    fn write_copy(&self, copy: &mut impl Write) -> io::Result<()> {
        let damaged = || damaged_segment_error(&self.path);
        let mut scan = SegmentScanner::open(&self.path)?.ok_or_else(damaged)?;
        let mut bytes = Vec::new();
        copy.write_all(MAGIC)?;
        loop {
            match scan.next_record()? {
                ScanResult::Record => bytes.clear(),
                ScanResult::EndOfFile => return Ok(()),
                ScanResult::Truncated | ScanResult::Corrupt => return Err(damaged()),
            }
            let start = record::begin_record(&mut bytes);
            for (write, position) in scan.writes_in_current_record(0) {
                if self.value_offsets.binary_search(&position.offset).is_ok() {
                    record::append_padding(&mut bytes, write);
                } else {
                    record::append_row_write(&mut bytes, write, &[]);
                }
            }
            record::finish_record(&mut bytes, start);
            copy.write_all(&bytes)?;
        }
    }
}

/// Removes the copy that a crash has left in a journal's directory, which no erasure would find.
pub(super) fn remove_unfinished_copy(dir: &Path) -> io::Result<()> {
    remove_if_exists(&dir.join(UNFINISHED_COPY_NAME))
}
