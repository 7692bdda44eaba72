//! Hands a node's default namespaces over once a server has linked to one of its peers. The node
//! would otherwise reject the application's clients with an error after which they do not retry.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use crate::hub::LocalNode;

/// Maximum time that a starting node waits for its peers to report their links.
const PEER_LISTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Applies a takeover that predates this node's start, before the node admits its first client.
pub async fn catch_up_with_peer_takeover(local: &LocalNode) {
    if local.client_handler.can_cede_namespaces() {
        let mut directory = local.peers.server_directory.watch();
        let reported = directory.wait_for(|it| it.has_served_peer() || !it.awaits_list());
        let _ = timeout(PEER_LISTS_TIMEOUT, reported).await;
        cede_if_peer_is_served(local).await;
    }
}

/// Applies a takeover as soon as a peer reports it.
pub async fn follow_peer_takeover(local: Arc<LocalNode>) {
    let mut directory = local.peers.server_directory.watch();
    directory.mark_changed();
    while directory.changed().await.is_ok() {
        cede_if_peer_is_served(&local).await;
    }
}

async fn cede_if_peer_is_served(local: &LocalNode) {
    let is_served = local.peers.server_directory.read().has_served_peer();
    if is_served {
        local.hub.cede_namespaces_to_linked_servers(local).await;
    }
}
