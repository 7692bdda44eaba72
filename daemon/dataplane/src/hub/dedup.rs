//! Deduplicates the non-recoverable part of a retried emit, on this node or another.
//!
//! Two kinds of emit are retried after a partial delivery: emits to both live and recoverable rooms
//! whose commit failed, and database changes, which two nodes may emit during a stream's failover.
//! Recoverable rooms deduplicate by id in their own log.

use std::{
    borrow::Cow,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Instant,
};

use tidings_common::expiring_map::{MapLimits, SharedExpiringMap};

use crate::event::{Event, IDEMPOTENCY_WINDOW, is_database_change_emit_id};

/// Maximum number of keys remembered; the oldest are evicted first.
const MAX_DEDUP_KEYS: usize = 100_000;

/// Maximum memory of the keys. Only very long keys reach it before `MAX_DEDUP_KEYS`.
const MAX_DEDUP_BYTES: usize = 64 << 20;

/// Prefix of the dedup key of an emit that targets both recoverable and other rooms. Peers receive
/// this key in place of the emit's id.
pub(super) const PARTLY_RECOVERABLE_KEY_PREFIX: &str = "part:";

/// Returns an emit's dedup key, or `None` if it needs none, as most do. An emit is `mixed` if it
/// targets both recoverable and other rooms; a `forwarded` emit has only the others.
pub(crate) fn dedup_key(id: &str, mixed: bool, forwarded: bool) -> Option<Cow<'_, str>> {
    match () {
        () if is_database_change_emit_id(id)
            || (forwarded && id.starts_with(PARTLY_RECOVERABLE_KEY_PREFIX)) =>
        {
            Some(id.into())
        }
        () if mixed => Some(format!("{PARTLY_RECOVERABLE_KEY_PREFIX}{id}").into()),
        () => None,
    }
}

/// The node that first delivered an emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EmitOrigin {
    /// This node, which also forwarded it to its peers.
    Local,
    /// A peer, which may not have reached all other nodes.
    Peer,
}

/// The state of a dedup key.
#[derive(Debug, Default)]
struct KnownEmit {
    /// `None` until the emit is delivered.
    origin: Option<EmitOrigin>,
    event_hash: Option<u64>,
}

/// The dedup keys seen within `IDEMPOTENCY_WINDOW`.
#[derive(Debug)]
pub(crate) struct EmitDeduplicator(SharedExpiringMap<Arc<str>, KnownEmit>);

impl Default for EmitDeduplicator {
    fn default() -> Self {
        Self(SharedExpiringMap::new(MapLimits {
            ttl: IDEMPOTENCY_WINDOW,
            max_bytes: MAX_DEDUP_BYTES,
            max_entries: Some(MAX_DEDUP_KEYS),
        }))
    }
}

impl EmitDeduplicator {
    /// Records a key before delivery. Returns the earlier origin if it is a duplicate.
    pub(crate) fn check_and_record(
        &self,
        key: &str,
        origin: EmitOrigin,
        now: Instant,
    ) -> Option<EmitOrigin> {
        self.update(key, now, |known| {
            let before = known.origin;
            if before.is_none() || origin == EmitOrigin::Local {
                known.origin = Some(origin);
            }
            before
        })
    }

    /// Records a key's event. Returns `false` if the key has another. Two nodes may render one database
    /// change differently, so those are not compared.
    pub(crate) fn bind_to_event(&self, key: &str, event: &Event, now: Instant) -> bool {
        if is_database_change_emit_id(key) {
            return true;
        }
        let mut hasher = DefaultHasher::new();
        event.name.hash(&mut hasher);
        event.args.iter().for_each(|it| it.get().hash(&mut hasher));
        let hash = hasher.finish();
        self.update(key, now, |known| {
            *known.event_hash.get_or_insert(hash) == hash
        })
    }

    fn update<T>(&self, key: &str, now: Instant, change: impl FnOnce(&mut KnownEmit) -> T) -> T {
        let mut seen = self.0.lock();
        if let Some(known) = seen.get_mut(key, now) {
            return change(known);
        }
        let mut known = KnownEmit::default();
        let result = change(&mut known);
        seen.insert(key.into(), known, key.len(), now);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_remembered_for_the_idempotency_window() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        assert_eq!(dedup.check_and_record("a", EmitOrigin::Local, now), None);
        assert_eq!(
            dedup.check_and_record("a", EmitOrigin::Local, now),
            Some(EmitOrigin::Local)
        );
        assert_eq!(dedup.check_and_record("b", EmitOrigin::Local, now), None);
        assert_eq!(
            dedup.check_and_record("a", EmitOrigin::Local, now + IDEMPOTENCY_WINDOW),
            None
        );
    }

    #[test]
    fn peer_emit_retried_locally_is_forwarded_only_once() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        assert_eq!(dedup.check_and_record("a", EmitOrigin::Peer, now), None);
        assert_eq!(
            dedup.check_and_record("a", EmitOrigin::Peer, now),
            Some(EmitOrigin::Peer)
        );
        assert_eq!(
            dedup.check_and_record("a", EmitOrigin::Local, now),
            Some(EmitOrigin::Peer)
        );
        assert_eq!(
            dedup.check_and_record("a", EmitOrigin::Local, now),
            Some(EmitOrigin::Local)
        );
    }

    #[test]
    fn key_keeps_its_first_event_unless_it_is_of_a_database_change() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        let bind = |key, arg| dedup.bind_to_event(key, &Event::for_test("e", &[arg]), now);
        assert_eq!(
            ["1", "2", "1"].map(|it| bind("part:a", it)),
            [true, false, true]
        );
        assert_eq!(["1", "2"].map(|it| bind("change:a", it)), [true, true]);
        assert_eq!(
            dedup.check_and_record("part:a", EmitOrigin::Local, now),
            None
        );
    }

    #[test]
    fn memory_is_bounded() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        for nth in 0..=MAX_DEDUP_KEYS {
            dedup.check_and_record(&nth.to_string(), EmitOrigin::Local, now);
        }
        let mut seen = dedup.0.lock();
        assert_eq!(seen.entry_count(), MAX_DEDUP_KEYS);
        assert!(seen.get_mut("0", now).is_none());
    }

    #[test]
    fn only_partly_recoverable_and_database_change_emits_are_deduplicated() {
        assert_eq!(dedup_key("a", false, false), None);
        assert_eq!(dedup_key("a", true, false).as_deref(), Some("part:a"));
        // The form in which peers receive it.
        assert_eq!(dedup_key("part:a", false, true).as_deref(), Some("part:a"));
        assert_eq!(
            dedup_key("change:a", false, false).as_deref(),
            Some("change:a")
        );
    }

    #[test]
    fn keys_survive_memory_pressure() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        dedup.check_and_record("a", EmitOrigin::Local, now);
        tidings_common::expiring_map::clear_disposable_maps();
        assert!(
            dedup
                .check_and_record("a", EmitOrigin::Local, now)
                .is_some()
        );
    }
}
