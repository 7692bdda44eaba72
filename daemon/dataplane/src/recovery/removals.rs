//! Keeps a client from recovering what it has lost while it was offline.
//!
//! Its record may be in any slot and may seem to be in use, so removals do not change records. They
//! are stored on every node, and applied when the client returns.
//!
//! **Invariant:** a node records a removal before it applies it to its sockets, and a returning client
//! is checked again after its socket exists. One of the two therefore sees the other.

use tidings_common::clock::now_ms;
use tidings_protocol::reason::Reason;
use tidings_storage::{Removal, RemovalSubject, StoreError};

use super::{
    metrics::AttemptResult,
    service::RecoveryService,
    socket_state::{RecoveryStartMode, ReturningClient},
};
use crate::{
    cursor::room::room_log_key,
    event::BROADCAST_ROOM,
    handler::{ApplicationHandler, ConnectError},
    login::LossReason,
};

impl RecoveryService {
    /// Drops the rooms that a client was removed from, or that its login no longer permits. A client
    /// that was disconnected starts as a new one.
    pub(crate) async fn recheck_permissions(
        &self,
        mut returning: Box<ReturningClient>,
        handler: &dyn ApplicationHandler,
    ) -> Result<RecoveryStartMode, ConnectError> {
        let Ok(removals) = self.find_removals(&returning).await else {
            self.metrics.record(&returning, AttemptResult::Unavailable);
            self.release_taken_over_record(&returning, true).await;
            return Err(ConnectError::Transient(Reason::Unavailable));
        };
        if removals.iter().any(|removal| removal.room.is_none()) {
            self.metrics.record(&returning, AttemptResult::Removed);
            self.release_taken_over_record(&returning, false).await;
            return Ok(self.start_new_recovery_record(returning.client_reported_offset));
        }
        let client = &returning.identity_if_recovery_fails;
        let (user, login) = (client.user.as_deref(), client.login.as_deref());
        let is_permitted =
            |room: &str| handler.is_room_permitted(&returning.namespace, user, login, room);
        let is_removed = |room: &String| removals.iter().any(|it| it.room.as_ref() == Some(room));
        let is_lost = |room: &&String| {
            !is_permitted(room) && !returning.join_log.is_assigned(room) || is_removed(room)
        };
        let lost: Vec<String> = returning.rooms.iter().filter(is_lost).cloned().collect();
        let has_new_permissions = returning.join_log.end_assignments(is_permitted);
        for room in &lost {
            let key = room_log_key(&returning.namespace, room);
            returning.recovery_record.room_positions.remove(&key);
            returning.join_log.record_leave(room);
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
        returning.is_record_outdated = has_new_permissions || !lost.is_empty();
        Ok(RecoveryStartMode::ResumeFromRecord(returning))
    }

    /// Returns the removals that apply to a returning client and its rooms.
    pub(super) async fn find_removals(
        &self,
        returning: &ReturningClient,
    ) -> Result<Vec<Removal>, StoreError> {
        let user = returning.identity_if_recovery_fails.user.iter();
        let rooms = returning.rooms.iter().chain([&returning.socket_id]);
        let is_member = |room: &String| rooms.clone().any(|it| it == room);
        let subjects = rooms.clone().cloned().chain([BROADCAST_ROOM.to_owned()]);
        let subjects = subjects.map(RemovalSubject::Member);
        let subjects = subjects.chain(user.map(|user| RemovalSubject::User(user.to_string())));
        let subjects: Vec<_> = subjects.collect();
        let mut removals = self.removal_writes.list(&subjects);
        removals.extend(self.store().list_removals(subjects).await?);
        removals.retain(|it| {
            it.namespace.iter().all(|name| *name == returning.namespace)
                && it.room.iter().all(|room| returning.rooms.contains(room))
                && !it.except.iter().any(is_member)
                && returning.join_log.is_affected_by(it)
        });
        Ok(removals)
    }
}
