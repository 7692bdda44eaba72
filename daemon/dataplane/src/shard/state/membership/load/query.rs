//! Reads a subscriber's earlier events on the control plane.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use tidings_history::RoomEvents;

use super::Load;
use crate::{
    cursor::{
        range::HistoryRange,
        slot::{LogOffset, Position, slot_of_room},
    },
    handler::LogEnds,
    recovery::{
        catch_up::{CatchUp, CatchUpLog},
        reader::{CatchUpRead, CatchUpRecipient, ReplayError, ReplayReader, drop_repeated_copies},
    },
    shard::{context::DataPlane, sockets::Socket},
};

/// One room's earlier events, which end at `start`.
pub(super) struct RoomRead {
    pub(super) catch_up: CatchUp,
    pub(super) start: Position,
    pub(super) found: CatchUpRead,
    /// Whether `found` follows the events that the client has received.
    pub(super) is_continued: bool,
    /// Number of events that were read besides those in `found`.
    pub(super) discarded_count: usize,
}

/// The ranges to read, with a copy of the socket's state that the control plane needs.
pub(super) struct HistoryQuery {
    namespace: Arc<str>,
    /// Each range, with the position at which the room's new events start.
    starts: Vec<(Position, CatchUp)>,
    /// Advances `starts` past the events that are still on their way to the socket.
    log_ends: Option<Box<LogEnds>>,
    /// For each room, the last event that the client has of an interrupted replay.
    received: HashMap<Arc<str>, LogOffset>,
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

    /// Drops the events up to the one at `offset`, if that is among them.
    fn skip_through(&mut self, offset: LogOffset) {
        let events = &mut self.found.events;
        if let Some(index) = events.iter().position(|it| it.offset() == offset) {
            self.discarded_count += events.drain(..=index).count();
            self.is_continued = true;
        }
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
            log_ends: load.log_ends.clone(),
            received: load.received.clone().unwrap_or_default(),
            rooms: rooms.chain([&socket.id]).cloned().collect(),
            log: earlier
                .filter(|_| !socket.wants_room_names)
                .map(|it| it.log.clone()),
            copy_hashes: others.flat_map(|(_, hashes)| hashes).copied().collect(),
        }
    }

    /// Reads the events, in the order of the rooms. Returns `None` after a transient failure.
    pub(super) async fn read(mut self, plane: Arc<DataPlane>) -> Option<Vec<RoomRead>> {
        if let Some(ends) = self.log_ends.as_mut().filter(|_| !self.starts.is_empty()) {
            ends.read().await;
            for (start, catch_up) in &mut self.starts {
                *start = ends.advance(&catch_up.room, *start)?;
            }
        }
        let reader = plane
            .recovery_service
            .replay_reader(&self.namespace, &plane.memory_budget)
            .await;
        let mut reads = self.read_ranges(&reader, self.remaining_ranges()).await?;
        // A continuation that lacks events would leave a hole, so the whole range replaces it.
        let (mut failed, mut whole_ranges) = (Vec::new(), Vec::new());
        for (read, whole) in reads.iter_mut().zip(&self.starts) {
            // The whole range also replaces a continuation that has outgrown it.
            let count = read.found.events.len();
            let is_longer = matches!(whole.1.range, HistoryRange::Last(n) if count > n as usize);
            match self.last_received(&read.catch_up.room) {
                Some(_) if read.found.is_complete && !is_longer => read.is_continued = true,
                Some(offset) => {
                    failed.push((read, offset));
                    whole_ranges.push(whole.clone());
                }
                None => {}
            }
        }
        let replacements = self.read_ranges(&reader, whole_ranges).await?;
        for ((read, offset), whole) in failed.into_iter().zip(replacements) {
            *read = RoomRead {
                discarded_count: read.found.events.len(),
                ..whole
            };
            read.skip_through(offset);
        }
        if self.log.is_some() {
            for read in &mut reads {
                drop_repeated_copies(&mut read.found.events, &mut self.copy_hashes);
            }
        }
        Some(reads)
    }

    fn last_received(&self, room: &str) -> Option<LogOffset> {
        self.received
            .get(room)
            .copied()
            .filter(|it| it.slot == slot_of_room(room))
    }

    /// Returns the ranges without the parts that the client has received.
    fn remaining_ranges(&self) -> Vec<(Position, CatchUp)> {
        let mut ranges = self.starts.clone();
        for (_, catch_up) in &mut ranges {
            if let Some(offset) = self.last_received(&catch_up.room) {
                catch_up.range = HistoryRange::after(Some(offset));
            }
        }
        ranges
    }

    async fn read_ranges(
        &self,
        reader: &ReplayReader<'_>,
        ranges: Vec<(Position, CatchUp)>,
    ) -> Option<Vec<RoomRead>> {
        let recipient = CatchUpRecipient {
            is_member: &|room| self.rooms.contains(room),
            catch_ups: self.log.as_ref(),
        };
        let reading = reader.read_catch_ups(&ranges, recipient, |_, read| match read {
            Err(ReplayError::Impossible) => Ok(RoomEvents {
                events: Vec::new(),
                is_complete: false,
            }),
            read => read,
        });
        let results = reading.await.ok()?;
        let to_read = |((start, catch_up), found)| RoomRead {
            catch_up,
            start,
            found,
            is_continued: false,
            discarded_count: 0,
        };
        Some(ranges.into_iter().zip(results).map(to_read).collect())
    }
}
