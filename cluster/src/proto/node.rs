//! The top-level state machine of one cluster node.

mod events;
mod frames;
mod gossip;
mod links;
mod pause;
mod quorum_wait;
mod reconcile;
mod standby;
mod status;

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;

use super::counters::ClusterCounters;
use super::dial::Dialer;
use super::interest::local::{LocalRoomInterest, RoomAnnouncementLimits};
use super::interest::rounds::AnnouncementRounds;
use super::members::{Members, Peer};
use super::rules::EnabledRules;
use super::{
    Action, AmountWithTtl, Hello, NodeLifecycle, PROTOCOL_VERSION, RoomInterestSummary, RoomKey,
};
pub use gossip::GossipFault;
use links::{ConfigConflict, InboundLinkState, OutboundLinkState};
pub use quorum_wait::{MIN_VOTERS_TO_AWAIT_QUORUM, QUORUM_WAIT_MS};

/// Maximum interval at which the I/O layer calls [`Node::tick`].
const MAX_TICK_INTERVAL_MS: u64 = 100;
/// Time without a new peer or link that a joining node waits before it becomes ready.
const CLUSTER_JOIN_SETTLE_TIME_MS: u64 = 500;
/// Time that a joining node waits for a seed before it continues alone, if allowed to.
const SEED_TIMEOUT_MS: u64 = 3000;
/// Time that a joining node waits for an interest exchange with another joining node.
const JOINING_PEER_TIMEOUT_MS: u64 = 5000;

/// Identity and settings of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// The node's name, stable across restarts.
    pub name: Arc<str>,
    pub cluster_name: String,
    pub cluster_label: String,
    /// Generation of this node, which must increase with every restart.
    pub generation: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// Time for which a room stays announced after its last member left.
    pub empty_room_retention_ms: u64,
    /// Whether there are seeds or former peers. Without any, the node need not wait for peers.
    pub has_seeds: bool,
    /// Whether the node may become ready when no seed responds.
    pub may_start_alone: bool,
    /// Whether the node does not know yet which nodes are its cluster, and so cannot be ready.
    pub awaits_roster: bool,
}

/// An error on an inbound link. The I/O layer must close the link and call
/// [`Node::on_inbound_link_down`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The link was never accepted by [`Node::on_inbound_hello`], or has been replaced.
    #[error("the link is unknown or has been replaced")]
    UnknownLink,
    /// The peer acknowledged a sequence number that this node has not reached.
    #[error("the peer acknowledged change {acked_seq}, but the latest is {last_local_seq}")]
    InvalidAck { acked_seq: u64, last_local_seq: u64 },
}

/// State machine of one cluster node.
#[derive(Debug)]
pub(crate) struct Node {
    settings: NodeSettings,
    lifecycle: NodeLifecycle,
    /// Time at which the node stopped joining; `u64::MAX` until then.
    ready_at_ms: u64,
    /// Time since which the process has run without being suspended.
    unpaused_since_ms: u64,
    /// End of the period after a pause in which no peer is declared dead.
    listening_until_ms: u64,
    /// Whether this node is a restarted member that sees no quorum of its voters.
    awaits_quorum: bool,
    is_key_rejected: bool,
    /// Time before which this node does not become ready without a peer.
    may_start_alone_at_ms: u64,
    /// This node's rooms.
    room_interest: LocalRoomInterest,
    announcement_rounds: AnnouncementRounds,
    /// Sequence number of the latest room join that was reported as acknowledged by every peer.
    reported_acked_join_seq: u64,
    /// Whether there is any peer whose acknowledgement a join must wait for.
    needs_peer_acks: bool,
    members: Members,
    outbound_links: Vec<OutboundLinkState>,
    inbound_links: Vec<InboundLinkState>,
    /// Accepted links that wait to replace one of `inbound_links`, oldest first.
    standby_links: Vec<standby::StandbyLink>,
    dialer: Dialer,
    counters: ClusterCounters,
    /// Bit mask of all peer slots.
    peer_mask: u64,
    /// Bit mask of the peers whose rooms are not known exactly. The events of all rooms are
    /// forwarded to them.
    unsynced_peer_mask: u64,
    /// Peers with a standby link, whose known rooms may be outdated.
    standby_peer_mask: u64,
    /// Time at which the latest peer or link appeared.
    last_peer_appeared_at_ms: u64,
    /// The sequence number and digest of this node's rooms that were last published through gossip.
    published_room_summary: Option<RoomInterestSummary>,
    room_summary_published_at_ms: u64,
    /// Time of the last tick.
    last_tick_at_ms: Option<u64>,
    /// Recent rejections of this node by other nodes because of conflicting configuration.
    config_conflicts: Vec<ConfigConflict>,
    /// The last random number passed in, remixed each time that jitter is drawn from it.
    rng_state: u64,
    enabled_rules: EnabledRules,
    actions: Vec<Action>,
}

impl Node {
    /// Creates a joining node without peers.
    pub(crate) fn new(settings: NodeSettings, now_ms: u64) -> Self {
        Self {
            lifecycle: NodeLifecycle::Joining,
            ready_at_ms: u64::MAX,
            unpaused_since_ms: now_ms,
            listening_until_ms: 0,
            awaits_quorum: false,
            is_key_rejected: false,
            may_start_alone_at_ms: 0,
            room_interest: LocalRoomInterest::new(
                settings.empty_room_retention_ms,
                RoomAnnouncementLimits::DEFAULT,
                EnabledRules::default(),
            ),
            announcement_rounds: AnnouncementRounds::default(),
            reported_acked_join_seq: 0,
            needs_peer_acks: false,
            members: Members::default(),
            outbound_links: Vec::new(),
            inbound_links: Vec::new(),
            standby_links: Vec::new(),
            dialer: Dialer::default(),
            counters: ClusterCounters::new(settings.name.clone(), EnabledRules::default()),
            peer_mask: 0,
            unsynced_peer_mask: 0,
            standby_peer_mask: 0,
            last_peer_appeared_at_ms: now_ms,
            published_room_summary: None,
            room_summary_published_at_ms: 0,
            last_tick_at_ms: None,
            config_conflicts: Vec::new(),
            rng_state: 0,
            enabled_rules: EnabledRules::default(),
            actions: Vec::new(),
            settings,
        }
    }

    /// Creates a node with tiny limits, and possibly a disabled rule, for tests.
    #[cfg(test)]
    pub(crate) fn for_test_with_rules(
        settings: NodeSettings,
        now_ms: u64,
        rules: EnabledRules,
    ) -> Self {
        let mut node = Self::new(settings, now_ms);
        node.enabled_rules = rules;
        node.room_interest = LocalRoomInterest::new(
            node.settings.empty_room_retention_ms,
            RoomAnnouncementLimits::SMALL_FOR_TESTS,
            rules,
        );
        node.counters = ClusterCounters::new(node.settings.name.clone(), rules);
        node
    }

    /// Returns the hello that this node sends first on each link.
    pub(crate) fn local_hello_message(&self) -> Hello {
        Hello {
            cluster_name: self.settings.cluster_name.clone(),
            cluster_label: self.settings.cluster_label.clone(),
            protocol_version: PROTOCOL_VERSION,
            node_name: self.settings.name.clone(),
            generation: self.settings.generation,
            address: self.settings.address,
            program_version: None,
        }
    }

    /// Takes the pending actions. Must be called after every call that can change the state.
    #[must_use]
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    pub(crate) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Announces a room that got its first local member.
    ///
    /// Returns the sequence number of the announcement. Once [`Node::acked_join_seq`] reaches it,
    /// every peer forwards the room's events.
    pub(crate) fn join_room(&mut self, room: RoomKey, now_ms: u64) -> u64 {
        let seq = self.room_interest.join_room(room);
        if self.release_room_changes(now_ms) {
            self.wake_link_writers(now_ms);
        }
        seq
    }

    /// Records that a room lost its last local member. It stays announced to peers for
    /// `empty_room_retention_ms`.
    pub(crate) fn leave_room(&mut self, room: RoomKey, now_ms: u64) {
        self.room_interest.leave_room(room, now_ms);
    }

    /// Sets this node's share of a cluster-wide counter, as pairs of lifetime in milliseconds and
    /// amount. Empty `parts` withdraw the count.
    ///
    /// The count is sent at the next exchange, and the other nodes' counts arrive as
    /// [`Action::RemoteCountsChanged`]. Keys longer than 1,024 bytes are not exchanged. After a
    /// restart, live counts must be set again; they replace the earlier ones.
    pub(crate) fn set_local_counter_share(
        &mut self,
        key: Bytes,
        parts: &[AmountWithTtl],
        now_ms: u64,
    ) {
        self.counters.set_local_count(key, parts, now_ms);
    }

    /// Returns the number of announced rooms.
    pub(crate) fn room_count(&self) -> usize {
        self.room_interest.len()
    }

    /// Returns the sequence number of the last change to this node's rooms.
    pub(crate) fn last_room_change_seq(&self) -> u64 {
        self.room_interest.summary().last_change_seq
    }

    /// Returns the sequence number up to which all relevant peers have acknowledged this node's
    /// room changes, or `u64::MAX` if there are no such peers. A join that the watermark has
    /// covered stays covered.
    pub(crate) fn acked_join_seq(&self) -> u64 {
        if self.needs_peer_acks {
            self.reported_acked_join_seq
        } else {
            u64::MAX
        }
    }

    /// Returns a bit mask of the peers that are known to have no members in `rooms`. That is not
    /// known of a dead peer, nor of any after a pause: a node confirms joins without those that it
    /// considers dead.
    pub(crate) fn uninterested_peer_mask(&self, rooms: &[RoomKey], now_ms: u64) -> u64 {
        match self.listening_deadline_ms(now_ms) {
            Some(_) => 0,
            None => self.peer_mask & !self.interested_peer_mask(rooms),
        }
    }

    /// Returns a bit mask of the peers that need events emitted to any of `rooms`.
    pub(crate) fn interested_peer_mask(&self, rooms: &[RoomKey]) -> u64 {
        let unfiltered_peers = self.unsynced_peer_mask | self.standby_peer_mask;
        self.inbound_links
            .iter()
            .fold(unfiltered_peers, |mask, inbound| {
                if inbound.synced_peer_bit != 0 && inbound.peer_rooms.has_any_room(rooms) {
                    mask | inbound.synced_peer_bit
                } else {
                    mask
                }
            })
    }
}

#[cfg(test)]
mod tests;
