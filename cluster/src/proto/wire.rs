//! Encoding of control frames: one byte for the kind, then big-endian integers and length-prefixed
//! fields.
//!
//! Frames of an unknown kind are skipped, so that later versions can add kinds. Frames of a known
//! kind must match their format exactly, without trailing bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};

use super::counters::{MAX_AMOUNTS_PER_COUNTER, MAX_KEY_BYTES};
use super::{AmountWithTtl, RoomInterestChange, RoomKey};

/// Maximum rooms in one snapshot frame.
pub(crate) const MAX_ROOMS_PER_FRAME: usize = 4096;
/// Maximum changes in one delta frame.
pub(crate) const MAX_CHANGES_PER_FRAME: usize = 4096;
/// Maximum keys in one counter report or answer.
pub(crate) const MAX_COUNTERS_PER_FRAME: usize = 512;

/// A frame on the control stream of an outbound link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlFrame {
    /// One part of a snapshot of the sender's rooms.
    RoomSnapshot {
        /// Sequence number of the last change included.
        last_change_seq: u64,
        /// Number of rooms in all parts together.
        total_room_count: u32,
        /// Whether this is the first part. It discards any incomplete earlier snapshot.
        is_first_part: bool,
        /// Whether this is the last part, with which the snapshot takes effect.
        is_last_part: bool,
        rooms: Vec<RoomKey>,
    },
    /// Changes to the sender's rooms.
    RoomDelta {
        /// Sequence number that precedes the first of these changes.
        base_seq: u64,
        /// The changes, with consecutive sequence numbers.
        changes: Vec<RoomInterestChange>,
    },
    /// Acknowledges that the sender has applied the receiver's room changes up to `seq`.
    RoomChangeAck {
        /// Generation of the receiver that the acknowledgement refers to.
        receiver_generation: u64,
        seq: u64,
    },
    /// Requests a new snapshot of the receiver's rooms, because the sender no longer knows them
    /// exactly.
    ResyncRequest,
    /// The sender's own counts for the cluster-wide counters that the receiver owns (adds up).
    CounterReport { entries: Vec<CounterReportEntry> },
    /// The counts of all nodes except the receiver, for cluster-wide counters that the sender owns
    /// (adds up).
    RemoteCounts {
        entries: Vec<(Bytes, Vec<AmountWithTtl>)>,
    },
}

/// One node's count for one cluster-wide counter, as reported to the counter's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CounterReportEntry {
    pub key: Bytes,
    /// Whether the reporter requests the other nodes' counts.
    pub needs_remote_counts: bool,
    /// The amounts and their remaining lifetimes. They replace any earlier report.
    pub expiring_amounts: Vec<AmountWithTtl>,
}

/// A control frame that cannot be decoded. Its link must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed control frame of kind {frame_kind}")]
pub(crate) struct MalformedFrame {
    /// The frame's kind byte, or 0 if the frame is empty.
    pub frame_kind: u8,
}

const SNAPSHOT_FRAME_KIND: u8 = 1;
const DELTA_FRAME_KIND: u8 = 2;
const ACK_FRAME_KIND: u8 = 3;
const RESYNC_FRAME_KIND: u8 = 4;
const COUNTER_REPORT_FRAME_KIND: u8 = 5;
const REMOTE_COUNTS_FRAME_KIND: u8 = 6;

const FIRST_PART_FLAG: u8 = 1;
const LAST_PART_FLAG: u8 = 2;

impl ControlFrame {
    /// Encodes the frame, without a length prefix.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.size_hint());
        match self {
            Self::RoomSnapshot {
                last_change_seq,
                total_room_count,
                is_first_part,
                is_last_part,
                rooms,
            } => {
                bytes.put_u8(SNAPSHOT_FRAME_KIND);
                bytes.put_u64(*last_change_seq);
                bytes.put_u32(*total_room_count);
                bytes.put_u8(
                    if *is_first_part { FIRST_PART_FLAG } else { 0 }
                        | if *is_last_part { LAST_PART_FLAG } else { 0 },
                );
                rooms.iter().for_each(|room| bytes.put_u64(room.0));
            }
            Self::RoomDelta { base_seq, changes } => {
                bytes.put_u8(DELTA_FRAME_KIND);
                bytes.put_u64(*base_seq);
                for change in changes {
                    bytes.put_u8(change.is_join().into());
                    bytes.put_u64(change.room().0);
                }
            }
            Self::RoomChangeAck {
                receiver_generation,
                seq,
            } => {
                bytes.put_u8(ACK_FRAME_KIND);
                bytes.put_u64(*receiver_generation);
                bytes.put_u64(*seq);
            }
            Self::ResyncRequest => bytes.put_u8(RESYNC_FRAME_KIND),
            Self::CounterReport { entries } => {
                bytes.put_u8(COUNTER_REPORT_FRAME_KIND);
                for entry in entries {
                    bytes.put_u8(entry.needs_remote_counts.into());
                    encode_counter_entry(&mut bytes, &entry.key, &entry.expiring_amounts);
                }
            }
            Self::RemoteCounts { entries } => {
                bytes.put_u8(REMOTE_COUNTS_FRAME_KIND);
                for (key, parts) in entries {
                    encode_counter_entry(&mut bytes, key, parts);
                }
            }
        }
        bytes.freeze()
    }

    /// Decodes a frame. Returns `None` for a kind of a later version. Counter keys in the result
    /// share the memory of `bytes`.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Option<Self>, MalformedFrame> {
        let frame_kind = bytes
            .try_get_u8()
            .map_err(|_| MalformedFrame { frame_kind: 0 })?;
        let frame = match frame_kind {
            SNAPSHOT_FRAME_KIND => decode_snapshot(&mut bytes),
            DELTA_FRAME_KIND => decode_delta(&mut bytes),
            ACK_FRAME_KIND => decode_ack(&mut bytes),
            RESYNC_FRAME_KIND => Some(Self::ResyncRequest),
            COUNTER_REPORT_FRAME_KIND => decode_entries(&mut bytes, decode_report_entry)
                .map(|entries| Self::CounterReport { entries }),
            REMOTE_COUNTS_FRAME_KIND => decode_entries(&mut bytes, decode_counter_entry)
                .map(|entries| Self::RemoteCounts { entries }),
            _ => return Ok(None),
        };
        match frame {
            Some(frame) if bytes.is_empty() => Ok(Some(frame)),
            _ => Err(MalformedFrame { frame_kind }),
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Self::RoomSnapshot { rooms, .. } => 14 + 8 * rooms.len(),
            Self::RoomDelta { changes, .. } => 9 + 9 * changes.len(),
            Self::CounterReport { entries } => 1 + 48 * entries.len(),
            Self::RemoteCounts { entries } => 1 + 48 * entries.len(),
            Self::RoomChangeAck { .. } | Self::ResyncRequest => 17,
        }
    }
}

fn decode_snapshot(bytes: &mut Bytes) -> Option<ControlFrame> {
    let last_change_seq = bytes.try_get_u64().ok()?;
    let total_room_count = bytes.try_get_u32().ok()?;
    let flags = bytes.try_get_u8().ok()?;
    let count = checked_item_count(bytes.len(), 8, MAX_ROOMS_PER_FRAME)?;
    if flags & !(FIRST_PART_FLAG | LAST_PART_FLAG) != 0 {
        return None;
    }
    Some(ControlFrame::RoomSnapshot {
        last_change_seq,
        total_room_count,
        is_first_part: flags & FIRST_PART_FLAG != 0,
        is_last_part: flags & LAST_PART_FLAG != 0,
        rooms: (0..count).map(|_| RoomKey(bytes.get_u64())).collect(),
    })
}

fn decode_delta(bytes: &mut Bytes) -> Option<ControlFrame> {
    let base_seq = bytes.try_get_u64().ok()?;
    let count = checked_item_count(bytes.len(), 9, MAX_CHANGES_PER_FRAME)?;
    // The last change's sequence number must not overflow.
    base_seq.checked_add(count as u64)?;
    let changes = (0..count).map(|_| match bytes.take_bool()? {
        false => Some(RoomInterestChange::Leave(RoomKey(bytes.get_u64()))),
        true => Some(RoomInterestChange::Join(RoomKey(bytes.get_u64()))),
    });
    let changes = changes.collect::<Option<_>>()?;
    Some(ControlFrame::RoomDelta { base_seq, changes })
}

fn decode_ack(bytes: &mut Bytes) -> Option<ControlFrame> {
    Some(ControlFrame::RoomChangeAck {
        receiver_generation: bytes.try_get_u64().ok()?,
        seq: bytes.try_get_u64().ok()?,
    })
}

/// Returns the number of fixed-size items in `bytes`, if it is integral and at most `max_items`.
fn checked_item_count(bytes: usize, item_size: usize, max_items: usize) -> Option<usize> {
    let count = bytes / item_size;
    (bytes.is_multiple_of(item_size) && count <= max_items).then_some(count)
}

/// Decodes entries until the input ends. Each takes at least three bytes, so allocation stays
/// proportional to the input.
fn decode_entries<T>(bytes: &mut Bytes, entry: fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        if entries.len() == MAX_COUNTERS_PER_FRAME {
            return None;
        }
        entries.push(entry(bytes)?);
    }
    Some(entries)
}

fn decode_report_entry(bytes: &mut Bytes) -> Option<CounterReportEntry> {
    let needs_remote_counts = bytes.take_bool()?;
    let (key, expiring_amounts) = decode_counter_entry(bytes)?;
    Some(CounterReportEntry {
        key,
        needs_remote_counts,
        expiring_amounts,
    })
}

fn encode_counter_entry(bytes: &mut BytesMut, key: &Bytes, parts: &[AmountWithTtl]) {
    debug_assert!(key.len() <= MAX_KEY_BYTES && parts.len() <= MAX_AMOUNTS_PER_COUNTER);
    bytes.put_length_prefixed::<u16>(key);
    bytes.put_u8(parts.len() as u8);
    for (ttl_ms, amount) in parts {
        bytes.put_u32(*ttl_ms);
        bytes.put_u32(*amount);
    }
}

fn decode_counter_entry(bytes: &mut Bytes) -> Option<(Bytes, Vec<AmountWithTtl>)> {
    let key = bytes.take_length_prefixed::<u16>()?;
    let count = usize::from(bytes.try_get_u8().ok()?);
    if key.len() > MAX_KEY_BYTES || count > MAX_AMOUNTS_PER_COUNTER || count * 8 > bytes.len() {
        return None;
    }
    let parts = (0..count).map(|_| (bytes.get_u32(), bytes.get_u32()));
    Some((key, parts.collect()))
}

#[cfg(test)]
mod tests;
