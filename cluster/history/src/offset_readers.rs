//! PURE: decides whether clients may get compact offsets, which they can present at any member.

use std::collections::BTreeSet;

use crate::{
    compat::Capability,
    gossip::NodeGossipState,
    slots::{Membership, NodeId},
};

/// The running nodes and dead voters that had [`Capability::CompactOffsets`] when this process last
/// saw them. It is not stored, because a voter may be downgraded while this node is down.
#[derive(Debug, Default)]
pub(crate) struct OffsetReaders(BTreeSet<NodeId>);

impl OffsetReaders {
    /// Takes the running nodes, including this one. Returns whether all members are known to read
    /// compact offsets.
    pub(crate) fn update<'a>(
        &mut self,
        running: impl IntoIterator<Item = &'a NodeGossipState>,
        membership: &Membership,
        cluster_size: u64,
    ) -> bool {
        let roster = membership.roster_id();
        let (mut has_old_node, mut is_roster_outdated) = (false, false);
        self.0.retain(|id| membership.voters.contains(id));
        for node in running {
            is_roster_outdated |= node.roster_id.is_some_and(|it| it.supersedes(roster));
            if node.capabilities.contains(&Capability::CompactOffsets) {
                self.0.insert(node.id);
            } else {
                self.0.remove(&node.id);
                has_old_node = true;
            }
        }
        // A provisional roster lists only the nodes that this one has met.
        let knows_all_voters =
            !is_roster_outdated && (roster.is_agreed() || self.0.len() as u64 >= cluster_size);
        knows_all_voters && !has_old_node && membership.voters.is_subset(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{compat::own_capabilities, slots::AgreedRoster};

    fn new(id: u64) -> NodeGossipState {
        NodeGossipState {
            capabilities: own_capabilities(),
            ..old(id)
        }
    }

    fn old(id: u64) -> NodeGossipState {
        NodeGossipState {
            id: NodeId(id),
            ..NodeGossipState::default()
        }
    }

    fn agreed(voter_count: u64) -> Membership {
        let mut roster = AgreedRoster::default();
        roster.id.version = 1;
        Membership {
            voters: (1..=voter_count).map(NodeId).collect(),
            agreed_roster: Some(roster),
            ..Membership::default()
        }
    }

    #[test]
    fn dead_voter_counts_as_it_was_last_seen() {
        let mut readers = OffsetReaders::default();
        for (step, others, expected) in [
            ("not seen since the start", vec![], false),
            ("old", vec![old(3)], false),
            ("old and dead, beside a newcomer", vec![new(4)], false),
            ("upgraded", vec![new(3)], true),
            ("upgraded and dead", vec![], true),
            ("an old node joins", vec![new(3), old(4)], false),
            ("it leaves before it votes", vec![new(3)], true),
            ("downgraded", vec![old(3)], false),
            ("downgraded and dead", vec![], false),
        ] {
            let running = [vec![new(1), new(2)], others].concat();
            assert_eq!(readers.update(&running, &agreed(3), 3), expected, "{step}");
        }
        assert!(readers.update(&[new(1), new(2)], &agreed(2), 3));
    }

    #[test]
    fn newcomer_waits_until_it_knows_the_voters() {
        let (mut readers, provisional) = (OffsetReaders::default(), Membership::default());
        assert!(readers.update(&[new(1)], &provisional, 1));
        assert!(!readers.update(&[new(1), new(2)], &provisional, 3));
        let member = NodeGossipState {
            roster_id: Some(agreed(3).roster_id()),
            ..new(2)
        };
        assert!(!readers.update(&[new(1), member], &provisional, 1));
    }
}
