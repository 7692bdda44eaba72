//! PURE: the rooms that a socket has left, so that a recovery need not infer them from its present ones.

use std::{ops::RangeInclusive, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::cursor::{
    Cursor,
    slot::{EpochId, Position, slot_of_room},
};
use crate::ids::is_socket_id;

/// Number of ended memberships that a connected socket remembers. Each write of its record has them.
const MAX_MEMBERSHIPS: usize = 32;

/// A socket's latest ended memberships.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PastRooms {
    pub(super) memberships: Vec<EndedMembership>,
    /// The latest end of a membership that is no longer listed, or 0.
    pub(super) forgotten_ms: u64,
    /// Whether such a room was named like a socket id. Senders exclude those all the time, but few sockets join one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_forgotten_id: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndedMembership {
    pub(super) room: Arc<str>,
    #[serde(rename = "from")]
    pub(super) joined_ms: u64,
    #[serde(rename = "to")]
    pub(super) left_ms: u64,
    /// Whether it ended while the client was offline, possibly before `left_ms`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_offline: bool,
    /// Absent if the room gave the socket nothing that matters to a recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) received: Option<ReceivedRange>,
}

/// The entries of a room that a socket was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReceivedRange {
    after: u64,
    up_to: u64,
    epoch: (u64, u64),
}

impl ReceivedRange {
    /// Returns the range `(after, up_to]`, unless it is empty.
    pub(crate) fn new(after: Position, up_to: Position) -> Option<Self> {
        let epoch = (up_to.epoch.counter, up_to.epoch.random_tiebreaker);
        (after.seq < up_to.seq).then_some(Self {
            after: after.seq,
            up_to: up_to.seq,
            epoch,
        })
    }

    /// Returns the range of all entries after `after`, which a recovery limits to the client's cursor.
    pub(crate) fn open(after: Position) -> Self {
        Self {
            after: after.seq,
            up_to: u64::MAX,
            epoch: (u64::MAX, 0),
        }
    }

    pub(crate) fn bounds(self) -> (Position, Position) {
        let (counter, random_tiebreaker) = self.epoch;
        let epoch = EpochId {
            counter,
            random_tiebreaker,
        };
        [self.after, self.up_to]
            .map(|seq| Position { epoch, seq })
            .into()
    }
}

impl PastRooms {
    pub(super) fn forget_oldest(&mut self) {
        for it in self
            .memberships
            .drain(..self.memberships.len().saturating_sub(MAX_MEMBERSHIPS))
        {
            self.forgotten_ms = self.forgotten_ms.max(it.left_ms);
            self.has_forgotten_id |= is_socket_id(&it.room);
        }
    }

    /// Returns whether an ended membership of `room` covers all of `period` or none of it, if either is
    /// certain.
    pub(super) fn covers(&self, room: &str, period: &RangeInclusive<u64>) -> Option<bool> {
        let (start, end) = (*period.start(), *period.end());
        match self
            .memberships
            .iter()
            .find(|it| *it.room == *room && it.joined_ms <= end && start <= it.left_ms)
        {
            Some(it) => {
                (it.joined_ms < start && end < it.left_ms && !it.was_offline).then_some(true)
            }
            None => (self.forgotten_ms < start || is_socket_id(room) && !self.has_forgotten_id)
                .then_some(false),
        }
    }

    /// Ends the ranges at a client's cursor. Returns the rooms whose ranges have changed.
    pub(super) fn limit_received_ranges(&mut self, cursor: &Cursor) -> Vec<Arc<str>> {
        let mut changed = Vec::new();
        for it in &mut self.memberships {
            let limited = it.received.and_then(|range| {
                let (after, up_to) = range.bounds();
                ReceivedRange::new(
                    after,
                    up_to.min(cursor.slot_position(slot_of_room(&it.room))?),
                )
            });
            if std::mem::replace(&mut it.received, limited) != limited {
                changed.push(it.room.clone());
            }
        }
        changed
    }
}
