//! Waits for joins and leaves of recoverable rooms, which take effect only after a round trip to a
//! slot's owner.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use tidings_history::{RoomSubscription, slots::Room};

use super::Hub;
use crate::{
    cursor::room::room_log_key,
    event::{RoomClass, RoomName},
    shard::context::DataPlane,
};

impl Hub {
    /// Waits, with a timeout, until this node gets the events of recoverable rooms. The feeds stay
    /// open for as long as the result is held, or the rooms have members.
    pub(crate) async fn open_room_feeds(
        &self,
        plane: &DataPlane,
        rooms: BTreeSet<Room>,
    ) -> Vec<RoomSubscription> {
        if rooms.is_empty() {
            return Vec::new();
        }
        let log = plane.recovery_service.event_log();
        let feeds = join_all(rooms.into_iter().map(|room| log.subscribe(room).wait()));
        let results = self
            .overdue_room_changes
            .wait(feeds)
            .await
            .unwrap_or_default();
        // The members' own subscriptions handle failures.
        results.into_iter().flatten().collect()
    }

    /// Waits, with a timeout, until the sockets that are leaving `rooms` are no longer members.
    pub(crate) async fn wait_for_leaves(&self, rooms: BTreeSet<Room>) {
        if rooms.is_empty() {
            return;
        }
        let rooms = Arc::new(rooms);
        let commits = self
            .query_shards(move |state| state.watch_pending_leaves(&rooms))
            .await;
        self.overdue_room_changes
            .wait(join_all(commits.into_iter().flatten()))
            .await;
    }
}

/// Returns the log keys of those `rooms` that are recoverable.
pub(crate) fn recoverable_rooms(
    plane: &DataPlane,
    namespace: &str,
    rooms: &[String],
) -> BTreeSet<Room> {
    rooms
        .iter()
        .filter(|room| plane.client_handler.room_class(namespace, room) == RoomClass::Recoverable)
        .filter(|room| RoomName::validate(room).is_ok())
        .map(|room| room_log_key(namespace, room))
        .collect()
}

/// Returns the log keys of those `rooms` in which an emit can overtake a join: in a cluster, the two
/// take different paths to the owner of a recoverable room.
pub(crate) fn rooms_with_remote_feeds(
    plane: &DataPlane,
    namespace: &str,
    rooms: &[String],
) -> BTreeSet<Room> {
    match plane.peers.cluster() {
        Some(_) => recoverable_rooms(plane, namespace, rooms),
        None => BTreeSet::new(),
    }
}
