//! Keeps a linked server's emits from overtaking its leaves. A socket stays in a recoverable room
//! until its record is committed, which the link awaits only if a later request depends on it.

use std::collections::BTreeSet;

use tidings_history::slots::Room;

use crate::{
    cursor::room::room_log_key,
    hub::{LocalNode, room_changes::recoverable_rooms},
};

/// Number of rooms at which the link waits for their leaves, so that it can forget them.
const MAX_TRACKED_ROOMS: usize = 1024;

/// The recoverable rooms in which a link's leaves may not have taken effect.
#[derive(Default)]
pub(super) struct PendingLeaves(BTreeSet<Room>);

impl PendingLeaves {
    pub(super) fn add(&mut self, node: &LocalNode, namespace: &str, rooms: &[String]) {
        self.0.extend(recoverable_rooms(node, namespace, rooms));
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_TRACKED_ROOMS
    }

    /// Waits for all leaves. The shards must have been sent their commands.
    pub(super) async fn wait_for_all(&mut self, node: &LocalNode) {
        node.hub.wait_for_leaves(std::mem::take(&mut self.0)).await;
    }

    /// Like `wait_for_all`, but only for the leaves of `rooms`.
    pub(super) async fn wait_for_rooms(
        &mut self,
        node: &LocalNode,
        namespace: &str,
        rooms: impl Iterator<Item = &String>,
    ) {
        if !self.0.is_empty() {
            let left = rooms.filter_map(|room| self.0.take(&room_log_key(namespace, room)));
            let left = left.collect();
            node.hub.wait_for_leaves(left).await;
        }
    }
}
