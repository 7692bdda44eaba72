//! A log entry in its stored form, in which a log also keeps it in memory. One allocation takes
//! less than half the memory of a decoded [`Entry`] with a small payload.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::Decode;

use super::{CorruptionKind, FORMAT_VERSION, decode_row_value};
use crate::slots::entry::GAP_MARKER_ID_PREFIX;
use crate::slots::wire::WireField;
use crate::slots::{Entry, EntryBody, EpochId, MULTI_ROOM_ID_SUFFIX, Position};

/// Offsets of the fields that follow the format version.
const EPOCH_OFFSET: usize = 1;
const APPEND_TIME_OFFSET: usize = EPOCH_OFFSET + 2 * size_of::<u64>();
const KIND_OFFSET: usize = APPEND_TIME_OFFSET + size_of::<u64>();

/// Wire kind of [`EntryBody::Event`].
const EVENT_KIND: u8 = 0;

/// A well-formed entry without its sequence number, which is the row's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRow(Box<[u8]>);

/// The fields of an event, borrowed from its row.
#[derive(Clone, Copy)]
pub(in crate::slots) struct EventView<'a> {
    pub room: &'a [u8],
    pub emit_id: &'a [u8],
    /// `None` if the event is trimmed to a stub.
    pub payload: Option<&'a [u8]>,
}

impl EntryRow {
    pub(in crate::slots) fn encode(entry: &Entry) -> Self {
        let len = EPOCH_OFFSET + entry.encoded_len() - size_of_val(&entry.position.seq);
        let mut row = BytesMut::with_capacity(len);
        row.put_u8(FORMAT_VERSION);
        entry.position.epoch.write_to(&mut row);
        entry.appended_at_ms.write_to(&mut row);
        entry.body.write_to(&mut row);
        Self(Vec::from(row).into())
    }

    /// Validates a row from the store.
    pub(super) fn from_stored(row: Vec<u8>) -> Result<Self, CorruptionKind> {
        decode_row_value::<(EpochId, u64, EntryBody)>(row.clone())?;
        Ok(Self(row.into()))
    }

    pub(super) fn into_stored(self) -> Vec<u8> {
        self.0.into()
    }

    pub(in crate::slots) fn len(&self) -> usize {
        self.0.len()
    }

    pub(in crate::slots) fn appended_at_ms(&self) -> u64 {
        (&self.0[APPEND_TIME_OFFSET..]).get_u64()
    }

    /// Returns the event, or `None` if the entry changes a record.
    pub(in crate::slots) fn event(&self) -> Option<EventView<'_>> {
        let mut fields = self.0[KIND_OFFSET..].strip_prefix(&[EVENT_KIND])?;
        Some(EventView {
            room: fields.take_length_prefixed::<u32>()?,
            emit_id: fields.take_length_prefixed::<u32>()?,
            payload: match fields.take_bool()? {
                true => fields.take_length_prefixed::<u32>(),
                false => None,
            },
        })
    }

    /// Returns the event if it still has its payload.
    pub(in crate::slots) fn readable_event(&self) -> Option<EventView<'_>> {
        self.event().filter(|event| event.payload.is_some())
    }

    /// See [`Entry::is_gap_marker`].
    pub(in crate::slots) fn is_gap_marker(&self) -> bool {
        self.event().is_some_and(|event| event.is_gap_marker())
    }

    /// Decodes a copy of the entry.
    pub(in crate::slots) fn to_entry(&self, seq: u64) -> Arc<Entry> {
        self.decode(seq, true)
    }

    /// Decodes a copy of the entry without an event's payload.
    pub(in crate::slots) fn to_stub(&self, seq: u64) -> Arc<Entry> {
        self.decode(seq, false)
    }

    fn decode(&self, seq: u64, keeps_payload: bool) -> Arc<Entry> {
        let body = match self.event() {
            Some(event) => EntryBody::Event {
                room: Bytes::copy_from_slice(event.room),
                emit_id: Bytes::copy_from_slice(event.emit_id),
                payload: event
                    .payload
                    .filter(|_| keeps_payload)
                    .map(Bytes::copy_from_slice),
            },
            None => {
                let mut fields = Bytes::copy_from_slice(&self.0[KIND_OFFSET + 1..]);
                EntryBody::RecoveryRecordChange {
                    private_session_id: WireField::read_from(&mut fields).unwrap_or_default(),
                    // A record whose version has passed `MAX_SEQ` reads as deleted.
                    record: WireField::read_from(&mut fields).flatten(),
                }
            }
        };
        let mut fields = &self.0[EPOCH_OFFSET..];
        let epoch = EpochId {
            counter: fields.get_u64(),
            random_tiebreaker: fields.get_u64(),
        };
        Arc::new(Entry {
            position: Position { epoch, seq },
            appended_at_ms: self.appended_at_ms(),
            body,
        })
    }
}

impl EventView<'_> {
    pub(in crate::slots) fn payload_len(&self) -> u64 {
        self.payload.map_or(0, |payload| payload.len() as u64)
    }

    /// See [`Entry::is_gap_marker`].
    pub(in crate::slots) fn is_gap_marker(&self) -> bool {
        self.emit_id.first() == Some(&GAP_MARKER_ID_PREFIX)
    }

    /// See [`Entry::as_multi_room_event`].
    pub(in crate::slots) fn is_multi_room_copy(&self) -> bool {
        self.emit_id.ends_with(MULTI_ROOM_ID_SUFFIX.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::samples::ArbitraryValue;

    proptest::proptest! {
        #[test]
        fn entry_round_trips(entry in Entry::arbitrary_strategy()) {
            let row = EntryRow::from_stored(EntryRow::encode(&entry).into_stored()).unwrap();
            assert_eq!(*row.to_entry(entry.position.seq), entry);
        }
    }
}
