//! Looks up a connection's `sid` and options for the HTTP layer.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::ShardState;
use crate::{
    connection_options::TransportOptions,
    shard::{command::Command, context::DataPlane, keys::ConnectionKey},
};

impl ShardState {
    /// Returns the `sid` of a connection, unless it has closed.
    pub fn sid_of(&self, key: ConnectionKey) -> Option<&str> {
        Some(&self.connections.get(key)?.sid)
    }

    /// Returns the options of a connection of this shard, if it exists.
    pub(crate) fn transport_options(&self, sid: &str) -> Option<TransportOptions> {
        let connection = self.connections.get(self.connections.find_by_sid(sid)?)?;
        Some(connection.options.transport)
    }

    /// Returns the options that a linked server has set for a connection of this shard, if any.
    pub fn overridden_transport_options(&self, sid: &str) -> Option<TransportOptions> {
        let connection = self.connections.get(self.connections.find_by_sid(sid)?)?;
        let defaults = self.data_plane.linked_servers.default_options();
        (!Arc::ptr_eq(&connection.options, defaults)).then_some(connection.options.transport)
    }
}

impl DataPlane {
    /// Returns the options that a linked server has set for a connection of this node, if any.
    pub async fn overridden_transport_options(&self, sid: &str) -> Option<TransportOptions> {
        if !self.linked_servers.has_option_overrides() {
            return None;
        }
        let shard = self.local_shard_of_sid(sid).ok()?;
        let (options_tx, options_rx) = oneshot::channel();
        let sid = sid.to_owned();
        let lookup = Command::from_closure(move |state| {
            let _ = options_tx.send(state.overridden_transport_options(&sid));
        });
        self.shards[shard].mailbox.send(lookup).await.ok()?;
        options_rx.await.ok()?
    }
}
