//! PURE: what this node knows about its live peers. The core's view of the cluster is derived from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidings_cluster::{extension::PeerGossip, proto::NodeLifecycle};

use crate::{
    claims::{PeerSlotClaims, SlotOwnershipChange},
    gossip::{Availability, NodeGossipState},
    identity::{CloneCheckResult, CloneDetector, NodeBoot},
    slots::{
        ClockReading, ClusterView, EnabledRules, IdentityResetCause, NodeId, OwnershipClaim, Rule,
        SlotNo, SlotProtocol,
    },
};

/// A live peer, as gossip describes it. The description may be stale.
#[derive(Clone, Debug)]
pub(crate) struct LivePeer {
    pub(crate) name: Arc<str>,
    pub(crate) generation: u64,
    lifecycle: NodeLifecycle,
    pub(crate) state: NodeGossipState,
}

/// The live peers and their claims.
#[derive(Debug, Default)]
pub(crate) struct PeerTable {
    /// The boot that acts under each id.
    live_peers: BTreeMap<NodeId, LivePeer>,
    slot_claims: PeerSlotClaims,
    clone_detector: CloneDetector,
    clone_check: CloneCheckResult,
    enabled_rules: EnabledRules,
}

impl LivePeer {
    /// Returns `None` if the peer's entries are incomplete, or if it has left.
    pub(crate) fn from_gossip(gossip: &PeerGossip) -> Option<Self> {
        Some(Self {
            name: gossip.name.clone(),
            generation: gossip.generation,
            lifecycle: gossip.lifecycle,
            state: NodeGossipState::from_entries(&gossip.entries)?,
        })
    }

    /// Returns whether the peer is ready to hold slots.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.availability == Availability::Available && self.lifecycle == NodeLifecycle::Ready
    }

    /// Returns whether the peer is ready and its disk works.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_ready() && !self.state.has_bad_disk
    }
}

impl PeerTable {
    #[cfg(test)]
    pub(crate) fn with_rules(enabled_rules: EnabledRules) -> Self {
        Self {
            slot_claims: PeerSlotClaims::with_rules(enabled_rules),
            enabled_rules,
            ..Self::default()
        }
    }

    pub(crate) fn live_peers(&self) -> &BTreeMap<NodeId, LivePeer> {
        &self.live_peers
    }

    pub(crate) fn clone_check(&self) -> &CloneCheckResult {
        &self.clone_check
    }

    /// Returns the name under which messages reach a node, or `None` if they must be dropped.
    pub(crate) fn recipient_name(&self, id: NodeId) -> Option<&Arc<str>> {
        let peer = self.live_peers.get(&id)?;
        (!self.clone_check.is_own_id_duplicated).then_some(&peer.name)
    }

    /// Returns the number of peers among `voters` that are ready and whose disks work.
    pub(crate) fn healthy_count(&self, voters: &BTreeSet<NodeId>) -> u64 {
        let live = voters.iter().filter_map(|id| self.live_peers.get(id));
        live.filter(|it| it.is_healthy()).count() as u64
    }

    /// Passes on to the core the claims that a node has opened or closed and sent over a link.
    pub(crate) fn apply_claims_from_link(
        &mut self,
        core: &mut SlotProtocol,
        (node, boot): (NodeId, u64),
        claims: &[(SlotNo, OwnershipClaim, bool)],
        now_ms: u64,
    ) {
        apply_changes(
            core,
            self.slot_claims
                .apply_claims_from_link(node, boot, claims, now_ms),
        );
    }

    /// Replaces the live peers with gossip's, and updates the core. Returns the reason why this node
    /// needs a new identity, if it does.
    pub(crate) fn apply_gossip(
        &mut self,
        core: &mut SlotProtocol,
        own: &NodeGossipState,
        is_ready: bool,
        peers: Vec<LivePeer>,
        now: ClockReading,
    ) -> Option<IdentityResetCause> {
        let has_cloned_disk = self.accept_boots(own, peers, now.monotonic_ms);
        let (mut view, mut changes, mut forgotten) =
            (ClusterView::default(), Vec::new(), BTreeSet::new());
        add_live_node(
            &mut view,
            own,
            is_ready && !self.clone_check.is_own_id_duplicated,
        );
        for (id, peer) in &self.live_peers {
            let (state, boot) = (&peer.state, peer.state.boot_number);
            if state.availability == Availability::Withdrawn {
                // Running, but treated as dead, so that an opener does not wait for its promise.
                view.boot_number_by_node.insert(*id, boot);
                continue;
            }
            add_live_node(&mut view, state, peer.is_ready());
            changes.extend(self.slot_claims.reconcile_with_gossip(
                *id,
                boot,
                &state.slot_claims,
                now.monotonic_ms,
            ));
            forgotten.extend(&state.forgotten_nodes);
        }
        let voters = &core.membership().voters;
        let is_known = |id: &NodeId| self.live_peers.contains_key(id) || voters.contains(id);
        changes.extend(self.slot_claims.retain_nodes(is_known));

        core.update_cluster_view(view, now);
        apply_changes(core, changes);
        forgotten.iter().for_each(|id| core.forget_node(*id));
        match forgotten.contains(&own.id) {
            true => Some(IdentityResetCause::ForgottenByOperator),
            false => has_cloned_disk.then_some(IdentityResetCause::ClonedDisk),
        }
    }

    /// Keeps the peers that may use their ids. Returns whether this node runs on a copy of a disk.
    fn accept_boots(&mut self, own: &NodeGossipState, peers: Vec<LivePeer>, now_ms: u64) -> bool {
        let is_enabled = self.enabled_rules.is_enabled(Rule::DetectClonedDisk);
        let boots: Vec<NodeBoot> = peers.iter().map(|it| boot_of(&it.state)).collect();
        self.clone_check = self
            .clone_detector
            .check_live_boots(boot_of(own), &boots, now_ms);
        self.clone_check.is_own_id_duplicated &= is_enabled;
        let own_boot = (own.id, own.boot_number);
        let is_outdated = peers
            .iter()
            .any(|it| it.state.boots_with_outdated_disk.contains(&own_boot));
        let accepted = &self.clone_check.accepted_boots;
        self.live_peers = peers
            .into_iter()
            .filter(|it| accepted.get(&it.state.id) == Some(&it.state.boot_number))
            .map(|it| (it.state.id, it))
            .collect();
        (self.clone_check.is_local_node_clone || is_outdated) && is_enabled
    }
}

fn add_live_node(view: &mut ClusterView, node: &NodeGossipState, is_ready: bool) {
    view.live_nodes.insert(node.id);
    view.ready_nodes.extend(is_ready.then_some(node.id));
    view.boot_number_by_node.insert(node.id, node.boot_number);
    view.roster_by_node.insert(node.id, node.roster_id);
}

fn apply_changes(core: &mut SlotProtocol, changes: Vec<SlotOwnershipChange>) {
    for (node, slot, claim) in changes {
        core.on_ownership_claim(node, slot, claim);
    }
}

fn boot_of(node: &NodeGossipState) -> NodeBoot {
    NodeBoot {
        node_id: node.id,
        number: node.boot_number,
        previous_number: node.previous_boot_number,
    }
}
