//! Ordered queue of events for the daemon: committed entries and other notifications for its
//! sockets.
//!
//! The driver never waits for the consumer. Undelivered entries are bounded in bytes; when they
//! overflow, the feeds of their rooms are interrupted and clients catch up through recovery. Other
//! events are deduplicated by room, slot or record, so they can safely wait in an overflow queue.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use tokio::sync::{Notify, mpsc};

use crate::slots::{Entry, EntryBody, EpochId, Pid, RecordOwner, Room, SlotNo};

/// Capacity of the event channel.
const CHANNEL_CAPACITY: usize = 64 << 10;
/// Maximum size of the entries that the daemon has not delivered yet.
const MAX_UNDELIVERED_BYTES: usize = 64 << 20;
/// Undelivered size above which backpressure makes this node's emitters wait.
const BACKPRESSURE_BYTES: usize = MAX_UNDELIVERED_BYTES / 2;
/// Estimated memory overhead of one entry.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// A notification for this node's sockets. Events arrive in order.
#[derive(Debug)]
pub enum HistoryEvent {
    /// Committed entries of subscribed rooms. A socket receives those of its own rooms that are
    /// after the position at which it joined.
    Deliver {
        /// Slot that the entries belong to.
        slot: SlotNo,
        /// Entries in ascending order.
        entries: Vec<Arc<Entry>>,
        /// Counts the entries as undelivered until it is dropped.
        guard: DeliveryGuard,
    },
    /// A room's feed cannot continue without a possible gap. The daemon must close the transports
    /// of the room's sockets; remaining subscribers must [subscribe](super::History::subscribe)
    /// again.
    FeedInterrupted {
        /// Slot of the room.
        slot: SlotNo,
        /// The interrupted room.
        room: Room,
    },
    /// Another connection has taken over a recovery record. The daemon must close the previous
    /// owner's socket.
    RecordEvicted {
        /// Private session id of the record.
        pid: Pid,
        /// The connection that lost the record.
        record_owner: RecordOwner,
    },
    /// A slot has a new epoch. Connections must rewrite their records that are stored in this slot.
    EpochChanged {
        /// The affected slot.
        slot: SlotNo,
        /// The new epoch.
        epoch: EpochId,
    },
    /// Positions in a slot will soon be too old to verify. Connections must rewrite every record
    /// that has a room in this slot, wherever the record is stored. Not urgent: no client waits for
    /// it.
    RenewRecords {
        /// The affected slot.
        slot: SlotNo,
    },
}

/// Identifies events of which only the latest needs to stay in the overflow queue.
#[derive(Clone, PartialEq, Eq, Hash)]
enum DedupKey {
    FeedInterrupted(SlotNo, Room),
    RecordEvicted(Pid, RecordOwner),
    EpochChanged(SlotNo),
    RenewRecords(SlotNo),
}

impl HistoryEvent {
    /// Returns the key under which a later event replaces this one. Entries have none.
    fn dedup_key(&self) -> Option<DedupKey> {
        match self {
            Self::FeedInterrupted { slot, room } => {
                Some(DedupKey::FeedInterrupted(*slot, room.clone()))
            }
            Self::RecordEvicted { pid, record_owner } => {
                Some(DedupKey::RecordEvicted(pid.clone(), *record_owner))
            }
            Self::EpochChanged { slot, .. } => Some(DedupKey::EpochChanged(*slot)),
            Self::RenewRecords { slot } => Some(DedupKey::RenewRecords(*slot)),
            Self::Deliver { .. } => None,
        }
    }
}

/// Tracks the entries that were queued for the daemon and are not delivered yet.
#[derive(Debug, Default)]
pub(super) struct DeliveryTracker {
    bytes: AtomicUsize,
    below_limit: Notify,
    /// Number of entry batches sent to the daemon. The next field is the latest batch that it
    /// delivered.
    sent_batches: AtomicU64,
    delivered_batches: AtomicU64,
    progress: Notify,
}

impl DeliveryTracker {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Waits while more than `BACKPRESSURE_BYTES` are undelivered. Cancel-safe.
    pub(super) async fn wait_for_capacity(&self) {
        while self.bytes() > BACKPRESSURE_BYTES {
            let below_limit = self.below_limit.notified();
            if self.bytes() > BACKPRESSURE_BYTES {
                below_limit.await;
            }
        }
    }

    /// Waits until every batch sent so far is delivered. Cancel-safe.
    pub(super) async fn wait_delivered(&self) {
        let target = self.sent_batches.load(Ordering::Acquire);
        loop {
            let progress = self.progress.notified();
            if self.delivered_batches.load(Ordering::Acquire) >= target {
                return;
            }
            progress.await;
        }
    }
}

/// Counts a batch of entries as undelivered until it is dropped.
#[derive(Debug)]
pub struct DeliveryGuard {
    bytes: usize,
    /// Sequence number of the batch.
    batch_no: u64,
    tracker: Arc<DeliveryTracker>,
}

impl DeliveryGuard {
    fn new(bytes: usize, tracker: &Arc<DeliveryTracker>) -> Self {
        tracker.bytes.fetch_add(bytes, Ordering::Relaxed);
        let nth = tracker.sent_batches.fetch_add(1, Ordering::AcqRel) + 1;
        let tracker = tracker.clone();
        Self {
            bytes,
            batch_no: nth,
            tracker,
        }
    }
}

impl Drop for DeliveryGuard {
    fn drop(&mut self) {
        let before = self.tracker.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if before > BACKPRESSURE_BYTES && before - self.bytes <= BACKPRESSURE_BYTES {
            self.tracker.below_limit.notify_waiters();
        }
        self.tracker
            .delivered_batches
            .fetch_max(self.batch_no, Ordering::AcqRel);
        self.tracker.progress.notify_waiters();
    }
}

/// The driver's sending end of the event queue.
pub(super) struct Notifier {
    tx: mpsc::Sender<HistoryEvent>,
    undelivered: Arc<DeliveryTracker>,
    /// Events that did not fit in the channel, in arrival order. They are sent before any newer
    /// event.
    overflow: BTreeMap<u64, HistoryEvent>,
    last_overflow_no: u64,
    overflow_index: HashMap<DedupKey, u64>,
}

impl Notifier {
    pub(super) fn new(undelivered: Arc<DeliveryTracker>) -> (Self, mpsc::Receiver<HistoryEvent>) {
        let (tx, rx) = mpsc::channel(CHANNEL_CAPACITY);
        let notifier = Self {
            tx,
            undelivered,
            overflow: BTreeMap::new(),
            last_overflow_no: 0,
            overflow_index: HashMap::new(),
        };
        (notifier, rx)
    }

    /// Queues entries for the daemon, or returns them if they do not fit.
    pub(super) fn deliver(
        &mut self,
        slot: SlotNo,
        entries: Vec<Arc<Entry>>,
    ) -> Result<(), Vec<Arc<Entry>>> {
        let bytes: usize = entries
            .iter()
            .map(|entry| ENTRY_OVERHEAD_BYTES + payload_size(entry))
            .sum();
        self.drain_overflow();
        // An oversized batch is still accepted if nothing else is undelivered.
        let waiting = self.undelivered.bytes();
        if !self.overflow.is_empty() || (waiting > 0 && waiting + bytes > MAX_UNDELIVERED_BYTES) {
            return Err(entries);
        }
        let Ok(permit) = self.tx.try_reserve() else {
            return Err(entries);
        };
        let guard = DeliveryGuard::new(bytes, &self.undelivered);
        permit.send(HistoryEvent::Deliver {
            slot,
            entries,
            guard,
        });
        Ok(())
    }

    /// Sends an event other than entries. If the channel is full, the event waits in the overflow
    /// queue.
    pub(super) fn notify(&mut self, event: HistoryEvent) {
        self.drain_overflow();
        if !self.overflow.is_empty() {
            self.push_overflow(event);
        } else if let Err(mpsc::error::TrySendError::Full(event)) = self.tx.try_send(event) {
            self.push_overflow(event);
        }
    }

    fn push_overflow(&mut self, event: HistoryEvent) {
        self.last_overflow_no += 1;
        if let Some(key) = event.dedup_key()
            && let Some(earlier) = self.overflow_index.insert(key, self.last_overflow_no)
        {
            self.overflow.remove(&earlier);
        }
        self.overflow.insert(self.last_overflow_no, event);
    }

    pub(super) fn is_overflow_empty(&self) -> bool {
        self.overflow.is_empty()
    }

    /// Moves overflowed events into the channel while it has capacity.
    pub(super) fn drain_overflow(&mut self) {
        while !self.overflow.is_empty() {
            let Ok(permit) = self.tx.try_reserve() else {
                return;
            };
            if let Some((_, event)) = self.overflow.pop_first() {
                if let Some(key) = event.dedup_key() {
                    self.overflow_index.remove(&key);
                }
                permit.send(event);
            }
        }
    }
}

fn payload_size(entry: &Entry) -> usize {
    match &entry.body {
        EntryBody::Event { payload, .. } => payload.as_ref().map_or(0, bytes::Bytes::len),
        EntryBody::Record { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::slots::Position;

    fn entry(bytes: usize) -> Arc<Entry> {
        let body = EntryBody::Event {
            room: Bytes::from_static(b"r"),
            id: Bytes::new(),
            payload: Some(Bytes::from(vec![0; bytes])),
        };
        Arc::new(Entry {
            position: Position::default(),
            appended_at_ms: 0,
            body,
        })
    }

    #[tokio::test]
    async fn undelivered_bytes_are_bounded() {
        let undelivered = Arc::new(DeliveryTracker::default());
        let (mut notifier, mut rx) = Notifier::new(undelivered.clone());
        assert!(
            notifier
                .deliver(0, vec![entry(MAX_UNDELIVERED_BYTES - ENTRY_OVERHEAD_BYTES)])
                .is_ok()
        );
        assert!(notifier.deliver(0, vec![entry(1)]).is_err());
        let waiting = tokio::spawn({
            let undelivered = undelivered.clone();
            async move { undelivered.wait_for_capacity().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(rx.recv().await.unwrap());
        waiting.await.unwrap();
        assert_eq!(undelivered.bytes(), 0);
        assert!(notifier.deliver(0, vec![entry(1)]).is_ok());
    }

    #[tokio::test]
    async fn wait_delivered_waits_only_for_earlier_batches() {
        let undelivered = Arc::new(DeliveryTracker::default());
        let (mut notifier, mut rx) = Notifier::new(undelivered.clone());
        undelivered.wait_delivered().await;
        assert!(notifier.deliver(0, vec![entry(1)]).is_ok());
        let waiting = tokio::spawn({
            let undelivered = undelivered.clone();
            async move { undelivered.wait_delivered().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        assert!(
            notifier.deliver(0, vec![entry(1)]).is_ok(),
            "a later batch is accepted while the first is awaited"
        );
        drop(rx.recv().await.unwrap());
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn overflow_is_sent_in_order_without_duplicates() {
        let (mut notifier, mut rx) = Notifier::new(Arc::default());
        let cut = |room: &'static str| HistoryEvent::FeedInterrupted {
            slot: 1,
            room: Bytes::from_static(room.as_bytes()),
        };
        (0..CHANNEL_CAPACITY).for_each(|_| notifier.notify(cut("a")));
        for room in ["b", "c", "b"] {
            notifier.notify(cut(room));
        }
        assert!(notifier.deliver(0, vec![entry(1)]).is_err());
        (0..CHANNEL_CAPACITY).for_each(|_| drop(rx.try_recv().unwrap()));
        notifier.drain_overflow();
        let rest: Vec<HistoryEvent> = std::iter::from_fn(|| rx.try_recv().ok()).collect();
        let rooms = rest.iter().map(|rx| match rx {
            HistoryEvent::FeedInterrupted { room, .. } => room.clone(),
            _ => Bytes::new(),
        });
        assert_eq!(rooms.collect::<Vec<_>>(), ["c", "b"]);
    }
}
