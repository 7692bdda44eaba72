//! The driver's view of the other nodes: which are alive, which can hold slots, and how to reach
//! each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_cluster::{Cluster, extension::PeerGossip, proto::Lifecycle};
use tokio::sync::watch;

use super::{
    HistoryConfig,
    claims::{ClaimChange, Claims},
    identity::{Boot, CloneDetector, Identities},
    metrics::{RosterMember, RosterStatus},
};
use crate::{
    gossip::{self, Availability, GossipedNode},
    links::{self, ClaimUpdates, HistoryExtension, InboundHandler},
    slots::{ClusterView, Membership, NodeId, OwnershipClaim, ResetCause, SlotMessage, SlotNo},
};

/// Result of reading the peers' gossip state.
#[derive(Debug, Default)]
pub(super) struct PeerUpdate {
    /// Live and ready nodes.
    pub(super) view: ClusterView,
    /// Ownership claims that have changed.
    pub(super) claims: Vec<ClaimChange>,
    /// Nodes that any peer has permanently removed.
    pub(super) forgotten: BTreeSet<NodeId>,
    /// Reason why this node needs a new identity, if it does.
    pub(super) reset: Option<ResetCause>,
}

/// Tracks the other nodes and sends to them. Without a cluster, only this node is tracked.
#[derive(Default)]
pub(super) struct Peers {
    local_state: GossipedNode,
    /// Whether `local_state` has changed since it was last gossiped.
    is_dirty: bool,
    /// Claims opened or closed since the last `publish`.
    unsent_claims: ClaimUpdates,
    cluster: Option<(Cluster, Arc<HistoryExtension>)>,
    gossip_rx: Option<watch::Receiver<Arc<Vec<PeerGossip>>>>,
    pub(super) claims: Claims,
    /// Name and boot of each live peer.
    live_peers: BTreeMap<NodeId, (Arc<str>, u64)>,
    /// Names of nodes that are alive or in the roster.
    known_names: BTreeMap<NodeId, Arc<str>>,
    /// Nodes that are ready to hold slots.
    ready: BTreeSet<NodeId>,
    is_ready: bool,
    clone_detector: CloneDetector,
    /// Boots that are accepted for each id, as of the last poll.
    identities: Identities,
    /// Whether this node's id has changed since its links were greeted.
    has_new_id: bool,
    /// The nodes that count towards a quorum.
    voters: BTreeSet<NodeId>,
}

impl Peers {
    pub(super) fn new(config: &HistoryConfig, cluster: Option<(Cluster, InboundHandler)>) -> Self {
        let local_state = GossipedNode {
            id: config.node,
            boot: config.boot,
            previous_boot: config.previous_boot,
            roster: Some(config.membership.roster_id()),
            availability: Availability::Available,
            forgotten: config.membership.forgotten.clone(),
            ..GossipedNode::default()
        };
        let cluster = cluster.map(|(cluster, handler)| {
            let extension = Arc::new(HistoryExtension::new(local_state.clone(), handler));
            cluster.set_extension(Some(extension.clone()));
            (cluster, extension)
        });
        Self {
            local_state,
            is_dirty: true,
            voters: config.membership.voters.clone(),
            gossip_rx: cluster
                .as_ref()
                .map(|(cluster, _)| cluster.watch_peer_gossip()),
            cluster,
            ..Self::default()
        }
    }

    /// Sets the availability that this node gossips.
    pub(super) fn set_availability(&mut self, availability: Availability) {
        self.is_dirty |= self.local_state.availability != availability;
        self.local_state.availability = availability;
    }

    pub(super) fn id(&self) -> NodeId {
        self.local_state.id
    }

    /// Switches to a new node id and announces it.
    pub(super) fn set_id(&mut self, id: NodeId) {
        (self.local_state.id, self.local_state.previous_boot) = (id, None);
        (self.is_dirty, self.has_new_id) = (true, true);
        // The core has dropped its view, so the next poll must not be skipped.
        self.is_ready = false;
        self.publish();
        self.announce_id();
    }

    /// Sends this node's id on links that were opened before the id changed.
    fn announce_id(&self) {
        let (Some((cluster, _)), true) = (&self.cluster, self.has_new_id) else {
            return;
        };
        for name in cluster.peers() {
            cluster.send_frame(
                &name,
                links::encode_sender_id(self.local_state.id, self.local_state.boot),
            );
        }
    }

    /// Returns whether messages from this boot of a node should be handled.
    pub(super) fn accepts(&self, (id, boot): (NodeId, u64)) -> bool {
        id != self.local_state.id && self.identities.accepts(id, boot)
    }

    /// Returns the name of a live node, or the last known name of a roster member.
    pub(super) fn last_name(&self, id: NodeId) -> Option<&Arc<str>> {
        self.name(id).or_else(|| self.known_names.get(&id))
    }

    /// Returns the name of a live node.
    pub(super) fn name(&self, id: NodeId) -> Option<&Arc<str>> {
        match &self.cluster {
            Some((cluster, _)) if id == self.local_state.id => Some(cluster.node()),
            _ => self.live_peers.get(&id).map(|(name, _)| name),
        }
    }

    /// Returns the status of the roster's members.
    pub(super) fn roster(&self, membership: &Membership, cluster_size: u64) -> RosterStatus {
        let nodes = membership.voters.iter().map(|id| RosterMember {
            id: *id,
            name: self.last_name(*id).cloned(),
            alive: self.is_own(*id) || self.live_peers.contains_key(id),
            ready: self.ready.contains(id),
        });
        RosterStatus {
            nodes: nodes.collect(),
            cluster_size,
            quorum: cluster_size / 2 + 1,
            version: membership.roster_id().version,
        }
    }

    /// Returns the number of messages dropped because a peer did not keep up.
    pub(super) fn dropped_messages(&self) -> u64 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |(cluster, _)| cluster.dropped_extension_frames())
    }

    /// Waits until the peers' gossip state changes. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        if let Some(others) = &mut self.gossip_rx
            && others.changed().await.is_ok()
        {
            // Leave the change unseen, so that `poll` picks it up.
            return others.mark_changed();
        }
        std::future::pending().await
    }

    /// Returns whether `id` is this node's id.
    pub(super) fn is_own(&self, id: NodeId) -> bool {
        id == self.local_state.id
    }

    /// Returns whether this node may hold slots, as of the last poll.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready && !self.identities.is_contested
    }

    /// Reads the peers' gossip state. Returns `None` if nothing has changed and no periodic poll is
    /// due.
    pub(super) fn poll(&mut self, now_ms: u64, is_due: bool) -> Option<PeerUpdate> {
        let lifecycle = self
            .cluster
            .as_ref()
            .map(|(cluster, _)| cluster.lifecycle());
        let is_ready = self.local_state.availability == Availability::Available
            && lifecycle.is_none_or(|it| it == Lifecycle::Ready);
        let has_changed = |it: &watch::Receiver<_>| it.has_changed().unwrap_or(false);
        let has_changed = self.gossip_rx.as_ref().is_some_and(has_changed);
        if std::mem::replace(&mut self.is_ready, is_ready) == is_ready && !has_changed && !is_due {
            return None;
        }
        // A link that was greeted just as the id changed may have missed the new id.
        self.announce_id();
        let others = self.gossip_rx.as_mut();
        let others = others.map(|it| it.borrow_and_update().clone());
        let others = others.iter().flat_map(|it| &**it);
        let others =
            others.filter_map(|other| Some((other, GossipedNode::from_entries(&other.entries)?)));
        let others: Vec<(&PeerGossip, GossipedNode)> = others.collect();
        let boots: Vec<Boot> = others.iter().map(|(_, node)| boot_of(node)).collect();
        self.identities = self
            .clone_detector
            .check(boot_of(&self.local_state), &boots, now_ms);
        self.is_dirty |= self.local_state.outdated_boots != self.identities.outdated;
        self.local_state
            .outdated_boots
            .clone_from(&self.identities.outdated);

        let (own, mut update) = (
            (self.local_state.id, self.local_state.boot),
            PeerUpdate::default(),
        );
        update.view.alive.insert(own.0);
        update.view.boots.insert(own.0, own.1);
        update
            .view
            .rosters
            .extend(self.local_state.roster.map(|it| (own.0, it)));
        if is_ready && !self.identities.is_contested {
            update.view.ready.insert(own.0);
        }
        self.live_peers.clear();
        for (other, node) in &others {
            if self.identities.accepted.get(&node.id) == Some(&node.boot) {
                self.add_peer(&mut update, other, node, now_ms);
            }
        }
        let is_outdated = others
            .iter()
            .any(|(_, it)| it.outdated_boots.contains(&own));
        if update.forgotten.contains(&own.0) {
            update.reset = Some(ResetCause::Forgotten);
        } else if self.identities.is_clone || is_outdated {
            update.reset = Some(ResetCause::Cloned);
        }
        let is_known = |id: &NodeId| self.live_peers.contains_key(id) || self.voters.contains(id);
        update.claims.extend(self.claims.retain(is_known));
        self.known_names.retain(|id, _| self.voters.contains(id));
        let named = self
            .live_peers
            .iter()
            .map(|(id, (name, _))| (*id, name.clone()));
        self.known_names.extend(named);
        self.ready.clone_from(&update.view.ready);
        Some(update)
    }

    /// Adds a live peer's state to the update.
    fn add_peer(
        &mut self,
        update: &mut PeerUpdate,
        other: &PeerGossip,
        node: &GossipedNode,
        now_ms: u64,
    ) {
        let (id, boot) = (node.id, node.boot);
        self.live_peers.insert(id, (other.name.clone(), boot));
        if node.availability == Availability::DiskFailing {
            // Treat it as dead: it cannot store a promise, so an opener need not wait for it.
            return;
        }
        update.view.alive.insert(id);
        update.view.boots.insert(id, boot);
        update.view.rosters.extend(node.roster.map(|it| (id, it)));
        if gossip::supports_early_notify(&other.entries) {
            update.view.early_notify_peers.insert(id);
        }
        if node.availability == Availability::Available && other.lifecycle == Lifecycle::Ready {
            update.view.ready.insert(id);
        }
        let claims = self.claims.on_gossip_claims(id, boot, &node.claims, now_ms);
        update.claims.extend(claims);
        update.forgotten.extend(&node.forgotten);
    }

    /// Queues a message for a peer, or drops it if the peer is not alive.
    pub(super) fn send(&self, to: NodeId, slot: SlotNo, message: &SlotMessage) {
        if let (Some((cluster, _)), Some((name, _))) = (&self.cluster, self.live_peers.get(&to))
            && !self.identities.is_contested
        {
            cluster.send_frame(name, links::encode_message(slot, message));
        }
    }

    /// Records that this node owns a slot. Peers learn of it at the next `publish`.
    pub(super) fn claim_slot(&mut self, slot: SlotNo, claim: OwnershipClaim) {
        self.local_state.claims.insert(slot, claim);
        self.queue_claim_update(slot, claim, true);
    }

    /// Records that this node no longer owns a slot.
    pub(super) fn release_slot(&mut self, slot: SlotNo) {
        if let Some(claim) = self.local_state.claims.remove(&slot) {
            self.queue_claim_update(slot, claim, false);
        }
    }

    fn queue_claim_update(&mut self, slot: SlotNo, claim: OwnershipClaim, is_open: bool) {
        self.is_dirty = true;
        if self.cluster.is_some() {
            self.unsent_claims.push((slot, claim, is_open));
        }
    }

    /// Updates the roster and the forgotten ids that this node gossips.
    pub(super) fn set_membership(&mut self, membership: &Membership) {
        let roster = Some(membership.roster_id());
        self.is_dirty |=
            self.local_state.roster != roster || self.local_state.forgotten != membership.forgotten;
        self.local_state.roster = roster;
        self.local_state.forgotten.clone_from(&membership.forgotten);
        self.voters.clone_from(&membership.voters);
    }

    /// Withdraws this node from recoverable rooms, so that peers stop waiting for it.
    pub(super) fn leave(&self) {
        if let Some((cluster, extension)) = &self.cluster {
            cluster.set_extension(None);
            extension.set_local_state(GossipedNode {
                claims: BTreeMap::new(),
                ..self.local_state.clone()
            });
            cluster.set_gossip_entries(self.local_state.to_final_entries());
        }
    }

    /// Publishes changes of this node's state by gossip, and sends claim updates directly as well.
    pub(super) fn publish(&mut self) {
        if !std::mem::take(&mut self.is_dirty) {
            return;
        }
        let Some((cluster, extension)) = &self.cluster else {
            return;
        };
        extension.set_local_state(self.local_state.clone());
        cluster.set_gossip_entries(self.local_state.to_entries());
        if !self.unsent_claims.is_empty() {
            let frame = links::encode_claims(&std::mem::take(&mut self.unsent_claims));
            for (name, _) in self.live_peers.values() {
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
