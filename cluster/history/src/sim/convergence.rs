//! The state in which every simulation must end.

use std::collections::BTreeMap;

use crate::slots::{NodeId, SlotNo, SlotProtocol};

/// Checks that all nodes agree on one owner per slot, that the slot's follower has its log, and
/// that no work is queued.
pub(super) fn check_converged(nodes: &BTreeMap<NodeId, &SlotProtocol>) -> Result<(), String> {
    for (id, node) in nodes {
        for (slot, count) in (0..=SlotNo::MAX).zip(node.owner_counts()) {
            let (Some((epoch, owner)), 1) = (node.slot_view(slot).owner_epoch_and_id, count) else {
                return Err(format!("{id:?} sees {count} owners of slot {slot}"));
            };
            let replica_on = |id: &NodeId| {
                nodes
                    .get(id)
                    .map(|it| it.replica_snapshot(slot))
                    .unwrap_or_default()
            };
            let owned = replica_on(&owner);
            if owned.owned_epoch.map(|it| it.0) != Some(epoch) {
                return Err(format!(
                    "{id:?} mistakes {owner:?} for the owner of slot {slot}"
                ));
            }
            let follower = owned.replica_set.get(1).map(replica_on);
            if nodes.len() > 1 && follower.and_then(|it| it.followed_epoch) != Some(epoch) {
                return Err(format!("slot {slot} has one replica"));
            }
            let mut views = nodes
                .values()
                .map(|it| it.slot_view(slot).owner_epoch_and_id);
            if views.any(|it| it != Some((epoch, owner))) {
                return Err(format!("the nodes disagree on the owner of slot {slot}"));
            }
        }
        if node.has_pending_work() || node.backfilling_slot_count() > 0 {
            return Err(format!("{id:?} has queued work"));
        }
    }
    Ok(())
}
