//! PURE: tracks which slots the other nodes claim to own.
//!
//! Claims arrive over links, which is fast but lossy, and by gossip, which is slow but reliable.
//! Either source may lag behind the other. Within one boot a node opens a slot in increasing
//! epochs, so the higher epoch is always the newer claim, and a closed epoch stays closed.

use std::collections::BTreeMap;

use crate::slots::{NodeId, OwnershipClaim, SlotNo};

/// Time for which a claim received over a link may be absent from gossip. After that, its close
/// message is assumed to be lost.
const CLAIM_GOSSIP_GRACE_MS: u64 = 5000;

/// A node's most recent claim on one slot.
#[derive(Clone, Copy, Debug)]
struct LatestOwnershipClaim {
    claim: OwnershipClaim,
    is_active: bool,
    is_seen_in_gossip: bool,
    received_at_ms: u64,
}

/// The slot ownership claims that a node has made since its process last started.
#[derive(Debug, Default)]
struct NodeSlotClaims {
    boot_number: u64,
    latest_by_slot: BTreeMap<SlotNo, LatestOwnershipClaim>,
}

/// A change of ownership: the node now owns the slot with this claim, or no longer owns it
/// (`None`).
pub(super) type SlotOwnershipChange = (NodeId, SlotNo, Option<OwnershipClaim>);

/// The slot ownership claims of all other nodes.
#[derive(Debug, Default)]
pub(super) struct PeerSlotClaims {
    claims_of_node: BTreeMap<NodeId, NodeSlotClaims>,
}

impl PeerSlotClaims {
    /// Applies claims that a node opened or closed and sent over a link. Returns the changes.
    pub(super) fn apply_claims_from_link(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &[(SlotNo, OwnershipClaim, bool)],
        now_ms: u64,
    ) -> Vec<SlotOwnershipChange> {
        let mut changed = Vec::new();
        if let Some(node_claims) = self.claims_of_node(node, boot, &mut changed) {
            for (slot, claim, is_open) in claims {
                let change = node_claims.record_claim(*slot, *claim, *is_open, now_ms);
                changed.extend(change.map(|claim| (node, *slot, claim)));
            }
        }
        changed
    }

    /// Reconciles a node's claims with the complete set from gossip, and returns the changes.
    /// `boot` is the boot that is accepted for the node's id.
    pub(super) fn reconcile_with_gossip(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &BTreeMap<SlotNo, OwnershipClaim>,
        now_ms: u64,
    ) -> Vec<SlotOwnershipChange> {
        let mut changed = Vec::new();
        // A clone has a later boot, and its claims may have arrived before gossip exposed it.
        if let Some(node_claims) = self
            .claims_of_node
            .get_mut(&node)
            .filter(|node_claims| node_claims.boot_number > boot)
        {
            node_claims.reset_for_new_boot(node, boot, &mut changed);
        }
        if let Some(node_claims) = self.claims_of_node(node, boot, &mut changed) {
            for (slot, claim) in claims {
                let change = node_claims.record_claim(*slot, *claim, true, now_ms);
                changed.extend(change.map(|claim| (node, *slot, claim)));
                if let Some(latest) = node_claims
                    .latest_by_slot
                    .get_mut(slot)
                    .filter(|it| it.claim == *claim)
                {
                    latest.is_seen_in_gossip = true;
                }
            }
            for (slot, claim) in &mut node_claims.latest_by_slot {
                let is_expired = claim.is_seen_in_gossip
                    || now_ms >= claim.received_at_ms + CLAIM_GOSSIP_GRACE_MS;
                if claim.is_active && is_expired && !claims.contains_key(slot) {
                    claim.is_active = false;
                    changed.push((node, *slot, None));
                }
            }
        }
        changed
    }

    /// Drops the claims of every node for which `keep` returns false, and returns the changes.
    pub(super) fn retain_nodes(
        &mut self,
        keep: impl Fn(&NodeId) -> bool,
    ) -> Vec<SlotOwnershipChange> {
        let gone = self.claims_of_node.iter().filter(|(node, _)| !keep(node));
        let ended = gone.flat_map(|(node, node_claims)| {
            node_claims
                .latest_by_slot
                .keys()
                .map(|slot| (*node, *slot, None))
        });
        let ended = ended.collect();
        self.claims_of_node.retain(|node, _| keep(node));
        ended
    }

    /// Returns a node's claims for `boot`, or `None` if a later boot is known. Claims of an earlier
    /// boot are closed first, and added to `changed`.
    fn claims_of_node(
        &mut self,
        node: NodeId,
        boot: u64,
        changed: &mut Vec<SlotOwnershipChange>,
    ) -> Option<&mut NodeSlotClaims> {
        let node_claims = self.claims_of_node.entry(node).or_default();
        if node_claims.boot_number < boot {
            node_claims.reset_for_new_boot(node, boot, changed);
        }
        (node_claims.boot_number == boot).then_some(node_claims)
    }
}

impl NodeSlotClaims {
    /// Closes all claims and starts tracking another boot.
    fn reset_for_new_boot(
        &mut self,
        node: NodeId,
        boot_number: u64,
        changed: &mut Vec<SlotOwnershipChange>,
    ) {
        let open = self
            .latest_by_slot
            .iter()
            .filter(|(_, claim)| claim.is_active);
        changed.extend(open.map(|(slot, _)| (node, *slot, None)));
        let latest_by_slot = BTreeMap::new();
        *self = NodeSlotClaims {
            boot_number,
            latest_by_slot,
        };
    }

    /// Records a claim unless it is stale. If ownership changed, returns `Some` with the claim that
    /// is now open, if any.
    fn record_claim(
        &mut self,
        slot: SlotNo,
        claim: OwnershipClaim,
        is_active: bool,
        now_ms: u64,
    ) -> Option<Option<OwnershipClaim>> {
        let known = self.latest_by_slot.get(&slot);
        let is_newer = known.is_none_or(|known| {
            let is_closing = known.is_active && !is_active;
            known.claim.epoch < claim.epoch || (known.claim.epoch == claim.epoch && is_closing)
        });
        if !is_newer {
            return None;
        }
        let was_open = known.is_some_and(|known| known.is_active);
        let latest = LatestOwnershipClaim {
            claim,
            is_active,
            is_seen_in_gossip: false,
            received_at_ms: now_ms,
        };
        self.latest_by_slot.insert(slot, latest);
        (is_active || was_open).then_some(is_active.then_some(claim))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::EpochId;

    const PEER_ID: NodeId = NodeId(7);

    fn ownership_claim(counter: u64) -> OwnershipClaim {
        let (quorum_committed, epoch) = (
            true,
            EpochId {
                counter,
                random_tiebreaker: 1,
            },
        );
        OwnershipClaim {
            quorum_committed,
            epoch,
        }
    }

    fn claims_by_slot(claims: &[(SlotNo, u64)]) -> BTreeMap<SlotNo, OwnershipClaim> {
        claims
            .iter()
            .map(|(slot, it)| (*slot, ownership_claim(*it)))
            .collect()
    }

    #[test]
    fn stale_gossip_does_not_override_link_claims() {
        let mut claims = PeerSlotClaims::default();
        let opened = claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), true)], 0);
        assert_eq!(opened, [(PEER_ID, 3, Some(ownership_claim(5)))]);
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[]), 100),
            []
        );
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 4)]), 200),
            []
        );
        let closed =
            claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), false)], 300);
        assert_eq!(closed, [(PEER_ID, 3, None)]);
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 5)]), 400),
            []
        );
        let opened = claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 6)]), 500);
        assert_eq!(opened, [(PEER_ID, 3, Some(ownership_claim(6)))]);
    }

    #[test]
    fn gossip_repairs_lost_link_messages() {
        let mut claims = PeerSlotClaims::default();
        claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), true)], 0);
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 5)]), 100),
            []
        );
        let closed = claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[]), 200);
        assert_eq!(closed, [(PEER_ID, 3, None)]);
        // The close message is lost for a claim that gossip never carried.
        claims.apply_claims_from_link(PEER_ID, 1, &[(4, ownership_claim(5), true)], 300);
        let closed = claims.reconcile_with_gossip(
            PEER_ID,
            1,
            &claims_by_slot(&[]),
            300 + CLAIM_GOSSIP_GRACE_MS,
        );
        assert_eq!(closed, [(PEER_ID, 4, None)]);
    }

    #[test]
    fn departed_node_claims_are_dropped_and_reported_again_on_return() {
        let mut claims = PeerSlotClaims::default();
        claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), true)], 0);
        assert_eq!(
            claims.retain_nodes(|node| *node != PEER_ID),
            [(PEER_ID, 3, None)]
        );
        let back = claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 5)]), 1);
        assert_eq!(back, [(PEER_ID, 3, Some(ownership_claim(5)))]);
    }

    #[test]
    fn original_node_claims_are_accepted_after_its_clone_was_seen() {
        let mut claims = PeerSlotClaims::default();
        claims.apply_claims_from_link(PEER_ID, 2, &[], 0);
        let opened = claims.reconcile_with_gossip(PEER_ID, 1, &claims_by_slot(&[(3, 5)]), 1);
        assert_eq!(opened, [(PEER_ID, 3, Some(ownership_claim(5)))]);
        let closed =
            claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), false)], 2);
        assert_eq!(closed, [(PEER_ID, 3, None)]);
    }

    #[test]
    fn restart_invalidates_all_claims() {
        let mut claims = PeerSlotClaims::default();
        claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(5), true)], 0);
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 2, &claims_by_slot(&[]), 1),
            [(PEER_ID, 3, None)]
        );
        assert_eq!(
            claims.apply_claims_from_link(PEER_ID, 1, &[(3, ownership_claim(9), true)], 2),
            []
        );
        // After a restart, the counter of an abandoned epoch may be reused.
        let opened = claims.apply_claims_from_link(PEER_ID, 2, &[(3, ownership_claim(5), true)], 3);
        assert_eq!(opened, [(PEER_ID, 3, Some(ownership_claim(5)))]);
    }
}
