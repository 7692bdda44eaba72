//! Answers a numbered request with marked events and each room's position. Unlike a catch-up, it
//! leaves the socket's cursor and record alone: a client that loses the answer asks again, and
//! names the events that it has received.

use std::sync::Arc;

use super::{Load, query::RoomRead};
use crate::{
    cursor::slot::{LogOffset, slot_of_room},
    event::RoomClass,
    handler::RoomState,
    recovery::replay::{ReplayFormat, RequestMarks},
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
    load: &Load,
    number: u32,
    mut reads: Vec<RoomRead>,
) -> Vec<RoomState> {
    // A listener that cannot resume without a gap starts over, and would discard these events.
    let has_gap = |it: &RoomRead| !it.found.is_complete && it.catch_up.after_position().is_some();
    if load.received.is_some() && reads.iter().any(has_gap) {
        for read in &mut reads {
            read.found.events.clear();
        }
    }
    let (mut reads, mut states) = (reads.into_iter().peekable(), Vec::new());
    for room in &load.rooms {
        let read = reads.next_if(|it| it.catch_up.room == *room);
        states.extend(send_room(state, load, number, room.clone(), read));
    }
    // The listener would ignore a value that overtook the acknowledgement.
    if let Some(socket) = state.sockets.get(load.key)
        && let Some(connection) = state.connections.get_mut(socket.connection_key)
    {
        connection.pin_queued_values();
    }
    states
}

fn send_room(
    state: &mut ShardState,
    load: &Load,
    number: u32,
    room: Arc<str>,
    read: Option<RoomRead>,
) -> Option<RoomState> {
    let key = load.key;
    let socket = state
        .sockets
        .get(key)
        .filter(|_| state.member(key).is_granted(&room))?;
    let is_continued = read.as_ref().is_some_and(|it| it.is_continued);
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
                    request: Some(RequestMarks {
                        number,
                        is_resumable: load.received.is_some(),
                        is_continued,
                        is_incomplete: !read.found.is_complete,
                    }),
                    ..socket.replay_format()
                };
                let connection = socket.connection_key;
                state
                    .outboxes()
                    .queue_replay(connection, read.found.events, format);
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
        is_continued,
    })
}
