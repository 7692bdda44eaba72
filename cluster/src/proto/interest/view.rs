//! Which rooms a peer wants, as far as its inbound link says: exactly, or not at all.

use super::{InterestChange, InterestSummary};
use crate::proto::RoomKey;
use crate::proto::room::RoomSet;
use crate::proto::rules::{Rule, Rules};

/// How long a stream may lag behind gossip without progress, and a snapshot may be awaited.
const STALL_TIMEOUT_MS: u64 = 3000;
/// How long at least between two requests for a snapshot.
const MIN_RESYNC_INTERVAL_MS: u64 = 1000;
/// The digests of so many changes are kept: what gossip says is older than what the link said.
const DIGEST_HISTORY_LEN: usize = 4096;

/// A peer's rooms. Belongs to one inbound link, and goes with it.
#[derive(Debug, Default)]
pub(crate) struct PeerInterest {
    rooms: RoomSet,
    summary: InterestSummary,
    /// Whether `rooms` is what the peer wanted at `mark`. If not, it is sent everything.
    is_synced: bool,
    partial: Option<PartialSnapshot>,
    history: DigestHistory,
    /// What the peer gossiped last.
    gossiped: Option<InterestSummary>,
    /// A change that gossip knows and the link has not told, and since when.
    awaited: Option<(u64, u64)>,
    /// When last the link told something new.
    progress_at_ms: u64,
    /// Whether the peer must be asked for a snapshot.
    needs_resync: bool,
    resync_sent_at_ms: Option<u64>,
    rules: Rules,
}

/// A snapshot of which not all parts are here.
#[derive(Clone, Debug)]
struct PartialSnapshot {
    seq: u64,
    total: u32,
    rooms: RoomSet,
    /// The sum so far, so that the last part is no more work than the others.
    digest: u64,
}

/// Room is made at once for so many rooms at most, whatever a peer claims to send.
const MAX_PREALLOCATED_ROOMS: usize = 1 << 20;

/// Digests after the latest changes.
#[derive(Debug, Default)]
struct DigestHistory {
    /// By the change's number, modulo the length.
    digests: Vec<u64>,
    /// The first change that was recorded.
    first: u64,
}

impl PeerInterest {
    /// Of a link that has told nothing yet.
    pub(crate) fn new(now_ms: u64, rules: Rules) -> Self {
        Self {
            progress_at_ms: now_ms,
            rules,
            ..Self::default()
        }
    }

    /// Whether the rooms are exact; if not, the peer is sent everything.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Whether the peer wants any of these rooms, if the view is in step.
    pub(crate) fn has_any_room(&self, rooms: &[RoomKey]) -> bool {
        rooms.iter().any(|room| self.rooms.contains(room))
    }

    /// All rooms.
    #[cfg(test)]
    pub(crate) fn rooms(&self) -> std::collections::BTreeSet<RoomKey> {
        self.rooms.iter().copied().collect()
    }

    /// How many rooms are known.
    pub(crate) fn len(&self) -> usize {
        self.rooms.len()
    }

    /// The last change that has been applied.
    pub(crate) fn applied_seq(&self) -> u64 {
        self.summary.seq
    }

    /// What can be acknowledged.
    pub(crate) fn ackable_seq(&self) -> Option<u64> {
        let gossiped_seq = match self.gossiped {
            Some(gossiped) if !self.rules.is_enabled(Rule::AckAfterApply) => gossiped.seq,
            _ => 0,
        };
        self.is_synced.then_some(self.summary.seq.max(gossiped_seq))
    }

    /// A part of a snapshot. It takes effect with the last; until then an older view that is in
    /// step stays so, for nothing newer is acknowledged.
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
            // The rest of one that was given up.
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

    /// Changes after a number.
    pub(crate) fn on_delta(&mut self, from: u64, changes: &[InterestChange], now_ms: u64) {
        if self.partial.is_some() {
            // The last part of a snapshot is missing.
            return self.invalidate();
        }
        if !self.is_synced {
            // A snapshot will follow; what this says is in it.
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

    /// The peer gossiped its rooms.
    pub(crate) fn gossiped(&mut self, summary: InterestSummary, now_ms: u64) {
        self.gossiped = Some(summary);
        self.check_against_gossip(now_ms);
    }

    /// Compares the stream with gossip.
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

    /// Looks whether the stream is stuck.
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
            // A snapshot that is awaited, or of which no further part comes.
            self.invalidate();
        }
    }

    /// The view is not to be trusted any more: the peer is sent everything, and must send a
    /// snapshot.
    pub(crate) fn invalidate(&mut self) {
        self.is_synced = false;
        self.partial = None;
        self.awaited = None;
        self.rooms = RoomSet::default();
        self.needs_resync = true;
    }

    /// Whether the peer is to be asked for a snapshot now.
    pub(crate) fn is_resync_due(&self, now_ms: u64) -> bool {
        let is_due = |resync_sent_at_ms| now_ms >= resync_sent_at_ms + MIN_RESYNC_INTERVAL_MS;
        self.needs_resync
            && self.rules.is_enabled(Rule::RequestResync)
            && self.resync_sent_at_ms.is_none_or(is_due)
    }

    /// The peer has been asked; if nothing comes of it, it will be asked again.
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
