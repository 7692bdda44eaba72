//! Reports a shard's activity to the Admin UI.
//!
//! Without an admin, each report is a single field check. With one, it is a non-blocking push to a
//! bounded queue. Reports are rate-limited: excess events are dropped and counted, and a dropped
//! socket or room change makes the Admin UI reload its state.

use std::{sync::Arc, time::Instant};

use super::{
    command::{ConnectionKey, SocketKey},
    rooms::SocketIndex,
    state::ShardState,
};
use crate::{
    admin_events::{
        AdminEvent, AdminEventKind, AdminEventQueue, AdminSocketView, MAX_LISTED_SOCKETS,
        SocketName, TokenBucket, truncated_data, truncated_event,
    },
    clock::now_ms,
    event::{BROADCAST_ROOM, Emit, Event, NamespaceId},
    handler::Effect,
    protocol::reason::Reason,
};

/// Maximum client events, inbound and outbound, that a shard reports per second.
const EVENTS_PER_SECOND: u32 = 100;

/// Sustained rate at which a shard reports socket and room changes.
const CHANGES_PER_SECOND: u32 = 250;

/// Maximum socket and room changes that a shard reports in one burst.
const MAX_CHANGE_BURST: u32 = 1000;

/// A shard's reporting state while an Admin UI is connected.
pub(super) struct AdminWatch {
    queue: Arc<AdminEventQueue>,
    /// The Admin UI's own namespace. Its events are not reported, because each report would cause
    /// another.
    admin_namespace: Option<NamespaceId>,
    event_limiter: TokenBucket,
    change_limiter: TokenBucket,
}

impl ShardState {
    /// Starts reporting, and returns up to `MAX_LISTED_SOCKETS` of the connected sockets.
    pub fn start_admin_watch(&mut self, queue: &Arc<AdminEventQueue>) -> Vec<AdminSocketView> {
        if self.admin_watch.is_none() {
            let now = Instant::now();
            self.admin_watch = Some(Box::new(AdminWatch {
                queue: queue.clone(),
                admin_namespace: self.plane.room_index.namespaces.intern(&queue.namespace),
                event_limiter: TokenBucket::new(EVENTS_PER_SECOND, EVENTS_PER_SECOND, now),
                change_limiter: TokenBucket::new(CHANGES_PER_SECOND, MAX_CHANGE_BURST, now),
            }));
        }
        let visible = self
            .sockets
            .iter()
            .filter(|(_, it)| it.connect_buffer.is_none());
        let indexes: Vec<SocketIndex> = visible
            .take(MAX_LISTED_SOCKETS)
            .map(|(index, _)| index as SocketIndex)
            .collect();
        let remaining = indexes.into_iter();
        remaining
            .filter_map(|index| self.admin_socket_view(index))
            .collect()
    }

    /// Stops reporting to the Admin UI.
    pub fn stop_admin_watch(&mut self) {
        self.admin_watch = None;
    }

    /// Applies an effect to each member of a room.
    pub fn apply_to_members(&mut self, namespace: &str, room: &str, effect: impl Fn() -> Effect) {
        let Some(namespace) = self.plane.room_index.namespaces.find(namespace) else {
            return;
        };
        for index in self.rooms.members(namespace, room).to_vec() {
            if self.sockets.contains(index as usize) {
                let key = self.socket_key(index);
                self.apply_effects(key, vec![effect()]);
            }
        }
    }

    /// Returns the number of this shard's sockets in each non-empty namespace.
    pub fn namespace_sizes(&self) -> Vec<(Arc<str>, usize)> {
        let namespaces = &self.plane.room_index.namespaces;
        let named = namespaces.all().into_iter();
        let sized =
            named.map(|(number, name)| (name, self.rooms.members(number, BROADCAST_ROOM).len()));
        sized.filter(|(_, sockets)| *sockets > 0).collect()
    }

    pub(super) fn report_connected(&mut self, index: SocketIndex) {
        if self.admin_watch.is_some()
            && let Some(view) = self.admin_socket_view(index)
        {
            self.push_admin_change(AdminEventKind::Connected(Box::new(view)));
        }
    }

    /// Reports a disconnect. Call before the socket leaves its rooms.
    pub(super) fn report_disconnected(&mut self, index: SocketIndex, reason: Reason) {
        if self.admin_watch.is_some() {
            let rooms = self.named_rooms(index);
            self.push_admin_change(AdminEventKind::Disconnected(
                self.socket_name(index),
                rooms,
                reason,
            ));
        }
    }

    pub(super) fn report_joined(&mut self, index: SocketIndex, room: &Arc<str>) {
        if self.admin_watch.is_some() {
            self.push_admin_change(AdminEventKind::Joined(
                self.socket_name(index),
                room.clone(),
            ));
        }
    }

    pub(super) fn report_left(&mut self, index: SocketIndex, room: &str) {
        if self.admin_watch.is_some() {
            self.push_admin_change(AdminEventKind::Left(self.socket_name(index), room.into()));
        }
    }

    /// Reports the new transport for each of a connection's sockets.
    pub(super) fn report_upgraded(&mut self, key: ConnectionKey) {
        if self.admin_watch.is_none() {
            return;
        }
        let Some(connection) = self.connection(key) else {
            return;
        };
        let transport = connection.machine.transport();
        for (_, index) in connection.sockets.clone() {
            self.push_admin_change(AdminEventKind::Upgraded(self.socket_name(index), transport));
        }
    }

    /// Reports an event received from a client.
    pub(super) fn report_received(&mut self, index: SocketIndex, data: &str) {
        let namespace = self.sockets[index as usize].namespace;
        if self.take_event_budget(namespace, 1) > 0 {
            self.push_admin_event(AdminEventKind::Received(
                self.socket_name(index),
                truncated_data(data),
            ));
        }
    }

    /// Reports an event that a handler sent directly to a socket.
    pub(super) fn report_handler_emit(&mut self, key: SocketKey, event: &Event) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let namespace = socket.namespace;
        if self.take_event_budget(namespace, 1) > 0 {
            self.push_admin_event(AdminEventKind::SentByHandler(
                self.socket_name(key.index),
                truncated_event(event),
            ));
        }
    }

    /// Reports the delivery of `emits` to `targets`, which are all in one namespace.
    pub(super) fn report_sent(&mut self, targets: &[SocketIndex], emits: &[Arc<Emit>]) {
        if self.admin_watch.is_none() || targets.is_empty() {
            return;
        }
        for emit in emits {
            let allowed = self.take_event_budget(emit.namespace, targets.len());
            let allowed = targets[..allowed].iter();
            let sockets = allowed.filter_map(|index| self.sockets.get(*index as usize));
            let ids: Vec<Arc<str>> = sockets.map(|socket| socket.id.clone()).collect();
            let namespace = self.plane.room_index.namespaces.name(emit.namespace);
            if let Some(namespace) = namespace.filter(|_| !ids.is_empty()) {
                self.push_admin_event(AdminEventKind::Sent(namespace, ids, emit.clone()));
            }
        }
    }

    /// Returns how many of `requested` events may be reported, and counts the rest as dropped.
    fn take_event_budget(&mut self, namespace: NamespaceId, requested: usize) -> usize {
        let Some(watch) = &mut self.admin_watch else {
            return 0;
        };
        if watch.admin_namespace == Some(namespace) {
            return 0;
        }
        let allowed = match watch.queue.has_spare_capacity() {
            true => watch.event_limiter.take(requested, Instant::now()),
            false => 0,
        };
        self.counters.admin_events_dropped += (requested - allowed) as u64;
        allowed
    }

    fn push_admin_event(&mut self, kind: AdminEventKind) {
        if let Some(watch) = &self.admin_watch
            && !watch.queue.try_send(timestamped(kind))
        {
            self.counters.admin_events_dropped += 1;
        }
    }

    fn push_admin_change(&mut self, kind: AdminEventKind) {
        let Some(watch) = &mut self.admin_watch else {
            return;
        };
        let is_allowed = watch.change_limiter.take(1, Instant::now()) > 0;
        if !is_allowed || !watch.queue.try_send(timestamped(kind)) {
            watch.queue.mark_overflowed();
        }
    }

    fn admin_socket_view(&self, index: SocketIndex) -> Option<AdminSocketView> {
        let socket = self.sockets.get(index as usize)?;
        let connection = self.connections.get(socket.connection as u32 as usize)?;
        let age = connection.opened_at.elapsed().as_millis() as u64;
        let rooms = self.named_rooms(index);
        self.with_view(index, |view| AdminSocketView {
            id: view.id.clone(),
            namespace: view.namespace.clone(),
            connection: view.connection.clone(),
            user: view.user.cloned(),
            transport: view.transport,
            rooms,
            handshake: view.handshake.clone(),
            issued_ms: now_ms().saturating_sub(age),
        })
    }

    /// Returns the namespace name and id of an existing socket.
    fn socket_name(&self, index: SocketIndex) -> SocketName {
        let socket = &self.sockets[index as usize];
        (socket.namespace_name.clone(), socket.id.clone())
    }

    /// Returns a socket's rooms, excluding `BROADCAST_ROOM`.
    pub(super) fn named_rooms(&self, index: SocketIndex) -> Vec<Arc<str>> {
        let rooms = self
            .rooms
            .of(index)
            .filter(|room| ***room != *BROADCAST_ROOM);
        rooms.cloned().collect()
    }
}

fn timestamped(kind: AdminEventKind) -> AdminEvent {
    let at_ms = now_ms();
    AdminEvent { at_ms, kind }
}
