//! PURE: the ledger's rows in the store, from which a node learns after a crash what the hook may
//! still take for present. A row is written before the hook is told.

use std::{sync::Arc, time::Instant};

use serde::{Deserialize, Serialize};
use tidings_dataplane::room_index::{SocketEntry, SocketPhase};
use tidings_storage::ConnectionRecord;

use super::{Fact, Holder, Ledger, RESTART_GRACE_PERIOD, Record};

/// The changes that have yet to be written.
pub(in crate::hooks) struct Rows {
    hook_url: String,
    namespace: Arc<str>,
    /// Tells the keys of this ledger's room rows from those of other hooks and earlier runs.
    key_prefix: [u8; 8],
    last_row_number: u64,
    /// Whether no other node reports, so that what this one has told the hook holds after a restart.
    pub(in crate::hooks) is_standalone: bool,
    /// Whether a peer has taken over, so that a restart needs no rows.
    is_handed_over: bool,
    /// Keys, each with its new value unless the row is deleted.
    pub(in crate::hooks) changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// The value of a socket's row, whose key has the hook's URL and the socket's id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::hooks) struct SocketRow {
    pub(in crate::hooks) user: Option<Arc<str>>,
    pub(in crate::hooks) namespace: Arc<str>,
    pub(in crate::hooks) seq: u64,
}

/// The value of the row of a room, or of a user in it. Its key says nothing about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::hooks) struct RoomRow {
    pub(in crate::hooks) namespace: Arc<str>,
    pub(in crate::hooks) room: Arc<str>,
    pub(in crate::hooks) user: Option<Arc<str>>,
    /// Whether the hook is known to take it for present.
    is_confirmed: bool,
}

/// A decoded row.
pub(in crate::hooks) enum StoredFact<'a> {
    Room(RoomRow),
    Socket {
        hook_url: &'a str,
        id: &'a str,
        row: SocketRow,
    },
}

impl SocketRow {
    pub(in crate::hooks) fn into_entry(
        self,
        hook: usize,
        id: &str,
        phase: SocketPhase,
    ) -> Arc<SocketEntry> {
        Arc::new(SocketEntry {
            namespace: self.namespace,
            hook,
            id: id.into(),
            user: self.user,
            seq: self.seq,
            phase,
        })
    }
}

impl Rows {
    pub(super) fn new(hook_url: &str, namespace: &str, key_prefix: [u8; 8]) -> Self {
        Self {
            hook_url: hook_url.to_owned(),
            namespace: namespace.into(),
            key_prefix,
            last_row_number: 0,
            is_standalone: false,
            is_handed_over: false,
            changes: Vec::new(),
        }
    }

    /// Writes or deletes a record's row, if it is outdated. A peer stores its own sockets.
    pub(super) fn sync(&mut self, fact: &Fact, record: &mut Record) {
        let is_confirmed =
            self.is_standalone && record.is_told_present && record.is_certain && !record.is_busy;
        let version = match &record.socket {
            _ if self.is_handed_over || record.is_settled() && !record.is_present() => None,
            Some(socket) if matches!(socket.holder, Holder::Peer(_)) => None,
            Some(socket) => Some(socket.entry.seq),
            None => Some(is_confirmed.into()),
        };
        if std::mem::replace(&mut record.stored_version, version) == version {
            return;
        }
        let namespace = self.namespace.clone();
        let (key, value) = match fact {
            Fact::Socket(id) => {
                let row = record.socket.as_ref().map(|it| SocketRow {
                    user: it.entry.user.clone(),
                    namespace,
                    seq: it.entry.seq,
                });
                let key = format!("{}\n{id}", self.hook_url).into_bytes();
                (key, serde_json::to_vec(&row))
            }
            Fact::Room(room, user) => {
                let key = record.row_key.get_or_insert_with(|| self.next_key());
                let row = RoomRow {
                    namespace,
                    room: room.clone(),
                    user: user.clone(),
                    is_confirmed,
                };
                (key.to_vec(), serde_json::to_vec(&row))
            }
        };
        self.changes.push((key, version.and(value.ok())));
    }

    /// Consecutive keys share the store's pages, so a burst rewrites few of them.
    fn next_key(&mut self) -> Box<[u8]> {
        self.last_row_number += 1;
        [self.key_prefix, self.last_row_number.to_be_bytes()]
            .concat()
            .into()
    }
}

impl Ledger {
    /// Restores a row of the previous run.
    pub(in crate::hooks) fn restore_room(&mut self, key: &[u8], row: RoomRow, now: Instant) {
        let is_certain = row.is_confirmed && self.rows.is_standalone;
        let mut replaced_key = None;
        self.upsert(&Fact::Room(row.room, row.user), now, |record| {
            replaced_key = record.row_key.replace(key.into());
            (record.is_told_present, record.is_certain) = (true, is_certain);
            record.stored_version = Some(row.is_confirmed.into());
            if !record.is_present() {
                record.effective_at = now + RESTART_GRACE_PERIOD;
            }
        });
        // A client may have returned first.
        let deletion = replaced_key.map(|key| (key.into(), None));
        self.rows.changes.extend(deletion);
    }

    /// Restores a socket of the previous run. Its row may be that of another URL.
    pub(in crate::hooks) fn restore_socket(
        &mut self,
        entry: Arc<SocketEntry>,
        is_own_row: bool,
        now: Instant,
    ) {
        let (fact, seq) = (Fact::Socket(entry.id.clone()), entry.seq);
        self.adopt_socket(entry, RESTART_GRACE_PERIOD, now);
        if is_own_row {
            self.update(&fact, now, |record| {
                _ = record.stored_version.get_or_insert(seq)
            });
        }
    }

    /// Deletes all rows, now that a peer answers for them.
    pub(in crate::hooks) fn delete_rows(&mut self) {
        self.rows.is_handed_over = true;
        for (fact, record) in &mut self.records {
            self.rows.sync(fact, record);
        }
    }
}

/// Decodes a row of the store.
pub(in crate::hooks) fn decode_row((key, value, _): &ConnectionRecord) -> Option<StoredFact<'_>> {
    if let Ok(row) = serde_json::from_slice(value) {
        return Some(StoredFact::Room(row));
    }
    let (hook_url, id) = std::str::from_utf8(key).ok()?.rsplit_once('\n')?;
    let row = serde_json::from_slice(value).ok()?;
    Some(StoredFact::Socket { hook_url, id, row })
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_formats_are_unchanged() {
        GoldenSamples::load("node", "hook-connection").assert_round_trip::<SocketRow>();
        GoldenSamples::load("node", "hook-room").assert_round_trip::<RoomRow>();
    }
}
