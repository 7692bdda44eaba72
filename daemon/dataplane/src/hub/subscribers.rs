//! Sends emits and socket actions to the linked servers that have subscribed to their rooms.
//!
//! Such a server holds members itself and is treated like one more shard: it gets an emit once,
//! with all of its rooms and exclusions, and selects the recipients.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tidings_history::HistoryError;
use tidings_protocol::socket;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::actions::ActionOutcome;
use crate::{
    cursor::room::room_log_key,
    event::{
        AckReport, ApplicationScope, BROADCAST_ROOM, Emit, EmitOptions, Event, Exclusions,
        RoomClass, unique_rooms_or_broadcast,
    },
    linked_servers::{
        LinkedServer,
        application::{split_key, subscriber_rooms},
        message::{MessageToServer, Packet, RoomAction, RoomChange, RoomEvent},
        reserved_rooms::ALL_ACTIONS_ROOM,
        subscriptions::FeedTask,
    },
    shard::{
        context::DataPlane,
        target::{SocketAction, SocketSelector},
    },
};

/// Maximum wait for servers to confirm a socket action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a failed subscription to a room's feed is retried.
const FEED_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The part of an emit that goes to some of its rooms.
pub(super) struct EmitPart<'a> {
    pub(super) namespace: &'a str,
    pub(super) rooms: &'a [Arc<str>],
    pub(super) exclusions: &'a Exclusions,
    pub(super) event: &'a Event,
    pub(super) volatile: bool,
    pub(super) options: &'a EmitOptions,
    pub(super) emit_id: &'a str,
}

impl<'a> EmitPart<'a> {
    pub(super) fn of(
        emit: &'a Emit,
        emit_id: &'a str,
        rooms: &'a [Arc<str>],
        exclusions: &'a Exclusions,
    ) -> Self {
        let Emit {
            request, options, ..
        } = emit;
        Self {
            namespace: &request.namespace,
            options,
            rooms,
            exclusions,
            event: &request.event,
            volatile: request.volatile,
            emit_id,
        }
    }

    /// Queues the event for the subscribers, except for the server that sent it.
    pub(super) fn send_to_subscribers(&self, plane: &DataPlane) {
        let servers = find_subscribers(plane, self.namespace, self.rooms, self.options);
        self.send_to(plane, servers);
    }

    /// Queues the event for `servers`.
    pub(super) fn send_to(&self, plane: &DataPlane, servers: Vec<Arc<LinkedServer>>) {
        if !servers.is_empty() {
            let event = Arc::new(self.to_room_event());
            let limit = plane.linked_servers.settings.max_queue_bytes;
            for server in servers {
                server.send_room_event(event.clone(), None, limit);
            }
        }
    }

    /// Like `send_to_subscribers`, but requests acknowledgements. Returns the number of servers,
    /// each of which reports to `report_tx` as a shard does.
    pub(super) fn send_to_subscribers_with_ack(
        &self,
        plane: &DataPlane,
        report_tx: &mpsc::UnboundedSender<AckReport>,
    ) -> usize {
        let servers = find_subscribers(plane, self.namespace, self.rooms, self.options);
        if !servers.is_empty() {
            let event = Arc::new(self.to_room_event());
            let limit = plane.linked_servers.settings.max_queue_bytes;
            for server in &servers {
                let request_id = server.request_reports(report_tx.clone());
                server.send_room_event(event.clone(), Some(request_id), limit);
            }
        }
        servers.len()
    }

    pub(super) fn to_room_event(&self) -> RoomEvent {
        let options = self.options.encoding;
        let attachments = &self.event.attachments;
        let mut data = format!("[{}", options.name_as_json(&self.event.name));
        for arg in &self.event.args {
            data.extend([",", arg.get()]);
        }
        data.push(']');
        RoomEvent {
            namespace: self.namespace.to_owned(),
            rooms: self.rooms.to_vec(),
            exclusions: self.exclusions.clone(),
            encoding: options,
            volatile: self.volatile,
            emit_id: self.emit_id.to_owned(),
            sequence: None,
            packet: Packet {
                text: socket::encode_event_text(self.namespace, None, attachments.len(), &data),
                // Those of a peer's emit are slices, which would keep its read buffer alive.
                attachments: attachments
                    .iter()
                    .map(|it| Bytes::copy_from_slice(it))
                    .collect(),
            },
        }
    }
}

/// Returns the servers that get an emit to `rooms`, except for the one that sent it.
pub(super) fn find_subscribers(
    plane: &DataPlane,
    namespace: &str,
    rooms: &[Arc<str>],
    options: &EmitOptions,
) -> Vec<Arc<LinkedServer>> {
    let subscriptions = &plane.linked_servers.subscriptions;
    let mut servers = match options.is_everywhere {
        true => subscriptions.subscribers(namespace, &[BROADCAST_ROOM]),
        false => subscriptions.subscribers(namespace, rooms),
    };
    // The packages of protocol 3 subscribe to a room only after a join, which may be too late.
    for server in subscriptions.subscribers(namespace, &[BROADCAST_ROOM]) {
        let info = &server.info;
        if (info.is_adapter || info.delivers_events)
            && rooms
                .iter()
                .any(|key| *split_key(key).0 == *info.application_name)
            && !servers.iter().any(|it| Arc::ptr_eq(it, &server))
        {
            servers.push(server);
        }
    }
    servers.retain(|it| Some(&*it.info.id) != options.server_id.as_deref());
    servers
}

/// Has the subscribers apply an action to the sockets that they hold.
/// Returns `None` if it cannot select any.
pub(super) fn start_socket_action(
    plane: &DataPlane,
    target: &SocketSelector,
    action: &SocketAction,
    issued_ms: u64,
) -> Option<impl Future<Output = ActionOutcome> + use<>> {
    let change = match action {
        SocketAction::Join(rooms) => RoomChange::Join(rooms.clone()),
        SocketAction::Leave(rooms) => RoomChange::Leave(rooms.clone()),
        SocketAction::Disconnect { close } => RoomChange::Disconnect { close: *close },
        SocketAction::CloseTransport => return None,
    };
    let namespace = target
        .namespace
        .as_ref()
        .filter(|_| target.may_select_sockets_of_servers())?;
    let names = &match target.everybody {
        true => Vec::new(),
        false => target.rooms_at_servers(),
    };
    let rooms = unique_rooms_or_broadcast(names);
    let mut subscribed = rooms.clone();
    subscribed.push(ALL_ACTIONS_ROOM.into());
    subscribed.extend(
        subscriber_rooms(names, ApplicationScope::from_except(&target.except))
            .into_iter()
            .map(Arc::from),
    );
    let servers = plane
        .linked_servers
        .subscriptions
        .subscribers(namespace, &subscribed);
    let action = Arc::new(RoomAction {
        namespace: namespace.clone(),
        rooms,
        excluded_rooms: target.except.clone(),
        change,
        issued_ms,
        age_ms: None,
    });
    let (report_tx, mut report_rx) = mpsc::unbounded_channel();
    for server in &servers {
        let request_id = server.request_reports(report_tx.clone());
        server.send(MessageToServer::RoomAction(action.clone(), request_id));
    }
    Some(async move {
        let mut sockets = 0;
        let collect = async {
            for _ in &servers {
                if let Some(AckReport::SentToSockets(ids)) = report_rx.recv().await {
                    sockets += ids.len();
                }
            }
        };
        let is_confirmed = timeout(ACTION_TIMEOUT, collect).await.is_ok();
        ActionOutcome {
            sockets,
            is_confirmed,
        }
    })
}

/// Subscribes this node to a room's feed, if the room is recoverable.
pub(crate) fn start_room_feed(plane: &DataPlane, namespace: &str, room: &str) -> Option<FeedTask> {
    if plane.client_handler.room_class(namespace, room) != RoomClass::Recoverable {
        return None;
    }
    let history = plane.recovery_service.event_log().clone();
    let key = room_log_key(namespace, room);
    // Not in the task, so that the server gets the very next emit.
    let mut pending = history.subscribe(key.clone());
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            match pending.wait().await {
                Ok(_subscription) => return std::future::pending().await,
                Err(HistoryError::ShuttingDown) => return,
                Err(_) => tokio::time::sleep(FEED_RETRY_DELAY).await,
            }
            pending = history.subscribe(key.clone());
        }
    })))
}

/// The rooms in which subscribers have received each recent emit that was copied to several
/// recoverable rooms. Later copies exclude them, so that a socket gets the event once.
#[derive(Default)]
pub(super) struct DeliveredCopies {
    rooms_by_emit_id: HashMap<Bytes, Vec<Arc<str>>>,
    /// Oldest first.
    emit_ids: VecDeque<Bytes>,
}

impl DeliveredCopies {
    /// Maximum number of emits tracked. Eviction can cause a duplicate, but never a loss.
    const MAX_EMITS: usize = 256;

    /// Records a copy, and returns the rooms of the earlier ones.
    pub(super) fn record(&mut self, emit_id: &Bytes, room: &Arc<str>) -> Vec<Arc<str>> {
        if !self.rooms_by_emit_id.contains_key(emit_id) {
            if self.emit_ids.len() == Self::MAX_EMITS
                && let Some(oldest) = self.emit_ids.pop_front()
            {
                self.rooms_by_emit_id.remove(&oldest);
            }
            // The id may be a slice of the whole event.
            let emit_id = Bytes::copy_from_slice(emit_id);
            self.rooms_by_emit_id.insert(emit_id.clone(), Vec::new());
            self.emit_ids.push_back(emit_id);
        }
        let rooms = self.rooms_by_emit_id.entry(emit_id.clone()).or_default();
        let earlier_rooms = rooms.clone();
        rooms.push(room.clone());
        earlier_rooms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_event_does_not_hold_the_read_buffer() {
        let buffer = Bytes::from(vec![7; 1000]);
        let event = Event {
            name: "a".into(),
            args: Vec::new(),
            attachments: vec![buffer.slice(..1)],
        };
        let part = EmitPart {
            options: &EmitOptions::default(),
            namespace: "/",
            rooms: &[],
            exclusions: &Exclusions::default(),
            event: &event,
            volatile: false,
            emit_id: "",
        };
        let queued = part.to_room_event();
        assert_eq!(queued.packet.attachments, event.attachments);
        drop(event);
        assert!(buffer.is_unique());
    }

    #[test]
    fn recorded_emit_id_does_not_hold_its_event() {
        let (event, mut copies) = (Bytes::from(vec![7; 1000]), DeliveredCopies::default());
        assert!(copies.record(&event.slice(..8), &"a".into()).is_empty());
        assert_eq!(copies.record(&event.slice(..8), &"b".into()).len(), 1);
        assert!(event.is_unique());
    }
}
