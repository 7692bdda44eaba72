//! Replicates this node's interest over one outbound link.

use std::sync::Arc;

use super::local::LocalInterest;
use crate::proto::{ControlFrame, RoomKey};

/// Produces a snapshot followed by deltas. Frames are pulled, so a slow link gets larger batches.
#[derive(Debug)]
pub(crate) struct InterestFeed(FeedState);

#[derive(Debug)]
enum FeedState {
    /// A snapshot must be sent.
    SnapshotDue,
    /// A snapshot is being sent.
    Snapshot {
        rooms: Arc<[RoomKey]>,
        sent: usize,
        seq: u64,
    },
    /// All changes up to this sequence number have been sent.
    SentUpTo(u64),
}

impl InterestFeed {
    /// Creates the feed of a new link, which starts with a snapshot.
    pub(crate) fn new() -> Self {
        Self(FeedState::SnapshotDue)
    }

    /// Restarts the feed with a new snapshot.
    pub(crate) fn restart(&mut self) {
        self.0 = FeedState::SnapshotDue;
    }

    /// Returns whether there is a frame to send.
    pub(crate) fn has_pending(&self, local: &LocalInterest) -> bool {
        !matches!(self.0, FeedState::SentUpTo(seq) if seq == local.summary().seq)
    }

    /// Returns the sequence number up to which this link no longer needs the change log.
    pub(crate) fn sent_seq(&self, local: &LocalInterest) -> u64 {
        match self.0 {
            FeedState::SnapshotDue => local.summary().seq,
            FeedState::Snapshot { seq, .. } | FeedState::SentUpTo(seq) => seq,
        }
    }

    /// Returns the next frame to send, if any.
    pub(crate) fn next_frame(&mut self, local: &mut LocalInterest) -> Option<ControlFrame> {
        if let FeedState::SentUpTo(from) = self.0 {
            if from == local.summary().seq {
                return None;
            }
            if let Some(changes) = local.changes_after(from, local.limits().changes_per_frame) {
                self.0 = FeedState::SentUpTo(from + changes.len() as u64);
                return Some(ControlFrame::Delta { from, changes });
            }
            self.0 = FeedState::SnapshotDue;
        }
        if let FeedState::SnapshotDue = self.0 {
            self.0 = FeedState::Snapshot {
                rooms: local.snapshot(),
                sent: 0,
                seq: local.summary().seq,
            };
        }
        let FeedState::Snapshot { rooms, sent, seq } = &mut self.0 else {
            return None;
        };
        let seq = *seq;
        let part = &rooms[*sent..rooms.len().min(*sent + local.limits().rooms_per_frame)];
        let first = *sent == 0;
        *sent += part.len();
        let last = *sent == rooms.len();
        let frame = ControlFrame::Snapshot {
            seq,
            total: u32::try_from(rooms.len()).unwrap_or(u32::MAX),
            first,
            last,
            rooms: part.to_vec(),
        };
        if last {
            self.0 = FeedState::SentUpTo(seq);
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::InterestChange;
    use crate::proto::interest::local::InterestLimits;
    use crate::proto::rules::Rules;

    fn local_interest(rooms: u64) -> LocalInterest {
        let mut local = LocalInterest::new(10, InterestLimits::SMALL, Rules::default());
        (0..rooms).for_each(|room| {
            local.join(RoomKey(room));
        });
        local
    }

    #[test]
    fn empty_snapshot_is_one_frame() {
        let (mut local, mut feed) = (local_interest(0), InterestFeed::new());
        let frame = feed.next_frame(&mut local);
        let expected = ControlFrame::Snapshot {
            seq: 0,
            total: 0,
            first: true,
            last: true,
            rooms: Vec::new(),
        };
        assert_eq!(frame, Some(expected));
        assert_eq!(feed.next_frame(&mut local), None);
    }

    #[test]
    fn snapshot_ignores_concurrent_changes() {
        let (mut local, mut feed) = (
            local_interest(InterestLimits::SMALL.rooms_per_frame as u64 + 1),
            InterestFeed::new(),
        );
        let first = feed.next_frame(&mut local);
        local.join(RoomKey(u64::MAX));
        let last = feed.next_frame(&mut local);
        let part = |frame| match frame {
            Some(ControlFrame::Snapshot {
                seq,
                first,
                last,
                rooms,
                ..
            }) => (seq, first, last, rooms.len()),
            other => panic!("{other:?}"),
        };
        let seq = InterestLimits::SMALL.rooms_per_frame as u64 + 1;
        assert_eq!(
            part(first),
            (seq, true, false, InterestLimits::SMALL.rooms_per_frame)
        );
        assert_eq!(part(last), (seq, false, true, 1));
        let changes = vec![InterestChange::Join(RoomKey(u64::MAX))];
        assert_eq!(
            feed.next_frame(&mut local),
            Some(ControlFrame::Delta { from: seq, changes })
        );
        assert!(!feed.has_pending(&local));
    }

    #[test]
    fn lagging_link_gets_a_snapshot() {
        let (mut local, mut feed) = (local_interest(0), InterestFeed::new());
        feed.next_frame(&mut local);
        for room in 0..=InterestLimits::SMALL.max_log_len as u64 {
            local.join(RoomKey(room));
        }
        let frame = feed.next_frame(&mut local);
        assert!(
            matches!(frame, Some(ControlFrame::Snapshot { first: true, .. })),
            "{frame:?}"
        );
    }
}
