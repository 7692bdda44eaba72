//! The idempotency cache: stores the responses to emits that had an idempotency key, so that a
//! retry gets the original response instead of being emitted again. Another emit with the same key gets
//! a conflict.
//!
//! Keys are scoped to the node, not to the API key, so a retry is recognized after key rotation.
//! Failures are not cached, so their retries run again.

use std::{
    hash::{BuildHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use foldhash::fast::RandomState;
use tidings_common::{
    expiring_map::{MapLimits, SharedExpiringMap},
    singleflight::{Leader, Role, Singleflight, Waiter},
};
use tidings_dataplane::{event::EmitRequest, hub::EmitError};
use tokio::time::Instant;

use super::{error::ApiError, response::JsonResponse};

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
    in_flight: Singleflight<Arc<str>, FirstResponse>,
    /// Responses of the requests that succeeded.
    responses: SharedExpiringMap<Arc<str>, FirstResponse>,
    hasher: RandomState,
}

/// A hash of an emit's target, event and arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(u64);

/// The response to the first emit with a key.
#[derive(Clone, Debug)]
struct FirstResponse {
    fingerprint: Fingerprint,
    response: JsonResponse,
}

/// Result of claiming an idempotency key.
#[derive(Debug)]
pub(super) enum KeyClaimOutcome {
    /// The key is new. The caller must execute the request and complete the guard.
    Claimed(IdempotencyKeyGuard),
    /// The cached response of an earlier request, or a conflict with that request.
    Cached(Result<JsonResponse, ApiError>),
    /// An earlier request with this key is still in flight.
    InFlight(ResponseWaiter),
}

/// Exclusive claim on an idempotency key. Dropping it without completing frees the key.
#[derive(Debug)]
pub(super) struct IdempotencyKeyGuard {
    cache: IdempotencyCache,
    idempotency_key: Arc<str>,
    fingerprint: Fingerprint,
    leader: Leader<Arc<str>, FirstResponse>,
}

/// Waits for the response of an in-flight request with the same key.
#[derive(Debug)]
pub(super) struct ResponseWaiter {
    first: Waiter<FirstResponse>,
    /// The waiting emit's.
    fingerprint: Fingerprint,
}

impl IdempotencyCache {
    /// Hashes an emit. The order of its rooms has no effect, since a backend may keep them in a set.
    pub(super) fn fingerprint(&self, request: &EmitRequest) -> Fingerprint {
        let state = &self.0.hasher;
        let hash_rooms = |rooms: &[String]| {
            let hashes = rooms.iter().map(|room| state.hash_one(room));
            hashes.fold(0, u64::wrapping_add)
        };
        let mut hasher = state.build_hasher();
        hasher.write_u64(hash_rooms(&request.rooms));
        hasher.write_u64(hash_rooms(&request.excluded_rooms));
        (&request.namespace, &request.event.name).hash(&mut hasher);
        for arg in &request.event.args {
            arg.get().hash(&mut hasher);
        }
        Fingerprint(hasher.finish())
    }

    /// Looks up an idempotency key, and claims it for the caller if it is new.
    pub(super) fn claim_key(
        &self,
        id: &str,
        fingerprint: Fingerprint,
        now: Instant,
    ) -> KeyClaimOutcome {
        // Held to the end, so that the first request cannot complete between the two lookups.
        let mut responses = self.0.responses.lock();
        if let Some(first) = responses.get_mut(id, now.into_std()) {
            return KeyClaimOutcome::Cached(first.response_for(fingerprint));
        }
        let idempotency_key: Arc<str> = id.into();
        match self.0.in_flight.join(idempotency_key.clone()) {
            Role::Waiter(first) => KeyClaimOutcome::InFlight(ResponseWaiter { first, fingerprint }),
            Role::Leader(leader) => KeyClaimOutcome::Claimed(IdempotencyKeyGuard {
                cache: self.clone(),
                idempotency_key,
                fingerprint,
                leader,
            }),
        }
    }
}

impl FirstResponse {
    fn response_for(&self, fingerprint: Fingerprint) -> Result<JsonResponse, ApiError> {
        match self.fingerprint == fingerprint {
            true => Ok(self.response.clone()),
            false => Err(EmitError::IdConflict.into()),
        }
    }
}

impl ResponseWaiter {
    /// Returns `None` if the first request has failed, which frees the key.
    pub(super) async fn wait(self) -> Option<Result<JsonResponse, ApiError>> {
        Some(self.first.wait().await?.response_for(self.fingerprint))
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
            hasher: RandomState::default(),
        }
    }
}

impl IdempotencyKeyGuard {
    /// Caches the response and passes it to any waiting duplicates.
    pub(super) fn complete(self, response: JsonResponse, now: Instant) {
        let fingerprint = self.fingerprint;
        let cached = FirstResponse {
            fingerprint,
            // The copy has no spare capacity, which would not be counted.
            response: JsonResponse::new(response.status, Bytes::copy_from_slice(&response.body)),
        };
        let key = self.idempotency_key;
        let bytes = key.len() + response.body.len();
        let responses = &self.cache.0.responses;
        responses.lock().insert(key, cached, bytes, now.into_std());
        self.leader.finish(FirstResponse {
            fingerprint,
            response,
        });
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    const EMIT: Fingerprint = Fingerprint(1);
    const OTHER_EMIT: Fingerprint = Fingerprint(2);

    fn accepted_response(text: &str) -> JsonResponse {
        JsonResponse::new(StatusCode::ACCEPTED, text.to_owned())
    }

    fn claim_unused_key(cache: &IdempotencyCache, id: &str, now: Instant) -> IdempotencyKeyGuard {
        match cache.claim_key(id, EMIT, now) {
            KeyClaimOutcome::Claimed(guard) => guard,
            other => panic!("{id} is not new: {other:?}"),
        }
    }

    fn is_cached(cache: &IdempotencyCache, id: &str, now: Instant) -> bool {
        matches!(cache.claim_key(id, EMIT, now), KeyClaimOutcome::Cached(_))
    }

    #[test]
    fn retry_gets_cached_response_until_ttl() {
        let (cache, start) = (IdempotencyCache::default(), Instant::now());
        claim_unused_key(&cache, "a", start).complete(accepted_response("1"), start);
        let late = start + RESPONSE_TTL - Duration::from_millis(1);
        match cache.claim_key("a", EMIT, late) {
            KeyClaimOutcome::Cached(first) => assert_eq!(first, Ok(accepted_response("1"))),
            other => panic!("{other:?}"),
        }
        claim_unused_key(&cache, "b", late);
        claim_unused_key(&cache, "a", start + RESPONSE_TTL);
    }

    #[tokio::test]
    async fn duplicate_waits_for_in_flight_request() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_unused_key(&cache, "a", now);
        let KeyClaimOutcome::InFlight(waiter) = cache.claim_key("a", EMIT, now) else {
            panic!("the first request is in flight")
        };
        let waiting = tokio::spawn(waiter.wait());
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        guard.complete(accepted_response("1"), now);
        assert_eq!(waiting.await.unwrap(), Some(Ok(accepted_response("1"))));
    }

    #[tokio::test]
    async fn other_emit_conflicts_only_if_the_one_in_flight_succeeds() {
        for succeeds in [false, true] {
            let (cache, now) = (IdempotencyCache::default(), Instant::now());
            let guard = claim_unused_key(&cache, "a", now);
            let KeyClaimOutcome::InFlight(waiter) = cache.claim_key("a", OTHER_EMIT, now) else {
                panic!("the first request is in flight")
            };
            match succeeds {
                true => guard.complete(accepted_response("1"), now),
                false => drop(guard),
            }
            let conflict = Err(EmitError::IdConflict.into());
            assert_eq!(waiter.wait().await, succeeds.then_some(conflict));
        }
    }

    #[tokio::test]
    async fn failure_is_not_cached() {
        let (cache, now) = (IdempotencyCache::default(), Instant::now());
        let guard = claim_unused_key(&cache, "a", now);
        let KeyClaimOutcome::InFlight(waiter) = cache.claim_key("a", EMIT, now) else {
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
        let claim = cache.claim_key("in flight", EMIT, now + RESPONSE_TTL);
        assert!(matches!(claim, KeyClaimOutcome::InFlight(_)));
    }
}
