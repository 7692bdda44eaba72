//! Replicates the set of rooms in which this node has members over one outbound link.

use std::sync::Arc;

use super::local::LocalRoomInterest;
use crate::proto::{ControlFrame, RoomKey};

/// Produces the frames that tell one peer this node's rooms: a snapshot, followed by deltas. Frames
/// are pulled, so a slow link gets larger batches.
#[derive(Debug)]
pub(crate) struct RoomInterestFeed(FeedState);

#[derive(Debug)]
enum FeedState {
    /// A snapshot must be sent.
    SnapshotDue,
    /// A snapshot is being sent.
    SendingSnapshot {
        rooms: Arc<[RoomKey]>,
        sent_room_count: usize,
        seq: u64,
    },
    /// All changes up to this sequence number have been sent.
    SentUpToSeq(u64),
}

impl RoomInterestFeed {
    /// Creates the feed of a new link, which starts with a snapshot.
    pub(crate) fn new() -> Self {
        Self(FeedState::SnapshotDue)
    }

    /// Restarts the feed with a new snapshot.
    pub(crate) fn restart(&mut self) {
        self.0 = FeedState::SnapshotDue;
    }

    /// Returns whether a snapshot, or a change up to `released_seq`, has yet to be sent.
    pub(crate) fn has_pending_frame(&self, released_seq: u64) -> bool {
        !matches!(self.0, FeedState::SentUpToSeq(seq) if seq >= released_seq)
    }

    /// Returns the sequence number up to which this link no longer needs the change log.
    pub(crate) fn last_sent_change_seq(&self, local: &LocalRoomInterest) -> u64 {
        match self.0 {
            FeedState::SnapshotDue => local.summary().last_change_seq,
            FeedState::SendingSnapshot { seq, .. } | FeedState::SentUpToSeq(seq) => seq,
        }
    }

    /// Returns the next frame to send, if any.
    pub(crate) fn next_frame(&mut self, local: &mut LocalRoomInterest) -> Option<ControlFrame> {
        if let FeedState::SentUpToSeq(base_seq) = self.0 {
            if base_seq == local.summary().last_change_seq {
                return None;
            }
            if let Some(changes) =
                local.changes_after(base_seq, local.limits().max_changes_per_frame)
            {
                self.0 = FeedState::SentUpToSeq(base_seq + changes.len() as u64);
                return Some(ControlFrame::RoomDelta { base_seq, changes });
            }
            self.0 = FeedState::SnapshotDue;
        }
        if let FeedState::SnapshotDue = self.0 {
            self.0 = FeedState::SendingSnapshot {
                rooms: local.snapshot(),
                sent_room_count: 0,
                seq: local.summary().last_change_seq,
            };
        }
        let FeedState::SendingSnapshot {
            rooms,
            sent_room_count,
            seq,
        } = &mut self.0
        else {
            return None;
        };
        let last_change_seq = *seq;
        let part = &rooms[*sent_room_count
            ..rooms
                .len()
                .min(*sent_room_count + local.limits().max_rooms_per_frame)];
        let is_first_part = *sent_room_count == 0;
        *sent_room_count += part.len();
        let is_last_part = *sent_room_count == rooms.len();
        let frame = ControlFrame::RoomSnapshot {
            last_change_seq,
            total_room_count: u32::try_from(rooms.len()).unwrap_or(u32::MAX),
            is_first_part,
            is_last_part,
            rooms: part.to_vec(),
        };
        if is_last_part {
            self.0 = FeedState::SentUpToSeq(last_change_seq);
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::RoomInterestChange;
    use crate::proto::interest::local::RoomAnnouncementLimits;
    use crate::proto::rules::EnabledRules;

    fn local_interest_with_rooms(rooms: u64) -> LocalRoomInterest {
        let mut local = LocalRoomInterest::new(
            10,
            RoomAnnouncementLimits::SMALL_FOR_TESTS,
            EnabledRules::default(),
        );
        (0..rooms).for_each(|room| {
            local.join_room(RoomKey(room));
        });
        local
    }

    #[test]
    fn empty_snapshot_is_one_frame() {
        let (mut local, mut feed) = (local_interest_with_rooms(0), RoomInterestFeed::new());
        let frame = feed.next_frame(&mut local);
        let expected = ControlFrame::RoomSnapshot {
            last_change_seq: 0,
            total_room_count: 0,
            is_first_part: true,
            is_last_part: true,
            rooms: Vec::new(),
        };
        assert_eq!(frame, Some(expected));
        assert_eq!(feed.next_frame(&mut local), None);
    }

    #[test]
    fn snapshot_ignores_concurrent_changes() {
        let (mut local, mut feed) = (
            local_interest_with_rooms(
                RoomAnnouncementLimits::SMALL_FOR_TESTS.max_rooms_per_frame as u64 + 1,
            ),
            RoomInterestFeed::new(),
        );
        let first = feed.next_frame(&mut local);
        local.join_room(RoomKey(u64::MAX));
        let last = feed.next_frame(&mut local);
        let part = |frame| match frame {
            Some(ControlFrame::RoomSnapshot {
                last_change_seq,
                is_first_part,
                is_last_part,
                rooms,
                ..
            }) => (last_change_seq, is_first_part, is_last_part, rooms.len()),
            other => panic!("{other:?}"),
        };
        let seq = RoomAnnouncementLimits::SMALL_FOR_TESTS.max_rooms_per_frame as u64 + 1;
        assert_eq!(
            part(first),
            (
                seq,
                true,
                false,
                RoomAnnouncementLimits::SMALL_FOR_TESTS.max_rooms_per_frame
            )
        );
        assert_eq!(part(last), (seq, false, true, 1));
        let changes = vec![RoomInterestChange::Join(RoomKey(u64::MAX))];
        assert_eq!(
            feed.next_frame(&mut local),
            Some(ControlFrame::RoomDelta {
                base_seq: seq,
                changes
            })
        );
        assert!(!feed.has_pending_frame(seq + 1));
    }

    #[test]
    fn lagging_link_gets_a_snapshot() {
        let (mut local, mut feed) = (local_interest_with_rooms(0), RoomInterestFeed::new());
        feed.next_frame(&mut local);
        for room in 0..=RoomAnnouncementLimits::SMALL_FOR_TESTS.max_change_log_len as u64 {
            local.join_room(RoomKey(room));
        }
        let frame = feed.next_frame(&mut local);
        assert!(
            matches!(
                frame,
                Some(ControlFrame::RoomSnapshot {
                    is_first_part: true,
                    ..
                })
            ),
            "{frame:?}"
        );
    }
}
