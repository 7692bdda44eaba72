//! Reads a subscriber's earlier events on the control plane.

use std::{collections::HashSet, sync::Arc};

use tidings_history::RoomEvents;

use super::Load;
use crate::{
    cursor::{range::HistoryRange, slot::Position},
    recovery::{
        catch_up::{CatchUp, CatchUpLog},
        reader::{CatchUpRead, CatchUpRecipient, ReplayError, drop_repeated_copies},
    },
    shard::{context::DataPlane, sockets::Socket},
};

/// One room's earlier events, which end at `start`.
pub(super) struct RoomRead {
    pub(super) catch_up: CatchUp,
    pub(super) start: Position,
    pub(super) found: CatchUpRead,
}

/// The ranges to read, with a copy of the socket's state that the control plane needs.
pub(super) struct HistoryQuery {
    namespace: Arc<str>,
    /// Each range, with the position at which the room's new events start.
    starts: Vec<(Position, CatchUp)>,
    /// The socket's rooms, including the one named by its id.
    rooms: HashSet<Arc<str>>,
    /// The socket's catch-ups, if it gets an emit to several of their rooms only once.
    log: Option<CatchUpLog>,
    /// Hashes of the multi-room emits in the catch-ups of the other rooms.
    copy_hashes: HashSet<u64>,
}

impl RoomRead {
    /// Returns the client's own position, if it comes from a node whose feed was ahead of this one's.
    pub(super) fn position_ahead(&self) -> Option<Position> {
        self.catch_up
            .after_position()
            .filter(|it| self.found.is_complete && it.seq > self.start.seq)
    }
}

impl HistoryQuery {
    /// Creates a query for the rooms that the socket is still in.
    pub(super) fn new<'a>(
        socket: &'a Socket,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        load: &Load,
    ) -> Self {
        let recovery = socket.recovery_state.as_ref();
        let earlier = recovery
            .and_then(|it| it.catch_ups.as_ref())
            .filter(|_| load.number.is_none());
        let with_start = |mut wanted: CatchUp| {
            // A client repeats its subscription after each connect, which must not read the history again.
            if wanted.number == 0
                && earlier
                    .and_then(|it| it.log.get(&wanted.room))
                    .is_some_and(|it| it.covers(&wanted))
            {
                wanted.range = HistoryRange::Last(0);
            }
            let start = match load.number {
                Some(_) => recovery?.queued_position(&wanted.room)?,
                None => {
                    recovery?
                        .room_subscriptions
                        .get(&*wanted.room)?
                        .start_position
                }
            };
            Some((start, wanted))
        };
        let copies = earlier.iter().flat_map(|it| it.copies_by_room.iter());
        let others = copies.filter(|(room, _)| !load.rooms.contains(room));
        Self {
            namespace: socket.namespace_name.clone(),
            starts: load
                .catch_ups
                .iter()
                .cloned()
                .filter_map(with_start)
                .collect(),
            rooms: rooms.chain([&socket.id]).cloned().collect(),
            log: earlier
                .filter(|_| !socket.wants_room_names)
                .map(|it| it.log.clone()),
            copy_hashes: others.flat_map(|(_, hashes)| hashes).copied().collect(),
        }
    }

    /// Reads the events, in the order of the rooms. Returns `None` after a transient failure.
    pub(super) async fn read(mut self, plane: Arc<DataPlane>) -> Option<Vec<RoomRead>> {
        let reader = plane
            .recovery_service
            .replay_reader(&self.namespace, &plane.memory_budget);
        let recipient = CatchUpRecipient {
            is_member: &|room| self.rooms.contains(room),
            catch_ups: self.log.as_ref(),
        };
        let reading = reader.read_catch_ups(&self.starts, recipient, |_, read| match read {
            Err(ReplayError::Impossible) => Ok(RoomEvents {
                events: Vec::new(),
                is_complete: false,
            }),
            read => read,
        });
        let (results, mut reads) = (reading.await.ok()?, Vec::new());
        for ((start, catch_up), mut found) in self.starts.into_iter().zip(results) {
            if self.log.is_some() {
                drop_repeated_copies(&mut found.events, &mut self.copy_hashes);
            }
            reads.push(RoomRead {
                catch_up,
                start,
                found,
            });
        }
        Some(reads)
    }
}
