//! PURE: an emit to many recoverable rooms comes as a copy of each room's, and a socket in several
//! of them is to get one.
//!
//! The copies come one by one, in any order, and some perhaps much later: those of rooms that had no
//! owner, when the emitter repeats its emit. Each such emit has a number here, and a socket notes the
//! numbers of what it has. What is forgotten too early is sent twice, never left out.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{cursor::slot::Position, event::IDEMPOTENCY_WINDOW};

/// How long after the first copy others may come: as long as a repeat is known for one, and it is
/// under way.
const RETENTION: Duration = IDEMPOTENCY_WINDOW.saturating_add(Duration::from_secs(5));

/// Copies remembered at most; beyond it the emits that came first are forgotten.
const MAX_COPIES: usize = 64 << 10;

/// The emits to many rooms that came to a shard lately.
#[derive(Debug, Default)]
pub(crate) struct CopyTracker {
    emits: HashMap<Bytes, TrackedEmit>,
    /// Numbers and ids, with when they came; the oldest first.
    order: VecDeque<(u64, Bytes, Instant)>,
    /// How many there were.
    last_number: u64,
    /// How many copies are remembered.
    count: usize,
}

#[derive(Debug)]
struct TrackedEmit {
    number: u64,
    /// Where its copies stand that came so far.
    rooms: HashMap<Arc<str>, Position>,
}

impl CopyTracker {
    /// The number of the emit that a room's copy is of.
    pub(crate) fn emit_number(
        &mut self,
        id: &Bytes,
        room: &Arc<str>,
        position: Position,
        now: Instant,
    ) -> u64 {
        self.expire(now);
        if let Some(known) = self.emits.get_mut(id) {
            match known.rooms.get(room) {
                // A history has an id once as long as it knows it: this is another emit.
                Some(before) if *before < position => self.remove(id),
                Some(_) => return known.number,
                None => {
                    known.rooms.insert(room.clone(), position);
                    self.count += 1;
                    return known.number;
                }
            }
        }
        self.last_number += 1;
        self.count += 1;
        let known = TrackedEmit {
            number: self.last_number,
            rooms: HashMap::from([(room.clone(), position)]),
        };
        self.emits.insert(id.clone(), known);
        self.order.push_back((self.last_number, id.clone(), now));
        self.last_number
    }

    /// Nobody is asked about numbers below.
    pub(crate) fn oldest(&self) -> u64 {
        self.order
            .front()
            .map_or(self.last_number, |(number, ..)| *number)
    }

    fn expire(&mut self, now: Instant) {
        let is_expired = |since: Instant| now.saturating_duration_since(since) > RETENTION;
        while let Some((number, id, since)) = self.order.front()
            && (is_expired(*since) || self.count > MAX_COPIES)
        {
            let is_same_emit = |known: &TrackedEmit| known.number == *number;
            let id = self
                .emits
                .get(id)
                .is_some_and(is_same_emit)
                .then(|| id.clone());
            self.order.pop_front();
            id.iter().for_each(|id| self.remove(id));
        }
    }

    fn remove(&mut self, id: &Bytes) {
        let known = self.emits.remove(id);
        self.count -= known.map_or(0, |known| known.rooms.len());
    }
}

/// The emits that a socket has, by their numbers: one bit for each, 64 in a row.
#[derive(Debug, Default)]
pub(crate) struct ReceivedEmits(Vec<(u64, u64)>);

impl ReceivedEmits {
    /// Notes that the socket gets an emit; false if it has it. Those below `oldest` are forgotten.
    pub(crate) fn insert(&mut self, number: u64, oldest: u64) -> bool {
        let (row, bit) = (number / 64, 1 << (number % 64));
        match self.0.binary_search_by_key(&row, |(row, _)| *row) {
            Ok(at) => {
                let bits = &mut self.0[at].1;
                let is_new = *bits & bit == 0;
                *bits |= bit;
                is_new
            }
            Err(at) => {
                self.0.insert(at, (row, bit));
                self.0.retain(|(row, _)| *row >= oldest / 64);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::slot::EpochId;

    struct Fixture {
        copies: CopyTracker,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let (copies, now) = (CopyTracker::default(), Instant::now());
            Self { copies, now }
        }

        /// Whether a socket gets the copy of a room.
        fn gets(
            &mut self,
            received: &mut ReceivedEmits,
            id: &'static str,
            room: &str,
            seq: u64,
        ) -> bool {
            let (id, epoch) = (Bytes::from_static(id.as_bytes()), EpochId::default());
            let position = Position { epoch, seq };
            let number = self
                .copies
                .emit_number(&id, &room.into(), position, self.now);
            received.insert(number, self.copies.oldest())
        }
    }

    #[test]
    fn a_socket_gets_one_copy_of_each_emit() {
        let (mut fixture, mut one, mut other) = (
            Fixture::new(),
            ReceivedEmits::default(),
            ReceivedEmits::default(),
        );
        assert!(fixture.gets(&mut one, "x", "a", 1));
        assert!(fixture.gets(&mut other, "x", "b", 1));
        assert!(!fixture.gets(&mut one, "x", "b", 1) && !fixture.gets(&mut other, "x", "a", 1));
        assert!(fixture.gets(&mut one, "y", "a", 2));
        // It was held back, and comes when others have come.
        assert!(!fixture.gets(&mut one, "x", "c", 7));
    }

    #[test]
    fn copies_are_deduplicated_within_the_idempotency_window() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        assert!(fixture.gets(&mut received, "x", "a", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(!fixture.gets(&mut received, "x", "b", 1));
        fixture.now += IDEMPOTENCY_WINDOW;
        assert!(fixture.gets(&mut received, "x", "c", 1));
        assert_eq!(fixture.copies.emits.len(), 1);
    }

    #[test]
    fn id_reused_in_a_room_is_a_new_emit() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        assert!(
            fixture.gets(&mut received, "x", "a", 1) && !fixture.gets(&mut received, "x", "b", 1)
        );
        assert!(
            fixture.gets(&mut received, "x", "b", 2) && !fixture.gets(&mut received, "x", "a", 2)
        );
    }

    #[test]
    fn memory_is_bounded_and_no_emit_is_skipped() {
        let (mut fixture, mut received) = (Fixture::new(), ReceivedEmits::default());
        for seq in 0..2 * MAX_COPIES as u64 {
            let id = Bytes::from(seq.to_string());
            let epoch = EpochId::default();
            let position = Position { epoch, seq };
            let number = fixture
                .copies
                .emit_number(&id, &"a".into(), position, fixture.now);
            assert!(received.insert(number, fixture.copies.oldest()));
        }
        assert!(
            fixture.copies.emits.len() <= MAX_COPIES + 1
                && fixture.copies.order.len() <= MAX_COPIES + 1
        );
        assert!(received.0.len() <= MAX_COPIES / 64 + 2);
        fixture.now += 2 * RETENTION;
        assert!(fixture.gets(&mut received, "x", "a", u64::MAX));
        assert_eq!((fixture.copies.count, fixture.copies.order.len()), (1, 1));
    }
}
