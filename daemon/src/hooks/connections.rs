//! Tracks connected clients so that a hook learns of every disconnect, even one caused by a crash.
//!
//! A connection is persisted before its `connect` event is sent, and removed once its `disconnect`
//! event has been received. Connections found at startup count as disconnected unless the client
//! comes back.
//!
//! The connects and disconnects of one user must be reported in an order that leaves the
//! application with the right state. Callers therefore hold the lock until the event is in the
//! queue.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_storage::{ConnectionRecord as Row, RowChange};
use tokio::sync::{Notify, oneshot};

use crate::{clock::now_ms, handler::SocketView, protocol::reason::Reason};

/// Time that a client has to reconnect before its disconnect is reported.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// Time that clients have to reconnect after a restart. Longer, since they return over several
/// seconds.
const RESTART_RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// Delay between attempts to report a disconnect. Usually longer than an attempt takes; a retry has
/// the same event id.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Delay before rechecking a disconnect whose user has another connection being admitted.
const POSTPONE_DELAY: Duration = Duration::from_millis(200);

/// Maximum number of disconnects waiting to be reported.
const MAX_PENDING_DISCONNECTS: usize = 100_000;

/// Maximum number of a user's disconnects that a new connection causes to be reported early.
const MAX_EARLY_DISCONNECTS: usize = 100;

/// Time for which, and maximum number up to which, reported disconnects are remembered. A restarted
/// node asks about them within seconds.
const REPORTED_TTL: Duration = Duration::from_secs(120);
const MAX_REPORTED: usize = 1000;

/// Expiry of a persisted record, longer than any connection lasts.
const RECORD_TTL_MS: u64 = 400 * 86_400_000;

/// The user and namespace of a socket. Persisted as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SocketIdentity {
    pub(super) user: Option<Arc<str>>,
    pub(super) namespace: Arc<str>,
    /// Sequence number of the socket's `connect` event.
    pub(super) seq: u64,
}

/// A namespace and a user id.
pub(super) type UserKey = (Arc<str>, Arc<str>);

/// A disconnect to report to the hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disconnect {
    pub(super) socket: Arc<str>,
    pub(super) identity: SocketIdentity,
    pub(super) reason: &'static str,
}

#[derive(Default)]
pub(super) struct ConnectionTracker {
    state: Mutex<TrackerState>,
    /// Notified when there are changes to persist.
    pub(super) needs_write: Notify,
    /// Notified when a client disconnects or a report completes.
    pub(super) disconnects_changed: Notify,
}

#[derive(Default)]
pub(super) struct TrackerState {
    by_socket: HashMap<Arc<str>, TrackedConnection>,
    /// Disconnected sockets, ordered by when their report is due.
    disconnects_by_due: BTreeSet<(Instant, Arc<str>)>,
    users: HashMap<UserKey, UserConnections>,
    /// Number of disconnects being reported.
    reporting: usize,
    /// Number of disconnects dropped because too many were pending.
    dropped: u64,
    /// Recently reported disconnects, with the sequence numbers of their connects. Another node may
    /// still hold an older record of the same socket.
    reported: VecDeque<(Instant, Arc<str>, u64)>,
    pending_writes: Vec<RowChange>,
    write_waiters: Vec<oneshot::Sender<()>>,
}

/// A client's connection, tracked from its admission until its disconnect has been reported.
pub(super) struct TrackedConnection {
    pub(super) identity: SocketIdentity,
    /// Id of the Engine.IO connection. `None` if the record was restored after a restart.
    pub(super) connection: Option<Arc<str>>,
    /// Whether the application already knows this socket from an earlier connection.
    pub(super) is_known_to_app: bool,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The hook has not yet decided whether the client may connect.
    Admitting,
    Connected,
    Disconnected {
        /// Time at which the disconnect is to be reported.
        due_at: Instant,
        reason: &'static str,
        /// Whether the socket cannot be recovered.
        is_final: bool,
        /// Whether a report is in flight.
        is_reporting: bool,
    },
}

/// One user's connections, grouped by phase.
#[derive(Debug, Default, PartialEq, Eq)]
struct UserConnections {
    admitting: usize,
    connected: usize,
    disconnected: BTreeSet<Arc<str>>,
    reporting: usize,
}

/// A connection record decoded from the store.
pub(super) struct PersistedConnection<'a> {
    /// URL of the hook that the record belongs to.
    pub(super) url: &'a str,
    pub(super) socket: &'a str,
    pub(super) identity: SocketIdentity,
    row: &'a Row,
}

/// Changes to persist, and the senders to notify once they are written.
pub(super) type PendingWrites = (Vec<RowChange>, Vec<oneshot::Sender<()>>);

impl SocketIdentity {
    /// Returns the namespace and user, or `None` for an anonymous socket.
    pub(super) fn user_key(&self) -> Option<UserKey> {
        Some((self.namespace.clone(), self.user.clone()?))
    }
}

impl ConnectionTracker {
    /// Marks a client as disconnected. It may still reconnect before this is reported.
    pub(super) fn on_disconnect(&self, view: &SocketView<'_>, reason: Reason) {
        if self
            .state()
            .mark_disconnected(view.id, view.connection, reason)
        {
            self.disconnects_changed.notify_one();
        }
    }

    /// Marks a client as connected after the application admitted it.
    pub(super) fn on_admitted(&self, socket: &str, seq: u64) {
        self.state().update(socket, |tracked| {
            if tracked.identity.seq == seq && tracked.phase == Phase::Admitting {
                tracked.phase = Phase::Connected;
            }
        });
        // A disconnect of the same user may have been waiting for this.
        self.disconnects_changed.notify_one();
    }

    /// Stops tracking a client that the application rejected or never heard of, so that no
    /// disconnect is reported. Does nothing if the application knows the socket from an earlier
    /// connection.
    pub(super) fn forget(&self, url: &str, socket: &Arc<str>, seq: u64) {
        let mut state = self.state();
        let tracked = state.by_socket.get(socket);
        if tracked.is_some_and(|tracked| tracked.identity.seq == seq && !tracked.is_known_to_app) {
            state.remove(socket);
            state.pending_writes.push((row_key(url, socket), None));
            drop(state);
            self.needs_write.notify_one();
        }
    }

    /// Restores records from the previous run as disconnected clients. Returns the changes that
    /// re-key records of other URLs under `url`.
    pub(super) fn restore<'a>(
        &self,
        url: &str,
        persisted: impl Iterator<Item = PersistedConnection<'a>>,
    ) -> Vec<RowChange> {
        let due_at = Instant::now() + RESTART_RECONNECT_GRACE;
        let mut state = self.state();
        let mut changes = Vec::new();
        for persisted in persisted {
            let socket: Arc<str> = persisted.socket.into();
            if state.by_socket.contains_key(&socket) {
                continue;
            }
            if persisted.url != url {
                let (_, value, expires_ms) = persisted.row;
                changes.push((row_key(url, &socket), Some((value.clone(), *expires_ms))));
            }
            let tracked = TrackedConnection {
                identity: persisted.identity,
                connection: None,
                is_known_to_app: true,
                phase: Phase::Disconnected {
                    due_at,
                    reason: Reason::TransportClose.name(),
                    is_final: false,
                    is_reporting: false,
                },
            };
            state.insert(&socket, tracked);
        }
        changes
    }

    /// Takes the changes that are waiting to be persisted.
    pub(super) fn take_writes(&self) -> PendingWrites {
        let mut state = self.state();
        let state = &mut *state;
        (
            std::mem::take(&mut state.pending_writes),
            std::mem::take(&mut state.write_waiters),
        )
    }

    /// Removes a connection whose disconnect the application has received, or which moved to
    /// another node.
    pub(super) fn confirm_report(&self, url: &str, disconnect: &Disconnect) {
        let mut state = self.state();
        // The client may have reconnected meanwhile.
        if state.is_still_disconnected(disconnect) {
            state.remove(&disconnect.socket);
            let now = Instant::now();
            while state.reported.len() >= MAX_REPORTED
                || state
                    .reported
                    .front()
                    .is_some_and(|(at, ..)| now > *at + REPORTED_TTL)
            {
                state.reported.pop_front();
            }
            let confirmed = (now, disconnect.socket.clone(), disconnect.identity.seq);
            state.reported.push_back(confirmed);
            state
                .pending_writes
                .push((row_key(url, &disconnect.socket), None));
            drop(state);
            self.needs_write.notify_one();
        }
        self.disconnects_changed.notify_one();
    }

    /// Marks a report as failed, so that it is retried when next due.
    pub(super) fn on_report_failed(&self, disconnect: &Disconnect) {
        let mut state = self.state();
        if state.is_still_disconnected(disconnect) {
            state.update(&disconnect.socket, |tracked| {
                if let Phase::Disconnected { is_reporting, .. } = &mut tracked.phase {
                    *is_reporting = false;
                }
            });
        }
        drop(state);
        self.disconnects_changed.notify_one();
    }

    /// Returns those of `sockets` that have, or recently had, a newer connection on this node.
    pub(super) fn superseded<'a>(&self, sockets: &'a [(String, u64)]) -> Vec<&'a String> {
        let state = self.state();
        let is_superseded = |(socket, seq): &&(String, u64)| {
            let tracked = state.by_socket.get(socket.as_str());
            let confirmed = state.reported.iter().find(|(_, it, _)| **it == **socket);
            let last = tracked
                .map(|tracked| tracked.identity.seq)
                .max(confirmed.map(|(_, _, seq)| *seq));
            last.is_some_and(|last| last > *seq)
        };
        let sockets = sockets.iter().filter(is_superseded);
        sockets.map(|(socket, _)| socket).collect()
    }

    /// Returns those of `users` that are connected to this node or being admitted.
    pub(super) fn connected_users<'a>(&self, users: &'a [UserKey]) -> Vec<&'a UserKey> {
        let state = self.state();
        let is_connected = |user_key: &&UserKey| {
            let counts = state.users.get(*user_key);
            counts.is_some_and(|counts| counts.connected + counts.admitting > 0)
        };
        users.iter().filter(is_connected).collect()
    }

    /// Returns the number of disconnects dropped since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.state().dropped)
    }

    /// Locks the tracker. Hold the guard while queueing connect and disconnect events, to keep them
    /// in order.
    pub(super) fn state(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let row = Some((value, now_ms() + RECORD_TTL_MS));
        self.pending_writes.push((row_key(url, socket), row));
        self.write_waiters.push(written_tx);
        self.insert(socket, tracked);
        written_rx
    }

    /// Starts reporting a user's pending disconnects ahead of a new connection, as after a page
    /// reload.
    ///
    /// Recoverable ones are included only if `include_recoverable` is set, since another node may
    /// have taken them over. Each is returned with whether the user has other connections on this
    /// node.
    pub(super) fn take_disconnects_before_connect(
        &mut self,
        identity: &SocketIdentity,
        include_recoverable: bool,
    ) -> Vec<(Disconnect, bool)> {
        let counts = identity
            .user_key()
            .and_then(|user_key| self.users.get(&user_key));
        let disconnected = counts.filter(|counts| counts.admitting == 0);
        let disconnected = disconnected
            .into_iter()
            .flat_map(|counts| &counts.disconnected);
        let disconnected: Vec<_> = disconnected.take(MAX_EARLY_DISCONNECTS).cloned().collect();
        let disconnects = disconnected.into_iter().filter_map(|socket| {
            let (disconnect, is_final) = self.by_socket.get(&socket)?.disconnect(&socket)?;
            let others =
                (is_final || include_recoverable).then(|| self.begin_report(&disconnect))??;
            Some((disconnect, others))
        });
        disconnects.collect()
    }

    /// Marks a disconnect as being reported, and returns whether its user has other connections on
    /// this node.
    ///
    /// Returns `None` if the client is back, a report is already in flight, or the user has a
    /// connection being admitted.
    pub(super) fn begin_report(&mut self, disconnect: &Disconnect) -> Option<bool> {
        let counts = disconnect
            .identity
            .user_key()
            .and_then(|user_key| self.users.get(&user_key));
        let (admitting, connected) =
            counts.map_or((0, 0), |counts| (counts.admitting, counts.connected));
        let mut started = false;
        if self.is_still_disconnected(disconnect) {
            if admitting > 0 {
                self.postpone(disconnect);
                return None;
            }
            self.update(&disconnect.socket, |tracked| {
                if let Phase::Disconnected { is_reporting, .. } = &mut tracked.phase {
                    started = !std::mem::replace(is_reporting, true);
                }
            });
        }
        started.then_some(connected > 0)
    }

    /// Returns whether a disconnect of this user is being reported.
    pub(super) fn is_reporting(&self, identity: &SocketIdentity) -> bool {
        let counts = identity
            .user_key()
            .and_then(|user_key| self.users.get(&user_key));
        counts.is_some_and(|counts| counts.reporting > 0)
    }

    /// Delays the report of a disconnect by `POSTPONE_DELAY`.
    pub(super) fn postpone(&mut self, disconnect: &Disconnect) {
        if self.is_still_disconnected(disconnect) {
            self.update(&disconnect.socket, |tracked| {
                if let Phase::Disconnected { due_at, .. } = &mut tracked.phase {
                    *due_at = Instant::now() + POSTPONE_DELAY;
                }
            });
        }
    }

    /// Returns when the next disconnect is due, or `None` if there is none or `max` reports are in
    /// flight.
    pub(super) fn next_due(&self, max: usize) -> Option<Instant> {
        let next_due = self
            .disconnects_by_due
            .first()
            .filter(|_| self.reporting < max);
        next_due.map(|(at, _)| *at)
    }

    /// Returns the disconnects that are due, keeping the number in flight within `max`. Each is
    /// rescheduled in case its report fails.
    pub(super) fn due(&mut self, now: Instant, max: usize) -> Vec<Disconnect> {
        let max = max.saturating_sub(self.reporting);
        let mut disconnects = Vec::new();
        while disconnects.len() < max
            && self
                .disconnects_by_due
                .first()
                .is_some_and(|(at, _)| *at <= now)
            && let Some((_, socket)) = self.disconnects_by_due.pop_first()
        {
            let disconnect = self
                .by_socket
                .get(&socket)
                .and_then(|tracked| tracked.disconnect(&socket));
            self.update(&socket, |tracked| {
                if let Phase::Disconnected {
                    due_at,
                    is_reporting,
                    ..
                } = &mut tracked.phase
                {
                    *due_at = now + REPORT_RETRY_DELAY;
                    disconnects.extend(
                        disconnect
                            .filter(|_| !*is_reporting)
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
        socket: &Arc<str>,
        connection: &Arc<str>,
        reason: Reason,
    ) -> bool {
        // The socket may already be back on another connection.
        let tracked = self.by_socket.get(socket);
        let is_this = |tracked: &TrackedConnection| tracked.connection.as_ref() == Some(connection);
        if !tracked.is_some_and(is_this) {
            return false;
        }
        if self.disconnects_by_due.len() >= MAX_PENDING_DISCONNECTS {
            self.dropped += 1;
            self.remove(socket);
            return false;
        }
        self.update(socket, |tracked| {
            tracked.phase = Phase::Disconnected {
                due_at: Instant::now() + RECONNECT_GRACE,
                reason: reason.name(),
                is_final: !reason.is_recoverable(),
                is_reporting: false,
            };
        });
        true
    }

    /// Returns whether the socket has not reconnected since `disconnect`.
    fn is_still_disconnected(&self, disconnect: &Disconnect) -> bool {
        let tracked = self.by_socket.get(&disconnect.socket);
        tracked.is_some_and(|tracked| {
            tracked.identity == disconnect.identity
                && matches!(tracked.phase, Phase::Disconnected { .. })
        })
    }

    fn update(&mut self, socket: &str, update: impl FnOnce(&mut TrackedConnection)) {
        if let Some((socket, mut tracked)) = self.remove(socket) {
            update(&mut tracked);
            self.insert(&socket, tracked);
        }
    }

    fn insert(&mut self, socket: &Arc<str>, tracked: TrackedConnection) {
        self.remove(socket);
        if let Phase::Disconnected {
            due_at,
            is_reporting,
            ..
        } = tracked.phase
        {
            self.disconnects_by_due.insert((due_at, socket.clone()));
            self.reporting += usize::from(is_reporting);
        }
        if let Some(user_key) = tracked.identity.user_key() {
            let counts = self.users.entry(user_key).or_default();
            match tracked.phase {
                Phase::Admitting => counts.admitting += 1,
                Phase::Connected => counts.connected += 1,
                Phase::Disconnected { is_reporting, .. } => {
                    counts.disconnected.insert(socket.clone());
                    counts.reporting += usize::from(is_reporting);
                }
            }
        }
        self.by_socket.insert(socket.clone(), tracked);
    }

    fn remove(&mut self, socket: &str) -> Option<(Arc<str>, TrackedConnection)> {
        let (socket, tracked) = self.by_socket.remove_entry(socket)?;
        if let Phase::Disconnected {
            due_at,
            is_reporting,
            ..
        } = tracked.phase
        {
            self.disconnects_by_due.remove(&(due_at, socket.clone()));
            self.reporting -= usize::from(is_reporting);
        }
        if let Some(user_key) = tracked.identity.user_key()
            && let Some(counts) = self.users.get_mut(&user_key)
        {
            match tracked.phase {
                Phase::Admitting => counts.admitting -= 1,
                Phase::Connected => counts.connected -= 1,
                Phase::Disconnected { is_reporting, .. } => {
                    counts.disconnected.remove(&socket);
                    counts.reporting -= usize::from(is_reporting);
                }
            }
            if *counts == UserConnections::default() {
                self.users.remove(&user_key);
            }
        }
        Some((socket, tracked))
    }
}

impl TrackedConnection {
    /// Returns the connection's disconnect and whether it is final, or `None` if it is still
    /// connected.
    fn disconnect(&self, socket: &Arc<str>) -> Option<(Disconnect, bool)> {
        let Phase::Disconnected {
            reason, is_final, ..
        } = self.phase
        else {
            return None;
        };
        let disconnect = Disconnect {
            socket: socket.clone(),
            identity: self.identity.clone(),
            reason,
        };
        Some((disconnect, is_final))
    }
}

/// Returns the store key of a connection record.
fn row_key(url: &str, socket: &str) -> Vec<u8> {
    format!("{url}\n{socket}").into_bytes()
}

/// Decodes a connection record from a row of the store.
pub(super) fn decode_row(row: &Row) -> Option<PersistedConnection<'_>> {
    let (key, value, _) = row;
    let (url, socket) = std::str::from_utf8(key).ok()?.rsplit_once('\n')?;
    let identity = serde_json::from_slice(value).ok()?;
    Some(PersistedConnection {
        url,
        socket,
        identity,
        row,
    })
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "hook-connection").assert_round_trip::<SocketIdentity>();
    }
}
