//! A node's first roster. [`tidings_cluster::founding`] decides which cluster the node belongs to.

use tidings_cluster::founding::{ClusterId, Standing, StoredRoster};

use super::super::{EpochId, NodeId, ReplicaAssignment, SlotProtocol, StoredSlot};
use super::{AgreedRoster, Membership, RosterId};

/// An epoch below all that a node opens, and so in no log.
const LOST_EPOCH: EpochId = EpochId {
    counter: 0,
    random_tiebreaker: 1,
};

/// How a starting node gets its roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// The node has no cluster key. It is its own only voter, unless it has stored an agreed roster.
    Standalone {
        /// Whether there may have been events that the store does not know of.
        has_lost_history: bool,
    },
    /// The node is the only voter of its cluster's first roster.
    Founder {
        /// The cluster's id.
        id: ClusterId,
        /// Whether there may have been events that the store does not know of.
        has_lost_history: bool,
    },
    /// The node has joined a cluster, or is blank. It has stored its roster, or waits for one.
    Member,
}

/// Returns whether a store has an agreed roster, or a log that has ever had an entry.
pub fn has_history(membership: &Membership, slots: &[StoredSlot]) -> bool {
    membership.agreed_roster.is_some()
        || slots
            .iter()
            .any(|it| it.log.end_seq > 0 || !it.log.entries.is_empty())
}

impl Membership {
    /// Returns what this membership, stored by the node `own`, says about the node's cluster.
    pub fn stored_roster(&self, own: NodeId) -> StoredRoster {
        let is_own = |node: &NodeId| *node == own;
        match &self.agreed_roster {
            None if self.voters.iter().all(is_own) => StoredRoster::Alone,
            None => StoredRoster::Provisional,
            Some(roster)
                if roster.is_new()
                    && roster.voters.iter().all(is_own)
                    && self.accepted_proposal.is_none() =>
            {
                StoredRoster::Alone
            }
            Some(roster) => StoredRoster::Shared(roster.cluster_id()),
        }
    }

    /// Returns the standing that the agreed roster gives a node, if there is one.
    pub fn standing(&self) -> Option<Standing> {
        let roster = self.agreed_roster.as_ref()?;
        Some(Standing::Member {
            id: roster.cluster_id(),
            is_new: roster.is_new(),
        })
    }
}

impl AgreedRoster {
    fn cluster_id(&self) -> ClusterId {
        ClusterId(self.id.random_cluster_id)
    }

    /// Whether the founder is the only voter that the cluster has had.
    fn is_new(&self) -> bool {
        self.id.version == 1 && self.voters.len() == 1
    }
}

impl SlotProtocol {
    /// Prepares the roster for this run. Call it after `load_membership`, before any input.
    pub(crate) fn start_as(&mut self, mode: StartMode, wall_ms: u64) {
        match mode {
            StartMode::Standalone { has_lost_history } => {
                let context = &mut self.node_context;
                context.is_standalone = true;
                if context.membership.agreed_roster.is_none()
                    && context.membership.voters.insert(context.node_id)
                {
                    context.recompute_slot_placement();
                    context.store_membership(None);
                }
                if has_lost_history {
                    self.assign_lost_epochs();
                }
            }
            StartMode::Founder {
                id,
                has_lost_history,
            } => self.found_cluster(id, has_lost_history, wall_ms),
            StartMode::Member => self.drop_standalone_past(),
        }
    }

    /// Makes this node the only voter of a new cluster, unless it has shared a roster with another.
    pub(crate) fn found_cluster(&mut self, id: ClusterId, has_lost_history: bool, wall_ms: u64) {
        assert!(id.0 < ClusterId::LIMIT, "the id {id} cannot be encoded");
        let context = &mut self.node_context;
        if context.membership.stored_roster(context.node_id) != StoredRoster::Alone {
            return;
        }
        context.is_idle = false;
        let agreed = context.membership.agreed_roster.as_ref();
        if agreed.map(AgreedRoster::cluster_id) != Some(id) {
            let roster = AgreedRoster {
                id: RosterId {
                    random_cluster_id: id.0,
                    version: 1,
                },
                cluster_created_at_ms: wall_ms,
                voters: [context.node_id].into(),
                epoch_counter_floor: 0,
            };
            self.adopt_roster(roster);
        }
        if has_lost_history {
            self.assign_lost_epochs();
        }
    }

    /// Makes this node the only voter if all voters are forgotten, so that none is left to agree on a
    /// successor, and it is the first of the ready nodes.
    pub(super) fn succeed_forgotten_voters(&mut self) {
        let context = &self.node_context;
        let agreed = context.membership.agreed_roster.as_ref();
        let Some(roster) = agreed.filter(|_| context.membership.voters.is_empty()) else {
            return;
        };
        let view = &context.cluster_view;
        let mut rosters = view.roster_by_node.values();
        if rosters.any(|it| it.supersedes(roster.id))
            || context.eligible_slot_holders().first() != Some(&context.node_id)
        {
            return;
        }
        let next = AgreedRoster {
            id: roster.id.next_version(),
            voters: [context.node_id].into(),
            ..roster.clone()
        };
        // In this order, because the new voter may open its slots at once.
        self.assign_lost_epochs();
        self.adopt_roster(next);
    }

    /// Gives each slot without an assignment one that no log satisfies. Rule *base* then starts its log
    /// above 0, and rule *transfer* tells all later voters.
    fn assign_lost_epochs(&mut self) {
        let context = &mut self.node_context;
        for replica in &mut self.replicas {
            let assignment = ReplicaAssignment {
                epoch: LOST_EPOCH,
                replica_set: vec![context.node_id],
            };
            replica.store_assignment_if_newer(assignment, context);
        }
    }

    /// Drops what an unused store has from running alone. Its assignments and empty logs would compete
    /// with those of the cluster that it joins.
    fn drop_standalone_past(&mut self) {
        let context = &mut self.node_context;
        let membership = &mut context.membership;
        if membership.agreed_roster.is_some()
            || membership.stored_roster(context.node_id) != StoredRoster::Alone
        {
            return;
        }
        if membership.voters.remove(&context.node_id) {
            context.recompute_slot_placement();
            context.store_membership(None);
        }
        for replica in &mut self.replicas {
            if replica.replica_assignment.is_some() {
                replica.drop_assignment(context);
            }
            if replica.log.epoch_chain.last_epoch().is_some() {
                replica.discard_log(context);
            }
        }
    }
}
