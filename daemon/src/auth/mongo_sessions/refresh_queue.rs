//! Queue of changed sessions that must be read again. While a session is queued, its cached copy is
//! not considered fresh.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_common::backoff::Backoff;
use tokio::sync::Notify;

/// Queue capacity. On overflow, the sessions of all connected clients are scanned instead.
const MAX_QUEUED_SESSIONS: usize = 10_000;

/// Delays after failed reads.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Sessions awaiting a refresh, by document id.
#[derive(Default)]
pub(super) struct SessionRefreshQueue {
    state: Mutex<RefreshQueueState>,
    entry_added_notify: Notify,
}

#[derive(Default)]
struct RefreshQueueState {
    entries_by_document_id: HashMap<String, PendingRefresh>,
    /// Sessions that are due, in FIFO order.
    due_document_ids: VecDeque<String>,
    /// Id of the outstanding scan of all connected clients' sessions, which is requested when the
    /// queue overflows.
    pending_full_scan_id: Option<u64>,
    overflow_count: u64,
}

struct PendingRefresh {
    /// Time of the next retry. `None` while the session is queued or being read.
    retry_at: Option<Instant>,
    backoff: Backoff,
    is_being_read: bool,
    /// Whether the session changed again after the read began.
    has_changed_during_read: bool,
}

impl SessionRefreshQueue {
    /// Queues a changed session.
    pub(super) fn enqueue_session(&self, document: &str) {
        let mut state = self.state.lock();
        if let Some(entry) = state.entries_by_document_id.get_mut(document) {
            entry.has_changed_during_read = entry.is_being_read;
        } else if state.entries_by_document_id.len() >= MAX_QUEUED_SESSIONS {
            state.fall_back_to_full_scan();
        } else {
            state.enqueue(document.to_owned());
        }
        drop(state);
        self.entry_added_notify.notify_one();
    }

    /// Returns whether the session's cached copy awaits a refresh.
    pub(super) fn is_refresh_pending(&self, document: &str) -> bool {
        let state = self.state.lock();
        state.pending_full_scan_id.is_some() || state.entries_by_document_id.contains_key(document)
    }

    /// Returns the next session that is due and marks it as in flight.
    pub(super) fn pop_due_session(&self, now: Instant) -> Option<String> {
        let mut state = self.state.lock();
        if state.due_document_ids.is_empty() {
            state.requeue_due_retries(now);
        }
        // Skip ids whose entries were dropped in favor of a full scan.
        while let Some(document) = state.due_document_ids.pop_front() {
            if let Some(entry) = state.entries_by_document_id.get_mut(&document) {
                entry.is_being_read = true;
                entry.has_changed_during_read = false;
                return Some(document);
            }
        }
        None
    }

    /// Records the result of a read. A failed read is retried with backoff.
    pub(super) fn record_read_result(&self, document: &str, succeeded: bool, now: Instant) {
        let mut state = self.state.lock();
        let Some(entry) = state.entries_by_document_id.get_mut(document) else {
            return;
        };
        entry.is_being_read = false;
        if !succeeded {
            entry.retry_at = Some(now + entry.backoff.next_delay());
        } else if entry.has_changed_during_read {
            entry.has_changed_during_read = false;
            state.due_document_ids.push_back(document.to_owned());
        } else {
            state.entries_by_document_id.remove(document);
        }
    }

    /// Returns the id to pass to [`SessionRefreshQueue::complete_full_scan`] if a full scan is
    /// needed.
    pub(super) fn pending_full_scan_id(&self) -> Option<u64> {
        self.state.lock().pending_full_scan_id
    }

    /// Marks a full scan as done, unless the queue has overflowed again since it was requested.
    pub(super) fn complete_full_scan(&self, request_id: u64) {
        let mut state = self.state.lock();
        if state.pending_full_scan_id == Some(request_id) {
            state.pending_full_scan_id = None;
        }
    }

    /// Waits until a session is queued.
    pub(super) async fn wait_for_entry(&self) {
        self.entry_added_notify.notified().await;
    }
}

impl RefreshQueueState {
    fn enqueue(&mut self, document: String) {
        let entry = PendingRefresh {
            retry_at: None,
            backoff: RETRY_BACKOFF,
            is_being_read: false,
            has_changed_during_read: false,
        };
        self.entries_by_document_id.insert(document.clone(), entry);
        self.due_document_ids.push_back(document);
    }

    fn fall_back_to_full_scan(&mut self) {
        self.entries_by_document_id.clear();
        self.due_document_ids.clear();
        self.overflow_count += 1;
        self.pending_full_scan_id = Some(self.overflow_count);
    }

    fn requeue_due_retries(&mut self, now: Instant) {
        for (document, entry) in &mut self.entries_by_document_id {
            if entry.retry_at.is_some_and(|at| at <= now) {
                entry.retry_at = None;
                self.due_document_ids.push_back(document.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_stays_pending_and_retries_with_backoff() {
        let (queue, now) = (SessionRefreshQueue::default(), Instant::now());
        queue.enqueue_session("a");
        assert!(queue.is_refresh_pending("a") && !queue.is_refresh_pending("b"));
        assert_eq!(queue.pop_due_session(now).as_deref(), Some("a"));
        assert_eq!(queue.pop_due_session(now), None);
        queue.record_read_result("a", false, now);
        assert_eq!(queue.pop_due_session(now), None);
        assert!(queue.is_refresh_pending("a"));
        let later = now + RETRY_BACKOFF.nth_delay(0);
        assert_eq!(queue.pop_due_session(later).as_deref(), Some("a"));
        // The session changes during the read.
        queue.enqueue_session("a");
        queue.record_read_result("a", true, later);
        assert_eq!(queue.pop_due_session(later).as_deref(), Some("a"));
        queue.record_read_result("a", true, later);
        assert_eq!(queue.pop_due_session(later + Duration::from_secs(60)), None);
        assert!(!queue.is_refresh_pending("a"));
    }

    #[test]
    fn queue_overflow_triggers_full_session_scan() {
        let queue = SessionRefreshQueue::default();
        for n in 0..=MAX_QUEUED_SESSIONS {
            assert_eq!(queue.pending_full_scan_id(), None);
            queue.enqueue_session(&n.to_string());
        }
        assert!(queue.is_refresh_pending("anybody"));
        let first = queue.pending_full_scan_id().unwrap();
        for n in 0..=MAX_QUEUED_SESSIONS {
            queue.enqueue_session(&n.to_string());
        }
        queue.complete_full_scan(first);
        let second = queue.pending_full_scan_id().unwrap();
        queue.complete_full_scan(second);
        assert!(!queue.is_refresh_pending("anybody"));
    }
}
