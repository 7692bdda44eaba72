//! Calls about logins: sessions made here, those of an application's, and who is connected.

use std::sync::Arc;

use super::{
    Reply, Store,
    calls::{DURABLE_PUT, DURABLE_REMOVE, MAX_ROWS_PER_CALL},
    session_cache::SessionCache,
    thread::CallKind,
};
use crate::{
    codec::check_key,
    embedded::{
        Keyed,
        kinds::{Decode, TableKind},
        mongo_sessions::{self, CachedMongoSession},
        revocations::{self, Revocation, RevocationPage},
        sessions::{self, Session},
        trees::Trees,
    },
    error::StoreError,
};

/// Sessions that were ended, and the id after which to go on.
type SessionBatch = (Vec<Session>, Option<String>);

/// Sessions.
impl Store {
    /// Stores a session that is made now, in the place of one with the same id, and returns it: it
    /// is made later than whatever ended sessions like it. Durable.
    pub fn put_session(&self, session: Session) -> Reply<'_, Session> {
        let cache = self.shared.session_cache.clone();
        self.write(
            check_lengths(&session.id, &session.user),
            DURABLE_PUT,
            move |ctx| {
                cache.remove(&session.id);
                let session = sessions::create(ctx.trees, session)?;
                cache.put(&session);
                Ok(session)
            },
        )
    }

    /// Stores a copy of a session that was made elsewhere, unless it was ended
    /// ([`Store::revoke`]) or one made later is here; says whether it counts. Not durable: there
    /// are others.
    pub fn merge_session(&self, session: Session) -> Reply<'_, bool> {
        let cache = self.shared.session_cache.clone();
        let effect = CallKind::Put { durable: false };
        self.write(
            check_lengths(&session.id, &session.user),
            effect,
            move |ctx| {
                let is_current = sessions::merge(ctx.trees, &session)?.is_current();
                if is_current {
                    cache.put(&session);
                }
                Ok(is_current)
            },
        )
    }

    /// Ends sessions, returns them, and remembers that they are ended until no copy of them could
    /// count. `heard_ms` is the time. Durable; on an error some may be ended.
    pub fn revoke(&self, revocation: Revocation, received_at_ms: u64) -> Reply<'_, Vec<Session>> {
        Box::pin(async move {
            let id = revocation.session.as_deref().unwrap_or_default();
            check_lengths(id, &revocation.user)?;
            let revocation = Arc::new(revocation);
            self.remove_in_batches(move |trees, after, limit| {
                revocations::put(trees, &revocation, received_at_ms, after, limit)
            })
            .await
        })
    }

    /// Ends sessions of one user, a portion in each call, so that others have their turn in between.
    async fn remove_in_batches(
        &self,
        remove: impl Fn(&mut Trees, Option<&str>, usize) -> Result<SessionBatch, StoreError>
        + Clone
        + Send
        + 'static,
    ) -> Result<Vec<Session>, StoreError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let (cache, remove) = (self.shared.session_cache.clone(), remove.clone());
            let batch = self.call(DURABLE_REMOVE, move |ctx| {
                let ended = remove(ctx.trees, after.as_deref(), MAX_ROWS_PER_CALL);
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

    /// Returns whether the session with this id was revoked by its id.
    pub fn is_revoked(&self, id: &str) -> Reply<'_, bool> {
        let id = id.to_owned();
        self.read(move |ctx| Ok(revocations::exists(ctx.trees, &id)))
    }

    /// Looks at the `limit` revocations after a key, for those heard of at `since_ms` or later.
    pub fn revocations(
        &self,
        after: Option<Vec<u8>>,
        since_ms: u64,
        limit: usize,
    ) -> Reply<'_, RevocationPage> {
        self.read(move |ctx| revocations::page(ctx.trees, after.as_deref(), since_ms, limit))
    }

    /// The session with this id if it was made or asked for lately, or was among the newest at the start, without a
    /// call. `None` says nothing: [`Store::session`] knows.
    pub fn cached_session(&self, id: &str) -> Option<Session> {
        self.shared.session_cache.find(id)
    }

    /// The session with this id, also when it has expired but is still kept
    /// ([`SESSION_KEPT_MS`](crate::SESSION_KEPT_MS)): the caller judges.
    pub fn session(&self, id: &str) -> Reply<'_, Option<Session>> {
        self.read_and_cache(TableKind::Session, id, &self.shared.session_cache)
    }

    /// Reads a session, which is a recent one from then on.
    fn read_and_cache<T>(
        &self,
        kind: TableKind,
        key: &str,
        cache: &Arc<SessionCache<T>>,
    ) -> Reply<'_, Option<T>>
    where
        T: Decode + Keyed + Send + 'static,
    {
        let (key, cache) = (key.to_owned(), cache.clone());
        self.read(move |ctx| {
            let session = ctx.trees.get(kind, &key)?;
            session.iter().for_each(|session| cache.put(session));
            Ok(session)
        })
    }

    /// Removes a session and returns what it was. Durable.
    pub fn delete_session(&self, id: &str) -> Reply<'_, Option<Session>> {
        let (id, cache) = (id.to_owned(), self.shared.session_cache.clone());
        self.write(Ok(()), DURABLE_REMOVE, move |ctx| {
            cache.remove(&id);
            sessions::delete(ctx.trees, &id)
        })
    }

    /// A user's sessions, ordered by id; expired ones too, while they are kept.
    pub fn sessions_of(&self, user: &str) -> Reply<'_, Vec<Session>> {
        let user = user.to_owned();
        self.read_all_pages(
            |session: &Session| session.id.as_bytes(),
            move |trees, after| sessions::list_for_user(trees, &user, after, MAX_ROWS_PER_CALL),
        )
    }

    /// Removes a user's sessions and returns them. Durable; on an error some may be gone.
    pub fn delete_sessions_of(&self, user: &str) -> Reply<'_, Vec<Session>> {
        let user = user.to_owned();
        Box::pin(self.remove_in_batches(move |trees, after, limit| {
            sessions::delete_for_user(trees, &user, after, limit)
        }))
    }

    /// At most `limit` sessions of all users, ordered by id, those after the id `after`.
    pub fn sessions(&self, after: Option<String>, limit: usize) -> Reply<'_, Vec<Session>> {
        self.read(move |ctx| {
            let after = after.as_deref().map(str::as_bytes);
            ctx.trees.page(TableKind::Session, after, limit)
        })
    }
}

/// What was read of sessions that an application keeps in MongoDB. Nothing here is durable: it can be
/// read again.
impl Store {
    /// Keeps what was read of a session, in the place of what was read before.
    pub fn put_mongo_session(&self, session: CachedMongoSession) -> Reply<'_, ()> {
        let checked = check_key("session id", session.document_id.as_bytes());
        let checked = checked.and(check_lengths(&session.id, &session.user));
        let cache = self.shared.mongo_session_cache.clone();
        let effect = CallKind::Put { durable: false };
        self.write(checked, effect, move |ctx| {
            cache.put(&session);
            mongo_sessions::put(ctx.trees, &session);
            Ok(())
        })
    }

    /// What is known of the session whose document has this `_id`, if it was read or asked for
    /// lately, without a call.
    pub fn cached_mongo_session(&self, document_id: &str) -> Option<CachedMongoSession> {
        self.shared.mongo_session_cache.find(document_id)
    }

    /// What is known of the session whose document has this `_id`.
    pub fn mongo_session(&self, document_id: &str) -> Reply<'_, Option<CachedMongoSession>> {
        self.read_and_cache(
            TableKind::MongoSession,
            document_id,
            &self.shared.mongo_session_cache,
        )
    }

    /// Forgets a session. Whoever asks [`Store::recent_shared`] does not find it any more from the
    /// call on, not only from its end.
    pub fn forget_mongo_session(&self, document_id: &str) -> Reply<'_, ()> {
        let (document_id, cache) = (
            document_id.to_owned(),
            self.shared.mongo_session_cache.clone(),
        );
        Box::pin(async move {
            cache.remove(&document_id);
            let effect = CallKind::Remove { durable: false };
            self.call(effect, move |ctx| {
                // What was queued before may have brought it back.
                cache.remove(&document_id);
                mongo_sessions::delete(ctx.trees, &document_id);
                Ok(())
            })
            .await
        })
    }
}

/// Refuses what is too long for a row.
fn check_lengths(id: &str, user: &str) -> Result<(), StoreError> {
    check_key("session id", id.as_bytes())?;
    check_key("user", user.as_bytes())
}
