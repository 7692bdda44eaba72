//! Calls by which nodes replicate sessions, revocations, users, admins, API keys and cookie secrets.

use super::{Reply, Store, thread::Effect};
use crate::embedded::{
    accounts::{self, AccountTable},
    digests::{Digest, ReplicatedTable},
    replication::{self, Merge, Merged, Record, RecordPage, Scan},
    sessions::Session,
};

/// Name of the single value that is set once the store holds a cluster's rows. It is empty if the store has been
/// synchronized, and not while its first copy is incomplete. A restore leaves it out.
pub const SYNCHRONIZED: &str = "synchronized";

/// Maximum number of rows or digests that one call reads or merges.
const MAX_BATCH: usize = 1024;

impl Store {
    /// Returns the digest of each table, in the order of [`ReplicatedTable::ALL`].
    pub fn table_digests(&self) -> Reply<'_, [Digest; 3]> {
        self.read(|on| Ok(on.trees.persisted.digests().totals()))
    }

    /// Returns the digests of the next groups that have rows, from group `first` on; none at the end.
    pub fn group_digests(
        &self,
        table: ReplicatedTable,
        first: u64,
    ) -> Reply<'_, Vec<(u64, Digest)>> {
        self.read(move |on| Ok(on.trees.persisted.digests().groups(table, first, MAX_BATCH)))
    }

    /// Returns the digests of those windows of a group that have rows.
    pub fn window_digests(
        &self,
        table: ReplicatedTable,
        group: u64,
    ) -> Reply<'_, Vec<(u64, Digest)>> {
        self.read(move |on| Ok(on.trees.persisted.digests().windows(table, group)))
    }

    /// Reads one page of records.
    pub fn records(&self, mut scan: Scan) -> Reply<'_, RecordPage> {
        scan.windows
            .iter_mut()
            .for_each(|it| it.truncate(MAX_BATCH));
        self.read(move |on| Ok(replication::scan(on.trees, &scan, MAX_BATCH)))
    }

    /// Returns the record of a user, admin, key or secret, which is a tombstone if it was deleted.
    pub fn account_record(&self, table: AccountTable, key: &str) -> Reply<'_, Option<Record>> {
        let key = key.to_owned();
        self.read(move |on| Ok(accounts::record(on.trees, table, &key).map(Record::Account)))
    }

    /// Merges a peer's records, in as many calls as it takes. On an error some may be merged; merging them again
    /// does no harm.
    pub fn merge(&self, records: Vec<Record>, now_ms: u64, durable: bool) -> Reply<'_, Merged> {
        // Access can be withdrawn on a disk that is nearly full.
        let effect = match records.iter().all(Record::is_tombstone) {
            true => Effect::Remove { durable },
            false => Effect::Put { durable },
        };
        // A single session is a new login, and its client is about to connect.
        let is_cached = records.len() == 1;
        Box::pin(async move {
            let mut merge = Merge::new(records);
            while !merge.is_done() {
                let recent = self.shared.recent.clone();
                let step = self.call(effect, move |on| {
                    let on_change = |session: &Session, is_stored| match is_stored && is_cached {
                        true => recent.put(session),
                        false => recent.remove(&session.id),
                    };
                    merge.step(on.trees, now_ms, MAX_BATCH, &on_change)?;
                    Ok(merge)
                });
                merge = step.await?;
            }
            Ok(merge.merged)
        })
    }
}
