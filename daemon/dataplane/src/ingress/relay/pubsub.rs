//! Queries the pub/sub subscriptions of all nodes. This node's are read at the call, so that later
//! commands of the same connection cannot change the result.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_peers},
};
use crate::ingress::pubsub::SubscriptionKind;

/// Maximum wait for a peer's response. The connection's later replies wait too.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl ClusterRelay {
    /// Returns the number of each channel's subscribers.
    ///
    /// An interested peer that does not respond counts as one. An adapter then waits for its
    /// response and times out, whereas an error reply would crash some.
    pub fn count_pubsub_subscribers(
        self: Arc<Self>,
        is_sharded: bool,
        channels: Vec<Vec<u8>>,
    ) -> impl Future<Output = Vec<usize>> {
        let mut counts = self.pubsub.count_subscribers(is_sharded, &channels);
        async move {
            let Some(cluster) = self.cluster() else {
                return counts;
            };
            let mut peers = self.pubsub.subscribed_peers();
            // Messages wait for these, so their subscribers may still answer.
            peers.extend(cluster.interrupted_peer_names());
            peers.sort();
            peers.dedup();
            let request = PeerRequest::CountSubscribers {
                is_sharded,
                channels,
            };
            let (responses, mut unresponsive) =
                request_peers::<Vec<usize>>(cluster, &peers, &request, QUERY_TIMEOUT).await;
            unresponsive.retain(|name| !self.peers.server_directory.read().is_peer_stopping(name));
            for (nth, count) in counts.iter_mut().enumerate() {
                *count += unresponsive.len()
                    + responses.iter().filter_map(|it| it.get(nth)).sum::<usize>();
            }
            counts
        }
    }

    /// Returns the subscribed names that match `pattern`, on the nodes that respond.
    pub fn list_pubsub_names(
        self: Arc<Self>,
        kind: SubscriptionKind,
        pattern: Vec<u8>,
    ) -> impl Future<Output = BTreeSet<Vec<u8>>> {
        let mut names = BTreeSet::from_iter(self.pubsub.list_names(kind, &pattern));
        async move {
            let Some(cluster) = self.cluster() else {
                return names;
            };
            let peers = self.pubsub.subscribed_peers();
            let request = PeerRequest::ListSubscribedNames { kind, pattern };
            let (responses, _) =
                request_peers::<Vec<Vec<u8>>>(cluster, &peers, &request, QUERY_TIMEOUT).await;
            names.extend(responses.into_iter().flatten());
            names
        }
    }
}
