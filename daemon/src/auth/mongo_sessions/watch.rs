//! Detects ended MongoDB sessions and disconnects their sockets.
//!
//! On a replica set this uses a change stream. After an error it resumes from the last token; if
//! that is impossible, the sessions of all connected clients are scanned. The token is kept only in
//! memory, since a restarted node has no clients. A standalone server has no change streams, and
//! those of a sharded cluster are late, so there sessions are polled instead.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures_util::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use tidings_common::clock::now_ms;
use tidings_dataplane::{hub::Hub, shard::target::NewUserByEndedSession};
use tidings_mongo::{MongoError, ResumePoint, SessionChange, SessionWatchError};
use tokio::sync::mpsc;

use super::{LogoutDetectionMode, MongoSessionCache, SessionUpdate};

/// Delay before retrying after a MongoDB error.
const MONGO_ERROR_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Interval for checking whether change streams have become available.
const CHANGE_STREAM_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum time between update batches, each of which makes the shards scan all their sockets.
const UPDATE_BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum concurrent reads of changed sessions.
pub(super) const MAX_CONCURRENT_READS: usize = 64;

/// Number of sessions per query during a scan.
const SCAN_BATCH_SIZE: usize = 1000;

impl MongoSessionCache {
    /// Watches for ended sessions for the lifetime of the node.
    pub(crate) async fn watch_ended_sessions(&self, hub: Arc<Hub>) {
        let updates = self.0.update_channel.1.lock().take();
        // Only the first caller becomes the watcher.
        let Some(updates) = updates else { return };
        // None of these returns.
        tokio::join!(
            self.follow_changes_forever(&hub),
            self.apply_session_updates(&hub, updates),
            self.run_expiry_checks(&hub),
            self.run_refresh_queue(&hub)
        );
    }

    async fn follow_changes_forever(&self, hub: &Hub) {
        let mut resume_token = None;
        loop {
            match self.follow_change_stream(hub, resume_token.take()).await {
                (_, SessionWatchError::HistoryLost) => {}
                (at, SessionWatchError::Mongo(error)) => {
                    tracing::debug!(%error, "session change stream failed");
                    // After a bulk write, resuming may time out every time. Opening a new stream
                    // and scanning all sessions is faster.
                    resume_token = at.filter(|_| !matches!(error, MongoError::Timeout(_)));
                    self.mark_waiting_for_mongo();
                    tokio::time::sleep(MONGO_ERROR_RETRY_DELAY).await;
                }
                (_, SessionWatchError::Unsupported(reason)) => {
                    self.poll_until_change_stream_retry(hub, reason).await
                }
            }
        }
    }

    /// Follows one change stream until it fails, and returns its last resume token with the error.
    async fn follow_change_stream(
        &self,
        hub: &Hub,
        resume_token: Option<ResumePoint>,
    ) -> (Option<ResumePoint>, SessionWatchError) {
        let is_resuming = resume_token.is_some();
        let mut stream = match self.0.mongo_sessions.watch(resume_token.clone()).await {
            Ok(stream) => stream,
            Err(error) => return (resume_token, error),
        };
        self.0.metrics.change_streams_opened.fetch_add(1, Relaxed);
        // Entries cached earlier may have changed before the stream opened.
        self.0.change_stream_opened_at_ms.store(now_ms(), Relaxed);
        if !is_resuming {
            while self.scan_connected_sessions(hub).await.is_none() {
                tokio::time::sleep(MONGO_ERROR_RETRY_DELAY).await;
            }
        }
        *self.0.watch_mode.lock() = LogoutDetectionMode::ChangeStream;
        let mut last_scan_at = Instant::now();
        let error = loop {
            match stream.next().await {
                Ok(None) if self.0.mongo_sessions.mongo().is_majority_lagging() => {
                    // The stream reports only majority-committed changes, so it stalls. Poll the
                    // primary instead.
                    self.0.change_stream_opened_at_ms.store(0, Relaxed);
                    if last_scan_at.elapsed() >= self.0.ttls.without_change_stream {
                        last_scan_at = Instant::now();
                        let reason = "a majority of the replica set is lagging".to_owned();
                        self.poll_sessions_once(hub, reason).await;
                    }
                }
                Ok(None) if self.0.change_stream_opened_at_ms.load(Relaxed) == 0 => {
                    // The stream has caught up.
                    self.0.change_stream_opened_at_ms.store(now_ms(), Relaxed);
                    self.scan_connected_sessions(hub).await;
                    *self.0.watch_mode.lock() = LogoutDetectionMode::ChangeStream;
                }
                Ok(None) => {}
                Ok(Some(change)) => {
                    // An in-flight read may return the state from before this change.
                    self.invalidate_in_flight_reads(&change);
                    let permit = self.0.pending_change_permits.clone().acquire_owned().await;
                    // The semaphore is never closed.
                    let Ok(permit) = permit else { continue };
                    self.0
                        .send_update_to_shards(SessionUpdate::ChangeStreamEvent(change, permit));
                }
                Err(error) => break error,
            }
        };
        self.0.change_stream_opened_at_ms.store(0, Relaxed);
        (stream.resume_point(), error)
    }

    fn mark_waiting_for_mongo(&self) {
        self.0.change_stream_opened_at_ms.store(0, Relaxed);
        *self.0.watch_mode.lock() = LogoutDetectionMode::WaitingForMongo;
    }

    fn invalidate_in_flight_reads(&self, change: &SessionChange) {
        use SessionChange::{AllDeleted, Deleted, ExpiryChanged, InsertedOrModified};
        match change {
            Deleted(document) | InsertedOrModified(document) | ExpiryChanged(document, _) => {
                self.0.in_flight_reads.mark_read_stale(document);
            }
            AllDeleted => self.0.in_flight_reads.mark_all_reads_stale(),
        }
    }

    /// Polls the sessions of connected clients until it is time to try a change stream again.
    async fn poll_until_change_stream_retry(&self, hub: &Hub, reason: String) {
        self.0.change_stream_opened_at_ms.store(0, Relaxed);
        let started_at = Instant::now();
        while started_at.elapsed() < CHANGE_STREAM_RETRY_INTERVAL {
            let round = Instant::now();
            self.poll_sessions_once(hub, reason.clone()).await;
            let remaining = self
                .0
                .ttls
                .without_change_stream
                .saturating_sub(round.elapsed());
            tokio::time::sleep(remaining.max(MONGO_ERROR_RETRY_DELAY / 5)).await;
        }
    }

    /// Scans the sessions of connected clients once and updates the watch mode.
    async fn poll_sessions_once(&self, hub: &Hub, fallback_reason: String) {
        let round = Instant::now();
        let mode = match self.scan_connected_sessions(hub).await {
            Some(scanned_session_count) => LogoutDetectionMode::Polling {
                fallback_reason,
                scanned_session_count,
                scan_duration_ms: round.elapsed().as_millis() as u64,
            },
            None => LogoutDetectionMode::WaitingForMongo,
        };
        *self.0.watch_mode.lock() = mode;
    }

    /// Checks the sessions of all connected clients against MongoDB. Returns their number, or
    /// `None` if MongoDB did not respond.
    async fn scan_connected_sessions(&self, hub: &Hub) -> Option<usize> {
        self.0.metrics.full_session_scans.fetch_add(1, Relaxed);
        let live: HashSet<Arc<str>> = hub.connected_session_ids().await;
        let mut known = Vec::new();
        for sid in live {
            // Embedded sessions are not in this cache and are skipped.
            let document = self.0.session_document_id(&sid);
            known.extend(self.0.find_cached_session(&document, &sid).await);
        }
        for page in known.chunks(SCAN_BATCH_SIZE) {
            let documents = page.iter().map(|row| row.document_id.clone()).collect();
            let found = self.0.mongo_sessions.read_summaries(documents).await.ok()?;
            let (mut ended, mut moved) = (NewUserByEndedSession::new(), HashMap::new());
            let mut changed = Vec::new();
            for row in page {
                let Some(current) = found.get(&row.document_id) else {
                    self.evict_session(&row.document_id).await;
                    ended.insert(row.session_id.clone(), None);
                    continue;
                };
                if current.content_hash != Some(row.content_hash) {
                    changed.push(row.document_id.clone());
                } else if let Some(expires_ms) = current.expires_ms
                    && expires_ms != row.expires_ms
                {
                    self.update_expiry(&row.document_id, expires_ms).await;
                    moved.insert(row.session_id.clone(), expires_ms);
                }
            }
            self.notify_shards_of_session_changes(hub, ended, moved)
                .await;
            let mut reads = stream::iter(changed)
                .map(|document| async move {
                    let is_done = self.refresh_session(&document).await;
                    (document, is_done)
                })
                .buffer_unordered(MAX_CONCURRENT_READS);
            while let Some((document, is_done)) = reads.next().await {
                if !is_done {
                    self.0.refresh_queue.enqueue_session(&document);
                }
            }
        }
        Some(known.len())
    }

    /// Applies updates from the change stream and from reads to the shards, in batches.
    ///
    /// Individual sessions are not read here, because one slow read would delay all logouts.
    async fn apply_session_updates(
        &self,
        hub: &Hub,
        mut updates: mpsc::UnboundedReceiver<SessionUpdate>,
    ) {
        let mut changes = Vec::new();
        while updates
            .recv_many(&mut changes, super::MAX_PENDING_CHANGES)
            .await
            > 0
        {
            let (mut ended, mut moved) = (NewUserByEndedSession::new(), HashMap::new());
            for change in changes.drain(..) {
                let (change, _permit) = match change {
                    SessionUpdate::ChangeStreamEvent(change, permit) => (change, permit),
                    SessionUpdate::Ended(sid, user) => {
                        ended.insert(sid, user);
                        continue;
                    }
                    SessionUpdate::ExpiryChanged(sid, expires_ms) => {
                        moved.insert(sid, expires_ms);
                        continue;
                    }
                    SessionUpdate::ValidAgain(sid, expires_ms) => {
                        if ended.contains_key(&sid) {
                            // Disconnect the sockets of the previous login first.
                            let before = (std::mem::take(&mut ended), std::mem::take(&mut moved));
                            self.notify_shards_of_session_changes(hub, before.0, before.1)
                                .await;
                        }
                        self.0.recently_ended_sessions.lock().remove(sid.as_str());
                        moved.insert(sid, expires_ms);
                        continue;
                    }
                };
                match change {
                    SessionChange::Deleted(document) => {
                        ended.extend(
                            self.session_id_for_document(&document)
                                .await
                                .map(|sid| (sid, None)),
                        );
                        self.evict_session(&document).await;
                    }
                    // A refresh is pending, and updating the old cached row could overwrite its
                    // result.
                    SessionChange::ExpiryChanged(document, _)
                        if self.0.refresh_queue.is_refresh_pending(&document) =>
                    {
                        self.0.refresh_queue.enqueue_session(&document);
                    }
                    SessionChange::ExpiryChanged(document, expires_ms) => {
                        let cached = self.cached_session_or_none(&document).await;
                        if cached
                            .as_ref()
                            .is_some_and(|row| expires_ms < row.expires_ms)
                        {
                            // A late change may be older than the last read.
                            self.0.refresh_queue.enqueue_session(&document);
                        } else if cached.is_some()
                            && let Some(sid) = self.update_expiry(&document, expires_ms).await
                        {
                            moved.insert(sid, expires_ms);
                        }
                    }
                    SessionChange::InsertedOrModified(document) => {
                        // Most changes concern sessions that this node has not cached.
                        if !matches!(self.load_cached_session(&document).await, Ok(None)) {
                            self.0.refresh_queue.enqueue_session(&document);
                        }
                    }
                    SessionChange::AllDeleted => {
                        // The collection is gone; a scan disconnects every client whose session is
                        // missing.
                        while self.scan_connected_sessions(hub).await.is_none() {
                            tokio::time::sleep(MONGO_ERROR_RETRY_DELAY).await;
                        }
                    }
                }
            }
            self.notify_shards_of_session_changes(hub, ended, moved)
                .await;
            tokio::time::sleep(UPDATE_BATCH_INTERVAL).await;
        }
    }

    /// Reads the queued sessions concurrently, retrying each until it succeeds.
    async fn run_refresh_queue(&self, hub: &Hub) {
        let queue = &self.0.refresh_queue;
        let mut reads = FuturesUnordered::new();
        loop {
            if let Some(time) = queue.pending_full_scan_id() {
                match self.scan_connected_sessions(hub).await {
                    Some(_) => queue.complete_full_scan(time),
                    None => tokio::time::sleep(MONGO_ERROR_RETRY_DELAY).await,
                }
            }
            while reads.len() < MAX_CONCURRENT_READS
                && let Some(document) = queue.pop_due_session(Instant::now())
            {
                reads.push(async move {
                    let is_done = self.refresh_session(&document).await;
                    queue.record_read_result(&document, is_done, Instant::now());
                });
            }
            // All branches are cancel-safe.
            tokio::select! {
                Some(()) = reads.next() => {}
                () = queue.wait_for_entry() => {}
                // Wake up for retries that become due.
                () = tokio::time::sleep(MONGO_ERROR_RETRY_DELAY) => {}
            }
        }
    }

    /// Reads a changed session again if it is cached. The read itself reports an ended or
    /// reassigned session. Returns `false` if it should be retried.
    async fn refresh_session(&self, document: &str) -> bool {
        let before = match self.load_cached_session(document).await {
            Ok(Some(before)) => before,
            Ok(None) => return true,
            // The store may recover.
            Err(_) => return false,
        };
        match self
            .fetch_deduplicated(document, &before.session_id, true)
            .await
        {
            Ok(Some(now)) if now.user == before.user => {
                self.0.send_update_to_shards(SessionUpdate::ExpiryChanged(
                    now.session_id,
                    now.expires_ms,
                ));
                true
            }
            Ok(_) => true,
            // Connected clients stay, as during a MongoDB outage; new ones are checked again.
            Err(error) => {
                let reason = error.message;
                tracing::warn!(
                    why = reason,
                    "failed to read a changed session from MongoDB"
                );
                !error.is_transient
            }
        }
    }

    /// Updates the expiry of a cached session and returns its id, or `None` if it is not cached.
    async fn update_expiry(&self, document: &str, expires_ms: u64) -> Option<String> {
        let mut row = self.cached_session_or_none(document).await?;
        row.expires_ms = expires_ms;
        let sid = row.session_id.clone();
        self.log_store_error(self.0.store.put_mongo_session(row).await);
        Some(sid)
    }

    async fn evict_session(&self, document: &str) {
        self.log_store_error(self.0.store.delete_mongo_session(document).await);
    }

    fn log_store_error(&self, result: Result<(), tidings_storage::StoreError>) {
        if let Err(error) = result {
            tracing::warn!(%error, "failed to update a cached MongoDB session in the store");
        }
    }

    /// Returns the session id of a cached document. If the store fails, tries to derive it from the
    /// document's `_id`.
    async fn session_id_for_document(&self, document: &str) -> Option<String> {
        match self.load_cached_session(document).await {
            Ok(row) => row.map(|row| row.session_id),
            Err(_) => {
                let form = &self.0.mongo_sessions.format().document_id_template;
                form.extract_session_id(document).map(str::to_owned)
            }
        }
    }

    async fn cached_session_or_none(
        &self,
        document: &str,
    ) -> Option<tidings_storage::CachedMongoSession> {
        self.load_cached_session(document).await.ok().flatten()
    }

    async fn load_cached_session(
        &self,
        document: &str,
    ) -> Result<Option<tidings_storage::CachedMongoSession>, tidings_storage::StoreError> {
        match self.0.store.cached_mongo_session(document) {
            Some(row) => Ok(Some(row)),
            None => self.0.store.get_mongo_session(document).await,
        }
    }

    async fn notify_shards_of_session_changes(
        &self,
        hub: &Hub,
        ended: NewUserByEndedSession,
        mut moved: HashMap<String, u64>,
    ) {
        moved.retain(|sid, _| !ended.contains_key(sid));
        // The shards time their check from the expiry, so a backdated one would skip the check.
        let now_ms = now_ms();
        for expires_ms in moved.values_mut() {
            *expires_ms = now_ms.max(*expires_ms);
        }
        self.0.record_ended_sessions(&ended);
        self.0
            .metrics
            .ended_sessions
            .fetch_add(ended.len() as u64, Relaxed);
        hub.apply_session_changes(ended, moved).await;
    }
}
