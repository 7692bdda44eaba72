//! Cache of the sessions that an application stores in MongoDB with `express-session` and
//! `connect-mongo`.
//!
//! | module | contents |
//! |---|---|
//! | `singleflight` | deduplicates concurrent reads of a session |
//! | `refresh_queue` | changed sessions that must be read again |
//! | `expiry` | confirms that a session has expired |
//! | `metrics` | counters and the current watch mode |
//! | `watch` | detects ended sessions by change stream or by polling |
//!
//! Sessions are cached in the store, and recently used ones also in memory. An entry is fresh for
//! [`CacheTtls::with_change_stream`] while a change stream is open, and for [`CacheTtls::without_change_stream`] otherwise. If a
//! stale entry cannot be refreshed, it is used until the session itself expires.

mod expiry;
mod metrics;
mod refresh_queue;
mod singleflight;
mod watch;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::{
    clock::now_ms,
    expiring_map::{MapLimits, SharedExpiringMap},
};
use tidings_dataplane::shard::target::NewUserByEndedSession;
use tidings_mongo::{MongoSessionError, MongoSessions, SessionChange, session::StoredSession};
use tidings_storage::{CachedMongoSession, Session, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::accounts::is_valid_user_id;
use expiry::ExpiryChecks;
pub use metrics::LogoutDetectionMode;
pub(crate) use metrics::SessionCacheMetrics;
use refresh_queue::SessionRefreshQueue;
use singleflight::{ReadCoalescer, SessionReadError};

/// Times for which a cached session is fresh.
#[derive(Clone, Copy, Debug)]
pub struct CacheTtls {
    /// TTL while a change stream is open.
    pub with_change_stream: Duration,
    /// TTL without a change stream. Also the polling interval for connected clients' sessions.
    pub without_change_stream: Duration,
}

/// Read-through cache of the application's MongoDB sessions. Cheap to clone.
#[derive(Clone)]
pub struct MongoSessionCache(Arc<SessionCacheShared>);

struct SessionCacheShared {
    mongo_sessions: MongoSessions,
    store: Store,
    ttls: CacheTtls,
    in_flight_reads: ReadCoalescer,
    metrics: SessionCacheMetrics,
    /// Time since which the change stream has been open, in Unix milliseconds; 0 if it is not.
    change_stream_opened_at_ms: AtomicU64,
    watch_mode: Mutex<LogoutDetectionMode>,
    /// Ids of recently ended sessions, which the shards refuse to admit.
    recently_ended_sessions: SharedExpiringMap<Arc<str>, ()>,
    refresh_queue: SessionRefreshQueue,
    expiry_checks: ExpiryChecks,
    /// Channel of updates for the shards. The watcher takes the receiver.
    ///
    /// The channel is unbounded because reads must never block on their consumer. Stream changes
    /// are limited by `pending_change_permits`, and updates from reads by the number of cached
    /// sessions.
    update_channel: (
        mpsc::UnboundedSender<SessionUpdate>,
        Mutex<Option<mpsc::UnboundedReceiver<SessionUpdate>>>,
    ),
    pending_change_permits: Arc<Semaphore>,
}

/// A session change to be applied to the shards.
enum SessionUpdate {
    /// A change from the change stream. The permit is released once the change is applied.
    ChangeStreamEvent(SessionChange, OwnedSemaphorePermit),
    /// A read from MongoDB found that the session no longer belongs to its previous user. Holds the
    /// session id and the new user, if any.
    Ended(String, Option<String>),
    /// An ended session is valid again, with this expiry.
    ValidAgain(String, u64),
    /// The session still belongs to the same user and has this expiry.
    ExpiryChanged(String, u64),
}

/// Time for which the cache remembers that a session ended. Must exceed the time for which the
/// shards refuse to admit an ended session.
const ENDED_SESSION_TTL: Duration = Duration::from_secs(120);

/// Maximum number of unapplied changes. At this limit, reading the stream pauses (backpressure).
const MAX_PENDING_CHANGES: usize = 1024;

impl MongoSessionCache {
    /// Creates a cache of `mongo_sessions` that persists its entries in `store`.
    pub fn new(mongo_sessions: MongoSessions, store: Store, ttls: CacheTtls) -> Self {
        let (tx, rx) = mpsc::unbounded_channel();
        Self(Arc::new(SessionCacheShared {
            update_channel: (tx, Mutex::new(Some(rx))),
            pending_change_permits: Arc::new(Semaphore::new(MAX_PENDING_CHANGES)),
            refresh_queue: SessionRefreshQueue::default(),
            expiry_checks: ExpiryChecks::default(),
            mongo_sessions,
            store,
            ttls,
            in_flight_reads: ReadCoalescer::default(),
            metrics: SessionCacheMetrics::default(),
            change_stream_opened_at_ms: AtomicU64::new(0),
            watch_mode: Mutex::default(),
            recently_ended_sessions: SharedExpiringMap::new(MapLimits {
                ttl: ENDED_SESSION_TTL,
                // After an eviction, the shards would refuse a session that is valid again.
                max_bytes: usize::MAX,
                max_entries: None,
            }),
        }))
    }

    /// Returns the session if a fresh copy is in memory. `None` does not mean that it is invalid.
    pub fn get_cached(&self, sid: &str, now_ms: u64) -> Option<Session> {
        let inner = &*self.0;
        let row = inner
            .store
            .cached_mongo_session(&inner.session_document_id(sid))?;
        let row = inner.to_session_if_fresh(row, sid, now_ms)?;
        inner.metrics.cache_hits.fetch_add(1, Relaxed);
        Some(row)
    }

    /// Returns the session, or `None` if it does not exist or has no logged-in user.
    ///
    /// A cached copy that belongs to someone other than `user` is read again, because the
    /// application may have reassigned the session.
    pub async fn get_or_fetch(
        &self,
        sid: &str,
        user: Option<&str>,
    ) -> Result<Option<Session>, String> {
        let inner = &self.0;
        let document = inner.session_document_id(sid);
        let cached = inner.find_cached_session(&document, sid).await;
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
        match self.fetch_deduplicated(&document, sid, force_refresh).await {
            Ok(found) => Ok(found.map(|row| session_from_cached(&row))),
            Err(error) => match cached.filter(|row| row.expires_ms > now_ms && !force_refresh) {
                Some(row) => {
                    inner.metrics.stale_cache_hits.fetch_add(1, Relaxed);
                    Ok(Some(session_from_cached(&row)))
                }
                None => {
                    inner.metrics.failed_lookups.fetch_add(1, Relaxed);
                    Err(error.message)
                }
            },
        }
    }

    /// Returns the cache's counters.
    pub(crate) fn metrics(&self) -> &SessionCacheMetrics {
        &self.0.metrics
    }

    /// Returns how ended sessions are currently detected.
    pub fn watch_mode(&self) -> LogoutDetectionMode {
        self.0.watch_mode.lock().clone()
    }

    /// Returns whether MongoDB has a session, whatever the cache says.
    pub(super) async fn exists(&self, sid: &str) -> Result<bool, String> {
        let found = self
            .fetch_deduplicated(&self.0.session_document_id(sid), sid, true)
            .await;
        found.map(|it| it.is_some()).map_err(|it| it.message)
    }

    /// Reads and caches a session, sharing the read among concurrent callers. Unless
    /// `force_refresh` is set, a fresh cached copy is returned instead.
    async fn fetch_deduplicated(
        &self,
        document: &str,
        sid: &str,
        force_refresh: bool,
    ) -> Result<Option<CachedMongoSession>, SessionReadError> {
        let (cache, sid) = (self.clone(), sid.to_owned());
        let reads = &self.0.in_flight_reads;
        reads
            .read_coalesced(document, move |document, repeated| {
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

impl SessionCacheShared {
    fn session_document_id(&self, sid: &str) -> String {
        self.mongo_sessions
            .format()
            .document_id_template
            .document_id_for(sid)
    }

    /// Returns the cached session, however stale.
    async fn find_cached_session(&self, document: &str, sid: &str) -> Option<CachedMongoSession> {
        let row = match self.store.cached_mongo_session(document) {
            Some(row) => Some(row),
            // If the store fails, treat it as a miss and ask MongoDB.
            None => self.store.get_mongo_session(document).await.ok().flatten(),
        };
        row.filter(|row| row.session_id == sid)
    }

    /// Converts a cached row into a session if it is fresh enough to admit a client.
    fn to_session_if_fresh(
        &self,
        row: CachedMongoSession,
        sid: &str,
        now_ms: u64,
    ) -> Option<Session> {
        self.is_fresh(&row, sid, now_ms)
            .then(|| session_from_cached(&row))
    }

    fn is_fresh(&self, row: &CachedMongoSession, sid: &str, now_ms: u64) -> bool {
        let streaming_since_ms = self.change_stream_opened_at_ms.load(Relaxed);
        let age = now_ms.saturating_sub(row.read_at_ms);
        let is_streaming = streaming_since_ms > 0 && row.read_at_ms >= streaming_since_ms;
        let limit = match is_streaming {
            true => self.ttls.with_change_stream,
            false => self.ttls.without_change_stream,
        };
        let is_within_ttl = row.read_at_ms <= now_ms && u128::from(age) < limit.as_millis();
        let is_good = row.session_id == sid && row.expires_ms > now_ms && is_within_ttl;
        is_good && !self.refresh_queue.is_refresh_pending(&row.document_id)
    }

    async fn read_from_mongo(
        &self,
        document: &str,
        sid: &str,
    ) -> Result<Option<CachedMongoSession>, SessionReadError> {
        // Taken before the read, since the result may reflect any moment from now on.
        let read_ms = now_ms();
        self.metrics.mongo_reads.fetch_add(1, Relaxed);
        let found = self.mongo_sessions.read_session(document).await;
        let found = found.map_err(|error| {
            let is_malformed = matches!(error, MongoSessionError::Malformed(_));
            if is_malformed {
                self.metrics.malformed_documents.fetch_add(1, Relaxed);
            }
            SessionReadError {
                message: error.to_string(),
                is_transient: !is_malformed,
            }
        })?;
        let row = found.and_then(|found| to_cached_session(found, document, sid, read_ms));
        let before = self
            .find_cached_session(document, sid)
            .await
            .map(|before| before.user);
        if before.is_some() && before.as_deref() != row.as_ref().map(|row| &*row.user) {
            // Clients may have been admitted with the old copy, including one from an invalidated
            // read.
            let user = row.as_ref().map(|row| row.user.clone());
            self.send_update_to_shards(SessionUpdate::Ended(sid.to_owned(), user));
        }
        if let Some(row) = &row
            && self.recently_ended_sessions.lock().remove(sid).is_some()
        {
            self.send_update_to_shards(SessionUpdate::ValidAgain(sid.to_owned(), row.expires_ms));
        }
        let stored = match &row {
            Some(row) => self.store.put_mongo_session(row.clone()).await,
            None => self.store.delete_mongo_session(document).await,
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "failed to cache a MongoDB session in the store");
        }
        Ok(row)
    }

    fn send_update_to_shards(&self, update: SessionUpdate) {
        // Fails only if there is no watcher.
        let _ = self.update_channel.0.send(update);
    }

    /// Remembers the sessions that ended without passing to another user.
    fn record_ended_sessions(&self, sids: &NewUserByEndedSession) {
        let now = Instant::now();
        let mut recently_ended = self.recently_ended_sessions.lock();
        for (sid, _) in sids.iter().filter(|(_, user)| user.is_none()) {
            recently_ended.insert(sid.as_str().into(), (), sid.len(), now);
        }
    }
}

/// Converts a session document into a cache row. Returns `None` if it has no valid user.
fn to_cached_session(
    found: StoredSession,
    document: &str,
    sid: &str,
    read_at_ms: u64,
) -> Option<CachedMongoSession> {
    let user = found.user.filter(|user| is_valid_user_id(user))?;
    Some(CachedMongoSession {
        document_id: document.to_owned(),
        session_id: sid.to_owned(),
        user,
        expires_ms: found.expires_ms,
        read_at_ms,
        content_hash: found.content_hash,
    })
}

fn session_from_cached(row: &CachedMongoSession) -> Session {
    Session {
        claims: None,
        id: row.session_id.clone(),
        user: row.user.clone(),
        created_ms: row.read_at_ms,
        expires_ms: row.expires_ms,
    }
}
