//! Queue of changed sessions that must be read again. While a session is queued, its cached copy is
//! not considered fresh.

use std::{
    collections::{HashMap, VecDeque},
    sync::Mutex,
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::locks::lock;

/// Queue capacity. On overflow, the sessions of all connected clients are scanned instead.
const MAX_QUEUED_SESSIONS: usize = 10_000;

/// Initial backoff after a failed read.
const INITIAL_RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum backoff after a failed read.
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Sessions awaiting a refresh, by document id.
#[derive(Default)]
pub(super) struct RefreshQueue {
    state: Mutex<State>,
    entry_added: Notify,
}

#[derive(Default)]
struct State {
    sessions: HashMap<String, Entry>,
    /// Sessions that are due, in FIFO order.
    queue: VecDeque<String>,
    /// Id of the overflow whose full scan is still outstanding, if any.
    full_scan: Option<u64>,
    overflow_count: u64,
}

struct Entry {
    /// Time of the next retry. `None` while the session is queued or being read.
    retry_at: Option<Instant>,
    backoff: Duration,
    in_flight: bool,
    /// Whether the session changed again after the read began.
    changed_in_flight: bool,
}

impl RefreshQueue {
    /// Queues a changed session.
    pub(super) fn add(&self, document: &str) {
        let mut state = lock(&self.state);
        if let Some(entry) = state.sessions.get_mut(document) {
            entry.changed_in_flight = entry.in_flight;
        } else if state.sessions.len() >= MAX_QUEUED_SESSIONS {
            state.overflow();
        } else {
            state.enqueue(document.to_owned());
        }
        drop(state);
        self.entry_added.notify_one();
    }

    /// Returns whether the session's cached copy awaits a refresh.
    pub(super) fn is_pending(&self, document: &str) -> bool {
        let state = lock(&self.state);
        state.full_scan.is_some() || state.sessions.contains_key(document)
    }

    /// Returns the next session that is due and marks it as in flight.
    pub(super) fn pop_due(&self, now: Instant) -> Option<String> {
        let mut state = lock(&self.state);
        if state.queue.is_empty() {
            state.requeue_due(now);
        }
        // Skip ids whose entries were dropped in favor of a full scan.
        while let Some(document) = state.queue.pop_front() {
            if let Some(entry) = state.sessions.get_mut(&document) {
                entry.in_flight = true;
                entry.changed_in_flight = false;
                return Some(document);
            }
        }
        None
    }

    /// Records the result of a read. A failed read is retried with backoff.
    pub(super) fn complete(&self, document: &str, succeeded: bool, now: Instant) {
        let mut state = lock(&self.state);
        let Some(entry) = state.sessions.get_mut(document) else {
            return;
        };
        entry.in_flight = false;
        if !succeeded {
            entry.retry_at = Some(now + entry.backoff);
            entry.backoff = MAX_RETRY_BACKOFF.min(entry.backoff * 2);
        } else if entry.changed_in_flight {
            entry.changed_in_flight = false;
            state.queue.push_back(document.to_owned());
        } else {
            state.sessions.remove(document);
        }
    }

    /// Returns the id to pass to [`RefreshQueue::complete_full_scan`] if a full scan is needed.
    pub(super) fn full_scan_request(&self) -> Option<u64> {
        lock(&self.state).full_scan
    }

    /// Marks a full scan as done, unless the queue has overflowed again since it was requested.
    pub(super) fn complete_full_scan(&self, request_id: u64) {
        let mut state = lock(&self.state);
        if state.full_scan == Some(request_id) {
            state.full_scan = None;
        }
    }

    /// Waits until a session is queued.
    pub(super) async fn entry_added(&self) {
        self.entry_added.notified().await;
    }
}

impl State {
    fn enqueue(&mut self, document: String) {
        let entry = Entry {
            retry_at: None,
            backoff: INITIAL_RETRY_BACKOFF,
            in_flight: false,
            changed_in_flight: false,
        };
        self.sessions.insert(document.clone(), entry);
        self.queue.push_back(document);
    }

    fn overflow(&mut self) {
        self.sessions.clear();
        self.queue.clear();
        self.overflow_count += 1;
        self.full_scan = Some(self.overflow_count);
    }

    fn requeue_due(&mut self, now: Instant) {
        for (document, entry) in &mut self.sessions {
            if entry.retry_at.is_some_and(|at| at <= now) {
                entry.retry_at = None;
                self.queue.push_back(document.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_stays_pending_and_retries_with_backoff() {
        let (queue, now) = (RefreshQueue::default(), Instant::now());
        queue.add("a");
        assert!(queue.is_pending("a") && !queue.is_pending("b"));
        assert_eq!(queue.pop_due(now).as_deref(), Some("a"));
        assert_eq!(queue.pop_due(now), None);
        queue.complete("a", false, now);
        assert_eq!(queue.pop_due(now), None);
        assert!(queue.is_pending("a"));
        let later = now + INITIAL_RETRY_BACKOFF;
        assert_eq!(queue.pop_due(later).as_deref(), Some("a"));
        // The session changes during the read.
        queue.add("a");
        queue.complete("a", true, later);
        assert_eq!(queue.pop_due(later).as_deref(), Some("a"));
        queue.complete("a", true, later);
        assert_eq!(queue.pop_due(later + MAX_RETRY_BACKOFF), None);
        assert!(!queue.is_pending("a"));
    }

    #[test]
    fn overflow_requests_full_scan() {
        let queue = RefreshQueue::default();
        for n in 0..=MAX_QUEUED_SESSIONS {
            assert_eq!(queue.full_scan_request(), None);
            queue.add(&n.to_string());
        }
        assert!(queue.is_pending("anybody"));
        let first = queue.full_scan_request().unwrap();
        for n in 0..=MAX_QUEUED_SESSIONS {
            queue.add(&n.to_string());
        }
        queue.complete_full_scan(first);
        let second = queue.full_scan_request().unwrap();
        queue.complete_full_scan(second);
        assert!(!queue.is_pending("anybody"));
    }
}
