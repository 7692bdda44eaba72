//! PURE: the bounded queue of events for a hook.
//!
//! Each socket has its own lane, and so do the disconnects of each user. If the hook is ordered, a
//! lane sends nothing more until its in-flight events have completed.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

/// Limit on the queued and in-flight events of one socket.
const MAX_QUEUE_SIZE_PER_SOCKET: QueueSize = QueueSize {
    event_count: 100,
    bytes: 8 << 20,
};

/// Limit on the queued and in-flight events of all sockets together.
const MAX_TOTAL_QUEUE_SIZE: QueueSize = QueueSize {
    event_count: 10_000,
    bytes: 64 << 20,
};

/// Further space that only small events may use, so that one user's large events block nobody else.
const SMALL_EVENT_RESERVE_BYTES: usize = 4 << 20;
const MAX_SMALL_EVENT_BYTES: usize = 8 << 10;

/// Maximum size of a batch, unless it consists of a single larger event.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Maximum number of expired events removed in one batch.
const MAX_EXPIRED_EVENTS_PER_BATCH: usize = 1000;

/// Error returned when the queue is full or closed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct QueueFull;

/// An event that can be queued.
pub(super) trait QueueItem {
    /// Returns the event's size in bytes.
    fn size_bytes(&self) -> usize;
}

/// A number of events and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueSize {
    pub(super) event_count: usize,
    pub(super) bytes: usize,
}

impl QueueSize {
    /// Returns the combined size of `events`.
    pub(super) fn from_events<'a, T: QueueItem + 'a>(
        events: impl IntoIterator<Item = &'a T>,
    ) -> Self {
        let mut size = Self::default();
        events
            .into_iter()
            .for_each(|event| size.add_event(event.size_bytes()));
        size
    }

    fn add_event(&mut self, bytes: usize) {
        self.event_count += 1;
        self.bytes += bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.event_count -= other.event_count;
        self.bytes -= other.bytes;
    }

    fn has_capacity(self, bytes: usize, max: Self) -> bool {
        self.event_count < max.event_count && self.bytes + bytes <= max.bytes
    }
}

#[derive(Debug)]
pub(super) struct HookEventQueue<T> {
    socket_queues: HashMap<Arc<str>, SocketQueue<T>>,
    /// Keys of the lanes (per-socket queues) that have events ready to send, longest waiting first.
    ready_queue_keys: VecDeque<Arc<str>>,
    /// Total of queued and in-flight events.
    total_size: QueueSize,
    /// Number of events that have not been sent yet.
    queued_count: usize,
    preserves_event_order: bool,
    is_closed: bool,
}

#[derive(Debug)]
struct SocketQueue<T> {
    events: VecDeque<T>,
    /// Total of this lane's queued and in-flight events.
    size: QueueSize,
    /// Whether queued events must wait for in-flight ones.
    has_batch_in_flight: bool,
}

impl<T: QueueItem> HookEventQueue<T> {
    pub(super) fn new(preserves_event_order: bool) -> Self {
        Self {
            socket_queues: HashMap::new(),
            ready_queue_keys: VecDeque::new(),
            total_size: QueueSize::default(),
            queued_count: 0,
            preserves_event_order,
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
        let bytes = event.size_bytes();
        let size = self.socket_queues.get(socket).map(|lane| lane.size);
        let has_capacity = size
            .unwrap_or_default()
            .has_capacity(bytes, MAX_QUEUE_SIZE_PER_SOCKET);
        let mut max_total = MAX_TOTAL_QUEUE_SIZE;
        if bytes <= MAX_SMALL_EVENT_BYTES {
            max_total.bytes += SMALL_EVENT_RESERVE_BYTES;
        }
        let is_accepted = force || has_capacity && self.total_size.has_capacity(bytes, max_total);
        if self.is_closed || !is_accepted {
            return Err(QueueFull);
        }
        let lane = self
            .socket_queues
            .entry(socket.clone())
            .or_insert_with(|| SocketQueue {
                events: VecDeque::new(),
                size: QueueSize::default(),
                has_batch_in_flight: false,
            });
        if lane.events.is_empty() && !lane.has_batch_in_flight {
            self.ready_queue_keys.push_back(socket.clone());
        }
        lane.events.push_back(event);
        lane.size.add_event(bytes);
        self.total_size.add_event(bytes);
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
            && let Some(socket) = self.ready_queue_keys.pop_front()
        {
            let Some(lane) = self.socket_queues.get_mut(&socket) else {
                continue;
            };
            while taken.len() < max
                && let Some(event) = lane.events.pop_front()
            {
                let expired = is_expired(&event);
                let fits = expired || bytes == 0 || bytes + event.size_bytes() <= MAX_BATCH_BYTES;
                if !fits || *batch_expired.get_or_insert(expired) != expired {
                    lane.events.push_front(event);
                    break;
                }
                match expired {
                    true => max = MAX_EXPIRED_EVENTS_PER_BATCH,
                    false => bytes += event.size_bytes(),
                }
                taken.push(event);
                self.queued_count -= 1;
                lane.has_batch_in_flight = self.preserves_event_order;
            }
            if !lane.has_batch_in_flight && !lane.events.is_empty() {
                // The batch is full.
                self.ready_queue_keys.push_front(socket);
                break;
            }
        }
        taken
    }

    /// Frees the queue capacity that a socket's completed batch occupied, and lets that socket's
    /// next events be sent.
    pub(super) fn release_completed_batch(&mut self, socket: &Arc<str>, completed: QueueSize) {
        let Some(lane) = self.socket_queues.get_mut(socket) else {
            return;
        };
        lane.size.subtract(completed);
        self.total_size.subtract(completed);
        if std::mem::take(&mut lane.has_batch_in_flight) && !lane.events.is_empty() {
            self.ready_queue_keys.push_back(socket.clone());
        }
        if lane.size.event_count == 0 {
            self.socket_queues.remove(socket);
        }
    }

    /// Closes the queue and returns the events that were never sent.
    pub(super) fn close(&mut self) -> Vec<T> {
        self.is_closed = true;
        self.ready_queue_keys.clear();
        self.queued_count = 0;
        let lanes = self.socket_queues.drain();
        lanes.flat_map(|(_, lane)| lane.events).collect()
    }

    /// Returns whether `lane` has queued or in-flight events.
    pub(super) fn has_events_for_key(&self, lane: &str) -> bool {
        self.socket_queues.contains_key(lane)
    }

    /// Returns whether any event is ready to send.
    pub(super) fn has_sendable_events(&self) -> bool {
        !self.ready_queue_keys.is_empty()
    }

    /// Returns the number of events waiting to be sent.
    pub(super) fn queued_count(&self) -> usize {
        self.queued_count
    }

    /// Returns whether there are no queued or in-flight events.
    pub(super) fn is_idle(&self) -> bool {
        self.socket_queues.is_empty()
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
        fn size_bytes(&self) -> usize {
            self.1
        }
    }

    fn test_socket_id(number: u8) -> Arc<str> {
        format!("s{}", number % 3).into()
    }

    fn queue_sizes_by_socket(batch: &[TestEvent]) -> BTreeMap<Arc<str>, QueueSize> {
        let mut counts = BTreeMap::new();
        for (socket, bytes) in batch {
            let size: &mut QueueSize = counts.entry(socket.clone()).or_default();
            size.add_event(*bytes);
        }
        counts
    }

    proptest! {
        #[test]
        fn delivers_each_event_once_in_order(
            is_ordered: bool,
            steps in proptest::collection::vec((0u8..4, any::<u8>()), 0..300))
        {
            let mut queue = HookEventQueue::new(is_ordered);
            let (mut pushed, mut sent) = (Vec::new(), Vec::new());
            let mut in_flight: Vec<Vec<TestEvent>> = Vec::new();
            let step = |queue: &mut HookEventQueue<TestEvent>, in_flight: &mut Vec<Vec<TestEvent>>, nth: usize| {
                let batch = in_flight.remove(nth % in_flight.len());
                for (socket, count) in queue_sizes_by_socket(&batch) {
                    queue.release_completed_batch(&socket, count);
                }
            };
            for (number, (what, which)) in steps.into_iter().enumerate() {
                let socket = test_socket_id(which);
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
            while queue.has_sendable_events() || !in_flight.is_empty() {
                let batch = queue.take_batch(7, |_| false);
                sent.extend(batch.clone());
                if !batch.is_empty() { in_flight.push(batch); }
                step(&mut queue, &mut in_flight, 0);
            }
            prop_assert!(queue.is_idle() && queue.total_size == QueueSize::default() && queue.queued_count() == 0);
            // The stable sort preserves each socket's order.
            pushed.sort();
            sent.sort_by(|a, b| a.0.cmp(&b.0));
            prop_assert_eq!(sent, pushed);
        }
    }

    #[test]
    fn enforces_per_socket_and_total_limits() {
        let mut queue = HookEventQueue::new(true);
        let socket = |number: usize| Arc::from(format!("s{number}"));
        let event = |number: usize| (socket(number), 1);
        for _ in 0..MAX_QUEUE_SIZE_PER_SOCKET.event_count {
            queue.push(&socket(0), event(0), false).unwrap();
        }
        assert_eq!(queue.push(&socket(0), event(0), false), Err(QueueFull));
        assert_eq!(queue.push(&socket(0), event(0), true), Ok(()));
        for number in MAX_QUEUE_SIZE_PER_SOCKET.event_count + 1..MAX_TOTAL_QUEUE_SIZE.event_count {
            queue.push(&socket(number), event(number), false).unwrap();
        }
        assert_eq!(queue.push(&socket(1), event(1), false), Err(QueueFull));
        let taken = queue.take_batch(MAX_QUEUE_SIZE_PER_SOCKET.event_count + 1, |_| false);
        let full = queue.push(&socket(1), event(1), false);
        assert_eq!(
            full,
            Err(QueueFull),
            "in-flight events count towards the limit"
        );
        queue.release_completed_batch(&socket(0), QueueSize::from_events(&taken));
        assert_eq!(queue.push(&socket(1), event(1), false), Ok(()));
        assert_eq!(
            queue.close().len(),
            MAX_TOTAL_QUEUE_SIZE.event_count - MAX_QUEUE_SIZE_PER_SOCKET.event_count
        );
        assert_eq!(queue.push(&socket(1), event(1), true), Err(QueueFull));
    }

    #[test]
    fn expired_events_do_not_count_towards_batch_size() {
        let mut queue = HookEventQueue::new(true);
        let sockets: [Arc<str>; 2] = ["a".into(), "b".into()];
        for number in 0..50 {
            for socket in &sockets {
                queue.push(socket, (socket.clone(), number), false).unwrap();
            }
        }
        let taken = queue.take_batch(1, |(_, number)| *number < 49);
        assert_eq!(taken.len(), 98, "all expired events of both lanes");
        for (socket, size) in queue_sizes_by_socket(&taken) {
            queue.release_completed_batch(&socket, size);
        }
        assert_eq!(queue.take_batch(1, |_| false).len(), 1);
    }

    #[test]
    fn large_events_are_sent_alone() {
        let mut queue = HookEventQueue::new(true);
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
        while queue.has_sendable_events() {
            let taken = queue.take_batch(9, |_| false);
            sizes.push(taken.len());
            queue.release_completed_batch(&socket, QueueSize::from_events(&taken));
        }
        assert_eq!(sizes, [1, 1, 1, 1]);
    }
}
