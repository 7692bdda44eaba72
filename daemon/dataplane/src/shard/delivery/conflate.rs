//! PURE: conflation, which delivers at most one value per room and interval, always the newest.
//!
//! The first value is delivered at once and starts an interval. During it, each new value replaces
//! the pending one, which is delivered when the interval ends. Values carry a stamp, so one that
//! was overtaken is dropped rather than delivered after a newer one.
//!
//! The first interval of a series is rounded up to a grid, so that many rooms become due together
//! and their values share writes and system calls.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use slab::Slab;

use crate::event::NamespaceId;

/// Number of grid points per interval. The step is clamped to `MIN_GRID_STEP` and `MAX_GRID_STEP`.
const GRID_POINTS_PER_INTERVAL: u32 = 8;
const MIN_GRID_STEP: Duration = Duration::from_millis(1);
const MAX_GRID_STEP: Duration = Duration::from_millis(50);

/// A delivery that is late by less than the interval divided by this keeps the room's schedule.
const LATENESS_TOLERANCE_DIVISOR: u32 = 16;

#[derive(Debug)]
struct RoomState<T> {
    namespace: NamespaceId,
    room: Arc<str>,
    /// The stamp of the newest value seen.
    stamp: u64,
    /// The value last delivered to members.
    delivered: Option<T>,
    interval: Duration,
    /// End of the interval that the last delivery started.
    interval_ends_at: Option<Instant>,
    /// The value to deliver when the interval ends.
    pending: Option<T>,
}

/// The action to take for a new value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConflateOutcome {
    /// Deliver the value now.
    DeliverNow,
    /// The value is pending; arm the room's timer.
    Deferred {
        /// The room's timer key.
        room: u64,
        /// End of the current interval.
        at: Instant,
    },
    /// The value replaced an older pending one, whose timer is already armed.
    Replaced,
    /// A newer value was already seen.
    Stale,
}

/// Conflation state of one shard's non-empty rooms.
#[derive(Debug)]
pub(crate) struct Conflator<T> {
    /// Origin of the grid.
    origin: Instant,
    states: Slab<RoomState<T>>,
    by_name: HashMap<NamespaceId, HashMap<Arc<str>, usize>>,
}

impl<T> Conflator<T> {
    /// Creates an empty conflator whose grid starts at `origin`.
    pub(crate) fn new(origin: Instant) -> Self {
        Self {
            origin,
            states: Slab::new(),
            by_name: HashMap::new(),
        }
    }
}

impl<T: Clone> Conflator<T> {
    /// Offers a room's new value, and returns what to do with it.
    pub(crate) fn offer(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        stamp: u64,
        value: &T,
        interval: Duration,
        now: Instant,
    ) -> ConflateOutcome {
        let number = self.room_slot(namespace, room);
        let state = &mut self.states[number];
        if stamp <= state.stamp {
            return ConflateOutcome::Stale;
        }
        state.stamp = stamp;
        state.interval = interval;
        if let Some(pending) = &mut state.pending {
            *pending = value.clone();
            return ConflateOutcome::Replaced;
        }
        match state.interval_ends_at {
            Some(at) if at > now => {
                state.pending = Some(value.clone());
                ConflateOutcome::Deferred {
                    room: number as u64,
                    at,
                }
            }
            _ => {
                state.delivered = Some(value.clone());
                state.interval_ends_at = Some(align_to_grid(self.origin, now + interval, interval));
                ConflateOutcome::DeliverNow
            }
        }
    }

    /// Takes the pending value of a room whose interval has ended, and starts the next interval.
    pub(crate) fn take_due(
        &mut self,
        room: u64,
        now: Instant,
    ) -> Option<(NamespaceId, Arc<str>, T)> {
        let state = self.states.get_mut(room as usize)?;
        let value = state.pending.take()?;
        // Count from the scheduled end, because timers fire slightly late, unless that would
        // shorten the next interval too much.
        let ends = match state.interval_ends_at {
            Some(ended) if now < ended + state.interval / LATENESS_TOLERANCE_DIVISOR => {
                ended + state.interval
            }
            _ => align_to_grid(self.origin, now + state.interval, state.interval),
        };
        state.delivered = Some(value.clone());
        state.interval_ends_at = Some(ends);
        Some((state.namespace, state.room.clone(), value))
    }

    /// Returns the value last delivered to a room's members.
    pub(crate) fn delivered(&self, namespace: NamespaceId, room: &str) -> Option<&T> {
        let number = *self.by_name.get(&namespace)?.get(room)?;
        self.states[number].delivered.as_ref()
    }

    /// Removes an empty room. Returns the key and deadline of its timer, if armed.
    pub(crate) fn remove_room(
        &mut self,
        namespace: NamespaceId,
        room: &str,
    ) -> Option<(u64, Instant)> {
        let names = self.by_name.get_mut(&namespace)?;
        let number = names.remove(room)?;
        if names.is_empty() {
            self.by_name.remove(&namespace);
        }
        let state = self.states.remove(number);
        state
            .pending
            .and(state.interval_ends_at)
            .map(|at| (number as u64, at))
    }

    fn room_slot(&mut self, namespace: NamespaceId, room: &Arc<str>) -> usize {
        let names = self.by_name.entry(namespace).or_default();
        if let Some(number) = names.get(&**room) {
            return *number;
        }
        let number = self.states.insert(RoomState {
            namespace,
            room: room.clone(),
            stamp: 0,
            delivered: None,
            interval: Duration::ZERO,
            interval_ends_at: None,
            pending: None,
        });
        names.insert(room.clone(), number);
        number
    }
}

/// Rounds `time` up to the next point of the grid that starts at `origin`.
fn align_to_grid(origin: Instant, time: Instant, interval: Duration) -> Instant {
    let apart = (interval / GRID_POINTS_PER_INTERVAL)
        .clamp(MIN_GRID_STEP, MAX_GRID_STEP)
        .as_nanos();
    let since = time.saturating_duration_since(origin).as_nanos();
    let to_go = since.next_multiple_of(apart) - since;
    time + Duration::from_nanos(to_go as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn room() -> Arc<str> {
        Arc::from("quote:AAPL")
    }

    #[test]
    fn delivers_first_value_then_newest_per_interval() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let room = room();
        let mut rooms = Conflator::new(start);
        let arrive = |rooms: &mut Conflator<_>, stamp, ms| {
            rooms.offer(0, &room, stamp, &stamp, INTERVAL, at(ms))
        };
        let later = |ms| ConflateOutcome::Deferred {
            room: 0,
            at: at(ms),
        };
        assert_eq!(arrive(&mut rooms, 1, 0), ConflateOutcome::DeliverNow);
        assert_eq!(arrive(&mut rooms, 2, 100), later(250));
        assert_eq!(arrive(&mut rooms, 4, 150), ConflateOutcome::Replaced);
        assert_eq!(arrive(&mut rooms, 3, 160), ConflateOutcome::Stale);
        assert_eq!(rooms.delivered(0, "quote:AAPL"), Some(&1));
        assert_eq!(
            rooms.take_due(0, at(250)).map(|(_, _, value)| value),
            Some(4)
        );
        assert_eq!(rooms.take_due(0, at(251)), None);
        assert_eq!(arrive(&mut rooms, 5, 499), later(500));
        assert_eq!(
            rooms.take_due(0, at(500)).map(|(_, _, value)| value),
            Some(5)
        );
        assert_eq!(arrive(&mut rooms, 6, 750), ConflateOutcome::DeliverNow);
    }

    #[test]
    fn interval_ends_align_to_the_grid() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut rooms = Conflator::new(start);
        let arrive = |rooms: &mut Conflator<_>, room: &str, stamp, ms| {
            let room = Arc::from(room);
            match rooms.offer(0, &room, stamp, &stamp, INTERVAL, at(ms)) {
                ConflateOutcome::Deferred { at, .. } => Some(at - start),
                _ => None,
            }
        };
        let mut ends = Vec::new();
        for (room, ms) in [("a", 0), ("b", 3), ("c", 20), ("d", 40)] {
            assert_eq!(arrive(&mut rooms, room, 1, ms), None);
            ends.extend(arrive(&mut rooms, room, 2, ms + 1));
        }
        // Grid points are an eighth of the interval apart: 31.25 ms.
        let points = [8, 9, 9, 10].map(|grid_point| Duration::from_micros(31_250) * grid_point);
        assert_eq!(ends, points);
        // Later intervals have their exact length, even if the timer fires slightly late.
        rooms.take_due(1, at(284));
        let ends = arrive(&mut rooms, "b", 3, 290);
        assert_eq!(ends, Some(points[1] + INTERVAL));
        // After a stall a whole interval passes.
        rooms.take_due(1, at(2000));
        let ends = arrive(&mut rooms, "b", 4, 2001);
        assert!(ends >= Some(Duration::from_millis(2250)));
    }

    #[test]
    fn removed_room_returns_its_timer() {
        let start = Instant::now();
        let mut rooms = Conflator::new(start);
        rooms.offer(0, &room(), 1, &1, INTERVAL, start);
        rooms.offer(0, &room(), 2, &2, INTERVAL, start);
        assert_eq!(
            rooms.remove_room(0, "quote:AAPL"),
            Some((0, start + INTERVAL))
        );
        assert_eq!(rooms.remove_room(0, "quote:AAPL"), None);
        assert_eq!(rooms.delivered(0, "quote:AAPL"), None);
    }
}
