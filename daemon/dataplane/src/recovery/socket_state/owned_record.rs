//! PURE: the identity and the last write of the record that a connection owns.

use std::sync::Arc;

use tidings_history::slots::RecoveryRecordOwner;

use crate::{
    cursor::slot::{Position, SlotNo, slot_of_hash_tag},
    recovery::returning::ReturningClient,
};

/// Start of the name of an event that voids a client's offset.
pub(crate) const OFFSET_RESET_PREFIX: &str = "void ";

/// Identifies a record by its `pid`, its slot and the connection that owns it.
pub(crate) type RecoveryRecordKey = (Arc<str>, (SlotNo, RecoveryRecordOwner));

/// A recovery record, as tracked by the connection that owns it.
#[derive(Clone, Debug)]
pub(crate) struct OwnedRecoveryRecord {
    /// Secret id with which the client can recover.
    pub(crate) private_session_id: Arc<str>,
    /// The slot that stores the record.
    pub(crate) slot: SlotNo,
    pub(crate) owning_connection: RecoveryRecordOwner,
    /// Incremented with each write.
    pub(crate) version: u64,
    /// An offset from an earlier `pid`, to be ignored if the client presents it.
    pub(crate) previous_session_offset: Option<String>,
    /// Log position at which this connection took over the record or first wrote it.
    pub(crate) taken_over: Option<Position>,
    pub(crate) last_write_position: Option<Position>,
    /// Whether the last write is in an epoch that a quorum has stored.
    pub(super) is_quorum_committed: bool,
    /// Whether a quorum may have stored any version of the record.
    pub(super) may_have_reached_quorum: bool,
}

impl OwnedRecoveryRecord {
    pub(crate) fn key(&self) -> RecoveryRecordKey {
        (
            self.private_session_id.clone(),
            (self.slot, self.owning_connection),
        )
    }

    /// Returns whether an older version of the record may resurface on another branch, with no node
    /// left that knows it is outdated. The client's offset must then prove nothing.
    pub(crate) fn may_resurface_outdated(&self) -> bool {
        !self.is_quorum_committed
    }

    /// Returns whether nodes that have not seen the last write may go on with an earlier version.
    pub(crate) fn may_revert(&self) -> bool {
        !self.is_quorum_committed && self.may_have_reached_quorum
    }

    /// Returns an event name that invalidates the client's offset.
    ///
    /// Clients store any trailing string of an event as their offset, including the name of an event
    /// without arguments. The name is unique, because an offset known to be stale would be ignored.
    pub(crate) fn offset_reset_event_name(&self) -> String {
        format!("{OFFSET_RESET_PREFIX}{}", self.private_session_id)
    }

    /// Creates a record that has not been written yet.
    pub(crate) fn new_unwritten(
        private_session_id: Arc<str>,
        owning_connection: RecoveryRecordOwner,
        user: Option<&str>,
        previous_session_offset: Option<String>,
    ) -> Self {
        Self {
            slot: recovery_record_slot(user, &private_session_id),
            private_session_id,
            owning_connection,
            version: 0,
            previous_session_offset,
            taken_over: None,
            last_write_position: None,
            is_quorum_committed: true,
            may_have_reached_quorum: false,
        }
    }

    /// Creates the state for a record that was taken over.
    pub(crate) fn taken_over(returning: &ReturningClient, user: Option<&str>) -> Self {
        let ReturningClient {
            private_session_id,
            recovery_record,
            record_takeover_receipt: taken_over,
            ..
        } = returning;
        let stale_offset = recovery_record
            .previous_session_offset
            .as_deref()
            .map(String::from_utf8_lossy);
        Self {
            slot: recovery_record_slot(user, private_session_id),
            private_session_id: private_session_id.clone(),
            owning_connection: recovery_record.owning_connection,
            version: recovery_record.version,
            previous_session_offset: stale_offset.map(Into::into),
            taken_over: Some(taken_over.log_position),
            last_write_position: Some(taken_over.log_position),
            is_quorum_committed: taken_over.quorum_committed,
            may_have_reached_quorum: true,
        }
    }
}

/// Returns the slot of a client's record, from its user id or else its `pid`.
pub(crate) fn recovery_record_slot(user: Option<&str>, pid: &str) -> SlotNo {
    slot_of_hash_tag(user.unwrap_or(pid))
}
