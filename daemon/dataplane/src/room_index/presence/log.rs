//! PURE: this node's entries, with a change log for peers.
//!
//! Changes are numbered, and only each entry's last change is retained. A full sync therefore
//! contains only the current entries and those that were withdrawn recently.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use super::{PresenceEntry, UserInRoom};

/// Maximum changes per page. Small in tests, to exercise paging.
const MAX_CHANGES_PER_PAGE: usize = if cfg!(test) { 3 } else { 1000 };

/// Size of the claims and states at which a page ends.
const MAX_PAGE_VALUE_BYTES: usize = 128 << 10;

/// Typical memory of an entry, in the table and the change log.
const ENTRY_BYTES: usize = 200;

/// A range of one node's presence changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresenceChangePage {
    /// Sequence number that the page follows; 0 starts a full sync.
    #[serde(rename = "after")]
    pub(crate) after_seq: u64,
    /// Sequence number of the last change covered.
    #[serde(rename = "upto")]
    pub(crate) up_to_seq: u64,
    /// Each changed user, and whether the user is now present.
    #[serde(rename = "changes")]
    users: Vec<(UserInRoom, bool)>,
    /// Each other changed entry, and whether it is now present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    entries: Vec<(PresenceEntry, bool)>,
}

/// A peer's position in this node's change log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerSyncProgress {
    /// The peer has all changes up to this sequence number.
    pub(crate) acked_seq: u64,
    /// The value of `pruned_up_to_seq` when the peer's full sync began.
    pruned_seq_at_sync_start: u64,
}

/// A change in the number of this node's sockets that an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryEdit {
    /// Counts one more socket.
    Add,
    /// Counts one socket fewer. The entry is withdrawn with the last.
    Remove,
    /// Publishes the entry or its new value, for at least one socket.
    Set,
}

#[derive(Debug, Default)]
pub(super) struct EntryLog {
    entries: HashMap<PresenceEntry, LoggedEntry>,
    /// Each entry's last value, by the sequence number of that change.
    last_changes_by_seq: BTreeMap<u64, PresenceEntry>,
    /// The changes that are withdrawals.
    withdrawal_seqs: BTreeSet<u64>,
    /// Sequence number of the last change.
    pub(super) last_seq: u64,
    /// All live peers have the changes up to this sequence number.
    pub(super) replicated_seq: u64,
    /// Withdrawals up to this sequence number have been pruned.
    pruned_up_to_seq: u64,
}

#[derive(Debug, Default)]
struct LoggedEntry {
    socket_count: usize,
    last_change_seq: u64,
}

impl PresenceChangePage {
    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.entries.is_empty()
    }

    /// Returns each changed entry, and whether it is now present.
    pub(super) fn into_changes(self) -> impl Iterator<Item = (PresenceEntry, bool)> {
        let users = self.users.into_iter();
        let users = users.map(|(user, is_present)| (PresenceEntry::User(user), is_present));
        users.chain(self.entries)
    }
}

impl EntryLog {
    pub(super) fn memory_bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
    }

    /// Applies an edit. Returns whether the entry is now present, or `None` if nothing has changed
    /// for peers.
    pub(super) fn edit(&mut self, entry: &PresenceEntry, edit: EntryEdit) -> Option<bool> {
        let mut logged = match edit {
            EntryEdit::Remove => self.entries.remove(entry)?,
            EntryEdit::Add | EntryEdit::Set => self.entries.remove(entry).unwrap_or_default(),
        };
        let was_present = logged.socket_count > 0;
        logged.socket_count = match edit {
            EntryEdit::Add => logged.socket_count + 1,
            EntryEdit::Remove => logged.socket_count.saturating_sub(1),
            EntryEdit::Set => logged.socket_count.max(1),
        };
        let is_present = logged.socket_count > 0;
        let is_changed =
            is_present != was_present || edit != EntryEdit::Remove && entry.is_replaceable();
        if is_changed {
            self.last_seq += 1;
            self.last_changes_by_seq.remove(&logged.last_change_seq);
            self.withdrawal_seqs.remove(&logged.last_change_seq);
            logged.last_change_seq = self.last_seq;
            self.last_changes_by_seq
                .insert(self.last_seq, entry.clone());
            if !is_present {
                self.withdrawal_seqs.insert(self.last_seq);
            }
        }
        // The key shares its memory with the log, and holds no outdated value.
        let key = self.last_changes_by_seq[&logged.last_change_seq].clone();
        self.entries.insert(key, logged);
        is_changed.then_some(is_present)
    }

    /// Returns the next page for a peer, and the progress that it starts from. Starts a full sync
    /// if the peer may have missed a pruned withdrawal.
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
        let mut page = PresenceChangePage {
            after_seq: progress.acked_seq,
            up_to_seq: self.last_seq,
            ..PresenceChangePage::default()
        };
        let mut value_bytes = 0;
        let changes = self.last_changes_by_seq.range(progress.acked_seq + 1..);
        for (count, (seq, entry)) in (1..).zip(changes) {
            let is_present = !self.withdrawal_seqs.contains(seq);
            match entry {
                PresenceEntry::User(user) => page.users.push((user.clone(), is_present)),
                _ => page.entries.push((entry.clone(), is_present)),
            }
            value_bytes += entry.value_bytes();
            if count == MAX_CHANGES_PER_PAGE || value_bytes >= MAX_PAGE_VALUE_BYTES {
                page.up_to_seq = *seq;
                break;
            }
        }
        (page, progress)
    }

    /// Prunes the withdrawals up to `seq`, which all peers have acknowledged.
    pub(super) fn on_replicated(&mut self, seq: u64) {
        self.replicated_seq = seq.min(self.last_seq);
        while let Some(&first) = self.withdrawal_seqs.first()
            && first <= seq
        {
            self.withdrawal_seqs.remove(&first);
            if let Some(entry) = self.last_changes_by_seq.remove(&first) {
                self.entries.remove(&entry);
            }
            self.pruned_up_to_seq = first;
        }
    }
}
