//! A shard's Engine.IO connections: their transports, outboxes, protocol state and teardown.
//!
//! `ConnectionTable` owns them. It knows sockets only by index.

mod connection;
mod pace;
mod quota;
mod read_pause;
mod server_binding;
pub mod state_machine;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use slab::Slab;
use tidings_protocol::reason::Reason;

use self::transport::ClosingTransports;
use crate::{
    connection_options::TransportOptions,
    limits::RateLimiter,
    linked_servers::LinkedServers,
    shard::{
        keys::{ConnectionKey, INITIAL_TABLE_CAPACITY},
        metrics::LocalCounters,
        timers::Timers,
    },
    transport::reader::DecoderPool,
};

pub use self::{connection::HandshakeLimitStatus, transport::SseOpenError};
pub(super) use self::{
    connection::{Connection, OutboxLimits, QueueError},
    pace::MIN_LAG_BYTES,
    server_binding::ServerBinding,
    transport::{MessageContent, PendingPost, StreamInput, UnreadInput},
};

/// The connections of one shard, and the transports of those that are still closing.
///
/// **Invariant:** `keys_by_sid` lists exactly the connections in `slab`.
pub struct ConnectionTable {
    slab: Slab<Connection>,
    keys_by_sid: HashMap<Arc<str>, ConnectionKey>,
    /// Includes every connection that was behind with its output at its last flush.
    keys_to_sweep: BTreeSet<ConnectionKey>,
    refusals: BTreeMap<ConnectionKey, connection::Refusal>,
    /// The last generation assigned to a connection or, as its id, to a stream.
    last_generation: u32,
    /// Decoders that streams borrow while a message is arriving.
    decoder_pool: DecoderPool,
    outbox_limits: OutboxLimits,
    /// Size at which a response is split.
    max_payload_bytes: usize,
    /// The transports of removed connections.
    pub(super) closing: ClosingTransports,
}

impl ConnectionTable {
    /// Creates an empty table. Must be called inside the shard's runtime.
    pub(super) fn new(max_payload_bytes: usize, outbox_limits: OutboxLimits) -> Self {
        Self {
            slab: Slab::with_capacity(INITIAL_TABLE_CAPACITY),
            keys_by_sid: HashMap::new(),
            keys_to_sweep: BTreeSet::new(),
            refusals: BTreeMap::new(),
            last_generation: 0,
            decoder_pool: DecoderPool::new(max_payload_bytes),
            outbox_limits,
            max_payload_bytes,
            closing: ClosingTransports::new(),
        }
    }

    /// Adds a connection and returns its key.
    pub(super) fn insert(&mut self, mut connection: Connection) -> ConnectionKey {
        let (generation, sid) = (self.next_generation(), connection.sid().clone());
        connection.set_generation(generation);
        let key = pack_connection_key(self.slab.insert(connection), generation);
        self.keys_by_sid.insert(sid, key);
        key
    }

    /// Removes a connection, which must exist. Pass it to `shut_down` afterwards.
    pub(super) fn remove(&mut self, key: ConnectionKey) -> Connection {
        let connection = self.slab.remove(unpack_connection_key(key).0);
        self.keys_by_sid.remove(connection.sid());
        self.keys_to_sweep.remove(&key);
        self.refusals.remove(&key);
        connection
    }

    /// Closes the transport of a connection that `remove` returned, and stops counting its output.
    pub(super) fn shut_down(
        &mut self,
        connection: Connection,
        reason: Reason,
        counters: &mut LocalCounters,
    ) {
        counters.update_outbox_bytes(connection.queued_bytes(), 0);
        counters.lagging_client_count -= usize::from(connection.pace().is_lagging());
        connection.shut_down(reason, self.max_payload_bytes, &mut self.closing);
    }

    /// Returns the connection for `key`, unless it has closed.
    pub(super) fn get(&self, key: ConnectionKey) -> Option<&Connection> {
        let (slot, generation) = unpack_connection_key(key);
        self.slab
            .get(slot)
            .filter(|it| it.generation() == generation)
    }

    /// Returns the connection for `key` mutably, unless it has closed.
    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection> {
        let (slot, generation) = unpack_connection_key(key);
        self.slab
            .get_mut(slot)
            .filter(|it| it.generation() == generation)
    }

    pub(super) fn contains(&self, key: ConnectionKey) -> bool {
        self.get(key).is_some()
    }

    /// Looks up a connection by its Engine.IO session id.
    pub(super) fn find_by_sid(&self, sid: &str) -> Option<ConnectionKey> {
        self.keys_by_sid.get(sid).copied()
    }

    /// Returns the connection with this Engine.IO session id, and its key.
    pub(super) fn get_by_sid(&self, sid: &str) -> Option<(ConnectionKey, &Connection)> {
        let key = self.find_by_sid(sid)?;
        Some((key, self.get(key)?))
    }

    /// Returns whether the connection `sid` is in this table.
    pub fn contains_sid(&self, sid: &str) -> bool {
        self.keys_by_sid.contains_key(sid)
    }

    /// Returns the `sid` of a connection, unless it has closed.
    pub fn sid_of(&self, key: ConnectionKey) -> Option<&str> {
        Some(self.get(key)?.sid())
    }

    /// Returns the options of the connection `sid`, if it exists.
    pub(crate) fn transport_options(&self, sid: &str) -> Option<TransportOptions> {
        Some(self.get_by_sid(sid)?.1.options().transport)
    }

    /// Returns the options that a linked server has set for the connection `sid`, if any.
    pub fn overridden_transport_options(
        &self,
        sid: &str,
        servers: &LinkedServers,
    ) -> Option<TransportOptions> {
        let options = self.get_by_sid(sid)?.1.options();
        (!Arc::ptr_eq(options, servers.default_options())).then_some(options.transport)
    }

    /// Returns the limits for one client's outbox.
    pub(super) fn outbox_limits(&self) -> OutboxLimits {
        self.outbox_limits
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
            .map(|(slot, it)| (pack_connection_key(slot, it.generation()), it))
    }

    /// Records a sweep for each connection that is behind, and returns those that have a backlog.
    pub(super) fn sweep_queues(&mut self, lagging_count: &mut usize) -> Vec<ConnectionKey> {
        debug_assert!(self.iter().all(|(key, it)| !it.needs_sweep()
            || it.needs_flush()
            || self.keys_to_sweep.contains(&key)));
        let mut with_backlog = Vec::new();
        self.keys_to_sweep.retain(|key| {
            let connection = &mut self.slab[unpack_connection_key(*key).0];
            connection.on_sweep(lagging_count);
            if connection.has_backlog() {
                with_backlog.push(*key);
            }
            connection.needs_sweep()
        });
        with_backlog
    }

    /// Returns whether there are no open connections, and no closed polling connection has
    /// responses left to fetch.
    pub(super) fn is_empty(&self) -> bool {
        self.slab.is_empty() && !self.closing.has_final_responses()
    }

    /// Sets a connection's timer to its state machine's next deadline.
    pub(super) fn rearm_timer(&mut self, key: ConnectionKey, timers: &mut Timers) {
        if let Some(connection) = self.get_mut(key) {
            connection.rearm_timer(key, timers);
        }
    }

    /// Returns a connection's assignment to a linked server, if it has one.
    pub(super) fn linked_server_binding(&self, key: ConnectionKey) -> Option<&ServerBinding> {
        self.get(key)?.server_binding()
    }

    /// Returns the number of a connection's CONNECTs that are being decided.
    pub(super) fn pending_connect_count(&self, key: ConnectionKey) -> usize {
        self.get(key).map_or(0, Connection::pending_connect_count)
    }

    /// Returns a connection, and the decoders set to its limit on the size of a message.
    fn get_with_decoders(
        &mut self,
        key: ConnectionKey,
    ) -> Option<(&mut Connection, &mut DecoderPool)> {
        let (slot, generation) = unpack_connection_key(key);
        let connection = self.slab.get_mut(slot);
        let connection = connection.filter(|it| it.generation() == generation)?;
        let decoders = &mut self.decoder_pool;
        decoders.set_max_message_bytes(connection.options().transport.max_payload_bytes);
        Some((connection, decoders))
    }

    fn next_stream_id(&mut self) -> u64 {
        u64::from(self.next_generation())
    }

    fn next_generation(&mut self) -> u32 {
        self.last_generation = self.last_generation.wrapping_add(1);
        self.last_generation
    }

    /// Counts a connection's handshake against its address. Returns `false` if that is at its
    /// limit.
    pub(crate) fn try_count_against_address(
        &mut self,
        key: ConnectionKey,
        limits: &RateLimiter,
    ) -> bool {
        self.get_mut(key)
            .is_none_or(|it| it.handshake_quota(limits).try_move_to_address())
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
