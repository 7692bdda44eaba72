//! Compares a user's rooms between nodes, so that a room that is on several counts once.

use std::{collections::HashSet, hash::BuildHasher, sync::Arc};

use serde::{Deserialize, Serialize};

use super::SubscriptionCounts;
use crate::limits::window::sum_remote_hits;

/// One node's response to a query for some rooms of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SubscriptionMatches {
    /// The queried rooms that the user is in on that node.
    rooms: Vec<Arc<str>>,
    /// Number of the user's other rooms there.
    other_count: u32,
}

/// The merged responses of all peers. The default stands for no response.
#[derive(Debug, Default)]
pub struct PeerSubscriptions {
    /// The queried rooms that the user is in on a peer, except those that this node counts.
    rooms: HashSet<Arc<str>>,
    /// Number of the user's other rooms on peers; `None` unless all have responded.
    other_count: Option<usize>,
}

impl PeerSubscriptions {
    pub(crate) fn merge(responses: Vec<SubscriptionMatches>, is_complete: bool) -> Self {
        let other_count = responses.iter().map(|it| it.other_count as usize).sum();
        Self {
            other_count: is_complete.then_some(other_count),
            rooms: responses.into_iter().flat_map(|it| it.rooms).collect(),
        }
    }

    /// Returns the maximum number of the peers' rooms that count against a subscription to `room`.
    pub fn max_count_against(&self, room: &str) -> usize {
        match self.other_count {
            // The user gains no room.
            _ if self.rooms.contains(room) => 0,
            Some(count) => count + self.rooms.len(),
            None => usize::MAX,
        }
    }

    /// Stops counting rooms that this node counts itself.
    pub fn exclude<'a>(&mut self, rooms: impl IntoIterator<Item = &'a Arc<str>>) {
        for room in rooms {
            self.rooms.remove(room);
        }
    }
}

impl SubscriptionCounts {
    pub(in crate::limits) fn is_limited_by_peers<'a>(
        &self,
        user: &str,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        limit: u32,
        now_ms: u64,
    ) -> bool {
        let stripe = self.lock_stripe(user);
        let Some(entry) = stripe.users.get(user) else {
            return false;
        };
        let own = &entry.socket_count_by_room;
        let free = (limit as usize).saturating_sub(own.len());
        let remote = sum_remote_hits(&entry.peer_counts, now_ms) as usize;
        let mut new_rooms = rooms.filter(|it| !own.contains_key(&self.room_hasher.hash_one(it)));
        free > 0 && remote > 0 && new_rooms.nth(free.saturating_sub(remote)).is_some()
    }

    pub(in crate::limits) fn match_rooms(
        &self,
        user: &str,
        mut rooms: Vec<Arc<str>>,
    ) -> SubscriptionMatches {
        let stripe = self.lock_stripe(user);
        let Some(own) = stripe.users.get(user).map(|it| &it.socket_count_by_room) else {
            return SubscriptionMatches::default();
        };
        rooms.retain(|room| own.contains_key(&self.room_hasher.hash_one(room)));
        SubscriptionMatches {
            other_count: own.len().saturating_sub(rooms.len()) as u32,
            rooms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_response_frees_only_the_matching_rooms() {
        for (is_complete, count) in [(true, 3), (false, usize::MAX)] {
            let responses = r#"[{"rooms":["a"],"other_count":2},{"rooms":["a"],"other_count":0}]"#;
            let peers =
                PeerSubscriptions::merge(serde_json::from_str(responses).unwrap(), is_complete);
            assert_eq!(["a", "b"].map(|it| peers.max_count_against(it)), [0, count]);
        }
    }
}
