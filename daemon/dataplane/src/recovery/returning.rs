//! PURE: a reconnecting client, and what its record says about its past.

use std::sync::Arc;

use tidings_history::{RecordWriteReceipt, slots::RecoveryRecord};

use super::{catch_up::CatchUpLog, replay::MissedEvent, skips::SavedCursor};
use crate::{
    cursor::{
        Cursor, CursorError,
        progress::ClientOffset,
        room::room_log_key,
        slot::{Position, SlotNo},
    },
    event::RESERVED_ROOM_PREFIX,
    handler::{AdmittedClient, RoomReservation},
    login::JoinLog,
};

/// A reconnecting client and the record that its connection has taken over.
#[derive(Debug)]
pub(crate) struct ReturningClient {
    pub(crate) private_session_id: Arc<str>,
    /// The public socket id to restore.
    pub(crate) socket_id: String,
    pub(crate) namespace: String,
    /// The session and the device with which the client was last connected.
    pub(crate) last_session: Option<String>,
    pub(crate) last_device: Option<String>,
    pub(crate) limit_key: Option<Arc<str>>,
    pub(crate) rooms: Vec<String>,
    pub(crate) join_log: JoinLog,
    /// Keeps the user's other clients from taking the place of its subscriptions.
    pub(crate) room_reservation: Option<RoomReservation>,
    pub(crate) catch_ups: Option<CatchUpLog>,
    pub(crate) saved_cursor: SavedCursor,
    /// Whether the client gets an emit through each of its rooms, to tell subscriptions apart.
    pub(crate) wants_room_names: bool,
    /// Whether the login, rooms or assignments have changed, so that the record must be rewritten.
    pub(crate) is_record_outdated: bool,
    /// The recovery record as of the takeover.
    pub(crate) recovery_record: RecoveryRecord,
    pub(crate) record_takeover_receipt: RecordWriteReceipt,
    /// The offset that the client presented.
    pub(crate) client_reported_offset: Option<String>,
    /// That offset, decoded. One that is absent or from an earlier record counts as empty.
    pub(crate) offset: Result<ClientOffset, CursorError>,
    /// The admission to use if recovery fails.
    pub(crate) identity_if_recovery_fails: AdmittedClient,
}

impl ReturningClient {
    /// Takes a room out of the record, and returns the position at which its feed started.
    pub(super) fn remove_room(&mut self, room: &str) -> Option<(SlotNo, Position)> {
        self.is_record_outdated = true;
        self.rooms.retain(|it| it != room);
        self.catch_ups.iter_mut().for_each(|log| log.remove(room));
        self.recovery_record
            .room_positions
            .remove(&room_log_key(&self.namespace, room))
    }

    /// Forgets the subscriptions whose snapshot never arrived, and so may have been refused.
    pub(super) fn remove_pending_rooms(&mut self) {
        let pending = self.rooms.iter().filter(|it| self.join_log.is_pending(it));
        for room in pending.cloned().collect::<Vec<_>>() {
            self.remove_room(&room);
            self.join_log.forget_join(&room);
        }
    }

    /// Returns whether `room` is one of the client's rooms, or its socket id.
    pub(super) fn is_in(&self, room: &str) -> bool {
        room == self.socket_id || self.rooms.iter().any(|it| it == room)
    }

    /// Returns the cursor up to which the client has all its events.
    pub(super) fn resume_cursor(&self) -> Cursor {
        self.saved_cursor
            .resolve(self.offset.clone().unwrap_or_default().cursor)
    }

    /// Returns whether a missed event is for this client, or `None` if that is uncertain (rule *except*).
    /// The clocks of the nodes differ by at most `max_skew_ms`.
    pub(super) fn is_recipient(&self, event: &MissedEvent, max_skew_ms: u64) -> Option<bool> {
        let served = event.exclusions.served();
        if !self.wants_room_names && served.iter().any(|room| self.is_in(room)) {
            return Some(false);
        }
        let mut is_certain = true;
        for room in event.exclusions.unconditional() {
            match self.was_in(room, event, max_skew_ms) {
                Some(true) => return Some(false),
                Some(false) => {}
                None => is_certain = false,
            }
        }
        is_certain.then_some(true)
    }

    fn was_in(&self, room: &str, event: &MissedEvent, max_skew_ms: u64) -> Option<bool> {
        let (is_member, at_ms) = (self.is_in(room), event.entry.appended_at_ms);
        // A linked server joins the id's room and the reserved ones after the connect, but for good.
        if room == self.socket_id || room.starts_with(RESERVED_ROOM_PREFIX) {
            return Some(is_member);
        }
        let was_member = |skew_ms| {
            self.join_log.was_member(
                room,
                is_member,
                at_ms.saturating_sub(skew_ms)..=at_ms.saturating_add(skew_ms),
            )
        };
        // Close times are trusted if the order of arrival confirms them.
        let arrived_later = || {
            !self.saved_cursor.had_passed(event.offset()) && !self.join_log.has_left_offline(room)
        };
        was_member(max_skew_ms)
            .or_else(|| was_member(0).filter(|it| *it == is_member && arrived_later()))
    }
}
