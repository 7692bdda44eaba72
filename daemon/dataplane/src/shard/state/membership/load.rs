//! Sends a subscriber what precedes its acknowledgement. `run_load` lists the steps, which differ
//! between a `catch_up` and a `numbered` request only in how they begin and in what they send.
//!
//! **Invariant:** from the request until its acknowledgement, the socket's recoverable events are
//! buffered. Every event after the loaded ones therefore follows the acknowledgement.

mod catch_up;
mod numbered;
mod query;

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use tidings_protocol::reason::Reason;

use self::query::{HistoryQuery, RoomRead};
use crate::{
    cursor::slot::LogOffset,
    handler::{Effect, LoadOutcome, LoadRequest, LogEnds, ReplayPermit},
    recovery::catch_up::CatchUp,
    shard::{
        admin::tail,
        keys::SocketKey,
        state::{ShardState, cell::ShardStateCell, connect::wait_for_recovery_record_commit},
    },
};

/// A request whose rooms' events are being held back.
struct Load {
    key: SocketKey,
    number: Option<u32>,
    rooms: Vec<Arc<str>>,
    /// The earlier events to read, for some or all of `rooms`.
    catch_ups: Vec<CatchUp>,
    /// See [`LoadRequest::received`].
    received: Option<HashMap<Arc<str>, LogOffset>>,
    /// See [`LoadRequest::log_ends`].
    log_ends: Option<Box<LogEnds>>,
}

/// Holds back the events of a request's rooms, and spawns `run_load`. The socket must exist.
pub(in crate::shard::state) fn start_load(
    state: &mut ShardState,
    key: SocketKey,
    request: LoadRequest,
) {
    let LoadRequest {
        rooms,
        number,
        received,
        log_ends,
        has_snapshot,
        replay_permit,
        on_loaded,
    } = request;
    let to_catch_up = |(room, range): (_, Option<_>)| {
        Some(CatchUp {
            number: 0,
            room,
            range: range?,
            is_incomplete: false,
        })
    };
    let mut load = Load {
        key,
        number,
        rooms: rooms.iter().map(|(room, _)| room.clone()).collect(),
        catch_ups: rooms.into_iter().filter_map(to_catch_up).collect(),
        received,
        log_ends,
    };
    let (held_rooms, mut turn) = match number {
        Some(_) => (numbered::begin(state, key, &load.rooms, has_snapshot), None),
        None => (
            load.rooms.clone(),
            catch_up::begin(state, key, &mut load.catch_ups),
        ),
    };
    let id = state
        .sockets
        .buffer_emits(key, held_rooms, &*state.data_plane.client_handler);
    tokio::task::spawn_local(async move {
        let state = ShardStateCell::current()?;
        if let Some(turn) = &mut turn {
            turn.wait().await;
        }
        let outcome = run_load(&state, load, replay_permit).await?;
        let acknowledge = Effect::RunCallback(Box::new(|context| on_loaded(context, outcome)));
        state
            .borrow_mut()
            .run_step_and_flush(|state| state.finish_snapshot(key, id, vec![acknowledge]));
        Some(())
    });
}

/// Returns `None` if the socket is gone.
async fn run_load(
    state: &ShardStateCell,
    load: Load,
    permit: Option<ReplayPermit>,
) -> Option<Result<LoadOutcome, Duration>> {
    wait_for_recovery_record_commit(state, load.key).await?;
    let permit = OptionFuture::from(permit.filter(|_| !load.catch_ups.is_empty())).await;
    if let Some(Err(wait)) = permit {
        return Some(Err(wait));
    }
    let reads = read_history(state, &load).await?;
    // A replay carries the cursor too.
    wait_for_removal_commit(state, load.key).await?;
    Some(Ok(state
        .borrow_mut()
        .run_step_and_flush(|state| send(state, load, reads))))
}

/// Reads the earlier events, or closes the connection so that the client tries again.
async fn read_history(state: &ShardStateCell, load: &Load) -> Option<Vec<RoomRead>> {
    if load.catch_ups.is_empty() {
        return Some(Vec::new());
    }
    let connection = state.borrow().sockets.get(load.key)?.connection_key;
    let _permit = state
        .acquire_job_permit(connection, |it| &it.catch_ups)
        .await?;
    let reading = {
        let state = state.borrow();
        let socket = state.sockets.get(load.key)?;
        let query = HistoryQuery::new(socket, state.rooms.rooms_of_socket(load.key.index), load);
        // Boxed, so that this task stays small.
        Box::pin(query.read(state.data_plane.clone()))
    };
    let reads = state.run_on_control_plane(connection, reading).await?;
    if reads.is_none() {
        state
            .borrow_mut()
            .close_connection(connection, Reason::Unavailable);
    }
    reads
}

/// Waits until no removal holds back the output of a socket. Returns `None` if it is gone.
async fn wait_for_removal_commit(state: &ShardStateCell, key: SocketKey) -> Option<()> {
    while state
        .borrow()
        .sockets
        .get(key)?
        .held
        .awaits_removal_commit()
    {
        let write = state
            .borrow_mut()
            .sockets
            .watch_recovery_record_write(key)?;
        let Some(committed) = write else { break };
        committed.await.ok()?;
    }
    Some(())
}

fn send(state: &mut ShardState, load: Load, reads: Vec<RoomRead>) -> LoadOutcome {
    let event_count = reads
        .iter()
        .map(|it| it.found.events.len() + it.discarded_count)
        .sum();
    let mut is_complete =
        reads.len() == load.catch_ups.len() && reads.iter().all(|it| it.found.is_complete);
    let mut states = None;
    match load.number {
        Some(number) => states = Some(numbered::send(state, &load, number, reads)),
        None => {
            for read in reads {
                is_complete &= catch_up::send(state, load.key, read) == Some(true);
            }
        }
    }
    let replayed: Vec<_> = load.catch_ups.into_iter().map(|it| it.room).collect();
    if let Some(socket) = state.sockets.get(load.key).filter(|_| !replayed.is_empty()) {
        tail::report_caught_up(socket, &replayed, event_count, is_complete);
    }
    LoadOutcome {
        states,
        is_complete,
        event_count,
    }
}
