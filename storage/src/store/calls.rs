//! Calls of the store, by what they are about. *Durable* means: once answered, it survives `kill
//! -9`; a power cut within the next quarter of a second can still take it, as files are synced only
//! that often.

use super::{Reply, Store, thread::Effect};
use crate::{
    codec::{Writer, check_key, check_value},
    embedded::{
        accounts::{self, AccountTable},
        expiry::{self, Swept},
        keys::{self, ApiKey},
        kinds::{Decode, Kind},
        log::{self, LogBatch, LogDump},
        meta,
        opaque::{self, Counter, Pair, Stay, StayChange},
        trees::Trees,
        users::{self, User},
    },
    error::StoreError,
    files::{self, Files, ROSTER, SLOTS},
};

pub(super) const PUT: Effect = Effect::Put { durable: true };
pub(super) const REMOVE: Effect = Effect::Remove { durable: true };

/// Rows that one call goes through where there may be any number: others wait for about a millisecond.
pub(super) const PORTION: usize = 512;

/// What the calls for rows of several kinds have in common.
impl Store {
    fn one<T: Decode + Send + 'static>(&self, kind: Kind, key: &str) -> Reply<'_, Option<T>> {
        let key = key.to_owned();
        self.read(move |on| on.trees.one(kind, &key))
    }

    /// Removes a row and leaves a tombstone; returns whether there was one.
    fn delete(&self, table: AccountTable, key: &str, now_ms: u64) -> Reply<'_, bool> {
        let key = key.to_owned();
        self.change(Ok(()), REMOVE, move |on| {
            let exists = on.trees.table(table.kind()).get(key.as_bytes()).is_some();
            let take = |trees: &mut Trees| trees.take(table.kind(), key.as_bytes());
            match exists {
                true => accounts::change(on.trees, table, &key, now_ms, take),
                // Another call may have removed it: this one, too, waits until that is durable.
                false => take(on.trees),
            }
            Ok(exists)
        })
    }

    fn list<T: Decode + Send + 'static>(
        &self,
        kind: Kind,
        key: fn(&T) -> &[u8],
    ) -> Reply<'_, Vec<T>> {
        self.all(key, move |trees, after| trees.page(kind, after, PORTION))
    }

    /// All of what may be very many, a portion in each call: `page` reads those after a key, and `key` says
    /// which one a row has.
    pub(super) fn all<T: Send + 'static>(
        &self,
        key: fn(&T) -> &[u8],
        page: impl Fn(&Trees, Option<&[u8]>) -> Result<Vec<T>, StoreError> + Clone + Send + 'static,
    ) -> Reply<'_, Vec<T>> {
        Box::pin(async move {
            let mut all: Vec<T> = Vec::new();
            loop {
                let (page, after) = (page.clone(), all.last().map(|last| key(last).to_vec()));
                let read = self.call(Effect::Read, move |on| page(on.trees, after.as_deref()));
                let more = read.await?;
                let is_last = more.len() < PORTION;
                all.extend(more);
                if is_last {
                    return Ok(all);
                }
            }
        })
    }
}

/// Users, admins, API keys and cookie secrets. `now_ms` orders a change among those of other nodes.
impl Store {
    /// Stores a user, in the place of one with the same name. Durable.
    pub fn put_user(&self, user: User, now_ms: u64) -> Reply<'_, ()> {
        self.put_login(AccountTable::Users, "user", user, now_ms)
    }

    /// The user of this name.
    pub fn user(&self, name: &str) -> Reply<'_, Option<User>> {
        self.one(Kind::User, name)
    }

    /// Removes a user; says whether there was one. Durable. Their sessions stay.
    pub fn delete_user(&self, name: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Users, name, now_ms)
    }

    /// All users, ordered by name.
    pub fn users(&self) -> Reply<'_, Vec<User>> {
        self.list(Kind::User, |user: &User| user.name.as_bytes())
    }

    /// Stores an admin, in the place of one with the same name. Durable.
    pub fn put_admin(&self, admin: User, now_ms: u64) -> Reply<'_, ()> {
        self.put_login(AccountTable::Admins, "admin", admin, now_ms)
    }

    /// The admin of this name.
    pub fn admin(&self, name: &str) -> Reply<'_, Option<User>> {
        self.one(Kind::Admin, name)
    }

    /// Removes an admin; says whether there was one. Durable.
    pub fn delete_admin(&self, name: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Admins, name, now_ms)
    }

    /// All admins, ordered by name.
    pub fn admins(&self) -> Reply<'_, Vec<User>> {
        self.list(Kind::Admin, |admin: &User| admin.name.as_bytes())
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
        self.change(name.and(hash), PUT, move |on| {
            let put = |trees: &mut Trees| users::put(trees, table.kind(), &user);
            accounts::change(on.trees, table, &user.name, now_ms, put);
            Ok(())
        })
    }

    /// Stores an API key, in the place of one with the same id. Durable.
    pub fn put_key(&self, key: ApiKey) -> Reply<'_, ()> {
        self.change(key.check(), PUT, move |on| {
            let put = |trees: &mut Trees| keys::put(trees, &key);
            accounts::change(on.trees, AccountTable::Keys, &key.id, key.created_ms, put);
            Ok(())
        })
    }

    /// The API key with this id.
    pub fn key(&self, id: &str) -> Reply<'_, Option<ApiKey>> {
        self.one(Kind::Key, id)
    }

    /// Removes an API key; says whether there was one. Durable.
    pub fn delete_key(&self, id: &str, now_ms: u64) -> Reply<'_, bool> {
        self.delete(AccountTable::Keys, id, now_ms)
    }

    /// All API keys, ordered by id.
    pub fn keys(&self) -> Reply<'_, Vec<ApiKey>> {
        self.list(Kind::Key, |key: &ApiKey| key.id.as_bytes())
    }

    /// Stores a generated cookie secret under its fingerprint. Secrets are never removed. Durable.
    pub fn put_secret(&self, fingerprint: &str, secret: &[u8]) -> Reply<'_, ()> {
        let checked = check_key("fingerprint", fingerprint.as_bytes());
        let checked = checked.and(check_key("secret", secret));
        let (key, row) = (fingerprint.to_owned(), Writer::new().rest(secret));
        self.change(checked, PUT, move |on| {
            on.trees.put(Kind::Secret, key.as_bytes(), &row);
            Ok(())
        })
    }

    /// Returns the generated cookie secrets, ordered by fingerprint. A cluster has about one for each node that it
    /// began with.
    pub fn secrets(&self) -> Reply<'_, Vec<Vec<u8>>> {
        self.read(|on| on.trees.page(Kind::Secret, None, PORTION))
    }
}

/// Counters, and who is connected, as an application is told.
impl Store {
    /// Stores counters, in the place of those with the same keys. Not durable: the process's death
    /// may lose what was stored in the last second, or more while very much is written. On an error some may be stored.
    pub fn save_counters(&self, counters: Vec<Counter>) -> Reply<'_, ()> {
        let counters = counters.into_iter();
        let counters = counters.map(|(key, value, ends_ms)| (key, Some((value, ends_ms))));
        let texts = ("counter key", "counter");
        self.note(Kind::Counter, texts, counters.collect(), false)
    }

    /// All counters that are kept, ordered by key; those that have ended too, until a sweep.
    pub fn counters(&self) -> Reply<'_, Vec<Pair>> {
        Box::pin(async move {
            let all = self.noted(Kind::Counter).await?.into_iter();
            Ok(all.map(|(key, value, _)| (key, value)).collect())
        })
    }

    /// Stores stays by their keys, each with the time until which it matters, and removes those without a
    /// value. Durable.
    pub fn note_stays(&self, stays: Vec<StayChange>) -> Reply<'_, ()> {
        self.note(Kind::Stay, ("key of a stay", "stay"), stays, true)
    }

    /// All stays, ordered by key.
    pub fn stays(&self) -> Reply<'_, Vec<Stay>> {
        self.noted(Kind::Stay)
    }

    /// Makes changes, a portion in each call. `texts` is what errors call a key and a value.
    fn note(
        &self,
        kind: Kind,
        texts: (&'static str, &'static str),
        rows: Vec<StayChange>,
        durable: bool,
    ) -> Reply<'_, ()> {
        Box::pin(async move {
            for (key, row) in &rows {
                check_key(texts.0, key)?;
                let value = row.as_ref().map(|(value, _)| &value[..]);
                check_value(texts.1, value.unwrap_or_default())?;
            }
            let mut left = rows.into_iter();
            loop {
                let portion: Vec<_> = left.by_ref().take(PORTION).collect();
                if portion.is_empty() {
                    return Ok(());
                }
                let effect = match portion.iter().all(|(_, row)| row.is_none()) {
                    true => Effect::Remove { durable },
                    false => Effect::Put { durable },
                };
                self.call(effect, move |on| {
                    opaque::note(on.trees, kind, &portion);
                    Ok(())
                })
                .await?;
            }
        })
    }

    fn noted(&self, kind: Kind) -> Reply<'_, Vec<Stay>> {
        self.list(kind, |(key, ..): &Stay| key)
    }
}

/// The log of recoverable rooms, the slot table and the roster.
impl Store {
    /// Applies a batch, all of it or nothing. Durable if the batch says so.
    pub fn commit_log(&self, batch: LogBatch) -> Reply<'_, ()> {
        let only_removes = batch.put.is_empty() && batch.state.iter().all(|(_, v)| v.is_none());
        let effect = Effect::History {
            grows: !only_removes,
            durable: batch.durable,
        };
        self.change(batch.check(), effect, move |on| {
            log::commit(on.trees, &batch)
        })
    }

    /// Everything the log holds, ordered.
    pub fn load_log(&self) -> Reply<'_, LogDump> {
        self.read(|on| log::load(on.trees))
    }

    /// The slot table as last put. Its bytes are checked: damage is an error, not `None`.
    pub fn slot_table(&self) -> Reply<'_, Option<Vec<u8>>> {
        self.read(|on| SLOTS.read(on.files))
    }

    /// Replaces the slot table. Once answered it survives a power cut.
    pub fn put_slot_table(&self, table: Vec<u8>) -> Reply<'_, ()> {
        Box::pin(async move {
            check_value("slot table", &table)?;
            self.write_through(move |files| files::write_slots(files, &table))
                .await
        })
    }

    /// The roster of the cluster's nodes as last put. Its bytes are checked.
    pub fn roster(&self) -> Reply<'_, Option<Vec<u8>>> {
        self.read(|on| ROSTER.read(on.files))
    }

    /// Replaces the roster. Once answered it survives a power cut.
    pub fn put_roster(&self, roster: Vec<u8>) -> Reply<'_, ()> {
        Box::pin(async move {
            check_value("roster", &roster)?;
            self.write_through(move |files| ROSTER.write(files, &roster))
                .await
        })
    }

    /// Writes a small file beside the storage thread, as that waits for the disk. One at a time, and the
    /// folder stays locked until it is done.
    async fn write_through(
        &self,
        write: impl FnOnce(&Files) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let effect = Effect::Put { durable: false };
        let folder = self.call(effect, |on| Ok((on.files.clone(), on.lock.clone())));
        let (files, lock) = folder.await?;
        let written = tokio::task::spawn_blocking(move || {
            let _alone = lock.alone();
            write(&files)
        });
        let written = tokio::select! {
            biased;
            written = written => written,
            // The disk hangs: whoever counts on the file must know.
            () = self.silent() => return Err(self.silence()),
        };
        written.unwrap_or_else(|error| Err(StoreError::failed(error)))
    }
}

/// Single values, and the sweep.
impl Store {
    /// The value of this name.
    pub fn meta(&self, key: &str) -> Reply<'_, Option<Vec<u8>>> {
        self.one(Kind::Meta, key)
    }

    /// Stores a value by name. Durable.
    pub fn put_meta(&self, key: &str, value: Vec<u8>) -> Reply<'_, ()> {
        let checked = check_key("meta key", key.as_bytes());
        let checked = checked.and(check_value("meta value", &value));
        let key = key.to_owned();
        self.change(checked, PUT, move |on| {
            meta::put(on.trees, &key, &value);
            Ok(())
        })
    }

    /// Removes sessions that expired more than an hour before `now_ms`, and counters, revocations
    /// and sessions of MongoDB's that ended before it, looking at no more than `limit` rows. Not durable: a row that comes
    /// back after a crash is swept again.
    pub fn sweep(&self, now_ms: u64, limit: usize) -> Reply<'_, Swept> {
        let effect = Effect::Remove { durable: false };
        self.change(Ok(()), effect, move |on| {
            Ok(expiry::sweep(on.trees, now_ms, limit))
        })
    }
}
