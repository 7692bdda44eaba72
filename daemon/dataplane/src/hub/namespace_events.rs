//! Sends emits to the linked servers that have subscribed to a whole namespace.
//!
//! Such a server selects the recipients itself, so its joins need not reach any node. It gets each
//! emit from the node that accepted it, whatever the classes of the rooms: one path keeps a sender's
//! emits in order with its messages to other servers.

use std::{sync::Arc, time::Instant};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc::{self, UnboundedSender};

use super::{Hub, dedup::EmitOrigin, publish::PendingAcks, subscribers::EmitPart};
use crate::{
    event::{AckReport, Emit, ExcludedRooms, Exclusions, RoomClass, unique_rooms_or_broadcast},
    linked_servers::{
        application::{split_key, subscriber_rooms},
        reserved_rooms::NODE_EVENTS_ROOM,
    },
    peers::{
        frame::{self, FrameDecodeError, RemoteAckRequest, tag},
        sequence::SequenceNumber,
    },
    shard::context::DataPlane,
};

/// An emit on its way to namespace subscribers.
#[derive(Clone, Copy)]
pub(super) struct NamespaceEvent<'a> {
    pub(super) emit: &'a Emit,
    pub(super) emit_id: &'a str,
    /// Whether its sender may retry the emit, and expects it to be delivered once.
    pub(super) needs_dedup: bool,
}

/// Returns the reserved rooms whose subscribers get an emit.
pub(super) fn subscribed_rooms(emit: &Emit) -> Vec<String> {
    let request = &emit.request;
    let mut rooms = subscriber_rooms(&request.rooms, emit.application_scope);
    let has_node_room = request.rooms.iter().any(|key| split_key(key).0.is_empty());
    if has_node_room && emit.options.server_id.is_none() {
        rooms.push(NODE_EVENTS_ROOM.to_owned());
    }
    rooms
}

impl NamespaceEvent<'_> {
    /// Returns the bitmask of the peers that get the event.
    fn forward(
        self,
        plane: &DataPlane,
        sequence: SequenceNumber,
        call: Option<RemoteAckRequest>,
    ) -> u64 {
        let request = &self.emit.request;
        let rooms = subscribed_rooms(self.emit);
        plane
            .peers
            .forward_to_rooms(&request.namespace, &rooms, || {
                let mut bytes = vec![tag::NAMESPACE_EVENT, self.needs_dedup.into()];
                sequence.write_to(&mut bytes);
                bytes.extend(frame::encode(self.emit, self.emit_id, call, &[]));
                bytes
            })
    }

    /// Returns whether nodes leave a room's members in `SERVER_DELIVERY_ROOM` to their server.
    fn is_live_room(self, plane: &DataPlane, room: &str) -> bool {
        match plane
            .client_handler
            .room_class(&self.emit.request.namespace, room)
        {
            RoomClass::Live => true,
            RoomClass::Recoverable => self.emit.request.volatile,
            RoomClass::Conflated(_) => false,
        }
    }
}

/// Returns whether nodes deliver a live emit to the sockets in `SERVER_DELIVERY_ROOM` too.
///
/// A server would forward a best-effort emit as volatile, and does not need it for recovery.
pub(super) fn bypasses_server_delivery(emit: &Emit) -> bool {
    emit.options.is_best_effort
}

impl Hub {
    /// Sends an emit that has started on this node.
    pub(super) fn publish_namespace_event(&self, plane: &DataPlane, event: NamespaceEvent<'_>) {
        let send = |emit: &Emit| {
            let event = NamespaceEvent { emit, ..event };
            plane.peers.sequencer.send(|sequence| {
                self.deliver_namespace_event(plane, event, Some(sequence), None);
                event.forward(plane, sequence, None);
            });
        };
        let is_live = |room: &String| event.is_live_room(plane, room);
        let rooms = &event.emit.request.rooms;
        if event.emit.request.local_only {
            self.deliver_namespace_event(plane, event, None, None);
        } else if rooms.iter().all(is_live) || !rooms.iter().any(is_live) {
            send(event.emit);
        } else {
            let mut part = event.emit.clone();
            let live_rooms = part
                .request
                .rooms
                .extract_if(.., |room| is_live(room))
                .collect();
            send(&part);
            part.request.excluded_rooms.append(&mut part.request.rooms);
            part.request.rooms = live_rooms;
            send(&part);
        }
    }

    /// Sends an emit that requests acknowledgements. Returns those of this node's subscribers, and
    /// the bitmask of the peers that collect the others.
    pub(crate) fn publish_namespace_event_with_ack(
        &self,
        plane: &DataPlane,
        emit: &Emit,
        call: RemoteAckRequest,
    ) -> (PendingAcks, u64) {
        let event = NamespaceEvent {
            emit,
            emit_id: "",
            needs_dedup: false,
        };
        plane.peers.sequencer.send(|sequence| {
            let acks = self.request_subscriber_acks(plane, event, sequence, call);
            (acks, event.forward(plane, sequence, Some(call)))
        })
    }

    /// Delivers an event from a peer. Returns the acknowledgements to collect for it, if any.
    pub(crate) fn receive_namespace_event(
        &self,
        plane: &DataPlane,
        mut bytes: Bytes,
    ) -> Result<Option<(RemoteAckRequest, PendingAcks)>, FrameDecodeError> {
        let [_tag, needs_dedup] = bytes.try_get_u16().or(Err(FrameDecodeError))?.to_be_bytes();
        let sequence = SequenceNumber::read_from(&mut bytes).ok_or(FrameDecodeError)?;
        let frame::ForwardedEmit {
            emit, ack_request, ..
        } = frame::decode(bytes)?;
        let event = NamespaceEvent {
            emit: &emit,
            emit_id: emit.request.idempotency_key.as_deref().unwrap_or_default(),
            needs_dedup: needs_dedup != 0,
        };
        let Some(call) = ack_request else {
            self.deliver_namespace_event(plane, event, Some(sequence), None);
            return Ok(None);
        };
        Ok(Some((
            call,
            self.request_subscriber_acks(plane, event, sequence, call),
        )))
    }

    fn request_subscriber_acks(
        &self,
        plane: &DataPlane,
        event: NamespaceEvent<'_>,
        sequence: SequenceNumber,
        call: RemoteAckRequest,
    ) -> PendingAcks {
        // Bounded by the number of recipients, which each report once.
        let (report_tx, report_rx) = mpsc::unbounded_channel();
        let count = self.deliver_namespace_event(plane, event, Some(sequence), Some(&report_tx));
        PendingAcks::new(report_rx, count, call.timeout)
    }

    /// Queues an event for this node's subscribers, except its sender, and returns their number.
    fn deliver_namespace_event(
        &self,
        plane: &DataPlane,
        event: NamespaceEvent<'_>,
        sequence: Option<SequenceNumber>,
        report_tx: Option<&UnboundedSender<AckReport>>,
    ) -> usize {
        let (request, linked) = (&event.emit.request, &plane.linked_servers);
        let subscribed = subscribed_rooms(event.emit);
        let mut servers = linked
            .subscriptions
            .subscribers(&request.namespace, &subscribed);
        let sender = event.emit.options.server_id.as_deref();
        servers.retain(|it| Some(&*it.info.id) != sender);
        if servers.is_empty() {
            return 0;
        }
        let rooms = unique_rooms_or_broadcast(&request.rooms);
        if event.needs_dedup {
            let key = format!("subscribers:{}:{}", event.emit_id, rooms[0]);
            let earlier =
                self.emit_deduplicator
                    .check_and_record(&key, EmitOrigin::Local, Instant::now());
            if earlier.is_some() {
                return 0;
            }
        }
        let mut exclusions = Exclusions::from(ExcludedRooms::from_except(&request.excluded_rooms));
        // Emits with acknowledgements and node-local ones bypass the log.
        let is_live = sequence.is_none() || event.is_live_room(plane, &rooms[0]);
        if report_tx.is_some() || (is_live && !bypasses_server_delivery(event.emit)) {
            exclusions.skips_server_delivery = linked.has_delivering_server();
        }
        let mut queued =
            EmitPart::of(event.emit, event.emit_id, &rooms, &exclusions).to_room_event();

        queued.sequence = sequence;
        let queued = Arc::new(queued);
        for server in &servers {
            let request_id = report_tx.map(|it| server.request_reports(it.clone()));
            server.send_room_event(queued.clone(), request_id, linked.settings.max_queue_bytes);
        }
        servers.len()
    }
}
