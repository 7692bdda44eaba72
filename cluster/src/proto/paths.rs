//! Path selection: failover from the direct path to a relay through a third node, and back.
//!
//! Time passes in rounds, one for each call of [`PeerPaths::tick`]. A path is probed only when
//! there is reason to doubt it. It is relayed when the peer repeatedly replies through a third node
//! but not directly. A peer that is dead, stopped or busy replies on neither path or on both, so it
//! is never relayed. Nodes of versions that cannot relay do not reply, so they are never chosen.
//!
//! **Invariant:** a relay is always reached directly, so packets take at most two hops and cannot
//! loop.

use std::{collections::BTreeMap, mem, net::SocketAddr, sync::Arc};

use super::LinkId;

/// Number of rounds in which a peer replies through a relay but not directly, after which its
/// traffic is relayed.
const ROUNDS_BEFORE_RELAYING: u32 = 2;
/// Consecutive rounds with a direct reply after which traffic returns from a working relay.
const ROUNDS_BEFORE_RETURN_TO_DIRECT: u32 = 6;
/// Consecutive rounds without a sign that a relay works, after which traffic fails over to any path
/// that does.
const SILENT_ROUNDS_BEFORE_FAILOVER: u32 = 2;
/// Consecutive rounds without a sign that a relay works, after which it is abandoned even without a
/// replacement.
const SILENT_ROUNDS_BEFORE_UNREACHABLE: u32 = 6;

/// State of a live peer at the start of a round of path selection.
#[derive(Clone, Debug)]
pub(crate) struct PeerLinkSnapshot {
    pub(crate) name: Arc<str>,
    /// Destination of this node's packets for the peer.
    pub(crate) address: SocketAddr,
    pub(crate) is_draining: bool,
    /// The outbound link, if there is one.
    pub(crate) link: Option<LinkCounters>,
}

/// Counters of an outbound link since it came up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkCounters {
    pub(crate) id: LinkId,
    /// Frames sent that the peer must acknowledge.
    pub(crate) sent_frame_count: u64,
    /// Acknowledgements received.
    pub(crate) received_ack_count: u64,
}

/// An action to execute for one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathAction {
    /// Send a probe to this address.
    ProbeDirect(SocketAddr),
    /// Send a probe to the peer through the named relay node.
    ProbeViaRelay(Arc<str>),
    /// Report that relaying through the named node has started.
    RelayingStarted(Arc<str>),
    /// Report that the named node has replaced the previous relay.
    RelaySwitched(Arc<str>),
    /// Report that relaying has stopped, as the direct path works.
    DirectPathRestored,
    /// Report that relaying has stopped, as no path works.
    PeerUnreachable,
}

/// The network path, direct or relayed, to each live peer, and to each peer that gossip lost while
/// it was relayed.
#[derive(Debug, Default)]
pub(crate) struct PeerPaths(BTreeMap<Arc<str>, PeerPath>);

#[derive(Debug)]
struct PeerPath {
    address: SocketAddr,
    /// Counters of the outbound link at the start of the current round.
    link_counters_at_round_start: Option<LinkCounters>,
    replies_in_round: ProbeRoundReplies,
    state: PathState,
}

/// Probe replies and relayed packets received from a peer during one round of path selection.
#[derive(Debug, Default)]
struct ProbeRoundReplies {
    has_direct_reply: bool,
    /// Nodes through which the peer replied, the fastest first.
    relays_with_reply: Vec<Arc<str>>,
    /// Whether the peer's packets came through a relay. Acknowledgements then prove nothing about
    /// the direct path.
    has_relayed_packets: bool,
}

#[derive(Debug)]
enum PathState {
    Direct,
    /// Traffic still goes directly, but the direct path is being probed and has not replied.
    DirectSuspectedDown {
        rounds_with_only_relayed_reply: u32,
    },
    Relayed(Relayed),
}

#[derive(Debug)]
struct Relayed {
    relay_node: Arc<str>,
    /// Successive rounds in which nothing showed that the relay works.
    consecutive_silent_rounds: u32,
    /// Successive rounds with a direct reply.
    consecutive_direct_reply_rounds: u32,
}

/// Observations of the path to one peer at the end of a round of path selection.
struct ProbeRoundObservations<'a> {
    replies_in_round: ProbeRoundReplies,
    /// Whether the outbound link is new or received acknowledgements during the round.
    has_new_acks: bool,
    /// Whether there is no outbound link, or it sent frames but received no acknowledgement.
    is_link_stalled: bool,
    /// Possible relays: the other peers that are linked and not relayed themselves.
    relay_candidates: Vec<&'a PeerLinkSnapshot>,
}

impl PeerPaths {
    /// Ends a round of path selection and starts the next. Returns the probes to send and the
    /// changes to report, each with its peer.
    pub(crate) fn tick(&mut self, peers: &[PeerLinkSnapshot]) -> Vec<(Arc<str>, PathAction)> {
        for peer in peers {
            let path = self.0.entry(peer.name.clone());
            path.or_insert_with(|| PeerPath::new(peer.address)).address = peer.address;
        }
        let sample = |name: &str| peers.iter().find(|peer| *peer.name == *name);
        self.0
            .retain(|name, path| path.is_relayed() || sample(name).is_some());
        let is_relay =
            |peer: &&PeerLinkSnapshot| peer.link.is_some() && !self.is_relayed(&peer.name);
        let mut relays: Vec<_> = peers.iter().filter(is_relay).collect();
        let mut actions = Vec::new();
        for (name, path) in &mut self.0 {
            let others = relays.iter().copied().filter(|it| it.name != *name);
            let round =
                path.finish_probe_round(sample(name).and_then(|it| it.link), others.collect());
            let steps = path.advance_probe_round(&round).into_iter();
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
            path.replies_in_round.has_direct_reply = true;
        }
    }

    /// Records a reply to a probe through `via`.
    pub(crate) fn on_relayed_reply(&mut self, peer: &str, via: &Arc<str>) {
        if let Some(path) = self.0.get_mut(peer)
            && !path.replies_in_round.relays_with_reply.contains(via)
        {
            path.replies_in_round.relays_with_reply.push(via.clone());
        }
    }

    /// Records that packets of a peer came through a relay. Returns their source address.
    pub(crate) fn on_relayed_packets(&mut self, peer: &str) -> Option<SocketAddr> {
        let path = self.0.get_mut(peer)?;
        path.replies_in_round.has_relayed_packets = true;
        Some(path.address)
    }

    /// Returns whether a path to `peer` is tracked, so that its relayed packets would be accepted.
    pub(crate) fn contains_peer(&self, peer: &str) -> bool {
        self.0.contains_key(peer)
    }

    /// Returns whether traffic to a peer goes through a relay.
    pub(crate) fn is_relayed(&self, peer: &str) -> bool {
        self.0.get(peer).is_some_and(PeerPath::is_relayed)
    }

    /// Returns the relay of a peer, if it has one that can be used.
    pub(crate) fn relay_node_for(&self, peer: &str) -> Option<&Arc<str>> {
        let PathState::Relayed(Relayed { relay_node, .. }) = &self.0.get(peer)?.state else {
            return None;
        };
        let relay = self.0.get(relay_node)?;
        (relay.link_counters_at_round_start.is_some() && !relay.is_relayed()).then_some(relay_node)
    }

    /// Returns name and address of each peer that is relayed, or may be soon.
    pub(crate) fn relayed_or_suspected_peers(
        &self,
    ) -> impl Iterator<Item = (&Arc<str>, SocketAddr)> {
        let paths = self.0.iter();
        let impaired = paths.filter(|(_, path)| !matches!(path.state, PathState::Direct));
        impaired.map(|(name, path)| (name, path.address))
    }
}

impl PeerPath {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            link_counters_at_round_start: None,
            replies_in_round: ProbeRoundReplies::default(),
            state: PathState::Direct,
        }
    }

    fn is_relayed(&self) -> bool {
        matches!(self.state, PathState::Relayed(_))
    }

    fn finish_probe_round<'a>(
        &mut self,
        link: Option<LinkCounters>,
        relay_candidates: Vec<&'a PeerLinkSnapshot>,
    ) -> ProbeRoundObservations<'a> {
        let (has_new_acks, is_link_stalled) = match (
            mem::replace(&mut self.link_counters_at_round_start, link),
            link,
        ) {
            (_, None) => (false, true),
            (Some(old), Some(new))
                if old.id == new.id && old.received_ack_count == new.received_ack_count =>
            {
                (false, old.sent_frame_count != new.sent_frame_count)
            }
            (_, Some(_)) => (true, false),
        };
        ProbeRoundObservations {
            replies_in_round: mem::take(&mut self.replies_in_round),
            has_new_acks,
            is_link_stalled,
            relay_candidates,
        }
    }

    fn advance_probe_round(&mut self, round: &ProbeRoundObservations<'_>) -> Vec<PathAction> {
        let change = self.advance_state(round);
        let mut actions = Vec::from_iter(change);
        let all_relays = round.relay_candidates.iter();
        let all_relays = all_relays.map(|it| PathAction::ProbeViaRelay(it.name.clone()));
        match &self.state {
            PathState::Direct
                if round.is_link_stalled || round.replies_in_round.has_relayed_packets =>
            {
                self.state = PathState::DirectSuspectedDown {
                    rounds_with_only_relayed_reply: 0,
                };
            }
            PathState::Direct => return actions,
            PathState::Relayed(relayed) if relayed.is_relay_healthy(round) => {
                actions.push(PathAction::ProbeViaRelay(relayed.relay_node.clone()));
            }
            PathState::DirectSuspectedDown { .. } | PathState::Relayed(_) => {
                actions.extend(all_relays)
            }
        }
        actions.push(PathAction::ProbeDirect(self.address));
        actions
    }

    fn advance_state(&mut self, round: &ProbeRoundObservations<'_>) -> Option<PathAction> {
        match &mut self.state {
            PathState::Direct => None,
            PathState::DirectSuspectedDown { .. } if round.is_direct_path_confirmed() => {
                self.state = PathState::Direct;
                None
            }
            PathState::DirectSuspectedDown {
                rounds_with_only_relayed_reply,
            } => {
                let via = round.best_relay()?.name.clone();
                *rounds_with_only_relayed_reply += 1;
                (*rounds_with_only_relayed_reply >= ROUNDS_BEFORE_RELAYING).then(|| {
                    self.state = PathState::Relayed(Relayed::new(via.clone()));
                    PathAction::RelayingStarted(via)
                })
            }
            PathState::Relayed(relayed) => {
                let change = relayed.advance_probe_round(round);
                if matches!(
                    change,
                    Some(PathAction::DirectPathRestored | PathAction::PeerUnreachable)
                ) {
                    self.state = PathState::Direct;
                }
                change
            }
        }
    }
}

impl Relayed {
    fn new(relay_node: Arc<str>) -> Self {
        Self {
            relay_node,
            consecutive_silent_rounds: 0,
            consecutive_direct_reply_rounds: 0,
        }
    }

    /// Returns whether the relay works and is not draining, so that no other need be probed.
    fn is_relay_healthy(&self, round: &ProbeRoundObservations<'_>) -> bool {
        self.consecutive_silent_rounds == 0
            && round
                .find_relay(&self.relay_node)
                .is_some_and(|it| !it.is_draining)
    }

    fn advance_probe_round(&mut self, round: &ProbeRoundObservations<'_>) -> Option<PathAction> {
        let (relay, received) = (round.find_relay(&self.relay_node), &round.replies_in_round);
        // Under load a probe may be dropped from a full queue, while the link makes progress.
        let works = relay.is_some()
            && (round.has_new_acks || received.relays_with_reply.contains(&self.relay_node));
        self.consecutive_silent_rounds = if works {
            0
        } else {
            self.consecutive_silent_rounds + 1
        };
        self.consecutive_direct_reply_rounds = match received.has_direct_reply {
            true => self.consecutive_direct_reply_rounds + 1,
            false => 0,
        };
        let has_failed =
            relay.is_none() || self.consecutive_silent_rounds >= SILENT_ROUNDS_BEFORE_FAILOVER;
        if self.consecutive_direct_reply_rounds >= ROUNDS_BEFORE_RETURN_TO_DIRECT
            || (has_failed && received.has_direct_reply)
        {
            return Some(PathAction::DirectPathRestored);
        }
        let is_draining = relay.is_some_and(|it| it.is_draining);
        let is_better = |it: &&PeerLinkSnapshot| has_failed || (is_draining && !it.is_draining);
        if let Some(next) = round.best_relay().filter(is_better) {
            *self = Self::new(next.name.clone());
            return Some(PathAction::RelaySwitched(next.name.clone()));
        }
        (self.consecutive_silent_rounds >= SILENT_ROUNDS_BEFORE_UNREACHABLE)
            .then_some(PathAction::PeerUnreachable)
    }
}

impl ProbeRoundObservations<'_> {
    fn is_direct_path_confirmed(&self) -> bool {
        self.replies_in_round.has_direct_reply
            || (self.has_new_acks && !self.replies_in_round.has_relayed_packets)
    }

    fn find_relay(&self, name: &str) -> Option<&PeerLinkSnapshot> {
        self.relay_candidates
            .iter()
            .copied()
            .find(|it| *it.name == *name)
    }

    /// Returns the relay through which the peer replied fastest, preferring one that is not
    /// draining.
    fn best_relay(&self) -> Option<&PeerLinkSnapshot> {
        let replies = self.replies_in_round.relays_with_reply.iter();
        let relays = replies.filter_map(|name| self.find_relay(name));
        relays.min_by_key(|it| it.is_draining)
    }
}

#[cfg(test)]
mod tests;
