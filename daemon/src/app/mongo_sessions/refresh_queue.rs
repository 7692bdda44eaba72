//! Sessions that changed and are to be read again. Until that has worked, what was known of them lets
//! nobody in unasked.

use std::{
    collections::{HashMap, VecDeque},
    sync::Mutex,
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::locks::lock;

/// Sessions that may wait; when there are more, the sessions of all connected clients are looked at.
const MAX_QUEUED_SESSIONS: usize = 10_000;

/// How long a read that failed waits at first, and at most.
const RETRY_BACKOFF_RANGE: (Duration, Duration) =
    (Duration::from_millis(250), Duration::from_secs(5));

/// The sessions, by their documents.
#[derive(Default)]
pub(super) struct RefreshQueue {
    state: Mutex<State>,
    entry_added: Notify,
}

#[derive(Default)]
struct State {
    sessions: HashMap<String, Entry>,
    /// Those to be read now, in the order in which they came.
    queue: VecDeque<String>,
    /// How often there were too many, if they are still to be looked at for that.
    full_scan: Option<u64>,
    overflow_count: u64,
}

struct Entry {
    /// When it is tried; never while it is being read or is in the queue.
    retry_at: Option<Instant>,
    backoff: Duration,
    in_flight: bool,
    /// It changed since the read began.
    changed_in_flight: bool,
}

impl RefreshQueue {
    /// A session changed.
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

    /// Whether a session waits.
    pub(super) fn is_pending(&self, document: &str) -> bool {
        let state = lock(&self.state);
        state.full_scan.is_some() || state.sessions.contains_key(document)
    }

    /// The next session to read, if one is due.
    pub(super) fn pop_due(&self, now: Instant) -> Option<String> {
        let mut state = lock(&self.state);
        if state.queue.is_empty() {
            state.requeue_due(now);
        }
        // Those that were given up for all are not there any more.
        while let Some(document) = state.queue.pop_front() {
            if let Some(entry) = state.sessions.get_mut(&document) {
                entry.in_flight = true;
                entry.changed_in_flight = false;
                return Some(document);
            }
        }
        None
    }

    /// A session was read, or could not be and is to be tried later.
    pub(super) fn complete(&self, document: &str, succeeded: bool, now: Instant) {
        let mut state = lock(&self.state);
        let Some(entry) = state.sessions.get_mut(document) else {
            return;
        };
        entry.in_flight = false;
        if !succeeded {
            entry.retry_at = Some(now + entry.backoff);
            entry.backoff = RETRY_BACKOFF_RANGE.1.min(entry.backoff * 2);
        } else if entry.changed_in_flight {
            entry.changed_in_flight = false;
            state.queue.push_back(document.to_owned());
        } else {
            state.sessions.remove(document);
        }
    }

    /// Whether all sessions of connected clients are to be looked at: then what to tell
    /// [`Again::looked`].
    pub(super) fn full_scan_request(&self) -> Option<u64> {
        lock(&self.state).full_scan
    }

    /// All were looked at, as was asked for that time.
    pub(super) fn complete_full_scan(&self, request_id: u64) {
        let mut state = lock(&self.state);
        if state.full_scan == Some(request_id) {
            state.full_scan = None;
        }
    }

    /// Waits until a session changed.
    pub(super) async fn entry_added(&self) {
        self.entry_added.notified().await;
    }
}

impl State {
    fn enqueue(&mut self, document: String) {
        let entry = Entry {
            retry_at: None,
            backoff: RETRY_BACKOFF_RANGE.0,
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
        let later = now + RETRY_BACKOFF_RANGE.0;
        assert_eq!(queue.pop_due(later).as_deref(), Some("a"));
        // It changes while it is read.
        queue.add("a");
        queue.complete("a", true, later);
        assert_eq!(queue.pop_due(later).as_deref(), Some("a"));
        queue.complete("a", true, later);
        assert_eq!(queue.pop_due(later + RETRY_BACKOFF_RANGE.1), None);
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
