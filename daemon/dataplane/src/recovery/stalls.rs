//! Detects a client whose recoveries keep stopping at an event that it cannot parse.
//!
//! Each node counts for itself, so a client that moves between nodes needs a few more attempts.

use std::{
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};

use super::{returning::ReturningClient, socket_state::MissedEventsReplay};

/// Replays from one offset that a client gets. It may lose the first for another reason.
const MAX_REPLAYS: u8 = 2;

const LIMITS: MapLimits = MapLimits {
    ttl: Duration::from_secs(10 * 60),
    max_bytes: 16 << 20,
    max_entries: None,
};

/// Counts the replays that hold such an event, by a hash of the client's `pid` and offset.
pub(super) struct ReplayStalls {
    counts: SharedExpiringMap<u64, u8>,
    hasher: RandomState,
}

impl ReplayStalls {
    pub(super) fn new() -> Self {
        Self {
            counts: SharedExpiringMap::new(LIMITS),
            hasher: RandomState::new(),
        }
    }

    /// Counts a replay, and returns whether the client should still get it.
    pub(super) fn admit(&self, client: &ReturningClient, replay: &MissedEventsReplay) -> bool {
        let earlier = replay.catch_ups.iter().flat_map(|(_, events)| events);
        if !earlier
            .chain(&replay.missed_events)
            .any(|it| it.may_be_unreadable)
        {
            return true;
        }
        let key = self
            .hasher
            .hash_one((&client.private_session_id, &client.client_reported_offset));
        let mut counts = self.counts.lock();
        let count = counts.remove(&key).unwrap_or(0);
        if count < MAX_REPLAYS {
            counts.insert(key, count + 1, 0, Instant::now());
        }
        count < MAX_REPLAYS
    }
}
