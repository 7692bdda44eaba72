//! Calls by which nodes replicate sessions, revocations, users, admins, API keys and cookie
//! secrets.

use super::{Reply, Store, thread::CallKind};
use crate::embedded::{
    accounts::{self, AccountTable},
    digests::{Digest, ReplicatedTable},
    replication::{self, Merge, MergeOutcome, RecordPage, ReplicatedRecord, ScanRequest},
    sessions::Session,
};

/// Key of the metadata value that is set once the store holds a cluster's rows. The value is empty
/// after synchronization, and non-empty while the first copy is incomplete. A restore omits it.
pub const SYNCHRONIZED_KEY: &str = "synchronized";

/// Maximum number of rows or digests that one call reads or merges.
const MAX_BATCH: usize = 1024;

impl Store {
    /// Returns the digest of each table, in the order of [`ReplicatedTable::ALL`].
    pub fn table_digests(&self) -> Reply<'_, [Digest; 3]> {
        self.read(|ctx| Ok(ctx.trees.persisted.digests().totals()))
    }

    /// Returns the digests of the next groups that have rows, from group `first` on; none at the
    /// end.
    pub fn group_digests(
        &self,
        table: ReplicatedTable,
        first: u64,
    ) -> Reply<'_, Vec<(u64, Digest)>> {
        self.read(move |ctx| {
            Ok(ctx
                .trees
                .persisted
                .digests()
                .groups(table, first, MAX_BATCH))
        })
    }

    /// Returns the digests of those windows of a group that have rows.
    pub fn window_digests(
        &self,
        table: ReplicatedTable,
        group: u64,
    ) -> Reply<'_, Vec<(u64, Digest)>> {
        self.read(move |ctx| Ok(ctx.trees.persisted.digests().windows(table, group)))
    }

    /// Reads one page of records.
    pub fn records(&self, mut scan: ScanRequest) -> Reply<'_, RecordPage> {
        scan.windows
            .iter_mut()
            .for_each(|it| it.truncate(MAX_BATCH));
        self.read(move |ctx| Ok(replication::scan(ctx.trees, &scan, MAX_BATCH)))
    }

    /// Returns the record of a user, admin, key or secret, which is a tombstone if it was deleted.
    pub fn account_record(
        &self,
        table: AccountTable,
        key: &str,
    ) -> Reply<'_, Option<ReplicatedRecord>> {
        let key = key.to_owned();
        self.read(move |ctx| {
            Ok(accounts::record(ctx.trees, table, &key).map(ReplicatedRecord::Account))
        })
    }

    /// Merges a peer's records, in as many calls as it takes. On an error some may be merged;
    /// merging them again does no harm.
    pub fn merge(
        &self,
        records: Vec<ReplicatedRecord>,
        now_ms: u64,
        durable: bool,
    ) -> Reply<'_, MergeOutcome> {
        // Access can be withdrawn on a disk that is nearly full.
        let effect = match records.iter().all(ReplicatedRecord::is_tombstone) {
            true => CallKind::Remove { durable },
            false => CallKind::Put { durable },
        };
        // A single session is a new login, and its client is about to connect.
        let is_cached = records.len() == 1;
        Box::pin(async move {
            let mut merge = Merge::new(records);
            while !merge.is_done() {
                let cache = self.shared.session_cache.clone();
                let step = self.call(effect, move |ctx| {
                    let on_change = |session: &Session, is_stored| match is_stored && is_cached {
                        true => cache.put(session),
                        false => cache.remove(&session.id),
                    };
                    merge.step(ctx.trees, now_ms, MAX_BATCH, &on_change)?;
                    Ok(merge)
                });
                merge = step.await?;
            }
            Ok(merge.outcome)
        })
    }
}
