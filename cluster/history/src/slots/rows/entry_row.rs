//! A log entry in its stored form. It is encoded once, and the log, the journal's queue, the
//! replication and the feeds share it.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::Decode;

use super::row_bytes::{RowBytes, SplitRow};
use super::{CorruptionKind, FORMAT_VERSION, PayloadPool, RecordClient, decode_row_value};
use crate::slots::entry::GAP_MARKER_ID_PREFIX;
use crate::slots::wire::WireField;
use crate::slots::{Entry, EntryBody, EpochId, MULTI_ROOM_ID_SUFFIX, Position};

/// Offsets of the fields that follow the format version.
const EPOCH_OFFSET: usize = 1;
const APPEND_TIME_OFFSET: usize = EPOCH_OFFSET + 2 * size_of::<u64>();
const KIND_OFFSET: usize = APPEND_TIME_OFFSET + size_of::<u64>();

/// Wire kind of [`EntryBody::Event`].
const EVENT_KIND: u8 = 0;
/// Wire kind of [`EntryBody::RecoveryRecordChange`].
const RECORD_CHANGE_KIND: u8 = 1;

/// Size below which a payload is not worth the overhead of sharing it.
const MIN_SHARED_PAYLOAD_BYTES: usize = 512;

/// A well-formed entry without its sequence number, which is the row's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRow(RowBytes);

/// A row with its sequence number. On the wire, it is an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NumberedRow {
    pub seq: u64,
    pub row: EntryRow,
}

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
        let header = encode_header(entry.position.epoch, entry.appended_at_ms);
        match &entry.body {
            EntryBody::Event {
                room,
                emit_id,
                payload,
            } => {
                let payload = payload.as_deref();
                Self::from_event(
                    &header,
                    EventView {
                        room,
                        emit_id,
                        payload,
                    },
                )
            }
            change => {
                let mut body = BytesMut::with_capacity(entry.encoded_len());
                change.write_to(&mut body);
                Self::concat([&header, &body])
            }
        }
    }

    fn from_event(header: &[u8], event: EventView<'_>) -> Self {
        let EventView {
            room,
            emit_id,
            payload,
        } = event;
        let len = |field: &[u8]| (field.len() as u32).to_be_bytes();
        Self::concat([
            header,
            &[EVENT_KIND],
            &len(room),
            room,
            &len(emit_id),
            emit_id,
            &[payload.is_some().into()],
            payload.map(len).as_slice().as_flattened(),
            payload.unwrap_or_default(),
        ])
    }

    /// Writes the parts straight into the shared allocation.
    fn concat<const N: usize>(parts: [&[u8]; N]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let mut row: triomphe::UniqueArc<[_]> = (0..len).map(|_| 0).collect();
        let mut unwritten = &mut row[..];
        for part in parts {
            unwritten.put_slice(part);
        }
        Self(RowBytes::Whole(row.shareable()))
    }

    /// Validates a row from the store.
    pub(super) fn from_stored(row: triomphe::Arc<[u8]>) -> Result<Self, CorruptionKind> {
        decode_row_value::<(EpochId, u64, EntryBody)>(row.to_vec())?;
        Ok(Self(RowBytes::Whole(row)))
    }

    /// Returns the bytes to store, and the shared payload with which they continue, if any.
    pub fn to_stored(&self) -> (triomphe::Arc<[u8]>, Option<Bytes>) {
        (
            self.0.head().clone(),
            self.0.tail().map(|_| self.0.last_part()),
        )
    }

    /// Moves the payload into `pool` if this is a copy of a large multi-room emit.
    pub(in crate::slots) fn share_payload(&mut self, pool: &PayloadPool) {
        if self.len() > MIN_SHARED_PAYLOAD_BYTES
            && let Some(event) = self.event().filter(EventView::is_multi_room_copy)
            && let Some(payload) = event.payload
            && payload.len() >= MIN_SHARED_PAYLOAD_BYTES
        {
            self.0 = RowBytes::Split(triomphe::Arc::new(SplitRow {
                head: self.0.head()[..self.len() - payload.len()].into(),
                tail: pool.intern(event.emit_id, payload),
            }));
        }
    }

    /// Returns the size of the payload if it is in a pool, or else 0.
    pub(in crate::slots) fn shared_len(&self) -> usize {
        self.0.tail().map_or(0, <[u8]>::len)
    }

    /// Returns the row without an event's payload.
    pub(in crate::slots) fn without_payload(&self) -> Self {
        match self.readable_event() {
            Some(event) => Self::from_event(
                &self.0.head()[..KIND_OFFSET],
                EventView {
                    payload: None,
                    ..event
                },
            ),
            None => self.clone(),
        }
    }

    /// See [`Entry::encoded_len`].
    pub(crate) fn encoded_len(&self) -> usize {
        self.len() - EPOCH_OFFSET + size_of::<u64>()
    }

    pub(in crate::slots) fn len(&self) -> usize {
        self.0.head().len() + self.shared_len()
    }

    pub(in crate::slots) fn epoch(&self) -> EpochId {
        let mut header = &self.0.head()[EPOCH_OFFSET..];
        EpochId {
            counter: header.get_u64(),
            random_tiebreaker: header.get_u64(),
        }
    }

    pub(in crate::slots) fn appended_at_ms(&self) -> u64 {
        (&self.0.head()[APPEND_TIME_OFFSET..]).get_u64()
    }

    /// Returns the event, or `None` if the entry changes a record.
    pub(in crate::slots) fn event(&self) -> Option<EventView<'_>> {
        EventView::take_from(&mut &self.0.head()[KIND_OFFSET..], self.0.tail())
    }

    /// Returns the id of the changed record, and the encoded record unless it is deleted.
    pub(in crate::slots) fn record_change(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let mut fields = self.0.head()[KIND_OFFSET..].strip_prefix(&[RECORD_CHANGE_KIND])?;
        let private_session_id = fields.take_length_prefixed::<u32>()?;
        Some((private_session_id, fields.take_bool()?.then_some(fields)))
    }

    /// Returns the event if it still has its payload.
    pub(in crate::slots) fn readable_event(&self) -> Option<EventView<'_>> {
        self.event().filter(|event| event.payload.is_some())
    }

    /// See [`Entry::is_gap_marker`].
    pub(in crate::slots) fn is_gap_marker(&self) -> bool {
        self.event().is_some_and(|event| event.is_gap_marker())
    }

    /// Returns the entry without an event's payload.
    pub(in crate::slots) fn to_stub(&self, seq: u64) -> Arc<Entry> {
        self.decode(seq, false)
    }

    /// Returns the entry. An event's payload is shared with this row. Its room and id are
    /// copies, because tables keep them after the payload is gone.
    pub(crate) fn to_entry(&self, seq: u64) -> Arc<Entry> {
        self.decode(seq, true)
    }

    fn decode(&self, seq: u64, keeps_payload: bool) -> Arc<Entry> {
        let row = || self.0.last_part();
        let body = match self.event() {
            Some(event) => EntryBody::Event {
                room: Bytes::copy_from_slice(event.room),
                emit_id: Bytes::copy_from_slice(event.emit_id),
                payload: event
                    .payload
                    .filter(|_| keeps_payload)
                    .map(|payload| row().slice_ref(payload)),
            },
            None => {
                let mut fields = row().slice(KIND_OFFSET + 1..);
                EntryBody::RecoveryRecordChange {
                    private_session_id: WireField::read_from(&mut fields).unwrap_or_default(),
                    // A record whose version has passed `MAX_SEQ` reads as deleted.
                    record: WireField::read_from(&mut fields).flatten(),
                }
            }
        };
        let epoch = self.epoch();
        Arc::new(Entry {
            position: Position { epoch, seq },
            appended_at_ms: self.appended_at_ms(),
            body,
        })
    }
}

/// Returns the room of a stored entry, if it is an event with its payload. `row` may end
/// before the payload.
pub fn room_of_payload(row: &[u8]) -> Option<&[u8]> {
    let event = EventView::take_from(&mut row.get(KIND_OFFSET..)?, Some(&[]))?;
    event.payload.and(Some(event.room))
}

/// Skips an entry's body if it is a well-formed record change.
fn skip_record_change(input: &mut Bytes) -> Option<()> {
    u8::read_from(input).filter(|kind| *kind == RECORD_CHANGE_KIND)?;
    let _private_session_id = input.take_length_prefixed::<u32>()?;
    if input.take_bool()? {
        RecordClient::scan_record(input)?;
    }
    Some(())
}

fn encode_header(epoch: EpochId, appended_at_ms: u64) -> [u8; KIND_OFFSET] {
    let mut header = [FORMAT_VERSION; KIND_OFFSET];
    let mut fields = &mut header[EPOCH_OFFSET..];
    for field in [epoch.counter, epoch.random_tiebreaker, appended_at_ms] {
        fields.put_u64(field);
    }
    header
}

#[cfg(test)]
impl From<Entry> for NumberedRow {
    fn from(entry: Entry) -> Self {
        Self {
            seq: entry.position.seq,
            row: EntryRow::encode(&entry),
        }
    }
}

impl WireField for NumberedRow {
    const MIN_ENCODED_LEN: usize = Entry::MIN_ENCODED_LEN;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_slice(&self.row.0.head()[EPOCH_OFFSET..APPEND_TIME_OFFSET]);
        self.seq.write_to(out);
        out.put_slice(&self.row.0.head()[APPEND_TIME_OFFSET..]);
        if let Some(tail) = self.row.0.tail() {
            out.put_slice(tail);
        }
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let (Position { epoch, seq }, appended_at_ms) = WireField::read_from(input)?;
        let body = input.clone();
        let mut rest = &body[..];
        match EventView::take_from(&mut rest, None) {
            Some(_) => input.advance(body.len() - rest.len()),
            None => skip_record_change(input)?,
        }
        let header = encode_header(epoch, appended_at_ms);
        let row = EntryRow::concat([&header, &body[..body.len() - input.len()]]);
        Some(Self { seq, row })
    }
}

impl<'a> EventView<'a> {
    /// Reads an entry's body if it is a well-formed event. A `tail` stands for its payload.
    fn take_from(body: &mut &'a [u8], tail: Option<&'a [u8]>) -> Option<Self> {
        *body = body.strip_prefix(&[EVENT_KIND])?;
        Some(Self {
            room: body.take_length_prefixed::<u32>()?,
            emit_id: body.take_length_prefixed::<u32>()?,
            payload: match body.take_bool()? {
                true if tail.is_some() => tail,
                true => Some(body.take_length_prefixed::<u32>()?),
                false => None,
            },
        })
    }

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

    #[test]
    fn row_with_a_shared_payload_reads_like_a_whole_one() {
        let entry = Entry {
            position: Position {
                epoch: EpochId::default(),
                seq: 1,
            },
            appended_at_ms: 2,
            body: EntryBody::Event {
                room: "room".into(),
                emit_id: MULTI_ROOM_ID_SUFFIX.into(),
                payload: Some(vec![3; MIN_SHARED_PAYLOAD_BYTES].into()),
            },
        };
        let whole = NumberedRow::from(entry.clone());
        let mut split = whole.clone();
        split.row.share_payload(&PayloadPool::default());
        assert_eq!(*split.row.to_entry(1), entry);
        assert_eq!(split.row.without_payload(), whole.row.without_payload());
        let (head, tail) = split.row.to_stored();
        assert_eq!(room_of_payload(&head), Some(&b"room"[..]));
        assert_eq!(
            [&head[..], &tail.unwrap()].concat(),
            *whole.row.to_stored().0
        );
        let mut sent = BytesMut::new();
        split.write_to(&mut sent);
        assert_eq!(split.row.encoded_len(), sent.len());
        assert_eq!(Entry::read_from(&mut sent.freeze()), Some(entry));
        assert_eq!(size_of::<EntryRow>(), size_of::<&[u8]>());
    }

    proptest::proptest! {
        #[test]
        fn entry_round_trips(entry in Entry::arbitrary_strategy()) {
            let row = EntryRow::from_stored(EntryRow::encode(&entry).to_stored().0).unwrap();
            assert_eq!(*row.to_entry(entry.position.seq), entry);
        }

        #[test]
        fn row_and_entry_have_the_same_wire_format(entry in Entry::arbitrary_strategy(), at: usize, byte: u8) {
            let row = NumberedRow::from(entry.clone());
            let (mut from_entry, mut from_row) = (BytesMut::new(), BytesMut::new());
            entry.write_to(&mut from_entry);
            row.write_to(&mut from_row);
            assert_eq!(from_row, from_entry);
            assert_eq!(row.row.encoded_len(), from_entry.len());
            let at = at % from_row.len();
            from_row[at] = byte;
            for input in [&from_entry[..], &from_entry[..at], &from_row[..]] {
                let input = Bytes::copy_from_slice(input);
                let expected = Entry::read_from(&mut input.clone());
                let found = NumberedRow::read_from(&mut input.clone());
                assert_eq!(found.map(|it| it.row.to_entry(it.seq)), expected.map(Arc::new));
            }
        }
    }
}
