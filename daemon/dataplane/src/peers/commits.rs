//! PURE: the commits of this node's emits that peers have not been told of.
//!
//! A peer gets a recoverable event from its slot's owner, and the sender's next command from this
//! node. That command may come on any connection, so every forwarded one names all such commits.

use std::collections::HashMap;

use bytes::Bytes;

use super::frame::EmitDependency;

/// Number of rooms at which their commits are sent without waiting for a command.
const MAX_ROOMS: usize = 256;

/// The latest commit of each room, with the peers that must learn of it.
#[derive(Debug, Default)]
pub(super) struct UnsentCommits {
    by_room: HashMap<Bytes, RoomCommit>,
    /// The union of the rooms' `untold_mask`.
    untold_mask: u64,
}

#[derive(Debug, Default)]
struct RoomCommit {
    log_seq: u64,
    /// The peers with members in the room.
    member_mask: u64,
    /// Those of them to which no emit has named the commit.
    untold_mask: u64,
}

impl UnsentCommits {
    /// Records a commit in a room with members on the peers in `peer_mask`.
    pub(super) fn add(&mut self, commit: EmitDependency, peer_mask: u64) {
        let latest = self.by_room.entry(commit.room_key).or_default();
        latest.log_seq = commit.log_seq.max(latest.log_seq);
        latest.member_mask |= peer_mask;
        latest.untold_mask |= peer_mask;
        self.untold_mask |= peer_mask;
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_room.len() >= MAX_ROOMS
    }

    /// Returns the commits to send with an emit to some peers. Each needs a commit only once, because
    /// it applies frames in order.
    pub(super) fn take(&mut self, peer_mask: u64) -> Vec<EmitDependency> {
        let mut commits = Vec::new();
        if self.untold_mask & peer_mask == 0 {
            return commits;
        }
        self.untold_mask &= !peer_mask;
        let rooms = self.by_room.iter_mut();
        for (room_key, latest) in rooms.filter(|(_, it)| it.untold_mask & peer_mask != 0) {
            commits.push(EmitDependency {
                room_key: room_key.clone(),
                log_seq: latest.log_seq,
            });
            latest.untold_mask &= !peer_mask;
        }
        commits
    }

    /// Removes all commits, and returns those of each peer that has any, by the peer's bit. They
    /// include those that went with emits.
    pub(super) fn take_by_peer(&mut self) -> impl Iterator<Item = (u64, Vec<EmitDependency>)> {
        self.untold_mask = 0;
        let mut lists = vec![Vec::new(); u64::BITS as usize];
        for (room_key, latest) in self.by_room.drain() {
            let mut peers = latest.member_mask;
            while peers != 0 {
                lists[peers.trailing_zeros() as usize].push(EmitDependency {
                    room_key: room_key.clone(),
                    log_seq: latest.log_seq,
                });
                peers &= peers - 1;
            }
        }
        let lists = lists.into_iter().enumerate();
        lists.filter_map(|(index, list)| (!list.is_empty()).then_some((1 << index, list)))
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
    }

    #[test]
    fn full_list_repeats_a_commit_only_to_the_peers_with_members() {
        let commit = |room: &'static str| EmitDependency {
            room_key: room.into(),
            log_seq: 1,
        };
        let mut commits = UnsentCommits::default();
        commits.add(commit("a"), 0b001);
        commits.add(commit("b"), 0b100);
        // A peer whose last member has left still needs the room's earlier commits.
        commits.add(commit("b"), 1 << 63);
        assert_eq!(commits.take(0b001), [commit("a")]);
        let expected = [(0b001, "a"), (0b100, "b"), (1 << 63, "b")];
        assert_eq!(
            Vec::from_iter(commits.take_by_peer()),
            expected.map(|(peer, room)| (peer, vec![commit(room)]))
        );
        assert_eq!(commits.take_by_peer().count(), 0);
    }
}
