//! Two-phase emits: `publish` fixes the order, and the returned handle yields the outcome.
//!
//! Emits that are published in sequence keep that order in each room. The caller can await their
//! outcomes together, so that a stream of emits shares one disk flush.

use std::{
    collections::HashSet,
    slice,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidings_common::histogram::Histogram;
use tidings_history::HistoryError;
use tokio::{sync::mpsc, time::Instant};

use super::{
    CommitInfo, EmitError, EmitReceipt, Hub, RoomTarget, RoomsByDeliveryClass,
    conflated::ConflatedValue,
    dedup::{self, EmitOrigin},
    disputed_rooms::{exclude_logged_rooms, exclude_rooms, mark_logged_rooms},
    linked_servers::{add_numeric_aliases_to_emit, is_namespace_wide},
    namespace_events::NamespaceEvent,
    order::{EmitOrderTracker, PendingLogAppend},
    subscribers::EmitPart,
    tail, unique_room_names,
};
use crate::{
    cursor::slot::LogOffset,
    event::{
        AckReport, AckRequest, BEST_EFFORT_MARKER, ClientAck, DeliveryMode, EmitRequest,
        EncodedEmit, EncodedEvent, exclude_served_room, is_database_change_emit_id,
        unique_rooms_or_broadcast,
    },
    ids,
    linked_servers::reserved_rooms,
    peers::ForwardOptions,
    recovery::service::AppendPolicy,
    shard::context::DataPlane,
};

/// A published emit whose commit may still be pending.
#[must_use = "the commit may still fail"]
pub struct PendingEmit {
    emit_id: String,
    /// One append per recoverable room.
    log_appends: Vec<PendingLogAppend>,
    /// Start time and latency histogram; `None` if there are no appends.
    commit_latency_timer: Option<(Instant, Arc<Histogram>)>,
    /// Whether the only target is one recoverable room.
    targets_one_recoverable_room: bool,
}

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

/// Where an emit has entered the cluster.
#[derive(Clone, Copy)]
pub(super) enum EmitSource {
    Local,
    /// A peer, which may have given it a version as a conflated value.
    Peer {
        value_version: Option<u64>,
    },
}

impl Hub {
    /// Publishes an emit, waiting while shards are overloaded. Later emits follow it in each of its
    /// rooms.
    pub async fn publish(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, None, request, &[], EmitSource::Local)
            .await
    }

    /// Publishes an emit and preserves the emitter's order across rooms, which may mean waiting for
    /// its earlier emits.
    pub async fn publish_ordered(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrderTracker,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, Some(order), request, &[], EmitSource::Local)
            .await
    }

    /// Delivers an emit that a peer has accepted.
    pub(crate) async fn publish_forwarded(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
        value_version: Option<u64>,
    ) -> Result<(), EmitError> {
        if let Some(version) = value_version {
            plane.peers.clock.observe(version);
        }
        let Some(request) = exclude_logged_rooms(request, &*plane.client_handler) else {
            return Ok(());
        };
        self.publish_skipping_nodes(
            plane,
            None,
            request,
            &[],
            EmitSource::Peer { value_version },
        )
        .await
        .map(drop)
    }

    /// Publishes an emit without forwarding it to `skip_nodes`, which receive it another way. A
    /// conflated value without a version gets a new one.
    pub(super) async fn publish_skipping_nodes(
        &self,
        plane: &DataPlane,
        mut order: Option<&mut EmitOrderTracker>,
        mut request: EmitRequest,
        skip_nodes: &[String],
        source: EmitSource,
    ) -> Result<PendingEmit, EmitError> {
        let (is_copy, mut value_version) = match source {
            // A server that is linked to several nodes sends a copy to each.
            EmitSource::Local => (
                request.local_only
                    && reserved_rooms::find_sender(&request.excluded_rooms).is_some(),
                None,
            ),
            EmitSource::Peer { value_version } => (true, value_version),
        };
        let namespace_id = self
            .validate_emit(plane, &request)
            .inspect_err(|error| tail::report_refused(&request, error))?;
        add_numeric_aliases_to_emit(plane, &mut request);
        let started_at = Instant::now();
        self.increment_accepted_emit_count(&request);
        let emit_id = request
            .idempotency_key
            .clone()
            .unwrap_or_else(ids::new_emit_id);
        tail::report_accepted(plane, namespace_id, &request, &emit_id);
        let RoomsByDeliveryClass {
            live_rooms,
            conflated_rooms,
            recoverable_rooms: mut logged_rooms,
            rooms_recoverable_on_peers,
            has_disputed_room,
        } = self.group_rooms_by_delivery_class(plane, &request);
        let recoverable_count = logged_rooms.len();
        logged_rooms.extend(rooms_recoverable_on_peers);
        let recoverable_rooms = &logged_rooms[..recoverable_count];
        let targets_one_recoverable_room =
            live_rooms.is_empty() && conflated_rooms.is_empty() && recoverable_rooms.len() == 1;
        // A disputed room may be live on a peer.
        let has_live = !live_rooms.is_empty() || has_disputed_room;
        let is_mixed = !logged_rooms.is_empty() && (has_live || !conflated_rooms.is_empty());
        let mut excluded_rooms = unique_room_names(&request.excluded_rooms);
        let mut default_policy = AppendPolicy::default();
        let policy = order
            .as_mut()
            .map_or(&mut default_policy, |it| &mut it.append_policy);
        // Recoverable rooms take precedence: on every node, their members get the event from the
        // log.
        let appends = plane
            .recovery_service
            .append_to_room_logs(&request, &logged_rooms, &emit_id, has_disputed_room, policy)
            .await;
        if has_live || !conflated_rooms.is_empty() {
            for room in recoverable_rooms {
                exclude_served_room(&mut excluded_rooms, room.clone());
            }
        }
        // Conflated values are unordered and never wait.
        let after = match &mut order {
            Some(order) if !order.is_empty() && !live_rooms.is_empty() => {
                self.wait_for_earlier_emits_in_rooms(
                    plane,
                    order,
                    namespace_id,
                    &live_rooms,
                    &request,
                )
                .await
            }
            _ => Vec::new(),
        };
        if !is_copy && plane.peers.server_directory.may_have_servers() {
            let is_retryable = request.idempotency_key.is_some() && !logged_rooms.is_empty();
            let event = NamespaceEvent {
                request: &request,
                emit_id: &emit_id,
                needs_dedup: is_retryable || is_database_change_emit_id(&emit_id),
            };
            self.publish_namespace_event(plane, event);
        }
        let part = dedup::dedup_key(&emit_id, is_mixed, request.local_only);
        let first_sender = part.as_ref().and_then(|part| {
            let origin = match request.local_only {
                true => EmitOrigin::Peer,
                false => EmitOrigin::Local,
            };
            self.emit_deduplicator
                .check_and_record(part, origin, started_at.into_std())
        });
        let is_duplicate = first_sender.is_some();
        for (room, conflation) in conflated_rooms.into_iter().filter(|_| !is_duplicate) {
            let version = *value_version.get_or_insert_with(|| plane.peers.clock.now_ns());
            let value = ConflatedValue {
                namespace: &request.namespace,
                target: RoomTarget {
                    namespace_id,
                    room: room.clone(),
                    excluded_rooms: excluded_rooms.clone(),
                },
                event: &request.event,
                conflation,
                version,
            };
            let for_servers =
                EmitPart::of(&request, &emit_id, slice::from_ref(&room), &excluded_rooms);
            self.emit_conflated(plane, value, for_servers).await;
            if !request.local_only && plane.peers.cluster().is_some() {
                let series = conflation.is_per_event.then_some(&*request.event.name);
                plane
                    .peers
                    .changed_values
                    .record(namespace_id, &room, series, version);
            }
            exclude_served_room(&mut excluded_rooms, room);
        }
        let shards = match live_rooms.is_empty() || is_duplicate {
            true => 0,
            false => {
                plane
                    .linked_servers
                    .exclude_server_delivery(&mut excluded_rooms);
                EmitPart::of(&request, &emit_id, &live_rooms, &excluded_rooms)
                    .send_to_subscribers(plane);
                self.shard_mask_for_rooms(namespace_id, &live_rooms)
            }
        };
        if shards != 0 {
            let options = reserved_rooms::encoding_options(&excluded_rooms);
            let delivery_mode = match request.volatile {
                false => DeliveryMode::Live,
                true if excluded_rooms.iter().any(|it| **it == *BEST_EFFORT_MARKER) => {
                    DeliveryMode::BestEffort
                }
                true => DeliveryMode::Volatile,
            };
            reserved_rooms::remove_markers(&mut excluded_rooms);
            let encoded_event =
                EncodedEvent::with_options(&request.namespace, &request.event, options);
            tail::trace(
                plane,
                &encoded_event,
                &request.namespace,
                &request.event,
                &emit_id,
            );
            let emit = EncodedEmit {
                namespace_id,
                rooms: live_rooms,
                excluded_rooms,
                encoded_event,
                delivery_mode,
            };
            self.send_to_shards(shards, Arc::new(emit)).await;
        }
        let append = |(keeping, name): (_, &Arc<str>)| {
            PendingLogAppend::new(plane, &request.namespace, name, keeping)
        };
        let log_appends: Vec<_> = appends.into_iter().zip(&logged_rooms).map(append).collect();
        if let Some(order) = order {
            let namespace = (request.namespace.as_str(), namespace_id);
            self.track_log_appends(plane, order, namespace, &logged_rooms, &log_appends);
        }
        // Forward only after local delivery, so that no peer delays local clients. Recoverable
        // rooms are fed by their slot owners instead.
        if !request.local_only
            && (first_sender != Some(EmitOrigin::Local) || is_database_change_emit_id(&emit_id))
        {
            let options = ForwardOptions {
                id: part.as_deref().unwrap_or(&emit_id),
                skip_nodes,
                after: has_live.then_some(&after[..]),
                value_version,
                is_namespace_wide: has_live && is_namespace_wide(plane, &request),
            };
            let mut served_peers = 0;
            if has_disputed_room {
                served_peers = plane.peers.peer_mask_with_known_classes();
                let marked = mark_logged_rooms(request.clone(), &logged_rooms);
                plane.peers.forward_emit(&marked, served_peers, options);
            }
            if let Some(request) = exclude_rooms(request, recoverable_rooms) {
                plane.peers.forward_emit(&request, !served_peers, options);
            }
        }
        let commit_latency_timer =
            (!log_appends.is_empty()).then(|| (started_at, self.commit_latency.clone()));
        Ok(PendingEmit {
            emit_id,
            log_appends,
            commit_latency_timer,
            targets_one_recoverable_room,
        })
    }

    fn increment_accepted_emit_count(&self, request: &EmitRequest) {
        if !request.local_only {
            self.accepted_emit_count.fetch_add(1, Relaxed);
        }
    }

    /// Sends an emit that requests acknowledgements to this node's clients. Later emits follow it.
    pub(crate) async fn publish_with_ack(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
        timeout: Duration,
    ) -> Result<PendingAcks, EmitError> {
        let namespace_id = self
            .validate_emit(plane, &request)
            .inspect_err(|error| tail::report_refused(&request, error))?;
        self.increment_accepted_emit_count(&request);
        let deadline = Instant::now() + timeout;
        let packet_id = self.ack_id_generator.next_id();
        // Bounded by the number of recipients, which each report once.
        let (sender, report_rx) = mpsc::unbounded_channel();
        let rooms = unique_rooms_or_broadcast(&request.rooms);
        let mask = self.shard_mask_for_rooms(namespace_id, &rooms);
        let mut excluded_rooms = unique_room_names(&request.excluded_rooms);
        plane
            .linked_servers
            .exclude_server_delivery(&mut excluded_rooms);
        let server_count = EmitPart::of(&request, "", &rooms, &excluded_rooms)
            .send_to_subscribers_with_ack(plane, &sender);
        let options = reserved_rooms::encoding_options(&excluded_rooms);
        reserved_rooms::remove_markers(&mut excluded_rooms);
        let emit = EncodedEmit {
            namespace_id,
            rooms,
            excluded_rooms,
            encoded_event: EncodedEvent::with_ack_request(
                &request.namespace,
                &request.event,
                packet_id,
                options,
            ),
            delivery_mode: DeliveryMode::AckRequested(Arc::new(AckRequest {
                packet_id,
                report_tx: sender,
            })),
        };
        let emit_id = request.idempotency_key.as_deref().unwrap_or_default();
        tail::report_accepted(plane, namespace_id, &request, emit_id);
        tail::trace(
            plane,
            &emit.encoded_event,
            &request.namespace,
            &request.event,
            emit_id,
        );
        let delivering_shard_count = server_count + self.send_to_shards(mask, Arc::new(emit)).await;
        Ok(PendingAcks {
            report_rx,
            delivering_shard_count,
            deadline,
        })
    }
}

impl PendingEmit {
    /// Returns whether the emit went to recoverable rooms, so that `committed` has to wait.
    pub fn needs_log_commit(&self) -> bool {
        !self.log_appends.is_empty()
    }

    /// Waits until the emit is committed in all its recoverable rooms.
    pub async fn wait_for_commit(self) -> Result<EmitReceipt, EmitError> {
        let Self {
            emit_id,
            log_appends,
            commit_latency_timer,
            targets_one_recoverable_room,
        } = self;
        let mut commit_info: Option<CommitInfo> = None;
        for append in log_appends {
            let done = append
                .wait_for_commit()
                .await
                .map_err(|error| match error {
                    HistoryError::ShuttingDown => EmitError::NodeDraining,
                    HistoryError::EventTooLarge => EmitError::EventTooLarge(
                        "the event is too large for a recoverable room".into(),
                    ),
                    _ => EmitError::CommitFailed(error.to_string()),
                })?;
            let offset = LogOffset {
                slot: done.slot,
                position: done.position,
            };
            let before = commit_info.map_or((u8::MAX, true), |kept| {
                (kept.replica_count, kept.quorum_committed)
            });
            commit_info = Some(CommitInfo {
                offset: targets_one_recoverable_room.then_some(offset),
                replica_count: done.replica_count.min(before.0),
                quorum_committed: done.quorum_committed && before.1,
            });
        }
        if let Some((started_at, keeping)) = commit_latency_timer {
            keeping.record(started_at.elapsed());
        }
        Ok(EmitReceipt {
            id: emit_id,
            commit_info,
        })
    }
}

impl PendingAcks {
    pub(super) fn new(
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
