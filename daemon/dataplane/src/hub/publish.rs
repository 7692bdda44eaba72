//! Two-phase emits: `publish` fixes the order, and the returned handle yields the outcome.
//!
//! Emits that are published in sequence keep that order in each room. The caller can await their
//! outcomes together, so that a stream of emits shares one disk flush.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidings_history::HistoryError;
use tokio::{sync::mpsc, time::Instant};

use super::{
    AckResponses, CommitInfo, EmitError, EmitReceipt, Hub, RoomTarget, RoomsByClass,
    dedup::{self, Origin},
    order::{EmitOrder, PendingAppend},
    room_names_or_none,
};
use crate::{
    cursor::slot::Offset,
    event::{
        AckReport, AckRequest, ClientAck, Delivery, Emit, EmitRequest, EncodedEvent, is_change_id,
        room_names,
    },
    histogram::Histogram,
    ids,
    peers::frame::Dependency,
    shard::context::DataPlane,
};

/// A published emit whose commit may still be pending.
#[must_use = "the commit may still fail"]
pub struct PendingEmit {
    id: String,
    /// One append per recoverable room.
    appends: Vec<PendingAppend>,
    /// Start time and latency histogram; `None` if there are no appends.
    commit_timer: Option<(Instant, Arc<Histogram>)>,
    /// Whether the only target is one recoverable room.
    is_single_recoverable_room: bool,
}

/// A delivered emit whose acknowledgements are pending.
#[must_use = "the acknowledgements must be collected"]
pub struct PendingAcks {
    reports: mpsc::UnboundedReceiver<AckReport>,
    /// Number of shards that deliver the emit.
    shards: usize,
    deadline: Instant,
}

/// Progress of an emit that requests acknowledgements.
pub enum AckProgress {
    /// The number of clients that received the emit.
    Sent(usize),
    /// A client acknowledged.
    Ack(ClientAck),
}

impl Hub {
    /// Publishes an emit, waiting while shards are overloaded. Later emits follow it in each of its
    /// rooms.
    pub async fn publish(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, None, request, &[]).await
    }

    /// Like `publish`, but also preserves the emitter's order across rooms, which may mean waiting
    /// for its earlier emits.
    pub async fn publish_ordered(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrder,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, Some(order), request, &[])
            .await
    }

    /// Publishes an emit without forwarding it to `skip_nodes`, which receive it another way.
    pub(super) async fn publish_skipping_nodes(
        &self,
        plane: &DataPlane,
        mut order: Option<&mut EmitOrder>,
        request: EmitRequest,
        skip_nodes: &[String],
    ) -> Result<PendingEmit, EmitError> {
        let namespace = self.validate(plane, &request)?;
        let started_at = Instant::now();
        self.count_emit(&request);
        let id = request.id.clone().unwrap_or_else(ids::emit);
        let RoomsByClass {
            live,
            conflated,
            recoverable,
        } = self.classify_rooms(plane, &request);
        let is_single_recoverable_room =
            live.is_empty() && conflated.is_empty() && recoverable.len() == 1;
        let has_live = !live.is_empty();
        let is_mixed = !recoverable.is_empty() && (has_live || !conflated.is_empty());
        let mut except = room_names_or_none(&request.except);
        // Recoverable rooms take precedence: on every node, their members get the event from the
        // log.
        let appends = plane.recovery.submit(&request, &recoverable, &id).await;
        except.extend(recoverable.iter().cloned());
        // Conflated values are unordered and never wait.
        let after = match &mut order {
            Some(order) if !order.is_empty() && !live.is_empty() => {
                self.wait_for_earlier_in_rooms(plane, order, namespace, &live, &request)
                    .await
            }
            _ => Vec::new(),
        };
        let part = dedup::key(&id, is_mixed, request.local);
        let first_sender = part.as_ref().and_then(|part| {
            let origin = match request.local {
                true => Origin::Peer,
                false => Origin::Local,
            };
            self.dedup.record(part, origin, started_at.into_std())
        });
        let is_duplicate = first_sender.is_some();
        for (room, interval) in conflated.into_iter().filter(|_| !is_duplicate) {
            let part = RoomTarget {
                namespace,
                room: room.clone(),
                except: except.clone(),
            };
            self.emit_conflated(&request, part, interval).await;
            except.push(room);
        }
        let shards = match live.is_empty() || is_duplicate {
            true => 0,
            false => self.shard_mask(namespace, &live),
        };
        if shards != 0 {
            let delivery = if request.volatile {
                Delivery::Volatile
            } else {
                Delivery::Live
            };
            let body = EncodedEvent::new(&request.namespace, &request.event, None);
            let emit = Emit {
                namespace,
                rooms: live,
                except,
                body,
                delivery,
            };
            self.send_to(shards, Arc::new(emit)).await;
        }
        let append = |(keeping, name): (_, &Arc<str>)| {
            PendingAppend::new(plane, &request.namespace, name, keeping)
        };
        let appends: Vec<_> = appends.into_iter().zip(&recoverable).map(append).collect();
        if let Some(order) = order {
            self.track_appends(order, namespace, &recoverable, &appends);
        }
        // Forward only after local delivery, so that no peer delays local clients. Recoverable
        // rooms are fed by their slot owners instead.
        if !request.local && (first_sender != Some(Origin::Local) || is_change_id(&id)) {
            let name = part.as_deref().unwrap_or(&id);
            let after = has_live.then_some(&after[..]);
            match recoverable.is_empty() {
                true => plane.peers.forward(&request, name, skip_nodes, after),
                false => {
                    forward_unrecoverable(plane, request, &recoverable, name, skip_nodes, after)
                }
            }
        }
        let commit_timer = (!appends.is_empty()).then(|| (started_at, self.commit_latency.clone()));
        Ok(PendingEmit {
            id,
            appends,
            commit_timer,
            is_single_recoverable_room,
        })
    }

    fn count_emit(&self, request: &EmitRequest) {
        if !request.local {
            self.emits.fetch_add(1, Relaxed);
        }
    }

    /// Sends an emit that requests acknowledgements to this node's clients. Later emits follow it.
    pub(crate) async fn publish_with_ack(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
        timeout: Duration,
    ) -> Result<PendingAcks, EmitError> {
        let namespace = self.validate(plane, &request)?;
        self.count_emit(&request);
        let deadline = Instant::now() + timeout;
        let id = self.ack_ids.next();
        // Bounded by the number of recipients, which each report once.
        let (sender, reports) = mpsc::unbounded_channel();
        let rooms = room_names(&request.rooms);
        let mask = self.shard_mask(namespace, &rooms);
        let emit = Emit {
            namespace,
            rooms,
            except: room_names_or_none(&request.except),
            body: EncodedEvent::with_ack(&request.namespace, &request.event, id),
            delivery: Delivery::Acknowledged(Arc::new(AckRequest {
                id,
                reports: sender,
            })),
        };
        let shards = self.send_to(mask, Arc::new(emit)).await;
        Ok(PendingAcks {
            reports,
            shards,
            deadline,
        })
    }
}

/// Forwards an emit for its live and conflated rooms only, excluding the members of `recoverable`.
fn forward_unrecoverable(
    plane: &DataPlane,
    mut request: EmitRequest,
    recoverable: &[Arc<str>],
    id: &str,
    skip_nodes: &[String],
    after: Option<&[Dependency]>,
) {
    let is_recoverable = |room: &String| {
        recoverable
            .iter()
            .any(|recoverable| **recoverable == **room)
    };
    request.rooms.retain(|room| !is_recoverable(room));
    if request.rooms.is_empty() {
        return;
    }
    let recoverable = recoverable.iter().map(|room| room.to_string());
    request.except.extend(recoverable);
    plane.peers.forward(&request, id, skip_nodes, after);
}

impl PendingEmit {
    /// Returns whether the emit went to recoverable rooms, so that `committed` has to wait.
    pub fn awaits_commit(&self) -> bool {
        !self.appends.is_empty()
    }

    /// Waits until the emit is committed in all its recoverable rooms.
    pub async fn committed(self) -> Result<EmitReceipt, EmitError> {
        let Self {
            id,
            appends,
            commit_timer,
            is_single_recoverable_room,
        } = self;
        let mut history: Option<CommitInfo> = None;
        for append in appends {
            let done = append.committed().await.map_err(|error| match error {
                HistoryError::Closed => EmitError::Draining,
                HistoryError::TooLarge => {
                    EmitError::TooLong("the event is too large for a recoverable room".into())
                }
                _ => EmitError::History(error.to_string()),
            })?;
            let offset = Offset {
                slot: done.slot,
                position: done.position,
            };
            let before =
                history.map_or((u8::MAX, true), |kept| (kept.copies, kept.quorum_committed));
            history = Some(CommitInfo {
                offset: is_single_recoverable_room.then_some(offset),
                copies: done.replica_count.min(before.0),
                quorum_committed: done.quorum_committed && before.1,
            });
        }
        if let Some((started_at, keeping)) = commit_timer {
            keeping.record(started_at.elapsed());
        }
        Ok(EmitReceipt { id, history })
    }
}

impl PendingAcks {
    /// Collects acknowledgements until all have arrived or the deadline passes.
    pub async fn collect(self) -> AckResponses {
        let mut collected = AckResponses::default();
        let missing = self.for_each_ack(|ack| match ack {
            AckProgress::Sent(_) => {}
            AckProgress::Ack(ack) => collected.responses.push(ack),
        });
        let missing = missing.await;
        collected.missing = missing;
        collected
    }

    /// Reports progress until all acknowledgements have arrived or the deadline passes. Returns the
    /// sockets that did not acknowledge.
    pub(crate) async fn for_each_ack(
        self,
        mut on_progress: impl FnMut(AckProgress),
    ) -> Vec<Arc<str>> {
        let Self {
            mut reports,
            shards,
            deadline,
        } = self;
        let mut missing = Vec::new();
        let mut reported = 0;
        let mut sent = 0;
        let mut waiting: HashSet<Arc<str>> = HashSet::new();
        // An acknowledgement can arrive before its shard's `Sent` report.
        let mut early: HashSet<Arc<str>> = HashSet::new();
        while reported < shards || !waiting.is_empty() {
            let report = tokio::time::timeout_at(deadline, reports.recv()).await;
            let Ok(Some(report)) = report else { break };
            match report {
                AckReport::Sent(sockets) => {
                    reported += 1;
                    sent += sockets.len();
                    if reported == shards {
                        on_progress(AckProgress::Sent(sent));
                    }
                    waiting.extend(sockets.into_iter().filter(|socket| !early.contains(socket)));
                }
                AckReport::Acked(ack) => {
                    if !waiting.remove(&ack.0) {
                        early.insert(ack.0.clone());
                    }
                    on_progress(AckProgress::Ack(ack));
                }
                AckReport::Disconnected(socket) => {
                    if !waiting.remove(&socket) {
                        early.insert(socket.clone());
                    }
                    missing.push(socket);
                }
            }
        }
        if shards == 0 {
            on_progress(AckProgress::Sent(0));
        }
        missing.extend(waiting);
        missing
    }
}
