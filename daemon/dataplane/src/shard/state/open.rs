//! Opens connections.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use bytes::Bytes;

use super::ShardState;
use crate::{
    connection_options::ConnectionOptions,
    handler::Handshake,
    protocol::{engine, reason::Transport},
    shard::{
        connections::{Connection, HandshakeLimitStatus, state_machine::ConnectionStateMachine},
        keys::ConnectionKey,
    },
    transport::outbox::{DropPolicy, Outbox},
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
        let now = Instant::now();
        let plane = self.data_plane.clone();
        let sid = plane.id_generator.new_connection_id(self.index);
        let upgrades: &[&str] = match transport {
            Transport::Polling => &options.upgrades(),
            Transport::WebSocket | Transport::WebTransport => &[],
        };
        let hello = engine::Handshake {
            sid: &sid,
            upgrades,
            ping_interval: options.timeouts.ping_interval,
            ping_timeout: options.timeouts.ping_timeout,
            max_payload: options.transport.max_payload_bytes,
        };
        let mut outbox = Outbox::default();
        if let Some(preface) = preface {
            outbox.push_control_frame(preface);
        }
        outbox.push(hello.encode_open_packet(), DropPolicy::Never, 0);
        self.counters.update_outbox_bytes(0, outbox.queued_bytes());
        self.metrics.add_connection_on(transport);
        let mut machine = ConnectionStateMachine::new(transport, raw, &options.timeouts, now);
        if rate_limit_class == HandshakeLimitStatus::OverLimitUnlessRecovering {
            machine.shorten_connect_timeout(now);
        }
        if !self.needs_expiry_sweep() {
            self.loop_status.wake();
        }
        let connection = Connection::new(
            sid,
            machine,
            outbox,
            handshake,
            options,
            rate_limit_class,
            now,
        );
        let key = self.connections.insert(connection);
        self.metrics.connection_count.fetch_add(1, Relaxed);
        self.connections.rearm_timer(key, &mut self.timers);
        key
    }
}
