//! Reports a shard's activity to the Admin UI.
//!
//! Without an admin, each report is a single field check. With one, it is a non-blocking push to a
//! bounded queue. Reports are rate-limited: excess events are dropped and counted, and a dropped
//! socket or room change makes the Admin UI reload its state.

use std::{sync::Arc, time::Instant};

use crate::{
    admin_events::{
        AdminEvent, AdminEventKind, AdminEventQueue, AdminSocketView, SocketName, TokenBucket,
        truncated_data, truncated_event,
    },
    clock::now_ms,
    event::{Emit, Event, NamespaceId},
    protocol::reason::Reason,
    room_index::RoomIndex,
    shard::{
        connections::Connection,
        keys::SocketIndex,
        sockets::{Socket, SocketTable},
    },
};

/// Maximum client events, inbound and outbound, that a shard reports per second.
const EVENTS_PER_SECOND: u32 = 100;

/// Sustained rate at which a shard reports socket and room changes.
const CHANGES_PER_SECOND: u32 = 250;

/// Maximum socket and room changes that a shard reports in one burst.
const MAX_CHANGE_BURST: u32 = 1000;

/// Reports one shard's activity while an Admin UI is connected.
#[derive(Default)]
pub(crate) struct AdminReporter {
    /// Present while an Admin UI is connected.
    watch: Option<Box<AdminWatch>>,
    /// Events that were not reported because of the rate limit, since startup.
    dropped_events: u64,
}

/// A shard's reporting state while an Admin UI is connected.
struct AdminWatch {
    queue: Arc<AdminEventQueue>,
    /// The Admin UI's own namespace. Its events are not reported, because each report would cause
    /// another.
    admin_namespace: Option<NamespaceId>,
    event_limiter: TokenBucket,
    change_limiter: TokenBucket,
}

impl AdminReporter {
    /// Starts reporting to `queue`, unless already started.
    pub(crate) fn start(&mut self, queue: &Arc<AdminEventQueue>, room_index: &RoomIndex) {
        if self.watch.is_none() {
            let now = Instant::now();
            self.watch = Some(Box::new(AdminWatch {
                queue: queue.clone(),
                admin_namespace: room_index.namespaces.intern(&queue.namespace),
                event_limiter: TokenBucket::new(EVENTS_PER_SECOND, EVENTS_PER_SECOND, now),
                change_limiter: TokenBucket::new(CHANGES_PER_SECOND, MAX_CHANGE_BURST, now),
            }));
        }
    }

    /// Stops reporting.
    pub(crate) fn stop(&mut self) {
        self.watch = None;
    }

    /// Returns the number of events that were not reported because of the rate limit.
    pub(crate) fn dropped_events(&self) -> u64 {
        self.dropped_events
    }

    /// Reports a new socket. Calls `describe` only if an Admin UI is connected.
    pub(crate) fn report_connected(&mut self, describe: impl FnOnce() -> Option<AdminSocketView>) {
        if self.watch.is_some()
            && let Some(view) = describe()
        {
            self.push_change(AdminEventKind::Connected(Box::new(view)));
        }
    }

    /// Reports a disconnect. Calls `rooms` only if an Admin UI is connected.
    pub(crate) fn report_disconnected(
        &mut self,
        socket: &Socket,
        reason: Reason,
        rooms: impl FnOnce() -> Vec<Arc<str>>,
    ) {
        if self.watch.is_some() {
            self.push_change(AdminEventKind::Disconnected(name(socket), rooms(), reason));
        }
    }

    pub(crate) fn report_joined(&mut self, socket: &Socket, room: &Arc<str>) {
        if self.watch.is_some() {
            self.push_change(AdminEventKind::Joined(name(socket), room.clone()));
        }
    }

    pub(crate) fn report_left(&mut self, socket: &Socket, room: &str) {
        if self.watch.is_some() {
            self.push_change(AdminEventKind::Left(name(socket), room.into()));
        }
    }

    /// Reports the new transport for each of a connection's sockets.
    pub(crate) fn report_upgraded(&mut self, connection: &Connection, sockets: &SocketTable) {
        if self.watch.is_some() {
            let transport = connection.machine.transport();
            for socket in sockets.of(connection) {
                self.push_change(AdminEventKind::Upgraded(name(socket), transport));
            }
        }
    }

    /// Reports an event received from a client.
    pub(crate) fn report_received(&mut self, socket: &Socket, data: &str) {
        if self.take_event_budget(socket.namespace, 1) > 0 {
            self.push_event(AdminEventKind::Received(name(socket), truncated_data(data)));
        }
    }

    /// Reports an event that a handler sent directly to a socket.
    pub(crate) fn report_handler_emit(&mut self, socket: &Socket, event: &Event) {
        if self.take_event_budget(socket.namespace, 1) > 0 {
            let event = truncated_event(event);
            self.push_event(AdminEventKind::SentByHandler(name(socket), event));
        }
    }

    /// Reports the delivery of `emits` to `targets`, which are all in one namespace.
    pub(crate) fn report_sent(
        &mut self,
        targets: &[SocketIndex],
        emits: &[Arc<Emit>],
        sockets: &SocketTable,
        room_index: &RoomIndex,
    ) {
        if self.watch.is_none() || targets.is_empty() {
            return;
        }
        for emit in emits {
            let allowed = self.take_event_budget(emit.namespace, targets.len());
            let allowed = targets[..allowed].iter();
            let allowed = allowed.filter_map(|index| sockets.at(*index));
            let ids: Vec<Arc<str>> = allowed.map(|socket| socket.id.clone()).collect();
            let namespace = room_index.namespaces.name(emit.namespace);
            if let Some(namespace) = namespace.filter(|_| !ids.is_empty()) {
                self.push_event(AdminEventKind::Sent(namespace, ids, emit.clone()));
            }
        }
    }

    /// Returns how many of `requested` events may be reported, and counts the rest as dropped.
    fn take_event_budget(&mut self, namespace: NamespaceId, requested: usize) -> usize {
        let Some(watch) = &mut self.watch else {
            return 0;
        };
        if watch.admin_namespace == Some(namespace) {
            return 0;
        }
        let allowed = match watch.queue.has_spare_capacity() {
            true => watch.event_limiter.take(requested, Instant::now()),
            false => 0,
        };
        self.dropped_events += (requested - allowed) as u64;
        allowed
    }

    fn push_event(&mut self, kind: AdminEventKind) {
        if let Some(watch) = &self.watch
            && !watch.queue.try_send(timestamped(kind))
        {
            self.dropped_events += 1;
        }
    }

    fn push_change(&mut self, kind: AdminEventKind) {
        let Some(watch) = &mut self.watch else {
            return;
        };
        let is_allowed = watch.change_limiter.take(1, Instant::now()) > 0;
        if !is_allowed || !watch.queue.try_send(timestamped(kind)) {
            watch.queue.mark_overflowed();
        }
    }
}

/// Returns the namespace name and id of a socket.
fn name(socket: &Socket) -> SocketName {
    (socket.namespace_name.clone(), socket.id.clone())
}

fn timestamped(kind: AdminEventKind) -> AdminEvent {
    let at_ms = now_ms();
    AdminEvent { at_ms, kind }
}
