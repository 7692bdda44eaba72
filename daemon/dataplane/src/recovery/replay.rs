//! Replays of missed events. All clients that replay an event share one encoded copy of it, and a
//! client's frames are built only as it reads.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_history::slots::{Entry, EntryBody};

use super::event::{EventDecodeError, LoggedEvent};
use crate::{
    compression::PerMessageDeflate,
    cursor::{
        Cursor,
        slot::{Position, SlotNo},
    },
    event::EncodedEvent,
    locks::lock,
    protocol::frame::{OutgoingFrame, total_websocket_len},
};

/// Memory of a [`MissedEvent`] apart from its frames and exclusions.
const EVENT_OVERHEAD_BYTES: usize = 640;

type EventsByOffset = BTreeMap<(SlotNo, Position), Weak<MissedEvent>>;

/// The events that any client of this node is replaying. An event leaves with its last reference.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayCache(Arc<Mutex<EventsByOffset>>);

/// An event that one or more clients missed.
#[derive(Debug)]
pub(crate) struct MissedEvent {
    pub(super) slot: SlotNo,
    /// The log entry, with an empty payload.
    pub(super) entry: Arc<Entry>,
    pub(super) excluded_rooms: Vec<String>,
    encoded: EncodedEvent,
    cache: ReplayCache,
    charge: MemoryCharge,
}

/// The missed events that one client has yet to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    events: VecDeque<Arc<MissedEvent>>,
    /// Size of the events' frames without their cursors.
    remaining_bytes: usize,
    /// The cursor before the first of `events`.
    cursor: Cursor,
    /// The slot and the last write of the client's record, which each cursor names.
    record: (SlotNo, Option<Position>),
    deflate: Option<PerMessageDeflate>,
    _charge: MemoryCharge,
}

impl ReplayCache {
    pub(super) fn get(&self, slot: SlotNo, position: Position) -> Option<Arc<MissedEvent>> {
        lock(&self.0).get(&(slot, position))?.upgrade()
    }

    /// Returns the shared copy of an event's log entry, and encodes it if there is none.
    pub(super) fn share(
        &self,
        namespace: &str,
        slot: SlotNo,
        entry: &Entry,
    ) -> Result<Arc<MissedEvent>, EventDecodeError> {
        if let Some(event) = self.get(slot, entry.position) {
            return Ok(event);
        }
        let mut entry = entry.clone();
        let EntryBody::Event {
            payload: Some(payload),
            ..
        } = &mut entry.body
        else {
            return Err(EventDecodeError);
        };
        let LoggedEvent {
            excluded_rooms,
            event,
        } = LoggedEvent::decode(payload)?;
        *payload = Bytes::new();
        let exclusion_bytes: usize = excluded_rooms
            .iter()
            .map(|room| room.len() + 2 * size_of::<String>())
            .sum();
        let event = Arc::new(MissedEvent {
            slot,
            entry: Arc::new(entry),
            excluded_rooms,
            encoded: EncodedEvent::recoverable(namespace, &event),
            cache: self.clone(),
            charge: MemoryUse::ClientQueues.charge(EVENT_OVERHEAD_BYTES + exclusion_bytes),
        });
        // Another client may have encoded it meanwhile. `event` is dropped after the lock.
        let mut events = lock(&self.0);
        let known = events.entry((slot, event.entry.position)).or_default();
        let shared = known.upgrade().unwrap_or_else(|| event.clone());
        *known = Arc::downgrade(&shared);
        Ok(shared)
    }
}

impl MissedEvent {
    pub(super) fn memory_bytes(&self) -> usize {
        self.charge.bytes() + self.encoded.frame_memory_bytes()
    }

    fn frame_bytes(&self) -> usize {
        total_websocket_len(self.encoded.frames_without_recovery())
    }
}

impl Drop for MissedEvent {
    fn drop(&mut self) {
        let (mut events, key) = (lock(&self.cache.0), (self.slot, self.entry.position));
        if events.get(&key).is_some_and(|it| it.strong_count() == 0) {
            events.remove(&key);
        }
    }
}

impl Replay {
    pub(crate) fn new(
        events: Vec<Arc<MissedEvent>>,
        cursor: Cursor,
        record: (SlotNo, Option<Position>),
        deflate: Option<PerMessageDeflate>,
    ) -> Self {
        Self {
            remaining_bytes: events.iter().map(|event| event.frame_bytes()).sum(),
            _charge: MemoryUse::ClientQueues
                .charge(events.capacity() * size_of::<Arc<MissedEvent>>()),
            events: events.into(),
            cursor,
            record,
            deflate,
        }
    }

    /// Returns the size of the remaining events without their cursors; 0 once all are taken.
    pub(crate) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Takes the frames of up to `count` events.
    pub(crate) fn take_frames(&mut self, count: usize) -> Vec<OutgoingFrame> {
        let mut frames = Vec::new();
        for event in self.events.drain(..count.min(self.events.len())) {
            self.remaining_bytes -= event.frame_bytes();
            self.cursor
                .set_slot_position(event.slot, event.entry.position);
            self.cursor
                .set_recovery_record_position(self.record.0, self.record.1);
            let (text, attachments) = event
                .encoded
                .frames_with_cursor(&self.cursor.encode(), self.deflate);
            // A client that returns while these frames are queued must still find the event.
            let all = std::iter::once(text).chain(attachments.into_iter().map(OutgoingFrame::from));
            frames.extend(all.map(|frame| frame.keeping_alive(event.clone())));
        }
        frames
    }
}

#[cfg(test)]
impl ReplayCache {
    /// Returns an event that is named after its sequence number.
    pub(crate) fn event_for_test(
        &self,
        slot: SlotNo,
        seq: u64,
        appended_at_ms: u64,
    ) -> Arc<MissedEvent> {
        let event = crate::event::Event::for_test(&seq.to_string(), &[]);
        let entry = Entry {
            position: Position {
                seq,
                ..Position::default()
            },
            appended_at_ms,
            body: EntryBody::Event {
                room: Bytes::new(),
                emit_id: Bytes::new(),
                payload: Some(LoggedEvent::encode(std::iter::empty(), &event)),
            },
        };
        self.share("/", slot, &entry).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_shared_until_its_last_replay_ends() {
        let cache = ReplayCache::default();
        let events = [1, 1, 2].map(|slot| cache.event_for_test(slot, 7, 0));
        assert!(Arc::ptr_eq(&events[0], &events[1]) && !Arc::ptr_eq(&events[0], &events[2]));
        let frames = Replay::new(events.into(), Cursor::new(), (0, None), None).take_frames(3);
        assert_eq!(lock(&cache.0).len(), 2);
        drop(frames);
        assert!(lock(&cache.0).is_empty());
    }
}
