//! PURE: which node owns which slot, as the other nodes claim. Claims on links come at once, those
//! by gossip late but surely.
//!
//! Both are about the same node, and either may be behind the other. The epochs that one start of a
//! node opens a slot in rise, so the higher epoch is the later word, and a closed one stays closed.

use std::collections::BTreeMap;

use crate::slots::{NodeId, OwnershipClaim, SlotNo};

/// How long a claim that was heard directly may be missing from gossip: its end was lost.
const GOSSIP_GRACE_MS: u64 = 5000;

/// What one node said last of one slot.
#[derive(Clone, Copy, Debug)]
struct LatestClaim {
    claim: OwnershipClaim,
    is_open: bool,
    is_gossiped: bool,
    received_at_ms: u64,
}

/// A node's claims since one of its starts.
#[derive(Debug, Default)]
struct NodeClaims {
    boot: u64,
    slots: BTreeMap<SlotNo, LatestClaim>,
}

/// What is new: the node owns the slot in this epoch, or does not own it.
pub(super) type ClaimChange = (NodeId, SlotNo, Option<OwnershipClaim>);

/// All claims of other nodes.
#[derive(Debug, Default)]
pub(super) struct Claims {
    by_node: BTreeMap<NodeId, NodeClaims>,
}

impl Claims {
    /// A node said that it owns slots, or that it does not any more.
    pub(super) fn on_link_claims(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &[(SlotNo, OwnershipClaim, bool)],
        now_ms: u64,
    ) -> Vec<ClaimChange> {
        let mut changed = Vec::new();
        if let Some(node_claims) = self.by_node(node, boot, &mut changed) {
            for (slot, claim, is_open) in claims {
                let change = node_claims.update(*slot, *claim, *is_open, now_ms);
                changed.extend(change.map(|claim| (node, *slot, claim)));
            }
        }
        changed
    }

    /// All that a node owns, by gossip. `boot` is the one that acts under its id.
    pub(super) fn on_gossip_claims(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &BTreeMap<SlotNo, OwnershipClaim>,
        now_ms: u64,
    ) -> Vec<ClaimChange> {
        let mut changed = Vec::new();
        // A clone has a later boot, and may have been heard before gossip told the two apart.
        if let Some(node_claims) = self
            .by_node
            .get_mut(&node)
            .filter(|node_claims| node_claims.boot > boot)
        {
            node_claims.reset_to_boot(node, boot, &mut changed);
        }
        if let Some(node_claims) = self.by_node(node, boot, &mut changed) {
            for (slot, claim) in claims {
                let change = node_claims.update(*slot, *claim, true, now_ms);
                changed.extend(change.map(|claim| (node, *slot, claim)));
                if let Some(latest) = node_claims
                    .slots
                    .get_mut(slot)
                    .filter(|it| it.claim == *claim)
                {
                    latest.is_gossiped = true;
                }
            }
            for (slot, claim) in &mut node_claims.slots {
                let is_expired =
                    claim.is_gossiped || now_ms >= claim.received_at_ms + GOSSIP_GRACE_MS;
                if claim.is_open && is_expired && !claims.contains_key(slot) {
                    claim.is_open = false;
                    changed.push((node, *slot, None));
                }
            }
        }
        changed
    }

    /// Drops the claims of all other nodes than those to `keep`.
    pub(super) fn retain(&mut self, keep: impl Fn(&NodeId) -> bool) -> Vec<ClaimChange> {
        let gone = self.by_node.iter().filter(|(node, _)| !keep(node));
        let ended = gone.flat_map(|(node, node_claims)| {
            node_claims.slots.keys().map(|slot| (*node, *slot, None))
        });
        let ended = ended.collect();
        self.by_node.retain(|node, _| keep(node));
        ended
    }

    /// The claims of a node's latest start; none if this is an earlier one.
    fn by_node(
        &mut self,
        node: NodeId,
        boot: u64,
        changed: &mut Vec<ClaimChange>,
    ) -> Option<&mut NodeClaims> {
        let node_claims = self.by_node.entry(node).or_default();
        if node_claims.boot < boot {
            node_claims.reset_to_boot(node, boot, changed);
        }
        (node_claims.boot == boot).then_some(node_claims)
    }
}

impl NodeClaims {
    /// Ends all claims, and takes those of another boot from now on.
    fn reset_to_boot(&mut self, node: NodeId, boot: u64, changed: &mut Vec<ClaimChange>) {
        let open = self.slots.iter().filter(|(_, claim)| claim.is_open);
        changed.extend(open.map(|(slot, _)| (node, *slot, None)));
        let slots = BTreeMap::new();
        *self = NodeClaims { boot, slots };
    }

    /// Some if this is news: which epoch is open, if any.
    fn update(
        &mut self,
        slot: SlotNo,
        claim: OwnershipClaim,
        is_open: bool,
        now_ms: u64,
    ) -> Option<Option<OwnershipClaim>> {
        let known = self.slots.get(&slot);
        let is_newer = known.is_none_or(|known| {
            let is_closing = known.is_open && !is_open;
            known.claim.epoch < claim.epoch || (known.claim.epoch == claim.epoch && is_closing)
        });
        if !is_newer {
            return None;
        }
        let was_open = known.is_some_and(|known| known.is_open);
        let latest = LatestClaim {
            claim,
            is_open,
            is_gossiped: false,
            received_at_ms: now_ms,
        };
        self.slots.insert(slot, latest);
        (is_open || was_open).then_some(is_open.then_some(claim))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::EpochId;

    const NODE: NodeId = NodeId(7);

    fn claim(counter: u64) -> OwnershipClaim {
        let (quorum_committed, epoch) = (true, EpochId { counter, random: 1 });
        OwnershipClaim {
            quorum_committed,
            epoch,
        }
    }

    fn claim_map(claims: &[(SlotNo, u64)]) -> BTreeMap<SlotNo, OwnershipClaim> {
        claims
            .iter()
            .map(|(slot, it)| (*slot, claim(*it)))
            .collect()
    }

    #[test]
    fn stale_gossip_does_not_override_link_claims() {
        let mut claims = Claims::default();
        let opened = claims.on_link_claims(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
        assert_eq!(claims.on_gossip_claims(NODE, 1, &claim_map(&[]), 100), []);
        assert_eq!(
            claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 4)]), 200),
            []
        );
        let closed = claims.on_link_claims(NODE, 1, &[(3, claim(5), false)], 300);
        assert_eq!(closed, [(NODE, 3, None)]);
        assert_eq!(
            claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 5)]), 400),
            []
        );
        let opened = claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 6)]), 500);
        assert_eq!(opened, [(NODE, 3, Some(claim(6)))]);
    }

    #[test]
    fn gossip_repairs_lost_link_messages() {
        let mut claims = Claims::default();
        claims.on_link_claims(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(
            claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 5)]), 100),
            []
        );
        let closed = claims.on_gossip_claims(NODE, 1, &claim_map(&[]), 200);
        assert_eq!(closed, [(NODE, 3, None)]);
        // The end of one that gossip never had was lost.
        claims.on_link_claims(NODE, 1, &[(4, claim(5), true)], 300);
        let closed = claims.on_gossip_claims(NODE, 1, &claim_map(&[]), 300 + GOSSIP_GRACE_MS);
        assert_eq!(closed, [(NODE, 4, None)]);
    }

    #[test]
    fn departed_node_claims_are_dropped_and_reported_again_on_return() {
        let mut claims = Claims::default();
        claims.on_link_claims(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(claims.retain(|node| *node != NODE), [(NODE, 3, None)]);
        let back = claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 5)]), 1);
        assert_eq!(back, [(NODE, 3, Some(claim(5)))]);
    }

    #[test]
    fn clone_seen_first_does_not_hide_original() {
        let mut claims = Claims::default();
        claims.on_link_claims(NODE, 2, &[], 0);
        let opened = claims.on_gossip_claims(NODE, 1, &claim_map(&[(3, 5)]), 1);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
        let closed = claims.on_link_claims(NODE, 1, &[(3, claim(5), false)], 2);
        assert_eq!(closed, [(NODE, 3, None)]);
    }

    #[test]
    fn restart_invalidates_all_claims() {
        let mut claims = Claims::default();
        claims.on_link_claims(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(
            claims.on_gossip_claims(NODE, 2, &claim_map(&[]), 1),
            [(NODE, 3, None)]
        );
        assert_eq!(
            claims.on_link_claims(NODE, 1, &[(3, claim(9), true)], 2),
            []
        );
        // The number of an epoch that was given up may be used again.
        let opened = claims.on_link_claims(NODE, 2, &[(3, claim(5), true)], 3);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
    }
}
