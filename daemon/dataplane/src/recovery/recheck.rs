//! Applies the stored commands and the current permissions to a returning client.
//!
//! **Invariant:** a node records a command before it applies it to its sockets, and a returning client
//! is checked again after its socket exists. One of the two therefore sees the other.

use tidings_common::clock::now_ms;
use tidings_protocol::reason::Reason;

use super::{
    commands::missed::{MissedRemovals, OfflineClient},
    metrics::AttemptResult,
    returning::ReturningClient,
    service::RecoveryService,
    socket_state::RecoveryStartMode,
};
use crate::{
    cursor::room::room_log_key,
    event::{BROADCAST_ROOM, RoomClass},
    handler::{ApplicationHandler, ConnectError},
    login::{LossReason, ReceivedRange},
};

impl RecoveryService {
    /// Drops the rooms that a client was removed from, or that its login no longer permits. A client
    /// that was disconnected, or has missed a join, starts as a new one.
    pub(crate) async fn recheck_permissions(
        &self,
        mut returning: Box<ReturningClient>,
        handler: &dyn ApplicationHandler,
    ) -> Result<RecoveryStartMode, ConnectError> {
        let cursor = returning.resume_cursor();
        let cut_short = returning.join_log.limit_received_ranges(&cursor);
        // A rejoin starts after the last events of the earlier membership, and has no notice of its loss.
        let assessment = match cut_short.iter().any(|room| returning.is_in(room)) {
            true => Err(AttemptResult::HistoryIncomplete),
            false => self.find_missed_removals(&returning, handler).await,
        };
        let removals = match assessment {
            Ok(removals) => removals,
            Err(failure) => {
                let is_transient = matches!(failure, AttemptResult::Unavailable);
                self.metrics.record(&returning, failure);
                self.release_taken_over_record(&returning, is_transient)
                    .await;
                return match is_transient {
                    true => Err(ConnectError::Transient(Reason::Unavailable)),
                    false => Ok(self.start_new_recovery_record(returning.client_reported_offset)),
                };
            }
        };
        let client = &returning.identity_if_recovery_fails;
        let (user, login) = (client.user.as_deref(), client.login.as_deref());
        let is_permitted =
            |room: &str| handler.is_room_permitted(&returning.namespace, user, login, room);
        let is_removed = |room: &String| removals.contains_key(room);
        let is_lost = |room: &&String| {
            !is_permitted(room) && !returning.join_log.is_assigned(room) || is_removed(room)
        };
        let lost: Vec<String> = returning.rooms.iter().filter(is_lost).cloned().collect();
        let has_new_permissions = returning.join_log.end_assignments(is_permitted);
        for room in &lost {
            let key = room_log_key(&returning.namespace, room);
            let start = returning.recovery_record.room_positions.remove(&key);
            let received = start
                .and_then(|(slot, start)| ReceivedRange::new(start, cursor.slot_position(slot)?));
            returning.join_log.record_offline_leave(
                room,
                removals.get(room).copied().unwrap_or_else(now_ms),
                received,
            );
            returning
                .catch_ups
                .iter_mut()
                .for_each(|log| log.remove(room));
            if handler.reports_room_loss(&returning.namespace, room) {
                let reason = if is_removed(room) {
                    LossReason::Removed
                } else {
                    LossReason::Forbidden
                };
                returning
                    .join_log
                    .record_loss(room.as_str().into(), reason, now_ms());
            }
        }
        returning.rooms.retain(|room| !lost.contains(room));
        returning.is_record_outdated =
            has_new_permissions || !cut_short.is_empty() || !lost.is_empty();
        Ok(RecoveryStartMode::ResumeFromRecord(returning))
    }

    /// Returns the rooms that a client was removed from while offline, or why it cannot recover.
    pub(super) async fn find_missed_removals(
        &self,
        returning: &ReturningClient,
        handler: &dyn ApplicationHandler,
    ) -> Result<MissedRemovals, AttemptResult> {
        let (namespace, rooms) = (
            &*returning.namespace,
            returning.rooms.iter().map(String::as_str),
        );
        let client = OfflineClient {
            namespace,
            user: returning.identity_if_recovery_fails.user.as_deref(),
            rooms: rooms
                .chain([&*returning.socket_id, BROADCAST_ROOM])
                .collect(),
            join_log: &returning.join_log,
        };
        let commands = self
            .list_socket_commands(client.subjects())
            .await
            .or(Err(AttemptResult::Unavailable))?;
        let mut removals = client.assess(commands, |room| {
            handler.room_class(namespace, room) == RoomClass::Recoverable
        })?;
        // A socket cannot leave the room of its id.
        removals.retain(|room, _| returning.rooms.contains(room));
        Ok(removals)
    }
}
