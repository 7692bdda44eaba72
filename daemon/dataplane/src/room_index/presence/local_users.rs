//! PURE: this node's users by room, with a change log for peers.
//!
//! Changes are numbered, and only each user's last change is retained. A full sync therefore
//! contains only the current users and those who left recently.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::UserInRoom;

/// Maximum changes per page. Small in tests, to exercise paging.
const MAX_CHANGES_PER_PAGE: usize = if cfg!(test) { 3 } else { 1000 };

/// Typical memory of a user in a room, in the table and the change log.
const USER_BYTES: usize = 200;

/// A range of one node's presence changes, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresenceChangePage {
    /// Sequence number that the page follows; 0 starts a full sync.
    #[serde(rename = "after")]
    pub(crate) after_seq: u64,
    /// Sequence number of the last change covered.
    #[serde(rename = "upto")]
    pub(crate) up_to_seq: u64,
    /// Each changed user, and whether the user is now present.
    pub(crate) changes: Vec<(UserInRoom, bool)>,
}

/// A peer's position in this node's change log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerSyncProgress {
    /// The peer has all changes up to this sequence number.
    pub(crate) acked_seq: u64,
    /// The value of `pruned_up_to_seq` when the peer's full sync began.
    pruned_seq_at_sync_start: u64,
}

#[derive(Debug, Default)]
pub(super) struct LocalUsers {
    users: HashMap<UserInRoom, LocalUserEntry>,
    /// Each user's last change, by sequence number.
    last_changes_by_seq: BTreeMap<u64, UserInRoom>,
    /// The subset of `changes` that are leaves.
    departures_by_seq: BTreeMap<u64, UserInRoom>,
    /// Sequence number of the last change.
    last_seq: u64,
    /// Leaves up to this sequence number have been pruned.
    pruned_up_to_seq: u64,
}

#[derive(Debug, Default)]
struct LocalUserEntry {
    socket_count: usize,
    last_change_seq: u64,
}

impl LocalUsers {
    pub(super) fn memory_bytes(&self) -> usize {
        self.users.len() * USER_BYTES
    }

    /// Records that one of a user's sockets joined the room. Returns `true` if it is the user's
    /// first there.
    pub(super) fn add_socket(&mut self, room_user: &UserInRoom) -> bool {
        let entry = self.users.entry(room_user.clone()).or_default();
        entry.socket_count += 1;
        let is_first = entry.socket_count == 1;
        if is_first {
            self.record_change(room_user);
        }
        is_first
    }

    /// Records that one of a user's sockets left the room. Returns `true` if it was the user's last
    /// there.
    pub(super) fn remove_socket(&mut self, room_user: &UserInRoom) -> bool {
        let entry = self.users.get_mut(room_user);
        let Some(entry) = entry.filter(|entry| entry.socket_count > 0) else {
            return false;
        };
        entry.socket_count -= 1;
        let is_last = entry.socket_count == 0;
        if is_last {
            self.record_change(room_user);
        }
        is_last
    }

    fn record_change(&mut self, room_user: &UserInRoom) {
        let Some(entry) = self.users.get_mut(room_user) else {
            return;
        };
        self.last_seq += 1;
        self.last_changes_by_seq.remove(&entry.last_change_seq);
        self.departures_by_seq.remove(&entry.last_change_seq);
        entry.last_change_seq = self.last_seq;
        self.last_changes_by_seq
            .insert(self.last_seq, room_user.clone());
        if entry.socket_count == 0 {
            self.departures_by_seq
                .insert(self.last_seq, room_user.clone());
        }
    }

    /// Returns the next page for a peer, and the progress that it starts from. Starts a full sync
    /// if the peer may have missed a pruned leave.
    pub(super) fn next_changes_page(
        &self,
        progress: PeerSyncProgress,
    ) -> (PresenceChangePage, PeerSyncProgress) {
        let has_missed =
            self.pruned_up_to_seq > progress.acked_seq.max(progress.pruned_seq_at_sync_start);
        let progress =
            match progress.acked_seq == 0 || has_missed || progress.acked_seq > self.last_seq {
                true => PeerSyncProgress {
                    acked_seq: 0,
                    pruned_seq_at_sync_start: self.pruned_up_to_seq,
                },
                false => progress,
            };
        let changes = self
            .last_changes_by_seq
            .range(progress.acked_seq + 1..)
            .take(MAX_CHANGES_PER_PAGE);
        let (numbers, changes): (Vec<u64>, Vec<_>) = changes
            .map(|(number, room_user)| {
                (
                    *number,
                    (room_user.clone(), self.users[room_user].socket_count > 0),
                )
            })
            .unzip();
        let is_last = changes.len() < MAX_CHANGES_PER_PAGE;
        let upto = numbers.last().copied().filter(|_| !is_last);
        let page = PresenceChangePage {
            after_seq: progress.acked_seq,
            up_to_seq: upto.unwrap_or(self.last_seq),
            changes,
        };
        (page, progress)
    }

    /// Prunes the leaves up to sequence `number`, which all peers have acknowledged.
    pub(super) fn prune_acked_departures(&mut self, number: u64) {
        while let Some(first) = self.departures_by_seq.first_entry()
            && *first.key() <= number
        {
            let (changed_seq, room_user) = first.remove_entry();
            self.last_changes_by_seq.remove(&changed_seq);
            self.users.remove(&room_user);
            self.pruned_up_to_seq = changed_seq;
        }
    }
}
