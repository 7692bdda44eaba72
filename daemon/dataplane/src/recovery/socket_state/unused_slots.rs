//! Drops the slots of the rooms that a socket has left from its cursor (rule *prune*).
//!
//! A recovery takes a missing slot to mean that the client got none of a past room's events. That
//! matters if they include recent copies (rule *once*), or if the socket has rejoined the room.

use std::time::Instant;

use tidings_common::small_map::SmallMap;

use super::RecoveryState;
use crate::{
    cursor::slot::{LogOffset, SLOT_COUNT, SlotNo, slot_of_room},
    login::JoinLog,
    recovery::copies::DUPLICATE_DETECTION_WINDOW,
};

/// The times at which a cursor's slots may become unused.
#[derive(Debug, Default)]
pub(crate) struct UnusedSlots {
    /// `None` if the socket has a room in each slot.
    check_at: Option<Instant>,
    /// The time until which another room may repeat an emit that came through each slot.
    copy_deadlines: SmallMap<SlotNo, Instant>,
}

impl UnusedSlots {
    /// Records that the socket got a copy of a multi-room emit through a room of `slot`.
    pub(crate) fn record_copy(&mut self, slot: SlotNo, now: Instant) {
        self.copy_deadlines
            .insert(slot, now + DUPLICATE_DETECTION_WINDOW);
    }

    pub(super) fn schedule_check(&mut self) {
        self.check_at = Some(Instant::now());
    }
}

impl RecoveryState {
    /// Returns whether the cursor may have slots that no surviving version of the record needs.
    #[inline]
    pub(crate) fn may_have_unused_slots(&self) -> bool {
        self.unused_slots
            .check_at
            .is_some_and(|at| at <= Instant::now())
            && !self.is_record_io_in_flight
            && self
                .recovery_record
                .as_ref()
                .is_none_or(|it| it.is_quorum_committed)
    }

    /// Drops those slots. Call it only as the cursor advances: skip notes identify a client's
    /// cursor by its positions, so it should not return to an earlier value.
    pub(crate) fn drop_unused_slots(&mut self, join_log: &JoinLog, now: Instant) {
        let mut is_used = [false; SLOT_COUNT];
        let feeds = self
            .room_subscriptions
            .values()
            .map(|it| it.subscription.slot());
        let joining = self
            .rooms_awaiting_subscription
            .keys()
            .map(|it| slot_of_room(it));
        for slot in feeds.chain(joining) {
            is_used[usize::from(slot)] = true;
        }
        let UnusedSlots {
            check_at,
            copy_deadlines,
        } = &mut self.unused_slots;
        *check_at = None;
        for (room, _) in join_log.received_ranges_since(0) {
            let slot = slot_of_room(room);
            if let Some(&deadline) = copy_deadlines.get(&slot).filter(|it| **it > now)
                && !std::mem::replace(&mut is_used[usize::from(slot)], true)
            {
                *check_at = Some(check_at.map_or(deadline, |at| at.min(deadline)));
            }
        }
        self.skips.record_skips(&self.cursor, 0);
        self.cursor = self
            .cursor
            .iter()
            .filter(|(slot, _)| is_used[usize::from(*slot)])
            .collect();
        self.copy_record_position_to_cursor();
    }

    /// Puts back the dropped slots of the rooms that a connected socket is rejoining. The next
    /// write notes that the client's last cursor stands for the result.
    pub(crate) fn restore_rejoined_slots(&mut self, join_log: &JoinLog) {
        let past = join_log.received_ranges_since(0);
        for (room, _) in &past {
            let slot = slot_of_room(room);
            let in_slot = past.iter().filter(|(other, _)| slot_of_room(other) == slot);
            if self.awaits_subscription(room)
                && self.cursor.slot_position(slot).is_none()
                && let Some(position) = in_slot.map(|(_, range)| range.bounds().1).max()
            {
                self.skips.record_skips(&self.cursor, 0);
                self.set_cursor_position(LogOffset { slot, position });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cursor::slot::Position, login::ReceivedRange};

    #[test]
    fn slot_stays_until_no_copy_can_follow() {
        let (mut state, mut log, now) = (RecoveryState::default(), JoinLog::new(0), Instant::now());
        let position = Position {
            seq: 1,
            ..Position::default()
        };
        for room in ["job:1", "job:2"] {
            state.advance_cursor(
                room,
                LogOffset {
                    slot: slot_of_room(room),
                    position,
                },
            );
            log.record_leave(room, 1, ReceivedRange::new(Position::default(), position));
        }
        state.unused_slots.record_copy(slot_of_room("job:2"), now);
        state.drop_unused_slots(&log, now);
        assert!(state.cursor.iter().eq([(slot_of_room("job:2"), position)]));
        state.drop_unused_slots(&log, state.unused_slots.check_at.unwrap());
        assert_eq!(state.cursor.iter().count(), 0);
        assert!(!state.may_have_unused_slots());
    }
}
