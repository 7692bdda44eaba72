//! Logins that an application keeps in MongoDB, as `express-session` with `connect-mongo` stores
//! them.
//!
//! | module | what it does |
//! |---|---|
//! | `flights` | one read for all who ask for the same session at the same time |
//! | `again` | PURE: sessions that changed and are to be read again |
//! | `figures` | what was asked and what ended, counted |
//! | `watch` | notices sessions that end: by change stream, else by looking again and again |
//!
//! What was read is kept in the store and, of those asked for lately, in memory. It lets its user in
//! for [`Ages::cache`] while changes are told, else for [`Ages::recheck`]; beyond that it is read
//! again. If MongoDB cannot be read then, what is known goes on until the session's own end.

mod metrics;
mod refresh_queue;
mod singleflight;
mod watch;

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tidings_storage::{
    CachedMongoSession, Session, Store,
    mongo::{MongoSessionError, MongoSessions, SessionChange, session::StoredSession},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::accounts::is_valid_user_id;
use crate::{clock::now_ms, locks::lock, shard::target::EndedSessionOwners};
pub(crate) use metrics::Metrics;
pub use metrics::WatchMode;
use refresh_queue::RefreshQueue;
use singleflight::{SessionReadError, SingleFlight};

/// How long what was read is good.
#[derive(Clone, Copy, Debug)]
pub struct CacheTtls {
    /// While MongoDB tells of changes.
    pub cache: Duration,
    /// While it does not; also how often sessions of connected clients are looked at then.
    pub recheck: Duration,
}

/// An application's logins; a cheap handle.
#[derive(Clone)]
pub struct MongoSessionCache(Arc<Inner>);

struct Inner {
    sessions: MongoSessions,
    store: Store,
    ttls: CacheTtls,
    reads: SingleFlight,
    metrics: Metrics,
    /// Since when changes are told, unix milliseconds; 0 while they are not.
    streaming_since_ms: AtomicU64,
    watch_mode: Mutex<WatchMode>,
    /// Sessions that ended a short while ago, which shards let nobody in with.
    recently_ended: Mutex<HashMap<String, Instant>>,
    refresh_queue: RefreshQueue,
    /// What ended or changed, on its way to the shards; the other end is taken by the watcher. It
    /// has no bound, as reads must never wait for who makes them: of changes, those that have room
    /// are in it, and what reads find is no more than there are sessions here that changed.
    updates: (
        mpsc::UnboundedSender<SessionUpdate>,
        Mutex<Option<mpsc::UnboundedReceiver<SessionUpdate>>>,
    ),
    change_permits: Arc<Semaphore>,
}

/// What is on its way to the shards.
enum SessionUpdate {
    /// The change stream told it. Its room is free once it is carried out.
    Change(SessionChange, OwnedSemaphorePermit),
    /// A read found that this session has ended for whoever had it. It may be this user's now.
    Ended(String, Option<String>),
    /// A session that ended is a login again, until this time.
    Restored(String, u64),
    /// A session that changed is the same user's login, until this time.
    ExpiryChanged(String, u64),
}

/// How long a session that ended is remembered: longer than shards do.
const ENDED_SESSION_TTL: Duration = Duration::from_secs(120);

/// Changes that wait to be carried out; when they are this many, no more are taken from the stream.
const MAX_PENDING_CHANGES: usize = 1024;

impl MongoSessionCache {
    /// The logins in a collection; what is read of them is kept in `store`.
    pub fn new(sessions: MongoSessions, store: Store, ttls: CacheTtls) -> Self {
        let (tx, rx) = mpsc::unbounded_channel();
        Self(Arc::new(Inner {
            updates: (tx, Mutex::new(Some(rx))),
            change_permits: Arc::new(Semaphore::new(MAX_PENDING_CHANGES)),
            refresh_queue: RefreshQueue::default(),
            sessions,
            store,
            ttls,
            reads: SingleFlight::default(),
            metrics: Metrics::default(),
            streaming_since_ms: AtomicU64::new(0),
            watch_mode: Mutex::default(),
            recently_ended: Mutex::default(),
        }))
    }

    /// The login of a session if that is known without waiting. `None` says nothing.
    pub fn get_cached(&self, sid: &str, now_ms: u64) -> Option<Session> {
        let inner = &*self.0;
        let row = inner.store.cached_mongo_session(&inner.document_id(sid))?;
        let row = inner.to_session_if_fresh(row, sid, now_ms)?;
        inner.metrics.cache_hits.fetch_add(1, Relaxed);
        Some(row)
    }

    /// The login of a session; nothing if there is none, or if nobody has logged in under it. It is
    /// read anew if it was known as another's than `user`'s: an application may have put another user
    /// into it.
    pub async fn session(&self, sid: &str, user: Option<&str>) -> Result<Option<Session>, String> {
        let inner = &self.0;
        let document = inner.document_id(sid);
        let cached = inner.lookup_cached(&document, sid).await;
        let now_ms = now_ms();
        let belongs_to_other_user =
            |row: &CachedMongoSession| user.is_some_and(|user| user != row.user);
        let force_refresh = cached.as_ref().is_some_and(belongs_to_other_user);
        if let Some(row) = cached.as_ref().filter(|_| !force_refresh)
            && let Some(session) = inner.to_session_if_fresh(row.clone(), sid, now_ms)
        {
            inner.metrics.cache_hits.fetch_add(1, Relaxed);
            return Ok(Some(session));
        }
        match self.read(&document, sid, force_refresh).await {
            Ok(found) => Ok(found.map(|row| session(&row))),
            Err(error) => match cached.filter(|row| row.expires_ms > now_ms && !force_refresh) {
                Some(row) => {
                    inner.metrics.stale_hits.fetch_add(1, Relaxed);
                    Ok(Some(session(&row)))
                }
                None => {
                    inner.metrics.unavailable.fetch_add(1, Relaxed);
                    Err(error.message)
                }
            },
        }
    }

    /// What was asked and what ended.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// How ends of sessions are noticed just now.
    pub fn watch_mode(&self) -> WatchMode {
        lock(&self.0.watch_mode).clone()
    }

    /// Reads a session, once for all who ask meanwhile, and keeps what was read. Unless it is to be
    /// read `anew`, what another one has just read is enough.
    async fn read(
        &self,
        document: &str,
        sid: &str,
        force_refresh: bool,
    ) -> Result<Option<CachedMongoSession>, SessionReadError> {
        let (cache, sid) = (self.clone(), sid.to_owned());
        let reads = &self.0.reads;
        reads
            .run(document, move |document, repeated| {
                let (inner, sid) = (cache.0.clone(), sid.clone());
                async move {
                    let cached = inner.store.cached_mongo_session(&document);
                    let cached = cached.filter(|_| !force_refresh && !repeated);
                    match cached.filter(|row| inner.is_fresh(row, &sid, now_ms())) {
                        Some(row) => Ok(Some(row)),
                        None => inner.read_from_mongo(&document, &sid).await,
                    }
                }
            })
            .await
    }
}

impl Inner {
    fn document_id(&self, sid: &str) -> String {
        self.sessions.format().document_id.id_for(sid)
    }

    /// What is known of a session, however old.
    async fn lookup_cached(&self, document: &str, sid: &str) -> Option<CachedMongoSession> {
        let row = match self.store.cached_mongo_session(document) {
            Some(row) => Some(row),
            // A store that fails is no reason not to ask MongoDB.
            None => self.store.mongo_session(document).await.ok().flatten(),
        };
        row.filter(|row| row.id == sid)
    }

    /// What was read, as a login, if it is new enough to let somebody in.
    fn to_session_if_fresh(
        &self,
        row: CachedMongoSession,
        sid: &str,
        now_ms: u64,
    ) -> Option<Session> {
        self.is_fresh(&row, sid, now_ms).then(|| session(&row))
    }

    fn is_fresh(&self, row: &CachedMongoSession, sid: &str, now_ms: u64) -> bool {
        let streaming_since_ms = self.streaming_since_ms.load(Relaxed);
        let age = now_ms.saturating_sub(row.read_at_ms);
        let is_streaming = streaming_since_ms > 0 && row.read_at_ms >= streaming_since_ms;
        let limit = match is_streaming {
            true => self.ttls.cache,
            false => self.ttls.recheck,
        };
        let is_within_ttl = row.read_at_ms <= now_ms && u128::from(age) < limit.as_millis();
        let is_good = row.id == sid && row.expires_ms > now_ms && is_within_ttl;
        is_good && !self.refresh_queue.is_pending(&row.document_id)
    }

    async fn read_from_mongo(
        &self,
        document: &str,
        sid: &str,
    ) -> Result<Option<CachedMongoSession>, SessionReadError> {
        // Before the read: what it says may be as old as that.
        let read_ms = now_ms();
        self.metrics.reads.fetch_add(1, Relaxed);
        let found = self.sessions.read_session(document).await;
        let found = found.map_err(|error| {
            let is_malformed = matches!(error, MongoSessionError::Malformed(_));
            if is_malformed {
                self.metrics.malformed.fetch_add(1, Relaxed);
            }
            SessionReadError {
                message: error.to_string(),
                is_transient: !is_malformed,
            }
        })?;
        let row = found.and_then(|found| to_row(found, document, sid, read_ms));
        let before = self
            .lookup_cached(document, sid)
            .await
            .map(|before| before.user);
        if before.is_some() && before.as_deref() != row.as_ref().map(|row| &*row.user) {
            // Others may have been let in by what was known: also by a read that was overtaken.
            let user = row.as_ref().map(|row| row.user.clone());
            self.send_update(SessionUpdate::Ended(sid.to_owned(), user));
        }
        if let Some(row) = &row
            && lock(&self.recently_ended).remove(sid).is_some()
        {
            self.send_update(SessionUpdate::Restored(sid.to_owned(), row.expires_ms));
        }
        let stored = match &row {
            Some(row) => self.store.put_mongo_session(row.clone()).await,
            None => self.store.forget_mongo_session(document).await,
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "what was read of a session could not be kept");
        }
        Ok(row)
    }

    fn send_update(&self, update: SessionUpdate) {
        // Without a watcher there is nobody to be told.
        let _ = self.updates.0.send(update);
    }

    /// Remembers that sessions ended, unless somebody has them.
    fn record_ended(&self, sids: &EndedSessionOwners) {
        let now = Instant::now();
        let mut recently_ended = lock(&self.recently_ended);
        recently_ended.retain(|_, at| now < *at + ENDED_SESSION_TTL);
        let gone = sids.iter().filter(|(_, user)| user.is_none());
        recently_ended.extend(gone.map(|(sid, _)| (sid.clone(), now)));
    }
}

/// What a session's document says, if somebody has logged in under it.
fn to_row(
    found: StoredSession,
    document: &str,
    sid: &str,
    read_at_ms: u64,
) -> Option<CachedMongoSession> {
    let user = found.user.filter(|user| is_valid_user_id(user))?;
    Some(CachedMongoSession {
        document_id: document.to_owned(),
        id: sid.to_owned(),
        user,
        expires_ms: found.expires_ms,
        read_at_ms,
        content_hash: found.content_hash,
    })
}

fn session(row: &CachedMongoSession) -> Session {
    Session {
        id: row.id.clone(),
        user: row.user.clone(),
        created_ms: row.read_at_ms,
        expires_ms: row.expires_ms,
    }
}
