//! PURE: this node's copies of its peers' entries.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use super::{EntryChange, EntryStatus, PresenceChangePage, PresenceEntry};

/// Typical memory of the copy of an entry, including the names.
const ENTRY_BYTES: usize = 150;

#[derive(Debug, Default)]
pub(super) struct Replicas(HashMap<Arc<str>, Replica>);

#[derive(Debug, Default)]
struct Replica {
    boot_id: u64,
    applied_seq: u64,
    entries: HashSet<PresenceEntry>,
}

impl Replicas {
    pub(super) fn memory_bytes(&self) -> usize {
        let count: usize = self.0.values().map(|it| it.entries.len()).sum();
        count * ENTRY_BYTES
    }

    /// Returns the sequence number up to which the entries of a peer's run are known.
    pub(super) fn applied_seq(&self, peer: &str, boot_id: u64) -> u64 {
        let replica = self.0.get(peer).filter(|it| it.boot_id == boot_id);
        replica.map_or(0, |it| it.applied_seq)
    }

    /// Applies a page, unless it leaves a gap, and returns the changes.
    pub(super) fn apply_page(
        &mut self,
        peer: &Arc<str>,
        boot_id: u64,
        page: PresenceChangePage,
    ) -> Vec<EntryChange> {
        let mut changes = match page.after_seq {
            0 => self.begin_full_sync(peer, boot_id),
            seq if seq == self.applied_seq(peer, boot_id) => Vec::new(),
            _ => return Vec::new(),
        };
        let replica = self.0.entry(peer.clone()).or_default();
        (replica.boot_id, replica.applied_seq) = (boot_id, page.up_to_seq);
        for (entry, is_present) in page.into_changes() {
            let (status, was_present) = match is_present {
                true => (
                    EntryStatus::Published,
                    replica.entries.replace(entry.clone()).is_some(),
                ),
                false => (EntryStatus::Withdrawn, replica.entries.remove(&entry)),
            };
            if is_present != was_present || entry.is_replaceable() {
                let peer = Some(peer.clone());
                changes.push(EntryChange {
                    peer,
                    entry,
                    status,
                });
            }
        }
        changes
    }

    /// Removes a peer's entries, which its pages add back if they are still present. Its offer to
    /// report stays unless it has restarted, since a late response is enough to repeat a first page.
    fn begin_full_sync(&mut self, peer: &Arc<str>, boot_id: u64) -> Vec<EntryChange> {
        let is_same_run = self.applied_seq(peer, boot_id) > 0;
        let mut changes = self.remove_peers(|it| it == peer);
        let is_kept =
            |it: &mut EntryChange| is_same_run && matches!(it.entry, PresenceEntry::Reporter(_));
        let kept = changes.extract_if(.., is_kept).map(|it| it.entry);
        self.0.entry(peer.clone()).or_default().entries.extend(kept);
        changes
    }

    /// Removes the entries of the selected peers, and returns the changes.
    pub(super) fn remove_peers(&mut self, is_lost: impl Fn(&Arc<str>) -> bool) -> Vec<EntryChange> {
        let lost = self.0.extract_if(|peer, _| is_lost(peer));
        let changes = lost.flat_map(|(peer, replica)| {
            replica.entries.into_iter().map(move |entry| EntryChange {
                peer: Some(peer.clone()),
                entry,
                status: EntryStatus::Lost,
            })
        });
        changes.collect()
    }
}
