//! Room interest: which node needs the events emitted to which rooms.

pub(crate) mod feed;
pub(crate) mod local;
pub(crate) mod view;

use super::RoomKey;

/// One change to a node's set of rooms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterestChange {
    /// The room was added.
    Join(RoomKey),
    /// The room was removed.
    Leave(RoomKey),
}

/// Sequence number and digest of a node's set of rooms. It is gossiped as a consistency check that
/// is independent of the stream of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InterestSummary {
    /// Sequence number of the last change.
    pub seq: u64,
    /// Order-independent checksum of the rooms after that change.
    pub digest: u64,
}

impl InterestChange {
    pub(crate) fn room(self) -> RoomKey {
        match self {
            Self::Join(room) | Self::Leave(room) => room,
        }
    }

    pub(crate) fn is_join(self) -> bool {
        matches!(self, Self::Join(_))
    }
}

impl InterestSummary {
    /// Returns the summary after one more change.
    pub(crate) fn applying(self, change: InterestChange) -> Self {
        let mix = change.room().digest_term();
        Self {
            seq: self.seq + 1,
            digest: match change {
                InterestChange::Join(_) => self.digest.wrapping_add(mix),
                InterestChange::Leave(_) => self.digest.wrapping_sub(mix),
            },
        }
    }
}
