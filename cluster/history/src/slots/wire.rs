//! Wire encoding of messages: the slot, a kind byte, then the fields. Numbers are big-endian; byte
//! strings and lists are prefixed with their length.
//!
//! A message of an unknown kind is skipped without an error. A message of a known kind must decode
//! exactly, with no trailing bytes.

mod fields;

use bytes::{BufMut, Bytes, BytesMut};

use super::{SlotMessage, SlotNo, SlotRequest, SlotResponse};
pub(super) use fields::WireField;
use fields::kinds;

/// Error for bytes that are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed slot message of kind {kind}")]
pub(crate) struct DecodeError {
    /// The message's kind byte, or 0 if it has none.
    pub kind: u8,
}

kinds! {
    SlotMessage {
        1 => Seal { epoch },
        2 => Sealed { epoch, report },
        3 => EpochRejected { epoch, promise },
        4 => Fetch { epoch, chain, end_seq, cursor },
        5 => Fetched { epoch, requested, snapshot, next },
        6 => Follow { epoch, backfill_sources },
        7 => Followed { epoch },
        8 => Install { assignment },
        9 => Installed { epoch },
        10 => Replicate { epoch, prev_seq, entries },
        11 => ReplicateAck { epoch, seq },
        12 => ReplicateRejected { epoch, promise },
        13 => OwnerHeartbeat { slots },
        14 => BackfillRequest { chain, end_seq, below },
        15 => BackfillResponse { epoch, low, below, entries, watermarks },
        16 => Request { request_id, request },
        17 => Response { request_id, response },
        18 => FeedOpen { epoch, stream, rooms, after },
        19 => FeedChange { stream, index, room, subscribe },
        20 => FeedClose { stream },
        21 => FeedData { stream, index, interrupted, entries, added, position, has_more },
        22 => FeedHeartbeat { streams },
        23 => EvictRecordOwner { pid, record_owner },
        24 => FeedMore { stream, index },
        25 => EarlyNotify { epoch, up_to, quorum_committed, feed_data, completed },
        26 => Confirm { events },
        27 => Confirmed { events },
        28 => Roster { roster },
        29 => Prepare { current, ballot },
        30 => Promised { ballot, promise },
        31 => Accept { ballot, proposal, assignments },
        32 => Accepted { ballot },
        33 => BallotRejected { ballot, promised },
        34 => HoldingsQuery { is_leaving },
        35 => Holdings { report },
    }
    SlotRequest {
        1 => Emit { room, id, payload },
        2 => PutRecord { pid, record, taken_at, last_write },
        3 => TakeOverRecord { pid, record_owner, offset },
        4 => ReleaseRecord { pid, record_owner },
        5 => DeleteRecord { pid, record_owner },
        6 => ReadMissed { rooms, required_positions, up_to },
        7 => ReadRoom { room, after, limit },
    }
    SlotResponse {
        1 => Committed { position, replica_count, quorum_committed },
        2 => RecordTaken { record, position, quorum_committed },
        3 => RecordLost {},
        4 => Entries { entries, up_to },
        5 => Invalid {},
        6 => NotOwner {},
        7 => Unavailable {},
    }
}

impl SlotMessage {
    /// Encodes the message for the given slot.
    pub(crate) fn encode(&self, slot: SlotNo) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(slot);
        self.write_to(&mut out);
        out.freeze()
    }

    /// Decodes a message and its slot. Returns `None` for a kind from a later version. Byte strings
    /// in the result share the input's buffer.
    pub(crate) fn decode(mut input: Bytes) -> Result<Option<(SlotNo, Self)>, DecodeError> {
        let head = u8::read_from(&mut input).zip(u8::read_from(&mut input));
        let (slot, kind) = head.ok_or(DecodeError { kind: 0 })?;
        match Self::take_kind(kind, &mut input) {
            None => Ok(None),
            Some(Some(message)) if input.is_empty() => Ok(Some((slot, message))),
            Some(_) => Err(DecodeError { kind }),
        }
    }
}

#[cfg(test)]
mod tests;
