//! The store's public calls, grouped by table.
//!
//! *Durable* means that a write survives `kill -9` once the call has returned. A power loss within
//! the next 250 ms can still lose it, as files are synced only that often.

use super::{Reply, Store, thread::CallKind};
use crate::{
    codec::{RowWriter, check_key, check_value},
    embedded::{
        accounts::{self, AccountTable},
        expiry::{self, SweepStats},
        keys::{self, ApiKey},
        kinds::{Decode, TableKind},
        log::{self, LogBatch, LogDump},
        meta,
        opaque::{self, ConnectionRecord, CounterRow, KeyValue, RowChange},
        trees::Trees,
        users::{self, User},
    },
    error::StoreError,
    files::{self, ROSTER_FILE, SLOTS_FILE, StorePaths},
};

pub(super) const DURABLE_PUT: CallKind = CallKind::Put { durable: true };
pub(super) const DURABLE_REMOVE: CallKind = CallKind::Remove { durable: true };

/// Maximum rows that one call processes in an unbounded operation. Other calls wait about a
/// millisecond for it.
pub(super) const MAX_ROWS_PER_CALL: usize = 512;

/// Helpers shared by the calls for several tables.
impl Store {
    fn get<T: Decode + Send + 'static>(&self, kind: TableKind, key: &str) -> Reply<'_, Option<T>> {
        let key = key.to_owned();
        self.read(move |ctx| ctx.trees.get(kind, &key))
    }

    /// Removes a row and leaves a tombstone; returns whether there was one.
    fn delete(&self, table: AccountTable, key: &str, now_ms: u64) -> Reply<'_, bool> {
        let key = key.to_owned();
        self.write(Ok(()), DURABLE_REMOVE, move |ctx| {
            let exists = ctx.trees.table(table.kind()).get(key.as_bytes()).is_some();
            let remove = |trees: &mut Trees| trees.remove(table.kind(), key.as_bytes());
            match exists {
                true => accounts::write_versioned(ctx.trees, table, &key, now_ms, remove),
                // Another call may have just removed it. Wait until that removal is durable.
                false => remove(ctx.trees),
            }
            Ok(exists)
        })
    }

    fn list<T: Decode + Send + 'static>(
        &self,
        kind: TableKind,
        key: fn(&T) -> &[u8],
    ) -> Reply<'_, Vec<T>> {
        self.read_all_pages(key, move |trees, after| {
            trees.page(kind, after, MAX_ROWS_PER_CALL)
        })
    }

    /// Reads all rows of a possibly large table, one batch per call. `page` reads the rows after a
    /// key, and `key` returns a row's key.
    pub(super) fn read_all_pages<T: Send + 'static>(
        &self,
        key: fn(&T) -> &[u8],
        page: impl Fn(&Trees, Option<&[u8]>) -> Result<Vec<T>, StoreError> + Clone + Send + 'static,
    ) -> Reply<'_, Vec<T>> {
        Box::pin(async move {
            let mut all_rows: Vec<T> = Vec::new();
            loop {
                let (page, after) = (page.clone(), all_rows.last().map(|last| key(last).to_vec()));
                let read = self.call(CallKind::Read, move |ctx| page(ctx.trees, after.as_deref()));
                let more = read.await?;
                let is_last = more.len() < MAX_ROWS_PER_CALL;
                all_rows.extend(more);
                if is_last {
                    return Ok(all_rows);
                }
            }
        })
    }
}

/// Users, admins, API keys and cookie secrets. `now_ms` orders a change among those of other nodes.
impl Store {
    /// Inserts or replaces a user. Durable.
    pub fn put_user(&self, user: User, now_ms: u64) -> Reply<'_, ()> {
        self.put_login(AccountTable::Users, "user", user, now_ms)
    }

    /// Returns the user with this name.
    pub fn user(&self, name: &str) -> Reply<'_, Option<User>> {
        self.get(TableKind::User, name)
    }

    /// Removes a user, but not their sessions. Returns whether the user existed. Durable.
    pub fn delete_user(&self, name: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Users, name, now_ms)
    }

    /// Returns all users, ordered by name.
    pub fn users(&self) -> Reply<'_, Vec<User>> {
        self.list(TableKind::User, |user: &User| user.name.as_bytes())
    }

    /// Inserts or replaces an admin. Durable.
    pub fn put_admin(&self, admin: User, now_ms: u64) -> Reply<'_, ()> {
        self.put_login(AccountTable::Admins, "admin", admin, now_ms)
    }

    /// Returns the admin with this name.
    pub fn admin(&self, name: &str) -> Reply<'_, Option<User>> {
        self.get(TableKind::Admin, name)
    }

    /// Removes an admin. Returns whether the admin existed. Durable.
    pub fn delete_admin(&self, name: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Admins, name, now_ms)
    }

    /// Returns all admins, ordered by name.
    pub fn admins(&self) -> Reply<'_, Vec<User>> {
        self.list(TableKind::Admin, |admin: &User| admin.name.as_bytes())
    }

    fn put_login(
        &self,
        table: AccountTable,
        what: &'static str,
        user: User,
        now_ms: u64,
    ) -> Reply<'_, ()> {
        let name = check_key(what, user.name.as_bytes());
        let hash = check_value("password hash", user.password_hash.as_bytes());
        self.write(name.and(hash), DURABLE_PUT, move |ctx| {
            let put = |trees: &mut Trees| users::put(trees, table.kind(), &user);
            accounts::write_versioned(ctx.trees, table, &user.name, now_ms, put);
            Ok(())
        })
    }

    /// Inserts or replaces an API key. Durable.
    pub fn put_key(&self, key: ApiKey) -> Reply<'_, ()> {
        self.write(key.check(), DURABLE_PUT, move |ctx| {
            let put = |trees: &mut Trees| keys::put(trees, &key);
            accounts::write_versioned(ctx.trees, AccountTable::Keys, &key.id, key.created_ms, put);
            Ok(())
        })
    }

    /// Returns the API key with this id.
    pub fn key(&self, id: &str) -> Reply<'_, Option<ApiKey>> {
        self.get(TableKind::ApiKey, id)
    }

    /// Removes an API key. Returns whether it existed. Durable.
    pub fn delete_key(&self, id: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Keys, id, now_ms)
    }

    /// Returns all API keys, ordered by id.
    pub fn keys(&self) -> Reply<'_, Vec<ApiKey>> {
        self.list(TableKind::ApiKey, |key: &ApiKey| key.id.as_bytes())
    }

    /// Stores a generated cookie secret under its fingerprint. Secrets are never removed. Durable.
    pub fn put_secret(&self, fingerprint: &str, secret: &[u8]) -> Reply<'_, ()> {
        let checked = check_key("fingerprint", fingerprint.as_bytes());
        let checked = checked.and(check_key("secret", secret));
        let (key, row) = (fingerprint.to_owned(), RowWriter::new().rest(secret));
        self.write(checked, DURABLE_PUT, move |ctx| {
            ctx.trees.put(TableKind::Secret, key.as_bytes(), &row);
            Ok(())
        })
    }

    /// Returns the generated cookie secrets, ordered by fingerprint. A cluster has about one for
    /// each node that it began with.
    pub fn secrets(&self) -> Reply<'_, Vec<Vec<u8>>> {
        self.read(|ctx| ctx.trees.page(TableKind::Secret, None, MAX_ROWS_PER_CALL))
    }
}

/// Rate-limit counters, and the connection records for hooks.
impl Store {
    /// Inserts or replaces counters. On an error, some may have been stored.
    ///
    /// Not durable: a crash may lose the last second of writes, or more under heavy load.
    pub fn save_counters(&self, counters: Vec<CounterRow>) -> Reply<'_, ()> {
        let counters = counters.into_iter();
        let counters = counters.map(|(key, value, ends_ms)| (key, Some((value, ends_ms))));
        let labels = ("counter key", "counter");
        self.apply_changes(TableKind::Counter, labels, counters.collect(), false)
    }

    /// Returns all counters, ordered by key, including expired ones that have not been swept.
    pub fn counters(&self) -> Reply<'_, Vec<KeyValue>> {
        Box::pin(async move {
            let rows = self.list_opaque(TableKind::Counter).await?.into_iter();
            Ok(rows.map(|(key, value, _)| (key, value)).collect())
        })
    }

    /// Stores connection records with their expiry times, and removes those without a value.
    /// Durable.
    pub fn update_connections(&self, connections: Vec<RowChange>) -> Reply<'_, ()> {
        self.apply_changes(
            TableKind::Connection,
            ("connection record key", "connection record"),
            connections,
            true,
        )
    }

    /// Returns all connection records, ordered by key.
    pub fn connections(&self) -> Reply<'_, Vec<ConnectionRecord>> {
        self.list_opaque(TableKind::Connection)
    }

    /// Applies changes to an opaque table, one batch per call. `labels` names a key and a value in
    /// errors.
    fn apply_changes(
        &self,
        kind: TableKind,
        labels: (&'static str, &'static str),
        rows: Vec<RowChange>,
        durable: bool,
    ) -> Reply<'_, ()> {
        Box::pin(async move {
            for (key, row) in &rows {
                check_key(labels.0, key)?;
                let value = row.as_ref().map(|(value, _)| &value[..]);
                check_value(labels.1, value.unwrap_or_default())?;
            }
            let mut remaining = rows.into_iter();
            loop {
                let batch: Vec<_> = remaining.by_ref().take(MAX_ROWS_PER_CALL).collect();
                if batch.is_empty() {
                    return Ok(());
                }
                let effect = match batch.iter().all(|(_, row)| row.is_none()) {
                    true => CallKind::Remove { durable },
                    false => CallKind::Put { durable },
                };
                self.call(effect, move |ctx| {
                    opaque::apply_changes(ctx.trees, kind, &batch);
                    Ok(())
                })
                .await?;
            }
        })
    }

    fn list_opaque(&self, kind: TableKind) -> Reply<'_, Vec<ConnectionRecord>> {
        self.list(kind, |(key, ..): &ConnectionRecord| key)
    }
}

/// The log of recoverable rooms, the slot table and the roster.
impl Store {
    /// Applies a batch atomically. Durable if `batch.durable` is set.
    pub fn commit_log(&self, batch: LogBatch) -> Reply<'_, ()> {
        let only_removes = batch.put.is_empty() && batch.state.iter().all(|(_, v)| v.is_none());
        let effect = CallKind::History {
            grows: !only_removes,
            durable: batch.durable,
        };
        self.write(batch.check(), effect, move |ctx| {
            log::commit(ctx.trees, &batch)
        })
    }

    /// Returns the whole log, in order.
    pub fn load_log(&self) -> Reply<'_, LogDump> {
        self.read(|ctx| log::load(ctx.trees))
    }

    /// Returns the stored slot table. A checksum mismatch is an error, not `None`.
    pub fn slot_table(&self) -> Reply<'_, Option<Vec<u8>>> {
        self.read(|ctx| SLOTS_FILE.read(ctx.files))
    }

    /// Replaces the slot table. It survives a power loss once this returns.
    pub fn put_slot_table(&self, table: Vec<u8>) -> Reply<'_, ()> {
        Box::pin(async move {
            check_value("slot table", &table)?;
            self.write_side_file(move |files| files::write_slots(files, &table))
                .await
        })
    }

    /// Returns the stored roster of the cluster's nodes. A checksum mismatch is an error.
    pub fn roster(&self) -> Reply<'_, Option<Vec<u8>>> {
        self.read(|ctx| ROSTER_FILE.read(ctx.files))
    }

    /// Replaces the roster. It survives a power loss once this returns.
    pub fn put_roster(&self, roster: Vec<u8>) -> Reply<'_, ()> {
        Box::pin(async move {
            check_value("roster", &roster)?;
            self.write_side_file(move |files| ROSTER_FILE.write(files, &roster))
                .await
        })
    }

    /// Writes a side file off the storage thread, because it waits for an fsync. Writes are
    /// serialized, and the store stays locked until they finish.
    async fn write_side_file(
        &self,
        write: impl FnOnce(&StorePaths) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let effect = CallKind::Put { durable: false };
        let handles = self.call(effect, |ctx| Ok((ctx.files.clone(), ctx.lock.clone())));
        let (files, lock) = handles.await?;
        let written = tokio::task::spawn_blocking(move || {
            let _guard = lock.lock_side_files();
            write(&files)
        });
        let written = tokio::select! {
            biased;
            written = written => written,
            // The disk hangs. The caller relies on this file and must get an error.
            () = self.wait_until_unavailable() => return Err(self.unavailable_error()),
        };
        written.unwrap_or_else(|error| Err(StoreError::failed(error)))
    }
}

/// Metadata values, and the expiry sweep.
impl Store {
    /// Returns the metadata value for `key`.
    pub fn meta(&self, key: &str) -> Reply<'_, Option<Vec<u8>>> {
        self.get(TableKind::Meta, key)
    }

    /// Stores a metadata value. Durable.
    pub fn put_meta(&self, key: &str, value: Vec<u8>) -> Reply<'_, ()> {
        let checked = check_key("meta key", key.as_bytes());
        let checked = checked.and(check_value("meta value", &value));
        let key = key.to_owned();
        self.write(checked, DURABLE_PUT, move |ctx| {
            meta::put(ctx.trees, &key, &value);
            Ok(())
        })
    }

    /// Removes up to `limit` expired rows: sessions that expired more than an hour before `now_ms`,
    /// and other expiring rows that expired before it.
    ///
    /// Not durable: a row that reappears after a crash is swept again.
    pub fn sweep(&self, now_ms: u64, limit: usize) -> Reply<'_, SweepStats> {
        let effect = CallKind::Remove { durable: false };
        self.write(Ok(()), effect, move |ctx| {
            Ok(expiry::sweep(ctx.trees, now_ms, limit))
        })
    }
}
