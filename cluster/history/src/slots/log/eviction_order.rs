//! Chooses the item that a log gives up next when the node's history is full.

use std::cmp::Reverse;

use super::super::RETRIED_ID_PREFIX;
use super::super::requests::RETRY_TIMEOUT_MS;
use super::super::rows::EntryRow;
use super::SlotLog;
use super::rooms::size_class;

/// A kind of item that can be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Evictable {
    /// The oldest id of a trimmed event.
    EmitId,
    /// The oldest events of the largest room in the first [`Tier`] that has any.
    Event,
    /// The record of the client that disconnected first.
    Record,
}

/// Groups of items, in the order of their eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// Events of a room above its share of the limit, so that a flood displaces little else.
    OversizedRoom,
    /// Events from before the recovery window.
    OldEvent,
    Other,
}

/// The bounds between the tiers.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct EvictionThresholds {
    pub max_room_bytes: u64,
    /// Unix milliseconds before which an event is old.
    pub window_start_ms: u64,
}

/// A log's next item of one kind. Among all logs, the lowest is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct Victim {
    pub(super) tier: Tier,
    size_class: Reverse<u32>,
    /// Unix milliseconds from which the item ages.
    pub at_ms: u64,
    /// Sequence number of an event, and 0 for other items.
    pub(super) seq: u64,
}

impl EvictionThresholds {
    pub(super) fn is_old(self, row: &EntryRow) -> bool {
        row.appended_at_ms() < self.window_start_ms
    }
}

impl SlotLog {
    /// Returns the next item of a kind to evict, among those up to a sequence number.
    pub(in super::super) fn next_eviction(
        &self,
        kind: Evictable,
        up_to: u64,
        thresholds: EvictionThresholds,
    ) -> Option<Victim> {
        let at_ms = match kind {
            Evictable::Event => return self.next_event_eviction(up_to, thresholds),
            Evictable::EmitId => self.oldest_emit_id_ms(up_to)?,
            Evictable::Record => self.earliest_disconnect_ms(up_to)?,
        };
        Some(Victim {
            tier: Tier::Other,
            size_class: Reverse(0),
            at_ms,
            seq: 0,
        })
    }

    /// Returns the time of the earliest disconnect among the records up to a sequence number.
    pub(in super::super) fn earliest_disconnect_ms(&self, up_to: u64) -> Option<u64> {
        Some(self.recovery_records.earliest_disconnect(up_to)?.0)
    }

    fn oldest_emit_id_ms(&self, up_to: u64) -> Option<u64> {
        let seq = self
            .entries
            .stubs
            .oldest_seq()
            .filter(|seq| *seq <= up_to)?;
        let row = self.entries.get(seq)?;
        let is_retried_id = row
            .event()
            .is_some_and(|it| it.emit_id.starts_with(RETRIED_ID_PREFIX.as_bytes()));
        // Such an id ages from its last possible retry.
        let retry_ms = if is_retried_id { RETRY_TIMEOUT_MS } else { 0 };
        Some(row.appended_at_ms() + retry_ms)
    }

    fn next_event_eviction(&self, up_to: u64, thresholds: EvictionThresholds) -> Option<Victim> {
        let mut rooms = self
            .entries
            .rooms
            .largest_first()
            .filter(|(_, seq)| *seq <= up_to);
        let largest = rooms.next()?;
        let min_class = size_class(thresholds.max_room_bytes);
        let oversized = std::iter::once(largest)
            .chain(rooms)
            .take_while(|(class, _)| *class >= min_class)
            .find(|(_, seq)| self.room_bytes_of_event(*seq) > Some(thresholds.max_room_bytes));
        let (tier, (class, seq)) = oversized
            .map(|it| (Tier::OversizedRoom, it))
            .or_else(|| Some((Tier::OldEvent, self.largest_old_room(up_to, thresholds)?)))
            .unwrap_or((Tier::Other, largest));
        Some(Victim {
            tier,
            size_class: Reverse(class),
            at_ms: self.entries.get(seq)?.appended_at_ms(),
            seq,
        })
    }

    fn room_bytes_of_event(&self, seq: u64) -> Option<u64> {
        let event = self.entries.get(seq)?.event()?;
        Some(self.entries.rooms.get(event.room)?.memory_bytes)
    }

    /// Returns the size class and the first event of the largest room that has an old event.
    /// Like expiry, this takes the order of the log for the order of age.
    fn largest_old_room(&self, up_to: u64, thresholds: EvictionThresholds) -> Option<(u32, u64)> {
        if !thresholds.is_old(self.entries.oldest()?) {
            return None;
        }
        let is_old = |seq| {
            self.entries
                .get(seq)
                .is_some_and(|it| thresholds.is_old(it))
        };
        let mut oldest = self.entries.rooms.oldest_by_size_class();
        oldest.find(|(_, seq)| *seq <= up_to && is_old(*seq))
    }
}
