//! PURE: this node's users by room, with a change log for peers.
//!
//! Changes are numbered, and only each user's last change is retained. A full sync therefore
//! contains only the current users and those who left recently.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::RoomUser;

/// Maximum changes per page. Small in tests, to exercise paging.
const PAGE_SIZE: usize = if cfg!(test) { 3 } else { 1000 };

/// A range of one node's presence changes, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresencePage {
    /// Sequence number that the page follows; 0 starts a full sync.
    pub(crate) after: u64,
    /// Sequence number of the last change covered.
    pub(crate) upto: u64,
    /// Each changed user, and whether the user is now present.
    pub(crate) changes: Vec<(RoomUser, bool)>,
}

/// A peer's position in this node's change log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerProgress {
    /// The peer has all changes up to this sequence number.
    pub(crate) upto: u64,
    /// The value of `pruned_seq` when the peer's full sync began.
    pruned_at_start: u64,
}

#[derive(Debug, Default)]
pub(super) struct LocalUsers {
    users: HashMap<RoomUser, Entry>,
    /// Each user's last change, by sequence number.
    changes: BTreeMap<u64, RoomUser>,
    /// The subset of `changes` that are leaves.
    left: BTreeMap<u64, RoomUser>,
    /// Sequence number of the last change.
    last_seq: u64,
    /// Leaves up to this sequence number have been pruned.
    pruned_seq: u64,
}

#[derive(Debug, Default)]
struct Entry {
    sockets: usize,
    changed_seq: u64,
}

impl LocalUsers {
    /// Counts a socket in. Returns `true` if it is the user's first in the room.
    pub(super) fn enter(&mut self, room_user: &RoomUser) -> bool {
        let entry = self.users.entry(room_user.clone()).or_default();
        entry.sockets += 1;
        let is_first = entry.sockets == 1;
        if is_first {
            self.record_change(room_user);
        }
        is_first
    }

    /// Counts a socket out. Returns `true` if it was the user's last in the room.
    pub(super) fn leave(&mut self, room_user: &RoomUser) -> bool {
        let entry = self.users.get_mut(room_user);
        let Some(entry) = entry.filter(|entry| entry.sockets > 0) else {
            return false;
        };
        entry.sockets -= 1;
        let is_last = entry.sockets == 0;
        if is_last {
            self.record_change(room_user);
        }
        is_last
    }

    fn record_change(&mut self, room_user: &RoomUser) {
        let Some(entry) = self.users.get_mut(room_user) else {
            return;
        };
        self.last_seq += 1;
        self.changes.remove(&entry.changed_seq);
        self.left.remove(&entry.changed_seq);
        entry.changed_seq = self.last_seq;
        self.changes.insert(self.last_seq, room_user.clone());
        if entry.sockets == 0 {
            self.left.insert(self.last_seq, room_user.clone());
        }
    }

    /// Returns the next page for a peer, and the progress that it starts from. Starts a full sync
    /// if the peer may have missed a pruned leave.
    pub(super) fn next_page(&self, progress: PeerProgress) -> (PresencePage, PeerProgress) {
        let has_missed = self.pruned_seq > progress.upto.max(progress.pruned_at_start);
        let progress = match progress.upto == 0 || has_missed || progress.upto > self.last_seq {
            true => PeerProgress {
                upto: 0,
                pruned_at_start: self.pruned_seq,
            },
            false => progress,
        };
        let changes = self.changes.range(progress.upto + 1..).take(PAGE_SIZE);
        let (numbers, changes): (Vec<u64>, Vec<_>) = changes
            .map(|(number, room_user)| {
                (
                    *number,
                    (room_user.clone(), self.users[room_user].sockets > 0),
                )
            })
            .unzip();
        let is_last = changes.len() < PAGE_SIZE;
        let upto = numbers.last().copied().filter(|_| !is_last);
        let page = PresencePage {
            after: progress.upto,
            upto: upto.unwrap_or(self.last_seq),
            changes,
        };
        (page, progress)
    }

    /// Prunes the leaves up to sequence `number`, which all peers have acknowledged.
    pub(super) fn prune(&mut self, number: u64) {
        while let Some(first) = self.left.first_entry()
            && *first.key() <= number
        {
            let (changed_seq, room_user) = first.remove_entry();
            self.changes.remove(&changed_seq);
            self.users.remove(&room_user);
            self.pruned_seq = changed_seq;
        }
    }
}
