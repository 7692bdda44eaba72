//! Calls the handler, and applies the effects that it requests.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use serde_json::value::RawValue;
use tidings_protocol::{reason::Reason, socket};

use super::{
    ShardState,
    membership::{start_load, start_snapshot},
};
use crate::{
    event::{Emit, Event, RoomName},
    handler::{BroadcastReply, Effect, SocketContext},
    login::{Grantor, RequestTicket},
    shard::{
        context::HandlerEmit,
        keys::{SocketIndex, SocketKey},
        membership::JoinChange,
        rooms::BarrierAction,
        target::SocketSelector,
    },
    transport::outbox::DropPolicy,
};

/// The source of effects, which callbacks among them inherit.
#[derive(Clone, Copy)]
pub(super) enum EffectOrigin<'a> {
    /// A decision that was made just now.
    Immediate,
    /// A finished snapshot. Its joins are confirmed, so its acknowledgement does not wait.
    Snapshot,
    /// The response to a request, whose joins a removal may have cancelled.
    Response(&'a RequestTicket),
}

impl<'a> EffectOrigin<'a> {
    fn ticket(self) -> Option<&'a RequestTicket> {
        match self {
            Self::Response(ticket) => Some(ticket),
            Self::Immediate | Self::Snapshot => None,
        }
    }
}

impl ShardState {
    /// Calls the handler and applies its effects. If it panics, discards the effects and closes the
    /// connection.
    pub(super) fn call_handler(
        &mut self,
        index: SocketIndex,
        decide: impl FnOnce(&mut SocketContext<'_>),
    ) {
        self.call_handler_from(index, decide, EffectOrigin::Immediate);
    }

    /// Calls `decide` as a handler for each connected socket of a namespace.
    pub(crate) fn call_for_each_socket(
        &mut self,
        namespace: &str,
        decide: &dyn Fn(&mut SocketContext<'_>),
    ) {
        let target = SocketSelector {
            namespace: Some(namespace.to_owned()),
            ..SocketSelector::all()
        };
        for key in self.queries().find_connected_sockets(&target) {
            if self.sockets.contains(key) {
                self.call_handler(key.index, decide);
            }
        }
    }

    fn call_handler_from(
        &mut self,
        index: SocketIndex,
        decide: impl FnOnce(&mut SocketContext<'_>),
        origin: EffectOrigin<'_>,
    ) {
        self.removal_log.begin_request();
        let rooms: Vec<Arc<str>> = self.rooms.rooms_of_socket(index).cloned().collect();
        let mut effects = Vec::new();
        let Some(mut state) = self
            .sockets
            .get_by_index_mut(index)
            .map(|it| it.handler_state.take())
        else {
            return;
        };
        let outcome = self
            .sockets
            .socket_view_for_handler(index, &self.connections)
            .map(|socket| {
                let mut context = SocketContext {
                    socket,
                    rooms: &rooms,
                    memory_budget: &self.data_plane.memory_budget,
                    requested_effects: &mut effects,
                    state: &mut state,
                    removal_log: &self.removal_log,
                    event_log: self.data_plane.recovery_service.event_log(),
                };
                catch_unwind(AssertUnwindSafe(|| decide(&mut context)))
            });
        self.sockets[index].handler_state = state;
        match outcome {
            Some(Ok(())) => {
                let key = self.sockets.key_of(index);
                self.apply_effects_from(key, effects, origin);
            }
            Some(Err(_)) => {
                self.counters.handler_panic_count += 1;
                let connection = self.sockets[index].connection_key;
                self.close_connection(connection, Reason::ForcedClose);
            }
            None => {}
        }
    }

    /// Applies effects in order. An acknowledgement that follows a room change waits until the
    /// socket's record is committed and peers know of the change.
    pub(in crate::shard) fn apply_effects(&mut self, key: SocketKey, effects: Vec<Effect>) {
        self.apply_effects_from(key, effects, EffectOrigin::Immediate);
    }

    /// Applies the effects that answer the request of `ticket`.
    pub(in crate::shard) fn apply_response(
        &mut self,
        key: SocketKey,
        effects: Vec<Effect>,
        ticket: &RequestTicket,
    ) {
        self.apply_effects_from(key, effects, EffectOrigin::Response(ticket));
    }

    pub(super) fn apply_effects_from(
        &mut self,
        key: SocketKey,
        effects: Vec<Effect>,
        origin: EffectOrigin<'_>,
    ) {
        let mut rooms_changed = false;
        let mut must_wait = !matches!(origin, EffectOrigin::Snapshot);
        for effect in effects {
            if !self.sockets.contains(key) {
                return;
            }
            match effect {
                Effect::JoinRoom(room) => {
                    rooms_changed |= self.apply_join(key, room, &Grantor::Backend, origin)
                }
                Effect::GrantRoom(room, grantor) => {
                    rooms_changed |= self.apply_join(key, room, &grantor, origin)
                }
                Effect::Load(request) => start_load(self, key, request),
                Effect::LeaveRoom(room) => {
                    if self.memberships().leave_after_record_commit(key, &room) {
                        rooms_changed = true;
                        self.sockets.notify_server_of_room_change(
                            key,
                            &room,
                            false,
                            &self.connections,
                        );
                    }
                }
                Effect::SetPresenceState(room, json) => {
                    rooms_changed |= self
                        .memberships()
                        .set_presence_state(key.index, &room, json);
                }
                Effect::EvictFromRooms(rooms, reason) => {
                    must_wait = true;
                    self.evict_in_response_to(origin.ticket(), key, rooms, reason);
                }
                Effect::ReadAndSendSnapshot {
                    buffered_rooms,
                    read_snapshot,
                } => start_snapshot(self, key, buffered_rooms, read_snapshot),
                Effect::Ack {
                    id,
                    args,
                    attachments,
                } => {
                    if std::mem::take(&mut rooms_changed) {
                        must_wait = true;
                        self.write_recovery_record(key);
                    }
                    self.queue_ack(key, id, &args, &attachments, must_wait);
                }
                Effect::EmitToSocket(event) => self.emit_to_socket(key, &event),
                Effect::Disconnect { close_connection } => {
                    self.disconnect_socket(key, close_connection)
                }
                Effect::RenewLogin(login) => self.renew_login(key, login),
                Effect::AdmitClient => self.sockets.approve(key),
                Effect::RejectClient { message, data } => {
                    self.reject_socket(key, &message, Some(data.get()));
                }
                Effect::CloseForRetry => self.close_for_connect_retry(key),
                Effect::ExpireLogin => self.expire_login(key),
                Effect::EndLogin => self.disconnect_logged_out_socket(key),
                Effect::ProvideEffectSender(take) => take(
                    self.data_plane.shards[self.index]
                        .effect_sender(key, self.removal_log.ticket()),
                ),
                Effect::Broadcast(emit, reply) => self.queue_broadcast(key, *emit, reply),
                Effect::SpawnTask(work) => {
                    let job = self.data_plane.shards[self.index].effects_job(key, work);
                    // Not tied to the connection: the request completes even if that closes.
                    self.job_backlog.submit(job, None, &self.connections);
                }
                Effect::PauseReading(duration) => self.set_handler_pause(key, Some(duration)),
                Effect::ResumeReading => self.set_handler_pause(key, None),
                Effect::RunCallback(decision) => {
                    self.call_handler_from(key.index, decision, origin)
                }
            }
        }
        if rooms_changed {
            self.write_recovery_record(key);
        }
    }

    /// Returns whether the socket's record must be written.
    fn apply_join(
        &mut self,
        key: SocketKey,
        room: Arc<str>,
        grantor: &Grantor,
        origin: EffectOrigin<'_>,
    ) -> bool {
        if origin.ticket().is_some_and(|it| {
            self.member(key)
                .is_join_cancelled(&self.removal_log, it, &room)
        }) {
            return false;
        }
        let room = RoomName::new(room).inspect_err(|error| {
            tidings_common::warn_throttled!(error = error, "failed to join a socket to a room")
        });
        let Ok(room) = room else {
            return false;
        };
        let change = self.join_room(key, &room, grantor);
        if change.is_some_and(|it| it != JoinChange::Granted) {
            self.sockets
                .notify_server_of_room_change(key, &room, true, &self.connections);
        }
        change.is_some()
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
        let connection = socket.connection_key;
        let args: Vec<&str> = args.iter().map(|arg| arg.get()).collect();
        let frames = socket::encode_ack(&socket.namespace_name, id, &args, attachments);
        match must_wait {
            true => self.run_after_peers_ack_rooms(key, BarrierAction::SendAck(frames)),
            false => self.send_frames(connection, &frames, DropPolicy::Never),
        }
    }

    /// Sends a live event to one socket.
    fn emit_to_socket(&mut self, key: SocketKey, event: &Event) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        let connection = socket.connection_key;
        let body = socket.encode_node_event(event);
        self.admin_reporter.report_handler_emit(socket, event);
        let frames = socket.encode_direct_event(&body);
        self.send_frames(connection, &frames, DropPolicy::Never);
    }

    fn queue_broadcast(&mut self, key: SocketKey, emit: Emit, reply: Option<BroadcastReply>) {
        let (plane, shard) = (&self.data_plane, &self.data_plane.shards[self.index]);
        let reply = reply.map(|it| (it, shard.effect_sender(key, self.removal_log.ticket())));
        if let Err(error) = plane.handler_emit_tx.try_send(HandlerEmit { emit, reply }) {
            tidings_common::warn_throttled!(
                "the handlers' emit queue is full; an emit was dropped"
            );
            if let Some((reply, _)) = error.into_inner().reply {
                self.apply_effects(key, vec![reply(false)]);
            }
        }
    }
}
