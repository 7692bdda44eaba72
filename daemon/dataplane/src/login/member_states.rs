//! PURE: the presence states that a socket has set in its rooms.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_common::small_map::SmallMap;

/// The state that a socket shows to the other members of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberState {
    pub(crate) json: Arc<str>,
    /// When it was set, by the cluster's clock.
    #[serde(rename = "at_us")]
    pub(crate) set_at_us: u64,
}

/// A socket's states by room. Takes one word in a socket that has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberStates(Option<Box<SmallMap<Arc<str>, MemberState>>>);

impl MemberStates {
    /// Returns the size of the states in all rooms but `room`.
    pub fn bytes_outside(&self, room: &str) -> usize {
        let states = self.0.iter().flat_map(|it| it.iter());
        let others = states.filter(|(other, _)| ***other != *room);
        others.map(|(_, state)| state.json.len()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn get(&self, room: &str) -> Option<&MemberState> {
        self.0.as_ref()?.get(room)
    }

    pub(crate) fn insert(&mut self, room: Arc<str>, state: MemberState) {
        self.0.get_or_insert_default().insert(room, state);
    }

    pub(crate) fn remove(&mut self, room: &str) {
        self.0.take_if(|states| {
            states.remove(room);
            states.values().next().is_none()
        });
    }
}
