//! Room interest: which node needs the events emitted to which rooms.

pub(crate) mod feed;
pub(crate) mod local;
pub(crate) mod rounds;
pub(crate) mod view;

use super::RoomKey;

/// One change to a node's set of rooms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoomInterestChange {
    /// The room was added.
    Join(RoomKey),
    /// The room was removed.
    Leave(RoomKey),
}

/// Sequence number and digest of a node's set of rooms. It is gossiped as a consistency check that
/// is independent of the stream of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomInterestSummary {
    /// Sequence number of the last change.
    pub last_change_seq: u64,
    /// Order-independent checksum of the set of rooms as of `seq`.
    pub room_set_digest: u64,
}

impl RoomInterestChange {
    pub(crate) fn room(self) -> RoomKey {
        match self {
            Self::Join(room) | Self::Leave(room) => room,
        }
    }

    pub(crate) fn is_join(self) -> bool {
        matches!(self, Self::Join(_))
    }
}

impl RoomInterestSummary {
    /// Returns the summary after one more change.
    pub(crate) fn with_change(self, change: RoomInterestChange) -> Self {
        let mix = change.room().set_digest_contribution();
        Self {
            last_change_seq: self.last_change_seq + 1,
            room_set_digest: match change {
                RoomInterestChange::Join(_) => self.room_set_digest.wrapping_add(mix),
                RoomInterestChange::Leave(_) => self.room_set_digest.wrapping_sub(mix),
            },
        }
    }
}
