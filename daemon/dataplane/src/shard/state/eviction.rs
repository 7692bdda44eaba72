//! Takes rooms from a socket, and tells its client.
//!
//! The notice may go to a connection that is already dead, so recent losses are kept in the recovery
//! record and reported again after a recovery.

use std::{sync::Arc, time::Duration};

use serde_json::{json, value::to_raw_value};

use super::ShardState;
use crate::{
    clock::now_ms,
    event::{EncodedEvent, Event},
    login::LossReason,
    shard::{admin::tail, keys::SocketKey, rooms::BarrierAction},
};

const ROOMS_LOST_EVENT_NAME: &str = "rooms:lost";

/// How much longer than the recovery window a loss is kept. The window starts only when a dead
/// connection is noticed.
const RETENTION_MARGIN: Duration = Duration::from_secs(5 * 60);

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
                self.notify_server_of_room_change(key, room, false);
            }
            has_left
        });
        self.forget_old_losses(key);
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
        self.send_loss_notice(key, &reported, reason);
    }

    /// Tells a client that has just connected of the rooms that it has recently lost.
    pub(super) fn report_recent_losses(&mut self, key: SocketKey) {
        self.forget_old_losses(key);
        for reason in [LossReason::Forbidden, LossReason::Removed] {
            if let Some(socket) = self.sockets.get(key) {
                self.send_loss_notice(key, &socket.join_log.lost_rooms(reason), reason);
            }
        }
    }

    fn forget_old_losses(&mut self, key: SocketKey) {
        let retention = self.data_plane.recovery_service.recovery_window() + RETENTION_MARGIN;
        if let Some(socket) = self.sockets.get_mut(key) {
            socket
                .join_log
                .forget_losses_before(now_ms().saturating_sub(retention.as_millis() as u64));
        }
    }

    /// Queues the notice like an acknowledgement, so that it follows the rooms' last events.
    fn send_loss_notice(&mut self, key: SocketKey, rooms: &[Arc<str>], reason: LossReason) {
        let socket = self
            .sockets
            .get(key)
            .filter(|it| it.connect_phase.is_admitted());
        let Some(socket) = socket.filter(|_| !rooms.is_empty()) else {
            return;
        };
        let notice = to_raw_value(&json!({ "rooms": rooms, "reason": reason }));
        let event = Event {
            name: ROOMS_LOST_EVENT_NAME.to_owned(),
            args: notice.into_iter().collect(),
            attachments: Vec::new(),
        };
        let encoded = EncodedEvent::new(&socket.namespace_name, &event);
        let frames = match socket.has_recovery_record() {
            true => encoded.frames_for_recovery_clients(),
            false => encoded.frames_without_recovery(),
        };
        self.run_after_peers_ack_rooms(key, BarrierAction::SendAck(frames.to_vec()));
    }
}
