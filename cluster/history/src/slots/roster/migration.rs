//! Migration from the *provisional* rosters of releases up to 0.4, which agreed on a roster only once
//! `cluster.size` nodes were ready. Such a roster is local to each node, and no longer changes. Its
//! voters agree on version 1 as soon as a majority of them is alive.
//!
//! Until then, a blank node gets no roster from them. A provisional voter with assignments never
//! adopts a roster that lacks it.

use std::collections::{BTreeMap, BTreeSet};

use tidings_cluster::founding::ClusterId;

use super::super::context::NodeContext;
use super::super::message::RosterPaxosPromise;
use super::super::{NodeId, SlotProtocol};
use super::{AgreedRoster, RosterId};

impl NodeContext {
    fn is_provisional_voter(&self) -> bool {
        self.membership.agreed_roster.is_none() && self.is_voter(self.node_id)
    }

    fn gossips_agreed_roster(&self, node: NodeId) -> bool {
        let roster = self.cluster_view.roster_by_node.get(&node);
        node != self.node_id && roster.is_some_and(|it| it.is_agreed())
    }

    /// Whether this node has no agreed roster, and is about to get one from another voter.
    pub(in super::super) fn has_missed_migration(&self) -> bool {
        let mut voters = self.membership.voters.iter();
        self.membership.agreed_roster.is_none() && voters.any(|it| self.gossips_agreed_roster(*it))
    }

    /// Returns the nodes that must all accept version 1. They include those that only another node's
    /// provisional roster lists.
    pub(super) fn migration_acceptors(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.live_nodes();
        nodes.retain(|it| !self.gossips_agreed_roster(*it));
        nodes
    }

    /// Whether this node should propose version 1. Every voter does, wherever it ranks.
    pub(super) fn is_migration_due(&self) -> bool {
        self.is_provisional_voter()
            && !self.is_standalone
            && self.has_live_majority()
            && !self.has_missed_migration()
    }
}

impl SlotProtocol {
    /// Builds version 1 from every node that is in any provisional roster or holds a slot. Returns
    /// `None` unless a majority of them has promised.
    pub(super) fn build_migrated_roster(
        &mut self,
        promises: &BTreeMap<NodeId, RosterPaxosPromise>,
        epoch_counter_floor: u64,
    ) -> Option<AgreedRoster> {
        let context = &mut self.node_context;
        let listed = promises.values().flat_map(|promise| &promise.voters);
        let assignments = self.replicas.iter().flat_map(|it| &it.replica_assignment);
        let holders = assignments.flat_map(|assignment| &assignment.replica_set);
        let voters: BTreeSet<NodeId> = listed.chain(holders).copied().collect();
        let voters = &voters - &context.membership.forgotten_nodes;
        let present = voters.iter().filter(|node| promises.contains_key(node));
        if present.count() <= voters.len() / 2 {
            return None;
        }
        Some(AgreedRoster {
            id: RosterId {
                random_cluster_id: ClusterId::from_random(context.next_random()).0,
                version: 1,
            },
            cluster_created_at_ms: context.now.wall_clock_ms,
            voters,
            epoch_counter_floor,
        })
    }

    /// Whether a roster was agreed without this node's provisional roster. This node's assignments were
    /// then stored by another quorum, and must not compete with that cluster's.
    pub(super) fn was_left_out_of(&self, roster: &AgreedRoster) -> bool {
        let context = &self.node_context;
        let mut replicas = self.replicas.iter();
        context.is_provisional_voter()
            && !roster.voters.contains(&context.node_id)
            && replicas.any(|it| it.replica_assignment.is_some())
    }
}
