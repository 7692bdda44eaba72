//! Encoding of control frames: one byte for the kind, then big-endian integers and length-prefixed
//! fields.
//!
//! Frames of an unknown kind are skipped, so that later versions can add kinds. Frames of a known
//! kind must match their format exactly, without trailing bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};

use super::counters::{MAX_KEY_BYTES, MAX_PARTS};
use super::{InterestChange, RoomKey, TtlAmount};

/// Maximum rooms in one snapshot frame.
pub(crate) const MAX_ROOMS_PER_FRAME: usize = 4096;
/// Maximum changes in one delta frame.
pub(crate) const MAX_CHANGES_PER_FRAME: usize = 4096;
/// Maximum keys in one counter report or answer.
pub(crate) const MAX_ENTRIES_PER_FRAME: usize = 512;

/// A frame on the control stream of an outbound link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlFrame {
    /// One part of a snapshot of the sender's rooms.
    Snapshot {
        /// Sequence number of the last change included.
        seq: u64,
        /// Number of rooms in all parts together.
        total: u32,
        /// Whether this is the first part. It discards any incomplete earlier snapshot.
        first: bool,
        /// Whether this is the last part, with which the snapshot takes effect.
        last: bool,
        rooms: Vec<RoomKey>,
    },
    /// Changes to the sender's rooms.
    Delta {
        /// Sequence number that precedes the first of these changes.
        from: u64,
        /// The changes, with consecutive sequence numbers.
        changes: Vec<InterestChange>,
    },
    /// Acknowledges that the sender has applied the receiver's interest up to `seq`.
    Ack {
        /// Generation of the receiver that the acknowledgement refers to.
        generation: u64,
        seq: u64,
    },
    /// Requests a new snapshot, because the sender's view is unsynced.
    Resync,
    /// The sender's own counts of keys that the receiver owns.
    CounterReport { entries: Vec<ReportEntry> },
    /// The other nodes' counts of keys that the sender owns.
    CounterAnswer {
        entries: Vec<(Bytes, Vec<TtlAmount>)>,
    },
}

/// One node's count for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportEntry {
    pub key: Bytes,
    /// Whether the reporter requests the other nodes' counts.
    pub needs_answer: bool,
    /// The complete count, which replaces any earlier report.
    pub parts: Vec<TtlAmount>,
}

/// A control frame that cannot be decoded. Its link must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed control frame of kind {kind}")]
pub(crate) struct MalformedFrame {
    /// The frame's kind byte, or 0 if the frame is empty.
    pub kind: u8,
}

const KIND_SNAPSHOT: u8 = 1;
const KIND_DELTA: u8 = 2;
const KIND_ACK: u8 = 3;
const KIND_RESYNC: u8 = 4;
const KIND_REPORT: u8 = 5;
const KIND_ANSWER: u8 = 6;

const FLAG_FIRST: u8 = 1;
const FLAG_LAST: u8 = 2;

impl ControlFrame {
    /// Encodes the frame, without a length prefix.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.size_hint());
        match self {
            Self::Snapshot {
                seq,
                total,
                first,
                last,
                rooms,
            } => {
                bytes.put_u8(KIND_SNAPSHOT);
                bytes.put_u64(*seq);
                bytes.put_u32(*total);
                bytes.put_u8(
                    if *first { FLAG_FIRST } else { 0 } | if *last { FLAG_LAST } else { 0 },
                );
                rooms.iter().for_each(|room| bytes.put_u64(room.0));
            }
            Self::Delta { from, changes } => {
                bytes.put_u8(KIND_DELTA);
                bytes.put_u64(*from);
                for change in changes {
                    bytes.put_u8(change.is_join().into());
                    bytes.put_u64(change.room().0);
                }
            }
            Self::Ack { generation, seq } => {
                bytes.put_u8(KIND_ACK);
                bytes.put_u64(*generation);
                bytes.put_u64(*seq);
            }
            Self::Resync => bytes.put_u8(KIND_RESYNC),
            Self::CounterReport { entries } => {
                bytes.put_u8(KIND_REPORT);
                for entry in entries {
                    bytes.put_u8(entry.needs_answer.into());
                    put_count(&mut bytes, &entry.key, &entry.parts);
                }
            }
            Self::CounterAnswer { entries } => {
                bytes.put_u8(KIND_ANSWER);
                for (key, parts) in entries {
                    put_count(&mut bytes, key, parts);
                }
            }
        }
        bytes.freeze()
    }

    /// Decodes a frame. Returns `None` for a kind of a later version. Counter keys in the result
    /// share the memory of `bytes`.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Option<Self>, MalformedFrame> {
        let kind = bytes.try_get_u8().map_err(|_| MalformedFrame { kind: 0 })?;
        let frame = match kind {
            KIND_SNAPSHOT => decode_snapshot(&mut bytes),
            KIND_DELTA => decode_delta(&mut bytes),
            KIND_ACK => decode_ack(&mut bytes),
            KIND_RESYNC => Some(Self::Resync),
            KIND_REPORT => entries(&mut bytes, decode_report_entry)
                .map(|entries| Self::CounterReport { entries }),
            KIND_ANSWER => {
                entries(&mut bytes, count).map(|entries| Self::CounterAnswer { entries })
            }
            _ => return Ok(None),
        };
        match frame {
            Some(frame) if bytes.is_empty() => Ok(Some(frame)),
            _ => Err(MalformedFrame { kind }),
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Self::Snapshot { rooms, .. } => 14 + 8 * rooms.len(),
            Self::Delta { changes, .. } => 9 + 9 * changes.len(),
            Self::CounterReport { entries } => 1 + 48 * entries.len(),
            Self::CounterAnswer { entries } => 1 + 48 * entries.len(),
            Self::Ack { .. } | Self::Resync => 17,
        }
    }
}

fn decode_snapshot(bytes: &mut Bytes) -> Option<ControlFrame> {
    let seq = bytes.try_get_u64().ok()?;
    let total = bytes.try_get_u32().ok()?;
    let flags = bytes.try_get_u8().ok()?;
    let count = item_count(bytes.len(), 8, MAX_ROOMS_PER_FRAME)?;
    if flags & !(FLAG_FIRST | FLAG_LAST) != 0 {
        return None;
    }
    Some(ControlFrame::Snapshot {
        seq,
        total,
        first: flags & FLAG_FIRST != 0,
        last: flags & FLAG_LAST != 0,
        rooms: (0..count).map(|_| RoomKey(bytes.get_u64())).collect(),
    })
}

fn decode_delta(bytes: &mut Bytes) -> Option<ControlFrame> {
    let from = bytes.try_get_u64().ok()?;
    let count = item_count(bytes.len(), 9, MAX_CHANGES_PER_FRAME)?;
    // The last change's sequence number must not overflow.
    from.checked_add(count as u64)?;
    let changes = (0..count).map(|_| match bytes.take_bool()? {
        false => Some(InterestChange::Leave(RoomKey(bytes.get_u64()))),
        true => Some(InterestChange::Join(RoomKey(bytes.get_u64()))),
    });
    let changes = changes.collect::<Option<_>>()?;
    Some(ControlFrame::Delta { from, changes })
}

fn decode_ack(bytes: &mut Bytes) -> Option<ControlFrame> {
    Some(ControlFrame::Ack {
        generation: bytes.try_get_u64().ok()?,
        seq: bytes.try_get_u64().ok()?,
    })
}

/// Returns the number of fixed-size items in `bytes`, if it is integral and at most `max_items`.
fn item_count(bytes: usize, item_size: usize, max_items: usize) -> Option<usize> {
    let count = bytes / item_size;
    (bytes.is_multiple_of(item_size) && count <= max_items).then_some(count)
}

/// Decodes entries until the input ends. Each takes at least three bytes, so allocation stays
/// proportional to the input.
fn entries<T>(bytes: &mut Bytes, entry: fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        if entries.len() == MAX_ENTRIES_PER_FRAME {
            return None;
        }
        entries.push(entry(bytes)?);
    }
    Some(entries)
}

fn decode_report_entry(bytes: &mut Bytes) -> Option<ReportEntry> {
    let needs_answer = bytes.take_bool()?;
    let (key, parts) = count(bytes)?;
    Some(ReportEntry {
        key,
        needs_answer,
        parts,
    })
}

fn put_count(bytes: &mut BytesMut, key: &Bytes, parts: &[TtlAmount]) {
    debug_assert!(key.len() <= MAX_KEY_BYTES && parts.len() <= MAX_PARTS);
    bytes.put_prefixed::<u16>(key);
    bytes.put_u8(parts.len() as u8);
    for (ttl_ms, amount) in parts {
        bytes.put_u32(*ttl_ms);
        bytes.put_u32(*amount);
    }
}

fn count(bytes: &mut Bytes) -> Option<(Bytes, Vec<TtlAmount>)> {
    let key = bytes.take_prefixed::<u16>()?;
    let count = usize::from(bytes.try_get_u8().ok()?);
    if key.len() > MAX_KEY_BYTES || count > MAX_PARTS || count * 8 > bytes.len() {
        return None;
    }
    let parts = (0..count).map(|_| (bytes.get_u32(), bytes.get_u32()));
    Some((key, parts.collect()))
}

#[cfg(test)]
mod tests;
