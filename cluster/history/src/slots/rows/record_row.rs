//! A recovery record in its stored form, in which a log also keeps it in memory.

use bytes::{Buf, Bytes};
use tidings_codec::Decode;

use super::{FORMAT_VERSION, decode_row_value, encode_row_value};
use crate::slots::ids::MAX_SEQ;
use crate::slots::wire::WireField;
use crate::slots::{Position, RecoveryRecordOwner, SlotNo, StoredRecoveryRecord};

/// An encoded record, with the fields that expiry and eviction read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRow {
    encoded: Box<[u8]>,
    pub(in crate::slots) client: RecordClient,
    pub(in crate::slots) last_write_seq: u64,
}

/// The state of a record's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::slots) enum RecordClient {
    Connected(RecoveryRecordOwner),
    Disconnected { at_ms: u64 },
}

impl RecordClient {
    fn new(owner: RecoveryRecordOwner, disconnected_at_ms: Option<u64>) -> Self {
        disconnected_at_ms.map_or(Self::Connected(owner), |at_ms| Self::Disconnected { at_ms })
    }

    /// Skips an encoded record, and returns its client. Accepts exactly what the record's decoder
    /// does, but copies no room.
    pub(super) fn scan_record(input: &mut Bytes) -> Option<Self> {
        let record = input.clone();
        let take_field = |input: &mut Bytes| {
            let mut rest = &record[record.len() - input.len()..];
            let field = rest.take_length_prefixed::<u32>()?;
            input.advance(input.len() - rest.len());
            Some(field)
        };
        let (owner, _version, room_count): (_, u64, u32) = WireField::read_from(input)?;
        let mut last_room = None;
        for _ in 0..room_count {
            last_room = Some(take_field(input).filter(|room| Some(*room) > last_room)?);
            <(SlotNo, Position)>::read_from(input)?;
        }
        let has_previous_offset = bool::read_from(input)?;
        if has_previous_offset {
            take_field(input)?;
        }
        let disconnected_at_ms = WireField::read_from(input)?;
        let _session_data = take_field(input)?;
        Some(Self::new(owner, disconnected_at_ms))
    }
}

impl RecordRow {
    pub(in crate::slots) fn encode(stored: &StoredRecoveryRecord) -> Self {
        let record = &stored.record;
        Self {
            encoded: encode_row_value(stored).as_slice().into(),
            client: RecordClient::new(record.owning_connection, record.disconnected_at_ms),
            last_write_seq: stored.last_write_seq,
        }
    }

    /// Builds the row from the encoded record in a log entry. Fails like [`Self::decode`].
    pub(in crate::slots) fn from_change(record: &[u8], seq: u64) -> Option<Self> {
        let mut input = Bytes::copy_from_slice(record);
        let client = RecordClient::scan_record(&mut input)?;
        (input.is_empty() && seq <= MAX_SEQ).then(|| Self {
            encoded: [&[FORMAT_VERSION], record, &seq.to_be_bytes()]
                .concat()
                .into(),
            client,
            last_write_seq: seq,
        })
    }

    pub(super) fn to_stored(&self) -> Vec<u8> {
        self.encoded.to_vec()
    }

    /// Decodes a copy of the record. Returns `None` if its version has passed `MAX_SEQ`.
    pub(in crate::slots) fn decode(&self) -> Option<StoredRecoveryRecord> {
        decode_row_value(self.encoded.to_vec()).ok()
    }

    pub(in crate::slots) fn len(&self) -> usize {
        self.encoded.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::samples::ArbitraryValue;

    proptest::proptest! {
        #[test]
        fn scan_agrees_with_the_decoder(stored in StoredRecoveryRecord::arbitrary_strategy(), byte: u8) {
            let row = encode_row_value(&stored);
            let (record, seq) = row[1..].split_last_chunk::<8>().unwrap();
            let check = |record: &[u8]| {
                let decoded = decode_row_value([&[FORMAT_VERSION], record, seq].concat()).ok();
                let scanned = RecordRow::from_change(record, stored.last_write_seq);
                assert_eq!(scanned, decoded.as_ref().map(RecordRow::encode));
            };
            check(record);
            for at in 0..record.len() {
                check(&record[..at]);
                check(&[&record[..at], &[byte], &record[at + 1..]].concat());
            }
        }
    }
}
