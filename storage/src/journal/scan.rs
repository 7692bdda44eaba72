//! Reads a journal segment sequentially, one record at a time.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use super::Position;
use super::record::{HEADER_LEN, MAGIC, RowWrite, WriteIter, body_length, is_checksum_valid};

const READ_BUFFER_BYTES: usize = 256 << 10;

/// The outcome of reading at the current offset.
pub(crate) enum ScanResult {
    /// A valid record, whose writes the scanner can return.
    Record,
    /// The end of the file.
    End,
    /// A torn record: the file ends before the record does.
    Truncated,
    /// Bytes that are not a valid record.
    Corrupt,
}

pub(crate) struct SegmentScanner {
    file: BufReader<File>,
    /// Size of the file when it was opened.
    length: u64,
    /// Offset of the current record. `record_end` is the offset of the next one.
    record_start: u64,
    record_end: u64,
    body: Vec<u8>,
}

impl SegmentScanner {
    /// Opens a segment. Returns `None` if it lacks the magic bytes.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let mut file = BufReader::with_capacity(READ_BUFFER_BYTES, file);
        let mut magic = [0; MAGIC.len()];
        if length < magic.len() as u64 {
            return Ok(None);
        }
        file.read_exact(&mut magic)?;
        let record_end = magic.len() as u64;
        Ok((magic == *MAGIC).then_some(Self {
            file,
            length,
            record_start: record_end,
            record_end,
            body: Vec::new(),
        }))
    }

    /// Advances to the next record. On any other result the position is unchanged.
    pub(crate) fn next(&mut self) -> io::Result<ScanResult> {
        self.record_start = self.record_end;
        let remaining = self.length - self.record_end;
        if remaining == 0 {
            return Ok(ScanResult::End);
        }
        if remaining < HEADER_LEN as u64 {
            return Ok(ScanResult::Truncated);
        }
        let mut header = [0; HEADER_LEN];
        self.file.read_exact(&mut header)?;
        let length = body_length(header);
        if length as u64 > remaining - HEADER_LEN as u64 {
            return Ok(ScanResult::Truncated);
        }
        self.body.resize(length, 0);
        self.file.read_exact(&mut self.body)?;
        if !is_checksum_valid(header, &self.body) {
            return Ok(ScanResult::Corrupt);
        }
        self.record_end += (HEADER_LEN + length) as u64;
        Ok(ScanResult::Record)
    }

    /// Skips a corrupt record, trusting its length field.
    pub(crate) fn skip(&mut self) {
        self.record_end += (HEADER_LEN + self.body.len()) as u64;
    }

    /// Returns the writes of the current record with the positions of their values. `file` is the
    /// segment's number.
    pub(crate) fn writes(&self, segment: u32) -> impl Iterator<Item = (RowWrite<'_>, Position)> {
        let body_at = self.record_start as u32 + HEADER_LEN as u32;
        let writes = WriteIter::new(&self.body);
        writes.map(move |(write, at)| {
            let offset = body_at + at as u32;
            (write, Position { segment, offset })
        })
    }

    /// Returns the offset of the current record.
    pub(crate) fn record_start(&self) -> u64 {
        self.record_start
    }
}
