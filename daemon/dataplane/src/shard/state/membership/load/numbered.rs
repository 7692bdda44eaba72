//! Answers a numbered request with marked events and each room's position. Unlike a catch-up, it
//! leaves the socket's cursor and record alone: a client that loses the answer asks again.

use std::sync::Arc;

use super::query::RoomRead;
use crate::{
    cursor::slot::{LogOffset, slot_of_room},
    event::RoomClass,
    handler::RoomState,
    recovery::replay::ReplayFormat,
    shard::{keys::SocketKey, state::ShardState},
};

/// Asks for the presence lists that no join will send. Returns the rooms whose events must wait.
pub(super) fn begin(
    state: &mut ShardState,
    key: SocketKey,
    rooms: &[Arc<str>],
    has_snapshot: bool,
) -> Vec<Arc<str>> {
    for room in rooms {
        if state.member(key).is_subscribed(room) {
            state.memberships().resend_presence_list(key.index, room);
        }
    }
    let (handler, namespace) = (
        &state.data_plane.client_handler,
        &state.sockets[key.index].namespace_name,
    );
    let must_wait = |room: &&Arc<str>| {
        has_snapshot || !matches!(handler.room_class(namespace, room), RoomClass::Conflated(_))
    };
    rooms.iter().filter(must_wait).cloned().collect()
}

/// Queues the marked events, and returns the states of the rooms that the socket is still in.
pub(super) fn send(
    state: &mut ShardState,
    key: SocketKey,
    number: u32,
    rooms: Vec<Arc<str>>,
    reads: Vec<RoomRead>,
) -> Vec<RoomState> {
    let (mut reads, mut states) = (reads.into_iter().peekable(), Vec::new());
    for room in rooms {
        let read = reads.next_if(|it| it.catch_up.room == room);
        states.extend(send_room(state, key, number, room, read));
    }
    // The listener would ignore a value that overtook the acknowledgement.
    if let Some(socket) = state.sockets.get(key)
        && let Some(connection) = state.connections.get_mut(socket.connection_key)
    {
        connection.pin_queued_values();
    }
    states
}

fn send_room(
    state: &mut ShardState,
    key: SocketKey,
    number: u32,
    room: Arc<str>,
    read: Option<RoomRead>,
) -> Option<RoomState> {
    let socket = state
        .sockets
        .get(key)
        .filter(|_| state.member(key).is_granted(&room))?;
    let end = match &read {
        Some(read) => read.position_ahead().or(Some(read.start)),
        None => socket
            .recovery_state
            .as_ref()
            .and_then(|it| it.queued_position(&room)),
    };
    let class = match state
        .data_plane
        .client_handler
        .room_class(&socket.namespace_name, &room)
    {
        RoomClass::Live => "live",
        RoomClass::Conflated(_) => {
            state.send_marked_values(key, &room, number);
            "conflated"
        }
        RoomClass::Recoverable => {
            if let Some(read) = read {
                let format = ReplayFormat {
                    request: Some(number),
                    ..socket.replay_format()
                };
                state.send_replay(socket.connection_key, read.found.events, format);
            }
            "recoverable"
        }
    };
    let slot = slot_of_room(&room);
    Some(RoomState {
        room,
        class,
        offset: end.map(|position| LogOffset { slot, position }.encode()),
        seq: end.map(|it| it.seq),
    })
}
