//! Assigns clients and emits to rooms. Membership is derived from a seed, so it need not be stored.

use std::collections::BTreeSet;

use clap::Args;

/// Room layout, and the distribution of emits over rooms.
#[derive(Clone, Debug, Args)]
pub(crate) struct RoomOptions {
    /// Number of rooms. By default all clients share one.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rooms: u32,
    /// Number of rooms per client. The first is chosen by client number, so no two clients share it
    /// if there are enough rooms; the rest are random.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rooms_per_client: u32,
    /// Number of hot rooms, starting from the first. With none, emits go to all rooms in turn.
    #[arg(long, default_value_t = 0)]
    pub(crate) hot: u32,
    /// Fraction of emits that go to hot rooms.
    #[arg(long, default_value_t = 0.8)]
    pub(crate) hot_share: f64,
}

/// Count and order-independent digest of a set of events, identified by sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventDigest {
    pub(crate) count: u64,
    hash_sum: u64,
}

impl RoomOptions {
    /// Returns a client's rooms, sorted.
    pub(crate) fn rooms_for_client(&self, client: usize) -> Box<[u32]> {
        let mut rng = fastrand::Rng::with_seed(client as u64);
        let mut chosen = BTreeSet::from([(client % self.rooms as usize) as u32]);
        while chosen.len() < self.rooms_per_client.min(self.rooms) as usize {
            chosen.insert(rng.u32(..self.rooms));
        }
        chosen.into_iter().collect()
    }

    /// Picks the room for the emit with this sequence number.
    pub(crate) fn pick_room_for_emit(&self, number: u64, rng: &mut fastrand::Rng) -> u32 {
        match self.hot {
            0 => (number % u64::from(self.rooms)) as u32,
            hot if hot >= self.rooms || rng.f64() < self.hot_share => {
                rng.u32(..hot.min(self.rooms))
            }
            hot => rng.u32(hot..self.rooms),
        }
    }
}

impl EventDigest {
    /// Adds the event with this sequence number.
    pub(crate) fn add_event(&mut self, number: u64) {
        self.count += 1;
        // Hash first: plain sums of sequence numbers would collide for many sets.
        let mixed = fastrand::Rng::with_seed(number).u64(..);
        self.hash_sum = self.hash_sum.wrapping_add(mixed);
    }

    /// Returns the digest of both sets combined.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            hash_sum: self.hash_sum.wrapping_add(other.hash_sum),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room_options(rooms: u32, rooms_per_client: u32, hot: u32) -> RoomOptions {
        RoomOptions {
            rooms,
            rooms_per_client,
            hot,
            hot_share: 0.8,
        }
    }

    #[test]
    fn room_assignment_is_distinct_and_deterministic() {
        assert_eq!(*room_options(1, 9, 0).rooms_for_client(5), [0]);
        assert_eq!(*room_options(10, 1, 0).rooms_for_client(5), [5]);
        let many = room_options(40, 5, 0);
        let mut members = [0; 40];
        for client in 0..8000 {
            let chosen = many.rooms_for_client(client);
            assert!(
                chosen.len() == 5 && chosen.is_sorted_by(|a, b| a < b),
                "{chosen:?}"
            );
            assert_eq!(chosen, many.rooms_for_client(client));
            chosen.iter().for_each(|room| members[*room as usize] += 1);
        }
        assert!(
            members.iter().all(|count| (800..1200).contains(count)),
            "{members:?}"
        );
    }

    #[test]
    fn emits_are_round_robin_unless_hot_rooms_are_set() {
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn: Vec<u32> = (0..5)
            .map(|number| room_options(3, 1, 0).pick_room_for_emit(number, &mut rng))
            .collect();
        assert_eq!(drawn, [0, 1, 2, 0, 1]);
        let mut counts = [0; 20];
        for number in 0..10_000 {
            counts[room_options(20, 1, 2).pick_room_for_emit(number, &mut rng) as usize] += 1;
        }
        assert!(
            (7_800..8_200).contains(&(counts[0] + counts[1])),
            "{counts:?}"
        );
        assert!(counts.iter().all(|count| *count > 50), "{counts:?}");
    }

    #[test]
    fn digest_ignores_event_order() {
        let digest_of = |numbers: [u64; 2]| {
            let mut events = EventDigest::default();
            numbers
                .into_iter()
                .for_each(|number| events.add_event(number));
            events
        };
        assert_eq!(digest_of([0, 3]), digest_of([3, 0]));
        assert_ne!(digest_of([0, 3]), digest_of([1, 2]));
    }
}
