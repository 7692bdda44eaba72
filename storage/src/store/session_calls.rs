//! The store's calls for sessions, revocations and cached MongoDB sessions.

use std::sync::Arc;

use super::{
    Store, StoreFuture,
    calls::{DURABLE_PUT_CALL_KIND, DURABLE_REMOVE_CALL_KIND, MAX_ROWS_PER_CALL},
    session_cache::SessionCache,
    thread::StorageCallKind,
};
use crate::{
    codec::check_key_length,
    embedded::{
        CacheableSession,
        kinds::{DecodeRow, TableKind},
        mongo_sessions::{self, CachedMongoSession},
        revocations::{self, Revocation, RevocationPage},
        sessions::{self, Session},
        trees::StoreTables,
    },
    error::StoreError,
};

/// A batch of removed sessions, and the id to continue after.
type RemovedSessionBatch = (Vec<Session>, Option<String>);

/// Sessions.
impl Store {
    /// Stores a new session, replacing one with the same id, and returns it. Its creation time is
    /// moved past any matching revocation. Durable.
    pub fn put_session(&self, session: Session) -> StoreFuture<'_, Session> {
        let cache = self.shared.session_cache.clone();
        self.run_write_call(
            check_id_and_user_length(&session.id, &session.user),
            DURABLE_PUT_CALL_KIND,
            move |ctx| {
                cache.remove(&session.id);
                let session = sessions::create(ctx.tables, session)?;
                cache.put(&session);
                Ok(session)
            },
        )
    }

    /// Merges a session from another node, unless it is revoked ([`Store::revoke_sessions`]) or a
    /// later version is stored. Returns whether it is now the current version.
    ///
    /// Not durable, as other nodes have copies.
    pub fn merge_peer_session(&self, session: Session) -> StoreFuture<'_, bool> {
        let cache = self.shared.session_cache.clone();
        let effect = StorageCallKind::Put { is_durable: false };
        self.run_write_call(
            check_id_and_user_length(&session.id, &session.user),
            effect,
            move |ctx| {
                let is_current = sessions::merge(ctx.tables, &session)?.is_current_version();
                if is_current {
                    cache.put(&session);
                }
                Ok(is_current)
            },
        )
    }

    /// Revokes sessions and returns them. The revocation is retained until all their copies have
    /// expired. `received_at_ms` is the current time.
    ///
    /// Durable. On an error, some sessions may have been revoked.
    pub fn revoke_sessions(
        &self,
        revocation: Revocation,
        received_at_ms: u64,
    ) -> StoreFuture<'_, Vec<Session>> {
        Box::pin(async move {
            let id = revocation.session_id.as_deref().unwrap_or_default();
            check_id_and_user_length(id, &revocation.user)?;
            self.shared.revoked_users.record(&revocation);
            let revocation = Arc::new(revocation);
            self.remove_sessions_in_batches(move |trees, after, limit| {
                revocations::apply_revocation(trees, &revocation, received_at_ms, after, limit)
            })
            .await
        })
    }

    /// Removes sessions of one user, one batch per call, so that other calls run in between.
    async fn remove_sessions_in_batches(
        &self,
        remove: impl Fn(
            &mut StoreTables,
            Option<&str>,
            usize,
        ) -> Result<RemovedSessionBatch, StoreError>
        + Clone
        + Send
        + 'static,
    ) -> Result<Vec<Session>, StoreError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let (cache, remove) = (self.shared.session_cache.clone(), remove.clone());
            let batch = self.call_storage_thread(DURABLE_REMOVE_CALL_KIND, move |ctx| {
                let ended = remove(ctx.tables, after.as_deref(), MAX_ROWS_PER_CALL);
                match &ended {
                    Ok((ended, _)) => ended.iter().for_each(|it| cache.remove(&it.id)),
                    Err(_) => cache.clear(),
                }
                ended
            });
            let (ended, next) = batch.await?;
            all.extend(ended);
            if next.is_none() {
                return Ok(all);
            }
            after = next;
        }
    }

    /// Returns whether there is a revocation of this one session. Revocations of all sessions of
    /// its user are not considered.
    pub fn is_session_revoked(&self, id: &str) -> StoreFuture<'_, bool> {
        let id = id.to_owned();
        self.run_read_call(move |ctx| Ok(revocations::exists_for_session(ctx.tables, &id)))
    }

    /// Returns the time up to which all logins of a user are revoked, if any, without a call to the
    /// storage thread.
    pub fn user_revoked_at_ms(&self, user: &str) -> Option<u64> {
        self.shared.revoked_users.revoked_at_ms(user)
    }

    /// Returns the revocations whose session id starts with one of `prefixes`, sorted within each prefix.
    pub fn list_revocations_with_prefixes(
        &self,
        prefixes: Vec<String>,
    ) -> StoreFuture<'_, Vec<Revocation>> {
        self.run_read_call(move |ctx| {
            Ok(prefixes
                .iter()
                .flat_map(|it| revocations::iter_with_id_prefix(ctx.tables, it, it))
                .collect())
        })
    }

    /// Like `list_revocations_with_prefixes` for a prefix that many ids share, in as many calls as it takes.
    pub fn scan_revocations_with_prefix(
        &self,
        prefix: &'static str,
    ) -> StoreFuture<'_, Vec<Revocation>> {
        Box::pin(async move {
            let (mut found, mut after) = (Vec::new(), prefix.to_owned());
            loop {
                let page: Vec<_> = self
                    .run_read_call(move |ctx| {
                        let rows = revocations::iter_with_id_prefix(ctx.tables, prefix, &after);
                        Ok(rows.take(MAX_ROWS_PER_CALL).collect())
                    })
                    .await?;
                let Some(last) = page.last().and_then(|it| it.session_id.clone()) else {
                    return Ok(found);
                };
                after = last;
                found.extend(page);
            }
        })
    }

    /// Scans `limit` revocations after the key `after`, and returns those received at or after
    /// `since_ms`.
    pub fn list_revocations(
        &self,
        after: Option<Vec<u8>>,
        since_ms: u64,
        limit: usize,
    ) -> StoreFuture<'_, RevocationPage> {
        self.run_read_call(move |ctx| {
            revocations::read_page(ctx.tables, after.as_deref(), since_ms, limit)
        })
    }

    /// Returns a session from the cache: the fast path without a call to the storage thread. `None`
    /// is only a cache miss; [`Store::get_session`] is authoritative.
    pub fn cached_session(&self, id: &str) -> Option<Session> {
        self.shared.session_cache.find(id)
    }

    /// Returns the session with this id, even if it has expired but is still retained
    /// ([`EXPIRED_SESSION_RETENTION_MS`](crate::EXPIRED_SESSION_RETENTION_MS)). The caller must
    /// check its expiry.
    pub fn get_session(&self, id: &str) -> StoreFuture<'_, Option<Session>> {
        self.read_and_cache_session(TableKind::Session, id, &self.shared.session_cache)
    }

    /// Reads a session and adds it to the cache.
    fn read_and_cache_session<T>(
        &self,
        kind: TableKind,
        key: &str,
        cache: &Arc<SessionCache<T>>,
    ) -> StoreFuture<'_, Option<T>>
    where
        T: DecodeRow + CacheableSession + Send + 'static,
    {
        let (key, cache) = (key.to_owned(), cache.clone());
        self.run_read_call(move |ctx| {
            let session = ctx.tables.get_decoded_row(kind, &key)?;
            session.iter().for_each(|session| cache.put(session));
            Ok(session)
        })
    }

    /// Removes a session and returns it. Durable.
    pub fn delete_session(&self, id: &str) -> StoreFuture<'_, Option<Session>> {
        let (id, cache) = (id.to_owned(), self.shared.session_cache.clone());
        self.run_write_call(Ok(()), DURABLE_REMOVE_CALL_KIND, move |ctx| {
            cache.remove(&id);
            sessions::delete(ctx.tables, &id)
        })
    }

    /// Returns a user's sessions, ordered by id, including expired ones that are still retained.
    pub fn list_user_sessions(&self, user: &str) -> StoreFuture<'_, Vec<Session>> {
        let user = user.to_owned();
        self.read_all_pages(
            |session: &Session| session.id.as_bytes(),
            move |trees, after| sessions::list_for_user(trees, &user, after, MAX_ROWS_PER_CALL),
        )
    }

    /// Removes a user's sessions and returns them. Durable. On an error, some may have been
    /// removed.
    pub fn delete_user_sessions(&self, user: &str) -> StoreFuture<'_, Vec<Session>> {
        let user = user.to_owned();
        Box::pin(self.remove_sessions_in_batches(move |trees, after, limit| {
            sessions::delete_for_user(trees, &user, after, limit)
        }))
    }

    /// Returns up to `limit` sessions of all users after the id `after`, ordered by id.
    pub fn list_sessions(
        &self,
        after: Option<String>,
        limit: usize,
    ) -> StoreFuture<'_, Vec<Session>> {
        self.run_read_call(move |ctx| {
            let after = after.as_deref().map(str::as_bytes);
            ctx.tables.read_page(TableKind::Session, after, limit)
        })
    }
}

/// Cached sessions from an application's MongoDB. None of these calls is durable, as the sessions
/// can be read again.
impl Store {
    /// Inserts or replaces a session read from MongoDB.
    pub fn put_mongo_session(&self, session: CachedMongoSession) -> StoreFuture<'_, ()> {
        let checked = check_key_length("session id", session.document_id.as_bytes());
        let checked = checked.and(check_id_and_user_length(&session.session_id, &session.user));
        let cache = self.shared.mongo_session_cache.clone();
        let effect = StorageCallKind::Put { is_durable: false };
        self.run_write_call(checked, effect, move |ctx| {
            cache.put(&session);
            mongo_sessions::put(ctx.tables, &session);
            Ok(())
        })
    }

    /// Returns a MongoDB session from the in-memory cache, without a call to the storage thread.
    pub fn cached_mongo_session(&self, document_id: &str) -> Option<CachedMongoSession> {
        self.shared.mongo_session_cache.find(document_id)
    }

    /// Returns the stored copy of the MongoDB session with this document `_id`.
    pub fn get_mongo_session(
        &self,
        document_id: &str,
    ) -> StoreFuture<'_, Option<CachedMongoSession>> {
        self.read_and_cache_session(
            TableKind::MongoSession,
            document_id,
            &self.shared.mongo_session_cache,
        )
    }

    /// Removes a MongoDB session. [`Store::cached_mongo_session`] stops returning it as soon as the
    /// call starts.
    pub fn delete_mongo_session(&self, document_id: &str) -> StoreFuture<'_, ()> {
        let (document_id, cache) = (
            document_id.to_owned(),
            self.shared.mongo_session_cache.clone(),
        );
        Box::pin(async move {
            cache.remove(&document_id);
            let effect = StorageCallKind::Remove { is_durable: false };
            self.call_storage_thread(effect, move |ctx| {
                // An earlier queued call may have cached it again.
                cache.remove(&document_id);
                mongo_sessions::delete(ctx.tables, &document_id);
                Ok(())
            })
            .await
        })
    }
}

/// Checks that a session id and user fit in a row.
fn check_id_and_user_length(id: &str, user: &str) -> Result<(), StoreError> {
    check_key_length("session id", id.as_bytes())?;
    check_key_length("user", user.as_bytes())
}
