//! Deduplicates the non-recoverable part of a retried emit, on this node or another.
//!
//! Two kinds of emit are retried after a partial delivery: emits to both live and recoverable rooms
//! whose commit failed, and database changes, which two nodes may emit during a stream's failover.
//! Recoverable rooms deduplicate by id in their own log.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use crate::event::{IDEMPOTENCY_WINDOW, is_database_change_emit_id};

/// Maximum number of keys remembered; the oldest are evicted first.
const MAX_DEDUP_KEYS: usize = 100_000;

/// Prefix of the dedup key of an emit that targets both recoverable and other rooms. Peers receive
/// this key in place of the emit's id.
const PARTLY_RECOVERABLE_KEY_PREFIX: &str = "part:";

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

/// The dedup keys seen within `IDEMPOTENCY_WINDOW`.
#[derive(Debug, Default)]
pub(crate) struct EmitDeduplicator(Mutex<SeenKeys>);

#[derive(Debug, Default)]
struct SeenKeys {
    origin_by_key: HashMap<Arc<str>, EmitOrigin>,
    /// Each key with the time at which it was first seen, oldest first.
    expiry_queue: VecDeque<(Instant, Arc<str>)>,
}

impl EmitDeduplicator {
    /// Records a key before delivery. Returns the earlier origin if it is a duplicate.
    pub(crate) fn check_and_record(
        &self,
        key: &str,
        origin: EmitOrigin,
        now: Instant,
    ) -> Option<EmitOrigin> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((at, _)) = seen.expiry_queue.front() {
            let old = now.saturating_duration_since(*at) >= IDEMPOTENCY_WINDOW;
            if !old && seen.expiry_queue.len() < MAX_DEDUP_KEYS {
                break;
            }
            if let Some((_, key)) = seen.expiry_queue.pop_front() {
                seen.origin_by_key.remove(&key);
            }
        }
        if let Some(first) = seen.origin_by_key.get_mut(key) {
            let before = *first;
            if origin == EmitOrigin::Local {
                *first = origin;
            }
            return Some(before);
        }
        let key: Arc<str> = key.into();
        seen.origin_by_key.insert(key.clone(), origin);
        seen.expiry_queue.push_back((now, key));
        None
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
    fn memory_is_bounded() {
        let (dedup, now) = (EmitDeduplicator::default(), Instant::now());
        for nth in 0..=MAX_DEDUP_KEYS {
            dedup.check_and_record(&nth.to_string(), EmitOrigin::Local, now);
        }
        let seen = dedup.0.lock().unwrap();
        assert_eq!(
            (seen.origin_by_key.len(), seen.expiry_queue.len()),
            (MAX_DEDUP_KEYS, MAX_DEDUP_KEYS)
        );
        assert!(!seen.origin_by_key.contains_key("0"));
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
}
