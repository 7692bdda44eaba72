//! Path selection: failover from the direct path to a relay through a third node, and back.
//!
//! Time passes in rounds, one for each call of [`Paths::tick`]. A path is probed only when there is
//! reason to doubt it. It is relayed when the peer repeatedly replies through a third node but not
//! directly. A peer that is dead, stopped or busy replies on neither path or on both, so it is
//! never relayed. Nodes of versions that cannot relay do not reply, so they are never chosen.
//!
//! **Invariant:** a relay is always reached directly, so packets take at most two hops and cannot
//! loop.

use std::{collections::BTreeMap, mem, net::SocketAddr, sync::Arc};

use super::LinkId;

/// Rounds with a reply through a relay, and none directly, after which a path is relayed.
const ROUNDS_TO_RELAY: u32 = 2;
/// Consecutive rounds with a direct reply after which traffic returns from a working relay.
const ROUNDS_TO_HEAL: u32 = 6;
/// Consecutive silent rounds after which traffic fails over from a relay to any path that works.
const ROUNDS_TO_FAIL_OVER: u32 = 2;
/// Consecutive silent rounds after which a relay is abandoned without a replacement.
const ROUNDS_TO_GIVE_UP: u32 = 6;

/// A live peer at the start of a round.
#[derive(Clone, Debug)]
pub(crate) struct PeerSample {
    pub(crate) name: Arc<str>,
    /// Destination of this node's packets for the peer.
    pub(crate) address: SocketAddr,
    pub(crate) is_draining: bool,
    /// The outbound link, if there is one.
    pub(crate) link: Option<LinkSample>,
}

/// Counters of an outbound link since it came up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkSample {
    pub(crate) id: LinkId,
    /// Frames sent that the peer must acknowledge.
    pub(crate) sent: u64,
    /// Acknowledgements received.
    pub(crate) acks: u64,
}

/// An action to execute for one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathAction {
    /// Send a probe to this address.
    ProbeDirect(SocketAddr),
    /// Send a probe through this node.
    ProbeVia(Arc<str>),
    /// Report that relaying through this node has started.
    Relayed(Arc<str>),
    /// Report that this node has replaced the relay.
    Switched(Arc<str>),
    /// Report that relaying has stopped, as the direct path works.
    Healed,
    /// Report that relaying has stopped, as no path works.
    Unreachable,
}

/// The paths to all live peers, and to those that gossip has lost while they were relayed.
#[derive(Debug, Default)]
pub(crate) struct Paths(BTreeMap<Arc<str>, Path>);

#[derive(Debug)]
struct Path {
    address: SocketAddr,
    /// The link at the start of this round.
    link: Option<LinkSample>,
    received: RoundSignals,
    state: State,
}

/// Replies and packets received from a peer during one round.
#[derive(Debug, Default)]
struct RoundSignals {
    has_direct_reply: bool,
    /// Nodes through which the peer replied, the fastest first.
    replies_via: Vec<Arc<str>>,
    /// Whether the peer's packets came through a relay. Acknowledgements then prove nothing about
    /// the direct path.
    has_relayed_packets: bool,
}

#[derive(Debug)]
enum State {
    Direct,
    /// Direct, with a probe that has had no reply.
    Suspect {
        rounds_with_relay: u32,
    },
    Relayed(Relayed),
}

#[derive(Debug)]
struct Relayed {
    via: Arc<str>,
    /// Successive rounds in which nothing showed that the relay works.
    silent_rounds: u32,
    /// Successive rounds with a direct reply.
    direct_rounds: u32,
}

/// Observations of one path at the end of a round.
struct Round<'a> {
    received: RoundSignals,
    /// Whether the link made progress.
    is_acked: bool,
    /// Whether there is no link, or it sent without progress.
    is_stalled: bool,
    /// Other peers that are linked and not relayed.
    relays: Vec<&'a PeerSample>,
}

impl Paths {
    /// Ends a round and starts the next. Returns the actions, each with its peer.
    pub(crate) fn tick(&mut self, peers: &[PeerSample]) -> Vec<(Arc<str>, PathAction)> {
        for peer in peers {
            let path = self.0.entry(peer.name.clone());
            path.or_insert_with(|| Path::new(peer.address)).address = peer.address;
        }
        let sample = |name: &str| peers.iter().find(|peer| *peer.name == *name);
        self.0
            .retain(|name, path| path.is_relayed() || sample(name).is_some());
        let is_relay = |peer: &&PeerSample| peer.link.is_some() && !self.is_relayed(&peer.name);
        let mut relays: Vec<_> = peers.iter().filter(is_relay).collect();
        let mut actions = Vec::new();
        for (name, path) in &mut self.0 {
            let others = relays.iter().copied().filter(|it| it.name != *name);
            let round = path.end_round(sample(name).and_then(|it| it.link), others.collect());
            let steps = path.advance(&round).into_iter();
            actions.extend(steps.map(|action| (name.clone(), action)));
            if path.is_relayed() {
                relays.retain(|it| it.name != *name);
            }
        }
        actions
    }

    /// Records a reply to a direct probe.
    pub(crate) fn on_direct_reply(&mut self, peer: &str) {
        if let Some(path) = self.0.get_mut(peer) {
            path.received.has_direct_reply = true;
        }
    }

    /// Records a reply to a probe through `via`.
    pub(crate) fn on_relayed_reply(&mut self, peer: &str, via: &Arc<str>) {
        if let Some(path) = self.0.get_mut(peer)
            && !path.received.replies_via.contains(via)
        {
            path.received.replies_via.push(via.clone());
        }
    }

    /// Records that packets of a peer came through a relay. Returns their source address.
    pub(crate) fn on_relayed_packets(&mut self, peer: &str) -> Option<SocketAddr> {
        let path = self.0.get_mut(peer)?;
        path.received.has_relayed_packets = true;
        Some(path.address)
    }

    /// Returns whether relayed packets of a peer would be accepted.
    pub(crate) fn contains(&self, peer: &str) -> bool {
        self.0.contains_key(peer)
    }

    /// Returns whether traffic to a peer goes through a relay.
    pub(crate) fn is_relayed(&self, peer: &str) -> bool {
        self.0.get(peer).is_some_and(Path::is_relayed)
    }

    /// Returns the relay of a peer, if it has one that can be used.
    pub(crate) fn via(&self, peer: &str) -> Option<&Arc<str>> {
        let State::Relayed(Relayed { via, .. }) = &self.0.get(peer)?.state else {
            return None;
        };
        let relay = self.0.get(via)?;
        (relay.link.is_some() && !relay.is_relayed()).then_some(via)
    }

    /// Returns name and address of each peer that is relayed, or may be soon.
    pub(crate) fn impaired(&self) -> impl Iterator<Item = (&Arc<str>, SocketAddr)> {
        let paths = self.0.iter();
        let impaired = paths.filter(|(_, path)| !matches!(path.state, State::Direct));
        impaired.map(|(name, path)| (name, path.address))
    }
}

impl Path {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            link: None,
            received: RoundSignals::default(),
            state: State::Direct,
        }
    }

    fn is_relayed(&self) -> bool {
        matches!(self.state, State::Relayed(_))
    }

    fn end_round<'a>(
        &mut self,
        link: Option<LinkSample>,
        relays: Vec<&'a PeerSample>,
    ) -> Round<'a> {
        let (is_acked, is_stalled) = match (mem::replace(&mut self.link, link), link) {
            (_, None) => (false, true),
            (Some(old), Some(new)) if old.id == new.id && old.acks == new.acks => {
                (false, old.sent != new.sent)
            }
            (_, Some(_)) => (true, false),
        };
        Round {
            received: mem::take(&mut self.received),
            is_acked,
            is_stalled,
            relays,
        }
    }

    fn advance(&mut self, round: &Round<'_>) -> Vec<PathAction> {
        let change = self.change_state(round);
        let mut actions = Vec::from_iter(change);
        let all_relays = round.relays.iter();
        let all_relays = all_relays.map(|it| PathAction::ProbeVia(it.name.clone()));
        match &self.state {
            State::Direct if round.is_stalled || round.received.has_relayed_packets => {
                self.state = State::Suspect {
                    rounds_with_relay: 0,
                };
            }
            State::Direct => return actions,
            State::Relayed(relayed) if relayed.is_stable(round) => {
                actions.push(PathAction::ProbeVia(relayed.via.clone()));
            }
            State::Suspect { .. } | State::Relayed(_) => actions.extend(all_relays),
        }
        actions.push(PathAction::ProbeDirect(self.address));
        actions
    }

    fn change_state(&mut self, round: &Round<'_>) -> Option<PathAction> {
        match &mut self.state {
            State::Direct => None,
            State::Suspect { .. } if round.proves_direct_path() => {
                self.state = State::Direct;
                None
            }
            State::Suspect { rounds_with_relay } => {
                let via = round.best_relay()?.name.clone();
                *rounds_with_relay += 1;
                (*rounds_with_relay >= ROUNDS_TO_RELAY).then(|| {
                    self.state = State::Relayed(Relayed::through(via.clone()));
                    PathAction::Relayed(via)
                })
            }
            State::Relayed(relayed) => {
                let change = relayed.advance(round);
                if matches!(change, Some(PathAction::Healed | PathAction::Unreachable)) {
                    self.state = State::Direct;
                }
                change
            }
        }
    }
}

impl Relayed {
    fn through(via: Arc<str>) -> Self {
        Self {
            via,
            silent_rounds: 0,
            direct_rounds: 0,
        }
    }

    /// Returns whether the relay works and is not draining, so that no other need be probed.
    fn is_stable(&self, round: &Round<'_>) -> bool {
        self.silent_rounds == 0 && round.relay(&self.via).is_some_and(|it| !it.is_draining)
    }

    fn advance(&mut self, round: &Round<'_>) -> Option<PathAction> {
        let (relay, received) = (round.relay(&self.via), &round.received);
        // Under load a probe may be dropped from a full queue, while the link makes progress.
        let works = relay.is_some() && (round.is_acked || received.replies_via.contains(&self.via));
        self.silent_rounds = if works { 0 } else { self.silent_rounds + 1 };
        self.direct_rounds = match received.has_direct_reply {
            true => self.direct_rounds + 1,
            false => 0,
        };
        let has_failed = relay.is_none() || self.silent_rounds >= ROUNDS_TO_FAIL_OVER;
        if self.direct_rounds >= ROUNDS_TO_HEAL || (has_failed && received.has_direct_reply) {
            return Some(PathAction::Healed);
        }
        let is_draining = relay.is_some_and(|it| it.is_draining);
        let is_better = |it: &&PeerSample| has_failed || (is_draining && !it.is_draining);
        if let Some(next) = round.best_relay().filter(is_better) {
            *self = Self::through(next.name.clone());
            return Some(PathAction::Switched(next.name.clone()));
        }
        (self.silent_rounds >= ROUNDS_TO_GIVE_UP).then_some(PathAction::Unreachable)
    }
}

impl Round<'_> {
    fn proves_direct_path(&self) -> bool {
        self.received.has_direct_reply || (self.is_acked && !self.received.has_relayed_packets)
    }

    fn relay(&self, name: &str) -> Option<&PeerSample> {
        self.relays.iter().copied().find(|it| *it.name == *name)
    }

    /// Returns the fastest relay with a reply, preferring one that does not drain.
    fn best_relay(&self) -> Option<&PeerSample> {
        let replies = self.received.replies_via.iter();
        let relays = replies.filter_map(|name| self.relay(name));
        relays.min_by_key(|it| it.is_draining)
    }
}

#[cfg(test)]
mod tests;
