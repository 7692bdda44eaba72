//! Sends earlier events with offsets, and notes them in the record so that a recovery continues them.

use tokio::sync::oneshot;

use super::query::RoomRead;
use crate::{
    cursor::range::HistoryRange,
    recovery::catch_up::CatchUp,
    shard::{keys::SocketKey, state::ShardState},
};

/// A request's place among a socket's catch-ups, which are sent in the order of their numbers.
pub(super) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    /// Starts the next turn by being dropped.
    _done_tx: oneshot::Sender<()>,
}

impl Turn {
    pub(super) async fn wait(&mut self) {
        if let Some(previous) = self.previous.take() {
            let _ = previous.await;
        }
    }
}

/// Numbers the catch-ups of a socket's new rooms, and notes them for the next write of its record.
pub(super) fn begin(
    state: &mut ShardState,
    key: SocketKey,
    catch_ups: &mut [CatchUp],
) -> Option<Turn> {
    if catch_ups.is_empty() {
        return None;
    }
    for CatchUp {
        number,
        room,
        range,
        ..
    } in catch_ups
    {
        if !state.member(key).is_subscribed(room) {
            let recovery = state.sockets[key.index]
                .recovery_state
                .get_or_insert_default();
            recovery.restart_room(room);
            *number = recovery
                .catch_ups
                .get_or_insert_default()
                .log
                .add(room.clone(), range.clone());
        }
    }
    let (_done_tx, done_rx) = oneshot::channel();
    let recovery = state.sockets[key.index]
        .recovery_state
        .get_or_insert_default();
    let previous = recovery
        .catch_ups
        .get_or_insert_default()
        .last_request_done
        .replace(done_rx);
    Some(Turn { previous, _done_tx })
}

/// Queues a room's earlier events, and returns whether the client then has all that it asked for.
/// Returns `None` if it has left the room meanwhile.
pub(super) fn send(state: &mut ShardState, key: SocketKey, read: RoomRead) -> Option<bool> {
    let known = read.position_ahead();
    let RoomRead {
        catch_up,
        start,
        found,
        ..
    } = read;
    let socket = state.sockets.get_mut(key)?;
    let (connection, format) = (
        socket.connection_key,
        socket.replay_format().for_catch_up(catch_up.number),
    );
    let recovery = socket
        .recovery_state
        .as_mut()
        .filter(|it| !it.is_leaving_room(&catch_up.room))?;
    let logged = recovery.catch_ups.as_mut()?.log.get_mut(&catch_up.room);
    if catch_up.number == 0 {
        // The client has later events already, so earlier ones would be out of order.
        let received_count = match logged.map(|it| &it.range) {
            Some(HistoryRange::Last(count)) => *count as usize,
            _ => 0,
        };
        return Some(found.is_complete && found.events.len() <= received_count);
    }
    logged
        .filter(|it| it.number == catch_up.number)?
        .is_incomplete = !found.is_complete;
    recovery.finish_catch_up(
        catch_up.number,
        &catch_up.room,
        known.unwrap_or(start),
        !found.events.is_empty(),
    );
    if !socket.wants_room_names {
        state
            .recovery_tracker
            .mark_catch_up_received(recovery, &catch_up.room, &found.events);
    }
    socket.prune_cursor();
    state
        .outboxes()
        .queue_replay(connection, found.events, format);
    if !found.is_complete || known.is_some() {
        state.write_recovery_record(key);
    }
    Some(found.is_complete)
}
