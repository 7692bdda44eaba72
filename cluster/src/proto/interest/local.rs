//! The set of rooms in which this node has members (its *interest*), and the log of changes to it.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use super::{RoomInterestChange, RoomInterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomMap;
use crate::proto::rules::{EnabledRules, Rule};
use crate::proto::wire::{MAX_CHANGES_PER_FRAME, MAX_ROOMS_PER_FRAME};

/// Number of times per retention time that empty rooms expire. Nothing waits for a withdrawal, and
/// each announcement costs a round trip to every peer, so withdrawals are sent together.
const EXPIRY_STEPS: u64 = 10;

/// Size limits of the frames that announce this node's rooms, and of the log of room changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoomAnnouncementLimits {
    /// Maximum rooms in one snapshot frame.
    pub(crate) max_rooms_per_frame: usize,
    /// Maximum changes in one delta frame.
    pub(crate) max_changes_per_frame: usize,
    /// Maximum changes retained for lagging links. A link that lags further gets a new snapshot.
    pub(crate) max_change_log_len: usize,
}

impl RoomAnnouncementLimits {
    /// Production limits: frames of about 32 KiB, and a change log of 4 MiB.
    pub(crate) const DEFAULT: Self = Self {
        max_rooms_per_frame: MAX_ROOMS_PER_FRAME,
        max_changes_per_frame: MAX_CHANGES_PER_FRAME,
        max_change_log_len: 1 << 18,
    };
    /// Limits so small that tests reach all of them with a few rooms.
    #[cfg(test)]
    pub(crate) const SMALL_FOR_TESTS: Self = Self {
        max_rooms_per_frame: 3,
        max_changes_per_frame: 3,
        max_change_log_len: 12,
    };
}

/// The rooms that this node announces to its peers.
#[derive(Debug)]
pub(crate) struct LocalRoomInterest {
    empty_room_retention_ms: u64,
    limits: RoomAnnouncementLimits,
    rooms: RoomMap<AnnouncedRoom>,
    summary: RoomInterestSummary,
    /// The latest changes. The last one has the sequence number of `summary`.
    change_log: VecDeque<RoomInterestChange>,
    /// Rooms that have no members but are still announced, each with the time to check it again.
    /// Each room appears at most once.
    empty_room_expiry_queue: VecDeque<(u64, RoomKey)>,
    /// The latest snapshot with its sequence number, alive while some link is still sending it.
    snapshot: (u64, Weak<[RoomKey]>),
    enabled_rules: EnabledRules,
}

/// State of one announced room key.
#[derive(Debug)]
struct AnnouncedRoom {
    /// Number of rooms with this key that have members; 0 while an empty room is still announced.
    ref_count: u32,
    /// Sequence number of the change that announced the room.
    join_seq: u64,
    /// Time until which the room stays announced without members.
    retained_until_ms: u64,
    /// Whether the room is in `empty_room_expiry_queue`.
    is_queued_for_expiry: bool,
}

impl LocalRoomInterest {
    pub(crate) fn new(
        empty_room_retention_ms: u64,
        limits: RoomAnnouncementLimits,
        enabled_rules: EnabledRules,
    ) -> Self {
        Self {
            empty_room_retention_ms,
            limits,
            rooms: RoomMap::default(),
            summary: RoomInterestSummary::default(),
            change_log: VecDeque::new(),
            empty_room_expiry_queue: VecDeque::new(),
            snapshot: (0, Weak::<[RoomKey; 0]>::new()),
            enabled_rules,
        }
    }

    /// Returns the current sequence number and digest.
    pub(crate) fn summary(&self) -> RoomInterestSummary {
        self.summary
    }

    pub(crate) fn limits(&self) -> RoomAnnouncementLimits {
        self.limits
    }

    #[cfg(test)]
    pub(crate) fn rooms(&self) -> std::collections::BTreeSet<RoomKey> {
        self.rooms.keys().copied().collect()
    }

    /// Returns the number of announced rooms.
    pub(crate) fn len(&self) -> usize {
        self.rooms.len()
    }

    /// Records that a room has members. Returns the sequence number of the change that announced
    /// it.
    pub(crate) fn join_room(&mut self, room: RoomKey) -> u64 {
        if let Some(entry) = self.rooms.get_mut(&room) {
            entry.ref_count += 1;
            return entry.join_seq;
        }
        self.record_change(RoomInterestChange::Join(room));
        let join_seq = self.summary.last_change_seq;
        let entry = AnnouncedRoom {
            ref_count: 1,
            join_seq,
            retained_until_ms: 0,
            is_queued_for_expiry: false,
        };
        self.rooms.insert(room, entry);
        join_seq
    }

    /// Records that a room has no members left. It stays announced for at least
    /// `empty_room_retention_ms`, in case a member returns.
    pub(crate) fn leave_room(&mut self, room: RoomKey, now_ms: u64) {
        let Some(entry) = self.rooms.get_mut(&room) else {
            return;
        };
        entry.ref_count = entry.ref_count.saturating_sub(1);
        if entry.ref_count > 0 {
            return;
        }
        let step_ms = (self.empty_room_retention_ms / EXPIRY_STEPS).max(1);
        entry.retained_until_ms = (now_ms + self.empty_room_retention_ms).next_multiple_of(step_ms);
        if !entry.is_queued_for_expiry {
            entry.is_queued_for_expiry = true;
            self.empty_room_expiry_queue
                .push_back((entry.retained_until_ms, room));
        }
    }

    /// Withdraws the rooms that have been empty for the retention time.
    ///
    /// A room that was rejoined and left again meanwhile is queued once more, behind the others, so
    /// it may stay for about twice the retention time.
    pub(crate) fn expire_empty_rooms(&mut self, now_ms: u64) {
        while let Some((due_ms, room)) = self.empty_room_expiry_queue.front().copied()
            && due_ms <= now_ms
        {
            self.empty_room_expiry_queue.pop_front();
            let Some(entry) = self.rooms.get_mut(&room) else {
                continue;
            };
            if entry.ref_count > 0 && self.enabled_rules.is_enabled(Rule::RejoinCancelsRoomExpiry) {
                entry.is_queued_for_expiry = false;
            } else if entry.retained_until_ms > now_ms {
                self.empty_room_expiry_queue
                    .push_back((entry.retained_until_ms, room));
            } else {
                self.rooms.remove(&room);
                self.record_change(RoomInterestChange::Leave(room));
            }
        }
    }

    /// Returns the earliest time at which an empty room may stop being announced.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        Some(self.empty_room_expiry_queue.front()?.0)
    }

    /// Returns up to `limit` changes after `seq`, or `None` if the log no longer reaches back that
    /// far.
    pub(crate) fn changes_after(&self, seq: u64, limit: usize) -> Option<Vec<RoomInterestChange>> {
        let log_start_seq = self.summary.last_change_seq - self.change_log.len() as u64;
        let skip = usize::try_from(seq.checked_sub(log_start_seq)?).ok()?;
        Some(
            self.change_log
                .iter()
                .skip(skip)
                .take(limit)
                .copied()
                .collect(),
        )
    }

    /// Returns all rooms as of the last change. Links that come up together share one copy.
    pub(crate) fn snapshot(&mut self) -> Arc<[RoomKey]> {
        match self.snapshot.1.upgrade() {
            Some(rooms) if self.snapshot.0 == self.summary.last_change_seq => rooms,
            _ => {
                let rooms: Arc<[RoomKey]> = self.rooms.keys().copied().collect();
                self.snapshot = (self.summary.last_change_seq, Arc::downgrade(&rooms));
                rooms
            }
        }
    }

    /// Drops the logged room changes up to `sent_seq`, which every link has sent.
    pub(crate) fn trim_change_log(&mut self, sent_seq: u64) {
        let retained = usize::try_from(self.summary.last_change_seq.saturating_sub(sent_seq))
            .unwrap_or(usize::MAX);
        self.change_log
            .drain(..self.change_log.len().saturating_sub(retained));
        // Release the memory after a burst.
        if self.change_log.len() < self.change_log.capacity() / 8 {
            self.change_log.shrink_to(self.change_log.len() * 2);
        }
    }

    fn record_change(&mut self, change: RoomInterestChange) {
        self.summary = self.summary.with_change(change);
        if self.change_log.len() == self.limits.max_change_log_len {
            self.change_log.pop_front();
        }
        self.change_log.push_back(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: RoomKey = RoomKey(7);

    fn new_local_interest() -> LocalRoomInterest {
        LocalRoomInterest::new(
            10,
            RoomAnnouncementLimits::SMALL_FOR_TESTS,
            EnabledRules::default(),
        )
    }

    fn withdraws_at(own: &mut LocalRoomInterest, now_ms: u64) -> bool {
        let before = own.summary();
        own.expire_empty_rooms(now_ms);
        own.summary() != before
    }

    #[test]
    fn colliding_rooms_are_reference_counted() {
        let mut own = new_local_interest();
        assert_eq!((own.join_room(ROOM), own.join_room(ROOM)), (1, 1));
        own.leave_room(ROOM, 0);
        assert!(
            !withdraws_at(&mut own, 100),
            "the other room is still wanted"
        );
        own.leave_room(ROOM, 100);
        assert!(withdraws_at(&mut own, 110));
        assert_eq!(
            own.summary(),
            RoomInterestSummary {
                last_change_seq: 2,
                room_set_digest: 0
            }
        );
    }

    #[test]
    fn rejoin_within_retention_announces_nothing() {
        let mut own = new_local_interest();
        own.join_room(ROOM);
        own.leave_room(ROOM, 0);
        assert!(!withdraws_at(&mut own, 9));
        assert_eq!(own.join_room(ROOM), 1);
        assert!(!withdraws_at(&mut own, 10));
        own.leave_room(ROOM, 11);
        assert!(!withdraws_at(&mut own, 20) && withdraws_at(&mut own, 21));
        assert_eq!(own.join_room(ROOM), 3);
    }

    #[test]
    fn steady_departures_are_withdrawn_in_batches() {
        let limits = RoomAnnouncementLimits::DEFAULT;
        let mut own = LocalRoomInterest::new(10_000, limits, EnabledRules::default());
        for now_ms in 1..=3000 {
            own.join_room(RoomKey(now_ms));
            own.leave_room(RoomKey(now_ms), now_ms);
        }
        let mut batches = Vec::new();
        while let Some(now_ms) = own.next_expiry_ms() {
            own.expire_empty_rooms(now_ms);
            batches.push((now_ms, own.len()));
        }
        assert_eq!(batches, [(11_000, 2000), (12_000, 1000), (13_000, 0)]);
    }

    #[test]
    fn repeated_join_and_leave_queues_room_expiry_once() {
        let mut own = new_local_interest();
        for now_ms in 0..1000 {
            own.join_room(ROOM);
            own.leave_room(ROOM, now_ms);
            own.expire_empty_rooms(now_ms);
        }
        assert_eq!(
            (
                own.empty_room_expiry_queue.len(),
                own.summary().last_change_seq
            ),
            (1, 1)
        );
        assert!(withdraws_at(&mut own, 2000) && own.empty_room_expiry_queue.is_empty());
    }

    #[test]
    fn leaving_unjoined_room_is_ignored() {
        let mut own = new_local_interest();
        own.leave_room(ROOM, 0);
        own.join_room(ROOM);
        own.leave_room(ROOM, 0);
        own.leave_room(ROOM, 5);
        assert!(withdraws_at(&mut own, 30));
        assert_eq!((own.len(), own.summary().last_change_seq), (0, 2));
    }

    #[test]
    fn change_log_is_trimmed_and_bounded() {
        let mut own = new_local_interest();
        for room in 0..5 {
            own.join_room(RoomKey(room));
        }
        own.trim_change_log(2);
        assert_eq!(own.changes_after(1, 9), None);
        let changes = own.changes_after(2, 2).unwrap();
        assert_eq!(
            changes,
            [
                RoomInterestChange::Join(RoomKey(2)),
                RoomInterestChange::Join(RoomKey(3))
            ]
        );
        assert_eq!(own.changes_after(5, 9), Some(Vec::new()));
        own.trim_change_log(5);
        assert_eq!(own.changes_after(5, 9), Some(Vec::new()));
        for room in 5..6 + RoomAnnouncementLimits::SMALL_FOR_TESTS.max_change_log_len as u64 {
            own.join_room(RoomKey(room));
        }
        assert_eq!(
            own.change_log.len(),
            RoomAnnouncementLimits::SMALL_FOR_TESTS.max_change_log_len
        );
        assert_eq!(own.changes_after(5, 9), None);
    }

    #[test]
    fn links_share_a_snapshot_until_something_changes() {
        let mut own = new_local_interest();
        own.join_room(ROOM);
        let first = own.snapshot();
        assert!(Arc::ptr_eq(&first, &own.snapshot()));
        own.join_room(RoomKey(8));
        assert_eq!((first.len(), own.snapshot().len()), (1, 2));
    }
}
