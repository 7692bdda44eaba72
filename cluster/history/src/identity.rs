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
const CLONE_AFTER_MS: u64 = 4000;
/// Time for which the latest boot of an absent node is remembered.
const BOOT_RETENTION_MS: u64 = 24 * 3_600_000;

/// One run of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Boot {
    pub(crate) id: NodeId,
    /// Increases with each start.
    pub(crate) number: u64,
    /// The boot that last used the disk, if known.
    pub(crate) previous: Option<u64>,
}

/// The outcome of comparing the live boots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identities {
    /// The boot that acts under each id, apart from this node's own id.
    pub(crate) accepted: BTreeMap<NodeId, u64>,
    /// Live boots with an outdated disk. They learn this from gossip.
    pub(crate) outdated: BTreeSet<(NodeId, u64)>,
    /// Whether an earlier boot with this node's id is alive. This node must then stay passive.
    pub(crate) is_contested: bool,
    /// Whether the id has been contested for so long that this node needs a new identity.
    pub(crate) is_clone: bool,
}

impl Identities {
    /// Returns whether messages from this boot of another node should be handled.
    pub(crate) fn accepts(&self, id: NodeId, boot: u64) -> bool {
        let is_other_boot = self.accepted.get(&id).is_some_and(|it| *it != boot);
        !(self.is_contested || is_other_boot || self.outdated.contains(&(id, boot)))
    }
}

/// Detects cloned and outdated disks by remembering each node's latest boot.
#[derive(Debug, Default)]
pub(crate) struct CloneDetector {
    /// The accepted boot of each node, and when it was last seen.
    latest: BTreeMap<NodeId, (u64, u64)>,
    contested_since_ms: Option<u64>,
}

impl CloneDetector {
    /// Decides which of the `live` boots of other processes are accepted.
    pub(crate) fn check(&mut self, own: Boot, live: &[Boot], now_ms: u64) -> Identities {
        let mut found = Identities::default();
        for boot in live {
            if boot.id == own.id {
                found.is_contested |= boot.number < own.number;
            } else if self.is_outdated(boot) {
                found.outdated.insert((boot.id, boot.number));
            } else {
                let accepted = found.accepted.entry(boot.id).or_insert(boot.number);
                *accepted = boot.number.min(*accepted);
            }
        }
        self.latest
            .retain(|_, (_, seen_ms)| now_ms < *seen_ms + BOOT_RETENTION_MS);
        let accepted = found.accepted.iter();
        self.latest
            .extend(accepted.map(|(id, number)| (*id, (*number, now_ms))));
        let since_ms = self.contested_since_ms.unwrap_or(now_ms);
        self.contested_since_ms = found.is_contested.then_some(since_ms);
        found.is_clone = found.is_contested && now_ms >= since_ms + CLONE_AFTER_MS;
        found
    }

    fn is_outdated(&self, boot: &Boot) -> bool {
        let known = self.latest.get(&boot.id).zip(boot.previous);
        known.is_some_and(|((latest, _), previous)| previous < *latest && *latest < boot.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId(2);

    fn boot(id: u64, previous: u64, number: u64) -> Boot {
        Boot {
            id: NodeId(id),
            number,
            previous: Some(previous),
        }
    }

    #[test]
    fn earliest_live_boot_keeps_id() {
        let live = [boot(2, 5, 9), boot(2, 3, 5)];
        let found = CloneDetector::default().check(boot(1, 0, 1), &live, 0);
        assert_eq!(found.accepted, BTreeMap::from([(OTHER, 5)]));
        assert!(found.outdated.is_empty() && !found.is_contested);
    }

    #[test]
    fn original_seen_after_its_clone_is_accepted() {
        let mut detector = CloneDetector::default();
        detector.check(boot(1, 0, 1), &[boot(2, 5, 9)], 0);
        let found = detector.check(boot(1, 0, 1), &[boot(2, 5, 9), boot(2, 3, 5)], 1);
        assert_eq!(found.accepted[&OTHER], 5);
        assert!(found.outdated.is_empty());
    }

    #[test]
    fn outdated_disk_is_rejected_but_restart_is_accepted() {
        let mut detector = CloneDetector::default();
        detector.check(boot(1, 0, 1), &[boot(2, 3, 5)], 0);
        let found = detector.check(boot(1, 0, 1), &[boot(2, 3, 9)], 1);
        assert_eq!(found.outdated, BTreeSet::from([(OTHER, 9)]));
        assert!(found.accepted.is_empty());
        let found = detector.check(boot(1, 0, 1), &[boot(2, 5, 10)], 2);
        assert_eq!(found.accepted[&OTHER], 10);
    }

    #[test]
    fn later_boot_is_clone_only_if_earlier_stays_alive() {
        let (own, earlier) = (boot(1, 5, 9), [boot(1, 3, 5)]);
        let mut detector = CloneDetector::default();
        let found = detector.check(own, &earlier, 0);
        assert!(found.is_contested && !found.is_clone);
        assert!(!detector.check(own, &[], 1000).is_contested);
        assert!(!detector.check(own, &earlier, CLONE_AFTER_MS).is_clone);
        assert!(detector.check(own, &earlier, 2 * CLONE_AFTER_MS).is_clone);
        assert!(!detector.check(earlier[0], &[own], 0).is_contested);
    }
}
