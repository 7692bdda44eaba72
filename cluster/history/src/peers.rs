//! Connects the driver to the other nodes: reads their gossip, publishes this node's, and sends
//! messages.

mod batches;
mod link_reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_cluster::{
    Cluster,
    extension::{PeerGossip, Priority},
    founding::StoredRoster,
    proto::NodeLifecycle,
};
use tokio::sync::watch;

use super::{
    HistoryConfig,
    metrics::{RosterMember, RosterStatus},
    outbox::Outbox,
};
use crate::{
    gossip::{Availability, NodeGossipState},
    links::{self, HistoryLinkExtension, InboundHandler, SlotClaimUpdates},
    peer_table::{LivePeer, PeerTable},
    slots::{
        ClockReading, IdentityResetCause, Membership, NodeId, OwnershipClaim, SlotNo, SlotProtocol,
        StartMode,
    },
};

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
    pub(super) table: PeerTable,
    /// Name and generation of each peer that is alive, or was at some time during the handover.
    recent_peers: BTreeMap<NodeId, (Arc<str>, u64)>,
    /// Names of nodes that are alive or in the roster.
    known_node_names: BTreeMap<NodeId, Arc<str>>,
    is_local_node_ready: bool,
    /// Whether this node's id has changed since startup, so that open links may know only the old
    /// one.
    has_local_id_changed: bool,
    /// The nodes that count towards a quorum.
    voters: BTreeSet<NodeId>,
}

impl Peers {
    pub(super) fn new(config: &HistoryConfig, cluster: Option<(Cluster, InboundHandler)>) -> Self {
        let awaits_roster = config.start == StartMode::Member
            && config.membership.standing().is_none()
            && config.membership.stored_roster(config.node_id) == StoredRoster::Alone;
        let local_gossip_state = NodeGossipState {
            id: config.node_id,
            boot_number: config.boot_number,
            previous_boot_number: config.previous_boot_number,
            roster_id: config.membership.roster_id(),
            availability: match awaits_roster {
                true => Availability::Unavailable,
                false => Availability::Available,
            },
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
        self.table.healthy_count(&self.voters)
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
        id != self.local_gossip_state.id && self.table.clone_check().accepts_boot(id, boot)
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
            _ => self.table.live_peers().get(&id).map(|it| &it.name),
        }
    }

    /// Returns the status of the roster's members.
    pub(super) fn roster_status(&self, membership: &Membership, cluster_size: u64) -> RosterStatus {
        let nodes = membership.voters.iter().map(|id| RosterMember {
            id: *id,
            name: self.last_known_name(*id).cloned(),
            is_alive: self.is_local_node(*id) || self.table.live_peers().contains_key(id),
            is_ready: match self.table.live_peers().get(id) {
                Some(peer) => peer.is_ready(),
                None => self.is_local_node(*id) && self.is_local_node_ready(),
            },
        });
        RosterStatus {
            voters: nodes.collect(),
            cluster_size,
            quorum_size: cluster_size / 2 + 1,
            version: membership.roster_id().version,
            standing: membership.standing(),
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
        self.is_local_node_ready && !self.table.clone_check().is_own_id_duplicated
    }

    /// Returns whether the peers' gossip or this node's readiness has changed since the last poll.
    pub(super) fn needs_poll(&self) -> bool {
        let has_changed = |it: &watch::Receiver<_>| it.has_changed().unwrap_or(false);
        self.gossip_rx.as_ref().is_some_and(has_changed)
            || self.is_local_node_ready != self.can_hold_slots()
    }

    fn can_hold_slots(&self) -> bool {
        self.local_gossip_state.availability == Availability::Available
            && self
                .cluster
                .as_ref()
                .is_none_or(|(it, _)| it.lifecycle() == NodeLifecycle::Ready)
    }

    /// Reads the peers' gossip, and updates the core. Returns the reason why this node needs a new
    /// identity, if it does.
    pub(super) fn poll_gossip(
        &mut self,
        core: &mut SlotProtocol,
        now: ClockReading,
    ) -> Option<IdentityResetCause> {
        self.is_local_node_ready = self.can_hold_slots();
        // A link that was greeted just as the id changed may have missed the new id.
        self.announce_local_id();
        let gossip = self
            .gossip_rx
            .as_mut()
            .map(|it| it.borrow_and_update().clone())
            .unwrap_or_default();
        let peers: Vec<_> = gossip.iter().filter_map(LivePeer::from_gossip).collect();
        let own = &mut self.local_gossip_state;
        let reset_cause = self
            .table
            .apply_gossip(core, own, self.is_local_node_ready, peers, now);
        let outdated = &self.table.clone_check().boots_with_outdated_disk;
        self.has_unpublished_changes |= own.boots_with_outdated_disk != *outdated;
        own.boots_with_outdated_disk.clone_from(outdated);
        for node in self.departed_peers() {
            core.on_peer_departed(node);
        }

        let live = self.table.live_peers();
        self.outbox.retain_nodes(|id| live.contains_key(id));
        self.known_node_names
            .retain(|id, _| self.voters.contains(id));
        if core.handover_progress().is_none() {
            self.recent_peers.clear();
        }
        for (id, peer) in live {
            self.known_node_names.insert(*id, peer.name.clone());
            self.recent_peers
                .insert(*id, (peer.name.clone(), peer.generation));
        }
        reset_cause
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
        let roster = membership.roster_id();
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
            for peer in self.table.live_peers().values() {
                cluster.send_extension_frame(&peer.name, Priority::Normal, frame.clone());
            }
        }
    }
}
