//! Rule *grace*: a node whose peers fall silent waits for them before it continues without a quorum.
//! Whatever it accepted meanwhile would be lost when they return.

use std::collections::BTreeMap;

use tidings_cluster::proto::{MIN_VOTERS_TO_AWAIT_QUORUM, QUORUM_WAIT_MS};

use super::context::NodeContext;
use super::{ClusterView, NodeId, Rule, SlotProtocol};

/// Time for which the grace period lasts beyond the return of a quorum. Peers return one by one, and
/// until then a slot's owner may be missing.
const REJOIN_TIME_MS: u64 = 3000;

/// Tracks the loss of the quorum.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage {
    /// Nodes that disappeared without notice, each with the end of its grace period.
    silent_nodes: BTreeMap<NodeId, u64>,
    /// Whether there is no quorum, and the node still waits for one.
    pub(super) awaits_quorum: bool,
    rejoining_until_ms: u64,
    lacks_quorum: bool,
    /// End of the longer wait of a node that requires a quorum. It begins with the loss of the quorum,
    /// or with the node's start.
    required_quorum_wait_until_ms: u64,
}

impl NodeContext {
    /// Starts the grace period of the nodes that were ready and are missing from the `next` view.
    pub(super) fn note_silent_nodes(&mut self, next: &ClusterView) {
        let until_ms = self.now.monotonic_ms + self.settings.grace_period_ms;
        let silent = &mut self.outage.silent_nodes;
        silent.extend(
            self.cluster_view
                .ready_nodes
                .iter()
                .map(|node| (*node, until_ms)),
        );
        silent.retain(|node, _| !next.boot_number_by_node.contains_key(node));
    }

    pub(super) fn update_outage(&mut self) {
        let now_ms = self.now.monotonic_ms;
        self.outage
            .silent_nodes
            .retain(|_, until_ms| now_ms < *until_ms);
        let silent = self.outage.silent_nodes.keys();
        let voter_count =
            self.live_voter_count + silent.filter(|it| self.is_voter(**it)).count() as u64;
        if self.outage.awaits_quorum && self.has_quorum() {
            self.outage.rejoining_until_ms = now_ms + REJOIN_TIME_MS;
        }
        if !self.has_quorum() && !self.outage.lacks_quorum {
            // A peer that returns just in time is not seen at once.
            self.outage.required_quorum_wait_until_ms = now_ms + QUORUM_WAIT_MS + REJOIN_TIME_MS;
        }
        self.outage.lacks_quorum = !self.has_quorum();
        // With two nodes, no majority can continue elsewhere.
        let size = self.cluster_size();
        let awaits_silent_nodes = size > 2 && voter_count > size / 2;
        self.outage.awaits_quorum =
            self.outage.lacks_quorum && (awaits_silent_nodes || self.defers_resets());
    }

    /// Returns whether emits are rejected without a quorum. One node of two never has one.
    pub(super) fn requires_quorum(&self) -> bool {
        let has_majority_to_spare = self.cluster_size() >= MIN_VOTERS_TO_AWAIT_QUORUM as u64;
        self.settings
            .requires_quorum
            .unwrap_or(has_majority_to_spare)
    }

    /// Returns whether a slot waits for its replicas instead of starting an empty history, which could
    /// take no emit anyway. This outlasts the quorum's return, because a quorum may lack both replicas.
    pub(super) fn defers_resets(&self) -> bool {
        self.requires_quorum()
            && self.settings.grace_period_ms > 0
            && self.membership.voters.len() >= MIN_VOTERS_TO_AWAIT_QUORUM
            && self.now.monotonic_ms < self.outage.required_quorum_wait_until_ms
            && self.enabled_rules.is_enabled(Rule::AwaitRequiredQuorum)
    }

    /// Returns whether a node has disappeared so recently that it may be in a short outage.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.outage.silent_nodes.contains_key(&node)
    }

    /// Returns whether opening a slot and accepting an emit need a quorum for now.
    pub(super) fn is_in_grace_period(&self) -> bool {
        self.outage.awaits_quorum || self.now.monotonic_ms < self.outage.rejoining_until_ms
    }
}

impl SlotProtocol {
    /// Stops waiting for a peer that has announced its shutdown.
    pub(crate) fn on_peer_departed(&mut self, node: NodeId) {
        self.dismiss_successor(node);
        self.node_context.outage.silent_nodes.remove(&node);
        self.node_context.update_outage();
    }
}
