//! Handles a CONNECT, from the packet to the reply. `run_connect` lists the steps in order.
//!
//! Rooms are joined before the record is written or the history is read. Events that arrive
//! meanwhile are buffered.

mod admit;
mod approval;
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
use tokio::sync::oneshot;

use super::{ShardState, cell::StateCell};
use crate::{
    event::BROADCAST_ROOM,
    handler::{Admission, ConnectError, ConnectRequest},
    protocol::{reason::Reason, socket},
    recovery::socket_state::{OwnedRecord, RecoveryState, ReturningClient, SocketStart},
    rejection_log::{self, Cause},
    shard::{
        connections::RateLimitClass,
        keys::{ConnectionKey, SocketKey},
        metrics::ConnectOutcome,
        rooms::BarrierAction,
        sockets::{ConnectBuffer, ConnectPhase, LinkedSocket, Socket},
    },
    transport::outbox::DropPolicy,
};

/// Maximum number of namespaces that one connection may join.
const MAX_NAMESPACES: usize = 64;

/// The decision on a CONNECT: the client's identity and recovery state, or an error.
type AdmissionResult = Result<(Admission, SocketStart), ConnectError>;

/// Handles a CONNECT: authenticates, joins rooms, recovers missed events, and replies. Returns
/// `None` if the client was rejected or disconnected meanwhile.
async fn run_connect(
    state: StateCell,
    connection: ConnectionKey,
    request: ConnectRequest,
) -> Option<()> {
    let namespace = request.namespace.clone();
    let keeps_auth = state.borrow().plane.handler.keeps_auth();
    let auth = request.auth.clone().filter(|_| keeps_auth);
    let mut outcome = decide_admission(&state, connection, request).await?;
    loop {
        let (admission, start) = state
            .borrow_mut()
            .apply_admission(connection, &namespace, outcome)?;
        let entered = (namespace.clone(), auth.clone());
        let (socket, returning) = state
            .borrow_mut()
            .create_socket(connection, entered, admission, start)?;
        let missed = match returning {
            None => {
                state.borrow_mut().write_record(socket);
                wait_for_record_commit(&state, socket).await?;
                None
            }
            Some(returning) => {
                wait_for_peer_acks(&state, socket).await?;
                match state.read_missed(socket, returning).await? {
                    Ok(missed) => Some(missed),
                    // Recovery is impossible, so start over as a new client.
                    Err(fresh_start) => {
                        outcome = Ok(fresh_start);
                        continue;
                    }
                }
            }
        };
        let decision = state.borrow_mut().request_approval(socket);
        if let Some(decision) = decision {
            decision.await.ok()?;
            // The application may have joined the socket to more rooms.
            wait_for_record_commit(&state, socket).await?;
        }
        state
            .borrow_mut()
            .step(|state| state.complete_connect(socket, missed));
        return Some(());
    }
}

/// Authenticates a CONNECT, on the shard if possible and otherwise on the control plane.
async fn decide_admission(
    state: &StateCell,
    connection: ConnectionKey,
    request: ConnectRequest,
) -> Option<AdmissionResult> {
    let plane = state.borrow().plane.clone();
    match catch_unwind(AssertUnwindSafe(|| admit::admit_now(&plane, &request))) {
        Ok(Some(outcome)) => return Some(outcome),
        Ok(None) => state
            .borrow_mut()
            .connections
            .get_mut(connection)?
            .machine
            .on_admission_started(),
        Err(_) => {
            state.borrow_mut().counters.panics += 1;
            state.borrow_mut().close(connection, Reason::Unavailable);
            return None;
        }
    }
    let work = async move { admit::admit(&plane, request).await };
    state.run_on_control_plane(connection, work).await
}

/// Waits until a socket's feeds have started, its record is committed, and peers have acknowledged
/// its rooms.
async fn wait_for_record_commit(state: &StateCell, socket: SocketKey) -> Option<()> {
    loop {
        let write_done = state.borrow_mut().sockets.write_waiter(socket)?;
        match write_done {
            // The sender signals by being dropped.
            Some(write_done) => drop(write_done.await),
            None => return wait_for_peer_acks(state, socket).await,
        }
    }
}

/// Waits until peers have acknowledged a socket's rooms, because an emit may be accepted on any
/// node.
async fn wait_for_peer_acks(state: &StateCell, socket: SocketKey) -> Option<()> {
    let (tx, rx) = oneshot::channel();
    state
        .borrow_mut()
        .run_after_barrier(socket, BarrierAction::Wake(tx));
    rx.await.ok()
}

impl ShardState {
    /// Validates a CONNECT packet and spawns `run_connect` for it.
    pub(super) fn handle_connect(
        &mut self,
        key: ConnectionKey,
        namespace: String,
        auth: Option<String>,
    ) {
        let plane = self.plane.clone();
        if plane.is_draining() {
            return self.close(key, Reason::ShuttingDown);
        }
        if plane.handler.namespace(&namespace).is_none() {
            self.metrics.record_connect(ConnectOutcome::Refused);
            if let Some(connection) = self.connections.get_mut(key) {
                let (name, ip) = (
                    rejection_log::redact_path(&namespace),
                    connection.handshake.ip,
                );
                rejection_log::log_rejection(Cause::Namespace, || format!("{name} from {ip}"));
            }
            let error_frame = socket::connect_error(&namespace, "Invalid namespace", None);
            return self.send(key, &[error_frame], DropPolicy::Never);
        }
        let joined = self.socket_in(key, &namespace).is_some();
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        if plane.handler.is_linked(&namespace) && connection.handshake.headers.is_none() {
            // The connection predates the first linked server, so the headers that the server needs
            // were not retained.
            return self.close(key, Reason::Unavailable);
        }
        let joining = connection.joining.iter().any(|other| **other == *namespace);
        let namespace_count = connection.sockets.len() + connection.joining.len();
        if joined || joining || namespace_count >= MAX_NAMESPACES {
            return self.close(key, Reason::ParseError);
        }
        let namespace: Arc<str> = namespace.into();
        connection.joining.push(namespace.clone());
        let handshake = connection.handshake.clone();
        // The packet's decoder has checked the syntax.
        let auth = auth.and_then(|auth| RawValue::from_string(auth).ok());
        let request = ConnectRequest {
            namespace,
            auth,
            handshake,
        };
        if let Some(state) = self.state_cell() {
            tokio::task::spawn_local(async move {
                let mut connecting = pin!(run_connect(state.clone(), key, request));
                let first_poll = poll_fn(|cx| Poll::Ready(connecting.as_mut().poll(cx))).await;
                state
                    .borrow_mut()
                    .step(|state| state.resume_after_connect(key));
                if first_poll.is_pending() {
                    connecting.await;
                }
            });
        }
    }

    /// Applies the decision on a CONNECT. Returns `None` if the client was rejected, deferred or is
    /// gone.
    fn apply_admission(
        &mut self,
        key: ConnectionKey,
        namespace: &Arc<str>,
        outcome: AdmissionResult,
    ) -> Option<(Admission, SocketStart)> {
        let connection = self.connections.get_mut(key);
        let connecting = connection.and_then(|connection| {
            let at = connection.joining.iter().position(|it| it == namespace)?;
            connection.joining.swap_remove(at);
            Some(connection)
        });
        let Some(connection) = connecting else {
            // The client disconnected or left the namespace meanwhile.
            if let Ok((admission, start)) = &outcome {
                self.abandon_takeover((admission, start));
            }
            return None;
        };
        let rate_limit_class = connection.rate_limit_class;
        let (admission, start) = match outcome {
            Ok(accepted) => accepted,
            Err(ConnectError::Permanent { message, data }) => {
                self.metrics.record_connect(ConnectOutcome::Refused);
                let data = data.as_deref().map(RawValue::get);
                let error_frame = socket::connect_error(namespace, &message, data);
                self.send(key, &[error_frame], DropPolicy::Never);
                self.arm_rejection_timeout(key);
                return None;
            }
            Err(ConnectError::Transient(reason)) => {
                self.metrics.record_connect(ConnectOutcome::Deferred);
                self.close(key, reason);
                return None;
            }
        };
        let defer_reason = if self.sockets.has_session_ended(&admission) {
            // The session ended during admission; the retry will be rejected.
            Some(Reason::Unavailable)
        } else {
            let is_returning = matches!(start, SocketStart::Returning(_));
            (rate_limit_class == RateLimitClass::RecoveryOnly && !is_returning)
                .then_some(Reason::RateLimited)
        };
        if let Some(reason) = defer_reason {
            self.metrics.record_connect(ConnectOutcome::Deferred);
            self.abandon_takeover((&admission, &start));
            self.close(key, reason);
            return None;
        }
        self.connections.get_mut(key)?.machine.on_joined();
        self.connections.rearm(key, &mut self.timers);
        Some((admission, start))
    }

    /// Creates a socket and joins its rooms. Also returns the recovery details of a returning
    /// client.
    fn create_socket(
        &mut self,
        connection: ConnectionKey,
        (name, auth): (Arc<str>, Option<Box<RawValue>>),
        admission: Admission,
        start: SocketStart,
    ) -> Option<(SocketKey, Option<Box<ReturningClient>>)> {
        let namespaces = &self.plane.room_index.namespaces;
        let rules = self.plane.handler.namespace(&name);
        let namespace = match rules.is_some_and(|rules| rules.is_static) {
            true => namespaces.intern(&name),
            false => namespaces.acquire(&name),
        };
        let Some(namespace) = namespace else {
            self.metrics.record_connect(ConnectOutcome::Deferred);
            self.abandon_takeover((&admission, &start));
            self.close(connection, Reason::Unavailable);
            return None;
        };
        let user = admission.user.as_deref();
        let (id, record, rooms) = match &start {
            SocketStart::NoRecovery => (self.plane.ids.socket(), None, admission.rooms),
            SocketStart::Fresh {
                pid,
                owner,
                stale_offset,
            } => {
                let record = OwnedRecord::fresh(pid.clone(), *owner, user, stale_offset.clone());
                (self.plane.ids.socket(), Some(record), admission.rooms)
            }
            SocketStart::Returning(returning) => {
                let record = OwnedRecord::taken_over(returning, user);
                let rooms = returning.rooms.iter();
                let rooms = rooms.map(|room| Arc::from(room.as_str())).collect();
                (Arc::from(returning.sid.as_str()), Some(record), rooms)
            }
        };
        let linked = self.plane.handler.is_linked(&name);
        let linked = linked.then(|| {
            let servers = &self.plane.linked_servers;
            let events = servers.settings.events_per_second;
            Box::new(match &start {
                SocketStart::Returning(_) => LinkedSocket::recovered(events, servers, &id),
                _ => LinkedSocket::new(events),
            })
        });
        let owner = record.as_ref().map(|record| record.owner);
        let index = self.sockets.insert(Socket {
            generation: 0,
            id,
            namespace,
            namespace_name: name,
            connection,
            user: admission.user,
            session: admission.session,
            expires_ms: admission.expires_ms,
            recovered: false,
            recovery: record.map(|record| Box::new(RecoveryState::with_record(record))),
            interest_seq: 0,
            connect_buffer: Some(ConnectBuffer::default()),
            snapshot_buffer: None,
            acks: HashMap::new(),
            auth,
            phase: ConnectPhase::Preparing,
            linked,
        });
        self.metrics.sockets.fetch_add(1, Relaxed);
        if let Some(owner) = owner {
            self.recovery.add_owner(owner, index);
        }
        self.connections
            .get_mut(connection)?
            .sockets
            .push((namespace, index));
        self.join(index, &Arc::from(BROADCAST_ROOM));
        for room in &rooms {
            self.join(index, room);
        }
        self.follow_own_room(index);
        let key = self.sockets.key_of(index);
        let SocketStart::Returning(returning) = start else {
            return Some((key, None));
        };
        // Block writes from now on: a record written before the missed events are read would reset
        // the rooms' start positions.
        self.sockets.recovery_mut(key)?.begin_reading();
        Some((key, Some(returning)))
    }
}
