//! Finds where the earlier events end in rooms that a subscriber is already in.
//!
//! A join starts at the log's committed end. A member's own position can be behind that end,
//! because events wait in the feed, in the shard's mailbox and behind snapshots.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures_util::future::join_all;
use tidings_history::{History, slots::Room};

use super::SocketContext;
use crate::cursor::{
    room::room_log_key,
    slot::{Position, SlotNo, slot_of_room},
};

/// The committed ends of some rooms' logs, which are read once.
#[derive(Clone)]
pub struct LogEnds {
    log: History,
    /// One room of each slot whose end is yet to be read.
    unread: HashMap<SlotNo, Room>,
    /// The end of each slot, or `None` if it was unavailable.
    positions: HashMap<SlotNo, Option<Position>>,
}

impl LogEnds {
    /// Selects those of `rooms` that the socket is in.
    pub fn of_joined_rooms(context: &SocketContext<'_>, rooms: &[Arc<str>]) -> Self {
        let wanted: HashSet<_> = rooms.iter().collect();
        let joined = context.rooms.iter().filter(|it| wanted.contains(it));
        Self {
            log: context.event_log.clone(),
            unread: joined
                .map(|it| (slot_of_room(it), room_log_key(context.socket.namespace, it)))
                .collect(),
            positions: HashMap::new(),
        }
    }

    /// Asks the slots' owners, unless an earlier call has.
    pub async fn read(&mut self) {
        let mut reads = Vec::new();
        let readers = self.log.readers(self.unread.len());
        for (mut log, (slot, room)) in readers.zip(self.unread.drain()) {
            reads.push(async move { (slot, log.end_position(&room).await.ok()) });
        }
        self.positions.extend(join_all(reads).await);
    }

    /// Moves a position in `room` up to the end that was read. Returns `None` if that read failed.
    pub(crate) fn advance(&self, room: &str, position: Position) -> Option<Position> {
        match self.positions.get(&slot_of_room(room)) {
            Some(end) => end.map(|it| it.max(position)),
            None => Some(position),
        }
    }
}
