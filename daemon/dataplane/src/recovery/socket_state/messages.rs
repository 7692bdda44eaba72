//! The values that a shard exchanges with the control plane for a socket's recovery.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tidings_common::{memory::MemoryCharge, small_map::SmallMap};
use tidings_history::{
    RecordWriteReceipt,
    slots::{RecoveryRecordOwner, Room},
};
use tidings_protocol::reason::Reason;

use super::{OwnedRecoveryRecord, RoomLogSubscription};
use crate::{
    cursor::{
        Cursor,
        slot::{Position, SlotNo},
    },
    handler::AdmittedClient,
    recovery::{replay::MissedEvent, returning::ReturningClient},
};

/// The number of a catch-up, and the events to replay for it.
pub(crate) type CatchUpEvents = (u64, Vec<Arc<MissedEvent>>);

/// The way in which an admitted socket starts with respect to recovery.
#[derive(Debug)]
pub(crate) enum RecoveryStartMode {
    /// The namespace has no recovery, or the client opted out.
    NoRecovery,
    /// The socket gets a new record.
    NewRecord {
        /// Secret id with which the client can recover.
        private_session_id: Arc<str>,
        /// The connection that owns the record.
        owning_connection: RecoveryRecordOwner,
        /// An offset that the client presented from an earlier `pid`.
        previous_session_offset: Option<String>,
    },
    /// The socket resumes from a record that this connection has taken over.
    ResumeFromRecord(Box<ReturningClient>),
}

/// A recovery record that is about to be written.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryRecordDraft {
    pub(crate) record: OwnedRecoveryRecord,
    /// The rooms whose feeds have started, with their start positions.
    pub(crate) start_position_by_room: BTreeMap<Room, (SlotNo, Position)>,
    pub(crate) encoded_socket: Vec<u8>,
}

/// A connection's release of its recovery record.
#[derive(Debug)]
pub(crate) struct RecoveryRecordRelease {
    pub(crate) private_session_id: Arc<str>,
    /// The record's slot, and the connection that owned it.
    pub(crate) slot_and_owner: (SlotNo, RecoveryRecordOwner),
    /// Whether to keep the record so that the client can recover.
    pub(crate) keep_for_recovery: bool,
}

/// The result of starting a socket's feeds and writing its record.
#[derive(Debug)]
pub(crate) enum RecordWriteOutcome {
    /// The feeds have started, and the record, if any, is committed.
    Committed {
        /// The newly started feeds.
        room_subscriptions: Vec<(String, RoomLogSubscription)>,
        /// The record's position in the log.
        write_receipt: Option<RecordWriteReceipt>,
    },
    /// The feeds have started, but the write failed. A new client can continue without recovery.
    /// One that already has a `pid` must reconnect, unless the write is retried.
    NotCommitted {
        /// The newly started feeds.
        room_subscriptions: Vec<(String, RoomLogSubscription)>,
    },
    /// Another connection owns the record, or it was lost with a dropped branch.
    OwnershipLost,
    /// A transient failure: the transport closes and the client retries.
    TransientFailure(Reason),
}

/// The result of reading a returning client's missed events.
#[derive(Debug)]
pub(crate) enum MissedEventsOutcome {
    /// The missed events can be replayed.
    Recovered(Box<MissedEventsReplay>),
    /// The log cannot prove what the client missed, so it is admitted as a new client.
    Unrecoverable(Box<(AdmittedClient, RecoveryStartMode)>),
    /// A transient failure: the transport closes and the client retries.
    TransientFailure(Reason),
}

/// The events to replay to a recovered client, and the state to continue from.
#[derive(Debug)]
pub(crate) struct MissedEventsReplay {
    /// The rest of interrupted catch-ups, which precedes the missed events.
    pub(crate) catch_ups: Vec<CatchUpEvents>,
    /// The cursor before the first entry.
    pub(crate) cursor_before_replay: Cursor,
    /// Missed events in order.
    pub(crate) missed_events: Vec<Arc<MissedEvent>>,
    /// The cursor after the last entry.
    pub(crate) cursor_after_replay: Cursor,
    /// The cursor that the client has after the replay, which lacks the last entries that it was spared.
    pub(crate) last_sent_cursor: Cursor,
    pub(crate) skipped_count: u32,
    /// Multi-room emits that the client has after the replay: each emit id, with the room and
    /// position of one copy.
    pub(crate) received_multi_room_emits: Vec<(Bytes, (Arc<str>, Position))>,
    /// Memory of `received_multi_room_emits`.
    pub(crate) _copies_charge: MemoryCharge,
    /// For each room, the position up to which live entries from the room's feed duplicate the
    /// replay or earlier deliveries.
    pub(crate) replay_end_by_room: SmallMap<String, Position>,
    /// The feeds of the socket's recoverable rooms.
    pub(crate) room_subscriptions: Vec<(String, RoomLogSubscription)>,
}
