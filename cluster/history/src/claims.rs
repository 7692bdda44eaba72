//! PURE: tracks which slots the other nodes claim to own.
//!
//! Claims arrive over links, which is fast but lossy, and by gossip, which is slow but reliable.
//! Either source may lag behind the other. Within one boot a node opens a slot in increasing
//! epochs, so the higher epoch is always the newer claim, and a closed epoch stays closed.
//!
//! Only the owner's word ends an epoch (rule *claim*). A claim that gossip lacks is merely suspended:
//! chitchat revives a peer before its keys arrive, and refills a reset copy key by key.

use std::collections::BTreeMap;

use crate::slots::{EnabledRules, NodeId, OwnershipClaim, Rule, SlotNo};

/// Time for which a claim received over a link may be absent from gossip. After that, it is
/// suspended, because its close message may have been lost.
const CLAIM_GOSSIP_GRACE_MS: u64 = 5000;

/// A node's most recent claim on one slot.
#[derive(Clone, Copy, Debug)]
struct LatestOwnershipClaim {
    claim: OwnershipClaim,
    evidence: Evidence,
}

/// The latest evidence for or against a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The claim arrived over a link at this time, and gossip does not have it yet.
    FromLink(u64),
    /// Gossip did not confirm the link's claim in time. Either source may restore it.
    Unconfirmed,
    InGossip,
    /// Gossip had the claim, and lacks it now. Only gossip may restore it.
    MissingFromGossip,
    /// The owner has closed the epoch.
    Closed,
}

impl LatestOwnershipClaim {
    fn active_claim(&self) -> Option<OwnershipClaim> {
        matches!(self.evidence, Evidence::FromLink(_) | Evidence::InGossip).then_some(self.claim)
    }

    fn is_replaced_by(&self, other: &Self) -> bool {
        match (self.evidence, other.evidence) {
            _ if self.claim.epoch != other.claim.epoch => self.claim.epoch < other.claim.epoch,
            (Evidence::Closed, _)
            | (Evidence::InGossip | Evidence::MissingFromGossip, Evidence::FromLink(_)) => false,
            _ => true,
        }
    }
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
    enabled_rules: EnabledRules,
}

impl PeerSlotClaims {
    #[cfg(test)]
    pub(super) fn with_rules(enabled_rules: EnabledRules) -> Self {
        Self {
            enabled_rules,
            ..Self::default()
        }
    }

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
                let evidence = match is_open {
                    true => Evidence::FromLink(now_ms),
                    false => Evidence::Closed,
                };
                let change = node_claims.record_claim(*slot, *claim, evidence);
                changed.extend(change.map(|claim| (node, *slot, claim)));
            }
        }
        changed
    }

    /// Reconciles a node's claims with those in gossip, and returns the changes.
    /// `boot` is the boot that is accepted for the node's id.
    pub(super) fn reconcile_with_gossip(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &BTreeMap<SlotNo, OwnershipClaim>,
        now_ms: u64,
    ) -> Vec<SlotOwnershipChange> {
        let mut changed = Vec::new();
        let suspends = self.enabled_rules.is_enabled(Rule::StaleGossipEndsNoClaim);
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
                let change = node_claims.record_claim(*slot, *claim, Evidence::InGossip);
                changed.extend(change.map(|claim| (node, *slot, claim)));
            }
            for (slot, latest) in &mut node_claims.latest_by_slot {
                let suspended = match latest.evidence {
                    _ if claims.contains_key(slot) => continue,
                    Evidence::InGossip => Evidence::MissingFromGossip,
                    Evidence::FromLink(at_ms) if now_ms >= at_ms + CLAIM_GOSSIP_GRACE_MS => {
                        Evidence::Unconfirmed
                    }
                    _ => continue,
                };
                latest.evidence = if suspends {
                    suspended
                } else {
                    Evidence::Closed
                };
                changed.push((node, *slot, None));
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
            .filter(|(_, latest)| latest.active_claim().is_some());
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
        evidence: Evidence,
    ) -> Option<Option<OwnershipClaim>> {
        let latest = LatestOwnershipClaim { claim, evidence };
        if self
            .latest_by_slot
            .get(&slot)
            .is_some_and(|known| !known.is_replaced_by(&latest))
        {
            return None;
        }
        let before = self
            .latest_by_slot
            .insert(slot, latest)
            .and_then(|it| it.active_claim());
        Some(latest.active_claim()).filter(|after| *after != before)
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
    fn claim_that_a_stale_view_lacks_returns_until_it_is_closed() {
        let mut claims = PeerSlotClaims::default();
        let (stale, current) = (claims_by_slot(&[]), claims_by_slot(&[(3, 5)]));
        let (open, close) = (
            [(3, ownership_claim(5), true)],
            [(3, ownership_claim(5), false)],
        );
        let restored = [(PEER_ID, 3, Some(ownership_claim(5)))];
        claims.apply_claims_from_link(PEER_ID, 1, &open, 0);
        claims.reconcile_with_gossip(PEER_ID, 1, &stale, 6000);
        assert_eq!(
            claims.apply_claims_from_link(PEER_ID, 1, &open, 6000),
            restored
        );
        for _ in 0..2 {
            claims.reconcile_with_gossip(PEER_ID, 1, &stale, 12_000);
            assert_eq!(
                claims.reconcile_with_gossip(PEER_ID, 1, &current, 12_000),
                restored
            );
        }
        claims.reconcile_with_gossip(PEER_ID, 1, &stale, 12_000);
        assert_eq!(
            claims.apply_claims_from_link(PEER_ID, 1, &open, 12_000),
            [],
            "a late frame"
        );
        claims.apply_claims_from_link(PEER_ID, 1, &close, 12_000);
        assert_eq!(
            claims.reconcile_with_gossip(PEER_ID, 1, &current, 12_000),
            []
        );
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
