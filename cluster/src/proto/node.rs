//! One node of a cluster: everything that it decides, in one place.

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

/// How often at least the edge calls [`Node::tick`].
const MAX_TICK_INTERVAL_MS: u64 = 100;
/// A pause between two ticks that shows that the process was stopped.
const PROCESS_PAUSE_THRESHOLD_MS: u64 = 1000;
/// How long nothing new must have appeared before a joining node is ready.
const JOIN_QUIET_PERIOD_MS: u64 = 500;
/// How long a joining node waits for a seed to answer before it goes on alone, if it may.
const SEED_TIMEOUT_MS: u64 = 3000;
/// How long a joining node waits for others that are joining and cannot be exchanged with.
const JOINING_PEER_TIMEOUT_MS: u64 = 5000;

/// Who a node is.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    /// Its name, the same over restarts.
    pub name: Arc<str>,
    pub cluster: String,
    /// Which start of the node this is; must be higher than at any start before.
    pub generation: u64,
    /// Where others can dial it.
    pub address: SocketAddr,
    /// How long a room that nobody is in any more stays announced.
    pub linger_ms: u64,
    /// Whether the configuration names seeds: if not, the node need not wait for any.
    pub has_seeds: bool,
    /// Whether it may become ready when no seed answers.
    pub may_be_alone: bool,
}

/// Why a link cannot be read further: the edge closes it, and says [`Node::link_in_down`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    /// The link is not one that [`Node::hello_in`] let in, or another has taken its place.
    #[error("the link is not known, or replaced by another")]
    UnknownLink,
    /// The peer acknowledged a change that has not been made.
    #[error("the peer acknowledged change {seq}, the last is {last}")]
    InvalidAck { seq: u64, last: u64 },
}

/// One node of a cluster.
#[derive(Debug)]
pub(crate) struct Node {
    settings: NodeSettings,
    lifecycle: Lifecycle,
    /// Since when the process has been running: a pause in which it was stopped does not count.
    running_since_ms: u64,
    /// The rooms that this node wants.
    interest: LocalInterest,
    /// All joins up to this number were reported as known to every peer.
    acked_seq: u64,
    /// Whether any peer must acknowledge a join.
    needs_acks: bool,
    members: Members,
    outbound: Vec<OutboundState>,
    inbound: Vec<InboundState>,
    dialer: Dialer,
    counters: Counters,
    /// The slots of all peers.
    peer_mask: u64,
    /// The slots of those to which everything is forwarded.
    unsynced_mask: u64,
    /// When last a peer appeared.
    peer_appeared_at_ms: u64,
    /// The mark that was last given out to be gossiped.
    published_summary: Option<InterestSummary>,
    /// When that was.
    published_at_ms: u64,
    /// When time last passed, after the start.
    ticked_at_ms: Option<u64>,
    /// Who turned this node away of late.
    conflicts: Vec<Conflict>,
    /// The last random number that was passed in, mixed on with each use.
    random: u64,
    rules: Rules,
    actions: Vec<Action>,
}

impl Node {
    /// A node that has just started, and knows nobody.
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

    /// A node that meets every limit soon, and may break a rule.
    #[cfg(test)]
    pub(crate) fn with_rules(settings: NodeSettings, now_ms: u64, rules: Rules) -> Self {
        let mut node = Self::new(settings, now_ms);
        node.rules = rules;
        node.interest = LocalInterest::new(node.settings.linger_ms, InterestLimits::SMALL, rules);
        node.counters = Counters::new(node.settings.name.clone(), rules);
        node
    }

    /// What this node says first on each link.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            cluster: self.settings.cluster.clone(),
            protocol: PROTOCOL_VERSION,
            name: self.settings.name.clone(),
            generation: self.settings.generation,
            address: self.settings.address,
        }
    }

    /// Takes what is to be done. To be called after every other call that can change something.
    #[must_use]
    pub(crate) fn actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Whether there is anything to be done.
    pub(crate) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// This node wants a room: to be called when the room gets its first member here. Returns the
    /// number of the change that announced it. Once that is not above [`Node::floor`], every peer
    /// forwards what is emitted to the room.
    pub(crate) fn join(&mut self, room: RoomKey, _now_ms: u64) -> u64 {
        let before = self.interest.summary().seq;
        let seq = self.interest.join(room);
        if self.interest.summary().seq != before {
            self.wake_for_interest();
        }
        seq
    }

    /// The room has lost its last member here. It stays announced for the linger.
    pub(crate) fn leave(&mut self, room: RoomKey, now_ms: u64) {
        self.interest.leave(room, now_ms);
    }

    /// What this node counts of a key is this now: for how many milliseconds, and how much. It goes
    /// to the others at the next exchange; what they count comes as [`Action::Others`]. Without
    /// parts the count is withdrawn. A key of more than 1,024 bytes is not exchanged.
    ///
    /// After a restart, what is still counted must be said again: it takes the place of what was
    /// said before.
    pub(crate) fn set_count(&mut self, key: Bytes, parts: &[TtlAmount], now_ms: u64) {
        self.counters.set_count(key, parts, now_ms);
    }

    /// How many rooms are announced.
    pub(crate) fn room_count(&self) -> usize {
        self.interest.len()
    }

    /// The number of the last change of this node's rooms.
    pub(crate) fn seq(&self) -> u64 {
        self.interest.summary().seq
    }

    /// Up to which change every peer that matters has acknowledged; `u64::MAX` if there is none.
    /// A join that it covers once is covered for good.
    pub(crate) fn ack_watermark(&self) -> u64 {
        if self.needs_acks {
            self.acked_seq
        } else {
            u64::MAX
        }
    }

    /// The slots of the peers that want what is emitted to any of these rooms, as bits.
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
