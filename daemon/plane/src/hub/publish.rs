//! Emits in two steps: first taken in, which gives them their order, then answered.
//!
//! Whoever begins emits one after the other has them in that order in each room, and may wait for
//! their answers together: so the emits of one stream share a flush to the disk.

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

/// An emit that was taken in.
#[must_use = "whether it was kept is known later"]
pub struct PendingEmit {
    id: String,
    /// One for each recoverable room.
    appends: Vec<PendingAppend>,
    /// Since when they are under way, and where it is counted how long they take; if there are any.
    commit_timer: Option<(Instant, Arc<Histogram>)>,
    /// It went to exactly one room, and that is recoverable.
    is_single_recoverable_room: bool,
}

/// An emit that was sent and whose acknowledgements are awaited.
#[must_use = "the answers come later"]
pub struct PendingAcks {
    reports: mpsc::UnboundedReceiver<AckReport>,
    /// Shards that deliver it.
    shards: usize,
    deadline: Instant,
}

/// What is learned of an emit that asks for acknowledgements.
pub enum AckProgress {
    /// So many clients got it.
    Sent(usize),
    /// One has answered.
    Ack(ClientAck),
}

impl Hub {
    /// Takes an emit in; waits while the shards have more than they can take. Emits begun later
    /// come after it in each of its rooms.
    pub async fn publish(
        &self,
        plane: &DataPlane,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, None, request, &[]).await
    }

    /// The same for an emitter whose emits come in their order, also in different rooms. It may
    /// wait for those before it.
    pub async fn publish_ordered(
        &self,
        plane: &DataPlane,
        order: &mut EmitOrder,
        request: EmitRequest,
    ) -> Result<PendingEmit, EmitError> {
        self.publish_skipping_nodes(plane, Some(order), request, &[])
            .await
    }

    /// The same, but these nodes hear of it otherwise.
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
        // Those with a history come first: whoever is in one of them has the event from there, at each
        // node.
        let appends = plane.recovery.submit(&request, &recoverable, &id).await;
        except.extend(recoverable.iter().cloned());
        // Values of conflated rooms come at their own pace and wait for nothing.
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
        // The node's own clients came first: no peer shall delay them. Recoverable rooms are fed by
        // their owners.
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

    /// Sends an emit that asks for acknowledgements to this node's clients. Emits begun later come
    /// after it.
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
        // Bounded by the sockets that get the emit, each reporting once.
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

/// Forwards an emit to those of its rooms that are not kept, and to none of those that are.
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
    /// Whether it went to histories, which have yet to say that they have it.
    pub fn awaits_commit(&self) -> bool {
        !self.appends.is_empty()
    }

    /// Waits until the histories of recoverable rooms have it.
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
                    EmitError::TooLong("the event is too long to be kept".into())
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
    /// Collects the answers until all are there or the time is over.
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

    /// Tells of each answer as it comes, until all are there or the time is over; returns who gave none.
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
        // An answer can overtake its shard's report of having sent.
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
