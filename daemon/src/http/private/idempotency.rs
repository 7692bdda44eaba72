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
const MAX_CACHE_BYTES: usize = 64 << 20;

/// Cache of emit responses by idempotency key. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct IdempotencyCache(Arc<Mutex<CacheState>>);

#[derive(Debug, Default)]
struct CacheState {
    entries: HashMap<Arc<str>, Entry>,
    /// Completed keys with their completion times, oldest first.
    keys_by_completion_time: VecDeque<(Instant, Arc<str>)>,
    /// Total size of the completed entries.
    total_bytes: usize,
}

#[derive(Debug)]
enum Entry {
    /// The first request with this idempotency key is still in flight.
    InFlight(watch::Receiver<Option<JsonResponse>>),
    /// The first request with this key succeeded with this response.
    Completed(JsonResponse),
}

/// Result of claiming an idempotency key.
#[derive(Debug)]
pub(super) enum KeyClaimOutcome {
    /// The key is new. The caller must execute the request and complete the guard.
    Claimed(IdempotencyKeyGuard),
    /// The cached response of an earlier request.
    Cached(JsonResponse),
    /// An earlier request with this key is still in flight.
    InFlight(ResponseWaiter),
}

/// Exclusive claim on an idempotency key. Dropping it without completing frees the key.
#[derive(Debug)]
pub(super) struct IdempotencyKeyGuard {
    cache: IdempotencyCache,
    idempotency_key: Arc<str>,
    response_tx: watch::Sender<Option<JsonResponse>>,
    is_completed: bool,
}

/// Waits for the response of an in-flight request with the same key.
#[derive(Debug)]
pub(super) struct ResponseWaiter(watch::Receiver<Option<JsonResponse>>);

impl IdempotencyCache {
    /// Looks up an idempotency key, and claims it for the caller if it is new.
    pub(super) fn claim_key(&self, id: &str, now: Instant) -> KeyClaimOutcome {
        let mut state = lock(&self.0);
        state.evict(now);
        match state.entries.get(id) {
            Some(Entry::Completed(response)) => KeyClaimOutcome::Cached(response.clone()),
            Some(Entry::InFlight(first)) => {
                KeyClaimOutcome::InFlight(ResponseWaiter(first.clone()))
            }
            None => {
                let (response_tx, first) = watch::channel(None);
                let idempotency_key: Arc<str> = id.into();
                state
                    .entries
                    .insert(idempotency_key.clone(), Entry::InFlight(first));
                KeyClaimOutcome::Claimed(IdempotencyKeyGuard {
                    cache: self.clone(),
                    idempotency_key,
                    response_tx,
                    is_completed: false,
                })
            }
        }
    }
}

impl CacheState {
    /// Evicts entries that have expired or exceed the size limits.
    fn evict(&mut self, now: Instant) {
        while let Some((at, _)) = self.keys_by_completion_time.front() {
            let old = now.saturating_duration_since(*at) >= RESPONSE_TTL;
            if !old
                && self.keys_by_completion_time.len() <= MAX_ENTRIES
                && self.total_bytes <= MAX_CACHE_BYTES
            {
                break;
            }
            let Some((_, id)) = self.keys_by_completion_time.pop_front() else {
                break;
            };
            if let Some(Entry::Completed(response)) = self.entries.remove(&id) {
                self.total_bytes -= entry_bytes(&id, &response);
            }
        }
    }
}

impl IdempotencyKeyGuard {
    /// Caches the response and passes it to any waiting duplicates.
    pub(super) fn complete(mut self, response: JsonResponse, now: Instant) {
        let mut state = lock(&self.cache.0);
        state.total_bytes += entry_bytes(&self.idempotency_key, &response);
        state
            .keys_by_completion_time
            .push_back((now, self.idempotency_key.clone()));
        state.entries.insert(
            self.idempotency_key.clone(),
            Entry::Completed(response.clone()),
        );
        state.evict(now);
        drop(state);
        self.is_completed = true;
        self.response_tx.send_replace(Some(response));
    }
}

impl Drop for IdempotencyKeyGuard {
    fn drop(&mut self) {
        if !self.is_completed {
            lock(&self.cache.0).entries.remove(&self.idempotency_key);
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

    fn accepted_response(text: &str) -> JsonResponse {
        JsonResponse::new(StatusCode::ACCEPTED, text.to_owned())
    }

    fn claim_unused_key(cache: &IdempotencyCache, id: &str, now: Instant) -> IdempotencyKeyGuard {
        match cache.claim_key(id, now) {
            KeyClaimOutcome::Claimed(guard) => guard,
            other => panic!("{id} is not new: {other:?}"),
        }
    }

    fn is_cached(cache: &IdempotencyCache, id: &str, now: Instant) -> bool {
        matches!(cache.claim_key(id, now), KeyClaimOutcome::Cached(_))
    }

    #[test]
    fn retry_gets_cached_response_until_ttl() {
        let (cache, start) = (IdempotencyCache::default(), Instant::now());
        claim_unused_key(&cache, "a", start).complete(accepted_response("1"), start);
        let late = start + RESPONSE_TTL - Duration::from_millis(1);
        match cache.claim_key("a", late) {
            KeyClaimOutcome::Cached(first) => assert_eq!(first, accepted_response("1")),
            other => panic!("{other:?}"),
        }
        claim_unused_key(&cache, "b", late);
        claim_unused_key(&cache, "a", start + RESPONSE_TTL);
        assert_eq!(lock(&cache.0).total_bytes, 0);
    }

    #[tokio::test]
    async fn duplicate_waits_for_in_flight_request() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_unused_key(&cache, "a", now);
        let KeyClaimOutcome::InFlight(waiter) = cache.claim_key("a", now) else {
            panic!("the first request is in flight")
        };
        let waiting = tokio::spawn(waiter.wait());
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        guard.complete(accepted_response("1"), now);
        assert_eq!(waiting.await.unwrap(), Some(accepted_response("1")));
    }

    #[tokio::test]
    async fn failure_is_not_cached() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_unused_key(&cache, "a", now);
        let KeyClaimOutcome::InFlight(waiter) = cache.claim_key("a", now) else {
            panic!("the first request is in flight")
        };
        drop(guard);
        assert_eq!(waiter.wait().await, None);
        claim_unused_key(&cache, "a", now);
        assert!(lock(&cache.0).entries.is_empty());
    }

    #[test]
    fn oldest_entries_are_evicted_at_size_and_count_limits() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let large = "x".repeat(MAX_CACHE_BYTES / 4);
        for id in ["a", "b", "c", "d"] {
            claim_unused_key(&cache, id, now).complete(accepted_response(&large), now);
        }
        assert!(!is_cached(&cache, "a", now));
        assert!(is_cached(&cache, "b", now) && is_cached(&cache, "d", now));
        for nth in 0..=MAX_ENTRIES {
            claim_unused_key(&cache, &nth.to_string(), now).complete(accepted_response(""), now);
        }
        assert!(!is_cached(&cache, "d", now) && !is_cached(&cache, "0", now));
        let state = lock(&cache.0);
        assert_eq!(
            (state.entries.len(), state.keys_by_completion_time.len()),
            (MAX_ENTRIES, MAX_ENTRIES)
        );
        assert!(state.total_bytes <= MAX_CACHE_BYTES);
    }
}
