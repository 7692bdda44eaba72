//! Applies the effects that a handler requested, and submits jobs to the control plane.

use bytes::Bytes;
use serde_json::value::RawValue;

use super::{
    command::{Command, ConnectionKey, Job, QueuedJob, SocketKey},
    interest_barrier::BarrierAction,
    state::{ShardState, connection_of},
};
use crate::{
    event::{BROADCAST_ROOM, EmitRequest, EncodedEvent, Event, RoomClass, RoomName},
    handler::{BoxFuture, Effect, EffectSender},
    protocol::socket,
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Applies effects in order. An acknowledgement that follows a room change waits until the
    /// socket's record is committed and peers know of the change.
    pub(super) fn apply_effects(&mut self, key: SocketKey, effects: Vec<Effect>) {
        self.run_effects(key, effects, false);
    }

    /// Implements `apply_effects`. If `joins_confirmed`, acknowledgements do not wait for joins
    /// that preceded this call.
    pub(super) fn run_effects(
        &mut self,
        key: SocketKey,
        effects: Vec<Effect>,
        joins_confirmed: bool,
    ) {
        let mut rooms_changed = false;
        let mut must_wait = !joins_confirmed;
        for effect in effects {
            if self.socket(key).is_none() {
                return;
            }
            match effect {
                Effect::Join(room) => match RoomName::new(room) {
                    Ok(room) if self.join_or_rejoin(key, &room) => {
                        rooms_changed = true;
                        self.notify_room_change(key, &room, true);
                    }
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "failed to join a socket to a room"),
                },
                Effect::Leave(room) => {
                    if self.leave_after_commit(key, &room) {
                        rooms_changed = true;
                        self.notify_room_change(key, &room, false);
                    }
                }
                Effect::Snapshot { rooms, work } => {
                    if std::mem::take(&mut rooms_changed) {
                        must_wait = true;
                        self.write_record(key);
                    }
                    self.schedule_snapshot(key, rooms, work);
                }
                Effect::Ack {
                    id,
                    args,
                    attachments,
                } => {
                    if std::mem::take(&mut rooms_changed) {
                        must_wait = true;
                        self.write_record(key);
                    }
                    self.queue_ack(key, id, &args, &attachments, must_wait);
                }
                Effect::Emit(event) => self.emit_to(key, &event),
                Effect::Disconnect { close } => self.disconnect(key, close),
                Effect::Admit => self.approve(key),
                Effect::Reject { message, data } => {
                    self.reject(key, &message, Some(data.get()));
                }
                Effect::Defer => self.defer_connect(key),
                Effect::WithSender(take) => take(self.effect_sender(key)),
                Effect::Broadcast(request) => self.broadcast(request),
                Effect::Spawn(work) => self.spawn_handler_work(key, work),
                Effect::Callback(decision) => self.call_handler(key.index, decision),
            }
        }
        if rooms_changed {
            self.write_record(key);
        }
    }

    /// Joins a room, or cancels a pending leave. Returns whether the socket's rooms changed.
    pub(super) fn join_or_rejoin(&mut self, key: SocketKey, room: &RoomName) -> bool {
        let recovery = self.recovery_state(key);
        let stays = recovery.is_some_and(|recovery| recovery.rejoin(room));
        if stays && let Some((room_user, socket)) = self.presence_entry(key.index, room) {
            self.plane
                .room_index
                .presence
                .resend_user_list(&room_user, socket);
        }
        self.join(key.index, room) || stays
    }

    /// Leaves a room, and returns whether the socket's rooms changed.
    ///
    /// A recoverable room keeps delivering until a record without it is committed. Otherwise other
    /// rooms of the slot would advance the cursor, and a client that recovered in between would
    /// have a gap in a room that it is still in.
    pub(super) fn leave_after_commit(&mut self, key: SocketKey, room: &str) -> bool {
        if room == BROADCAST_ROOM {
            return false;
        }
        let plane = self.plane.clone();
        let Some(socket) = self.sockets.get_mut(key.index as usize) else {
            return false;
        };
        let is_member = self.rooms.contains(socket.namespace, room, key.index);
        let name = &socket.namespace_name;
        if is_member
            && let Some(recovery) = &mut socket.recovery
            && plane.handler.class(name, room) == RoomClass::Recoverable
            && recovery.leave(room)
        {
            return true;
        }
        self.leave(key.index, room)
    }

    fn queue_ack(
        &mut self,
        key: SocketKey,
        id: u64,
        args: &[Box<RawValue>],
        attachments: &[Bytes],
        must_wait: bool,
    ) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        let args: Vec<&str> = args.iter().map(|arg| arg.get()).collect();
        let frames = socket::encode_ack(&socket.namespace_name, id, &args, attachments);
        match must_wait {
            true => self.run_after_barrier(key, BarrierAction::SendAck(frames)),
            false => self.send(connection, &frames, DropPolicy::Never),
        }
    }

    /// Sends a live event to one socket.
    fn emit_to(&mut self, key: SocketKey, event: &Event) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        let body = EncodedEvent::new(&socket.namespace_name, event, None);
        self.report_handler_emit(key, event);
        let Some(socket) = self.socket(key) else {
            return;
        };
        let frames = if socket.has_record() {
            body.pid_frames()
        } else {
            body.plain_frames()
        };
        self.send(connection, frames, DropPolicy::Never);
    }

    fn effect_sender(&self, socket: SocketKey) -> EffectSender {
        let shard = self.plane.shards[self.index].clone();
        EffectSender::new(move |effects| {
            let shard = shard.clone();
            Box::pin(async move {
                let done = Command::Effects {
                    socket,
                    effects,
                    snapshot_id: None,
                };
                let _ = shard.mailbox.send(done).await;
                // A client is waiting, so skip the cooldown.
                shard.metrics.mark_urgent();
                shard.wake.notify_one();
            })
        })
    }

    fn broadcast(&mut self, request: EmitRequest) {
        if self.plane.emits.try_send(request).is_err() {
            tracing::warn!("the handlers' emit queue is full; an emit was dropped");
        }
    }

    fn spawn_handler_work(&mut self, socket: SocketKey, work: BoxFuture<Vec<Effect>>) {
        let mailbox = self.plane.shards[self.index].mailbox.clone();
        let work = async move {
            let effects = work.await;
            let done = Command::Effects {
                socket,
                effects,
                snapshot_id: None,
            };
            let _ = mailbox.send(done).await;
        };
        // Not tied to the connection: the request completes even if the client disconnects.
        self.submit_job(Box::pin(work), None);
    }

    /// Submits a job to the control plane. Returns `false` if the backlog is full.
    ///
    /// Jobs that do not fit the queue wait in the backlog, because a reconnect storm can arrive in
    /// one turn. A job that is `connection` a connection is dropped if that closes first.
    pub(super) fn submit_job(&mut self, work: Job, connection: Option<ConnectionKey>) -> bool {
        /// Maximum number of jobs in one shard's backlog.
        const MAX_BACKLOG: usize = 64 << 10;
        if self.job_backlog.len() >= MAX_BACKLOG {
            tracing::warn!("the control plane is overloaded; a client's request was dropped");
            return false;
        }
        self.job_backlog.push_back(QueuedJob { work, connection });
        self.drain_job_backlog();
        if !self.job_backlog.is_empty() {
            self.wake.notify_one();
        }
        true
    }

    /// Moves jobs from the backlog to the control plane's queue until that is full.
    pub(super) fn drain_job_backlog(&mut self) {
        while let Some(next) = self.job_backlog.pop_front() {
            let connections = &mut self.connections;
            let is_gone = |key| connection_of(connections, key).is_none();
            if next.connection.is_some_and(is_gone) {
                continue;
            }
            match self.plane.jobs.try_reserve() {
                Ok(permit) => permit.send(next.work),
                Err(_) => return self.job_backlog.push_front(next),
            }
        }
    }
}
