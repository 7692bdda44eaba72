//! Opens connections.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use tidings_protocol::reason::Transport;

use super::ShardState;
use crate::{
    connection_options::ConnectionOptions,
    handler::Handshake,
    shard::{
        connections::{Connection, HandshakeLimitStatus},
        keys::ConnectionKey,
    },
};

impl ShardState {
    /// Opens a connection, and queues `preface` followed by the handshake packet.
    pub fn open_connection(
        &mut self,
        transport: Transport,
        raw: bool,
        handshake: Arc<Handshake>,
        options: Arc<ConnectionOptions>,
        rate_limit_class: HandshakeLimitStatus,
        preface: Option<Bytes>,
    ) -> ConnectionKey {
        let sid = self.data_plane.id_generator.new_connection_id(self.index);
        let connection = Connection::new(
            sid,
            transport,
            raw,
            handshake,
            options,
            rate_limit_class,
            preface,
        );
        self.counters
            .update_outbox_bytes(0, connection.queued_bytes());
        self.metrics.add_connection_on(transport);
        if !self.needs_expiry_sweep() {
            self.loop_status.wake();
        }
        let key = self.connections.insert(connection);
        self.metrics.connection_count.fetch_add(1, Relaxed);
        self.connections.rearm_timer(key, &mut self.timers);
        key
    }
}
