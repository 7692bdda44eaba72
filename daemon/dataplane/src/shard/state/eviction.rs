//! Takes rooms from a socket, and tells its client.
//!
//! A removal cancels pending joins, sends the events that precede it (`flush`), and ends the
//! membership, all in one step. The notice and later events wait for the record (`outboxes::held`).
//!
//! The notice may go to a connection that is already dead, so recent losses are kept in the recovery
//! record and reported again after a recovery.

mod flush;

use std::sync::Arc;

use tidings_common::clock::now_ms;
use tidings_protocol::reason::Reason;

use super::ShardState;
use crate::{
    event::BROADCAST_ROOM,
    login::{LossReason, RequestTicket},
    recovery::recheck::is_loss_reported,
    shard::{admin::tail, keys::SocketKey, rooms::LossNotice},
};

impl ShardState {
    /// Removes a socket from rooms at once, and tells its client, its server and the handler.
    pub(super) fn evict_from_rooms(
        &mut self,
        key: SocketKey,
        rooms: Vec<Arc<str>>,
        reason: LossReason,
    ) {
        self.evict_in_response_to(None, key, rooms, reason);
    }

    /// Like `evict_from_rooms`, but spares the joins of the request `cause` and of later ones.
    pub(super) fn evict_in_response_to(
        &mut self,
        cause: Option<&RequestTicket>,
        key: SocketKey,
        rooms: Vec<Arc<str>>,
        reason: LossReason,
    ) {
        let Some(lost) = self.remove_from_rooms(key, rooms, reason, cause) else {
            return;
        };
        if lost.is_empty() {
            return self.write_recovery_record(key);
        }
        self.record_and_report_loss(key, &lost, reason);
    }

    /// Removes a socket from rooms without telling anyone. Returns those that its client was not
    /// leaving anyway. The caller must write the record, unless the result is `None`.
    pub(super) fn remove_from_rooms(
        &mut self,
        key: SocketKey,
        mut rooms: Vec<Arc<str>>,
        reason: LossReason,
        cause: Option<&RequestTicket>,
    ) -> Option<Vec<Arc<str>>> {
        let socket = self.sockets.get(key)?;
        if let Some(user) = socket
            .user
            .as_deref()
            .filter(|_| reason == LossReason::Removed)
        {
            self.data_plane.client_handler.on_socket_removed(user);
        }
        for room in &rooms {
            self.removal_log.record_for_socket(&socket.id, room, cause);
        }
        rooms.retain(|room| {
            **room != *BROADCAST_ROOM && self.rooms.has_member(socket.namespace, room, key.index)
        });
        if rooms.is_empty() {
            return None;
        }
        // Noted first, because the flush may close the connection.
        self.sockets[key.index].note_removals(&rooms, (reason == LossReason::Removed).then(now_ms));
        self.flush_before_leave(key, &rooms);
        self.sockets.get(key)?;
        rooms.retain(|room| self.memberships().end(key, room));
        let socket = &self.sockets[key.index];
        if socket.held.awaits_removal_commit()
            && socket
                .recovery_state
                .as_ref()
                .is_some_and(|it| it.is_reading_missed_events())
        {
            // The read may return events from after the removal. The client's retry omits the room.
            self.close_connection(socket.connection_key, Reason::Unavailable);
            return None;
        }
        Some(rooms)
    }

    fn record_and_report_loss(&mut self, key: SocketKey, rooms: &[Arc<str>], reason: LossReason) {
        for room in rooms {
            self.sockets
                .notify_server_of_room_change(key, room, false, &self.connections);
        }
        self.sockets
            .forget_old_losses(key, self.data_plane.recovery_service.recovery_window());
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        tail::report_evicted(socket, rooms, reason);
        let handler = self.data_plane.client_handler.clone();
        let mut reported = rooms.to_vec();
        reported.retain(|room| is_loss_reported(&*handler, &socket.namespace_name, room, reason));
        if socket.has_recovery_record() || !socket.is_connected() {
            for room in &reported {
                socket.join_log.record_loss(room.clone(), reason, now_ms());
            }
        }
        self.call_handler(key.index, |context| handler.on_rooms_lost(context, rooms));
        self.write_recovery_record(key);
        self.report_loss(key, reported, reason);
    }

    fn report_loss(&mut self, key: SocketKey, rooms: Vec<Arc<str>>, reason: LossReason) {
        if let Some(socket) = self.sockets.get(key)
            && let Some(frames) = socket.encode_loss_notice(&rooms, reason)
        {
            self.send_notice_in_order(key, LossNotice { frames, rooms });
        }
    }

    /// Tells a client that has just connected of the rooms that it has recently lost.
    pub(super) fn report_recent_losses(&mut self, key: SocketKey) {
        self.sockets
            .forget_old_losses(key, self.data_plane.recovery_service.recovery_window());
        for reason in [LossReason::Forbidden, LossReason::Removed] {
            if let Some(socket) = self.sockets.get(key) {
                self.report_loss(key, socket.join_log.lost_rooms(reason), reason);
            }
        }
    }
}
