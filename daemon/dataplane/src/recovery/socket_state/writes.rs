//! The writes of a socket's record, of which one is in flight at a time.

use std::time::Duration;

use tidings_history::RecordWriteReceipt;

use super::{RecoveryRecordDraft, RecoveryState};

/// Number of retries of a record write that nobody waits for. Each attempt times out after 3 s, so
/// together they outlast the ten seconds that the cluster may need to relay around a failed link.
const MAX_RECORD_WRITE_RETRIES: u8 = 3;

/// Each retry waits this much longer than the last. A node with a failing disk rejects writes at
/// once, for the second that it takes to withdraw from its slots.
const RECORD_WRITE_BACKOFF: Duration = Duration::from_millis(500);

impl RecoveryState {
    pub(crate) fn is_reading_missed_events(&self) -> bool {
        self.is_reading_missed_events
    }

    /// Returns the version of the last write that has started or is scheduled.
    pub(crate) fn last_scheduled_version(&self) -> u64 {
        let started = self.recovery_record.as_ref().map_or(0, |it| it.version);
        started + u64::from(self.needs_record_rewrite)
    }

    /// Returns whether there is no feed to start and no record to write.
    pub(crate) fn has_nothing_to_commit(&self) -> bool {
        self.recovery_record.is_none() && self.rooms_awaiting_subscription.is_empty()
    }

    /// Returns whether a write or a replay read is in flight.
    pub(crate) fn is_record_io_in_flight(&self) -> bool {
        self.is_record_io_in_flight
    }

    /// Starts a write and returns `true`, or, if one is in flight, schedules another and returns
    /// `false`.
    pub(crate) fn try_begin_record_write(&mut self) -> bool {
        if self.is_record_io_in_flight {
            self.needs_record_rewrite = true;
            return false;
        }
        self.is_record_io_in_flight = true;
        if let Some(record) = &mut self.recovery_record {
            record.version += 1;
        }
        self.rooms_left_in_pending_write
            .clone_from(&self.rooms_being_left);
        true
    }

    /// Blocks writes while missed events are being read. One follows if `needs_rewrite`.
    pub(crate) fn begin_reading_missed_events(&mut self, needs_rewrite: bool) {
        self.is_record_io_in_flight = true;
        self.is_reading_missed_events = true;
        self.needs_record_rewrite |= needs_rewrite;
    }

    /// Builds the record to write from `encoded_socket` and the started feeds, omitting rooms that
    /// are being left.
    pub(crate) fn build_record_draft(
        &self,
        encoded_socket: Vec<u8>,
    ) -> Option<RecoveryRecordDraft> {
        let feeds = self.room_subscriptions.iter();
        let feeds = feeds.filter(|(room, _)| !self.is_leaving_room(room));
        Some(RecoveryRecordDraft {
            record: self.recovery_record.clone()?,
            start_position_by_room: feeds
                .map(|(_, feed)| feed.to_recovery_record_entry())
                .collect(),
            encoded_socket,
        })
    }

    /// Returns the rooms that get a position in the record that is being built, in ascending order.
    pub(crate) fn recorded_rooms(&self) -> Vec<&str> {
        let feeds = self.room_subscriptions.iter().map(|(room, _)| room);
        let staying = feeds.filter(|room| !self.is_leaving_room(room));
        let mut rooms: Vec<_> = staying
            .chain(self.rooms_awaiting_subscription.keys())
            .map(|room| &**room)
            .collect();
        rooms.sort();
        rooms.dedup();
        rooms
    }

    /// Finishes a write. Returns whether another must follow, and the omitted rooms that were not
    /// rejoined and can now be left.
    pub(crate) fn end_record_write(&mut self) -> (bool, Vec<String>) {
        self.is_record_io_in_flight = false;
        self.is_reading_missed_events = false;
        let leaving_in_write = std::mem::take(&mut self.rooms_left_in_pending_write).into_iter();
        let left = leaving_in_write
            .filter(|room| self.rooms_being_left.remove(room))
            .collect();
        (std::mem::take(&mut self.needs_record_rewrite), left)
    }

    /// Returns whether an acknowledgement or a request waits for a write.
    pub(crate) fn is_record_write_awaited(&self) -> bool {
        !self.frames_awaiting_commit.is_empty() || !self.record_write_waiters.is_empty()
    }

    /// Counts a retry of a failed write. Returns `false` if the retries are used up, or if an
    /// acknowledgement or a request waits for the write and would be delayed further.
    pub(crate) fn try_retry_record_write(&mut self) -> bool {
        let may_retry =
            self.record_write_retries < MAX_RECORD_WRITE_RETRIES && !self.is_record_write_awaited();
        self.record_write_retries += u8::from(may_retry);
        may_retry
    }

    /// Returns the delay before the next write, if that is a retry.
    pub(crate) fn record_write_backoff(&self) -> Option<Duration> {
        let retries = u32::from(self.record_write_retries);
        (retries > 0).then(|| RECORD_WRITE_BACKOFF * retries)
    }

    /// Records the position of a committed write.
    pub(crate) fn on_record_committed(&mut self, written: RecordWriteReceipt) {
        self.record_write_retries = 0;
        if let Some(record) = &mut self.recovery_record {
            record.taken_over.get_or_insert(written.log_position);
            record.last_write_position = Some(written.log_position);
            record.is_quorum_committed = written.quorum_committed;
            record.may_have_reached_quorum |= written.quorum_committed;
        }
        self.copy_record_position_to_cursor();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::cursor::slot::Position;

    fn count_retries(state: &mut RecoveryState) -> usize {
        (0..100).filter(|_| state.try_retry_record_write()).count()
    }

    #[test]
    fn retries_are_limited_until_a_write_is_committed() {
        let mut state = RecoveryState::default();
        assert_eq!(count_retries(&mut state), 3);
        state.on_record_committed(RecordWriteReceipt {
            log_position: Position::default(),
            quorum_committed: true,
        });
        assert_eq!(count_retries(&mut state), 3);
    }

    #[test]
    fn awaited_write_is_not_retried() {
        let mut state = RecoveryState::default();
        state.record_write_waiters.push(oneshot::channel().0);
        assert_eq!(count_retries(&mut state), 0);
    }
}
