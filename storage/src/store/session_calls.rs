//! Calls about logins: sessions made here, those of an application's, and who is connected.

use std::sync::Arc;

use super::{
    Reply, Store,
    calls::{PORTION, PUT, REMOVE},
    session_cache::Recent,
    thread::Effect,
};
use crate::{
    codec::check_key,
    embedded::{
        Keyed,
        kinds::{Decode, Kind},
        revocations::{self, Revocation, RevocationPage},
        sessions::{self, Session},
        mongo_sessions::{self, SharedSession},
        trees::Trees,
    },
    error::StoreError,
};

/// Sessions that were ended, and the id after which to go on.
type Portion = (Vec<Session>, Option<String>);

/// Sessions.
impl Store {
    /// Stores a session that is made now, in the place of one with the same id, and returns it: it
    /// is made later than whatever ended sessions like it. Durable.
    pub fn put_session(&self, session: Session) -> Reply<'_, Session> {
        let recent = self.shared.recent.clone();
        self.change(check(&session.id, &session.user), PUT, move |on| {
            recent.remove(&session.id);
            let session = sessions::make(on.trees, session)?;
            recent.put(&session);
            Ok(session)
        })
    }

    /// Stores a copy of a session that was made elsewhere, unless it was ended
    /// ([`Store::revoke`]) or one made later is here; says whether it counts. Not durable: there
    /// are others.
    pub fn copy_session(&self, session: Session) -> Reply<'_, bool> {
        let recent = self.shared.recent.clone();
        let effect = Effect::Put { durable: false };
        self.change(check(&session.id, &session.user), effect, move |on| {
            let counts = sessions::copy(on.trees, &session)?.is_current();
            if counts {
                recent.put(&session);
            }
            Ok(counts)
        })
    }

    /// Ends sessions, returns them, and remembers that they are ended until no copy of them could
    /// count. `heard_ms` is the time. Durable; on an error some may be ended.
    pub fn revoke(&self, revocation: Revocation, heard_ms: u64) -> Reply<'_, Vec<Session>> {
        Box::pin(async move {
            let id = revocation.session.as_deref().unwrap_or_default();
            check(id, &revocation.user)?;
            let revocation = Arc::new(revocation);
            self.in_portions(move |trees, after, limit| {
                revocations::put(trees, &revocation, heard_ms, after, limit)
            })
            .await
        })
    }

    /// Ends sessions of one user, a portion in each call, so that others have their turn in between.
    async fn in_portions(
        &self,
        end: impl Fn(&mut Trees, Option<&str>, usize) -> Result<Portion, StoreError>
        + Clone
        + Send
        + 'static,
    ) -> Result<Vec<Session>, StoreError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let (recent, end) = (self.shared.recent.clone(), end.clone());
            let portion = self.call(REMOVE, move |on| {
                let ended = end(on.trees, after.as_deref(), PORTION);
                match &ended {
                    Ok((ended, _)) => ended.iter().for_each(|it| recent.remove(&it.id)),
                    Err(_) => recent.clear(),
                }
                ended
            });
            let (ended, next) = portion.await?;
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
        self.read(move |on| Ok(revocations::exists(on.trees, &id)))
    }

    /// Looks at the `limit` revocations after a key, for those heard of at `since_ms` or later.
    pub fn revocations(
        &self,
        after: Option<Vec<u8>>,
        since_ms: u64,
        limit: usize,
    ) -> Reply<'_, RevocationPage> {
        self.read(move |on| revocations::page(on.trees, after.as_deref(), since_ms, limit))
    }

    /// The session with this id if it was made or asked for lately, or was among the newest at the start, without a
    /// call. `None` says nothing: [`Store::session`] knows.
    pub fn recent_session(&self, id: &str) -> Option<Session> {
        self.shared.recent.find(id)
    }

    /// The session with this id, also when it has expired but is still kept
    /// ([`SESSION_KEPT_MS`](crate::SESSION_KEPT_MS)): the caller judges.
    pub fn session(&self, id: &str) -> Reply<'_, Option<Session>> {
        self.known(Kind::Session, id, &self.shared.recent)
    }

    /// Reads a session, which is a recent one from then on.
    fn known<T>(&self, kind: Kind, key: &str, recent: &Arc<Recent<T>>) -> Reply<'_, Option<T>>
    where
        T: Decode + Keyed + Send + 'static,
    {
        let (key, recent) = (key.to_owned(), recent.clone());
        self.read(move |on| {
            let session = on.trees.one(kind, &key)?;
            session.iter().for_each(|session| recent.put(session));
            Ok(session)
        })
    }

    /// Removes a session and returns what it was. Durable.
    pub fn delete_session(&self, id: &str) -> Reply<'_, Option<Session>> {
        let (id, recent) = (id.to_owned(), self.shared.recent.clone());
        self.change(Ok(()), REMOVE, move |on| {
            recent.remove(&id);
            sessions::delete(on.trees, &id)
        })
    }

    /// A user's sessions, ordered by id; expired ones too, while they are kept.
    pub fn sessions_of(&self, user: &str) -> Reply<'_, Vec<Session>> {
        let user = user.to_owned();
        self.all(
            |session: &Session| session.id.as_bytes(),
            move |trees, after| sessions::of_user(trees, &user, after, PORTION),
        )
    }

    /// Removes a user's sessions and returns them. Durable; on an error some may be gone.
    pub fn delete_sessions_of(&self, user: &str) -> Reply<'_, Vec<Session>> {
        let user = user.to_owned();
        Box::pin(self.in_portions(move |trees, after, limit| {
            sessions::delete_of_user(trees, &user, after, limit)
        }))
    }

    /// At most `limit` sessions of all users, ordered by id, those after the id `after`.
    pub fn sessions(&self, after: Option<String>, limit: usize) -> Reply<'_, Vec<Session>> {
        self.read(move |on| {
            let after = after.as_deref().map(str::as_bytes);
            on.trees.page(Kind::Session, after, limit)
        })
    }
}

/// What was read of sessions that an application keeps in MongoDB. Nothing here is durable: it can be
/// read again.
impl Store {
    /// Keeps what was read of a session, in the place of what was read before.
    pub fn put_shared(&self, session: SharedSession) -> Reply<'_, ()> {
        let checked = check_key("session id", session.document.as_bytes());
        let checked = checked.and(check(&session.id, &session.user));
        let recent = self.shared.recent_shared.clone();
        let effect = Effect::Put { durable: false };
        self.change(checked, effect, move |on| {
            recent.put(&session);
            mongo_sessions::put(on.trees, &session);
            Ok(())
        })
    }

    /// What is known of the session whose document has this `_id`, if it was read or asked for
    /// lately, without a call.
    pub fn recent_shared(&self, document: &str) -> Option<SharedSession> {
        self.shared.recent_shared.find(document)
    }

    /// What is known of the session whose document has this `_id`.
    pub fn shared(&self, document: &str) -> Reply<'_, Option<SharedSession>> {
        self.known(Kind::Shared, document, &self.shared.recent_shared)
    }

    /// Forgets a session. Whoever asks [`Store::recent_shared`] does not find it any more from the
    /// call on, not only from its end.
    pub fn forget_shared(&self, document: &str) -> Reply<'_, ()> {
        let (document, recent) = (document.to_owned(), self.shared.recent_shared.clone());
        Box::pin(async move {
            recent.remove(&document);
            let effect = Effect::Remove { durable: false };
            self.call(effect, move |on| {
                // What was queued before may have brought it back.
                recent.remove(&document);
                mongo_sessions::delete(on.trees, &document);
                Ok(())
            })
            .await
        })
    }
}

/// Refuses what is too long for a row.
fn check(id: &str, user: &str) -> Result<(), StoreError> {
    check_key("session id", id.as_bytes())?;
    check_key("user", user.as_bytes())
}
