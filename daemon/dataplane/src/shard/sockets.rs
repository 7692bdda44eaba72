//! A shard's sockets: each is a client's membership of one namespace.
//!
//! `SocketTable` owns them, with their sessions and the output that is buffered for them.

mod connect_buffer;
mod held;
mod inspect;
mod linked_server;
mod linked_socket;
mod login;
mod membership;
mod name_index;
mod overload;
mod packets;
mod pages;
mod removal_buffer;
mod select;
mod sessions;
mod snapshot_buffer;
mod socket;

use std::{
    collections::{BTreeSet, HashMap},
    ops::{Index, IndexMut},
    sync::Arc,
    time::Instant,
};

use slab::Slab;
use tokio::sync::oneshot;

use self::{name_index::NameIndex, pages::PageIndex};
use crate::{
    event::{AckRequest, NamespaceId},
    recovery::socket_state::RecoveryState,
    room_index::SocketIdRegistry,
    shard::{
        connections::Connection,
        keys::{INITIAL_TABLE_CAPACITY, SocketIndex, SocketKey},
    },
};

pub(super) use self::{
    connect_buffer::BufferedItem,
    held::HeldEvents,
    linked_socket::LinkedSocket,
    overload::ClientBehind,
    removal_buffer::HeldOutput,
    socket::{ConnectPhase, Socket},
};

/// The sockets of one shard.
///
/// Indexing with a `SocketIndex` panics if there is no such socket. Code that may have closed a
/// connection since it got the index uses a `SocketKey` instead.
///
/// **Invariant:** every entry of `index_by_id` refers to a socket with that id. While a recovered
/// socket and its predecessor share an id, the entry refers to the newer one.
pub(crate) struct SocketTable {
    slab: Slab<Socket>,
    index_by_id: HashMap<Arc<str>, SocketIndex>,
    /// The sockets whose entry in `index_by_id` a newer one has taken.
    predecessors_by_id: NameIndex,
    /// Lists this shard for each key of `index_by_id`.
    node_ids: Arc<SocketIdRegistry>,
    shard: usize,
    page_index: Option<PageIndex>,
    /// Sockets by user. A socket's user and session never change.
    by_user: NameIndex,
    by_session: NameIndex,
    /// The last generation assigned to a socket or, as its id, to a snapshot.
    last_generation: u32,
    /// Recently ended sessions, each with its end time and new user, if any. A client whose
    /// admission was in flight may use one only if it is that user.
    ended_sessions: HashMap<String, (Instant, Option<String>)>,
    /// Each socket's [`Socket::login_deadline_ms`], which only `update_login` may change.
    login_deadlines: BTreeSet<(u64, SocketIndex)>,
    /// Includes every socket that has `pending_acks`.
    awaiting_acks: BTreeSet<SocketIndex>,
    /// Number of iterations over all sockets.
    #[cfg(test)]
    scan_count: std::cell::Cell<usize>,
}

impl SocketTable {
    pub(super) fn new(node_ids: Arc<SocketIdRegistry>, shard: usize) -> Self {
        Self {
            node_ids,
            shard,
            page_index: None,
            slab: Slab::with_capacity(INITIAL_TABLE_CAPACITY),
            index_by_id: HashMap::new(),
            predecessors_by_id: NameIndex::default(),
            by_user: NameIndex::default(),
            by_session: NameIndex::default(),
            last_generation: 0,
            ended_sessions: HashMap::new(),
            login_deadlines: BTreeSet::new(),
            awaiting_acks: BTreeSet::new(),
            #[cfg(test)]
            scan_count: Default::default(),
        }
    }

    /// Adds a socket and returns its index.
    pub(super) fn insert(&mut self, mut socket: Socket) -> SocketIndex {
        socket.generation = self.next_generation();
        let index = self.slab.vacant_key() as SocketIndex;
        self.by_user.insert(socket.user.as_deref(), index);
        self.by_session.insert(socket.session.as_deref(), index);
        self.add_to_id_index(&socket.id, index);
        self.slab.insert(socket);
        self.move_login_deadline(index, None, self[index].login_deadline_ms());
        index
    }

    /// Removes an existing socket.
    pub(super) fn remove(&mut self, index: SocketIndex) -> Socket {
        let socket = self.slab.remove(index as usize);
        self.remove_from_id_index(&socket.id, index);
        self.by_user.remove(socket.user.as_deref(), index);
        self.by_session.remove(socket.session.as_deref(), index);
        self.move_login_deadline(index, socket.login_deadline_ms(), None);
        self.awaiting_acks.remove(&index);
        socket
    }

    /// Changes a socket's id to the one under which its linked server recovered it.
    pub(super) fn change_socket_id(&mut self, index: SocketIndex, id: Arc<str>) {
        let old = std::mem::replace(&mut self[index].id, id.clone());
        self.remove_from_id_index(&old, index);
        self.add_to_id_index(&id, index);
    }

    /// Returns the socket for `key`, unless it has been removed.
    pub(super) fn get(&self, key: SocketKey) -> Option<&Socket> {
        self.get_by_index(key.index)
            .filter(|it| it.generation == key.generation)
    }

    /// Returns the socket for `key` mutably, unless it has been removed.
    pub(super) fn get_mut(&mut self, key: SocketKey) -> Option<&mut Socket> {
        self.get_by_index_mut(key.index)
            .filter(|it| it.generation == key.generation)
    }

    pub(super) fn contains(&self, key: SocketKey) -> bool {
        self.get(key).is_some()
    }

    /// Returns the socket that is now at `index`, if any.
    pub(super) fn get_by_index(&self, index: SocketIndex) -> Option<&Socket> {
        self.slab.get(index as usize)
    }

    /// Returns the socket that is now at `index` mutably, if any.
    pub(super) fn get_by_index_mut(&mut self, index: SocketIndex) -> Option<&mut Socket> {
        self.slab.get_mut(index as usize)
    }

    /// Returns a socket's recovery state, if the socket exists and has any.
    pub(super) fn recovery_state_mut(&mut self, key: SocketKey) -> Option<&mut RecoveryState> {
        self.get_mut(key)?.recovery_state.as_deref_mut()
    }

    /// Takes a socket's oldest held output, unless that waits for a record above `version`.
    pub(super) fn pop_held_output(&mut self, key: SocketKey, version: u64) -> Option<HeldOutput> {
        self.get_mut(key)?
            .held
            .for_removals
            .as_mut()?
            .pop_up_to(version)
    }

    /// Returns a receiver that gets `Ok` when the socket's pending record writes are committed, and
    /// an error if the socket ends first. The inner `None` means that there is no write, and the
    /// outer one that there is no socket.
    pub(super) fn watch_recovery_record_write(
        &mut self,
        key: SocketKey,
    ) -> Option<Option<oneshot::Receiver<()>>> {
        let recovery = self.get_mut(key)?.recovery_state.as_mut();
        let writing = recovery.filter(|recovery| recovery.is_record_io_in_flight());
        Some(writing.map(|recovery| {
            let (tx, rx) = oneshot::channel();
            recovery.record_write_waiters.push(tx);
            rx
        }))
    }

    /// Looks up a socket by its id, which also serves as a room name.
    pub(super) fn find_by_id(&self, namespace: NamespaceId, id: &str) -> Option<SocketIndex> {
        let index = *self.index_by_id.get(id)?;
        (self[index].namespace == namespace).then_some(index)
    }

    /// Returns the key of an existing socket.
    pub(super) fn key_of(&self, index: SocketIndex) -> SocketKey {
        let generation = self[index].generation;
        SocketKey { index, generation }
    }

    /// Scans all sockets, and returns the keys of those that match `predicate`.
    pub(super) fn keys_matching(
        &self,
        predicate: impl Fn(SocketIndex, &Socket) -> bool,
    ) -> Vec<SocketKey> {
        let found = self.iter().filter(|(index, it)| predicate(*index, it));
        found.map(|(index, _)| self.key_of(index)).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (SocketIndex, &Socket)> {
        #[cfg(test)]
        self.scan_count.set(self.scan_count.get() + 1);
        let sockets = self.slab.iter();
        sockets.map(|(index, socket)| (index as SocketIndex, socket))
    }

    /// Iterates over the sockets of a connection.
    pub(super) fn sockets_of_connection(
        &self,
        connection: &Connection,
    ) -> impl Iterator<Item = &Socket> {
        let indexes = connection.socket_indexes();
        indexes.filter_map(|index| self.get_by_index(index))
    }

    /// Returns the keys of those of a connection's sockets whose CONNECT was answered.
    pub(super) fn connected_keys_of(&self, connection: &Connection) -> Vec<SocketKey> {
        let connected = connection
            .socket_indexes()
            .filter(|index| self[*index].is_connected());
        connected.map(|index| self.key_of(index)).collect()
    }

    /// Returns whether a connection has a connected socket that can recover, which exempts its
    /// reconnect from the handshake rate limit.
    pub(super) fn has_recoverable_socket(&self, connection: &Connection) -> bool {
        self.sockets_of_connection(connection)
            .any(|it| it.is_connected() && it.has_recovery_record())
    }

    /// Approves a socket, which resumes its CONNECT.
    pub(super) fn approve(&mut self, key: SocketKey) {
        let phase = self.get_mut(key).map(|socket| &mut socket.connect_phase);
        // Ignore duplicates: the socket may already have been approved.
        if let Some(phase @ ConnectPhase::AwaitingApproval(_)) = phase
            && let ConnectPhase::AwaitingApproval(approval_tx) =
                std::mem::replace(phase, ConnectPhase::Admitted)
        {
            let _ = approval_tx.send(());
        }
    }

    /// Returns a number that is greater than every socket's index.
    pub(super) fn index_upper_bound(&self) -> usize {
        self.slab.capacity()
    }

    /// Returns an id for a new snapshot.
    fn next_snapshot_id(&mut self) -> u64 {
        u64::from(self.next_generation())
    }

    /// Remembers that a socket was asked for an acknowledgement.
    pub(super) fn expect_ack(&mut self, index: SocketIndex, call: &Arc<AckRequest>) {
        self[index]
            .pending_acks
            .insert(call.packet_id, call.clone());
        self.awaiting_acks.insert(index);
    }

    /// Forgets the requests for acknowledgements that nobody waits for any more.
    pub(super) fn drop_abandoned_acks(&mut self) {
        self.awaiting_acks.retain(|index| {
            let pending = &mut self.slab[*index as usize].pending_acks;
            pending.retain(|_, call| !call.report_tx.is_closed());
            !pending.is_empty()
        });
    }

    fn add_to_id_index(&mut self, id: &Arc<str>, index: SocketIndex) {
        self.node_ids.add(id, self.shard);
        if let Some(page_index) = &mut self.page_index {
            page_index.insert(id, index);
        }
        if let Some(predecessor) = self.index_by_id.insert(id.clone(), index) {
            self.predecessors_by_id.insert(Some(id), predecessor);
        }
    }

    fn remove_from_id_index(&mut self, id: &Arc<str>, index: SocketIndex) {
        if let Some(page_index) = &mut self.page_index {
            page_index.remove(id, index);
        }
        if self.index_by_id.get(id) == Some(&index) {
            self.index_by_id.remove(id);
            self.node_ids.remove(id, self.shard);
        } else {
            self.predecessors_by_id.remove(Some(id), index);
        }
    }

    fn next_generation(&mut self) -> u32 {
        self.last_generation = self.last_generation.wrapping_add(1);
        self.last_generation
    }
}

impl Index<SocketIndex> for SocketTable {
    type Output = Socket;

    fn index(&self, index: SocketIndex) -> &Socket {
        &self.slab[index as usize]
    }
}

impl IndexMut<SocketIndex> for SocketTable {
    fn index_mut(&mut self, index: SocketIndex) -> &mut Socket {
        &mut self.slab[index as usize]
    }
}
