//! Reads a file of a journal from its begin to its end, a record at a time.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use super::Position;
use super::record::{HEADER_LEN, MAGIC, RowWrite, WriteIter, body_length, is_checksum_valid};

/// Read at once.
const READ_BUFFER_BYTES: usize = 256 << 10;

/// What stands at a place in a file.
pub(crate) enum ScanResult {
    /// A record; its body can be had from the scan.
    Record,
    /// The end of the file.
    End,
    /// The begin of a record that the file does not hold all of: its writer was stopped amid it.
    Truncated,
    /// Something else.
    Corrupt,
}

pub(crate) struct SegmentScanner {
    file: BufReader<File>,
    /// Bytes of the file, as it was opened.
    length: u64,
    /// Where the record begins that was found last, and where the next one does.
    record_start: u64,
    record_end: u64,
    body: Vec<u8>,
}

impl SegmentScanner {
    /// `None` if the file does not begin as it should.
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

    /// Goes on to the next record. After anything but a record it stays where it is.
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

    /// Passes over what is damaged, as far as its length can be believed.
    pub(crate) fn skip(&mut self) {
        self.record_end += (HEADER_LEN + self.body.len()) as u64;
    }

    /// The writes of the record that was found last, with the places of their values. `file` is the
    /// number of the file.
    pub(crate) fn writes(&self, segment: u32) -> impl Iterator<Item = (RowWrite<'_>, Position)> {
        let body_at = self.record_start as u32 + HEADER_LEN as u32;
        let writes = WriteIter::new(&self.body);
        writes.map(move |(write, at)| {
            let offset = body_at + at as u32;
            (write, Position { segment, offset })
        })
    }

    /// Where what was found last begins.
    pub(crate) fn record_start(&self) -> u64 {
        self.record_start
    }
}
