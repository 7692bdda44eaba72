//! PURE: tracks departed nodes, and keeps them from accumulating when nodes are replaced.
//!
//! chitchat sends a new node every dead node that it remembers, and the new node starts its own
//! grace period for each. Under constant replacement none would ever be forgotten. Gossip digests
//! are therefore edited: a peer that does not know a dead node is sent neither its id nor its
//! state.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    net::SocketAddr,
};

use chitchat::{ChitchatId, Deserializable, Serializable};

/// Maximum number of departed nodes that are listed and dialed, unless `cluster.size` is larger.
const MAX_RECENT_DEPARTURES: usize = 8;
/// Time for which a node that left cleanly is listed.
const LIST_AFTER_LEAVE_MS: u64 = 60_000;

/// Length of a chitchat message's header: magic number, version, type.
const HEADER_LEN: usize = 4;
/// Message types that have a digest after the header: `Syn` and `SynAck`.
const TYPES_WITH_DIGEST: [u8; 2] = [0, 1];
/// Length of a digest entry after its id: heartbeat, last collected version, maximum version.
const VERSIONS_LEN: usize = 24;

/// One run (generation) of a node, as known to gossip.
#[derive(Clone, Debug)]
pub(crate) struct Incarnation {
    pub(crate) id: ChitchatId,
    /// Whether the node is alive, or has a link to this node and may be declared alive soon.
    pub(crate) is_present: bool,
    /// Whether the node announced its shutdown.
    pub(crate) has_left: bool,
}

/// Incarnations that are gone but that gossip still remembers.
#[derive(Debug, Default)]
pub(crate) struct DepartedNodes {
    /// Time at which each incarnation was first seen to be gone.
    gone_at_ms: HashMap<ChitchatId, u64>,
    /// Incarnations that announced their shutdown.
    left: HashSet<ChitchatId>,
    /// The latest departures, one for each name that no present node has.
    recent: Vec<ChitchatId>,
    /// Addresses of older departures, which are no longer dialed.
    retired: HashSet<SocketAddr>,
    /// Departed incarnations listed in the latest digest of each peer.
    known_by: HashMap<SocketAddr, HashSet<ChitchatId>>,
}

impl DepartedNodes {
    /// Updates the departures from gossip's complete view of the other nodes. `size` is the
    /// configured cluster size.
    pub(crate) fn update(&mut self, incarnations: &[Incarnation], size: usize, now_ms: u64) {
        let (present, gone): (Vec<_>, Vec<_>) = incarnations.iter().partition(|it| it.is_present);
        let since = |id: &ChitchatId| self.gone_at_ms.get(id).copied().unwrap_or(now_ms);
        let mut gone: Vec<_> = gone.iter().map(|it| (&it.id, since(&it.id))).collect();
        gone.sort_by_key(|(id, at_ms)| Reverse((*at_ms, id.generation_id)));
        let mut names: HashSet<&str> = present.iter().map(|it| &*it.id.node_id).collect();
        let latest = gone.iter().filter(|(id, _)| names.insert(&id.node_id));
        let recent = latest.take(size.max(MAX_RECENT_DEPARTURES));
        self.recent = recent.map(|(id, _)| (*id).clone()).collect();
        let addresses = gone.iter().map(|(id, _)| id.gossip_advertise_addr);
        self.retired = addresses.collect();
        for id in present.iter().map(|it| &it.id).chain(&self.recent) {
            self.retired.remove(&id.gossip_advertise_addr);
        }
        self.gone_at_ms = gone.iter().map(|(id, at)| ((*id).clone(), *at)).collect();
        let left = incarnations.iter().filter(|it| it.has_left);
        self.left = left.map(|it| it.id.clone()).collect();
        self.known_by.retain(|address, _| {
            let mut addresses = present.iter().map(|it| it.id.gossip_advertise_addr);
            addresses.any(|it| it == *address)
        });
    }

    /// Returns the addresses at which recently departed nodes may come back.
    pub(crate) fn recent_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.recent.iter().map(|id| id.gossip_advertise_addr)
    }

    /// Returns whether `address` belongs only to a node that departed too long ago to be dialed.
    pub(crate) fn is_retired(&self, address: SocketAddr) -> bool {
        self.retired.contains(&address)
    }

    /// Returns whether the latest incarnation of a node announced its shutdown.
    pub(crate) fn has_left(&self, name: &str) -> bool {
        let gone = self.gone_at_ms.keys().chain(&self.left);
        let incarnations = gone.filter(|id| *id.node_id == *name);
        let latest = incarnations.max_by_key(|id| id.generation_id);
        latest.is_some_and(|id| self.left.contains(id))
    }

    /// Returns whether an incarnation appears in the cluster status. Only departures that are no
    /// longer recent are hidden.
    pub(crate) fn is_listed(&self, name: &str, generation: u64, now_ms: u64) -> bool {
        let mut gone = self.gone_at_ms.iter();
        let found = gone.find(|(id, _)| *id.node_id == *name && id.generation_id == generation);
        found.is_none_or(|(id, at_ms)| {
            self.recent.contains(id)
                && !(self.left.contains(id) && now_ms >= at_ms + LIST_AFTER_LEAVE_MS)
        })
    }

    /// Removes the departed incarnations that `to` does not know from an outgoing message's digest.
    pub(crate) fn edit_outgoing(&self, to: SocketAddr, message: Vec<u8>) -> Vec<u8> {
        let Some(mut parts) = self.split(&message) else {
            return message;
        };
        let known = self.known_by.get(&to);
        parts.entries.retain(|(id, _)| {
            !self.gone_at_ms.contains_key(id) || known.is_some_and(|known| known.contains(id))
        });
        parts.join().unwrap_or(message)
    }

    /// Pads an incoming message's digest with the departed incarnations that `from` does not know,
    /// as if it had all their state. Otherwise chitchat would send that state in every round.
    pub(crate) fn edit_incoming(&mut self, from: SocketAddr, message: Vec<u8>) -> Vec<u8> {
        let Some(mut parts) = self.split(&message) else {
            return message;
        };
        let ids = parts.entries.iter().map(|(id, _)| id);
        let known = ids.filter(|id| self.gone_at_ms.contains_key(id));
        let known: HashSet<ChitchatId> = known.cloned().collect();
        // A heartbeat of 0 does not count as a sign of life.
        let mut up_to_date = [u8::MAX; VERSIONS_LEN];
        up_to_date[..8].fill(0);
        let unknown = self.gone_at_ms.keys().filter(|id| !known.contains(id));
        let padding = unknown.map(|id| (id.clone(), up_to_date));
        parts.entries.extend(padding);
        self.known_by.insert(from, known);
        parts.join().unwrap_or(message)
    }

    /// Parses a message for editing. Returns `None` if there is nothing to edit.
    fn split<'a>(&self, message: &'a [u8]) -> Option<SplitMessage<'a>> {
        let is_needed = !self.gone_at_ms.is_empty();
        is_needed.then(|| SplitMessage::split(message)).flatten()
    }
}

/// A chitchat message split around its digest, which chitchat (pinned to one version) keeps
/// private.
struct SplitMessage<'a> {
    header: &'a [u8; HEADER_LEN],
    entries: Vec<(ChitchatId, [u8; VERSIONS_LEN])>,
    rest: &'a [u8],
}

impl<'a> SplitMessage<'a> {
    fn split(message: &'a [u8]) -> Option<Self> {
        let (header, mut rest) = message.split_first_chunk::<HEADER_LEN>()?;
        if !TYPES_WITH_DIGEST.contains(header.last()?) {
            return None;
        }
        let mut entries = Vec::new();
        for _ in 0..u16::deserialize(&mut rest).ok()? {
            let id = ChitchatId::deserialize(&mut rest).ok()?;
            let (versions, after) = rest.split_first_chunk()?;
            entries.push((id, *versions));
            rest = after;
        }
        Some(Self {
            header,
            entries,
            rest,
        })
    }

    fn join(&self) -> Option<Vec<u8>> {
        let mut message = self.header.to_vec();
        let count = u16::try_from(self.entries.len()).ok()?;
        count.serialize(&mut message);
        for (id, versions) in &self.entries {
            id.serialize(&mut message);
            message.extend(versions);
        }
        message.extend(self.rest);
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use chitchat::ChitchatMessage;
    use proptest::{
        collection::vec,
        prelude::{Strategy, prop_assert_eq, proptest},
    };
    use tidings_test_support::mutated;

    use super::*;
    use crate::proto::fixtures::test_address;

    fn id(number: u16) -> ChitchatId {
        ChitchatId::new(format!("n{number}"), 1, test_address(number))
    }

    /// Returns the state in which node 0 is present and nodes 1 to `last` departed in turn, the
    /// even ones cleanly.
    fn after_departures(last: u16) -> DepartedNodes {
        let mut departed = DepartedNodes::default();
        for upto in 1..=last {
            let incarnations = (0..=upto).map(|number| Incarnation {
                id: id(number),
                is_present: number == 0,
                has_left: number > 0 && number % 2 == 0,
            });
            departed.update(&incarnations.collect::<Vec<_>>(), 3, u64::from(upto));
        }
        departed
    }

    /// Encodes a chitchat `Syn` whose digest lists these nodes.
    fn syn_message(numbers: &[u16]) -> Vec<u8> {
        let (cluster_id, digest) = ("test".to_owned(), Default::default());
        let empty = ChitchatMessage::Syn { cluster_id, digest }.serialize_to_vec();
        let mut parts = SplitMessage::split(&empty).unwrap();
        let entries = numbers.iter().map(|it| (id(*it), [1; VERSIONS_LEN]));
        parts.entries.extend(entries);
        parts.join().unwrap()
    }

    #[test]
    fn only_recent_departures_are_listed_and_dialed() {
        let departed = after_departures(50);
        let dialed: Vec<_> = departed.recent_addresses().map(|it| it.port()).collect();
        assert_eq!(dialed, [50, 49, 48, 47, 46, 45, 44, 43]);
        assert!(departed.is_retired(test_address(42)));
        assert!(!departed.is_retired(test_address(43)) && !departed.is_retired(test_address(0)));
        let listed = |now_ms| -> Vec<u16> {
            let is_listed = |it: &u16| departed.is_listed(&format!("n{it}"), 1, now_ms);
            (0..=50).filter(is_listed).collect()
        };
        assert_eq!(listed(50), [0, 43, 44, 45, 46, 47, 48, 49, 50]);
        assert_eq!(listed(50 + LIST_AFTER_LEAVE_MS), [0, 43, 45, 47, 49]);
        assert!(departed.has_left("n50") && !departed.has_left("n49"));
    }

    #[test]
    fn digest_omits_departures_unknown_to_peer() {
        let mut departed = after_departures(2);
        assert_eq!(
            departed.edit_outgoing(test_address(0), syn_message(&[0, 1, 2])),
            syn_message(&[0])
        );
        let padded = departed.edit_incoming(test_address(0), syn_message(&[0, 1]));
        let read = ChitchatMessage::deserialize(&mut &padded[..]).unwrap();
        let up_to_date = format!(
            "Heartbeat(0), last_gc_version: {0}, max_version: {0}",
            u64::MAX
        );
        assert_eq!(format!("{read:?}").matches(&up_to_date).count(), 1);
        assert_eq!(
            departed.edit_outgoing(test_address(0), syn_message(&[0, 1, 2])),
            syn_message(&[0, 1])
        );
    }

    proptest! {
        #[test]
        fn split_and_join_round_trip(
            message in mutated(vec(0..9_u16, 0..5).prop_map(|numbers| syn_message(&numbers))),
        ) {
            if let Some(parts) = SplitMessage::split(&message) {
                prop_assert_eq!(parts.join().unwrap(), &message[..]);
            }
        }
    }
}
