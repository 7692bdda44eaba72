//! PURE: the users of this node, by room, and what has changed since a peer heard.
//!
//! Each change has a number. A user counts by its last change only, so a peer that heard nothing gets no
//! more than there are users, and those who left a short while ago.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::RoomUser;

/// Changes in one message. Tests see more of them.
const PAGE_SIZE: usize = if cfg!(test) { 3 } else { 1000 };

/// Some changes of a node, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresencePage {
    /// The number after which they come; 0 for whoever knows nothing, or too little to go on.
    pub(crate) after: u64,
    /// The number of the last.
    pub(crate) upto: u64,
    /// Who, and whether they are there.
    pub(crate) changes: Vec<(RoomUser, bool)>,
}

/// How much a peer has heard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerProgress {
    /// All changes up to this number.
    pub(crate) upto: u64,
    /// What was forgotten already when it heard the first.
    pruned_at_start: u64,
}

#[derive(Debug, Default)]
pub(super) struct LocalUsers {
    users: HashMap<RoomUser, Entry>,
    /// Whose last change has which number.
    changes: BTreeMap<u64, RoomUser>,
    /// Of these, those who have left.
    left: BTreeMap<u64, RoomUser>,
    /// The number of the last change.
    last_seq: u64,
    /// Up to here it is forgotten who left.
    pruned_seq: u64,
}

#[derive(Debug, Default)]
struct Entry {
    sockets: usize,
    changed_seq: u64,
}

impl LocalUsers {
    /// A socket has come; true if it is the user's first.
    pub(super) fn enter(&mut self, room_user: &RoomUser) -> bool {
        let entry = self.users.entry(room_user.clone()).or_default();
        entry.sockets += 1;
        let is_first = entry.sockets == 1;
        if is_first {
            self.record_change(room_user);
        }
        is_first
    }

    /// A socket has gone; true if it was the user's last.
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

    /// What a peer is to hear next: all, if it may not know of somebody who left and is forgotten. With it,
    /// how much it has heard before.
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

    /// Everybody knows who left up to this number.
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
