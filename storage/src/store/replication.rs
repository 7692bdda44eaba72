//! Calls by which nodes replicate sessions, revocations, users, admins, API keys and cookie
//! secrets.

use super::{Store, StoreFuture, thread::StorageCallKind};
use crate::embedded::{
    accounts::{self, AccountTable},
    digests::{Digest, ReplicatedTable},
    replication::{
        self, IncrementalMerge, MergeOutcome, RecordPage, ReplicatedRecord, ScanRequest,
    },
    sessions::Session,
};

/// Key of the metadata value that is set once the store holds a cluster's rows. The value is empty
/// after synchronization, and non-empty while the first copy is incomplete. A restore omits it.
pub const SYNC_STATE_METADATA_KEY: &str = "synchronized";

/// Maximum number of rows or digests that one call reads or merges.
const MAX_BATCH_SIZE: usize = 1024;

impl Store {
    /// Returns the digest of each table, in the order of [`ReplicatedTable::ALL`].
    pub fn table_digests(&self) -> StoreFuture<'_, [Digest; 3]> {
        self.run_read_call(|ctx| Ok(ctx.tables.persisted_tables.digests().table_digests()))
    }

    /// Returns the digests of the next non-empty groups of expiry windows, from group `first` on.
    /// Empty after the last group.
    pub fn list_window_group_digests(
        &self,
        table: ReplicatedTable,
        first: u64,
    ) -> StoreFuture<'_, Vec<(u64, Digest)>> {
        self.run_read_call(move |ctx| {
            Ok(ctx
                .tables
                .persisted_tables
                .digests()
                .list_window_group_digests(table, first, MAX_BATCH_SIZE))
        })
    }

    /// Returns the digests of the non-empty expiry windows in one group.
    pub fn list_expiry_window_digests(
        &self,
        table: ReplicatedTable,
        group: u64,
    ) -> StoreFuture<'_, Vec<(u64, Digest)>> {
        self.run_read_call(move |ctx| {
            Ok(ctx
                .tables
                .persisted_tables
                .digests()
                .list_expiry_window_digests(table, group))
        })
    }

    /// Reads one page of the records of a replicated table.
    pub fn scan_replicated_records(&self, mut scan: ScanRequest) -> StoreFuture<'_, RecordPage> {
        scan.expiry_windows
            .iter_mut()
            .for_each(|it| it.truncate(MAX_BATCH_SIZE));
        self.run_read_call(move |ctx| Ok(replication::scan_page(ctx.tables, &scan, MAX_BATCH_SIZE)))
    }

    /// Returns the record of a user, admin, key or secret, which is a tombstone if it was deleted.
    pub fn get_account_record(
        &self,
        table: AccountTable,
        key: &str,
    ) -> StoreFuture<'_, Option<ReplicatedRecord>> {
        let key = key.to_owned();
        self.run_read_call(move |ctx| {
            Ok(accounts::read_record(ctx.tables, table, &key).map(ReplicatedRecord::Account))
        })
    }

    /// Merges a peer's records, in as many calls as it takes. On an error some may be merged;
    /// merging them again does no harm.
    pub fn merge_peer_records(
        &self,
        records: Vec<ReplicatedRecord>,
        now_ms: u64,
        is_durable: bool,
    ) -> StoreFuture<'_, MergeOutcome> {
        // Access can be withdrawn on a disk that is nearly full.
        let effect = match records.iter().all(ReplicatedRecord::is_tombstone) {
            true => StorageCallKind::Remove { is_durable },
            false => StorageCallKind::Put { is_durable },
        };
        for record in &records {
            if let ReplicatedRecord::Revocation(revocation) = record {
                self.shared.revoked_users.record(revocation);
            }
        }
        // A single session is a new login, and its client is about to connect.
        let is_cached = records.len() == 1;
        Box::pin(async move {
            let mut merge = IncrementalMerge::new(records);
            while !merge.is_done() {
                let cache = self.shared.session_cache.clone();
                let step = self.call_storage_thread(effect, move |ctx| {
                    let on_change = |session: &Session, is_stored| match is_stored && is_cached {
                        true => cache.put(session),
                        false => cache.remove(&session.id),
                    };
                    merge.merge_next_batch(ctx.tables, now_ms, MAX_BATCH_SIZE, &on_change)?;
                    Ok(merge)
                });
                merge = step.await?;
            }
            Ok(merge.outcome)
        })
    }
}
