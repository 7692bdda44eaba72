//! PURE: the bounded queue of events for a hook.
//!
//! Each socket has its own lane, and so do the disconnects of each user. If the hook is ordered, a
//! lane sends nothing more until its in-flight events have completed.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

/// Limit on the queued and in-flight events of one socket.
const MAX_PER_SOCKET: QueueSize = QueueSize {
    events: 100,
    bytes: 8 << 20,
};

/// Limit on the queued and in-flight events of all sockets together.
const MAX_TOTAL: QueueSize = QueueSize {
    events: 10_000,
    bytes: 64 << 20,
};

/// Maximum size of a batch, unless it consists of a single larger event.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Maximum number of expired events removed in one batch.
const MAX_EXPIRED_BATCH: usize = 1000;

/// Error returned when the queue is full or closed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QueueFull;

/// An event that can be queued.
pub(super) trait QueueItem {
    /// Returns the event's size in bytes.
    fn bytes(&self) -> usize;
}

/// A number of events and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueSize {
    pub(super) events: usize,
    pub(super) bytes: usize,
}

impl QueueSize {
    /// Returns the combined size of `events`.
    pub(super) fn of<'a, T: QueueItem + 'a>(events: impl IntoIterator<Item = &'a T>) -> Self {
        let mut size = Self::default();
        events.into_iter().for_each(|event| size.add(event.bytes()));
        size
    }

    fn add(&mut self, bytes: usize) {
        self.events += 1;
        self.bytes += bytes;
    }

    fn remove(&mut self, other: Self) {
        self.events -= other.events;
        self.bytes -= other.bytes;
    }

    fn has_capacity(self, bytes: usize, max: Self) -> bool {
        self.events < max.events && self.bytes + bytes <= max.bytes
    }
}

#[derive(Debug)]
pub(super) struct Queue<T> {
    lanes: HashMap<Arc<str>, Lane<T>>,
    /// Lanes that have events ready to send, longest waiting first.
    ready: VecDeque<Arc<str>>,
    /// Total of queued and in-flight events.
    size: QueueSize,
    /// Number of events that have not been sent yet.
    queued_count: usize,
    is_ordered: bool,
    is_closed: bool,
}

#[derive(Debug)]
struct Lane<T> {
    events: VecDeque<T>,
    /// Total of this lane's queued and in-flight events.
    size: QueueSize,
    /// Whether queued events must wait for in-flight ones.
    is_busy: bool,
}

impl<T: QueueItem> Queue<T> {
    pub(super) fn new(is_ordered: bool) -> Self {
        Self {
            lanes: HashMap::new(),
            ready: VecDeque::new(),
            size: QueueSize::default(),
            queued_count: 0,
            is_ordered,
            is_closed: false,
        }
    }

    /// Appends an event to a lane. `force` bypasses the limits, and is meant for events whose
    /// number is bounded by the number of sockets.
    pub(super) fn push(
        &mut self,
        socket: &Arc<str>,
        event: T,
        force: bool,
    ) -> Result<(), QueueFull> {
        let bytes = event.bytes();
        let size = self.lanes.get(socket).map(|lane| lane.size);
        let has_capacity = size.unwrap_or_default().has_capacity(bytes, MAX_PER_SOCKET);
        let is_accepted = force || has_capacity && self.size.has_capacity(bytes, MAX_TOTAL);
        if self.is_closed || !is_accepted {
            return Err(QueueFull);
        }
        let lane = self.lanes.entry(socket.clone()).or_insert_with(|| Lane {
            events: VecDeque::new(),
            size: QueueSize::default(),
            is_busy: false,
        });
        if lane.events.is_empty() && !lane.is_busy {
            self.ready.push_back(socket.clone());
        }
        lane.events.push_back(event);
        lane.size.add(bytes);
        self.size.add(bytes);
        self.queued_count += 1;
        Ok(())
    }

    /// Takes the next batch: either up to `max` events to send, or a run of expired events, which
    /// fail without a request.
    pub(super) fn take_batch(&mut self, max: usize, is_expired: impl Fn(&T) -> bool) -> Vec<T> {
        let (mut max, mut bytes) = (max, 0);
        let mut taken = Vec::new();
        let mut batch_expired = None;
        while taken.len() < max
            && bytes < MAX_BATCH_BYTES
            && let Some(socket) = self.ready.pop_front()
        {
            let Some(lane) = self.lanes.get_mut(&socket) else {
                continue;
            };
            while taken.len() < max
                && let Some(event) = lane.events.pop_front()
            {
                let expired = is_expired(&event);
                let fits = expired || bytes == 0 || bytes + event.bytes() <= MAX_BATCH_BYTES;
                if !fits || *batch_expired.get_or_insert(expired) != expired {
                    lane.events.push_front(event);
                    break;
                }
                match expired {
                    true => max = MAX_EXPIRED_BATCH,
                    false => bytes += event.bytes(),
                }
                taken.push(event);
                self.queued_count -= 1;
                lane.is_busy = self.is_ordered;
            }
            if !lane.is_busy && !lane.events.is_empty() {
                // The batch is full.
                self.ready.push_front(socket);
                break;
            }
        }
        taken
    }

    /// Releases the capacity of a lane's completed batch, and lets the lane send again.
    pub(super) fn release(&mut self, socket: &Arc<str>, completed: QueueSize) {
        let Some(lane) = self.lanes.get_mut(socket) else {
            return;
        };
        lane.size.remove(completed);
        self.size.remove(completed);
        if std::mem::take(&mut lane.is_busy) && !lane.events.is_empty() {
            self.ready.push_back(socket.clone());
        }
        if lane.size.events == 0 {
            self.lanes.remove(socket);
        }
    }

    /// Closes the queue and returns the events that were never sent.
    pub(super) fn close(&mut self) -> Vec<T> {
        self.is_closed = true;
        self.ready.clear();
        self.queued_count = 0;
        let lanes = self.lanes.drain();
        lanes.flat_map(|(_, lane)| lane.events).collect()
    }

    /// Returns whether `lane` has queued or in-flight events.
    pub(super) fn has_lane(&self, lane: &str) -> bool {
        self.lanes.contains_key(lane)
    }

    /// Returns whether any event is ready to send.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the number of events waiting to be sent.
    pub(super) fn queued_count(&self) -> usize {
        self.queued_count
    }

    /// Returns whether there are no queued or in-flight events.
    pub(super) fn is_idle(&self) -> bool {
        self.lanes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    /// A socket id, and a number that also serves as the event's size.
    type TestEvent = (Arc<str>, usize);

    impl QueueItem for TestEvent {
        fn bytes(&self) -> usize {
            self.1
        }
    }

    fn socket(number: u8) -> Arc<str> {
        format!("s{}", number % 3).into()
    }

    fn counts(batch: &[TestEvent]) -> BTreeMap<Arc<str>, QueueSize> {
        let mut counts = BTreeMap::new();
        for (socket, bytes) in batch {
            let size: &mut QueueSize = counts.entry(socket.clone()).or_default();
            size.add(*bytes);
        }
        counts
    }

    proptest! {
        #[test]
        fn delivers_each_event_once_in_order(
            is_ordered: bool,
            steps in proptest::collection::vec((0u8..4, any::<u8>()), 0..300))
        {
            let mut queue = Queue::new(is_ordered);
            let (mut pushed, mut sent) = (Vec::new(), Vec::new());
            let mut in_flight: Vec<Vec<TestEvent>> = Vec::new();
            let step = |queue: &mut Queue<TestEvent>, in_flight: &mut Vec<Vec<TestEvent>>, nth: usize| {
                let batch = in_flight.remove(nth % in_flight.len());
                for (socket, count) in counts(&batch) {
                    queue.release(&socket, count);
                }
            };
            for (number, (what, which)) in steps.into_iter().enumerate() {
                let socket = socket(which);
                match what {
                    0 | 1 => {
                        let event = (socket.clone(), number);
                        queue.push(&socket, event.clone(), false).unwrap();
                        pushed.push(event);
                    }
                    2 => {
                        let batch = queue.take_batch(1 + usize::from(which % 5), |(_, number)| number % 7 == 0);
                        let mut before = in_flight.iter().flatten();
                        let follows = before.any(|(it, _)| batch.iter().any(|(socket, _)| socket == it));
                        prop_assert!(!is_ordered || !follows);
                        sent.extend(batch.clone());
                        if !batch.is_empty() { in_flight.push(batch); }
                    }
                    _ if in_flight.is_empty() => {}
                    _ => step(&mut queue, &mut in_flight, usize::from(which)),
                }
            }
            while queue.is_ready() || !in_flight.is_empty() {
                let batch = queue.take_batch(7, |_| false);
                sent.extend(batch.clone());
                if !batch.is_empty() { in_flight.push(batch); }
                step(&mut queue, &mut in_flight, 0);
            }
            prop_assert!(queue.is_idle() && queue.size == QueueSize::default() && queue.queued_count() == 0);
            // The stable sort preserves each socket's order.
            pushed.sort();
            sent.sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert_eq!(sent, pushed);
        }
    }

    #[test]
    fn enforces_per_socket_and_total_limits() {
        let mut queue = Queue::new(true);
        let socket = |number: usize| Arc::from(format!("s{number}"));
        let event = |number: usize| (socket(number), 1);
        for _ in 0..MAX_PER_SOCKET.events {
            queue.push(&socket(0), event(0), false).unwrap();
        }
        assert_eq!(queue.push(&socket(0), event(0), false), Err(QueueFull));
        assert_eq!(queue.push(&socket(0), event(0), true), Ok(()));
        for number in MAX_PER_SOCKET.events + 1..MAX_TOTAL.events {
            queue.push(&socket(number), event(number), false).unwrap();
        }
        assert_eq!(queue.push(&socket(1), event(1), false), Err(QueueFull));
        let taken = queue.take_batch(MAX_PER_SOCKET.events + 1, |_| false);
        let full = queue.push(&socket(1), event(1), false);
        assert_eq!(
            full,
            Err(QueueFull),
            "in-flight events count towards the limit"
        );
        queue.release(&socket(0), QueueSize::of(&taken));
        assert_eq!(queue.push(&socket(1), event(1), false), Ok(()));
        assert_eq!(
            queue.close().len(),
            MAX_TOTAL.events - MAX_PER_SOCKET.events
        );
        assert_eq!(queue.push(&socket(1), event(1), true), Err(QueueFull));
    }

    #[test]
    fn expired_events_do_not_count_towards_batch_size() {
        let mut queue = Queue::new(true);
        let sockets: [Arc<str>; 2] = ["a".into(), "b".into()];
        for number in 0..50 {
            for socket in &sockets {
                queue.push(socket, (socket.clone(), number), false).unwrap();
            }
        }
        let taken = queue.take_batch(1, |(_, number)| *number < 49);
        assert_eq!(taken.len(), 98, "all expired events of both lanes");
        for (socket, size) in counts(&taken) {
            queue.release(&socket, size);
        }
        assert_eq!(queue.take_batch(1, |_| false).len(), 1);
    }

    #[test]
    fn large_events_are_sent_alone() {
        let mut queue = Queue::new(true);
        let socket: Arc<str> = "s".into();
        let mut push = |bytes| queue.push(&socket, (socket.clone(), bytes), false);
        for bytes in [
            MAX_BATCH_BYTES * 2 + 1,
            10,
            MAX_BATCH_BYTES,
            MAX_BATCH_BYTES * 4,
        ] {
            push(bytes).unwrap();
        }
        assert_eq!(push(MAX_BATCH_BYTES), Err(QueueFull));
        let mut sizes = Vec::new();
        while queue.is_ready() {
            let taken = queue.take_batch(9, |_| false);
            sizes.push(taken.len());
            queue.release(&socket, QueueSize::of(&taken));
        }
        assert_eq!(sizes, [1, 1, 1, 1]);
    }
}
