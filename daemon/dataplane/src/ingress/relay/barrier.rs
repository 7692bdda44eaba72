//! Fences and barriers, which make peers catch up with this node.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{ClusterRelay, linked_servers::send_fence};
use crate::hub::{
    LocalNode,
    order::{ORDER_TIMEOUT, OrderTimeout},
};

/// Maximum duration of a barrier. Gossip detects a dead peer sooner.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

impl ClusterRelay {
    /// Waits until peers know this node's servers and subscriptions, and every frame that was
    /// forwarded from or to this node is applied. Returns `false` after a timeout.
    pub(crate) async fn wait_for_barrier(&self, local: &LocalNode) -> bool {
        let Some(cluster) = self.cluster() else {
            return true;
        };
        let barrier = async {
            let interest_seq = cluster.last_room_change_seq();
            send_fence(local);
            self.wait_until_peers_know_servers().await;
            self.peers
                .wait_for_room_announcement_ack(interest_seq, BARRIER_TIMEOUT)
                .await;
            self.peers.flush(&cluster.live_peer_names()).await;
        };
        timeout(BARRIER_TIMEOUT, barrier).await.is_ok()
    }
}

/// Waits, with a timeout, until `peers` have delivered the events that this node has acknowledged.
/// For a removal that does not travel among the forwarded frames.
pub(crate) async fn wait_for_delivery(local: &LocalNode, peers: &[Arc<str>]) {
    if peers.is_empty() {
        return;
    }
    send_fence(local);
    if timeout(ORDER_TIMEOUT, local.peers.flush(peers))
        .await
        .is_err()
    {
        local.hub.order_timeouts.report(OrderTimeout::Action);
    }
}
