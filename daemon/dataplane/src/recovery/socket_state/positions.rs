//! Moves a socket's cursor, and tells how far the socket has got in each room.

use std::sync::Arc;

use super::{MissedEventsReplay, RecoveryState};
use crate::{
    cursor::{
        Cursor,
        progress::CatchUpProgress,
        slot::{LogOffset, Position, slot_of_room},
    },
    login::ReceivedRange,
    recovery::skips::SavedCursor,
};

impl RecoveryState {
    /// Returns the cursor to send with the next event.
    pub(crate) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Returns the progress to send with the next event.
    pub(crate) fn catch_up_progress(&self) -> CatchUpProgress {
        CatchUpProgress::finished(self.catch_ups.as_ref().map_or(0, |it| it.queued_number))
    }

    /// Advances the cursor to an event from a room's feed, which will carry it to the client.
    pub(crate) fn advance_cursor(&mut self, room: &str, offset: LogOffset) {
        self.replay_end_by_room.remove(room);
        self.skips.on_cursor_sent();
        self.set_cursor_position(offset);
    }

    /// Advances the cursor past an entry that the client does not get.
    pub(crate) fn skip_entry(&mut self, offset: LogOffset) {
        self.skips
            .record_skips(&self.cursor, self.has_recovery_record().into());
        self.set_cursor_position(offset);
    }

    /// Returns the cursor's state for a write of the record.
    pub(crate) fn save_cursor(&mut self) -> SavedCursor {
        self.skips.save(&self.cursor)
    }

    /// Makes a room start before a copy that it has delivered (rule *once*). A node that already has
    /// the room's feed delivers entries from before the confirmation of a join. Returns whether the
    /// record must be written.
    pub(crate) fn cover_copy(&mut self, room: &Arc<str>, position: Position) -> bool {
        if let Some(feed) = self.room_subscriptions.get_mut(room) {
            return feed.extend_to(position);
        }
        if self.early_copies.get(room).is_none() {
            self.early_copies.insert(room.clone(), position);
        }
        false
    }

    /// Returns the entries of `room` that the socket was sent.
    pub(crate) fn received_range(&self, room: &str) -> Option<ReceivedRange> {
        let (slot, start) = match self.room_subscriptions.get(room) {
            Some(feed) => (feed.subscription.slot(), feed.start_position),
            None => {
                let first = *self.early_copies.get(room)?;
                let seq = first.seq - 1;
                (slot_of_room(room), Position { seq, ..first })
            }
        };
        ReceivedRange::new(start, self.cursor.slot_position(slot)?)
    }

    /// Returns the received range of a room that delivers until the next write is committed. If no other
    /// room moves its slot's position, the client's cursor will tell where the range ends.
    pub(crate) fn received_range_until_commit(&self, room: &str) -> Option<ReceivedRange> {
        match self.shares_slot(room) {
            true => self.received_range(room),
            false => Some(ReceivedRange::open(
                self.room_subscriptions.get(room)?.start_position,
            )),
        }
    }

    /// Returns whether a room that has just been left may have delivered copies that its saved range lacks.
    pub(crate) fn has_outdated_range(&self, room: &str) -> bool {
        !self.received_multi_room_emits.is_empty() && self.shares_slot(room)
    }

    fn shares_slot(&self, room: &str) -> bool {
        let slot = slot_of_room(room);
        self.room_subscriptions.iter().any(|(name, it)| {
            it.subscription.slot() == slot && **name != *room && !self.is_leaving_room(name)
        }) || self
            .rooms_awaiting_subscription
            .keys()
            .any(|it| slot_of_room(it) == slot)
    }

    /// Moves a room's start to the last event that was queued, for a client that joins it anew
    /// before its leave has taken effect.
    pub(crate) fn restart_room(&mut self, room: &str) {
        if let Some(feed) = self.room_subscriptions.get_mut(room)
            && let Some(queued) = self.cursor.slot_position(feed.subscription.slot())
        {
            feed.start_position = feed.start_position.max(queued);
        }
    }

    /// Returns a position after which no event of `room` is queued yet, and all will be.
    pub(crate) fn queued_position(&self, room: &str) -> Option<Position> {
        let feed = self.room_subscriptions.get(room)?;
        let queued = self.cursor.slot_position(feed.subscription.slot());
        let replayed = self.replay_end_by_room.get(room).copied();
        Some(feed.start_position).max(queued).max(replayed)
    }

    /// Returns whether a replay has covered the event at `position`.
    pub(crate) fn was_replayed(&self, room: &str, position: Position) -> bool {
        self.replay_end_by_room
            .get(room)
            .is_some_and(|end| position <= *end)
    }

    /// Records that a catch-up is queued, so that the client has `room` up to `end`.
    pub(crate) fn finish_catch_up(
        &mut self,
        number: u64,
        room: &str,
        end: Position,
        has_events: bool,
    ) {
        if has_events {
            self.skips.on_cursor_sent();
        }
        self.catch_ups.get_or_insert_default().queued_number = number;
        self.replay_end_by_room.insert(room.into(), end);
        let Some(feed) = self.room_subscriptions.get_mut(room) else {
            return;
        };
        feed.start_position = end;
        let slot = feed.subscription.slot();
        // Later offsets then serve as `after` in this room too. Another room of the slot may have
        // buffered events before `end`.
        if self
            .room_subscriptions
            .values()
            .filter(|it| it.subscription.slot() == slot)
            .count()
            == 1
        {
            self.skips.record_skips(&self.cursor, 0);
            self.set_cursor_position(LogOffset {
                slot,
                position: end,
            });
        }
    }

    /// Sets the state after the whole replay has been queued.
    pub(crate) fn finish_replay(&mut self, replay: MissedEventsReplay) {
        self.skips
            .record_skips(&replay.last_sent_cursor, replay.skipped_count);
        self.cursor = replay.cursor_after_replay;
        self.copy_record_position_to_cursor();
        let rooms = self.room_subscriptions.iter();
        self.replay_end_by_room = rooms
            .filter_map(|(room, _)| Some((room.clone(), *replay.replay_end_by_room.get(&**room)?)))
            .collect();
        self.unused_slots.schedule_check();
    }

    /// Advances the cursor to `offset`.
    pub(super) fn set_cursor_position(&mut self, offset: LogOffset) {
        self.cursor.set_slot_position(offset.slot, offset.position);
        self.copy_record_position_to_cursor();
    }

    pub(super) fn copy_record_position_to_cursor(&mut self) {
        if let Some(record) = &self.recovery_record {
            self.cursor
                .set_recovery_record_position(record.slot, record.last_write_position);
        }
    }
}
