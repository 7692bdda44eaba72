//! This node's view of a peer's interest, as received on the peer's inbound link. The view is
//! either exact or not used at all.

use super::{InterestChange, InterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomSet;
use crate::proto::rules::{Rule, Rules};

/// Time for which the stream may lag behind gossip without progress, or a snapshot may be
/// outstanding.
const STALL_TIMEOUT_MS: u64 = 3000;
/// Minimum time between two snapshot requests.
const MIN_RESYNC_INTERVAL_MS: u64 = 1000;
/// Number of past digests retained, because gossip lags behind the link.
const DIGEST_HISTORY_LEN: usize = 4096;

/// A peer's set of rooms. Lives as long as one inbound link.
#[derive(Debug, Default)]
pub(crate) struct PeerInterest {
    rooms: RoomSet,
    summary: InterestSummary,
    /// Whether `rooms` is exactly the peer's set as of `summary`. If not, the peer is sent
    /// everything.
    is_synced: bool,
    partial: Option<PartialSnapshot>,
    history: DigestHistory,
    /// The summary that the peer gossiped last.
    gossiped: Option<InterestSummary>,
    /// A sequence number that gossip has reported but the link has not delivered, and since when.
    awaited: Option<(u64, u64)>,
    /// Time at which the link last delivered something new.
    progress_at_ms: u64,
    /// Whether a snapshot must be requested from the peer.
    needs_resync: bool,
    resync_sent_at_ms: Option<u64>,
    rules: Rules,
}

/// A snapshot whose last part has not arrived yet.
#[derive(Clone, Debug)]
struct PartialSnapshot {
    seq: u64,
    total: u32,
    rooms: RoomSet,
    /// Running digest, so that the last part costs no more than the others.
    digest: u64,
}

/// Maximum capacity reserved up front, whatever total a peer claims.
const MAX_PREALLOCATED_ROOMS: usize = 1 << 20;

/// Ring buffer of the digests after the latest changes.
#[derive(Debug, Default)]
struct DigestHistory {
    /// Indexed by sequence number modulo the length.
    digests: Vec<u64>,
    /// Sequence number of the first recorded digest.
    first: u64,
}

impl PeerInterest {
    /// Creates the unsynced view of a new link.
    pub(crate) fn new(now_ms: u64, rules: Rules) -> Self {
        Self {
            progress_at_ms: now_ms,
            rules,
            ..Self::default()
        }
    }

    /// Returns whether the view is exact. If not, the peer is sent everything.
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
    pub(crate) fn applied_seq(&self) -> u64 {
        self.summary.seq
    }

    /// Returns the sequence number to acknowledge, or `None` while the view is unsynced.
    pub(crate) fn ackable_seq(&self) -> Option<u64> {
        let gossiped_seq = match self.gossiped {
            Some(gossiped) if !self.rules.is_enabled(Rule::AckAfterApply) => gossiped.seq,
            _ => 0,
        };
        self.is_synced.then_some(self.summary.seq.max(gossiped_seq))
    }

    /// Handles one part of a snapshot, which takes effect with its last part. Until then an older
    /// synced view stays in use, which is safe because nothing newer is acknowledged.
    pub(crate) fn on_snapshot(
        &mut self,
        seq: u64,
        total: u32,
        first: bool,
        last: bool,
        rooms: &[RoomKey],
        now_ms: u64,
    ) {
        self.progress_at_ms = now_ms;
        if first {
            self.partial = Some(PartialSnapshot::new(seq, total));
        }
        let Some(mut partial) = self.partial.take() else {
            // The remainder of an abandoned snapshot.
            return;
        };
        partial.add(rooms);
        let count = partial.rooms.len();
        if partial.seq != seq || partial.total != total || count > total as usize {
            self.invalidate();
        } else if !last {
            if !self.rules.is_enabled(Rule::AtomicSnapshot) {
                self.apply(partial.clone());
            }
            self.partial = Some(partial);
        } else if count == total as usize {
            self.apply(partial);
            self.check_against_gossip(now_ms);
        } else {
            self.invalidate();
        }
    }

    fn apply(&mut self, snapshot: PartialSnapshot) {
        let PartialSnapshot {
            seq, digest, rooms, ..
        } = snapshot;
        self.rooms = rooms;
        self.summary = InterestSummary { seq, digest };
        self.history.restart(self.summary);
        self.is_synced = true;
        self.needs_resync = false;
    }

    /// Applies the changes that follow the sequence number `from`.
    pub(crate) fn on_delta(&mut self, from: u64, changes: &[InterestChange], now_ms: u64) {
        if self.partial.is_some() {
            // The last part of a snapshot is missing.
            return self.invalidate();
        }
        if !self.is_synced {
            // A snapshot will follow and include these changes.
            return;
        }
        if from != self.summary.seq {
            if self.rules.is_enabled(Rule::InvalidateOnGap) {
                return self.invalidate();
            }
            self.summary.seq = from;
        }
        for change in changes {
            let is_change = match change {
                InterestChange::Join(room) => self.rooms.insert(*room),
                InterestChange::Leave(room) => self.rooms.remove(room),
            };
            self.summary = self.summary.applying(*change);
            self.history.push(self.summary);
            if !is_change && self.rules.is_enabled(Rule::InvalidateOnGap) {
                return self.invalidate();
            }
        }
        self.progress_at_ms = now_ms;
        self.check_against_gossip(now_ms);
    }

    /// Records the summary that the peer gossiped.
    pub(crate) fn gossiped(&mut self, summary: InterestSummary, now_ms: u64) {
        self.gossiped = Some(summary);
        self.check_against_gossip(now_ms);
    }

    /// Invalidates the view if its digest differs from the gossiped one, and notes changes that
    /// only gossip has seen.
    fn check_against_gossip(&mut self, now_ms: u64) {
        let Some(gossiped) = self.gossiped.filter(|_| self.is_synced) else {
            return;
        };
        let differs = self
            .history
            .digest(gossiped.seq, self.summary.seq)
            .is_some_and(|digest| digest != gossiped.digest);
        if differs && self.rules.is_enabled(Rule::CompareDigest) {
            return self.invalidate();
        }
        if self.awaited.is_some_and(|(seq, _)| seq <= self.summary.seq) {
            self.awaited = None;
        }
        if self.awaited.is_none() && gossiped.seq > self.summary.seq {
            self.awaited = Some((gossiped.seq, now_ms));
        }
    }

    /// Invalidates the view if the stream has stalled.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if !self.rules.is_enabled(Rule::DetectStall)
            || now_ms < self.progress_at_ms + STALL_TIMEOUT_MS
        {
            return;
        }
        if self.is_synced && self.partial.is_none() {
            let is_stuck = |(_, since_ms)| now_ms >= since_ms + STALL_TIMEOUT_MS;
            if self.awaited.is_some_and(is_stuck) {
                self.invalidate();
            }
        } else {
            // A snapshot is overdue, or has stopped arriving.
            self.invalidate();
        }
    }

    /// Marks the view as unsynced: the peer is sent everything and must send a new snapshot.
    pub(crate) fn invalidate(&mut self) {
        self.is_synced = false;
        self.partial = None;
        self.awaited = None;
        self.rooms = RoomSet::default();
        self.needs_resync = true;
    }

    /// Returns whether a snapshot should be requested now.
    pub(crate) fn is_resync_due(&self, now_ms: u64) -> bool {
        let is_due = |resync_sent_at_ms| now_ms >= resync_sent_at_ms + MIN_RESYNC_INTERVAL_MS;
        self.needs_resync
            && self.rules.is_enabled(Rule::RequestResync)
            && self.resync_sent_at_ms.is_none_or(is_due)
    }

    /// Records that a snapshot was requested. The request is repeated if none arrives.
    pub(crate) fn on_resync_sent(&mut self, now_ms: u64) {
        self.needs_resync = false;
        self.resync_sent_at_ms = Some(now_ms);
        self.progress_at_ms = now_ms;
    }
}

impl PartialSnapshot {
    fn new(seq: u64, total: u32) -> Self {
        let mut rooms = RoomSet::default();
        rooms.reserve(MAX_PREALLOCATED_ROOMS.min(total as usize));
        Self {
            seq,
            total,
            rooms,
            digest: 0,
        }
    }

    fn add(&mut self, rooms: &[RoomKey]) {
        for room in rooms {
            if self.rooms.insert(*room) {
                self.digest = self.digest.wrapping_add(room.digest_term());
            }
        }
    }
}

impl DigestHistory {
    fn restart(&mut self, summary: InterestSummary) {
        self.digests.resize(DIGEST_HISTORY_LEN, 0);
        self.first = summary.seq;
        self.push(summary);
    }

    fn push(&mut self, summary: InterestSummary) {
        self.digests[(summary.seq % DIGEST_HISTORY_LEN as u64) as usize] = summary.digest;
    }

    /// The digest after a change, if it is known.
    fn digest(&self, seq: u64, last: u64) -> Option<u64> {
        let is_known = self.first <= seq && seq <= last && last - seq < DIGEST_HISTORY_LEN as u64;
        is_known.then(|| self.digests[(seq % DIGEST_HISTORY_LEN as u64) as usize])
    }
}

#[cfg(test)]
mod tests;
