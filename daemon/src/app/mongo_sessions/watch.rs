//! Notices sessions that end, and closes their sockets.
//!
//! On a replica set a change stream tells. Its place is kept in memory: when it breaks, the next one
//! goes on from there, and where that is not possible all sessions of connected clients are looked at.
//! A node that starts has no connected clients, so there is nothing to go on from. A server alone has no change streams: then they are looked at again and again.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream, stream::FuturesUnordered};
use tidings_storage::mongo::{MongoError, ResumePoint, SessionChange, SessionWatchError};
use tokio::sync::mpsc;

use super::{MongoSessionCache, SessionUpdate, WatchMode};
use crate::{clock::now_ms, hub::Hub, locks::lock, shard::target::EndedSessionOwners};

/// Pause before MongoDB is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How often it is tried whether there are change streams by now.
const CHANGE_STREAM_PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Pause between two times that the shards are asked to look at all their sockets.
const UPDATE_BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Sessions that changed and are read at once.
const MAX_CONCURRENT_READS: usize = 64;

/// Sessions that one question to MongoDB is about.
const SCAN_BATCH_SIZE: usize = 1000;

impl MongoSessionCache {
    /// Notices ends of sessions for as long as the node lives.
    pub(crate) async fn watch(&self, hub: Arc<Hub>) {
        let updates = lock(&self.0.updates.1).take();
        // There is one watcher.
        let Some(updates) = updates else { return };
        // None has an end.
        tokio::join!(
            self.follow_change_streams(&hub),
            self.apply_updates(&hub, updates),
            self.run_refresh_queue(&hub)
        );
    }

    async fn follow_change_streams(&self, hub: &Hub) {
        let mut resume_token = None;
        loop {
            match self.follow_change_stream(hub, resume_token.take()).await {
                (_, SessionWatchError::HistoryLost) => {}
                (at, SessionWatchError::Mongo(error)) => {
                    tracing::debug!(%error, "the change stream of sessions broke");
                    // After a bulk write, the search from there may time out each time. A new stream
                    // is faster, and all sessions are checked with it.
                    resume_token = at.filter(|_| !matches!(error, MongoError::Timeout(_)));
                    self.mark_waiting();
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                (_, SessionWatchError::Unsupported(reason)) => {
                    self.poll_until_next_probe(hub, reason).await
                }
            }
        }
    }

    /// Follows one change stream to its end; returns the place that it came to.
    async fn follow_change_stream(
        &self,
        hub: &Hub,
        resume_token: Option<ResumePoint>,
    ) -> (Option<ResumePoint>, SessionWatchError) {
        let is_resuming = resume_token.is_some();
        let mut stream = match self.0.sessions.watch(resume_token.clone()).await {
            Ok(stream) => stream,
            Err(error) => return (resume_token, error),
        };
        self.0.metrics.streams_opened.fetch_add(1, Relaxed);
        // What was read before may have changed before the stream began.
        self.0.streaming_since_ms.store(now_ms(), Relaxed);
        if !is_resuming {
            while self.scan_live_sessions(hub).await.is_none() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        *lock(&self.0.watch_mode) = WatchMode::ChangeStream;
        let mut last_scan_at = Instant::now();
        let error = loop {
            match stream.next().await {
                Ok(None) if self.0.sessions.mongo().is_lagging() => {
                    // It is silent as it tells what most members have. Reads are of the primary.
                    self.0.streaming_since_ms.store(0, Relaxed);
                    if last_scan_at.elapsed() >= self.0.ttls.recheck {
                        last_scan_at = Instant::now();
                        let reason = "most members of the replica set lag behind".to_owned();
                        self.poll_once(hub, reason).await;
                    }
                }
                Ok(None) if self.0.streaming_since_ms.load(Relaxed) == 0 => {
                    // It tells everything again from here on.
                    self.0.streaming_since_ms.store(now_ms(), Relaxed);
                    self.scan_live_sessions(hub).await;
                    *lock(&self.0.watch_mode) = WatchMode::ChangeStream;
                }
                Ok(None) => {}
                Ok(Some(change)) => {
                    // What is being read must not be taken for what is.
                    self.invalidate_reads(&change);
                    let permit = self.0.change_permits.clone().acquire_owned().await;
                    // It is never closed.
                    let Ok(permit) = permit else { continue };
                    self.0.send_update(SessionUpdate::Change(change, permit));
                }
                Err(error) => break error,
            }
        };
        self.0.streaming_since_ms.store(0, Relaxed);
        (stream.token(), error)
    }

    fn mark_waiting(&self) {
        self.0.streaming_since_ms.store(0, Relaxed);
        *lock(&self.0.watch_mode) = WatchMode::Waiting;
    }

    fn invalidate_reads(&self, change: &SessionChange) {
        use SessionChange::{AllDeleted, Changed, Deleted, ExpiryChanged};
        match change {
            Deleted(document) | Changed(document) | ExpiryChanged(document, _) => {
                self.0.reads.invalidate(document);
            }
            AllDeleted => self.0.reads.invalidate_all(),
        }
    }

    /// Looks at the sessions of all connected clients again and again, until it is time to try a
    /// change stream again.
    async fn poll_until_next_probe(&self, hub: &Hub, reason: String) {
        self.0.streaming_since_ms.store(0, Relaxed);
        let started_at = Instant::now();
        while started_at.elapsed() < CHANGE_STREAM_PROBE_INTERVAL {
            let round = Instant::now();
            self.poll_once(hub, reason.clone()).await;
            let remaining = self.0.ttls.recheck.saturating_sub(round.elapsed());
            tokio::time::sleep(remaining.max(RETRY_DELAY / 5)).await;
        }
    }

    /// Looks at the sessions of all connected clients, and notes why it has to.
    async fn poll_once(&self, hub: &Hub, reason: String) {
        let round = Instant::now();
        let mode = match self.scan_live_sessions(hub).await {
            Some(sessions) => WatchMode::Polling {
                reason,
                sessions,
                took_ms: round.elapsed().as_millis() as u64,
            },
            None => WatchMode::Waiting,
        };
        *lock(&self.0.watch_mode) = mode;
    }

    /// Looks at the sessions of all connected clients, once; says how many there were, or nothing if
    /// MongoDB did not answer.
    async fn scan_live_sessions(&self, hub: &Hub) -> Option<usize> {
        self.0.metrics.full_scans.fetch_add(1, Relaxed);
        let live: HashSet<Arc<str>> = hub.live_sessions().await;
        let mut known = Vec::new();
        for sid in live {
            // Of the embedded ones nothing is known here.
            let document = self.0.document_id(&sid);
            known.extend(self.0.lookup_cached(&document, &sid).await);
        }
        for page in known.chunks(SCAN_BATCH_SIZE) {
            let documents = page.iter().map(|row| row.document_id.clone()).collect();
            let found = self.0.sessions.read_summaries(documents).await.ok()?;
            let (mut ended, mut moved) = (EndedSessionOwners::new(), HashMap::new());
            let mut changed = Vec::new();
            for row in page {
                let Some(current) = found.get(&row.document_id) else {
                    self.evict(&row.document_id).await;
                    ended.insert(row.id.clone(), None);
                    continue;
                };
                if current.content_hash != Some(row.content_hash) {
                    changed.push(row.document_id.clone());
                } else if let Some(expires_ms) = current.expires_ms
                    && expires_ms != row.expires_ms
                {
                    self.update_expiry(&row.document_id, expires_ms).await;
                    moved.insert(row.id.clone(), expires_ms);
                }
            }
            self.notify_shards(hub, ended, moved).await;
            let mut reads = stream::iter(changed)
                .map(|document| async move {
                    let is_done = self.refresh_session(&document).await;
                    (document, is_done)
                })
                .buffer_unordered(MAX_CONCURRENT_READS);
            while let Some((document, is_done)) = reads.next().await {
                if !is_done {
                    self.0.refresh_queue.add(&document);
                }
            }
        }
        Some(known.len())
    }

    /// Carries out what the change stream tells and what reads found. It makes no read of a single
    /// session: one that takes long would hold up all logouts.
    async fn apply_updates(&self, hub: &Hub, mut updates: mpsc::UnboundedReceiver<SessionUpdate>) {
        let mut changes = Vec::new();
        while updates
            .recv_many(&mut changes, super::MAX_PENDING_CHANGES)
            .await
            > 0
        {
            let (mut ended, mut moved) = (EndedSessionOwners::new(), HashMap::new());
            for change in changes.drain(..) {
                let (change, _permit) = match change {
                    SessionUpdate::Change(change, permit) => (change, permit),
                    SessionUpdate::Ended(sid, user) => {
                        ended.insert(sid, user);
                        continue;
                    }
                    SessionUpdate::ExpiryChanged(sid, expires_ms) => {
                        moved.insert(sid, expires_ms);
                        continue;
                    }
                    SessionUpdate::Restored(sid, expires_ms) => {
                        if ended.contains_key(&sid) {
                            // The sockets of the login before go first.
                            let before = (std::mem::take(&mut ended), std::mem::take(&mut moved));
                            self.notify_shards(hub, before.0, before.1).await;
                        }
                        lock(&self.0.recently_ended).remove(&sid);
                        moved.insert(sid, expires_ms);
                        continue;
                    }
                };
                match change {
                    SessionChange::Deleted(document) => {
                        ended.extend(self.session_id_of(&document).await.map(|sid| (sid, None)));
                        self.evict(&document).await;
                    }
                    // What is being read would be undone by what was known before.
                    SessionChange::ExpiryChanged(document, _)
                        if self.0.refresh_queue.is_pending(&document) =>
                    {
                        self.0.refresh_queue.add(&document);
                    }
                    SessionChange::ExpiryChanged(document, expires_ms) => {
                        if let Some(sid) = self.update_expiry(&document, expires_ms).await {
                            moved.insert(sid, expires_ms);
                        }
                    }
                    SessionChange::Changed(document) => {
                        // Most are of nobody who lives here.
                        if !matches!(self.lookup_row(&document).await, Ok(None)) {
                            self.0.refresh_queue.add(&document);
                        }
                    }
                    SessionChange::AllDeleted => {
                        // They are not there any more; whoever is, is closed.
                        while self.scan_live_sessions(hub).await.is_none() {
                            tokio::time::sleep(RETRY_DELAY).await;
                        }
                    }
                }
            }
            self.notify_shards(hub, ended, moved).await;
            tokio::time::sleep(UPDATE_BATCH_INTERVAL).await;
        }
    }

    /// Reads the sessions that changed, several at once, each until that has worked.
    async fn run_refresh_queue(&self, hub: &Hub) {
        let queue = &self.0.refresh_queue;
        let mut reads = FuturesUnordered::new();
        loop {
            if let Some(time) = queue.full_scan_request() {
                match self.scan_live_sessions(hub).await {
                    Some(_) => queue.complete_full_scan(time),
                    None => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
            while reads.len() < MAX_CONCURRENT_READS
                && let Some(document) = queue.pop_due(Instant::now())
            {
                reads.push(async move {
                    let is_done = self.refresh_session(&document).await;
                    queue.complete(&document, is_done, Instant::now());
                });
            }
            // All are cancel-safe.
            tokio::select! {
                Some(()) = reads.next() => {}
                () = queue.entry_added() => {}
                // For those that are tried again.
                () = tokio::time::sleep(RETRY_DELAY) => {}
            }
        }
    }

    /// Reads a session that changed, if somebody here lives under it. If it ended, or is another's,
    /// the read tells that. Says whether no more is to be done.
    async fn refresh_session(&self, document: &str) -> bool {
        let before = match self.lookup_row(document).await {
            Ok(Some(before)) => before,
            Ok(None) => return true,
            // The store may know it later.
            Err(_) => return false,
        };
        match self.read(document, &before.id, true).await {
            Ok(Some(now)) if now.user == before.user => {
                self.0
                    .send_update(SessionUpdate::ExpiryChanged(now.id, now.expires_ms));
                true
            }
            Ok(_) => true,
            // Whoever comes with it is checked again; whoever is here stays, as while MongoDB is away.
            Err(error) => {
                let reason = error.message;
                tracing::warn!(reason, "a session that changed could not be read");
                !error.is_transient
            }
        }
    }

    /// Notes another end; gives the session, if it is known here.
    async fn update_expiry(&self, document: &str, expires_ms: u64) -> Option<String> {
        let mut row = self.row(document).await?;
        row.expires_ms = expires_ms;
        let sid = row.id.clone();
        self.log_store_error(self.0.store.put_mongo_session(row).await);
        Some(sid)
    }

    async fn evict(&self, document: &str) {
        self.log_store_error(self.0.store.forget_mongo_session(document).await);
    }

    fn log_store_error(&self, result: Result<(), tidings_storage::StoreError>) {
        if let Err(error) = result {
            tracing::warn!(%error, "a change of a session could not be kept");
        }
    }

    /// The session of a document, if somebody here may live under it. A store that fails knows
    /// nobody, but the document's `_id` may tell.
    async fn session_id_of(&self, document: &str) -> Option<String> {
        match self.lookup_row(document).await {
            Ok(row) => row.map(|row| row.id),
            Err(_) => {
                let form = &self.0.sessions.format().document_id;
                form.sid_of(document).map(str::to_owned)
            }
        }
    }

    async fn row(&self, document: &str) -> Option<tidings_storage::CachedMongoSession> {
        self.lookup_row(document).await.ok().flatten()
    }

    async fn lookup_row(
        &self,
        document: &str,
    ) -> Result<Option<tidings_storage::CachedMongoSession>, tidings_storage::StoreError> {
        match self.0.store.cached_mongo_session(document) {
            Some(row) => Ok(Some(row)),
            None => self.0.store.mongo_session(document).await,
        }
    }

    async fn notify_shards(
        &self,
        hub: &Hub,
        ended: EndedSessionOwners,
        mut moved: HashMap<String, u64>,
    ) {
        moved.retain(|sid, _| !ended.contains_key(sid));
        self.0.record_ended(&ended);
        self.0.metrics.ended.fetch_add(ended.len() as u64, Relaxed);
        hub.apply_session_changes(ended, moved).await;
    }
}
