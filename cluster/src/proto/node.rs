//! The top-level state machine of one cluster node.

mod events;
mod frames;
mod links;
mod reconcile;
mod status;

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;

use super::counters::Counters;
use super::dial::Dialer;
use super::interest::local::{InterestLimits, LocalInterest};
use super::members::{Members, Peer};
use super::rules::Rules;
use super::{Action, Hello, InterestSummary, Lifecycle, PROTOCOL_VERSION, RoomKey, TtlAmount};
use links::{Conflict, InboundState, OutboundState};

/// Maximum interval at which the I/O layer calls [`Node::tick`].
const MAX_TICK_INTERVAL_MS: u64 = 100;
/// Gap between two ticks that indicates that the process was suspended.
const PROCESS_PAUSE_THRESHOLD_MS: u64 = 1000;
/// Time without a new peer or link that a joining node waits before it becomes ready.
const JOIN_QUIET_PERIOD_MS: u64 = 500;
/// Time that a joining node waits for a seed before it continues alone, if allowed to.
const SEED_TIMEOUT_MS: u64 = 3000;
/// Time that a joining node waits for an interest exchange with another joining node.
const JOINING_PEER_TIMEOUT_MS: u64 = 5000;

/// Identity and settings of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// The node's name, stable across restarts.
    pub name: Arc<str>,
    pub cluster: String,
    /// Number of this run of the node; must be higher than that of every earlier run.
    pub generation: u64,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// Time for which a room stays announced after its last member left.
    pub linger_ms: u64,
    /// Whether seeds are configured. Without any, the node need not wait for peers.
    pub has_seeds: bool,
    /// Whether the node may become ready when no seed responds.
    pub may_be_alone: bool,
}

/// An error on an inbound link. The I/O layer must close the link and call
/// [`Node::on_inbound_down`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The link was never accepted by [`Node::on_inbound_hello`], or has been replaced.
    #[error("the link is unknown or has been replaced")]
    UnknownLink,
    /// The peer acknowledged a sequence number that this node has not reached.
    #[error("the peer acknowledged change {seq}, but the latest is {last}")]
    InvalidAck { seq: u64, last: u64 },
}

/// State machine of one cluster node.
#[derive(Debug)]
pub(crate) struct Node {
    settings: NodeSettings,
    lifecycle: Lifecycle,
    /// Time since which the process has run without being suspended.
    running_since_ms: u64,
    /// This node's rooms.
    interest: LocalInterest,
    /// Highest join that was reported as acknowledged by every peer.
    acked_seq: u64,
    /// Whether there is any peer whose acknowledgement a join must wait for.
    needs_acks: bool,
    members: Members,
    outbound: Vec<OutboundState>,
    inbound: Vec<InboundState>,
    dialer: Dialer,
    counters: Counters,
    /// Bit mask of all peer slots.
    peer_mask: u64,
    /// Bit mask of the peers whose interest is not known exactly. They are sent everything.
    unsynced_mask: u64,
    /// Time at which the latest peer or link appeared.
    peer_appeared_at_ms: u64,
    /// The interest summary last published through gossip.
    published_summary: Option<InterestSummary>,
    published_at_ms: u64,
    /// Time of the last tick.
    ticked_at_ms: Option<u64>,
    /// Recent rejections of this node by others.
    conflicts: Vec<Conflict>,
    /// The last random number passed in, remixed on each use.
    random: u64,
    rules: Rules,
    actions: Vec<Action>,
}

impl Node {
    /// Creates a joining node without peers.
    pub(crate) fn new(settings: NodeSettings, now_ms: u64) -> Self {
        Self {
            lifecycle: Lifecycle::Joining,
            running_since_ms: now_ms,
            interest: LocalInterest::new(
                settings.linger_ms,
                InterestLimits::DEFAULT,
                Rules::default(),
            ),
            acked_seq: 0,
            needs_acks: false,
            members: Members::default(),
            outbound: Vec::new(),
            inbound: Vec::new(),
            dialer: Dialer::default(),
            counters: Counters::new(settings.name.clone(), Rules::default()),
            peer_mask: 0,
            unsynced_mask: 0,
            peer_appeared_at_ms: now_ms,
            published_summary: None,
            published_at_ms: 0,
            ticked_at_ms: None,
            conflicts: Vec::new(),
            random: 0,
            rules: Rules::default(),
            actions: Vec::new(),
            settings,
        }
    }

    /// Creates a node with tiny limits, and possibly a disabled rule, for tests.
    #[cfg(test)]
    pub(crate) fn with_rules(settings: NodeSettings, now_ms: u64, rules: Rules) -> Self {
        let mut node = Self::new(settings, now_ms);
        node.rules = rules;
        node.interest = LocalInterest::new(node.settings.linger_ms, InterestLimits::SMALL, rules);
        node.counters = Counters::new(node.settings.name.clone(), rules);
        node
    }

    /// Returns the hello that this node sends first on each link.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            cluster: self.settings.cluster.clone(),
            protocol: PROTOCOL_VERSION,
            name: self.settings.name.clone(),
            generation: self.settings.generation,
            address: self.settings.address,
        }
    }

    /// Takes the pending actions. Must be called after every call that can change the state.
    #[must_use]
    pub(crate) fn actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    pub(crate) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Announces a room that got its first local member.
    ///
    /// Returns the sequence number of the announcement. Once [`Node::ack_watermark`] reaches it,
    /// every peer forwards the room's events.
    pub(crate) fn join(&mut self, room: RoomKey, _now_ms: u64) -> u64 {
        let before = self.interest.summary().seq;
        let seq = self.interest.join(room);
        if self.interest.summary().seq != before {
            self.wake_for_interest();
        }
        seq
    }

    /// Records that a room lost its last local member. It stays announced for the linger time.
    pub(crate) fn leave(&mut self, room: RoomKey, now_ms: u64) {
        self.interest.leave(room, now_ms);
    }

    /// Sets this node's count for a key, as pairs of lifetime in milliseconds and amount. Empty
    /// `parts` withdraw the count.
    ///
    /// The count is sent at the next exchange, and the other nodes' counts arrive as
    /// [`Action::RemoteCounts`]. Keys longer than 1,024 bytes are not exchanged. After a restart,
    /// live counts must be set again; they replace the earlier ones.
    pub(crate) fn set_count(&mut self, key: Bytes, parts: &[TtlAmount], now_ms: u64) {
        self.counters.set_count(key, parts, now_ms);
    }

    /// Returns the number of announced rooms.
    pub(crate) fn room_count(&self) -> usize {
        self.interest.len()
    }

    /// Returns the sequence number of the last change to this node's rooms.
    pub(crate) fn seq(&self) -> u64 {
        self.interest.summary().seq
    }

    /// Returns the sequence number up to which all relevant peers have acknowledged this node's
    /// rooms, or `u64::MAX_HELLO_BYTES` if there are none. A join that the watermark has covered
    /// stays covered.
    pub(crate) fn ack_watermark(&self) -> u64 {
        if self.needs_acks {
            self.acked_seq
        } else {
            u64::MAX
        }
    }

    /// Returns a bit mask of the peers that need events emitted to any of `rooms`.
    pub(crate) fn route(&self, rooms: &[RoomKey]) -> u64 {
        self.inbound
            .iter()
            .fold(self.unsynced_mask, |mask, inbound| {
                if inbound.route_bit != 0 && inbound.view.has_any_room(rooms) {
                    mask | inbound.route_bit
                } else {
                    mask
                }
            })
    }
}

#[cfg(test)]
mod tests;
