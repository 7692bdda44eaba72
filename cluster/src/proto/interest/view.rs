//! This node's view of the rooms in which a peer has members, as received on the peer's inbound
//! link. The view is either exact or not used at all.

use super::{RoomInterestChange, RoomInterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomSet;
use crate::proto::rules::{EnabledRules, Rule};

/// Time without progress after which a peer's stream of room changes counts as stalled, if gossip
/// is ahead of it or a snapshot is outstanding.
const STALL_TIMEOUT_MS: u64 = 3000;
/// Minimum time between two snapshot requests.
const MIN_RESYNC_INTERVAL_MS: u64 = 1000;
/// Number of past digests of a peer's rooms that are retained for comparison with gossip, which
/// lags behind the link.
const DIGEST_HISTORY_LEN: usize = 4096;

/// This node's copy of the set of rooms in which a peer has members. Lives as long as one inbound
/// link.
#[derive(Debug, Default)]
pub(crate) struct PeerRoomInterest {
    rooms: RoomSet,
    summary: RoomInterestSummary,
    /// Whether `rooms` is exactly the peer's set as of `summary`. If not, the events of all rooms
    /// are forwarded to the peer.
    is_synced: bool,
    partial_snapshot: Option<PartialSnapshot>,
    digest_history: DigestHistory,
    /// The sequence number and digest of its rooms that the peer gossiped last.
    gossiped_summary: Option<RoomInterestSummary>,
    /// A sequence number that gossip has reported but the link has not delivered, and since when.
    undelivered_seq_and_since_ms: Option<(u64, u64)>,
    /// Time at which the link last delivered something new.
    last_progress_at_ms: u64,
    /// Whether a snapshot must be requested from the peer.
    needs_resync: bool,
    resync_requested_at_ms: Option<u64>,
    enabled_rules: EnabledRules,
}

/// A snapshot whose last part has not arrived yet.
#[derive(Clone, Debug)]
struct PartialSnapshot {
    seq: u64,
    total_room_count: u32,
    rooms: RoomSet,
    /// Digest of the rooms received so far, so that the last part costs no more than the others.
    digest: u64,
}

/// Maximum number of rooms to reserve memory for up front, whatever total a peer's snapshot claims.
const MAX_PREALLOCATED_ROOMS: usize = 1 << 20;

/// Ring buffer of the digests of a peer's set of rooms after each of its latest changes.
#[derive(Debug, Default)]
struct DigestHistory {
    /// Indexed by sequence number modulo the length.
    digests: Vec<u64>,
    /// Sequence number of the first recorded digest.
    first_seq: u64,
}

impl PeerRoomInterest {
    /// Creates the view for a new link. It is unsynced until a complete snapshot arrives.
    pub(crate) fn new(now_ms: u64, enabled_rules: EnabledRules) -> Self {
        Self {
            last_progress_at_ms: now_ms,
            enabled_rules,
            ..Self::default()
        }
    }

    /// Returns whether the peer's rooms are known exactly. If not, the events of all rooms are
    /// forwarded to it.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Returns whether the peer has any of `rooms`. Meaningful only while the view is synced.
    pub(crate) fn has_any_room(&self, rooms: &[RoomKey]) -> bool {
        rooms.iter().any(|room| self.rooms.contains(room))
    }

    #[cfg(test)]
    pub(crate) fn rooms(&self) -> std::collections::BTreeSet<RoomKey> {
        self.rooms.iter().copied().collect()
    }

    /// Returns the number of known rooms.
    pub(crate) fn len(&self) -> usize {
        self.rooms.len()
    }

    /// Returns the sequence number of the last applied change.
    pub(crate) fn last_applied_change_seq(&self) -> u64 {
        self.summary.last_change_seq
    }

    /// Returns the sequence number to acknowledge, or `None` while the view is unsynced.
    pub(crate) fn seq_to_acknowledge(&self) -> Option<u64> {
        let gossiped_seq = match self.gossiped_summary {
            Some(gossiped)
                if !self
                    .enabled_rules
                    .is_enabled(Rule::AckRoomChangeAfterApplying) =>
            {
                gossiped.last_change_seq
            }
            _ => 0,
        };
        self.is_synced
            .then_some(self.summary.last_change_seq.max(gossiped_seq))
    }

    /// Handles one part of a snapshot, which takes effect with its last part. Until then an older
    /// synced view stays in use, which is safe because nothing newer is acknowledged.
    pub(crate) fn on_snapshot_part(
        &mut self,
        seq: u64,
        total: u32,
        first: bool,
        last: bool,
        rooms: &[RoomKey],
        now_ms: u64,
    ) {
        self.last_progress_at_ms = now_ms;
        if first {
            self.partial_snapshot = Some(PartialSnapshot::new(seq, total));
        }
        let Some(mut partial) = self.partial_snapshot.take() else {
            // The remainder of an abandoned snapshot.
            return;
        };
        partial.add_rooms(rooms);
        let count = partial.rooms.len();
        if partial.seq != seq || partial.total_room_count != total || count > total as usize {
            self.mark_unsynced();
        } else if !last {
            if !self
                .enabled_rules
                .is_enabled(Rule::ApplyRoomSnapshotAtomically)
            {
                self.apply_snapshot(partial.clone());
            }
            self.partial_snapshot = Some(partial);
        } else if count == total as usize {
            self.apply_snapshot(partial);
            self.check_against_gossip(now_ms);
        } else {
            self.mark_unsynced();
        }
    }

    fn apply_snapshot(&mut self, snapshot: PartialSnapshot) {
        let PartialSnapshot {
            seq: last_change_seq,
            digest: room_set_digest,
            rooms,
            ..
        } = snapshot;
        self.rooms = rooms;
        self.summary = RoomInterestSummary {
            last_change_seq,
            room_set_digest,
        };
        self.digest_history.restart(self.summary);
        self.is_synced = true;
        self.needs_resync = false;
    }

    /// Applies the changes that follow the sequence number `from`.
    pub(crate) fn on_delta(&mut self, from: u64, changes: &[RoomInterestChange], now_ms: u64) {
        if self.partial_snapshot.is_some() {
            // The last part of a snapshot is missing.
            return self.mark_unsynced();
        }
        if !self.is_synced {
            // A snapshot will follow and include these changes.
            return;
        }
        if from != self.summary.last_change_seq {
            if self
                .enabled_rules
                .is_enabled(Rule::UnsyncPeerRoomsOnMissedChange)
            {
                return self.mark_unsynced();
            }
            self.summary.last_change_seq = from;
        }
        for change in changes {
            let is_change = match change {
                RoomInterestChange::Join(room) => self.rooms.insert(*room),
                RoomInterestChange::Leave(room) => self.rooms.remove(room),
            };
            self.summary = self.summary.with_change(*change);
            self.digest_history.push(self.summary);
            if !is_change
                && self
                    .enabled_rules
                    .is_enabled(Rule::UnsyncPeerRoomsOnMissedChange)
            {
                return self.mark_unsynced();
            }
        }
        self.last_progress_at_ms = now_ms;
        self.check_against_gossip(now_ms);
    }

    /// Records the sequence number and digest that the peer gossiped for its rooms, and checks the
    /// view against them.
    pub(crate) fn on_gossiped_summary(&mut self, summary: RoomInterestSummary, now_ms: u64) {
        self.gossiped_summary = Some(summary);
        self.check_against_gossip(now_ms);
    }

    /// Invalidates the view if its digest differs from the gossiped one, and notes changes that
    /// only gossip has seen.
    fn check_against_gossip(&mut self, now_ms: u64) {
        let Some(gossiped) = self.gossiped_summary.filter(|_| self.is_synced) else {
            return;
        };
        let differs = self
            .digest_history
            .digest_at_seq(gossiped.last_change_seq, self.summary.last_change_seq)
            .is_some_and(|digest| digest != gossiped.room_set_digest);
        if differs
            && self
                .enabled_rules
                .is_enabled(Rule::CompareRoomDigestWithGossip)
        {
            return self.mark_unsynced();
        }
        if self
            .undelivered_seq_and_since_ms
            .is_some_and(|(seq, _)| seq <= self.summary.last_change_seq)
        {
            self.undelivered_seq_and_since_ms = None;
        }
        if self.undelivered_seq_and_since_ms.is_none()
            && gossiped.last_change_seq > self.summary.last_change_seq
        {
            self.undelivered_seq_and_since_ms = Some((gossiped.last_change_seq, now_ms));
        }
    }

    /// Invalidates the view if the peer's stream of room changes has stalled.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if !self
            .enabled_rules
            .is_enabled(Rule::DetectStalledRoomChanges)
            || now_ms < self.last_progress_at_ms + STALL_TIMEOUT_MS
        {
            return;
        }
        if self.is_synced && self.partial_snapshot.is_none() {
            let is_stuck = |(_, since_ms)| now_ms >= since_ms + STALL_TIMEOUT_MS;
            if self.undelivered_seq_and_since_ms.is_some_and(is_stuck) {
                self.mark_unsynced();
            }
        } else {
            // A snapshot is overdue, or has stopped arriving.
            self.mark_unsynced();
        }
    }

    /// Marks the view as unsynced: the events of all rooms are forwarded to the peer until it sends
    /// a new snapshot.
    pub(crate) fn mark_unsynced(&mut self) {
        self.is_synced = false;
        self.partial_snapshot = None;
        self.undelivered_seq_and_since_ms = None;
        self.rooms = RoomSet::default();
        self.needs_resync = true;
    }

    /// Returns whether a snapshot should be requested now.
    pub(crate) fn is_resync_due(&self, now_ms: u64) -> bool {
        let is_due = |resync_sent_at_ms| now_ms >= resync_sent_at_ms + MIN_RESYNC_INTERVAL_MS;
        self.needs_resync
            && self.enabled_rules.is_enabled(Rule::RequestRoomResync)
            && self.resync_requested_at_ms.is_none_or(is_due)
    }

    /// Records that a snapshot was requested. The request is repeated if none arrives.
    pub(crate) fn on_resync_requested(&mut self, now_ms: u64) {
        self.needs_resync = false;
        self.resync_requested_at_ms = Some(now_ms);
        self.last_progress_at_ms = now_ms;
    }
}

impl PartialSnapshot {
    fn new(seq: u64, total_room_count: u32) -> Self {
        let mut rooms = RoomSet::default();
        rooms.reserve(MAX_PREALLOCATED_ROOMS.min(total_room_count as usize));
        Self {
            seq,
            total_room_count,
            rooms,
            digest: 0,
        }
    }

    fn add_rooms(&mut self, rooms: &[RoomKey]) {
        for room in rooms {
            if self.rooms.insert(*room) {
                self.digest = self.digest.wrapping_add(room.set_digest_contribution());
            }
        }
    }
}

impl DigestHistory {
    fn restart(&mut self, summary: RoomInterestSummary) {
        self.digests.resize(DIGEST_HISTORY_LEN, 0);
        self.first_seq = summary.last_change_seq;
        self.push(summary);
    }

    fn push(&mut self, summary: RoomInterestSummary) {
        self.digests[(summary.last_change_seq % DIGEST_HISTORY_LEN as u64) as usize] =
            summary.room_set_digest;
    }

    /// Returns the digest after change `seq`, if it is still retained. `last` is the latest
    /// sequence number.
    fn digest_at_seq(&self, seq: u64, last: u64) -> Option<u64> {
        let is_known =
            self.first_seq <= seq && seq <= last && last - seq < DIGEST_HISTORY_LEN as u64;
        is_known.then(|| self.digests[(seq % DIGEST_HISTORY_LEN as u64) as usize])
    }
}

#[cfg(test)]
mod tests;
