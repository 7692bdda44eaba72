//! Upgrades a polling connection to a WebSocket, which starts as a probe beside the transport.

use std::time::Instant;

use crate::{
    protocol::frame::Frame,
    shard::{keys::ConnectionKey, state::ShardState},
    transport::{
        outbox::{DropPolicy, Outbox},
        websocket::{DetachedWebSocket, WebSocket, WriteStatus},
    },
};

impl ShardState {
    /// Attaches a WebSocket as the upgrade probe of a polling connection. Returns the connection
    /// and the id for its reader task.
    pub(crate) fn adopt(
        &mut self,
        sid: &str,
        detached: DetachedWebSocket,
    ) -> Option<(ConnectionKey, u64)> {
        let plane = self.plane.clone();
        let id = self.connections.next_websocket_id();
        let key = self.connections.find(sid)?;
        let connection = self.connections.get_mut(key)?;
        if !connection
            .machine
            .open_probe(&plane.settings.timing, Instant::now())
        {
            return None;
        }
        match WebSocket::attach(id, detached) {
            Ok(websocket) => {
                connection.probe = Some(Box::new((websocket, Outbox::default())));
                self.connections.rearm(key, &mut self.timers);
                Some((key, id))
            }
            Err(_) => {
                connection.machine.on_probe_lost();
                None
            }
        }
    }

    pub(super) fn send_probe(&mut self, key: ConnectionKey, packet: Frame) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        // Nothing may follow a close frame.
        if let Some(probe) = &mut connection.probe
            && !probe.0.is_closing()
        {
            probe.1.push(packet, DropPolicy::Never, 0);
            self.flush_probe(key);
        }
    }

    pub(super) fn flush_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let Some(probe) = &mut connection.probe else {
            return;
        };
        let (websocket, outbox) = &mut **probe;
        if !websocket.is_blocked() && websocket.write(outbox) == WriteStatus::Broken {
            self.close_probe(key);
        }
    }

    /// Promotes the probing WebSocket to the connection's transport.
    pub(super) fn upgrade(&mut self, key: ConnectionKey) {
        self.counters.polling = self.counters.polling.saturating_sub(1);
        self.release_poll(key);
        let connection = self.connections.get_mut(key);
        if !connection.is_some_and(|it| it.promote_probe(&mut self.counters)) {
            return;
        }
        self.mark_dirty(key);
        if let Some(connection) = self.connections.get(key) {
            self.admin.report_upgraded(connection, &self.sockets);
        }
        if let Some(binding) = self.connections.binding(key) {
            binding.notify_upgrade();
        }
    }

    pub(super) fn close_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        connection.machine.on_probe_lost();
        if let Some(mut probe) = connection.probe.take() {
            probe.0.wake();
        }
        self.connections.rearm(key, &mut self.timers);
    }
}
