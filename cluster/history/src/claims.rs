//! PURE: which node owns which slot, as the other nodes claim. Claims on links come at once, those
//! by gossip late but surely.
//!
//! Both are about the same node, and either may be behind the other. The epochs that one start of a
//! node opens a slot in rise, so the higher epoch is the later word, and a closed one stays closed.

use std::collections::BTreeMap;

use crate::slots::{Claim, NodeId, SlotNo};

/// How long a claim that was heard directly may be missing from gossip: its end was lost.
const LATE_MS: u64 = 5000;

/// What one node said last of one slot.
#[derive(Clone, Copy, Debug)]
struct Latest {
    claim: Claim,
    is_open: bool,
    is_gossiped: bool,
    since_ms: u64,
}

/// A node's claims since one of its starts.
#[derive(Debug, Default)]
struct Of {
    boot: u64,
    slots: BTreeMap<SlotNo, Latest>,
}

/// What is new: the node owns the slot in this epoch, or does not own it.
pub(super) type Changed = (NodeId, SlotNo, Option<Claim>);

/// All claims of other nodes.
#[derive(Debug, Default)]
pub(super) struct Claims {
    of: BTreeMap<NodeId, Of>,
}

impl Claims {
    /// A node said that it owns slots, or that it does not any more.
    pub(super) fn told(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &[(SlotNo, Claim, bool)],
        now_ms: u64,
    ) -> Vec<Changed> {
        let mut changed = Vec::new();
        if let Some(of) = self.of(node, boot, &mut changed) {
            for (slot, claim, is_open) in claims {
                let heard = of.hear(*slot, *claim, *is_open, now_ms);
                changed.extend(heard.map(|claim| (node, *slot, claim)));
            }
        }
        changed
    }

    /// All that a node owns, by gossip. `boot` is the one that acts under its id.
    pub(super) fn gossiped(
        &mut self,
        node: NodeId,
        boot: u64,
        claims: &BTreeMap<SlotNo, Claim>,
        now_ms: u64,
    ) -> Vec<Changed> {
        let mut changed = Vec::new();
        // A clone has a later boot, and may have been heard before gossip told the two apart.
        if let Some(of) = self.of.get_mut(&node).filter(|of| of.boot > boot) {
            of.replace(node, boot, &mut changed);
        }
        if let Some(of) = self.of(node, boot, &mut changed) {
            for (slot, claim) in claims {
                let heard = of.hear(*slot, *claim, true, now_ms);
                changed.extend(heard.map(|claim| (node, *slot, claim)));
                if let Some(latest) = of.slots.get_mut(slot).filter(|it| it.claim == *claim) {
                    latest.is_gossiped = true;
                }
            }
            for (slot, claim) in &mut of.slots {
                let is_over = claim.is_gossiped || now_ms >= claim.since_ms + LATE_MS;
                if claim.is_open && is_over && !claims.contains_key(slot) {
                    claim.is_open = false;
                    changed.push((node, *slot, None));
                }
            }
        }
        changed
    }

    /// Drops the claims of all other nodes than those to `keep`.
    pub(super) fn retain(&mut self, keep: impl Fn(&NodeId) -> bool) -> Vec<Changed> {
        let gone = self.of.iter().filter(|(node, _)| !keep(node));
        let ended = gone.flat_map(|(node, of)| of.slots.keys().map(|slot| (*node, *slot, None)));
        let ended = ended.collect();
        self.of.retain(|node, _| keep(node));
        ended
    }

    /// The claims of a node's latest start; none if this is an earlier one.
    fn of(&mut self, node: NodeId, boot: u64, changed: &mut Vec<Changed>) -> Option<&mut Of> {
        let of = self.of.entry(node).or_default();
        if of.boot < boot {
            of.replace(node, boot, changed);
        }
        (of.boot == boot).then_some(of)
    }
}

impl Of {
    /// Ends all claims, and takes those of another boot from now on.
    fn replace(&mut self, node: NodeId, boot: u64, changed: &mut Vec<Changed>) {
        let open = self.slots.iter().filter(|(_, claim)| claim.is_open);
        changed.extend(open.map(|(slot, _)| (node, *slot, None)));
        let slots = BTreeMap::new();
        *self = Of { boot, slots };
    }

    /// Some if this is news: which epoch is open, if any.
    fn hear(
        &mut self,
        slot: SlotNo,
        claim: Claim,
        is_open: bool,
        now_ms: u64,
    ) -> Option<Option<Claim>> {
        let known = self.slots.get(&slot);
        let is_news = known.is_none_or(|known| {
            let is_closing = known.is_open && !is_open;
            known.claim.eid < claim.eid || (known.claim.eid == claim.eid && is_closing)
        });
        if !is_news {
            return None;
        }
        let was_open = known.is_some_and(|known| known.is_open);
        let latest = Latest {
            claim,
            is_open,
            is_gossiped: false,
            since_ms: now_ms,
        };
        self.slots.insert(slot, latest);
        (is_open || was_open).then_some(is_open.then_some(claim))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::Eid;

    const NODE: NodeId = NodeId(7);

    fn claim(counter: u64) -> Claim {
        let (kept, eid) = (true, Eid { counter, random: 1 });
        Claim { kept, eid }
    }

    fn all(claims: &[(SlotNo, u64)]) -> BTreeMap<SlotNo, Claim> {
        claims
            .iter()
            .map(|(slot, it)| (*slot, claim(*it)))
            .collect()
    }

    #[test]
    fn late_gossip_does_not_undo_what_was_told() {
        let mut claims = Claims::default();
        let opened = claims.told(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
        assert_eq!(claims.gossiped(NODE, 1, &all(&[]), 100), []);
        assert_eq!(claims.gossiped(NODE, 1, &all(&[(3, 4)]), 200), []);
        let closed = claims.told(NODE, 1, &[(3, claim(5), false)], 300);
        assert_eq!(closed, [(NODE, 3, None)]);
        assert_eq!(claims.gossiped(NODE, 1, &all(&[(3, 5)]), 400), []);
        let opened = claims.gossiped(NODE, 1, &all(&[(3, 6)]), 500);
        assert_eq!(opened, [(NODE, 3, Some(claim(6)))]);
    }

    #[test]
    fn gossip_mends_what_was_lost() {
        let mut claims = Claims::default();
        claims.told(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(claims.gossiped(NODE, 1, &all(&[(3, 5)]), 100), []);
        let closed = claims.gossiped(NODE, 1, &all(&[]), 200);
        assert_eq!(closed, [(NODE, 3, None)]);
        // The end of one that gossip never had was lost.
        claims.told(NODE, 1, &[(4, claim(5), true)], 300);
        let closed = claims.gossiped(NODE, 1, &all(&[]), 300 + LATE_MS);
        assert_eq!(closed, [(NODE, 4, None)]);
    }

    #[test]
    fn claims_of_a_node_that_is_gone_are_dropped_and_are_news_if_it_returns() {
        let mut claims = Claims::default();
        claims.told(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(claims.retain(|node| *node != NODE), [(NODE, 3, None)]);
        let back = claims.gossiped(NODE, 1, &all(&[(3, 5)]), 1);
        assert_eq!(back, [(NODE, 3, Some(claim(5)))]);
    }

    #[test]
    fn a_clone_that_was_heard_first_does_not_hide_its_original() {
        let mut claims = Claims::default();
        claims.told(NODE, 2, &[], 0);
        let opened = claims.gossiped(NODE, 1, &all(&[(3, 5)]), 1);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
        let closed = claims.told(NODE, 1, &[(3, claim(5), false)], 2);
        assert_eq!(closed, [(NODE, 3, None)]);
    }

    #[test]
    fn a_restart_voids_all_claims() {
        let mut claims = Claims::default();
        claims.told(NODE, 1, &[(3, claim(5), true)], 0);
        assert_eq!(claims.gossiped(NODE, 2, &all(&[]), 1), [(NODE, 3, None)]);
        assert_eq!(claims.told(NODE, 1, &[(3, claim(9), true)], 2), []);
        // The number of an epoch that was given up may be used again.
        let opened = claims.told(NODE, 2, &[(3, claim(5), true)], 3);
        assert_eq!(opened, [(NODE, 3, Some(claim(5)))]);
    }
}
