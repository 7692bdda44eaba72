//! Opens connections.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use bytes::Bytes;

use super::ShardState;
use crate::{
    handler::Handshake,
    protocol::{engine, reason::Transport},
    shard::{
        connections::{Connection, RateLimitClass, state_machine::ConnectionMachine},
        keys::ConnectionKey,
    },
    transport::outbox::{DropPolicy, Outbox},
};

impl ShardState {
    /// Opens a connection, and queues `preface` followed by the handshake packet.
    pub fn open(
        &mut self,
        transport: Transport,
        raw: bool,
        handshake: Arc<Handshake>,
        rate_limit_class: RateLimitClass,
        preface: Option<Bytes>,
    ) -> ConnectionKey {
        let now = Instant::now();
        let plane = self.plane.clone();
        let sid = plane.ids.connection(self.index);
        let upgrades: &[&str] = match transport {
            Transport::Polling => &plane.settings.upgrades,
            Transport::WebSocket => &[],
        };
        let hello = engine::Handshake {
            sid: &sid,
            upgrades,
            ping_interval: plane.settings.timing.ping_interval,
            ping_timeout: plane.settings.timing.ping_timeout,
            max_payload: plane.settings.max_payload_bytes,
        };
        let mut outbox = Outbox::default();
        if let Some(preface) = preface {
            outbox.push_control(preface);
        }
        outbox.push(hello.packet(), DropPolicy::Never, 0);
        self.counters.update_outbox_bytes(0, outbox.bytes());
        self.counters.polling += usize::from(transport == Transport::Polling);
        let mut machine = ConnectionMachine::new(transport, raw, &plane.settings.timing, now);
        if rate_limit_class == RateLimitClass::RecoveryOnly {
            machine.shorten_connect_timeout(now);
        }
        if !self.needs_sweep() {
            self.event_loop.wake();
        }
        let connection = Connection::new(sid, machine, outbox, handshake, rate_limit_class, now);
        let key = self.connections.insert(connection);
        self.metrics.connections.fetch_add(1, Relaxed);
        self.connections.rearm(key, &mut self.timers);
        key
    }
}
