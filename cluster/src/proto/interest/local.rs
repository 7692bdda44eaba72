//! The rooms that this node wants, and how they changed.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use super::{InterestChange, InterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomMap;
use crate::proto::rules::{Rule, Rules};
use crate::proto::wire::{MAX_CHANGES_PER_FRAME, MAX_ROOMS_PER_FRAME};

/// How much there may be of what at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InterestLimits {
    /// Rooms in one frame of a snapshot.
    pub(crate) rooms_per_frame: usize,
    /// Changes in one delta.
    pub(crate) changes_per_frame: usize,
    /// Changes that are kept for links that have not been told of them. A link that lags further
    /// behind gets a new snapshot.
    pub(crate) max_log_len: usize,
}

impl InterestLimits {
    /// Frames of some 32 KiB, and 4 MiB of changes.
    pub(crate) const DEFAULT: Self = Self {
        rooms_per_frame: MAX_ROOMS_PER_FRAME,
        changes_per_frame: MAX_CHANGES_PER_FRAME,
        max_log_len: 1 << 18,
    };
    /// So small that a few rooms reach every limit.
    #[cfg(test)]
    pub(crate) const SMALL: Self = Self {
        rooms_per_frame: 3,
        changes_per_frame: 3,
        max_log_len: 12,
    };
}

/// This node's rooms.
#[derive(Debug)]
pub(crate) struct LocalInterest {
    linger_ms: u64,
    limits: InterestLimits,
    rooms: RoomMap<AnnouncedRoom>,
    summary: InterestSummary,
    /// The latest changes; the last has the mark's number.
    log: VecDeque<InterestChange>,
    /// Rooms that nobody is in, and when to look at them again. Each is here at most once.
    idle: VecDeque<(u64, RoomKey)>,
    /// All rooms as of a change, as long as some link still sends it.
    snapshot: (u64, Weak<[RoomKey]>),
    rules: Rules,
}

/// A room that is announced.
#[derive(Debug)]
struct AnnouncedRoom {
    /// Rooms of this key that have members; 0 while it lingers.
    ref_count: u32,
    /// The number of the change that announced it.
    seq: u64,
    /// Until when it stays announced though nobody is in it.
    idle_until_ms: u64,
    /// Whether it is in the queue of idle rooms.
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

    /// The number of the last change and the digest after it.
    pub(crate) fn summary(&self) -> InterestSummary {
        self.summary
    }

    /// How much there may be at once.
    pub(crate) fn limits(&self) -> InterestLimits {
        self.limits
    }

    /// All rooms.
    #[cfg(test)]
    pub(crate) fn rooms(&self) -> std::collections::BTreeSet<RoomKey> {
        self.rooms.keys().copied().collect()
    }

    /// How many rooms are announced.
    pub(crate) fn len(&self) -> usize {
        self.rooms.len()
    }

    /// A room has members; returns the number of the change that announced it.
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

    /// A room has no members any more. It stays announced for the linger, for it may come back.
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

    /// Announces as gone what has lingered long enough; true if anything has.
    ///
    /// A room that came back and left again meanwhile is queued once more, behind the others: it
    /// may stay for up to twice the linger.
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

    /// When next a room may have lingered long enough.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        Some(self.idle.front()?.0)
    }

    /// Up to so many changes after a number; none if they are not kept any more.
    pub(crate) fn changes_after(&self, seq: u64, limit: usize) -> Option<Vec<InterestChange>> {
        let log_start_seq = self.summary.seq - self.log.len() as u64;
        let skip = usize::try_from(seq.checked_sub(log_start_seq)?).ok()?;
        Some(self.log.iter().skip(skip).take(limit).copied().collect())
    }

    /// All rooms as of the last change. Links that come up together share one copy.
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

    /// Drops the changes up to a number: every link has been told.
    pub(crate) fn trim(&mut self, sent_seq: u64) {
        let retained =
            usize::try_from(self.summary.seq.saturating_sub(sent_seq)).unwrap_or(usize::MAX);
        self.log.drain(..self.log.len().saturating_sub(retained));
        // What one storm needed is not held for ever.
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
