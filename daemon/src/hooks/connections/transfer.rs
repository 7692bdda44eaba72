//! Moves pending disconnects from one node's tracker to another's.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use tidings_protocol::reason::Reason;

use super::{
    ConnectionPhase, ConnectionTracker, MAX_PENDING_DISCONNECTS, SocketIdentity, TrackedConnection,
    connection_record_key,
};

/// Wire format of a pending disconnect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::hooks) struct TransferredDisconnect {
    socket: Arc<str>,
    identity: SocketIdentity,
    reason: String,
    is_unrecoverable: bool,
    due_in_ms: u32,
}

impl ConnectionTracker {
    /// Returns the number of connections whose disconnect has yet to be reported.
    pub(in crate::hooks) fn connection_count(&self) -> usize {
        self.state().connections_by_socket.len()
    }

    /// Rejects further disconnects from peers.
    pub(in crate::hooks) fn stop_adopting(&self) {
        self.state().is_handing_over = true;
    }

    /// Returns the `max` disconnects that are due first.
    pub(in crate::hooks) fn list_disconnects(&self, max: usize) -> Vec<TransferredDisconnect> {
        let (state, now) = (self.state(), Instant::now());
        let describe = |(due_at, socket): &(Instant, Arc<str>)| {
            let (disconnect, is_unrecoverable) = state
                .connections_by_socket
                .get(socket)?
                .pending_disconnect(socket)?;
            Some(TransferredDisconnect {
                socket: disconnect.socket_id,
                identity: disconnect.identity,
                reason: disconnect.reason.to_owned(),
                is_unrecoverable,
                due_in_ms: due_at.saturating_duration_since(now).as_millis() as u32,
            })
        };
        state
            .disconnects_by_due_time
            .iter()
            .take(max)
            .filter_map(describe)
            .collect()
    }

    /// Stops tracking disconnects that a peer has adopted.
    pub(in crate::hooks) fn remove_transferred_disconnects(
        &self,
        url: &str,
        disconnects: &[TransferredDisconnect],
    ) {
        let mut state = self.state();
        for TransferredDisconnect { socket, .. } in disconnects {
            state.remove_connection(socket);
            state
                .pending_store_writes
                .push((connection_record_key(url, socket), None));
        }
        self.pending_writes_notify.notify_one();
    }

    /// Tracks a peer's disconnects, except those of clients that have recovered here. Returns
    /// `false`, and takes none, if they do not fit or this node is handing over its own.
    pub(in crate::hooks) fn adopt_disconnects(
        &self,
        url: &str,
        disconnects: Vec<TransferredDisconnect>,
    ) -> bool {
        let (mut state, now) = (self.state(), Instant::now());
        if state.is_handing_over
            || state.disconnects_by_due_time.len() + disconnects.len() > MAX_PENDING_DISCONNECTS
        {
            return false;
        }
        for disconnect in disconnects {
            let TransferredDisconnect {
                socket, identity, ..
            } = disconnect;
            let known = state.connections_by_socket.get(&socket);
            if known.is_some_and(|it| it.pending_disconnect(&socket).is_none())
                || state.last_connect_seq(&socket) >= Some(identity.connect_event_seq)
            {
                continue;
            }
            let reason = Reason::ALL
                .into_iter()
                .find(|it| it.name() == disconnect.reason);
            let tracked = TrackedConnection {
                identity,
                engine_connection_id: None,
                is_known_to_app: true,
                phase: ConnectionPhase::Disconnected {
                    report_due_at: now + Duration::from_millis(disconnect.due_in_ms.into()),
                    reason: reason.unwrap_or(Reason::TransportClose).name(),
                    is_unrecoverable: disconnect.is_unrecoverable,
                    is_report_in_flight: false,
                },
            };
            drop(state.on_connect(url, &socket, tracked));
        }
        self.pending_writes_notify.notify_one();
        self.disconnects_changed_notify.notify_one();
        true
    }
}
