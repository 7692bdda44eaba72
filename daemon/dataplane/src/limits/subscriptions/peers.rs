//! Compares a user's rooms between nodes, so that a room that is on several counts once.

use std::{collections::HashSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{REMOTE_COUNT_TTL_MS, SubscriptionCounts, UserSubscriptions};
use crate::limits::{sync::ttls_to_expiry_times, window::sum_remote_hits};

/// Maximum number of rooms that a response names without being asked for them.
const MAX_UNASKED_ROOMS: usize = 1_000;

/// One node's response to a query for some rooms of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SubscriptionMatches {
    /// Rooms that the user is in on that node, including all queried ones.
    rooms: Vec<Arc<str>>,
    /// Number of the user's other rooms there.
    other_count: u32,
}

/// The merged responses of all peers. The default stands for no response.
#[derive(Debug, Default)]
pub struct PeerSubscriptions {
    /// The named rooms that the user is in on a peer.
    rooms: HashSet<Arc<str>>,
    /// Number of the user's other rooms on the peers that have responded.
    other_count: usize,
    /// Whether the responses replace the counts that peers have sent earlier.
    is_complete: bool,
}

impl PeerSubscriptions {
    pub(crate) fn merge(responses: Vec<SubscriptionMatches>, is_complete: bool) -> Self {
        Self {
            is_complete,
            other_count: responses.iter().map(|it| it.other_count as usize).sum(),
            rooms: responses.into_iter().flat_map(|it| it.rooms).collect(),
        }
    }

    /// Keeps only what is certain. A silent peer's clients may be gone, and rooms without a name may
    /// be counted several times.
    #[must_use]
    pub fn only_named_rooms(self) -> Self {
        Self {
            is_complete: true,
            other_count: 0,
            ..self
        }
    }
}

impl UserSubscriptions {
    /// Lets a response stand in for the peers' counts until those arrive.
    pub(super) fn note_response(&mut self, peers: &PeerSubscriptions, now_ms: u64) {
        self.has_asked_peers = true;
        let count = peers.rooms.len() + peers.other_count;
        if count > sum_remote_hits(&self.peer_counts, now_ms) as usize {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            self.peer_counts = ttls_to_expiry_times(&[(REMOTE_COUNT_TTL_MS, count)], now_ms);
        }
    }

    /// Returns whether the limit allows a room that the user is not in on this node.
    pub(super) fn has_space(
        &self,
        room: &str,
        limit: u32,
        peers: Option<&PeerSubscriptions>,
        now_ms: u64,
    ) -> bool {
        let own = &self.socket_count_by_room;
        let free = (limit as usize).saturating_sub(own.len());
        let synced_count = || sum_remote_hits(&self.peer_counts, now_ms) as usize;
        let Some(peers) = peers else {
            return synced_count() < free;
        };
        if peers.rooms.contains(room) {
            // The user gains no room.
            return free > 0;
        }
        let only_on_peers = peers.rooms.iter().filter(|it| !own.contains_key(*it));
        // Comparing the names is needed only near the limit.
        let fits = peers.other_count + peers.rooms.len() < free
            || peers.other_count + only_on_peers.count() < free;
        fits && (peers.is_complete || synced_count() < free)
    }
}

impl SubscriptionCounts {
    pub(in crate::limits) fn needs_peer_rooms<'a>(
        &self,
        user: &str,
        rooms: impl Iterator<Item = &'a Arc<str>>,
        is_first_request: bool,
        limit: u32,
        now_ms: u64,
    ) -> bool {
        let stripe = self.lock_stripe(user);
        if limit == 0 || stripe.unsynced_users.is_none() {
            return false;
        }
        let unknown_user = UserSubscriptions::default();
        let entry = stripe.users.get(user).unwrap_or(&unknown_user);
        let own = &entry.socket_count_by_room;
        let mut new_rooms = rooms.filter(|it| !own.contains_key(*it));
        let Some(first) = new_rooms.next().filter(|_| own.len() < limit as usize) else {
            return false;
        };
        new_rooms.next().is_some()
            || !is_first_request && !entry.has_asked_peers
            || !entry.has_space(first, limit, None, now_ms)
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
        if own.len() <= MAX_UNASKED_ROOMS {
            rooms = own.keys().cloned().collect();
        } else {
            rooms.retain(|room| own.contains_key(room));
        }
        SubscriptionMatches {
            other_count: own.len().saturating_sub(rooms.len()) as u32,
            rooms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u32 = 4;

    fn clustered_counts(rooms: &[&str]) -> SubscriptionCounts {
        let counts = SubscriptionCounts::new(&Arc::default());
        counts.enable_peer_sync();
        for room in rooms {
            counts.add("ann", &(*room).into(), 0, None, 0).unwrap();
        }
        counts
    }

    fn add(counts: &SubscriptionCounts, room: &str, peers: &PeerSubscriptions) -> bool {
        let added = counts.add("ann", &room.into(), LIMIT, Some(peers), 0);
        added.is_ok()
    }

    #[test]
    fn room_on_several_nodes_counts_once() {
        let ask = |rooms| clustered_counts(rooms).match_rooms("ann", Vec::new());
        let peers = PeerSubscriptions::merge(vec![ask(&["a", "b"]), ask(&["a", "b", "c"])], true);
        let counts = clustered_counts(&["a"]);
        let added = ["d", "e", "c"].map(|room| add(&counts, room, &peers));
        assert_eq!(added, [true, false, true]);
    }

    #[test]
    fn synced_count_stands_in_for_a_silent_peer_except_in_a_recovery() {
        let responses = r#"[{"rooms":["a"],"other_count":1}]"#;
        let peers = PeerSubscriptions::merge(serde_json::from_str(responses).unwrap(), false);
        let counts = clustered_counts(&["own"]);
        counts.apply_remote_counts("ann", &[(30_000, 3)], 0);
        assert_eq!(["b", "a"].map(|it| add(&counts, it, &peers)), [false, true]);
        let peers = peers.only_named_rooms();
        assert_eq!(
            ["b", "c", "d"].map(|it| add(&counts, it, &peers)),
            [true, true, false]
        );
    }

    #[test]
    fn refused_first_room_leaves_no_entry() {
        let response = clustered_counts(&["a", "b", "c", "d"]).match_rooms("ann", Vec::new());
        let peers = PeerSubscriptions::merge(vec![response], true);
        let counts = clustered_counts(&[]);
        assert!(!add(&counts, "e", &peers));
        counts.take_unsynced_counts(0, &mut Vec::new());
        assert_eq!(counts.user_count(), 0);
    }

    #[test]
    fn only_a_sockets_first_single_room_needs_no_query() {
        let counts = clustered_counts(&["a"]);
        let needs = |rooms: &[&str], is_first| {
            let rooms: Vec<Arc<str>> = rooms.iter().map(|it| (*it).into()).collect();
            counts.needs_peer_rooms("ann", rooms.iter(), is_first, LIMIT, 0)
        };
        assert!(!needs(&["b"], true) && !needs(&["a", "b"], true));
        assert!(needs(&["b"], false) && needs(&["b", "c"], true));
        assert!(add(&counts, "b", &PeerSubscriptions::default()));
        assert!(!needs(&["c"], false) && needs(&["c", "d"], false));
    }
}
