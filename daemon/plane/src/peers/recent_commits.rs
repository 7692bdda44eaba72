//! PURE: events of recoverable rooms whose emitters were just told that they are kept, while peers may not have them yet.
//!
//! What such an emitter says next may come by any connection, and goes to the peers another way than that event. So the
//! next live emit to each of those peers names the event, whoever it is from.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::frame::Place;

/// How long after an event peers are told that others follow it: by then they have it.
pub(crate) const FRESH: Duration = Duration::from_millis(500);

/// Events that are remembered at most.
const MOST: usize = 4096;

/// Those that some peer was not told of, the oldest first.
#[derive(Debug, Default)]
pub(super) struct JustKept(VecDeque<Untold>);

#[derive(Debug)]
struct Untold {
    place: Place,
    peers: u64,
    since: Instant,
}

impl JustKept {
    /// An event is kept whose room has members at these peers.
    pub(super) fn add(&mut self, place: Place, peers: u64, since: Instant) {
        self.forget(since);
        if self.0.len() == MOST {
            self.0.pop_front();
        }
        self.0.push_back(Untold {
            place,
            peers,
            since,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What these peers must have before an emit. They get emits in order: once is enough.
    pub(super) fn take(&mut self, peers: u64, now: Instant) -> Vec<Place> {
        self.forget(now);
        let mut places = Vec::new();
        self.0.retain_mut(|it| {
            if it.peers & peers != 0 {
                places.push(it.place.clone());
                it.peers &= !peers;
            }
            it.peers != 0
        });
        places
    }

    fn forget(&mut self, now: Instant) {
        while self.0.front().is_some_and(|it| now > it.since + FRESH) {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(seq: u64) -> Place {
        let room = "r".into();
        Place { room, seq }
    }

    #[test]
    fn each_peer_is_told_once_of_what_it_is_to_get() {
        let (mut kept, now) = (JustKept::default(), Instant::now());
        kept.add(place(1), 0b011, now);
        kept.add(place(2), 0b010, now);
        assert_eq!(kept.take(0b100, now), []);
        assert_eq!(kept.take(0b001, now), [place(1)]);
        assert_eq!(kept.take(0b001, now), []);
        assert_eq!(kept.take(0b011, now), [place(1), place(2)]);
        assert!(kept.is_empty());
    }

    #[test]
    fn the_old_and_the_too_many_are_forgotten() {
        let (mut kept, now) = (JustKept::default(), Instant::now());
        (0..=MOST as u64).for_each(|seq| kept.add(place(seq), 0b11, now));
        assert_eq!(kept.take(0b01, now + FRESH).len(), MOST);
        assert_eq!(kept.take(0b10, now + FRESH * 2), []);
    }
}
