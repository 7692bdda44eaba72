//! Keeps a connection's state machine, timer and transport in step during an upgrade.

use std::time::{Duration, Instant};

use tidings_protocol::frame::Frame;

use super::Connection;
use crate::shard::{
    connections::ConnectionTable, keys::ConnectionKey, metrics::LocalCounters, timers::Timers,
};

/// Shortest extension of an upgrade, so that a tiny timeout does not keep the timer busy.
const MIN_UPGRADE_EXTENSION: Duration = Duration::from_secs(1);

impl Connection {
    /// Counts the upgrade timeout from the end of a download. A client finishes its poll before it
    /// upgrades, and never polls again if the probe closes meanwhile. The node cannot see a
    /// download's progress, so only the heartbeat limits it.
    pub(crate) fn extend_upgrade_for_download(&mut self, now: Instant) {
        if self.transport.is_downloading() {
            let timeout = self.options.timeouts.upgrade_timeout;
            self.state_machine
                .extend_upgrade(now + timeout.max(MIN_UPGRADE_EXTENSION));
        }
    }
}

impl ConnectionTable {
    /// Returns whether a client is upgrading and has stopped polling.
    pub(crate) fn is_upgrading(&self, key: ConnectionKey) -> bool {
        self.get(key)
            .is_some_and(|it| it.state_machine.is_upgrading())
    }

    /// Returns whether any client is upgrading.
    pub(crate) fn has_upgrade_in_progress(&self) -> bool {
        self.slab
            .iter()
            .any(|(_, it)| it.state_machine.is_upgrading())
    }

    pub(crate) fn send_on_upgrade_probe(
        &mut self,
        key: ConnectionKey,
        packet: Frame,
        timers: &mut Timers,
    ) {
        if self
            .get_mut(key)
            .is_some_and(|it| !it.transport.send_on_probe(packet))
        {
            self.close_upgrade_probe(key, timers);
        }
    }

    pub(crate) fn flush_upgrade_probe(&mut self, key: ConnectionKey, timers: &mut Timers) {
        if self
            .get_mut(key)
            .is_some_and(|it| !it.transport.flush_probe())
        {
            self.close_upgrade_probe(key, timers);
        }
    }

    pub(crate) fn close_upgrade_probe(&mut self, key: ConnectionKey, timers: &mut Timers) {
        if let Some(connection) = self.get_mut(key) {
            connection.state_machine.on_upgrade_probe_closed();
            connection.transport.close_probe();
            connection.rearm_timer(key, timers);
        }
    }

    /// Answers a pending request, so that the client can upgrade. Returns `false` if the transport
    /// is broken.
    pub(crate) fn release_pending_request(&mut self, key: ConnectionKey) -> bool {
        self.get_mut(key)
            .is_none_or(|it| it.transport.release_pending_request())
    }

    /// Makes the probe the transport. Returns `false` if there is none.
    pub(crate) fn promote_upgrade_probe(
        &mut self,
        key: ConnectionKey,
        counters: &mut LocalCounters,
    ) -> bool {
        let Some(connection) = self.get_mut(key) else {
            return false;
        };
        let before = connection.queued_bytes();
        let is_promoted = connection.transport.promote_probe(&mut connection.outbox);
        connection
            .transport
            .start_ping_spacing(connection.options.timeouts.ping_timeout);
        counters.update_outbox_bytes(before, connection.queued_bytes());
        is_promoted
    }
}
