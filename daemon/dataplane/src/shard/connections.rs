//! A shard's Engine.IO connections: their transports, outboxes, protocol state and teardown.
//!
//! `ConnectionTable` owns them. It knows sockets only by index.

mod backlog;
mod closing_handshake;
mod connection;
mod output;
mod pace;
mod read_pause;
mod server_binding;
pub mod state_machine;
mod teardown;

use std::{collections::HashMap, sync::Arc};

use slab::Slab;

use self::{
    closing_handshake::ClosingWebSockets, state_machine::PacketSource, teardown::FinalPollResponses,
};
use crate::{
    shard::{
        keys::{ConnectionKey, INITIAL_TABLE_CAPACITY},
        timers::{TimerKey, Timers},
    },
    transport::{outbox::Outbox, reader::DecoderPool, websocket::WebSocket},
};

pub use self::connection::HandshakeLimitStatus;
pub(super) use self::{
    backlog::{OutboxLimits, QueueError},
    connection::Connection,
    pace::MIN_LAG_BYTES,
    read_pause::{PendingPost, UnreadInput},
    server_binding::ServerBinding,
};

/// The connections of one shard, and the transports of those that are still closing.
///
/// **Invariant:** `keys_by_sid` lists exactly the connections in `slab`.
pub(super) struct ConnectionTable {
    slab: Slab<Connection>,
    keys_by_sid: HashMap<Arc<str>, ConnectionKey>,
    /// The last generation assigned to a connection or, as its id, to a WebSocket.
    last_generation: u32,
    /// Pool of WebSocket decoders.
    websocket_decoder_pool: DecoderPool,
    /// Responses that closed polling connections can still fetch, by `sid`.
    final_poll_responses_by_sid: HashMap<Arc<str>, FinalPollResponses>,
    /// WebSockets in their closing handshake.
    closing_websockets: ClosingWebSockets,
}

impl ConnectionTable {
    /// Creates an empty table. Must be called inside the shard's runtime.
    pub(super) fn new(max_payload_bytes: usize) -> Self {
        Self {
            slab: Slab::with_capacity(INITIAL_TABLE_CAPACITY),
            keys_by_sid: HashMap::new(),
            last_generation: 0,
            websocket_decoder_pool: DecoderPool::new(max_payload_bytes),
            final_poll_responses_by_sid: HashMap::new(),
            closing_websockets: ClosingWebSockets::on_current_runtime(),
        }
    }

    /// Adds a connection and returns its key.
    pub(super) fn insert(&mut self, mut connection: Connection) -> ConnectionKey {
        let (generation, sid) = (self.next_generation(), connection.sid.clone());
        connection.generation = generation;
        let key = pack_connection_key(self.slab.insert(connection), generation);
        self.keys_by_sid.insert(sid, key);
        key
    }

    /// Removes a connection, which must exist. Pass it to `shut_down_transports` afterwards.
    pub(super) fn remove(&mut self, key: ConnectionKey) -> Connection {
        let connection = self.slab.remove(unpack_connection_key(key).0);
        self.keys_by_sid.remove(&connection.sid);
        connection
    }

    /// Returns the connection for `key`, unless it has closed.
    pub(super) fn get(&self, key: ConnectionKey) -> Option<&Connection> {
        let (slot, generation) = unpack_connection_key(key);
        self.slab.get(slot).filter(|it| it.generation == generation)
    }

    /// Returns the connection for `key` mutably, unless it has closed.
    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let (slot, generation) = unpack_connection_key(key);
        self.slab
            .get_mut(slot)
            .filter(|it| it.generation == generation)
    }

    pub(super) fn contains(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some()
    }

    /// Looks up a connection by its Engine.IO session id.
    pub(super) fn find_by_sid(&self, sid: &str) -> Option<ConnectionKey> {
        self.keys_by_sid.get(sid).copied()
    }

    /// Returns all keys in random order, so that clients that connected together are not drained
    /// together.
    pub(super) fn shuffled_keys(&self) -> Vec<ConnectionKey> {
        let mut keys: Vec<(&Arc<str>, ConnectionKey)> = self
            .keys_by_sid
            .iter()
            .map(|(sid, key)| (sid, *key))
            .collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, key)| key).collect()
    }

    /// Iterates over all connections.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnectionKey, &Connection)> {
        self.slab
            .iter()
            .map(|(slot, it)| (pack_connection_key(slot, it.generation), it))
    }

    /// Records a sweep in each connection's pace, and returns the connections that have a backlog.
    pub(super) fn sweep_queues(&mut self, lagging_count: &mut usize) -> Vec<ConnectionKey> {
        let with_backlog = self.slab.iter_mut().filter_map(|(slot, it)| {
            it.pace.on_sweep(lagging_count);
            it.has_backlog()
                .then(|| pack_connection_key(slot, it.generation))
        });
        with_backlog.collect()
    }

    /// Returns whether there are no open connections, and no closed polling connection has
    /// responses left to fetch.
    pub(super) fn is_empty(&self) -> bool {
        self.slab.is_empty() && self.final_poll_responses_by_sid.is_empty()
    }

    /// Sets a connection's timer to its state machine's next deadline.
    pub(super) fn rearm_timer(&mut self, key: ConnectionKey, timers: &mut Timers) {
        let Some(connection) = self.get_mut(key) else {
            return;
        };
        let (from, to) = (
            connection.timer_deadline,
            connection.state_machine.next_deadline(),
        );
        connection.timer_deadline = to;
        timers.rearm(TimerKey::ConnectionDeadline(key), from, to);
    }

    /// Returns a connection's assignment to a linked server, if it has one.
    pub(super) fn linked_server_binding(&self, key: ConnectionKey) -> Option<&ServerBinding> {
        self.get(key)?.linked_server_binding.as_deref()
    }

    /// Returns the number of a connection's CONNECTs that are being decided.
    pub(super) fn pending_connect_count(&self, key: ConnectionKey) -> usize {
        self.get(key)
            .map_or(0, |connection| connection.connecting_namespaces.len())
    }

    /// Returns whether a client is upgrading to WebSocket and has stopped polling.
    pub(super) fn is_upgrading(&self, key: ConnectionKey) -> bool {
        self.get(key)
            .is_some_and(|it| it.state_machine.is_upgrading())
    }

    /// Returns whether any client is upgrading.
    pub(super) fn has_upgrade_in_progress(&self) -> bool {
        self.slab
            .iter()
            .any(|(_, it)| it.state_machine.is_upgrading())
    }

    /// Returns an id for a new WebSocket.
    pub(super) fn next_websocket_id(&mut self) -> u64 {
        u64::from(self.next_generation())
    }

    /// Looks up a connection's WebSocket by id, with its current role. The previous packet may have
    /// turned a probe into the transport.
    pub(super) fn websocket_parts_mut(
        &mut self,
        key: ConnectionKey,
        id: u64,
    ) -> Option<(&mut WebSocket, &mut Outbox, PacketSource, &mut DecoderPool)> {
        let (slot, generation) = unpack_connection_key(key);
        let connection = self.slab.get_mut(slot);
        let connection = connection.filter(|it| it.generation == generation)?;
        let decoders = &mut self.websocket_decoder_pool;
        decoders.set_max_message_bytes(connection.options.transport.max_payload_bytes);
        match (
            &mut connection.websocket,
            &mut connection.upgrade_probe_websocket,
        ) {
            (Some(websocket), _) if websocket.id == id => {
                let outbox = &mut connection.outbox;
                Some((websocket, outbox, PacketSource::CurrentTransport, decoders))
            }
            (_, Some(probe)) if probe.0.id == id => {
                let (websocket, outbox) = &mut **probe;
                Some((websocket, outbox, PacketSource::UpgradeProbe, decoders))
            }
            _ => None,
        }
    }

    /// Returns whether a WebSocket is the connection's transport rather than a probe.
    pub(super) fn is_websocket_active_transport(&self, key: ConnectionKey, id: u64) -> bool {
        let websocket = self.get(key).and_then(|it| it.websocket.as_ref());
        websocket.is_some_and(|websocket| websocket.id == id)
    }

    fn next_generation(&mut self) -> u32 {
        self.last_generation = self.last_generation.wrapping_add(1);
        self.last_generation
    }
}

/// Packs a slab index and a generation into a connection key.
fn pack_connection_key(slot: usize, generation: u32) -> ConnectionKey {
    u64::from(generation) << 32 | slot as u64
}

/// Splits a connection key into its slab index and generation.
fn unpack_connection_key(key: ConnectionKey) -> (usize, u32) {
    (key as u32 as usize, (key >> 32) as u32)
}
