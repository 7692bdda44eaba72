//! Tracks connected clients so that a hook learns of every disconnect, even one caused by a crash.
//!
//! A connection is persisted before its `connect` event is sent, and removed once its `disconnect`
//! event has been received. Connections found at startup count as disconnected unless the client
//! comes back.
//!
//! The connects and disconnects of one user must be reported in an order that leaves the
//! application with the right state. Callers therefore hold the lock until the event is in the
//! queue.

pub(super) mod transfer;

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tidings_common::clock::now_ms;
use tidings_dataplane::handler::SocketView;
use tidings_protocol::reason::Reason;
use tidings_storage::{ConnectionRecord as StoredConnection, RowChange};
use tokio::sync::{Notify, oneshot};

/// Time that a client has to reconnect before its disconnect is reported.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Time that clients have to reconnect after a restart. Longer, since they return over several
/// seconds.
const POST_RESTART_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Delay between attempts to report a disconnect. Usually longer than an attempt takes; a retry has
/// the same event id.
const DISCONNECT_REPORT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Delay before rechecking a disconnect whose user has another connection being admitted.
const DISCONNECT_RECHECK_DELAY: Duration = Duration::from_millis(200);

/// Maximum number of disconnects waiting to be reported.
const MAX_PENDING_DISCONNECTS: usize = 100_000;

/// Maximum number of a user's pending disconnects that are reported early when that user connects
/// again.
const MAX_EARLY_DISCONNECT_REPORTS: usize = 100;

/// Time for which a disconnect is remembered after it was reported to the hook. A restarted node
/// asks about its former sockets within seconds.
const REPORTED_DISCONNECT_TTL: Duration = Duration::from_secs(120);
const MAX_REMEMBERED_DISCONNECTS: usize = 1000;

/// Expiry of a persisted record, longer than any connection lasts.
const CONNECTION_RECORD_TTL_MS: u64 = 400 * 86_400_000;

/// The user and namespace of a socket. Persisted as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SocketIdentity {
    pub(super) user: Option<Arc<str>>,
    pub(super) namespace: Arc<str>,
    /// Sequence number of the socket's `connect` event.
    #[serde(rename = "seq")]
    pub(super) connect_event_seq: u64,
}

/// A namespace and a user id.
pub(super) type NamespacedUserId = (Arc<str>, Arc<str>);

/// A disconnect to report to the hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingDisconnect {
    pub(super) socket_id: Arc<str>,
    pub(super) identity: SocketIdentity,
    pub(super) reason: &'static str,
}

#[derive(Default)]
pub(super) struct ConnectionTracker {
    state: Mutex<TrackerState>,
    /// Notified when there are changes to persist.
    pub(super) pending_writes_notify: Notify,
    /// Notified when a client disconnects or a report completes.
    pub(super) disconnects_changed_notify: Notify,
}

#[derive(Default)]
pub(super) struct TrackerState {
    connections_by_socket: HashMap<Arc<str>, TrackedConnection>,
    /// Disconnected sockets, ordered by when their report is due.
    disconnects_by_due_time: BTreeSet<(Instant, Arc<str>)>,
    connections_by_user: HashMap<NamespacedUserId, UserConnections>,
    /// Number of disconnects being reported.
    in_flight_disconnect_reports: usize,
    /// Number of disconnects dropped because too many were pending.
    dropped_disconnect_count: u64,
    /// Recently reported disconnects, with the sequence numbers of their connects. Another node may
    /// still hold an older record of the same socket.
    recently_reported_disconnects: VecDeque<(Instant, Arc<str>, u64)>,
    pending_store_writes: Vec<RowChange>,
    store_write_waiters: Vec<oneshot::Sender<()>>,
    /// Whether this node is about to stop, and so takes no disconnects from peers.
    is_handing_over: bool,
}

/// A client's connection, tracked from its admission until its disconnect has been reported.
pub(super) struct TrackedConnection {
    pub(super) identity: SocketIdentity,
    /// Id of the Engine.IO connection. `None` if the record was restored after a restart.
    pub(super) engine_connection_id: Option<Arc<str>>,
    /// Whether the application already knows this socket from an earlier connection that it
    /// recovered.
    pub(super) is_known_to_app: bool,
    pub(super) phase: ConnectionPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// The hook has not yet decided whether the client may connect.
    AwaitingAdmission,
    Connected,
    Disconnected {
        /// Time at which the disconnect is to be reported.
        report_due_at: Instant,
        reason: &'static str,
        /// Whether the socket cannot be recovered.
        is_unrecoverable: bool,
        /// Whether a report is in flight.
        is_report_in_flight: bool,
    },
}

/// One user's connections, grouped by phase.
#[derive(Debug, Default, PartialEq, Eq)]
struct UserConnections {
    awaiting_admission_count: usize,
    connected_count: usize,
    disconnected_socket_ids: BTreeSet<Arc<str>>,
    in_flight_disconnect_reports: usize,
}

/// A connection record decoded from the store.
pub(super) struct PersistedConnection<'a> {
    /// URL of the hook that the record belongs to.
    pub(super) hook_url: &'a str,
    pub(super) socket_id: &'a str,
    pub(super) identity: SocketIdentity,
    row: &'a StoredConnection,
}

/// Changes to persist, and the senders to notify once they are written.
pub(super) type PendingWrites = (Vec<RowChange>, Vec<oneshot::Sender<()>>);

impl SocketIdentity {
    /// Returns the namespace and user, or `None` for an anonymous socket.
    pub(super) fn namespaced_user_id(&self) -> Option<NamespacedUserId> {
        Some((self.namespace.clone(), self.user.clone()?))
    }
}

impl ConnectionTracker {
    /// Marks a client as disconnected. It may still reconnect before this is reported.
    pub(super) fn on_disconnect(&self, url: &str, view: &SocketView<'_>, reason: Reason) {
        let mut state = self.state();
        if state.mark_disconnected(url, view.id, view.connection_id, reason) {
            self.disconnects_changed_notify.notify_one();
        } else if !state.pending_store_writes.is_empty() {
            self.pending_writes_notify.notify_one();
        }
    }

    /// Marks a client as connected after the application admitted it.
    pub(super) fn on_admitted(&self, socket: &str, seq: u64) {
        self.state().update_connection(socket, |tracked| {
            if tracked.identity.connect_event_seq == seq
                && tracked.phase == ConnectionPhase::AwaitingAdmission
            {
                tracked.phase = ConnectionPhase::Connected;
            }
        });
        // A disconnect of the same user may have been waiting for this.
        self.disconnects_changed_notify.notify_one();
    }

    /// Stops tracking a client that the application rejected or never heard of, so that no
    /// disconnect is reported. Does nothing if the application knows the socket from an earlier
    /// connection.
    pub(super) fn untrack_unadmitted_socket(&self, url: &str, socket: &Arc<str>, seq: u64) {
        let mut state = self.state();
        let tracked = state.connections_by_socket.get(socket);
        if tracked.is_some_and(|tracked| {
            tracked.identity.connect_event_seq == seq && !tracked.is_known_to_app
        }) {
            state.remove_connection(socket);
            state
                .pending_store_writes
                .push((connection_record_key(url, socket), None));
            drop(state);
            self.pending_writes_notify.notify_one();
        }
    }

    /// Restores records from the previous run as disconnected clients. Returns the changes that
    /// re-key records of other URLs under `url`.
    pub(super) fn restore_persisted_connections<'a>(
        &self,
        url: &str,
        persisted: impl Iterator<Item = PersistedConnection<'a>>,
    ) -> Vec<RowChange> {
        let report_due_at = Instant::now() + POST_RESTART_GRACE_PERIOD;
        let mut state = self.state();
        let mut changes = Vec::new();
        for persisted in persisted {
            let socket: Arc<str> = persisted.socket_id.into();
            if state.connections_by_socket.contains_key(&socket) {
                continue;
            }
            if persisted.hook_url != url {
                let (_, value, expires_ms) = persisted.row;
                changes.push((
                    connection_record_key(url, &socket),
                    Some((value.clone(), *expires_ms)),
                ));
            }
            let tracked = TrackedConnection {
                identity: persisted.identity,
                engine_connection_id: None,
                is_known_to_app: true,
                phase: ConnectionPhase::Disconnected {
                    report_due_at,
                    reason: Reason::TransportClose.name(),
                    is_unrecoverable: false,
                    is_report_in_flight: false,
                },
            };
            state.insert_connection(&socket, tracked);
        }
        changes
    }

    /// Takes the changes that are waiting to be persisted.
    pub(super) fn take_pending_writes(&self) -> PendingWrites {
        let mut state = self.state();
        let state = &mut *state;
        (
            std::mem::take(&mut state.pending_store_writes),
            std::mem::take(&mut state.store_write_waiters),
        )
    }

    /// Removes a connection whose disconnect the application has received, or which moved to
    /// another node.
    pub(super) fn confirm_disconnect_reported(&self, url: &str, disconnect: &PendingDisconnect) {
        let mut state = self.state();
        // The client may have reconnected meanwhile.
        if state.is_still_disconnected(disconnect) {
            state.remove_connection(&disconnect.socket_id);
            let now = Instant::now();
            while state.recently_reported_disconnects.len() >= MAX_REMEMBERED_DISCONNECTS
                || state
                    .recently_reported_disconnects
                    .front()
                    .is_some_and(|(at, ..)| now > *at + REPORTED_DISCONNECT_TTL)
            {
                state.recently_reported_disconnects.pop_front();
            }
            let confirmed = (
                now,
                disconnect.socket_id.clone(),
                disconnect.identity.connect_event_seq,
            );
            state.recently_reported_disconnects.push_back(confirmed);
            state
                .pending_store_writes
                .push((connection_record_key(url, &disconnect.socket_id), None));
            drop(state);
            self.pending_writes_notify.notify_one();
        }
        self.disconnects_changed_notify.notify_one();
    }

    /// Records that reporting `disconnect` to the hook failed, so that it is retried when next due.
    pub(super) fn on_disconnect_report_failed(&self, disconnect: &PendingDisconnect) {
        let mut state = self.state();
        if state.is_still_disconnected(disconnect) {
            state.update_connection(&disconnect.socket_id, |tracked| {
                if let ConnectionPhase::Disconnected {
                    is_report_in_flight,
                    ..
                } = &mut tracked.phase
                {
                    *is_report_in_flight = false;
                }
            });
        }
        drop(state);
        self.disconnects_changed_notify.notify_one();
    }

    /// Returns those of `sockets` that have, or recently had, a newer connection on this node.
    pub(super) fn filter_reconnected_sockets<'a>(
        &self,
        sockets: &'a [(String, u64)],
    ) -> Vec<&'a String> {
        let state = self.state();
        let is_superseded =
            |(socket, seq): &&(String, u64)| state.last_connect_seq(socket) > Some(*seq);
        let sockets = sockets.iter().filter(is_superseded);
        sockets.map(|(socket, _)| socket).collect()
    }

    /// Returns those of `users` that are connected to this node or being admitted.
    pub(super) fn filter_connected_users<'a>(
        &self,
        users: &'a [NamespacedUserId],
    ) -> Vec<&'a NamespacedUserId> {
        let state = self.state();
        let is_connected = |user_key: &&NamespacedUserId| {
            let counts = state.connections_by_user.get(*user_key);
            counts
                .is_some_and(|counts| counts.connected_count + counts.awaiting_admission_count > 0)
        };
        users.iter().filter(is_connected).collect()
    }

    /// Returns the number of disconnects dropped since the last call.
    pub(super) fn take_dropped_disconnect_count(&self) -> u64 {
        std::mem::take(&mut self.state().dropped_disconnect_count)
    }

    /// Locks the tracker. Hold the guard while queueing connect and disconnect events, to keep them
    /// in order.
    pub(super) fn state(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock()
    }
}

impl TrackerState {
    /// Starts tracking a connection. The returned receiver resolves once the record is persisted.
    pub(super) fn on_connect(
        &mut self,
        url: &str,
        socket: &Arc<str>,
        tracked: TrackedConnection,
    ) -> oneshot::Receiver<()> {
        let (written_tx, written_rx) = oneshot::channel();
        let value = serde_json::to_vec(&tracked.identity).unwrap_or_default();
        let row = Some((value, now_ms() + CONNECTION_RECORD_TTL_MS));
        self.pending_store_writes
            .push((connection_record_key(url, socket), row));
        self.store_write_waiters.push(written_tx);
        self.insert_connection(socket, tracked);
        written_rx
    }

    /// Starts reporting a user's pending disconnects ahead of a new connection, as after a page
    /// reload.
    ///
    /// Recoverable ones are included only if `include_recoverable` is set, since another node may
    /// have taken them over. Each is returned with whether the user has other connections on this
    /// node.
    pub(super) fn take_pending_user_disconnects(
        &mut self,
        identity: &SocketIdentity,
        include_recoverable: bool,
    ) -> Vec<(PendingDisconnect, bool)> {
        let counts = identity
            .namespaced_user_id()
            .and_then(|user_key| self.connections_by_user.get(&user_key));
        let disconnected = counts.filter(|counts| counts.awaiting_admission_count == 0);
        let disconnected = disconnected
            .into_iter()
            .flat_map(|counts| &counts.disconnected_socket_ids);
        let disconnected: Vec<_> = disconnected
            .take(MAX_EARLY_DISCONNECT_REPORTS)
            .cloned()
            .collect();
        let disconnects = disconnected.into_iter().filter_map(|socket| {
            let (disconnect, is_final) = self
                .connections_by_socket
                .get(&socket)?
                .pending_disconnect(&socket)?;
            let others = (is_final || include_recoverable)
                .then(|| self.begin_disconnect_report(&disconnect))??;
            Some((disconnect, others))
        });
        disconnects.collect()
    }

    /// Marks a disconnect as being reported, and returns whether its user has other connections on
    /// this node.
    ///
    /// Returns `None` if the client is back, a report is already in flight, or the user has a
    /// connection being admitted.
    pub(super) fn begin_disconnect_report(
        &mut self,
        disconnect: &PendingDisconnect,
    ) -> Option<bool> {
        let counts = disconnect
            .identity
            .namespaced_user_id()
            .and_then(|user_key| self.connections_by_user.get(&user_key));
        let (admitting, connected) = counts.map_or((0, 0), |counts| {
            (counts.awaiting_admission_count, counts.connected_count)
        });
        let mut started = false;
        if self.is_still_disconnected(disconnect) {
            if admitting > 0 {
                self.postpone_disconnect_report(disconnect);
                return None;
            }
            self.update_connection(&disconnect.socket_id, |tracked| {
                if let ConnectionPhase::Disconnected {
                    is_report_in_flight,
                    ..
                } = &mut tracked.phase
                {
                    started = !std::mem::replace(is_report_in_flight, true);
                }
            });
        }
        started.then_some(connected > 0)
    }

    /// Returns whether a disconnect of this user is being reported.
    pub(super) fn is_reporting_user_disconnect(&self, identity: &SocketIdentity) -> bool {
        let counts = identity
            .namespaced_user_id()
            .and_then(|user_key| self.connections_by_user.get(&user_key));
        counts.is_some_and(|counts| counts.in_flight_disconnect_reports > 0)
    }

    /// Delays reporting a disconnect to the hook by `DISCONNECT_RECHECK_DELAY`.
    pub(super) fn postpone_disconnect_report(&mut self, disconnect: &PendingDisconnect) {
        if self.is_still_disconnected(disconnect) {
            self.update_connection(&disconnect.socket_id, |tracked| {
                if let ConnectionPhase::Disconnected { report_due_at, .. } = &mut tracked.phase {
                    *report_due_at = Instant::now() + DISCONNECT_RECHECK_DELAY;
                }
            });
        }
    }

    /// Returns when the next disconnect is due, or `None` if there is none or `max` reports are in
    /// flight.
    pub(super) fn next_disconnect_report_at(&self, max: usize) -> Option<Instant> {
        let next_due = self
            .disconnects_by_due_time
            .first()
            .filter(|_| self.in_flight_disconnect_reports < max);
        next_due.map(|(at, _)| *at)
    }

    /// Returns the disconnects that are due, keeping the number in flight within `max`. Each is
    /// rescheduled in case its report fails.
    pub(super) fn take_due_disconnects(
        &mut self,
        now: Instant,
        max: usize,
    ) -> Vec<PendingDisconnect> {
        let max = max.saturating_sub(self.in_flight_disconnect_reports);
        let mut disconnects = Vec::new();
        while disconnects.len() < max
            && self
                .disconnects_by_due_time
                .first()
                .is_some_and(|(at, _)| *at <= now)
            && let Some((_, socket)) = self.disconnects_by_due_time.pop_first()
        {
            let disconnect = self
                .connections_by_socket
                .get(&socket)
                .and_then(|tracked| tracked.pending_disconnect(&socket));
            self.update_connection(&socket, |tracked| {
                if let ConnectionPhase::Disconnected {
                    report_due_at,
                    is_report_in_flight,
                    ..
                } = &mut tracked.phase
                {
                    *report_due_at = now + DISCONNECT_REPORT_RETRY_DELAY;
                    disconnects.extend(
                        disconnect
                            .filter(|_| !*is_report_in_flight)
                            .map(|(disconnect, _)| disconnect),
                    );
                }
            });
        }
        disconnects
    }

    /// Marks a socket as disconnected. Returns whether a report was scheduled.
    fn mark_disconnected(
        &mut self,
        url: &str,
        socket: &Arc<str>,
        connection: &Arc<str>,
        reason: Reason,
    ) -> bool {
        // The socket may already be back on another connection.
        let tracked = self.connections_by_socket.get(socket);
        let is_this =
            |tracked: &TrackedConnection| tracked.engine_connection_id.as_ref() == Some(connection);
        if !tracked.is_some_and(is_this) {
            return false;
        }
        if self.disconnects_by_due_time.len() >= MAX_PENDING_DISCONNECTS {
            self.dropped_disconnect_count += 1;
            self.remove_connection(socket);
            self.pending_store_writes
                .push((connection_record_key(url, socket), None));
            return false;
        }
        self.update_connection(socket, |tracked| {
            tracked.phase = ConnectionPhase::Disconnected {
                report_due_at: Instant::now() + RECONNECT_GRACE_PERIOD,
                reason: reason.name(),
                is_unrecoverable: !reason.is_recoverable(),
                is_report_in_flight: false,
            };
        });
        true
    }

    /// Returns the sequence number of a socket's latest connect that this node knows of.
    fn last_connect_seq(&self, socket: &str) -> Option<u64> {
        let tracked = self.connections_by_socket.get(socket);
        let mut reported = self.recently_reported_disconnects.iter();
        let reported = reported.rfind(|(_, it, _)| **it == *socket);
        tracked
            .map(|it| it.identity.connect_event_seq)
            .max(reported.map(|(_, _, seq)| *seq))
    }

    /// Returns whether the socket has not reconnected since `disconnect`.
    fn is_still_disconnected(&self, disconnect: &PendingDisconnect) -> bool {
        let tracked = self.connections_by_socket.get(&disconnect.socket_id);
        tracked.is_some_and(|tracked| {
            tracked.identity == disconnect.identity
                && matches!(tracked.phase, ConnectionPhase::Disconnected { .. })
        })
    }

    fn update_connection(&mut self, socket: &str, update: impl FnOnce(&mut TrackedConnection)) {
        if let Some((socket, mut tracked)) = self.remove_connection(socket) {
            update(&mut tracked);
            self.insert_connection(&socket, tracked);
        }
    }

    fn insert_connection(&mut self, socket: &Arc<str>, tracked: TrackedConnection) {
        self.remove_connection(socket);
        if let ConnectionPhase::Disconnected {
            report_due_at,
            is_report_in_flight,
            ..
        } = tracked.phase
        {
            self.disconnects_by_due_time
                .insert((report_due_at, socket.clone()));
            self.in_flight_disconnect_reports += usize::from(is_report_in_flight);
        }
        if let Some(user_key) = tracked.identity.namespaced_user_id() {
            let counts = self.connections_by_user.entry(user_key).or_default();
            match tracked.phase {
                ConnectionPhase::AwaitingAdmission => counts.awaiting_admission_count += 1,
                ConnectionPhase::Connected => counts.connected_count += 1,
                ConnectionPhase::Disconnected {
                    is_report_in_flight,
                    ..
                } => {
                    counts.disconnected_socket_ids.insert(socket.clone());
                    counts.in_flight_disconnect_reports += usize::from(is_report_in_flight);
                }
            }
        }
        self.connections_by_socket.insert(socket.clone(), tracked);
    }

    fn remove_connection(&mut self, socket: &str) -> Option<(Arc<str>, TrackedConnection)> {
        let (socket, tracked) = self.connections_by_socket.remove_entry(socket)?;
        if let ConnectionPhase::Disconnected {
            report_due_at,
            is_report_in_flight,
            ..
        } = tracked.phase
        {
            self.disconnects_by_due_time
                .remove(&(report_due_at, socket.clone()));
            self.in_flight_disconnect_reports -= usize::from(is_report_in_flight);
        }
        if let Some(user_key) = tracked.identity.namespaced_user_id()
            && let Some(counts) = self.connections_by_user.get_mut(&user_key)
        {
            match tracked.phase {
                ConnectionPhase::AwaitingAdmission => counts.awaiting_admission_count -= 1,
                ConnectionPhase::Connected => counts.connected_count -= 1,
                ConnectionPhase::Disconnected {
                    is_report_in_flight,
                    ..
                } => {
                    counts.disconnected_socket_ids.remove(&socket);
                    counts.in_flight_disconnect_reports -= usize::from(is_report_in_flight);
                }
            }
            if *counts == UserConnections::default() {
                self.connections_by_user.remove(&user_key);
            }
        }
        Some((socket, tracked))
    }
}

impl TrackedConnection {
    /// Returns the connection's disconnect and whether it is final, or `None` if it is still
    /// connected.
    fn pending_disconnect(&self, socket: &Arc<str>) -> Option<(PendingDisconnect, bool)> {
        let ConnectionPhase::Disconnected {
            reason,
            is_unrecoverable,
            ..
        } = self.phase
        else {
            return None;
        };
        let disconnect = PendingDisconnect {
            socket_id: socket.clone(),
            identity: self.identity.clone(),
            reason,
        };
        Some((disconnect, is_unrecoverable))
    }
}

/// Returns the store key of a connection record.
fn connection_record_key(url: &str, socket: &str) -> Vec<u8> {
    format!("{url}\n{socket}").into_bytes()
}

/// Decodes a connection record from a row of the store.
pub(super) fn decode_connection_record(row: &StoredConnection) -> Option<PersistedConnection<'_>> {
    let (key, value, _) = row;
    let (hook_url, socket_id) = std::str::from_utf8(key).ok()?.rsplit_once('\n')?;
    let identity = serde_json::from_slice(value).ok()?;
    Some(PersistedConnection {
        hook_url,
        socket_id,
        identity,
        row,
    })
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn connection_record_format_is_stable() {
        GoldenSamples::load("node", "hook-connection").assert_round_trip::<SocketIdentity>();
    }
}
