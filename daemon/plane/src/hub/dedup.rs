//! Emits of which clients have had what no history keeps. A repeat of one, at this node or another,
//! sends only what is missing.
//!
//! Two kinds are repeated although a part has gone: those for live and recoverable rooms whose
//! histories did not take them yet, and changes in databases, which two nodes may emit when one
//! takes a stream over from the other. Recoverable rooms know the ids of what they hold by
//! themselves.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use crate::event::{IDEMPOTENCY, is_change};

/// Ids remembered at most; beyond it the oldest are forgotten.
const MAX_IDS: usize = 100_000;

/// Begins the name of an emit's part without a history. Peers are told it in the place of the id.
const PART: &str = "part:";

/// The name of what of an emit may be repeated after clients had it; none of most. An emit is
/// `mixed` if it goes to recoverable rooms and to others; a peer has `forwarded` only the others.
pub(crate) fn part(id: &str, mixed: bool, forwarded: bool) -> Option<Cow<'_, str>> {
    match () {
        () if is_change(id) || (forwarded && id.starts_with(PART)) => Some(id.into()),
        () if mixed => Some(format!("{PART}{id}").into()),
        () => None,
    }
}

/// Who has sent something first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// This node: the peers have it, too.
    Here,
    /// A peer, which may not have reached all others.
    Peer,
}

/// The parts of the last two minutes.
#[derive(Debug, Default)]
pub(crate) struct Sent(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    parts: HashMap<Arc<str>, Sender>,
    /// Oldest first.
    order: VecDeque<(Instant, Arc<str>)>,
}

impl Sent {
    /// Notes a part that is about to be sent; returns who has sent it before.
    pub(crate) fn note(&self, part: &str, by: Sender, now: Instant) -> Option<Sender> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((at, _)) = seen.order.front() {
            let old = now.saturating_duration_since(*at) >= IDEMPOTENCY;
            if !old && seen.order.len() < MAX_IDS {
                break;
            }
            if let Some((_, part)) = seen.order.pop_front() {
                seen.parts.remove(&part);
            }
        }
        if let Some(first) = seen.parts.get_mut(part) {
            let before = *first;
            if by == Sender::Here {
                *first = by;
            }
            return Some(before);
        }
        let part: Arc<str> = part.into();
        seen.parts.insert(part.clone(), by);
        seen.order.push_back((now, part));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_known_for_as_long_as_a_repeat_may_come() {
        let (sent, now) = (Sent::default(), Instant::now());
        assert_eq!(sent.note("a", Sender::Here, now), None);
        assert_eq!(sent.note("a", Sender::Here, now), Some(Sender::Here));
        assert_eq!(sent.note("b", Sender::Here, now), None);
        assert_eq!(sent.note("a", Sender::Here, now + IDEMPOTENCY), None);
    }

    #[test]
    fn what_a_peer_began_is_passed_on_once() {
        let (sent, now) = (Sent::default(), Instant::now());
        assert_eq!(sent.note("a", Sender::Peer, now), None);
        assert_eq!(sent.note("a", Sender::Peer, now), Some(Sender::Peer));
        assert_eq!(sent.note("a", Sender::Here, now), Some(Sender::Peer));
        assert_eq!(sent.note("a", Sender::Here, now), Some(Sender::Here));
    }

    #[test]
    fn memory_is_bounded() {
        let (sent, now) = (Sent::default(), Instant::now());
        for nth in 0..=MAX_IDS {
            sent.note(&nth.to_string(), Sender::Here, now);
        }
        let seen = sent.0.lock().unwrap();
        assert_eq!((seen.parts.len(), seen.order.len()), (MAX_IDS, MAX_IDS));
        assert!(!seen.parts.contains_key("0"));
    }

    #[test]
    fn only_what_may_be_repeated_in_part_has_a_name() {
        assert_eq!(part("a", false, false), None);
        assert_eq!(part("a", true, false).as_deref(), Some("part:a"));
        // As its peers were told of it.
        assert_eq!(part("part:a", false, true).as_deref(), Some("part:a"));
        assert_eq!(part("change:a", false, false).as_deref(), Some("change:a"));
    }
}
