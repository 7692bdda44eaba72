//! The bytes of an entry's row: a head, and possibly a tail that other rows share.

use bytes::Bytes;
use triomphe::Arc;

use super::payload_pool::PooledPayload;

/// A row's bytes, which are cheap to clone. Equality does not depend on how they are split.
#[derive(Clone, Debug)]
pub(super) enum RowBytes {
    Whole(Arc<[u8]>),
    Split(Arc<SplitRow>),
}

/// An event's row up to its payload, and that payload.
#[derive(Debug)]
pub(super) struct SplitRow {
    pub(super) head: Arc<[u8]>,
    pub(super) tail: std::sync::Arc<PooledPayload>,
}

/// Owner of the allocation with which a row ends.
struct LastPart(RowBytes);

impl RowBytes {
    pub(super) fn head(&self) -> &Arc<[u8]> {
        match self {
            Self::Whole(row) => row,
            Self::Split(row) => &row.head,
        }
    }

    pub(super) fn tail(&self) -> Option<&[u8]> {
        match self {
            Self::Whole(_) => None,
            Self::Split(row) => Some(&row.tail.bytes),
        }
    }

    /// Returns the tail, or else the whole row, without copying it.
    pub(super) fn last_part(&self) -> Bytes {
        Bytes::from_owner(LastPart(self.clone()))
    }

    fn iter(&self) -> impl Iterator<Item = &u8> {
        self.head().iter().chain(self.tail().unwrap_or_default())
    }
}

impl PartialEq for RowBytes {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for RowBytes {}

impl AsRef<[u8]> for LastPart {
    fn as_ref(&self) -> &[u8] {
        self.0.tail().unwrap_or(self.0.head())
    }
}
