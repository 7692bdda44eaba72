//! Upgrades a polling connection to a WebSocket, which starts as a probe beside the transport.

use std::time::Instant;

use crate::{
    protocol::{frame::Frame, reason::Transport},
    shard::{keys::ConnectionKey, state::ShardState},
    transport::{
        outbox::{DropPolicy, Outbox},
        websocket::{DetachedWebSocket, WebSocket, WriteStatus},
    },
};

impl ShardState {
    /// Attaches a WebSocket as the upgrade probe of a polling connection. Returns the connection
    /// and the id for its reader task.
    pub(crate) fn attach_upgrade_probe(
        &mut self,
        sid: &str,
        transport: Transport,
        detached: DetachedWebSocket,
    ) -> Option<(ConnectionKey, u64)> {
        let id = self.connections.next_websocket_id();
        let key = self.connections.find_by_sid(sid)?;
        let connection = self.connections.get_mut(key)?;
        if !connection.state_machine.try_start_upgrade_probe(
            transport,
            &connection.options.timeouts,
            Instant::now(),
        ) {
            return None;
        }
        match WebSocket::from_detached(id, detached) {
            Ok(websocket) => {
                connection.upgrade_probe_websocket = Some(Box::new((websocket, Outbox::default())));
                self.connections.rearm_timer(key, &mut self.timers);
                Some((key, id))
            }
            Err(_) => {
                connection.state_machine.on_upgrade_probe_closed();
                None
            }
        }
    }

    pub(super) fn send_on_upgrade_probe(&mut self, key: ConnectionKey, packet: Frame) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        // Nothing may follow a close frame.
        if let Some(probe) = &mut connection.upgrade_probe_websocket
            && !probe.0.is_closing()
        {
            probe.1.push(packet, DropPolicy::Never, 0);
            self.flush_upgrade_probe(key);
        }
    }

    pub(super) fn flush_upgrade_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        let Some(probe) = &mut connection.upgrade_probe_websocket else {
            return;
        };
        let (websocket, outbox) = &mut **probe;
        if !websocket.is_write_blocked()
            && websocket.write_outbox(outbox) == WriteStatus::StreamFailed
        {
            self.close_upgrade_probe(key);
        }
    }

    /// Promotes the probing WebSocket to the connection's transport.
    pub(super) fn upgrade_to_websocket(&mut self, key: ConnectionKey) {
        let Some(transport) = self
            .connections
            .get(key)
            .map(|it| it.state_machine.transport())
        else {
            return;
        };
        self.metrics.remove_connection_on(Transport::Polling);
        self.metrics.add_connection_on(transport);
        self.answer_poll_with_noop(key);
        let connection = self.connections.get_mut(key);
        if !connection.is_some_and(|it| it.promote_probe_to_transport(&mut self.counters)) {
            return;
        }
        self.schedule_flush(key);
        if let Some(connection) = self.connections.get(key) {
            self.admin_reporter
                .report_transport_upgraded(connection, &self.sockets);
        }
        if let Some(binding) = self.connections.linked_server_binding(key) {
            binding.notify_upgrade(transport);
        }
    }

    pub(super) fn close_upgrade_probe(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else {
            return;
        };
        connection.state_machine.on_upgrade_probe_closed();
        if let Some(mut probe) = connection.upgrade_probe_websocket.take() {
            probe.0.wake_reader_task();
        }
        self.connections.rearm_timer(key, &mut self.timers);
    }
}
