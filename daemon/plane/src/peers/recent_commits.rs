//! PURE: events of recoverable rooms whose emitters were just told that they are kept, while peers may not have them yet.
//!
//! What such an emitter says next may come by any connection, and goes to the peers another way than that event. So the
//! next live emit to each of those peers names the event, whoever it is from.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::frame::Dependency;

/// How long after an event peers are told that others follow it: by then they have it.
pub(crate) const DEPENDENCY_TTL: Duration = Duration::from_millis(500);

/// Events that are remembered at most.
const MAX_ENTRIES: usize = 4096;

/// Those that some peer was not told of, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentCommits(VecDeque<RecentCommit>);

#[derive(Debug)]
struct RecentCommit {
    dependency: Dependency,
    peers: u64,
    committed_at: Instant,
}

impl RecentCommits {
    /// An event is kept whose room has members at these peers.
    pub(super) fn add(&mut self, dependency: Dependency, peers: u64, committed_at: Instant) {
        self.expire(committed_at);
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back(RecentCommit {
            dependency,
            peers,
            committed_at,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What these peers must have before an emit. They get emits in order: once is enough.
    pub(super) fn take(&mut self, peers: u64, now: Instant) -> Vec<Dependency> {
        self.expire(now);
        let mut dependencies = Vec::new();
        self.0.retain_mut(|it| {
            if it.peers & peers != 0 {
                dependencies.push(it.dependency.clone());
                it.peers &= !peers;
            }
            it.peers != 0
        });
        dependencies
    }

    fn expire(&mut self, now: Instant) {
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

    fn dependency(seq: u64) -> Dependency {
        let room = "r".into();
        Dependency { room, seq }
    }

    #[test]
    fn each_peer_gets_each_dependency_once() {
        let (mut commits, now) = (RecentCommits::default(), Instant::now());
        commits.add(dependency(1), 0b011, now);
        commits.add(dependency(2), 0b010, now);
        assert_eq!(commits.take(0b100, now), []);
        assert_eq!(commits.take(0b001, now), [dependency(1)]);
        assert_eq!(commits.take(0b001, now), []);
        assert_eq!(commits.take(0b011, now), [dependency(1), dependency(2)]);
        assert!(commits.is_empty());
    }

    #[test]
    fn expired_and_excess_entries_are_dropped() {
        let (mut commits, now) = (RecentCommits::default(), Instant::now());
        (0..=MAX_ENTRIES as u64).for_each(|seq| commits.add(dependency(seq), 0b11, now));
        assert_eq!(commits.take(0b01, now + DEPENDENCY_TTL).len(), MAX_ENTRIES);
        assert_eq!(commits.take(0b10, now + DEPENDENCY_TTL * 2), []);
    }
}
