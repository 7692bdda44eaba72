//! PURE: chooses the node that reports rooms, and the sockets of nodes that are gone.
//!
//! The reporter is the longest-serving node, so a node that joins takes over nothing. Two nodes can
//! both report while they are apart, and a dead one may have told a hook anything. The reports on
//! rooms therefore repeat after each failure, and after each return from one.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_dataplane::room_index::{EntryStatus, LEAVE_GRACE_PERIOD, ReporterEntry};

/// Time after which a lost node is no longer expected back.
const LOST_NODE_TTL: Duration = Duration::from_secs(7 * 86_400);

/// Tells a node that the sender has reported without it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reunion {
    /// The recipient's run, if hooks may have been told that its sockets are gone.
    pub(super) abandoned_run: Option<u64>,
}

#[derive(Default)]
pub(super) struct Election {
    /// The nodes that offer to report, including this one.
    candidates: HashMap<Arc<str>, ReporterEntry>,
    lost_nodes: HashMap<Arc<str>, LostNode>,
    /// The messages that peers have yet to confirm.
    pub(super) reunions: HashMap<Arc<str>, Reunion>,
}

struct LostNode {
    run: u64,
    lost_at: Instant,
    is_abandoned: bool,
}

impl Election {
    pub(super) fn reporter(&self) -> Option<&Arc<str>> {
        self.longest_serving(|_| true)
    }

    /// Returns the node that reports once `node` has left.
    pub(super) fn reporter_without(&self, node: &str) -> Option<&Arc<str>> {
        self.longest_serving(|name| name != node)
    }

    fn longest_serving(&self, is_eligible: impl Fn(&str) -> bool) -> Option<&Arc<str>> {
        let candidates = self.candidates.iter().filter(|(name, _)| is_eligible(name));
        Some(candidates.min_by_key(|(name, it)| (it.rank, *name))?.0)
    }

    pub(super) fn is_candidate(&self, node: &str) -> bool {
        self.candidates.contains_key(node)
    }

    /// Returns the rank for a node that joins now.
    pub(super) fn next_rank(&self) -> u64 {
        let ranks = self.candidates.values().map(|it| it.rank + 1);
        ranks.max().unwrap_or(0)
    }

    /// Applies a change of a node's offer. Returns whether the reports on rooms must repeat.
    pub(super) fn apply(
        &mut self,
        own_name: &str,
        node: Arc<str>,
        (entry, status): (ReporterEntry, EntryStatus),
        now: Instant,
    ) -> bool {
        if status == EntryStatus::Published {
            let was_reporter = self.reporter().is_some_and(|it| **it == *own_name);
            self.candidates.insert(node.clone(), entry);
            let is_replaced = was_reporter && self.reporter() == Some(&node);
            let lost = self.lost_nodes.remove(&node);
            // A starting node counts a peer as lost until gossip shows it as alive. That is no
            // partition, and the node has reported nothing yet.
            let has_been_apart = (lost.is_some() || is_replaced) && self.is_candidate(own_name);
            if has_been_apart {
                let run = lost.filter(|it| it.is_abandoned).map(|it| it.run);
                let reunion = self.reunions.entry(node).or_default();
                reunion.abandoned_run = run.or(reunion.abandoned_run);
            }
            return has_been_apart;
        }
        self.candidates.remove(&node);
        let unconfirmed = self.reunions.remove(&node);
        if status == EntryStatus::Lost {
            let lost = LostNode {
                run: entry.run,
                lost_at: now,
                is_abandoned: unconfirmed.is_some_and(|it| it.abandoned_run == Some(entry.run)),
            };
            self.lost_nodes.insert(node, lost);
        }
        status == EntryStatus::Lost
    }

    /// Notes that this node is in the majority, where the sockets of lost nodes get reported.
    pub(super) fn on_in_contact(&mut self, now: Instant) {
        self.lost_nodes.retain(|_, lost| {
            // The reporter may have noticed the loss earlier.
            lost.is_abandoned |= now >= lost.lost_at + LEAVE_GRACE_PERIOD / 2;
            now < lost.lost_at + LOST_NODE_TTL
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(
        election: &mut Election,
        node: &str,
        rank: u64,
        status: EntryStatus,
        now: Instant,
    ) -> bool {
        election.apply(
            "b",
            node.into(),
            (ReporterEntry { rank, run: 7 }, status),
            now,
        )
    }

    #[test]
    fn clean_restart_moves_the_role_and_repeats_nothing() {
        let (mut election, now) = (Election::default(), Instant::now());
        for (node, status, reporter) in [
            ("a", EntryStatus::Published, "a"),
            ("b", EntryStatus::Published, "a"),
            ("a", EntryStatus::Withdrawn, "b"),
            ("a", EntryStatus::Published, "b"),
        ] {
            let rank = election.next_rank();
            assert!(!apply(&mut election, node, rank, status, now));
            assert_eq!(election.reporter(), Some(&reporter.into()));
        }
        assert!(election.reunions.is_empty());
    }

    #[test]
    fn starting_node_owes_no_reunion() {
        let (mut election, now) = (Election::default(), Instant::now());
        apply(&mut election, "a", 0, EntryStatus::Published, now);
        apply(&mut election, "a", 0, EntryStatus::Lost, now);
        assert!(!apply(&mut election, "a", 0, EntryStatus::Published, now));
        assert!(election.reunions.is_empty());
    }

    #[test]
    fn returning_node_learns_whether_its_sockets_were_reported() {
        for (absence, abandoned_run) in [(Duration::ZERO, None), (LEAVE_GRACE_PERIOD, Some(7))] {
            let (mut election, now) = (Election::default(), Instant::now());
            apply(&mut election, "a", 0, EntryStatus::Published, now);
            apply(&mut election, "b", 1, EntryStatus::Published, now);
            assert!(apply(&mut election, "a", 0, EntryStatus::Lost, now));
            election.on_in_contact(now + absence);
            assert!(apply(
                &mut election,
                "a",
                0,
                EntryStatus::Published,
                now + absence
            ));
            assert_eq!(election.reunions["a"], Reunion { abandoned_run });
        }
    }
}
