//! PURE: when and how a socket joined its rooms, which decides whether it keeps them later.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_common::small_map::SmallMap;
use tidings_storage::{Removal, RemovalSubject};

/// Maximum number of lost rooms that a socket remembers.
const MAX_LOSSES: usize = 1024;

/// The times at which a socket first connected and joined rooms. They survive its recoveries.
///
/// A room without an entry was joined at the connect. The records of earlier releases have no log,
/// so every removal applies to them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinLog {
    connected_ms: u64,
    joins: SmallMap<Arc<str>, Join>,
    /// Rooms that were recently taken from the socket, oldest first. The client may have missed the
    /// notice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    losses: Vec<Loss>,
}

/// The reason why a socket left a room without asking to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LossReason {
    /// The login no longer permits the room.
    Forbidden,
    /// The backend removed the socket.
    Removed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    room: Arc<str>,
    reason: LossReason,
    at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Join {
    at_ms: u64,
    /// Whether a backend put the socket into a room that its login has not entitled it to since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_assigned: bool,
}

impl JoinLog {
    pub(crate) fn new(connected_ms: u64) -> Self {
        Self {
            connected_ms,
            ..Self::default()
        }
    }

    pub(crate) fn connected_ms(&self) -> u64 {
        self.connected_ms
    }

    /// Returns whether the socket is in `room` regardless of its claims.
    pub fn is_assigned(&self, room: &str) -> bool {
        self.joins.get(room).is_some_and(|join| join.is_assigned)
    }

    pub(crate) fn record_join(&mut self, room: &Arc<str>, at_ms: u64, is_assigned: bool) {
        self.joins.insert(room.clone(), Join { at_ms, is_assigned });
        self.losses.retain(|loss| loss.room != *room);
    }

    pub(crate) fn record_loss(&mut self, room: Arc<str>, reason: LossReason, at_ms: u64) {
        self.losses.retain(|loss| loss.room != room);
        if self.losses.len() >= MAX_LOSSES {
            self.losses.remove(0);
        }
        self.losses.push(Loss {
            room,
            reason,
            at_ms,
        });
    }

    pub(crate) fn forget_losses_before(&mut self, at_ms: u64) {
        self.losses.retain(|loss| loss.at_ms >= at_ms);
    }

    /// Returns the rooms that the socket has recently lost for `reason`, and not rejoined.
    pub fn lost_rooms(&self, reason: LossReason) -> Vec<Arc<str>> {
        self.losses
            .iter()
            .filter(|loss| loss.reason == reason)
            .map(|loss| loss.room.clone())
            .collect()
    }

    /// Makes the assigned rooms that a new login permits depend on the claims from now on. Returns
    /// whether there were any.
    pub(crate) fn end_assignments(&mut self, is_permitted: impl Fn(&str) -> bool) -> bool {
        let mut has_changed = false;
        for (room, join) in self.joins.iter_mut() {
            if join.is_assigned && is_permitted(room) {
                (join.is_assigned, has_changed) = (false, true);
            }
        }
        has_changed
    }

    pub(crate) fn record_leave(&mut self, room: &str) {
        self.joins.remove(room);
    }

    /// Returns whether a removal of this socket, or of a room that it is in, has taken effect on
    /// what the socket had at that time.
    pub(crate) fn is_affected_by(&self, removal: &Removal) -> bool {
        let selected_by = match &removal.subject {
            RemovalSubject::Member(room) => Some(room),
            RemovalSubject::User(_) => None,
        };
        let rooms = selected_by.into_iter().chain(&removal.room);
        let joined_ms = rooms.filter_map(|room| Some(self.joins.get(room.as_str())?.at_ms));
        joined_ms.fold(self.connected_ms, u64::max) <= removal.removed_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_affects_only_what_preceded_it() {
        let mut log = JoinLog::new(10);
        log.record_join(&"a".into(), 20, false);
        log.record_join(&"b".into(), 30, true);
        let user = || RemovalSubject::User("ann".into());
        for (subject, room, earliest_ms) in [
            (user(), None, 10),
            (user(), Some("user:ann"), 10),
            (user(), Some("a"), 20),
            (RemovalSubject::Member("socket-id".into()), Some("a"), 20),
            (RemovalSubject::Member("b".into()), Some("a"), 30),
        ] {
            let at = |removed_ms| Removal {
                subject: subject.clone(),
                namespace: None,
                room: room.map(str::to_owned),
                except: Vec::new(),
                removed_ms,
            };
            assert!(log.is_affected_by(&at(earliest_ms)), "{subject:?} {room:?}");
            assert!(
                !log.is_affected_by(&at(earliest_ms - 1)),
                "{subject:?} {room:?}"
            );
        }
        assert!(log.is_assigned("b") && !log.is_assigned("a"));
    }
}
