//! PURE: at most one value per interval for each conflated room, always the newest.
//!
//! The first value passes at once and opens an interval; what arrives within it waits, each newer
//! value taking the place of the one before, and the last is due when the interval ends. Values
//! carry the node's stamp, so that one that was overtaken on its way is dropped, never delivered
//! after a newer one.
//!
//! The first interval of a row is a little longer than the others, so that the ends of many rooms'
//! intervals fall together: values that are due together are written together, and the kernel does
//! one thing for many clients at a time rather than many things one at a time.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use slab::Slab;

use crate::event::NamespaceId;

/// Ends of intervals fall on so many points of each, but not closer than `FINEST` or farther apart
/// than `COARSEST`.
const GRID_POINTS_PER_INTERVAL: u32 = 8;
const MIN_GRID_STEP: Duration = Duration::from_millis(1);
const MAX_GRID_STEP: Duration = Duration::from_millis(50);

/// The part of an interval by which a delivery may be late and the next one still on time.
const LATENESS_TOLERANCE_DIVISOR: u32 = 16;

#[derive(Debug)]
struct RoomState<T> {
    namespace: NamespaceId,
    room: Arc<str>,
    /// The stamp of the newest value seen.
    stamp: u64,
    /// The value that members have.
    delivered: Option<T>,
    interval: Duration,
    /// When the interval ends that the last delivery opened.
    interval_ends_at: Option<Instant>,
    /// The value that waits for that.
    pending: Option<T>,
}

/// What to do with a value that arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConflateOutcome {
    /// Deliver it now.
    DeliverNow,
    /// It waits; arm the room's timer.
    Deferred {
        /// The room's number for its timer.
        room: u64,
        /// When its interval ends.
        at: Instant,
    },
    /// It waits in the place of an older one; the timer is armed already.
    Replaced,
    /// A newer one was seen already.
    Stale,
}

/// The conflated rooms of one shard that have members.
#[derive(Debug)]
pub(crate) struct Conflator<T> {
    /// Where the points are counted from.
    origin: Instant,
    states: Slab<RoomState<T>>,
    by_name: HashMap<NamespaceId, HashMap<Arc<str>, usize>>,
}

impl<T> Conflator<T> {
    /// No rooms yet; ends of intervals are counted from `origin`.
    pub(crate) fn new(origin: Instant) -> Self {
        Self {
            origin,
            states: Slab::new(),
            by_name: HashMap::new(),
        }
    }
}

impl<T: Clone> Conflator<T> {
    /// Takes in a value.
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

    /// The interval of a room ended: the value to deliver.
    pub(crate) fn take_due(
        &mut self,
        room: u64,
        now: Instant,
    ) -> Option<(NamespaceId, Arc<str>, T)> {
        let state = self.states.get_mut(room as usize)?;
        let value = state.pending.take()?;
        // From when it ended, as the shard looks a little late; not if that made the next one short.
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

    /// The value that the room's members have.
    pub(crate) fn delivered(&self, namespace: NamespaceId, room: &str) -> Option<&T> {
        let number = *self.by_name.get(&namespace)?.get(room)?;
        self.states[number].delivered.as_ref()
    }

    /// Forgets a room without members; returns its number and armed timer.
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

/// The first point that is not before `time`; points are counted from `origin`.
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
        // Points are an eighth of the interval apart: 31.25 ms.
        let points = [8, 9, 9, 10].map(|grid_point| Duration::from_micros(31_250) * grid_point);
        assert_eq!(ends, points);
        // From there on each interval has its own length, though the shard looks a little late.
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
