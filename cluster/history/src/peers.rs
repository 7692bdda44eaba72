//! The driver's view of the other nodes: which are alive, which can hold slots, and how to reach
//! each.

mod link_reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_cluster::{
    Cluster,
    extension::{PeerGossip, Priority},
    proto::NodeLifecycle,
};
use tokio::sync::watch;

use super::{
    HistoryConfig,
    claims::{PeerSlotClaims, SlotOwnershipChange},
    identity::{CloneCheckResult, CloneDetector, NodeBoot},
    metrics::{RosterMember, RosterStatus},
    outbox::Outbox,
};
use crate::{
    gossip::{self, Availability, NodeGossipState},
    links::{self, HistoryLinkExtension, InboundHandler, SlotClaimUpdates},
    packet_loss::LinkReport,
    slots::{
        ClusterView, IdentityResetCause, Membership, NodeId, OwnershipClaim, SlotMessage, SlotNo,
    },
};

/// Result of reading the peers' gossip state.
#[derive(Debug, Default)]
pub(super) struct PeerUpdate {
    /// Live and ready nodes.
    pub(super) cluster_view: ClusterView,
    /// Ownership claims that have changed.
    pub(super) ownership_changes: Vec<SlotOwnershipChange>,
    /// Nodes that any peer has permanently removed.
    pub(super) forgotten_nodes: BTreeSet<NodeId>,
    /// Peers that have announced their shutdown since the last update.
    pub(super) departed_nodes: Vec<NodeId>,
    /// Reason why this node needs a new identity, if it does.
    pub(super) identity_reset_cause: Option<IdentityResetCause>,
}

/// Tracks the other nodes and sends to them. Without a cluster, only this node is tracked.
#[derive(Default)]
pub(super) struct Peers {
    local_gossip_state: NodeGossipState,
    /// Whether `local_state` has changed since it was last gossiped.
    has_unpublished_changes: bool,
    /// Claims opened or closed since the last `publish`.
    unsent_slot_claims: SlotClaimUpdates,
    cluster: Option<(Cluster, Arc<HistoryLinkExtension>)>,
    outbox: Outbox,
    gossip_rx: Option<watch::Receiver<Arc<Vec<PeerGossip>>>>,
    pub(super) slot_claims: PeerSlotClaims,
    /// Name and boot of each live peer.
    live_peers: BTreeMap<NodeId, (Arc<str>, u64)>,
    /// Name and generation of each peer that is alive, or was at some time during the handover.
    recent_peers: BTreeMap<NodeId, (Arc<str>, u64)>,
    /// Names of nodes that are alive or in the roster.
    known_node_names: BTreeMap<NodeId, Arc<str>>,
    /// Nodes that are ready to hold slots.
    ready_nodes: BTreeSet<NodeId>,
    /// Ready peers whose disks work.
    healthy_peers: BTreeSet<NodeId>,
    /// What each live peer reports about its links.
    link_reports: BTreeMap<NodeId, LinkReport>,
    is_local_node_ready: bool,
    clone_detector: CloneDetector,
    /// Boots that are accepted for each id, as of the last poll.
    clone_check_result: CloneCheckResult,
    /// Whether this node's id has changed since startup, so that open links may know only the old
    /// one.
    has_local_id_changed: bool,
    /// The nodes that count towards a quorum.
    voters: BTreeSet<NodeId>,
}

impl Peers {
    pub(super) fn new(config: &HistoryConfig, cluster: Option<(Cluster, InboundHandler)>) -> Self {
        let local_gossip_state = NodeGossipState {
            id: config.node_id,
            boot_number: config.boot_number,
            previous_boot_number: config.previous_boot_number,
            roster_id: Some(config.membership.roster_id()),
            availability: Availability::Available,
            forgotten_nodes: config.membership.forgotten_nodes.clone(),
            ..NodeGossipState::default()
        };
        let cluster = cluster.map(|(cluster, handler)| {
            let extension = Arc::new(HistoryLinkExtension::new(
                local_gossip_state.clone(),
                handler,
            ));
            cluster.set_protocol_extension(Some(extension.clone()));
            (cluster, extension)
        });
        Self {
            local_gossip_state,
            has_unpublished_changes: true,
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
        self.has_unpublished_changes |= self.local_gossip_state.availability != availability;
        self.local_gossip_state.availability = availability;
    }

    /// Sets whether this node gossips that its disk is bad.
    pub(super) fn set_has_bad_disk(&mut self, has_bad_disk: bool) {
        self.has_unpublished_changes |= self.local_gossip_state.has_bad_disk != has_bad_disk;
        self.local_gossip_state.has_bad_disk = has_bad_disk;
    }

    /// Returns the number of other voters that are ready and whose disks work.
    pub(super) fn healthy_voter_count(&self) -> u64 {
        self.healthy_peers.intersection(&self.voters).count() as u64
    }

    pub(super) fn local_id(&self) -> NodeId {
        self.local_gossip_state.id
    }

    /// Switches to a new node id and announces it.
    pub(super) fn set_local_id(&mut self, id: NodeId) {
        (
            self.local_gossip_state.id,
            self.local_gossip_state.previous_boot_number,
        ) = (id, None);
        (self.has_unpublished_changes, self.has_local_id_changed) = (true, true);
        // The core has dropped its view, so the next poll must not be skipped.
        self.is_local_node_ready = false;
        self.publish_local_state();
        self.announce_local_id();
    }

    /// Sends this node's id on links that were opened before the id changed.
    fn announce_local_id(&self) {
        let (Some((cluster, _)), true) = (&self.cluster, self.has_local_id_changed) else {
            return;
        };
        let own = &self.local_gossip_state;
        let frame = links::encode_sender_id(own.id, own.boot_number);
        for name in cluster.live_peer_names() {
            for priority in Priority::ALL {
                cluster.send_extension_frame(&name, priority, frame.clone());
            }
        }
    }

    /// Returns whether messages from this boot of a node should be handled.
    pub(super) fn accepts_messages_from(&self, (id, boot): (NodeId, u64)) -> bool {
        id != self.local_gossip_state.id && self.clone_check_result.accepts_boot(id, boot)
    }

    /// Returns the name of a live node, or the last known name of a roster member.
    pub(super) fn last_known_name(&self, id: NodeId) -> Option<&Arc<str>> {
        self.live_node_name(id)
            .or_else(|| self.known_node_names.get(&id))
    }

    /// Returns the name of a live node.
    pub(super) fn live_node_name(&self, id: NodeId) -> Option<&Arc<str>> {
        match &self.cluster {
            Some((cluster, _)) if id == self.local_gossip_state.id => Some(cluster.node_name()),
            _ => self.live_peers.get(&id).map(|(name, _)| name),
        }
    }

    /// Returns the status of the roster's members.
    pub(super) fn roster_status(&self, membership: &Membership, cluster_size: u64) -> RosterStatus {
        let nodes = membership.voters.iter().map(|id| RosterMember {
            id: *id,
            name: self.last_known_name(*id).cloned(),
            is_alive: self.is_local_node(*id) || self.live_peers.contains_key(id),
            is_ready: self.ready_nodes.contains(id),
        });
        RosterStatus {
            voters: nodes.collect(),
            cluster_size,
            quorum_size: cluster_size / 2 + 1,
            version: membership.roster_id().version,
        }
    }

    /// Returns the peers that have announced their shutdown since the last poll, or during this
    /// node's handover.
    pub(super) fn departed_peers(&self) -> Vec<NodeId> {
        let Some((cluster, _)) = &self.cluster else {
            return Vec::new();
        };
        let peers = self.recent_peers.iter();
        let left = peers.filter(|(_, (name, generation))| cluster.has_peer_left(name, *generation));
        left.map(|(id, _)| *id).collect()
    }

    /// Returns the number of batches dropped because a peer did not keep up.
    pub(super) fn dropped_batch_count(&self) -> u64 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |(cluster, _)| cluster.dropped_extension_frame_count())
    }

    /// Waits until the peers' gossip state changes. Cancel-safe.
    pub(super) async fn wait_for_gossip_change(&mut self) {
        if let Some(others) = &mut self.gossip_rx
            && others.changed().await.is_ok()
        {
            // Leave the change unseen, so that `poll` picks it up.
            return others.mark_changed();
        }
        std::future::pending().await
    }

    /// Returns whether `id` is this node's id.
    pub(super) fn is_local_node(&self, id: NodeId) -> bool {
        id == self.local_gossip_state.id
    }

    /// Returns whether this node may hold slots, as of the last poll.
    pub(super) fn is_local_node_ready(&self) -> bool {
        self.is_local_node_ready && !self.clone_check_result.is_own_id_duplicated
    }

    /// Reads the peers' gossip state. Returns `None` if nothing has changed and no periodic poll is
    /// due.
    pub(super) fn poll_gossip(
        &mut self,
        now_ms: u64,
        is_due: bool,
        is_handing_over: bool,
    ) -> Option<PeerUpdate> {
        let lifecycle = self
            .cluster
            .as_ref()
            .map(|(cluster, _)| cluster.lifecycle());
        let is_ready = self.local_gossip_state.availability == Availability::Available
            && lifecycle.is_none_or(|it| it == NodeLifecycle::Ready);
        let has_changed = |it: &watch::Receiver<_>| it.has_changed().unwrap_or(false);
        let has_changed = self.gossip_rx.as_ref().is_some_and(has_changed);
        if std::mem::replace(&mut self.is_local_node_ready, is_ready) == is_ready
            && !has_changed
            && !is_due
        {
            return None;
        }
        // A link that was greeted just as the id changed may have missed the new id.
        self.announce_local_id();
        let others = self.gossip_rx.as_mut();
        let others = others.map(|it| it.borrow_and_update().clone());
        let others = others.iter().flat_map(|it| &**it);
        let others = others
            .filter_map(|other| Some((other, NodeGossipState::from_entries(&other.entries)?)));
        let others: Vec<(&PeerGossip, NodeGossipState)> = others.collect();
        let boots: Vec<NodeBoot> = others
            .iter()
            .map(|(_, node)| node_boot_from_gossip(node))
            .collect();
        self.clone_check_result = self.clone_detector.check_live_boots(
            node_boot_from_gossip(&self.local_gossip_state),
            &boots,
            now_ms,
        );
        self.has_unpublished_changes |= self.local_gossip_state.boots_with_outdated_disk
            != self.clone_check_result.boots_with_outdated_disk;
        self.local_gossip_state
            .boots_with_outdated_disk
            .clone_from(&self.clone_check_result.boots_with_outdated_disk);

        let (own, mut update) = (
            (
                self.local_gossip_state.id,
                self.local_gossip_state.boot_number,
            ),
            PeerUpdate::default(),
        );
        update.cluster_view.live_nodes.insert(own.0);
        update.cluster_view.boot_number_by_node.insert(own.0, own.1);
        update
            .cluster_view
            .roster_by_node
            .extend(self.local_gossip_state.roster_id.map(|it| (own.0, it)));
        if is_ready && !self.clone_check_result.is_own_id_duplicated {
            update.cluster_view.ready_nodes.insert(own.0);
        }
        update.departed_nodes = self.departed_peers();
        self.live_peers.clear();
        self.healthy_peers.clear();
        self.link_reports.clear();
        if !is_handing_over {
            self.recent_peers.clear();
        }
        for (other, node) in &others {
            if self.clone_check_result.accepted_boots.get(&node.id) == Some(&node.boot_number) {
                self.add_peer_to_update(&mut update, other, node, now_ms);
            }
        }
        let is_outdated = others
            .iter()
            .any(|(_, it)| it.boots_with_outdated_disk.contains(&own));
        if update.forgotten_nodes.contains(&own.0) {
            update.identity_reset_cause = Some(IdentityResetCause::ForgottenByOperator);
        } else if self.clone_check_result.is_local_node_clone || is_outdated {
            update.identity_reset_cause = Some(IdentityResetCause::ClonedDisk);
        }
        let is_known = |id: &NodeId| self.live_peers.contains_key(id) || self.voters.contains(id);
        update
            .ownership_changes
            .extend(self.slot_claims.retain_nodes(is_known));
        self.outbox
            .retain_nodes(|id| self.live_peers.contains_key(id));
        self.known_node_names
            .retain(|id, _| self.voters.contains(id));
        let named = self
            .live_peers
            .iter()
            .map(|(id, (name, _))| (*id, name.clone()));
        self.known_node_names.extend(named);
        self.ready_nodes
            .clone_from(&update.cluster_view.ready_nodes);
        Some(update)
    }

    /// Adds a live peer's state to the update.
    fn add_peer_to_update(
        &mut self,
        update: &mut PeerUpdate,
        other: &PeerGossip,
        node: &NodeGossipState,
        now_ms: u64,
    ) {
        let (id, boot) = (node.id, node.boot_number);
        self.live_peers.insert(id, (other.name.clone(), boot));
        self.recent_peers
            .insert(id, (other.name.clone(), other.generation));
        update.cluster_view.boot_number_by_node.insert(id, boot);
        // Releases without pings report no loss either.
        if gossip::supports_ping(&other.entries) {
            self.link_reports.insert(id, node.link_report.clone());
        }
        if node.availability == Availability::Withdrawn {
            // Treat it as dead, so that an opener does not wait for its promise.
            return;
        }
        update.cluster_view.live_nodes.insert(id);
        update
            .cluster_view
            .roster_by_node
            .extend(node.roster_id.map(|it| (id, it)));
        if gossip::supports_ping(&other.entries) {
            update.cluster_view.peers_supporting_ping.insert(id);
        }
        if gossip::supports_early_notify(&other.entries) {
            update.cluster_view.peers_supporting_early_notify.insert(id);
        }
        if node.availability == Availability::Available && other.lifecycle == NodeLifecycle::Ready {
            update.cluster_view.ready_nodes.insert(id);
            self.healthy_peers
                .extend((!node.has_bad_disk).then_some(id));
        }
        let claims = self
            .slot_claims
            .reconcile_with_gossip(id, boot, &node.slot_claims, now_ms);
        update.ownership_changes.extend(claims);
        update.forgotten_nodes.extend(&node.forgotten_nodes);
    }

    /// Adds a message to a peer's batch, or drops it if the peer is not alive.
    pub(super) fn send(&mut self, to: NodeId, slot: SlotNo, message: &SlotMessage) {
        if let (Some((cluster, _)), Some((name, _))) = (&self.cluster, self.live_peers.get(&to))
            && !self.clone_check_result.is_own_id_duplicated
            && let Some(batch) = self.outbox.push(to, slot, message)
        {
            cluster.send_extension_frame(name, message.priority(), batch);
        }
    }

    /// Sends each peer its batch.
    pub(super) fn flush_messages(&mut self) {
        for (to, batch) in self.outbox.drain() {
            if let (Some((cluster, _)), Some((name, _))) = (&self.cluster, self.live_peers.get(&to))
            {
                cluster.send_extension_frame(name, Priority::Normal, batch);
            }
        }
    }

    /// Records that this node owns a slot. Peers learn of it at the next `publish`.
    pub(super) fn claim_slot(&mut self, slot: SlotNo, claim: OwnershipClaim) {
        self.local_gossip_state.slot_claims.insert(slot, claim);
        self.queue_claim_update(slot, claim, true);
    }

    /// Records that this node no longer owns a slot.
    pub(super) fn withdraw_slot_claim(&mut self, slot: SlotNo) {
        if let Some(claim) = self.local_gossip_state.slot_claims.remove(&slot) {
            self.queue_claim_update(slot, claim, false);
        }
    }

    fn queue_claim_update(&mut self, slot: SlotNo, claim: OwnershipClaim, is_open: bool) {
        self.has_unpublished_changes = true;
        if self.cluster.is_some() {
            self.unsent_slot_claims.push((slot, claim, is_open));
        }
    }

    /// Updates the roster and the forgotten ids that this node gossips.
    pub(super) fn set_membership(&mut self, membership: &Membership) {
        let roster = Some(membership.roster_id());
        self.has_unpublished_changes |= self.local_gossip_state.roster_id != roster
            || self.local_gossip_state.forgotten_nodes != membership.forgotten_nodes;
        self.local_gossip_state.roster_id = roster;
        self.local_gossip_state
            .forgotten_nodes
            .clone_from(&membership.forgotten_nodes);
        self.voters.clone_from(&membership.voters);
    }

    /// Withdraws this node from recoverable rooms, so that peers stop waiting for it.
    pub(super) fn announce_departure(&self) {
        if let Some((cluster, extension)) = &self.cluster {
            cluster.set_protocol_extension(None);
            extension.set_local_gossip_state(NodeGossipState {
                slot_claims: BTreeMap::new(),
                ..self.local_gossip_state.clone()
            });
            cluster.set_gossip_entries(self.local_gossip_state.to_departure_entries());
        }
    }

    /// Publishes changes of this node's state by gossip, and sends claim updates directly as well.
    pub(super) fn publish_local_state(&mut self) {
        if !std::mem::take(&mut self.has_unpublished_changes) {
            return;
        }
        let Some((cluster, extension)) = &self.cluster else {
            return;
        };
        extension.set_local_gossip_state(self.local_gossip_state.clone());
        cluster.set_gossip_entries(self.local_gossip_state.to_entries());
        if !self.unsent_slot_claims.is_empty() {
            let frame = links::encode_slot_claims(&std::mem::take(&mut self.unsent_slot_claims));
            for (name, _) in self.live_peers.values() {
                cluster.send_extension_frame(name, Priority::Normal, frame.clone());
            }
        }
    }
}

fn node_boot_from_gossip(node: &NodeGossipState) -> NodeBoot {
    NodeBoot {
        node_id: node.id,
        number: node.boot_number,
        previous_number: node.previous_boot_number,
    }
}
