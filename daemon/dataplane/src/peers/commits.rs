//! PURE: the commits of this node's emits that peers have not been told of.
//!
//! A peer gets a recoverable event from its slot's owner, and the sender's next command from this
//! node. That command may come on any connection, so every forwarded one names all such commits.

use std::collections::HashMap;

use bytes::Bytes;

use super::frame::EmitDependency;

/// Number of rooms at which their commits are sent without waiting for a command.
const MAX_ROOMS: usize = 256;

/// The latest commit of each room, with the bitmask of the peers that must still learn of it.
#[derive(Debug, Default)]
pub(super) struct UnsentCommits {
    by_room: HashMap<Bytes, (u64, u64)>,
    /// The union of the bitmasks.
    peer_mask: u64,
}

impl UnsentCommits {
    /// Records a commit in a room with members on the peers in `peer_mask`.
    pub(super) fn add(&mut self, commit: EmitDependency, peer_mask: u64) {
        let (log_seq, peers) = self.by_room.entry(commit.room_key).or_default();
        *log_seq = commit.log_seq.max(*log_seq);
        *peers |= peer_mask;
        self.peer_mask |= peer_mask;
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_room.len() >= MAX_ROOMS
    }

    /// Returns the commits to send with an emit to some peers. Each needs a commit only once, because
    /// it applies frames in order.
    pub(super) fn take(&mut self, peer_mask: u64) -> Vec<EmitDependency> {
        let mut commits = Vec::new();
        if self.peer_mask & peer_mask == 0 {
            return commits;
        }
        self.peer_mask &= !peer_mask;
        for (room_key, (log_seq, peers)) in self
            .by_room
            .iter_mut()
            .filter(|(_, it)| it.1 & peer_mask != 0)
        {
            commits.push(EmitDependency {
                room_key: room_key.clone(),
                log_seq: *log_seq,
            });
            *peers &= !peer_mask;
        }
        commits
    }

    /// Returns the commits for a fence. It repeats those that went with emits, which earlier releases
    /// forget after a short wait.
    pub(super) fn take_all(&mut self) -> Vec<EmitDependency> {
        self.peer_mask = 0;
        let commits = self.by_room.drain();
        commits
            .map(|(room_key, (log_seq, _))| EmitDependency { room_key, log_seq })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_gets_the_latest_commit_once() {
        let commit = |log_seq| EmitDependency {
            room_key: "room".into(),
            log_seq,
        };
        let mut commits = UnsentCommits::default();
        commits.add(commit(5), 0b001);
        commits.add(commit(4), 0b010);
        assert_eq!(commits.take(0b100), []);
        assert_eq!(commits.take(0b101), [commit(5)]);
        assert_eq!(commits.take(0b001), []);
        assert_eq!(commits.take(0b011), [commit(5)]);
        assert_eq!(commits.take_all(), [commit(5)]);
        assert_eq!(commits.take_all(), []);
    }
}
