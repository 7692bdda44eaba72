//! PURE: the outbound queue of a linked server, with the byte accounting for backpressure.
//!
//! A sent message stays queued until the server acknowledges it, so that it can be replayed to
//! another server after a failover. Room events are the exception: no other server needs them.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use tidings_common::memory::{MemoryCharge, MemoryUse};

use super::{
    message::{ClientNumber, MessageToServer, RoomEvent},
    message_size::message_bytes,
};

/// Divisor of the queue's byte limit that gives the share one client may use.
const PER_CLIENT_BYTE_LIMIT_DIVISOR: usize = 8;

/// Divisor of the queue's byte limit above which volatile room events are dropped.
const VOLATILE_BYTE_LIMIT_DIVISOR: usize = 8;

/// Estimated memory of a queued room event, besides its packet.
const ROOM_EVENT_OVERHEAD_BYTES: usize = 256;

/// Number of messages for which an emptied queue keeps its capacity.
const MAX_IDLE_CAPACITY: usize = 4096;

/// The server reads room events more slowly than they arrive, and the queue is full.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct QueueOverflow;

/// Unsent and unacknowledged messages, in order.
#[derive(Debug, Default)]
pub(super) struct MessageQueue {
    in_flight: VecDeque<QueuedMessage>,
    unsent: VecDeque<QueuedMessage>,
    /// Bytes of client packets in `in_flight` and `unsent`.
    queued_bytes: usize,
    bytes_by_client: HashMap<ClientNumber, usize>,
    /// Bytes of room events in `unsent`.
    room_event_bytes: usize,
    /// Clients that are paused until the queue has space.
    paused_clients: HashSet<ClientNumber>,
}

#[derive(Debug)]
struct QueuedMessage {
    message: Arc<MessageToServer>,
    queued_at: Instant,
    _charge: MemoryCharge,
}

impl MessageQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.unsent.is_empty()
    }

    /// Returns the number of unacknowledged messages, sent or not.
    pub(super) fn len(&self) -> usize {
        self.in_flight.len() + self.unsent.len()
    }

    /// Returns the bytes of queued client packets.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns whether `client` may send more under a total of `limit` bytes. If not, records it as
    /// paused, for `take_resumable_clients` to return later.
    pub(super) fn check_capacity_or_pause(&mut self, client: ClientNumber, limit: usize) -> bool {
        let has_space = limit == 0
            || self.queued_bytes_of_client(client) <= limit / PER_CLIENT_BYTE_LIMIT_DIVISOR
                && self.queued_bytes <= limit;
        if !has_space {
            self.paused_clients.insert(client);
        }
        has_space
    }

    /// Removes and returns the paused clients that may resume. The low watermark is half the limit,
    /// so that clients do not pause again after every message.
    pub(super) fn take_resumable_clients(&mut self, limit: usize) -> Vec<ClientNumber> {
        if self.paused_clients.is_empty() || self.queued_bytes > limit / 2 {
            return Vec::new();
        }
        let bytes_by_client = &self.bytes_by_client;
        let has_space = |client: &ClientNumber| {
            let own = bytes_by_client.get(client).copied().unwrap_or_default();
            own <= limit / PER_CLIENT_BYTE_LIMIT_DIVISOR / 2
        };
        self.paused_clients.extract_if(has_space).collect()
    }

    fn queued_bytes_of_client(&self, client: ClientNumber) -> usize {
        self.bytes_by_client
            .get(&client)
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn push(&mut self, message: Arc<MessageToServer>, queued_at: Instant) {
        if let (Some(client), len @ 1..) = (message.client_number(), message.packet_len()) {
            self.queued_bytes += len;
            *self.bytes_by_client.entry(client).or_default() += len;
        }
        let _charge = MemoryUse::BackendQueues.charge(message_bytes(&message));
        self.unsent.push_back(QueuedMessage {
            message,
            queued_at,
            _charge,
        });
    }

    /// Queues a room event, unless more than `limit` bytes of them are unsent already. Drops
    /// volatile events much earlier.
    pub(super) fn push_room_event(
        &mut self,
        event: Arc<RoomEvent>,
        request_id: Option<u64>,
        limit: usize,
        queued_at: Instant,
    ) -> Result<(), QueueOverflow> {
        let exceeds = |share: usize| limit != 0 && self.room_event_bytes > share;
        if event.volatile && request_id.is_none() && exceeds(limit / VOLATILE_BYTE_LIMIT_DIVISOR) {
            return Ok(());
        }
        if exceeds(limit) {
            return Err(QueueOverflow);
        }
        self.room_event_bytes += ROOM_EVENT_OVERHEAD_BYTES + event.packet.byte_len();
        let message = MessageToServer::RoomEvent(event, request_id);
        self.push(Arc::new(message), queued_at);
        Ok(())
    }

    /// Returns all unsent messages, and marks those that need an acknowledgement as in flight.
    pub(super) fn take_unsent(&mut self) -> Vec<Arc<MessageToServer>> {
        let messages = self.unsent.iter().map(|it| it.message.clone()).collect();
        let needs_ack = |it: &QueuedMessage| !matches!(*it.message, MessageToServer::RoomEvent(..));
        let sent = self.unsent.drain(..);
        self.in_flight.extend(sent.filter(needs_ack));
        self.unsent.shrink_to(MAX_IDLE_CAPACITY);
        self.room_event_bytes = 0;
        messages
    }

    /// Removes the oldest `count` in-flight messages and returns when each was queued.
    pub(super) fn acknowledge(&mut self, count: u64) -> Vec<Instant> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let acked: Vec<_> = self
            .in_flight
            .drain(..count.min(self.in_flight.len()))
            .collect();
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to(MAX_IDLE_CAPACITY);
        }
        acked.iter().for_each(|it| self.subtract_bytes(&it.message));
        acked.into_iter().map(|it| it.queued_at).collect()
    }

    /// Removes and returns the selected messages, in order.
    pub(super) fn remove_matching(
        &mut self,
        is_selected: impl Fn(&MessageToServer) -> bool,
    ) -> Vec<Arc<MessageToServer>> {
        let mut removed = Vec::new();
        for queue in [&mut self.in_flight, &mut self.unsent] {
            let all = std::mem::take(queue);
            for it in all {
                match is_selected(&it.message) {
                    true => removed.push(it.message),
                    false => queue.push_back(it),
                }
            }
        }
        removed
            .iter()
            .for_each(|message| self.subtract_bytes(message));
        removed
    }

    /// Drops messages that were queued earlier than `before`.
    pub(super) fn drop_older_than(&mut self, before: Instant) {
        for queue in [&mut self.in_flight, &mut self.unsent] {
            let old = queue.iter().take_while(|it| it.queued_at < before).count();
            let old: Vec<_> = queue.drain(..old).collect();
            for it in old {
                subtract_client_bytes(
                    &mut self.queued_bytes,
                    &mut self.bytes_by_client,
                    &it.message,
                );
            }
        }
    }

    fn subtract_bytes(&mut self, message: &MessageToServer) {
        subtract_client_bytes(&mut self.queued_bytes, &mut self.bytes_by_client, message);
    }
}

fn subtract_client_bytes(
    bytes: &mut usize,
    bytes_by_client: &mut HashMap<ClientNumber, usize>,
    message: &MessageToServer,
) {
    let (Some(client), len @ 1..) = (message.client_number(), message.packet_len()) else {
        return;
    };
    *bytes -= len;
    if let Some(own) = bytes_by_client.get_mut(&client) {
        *own -= len;
        if *own == 0 {
            bytes_by_client.remove(&client);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::{prop_assert_eq, proptest};

    use super::{
        super::message::{MIN_COUNTED_PACKET_BYTES, Packet},
        *,
    };

    /// The unit of the packet sizes in these tests.
    const UNIT: usize = MIN_COUNTED_PACKET_BYTES;

    fn packet_message(client: ClientNumber, len: usize) -> MessageToServer {
        let text = "x".repeat(len * UNIT);
        let attachments = Vec::new();
        MessageToServer::ClientPacket(client, Packet { text, attachments })
    }

    fn client_numbers_and_packet_sizes(
        messages: &[Arc<MessageToServer>],
    ) -> Vec<(Option<ClientNumber>, usize)> {
        messages
            .iter()
            .map(|message| (message.client_number(), message.packet_len() / UNIT))
            .collect()
    }

    #[test]
    fn unacked_messages_are_removed_in_order() {
        let now = Instant::now();
        let mut queue = MessageQueue::default();
        for len in 1..=3 {
            queue.push(Arc::new(packet_message(7, len)), now);
        }
        queue.push(Arc::new(packet_message(8, 9)), now);
        assert_eq!(queue.take_unsent().len(), 4);
        queue.push(Arc::new(packet_message(7, 4)), now);
        assert_eq!(queue.acknowledge(1), [now]);
        let left = queue.remove_matching(|message| message.client_number() == Some(7));
        assert_eq!(
            client_numbers_and_packet_sizes(&left),
            [(Some(7), 2), (Some(7), 3), (Some(7), 4)]
        );
        assert_eq!(queue.queued_bytes(), 9 * UNIT);
        assert!(queue.take_unsent().is_empty());
        assert_eq!(queue.acknowledge(u64::MAX).len(), 1);
        assert!(queue.is_empty());
    }

    #[test]
    fn one_client_cannot_fill_the_queue() {
        let now = Instant::now();
        let mut queue = MessageQueue::default();
        let limit = 80 * UNIT;
        queue.push(Arc::new(packet_message(1, 10)), now);
        assert!(queue.check_capacity_or_pause(1, limit));
        queue.push(Arc::new(packet_message(1, 1)), now);
        assert!(!queue.check_capacity_or_pause(1, limit));
        assert!(queue.check_capacity_or_pause(2, limit));
        assert!(queue.check_capacity_or_pause(1, 0), "no limit");
        queue.take_unsent();
        assert!(queue.take_resumable_clients(limit).is_empty());
        queue.acknowledge(1);
        assert_eq!(queue.take_resumable_clients(limit), [1]);
        assert!(
            queue.take_resumable_clients(limit).is_empty(),
            "a client is resumed only once"
        );
    }

    #[test]
    fn full_queue_pauses_clients_until_half_empty() {
        let mut queue = MessageQueue::default();
        let limit = 80 * UNIT;
        for client in 1..=9 {
            queue.push(Arc::new(packet_message(client, 9)), Instant::now());
        }
        assert!(
            !queue.check_capacity_or_pause(10, limit),
            "the total exceeds the limit"
        );
        queue.take_unsent();
        queue.acknowledge(4);
        assert!(
            queue.take_resumable_clients(limit).is_empty(),
            "the queue is still more than half full"
        );
        queue.acknowledge(1);
        assert_eq!(queue.take_resumable_clients(limit), [10]);
    }

    #[test]
    fn old_messages_are_dropped() {
        let began = Instant::now();
        let mut queue = MessageQueue::default();
        for at in 0..4 {
            queue.push(
                Arc::new(packet_message(at, 5)),
                began + Duration::from_secs(at),
            );
            if at == 1 {
                queue.take_unsent();
            }
        }
        queue.drop_older_than(began + Duration::from_secs(3));
        assert_eq!(
            client_numbers_and_packet_sizes(&queue.take_unsent()),
            [(Some(3), 5)]
        );
        assert_eq!(queue.queued_bytes(), 5 * UNIT);
    }

    proptest! {
        /// The total and per-client byte counts stay exact under any sequence of operations.
        #[test]
        fn byte_counts_match_queued_messages(steps in proptest::collection::vec((0u8..4, 0u64..3, 0usize..5), 0..60)) {
            let now = Instant::now();
            let mut queue = MessageQueue::default();
            for (op, client, len) in steps {
                match op {
                    0 => queue.push(Arc::new(packet_message(client, len)), now),
                    1 => drop(queue.take_unsent()),
                    2 => drop(queue.acknowledge(client)),
                    _ => drop(queue.remove_matching(|message| message.client_number() == Some(client))),
                }
                let all = queue.in_flight.iter().chain(&queue.unsent);
                prop_assert_eq!(queue.queued_bytes(), all.map(|it| it.message.packet_len()).sum::<usize>());
                prop_assert_eq!(queue.queued_bytes(), queue.bytes_by_client.values().sum::<usize>());
            }
        }
    }

    #[test]
    fn room_events_are_bounded_and_need_no_acknowledgement() {
        let mut queue = MessageQueue::default();
        let push = |queue: &mut MessageQueue, volatile| {
            let event = RoomEvent {
                namespace: "/".into(),
                rooms: Vec::new(),
                exclusions: Default::default(),
                encoding: Default::default(),
                volatile,
                emit_id: String::new(),
                sequence: None,
                packet: crate::linked_servers::message::Packet {
                    text: "x".repeat(1000),
                    attachments: Vec::new(),
                },
            };
            queue.push_room_event(Arc::new(event), None, 2000, Instant::now())
        };
        let results = [false, true, false, false].map(|volatile| push(&mut queue, volatile));
        assert_eq!(results, [Ok(()), Ok(()), Ok(()), Err(QueueOverflow)]);
        assert_eq!(queue.take_unsent().len(), 2, "the volatile one is dropped");
        assert!(queue.is_empty());
        assert_eq!(push(&mut queue, false), Ok(()));
    }

    #[test]
    fn tiny_packets_cause_backpressure_and_leave_no_capacity_behind() {
        let mut queue = MessageQueue::default();
        for _ in 0..10_000 {
            queue.push(Arc::new(packet_message(1, 0)), Instant::now());
        }
        assert!(!queue.check_capacity_or_pause(1, 1 << 20));
        queue.take_unsent();
        queue.acknowledge(u64::MAX);
        assert!(queue.unsent.capacity() + queue.in_flight.capacity() <= 2 * MAX_IDLE_CAPACITY);
    }

    #[test]
    fn messages_without_client_packets_are_charged() {
        let (mut queue, text) = (MessageQueue::default(), "x".repeat(1000));
        for message in [
            MessageToServer::RoomsJoined(1, "/".into(), vec![text.as_str().into()]),
            MessageToServer::RelayedFromServer("a".into(), text.into(), None),
        ] {
            queue.push(Arc::new(message), Instant::now());
        }
        assert!(queue.unsent.iter().all(|it| it._charge.bytes() > 1000));
        assert_eq!(queue.queued_bytes(), 0, "they pause no client");
    }
}
