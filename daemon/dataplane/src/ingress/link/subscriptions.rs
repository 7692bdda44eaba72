//! The room subscriptions of one link, which end with it.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use crate::{
    hub::{LocalNode, missed_actions, subscribers::start_room_feed},
    linked_servers::{
        LinkedServer,
        reserved_rooms::{ALL_ACTIONS_ROOM, ALL_EVENTS_ROOM, application_events_room},
    },
};

/// The rooms that one server has subscribed to on this node. Peers know of each as this node's
/// interest.
pub(super) struct LinkSubscriptions {
    node: Arc<LocalNode>,
    server: Arc<LinkedServer>,
    rooms_by_namespace: HashMap<String, HashSet<Arc<str>>>,
}

impl LinkSubscriptions {
    pub(super) fn new(node: Arc<LocalNode>, server: Arc<LinkedServer>) -> Self {
        Self {
            node,
            server,
            rooms_by_namespace: HashMap::new(),
        }
    }

    pub(super) fn subscribe(&mut self, namespace: &str, rooms: Vec<String>) {
        let rooms = self.with_application_room(rooms);
        let namespaces = &mut self.rooms_by_namespace;
        let subscribed = namespaces.entry(namespace.to_owned()).or_default();
        for room in rooms.into_iter().map(Arc::<str>::from) {
            if subscribed.insert(room.clone()) {
                let start_feed = || start_room_feed(&self.node, namespace, &room);
                let subscriptions = &self.node.linked_servers.subscriptions;
                subscriptions.add(namespace, &room, &self.server, start_feed);
                self.node.peers.announce_room_has_members(namespace, &room);
            }
        }
    }

    /// Subscribes a server whose sockets may have missed actions. Those precede its first event.
    pub(super) async fn resubscribe(
        &mut self,
        namespace: &str,
        rooms: Vec<String>,
        unlinked_ms: u64,
    ) {
        // An action is stored before it is sent, so it is either listed, or sent to this room.
        self.subscribe(namespace, vec![ALL_ACTIONS_ROOM.to_owned()]);
        missed_actions::catch_up(&self.node, &self.server, namespace, unlinked_ms).await;
        self.subscribe(namespace, rooms);
        self.unsubscribe(namespace, vec![ALL_ACTIONS_ROOM.to_owned()]);
    }

    pub(super) fn unsubscribe(&mut self, namespace: &str, rooms: Vec<String>) {
        let rooms = self.with_application_room(rooms);
        let Some(subscribed) = self.rooms_by_namespace.get_mut(namespace) else {
            return;
        };
        let removed: Vec<_> = rooms
            .iter()
            .filter_map(|it| subscribed.take(&**it))
            .collect();
        if subscribed.is_empty() {
            self.rooms_by_namespace.remove(namespace);
        }
        for room in removed {
            self.withdraw(namespace, &room);
        }
    }

    fn with_application_room(&self, mut rooms: Vec<String>) -> Vec<String> {
        if rooms.iter().any(|room| room == ALL_EVENTS_ROOM) {
            rooms.push(application_events_room(&self.server.info.application_name));
        }
        rooms
    }

    fn withdraw(&self, namespace: &str, room: &str) {
        let subscriptions = &self.node.linked_servers.subscriptions;
        subscriptions.remove(namespace, room, &self.server);
        self.node.peers.announce_room_is_empty(namespace, room);
    }
}

impl Drop for LinkSubscriptions {
    fn drop(&mut self) {
        for (namespace, rooms) in &self.rooms_by_namespace {
            rooms.iter().for_each(|room| self.withdraw(namespace, room));
        }
    }
}
