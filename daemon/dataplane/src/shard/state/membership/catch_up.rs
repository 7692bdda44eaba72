//! Sends a subscribing socket the earlier events of its rooms. `run_catch_up` lists the steps.
//!
//! **Invariant:** from the request until its replay is queued, the socket's recoverable events are
//! buffered. An offset that shows a catch-up as unfinished therefore precedes the room's live events.

use std::{collections::HashSet, sync::Arc};

use tidings_history::RoomEvents;
use tidings_protocol::reason::Reason;
use tokio::sync::oneshot;

use crate::{
    cursor::{range::HistoryRange, slot::Position},
    handler::{BoxFuture, CatchUpOutcome, CatchUpReply, CatchUpRequest, Effect},
    recovery::{
        catch_up::{CatchUp, CatchUpLog},
        reader::ReplayError,
        replay::MissedEvent,
    },
    shard::{
        admin::tail,
        context::DataPlane,
        keys::SocketKey,
        sockets::Socket,
        state::{ShardState, cell::ShardStateCell, connect::wait_for_recovery_record_commit},
    },
};

/// The events of a catch-up, which end at `start`.
struct CatchUpRead {
    catch_up: CatchUp,
    start: Position,
    found: RoomEvents<Arc<MissedEvent>>,
}

/// A socket's catch-ups, with a copy of the state that the control plane needs to read them.
struct CatchUpQuery {
    namespace: Arc<str>,
    /// Each catch-up, with the position at which its room's feed starts.
    starts: Vec<(Position, CatchUp)>,
    /// The socket's rooms, including the one named by its id.
    rooms: HashSet<Arc<str>>,
    log: CatchUpLog,
    /// Hashes of the multi-room emits in the catch-ups of the other rooms.
    copy_hashes: HashSet<u64>,
    wants_room_names: bool,
}

impl CatchUpQuery {
    /// Creates a query for the catch-ups of the rooms that the socket is still in.
    fn new<'a>(
        socket: &'a Socket,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        catch_ups: Vec<CatchUp>,
    ) -> Option<Self> {
        let recovery = socket.recovery_state.as_ref()?;
        let feeds = &recovery.room_subscriptions;
        let with_start = |it: CatchUp| Some((feeds.get(&*it.room)?.start_position, it));
        let state = recovery.catch_ups.as_ref()?;
        let others = state
            .copies_by_room
            .iter()
            .filter(|(room, _)| catch_ups.iter().all(|it| it.room != **room));
        Some(Self {
            copy_hashes: others.flat_map(|(_, hashes)| hashes).copied().collect(),
            namespace: socket.namespace_name.clone(),
            starts: catch_ups.into_iter().filter_map(with_start).collect(),
            rooms: rooms.chain([&socket.id]).cloned().collect(),
            log: state.log.clone(),
            wants_room_names: socket.wants_room_names,
        })
    }

    /// Reads the events. Returns `None` after a transient failure.
    async fn read(self, plane: Arc<DataPlane>) -> Option<Vec<CatchUpRead>> {
        let (log, rooms) = (self.log, self.rooms);
        let mut reader = plane
            .recovery_service
            .replay_reader(&self.namespace, &plane.memory_budget);
        reader.copy_hashes = self.copy_hashes;
        let mut reads = Vec::new();
        for (start, mut catch_up) in self.starts {
            // A client repeats its subscription after each connect, which must not read the history again.
            if catch_up.number == 0
                && log
                    .get(&catch_up.room)
                    .is_some_and(|it| it.covers(&catch_up))
            {
                catch_up.range = HistoryRange::Last(0);
            }
            let found = match reader
                .read_catch_up(
                    &catch_up,
                    start,
                    &|room| rooms.contains(room),
                    Some(&log).filter(|_| !self.wants_room_names),
                )
                .await
            {
                Ok(found) => found,
                Err(ReplayError::Impossible) => RoomEvents {
                    events: Vec::new(),
                    is_complete: false,
                },
                Err(ReplayError::RetryLater) => return None,
            };
            reads.push(CatchUpRead {
                catch_up,
                start,
                found,
            });
        }
        Some(reads)
    }
}

/// Returns the effects that answer the request, or `None` if the socket is gone.
async fn run_catch_up(
    state: &ShardStateCell,
    key: SocketKey,
    catch_ups: Vec<CatchUp>,
    prepare: BoxFuture<Result<CatchUpReply, Vec<Effect>>>,
) -> Option<Vec<Effect>> {
    wait_for_recovery_record_commit(state, key).await?;
    let connection = state.borrow().sockets.get(key)?.connection_key;
    let reply = match state.run_on_control_plane(connection, prepare).await? {
        Ok(reply) => reply,
        Err(effects) => return Some(effects),
    };
    let rooms: Vec<_> = catch_ups.iter().map(|it| it.room.clone()).collect();
    let reading = {
        let state = state.borrow();
        let query = CatchUpQuery::new(
            state.sockets.get(key)?,
            state.rooms.rooms_of_socket(key.index),
            catch_ups,
        )?;
        // Boxed, so that this task stays small.
        Box::pin(query.read(state.data_plane.clone()))
    };
    let Some(reads) = state.run_on_control_plane(connection, reading).await? else {
        // The client's recovery continues the catch-up.
        state
            .borrow_mut()
            .close_connection(connection, Reason::Unavailable);
        return None;
    };
    // A replay carries the cursor too.
    wait_for_removal_commit(state, key).await?;
    let event_count = reads.iter().map(|it| it.found.events.len()).sum();
    let mut is_complete = reads.len() == rooms.len();
    state.borrow_mut().run_step_and_flush(|state| {
        for read in reads {
            is_complete &= state.send_catch_up(key, read) == Some(true);
        }
    });
    if let Some(socket) = state.borrow().sockets.get(key) {
        tail::report_caught_up(socket, &rooms, event_count, is_complete);
    }
    Some(reply(CatchUpOutcome {
        states: None,
        is_complete,
        event_count,
    }))
}

/// Waits until no removal holds back the output of a socket. Returns `None` if it is gone.
pub(super) async fn wait_for_removal_commit(state: &ShardStateCell, key: SocketKey) -> Option<()> {
    while state.borrow().sockets.get(key)?.awaits_removal_commit() {
        let write = state
            .borrow_mut()
            .sockets
            .watch_recovery_record_write(key)?;
        let Some(committed) = write else { break };
        committed.await.ok()?;
    }
    Some(())
}

impl ShardState {
    /// Notes a request for the next write of the record, and spawns `run_catch_up` for it.
    pub(in crate::shard) fn start_catch_up(&mut self, key: SocketKey, request: CatchUpRequest) {
        let (Some(state), Some(socket)) = (ShardStateCell::current(), self.sockets.get_mut(key))
        else {
            return;
        };
        let recovery = socket.recovery_state.get_or_insert_default();
        let mut catch_ups = Vec::new();
        for (room, range) in request.rooms {
            let mut number = 0;
            if recovery.is_leaving_room(&room)
                || !self.rooms.has_member(socket.namespace, &room, key.index)
            {
                recovery.restart_room(&room);
                number = recovery
                    .catch_ups
                    .get_or_insert_default()
                    .log
                    .add(room.clone(), range.clone());
            }
            catch_ups.push(CatchUp {
                number,
                room,
                range,
                is_incomplete: false,
            });
        }
        let (done_tx, done_rx) = oneshot::channel();
        let previous = recovery
            .catch_ups
            .get_or_insert_default()
            .last_request_done
            .replace(done_rx);
        let rooms = catch_ups.iter().map(|it| it.room.clone()).collect();
        let buffer_id =
            self.sockets
                .buffer_emits(key, rooms, None, &*self.data_plane.client_handler);
        tokio::task::spawn_local(async move {
            // The sender signals by being dropped.
            let _done_tx = done_tx;
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            if let Some(effects) = run_catch_up(&state, key, catch_ups, request.prepare).await {
                state
                    .borrow_mut()
                    .run_step_and_flush(|state| state.finish_snapshot(key, buffer_id, effects));
            }
        });
    }

    /// Queues a room's earlier events, and returns whether the client then has all that it asked for.
    /// Returns `None` if it has left the room meanwhile.
    fn send_catch_up(&mut self, key: SocketKey, read: CatchUpRead) -> Option<bool> {
        let CatchUpRead {
            catch_up,
            start,
            found,
        } = read;
        let socket = self.sockets.get_mut(key)?;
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
        // The client may come from a node whose feed was ahead of this one's.
        let known = catch_up
            .after_position()
            .filter(|it| found.is_complete && it.seq > start.seq);
        recovery.finish_catch_up(
            catch_up.number,
            &catch_up.room,
            known.unwrap_or(start),
            !found.events.is_empty(),
        );
        if !socket.wants_room_names {
            self.recovery_tracker
                .mark_catch_up_received(recovery, &catch_up.room, &found.events);
        }
        self.send_replay(connection, found.events, format);
        if !found.is_complete || known.is_some() {
            self.write_recovery_record(key);
        }
        Some(found.is_complete)
    }
}
