//! PURE: tracks which slots the other nodes claim to own.
//!
//! Claims arrive over links, which is fast but lossy, and by gossip, which is slow but reliable.
//! Either source may lag behind the other. Within one boot a node opens a slot in increasing
//! epochs, so the higher epoch is always the newer claim, and a closed epoch stays closed.

use std::collections::BTreeMap;

use crate::slots::{NodeId, OwnershipClaim, SlotNo};

/// Time for which a claim received over a link may be absent from gossip. After that, its close
/// message is assumed to be lost.
const GOSSIP_GRACE_MS: u64 = 5000;

/// A node's most recent claim on one slot.
#[derive(Clone, Copy, Debug)]
struct LatestClaim {
    claim: OwnershipClaim,
    is_open: bool,
    is_gossiped: bool,
    received_at_ms: u64,
}

/// The claims of one boot of a node.
#[derive(Debug, Default)]
struct NodeClaims {
    boot: u64,
    slots: BTreeMap<SlotNo, LatestClaim>,
}

/// A change of ownership: the node now owns the slot with this claim, or no longer owns it
/// (`None`).
pub(super) type ClaimChange = (NodeId, SlotNo, Option<OwnershipClaim>);

/// The claims of all other nodes.
#[derive(Debug, Default)]
pub(super) struct Claims {
    by_node: BTreeMap<NodeId, NodeClaims>,
}

impl Claims {
    /// Applies claims that a node opened or closed and sent over a link. Returns the changes.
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

    /// Reconciles a node's claims with the complete set from gossip, and returns the changes.
    /// `boot` is the boot that is accepted for the node's id.
    pub(super) fn on_gossip_claims(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &BTreeMap<SlotNo, OwnershipClaim>,
        now_ms: u64,
    ) -> Vec<ClaimChange> {
        let mut changed = Vec::new();
        // A clone has a later boot, and its claims may have arrived before gossip exposed it.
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

    /// Drops the claims of every node for which `keep` returns false, and returns the changes.
    pub(super) fn retain(&mut self, keep: impl Fn(&NodeId) -> bool) -> Vec<ClaimChange> {
        let gone = self.by_node.iter().filter(|(node, _)| !keep(node));
        let ended = gone.flat_map(|(node, node_claims)| {
            node_claims.slots.keys().map(|slot| (*node, *slot, None))
        });
        let ended = ended.collect();
        self.by_node.retain(|node, _| keep(node));
        ended
    }

    /// Returns a node's claims for `boot`, or `None` if a later boot is known.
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
    /// Closes all claims and starts tracking another boot.
    fn reset_to_boot(&mut self, node: NodeId, boot: u64, changed: &mut Vec<ClaimChange>) {
        let open = self.slots.iter().filter(|(_, claim)| claim.is_open);
        changed.extend(open.map(|(slot, _)| (node, *slot, None)));
        let slots = BTreeMap::new();
        *self = NodeClaims { boot, slots };
    }

    /// Records a claim unless it is stale. If ownership changed, returns `Some` with the claim that
    /// is now open, if any.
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
        // The close message is lost for a claim that gossip never carried.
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
        // After a restart, the counter of an abandoned epoch may be reused.
        let opened = claims.on_link_claims(NODE, 2, &[(3, claim(5), true)], 3);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
    }
}
