//! The store's public calls, grouped by table.
//!
//! *Durable* means that a write survives `kill -9` once the call has returned. A power loss within
//! the next 250 ms can still lose it, as files are synced only that often. A caller that
//! withdraws access therefore waits for [`Store::sync_before_reply`] as well.

use bytes::Bytes;

use super::{Store, StoreFuture, thread::StorageCallKind};
use crate::{
    codec::{RowWriter, check_key_length, check_value_length},
    embedded::{
        accounts::{self, AccountTable},
        expiry::{self, SweepStats},
        keys::{self, ApiKey},
        kinds::{DecodeRow, TableKind},
        log::{self, HistoryLogBatch, HistoryLogDump},
        meta,
        opaque::{self, ConnectionRecord, CounterRow, KeyValue, RowChange},
        revocations,
        trees::StoreTables,
        users::{self, User},
    },
    error::StoreError,
    files::{self, NODE_ROSTER_FILE, SLOT_TABLE_FILE, StorePaths},
};

pub(super) const DURABLE_PUT_CALL_KIND: StorageCallKind = StorageCallKind::Put { is_durable: true };
pub(super) const DURABLE_REMOVE_CALL_KIND: StorageCallKind =
    StorageCallKind::Remove { is_durable: true };

/// Maximum rows per storage call, for operations that are split into several calls. Other calls
/// wait about a millisecond for one batch.
pub(super) const MAX_ROWS_PER_CALL: usize = 512;

/// Helpers shared by the calls for several tables.
impl Store {
    fn get_row<T: DecodeRow + Send + 'static>(
        &self,
        kind: TableKind,
        key: &str,
    ) -> StoreFuture<'_, Option<T>> {
        let key = key.to_owned();
        self.run_read_call(move |ctx| ctx.tables.get_decoded_row(kind, &key))
    }

    /// Removes an account row and leaves a tombstone. Returns whether the row existed.
    fn delete_account_row(
        &self,
        table: AccountTable,
        key: &str,
        now_ms: u64,
    ) -> StoreFuture<'_, bool> {
        let key = key.to_owned();
        self.run_write_call(Ok(()), DURABLE_REMOVE_CALL_KIND, move |ctx| {
            let exists = ctx
                .tables
                .table(table.table_kind())
                .get(key.as_bytes())
                .is_some();
            let remove =
                |trees: &mut StoreTables| trees.remove_row(table.table_kind(), key.as_bytes());
            match exists {
                true => accounts::write_and_bump_version(ctx.tables, table, &key, now_ms, remove),
                // Another call may have just removed it. Wait until that removal is durable.
                false => remove(ctx.tables),
            }
            Ok(exists)
        })
    }

    fn list_rows<T: DecodeRow + Send + 'static>(
        &self,
        kind: TableKind,
        key: fn(&T) -> &[u8],
    ) -> StoreFuture<'_, Vec<T>> {
        self.read_all_pages(key, move |trees, after| {
            trees.read_page(kind, after, MAX_ROWS_PER_CALL)
        })
    }

    /// Reads all rows of a possibly large table, one batch per call. `page` reads the rows after a
    /// key, and `key` returns a row's key.
    pub(super) fn read_all_pages<T: Send + 'static>(
        &self,
        key: fn(&T) -> &[u8],
        page: impl Fn(&StoreTables, Option<&[u8]>) -> Result<Vec<T>, StoreError>
        + Clone
        + Send
        + 'static,
    ) -> StoreFuture<'_, Vec<T>> {
        Box::pin(async move {
            let mut all_rows: Vec<T> = Vec::new();
            loop {
                let (page, after) = (page.clone(), all_rows.last().map(|last| key(last).to_vec()));
                let read = self.call_storage_thread(StorageCallKind::Read, move |ctx| {
                    page(ctx.tables, after.as_deref())
                });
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
    pub fn put_user(&self, user: User, now_ms: u64) -> StoreFuture<'_, ()> {
        self.put_user_or_admin(AccountTable::Users, "user", user, now_ms)
    }

    /// Returns the user with this name.
    pub fn get_user(&self, name: &str) -> StoreFuture<'_, Option<User>> {
        self.get_row(TableKind::User, name)
    }

    /// Removes a user, but not their sessions. Returns whether the user existed. Durable.
    pub fn delete_user(&self, name: &str, now_ms: u64) -> StoreFuture<'_, bool> {
        self.delete_account_row(AccountTable::Users, name, now_ms)
    }

    /// Returns all users, ordered by name.
    pub fn list_users(&self) -> StoreFuture<'_, Vec<User>> {
        self.list_rows(TableKind::User, |user: &User| user.name.as_bytes())
    }

    /// Inserts or replaces an admin. Durable.
    pub fn put_admin(&self, admin: User, now_ms: u64) -> StoreFuture<'_, ()> {
        self.put_user_or_admin(AccountTable::Admins, "admin", admin, now_ms)
    }

    /// Returns the admin with this name.
    pub fn get_admin(&self, name: &str) -> StoreFuture<'_, Option<User>> {
        self.get_row(TableKind::Admin, name)
    }

    /// Removes an admin. Returns whether the admin existed. Durable.
    pub fn delete_admin(&self, name: &str, now_ms: u64) -> StoreFuture<'_, bool> {
        self.delete_account_row(AccountTable::Admins, name, now_ms)
    }

    /// Returns all admins, ordered by name.
    pub fn list_admins(&self) -> StoreFuture<'_, Vec<User>> {
        self.list_rows(TableKind::Admin, |admin: &User| admin.name.as_bytes())
    }

    fn put_user_or_admin(
        &self,
        table: AccountTable,
        what: &'static str,
        user: User,
        now_ms: u64,
    ) -> StoreFuture<'_, ()> {
        let name = check_key_length(what, user.name.as_bytes());
        let hash = check_value_length("password hash", user.password_hash.as_bytes());
        self.run_write_call(name.and(hash), DURABLE_PUT_CALL_KIND, move |ctx| {
            let put = |trees: &mut StoreTables| users::put(trees, table.table_kind(), &user);
            accounts::write_and_bump_version(ctx.tables, table, &user.name, now_ms, put);
            Ok(())
        })
    }

    /// Inserts or replaces an API key. Durable.
    pub fn put_api_key(&self, key: ApiKey) -> StoreFuture<'_, ()> {
        self.run_write_call(key.check_size_limits(), DURABLE_PUT_CALL_KIND, move |ctx| {
            let put = |trees: &mut StoreTables| keys::put_api_key(trees, &key);
            accounts::write_and_bump_version(
                ctx.tables,
                AccountTable::Keys,
                &key.id,
                key.created_ms,
                put,
            );
            Ok(())
        })
    }

    /// Returns the API key with this id.
    pub fn get_api_key(&self, id: &str) -> StoreFuture<'_, Option<ApiKey>> {
        self.get_row(TableKind::ApiKey, id)
    }

    /// Removes an API key. Returns whether it existed. Durable.
    pub fn delete_api_key(&self, id: &str, now_ms: u64) -> StoreFuture<'_, bool> {
        self.delete_account_row(AccountTable::Keys, id, now_ms)
    }

    /// Returns all API keys, ordered by id.
    pub fn list_api_keys(&self) -> StoreFuture<'_, Vec<ApiKey>> {
        self.list_rows(TableKind::ApiKey, |key: &ApiKey| key.id.as_bytes())
    }

    /// Stores a generated cookie secret under its fingerprint. Secrets are never removed. Durable.
    pub fn put_cookie_secret(&self, fingerprint: &str, secret: &[u8]) -> StoreFuture<'_, ()> {
        let checked = check_key_length("fingerprint", fingerprint.as_bytes());
        let checked = checked.and(check_key_length("secret", secret));
        let (key, row) = (
            fingerprint.to_owned(),
            RowWriter::new().finish_with_bytes(secret),
        );
        self.run_write_call(checked, DURABLE_PUT_CALL_KIND, move |ctx| {
            ctx.tables
                .put_row(TableKind::CookieSecret, key.as_bytes(), &row);
            Ok(())
        })
    }

    /// Returns the generated cookie secrets, ordered by fingerprint. A cluster has about one for
    /// each node that it began with.
    pub fn list_cookie_secrets(&self) -> StoreFuture<'_, Vec<Vec<u8>>> {
        self.run_read_call(|ctx| {
            ctx.tables
                .read_page(TableKind::CookieSecret, None, MAX_ROWS_PER_CALL)
        })
    }
}

/// Rate-limit counters, and the connection records for hooks.
impl Store {
    /// Inserts or replaces counters. On an error, some may have been stored.
    ///
    /// Not durable: a crash may lose the last second of writes, or more under heavy load.
    pub fn save_counters(&self, counters: Vec<CounterRow>) -> StoreFuture<'_, ()> {
        let counters = counters.into_iter();
        let counters = counters.map(|(key, value, ends_ms)| (key, Some((value, ends_ms))));
        let labels = ("counter key", "counter");
        self.apply_expiring_row_changes(TableKind::Counter, labels, counters.collect(), false)
    }

    /// Returns all counters, ordered by key, including expired ones that have not been swept.
    pub fn list_counters(&self) -> StoreFuture<'_, Vec<KeyValue>> {
        Box::pin(async move {
            let rows = self
                .list_expiring_rows(TableKind::Counter)
                .await?
                .into_iter();
            Ok(rows.map(|(key, value, _)| (key, value)).collect())
        })
    }

    /// Stores connection records with their expiry times, and removes those without a value.
    /// Durable.
    pub fn update_connection_records(&self, connections: Vec<RowChange>) -> StoreFuture<'_, ()> {
        self.apply_expiring_row_changes(
            TableKind::ConnectionRecord,
            ("connection record key", "connection record"),
            connections,
            true,
        )
    }

    /// Returns all connection records, ordered by key.
    pub fn list_connection_records(&self) -> StoreFuture<'_, Vec<ConnectionRecord>> {
        self.list_expiring_rows(TableKind::ConnectionRecord)
    }

    /// Applies changes to the table of counters or of connection records, one batch per call.
    /// `labels` names a key and a value in errors.
    fn apply_expiring_row_changes(
        &self,
        kind: TableKind,
        labels: (&'static str, &'static str),
        rows: Vec<RowChange>,
        is_durable: bool,
    ) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            for (key, row) in &rows {
                check_key_length(labels.0, key)?;
                let value = row.as_ref().map(|(value, _)| &value[..]);
                check_value_length(labels.1, value.unwrap_or_default())?;
            }
            let mut remaining = rows.into_iter();
            loop {
                let batch: Vec<_> = remaining.by_ref().take(MAX_ROWS_PER_CALL).collect();
                if batch.is_empty() {
                    return Ok(());
                }
                let effect = match batch.iter().all(|(_, row)| row.is_none()) {
                    true => StorageCallKind::Remove { is_durable },
                    false => StorageCallKind::Put { is_durable },
                };
                self.call_storage_thread(effect, move |ctx| {
                    opaque::apply_changes(ctx.tables, kind, &batch);
                    Ok(())
                })
                .await?;
            }
        })
    }

    fn list_expiring_rows(&self, kind: TableKind) -> StoreFuture<'_, Vec<ConnectionRecord>> {
        self.list_rows(kind, |(key, ..): &ConnectionRecord| key)
    }
}

/// The log of recoverable rooms, the slot table and the roster.
impl Store {
    /// Applies a batch of changes to the room history atomically. Durable if `batch.is_durable` is
    /// set.
    pub fn commit_history_batch(&self, batch: HistoryLogBatch) -> StoreFuture<'_, ()> {
        let only_removes = batch.entries_to_put.is_empty()
            && batch.split_entries_to_put.is_empty()
            && batch.state_changes.iter().all(|(_, v)| v.is_none());
        let effect = StorageCallKind::WriteHistory {
            adds_data: !only_removes,
            is_durable: batch.is_durable,
        };
        self.run_write_call(batch.check_size_limits(), effect, move |ctx| {
            log::commit_batch(ctx.tables, &batch)
        })
    }

    /// Has the replaced and removed entries of `rooms` erased from the history's files, in the
    /// background. The request does not survive a restart.
    ///
    /// `room_of` returns the room whose data an entry holds, and must be the same in all calls.
    /// A split entry is passed without its tail.
    pub fn erase_dead_history_entries(
        &self,
        rooms: Vec<Bytes>,
        room_of: fn(&[u8]) -> Option<&[u8]>,
    ) -> StoreFuture<'_, ()> {
        self.run_read_call(move |ctx| {
            log::request_erasure(ctx.tables, rooms, room_of);
            Ok(())
        })
    }

    /// Has the replaced and removed entries of all rooms erased twice a day, until the store is
    /// closed. `room_of` is the same as for [`Store::erase_dead_history_entries`].
    pub fn enable_history_sweeps(
        &self,
        room_of: fn(&[u8]) -> Option<&[u8]>,
    ) -> StoreFuture<'_, ()> {
        self.run_read_call(move |ctx| {
            log::enable_sweeps(ctx.tables, room_of);
            Ok(())
        })
    }

    /// Waits until the history and the writes of all finished durable calls would survive a power
    /// loss.
    pub fn sync_to_disk(&self) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let started = self.run_read_call(|ctx| ctx.tables.start_sync());
            started.await?.await.map_err(|_| self.unavailable_error())
        })
    }

    /// Like `sync_to_disk`, for a caller that waits: fails if the disk takes too long.
    pub fn sync_before_reply(&self) -> StoreFuture<'_, ()> {
        const SYNC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
        Box::pin(async move {
            let synced = tokio::time::timeout(SYNC_TIMEOUT, self.sync_to_disk()).await;
            synced.unwrap_or_else(|_| Err(self.unavailable_error()))
        })
    }

    /// Returns the whole room history, in order.
    pub fn load_history(&self) -> StoreFuture<'_, HistoryLogDump> {
        self.run_read_call(|ctx| log::load_history_log(ctx.tables))
    }

    /// Reads the history's files off the storage thread, and reports those that are damaged. The
    /// next start repairs them; until then the history's owner serves its copy in memory.
    pub(crate) async fn scrub_history(&self) -> Result<(), StoreError> {
        let segments = self.run_read_call(|ctx| Ok(ctx.tables.history_journal.written_segments()));
        for segment in segments.await? {
            let scrub = move || segment.is_damaged().then_some(segment.path);
            let damaged = tokio::select! {
                damaged = tokio::task::spawn_blocking(scrub) => damaged,
                () = self.shared.watchdog.wait_until_unresponsive() => {
                    return Err(self.unavailable_error());
                }
            };
            if let Some(path) = damaged.map_err(StoreError::failed)? {
                let path = path.display();
                self.report_damage(&format!("{path} is invalid; restart the node to repair it"));
            }
        }
        Ok(())
    }

    /// Returns the slot and sequence number, in order, of the oldest entries that must be removed
    /// for the history to load into `max_bytes`. Reads no entry.
    pub fn find_excess_history(&self, max_bytes: usize) -> StoreFuture<'_, Vec<(u8, u64)>> {
        self.run_read_call(move |ctx| log::find_excess_entries(ctx.tables, max_bytes))
    }

    /// Returns one state row of the room history.
    pub fn get_history_state(&self, key: Vec<u8>) -> StoreFuture<'_, Option<Vec<u8>>> {
        self.run_read_call(move |ctx| log::get_state(ctx.tables, &key))
    }

    /// Returns the stored slot table. A checksum mismatch is an error, not `None`.
    pub fn get_slot_table(&self) -> StoreFuture<'_, Option<Vec<u8>>> {
        self.run_read_call(|ctx| SLOT_TABLE_FILE.read(ctx.paths))
    }

    /// Replaces the slot table. It survives a power loss once this returns.
    pub fn put_slot_table(&self, table: Vec<u8>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            check_value_length("slot table", &table)?;
            self.write_cluster_state_file(move |files| files::write_slot_table(files, &table))
                .await
        })
    }

    /// Returns the stored roster of the cluster's nodes. A checksum mismatch is an error.
    pub fn get_node_roster(&self) -> StoreFuture<'_, Option<Vec<u8>>> {
        self.run_read_call(|ctx| NODE_ROSTER_FILE.read(ctx.paths))
    }

    /// Replaces the roster. It survives a power loss once this returns.
    pub fn put_node_roster(&self, roster: Vec<u8>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            check_value_length("roster", &roster)?;
            self.write_cluster_state_file(move |files| NODE_ROSTER_FILE.write(files, &roster))
                .await
        })
    }

    /// Writes the slot table or roster file off the storage thread, because it waits for an fsync.
    /// Writes are serialized, and the store stays locked until they finish.
    async fn write_cluster_state_file(
        &self,
        write: impl FnOnce(&StorePaths) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let effect = StorageCallKind::Put { is_durable: false };
        let handles =
            self.call_storage_thread(effect, |ctx| Ok((ctx.paths.clone(), ctx.lock.clone())));
        let (files, lock) = handles.await?;
        let (written_tx, written) = tokio::sync::oneshot::channel();
        // If this fails, so does `written`.
        let _ = self.shared.state_write_sender.send(Box::new(move || {
            let result = crate::error::catch_panic(|| {
                let _guard = lock.lock_cluster_state_files();
                write(&files)
            });
            // The caller may close the store and open it again at once.
            drop(lock);
            let _ = written_tx.send(result);
        }));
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
    pub fn get_metadata(&self, key: &str) -> StoreFuture<'_, Option<Vec<u8>>> {
        self.get_row(TableKind::Metadata, key)
    }

    /// Stores a metadata value. Durable.
    pub fn put_metadata(&self, key: &str, value: Vec<u8>) -> StoreFuture<'_, ()> {
        let checked = check_key_length("meta key", key.as_bytes());
        let checked = checked.and(check_value_length("meta value", &value));
        let key = key.to_owned();
        self.run_write_call(checked, DURABLE_PUT_CALL_KIND, move |ctx| {
            meta::put_metadata(ctx.tables, &key, &value);
            Ok(())
        })
    }

    /// Removes up to `limit` expired rows: sessions that expired more than an hour before `now_ms`,
    /// and other expiring rows that expired before it. Also evicts expired cached sessions.
    ///
    /// Not durable: a row that reappears after a crash is swept again.
    pub fn sweep_expired_rows(&self, now_ms: u64, limit: usize) -> StoreFuture<'_, SweepStats> {
        let effect = StorageCallKind::Remove { is_durable: false };
        self.shared.session_cache.remove_expired(now_ms);
        self.shared.mongo_session_cache.remove_expired(now_ms);
        let revoked_users = self.shared.revoked_users.clone();
        self.run_write_call(Ok(()), effect, move |ctx| {
            for user in revocations::iter_expired_users(ctx.tables, now_ms, limit) {
                revoked_users.remove_if_expired(user, now_ms);
            }
            Ok(expiry::sweep_expired_rows(ctx.tables, now_ms, limit))
        })
    }
}
