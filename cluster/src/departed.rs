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
    sync::Arc,
};

use chitchat::{ChitchatId, Deserializable, Serializable};

/// Maximum number of departed nodes that are shown in the cluster status and still dialed, unless
/// `cluster.size` is larger.
const MAX_RECENT_DEPARTURES: usize = 8;
/// Time for which a node that shut down cleanly is still shown in the cluster status.
const LEFT_NODE_VISIBILITY_MS: u64 = 60_000;

/// Length of a chitchat message's header: magic number, version, type.
const GOSSIP_HEADER_LEN: usize = 4;
/// Message types that have a digest after the header: `Syn` and `SynAck`.
const MESSAGE_TYPES_WITH_DIGEST: [u8; 2] = [0, 1];
/// Length of the version numbers that follow the node id in a gossip digest entry: heartbeat, last
/// collected version, maximum version.
const DIGEST_ENTRY_VERSIONS_LEN: usize = 24;

/// One run (generation) of a node, as known to gossip.
#[derive(Clone, Debug)]
pub(crate) struct NodeIncarnation {
    pub(crate) id: ChitchatId,
    /// Whether the node is alive, or has a link to this node and may be declared alive soon.
    pub(crate) is_alive_or_linked: bool,
    /// Whether the node announced its shutdown.
    pub(crate) has_announced_shutdown: bool,
}

/// Nodes that have left or failed but that gossip still remembers, tracked per run (incarnation) of
/// each node.
#[derive(Debug, Default)]
pub(crate) struct DepartedNodes {
    /// Time at which each incarnation was first seen to be gone.
    departure_times_ms: HashMap<ChitchatId, u64>,
    /// Incarnations that announced their shutdown.
    cleanly_left_ids: HashSet<ChitchatId>,
    /// The most recently departed nodes: one incarnation for each node name that no present node
    /// uses.
    recent_departures: Vec<ChitchatId>,
    /// Addresses of older departures, which are no longer dialed.
    retired_addresses: HashSet<SocketAddr>,
    /// Departed incarnations listed in the latest digest of each peer.
    departures_known_by_peer: HashMap<SocketAddr, HashSet<ChitchatId>>,
}

impl DepartedNodes {
    /// Updates the departures from gossip's complete view of the other nodes. `size` is the
    /// configured cluster size.
    pub(crate) fn update(&mut self, incarnations: &[NodeIncarnation], size: usize, now_ms: u64) {
        let (present, gone): (Vec<_>, Vec<_>) =
            incarnations.iter().partition(|it| it.is_alive_or_linked);
        let since = |id: &ChitchatId| self.departure_times_ms.get(id).copied().unwrap_or(now_ms);
        let mut gone: Vec<_> = gone.iter().map(|it| (&it.id, since(&it.id))).collect();
        gone.sort_by_key(|(id, at_ms)| Reverse((*at_ms, id.generation_id)));
        let mut names: HashSet<&str> = present.iter().map(|it| &*it.id.node_id).collect();
        let latest = gone.iter().filter(|(id, _)| names.insert(&id.node_id));
        let recent = latest.take(size.max(MAX_RECENT_DEPARTURES));
        self.recent_departures = recent.map(|(id, _)| (*id).clone()).collect();
        let addresses = gone.iter().map(|(id, _)| id.gossip_advertise_addr);
        self.retired_addresses = addresses.collect();
        for id in present
            .iter()
            .map(|it| &it.id)
            .chain(&self.recent_departures)
        {
            self.retired_addresses.remove(&id.gossip_advertise_addr);
        }
        self.departure_times_ms = gone.iter().map(|(id, at)| ((*id).clone(), *at)).collect();
        let left = incarnations.iter().filter(|it| it.has_announced_shutdown);
        self.cleanly_left_ids = left.map(|it| it.id.clone()).collect();
        self.departures_known_by_peer.retain(|address, _| {
            let mut addresses = present.iter().map(|it| it.id.gossip_advertise_addr);
            addresses.any(|it| it == *address)
        });
    }

    /// Returns the addresses at which recently departed nodes may come back.
    pub(crate) fn recently_departed_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.recent_departures
            .iter()
            .map(|id| id.gossip_advertise_addr)
    }

    /// Returns whether `address` belongs only to a node that departed too long ago to be dialed.
    pub(crate) fn is_address_retired(&self, address: SocketAddr) -> bool {
        self.retired_addresses.contains(&address)
    }

    /// Returns whether the latest incarnation of a node announced its shutdown.
    pub(crate) fn has_announced_shutdown(&self, name: &str) -> bool {
        let gone = self.departure_times_ms.keys().chain(&self.cleanly_left_ids);
        let incarnations = gone.filter(|id| *id.node_id == *name);
        let latest = incarnations.max_by_key(|id| id.generation_id);
        latest.is_some_and(|id| self.cleanly_left_ids.contains(id))
    }

    /// Returns the names of the nodes whose latest incarnation announced its shutdown.
    pub(crate) fn stopped_names(&self) -> Vec<Arc<str>> {
        let names = self.cleanly_left_ids.iter().map(|id| &*id.node_id);
        let stopped = names.filter(|name| self.has_announced_shutdown(name));
        stopped.map(Arc::from).collect()
    }

    /// Returns whether a particular incarnation of a node announced its shutdown.
    pub(crate) fn has_left(&self, name: &str, generation: u64) -> bool {
        let mut left = self.cleanly_left_ids.iter();
        left.any(|id| *id.node_id == *name && id.generation_id == generation)
    }

    /// Returns whether a run of a node appears in the cluster status. Only departures that are no
    /// longer recent are hidden.
    pub(crate) fn is_listed_in_status(&self, name: &str, generation: u64, now_ms: u64) -> bool {
        let mut gone = self.departure_times_ms.iter();
        let found = gone.find(|(id, _)| *id.node_id == *name && id.generation_id == generation);
        found.is_none_or(|(id, at_ms)| {
            self.recent_departures.contains(id)
                && !(self.cleanly_left_ids.contains(id)
                    && now_ms >= at_ms + LEFT_NODE_VISIBILITY_MS)
        })
    }

    /// Removes from an outgoing gossip digest the departed nodes that the peer at `to` does not
    /// know.
    pub(crate) fn filter_outgoing_digest(&self, to: SocketAddr, message: Vec<u8>) -> Vec<u8> {
        let Some(mut parts) = self.parse_editable_digest(&message) else {
            return message;
        };
        let known = self.departures_known_by_peer.get(&to);
        parts.digest_entries.retain(|(id, _)| {
            !self.departure_times_ms.contains_key(id)
                || known.is_some_and(|known| known.contains(id))
        });
        parts.encode().unwrap_or(message)
    }

    /// Pads an incoming gossip digest with the departed nodes that the peer at `from` does not
    /// know, as if it had all their state. Otherwise chitchat would send that state in every round.
    pub(crate) fn add_departed_to_incoming_digest(
        &mut self,
        from: SocketAddr,
        message: Vec<u8>,
    ) -> Vec<u8> {
        let Some(mut parts) = self.parse_editable_digest(&message) else {
            return message;
        };
        let ids = parts.digest_entries.iter().map(|(id, _)| id);
        let known = ids.filter(|id| self.departure_times_ms.contains_key(id));
        let known: HashSet<ChitchatId> = known.cloned().collect();
        // A heartbeat of 0 does not count as a sign of life.
        let mut up_to_date = [u8::MAX; DIGEST_ENTRY_VERSIONS_LEN];
        up_to_date[..8].fill(0);
        let unknown = self
            .departure_times_ms
            .keys()
            .filter(|id| !known.contains(id));
        let padding = unknown.map(|id| (id.clone(), up_to_date));
        parts.digest_entries.extend(padding);
        self.departures_known_by_peer.insert(from, known);
        parts.encode().unwrap_or(message)
    }

    /// Parses a gossip message so that its digest can be edited. Returns `None` if it has no
    /// digest, or no node has departed.
    fn parse_editable_digest<'a>(&self, message: &'a [u8]) -> Option<GossipMessageParts<'a>> {
        let is_needed = !self.departure_times_ms.is_empty();
        is_needed
            .then(|| GossipMessageParts::parse(message))
            .flatten()
    }
}

/// A chitchat message, split into header, digest entries and remainder. It is parsed here because
/// chitchat (pinned to one version) keeps the digest private.
struct GossipMessageParts<'a> {
    header: &'a [u8; GOSSIP_HEADER_LEN],
    digest_entries: Vec<(ChitchatId, [u8; DIGEST_ENTRY_VERSIONS_LEN])>,
    trailing_bytes: &'a [u8],
}

impl<'a> GossipMessageParts<'a> {
    fn parse(message: &'a [u8]) -> Option<Self> {
        let (header, mut trailing_bytes) = message.split_first_chunk::<GOSSIP_HEADER_LEN>()?;
        if !MESSAGE_TYPES_WITH_DIGEST.contains(header.last()?) {
            return None;
        }
        let mut digest_entries = Vec::new();
        for _ in 0..u16::deserialize(&mut trailing_bytes).ok()? {
            let id = ChitchatId::deserialize(&mut trailing_bytes).ok()?;
            let (versions, after) = trailing_bytes.split_first_chunk()?;
            digest_entries.push((id, *versions));
            trailing_bytes = after;
        }
        Some(Self {
            header,
            digest_entries,
            trailing_bytes,
        })
    }

    fn encode(&self) -> Option<Vec<u8>> {
        let mut message = self.header.to_vec();
        let count = u16::try_from(self.digest_entries.len()).ok()?;
        count.serialize(&mut message);
        for (id, versions) in &self.digest_entries {
            id.serialize(&mut message);
            message.extend(versions);
        }
        message.extend(self.trailing_bytes);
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
    use tidings_test_support::with_random_mutations;

    use super::*;
    use crate::proto::fixtures::test_address;

    fn test_chitchat_id(number: u16) -> ChitchatId {
        ChitchatId::new(format!("n{number}"), 1, test_address(number))
    }

    /// Returns the state in which node 0 is present and nodes 1 to `last` departed in turn, the
    /// even ones cleanly.
    fn state_after_departures(last: u16) -> DepartedNodes {
        let mut departed = DepartedNodes::default();
        for upto in 1..=last {
            let incarnations = (0..=upto).map(|number| NodeIncarnation {
                id: test_chitchat_id(number),
                is_alive_or_linked: number == 0,
                has_announced_shutdown: number > 0 && number % 2 == 0,
            });
            departed.update(&incarnations.collect::<Vec<_>>(), 3, u64::from(upto));
        }
        departed
    }

    /// Encodes a chitchat `Syn` whose digest lists these nodes.
    fn encode_syn_message(numbers: &[u16]) -> Vec<u8> {
        let (cluster_id, digest) = ("test".to_owned(), Default::default());
        let empty = ChitchatMessage::Syn { cluster_id, digest }.serialize_to_vec();
        let mut parts = GossipMessageParts::parse(&empty).unwrap();
        let entries = numbers
            .iter()
            .map(|it| (test_chitchat_id(*it), [1; DIGEST_ENTRY_VERSIONS_LEN]));
        parts.digest_entries.extend(entries);
        parts.encode().unwrap()
    }

    #[test]
    fn only_recent_departures_are_listed_and_dialed() {
        let departed = state_after_departures(50);
        let dialed: Vec<_> = departed
            .recently_departed_addresses()
            .map(|it| it.port())
            .collect();
        assert_eq!(dialed, [50, 49, 48, 47, 46, 45, 44, 43]);
        assert!(departed.is_address_retired(test_address(42)));
        assert!(
            !departed.is_address_retired(test_address(43))
                && !departed.is_address_retired(test_address(0))
        );
        let listed = |now_ms| -> Vec<u16> {
            let is_listed = |it: &u16| departed.is_listed_in_status(&format!("n{it}"), 1, now_ms);
            (0..=50).filter(is_listed).collect()
        };
        assert_eq!(listed(50), [0, 43, 44, 45, 46, 47, 48, 49, 50]);
        assert_eq!(listed(50 + LEFT_NODE_VISIBILITY_MS), [0, 43, 45, 47, 49]);
        assert!(departed.has_announced_shutdown("n50") && !departed.has_announced_shutdown("n49"));
    }

    #[test]
    fn digest_omits_departures_unknown_to_peer() {
        let mut departed = state_after_departures(2);
        assert_eq!(
            departed.filter_outgoing_digest(test_address(0), encode_syn_message(&[0, 1, 2])),
            encode_syn_message(&[0])
        );
        let padded =
            departed.add_departed_to_incoming_digest(test_address(0), encode_syn_message(&[0, 1]));
        let read = ChitchatMessage::deserialize(&mut &padded[..]).unwrap();
        let up_to_date = format!(
            "Heartbeat(0), last_gc_version: {0}, max_version: {0}",
            u64::MAX
        );
        assert_eq!(format!("{read:?}").matches(&up_to_date).count(), 1);
        assert_eq!(
            departed.filter_outgoing_digest(test_address(0), encode_syn_message(&[0, 1, 2])),
            encode_syn_message(&[0, 1])
        );
    }

    proptest! {
        #[test]
        fn split_and_join_round_trip(
            message in with_random_mutations(vec(0..9_u16, 0..5).prop_map(|numbers| encode_syn_message(&numbers))),
        ) {
            if let Some(parts) = GossipMessageParts::parse(&message) {
                prop_assert_eq!(parts.encode().unwrap(), &message[..]);
            }
        }
    }
}
