//! Calls the handler, and applies the effects that it requests.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::ShardState;
use crate::{
    event::{EmitRequest, EncodedEvent, Event, RoomName},
    handler::{BoxFuture, Effect, EffectSender, SocketContext},
    protocol::{reason::Reason, socket},
    shard::{
        command::Command,
        keys::{SocketIndex, SocketKey},
        rooms::BarrierAction,
    },
    transport::outbox::DropPolicy,
};

impl ShardState {
    /// Calls the handler and applies its effects. If it panics, discards the effects and closes the
    /// connection.
    pub(super) fn call_handler(
        &mut self,
        index: SocketIndex,
        decide: impl FnOnce(&mut SocketContext<'_>),
    ) {
        let rooms: Vec<Arc<str>> = self.rooms.of(index).cloned().collect();
        let mut effects = Vec::new();
        let outcome = self.sockets.view(index, &self.connections).map(|socket| {
            let mut context = SocketContext {
                socket,
                rooms: &rooms,
                effects: &mut effects,
            };
            catch_unwind(AssertUnwindSafe(|| decide(&mut context)))
        });
        match outcome {
            Some(Ok(())) => {
                let key = self.sockets.key_of(index);
                self.apply_effects(key, effects);
            }
            Some(Err(_)) => {
                self.counters.panics += 1;
                let connection = self.sockets[index].connection;
                self.close(connection, Reason::ForcedClose);
            }
            None => {}
        }
    }

    /// Applies effects in order. An acknowledgement that follows a room change waits until the
    /// socket's record is committed and peers know of the change.
    pub(in crate::shard) fn apply_effects(&mut self, key: SocketKey, effects: Vec<Effect>) {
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
            if !self.sockets.contains(key) {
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

    fn queue_ack(
        &mut self,
        key: SocketKey,
        id: u64,
        args: &[Box<RawValue>],
        attachments: &[Bytes],
        must_wait: bool,
    ) {
        let Some(socket) = self.sockets.get(key) else {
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
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection;
        let body = EncodedEvent::new(&socket.namespace_name, event, None);
        self.admin.report_handler_emit(socket, event);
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
}
