//! The other nodes, as the driver sees them: who is alive, who can hold slots, and how to send to
//! each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_cluster::{Cluster, extension::Other, proto::Lifecycle};
use tokio::sync::watch;

use super::{
    HistoryConfig,
    claims::{Changed, Claims},
    identity::{Boot, CloneDetector, Identities},
    metrics::{CountedNode, Roster},
};
use crate::{
    gossip::{self, GossipedNode, Holds},
    links::{self, Claimed, Hear, Voice},
    slots::{Claim, Membership, Message, NodeId, ResetCause, SlotNo, View},
};

/// What a look at the others has shown.
#[derive(Debug, Default)]
pub(super) struct PeersSeen {
    /// Who is there.
    pub(super) view: View,
    /// Who owns what, where that is new.
    pub(super) claims: Vec<Changed>,
    /// Whom the others will not hear again.
    pub(super) forgotten: BTreeSet<NodeId>,
    /// Why this node needs a new identity, if it does.
    pub(super) reset: Option<ResetCause>,
}

/// The ways to the cluster's other nodes, if there is a cluster.
#[derive(Default)]
pub(super) struct Peers {
    own: GossipedNode,
    /// Whether what is gossiped of this node is behind.
    is_new: bool,
    /// What was opened and closed since the peers were told.
    untold: Claimed,
    cluster: Option<(Cluster, Arc<Voice>)>,
    others: Option<watch::Receiver<Arc<Vec<Other>>>>,
    pub(super) claims: Claims,
    /// Who is there, by id: name and start.
    names: BTreeMap<NodeId, (Arc<str>, u64)>,
    /// Names of the live and the counted nodes.
    known: BTreeMap<NodeId, Arc<str>>,
    /// Who is to hold slots.
    ready: BTreeSet<NodeId>,
    is_ready: bool,
    clones: CloneDetector,
    /// Which boots act under their ids, as of the last look.
    identities: Identities,
    /// Whether this node's id has changed since its links were greeted.
    has_new_id: bool,
    /// The nodes that count towards a quorum.
    counted: BTreeSet<NodeId>,
}

impl Peers {
    pub(super) fn new(config: &HistoryConfig, cluster: Option<(Cluster, Hear)>) -> Self {
        let own = GossipedNode {
            id: config.node,
            boot: config.boot,
            previous_boot: config.previous_boot,
            roster: Some(config.membership.roster_id()),
            holds: Holds::Yes,
            forgotten: config.membership.forgotten.clone(),
            ..GossipedNode::default()
        };
        let cluster = cluster.map(|(cluster, hear)| {
            let voice = Arc::new(Voice::new(own.clone(), hear));
            cluster.extend(Some(voice.clone()));
            (cluster, voice)
        });
        Self {
            own,
            is_new: true,
            counted: config.membership.counted.clone(),
            others: cluster
                .as_ref()
                .map(|(cluster, _)| cluster.texts_of_peers()),
            cluster,
            ..Self::default()
        }
    }

    /// Whether this node is to hold slots, and whether it can.
    pub(super) fn hold(&mut self, holds: Holds) {
        self.is_new |= self.own.holds != holds;
        self.own.holds = holds;
    }

    pub(super) fn id(&self) -> NodeId {
        self.own.id
    }

    /// Speaks under a new id from now on.
    pub(super) fn set_id(&mut self, id: NodeId) {
        (self.own.id, self.own.previous_boot) = (id, None);
        (self.is_new, self.has_new_id) = (true, true);
        // The core has dropped its view, so the next look must not be skipped.
        self.is_ready = false;
        self.publish();
        self.send_id();
    }

    /// Tells the links that are already open who speaks on them.
    fn send_id(&self) {
        let (Some((cluster, _)), true) = (&self.cluster, self.has_new_id) else {
            return;
        };
        for name in cluster.peers() {
            cluster.send_frame(&name, links::speaker(self.own.id, self.own.boot));
        }
    }

    /// Whether messages of this boot of a node are to be handled.
    pub(super) fn accepts(&self, (id, boot): (NodeId, u64)) -> bool {
        id != self.own.id && self.identities.accepts(id, boot)
    }

    /// The name of a node that is there, or that is counted and was there.
    pub(super) fn last_name(&self, id: NodeId) -> Option<&Arc<str>> {
        self.name(id).or_else(|| self.known.get(&id))
    }

    /// The name of a node that is there.
    pub(super) fn name(&self, id: NodeId) -> Option<&Arc<str>> {
        match &self.cluster {
            Some((cluster, _)) if id == self.own.id => Some(cluster.node()),
            _ => self.names.get(&id).map(|(name, _)| name),
        }
    }

    /// What is known of the nodes that are counted.
    pub(super) fn roster(&self, membership: &Membership, size: u64) -> Roster {
        let nodes = membership.counted.iter().map(|id| CountedNode {
            id: *id,
            name: self.last_name(*id).cloned(),
            alive: self.is_own(*id) || self.names.contains_key(id),
            ready: self.ready.contains(id),
        });
        Roster {
            nodes: nodes.collect(),
            size,
            quorum: size / 2 + 1,
            version: membership.roster_id().version,
        }
    }

    /// Messages that gave way as a peer did not keep up.
    pub(super) fn dropped(&self) -> u64 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |(cluster, _)| cluster.lost_frames())
    }

    /// Waits until gossip says something new. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        if let Some(others) = &mut self.others
            && others.changed().await.is_ok()
        {
            // Seen when it is looked at.
            return others.mark_changed();
        }
        std::future::pending().await
    }

    /// Whether an id is this node's.
    pub(super) fn is_own(&self, id: NodeId) -> bool {
        id == self.own.id
    }

    /// Whether this node may hold slots, as far as was seen last.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready && !self.identities.is_contested
    }

    /// Looks who is there, if that has changed or is due.
    pub(super) fn look(&mut self, now_ms: u64, is_due: bool) -> Option<PeersSeen> {
        let lifecycle = self
            .cluster
            .as_ref()
            .map(|(cluster, _)| cluster.lifecycle());
        let is_ready =
            self.own.holds == Holds::Yes && lifecycle.is_none_or(|it| it == Lifecycle::Ready);
        let is_new = |it: &watch::Receiver<_>| it.has_changed().unwrap_or(false);
        let is_new = self.others.as_ref().is_some_and(is_new);
        if std::mem::replace(&mut self.is_ready, is_ready) == is_ready && !is_new && !is_due {
            return None;
        }
        // A link that was greeted just as the id changed may have missed it.
        self.send_id();
        let others = self.others.as_mut();
        let others = others.map(|it| it.borrow_and_update().clone());
        let others = others.iter().flat_map(|it| &**it);
        let others = others.filter_map(|other| Some((other, GossipedNode::read(&other.texts)?)));
        let others: Vec<(&Other, GossipedNode)> = others.collect();
        let boots: Vec<Boot> = others.iter().map(|(_, node)| boot_of(node)).collect();
        self.identities = self.clones.check(boot_of(&self.own), &boots, now_ms);
        self.is_new |= self.own.outdated != self.identities.outdated;
        self.own.outdated.clone_from(&self.identities.outdated);

        let (own, mut seen) = ((self.own.id, self.own.boot), PeersSeen::default());
        seen.view.alive.insert(own.0);
        seen.view.boots.insert(own.0, own.1);
        seen.view
            .rosters
            .extend(self.own.roster.map(|it| (own.0, it)));
        if is_ready && !self.identities.is_contested {
            seen.view.ready.insert(own.0);
        }
        self.names.clear();
        for (other, node) in &others {
            if self.identities.accepted.get(&node.id) == Some(&node.boot) {
                self.add_to(&mut seen, other, node, now_ms);
            }
        }
        let is_outdated = others.iter().any(|(_, it)| it.outdated.contains(&own));
        if seen.forgotten.contains(&own.0) {
            seen.reset = Some(ResetCause::Forgotten);
        } else if self.identities.is_clone || is_outdated {
            seen.reset = Some(ResetCause::Cloned);
        }
        let is_known = |id: &NodeId| self.names.contains_key(id) || self.counted.contains(id);
        seen.claims.extend(self.claims.retain(is_known));
        self.known.retain(|id, _| self.counted.contains(id));
        let named = self.names.iter().map(|(id, (name, _))| (*id, name.clone()));
        self.known.extend(named);
        self.ready.clone_from(&seen.view.ready);
        Some(seen)
    }

    /// Adds a live peer to what was seen.
    fn add_to(&mut self, seen: &mut PeersSeen, other: &Other, node: &GossipedNode, now_ms: u64) {
        let (id, boot) = (node.id, node.boot);
        self.names.insert(id, (other.name.clone(), boot));
        if node.holds == Holds::Fails {
            // It can promise nothing: an opener need not wait for it.
            return;
        }
        seen.view.alive.insert(id);
        seen.view.boots.insert(id, boot);
        seen.view.rosters.extend(node.roster.map(|it| (id, it)));
        if gossip::hears_ahead(&other.texts) {
            seen.view.hears_ahead.insert(id);
        }
        if node.holds == Holds::Yes && other.lifecycle == Lifecycle::Ready {
            seen.view.ready.insert(id);
        }
        let claims = self.claims.gossiped(id, boot, &node.claims, now_ms);
        seen.claims.extend(claims);
        seen.forgotten.extend(&node.forgotten);
    }

    /// Queues a message for a node, if it is there.
    pub(super) fn send(&self, to: NodeId, slot: SlotNo, message: &Message) {
        if let (Some((cluster, _)), Some((name, _))) = (&self.cluster, self.names.get(&to))
            && !self.identities.is_contested
        {
            cluster.send_frame(name, links::message(slot, message));
        }
    }

    /// This node owns a slot.
    pub(super) fn opened(&mut self, slot: SlotNo, claim: Claim) {
        self.own.claims.insert(slot, claim);
        self.claim(slot, claim, true);
    }

    /// It does not any more.
    pub(super) fn closed(&mut self, slot: SlotNo) {
        if let Some(claim) = self.own.claims.remove(&slot) {
            self.claim(slot, claim, false);
        }
    }

    fn claim(&mut self, slot: SlotNo, claim: Claim, is_open: bool) {
        self.is_new = true;
        if self.cluster.is_some() {
            self.untold.push((slot, claim, is_open));
        }
    }

    /// Gossips this node's roster and the ids that it will not hear again.
    pub(super) fn set_membership(&mut self, membership: &Membership) {
        let roster = Some(membership.roster_id());
        self.is_new |= self.own.roster != roster || self.own.forgotten != membership.forgotten;
        self.own.roster = roster;
        self.own.forgotten.clone_from(&membership.forgotten);
        self.counted.clone_from(&membership.counted);
    }

    /// This node has no recoverable rooms any more: others need not wait for it.
    pub(super) fn leave(&self) {
        if let Some((cluster, voice)) = &self.cluster {
            cluster.extend(None);
            voice.set_own(GossipedNode {
                claims: BTreeMap::new(),
                ..self.own.clone()
            });
            cluster.set_texts(self.own.last_texts());
        }
    }

    /// Tells the others what is new of this node, at once and by gossip.
    pub(super) fn publish(&mut self) {
        if !std::mem::take(&mut self.is_new) {
            return;
        }
        let Some((cluster, voice)) = &self.cluster else {
            return;
        };
        voice.set_own(self.own.clone());
        cluster.set_texts(self.own.texts());
        if !self.untold.is_empty() {
            let frame = links::claims(&std::mem::take(&mut self.untold));
            for (name, _) in self.names.values() {
                cluster.send_frame(name, frame.clone());
            }
        }
    }
}

fn boot_of(node: &GossipedNode) -> Boot {
    Boot {
        id: node.id,
        number: node.boot,
        previous: node.previous_boot,
    }
}
