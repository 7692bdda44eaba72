//! Sends emits to the linked servers that have subscribed to a whole namespace.
//!
//! Such a server selects the recipients itself, so its joins need not reach any node. It gets each
//! emit from the node that accepted it, whatever the classes of the rooms: one path keeps a sender's
//! emits in order with its messages to other servers.

use std::{sync::Arc, time::Instant};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc::{self, UnboundedSender};

use super::{
    Hub, dedup::EmitOrigin, publish::PendingAcks, subscribers::EmitPart, unique_room_names,
};
use crate::{
    event::{AckReport, EmitRequest, RoomClass, unique_rooms_or_broadcast},
    linked_servers::{application::subscriber_rooms, reserved_rooms},
    peers::{
        frame::{self, FrameDecodeError, RemoteAckRequest, tag},
        sequence::SequenceNumber,
    },
    shard::context::DataPlane,
};

/// An emit on its way to namespace subscribers.
#[derive(Clone, Copy)]
pub(super) struct NamespaceEvent<'a> {
    pub(super) request: &'a EmitRequest,
    pub(super) emit_id: &'a str,
    /// Whether its sender may retry the emit, and expects it to be delivered once.
    pub(super) needs_dedup: bool,
}

impl NamespaceEvent<'_> {
    /// Returns the bitmask of the peers that get the event.
    fn forward(
        self,
        plane: &DataPlane,
        sequence: SequenceNumber,
        call: Option<RemoteAckRequest>,
    ) -> u64 {
        let request = self.request;
        let rooms = subscriber_rooms(&request.rooms, &request.excluded_rooms);
        plane
            .peers
            .forward_to_rooms(&request.namespace, &rooms, || {
                let mut bytes = vec![tag::NAMESPACE_EVENT, self.needs_dedup.into()];
                sequence.write_to(&mut bytes);
                bytes.extend(frame::encode(request, self.emit_id, call, &[]));
                bytes
            })
    }

    /// Returns whether nodes leave a room's members in `SERVER_DELIVERY_ROOM` to their server.
    fn is_live_room(self, plane: &DataPlane, room: &str) -> bool {
        match plane
            .client_handler
            .room_class(&self.request.namespace, room)
        {
            RoomClass::Live => true,
            RoomClass::Recoverable => self.request.volatile,
            RoomClass::Conflated(_) => false,
        }
    }
}

impl Hub {
    /// Sends an emit that has started on this node.
    pub(super) fn publish_namespace_event(&self, plane: &DataPlane, event: NamespaceEvent<'_>) {
        let send = |request: &EmitRequest| {
            let event = NamespaceEvent { request, ..event };
            plane.peers.sequencer.send(|sequence| {
                self.deliver_namespace_event(plane, event, Some(sequence), None);
                event.forward(plane, sequence, None);
            });
        };
        let is_live = |room: &String| event.is_live_room(plane, room);
        let rooms = &event.request.rooms;
        if event.request.local_only {
            self.deliver_namespace_event(plane, event, None, None);
        } else if rooms.iter().all(is_live) || !rooms.iter().any(is_live) {
            send(event.request);
        } else {
            let mut part = event.request.clone();
            let live_rooms = part.rooms.extract_if(.., |room| is_live(room)).collect();
            send(&part);
            part.excluded_rooms.append(&mut part.rooms);
            part.rooms = live_rooms;
            send(&part);
        }
    }

    /// Sends an emit that requests acknowledgements. Returns those of this node's subscribers, and
    /// the bitmask of the peers that collect the others.
    pub(crate) fn publish_namespace_event_with_ack(
        &self,
        plane: &DataPlane,
        request: &EmitRequest,
        call: RemoteAckRequest,
    ) -> (PendingAcks, u64) {
        let event = NamespaceEvent {
            request,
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
        let emit = frame::decode(bytes)?;
        let event = NamespaceEvent {
            request: &emit.request,
            emit_id: emit.request.idempotency_key.as_deref().unwrap_or_default(),
            needs_dedup: needs_dedup != 0,
        };
        let Some(call) = emit.ack_request else {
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
        let (request, linked) = (event.request, &plane.linked_servers);
        let subscribed = subscriber_rooms(&request.rooms, &request.excluded_rooms);
        let mut servers = linked
            .subscriptions
            .subscribers(&request.namespace, &subscribed);
        let sender = reserved_rooms::find_sender(&request.excluded_rooms);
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
        let mut excluded_rooms = unique_room_names(&request.excluded_rooms);
        // Emits with acknowledgements and node-local ones bypass the log.
        if report_tx.is_some() || sequence.is_none() || event.is_live_room(plane, &rooms[0]) {
            linked.exclude_server_delivery(&mut excluded_rooms);
        }
        let mut queued =
            EmitPart::of(request, event.emit_id, &rooms, &excluded_rooms).to_room_event();
        queued
            .excluded_rooms
            .retain(|it| !reserved_rooms::is_node_marker(it));
        queued.sequence = sequence;
        let queued = Arc::new(queued);
        for server in &servers {
            let request_id = report_tx.map(|it| server.request_reports(it.clone()));
            server.send_room_event(queued.clone(), request_id, linked.settings.max_queue_bytes);
        }
        servers.len()
    }
}
