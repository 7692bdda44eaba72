//! Answers a numbered request with marked events and each room's position. Unlike a catch-up, it
//! leaves the socket's cursor and record alone: a client that loses the answer asks again.
//!
//! **Invariant:** recoverable events are buffered from the request until its acknowledgement, so every
//! event after the acknowledged position follows it. Earlier ones may too; `$seq` identifies them.

use std::{collections::HashSet, sync::Arc};

use tidings_protocol::reason::Reason;

use super::catch_up::wait_for_removal_commit;
use crate::{
    cursor::{
        range::HistoryRange,
        slot::{LogOffset, Position, slot_of_room},
    },
    event::RoomClass,
    handler::{CatchUpOutcome, Effect, RoomState, RoomStateRequest},
    recovery::{
        catch_up::CatchUp,
        reader::ReplayError,
        replay::{MissedEvent, ReplayFormat},
    },
    shard::{
        admin::tail,
        context::DataPlane,
        keys::SocketKey,
        state::{ShardState, cell::ShardStateCell, connect::wait_for_recovery_record_commit},
    },
};

/// One room of a request.
struct RoomRead {
    room: Arc<str>,
    range: Option<HistoryRange>,
    /// The position at which `events` end, if the room has a feed.
    end: Option<Position>,
    events: Vec<Arc<MissedEvent>>,
    is_complete: bool,
}

impl ShardState {
    /// Buffers the rooms' emits, and spawns `answer_request`.
    pub(in crate::shard) fn start_room_state_request(
        &mut self,
        key: SocketKey,
        request: RoomStateRequest,
    ) {
        let (Some(state), Some(socket)) = (ShardStateCell::current(), self.sockets.get(key)) else {
            return;
        };
        let (handler, recovery) = (
            &*self.data_plane.client_handler,
            socket.recovery_state.as_deref(),
        );
        let mut buffered = Vec::new();
        for (room, _) in &request.rooms {
            let presence = self.sockets.presence_entry(key.index, room, handler);
            // A join sends the list by itself.
            if let Some((room_user, id)) = &presence
                && self.is_in_room(key, room)
                && !recovery.is_some_and(|it| it.is_leaving_room(room))
            {
                self.data_plane
                    .room_index
                    .presence
                    .resend_user_list(room_user, id);
            }
            let class = handler.room_class(&socket.namespace_name, room);
            if request.has_snapshot
                || presence.is_some()
                || !matches!(class, RoomClass::Conflated(_))
            {
                buffered.push(room.clone());
            }
        }
        let buffer_id = self.sockets.buffer_emits(key, buffered, None, handler);
        tokio::task::spawn_local(async move {
            if let Some(effects) = answer_request(&state, key, request).await {
                state
                    .borrow_mut()
                    .run_step_and_flush(|state| state.finish_snapshot(key, buffer_id, effects));
            }
        });
    }

    /// Queues a room's marked events. Returns `None` if the socket is no longer in the room.
    fn send_room_state(
        &mut self,
        key: SocketKey,
        number: u32,
        read: RoomRead,
    ) -> Option<RoomState> {
        let RoomRead {
            room, end, events, ..
        } = read;
        let socket = self
            .sockets
            .get(key)
            .filter(|_| self.is_in_room(key, &room))?;
        let class = match self
            .data_plane
            .client_handler
            .room_class(&socket.namespace_name, &room)
        {
            RoomClass::Live => "live",
            RoomClass::Conflated(_) => {
                self.send_marked_values(key, &room, number);
                "conflated"
            }
            RoomClass::Recoverable => {
                let format = ReplayFormat {
                    request: Some(number),
                    ..socket.replay_format()
                };
                self.send_replay(socket.connection_key, events, format);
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
}

/// Returns the effects that acknowledge the request, or `None` if the socket is gone.
async fn answer_request(
    state: &ShardStateCell,
    key: SocketKey,
    request: RoomStateRequest,
) -> Option<Vec<Effect>> {
    wait_for_recovery_record_commit(state, key).await?;
    let connection = state.borrow().sockets.get(key)?.connection_key;
    let reply = match state
        .run_on_control_plane(connection, request.prepare)
        .await?
    {
        Ok(reply) => reply,
        Err(effects) => return Some(effects),
    };
    let mut reads = Vec::new();
    for (room, range) in request.rooms {
        let state = state.borrow();
        let recovery = state.sockets.get(key)?.recovery_state.as_ref();
        reads.push(RoomRead {
            end: recovery.and_then(|it| it.queued_position(&room)),
            is_complete: range.is_none(),
            events: Vec::new(),
            room,
            range,
        });
    }
    let replayed = reads.iter().filter(|it| it.range.is_some());
    let replayed: Vec<_> = replayed.map(|it| it.room.clone()).collect();
    let _permit;
    if !replayed.is_empty() {
        _permit = match request.replay_permit.await {
            Ok(permit) => permit,
            Err(effects) => return Some(effects),
        };
        reads = read_on_control_plane(state, key, reads).await?;
    }
    wait_for_removal_commit(state, key).await?;
    let event_count = reads.iter().map(|it| it.events.len()).sum();
    let is_complete = reads.iter().all(|it| it.is_complete);
    let mut states = Vec::new();
    state.borrow_mut().run_step_and_flush(|state| {
        for read in reads {
            states.extend(state.send_room_state(key, request.number, read));
        }
        // The listener would ignore a value that overtook the acknowledgement.
        if let Some(client) = state.connections.get_mut(connection) {
            client.pin_queued_values();
        }
    });
    if !replayed.is_empty() {
        tail::report_caught_up(
            state.borrow().sockets.get(key)?,
            &replayed,
            event_count,
            is_complete,
        );
    }
    Some(reply(CatchUpOutcome {
        states: Some(states),
        is_complete,
        event_count,
    }))
}

/// Runs `read_events`, and closes the connection if the client should try again.
async fn read_on_control_plane(
    state: &ShardStateCell,
    key: SocketKey,
    reads: Vec<RoomRead>,
) -> Option<Vec<RoomRead>> {
    let (connection, reading) = {
        let state = state.borrow();
        let socket = state.sockets.get(key)?;
        let own_rooms = state.rooms.rooms_of_socket(key.index).chain([&socket.id]);
        let (plane, namespace) = (state.data_plane.clone(), socket.namespace_name.clone());
        let reading = read_events(plane, namespace, own_rooms.cloned().collect(), reads);
        (socket.connection_key, Box::pin(reading))
    };
    let reads = state.run_on_control_plane(connection, reading).await?;
    if reads.is_none() {
        state
            .borrow_mut()
            .close_connection(connection, Reason::Unavailable);
    }
    reads
}

/// Adds the earlier events to `reads`. Returns `None` after a transient failure.
async fn read_events(
    plane: Arc<DataPlane>,
    namespace: Arc<str>,
    own_rooms: HashSet<Arc<str>>,
    mut reads: Vec<RoomRead>,
) -> Option<Vec<RoomRead>> {
    let mut reader = plane
        .recovery_service
        .replay_reader(&namespace, &plane.memory_budget);
    let is_member = |room: &str| own_rooms.contains(room);
    for read in &mut reads {
        let (Some(range), Some(end)) = (read.range.clone(), read.end) else {
            continue;
        };
        let catch_up = CatchUp {
            number: 0,
            room: read.room.clone(),
            range,
            is_incomplete: false,
        };
        match reader.read_catch_up(&catch_up, end, &is_member, None).await {
            Ok(found) => (read.events, read.is_complete) = (found.events, found.is_complete),
            Err(ReplayError::Impossible) => {}
            Err(ReplayError::RetryLater) => return None,
        }
        // The client may come from a node whose feed was ahead of this one's.
        let known = catch_up.after_position();
        read.end = known
            .filter(|it| read.is_complete && it.seq > end.seq)
            .or(read.end);
    }
    Some(reads)
}
