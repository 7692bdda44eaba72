//! Learns of the peers' links before a node admits its first client. It would otherwise reject
//! the clients of a linked server with an error after which they do not retry.

use std::time::Duration;

use tokio::time::timeout;

use crate::hub::LocalNode;

/// Maximum time that a starting node waits for its peers to report their links.
const PEER_LISTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the peers have reported their links, if a server could take this node over.
pub async fn wait_for_peer_links(local: &LocalNode) {
    if local.client_handler.can_cede_namespaces() {
        let mut directory = local.peers.server_directory.watch();
        let reported = directory.wait_for(|it| it.has_served_peer() || !it.awaits_list());
        let _ = timeout(PEER_LISTS_TIMEOUT, reported).await;
    }
}
