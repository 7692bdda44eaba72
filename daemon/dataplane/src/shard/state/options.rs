//! Looks up a connection's options from another thread.

use tokio::sync::oneshot;

use crate::{
    connection_options::TransportOptions,
    shard::{command::Command, context::DataPlane},
};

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
            let servers = &state.data_plane.linked_servers;
            let _ = options_tx.send(
                state
                    .connections
                    .overridden_transport_options(&sid, servers),
            );
        });
        self.shards[shard].mailbox.send(lookup).await.ok()?;
        options_rx.await.ok()?
    }
}
