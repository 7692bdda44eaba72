//! Emits that request acknowledgements from this node's clients.

use std::{collections::HashSet, sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::Instant};

use crate::{
    event::{
        AckReport, AckRequest, ClientAck, DeliveryMode, Emit, EncodedEmit, EncodedEvent, EventKind,
        ExcludedRooms, Exclusions, unique_rooms_or_broadcast,
    },
    hub::{EmitError, Hub, backpressure::EmitDelay, subscribers::EmitPart, tail},
    shard::context::DataPlane,
};

/// A delivered emit whose acknowledgements are pending.
#[must_use = "the acknowledgements must be collected"]
pub struct PendingAcks {
    report_rx: mpsc::UnboundedReceiver<AckReport>,
    /// Number of shards and subscribed servers that deliver the emit.
    delivering_shard_count: usize,
    deadline: Instant,
}

/// Progress of an emit that requests acknowledgements.
pub enum AckProgress {
    /// The number of clients that received the emit.
    RecipientCount(usize),
    /// A client acknowledged.
    ClientAcked(ClientAck),
}

impl Hub {
    /// Sends an emit that requests acknowledgements to this node's clients. Later emits follow it.
    pub(crate) async fn publish_with_ack(
        &self,
        plane: &DataPlane,
        emit: &Emit,
        timeout: Duration,
    ) -> Result<PendingAcks, EmitError> {
        let request = &emit.request;
        let emit_id = request.idempotency_key.as_deref().unwrap_or_default();
        let namespace_id = self.validate_emit(plane, emit)?;
        self.report_accepted(plane, namespace_id, request, emit_id);
        let deadline = Instant::now() + timeout;
        let packet_id = self.ack_id_generator.next_id();
        // Bounded by the number of recipients, which each report once.
        let (sender, report_rx) = mpsc::unbounded_channel();
        let rooms = unique_rooms_or_broadcast(&request.rooms);
        let mask = self.shard_mask_for_rooms(namespace_id, &rooms);
        let mut exclusions = Exclusions::from(ExcludedRooms::from_except(&request.excluded_rooms));
        exclusions.skips_server_delivery = plane.linked_servers.has_delivering_server();
        let server_count = EmitPart::of(emit, "", &rooms, &exclusions)
            .send_to_subscribers_with_ack(plane, &sender);

        let emit = EncodedEmit {
            namespace_id,
            rooms,
            exclusions,
            deciding_rooms: Box::default(),
            encoded_event: EncodedEvent::new(
                &request.namespace,
                &request.event,
                EventKind::AckRequested(packet_id),
                emit.options.encoding,
            )
            .into(),
            delivery_mode: DeliveryMode::AckRequested(Arc::new(AckRequest {
                packet_id,
                report_tx: sender,
            })),
        };
        tail::trace(
            plane,
            &emit.encoded_event,
            &request.namespace,
            &request.event.name,
            emit_id,
        );
        let delivering_shard_count = server_count
            + self
                .send_to_shards(mask, Arc::new(emit), &mut EmitDelay::default())
                .await;
        Ok(PendingAcks {
            report_rx,
            delivering_shard_count,
            deadline,
        })
    }
}

impl PendingAcks {
    pub(in crate::hub) fn new(
        report_rx: mpsc::UnboundedReceiver<AckReport>,
        delivering_shard_count: usize,
        timeout: Duration,
    ) -> Self {
        Self {
            report_rx,
            delivering_shard_count,
            deadline: Instant::now() + timeout,
        }
    }

    /// Reports progress until all acknowledgements have arrived or the deadline passes. Returns the
    /// sockets that did not acknowledge.
    pub(crate) async fn for_each_ack(
        self,
        mut on_progress: impl FnMut(AckProgress),
    ) -> Vec<Arc<str>> {
        let Self {
            mut report_rx,
            delivering_shard_count,
            deadline,
        } = self;
        let mut missing = Vec::new();
        let mut reported = 0;
        let mut sent = 0;
        let mut waiting: HashSet<Arc<str>> = HashSet::new();
        // An acknowledgement can arrive before its shard's `Sent` report.
        let mut early: HashSet<Arc<str>> = HashSet::new();
        while reported < delivering_shard_count || !waiting.is_empty() {
            let report = tokio::time::timeout_at(deadline, report_rx.recv()).await;
            let Ok(Some(report)) = report else { break };
            match report {
                AckReport::SentToSockets(sockets) => {
                    reported += 1;
                    sent += sockets.len();
                    if reported == delivering_shard_count {
                        on_progress(AckProgress::RecipientCount(sent));
                    }
                    waiting.extend(sockets.into_iter().filter(|socket| !early.contains(socket)));
                }
                AckReport::SocketAcked(ack) => {
                    if !waiting.remove(&ack.0) {
                        early.insert(ack.0.clone());
                    }
                    on_progress(AckProgress::ClientAcked(ack));
                }
                AckReport::SocketDisconnected(socket) => {
                    if !waiting.remove(&socket) {
                        early.insert(socket.clone());
                    }
                    missing.push(socket);
                }
            }
        }
        if delivering_shard_count == 0 {
            on_progress(AckProgress::RecipientCount(0));
        }
        missing.extend(waiting);
        missing
    }
}
