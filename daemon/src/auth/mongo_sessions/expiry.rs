//! Reads a session from the primary before its sockets are closed as expired.
//!
//! A change stream reports an extension only once a majority has it, which can be after the
//! previous expiry.

use std::collections::HashSet;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidings_dataplane::hub::Hub;
use tidings_storage::Session;
use tokio::sync::Notify;

use super::{MongoSessionCache, session_from_cached, watch::MAX_CONCURRENT_READS};

/// Maximum sessions that await a check. The shards repeat their requests every second.
const MAX_PENDING_CHECKS: usize = 16_384;

/// The sessions that the shards take for expired.
#[derive(Default)]
pub(super) struct ExpiryChecks {
    session_ids: Mutex<HashSet<String>>,
    requested: Notify,
}

impl MongoSessionCache {
    /// Queues a session that has sockets, and is past its last known expiry.
    pub(in crate::auth) fn request_expiry_check(&self, sid: &str) {
        let checks = &self.0.expiry_checks;
        let mut session_ids = checks.session_ids.lock();
        if session_ids.len() < MAX_PENDING_CHECKS {
            session_ids.insert(sid.to_owned());
        }
        checks.requested.notify_one();
    }

    /// Reads the queued sessions, and passes them to the shards. Never returns.
    pub(super) async fn run_expiry_checks(&self, hub: &Hub) {
        let checks = &self.0.expiry_checks;
        loop {
            checks.requested.notified().await;
            let session_ids = Vec::from_iter(std::mem::take(&mut *checks.session_ids.lock()));
            for page in session_ids.chunks(MAX_CONCURRENT_READS) {
                let results = join_all(page.iter().map(|sid| self.check_expiry(sid))).await;
                let sessions = Vec::from_iter(results.into_iter().flatten());
                hub.resolve_expired_sessions(sessions).await;
            }
        }
    }

    /// Returns the id with its session, if that is valid. Returns `None` if the read fails, which
    /// health reports.
    async fn check_expiry(&self, sid: &str) -> Option<(String, Option<Session>)> {
        let document = self.0.session_document_id(sid);
        let row = self.fetch_deduplicated(&document, sid, true).await.ok()?;
        // A session that expired during a slow read may have been extended again.
        let valid = row.filter(|row| row.expires_ms > row.read_at_ms);
        Some((sid.to_owned(), valid.as_ref().map(session_from_cached)))
    }
}
