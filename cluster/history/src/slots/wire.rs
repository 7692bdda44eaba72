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
#[error("malformed slot message of kind {message_kind}")]
pub(crate) struct DecodeError {
    /// The message's kind byte, or 0 if it has none.
    pub message_kind: u8,
}

kinds! {
    SlotMessage {
        1 => SealLogRequest { epoch },
        2 => SealLogAck { epoch, log_report },
        3 => EpochRejected { epoch, promised_epoch },
        4 => FetchLogRequest { epoch, epoch_chain, end_seq, cursor },
        5 => FetchLogResponse { epoch, requested_cursor, snapshot, next_cursor },
        6 => FollowRequest { epoch, backfill_sources },
        7 => FollowAck { epoch },
        8 => StoreAssignment { assignment },
        9 => StoreAssignmentAck { epoch },
        10 => ReplicateEntries { epoch, prev_seq, entries },
        11 => ReplicateAck { epoch, seq },
        12 => ReplicateRejected { epoch, promised_epoch },
        13 => OwnerHeartbeat { slot_epochs },
        14 => BackfillRequest { epoch_chain, end_seq, up_to_seq },
        15 => BackfillResponse { epoch, after_seq, up_to_seq, entries, trim_watermarks },
        16 => Request { request_id, request },
        17 => Response { request_id, response },
        18 => FeedOpen { epoch, stream_id, rooms, resume_after },
        19 => FeedRoomChange { stream_id, change_index, room, is_subscribe },
        20 => FeedClose { stream_id },
        21 => FeedData { stream_id, message_index, interrupted_rooms, entries, added_room, sent_up_to, has_more },
        22 => FeedHeartbeat { stream_progress },
        23 => EvictReplacedConnection { private_session_id, evicted_connection },
        24 => FeedBacklogRequest { stream_id, received_message_count },
        25 => EarlyNotify { epoch, up_to_seq, quorum_committed, feed_data, completed_requests },
        26 => ConfirmEvents { events },
        27 => ConfirmEventsAck { events },
        28 => RosterAnnouncement { roster },
        29 => PaxosPrepare { current_roster, ballot },
        30 => PaxosPromise { ballot, promise },
        31 => PaxosAccept { ballot, proposal, replica_assignments },
        32 => PaxosAccepted { ballot },
        33 => BallotRejected { ballot, promised_ballot },
        34 => HeldSlotsQuery { requests_roster_removal },
        35 => HeldSlotsResponse { report },
        36 => Ping { ping },
        37 => Pong { ping, received_count, sent_count },
        38 => OrderedRequest { request_id, previous_request_id, request },
        39 => LimitedRead { request_id, max_bytes, request },
        40 => BoundedBackfillRequest { epoch_chain, end_seq, after_seq, up_to_seq },
        41 => UnprovenEventsRequest { epoch_chain, inventory },
        42 => UnprovenEventsResponse { epoch, diff },
        43 => EmitIdConflict { request_id },
    }
    SlotRequest {
        1 => Emit { room, emit_id, payload },
        2 => PutRecoveryRecord { private_session_id, record, takeover_position, last_write_position },
        3 => TakeOverRecoveryRecord { private_session_id, new_owner, reconnect_offset },
        4 => MarkClientDisconnected { private_session_id, record_owner },
        5 => DeleteRecoveryRecord { private_session_id, record_owner },
        6 => ReadMissedEntries { room_start_positions, required_positions, up_to },
        7 => ReadRoomHistory { room, after_position, limit },
        8 => PlanDeletion { room, up_to },
    }
    SlotResponse {
        1 => Committed { position, replica_count, quorum_committed },
        2 => RecoveryRecordTakenOver { record, position, quorum_committed },
        3 => RecoveryRecordLost {},
        4 => Entries { entries, read_up_to },
        5 => InvalidRequest {},
        6 => NotOwner {},
        7 => Unavailable {},
        8 => DeletionPlanned { deletion },
        9 => ReadTooLarge { bytes },
        10 => IdConflict {},
    }
}

impl SlotMessage {
    /// Appends the message for the given slot to `out`.
    pub(crate) fn encode_into(&self, slot: SlotNo, out: &mut BytesMut) {
        out.put_u8(slot);
        self.write_to(out);
    }

    #[cfg(test)]
    pub(crate) fn encode(&self, slot: SlotNo) -> Bytes {
        let mut out = BytesMut::new();
        self.encode_into(slot, &mut out);
        out.freeze()
    }

    /// Decodes a message and its slot. Returns `None` for a kind from a later version.
    pub(crate) fn decode(mut input: Bytes) -> Result<Option<(SlotNo, Self)>, DecodeError> {
        let head = u8::read_from(&mut input).zip(u8::read_from(&mut input));
        let (slot, message_kind) = head.ok_or(DecodeError { message_kind: 0 })?;
        match Self::take_kind(message_kind, &mut input) {
            None => Ok(None),
            Some(Some(message)) if input.is_empty() => Ok(Some((slot, message))),
            Some(_) => Err(DecodeError { message_kind }),
        }
    }
}

#[cfg(test)]
mod tests;
