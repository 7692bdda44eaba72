//! PURE: the ledger's records of sockets. A socket's own node tells the hook of its connect, so only
//! its end needs a report. Of a socket's connections, the one with the highest number counts.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_dataplane::room_index::{
    EntryChange, EntryStatus, LEAVE_GRACE_PERIOD, PresenceEntry, SocketEntry, SocketPhase,
};
use tidings_protocol::reason::Reason;

use super::{Fact, Ledger, Record};

/// A socket's latest connection.
pub(super) struct TrackedSocket {
    pub(super) entry: Arc<SocketEntry>,
    pub(super) holder: Holder,
}

/// The node that has, or last had, a socket's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::hooks) enum Holder {
    /// This node, with the id of the Engine.IO connection.
    Local(Arc<str>),
    Peer(Arc<str>),
    /// A node that has died or stopped.
    Gone,
}

/// Whether a user has a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::hooks) enum UserStatus {
    Connected,
    Admitting,
    /// The last socket is in its grace period.
    Leaving,
    Absent,
}

/// The records of one user's sockets.
pub(super) struct UserSockets {
    record_count: usize,
    admitting_count: usize,
    connected_count: usize,
    /// The end of the last grace period.
    absent_from: Option<Instant>,
}

impl Ledger {
    /// Returns a socket's latest connection.
    pub(in crate::hooks) fn socket(&self, id: &Arc<str>) -> Option<(&Arc<SocketEntry>, &Holder)> {
        let record = self.records.get(&Fact::Socket(id.clone()))?;
        let socket = record.socket.as_ref()?;
        Some((&socket.entry, &socket.holder))
    }

    pub(in crate::hooks) fn user_status(&self, user: Option<&str>, now: Instant) -> UserStatus {
        match user.and_then(|it| self.sockets_by_user.get(it)) {
            Some(it) if it.connected_count > 0 => UserStatus::Connected,
            Some(it) if it.admitting_count > 0 => UserStatus::Admitting,
            Some(it) if it.absent_from > Some(now) => UserStatus::Leaving,
            _ => UserStatus::Absent,
        }
    }

    /// Records a new connection of a socket, or a new phase of its latest one.
    pub(in crate::hooks) fn set_socket(
        &mut self,
        entry: Arc<SocketEntry>,
        holder: Holder,
        now: Instant,
    ) {
        let is_own = matches!(holder, Holder::Local(_));
        let fact = Fact::Socket(entry.id.clone());
        self.put_socket(TrackedSocket { entry, holder }, LEAVE_GRACE_PERIOD, now);
        if is_own {
            self.drop_if_stalled(&fact, now);
        }
    }

    /// Applies a change of a peer's socket. Returns this node's own entry if the socket has moved away.
    pub(in crate::hooks) fn apply_peer_socket(
        &mut self,
        change: EntryChange,
        now: Instant,
    ) -> Option<Arc<SocketEntry>> {
        let (PresenceEntry::Socket(entry), Some(peer)) = (change.entry, change.peer) else {
            return None;
        };
        let known = self.socket(&entry.id);
        if known.is_some_and(|(known, _)| known.seq > entry.seq) {
            return None;
        }
        let own =
            known.filter(|(it, holder)| it.phase.is_open() && matches!(holder, Holder::Local(_)));
        let own = own.map(|(entry, _)| close(entry));
        match change.status {
            EntryStatus::Lost => self.set_socket(close(&entry), Holder::Gone, now),
            _ => self.set_socket(entry, Holder::Peer(peer), now),
        }
        own
    }

    /// Takes on an ended connection that the presence data may not show. Returns whether nothing is
    /// owed for it.
    pub(super) fn adopt_socket(
        &mut self,
        entry: Arc<SocketEntry>,
        grace_period: Duration,
        now: Instant,
    ) -> bool {
        // Nobody asks this node while the socket's own node still answers for it. After a restart, that
        // node asks too, and the two would otherwise wait for each other.
        let record = self.records.get(&Fact::Socket(entry.id.clone()));
        if record.is_some_and(Record::is_leaving)
            && let Some((known, Holder::Peer(_))) = self.socket(&entry.id)
            && known.seq == entry.seq
        {
            let (entry, holder) = (known.clone(), Holder::Gone);
            self.put_socket(TrackedSocket { entry, holder }, grace_period, now);
            return false;
        }
        match self.records.get(&Fact::Socket(entry.id.clone())) {
            Some(
                record @ Record {
                    socket: Some(known),
                    ..
                },
            ) if known.entry.seq >= entry.seq => {
                known.entry.seq > entry.seq || record.is_settled() && !record.is_present()
            }
            // This node has yet to learn that the socket has moved.
            Some(record) if record.is_present() => false,
            _ => {
                let (entry, holder) = (close(&entry), Holder::Gone);
                self.put_socket(TrackedSocket { entry, holder }, grace_period, now);
                false
            }
        }
    }

    fn put_socket(&mut self, socket: TrackedSocket, grace_period: Duration, now: Instant) {
        self.upsert(&Fact::Socket(socket.entry.id.clone()), now, |record| {
            let phase = &socket.entry.phase;
            record.set_node_count(phase.is_open().into(), now);
            if !phase.is_open() {
                record.effective_at = now + grace_period;
            }
            record.assume_told(*phase != SocketPhase::Refused);
            record.socket = Some(Box::new(socket));
        });
    }
}

/// Returns the entry of a connection that has ended, with a reason if it has none.
fn close(entry: &Arc<SocketEntry>) -> Arc<SocketEntry> {
    match entry.phase.is_open() {
        true => Arc::new(SocketEntry {
            phase: SocketPhase::Closed(Reason::TransportClose.name().into()),
            ..SocketEntry::clone(entry)
        }),
        false => entry.clone(),
    }
}

/// Adds a record to its user's counts.
pub(super) fn count(users: &mut HashMap<Arc<str>, UserSockets>, record: &Record) {
    let Some((user, phase)) = user_and_phase(record) else {
        return;
    };
    let sockets = users.entry(user.clone()).or_insert(UserSockets {
        record_count: 0,
        admitting_count: 0,
        connected_count: 0,
        absent_from: None,
    });
    sockets.record_count += 1;
    match phase {
        SocketPhase::Admitting => sockets.admitting_count += 1,
        SocketPhase::Connected => sockets.connected_count += 1,
        SocketPhase::Closed(_) => {
            sockets.absent_from = sockets.absent_from.max(Some(record.effective_at));
        }
        SocketPhase::Refused => {}
    }
}

/// Reverses `count`.
pub(super) fn uncount(users: &mut HashMap<Arc<str>, UserSockets>, record: &Record) {
    if let Some((user, phase)) = user_and_phase(record)
        && let Some(sockets) = users.get_mut(user)
    {
        sockets.record_count -= 1;
        sockets.admitting_count -= usize::from(*phase == SocketPhase::Admitting);
        sockets.connected_count -= usize::from(*phase == SocketPhase::Connected);
        if sockets.record_count == 0 {
            users.remove(user);
        }
    }
}

fn user_and_phase(record: &Record) -> Option<(&Arc<str>, &SocketPhase)> {
    let entry = &record.socket.as_ref()?.entry;
    Some((entry.user.as_ref()?, &entry.phase))
}
