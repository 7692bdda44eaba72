//! PURE: a socket's requests for the events from before it joined a room.
//!
//! A catch-up ends at the room's start position, where recovery and live delivery begin. It is stored in
//! the same write of the record as the room, so a client never recovers the one without the other.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cursor::{
    progress::CatchUpProgress,
    range::HistoryRange,
    slot::{LogOffset, Position},
};

/// The catch-ups of one socket, at most one for each room that it is in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpLog {
    pub(super) last_number: u64,
    /// In the order of their numbers.
    pub(super) entries: Vec<CatchUp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    /// 0 for a room that the socket was already in, whose events are not sent again.
    pub(crate) number: u64,
    pub(crate) room: Arc<str>,
    pub(crate) range: HistoryRange,
    /// Whether some of the events are known to be gone.
    pub(crate) is_incomplete: bool,
}

impl CatchUp {
    /// Returns the position up to which the client says that it has the room's events.
    pub(crate) fn after_position(&self) -> Option<Position> {
        match &self.range {
            HistoryRange::After(offset) => Some(LogOffset::decode(offset.as_ref()?).ok()?.position),
            _ => None,
        }
    }

    /// Returns whether a client that has this catch-up and all later events has `wanted` too.
    pub(crate) fn covers(&self, wanted: &Self) -> bool {
        let is_included = match (&self.range, &wanted.range) {
            (HistoryRange::Last(had), HistoryRange::Last(wanted)) => had >= wanted,
            (HistoryRange::All, _) => true,
            _ => self
                .after_position()
                .zip(wanted.after_position())
                .is_some_and(|(had, wanted)| had <= wanted),
        };
        is_included && !self.is_incomplete
    }
}

impl CatchUpLog {
    /// Adds a catch-up, and returns its number.
    pub(crate) fn add(&mut self, room: Arc<str>, range: HistoryRange) -> u64 {
        self.remove(&room);
        self.last_number += 1;
        self.entries.push(CatchUp {
            number: self.last_number,
            room,
            range,
            is_incomplete: false,
        });
        self.last_number
    }

    pub(crate) fn remove(&mut self, room: &str) {
        self.entries.retain(|entry| *entry.room != *room);
    }

    pub(crate) fn get(&self, room: &str) -> Option<&CatchUp> {
        self.entries.iter().find(|entry| *entry.room == *room)
    }

    pub(crate) fn get_mut(&mut self, room: &str) -> Option<&mut CatchUp> {
        self.entries.iter_mut().find(|entry| *entry.room == *room)
    }

    /// Returns the catch-ups that have begun for a client with this progress.
    pub(crate) fn begun(&self, progress: CatchUpProgress) -> impl Iterator<Item = &CatchUp> {
        self.entries
            .iter()
            .filter(move |it| it.number <= progress.number)
    }

    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Returns the parts that a client with this progress has yet to receive, in order.
    pub(crate) fn remaining_after(&self, progress: CatchUpProgress) -> Vec<CatchUp> {
        let remaining = self
            .entries
            .iter()
            .filter_map(|entry| match progress.event {
                Some((offset, false)) if entry.number == progress.number => Some(CatchUp {
                    range: HistoryRange::after(Some(offset)),
                    is_incomplete: false,
                    ..entry.clone()
                }),
                _ => (entry.number > progress.number).then(|| entry.clone()),
            });
        remaining.collect()
    }
}
