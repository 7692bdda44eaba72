//! Replays of missed events. All clients that replay an event share one encoded copy of it, and a
//! client's frames are built only as it reads.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_cluster::hash::stable_hash;
use tidings_common::memory::{MemoryCharge, MemoryUse};
use tidings_history::slots::{Entry, EntryBody};
use tidings_protocol::frame::{OutgoingFrame, total_websocket_len};

use super::event::{EventDecodeError, LoggedEvent};
use crate::{
    compression::PerMessageDeflate,
    cursor::{
        Cursor,
        progress::CatchUpProgress,
        room::split_room_log_key,
        slot::{EpochId, LogOffset, Position, SlotNo},
    },
    event::{EncodedEvent, EventKind, Exclusions, ExtraArgs},
};

/// Memory of a [`MissedEvent`] apart from its frames and exclusions.
const EVENT_OVERHEAD_BYTES: usize = 640;

/// Size after which a step takes no more events, since it keeps them all until its end is written.
const MAX_STEP_BYTES: usize = 32 << 10;

/// An event's location. The sequence number comes first, because it decides most comparisons.
type CacheKey = (u64, SlotNo, EpochId);

type EventsByOffset = BTreeMap<CacheKey, Weak<MissedEvent>>;

/// The events that any client of this node is replaying. An event leaves with its last reference.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayCache(Arc<Mutex<EventsByOffset>>);

/// An event that one or more clients missed.
#[derive(Debug)]
pub(crate) struct MissedEvent {
    pub(super) slot: SlotNo,
    /// The log entry, with an empty payload.
    pub(super) entry: Arc<Entry>,
    pub(super) exclusions: Exclusions,
    /// Whether the JavaScript client may close its connection at this event.
    pub(super) may_be_unreadable: bool,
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
    format: ReplayFormat,
    deflate: Option<PerMessageDeflate>,
    _charge: MemoryCharge,
}

/// The arguments that a replay adds to its events.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayFormat {
    /// The cursor before the first event.
    pub(crate) cursor: Cursor,
    /// The slot and the last write of the client's record, which each cursor names. A client without
    /// a record gets no offsets.
    pub(crate) record: Option<(SlotNo, Option<Position>)>,
    pub(crate) progress: CatchUpProgress,
    /// Whether the events advance `progress` instead of `cursor`.
    pub(crate) is_catch_up: bool,
    pub(crate) names_rooms: bool,
    /// Whether events have their sequence number next to their room.
    pub(crate) has_seq: bool,
    /// The numbered request that the events answer.
    pub(crate) request: Option<RequestMarks>,
    /// Whether the client reads an event stream.
    pub(crate) is_sse: bool,
}

/// The marks on one room's events in the answer to a numbered request.
#[derive(Clone, Debug)]
pub(crate) struct RequestMarks {
    pub(crate) number: u32,
    /// Whether the client can continue an interrupted replay. If not, it gets only `number`.
    pub(crate) is_resumable: bool,
    /// Whether the events follow those that the client has received. Marks only the first.
    pub(crate) is_continued: bool,
    /// Whether requested events are gone. Marks only the first.
    pub(crate) is_incomplete: bool,
}

impl RequestMarks {
    fn add_to(&mut self, extra: &mut ExtraArgs, offset: LogOffset) {
        extra.add_mark("request", self.number.into());
        if !self.is_resumable {
            return;
        }
        extra.add_offset_mark(offset);
        if std::mem::take(&mut self.is_continued) {
            extra.add_mark("continued", 1);
        }
        if std::mem::take(&mut self.is_incomplete) {
            extra.add_mark("incomplete", 1);
        }
    }
}

impl ReplayFormat {
    /// Returns the format for the events of the catch-up `number`.
    pub(crate) fn for_catch_up(&self, number: u64) -> Self {
        Self {
            progress: CatchUpProgress::finished(number),
            is_catch_up: true,
            ..self.clone()
        }
    }

    /// Advances to an event, and sets `extra` to its arguments.
    fn advance(&mut self, event: &MissedEvent, is_last: bool, extra: &mut ExtraArgs) {
        extra.clear();
        if self.names_rooms {
            extra.push_rooms(event.room());
        }
        if self.has_seq {
            extra.add_mark("seq", event.entry.position.seq);
        }
        if let Some(marks) = &mut self.request {
            // Without an offset argument, the client's recovery is not affected.
            return marks.add_to(extra, event.offset());
        }
        let Some((record_slot, record_position)) = self.record else {
            return;
        };
        let (slot, position) = (event.slot, event.entry.position);
        match self.is_catch_up {
            true => self.progress.event = Some((LogOffset { slot, position }, is_last)),
            false => self.cursor.set_slot_position(slot, position),
        }
        self.cursor
            .set_recovery_record_position(record_slot, record_position);
        extra.push_offset(&self.cursor, self.progress);
    }
}

impl ReplayCache {
    pub(super) fn get(&self, slot: SlotNo, position: Position) -> Option<Arc<MissedEvent>> {
        self.0.lock().get(&cache_key(slot, position))?.upgrade()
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
            exclusions,
            options,
            event,
        } = LoggedEvent::decode(payload)?;
        *payload = Bytes::new();
        let exclusion_bytes: usize = exclusions
            .iter()
            .map(|room| room.len() + 2 * size_of::<String>())
            .sum();
        let event = Arc::new(MissedEvent {
            slot,
            entry: Arc::new(entry),
            exclusions,
            may_be_unreadable: event.exceeded_client_limit().is_some(),
            encoded: EncodedEvent::new(namespace, &event, EventKind::Logged, options.encoding),
            cache: self.clone(),
            charge: MemoryUse::ClientQueues.charge(EVENT_OVERHEAD_BYTES + exclusion_bytes),
        });
        // Another client may have encoded it meanwhile. `event` is dropped after the lock.
        let mut events = self.0.lock();
        let known = events
            .entry(cache_key(slot, event.entry.position))
            .or_default();
        let shared = known.upgrade().unwrap_or_else(|| event.clone());
        *known = Arc::downgrade(&shared);
        Ok(shared)
    }
}

impl MissedEvent {
    pub(crate) fn offset(&self) -> LogOffset {
        LogOffset {
            slot: self.slot,
            position: self.entry.position,
        }
    }

    /// Returns the emit's id, if this is a copy of a multi-room emit.
    pub(crate) fn copy_id(&self) -> Option<&Bytes> {
        self.entry.as_multi_room_event().map(|(_, id)| id)
    }

    /// Returns a hash of `copy_id`.
    pub(crate) fn copy_hash(&self) -> Option<u64> {
        self.copy_id().map(|id| stable_hash(id))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.charge.bytes() + self.encoded.frame_memory_bytes()
    }

    fn room(&self) -> Option<&str> {
        match &self.entry.body {
            EntryBody::Event { room, .. } => Some(split_room_log_key(room)?.1),
            _ => None,
        }
    }

    fn frame_bytes(&self) -> usize {
        total_websocket_len(self.encoded.frames_without_recovery())
    }
}

impl Drop for MissedEvent {
    fn drop(&mut self) {
        let (mut events, key) = (
            self.cache.0.lock(),
            cache_key(self.slot, self.entry.position),
        );
        if events.get(&key).is_some_and(|it| it.strong_count() == 0) {
            events.remove(&key);
        }
    }
}

impl Replay {
    pub(crate) fn new(
        events: Vec<Arc<MissedEvent>>,
        format: ReplayFormat,
        deflate: Option<PerMessageDeflate>,
    ) -> Self {
        Self {
            remaining_bytes: events.iter().map(|event| event.frame_bytes()).sum(),
            _charge: MemoryUse::ClientQueues
                .charge(events.capacity() * size_of::<Arc<MissedEvent>>()),
            events: events.into(),
            format,
            deflate,
        }
    }

    /// Returns the size of the remaining events without their cursors; 0 once all are taken.
    pub(crate) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Takes the frames of up to `count` events.
    pub(crate) fn take_frames(&mut self, count: usize) -> Vec<OutgoingFrame> {
        let (mut frames, mut taken) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut extra, bytes_before) = (ExtraArgs::default(), self.remaining_bytes);
        while taken.len() < count
            && bytes_before - self.remaining_bytes < MAX_STEP_BYTES
            && let Some(event) = self.events.pop_front()
        {
            self.remaining_bytes -= event.frame_bytes();
            self.format
                .advance(&event, self.remaining_bytes == 0, &mut extra);
            let (text, attachments) = match self.format.is_sse {
                true => (event.encoded.sse_frame(&extra), Vec::new()),
                false => event.encoded.frames_with_extra_args(&extra, self.deflate),
            };
            frames.push(text);
            frames.extend(attachments.into_iter().map(OutgoingFrame::from));
            taken.push(event);
        }
        // A client that returns while these frames are queued must still find the events.
        if let Some(last) = frames.pop() {
            frames.push(last.keeping_alive(taken));
        }
        frames
    }
}

fn cache_key(slot: SlotNo, position: Position) -> CacheKey {
    (position.seq, slot, position.epoch)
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
    fn step_is_limited_in_bytes() {
        let event = ReplayCache::default().event_for_test(0, 1, 0);
        let fitting = MAX_STEP_BYTES.div_ceil(event.frame_bytes());
        let mut replay = Replay::new(vec![event; fitting + 1], ReplayFormat::default(), None);
        assert_eq!(replay.take_frames(2 * fitting).len(), fitting);
        assert_eq!(replay.take_frames(2 * fitting).len(), 1);
    }

    #[test]
    fn event_is_shared_until_its_last_replay_ends() {
        let cache = ReplayCache::default();
        let events = [1, 1, 2].map(|slot| cache.event_for_test(slot, 7, 0));
        assert!(Arc::ptr_eq(&events[0], &events[1]) && !Arc::ptr_eq(&events[0], &events[2]));
        let frames = Replay::new(
            events.into(),
            ReplayFormat {
                record: Some((0, None)),
                ..ReplayFormat::default()
            },
            None,
        )
        .take_frames(3);
        assert_eq!(cache.0.lock().len(), 2);
        drop(frames);
        assert!(cache.0.lock().is_empty());
    }
}
