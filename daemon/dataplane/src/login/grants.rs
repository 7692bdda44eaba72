//! PURE: who has granted a socket's memberships.

use std::{num::NonZeroU32, sync::Arc};

use serde::{Deserialize, Serialize};

/// The authority for a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Grantor {
    /// A backend, whose members need no hook's approval.
    Backend,
    /// A channel, after all its checks.
    Channel {
        /// The channel's name.
        name: Arc<str>,
        /// The events with which hooks have admitted the socket, such as `subscribe:NAME`.
        hook_events: Vec<String>,
    },
    /// A join that awaits its snapshot. The room's events are collected, but the socket gets none
    /// of them, is not present, and does not recover the room.
    Pending,
}

/// Identifies a set in [`ChannelSets`], counting from 1.
pub(super) type ChannelSetId = NonZeroU32;

/// The distinct sets of channels that have granted a socket's rooms, each with those channels' hook
/// events. Most rooms share one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChannelSets(Vec<Vec<String>>);

impl ChannelSets {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, id: ChannelSetId) -> &[String] {
        self.0.get(id.get() as usize - 1).map_or(&[], |it| it)
    }

    /// Returns the set of `earlier` and `grantor`, or `None` if that is a backend.
    pub(super) fn add(
        &mut self,
        earlier: Option<ChannelSetId>,
        grantor: &Grantor,
    ) -> Option<ChannelSetId> {
        let (added, hook_events) = match grantor {
            Grantor::Backend => return None,
            Grantor::Channel { name, hook_events } => (Some(&**name), &hook_events[..]),
            Grantor::Pending => (None, &[][..]),
        };
        let earlier = earlier.into_iter().flat_map(|id| self.get(id));
        let names = earlier.chain(hook_events).map(String::as_str);
        let mut names: Vec<_> = names.chain(added).collect();
        names.sort_unstable();
        names.dedup();
        let found = self.0.iter().position(|it| *it == names);
        if found.is_none() {
            let set = names.into_iter().map(String::from).collect();
            self.0.reserve_exact(1);
            self.0.push(set);
        }
        NonZeroU32::new(found.map_or(self.0.len(), |at| at + 1) as u32)
    }
}
