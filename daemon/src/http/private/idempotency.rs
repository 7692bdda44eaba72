//! The idempotency cache: stores the responses to emits that had an idempotency key, so that a
//! retry gets the original response instead of being emitted again.
//!
//! Keys are scoped to the node, not to the API key, so a retry is recognized after key rotation.
//! Failures are not cached, so their retries run again.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use super::response::JsonResponse;
use crate::locks::lock;

/// Time for which a response is cached.
const RESPONSE_TTL: Duration = Duration::from_secs(120);

/// Maximum number of cached responses. The oldest are evicted first.
const MAX_ENTRIES: usize = 100_000;

/// Maximum total size of cached responses and their keys. The oldest are evicted first.
const MAX_BYTES: usize = 64 << 20;

/// Cache of emit responses by idempotency key. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct IdempotencyCache(Arc<Mutex<CacheState>>);

#[derive(Debug, Default)]
struct CacheState {
    entries: HashMap<Arc<str>, Entry>,
    /// Completed keys with their completion times, oldest first.
    completed: VecDeque<(Instant, Arc<str>)>,
    /// Total size of the completed entries.
    bytes: usize,
}

#[derive(Debug)]
enum Entry {
    /// The first request with this key is still in flight.
    InFlight(watch::Receiver<Option<JsonResponse>>),
    /// The first request with this key succeeded with this response.
    Completed(JsonResponse),
}

/// Result of claiming an idempotency key.
#[derive(Debug)]
pub(super) enum Claim {
    /// The key is new. The caller must execute the request and complete the guard.
    New(ClaimGuard),
    /// The cached response of an earlier request.
    Cached(JsonResponse),
    /// An earlier request with this key is still in flight.
    InFlight(ResponseWaiter),
}

/// Exclusive claim on an idempotency key. Dropping it without completing frees the key.
#[derive(Debug)]
pub(super) struct ClaimGuard {
    cache: IdempotencyCache,
    id: Arc<str>,
    done: watch::Sender<Option<JsonResponse>>,
    is_completed: bool,
}

/// Waits for the response of an in-flight request with the same key.
#[derive(Debug)]
pub(super) struct ResponseWaiter(watch::Receiver<Option<JsonResponse>>);

impl IdempotencyCache {
    /// Looks up an idempotency key, and claims it for the caller if it is new.
    pub(super) fn claim(&self, id: &str, now: Instant) -> Claim {
        let mut state = lock(&self.0);
        state.evict(now);
        match state.entries.get(id) {
            Some(Entry::Completed(response)) => Claim::Cached(response.clone()),
            Some(Entry::InFlight(first)) => Claim::InFlight(ResponseWaiter(first.clone())),
            None => {
                let (done, first) = watch::channel(None);
                let id: Arc<str> = id.into();
                state.entries.insert(id.clone(), Entry::InFlight(first));
                Claim::New(ClaimGuard {
                    cache: self.clone(),
                    id,
                    done,
                    is_completed: false,
                })
            }
        }
    }
}

impl CacheState {
    /// Evicts entries that have expired or exceed the size limits.
    fn evict(&mut self, now: Instant) {
        while let Some((at, _)) = self.completed.front() {
            let old = now.saturating_duration_since(*at) >= RESPONSE_TTL;
            if !old && self.completed.len() <= MAX_ENTRIES && self.bytes <= MAX_BYTES {
                break;
            }
            let Some((_, id)) = self.completed.pop_front() else {
                break;
            };
            if let Some(Entry::Completed(response)) = self.entries.remove(&id) {
                self.bytes -= entry_bytes(&id, &response);
            }
        }
    }
}

impl ClaimGuard {
    /// Caches the response and passes it to any waiting duplicates.
    pub(super) fn complete(mut self, response: JsonResponse, now: Instant) {
        let mut state = lock(&self.cache.0);
        state.bytes += entry_bytes(&self.id, &response);
        state.completed.push_back((now, self.id.clone()));
        state
            .entries
            .insert(self.id.clone(), Entry::Completed(response.clone()));
        state.evict(now);
        drop(state);
        self.is_completed = true;
        self.done.send_replace(Some(response));
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        if !self.is_completed {
            lock(&self.cache.0).entries.remove(&self.id);
        }
    }
}

impl ResponseWaiter {
    /// Returns the first request's response, or `None` if it failed. Cancel-safe.
    pub(super) async fn wait(mut self) -> Option<JsonResponse> {
        let result = self.0.wait_for(Option::is_some).await;
        result.ok().and_then(|response| response.clone())
    }
}

/// Estimates the memory used by one entry, including table overhead.
fn entry_bytes(id: &str, response: &JsonResponse) -> usize {
    const ENTRY_OVERHEAD_BYTES: usize = 200;
    id.len() + response.body.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    fn response(text: &str) -> JsonResponse {
        JsonResponse::new(StatusCode::ACCEPTED, text.to_owned())
    }

    fn claim_new(cache: &IdempotencyCache, id: &str, now: Instant) -> ClaimGuard {
        match cache.claim(id, now) {
            Claim::New(guard) => guard,
            other => panic!("{id} is not new: {other:?}"),
        }
    }

    fn is_cached(cache: &IdempotencyCache, id: &str, now: Instant) -> bool {
        matches!(cache.claim(id, now), Claim::Cached(_))
    }

    #[test]
    fn retry_gets_cached_response_until_ttl() {
        let (cache, start) = (IdempotencyCache::default(), Instant::now());
        claim_new(&cache, "a", start).complete(response("1"), start);
        let late = start + RESPONSE_TTL - Duration::from_millis(1);
        match cache.claim("a", late) {
            Claim::Cached(first) => assert_eq!(first, response("1")),
            other => panic!("{other:?}"),
        }
        claim_new(&cache, "b", late);
        claim_new(&cache, "a", start + RESPONSE_TTL);
        assert_eq!(lock(&cache.0).bytes, 0);
    }

    #[tokio::test]
    async fn duplicate_waits_for_in_flight_request() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_new(&cache, "a", now);
        let Claim::InFlight(waiter) = cache.claim("a", now) else {
            panic!("the first request is in flight")
        };
        let waiting = tokio::spawn(waiter.wait());
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        guard.complete(response("1"), now);
        assert_eq!(waiting.await.unwrap(), Some(response("1")));
    }

    #[tokio::test]
    async fn failure_is_not_cached() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_new(&cache, "a", now);
        let Claim::InFlight(waiter) = cache.claim("a", now) else {
            panic!("the first request is in flight")
        };
        drop(guard);
        assert_eq!(waiter.wait().await, None);
        claim_new(&cache, "a", now);
        assert!(lock(&cache.0).entries.is_empty());
    }

    #[test]
    fn memory_is_bounded() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let large = "x".repeat(MAX_BYTES / 4);
        for id in ["a", "b", "c", "d"] {
            claim_new(&cache, id, now).complete(response(&large), now);
        }
        assert!(!is_cached(&cache, "a", now));
        assert!(is_cached(&cache, "b", now) && is_cached(&cache, "d", now));
        for nth in 0..=MAX_ENTRIES {
            claim_new(&cache, &nth.to_string(), now).complete(response(""), now);
        }
        assert!(!is_cached(&cache, "d", now) && !is_cached(&cache, "0", now));
        let state = lock(&cache.0);
        assert_eq!(
            (state.entries.len(), state.completed.len()),
            (MAX_ENTRIES, MAX_ENTRIES)
        );
        assert!(state.bytes <= MAX_BYTES);
    }
}
