//! The idempotency cache: stores the responses to emits that had an idempotency key, so that a
//! retry gets the original response instead of being emitted again.
//!
//! Keys are scoped to the node, not to the API key, so a retry is recognized after key rotation.
//! Failures are not cached, so their retries run again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tidings_common::{
    expiring_map::{MapLimits, SharedExpiringMap},
    singleflight::{Leader, Role, Singleflight, Waiter},
};
use tokio::time::Instant;

use super::response::JsonResponse;

/// Time for which a response is cached.
const RESPONSE_TTL: Duration = Duration::from_secs(120);

/// Maximum number of cached responses. The oldest are evicted first.
const MAX_ENTRIES: usize = 100_000;

/// Maximum total size of cached responses and their keys. The oldest are evicted first.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// Cache of emit responses by idempotency key. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct IdempotencyCache(Arc<CacheState>);

#[derive(Debug)]
struct CacheState {
    /// Keys whose first request is still in flight. Only their guards remove them.
    in_flight: Singleflight<Arc<str>, JsonResponse>,
    /// Responses of the requests that succeeded.
    responses: SharedExpiringMap<Arc<str>, JsonResponse>,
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
    leader: Leader<Arc<str>, JsonResponse>,
}

/// Waits for the response of an in-flight request with the same key. A failed request has none.
pub(super) type ResponseWaiter = Waiter<JsonResponse>;

impl IdempotencyCache {
    /// Looks up an idempotency key, and claims it for the caller if it is new.
    pub(super) fn claim_key(&self, id: &str, now: Instant) -> KeyClaimOutcome {
        // Held to the end, so that the first request cannot complete between the two lookups.
        let mut responses = self.0.responses.lock();
        if let Some(response) = responses.get_mut(id, now.into_std()) {
            return KeyClaimOutcome::Cached(response.clone());
        }
        let idempotency_key: Arc<str> = id.into();
        match self.0.in_flight.join(idempotency_key.clone()) {
            Role::Waiter(waiter) => KeyClaimOutcome::InFlight(waiter),
            Role::Leader(leader) => KeyClaimOutcome::Claimed(IdempotencyKeyGuard {
                cache: self.clone(),
                idempotency_key,
                leader,
            }),
        }
    }
}

impl Default for CacheState {
    fn default() -> Self {
        Self {
            in_flight: Singleflight::default(),
            responses: SharedExpiringMap::new(MapLimits {
                ttl: RESPONSE_TTL,
                max_bytes: MAX_CACHE_BYTES,
                max_entries: Some(MAX_ENTRIES),
            }),
        }
    }
}

impl IdempotencyKeyGuard {
    /// Caches the response and passes it to any waiting duplicates.
    pub(super) fn complete(self, response: JsonResponse, now: Instant) {
        // The copy has no spare capacity, which would not be counted.
        let cached = JsonResponse::new(response.status, Bytes::copy_from_slice(&response.body));
        let key = self.idempotency_key;
        let bytes = key.len() + cached.body.len();
        let responses = &self.cache.0.responses;
        responses.lock().insert(key, cached, bytes, now.into_std());
        self.leader.finish(response);
    }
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
        assert!(
            matches!(
                cache.0.in_flight.try_join("b".into(), 1),
                Some(Role::Leader(_))
            ),
            "no key is left in flight"
        );
    }

    #[test]
    fn oldest_entries_are_evicted_at_size_and_count_limits() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let _guard = claim_unused_key(&cache, "in flight", now);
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
        assert_eq!(cache.0.responses.lock().entry_count(), MAX_ENTRIES);
        let claim = cache.claim_key("in flight", now + RESPONSE_TTL);
        assert!(matches!(claim, KeyClaimOutcome::InFlight(_)));
    }
}
