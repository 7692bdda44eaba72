//! Who is connected, so that an application hears of each end, also of one that a crash brought.
//!
//! A stay is written before the application hears of its beginning, and removed once the application has
//! heard of its end. What a restart finds has ended, unless the client is back.
//!
//! Beginnings and ends of one user's stays are told in an order that leaves the application with what is
//! true: whoever tells of one keeps the lock until that waits in the queue.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_storage::{ConnectionRecord as Row, RowChange};
use tokio::sync::{Notify, oneshot};

use crate::{clock::now_ms, handler::SocketView, protocol::reason::Reason};

/// How long a client may be away before its end is told.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// The same after a restart: clients come back within seconds of it, not all at once.
const RESTART_RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// From an attempt to tell of an end to the next. Longer than what an attempt takes, mostly; a second one
/// has the id of the first.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// When to look again at an end whose user is just being let in by another connection.
const POSTPONE_DELAY: Duration = Duration::from_millis(200);

/// Ends that may wait to be told.
const MAX_PENDING_DISCONNECTS: usize = 100_000;

/// Ends that one connection of their user brings forward.
const MAX_EARLY_DISCONNECTS: usize = 100;

/// How long an end is known that was told, and how many are: a node that was restarted asks within seconds.
const REPORTED_TTL: Duration = Duration::from_secs(120);
const MAX_REPORTED: usize = 1000;

/// Longer than any connection.
const RECORD_TTL_MS: u64 = 400 * 86_400_000;

/// Who was there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SocketIdentity {
    pub(super) user: Option<Arc<str>>,
    pub(super) namespace: Arc<str>,
    /// The number of its beginning.
    pub(super) seq: u64,
}

/// A user in a namespace.
pub(super) type UserKey = (Arc<str>, Arc<str>);

/// A stay that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disconnect {
    pub(super) socket: Arc<str>,
    pub(super) identity: SocketIdentity,
    pub(super) reason: &'static str,
}

#[derive(Default)]
pub(super) struct ConnectionTracker {
    state: Mutex<TrackerState>,
    /// Notified when there is something to write.
    pub(super) needs_write: Notify,
    /// Notified when a client has gone, or an end was told.
    pub(super) disconnects_changed: Notify,
}

#[derive(Default)]
pub(super) struct TrackerState {
    by_socket: HashMap<Arc<str>, TrackedConnection>,
    /// When which ends are due.
    disconnects_by_due: BTreeSet<(Instant, Arc<str>)>,
    users: HashMap<UserKey, UserConnections>,
    /// Ends that are being told.
    reporting: usize,
    /// Ends that there was no room for.
    dropped: u64,
    /// Ends that were told a short while ago, and the numbers of their beginnings: another node may have
    /// an earlier stay of the same socket.
    reported: VecDeque<(Instant, Arc<str>, u64)>,
    pending_writes: Vec<RowChange>,
    write_waiters: Vec<oneshot::Sender<()>>,
}

/// From when a client came until the application has heard of its end.
pub(super) struct TrackedConnection {
    pub(super) identity: SocketIdentity,
    /// Its connection; unknown after a restart.
    pub(super) connection: Option<Arc<str>>,
    /// Whether the application knows the socket from before.
    pub(super) is_known_to_app: bool,
    pub(super) phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The application is being asked whether it may come in.
    Admitting,
    Connected,
    Disconnected {
        /// When that is told.
        due_at: Instant,
        reason: &'static str,
        /// Whether it cannot come back.
        is_final: bool,
        /// Whether the application is being told.
        is_reporting: bool,
    },
}

/// How the stays of one user stand.
#[derive(Debug, Default, PartialEq, Eq)]
struct UserConnections {
    admitting: usize,
    connected: usize,
    disconnected: BTreeSet<Arc<str>>,
    reporting: usize,
}

/// A stay that the store has.
pub(super) struct PersistedConnection<'a> {
    /// The hook that it was kept for.
    pub(super) url: &'a str,
    pub(super) socket: &'a str,
    pub(super) identity: SocketIdentity,
    row: &'a Row,
}

/// What is to be written, and who waits for it.
pub(super) type PendingWrites = (Vec<RowChange>, Vec<oneshot::Sender<()>>);

impl SocketIdentity {
    /// Whose stay it is.
    pub(super) fn user_key(&self) -> Option<UserKey> {
        Some((self.namespace.clone(), self.user.clone()?))
    }
}

impl ConnectionTracker {
    /// A client has gone, perhaps for a moment.
    pub(super) fn on_disconnect(&self, view: &SocketView<'_>, reason: Reason) {
        if self
            .state()
            .mark_disconnected(view.id, view.connection, reason)
        {
            self.disconnects_changed.notify_one();
        }
    }

    /// The application has let a client in.
    pub(super) fn on_admitted(&self, socket: &str, seq: u64) {
        self.state().update(socket, |tracked| {
            if tracked.identity.seq == seq && tracked.phase == Phase::Admitting {
                tracked.phase = Phase::Connected;
            }
        });
        // An end of its user's may have waited for that.
        self.disconnects_changed.notify_one();
    }

    /// The application has refused a client, or never heard of it: it needs not hear of its end, unless it
    /// knows the client from before.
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

    /// What a former run has left, for this URL or another; returns what is to be written of the latter.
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

    /// What is to be written now.
    pub(super) fn take_writes(&self) -> PendingWrites {
        let mut state = self.state();
        let state = &mut *state;
        (
            std::mem::take(&mut state.pending_writes),
            std::mem::take(&mut state.write_waiters),
        )
    }

    /// The application has heard of an end, or there was none.
    pub(super) fn confirm_report(&self, url: &str, disconnect: &Disconnect) {
        let mut state = self.state();
        // It may have come back meanwhile.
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

    /// The application has not heard of an end: it is due again.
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

    /// Those of some stays that went on here, or had another after them.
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

    /// Those of some people who are here.
    pub(super) fn connected_users<'a>(&self, users: &'a [UserKey]) -> Vec<&'a UserKey> {
        let state = self.state();
        let is_connected = |user_key: &&UserKey| {
            let counts = state.users.get(*user_key);
            counts.is_some_and(|counts| counts.connected + counts.admitting > 0)
        };
        users.iter().filter(is_connected).collect()
    }

    /// Ends that were lost since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.state().dropped)
    }

    /// All of it, for as long as beginnings and ends are put into the queue.
    pub(super) fn state(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TrackerState {
    /// A client has come. Ready once that is written.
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

    /// The ends of a user's other connections that are to be told before a new one: a page was loaded anew.
    /// Only those that are final, unless `all` are: other nodes may have taken over the rest. Each with
    /// whether the user has others here; they count as being told from here on.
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

    /// An end is to be told now, if it still is one, and its user is not just being let in. Says whether
    /// the user has other connections here.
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

    /// Whether the application is being told of ends of a user's connections.
    pub(super) fn is_reporting(&self, identity: &SocketIdentity) -> bool {
        let counts = identity
            .user_key()
            .and_then(|user_key| self.users.get(&user_key));
        counts.is_some_and(|counts| counts.reporting > 0)
    }

    /// An end has to wait for a moment.
    pub(super) fn postpone(&mut self, disconnect: &Disconnect) {
        if self.is_still_disconnected(disconnect) {
            self.update(&disconnect.socket, |tracked| {
                if let Phase::Disconnected { due_at, .. } = &mut tracked.phase {
                    *due_at = Instant::now() + POSTPONE_DELAY;
                }
            });
        }
    }

    /// When the next end is due, if fewer than so many are being told.
    pub(super) fn next_due(&self, max: usize) -> Option<Instant> {
        let next_due = self
            .disconnects_by_due
            .first()
            .filter(|_| self.reporting < max);
        next_due.map(|(at, _)| *at)
    }

    /// The ends that are due, so many at most with those that are being told. Each is due again later,
    /// unless it was told.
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

    /// True if an end is to be told.
    fn mark_disconnected(
        &mut self,
        socket: &Arc<str>,
        connection: &Arc<str>,
        reason: Reason,
    ) -> bool {
        // It may be back already, by another connection.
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

    /// Whether an end still is one.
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
    /// Its end, and whether that is final.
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

/// The key of a stay in the store.
fn row_key(url: &str, socket: &str) -> Vec<u8> {
    format!("{url}\n{socket}").into_bytes()
}

/// A stay as the store has it.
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
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "hook-connection").assert_round_trip::<SocketIdentity>();
    }
}
