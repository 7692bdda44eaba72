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

use crate::event::{IDEMPOTENCY_WINDOW, is_change_id};

/// Maximum number of keys remembered; the oldest are evicted first.
const MAX_IDS: usize = 100_000;

/// Prefix of the dedup key of a mixed emit. Peers receive this key in place of the emit's id.
const PARTIAL_EMIT_PREFIX: &str = "part:";

/// Returns an emit's dedup key, or `None` if it needs none, as most do. An emit is `mixed` if it
/// targets both recoverable and other rooms; a `forwarded` emit has only the others.
pub(crate) fn key(id: &str, mixed: bool, forwarded: bool) -> Option<Cow<'_, str>> {
    match () {
        () if is_change_id(id) || (forwarded && id.starts_with(PARTIAL_EMIT_PREFIX)) => {
            Some(id.into())
        }
        () if mixed => Some(format!("{PARTIAL_EMIT_PREFIX}{id}").into()),
        () => None,
    }
}

/// The node that first delivered an emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// This node, which also forwarded it to its peers.
    Local,
    /// A peer, which may not have reached all other nodes.
    Peer,
}

/// The dedup keys seen within `IDEMPOTENCY_WINDOW`.
#[derive(Debug, Default)]
pub(crate) struct EmitDedup(Mutex<SeenKeys>);

#[derive(Debug, Default)]
struct SeenKeys {
    origins: HashMap<Arc<str>, Origin>,
    /// Oldest first.
    order: VecDeque<(Instant, Arc<str>)>,
}

impl EmitDedup {
    /// Records a key before delivery. Returns the earlier origin if it is a duplicate.
    pub(crate) fn record(&self, key: &str, origin: Origin, now: Instant) -> Option<Origin> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((at, _)) = seen.order.front() {
            let old = now.saturating_duration_since(*at) >= IDEMPOTENCY_WINDOW;
            if !old && seen.order.len() < MAX_IDS {
                break;
            }
            if let Some((_, key)) = seen.order.pop_front() {
                seen.origins.remove(&key);
            }
        }
        if let Some(first) = seen.origins.get_mut(key) {
            let before = *first;
            if origin == Origin::Local {
                *first = origin;
            }
            return Some(before);
        }
        let key: Arc<str> = key.into();
        seen.origins.insert(key.clone(), origin);
        seen.order.push_back((now, key));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_remembered_for_the_idempotency_window() {
        let (dedup, now) = (EmitDedup::default(), Instant::now());
        assert_eq!(dedup.record("a", Origin::Local, now), None);
        assert_eq!(dedup.record("a", Origin::Local, now), Some(Origin::Local));
        assert_eq!(dedup.record("b", Origin::Local, now), None);
        assert_eq!(
            dedup.record("a", Origin::Local, now + IDEMPOTENCY_WINDOW),
            None
        );
    }

    #[test]
    fn local_retry_of_peer_emit_is_forwarded_once() {
        let (dedup, now) = (EmitDedup::default(), Instant::now());
        assert_eq!(dedup.record("a", Origin::Peer, now), None);
        assert_eq!(dedup.record("a", Origin::Peer, now), Some(Origin::Peer));
        assert_eq!(dedup.record("a", Origin::Local, now), Some(Origin::Peer));
        assert_eq!(dedup.record("a", Origin::Local, now), Some(Origin::Local));
    }

    #[test]
    fn memory_is_bounded() {
        let (dedup, now) = (EmitDedup::default(), Instant::now());
        for nth in 0..=MAX_IDS {
            dedup.record(&nth.to_string(), Origin::Local, now);
        }
        let seen = dedup.0.lock().unwrap();
        assert_eq!((seen.origins.len(), seen.order.len()), (MAX_IDS, MAX_IDS));
        assert!(!seen.origins.contains_key("0"));
    }

    #[test]
    fn only_mixed_and_change_emits_have_a_key() {
        assert_eq!(key("a", false, false), None);
        assert_eq!(key("a", true, false).as_deref(), Some("part:a"));
        // The form in which peers receive it.
        assert_eq!(key("part:a", false, true).as_deref(), Some("part:a"));
        assert_eq!(key("change:a", false, false).as_deref(), Some("change:a"));
    }
}
