//! The rooms that linked servers have subscribed to, because they hold members themselves.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;
use tokio_util::task::AbortOnDropHandle;

use super::LinkedServer;

/// A task that keeps this node subscribed to the feed of a recoverable room.
pub(crate) type FeedTask = AbortOnDropHandle<()>;

type RoomsByNamespace = HashMap<String, HashMap<Arc<str>, SubscribedRoom>>;

struct SubscribedRoom {
    servers: Vec<Arc<LinkedServer>>,
    /// Present if the room is recoverable.
    feed_task: Option<FeedTask>,
}

/// The subscribers of each room on this node.
#[derive(Default)]
pub(crate) struct RoomSubscriptions {
    rooms: RwLock<RoomsByNamespace>,
    /// Whether `rooms` has entries. Without any, an emit does not take the lock.
    has_rooms: AtomicBool,
}

impl RoomSubscriptions {
    /// Subscribes a server that is not subscribed to the room yet. Calls `start_feed` for the
    /// room's first subscriber.
    pub(crate) fn add(
        &self,
        namespace: &str,
        room: &Arc<str>,
        server: &Arc<LinkedServer>,
        start_feed: impl FnOnce() -> Option<FeedTask>,
    ) {
        let mut namespaces = self.rooms.write();
        let rooms = namespaces.entry(namespace.to_owned()).or_default();
        let room = rooms.entry(room.clone()).or_insert_with(|| SubscribedRoom {
            servers: Vec::with_capacity(1),
            feed_task: start_feed(),
        });
        room.servers.push(server.clone());
        self.has_rooms.store(true, Relaxed);
    }

    pub(crate) fn remove(&self, namespace: &str, room: &str, server: &LinkedServer) {
        let mut namespaces = self.rooms.write();
        let Some(rooms) = namespaces.get_mut(namespace) else {
            return;
        };
        if let Some(SubscribedRoom { servers, .. }) = rooms.get_mut(room) {
            servers.retain(|other| other.local_id != server.local_id);
            if servers.is_empty() {
                rooms.remove(room);
            }
        }
        if rooms.is_empty() {
            namespaces.remove(namespace);
        }
        self.has_rooms.store(!namespaces.is_empty(), Relaxed);
    }

    /// Replaces the feed of a room, if it has subscribers.
    pub(crate) fn restart_feed(
        &self,
        namespace: &str,
        room: &str,
        start_feed: impl FnOnce() -> Option<FeedTask>,
    ) {
        let mut namespaces = self.rooms.write();
        let rooms = namespaces.get_mut(namespace);
        if let Some(room) = rooms.and_then(|rooms| rooms.get_mut(room)) {
            room.feed_task = start_feed();
        }
    }

    /// Returns whether any server has subscribed to a room of the namespace.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.has_rooms.load(Relaxed) && self.rooms.read().contains_key(namespace)
    }

    /// Returns the servers that have subscribed to any of `rooms`, each once.
    pub(crate) fn subscribers(
        &self,
        namespace: &str,
        rooms: &[impl AsRef<str>],
    ) -> Vec<Arc<LinkedServer>> {
        let mut subscribers: Vec<Arc<LinkedServer>> = Vec::new();
        if !self.has_rooms.load(Relaxed) {
            return subscribers;
        }
        let namespaces = self.rooms.read();
        let Some(subscribed) = namespaces.get(namespace) else {
            return subscribers;
        };
        let rooms = rooms.iter().filter_map(|it| subscribed.get(it.as_ref()));
        for server in rooms.flat_map(|room| &room.servers) {
            if !subscribers.iter().any(|it| Arc::ptr_eq(it, server)) {
                subscribers.push(server.clone());
            }
        }
        subscribers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linked_servers::ServerInfo;

    #[test]
    fn each_subscriber_is_listed_once_until_it_unsubscribes() {
        let subscriptions = RoomSubscriptions::default();
        let [a, b] = [1, 2].map(|id| LinkedServer::new(id, ServerInfo::default()));
        let entries = [("x", &a), ("y", &a), ("y", &b)];
        for (room, server) in entries {
            subscriptions.add("/", &room.into(), server, || None);
        }
        let ids = |namespace, rooms: &[&str]| -> Vec<u64> {
            let servers = subscriptions.subscribers(namespace, rooms);
            servers.iter().map(|server| server.local_id).collect()
        };
        assert_eq!(ids("/", &["x", "y"]), [1, 2]);
        assert_eq!(ids("/", &["x", "z"]), [1]);
        assert!(ids("/other", &["x"]).is_empty());
        for (room, server) in entries {
            subscriptions.remove("/", room, server);
        }
        assert!(ids("/", &["x", "y"]).is_empty());
        assert!(subscriptions.rooms.read().is_empty());
    }
}
