//! Handles a CONNECT, from the packet to the reply. `run_namespace_connect` lists the steps in
//! order.
//!
//! Rooms are joined before the record is written or the history is read. Events that arrive
//! meanwhile are buffered.

mod admit;
mod approval;
mod linked_elsewhere;
mod rate_limit;
mod reply;

use std::{
    collections::HashMap,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
};

use serde_json::value::RawValue;
use tidings_common::{
    clock::now_ms,
    rejection_log::{self, Cause},
};
use tidings_protocol::{reason::Reason, socket};
use tokio::sync::oneshot;

use super::{ShardState, cell::ShardStateCell};
use crate::{
    event::BROADCAST_ROOM,
    handler::{AdmittedClient, ConnectError, ConnectRequest},
    ids,
    login::{JoinLog, Login},
    recovery::{
        returning::ReturningClient,
        skips::SkipLog,
        socket_state::{CatchUpState, OwnedRecoveryRecord, RecoveryStartMode, RecoveryState},
    },
    shard::{
        keys::{ConnectionKey, SocketKey},
        metrics::ConnectOutcome,
        rooms::BarrierAction,
        sockets::{ConnectPhase, HeldEvents, LinkedSocket, Socket},
    },
};

/// The decision on a CONNECT: the client's identity and recovery state, or an error.
type AdmissionResult = Result<(AdmittedClient, RecoveryStartMode), ConnectError>;

/// Handles a CONNECT: authenticates, joins rooms, recovers missed events, and replies. Returns
/// `None` if the client was rejected or disconnected meanwhile.
async fn run_namespace_connect(
    state: ShardStateCell,
    connection: ConnectionKey,
    request: ConnectRequest,
) -> Option<()> {
    let namespace = request.namespace.clone();
    let reload_count = state.borrow().reload_count;
    let keeps_auth = state
        .borrow()
        .data_plane
        .client_handler
        .keeps_auth_payload();
    let auth = request.auth_payload.clone().filter(|_| keeps_auth);
    let (extensions, recovery) = admit::parse_connect_options(&state.borrow().data_plane, &request);
    let mut recovery_permit = None;
    if recovery.has_recovery_id() {
        state
            .borrow_mut()
            .connections
            .get_mut(connection)?
            .on_admission_started();
        let acquiring = state.acquire_job_permit(connection, |it| &it.recoveries);
        recovery_permit = Some(acquiring.await?);
    }
    let mut outcome = decide_admission(&state, connection, request, recovery).await?;
    loop {
        rate_limit::exempt_login_after_restart(&mut state.borrow_mut(), connection, &outcome);
        let exceeds_limit = rate_limit::counts_against_address(&outcome) && {
            let state = &mut *state.borrow_mut();
            !state
                .connections
                .try_count_against_address(connection, &state.data_plane.limits)
        };
        if exceeds_limit {
            recovery_permit = None;
            rate_limit::delay_rejection(&state, connection).await?;
        }
        let (admission, start) = state
            .borrow_mut()
            .apply_admission_decision(connection, &namespace, outcome)?;
        let entered = (namespace.clone(), auth.clone(), extensions);
        let (socket, mut returning) = state
            .borrow_mut()
            .create_socket(connection, entered, admission, start)?;
        state
            .borrow_mut()
            .apply_missed_reload(socket, reload_count)?;
        let _room_reservation = returning.as_mut().and_then(|it| it.room_reservation.take());
        let missed = match returning {
            None => {
                state.borrow_mut().write_recovery_record(socket);
                wait_for_recovery_record_commit(&state, socket).await?;
                None
            }
            Some(mut returning) => {
                returning.wants_room_names = extensions.wants_room_names;
                wait_for_peer_room_acks(&state, socket).await?;
                let is_record_outdated = returning.is_record_outdated;
                match state.read_missed_events(socket, returning).await? {
                    Ok(missed) if is_record_outdated => {
                        // The cursor must not pass events of a room that the record still has.
                        wait_for_recovery_record_commit(&state, socket).await?;
                        Some(missed)
                    }
                    Ok(missed) => Some(missed),
                    // Recovery is impossible, so start over as a new client.
                    Err(fresh_start) => {
                        outcome = Ok(fresh_start);
                        continue;
                    }
                }
            }
        };
        drop(recovery_permit);
        let decision = state.borrow_mut().request_connect_approval(socket);
        if let Some(decision) = decision {
            decision.await.ok()?;
            // The application may have joined the socket to more rooms.
            wait_for_recovery_record_commit(&state, socket).await?;
        }
        state
            .borrow_mut()
            .run_step_and_flush(|state| state.complete_connect(socket, missed));
        return Some(());
    }
}

/// Authenticates a CONNECT, on the shard if possible and otherwise on the control plane.
async fn decide_admission(
    state: &ShardStateCell,
    connection: ConnectionKey,
    request: ConnectRequest,
    recovery: admit::RecoveryRequest,
) -> Option<AdmissionResult> {
    let plane = state.borrow().data_plane.clone();
    match catch_unwind(AssertUnwindSafe(|| {
        admit::try_admit_without_waiting(&plane, &request, &recovery)
    })) {
        Ok(Some(outcome)) => return Some(outcome),
        Ok(None) => state
            .borrow_mut()
            .connections
            .get_mut(connection)?
            .on_admission_started(),
        Err(_) => {
            state.borrow_mut().counters.handler_panic_count += 1;
            state
                .borrow_mut()
                .close_connection(connection, Reason::Unavailable);
            return None;
        }
    }
    let work = async move { admit::admit_client(&plane, request, recovery).await };
    state.run_on_control_plane(connection, work).await
}

/// Waits until a socket's feeds have started, its record is committed, and peers have acknowledged
/// its rooms.
pub(super) async fn wait_for_recovery_record_commit(
    state: &ShardStateCell,
    socket: SocketKey,
) -> Option<()> {
    loop {
        let write_done = state
            .borrow_mut()
            .sockets
            .watch_recovery_record_write(socket)?;
        match write_done {
            Some(write_done) => write_done.await.ok()?,
            None => return wait_for_peer_room_acks(state, socket).await,
        }
    }
}

/// Waits until peers have acknowledged a socket's rooms, because an emit may be accepted on any
/// node.
async fn wait_for_peer_room_acks(state: &ShardStateCell, socket: SocketKey) -> Option<()> {
    let (tx, rx) = oneshot::channel();
    state
        .borrow_mut()
        .run_after_peers_ack_rooms(socket, BarrierAction::WakeTask(tx));
    rx.await.ok()
}

impl ShardState {
    /// Validates a CONNECT packet and spawns `run_namespace_connect` for it.
    pub(super) fn handle_connect_packet(
        &mut self,
        key: ConnectionKey,
        namespace: String,
        auth: Option<String>,
    ) {
        let plane = self.data_plane.clone();
        if plane.is_draining() {
            return self.defer_connect(key, &namespace, Reason::ShuttingDown);
        }
        if plane.client_handler.namespace_rules(&namespace).is_none() {
            if self.is_server_linked_elsewhere() {
                return self.defer_to_linked_server(key, &namespace);
            }
            self.metrics.record_connect_outcome(ConnectOutcome::Refused);
            if let Some(connection) = self.connections.get_mut(key) {
                let (name, ip) = (
                    rejection_log::redact_path(&namespace),
                    connection.handshake().ip,
                );
                rejection_log::log_rejection(Cause::Namespace, || format!("{name} from {ip}"));
            }
            let error_frame = socket::encode_connect_error(&namespace, "Invalid namespace", None);
            return self.refuse_connect(key, error_frame);
        }
        if !self.try_readmit(key) {
            return self.defer_connect(key, &namespace, Reason::Unavailable);
        }
        let room_index = &self.data_plane.room_index;
        let joined = self
            .connections
            .socket_in_namespace(key, &namespace, room_index)
            .is_some();
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let is_linked = plane.client_handler.is_namespace_linked(&namespace);
        if !is_linked && connection.handshake().is_limited_to_linked_namespaces {
            self.metrics.record_connect_outcome(ConnectOutcome::Refused);
            let error_frame = connection.reject_unchecked_origin(&namespace);
            return self.refuse_connect(key, error_frame);
        }
        if is_linked && connection.handshake().headers.is_none() {
            // The connection predates the first linked server, so the headers that the server needs
            // were not retained.
            return self.defer_connect(key, &namespace, Reason::Unavailable);
        }
        if joined || !connection.can_begin_connect(&namespace) {
            return self.close_connection(key, Reason::ParseError);
        }
        let (age, per_minute) = (connection.age(), plane.limits.rules().events_per_user);
        let is_within_limits = is_linked
            || connection.quota.try_count_connect(age, per_minute)
                && connection
                    .handshake_quota(&plane.limits)
                    .try_count_connect();
        if !is_within_limits {
            return self.defer_connect(key, &namespace, Reason::RateLimited);
        }
        // Closing a connection that is in use would lock an admitted client out.
        if connection.socket_indexes().next().is_none()
            && !plane.memory_budget.try_admit_subscriptions(1)
        {
            return self.defer_connect(key, &namespace, Reason::Unavailable);
        }
        let namespace: Arc<str> = namespace.into();
        connection.begin_connect(namespace.clone());
        let handshake = connection.handshake().clone();
        // The packet's decoder has checked the syntax.
        let auth_payload = auth.and_then(|auth| RawValue::from_string(auth).ok());
        let request = ConnectRequest {
            namespace: namespace.clone(),
            auth_payload,
            handshake,
        };
        if let Some(state) = ShardStateCell::current() {
            tokio::task::spawn_local(async move {
                let mut connecting = pin!(run_namespace_connect(state.clone(), key, request));
                // A simple client sends its first event without waiting for the reply.
                let progress = poll_fn(|cx| match connecting.as_mut().poll(cx) {
                    Poll::Pending if state.borrow().awaits_only_feeds(key, &namespace) => {
                        Poll::Pending
                    }
                    progress => Poll::Ready(progress),
                })
                .await;
                state
                    .borrow_mut()
                    .run_step_and_flush(|state| state.resume_reading_after_connect(key));
                if progress.is_pending() {
                    connecting.await;
                }
            });
        }
    }

    /// Returns whether a CONNECT without recovery waits for the feeds of its rooms.
    fn awaits_only_feeds(&self, key: ConnectionKey, namespace: &str) -> bool {
        let room_index = &self.data_plane.room_index;
        let index = self
            .connections
            .socket_in_namespace(key, namespace, room_index);
        let socket = index.map(|it| &self.sockets[it]);
        socket.is_some_and(|it| it.has_recovery_io_in_flight() && !it.has_recovery_record())
    }

    /// Applies the decision on a CONNECT. Returns `None` if the client was rejected, deferred or is
    /// gone.
    fn apply_admission_decision(
        &mut self,
        key: ConnectionKey,
        namespace: &Arc<str>,
        outcome: AdmissionResult,
    ) -> Option<(AdmittedClient, RecoveryStartMode)> {
        let connection = self.connections.get_mut(key);
        if !connection.is_some_and(|it| it.finish_connect(namespace)) {
            // The client disconnected or left the namespace meanwhile.
            let (connection, limits) = (self.connections.get_mut(key), &self.data_plane.limits);
            if connection.is_some_and(|it| it.handshake_quota(limits).is_awaiting_login()) {
                self.connections.close_abandoned(key, &mut self.timers);
            }
            if let Ok((admission, start)) = &outcome {
                self.recovery_tracker
                    .release_claimed_record(admission, start, &self.loop_status);
            }
            return None;
        }
        let (admission, start) = match outcome {
            Ok(accepted) => accepted,
            Err(ConnectError::Permanent { .. }) if self.is_login_decided_elsewhere(namespace) => {
                self.defer_to_linked_server(key, namespace);
                return None;
            }
            Err(ConnectError::Permanent { message, data }) => {
                self.metrics.record_connect_outcome(ConnectOutcome::Refused);
                let data = data.as_deref().map(RawValue::get);
                let error_frame = socket::encode_connect_error(namespace, &message, data);
                self.refuse_connect(key, error_frame);
                return None;
            }
            Err(ConnectError::Transient(reason)) => {
                self.metrics
                    .record_connect_outcome(ConnectOutcome::Deferred);
                self.defer_connect(key, namespace, reason);
                return None;
            }
        };
        let store = self.data_plane.recovery_service.store();
        let defer_reason = if self.sockets.is_admission_outdated(&admission, store) {
            // The login ended or changed during admission, which the retry will see.
            Some(Reason::Unavailable)
        } else {
            let is_returning = matches!(start, RecoveryStartMode::ResumeFromRecord(_));
            let (limits, user) = (
                &self.data_plane.limits,
                rate_limit::external_user(&admission),
            );
            let connection = self.connections.get_mut(key)?;
            (!is_returning && !connection.handshake_quota(limits).settle(user))
                .then_some(Reason::RateLimited)
        };
        if let Some(reason) = defer_reason {
            self.metrics
                .record_connect_outcome(ConnectOutcome::Deferred);
            self.recovery_tracker
                .release_claimed_record(&admission, &start, &self.loop_status);
            self.defer_connect(key, namespace, reason);
            return None;
        }
        self.connections.get_mut(key)?.on_namespace_joined();
        self.connections.rearm_timer(key, &mut self.timers);
        Some((admission, start))
    }

    /// Creates a socket and joins its rooms. Also returns the recovery details of a returning
    /// client.
    fn create_socket(
        &mut self,
        connection_key: ConnectionKey,
        (name, auth_payload, extensions): (Arc<str>, Option<Box<RawValue>>, admit::Extensions),
        admission: AdmittedClient,
        start: RecoveryStartMode,
    ) -> Option<(SocketKey, Option<Box<ReturningClient>>)> {
        let namespaces = &self.data_plane.room_index.namespaces;
        let rules = self.data_plane.client_handler.namespace_rules(&name);
        let namespace = match rules.is_some_and(|rules| rules.is_configured_by_name) {
            true => namespaces.get_or_create_id(&name),
            false => namespaces.get_or_create_id_and_add_socket(&name),
        };
        let Some(namespace) = namespace else {
            self.metrics
                .record_connect_outcome(ConnectOutcome::Deferred);
            self.recovery_tracker
                .release_claimed_record(&admission, &start, &self.loop_status);
            self.defer_connect(connection_key, &name, Reason::Unavailable);
            return None;
        };
        let user = admission.user.as_deref();
        let (id, record, rooms) = match &start {
            RecoveryStartMode::NoRecovery => (
                self.data_plane.id_generator.new_socket_id(),
                None,
                admission.initial_rooms,
            ),
            RecoveryStartMode::NewRecord {
                private_session_id,
                owning_connection,
                previous_session_offset,
            } => {
                let record = OwnedRecoveryRecord::new_unwritten(
                    private_session_id.clone(),
                    *owning_connection,
                    user,
                    previous_session_offset.clone(),
                );
                (
                    self.data_plane.id_generator.new_socket_id(),
                    Some(record),
                    admission.initial_rooms,
                )
            }
            RecoveryStartMode::ResumeFromRecord(returning) => {
                let record = OwnedRecoveryRecord::taken_over(returning, user);
                let rooms = returning.rooms.iter();
                let rooms = rooms.map(|room| Arc::from(room.as_str())).collect();
                (Arc::from(returning.socket_id.as_str()), Some(record), rooms)
            }
        };
        let linked = self.data_plane.client_handler.is_namespace_linked(&name);
        let linked_server_state = linked.then(|| {
            let servers = &self.data_plane.linked_servers;
            let events = servers.settings.max_events_per_second;
            Box::new(match &start {
                RecoveryStartMode::ResumeFromRecord(_) => {
                    LinkedSocket::new_recovered(events, servers, &id)
                }
                _ => LinkedSocket::new(events),
            })
        });
        let join_log = match &start {
            RecoveryStartMode::ResumeFromRecord(returning) => returning.join_log.clone(),
            _ if extensions.is_sse => JoinLog::for_stream(now_ms()),
            _ => JoinLog::new(now_ms()),
        };
        let is_guest = admission.login.as_deref().is_some_and(Login::is_guest);
        let user = admission
            .user
            .or_else(|| is_guest.then(|| ids::guest_user(&id)));
        if let Some((user, connection)) =
            user.as_ref().zip(self.connections.get_mut(connection_key))
        {
            let recovered_key = match &start {
                RecoveryStartMode::ResumeFromRecord(returning) => {
                    returning.limit_key.as_ref().or(Some(user))
                }
                _ => None,
            };
            connection.quota.add_socket(user, recovered_key);
        }
        let owner = record.as_ref().map(|record| record.owning_connection);
        let index = self.sockets.insert(Socket {
            generation: 0,
            id,
            namespace,
            namespace_name: name,
            connection_key,
            user,
            login: admission.login,
            join_log,
            session: admission.session_id,
            session_expires_at_ms: admission.session_expires_at_ms,
            is_session_shared: admission.is_session_shared,
            is_recovered: false,
            recovery_state: record
                .map(|record| Box::new(RecoveryState::with_recovery_record(record))),
            room_announcement_seq: 0,
            held: HeldEvents::until_connected(),
            handler_state: None,
            pending_acks: HashMap::new(),
            auth_payload,
            wants_room_names: extensions.wants_room_names,
            sends_requests: extensions.sends_requests,
            is_sse: extensions.is_sse,
            connect_phase: ConnectPhase::NotYetAnnounced,
            linked_server_state,
        });
        self.metrics.socket_count.fetch_add(1, Relaxed);
        if let Some(owner) = owner {
            self.recovery_tracker.add_record_owner(owner, index);
        }
        self.connections
            .get_mut(connection_key)?
            .add_socket(namespace, index);
        self.memberships()
            .join_at_connect(index, &Arc::from(BROADCAST_ROOM));
        for room in &rooms {
            self.memberships().join_at_connect(index, room);
        }
        self.sockets[index].subscribe_to_id_room(&*self.data_plane.client_handler);
        let key = self.sockets.key_of(index);
        let RecoveryStartMode::ResumeFromRecord(returning) = start else {
            return Some((key, None));
        };
        let recovery = self.sockets.recovery_state_mut(key)?;
        recovery.catch_ups = returning.catch_ups.clone().map(|log| {
            Box::new(CatchUpState {
                queued_number: log.last_number(),
                log,
                ..CatchUpState::default()
            })
        });
        recovery.skips = SkipLog::restore(&returning.saved_cursor);
        // Block writes from now on: a record written before the missed events are read would reset
        // the rooms' start positions.
        recovery.begin_reading_missed_events(returning.is_record_outdated);
        Some((key, Some(returning)))
    }
}
