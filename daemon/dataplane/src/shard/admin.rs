//! Reports a shard's activity to the Admin UI and to `tidings tail`.
//!
//! Without an admin, each report only checks two flags. With one, it is a non-blocking push to a
//! bounded queue. Reports are rate-limited: excess events are dropped and counted, and a dropped
//! socket or room change makes the Admin UI reload its state.

pub(super) mod tail;

use std::{sync::Arc, time::Instant};

use tidings_common::{
    clock::now_ms,
    tail::{Kind, is_watched},
};
use tidings_protocol::reason::Reason;

use crate::{
    admin_events::{
        AdminEvent, AdminEventKind, AdminEventQueue, AdminSocketView, NamespacedSocketId,
        TokenBucket, truncated_client_event_json, truncated_event_json,
    },
    event::{EncodedEmit, Event, NamespaceId},
    room_index::RoomIndex,
    shard::{
        connections::Connection,
        keys::SocketIndex,
        sockets::{Socket, SocketTable},
    },
};

/// Maximum client events, inbound and outbound, that a shard reports per second.
const MAX_REPORTED_EVENTS_PER_SECOND: u32 = 100;

/// Sustained rate at which a shard reports socket and room changes.
const MAX_REPORTED_CHANGES_PER_SECOND: u32 = 250;

/// Maximum socket and room changes that a shard reports in one burst.
const MAX_REPORTED_CHANGES_PER_BURST: u32 = 1000;

/// Reports one shard's activity while an Admin UI is connected.
#[derive(Default)]
pub(crate) struct AdminReporter {
    /// Reporting state; present only while an Admin UI is connected.
    active_session: Option<Box<ReportingSession>>,
    /// Events that were not reported because of the rate limit, since startup.
    dropped_event_count: u64,
}

/// A shard's reporting state while an Admin UI is connected.
struct ReportingSession {
    queue: Arc<AdminEventQueue>,
    /// The Admin UI's own namespace. Its events are not reported, because each report would cause
    /// another.
    admin_namespace: Option<NamespaceId>,
    client_event_rate_limiter: TokenBucket,
    state_change_rate_limiter: TokenBucket,
}

impl AdminReporter {
    /// Starts reporting to `queue`, unless already started.
    pub(crate) fn start(&mut self, queue: &Arc<AdminEventQueue>, room_index: &RoomIndex) {
        if self.active_session.is_none() {
            let now = Instant::now();
            self.active_session = Some(Box::new(ReportingSession {
                queue: queue.clone(),
                admin_namespace: room_index
                    .namespaces
                    .get_or_create_id(&queue.admin_namespace),
                client_event_rate_limiter: TokenBucket::new(
                    MAX_REPORTED_EVENTS_PER_SECOND,
                    MAX_REPORTED_EVENTS_PER_SECOND,
                    now,
                ),
                state_change_rate_limiter: TokenBucket::new(
                    MAX_REPORTED_CHANGES_PER_SECOND,
                    MAX_REPORTED_CHANGES_PER_BURST,
                    now,
                ),
            }));
        }
    }

    /// Stops reporting.
    pub(crate) fn stop(&mut self) {
        self.active_session = None;
    }

    /// Returns the number of events that were not reported because of the rate limit.
    pub(crate) fn dropped_event_count(&self) -> u64 {
        self.dropped_event_count
    }

    /// Reports a new socket. Calls `describe` only if somebody watches.
    pub(crate) fn report_connected(&mut self, describe: impl FnOnce() -> Option<AdminSocketView>) {
        if (self.active_session.is_some() || is_watched())
            && let Some(view) = describe()
        {
            tail::report_connected(&view);
            self.queue_state_change(AdminEventKind::SocketConnected(Box::new(view)));
        }
    }

    /// Reports a disconnect. Calls `rooms` only if somebody watches.
    pub(crate) fn report_disconnected(
        &mut self,
        socket: &Socket,
        reason: Reason,
        rooms: impl FnOnce() -> Vec<Arc<str>>,
    ) {
        if self.active_session.is_some() || is_watched() {
            let rooms = rooms();
            tail::report_socket(Kind::Disconnect, socket, &rooms, Some(reason.name()));
            self.queue_state_change(AdminEventKind::SocketDisconnected(
                namespaced_socket_id(socket),
                rooms,
                reason,
            ));
        }
    }

    pub(crate) fn report_room_joined(&mut self, socket: &Socket, room: &Arc<str>) {
        tail::report_socket(Kind::Join, socket, &[room], None);
        if self.active_session.is_some() {
            self.queue_state_change(AdminEventKind::RoomJoined(
                namespaced_socket_id(socket),
                room.clone(),
            ));
        }
    }

    pub(crate) fn report_room_left(&mut self, socket: &Socket, room: &str) {
        tail::report_socket(Kind::Leave, socket, &[room], None);
        if self.active_session.is_some() {
            self.queue_state_change(AdminEventKind::RoomLeft(
                namespaced_socket_id(socket),
                room.into(),
            ));
        }
    }

    /// Reports the new transport for each of a connection's sockets.
    pub(crate) fn report_transport_upgraded(
        &mut self,
        connection: &Connection,
        sockets: &SocketTable,
    ) {
        if self.active_session.is_some() {
            let transport = connection.transport();
            for socket in sockets.sockets_of_connection(connection) {
                self.queue_state_change(AdminEventKind::TransportUpgraded(
                    namespaced_socket_id(socket),
                    transport,
                ));
            }
        }
    }

    /// Reports an event received from a client.
    pub(crate) fn report_received_event(&mut self, socket: &Socket, data: &str) {
        tail::report_received(socket, data);
        if self.take_event_budget(socket.namespace, 1) > 0 {
            self.queue_client_event(AdminEventKind::EventReceived(
                namespaced_socket_id(socket),
                truncated_client_event_json(data),
            ));
        }
    }

    /// Reports an event that a handler sent directly to a socket.
    pub(crate) fn report_handler_emit(&mut self, socket: &Socket, event: &Event) {
        if self.take_event_budget(socket.namespace, 1) > 0 {
            let event = truncated_event_json(event);
            self.queue_client_event(AdminEventKind::EventSentByHandler(
                namespaced_socket_id(socket),
                event,
            ));
        }
    }

    /// Reports the delivery of `emits` to `targets`, which are all in one namespace.
    pub(crate) fn report_sent_emits(
        &mut self,
        targets: &[SocketIndex],
        emits: &[Arc<EncodedEmit>],
        sockets: &SocketTable,
        room_index: &RoomIndex,
    ) {
        if is_watched() {
            for emit in emits {
                tail::report_delivered(emit, targets, sockets);
            }
        }
        if self.active_session.is_none() || targets.is_empty() {
            return;
        }
        for emit in emits {
            let allowed = self.take_event_budget(emit.namespace_id, targets.len());
            let allowed = targets[..allowed].iter();
            let allowed = allowed.filter_map(|index| sockets.get_by_index(*index));
            let ids: Vec<Arc<str>> = allowed.map(|socket| socket.id.clone()).collect();
            let namespace = room_index.namespaces.name_of(emit.namespace_id);
            if let Some(namespace) = namespace.filter(|_| !ids.is_empty()) {
                self.queue_client_event(AdminEventKind::EmitDelivered(
                    namespace,
                    ids,
                    emit.clone(),
                ));
            }
        }
    }

    /// Returns how many of `requested` events may be reported, and counts the rest as dropped.
    fn take_event_budget(&mut self, namespace: NamespaceId, requested: usize) -> usize {
        let Some(watch) = &mut self.active_session else {
            return 0;
        };
        if watch.admin_namespace == Some(namespace) {
            return 0;
        }
        let allowed = match watch.queue.has_spare_capacity() {
            true => watch
                .client_event_rate_limiter
                .take_up_to(requested, Instant::now()),
            false => 0,
        };
        self.dropped_event_count += (requested - allowed) as u64;
        allowed
    }

    fn queue_client_event(&mut self, kind: AdminEventKind) {
        if let Some(watch) = &self.active_session
            && !watch.queue.try_send(event_with_current_time(kind))
        {
            self.dropped_event_count += 1;
        }
    }

    fn queue_state_change(&mut self, kind: AdminEventKind) {
        let Some(watch) = &mut self.active_session else {
            return;
        };
        let is_allowed = watch
            .state_change_rate_limiter
            .take_up_to(1, Instant::now())
            > 0;
        if !is_allowed || !watch.queue.try_send(event_with_current_time(kind)) {
            watch.queue.mark_overflowed();
        }
    }
}

/// Returns the namespace name and id of a socket.
fn namespaced_socket_id(socket: &Socket) -> NamespacedSocketId {
    (socket.namespace_name.clone(), socket.id.clone())
}

fn event_with_current_time(kind: AdminEventKind) -> AdminEvent {
    let timestamp_ms = now_ms();
    AdminEvent { timestamp_ms, kind }
}
