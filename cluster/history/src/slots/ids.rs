//! Identifiers: nodes, epochs, and positions in a slot's log.

use std::{cmp::Ordering, ops::RangeInclusive};

/// Random id of a node, stored with its data. Wiping the store creates a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// Upper bound for sequence numbers and counters. Higher values are treated as corruption, so that
/// sums cannot overflow.
pub(super) const MAX_SEQ: u64 = 1 << 62;

/// Differences between the tiebreakers of an epoch and its loss marker. A reset marker has 1.
const LOSS_MARKER_DISTANCES: RangeInclusive<u64> = 2..=1 << 33;

/// Identifies an epoch: one period of ownership of a slot. Epochs of different slots often have
/// the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EpochId {
    /// Greater than every counter that the epoch's opener had seen.
    pub counter: u64,
    /// Distinguishes epochs that were opened concurrently with the same counter.
    pub random_tiebreaker: u64,
}

impl EpochId {
    /// Returns the id of the empty epoch that starts a history which was reset after this epoch had
    /// ended (rule *continue*). No node opens it.
    pub(crate) fn reset_marker(self) -> Self {
        Self {
            random_tiebreaker: self.random_tiebreaker.saturating_add(1),
            ..self
        }
    }

    /// Returns the id of the empty epoch that stands for the entries which a log lacks after its
    /// part of this one (rules *salvage*, *stale* and *absence*). No node opens it.
    ///
    /// The marker's distance from this id is the time of the loss in Unix seconds.
    pub(super) fn loss_marker(self, lost_at_ms: u64) -> Option<Self> {
        let (min, max) = LOSS_MARKER_DISTANCES.into_inner();
        let distance = lost_at_ms.div_ceil(1000).clamp(min, max);
        Some(Self {
            random_tiebreaker: self.random_tiebreaker.checked_add(distance)?,
            ..self
        })
    }

    /// Returns the time of the loss, if `next` is a [`Self::loss_marker`] of this epoch.
    pub(crate) fn loss_time_ms(self, next: Self) -> Option<u64> {
        let distance = next.random_tiebreaker.checked_sub(self.random_tiebreaker)?;
        (next.counter == self.counter && LOSS_MARKER_DISTANCES.contains(&distance))
            .then(|| distance * 1000)
    }
}

/// A node's claim that it owns a slot.
///
/// Rule *prefer*: the greatest claim wins, and the field order ranks a quorum-committed epoch above
/// all others. A side without a quorum may have reached a higher counter, but its branch is about
/// to be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnershipClaim {
    /// Whether a quorum stored the epoch's assignment when the epoch was opened.
    pub(crate) quorum_committed: bool,
    pub(crate) epoch: EpochId,
}

/// A position in one slot's log, just after entry `seq`.
///
/// `epoch` identifies the branch on which `seq` is counted. It is usually the epoch that wrote
/// `seq` or started there, but a later one if the position must outlive that epoch.
///
/// Positions are ordered by `seq`, which is the log order within one branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Position {
    /// Identifies the branch, since the same sequence number can exist on several.
    pub epoch: EpochId,
    /// Sequence number within the slot, shared by all of its rooms.
    pub seq: u64,
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.seq, self.epoch).cmp(&(other.seq, other.epoch))
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The current time, as supplied by the driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockReading {
    /// Milliseconds on the process's monotonic clock, used for timeouts.
    pub monotonic_ms: u64,
    /// Unix milliseconds, used for the age of entries and records. May jump.
    pub wall_clock_ms: u64,
}
