//! Keeps a client from recovering across a change of its rooms' classes.
//!
//! A record has log positions only for the rooms that were recoverable on the node that wrote it.
//! For any other room with logged events, nothing proves what the client has missed.

use super::{
    metrics::AttemptResult,
    service::RecoveryService,
    socket_state::{RecoveryStartMode, ReturningClient},
};
use crate::{
    cursor::room::room_log_key,
    event::{BROADCAST_ROOM, RoomClass},
    handler::ApplicationHandler,
    peers::Peers,
};

impl RecoveryService {
    /// Starts a returning client as a new one, unless its record fits the current settings.
    pub(crate) async fn recheck_room_classes(
        &self,
        start: RecoveryStartMode,
        handler: &dyn ApplicationHandler,
        peers: &Peers,
    ) -> RecoveryStartMode {
        match start {
            RecoveryStartMode::ResumeFromRecord(returning)
                if has_changed_room(&returning, handler, peers) =>
            {
                self.metrics.record(AttemptResult::ClassChanged);
                self.release_taken_over_record(&returning, false).await;
                self.start_new_recovery_record(returning.client_reported_offset)
            }
            start => start,
        }
    }
}

fn has_changed_room(
    client: &ReturningClient,
    handler: &dyn ApplicationHandler,
    peers: &Peers,
) -> bool {
    let (namespace, positions) = (&client.namespace, &client.recovery_record.room_positions);
    let connected_ms = client.join_log.connected_ms();
    let rooms = client.rooms.iter().map(String::as_str);
    rooms
        .chain([&*client.socket_id, BROADCAST_ROOM])
        .any(|room| {
            let has_position = positions.contains_key(&room_log_key(namespace, room));
            match handler.room_class(namespace, room) {
                RoomClass::Recoverable => !has_position,
                _ => {
                    has_position
                        || peers
                            .room_classes()
                            .was_recoverable_since(namespace, room, connected_ms)
                }
            }
        })
}
