//! This node's interest: its set of rooms and the log of changes to it.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use super::{InterestChange, InterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomMap;
use crate::proto::rules::{Rule, Rules};
use crate::proto::wire::{MAX_CHANGES_PER_FRAME, MAX_ROOMS_PER_FRAME};

/// Size limits of interest frames and of the change log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InterestLimits {
    /// Maximum rooms in one snapshot frame.
    pub(crate) rooms_per_frame: usize,
    /// Maximum changes in one delta frame.
    pub(crate) changes_per_frame: usize,
    /// Maximum changes retained for lagging links. A link that lags further gets a new snapshot.
    pub(crate) max_log_len: usize,
}

impl InterestLimits {
    /// Frames of about 32 KiB, and a change log of 4 MiB.
    pub(crate) const DEFAULT: Self = Self {
        rooms_per_frame: MAX_ROOMS_PER_FRAME,
        changes_per_frame: MAX_CHANGES_PER_FRAME,
        max_log_len: 1 << 18,
    };
    /// Limits so small that tests reach all of them with a few rooms.
    #[cfg(test)]
    pub(crate) const SMALL: Self = Self {
        rooms_per_frame: 3,
        changes_per_frame: 3,
        max_log_len: 12,
    };
}

/// The rooms that this node announces to its peers.
#[derive(Debug)]
pub(crate) struct LocalInterest {
    linger_ms: u64,
    limits: InterestLimits,
    rooms: RoomMap<AnnouncedRoom>,
    summary: InterestSummary,
    /// The latest changes. The last one has the sequence number of `summary`.
    log: VecDeque<InterestChange>,
    /// Rooms without members, with the time to check them again. Each room appears at most once.
    idle: VecDeque<(u64, RoomKey)>,
    /// The latest snapshot with its sequence number, alive while some link is still sending it.
    snapshot: (u64, Weak<[RoomKey]>),
    rules: Rules,
}

/// State of one announced room key.
#[derive(Debug)]
struct AnnouncedRoom {
    /// Number of rooms with this key that have members; 0 while the key lingers.
    ref_count: u32,
    /// Sequence number of the change that announced the room.
    seq: u64,
    /// Time until which the room stays announced without members.
    idle_until_ms: u64,
    /// Whether the room is in the `idle` queue.
    is_queued: bool,
}

impl LocalInterest {
    pub(crate) fn new(linger_ms: u64, limits: InterestLimits, rules: Rules) -> Self {
        Self {
            linger_ms,
            limits,
            rooms: RoomMap::default(),
            summary: InterestSummary::default(),
            log: VecDeque::new(),
            idle: VecDeque::new(),
            snapshot: (0, Weak::<[RoomKey; 0]>::new()),
            rules,
        }
    }

    /// Returns the current sequence number and digest.
    pub(crate) fn summary(&self) -> InterestSummary {
        self.summary
    }

    pub(crate) fn limits(&self) -> InterestLimits {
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
    pub(crate) fn join(&mut self, room: RoomKey) -> u64 {
        if let Some(entry) = self.rooms.get_mut(&room) {
            entry.ref_count += 1;
            return entry.seq;
        }
        self.record(InterestChange::Join(room));
        let seq = self.summary.seq;
        let entry = AnnouncedRoom {
            ref_count: 1,
            seq,
            idle_until_ms: 0,
            is_queued: false,
        };
        self.rooms.insert(room, entry);
        seq
    }

    /// Records that a room has no members left. It stays announced for the linger time, in case a
    /// member returns.
    pub(crate) fn leave(&mut self, room: RoomKey, now_ms: u64) {
        let Some(entry) = self.rooms.get_mut(&room) else {
            return;
        };
        entry.ref_count = entry.ref_count.saturating_sub(1);
        if entry.ref_count > 0 {
            return;
        }
        entry.idle_until_ms = now_ms + self.linger_ms;
        if !entry.is_queued {
            entry.is_queued = true;
            self.idle.push_back((entry.idle_until_ms, room));
        }
    }

    /// Announces the leave of rooms whose linger time is over. Returns whether there were any.
    ///
    /// A room that was rejoined and left again meanwhile is queued once more, behind the others, so
    /// it may stay for up to twice the linger time.
    pub(crate) fn expire(&mut self, now_ms: u64) -> bool {
        let before = self.summary.seq;
        while let Some((due_ms, room)) = self.idle.front().copied()
            && due_ms <= now_ms
        {
            self.idle.pop_front();
            let Some(entry) = self.rooms.get_mut(&room) else {
                continue;
            };
            if entry.ref_count > 0 && self.rules.is_enabled(Rule::CancelLinger) {
                entry.is_queued = false;
            } else if entry.idle_until_ms > now_ms {
                self.idle.push_back((entry.idle_until_ms, room));
            } else {
                self.rooms.remove(&room);
                self.record(InterestChange::Leave(room));
            }
        }
        self.summary.seq != before
    }

    /// Returns the time at which the next lingering room may expire.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        Some(self.idle.front()?.0)
    }

    /// Returns up to `limit` changes after `seq`, or `None` if the log no longer reaches back that
    /// far.
    pub(crate) fn changes_after(&self, seq: u64, limit: usize) -> Option<Vec<InterestChange>> {
        let log_start_seq = self.summary.seq - self.log.len() as u64;
        let skip = usize::try_from(seq.checked_sub(log_start_seq)?).ok()?;
        Some(self.log.iter().skip(skip).take(limit).copied().collect())
    }

    /// Returns all rooms as of the last change. Links that come up together share one copy.
    pub(crate) fn snapshot(&mut self) -> Arc<[RoomKey]> {
        match self.snapshot.1.upgrade() {
            Some(rooms) if self.snapshot.0 == self.summary.seq => rooms,
            _ => {
                let rooms: Arc<[RoomKey]> = self.rooms.keys().copied().collect();
                self.snapshot = (self.summary.seq, Arc::downgrade(&rooms));
                rooms
            }
        }
    }

    /// Drops the changes up to `sent_seq`, which every link has sent.
    pub(crate) fn trim(&mut self, sent_seq: u64) {
        let retained =
            usize::try_from(self.summary.seq.saturating_sub(sent_seq)).unwrap_or(usize::MAX);
        self.log.drain(..self.log.len().saturating_sub(retained));
        // Release the memory after a burst.
        if self.log.len() < self.log.capacity() / 8 {
            self.log.shrink_to(self.log.len() * 2);
        }
    }

    fn record(&mut self, change: InterestChange) {
        self.summary = self.summary.applying(change);
        if self.log.len() == self.limits.max_log_len {
            self.log.pop_front();
        }
        self.log.push_back(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: RoomKey = RoomKey(7);

    fn own() -> LocalInterest {
        LocalInterest::new(10, InterestLimits::SMALL, Rules::default())
    }

    #[test]
    fn colliding_rooms_are_reference_counted() {
        let mut own = own();
        assert_eq!((own.join(ROOM), own.join(ROOM)), (1, 1));
        own.leave(ROOM, 0);
        assert!(!own.expire(100), "the other room is still wanted");
        own.leave(ROOM, 100);
        assert!(own.expire(110));
        assert_eq!(own.summary(), InterestSummary { seq: 2, digest: 0 });
    }

    #[test]
    fn rejoin_within_linger_announces_nothing() {
        let mut own = own();
        own.join(ROOM);
        own.leave(ROOM, 0);
        assert!(!own.expire(9));
        assert_eq!(own.join(ROOM), 1);
        assert!(!own.expire(10));
        own.leave(ROOM, 11);
        assert!(!own.expire(20) && own.expire(21));
        assert_eq!(own.join(ROOM), 3);
    }

    #[test]
    fn flapping_does_not_fill_the_queue() {
        let mut own = own();
        for now_ms in 0..1000 {
            own.join(ROOM);
            own.leave(ROOM, now_ms);
            own.expire(now_ms);
        }
        assert_eq!((own.idle.len(), own.summary().seq), (1, 1));
        assert!(own.expire(2000) && own.idle.is_empty());
    }

    #[test]
    fn leaving_unjoined_room_is_ignored() {
        let mut own = own();
        own.leave(ROOM, 0);
        own.join(ROOM);
        own.leave(ROOM, 0);
        own.leave(ROOM, 5);
        assert!(own.expire(30));
        assert_eq!((own.len(), own.summary().seq), (0, 2));
    }

    #[test]
    fn change_log_is_trimmed_and_bounded() {
        let mut own = own();
        for room in 0..5 {
            own.join(RoomKey(room));
        }
        own.trim(2);
        assert_eq!(own.changes_after(1, 9), None);
        let changes = own.changes_after(2, 2).unwrap();
        assert_eq!(
            changes,
            [
                InterestChange::Join(RoomKey(2)),
                InterestChange::Join(RoomKey(3))
            ]
        );
        assert_eq!(own.changes_after(5, 9), Some(Vec::new()));
        own.trim(5);
        assert_eq!(own.changes_after(5, 9), Some(Vec::new()));
        for room in 5..6 + InterestLimits::SMALL.max_log_len as u64 {
            own.join(RoomKey(room));
        }
        assert_eq!(own.log.len(), InterestLimits::SMALL.max_log_len);
        assert_eq!(own.changes_after(5, 9), None);
    }

    #[test]
    fn links_share_a_snapshot_until_something_changes() {
        let mut own = own();
        own.join(ROOM);
        let first = own.snapshot();
        assert!(Arc::ptr_eq(&first, &own.snapshot()));
        own.join(RoomKey(8));
        assert_eq!((first.len(), own.snapshot().len()), (1, 2));
    }
}
