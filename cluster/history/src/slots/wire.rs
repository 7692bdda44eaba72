//! Messages as bytes: the slot, one byte for the kind, then numbers in big-endian order, texts
//! after their length, lists after their count.
//!
//! A kind that this version does not know is a message to skip, not an error. What a known kind
//! says must be just that, to the last byte.

mod fields;

use bytes::{BufMut, Bytes, BytesMut};

use super::{Message, Request, SlotAnswer, SlotNo};
use fields::kinds;
pub(super) use fields::{Field, Input};

/// Bytes that are not a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of kind {kind} about a slot is damaged")]
pub(crate) struct Malformed {
    /// The kind that it claims to be; 0 if there is none.
    pub kind: u8,
}

kinds! {
    Message {
        1 => Seal { eid },
        2 => Sealed { eid, sealed },
        3 => Refused { eid, promise },
        4 => Fetch { eid, chain, end, rest },
        5 => Fetched { eid, asked, basis, rest },
        6 => Follow { eid, sources },
        7 => Followed { eid },
        8 => Install { reign },
        9 => Installed { eid },
        10 => Copy { eid, prev, entries },
        11 => Copied { eid, seq },
        12 => CopyRefused { eid, promise },
        13 => Holding { slots },
        14 => Fill { chain, end, below },
        15 => Filled { eid, low, below, entries, marks },
        16 => Ask { rid, request },
        17 => Told { rid, answer },
        18 => Feed { eid, stream, rooms, after },
        19 => FeedChange { stream, nth, room, wanted },
        20 => FeedEnd { stream },
        21 => Fed { stream, nth, cut, entries, added, position, more },
        22 => Feeding { streams },
        23 => Evict { pid, home },
        24 => FeedMore { stream, nth },
        25 => Ahead { eid, upto, kept, fed, told },
        26 => Confirm { events },
        27 => Confirmed { events },
        28 => Roster { roster },
        29 => Prepare { current, ballot },
        30 => Promised { ballot, promise },
        31 => Accept { ballot, proposal, reigns },
        32 => Accepted { ballot },
        33 => Rejected { ballot, promised },
        34 => HoldingsQuery { is_leaving },
        35 => Holdings { report },
    }
    Request {
        1 => Emit { room, id, payload },
        2 => Put { pid, record, taken, last },
        3 => Take { pid, home, offset },
        4 => Leave { pid, home },
        5 => Delete { pid, home },
        6 => Read { rooms, known, upto },
        7 => History { room, after, limit },
    }
    SlotAnswer {
        1 => Done { position, copies, kept },
        2 => Taken { record, position, kept },
        3 => Lost {},
        4 => Entries { entries, upto },
        5 => Invalid {},
        6 => NotOwner {},
        7 => Unavailable {},
    }
}

impl Message {
    /// The bytes to send.
    pub(crate) fn encode(&self, slot: SlotNo) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(slot);
        self.put(&mut out);
        out.freeze()
    }

    /// Reads what a peer sent, and about which slot; none if only a later version knows its kind.
    /// Texts share its memory.
    pub(crate) fn decode(bytes: Bytes) -> Result<Option<(SlotNo, Self)>, Malformed> {
        let mut input = Input(bytes);
        let head = u8::take(&mut input).zip(u8::take(&mut input));
        let (slot, kind) = head.ok_or(Malformed { kind: 0 })?;
        match Self::take_kind(kind, &mut input) {
            None => Ok(None),
            Some(Some(message)) if input.0.is_empty() => Ok(Some((slot, message))),
            Some(_) => Err(Malformed { kind }),
        }
    }
}

#[cfg(test)]
mod tests;
