//! PURE: the exclusions of an encoded emit.

use std::{ops::Deref, sync::Arc};

/// The rooms whose members an emit skips. Each part of an emit also skips the rooms of the parts
/// before it, so they all use prefixes of one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExcludedRooms {
    /// `None` instead of an empty list, which saves an allocation.
    list: Option<Arc<[Arc<str>]>>,
    len: usize,
}

impl ExcludedRooms {
    /// Returns up to `len` rooms from the start, without copying them.
    pub(crate) fn prefix(&self, len: usize) -> Self {
        Self {
            list: self.list.clone(),
            len: len.min(self.len),
        }
    }

    /// Returns the list of which this is a prefix.
    pub(crate) fn whole_list(&self) -> &[Arc<str>] {
        self.list.as_deref().unwrap_or_default()
    }
}

impl From<Vec<Arc<str>>> for ExcludedRooms {
    fn from(rooms: Vec<Arc<str>>) -> Self {
        Self {
            len: rooms.len(),
            list: (!rooms.is_empty()).then(|| rooms.into()),
        }
    }
}

impl FromIterator<Arc<str>> for ExcludedRooms {
    fn from_iter<I: IntoIterator<Item = Arc<str>>>(rooms: I) -> Self {
        Vec::from_iter(rooms).into()
    }
}

impl Deref for ExcludedRooms {
    type Target = [Arc<str>];

    fn deref(&self) -> &[Arc<str>] {
        &self.whole_list()[..self.len]
    }
}
