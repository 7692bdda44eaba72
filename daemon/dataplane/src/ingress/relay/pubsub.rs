//! Counts the pub/sub subscribers of all nodes.

use std::time::Duration;

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_peers},
};

/// Maximum wait for a peer's counts. The connection's later commands wait too.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterRelay {
    /// Returns the number of each channel's subscribers.
    ///
    /// An interested peer that does not respond counts as one. An adapter then waits for its
    /// response and times out, whereas an error reply would crash some.
    pub async fn count_pubsub_subscribers(
        &self,
        is_sharded: bool,
        channels: Vec<Vec<u8>>,
    ) -> Vec<usize> {
        let mut counts = self.pubsub.count_subscribers(is_sharded, &channels);
        let Some(cluster) = self.cluster() else {
            return counts;
        };
        let mask = channels
            .iter()
            .fold(0, |mask, it| mask | self.pubsub.peer_mask_for_channel(it));
        let peers = cluster.peer_names_in_mask(mask);
        let request = PeerRequest::CountSubscribers {
            is_sharded,
            channels,
        };
        let (responses, mut unresponsive) =
            request_peers::<Vec<usize>>(cluster, &peers, &request, COUNT_TIMEOUT).await;
        unresponsive.retain(|name| !self.peers.server_directory.read().is_peer_stopping(name));
        for (nth, count) in counts.iter_mut().enumerate() {
            *count +=
                unresponsive.len() + responses.iter().filter_map(|it| it.get(nth)).sum::<usize>();
        }
        counts
    }
}
