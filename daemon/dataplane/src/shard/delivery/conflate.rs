//! PURE: conflation, which delivers at most one value per room and interval, always the newest.
//!
//! The first value is delivered at once and starts an interval. During it, each new value replaces
//! the pending one, which is delivered when the interval ends. Values carry a stamp, so one that
//! was overtaken is dropped rather than delivered after a newer one.
//!
//! A room with one value per event name has this state once for each name.
//!
//! The first interval of a series is rounded up to a grid, so that many rooms become due together
//! and their values share writes and system calls.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use slab::Slab;

use crate::{
    event::{MAX_VALUES_PER_ROOM, NamespaceId},
    shard::keys::SocketIndex,
};

/// Number of grid points per conflation interval; interval ends are rounded up to this grid. The
/// step is clamped to `MIN_TIMER_TICK` and `MAX_TIMER_TICK`.
const TIMER_TICKS_PER_INTERVAL: u32 = 8;
const MIN_TIMER_TICK: Duration = Duration::from_millis(1);
const MAX_TIMER_TICK: Duration = Duration::from_millis(50);

/// Divisor of the interval that gives the tolerated lateness. A delivery that is less late keeps
/// the room's schedule.
const LATENESS_TOLERANCE_DIVISOR: u32 = 16;

#[derive(Debug)]
struct ConflatedRoomState<T> {
    /// Hash of the event name, if the room has one value per name.
    event_key: Option<u64>,
    /// The stamp of the newest value seen.
    newest_value_stamp: u64,
    /// The value last delivered to members.
    last_delivered_value: Option<T>,
    delivery_interval: Duration,
    /// End of the interval that the last delivery started.
    interval_ends_at: Option<Instant>,
    /// The value to deliver when the interval ends.
    pending_value: Option<T>,
    /// The members that got the pending value when they joined or were removed.
    early_recipients: HashSet<SocketIndex>,
}

/// The action to take for a new value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConflateOutcome {
    /// Deliver the value now.
    DeliverNow,
    /// The value is pending; arm the room's timer.
    Deferred {
        /// The room's timer key.
        room_timer_key: u64,
        /// End of the current interval.
        due_at: Instant,
    },
    /// The value replaced an older pending one, whose timer is already armed.
    ReplacedPendingValue,
    /// A newer value was already seen.
    Stale,
}

/// Conflation state of one shard's non-empty rooms.
#[derive(Debug)]
pub(crate) struct Conflator<T> {
    /// Start of the time grid to which interval ends are rounded up.
    timer_tick_origin: Instant,
    room_states: Slab<ConflatedRoomState<T>>,
    room_index_by_name: HashMap<NamespaceId, HashMap<Arc<str>, Vec<usize>>>,
}

impl<T> Conflator<T> {
    /// Creates an empty conflator whose grid starts at `timer_tick_origin`.
    pub(crate) fn new(timer_tick_origin: Instant) -> Self {
        Self {
            timer_tick_origin,
            room_states: Slab::new(),
            room_index_by_name: HashMap::new(),
        }
    }
}

impl<T: Clone> Conflator<T> {
    /// Offers a room's new value, and returns what to do with it.
    pub(crate) fn offer_value(
        &mut self,
        namespace: NamespaceId,
        (room, event_key): (&Arc<str>, Option<u64>),
        stamp: u64,
        value: &T,
        interval: Duration,
        now: Instant,
    ) -> ConflateOutcome {
        let number = self.get_or_insert_room_index(namespace, room, event_key);
        let state = &mut self.room_states[number];
        if stamp <= state.newest_value_stamp {
            return ConflateOutcome::Stale;
        }
        state.event_key = event_key;
        state.newest_value_stamp = stamp;
        state.delivery_interval = interval;
        if let Some(pending) = &mut state.pending_value {
            *pending = value.clone();
            state.early_recipients.clear();
            return ConflateOutcome::ReplacedPendingValue;
        }
        match state.interval_ends_at {
            Some(due_at) if due_at > now => {
                state.pending_value = Some(value.clone());
                ConflateOutcome::Deferred {
                    room_timer_key: number as u64,
                    due_at,
                }
            }
            _ => {
                state.last_delivered_value = Some(value.clone());
                state.interval_ends_at = Some(round_up_to_timer_tick(
                    self.timer_tick_origin,
                    now + interval,
                    interval,
                ));
                ConflateOutcome::DeliverNow
            }
        }
    }

    /// Takes the pending value of a room whose interval has ended, and starts the next interval.
    /// Also returns the members that already have the value.
    pub(crate) fn take_due_value(
        &mut self,
        room: u64,
        now: Instant,
    ) -> Option<(T, HashSet<SocketIndex>)> {
        let state = self.room_states.get_mut(room as usize)?;
        let value = state.pending_value.take()?;
        // Count from the scheduled end, because timers fire slightly late, unless that would
        // shorten the next interval too much.
        let ends = match state.interval_ends_at {
            Some(ended) if now < ended + state.delivery_interval / LATENESS_TOLERANCE_DIVISOR => {
                ended + state.delivery_interval
            }
            _ => round_up_to_timer_tick(
                self.timer_tick_origin,
                now + state.delivery_interval,
                state.delivery_interval,
            ),
        };
        state.last_delivered_value = Some(value.clone());
        state.interval_ends_at = Some(ends);
        Some((value, std::mem::take(&mut state.early_recipients)))
    }

    /// Returns a room's newest values in order, even if they are pending: the member may have seen
    /// them on an earlier connection, and must not get older ones.
    pub(crate) fn values_for_new_member(
        &mut self,
        namespace: NamespaceId,
        room: &str,
        member: SocketIndex,
    ) -> Vec<T> {
        let names = self.room_index_by_name.get_mut(&namespace);
        let Some(numbers) = names.and_then(|it| it.get_mut(room)) else {
            return Vec::new();
        };
        numbers.sort_unstable_by_key(|it| self.room_states[*it].newest_value_stamp);
        let newest_value = |number: &usize| {
            let state = &mut self.room_states[*number];
            if state.pending_value.is_some() {
                state.early_recipients.insert(member);
            }
            state
                .pending_value
                .as_ref()
                .or(state.last_delivered_value.as_ref())
                .cloned()
        };
        numbers.iter().filter_map(newest_value).collect()
    }

    /// Returns the pending values that a member lacks, in order, and notes that it has them.
    pub(crate) fn take_pending_for_member(
        &mut self,
        namespace: NamespaceId,
        room: &str,
        member: SocketIndex,
    ) -> Vec<T> {
        let names = self.room_index_by_name.get_mut(&namespace);
        let Some(numbers) = names.and_then(|it| it.get_mut(room)) else {
            return Vec::new();
        };
        numbers.sort_unstable_by_key(|it| self.room_states[*it].newest_value_stamp);
        let pending_value = |number: &usize| {
            let state = &mut self.room_states[*number];
            let value = state.pending_value.as_ref()?;
            state.early_recipients.insert(member).then(|| value.clone())
        };
        numbers.iter().filter_map(pending_value).collect()
    }

    /// Removes an empty room. Returns the keys and deadlines of its armed timers.
    pub(crate) fn remove_room(
        &mut self,
        namespace: NamespaceId,
        room: &str,
    ) -> Vec<(u64, Instant)> {
        let Some(names) = self.room_index_by_name.get_mut(&namespace) else {
            return Vec::new();
        };
        let numbers = names.remove(room).unwrap_or_default();
        if names.is_empty() {
            self.room_index_by_name.remove(&namespace);
        }
        let remove = |number| {
            let state = self.room_states.remove(number);
            state
                .pending_value
                .and(state.interval_ends_at)
                .map(|at| (number as u64, at))
        };
        numbers.into_iter().filter_map(remove).collect()
    }

    /// Returns the index of the state for `event_key`. In a full room, that of the oldest value is
    /// reused.
    fn get_or_insert_room_index(
        &mut self,
        namespace: NamespaceId,
        room: &Arc<str>,
        event_key: Option<u64>,
    ) -> usize {
        let names = self.room_index_by_name.entry(namespace).or_default();
        if let Some(numbers) = names.get(&**room) {
            let states = || numbers.iter().map(|it| (*it, &self.room_states[*it]));
            if let Some((number, _)) = states().find(|(_, it)| it.event_key == event_key) {
                return number;
            }
            if numbers.len() >= MAX_VALUES_PER_ROOM
                && let Some((oldest, _)) = states().min_by_key(|(_, it)| it.newest_value_stamp)
            {
                return oldest;
            }
        }
        let number = self.room_states.insert(ConflatedRoomState {
            event_key,
            newest_value_stamp: 0,
            last_delivered_value: None,
            delivery_interval: Duration::ZERO,
            interval_ends_at: None,
            pending_value: None,
            early_recipients: HashSet::new(),
        });
        names.entry(room.clone()).or_default().push(number);
        number
    }
}

/// Rounds `time` up to the next point of the grid that starts at `origin`.
fn round_up_to_timer_tick(origin: Instant, time: Instant, interval: Duration) -> Instant {
    let apart = (interval / TIMER_TICKS_PER_INTERVAL)
        .clamp(MIN_TIMER_TICK, MAX_TIMER_TICK)
        .as_nanos();
    let since = time.saturating_duration_since(origin).as_nanos();
    let to_go = since.next_multiple_of(apart) - since;
    time + Duration::from_nanos(to_go as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFLATION_INTERVAL: Duration = Duration::from_millis(250);

    fn test_room_name() -> Arc<str> {
        Arc::from("quote:AAPL")
    }

    #[test]
    fn delivers_first_value_then_newest_per_interval() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let room = test_room_name();
        let mut rooms = Conflator::new(start);
        let arrive = |rooms: &mut Conflator<_>, stamp, ms| {
            rooms.offer_value(0, (&room, None), stamp, &stamp, CONFLATION_INTERVAL, at(ms))
        };
        let later = |ms| ConflateOutcome::Deferred {
            room_timer_key: 0,
            due_at: at(ms),
        };
        assert_eq!(arrive(&mut rooms, 1, 0), ConflateOutcome::DeliverNow);
        assert_eq!(arrive(&mut rooms, 2, 100), later(250));
        assert_eq!(
            arrive(&mut rooms, 4, 150),
            ConflateOutcome::ReplacedPendingValue
        );
        assert_eq!(arrive(&mut rooms, 3, 160), ConflateOutcome::Stale);
        assert_eq!(rooms.room_states[0].last_delivered_value, Some(1));
        assert_eq!(
            rooms.take_due_value(0, at(250)).map(|(value, _)| value),
            Some(4)
        );
        assert_eq!(rooms.take_due_value(0, at(251)), None);
        assert_eq!(arrive(&mut rooms, 5, 499), later(500));
        assert_eq!(
            rooms.take_due_value(0, at(500)).map(|(value, _)| value),
            Some(5)
        );
        assert_eq!(arrive(&mut rooms, 6, 750), ConflateOutcome::DeliverNow);
    }

    #[test]
    fn interval_end_is_rounded_up_to_a_timer_tick() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut rooms = Conflator::new(start);
        let arrive = |rooms: &mut Conflator<_>, room: &str, stamp, ms| {
            let room = Arc::from(room);
            match rooms.offer_value(0, (&room, None), stamp, &stamp, CONFLATION_INTERVAL, at(ms)) {
                ConflateOutcome::Deferred { due_at, .. } => Some(due_at - start),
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
        rooms.take_due_value(1, at(284));
        let ends = arrive(&mut rooms, "b", 3, 290);
        assert_eq!(ends, Some(points[1] + CONFLATION_INTERVAL));
        // After a stall a whole interval passes.
        rooms.take_due_value(1, at(2000));
        let ends = arrive(&mut rooms, "b", 4, 2001);
        assert!(ends >= Some(Duration::from_millis(2250)));
    }

    #[test]
    fn removing_a_room_returns_its_armed_timer() {
        let start = Instant::now();
        let mut rooms = Conflator::new(start);
        rooms.offer_value(
            0,
            (&test_room_name(), None),
            1,
            &1,
            CONFLATION_INTERVAL,
            start,
        );
        rooms.offer_value(
            0,
            (&test_room_name(), None),
            2,
            &2,
            CONFLATION_INTERVAL,
            start,
        );
        assert_eq!(
            rooms.remove_room(0, "quote:AAPL"),
            [(0, start + CONFLATION_INTERVAL)]
        );
        assert!(rooms.remove_room(0, "quote:AAPL").is_empty());
        assert!(rooms.values_for_new_member(0, "quote:AAPL", 0).is_empty());
    }

    #[test]
    fn new_member_gets_the_pending_value_once() {
        let (now, room, interval) = (Instant::now(), Arc::from("x"), Duration::from_secs(1));
        let mut rooms = Conflator::new(now);
        for (value, member) in [(1, 7), (2, 8), (3, 9)] {
            rooms.offer_value(0, (&room, None), value, &value, interval, now);
            assert_eq!(rooms.values_for_new_member(0, "x", member), [value]);
        }
        assert_eq!(
            rooms.take_due_value(0, now + interval),
            Some((3, [9].into()))
        );
    }
}
