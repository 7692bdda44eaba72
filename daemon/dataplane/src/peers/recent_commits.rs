//! PURE: recently committed events that peers may not have received yet.
//!
//! After a commit, the emitter may send its next event on any HTTP connection, and that event
//! reaches peers by a different path. So the next live emit to each affected peer lists the commit
//! as a dependency, regardless of its emitter.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::frame::EmitDependency;

/// How long a commit is listed as a dependency. Peers have received it by then.
pub(crate) const DEPENDENCY_TTL: Duration = Duration::from_millis(500);

/// Maximum number of commits tracked.
const MAX_ENTRIES: usize = 4096;

/// Commits that some peer has not yet been sent as a dependency, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentCommits(VecDeque<RecentCommit>);

#[derive(Debug)]
struct RecentCommit {
    dependency: EmitDependency,
    unnotified_peer_mask: u64,
    committed_at: Instant,
}

impl RecentCommits {
    /// Records a commit in a room with members on `unnotified_peer_mask`.
    pub(super) fn add(
        &mut self,
        dependency: EmitDependency,
        unnotified_peer_mask: u64,
        committed_at: Instant,
    ) {
        self.remove_expired(committed_at);
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back(RecentCommit {
            dependency,
            unnotified_peer_mask,
            committed_at,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the dependencies for an emit to `peers`. Each peer needs one only once, because it
    /// receives emits in order.
    pub(super) fn take_dependencies(&mut self, peers: u64, now: Instant) -> Vec<EmitDependency> {
        self.remove_expired(now);
        let mut dependencies = Vec::new();
        self.0.retain_mut(|it| {
            if it.unnotified_peer_mask & peers != 0 {
                dependencies.push(it.dependency.clone());
                it.unnotified_peer_mask &= !peers;
            }
            it.unnotified_peer_mask != 0
        });
        dependencies
    }

    fn remove_expired(&mut self, now: Instant) {
        while self
            .0
            .front()
            .is_some_and(|it| now > it.committed_at + DEPENDENCY_TTL)
        {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_emit_dependency(log_seq: u64) -> EmitDependency {
        let room_key = "r".into();
        EmitDependency { room_key, log_seq }
    }

    #[test]
    fn each_peer_gets_each_dependency_once() {
        let (mut commits, now) = (RecentCommits::default(), Instant::now());
        commits.add(test_emit_dependency(1), 0b011, now);
        commits.add(test_emit_dependency(2), 0b010, now);
        assert_eq!(commits.take_dependencies(0b100, now), []);
        assert_eq!(
            commits.take_dependencies(0b001, now),
            [test_emit_dependency(1)]
        );
        assert_eq!(commits.take_dependencies(0b001, now), []);
        assert_eq!(
            commits.take_dependencies(0b011, now),
            [test_emit_dependency(1), test_emit_dependency(2)]
        );
        assert!(commits.is_empty());
    }

    #[test]
    fn expired_and_excess_entries_are_dropped() {
        let (mut commits, now) = (RecentCommits::default(), Instant::now());
        (0..=MAX_ENTRIES as u64).for_each(|seq| commits.add(test_emit_dependency(seq), 0b11, now));
        assert_eq!(
            commits.take_dependencies(0b01, now + DEPENDENCY_TTL).len(),
            MAX_ENTRIES
        );
        assert_eq!(
            commits.take_dependencies(0b10, now + DEPENDENCY_TTL * 2),
            []
        );
    }
}
