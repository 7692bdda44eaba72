//! Finds the options that apply to an Engine.IO request: the node's settings, or those of the
//! client's linked server.

use std::sync::Arc;

use tidings_dataplane::{
    connection_options::{ConnectionOptions, TransportOptions},
    handler::Handshake,
    ids::ConnectionLocation,
};

use super::public_state::PublicConnectionContext;

/// Returns the options for a new connection.
pub(super) fn for_handshake(
    ctx: &PublicConnectionContext,
    handshake: &Handshake,
) -> Arc<ConnectionOptions> {
    let node = &ctx.listener_state.node;
    let servers = &node.linked_servers;
    match node.client_handler.has_linked_namespaces() {
        true => servers.options_for_new_client(handshake),
        false => servers.default_options().clone(),
    }
}

/// Returns the options of the connection `sid`, or the node's settings if it does not exist.
pub(super) async fn for_existing_connection(
    ctx: &PublicConnectionContext,
    location: ConnectionLocation,
    sid: &str,
) -> TransportOptions {
    let node = &ctx.listener_state.node;
    // The futures are boxed, so that a pending poll does not carry their state.
    let overridden = match location {
        ConnectionLocation::Local(owner) if owner == ctx.shard.index => {
            let state = ctx.shard.state.borrow();
            state
                .connections()
                .overridden_transport_options(sid, &ctx.shard.data_plane.linked_servers)
        }
        ConnectionLocation::Local(_) => Box::pin(node.overridden_transport_options(sid)).await,
        ConnectionLocation::Remote(boot) => {
            Box::pin(node.relay.client_proxy.transport_options.look_up(boot, sid)).await
        }
    };
    overridden.unwrap_or(node.linked_servers.default_options().transport)
}
