//! PURE: decides which hook follows a room or a socket. That never changes while the node runs.

use tidings_config::{Config, HookEvent, RoomReport, RoomTemplate};
use tidings_dataplane::room_index::SocketEntry;

#[derive(Default)]
pub(super) struct Routes {
    channels: Vec<ReportedChannel>,
    /// The hooks that list `disconnect`, each with its namespace.
    disconnect_hooks: Vec<(usize, String)>,
}

/// A channel whose rooms, or their users, a hook follows.
pub(super) struct ReportedChannel {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) hook: usize,
    is_for_users: bool,
    templates: Vec<RoomTemplate>,
}

impl ReportedChannel {
    pub(super) fn has_room(&self, room: &str) -> bool {
        self.templates.iter().any(|it| it.matches(room))
    }
}

impl Routes {
    pub(super) fn new(config: &Config) -> Self {
        let mut routes = Self::default();
        for (index, hook) in config.hooks.iter().enumerate() {
            if hook.matches_event(HookEvent::Disconnect) {
                routes
                    .disconnect_hooks
                    .push((index, hook.namespace.clone()));
            }
            for (name, channel) in &config.channels {
                let reports = [RoomReport::Occupied, RoomReport::Joined].into_iter();
                let listed = reports.filter(|it| hook.follows(*it, name, channel));
                routes.channels.extend(listed.map(|report| ReportedChannel {
                    name: name.clone(),
                    namespace: channel.namespace.clone(),
                    hook: index,
                    is_for_users: report == RoomReport::Joined,
                    templates: channel.rooms.clone(),
                }));
            }
        }
        routes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.disconnect_hooks.is_empty()
    }

    /// Returns the channel under which a room, or its users, are reported.
    pub(super) fn find_room(
        &self,
        namespace: &str,
        room: &str,
        is_for_users: bool,
    ) -> Option<&ReportedChannel> {
        let mut channels = self.channels.iter();
        channels.find(|it| {
            it.is_for_users == is_for_users && it.namespace == namespace && it.has_room(room)
        })
    }

    /// Returns a channel whose rooms are reported.
    pub(super) fn find_channel(&self, name: &str) -> Option<&ReportedChannel> {
        let mut channels = self.channels.iter();
        channels.find(|it| !it.is_for_users && it.name == name)
    }

    /// Returns the hooks that list a namespace's disconnects. Peers know each by its position here,
    /// so that a hook's URL can change node by node.
    pub(super) fn disconnect_hooks(&self, namespace: &str) -> impl Iterator<Item = usize> {
        let hooks = self.disconnect_hooks.iter();
        hooks.filter_map(move |(index, it)| (it == namespace).then_some(*index))
    }

    pub(super) fn find_socket(&self, entry: &SocketEntry) -> Option<usize> {
        self.disconnect_hooks(&entry.namespace).nth(entry.hook)
    }
}
