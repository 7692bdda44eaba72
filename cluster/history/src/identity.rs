//! PURE: detection of nodes that run on a copy of another node's data.
//!
//! A node's id is stored with its data, so a cloned disk has it too. Only one process may act under
//! an id, and only with the promises that were last given under it. Of several live processes the
//! earliest boot keeps the id. A later boot that did not start from the latest known one has an
//! outdated disk.

use std::collections::{BTreeMap, BTreeSet};

use crate::slots::NodeId;

/// Time for which an earlier boot must stay alive before this one counts as its clone. Exceeds
/// gossip's failure detection time, so that a quick restart under another name is not mistaken for
/// a clone.
const CLONE_DETECTION_DELAY_MS: u64 = 4000;
/// Time for which the latest boot of an absent node is remembered.
const ABSENT_NODE_RETENTION_MS: u64 = 24 * 3_600_000;

/// One run of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeBoot {
    pub(crate) node_id: NodeId,
    /// Increases with each start.
    pub(crate) number: u64,
    /// The boot that last used the disk, if known.
    pub(crate) previous_number: Option<u64>,
}

/// The result of checking the live nodes for duplicate ids and outdated disks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CloneCheckResult {
    /// The boot that acts under each id, apart from this node's own id.
    pub(crate) accepted_boots: BTreeMap<NodeId, u64>,
    /// Node id and boot number of each live process that runs on an outdated disk. Such a process
    /// learns of this from gossip.
    pub(crate) boots_with_outdated_disk: BTreeSet<(NodeId, u64)>,
    /// Whether an earlier boot with this node's id is alive. This node must then stay passive.
    pub(crate) is_own_id_duplicated: bool,
    /// Whether the id has been contested for so long that this node needs a new identity.
    pub(crate) is_local_node_clone: bool,
}

impl CloneCheckResult {
    /// Returns whether messages from this boot of another node should be handled.
    pub(crate) fn accepts_boot(&self, id: NodeId, boot: u64) -> bool {
        let is_other_boot = self.accepted_boots.get(&id).is_some_and(|it| *it != boot);
        !(self.is_own_id_duplicated
            || is_other_boot
            || self.boots_with_outdated_disk.contains(&(id, boot)))
    }
}

/// Detects cloned and outdated disks by remembering each node's latest boot.
#[derive(Debug, Default)]
pub(crate) struct CloneDetector {
    /// The accepted boot of each node, and when it was last seen.
    latest_boots: BTreeMap<NodeId, (u64, u64)>,
    id_duplicated_since_ms: Option<u64>,
}

impl CloneDetector {
    /// Decides which of the `live` boots of other processes are accepted.
    pub(crate) fn check_live_boots(
        &mut self,
        own: NodeBoot,
        live: &[NodeBoot],
        now_ms: u64,
    ) -> CloneCheckResult {
        let mut found = CloneCheckResult::default();
        for boot in live {
            if boot.node_id == own.node_id {
                found.is_own_id_duplicated |= boot.number < own.number;
            } else if self.has_outdated_disk(boot) {
                found
                    .boots_with_outdated_disk
                    .insert((boot.node_id, boot.number));
            } else {
                let accepted = found
                    .accepted_boots
                    .entry(boot.node_id)
                    .or_insert(boot.number);
                *accepted = boot.number.min(*accepted);
            }
        }
        self.latest_boots
            .retain(|_, (_, seen_ms)| now_ms < *seen_ms + ABSENT_NODE_RETENTION_MS);
        let accepted = found.accepted_boots.iter();
        self.latest_boots
            .extend(accepted.map(|(id, number)| (*id, (*number, now_ms))));
        let since_ms = self.id_duplicated_since_ms.unwrap_or(now_ms);
        self.id_duplicated_since_ms = found.is_own_id_duplicated.then_some(since_ms);
        found.is_local_node_clone =
            found.is_own_id_duplicated && now_ms >= since_ms + CLONE_DETECTION_DELAY_MS;
        found
    }

    fn has_outdated_disk(&self, boot: &NodeBoot) -> bool {
        let known = self
            .latest_boots
            .get(&boot.node_id)
            .zip(boot.previous_number);
        known.is_some_and(|((latest, _), previous)| previous < *latest && *latest < boot.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER_NODE_ID: NodeId = NodeId(2);

    fn node_boot(id: u64, previous: u64, number: u64) -> NodeBoot {
        NodeBoot {
            node_id: NodeId(id),
            number,
            previous_number: Some(previous),
        }
    }

    #[test]
    fn oldest_live_process_keeps_duplicated_node_id() {
        let live = [node_boot(2, 5, 9), node_boot(2, 3, 5)];
        let found = CloneDetector::default().check_live_boots(node_boot(1, 0, 1), &live, 0);
        assert_eq!(found.accepted_boots, BTreeMap::from([(OTHER_NODE_ID, 5)]));
        assert!(found.boots_with_outdated_disk.is_empty() && !found.is_own_id_duplicated);
    }

    #[test]
    fn original_seen_after_its_clone_is_accepted() {
        let mut detector = CloneDetector::default();
        detector.check_live_boots(node_boot(1, 0, 1), &[node_boot(2, 5, 9)], 0);
        let found = detector.check_live_boots(
            node_boot(1, 0, 1),
            &[node_boot(2, 5, 9), node_boot(2, 3, 5)],
            1,
        );
        assert_eq!(found.accepted_boots[&OTHER_NODE_ID], 5);
        assert!(found.boots_with_outdated_disk.is_empty());
    }

    #[test]
    fn outdated_disk_is_rejected_but_restart_is_accepted() {
        let mut detector = CloneDetector::default();
        detector.check_live_boots(node_boot(1, 0, 1), &[node_boot(2, 3, 5)], 0);
        let found = detector.check_live_boots(node_boot(1, 0, 1), &[node_boot(2, 3, 9)], 1);
        assert_eq!(
            found.boots_with_outdated_disk,
            BTreeSet::from([(OTHER_NODE_ID, 9)])
        );
        assert!(found.accepted_boots.is_empty());
        let found = detector.check_live_boots(node_boot(1, 0, 1), &[node_boot(2, 5, 10)], 2);
        assert_eq!(found.accepted_boots[&OTHER_NODE_ID], 10);
    }

    #[test]
    fn newer_process_is_clone_only_if_older_stays_alive() {
        let (own, earlier) = (node_boot(1, 5, 9), [node_boot(1, 3, 5)]);
        let mut detector = CloneDetector::default();
        let found = detector.check_live_boots(own, &earlier, 0);
        assert!(found.is_own_id_duplicated && !found.is_local_node_clone);
        assert!(
            !detector
                .check_live_boots(own, &[], 1000)
                .is_own_id_duplicated
        );
        assert!(
            !detector
                .check_live_boots(own, &earlier, CLONE_DETECTION_DELAY_MS)
                .is_local_node_clone
        );
        assert!(
            detector
                .check_live_boots(own, &earlier, 2 * CLONE_DETECTION_DELAY_MS)
                .is_local_node_clone
        );
        assert!(
            !detector
                .check_live_boots(earlier[0], &[own], 0)
                .is_own_id_duplicated
        );
    }
}
