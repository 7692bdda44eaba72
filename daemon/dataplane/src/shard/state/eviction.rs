//! Takes rooms from a socket, and tells its client.
//!
//! The notice may go to a connection that is already dead, so recent losses are kept in the recovery
//! record and reported again after a recovery.

use std::sync::Arc;

use tidings_common::clock::now_ms;

use super::ShardState;
use crate::{
    login::LossReason,
    shard::{admin::tail, keys::SocketKey, rooms::BarrierAction},
};

impl ShardState {
    pub(super) fn evict_from_rooms(
        &mut self,
        key: SocketKey,
        mut rooms: Vec<Arc<str>>,
        reason: LossReason,
    ) {
        rooms.retain(|room| {
            let is_leaving = self
                .sockets
                .recovery_state_mut(key)
                .is_some_and(|it| it.is_leaving_room(room));
            let has_left = !is_leaving
                && self.sockets.contains(key)
                && self.leave_room_after_record_commit(key, room);
            if has_left {
                self.sockets
                    .notify_server_of_room_change(key, room, false, &self.connections);
            }
            has_left
        });
        self.sockets
            .forget_old_losses(key, self.data_plane.recovery_service.recovery_window());
        let Some(socket) = self.sockets.get_mut(key).filter(|_| !rooms.is_empty()) else {
            return;
        };
        tail::report_evicted(socket, &rooms, reason);
        let handler = self.data_plane.client_handler.clone();
        let mut reported = rooms.clone();
        reported.retain(|room| handler.reports_room_loss(&socket.namespace_name, room));
        if socket.has_recovery_record() {
            for room in &reported {
                socket.join_log.record_loss(room.clone(), reason, now_ms());
            }
        }
        self.call_handler(key.index, |context| handler.on_rooms_lost(context, &rooms));
        self.write_recovery_record(key);
        if let Some(socket) = self.sockets.get(key)
            && let Some(notice) = socket.encode_loss_notice(&reported, reason)
        {
            // Queued like an acknowledgement, so that it follows the rooms' last events.
            self.run_after_peers_ack_rooms(key, BarrierAction::SendAck(notice));
        }
    }

    /// Tells a client that has just connected of the rooms that it has recently lost.
    pub(super) fn report_recent_losses(&mut self, key: SocketKey) {
        self.sockets
            .forget_old_losses(key, self.data_plane.recovery_service.recovery_window());
        for reason in [LossReason::Forbidden, LossReason::Removed] {
            if let Some(socket) = self.sockets.get(key)
                && let Some(notice) =
                    socket.encode_loss_notice(&socket.join_log.lost_rooms(reason), reason)
            {
                self.run_after_peers_ack_rooms(key, BarrierAction::SendAck(notice));
            }
        }
    }
}
