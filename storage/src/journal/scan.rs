//! Reads a journal segment sequentially, one record at a time.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use super::Position;
use super::record::{
    MAGIC, RECORD_HEADER_LEN, RowWrite, RowWriteIter, body_length, is_checksum_valid,
};

const READ_BUFFER_BYTES: usize = 256 << 10;

/// The outcome of reading at the current offset.
pub(crate) enum ScanResult {
    /// A valid record, whose writes the scanner can return.
    Record,
    /// The end of the file.
    EndOfFile,
    /// A torn record: the file ends before the record does.
    Truncated,
    /// Bytes that are not a valid record.
    Corrupt,
}

pub(crate) struct SegmentScanner {
    file: BufReader<File>,
    /// Size of the file when it was opened.
    file_len: u64,
    /// Offset of the current record. `record_end` is the offset of the next one.
    record_start: u64,
    record_end: u64,
    record_body: Vec<u8>,
}

impl SegmentScanner {
    /// Opens a segment. Returns `None` if it lacks the magic bytes.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = File::open(path)?;
        let file_len = file.metadata()?.len();
        let mut file = BufReader::with_capacity(READ_BUFFER_BYTES, file);
        let mut magic = [0; MAGIC.len()];
        if file_len < magic.len() as u64 {
            return Ok(None);
        }
        file.read_exact(&mut magic)?;
        let record_end = magic.len() as u64;
        Ok((magic == *MAGIC).then_some(Self {
            file,
            file_len,
            record_start: record_end,
            record_end,
            record_body: Vec::new(),
        }))
    }

    /// Advances to the next record. On any other result the position is unchanged.
    pub(crate) fn next_record(&mut self) -> io::Result<ScanResult> {
        self.record_start = self.record_end;
        let remaining = self.file_len - self.record_end;
        if remaining == 0 {
            return Ok(ScanResult::EndOfFile);
        }
        if remaining < RECORD_HEADER_LEN as u64 {
            return Ok(ScanResult::Truncated);
        }
        let mut header = [0; RECORD_HEADER_LEN];
        self.file.read_exact(&mut header)?;
        let length = body_length(header);
        if length as u64 > remaining - RECORD_HEADER_LEN as u64 {
            return Ok(ScanResult::Truncated);
        }
        self.record_body.resize(length, 0);
        self.file.read_exact(&mut self.record_body)?;
        if !is_checksum_valid(header, &self.record_body) {
            return Ok(ScanResult::Corrupt);
        }
        self.record_end += (RECORD_HEADER_LEN + length) as u64;
        Ok(ScanResult::Record)
    }

    /// Skips a corrupt record, trusting its length field.
    pub(crate) fn skip_corrupt_record(&mut self) {
        self.record_end += (RECORD_HEADER_LEN + self.record_body.len()) as u64;
    }

    /// Returns the writes of the current record with the positions of their values.
    /// `segment_number` is the number of the scanned segment.
    pub(crate) fn writes_in_current_record(
        &self,
        segment_number: u32,
    ) -> impl Iterator<Item = (RowWrite<'_>, Position)> {
        let body_at = self.record_start as u32 + RECORD_HEADER_LEN as u32;
        let writes = RowWriteIter::new(&self.record_body);
        writes.map(move |(write, at)| {
            let offset = body_at + at as u32;
            (
                write,
                Position {
                    segment_number,
                    offset,
                },
            )
        })
    }

    /// Returns the offset of the current record.
    pub(crate) fn record_start(&self) -> u64 {
        self.record_start
    }
}

/// Returns the error for a segment that became corrupt after it was written or loaded.
pub(super) fn damaged_segment_error(path: &Path) -> io::Error {
    io::Error::other(format!("{} is damaged", path.display()))
}
