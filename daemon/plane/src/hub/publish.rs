//! Emits in two steps: first taken in, which gives them their order, then answered.
//!
//! Whoever begins emits one after the other has them in that order in each room, and may wait for
//! their answers together: so the emits of one stream share a flush to the disk.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidings_history::Refused;
use tokio::{sync::mpsc, time::Instant};

use super::{
    Accepted, EmitError, Hub, Kept, Part, Responses, Rooms,
    dedup::{self, Sender},
    order::{Append, Order},
    room_names_or_none,
};
use crate::{
    cursor::slot::Offset,
    event::{AckCall, AckReport, Answer, Body, Delivery, Emit, EmitRequest, is_change, room_names},
    histogram::Histogram,
    ids,
    peers::frame::Place,
    shard::context::Plane,
};

/// An emit that was taken in.
#[must_use = "whether it was kept is known later"]
pub struct Begun {
    id: String,
    /// One for each recoverable room.
    appends: Vec<Append>,
    /// Since when they are under way, and where it is counted how long they take; if there are any.
    timed: Option<(Instant, Arc<Histogram>)>,
    /// It went to exactly one room, and that is recoverable.
    alone: bool,
}

/// An emit that was sent and whose acknowledgements are awaited.
#[must_use = "the answers come later"]
pub struct AwaitedEmit {
    reports: mpsc::UnboundedReceiver<AckReport>,
    /// Shards that deliver it.
    shards: usize,
    deadline: Instant,
}

/// What is learned of an emit that asks for acknowledgements.
pub enum Answered {
    /// So many clients got it.
    Sent(usize),
    /// One has answered.
    By(Answer),
}

impl Hub {
    /// Takes an emit in; waits while the shards have more than they can take. Emits begun later
    /// come after it in each of its rooms.
    pub async fn begin(&self, plane: &Plane, request: EmitRequest) -> Result<Begun, EmitError> {
        self.begin_beyond(plane, None, request, &[]).await
    }

    /// The same for an emitter whose emits come in their order, also in different rooms. It may
    /// wait for those before it.
    pub async fn begin_in(
        &self,
        plane: &Plane,
        order: &mut Order,
        request: EmitRequest,
    ) -> Result<Begun, EmitError> {
        self.begin_beyond(plane, Some(order), request, &[]).await
    }

    /// The same, but these nodes hear of it otherwise.
    pub(super) async fn begin_beyond(
        &self,
        plane: &Plane,
        mut order: Option<&mut Order>,
        request: EmitRequest,
        others: &[String],
    ) -> Result<Begun, EmitError> {
        let namespace = self.check(plane, &request)?;
        let began = Instant::now();
        self.count(&request);
        let id = request.id.clone().unwrap_or_else(ids::emit);
        let Rooms {
            live,
            conflated,
            kept,
        } = self.by_class(plane, &request);
        let alone = live.is_empty() && conflated.is_empty() && kept.len() == 1;
        let has_live = !live.is_empty();
        let is_mixed = !kept.is_empty() && (has_live || !conflated.is_empty());
        let mut except = room_names_or_none(&request.except);
        // Those with a history come first: whoever is in one of them has the event from there, at each
        // node.
        let appends = plane.recovery.submit(&request, &kept, &id).await;
        except.extend(kept.iter().cloned());
        // Values of conflated rooms come at their own pace and wait for nothing.
        let after = match &mut order {
            Some(order) if !order.is_empty() && !live.is_empty() => {
                self.wait_in(plane, order, namespace, &live, &request).await
            }
            _ => Vec::new(),
        };
        let part = dedup::part(&id, is_mixed, request.local);
        let sent = part.as_ref().and_then(|part| {
            let by = match request.local {
                true => Sender::Peer,
                false => Sender::Here,
            };
            self.sent.note(part, by, began.into_std())
        });
        let is_repeat = sent.is_some();
        for (room, interval) in conflated.into_iter().filter(|_| !is_repeat) {
            let part = Part {
                namespace,
                room: room.clone(),
                except: except.clone(),
            };
            self.conflated(&request, part, interval).await;
            except.push(room);
        }
        let shards = match live.is_empty() || is_repeat {
            true => 0,
            false => self.mask(namespace, &live),
        };
        if shards != 0 {
            let delivery = if request.volatile {
                Delivery::Volatile
            } else {
                Delivery::Live
            };
            let body = Body::new(&request.namespace, &request.event, None);
            let emit = Emit {
                namespace,
                rooms: live,
                except,
                body,
                delivery,
            };
            self.send_to(shards, Arc::new(emit)).await;
        }
        let append =
            |(keeping, name): (_, &Arc<str>)| Append::new(plane, &request.namespace, name, keeping);
        let appends: Vec<_> = appends.into_iter().zip(&kept).map(append).collect();
        if let Some(order) = order {
            self.say_in(order, namespace, &kept, &appends);
        }
        // The node's own clients came first: no peer shall delay them. Recoverable rooms are fed by
        // their owners.
        if !request.local && (sent != Some(Sender::Here) || is_change(&id)) {
            let name = part.as_deref().unwrap_or(&id);
            let after = has_live.then_some(&after[..]);
            match kept.is_empty() {
                true => plane.peers.forward(&request, name, others, after),
                false => forward_rest(plane, request, &kept, name, others, after),
            }
        }
        let timed = (!appends.is_empty()).then(|| (began, self.keeping.clone()));
        Ok(Begun {
            id,
            appends,
            timed,
            alone,
        })
    }

    fn count(&self, request: &EmitRequest) {
        if !request.local {
            self.emits.fetch_add(1, Relaxed);
        }
    }

    /// Sends an emit that asks for acknowledgements to this node's clients. Emits begun later come
    /// after it.
    pub(crate) async fn ask(
        &self,
        plane: &Plane,
        request: EmitRequest,
        timeout: Duration,
    ) -> Result<AwaitedEmit, EmitError> {
        let namespace = self.check(plane, &request)?;
        self.count(&request);
        let deadline = Instant::now() + timeout;
        let id = self.questions.next();
        // Bounded by the sockets that get the emit, each reporting once.
        let (sender, reports) = mpsc::unbounded_channel();
        let rooms = room_names(&request.rooms);
        let mask = self.mask(namespace, &rooms);
        let emit = Emit {
            namespace,
            rooms,
            except: room_names_or_none(&request.except),
            body: Body::with_ack(&request.namespace, &request.event, id),
            delivery: Delivery::Acknowledged(Arc::new(AckCall {
                id,
                reports: sender,
            })),
        };
        let shards = self.send_to(mask, Arc::new(emit)).await;
        Ok(AwaitedEmit {
            reports,
            shards,
            deadline,
        })
    }
}

/// Forwards an emit to those of its rooms that are not kept, and to none of those that are.
fn forward_rest(
    plane: &Plane,
    mut request: EmitRequest,
    kept: &[Arc<str>],
    id: &str,
    others: &[String],
    after: Option<&[Place]>,
) {
    let is_kept = |room: &String| kept.iter().any(|kept| **kept == **room);
    request.rooms.retain(|room| !is_kept(room));
    if request.rooms.is_empty() {
        return;
    }
    let kept = kept.iter().map(|room| room.to_string());
    request.except.extend(kept);
    plane.peers.forward(&request, id, others, after);
}

impl Begun {
    /// Whether it went to histories, which have yet to say that they have it.
    pub fn is_kept_later(&self) -> bool {
        !self.appends.is_empty()
    }

    /// Waits until the histories of recoverable rooms have it.
    pub async fn kept(self) -> Result<Accepted, EmitError> {
        let Self {
            id,
            appends,
            timed,
            alone,
        } = self;
        let mut history: Option<Kept> = None;
        for append in appends {
            let done = append.done().await.map_err(|error| match error {
                Refused::Closed => EmitError::Draining,
                Refused::TooLong => EmitError::TooLong("the event is too long to be kept".into()),
                _ => EmitError::History(error.to_string()),
            })?;
            let offset = Offset {
                slot: done.slot,
                position: done.position,
            };
            let before = history.map_or((u8::MAX, true), |kept| (kept.copies, kept.kept));
            history = Some(Kept {
                offset: alone.then_some(offset),
                copies: done.copies.min(before.0),
                kept: done.kept && before.1,
            });
        }
        if let Some((began, keeping)) = timed {
            keeping.took(began.elapsed());
        }
        Ok(Accepted { id, history })
    }
}

impl AwaitedEmit {
    /// Collects the answers until all are there or the time is over.
    pub async fn answered(self) -> Responses {
        let mut collected = Responses::default();
        let missing = self.each(|answer| match answer {
            Answered::Sent(_) => {}
            Answered::By(answer) => collected.responses.push(answer),
        });
        let missing = missing.await;
        collected.missing = missing;
        collected
    }

    /// Tells of each answer as it comes, until all are there or the time is over; returns who gave none.
    pub(crate) async fn each(self, mut tell: impl FnMut(Answered)) -> Vec<Arc<str>> {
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
                        tell(Answered::Sent(sent));
                    }
                    waiting.extend(sockets.into_iter().filter(|socket| !early.contains(socket)));
                }
                AckReport::Answer(answer) => {
                    if !waiting.remove(&answer.0) {
                        early.insert(answer.0.clone());
                    }
                    tell(Answered::By(answer));
                }
                AckReport::Gone(socket) => {
                    if !waiting.remove(&socket) {
                        early.insert(socket.clone());
                    }
                    missing.push(socket);
                }
            }
        }
        if shards == 0 {
            tell(Answered::Sent(0));
        }
        missing.extend(waiting);
        missing
    }
}
