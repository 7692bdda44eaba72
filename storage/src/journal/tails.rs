//! Tails: bytes with which several values end, stored once in each segment that has such a value.
//!
//! A tail precedes the writes that refer to it, and no reference leaves its segment. Truncation
//! and the deletion of a segment therefore never separate the two, and no references are counted.

use std::collections::HashMap;
use std::io;

use super::record::{RowWrite, TAILS_TABLE_ID, TailRef};
use super::{Journal, JournalIndex, Position};

/// The tails that a scan of one segment has passed, by offset.
#[derive(Default)]
pub(super) struct ScannedTails(HashMap<u32, Box<[u8]>>);

impl ScannedTails {
    /// Keeps the value of a write if it is a tail.
    pub(super) fn note_write(&mut self, write: RowWrite<'_>, position: Position) {
        if let (TAILS_TABLE_ID, Some(bytes)) = (write.table_id, write.value) {
            self.0.insert(position.offset, bytes.into());
        }
    }

    /// Returns a tail, unless it was erased or its record is corrupt.
    pub(super) fn get(&self, tail: TailRef) -> Option<&[u8]> {
        self.0.get(&tail.offset).map(|bytes| &**bytes)
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Adds a tail to the current record, unless the active segment already has these bytes.
    pub(super) fn add_tail_to_record(&mut self, bytes: &[u8]) -> io::Result<TailRef> {
        let checksum = crc32fast::hash(bytes);
        if let Some(&known) = self.active_tails_by_checksum.get(&checksum)
            && let Ok(stored) = self.read_tail(self.active_segment.number, known)
            && stored == bytes
        {
            return Ok(known);
        }
        let write = RowWrite::new(TAILS_TABLE_ID, &[], Some(bytes));
        let tail = TailRef {
            offset: self.add_write_to_record(write, &[])?.offset,
            length: bytes.len() as u32,
        };
        self.active_tails_by_checksum.insert(checksum, tail);
        Ok(tail)
    }

    /// Reads a value of `length` bytes in all, which may end with a tail.
    pub(crate) fn read_whole_value(
        &self,
        position: Position,
        length: usize,
        tail: Option<TailRef>,
    ) -> io::Result<Vec<u8>> {
        let Some(tail) = tail else {
            return self.read_value(position, length);
        };
        let mut value = self.read_value(position, length - tail.length as usize)?;
        value.extend(self.read_tail(position.segment_number, tail)?);
        Ok(value)
    }

    fn read_tail(&self, segment_number: u32, tail: TailRef) -> io::Result<Vec<u8>> {
        let TailRef { offset, length } = tail;
        self.read_value(
            Position {
                segment_number,
                offset,
            },
            length as usize,
        )
    }
}
