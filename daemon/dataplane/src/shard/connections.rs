//! A shard's Engine.IO connections: their transports, outboxes, protocol state and teardown.
//!
//! `ConnectionTable` owns them. It knows sockets only by index.

mod closing_handshake;
mod connection;
mod output;
mod read_pause;
mod server_binding;
pub mod state_machine;
mod teardown;

use std::{collections::HashMap, sync::Arc, time::Instant};

use slab::Slab;

use self::{
    closing_handshake::ClosingWebSockets, state_machine::PacketSource, teardown::FinalResponses,
};
use crate::{
    shard::{
        keys::ConnectionKey,
        timers::{TimerKey, Timers},
    },
    transport::{outbox::Outbox, reader::DecoderPool, websocket::WebSocket},
};

pub use self::connection::RateLimitClass;
pub(super) use self::{
    connection::Connection,
    output::OutboxLimits,
    read_pause::{PendingPost, UnreadInput},
    server_binding::ServerBinding,
};

/// The connections of one shard, and the transports of those that are still closing.
///
/// **Invariant:** `by_sid` lists exactly the connections in `slab`.
pub(super) struct ConnectionTable {
    slab: Slab<Connection>,
    by_sid: HashMap<Arc<str>, ConnectionKey>,
    /// The last generation assigned to a connection or, as its id, to a WebSocket.
    generation: u32,
    /// Pool of WebSocket decoders.
    decoders: DecoderPool,
    /// Responses that closed polling connections can still fetch, by `sid`.
    final_responses: HashMap<Arc<str>, FinalResponses>,
    /// WebSockets in their closing handshake.
    closing_websockets: ClosingWebSockets,
}

impl ConnectionTable {
    /// Creates an empty table. Must be called inside the shard's runtime.
    pub(super) fn new(max_payload_bytes: usize) -> Self {
        Self {
            slab: Slab::new(),
            by_sid: HashMap::new(),
            generation: 0,
            decoders: DecoderPool::new(max_payload_bytes),
            final_responses: HashMap::new(),
            closing_websockets: ClosingWebSockets::on_current_runtime(),
        }
    }

    /// Adds a connection and returns its key.
    pub(super) fn insert(&mut self, mut connection: Connection) -> ConnectionKey {
        let (generation, sid) = (self.next_generation(), connection.sid.clone());
        connection.generation = generation;
        let key = connection_key(self.slab.insert(connection), generation);
        self.by_sid.insert(sid, key);
        key
    }

    /// Removes an existing connection. Pass it to `shut_down` afterwards.
    pub(super) fn remove(&mut self, key: ConnectionKey) -> Connection {
        let connection = self.slab.remove(split_key(key).0);
        self.by_sid.remove(&connection.sid);
        connection
    }

    /// Returns the connection for `key`, unless it has closed.
    pub(super) fn get(&self, key: ConnectionKey) -> Option<&Connection> {
        let (slot, generation) = split_key(key);
        self.slab.get(slot).filter(|it| it.generation == generation)
    }

    /// Like `get`, but mutable.
    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let (slot, generation) = split_key(key);
        self.slab
            .get_mut(slot)
            .filter(|it| it.generation == generation)
    }

    pub(super) fn contains(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some()
    }

    /// Looks up a connection by its Engine.IO session id.
    pub(super) fn find(&self, sid: &str) -> Option<ConnectionKey> {
        self.by_sid.get(sid).copied()
    }

    /// Returns all keys in random order, so that clients that connected together are not drained
    /// together.
    pub(super) fn shuffled_keys(&self) -> Vec<ConnectionKey> {
        let mut keys: Vec<(&Arc<str>, ConnectionKey)> =
            self.by_sid.iter().map(|(sid, key)| (sid, *key)).collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// Returns the connections that have been over their outbox limit for too long.
    pub(super) fn slow_readers(&self, now: Instant) -> Vec<ConnectionKey> {
        let slow = self.slab.iter().filter(|(_, it)| it.is_slow(now));
        slow.map(|(slot, it)| connection_key(slot, it.generation))
            .collect()
    }

    /// Returns whether there are neither connections nor final responses.
    pub(super) fn is_empty(&self) -> bool {
        self.slab.is_empty() && self.final_responses.is_empty()
    }

    /// Sets a connection's timer to its state machine's next deadline.
    pub(super) fn rearm(&mut self, key: ConnectionKey, timers: &mut Timers) {
        let Some(connection) = self.get_mut(key) else {
            return;
        };
        let (from, to) = (connection.timer_at, connection.machine.deadline());
        connection.timer_at = to;
        timers.rearm(TimerKey::Connection(key), from, to);
    }

    /// Returns a connection's assignment to a linked server, if it has one.
    pub(super) fn binding(&self, key: ConnectionKey) -> Option<&ServerBinding> {
        self.get(key)?.server_binding.as_deref()
    }

    /// Returns the number of a connection's CONNECTs that are being decided.
    pub(super) fn pending_connects(&self, key: ConnectionKey) -> usize {
        self.get(key)
            .map_or(0, |connection| connection.joining.len())
    }

    /// Returns whether a client is upgrading to WebSocket and has stopped polling.
    pub(super) fn is_upgrading(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some_and(|it| it.machine.is_upgrading())
    }

    /// Returns whether any client is upgrading.
    pub(super) fn has_upgrades(&self) -> bool {
        self.slab.iter().any(|(_, it)| it.machine.is_upgrading())
    }

    /// Returns an id for a new WebSocket.
    pub(super) fn next_websocket_id(&mut self) -> u64 {
        u64::from(self.next_generation())
    }

    /// Looks up a connection's WebSocket by id, with its current role. The previous packet may have
    /// turned a probe into the transport.
    pub(super) fn websocket(
        &mut self,
        key: ConnectionKey,
        id: u64,
    ) -> Option<(&mut WebSocket, &mut Outbox, PacketSource, &mut DecoderPool)> {
        let (slot, generation) = split_key(key);
        let connection = self.slab.get_mut(slot);
        let connection = connection.filter(|it| it.generation == generation)?;
        let decoders = &mut self.decoders;
        match (&mut connection.websocket, &mut connection.probe) {
            (Some(websocket), _) if websocket.id == id => {
                let outbox = &mut connection.outbox;
                Some((websocket, outbox, PacketSource::Transport, decoders))
            }
            (_, Some(probe)) if probe.0.id == id => {
                let (websocket, outbox) = &mut **probe;
                Some((websocket, outbox, PacketSource::Probe, decoders))
            }
            _ => None,
        }
    }

    /// Returns whether a WebSocket is the connection's transport rather than a probe.
    pub(super) fn is_transport(&self, key: ConnectionKey, id: u64) -> bool {
        let websocket = self.get(key).and_then(|it| it.websocket.as_ref());
        websocket.is_some_and(|websocket| websocket.id == id)
    }

    fn next_generation(&mut self) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        self.generation
    }
}

/// Packs a slab index and a generation into a connection key.
fn connection_key(slot: usize, generation: u32) -> ConnectionKey {
    u64::from(generation) << 32 | slot as u64
}

/// Splits a connection key into its slab index and generation.
fn split_key(key: ConnectionKey) -> (usize, u32) {
    (key as u32 as usize, (key >> 32) as u32)
}
