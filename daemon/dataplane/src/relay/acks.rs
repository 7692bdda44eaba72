//! Emits with acknowledgements across nodes.
//!
//! The emit is forwarded like any other, which preserves its order. Each peer collects its own
//! clients' acknowledgements and returns them in response to a separate request, which may arrive
//! before the emit.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_cluster::Peer;
use tokio::{sync::oneshot, task::JoinHandle};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, request_peers},
};
use crate::{
    event::{ClientAck, EmitRequest},
    hub::{
        AckResponses, EmitError, LocalNode, linked_servers::add_numeric_aliases_to_emit,
        order::EmitOrderTracker, publish::AckProgress,
    },
    locks::lock,
    peers::frame::RemoteAckRequest,
};

/// Time that a peer is allowed beyond the emit's own timeout.
const PEER_ACK_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The acknowledgements that this node is collecting for peers.
#[derive(Default)]
pub(super) struct PeerAckCollector(Arc<Mutex<PendingAckCollections>>);

/// Acknowledgement collections in progress, keyed by the requesting peer and its collection id.
type PendingAckCollections = HashMap<(Arc<str>, u64), PendingAckCollection>;

/// Pairs a forwarded emit with the request for its acknowledgements, whichever arrives first.
enum PendingAckCollection {
    /// The emit arrived first; the receiver yields its acknowledgements.
    EmitArrivedFirst(oneshot::Receiver<CollectedAcks>),
    /// The request arrived first and is waiting.
    AwaitingEmit(oneshot::Sender<CollectedAcks>),
}

/// Removes a collection when its request ends, even by cancellation.
struct CollectionGuard<'a> {
    collections: &'a Mutex<PendingAckCollections>,
    key: (Arc<str>, u64),
}

impl Drop for CollectionGuard<'_> {
    fn drop(&mut self) {
        lock(self.collections).remove(&self.key);
    }
}

/// Wire format of the acknowledgements that one node collected.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CollectedAcks {
    responses: Vec<(String, String, Vec<Vec<u8>>)>,
    #[serde(rename = "missing")]
    unacked_socket_ids: Vec<String>,
}

impl PeerAckCollector {
    /// Delivers a peer's emit to this node's clients, and collects their acknowledgements in the
    /// background.
    pub(super) async fn emit_and_collect_acks(
        &self,
        local: &Arc<LocalNode>,
        from: &Peer,
        request: EmitRequest,
        call: RemoteAckRequest,
    ) {
        let Ok(pending) = local
            .hub
            .publish_with_ack(local, request, call.timeout)
            .await
        else {
            return;
        };
        let key = (from.name.clone(), call.ack_collection_id);
        let sender = {
            let mut calls = lock(&self.0);
            match calls.remove(&key) {
                Some(PendingAckCollection::AwaitingEmit(waiting)) => waiting,
                _ => {
                    let (sender, receiver) = oneshot::channel();
                    calls.insert(
                        key.clone(),
                        PendingAckCollection::EmitArrivedFirst(receiver),
                    );
                    sender
                }
            }
        };
        let calls = self.0.clone();
        tokio::spawn(async move {
            let _ = sender.send(pending.collect().await.into());
            tokio::time::sleep(PEER_ACK_GRACE_PERIOD).await;
            lock(&calls).remove(&key);
        });
    }

    /// Waits for the acknowledgements that a peer requests. Returns an empty set on timeout.
    pub(super) async fn wait_for_collected_acks(
        &self,
        from: &str,
        id: u64,
        ack_timeout: Duration,
    ) -> CollectedAcks {
        let key = (Arc::from(from), id);
        let receiver = {
            let mut calls = lock(&self.0);
            match calls.remove(&key) {
                Some(PendingAckCollection::EmitArrivedFirst(receiver)) => receiver,
                _ => {
                    let (sender, receiver) = oneshot::channel();
                    calls.insert(key.clone(), PendingAckCollection::AwaitingEmit(sender));
                    receiver
                }
            }
        };
        let _guard = CollectionGuard {
            collections: &self.0,
            key,
        };
        let collected = tokio::time::timeout(ack_timeout + PEER_ACK_GRACE_PERIOD, receiver).await;
        collected.ok().and_then(Result::ok).unwrap_or_default()
    }
}

impl From<AckResponses> for CollectedAcks {
    fn from(responses: AckResponses) -> Self {
        let owned = |(socket, data, attachments): ClientAck| {
            let attachments = attachments.into_iter().map(Vec::from).collect();
            (socket.to_string(), data, attachments)
        };
        Self {
            responses: responses.responses.into_iter().map(owned).collect(),
            unacked_socket_ids: responses
                .unacked_socket_ids
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}

impl CollectedAcks {
    fn merge_into(self, responses: &mut AckResponses) {
        for (socket, data, attachments) in self.responses {
            let attachments = attachments.into_iter().map(Bytes::from).collect();
            responses.responses.push((socket.into(), data, attachments));
        }
        let missing = self.unacked_socket_ids.into_iter().map(Arc::from);
        responses.unacked_socket_ids.extend(missing);
    }
}

/// The acknowledgements from each responding peer, and the names of the unresponsive ones.
type PeerAcks = (Vec<CollectedAcks>, Vec<Arc<str>>);

/// A cluster-wide emit whose acknowledgements are pending.
#[must_use = "the acknowledgements must be collected"]
pub struct PendingClusterAcks {
    local_acks: crate::hub::publish::PendingAcks,
    peer_acks: Option<JoinHandle<PeerAcks>>,
}

impl ClusterRelay {
    /// Emits to the whole cluster and requests acknowledgements. The emit follows earlier ones in
    /// `order` and precedes later ones.
    pub async fn emit_with_ack(
        &self,
        local: &LocalNode,
        order: &mut EmitOrderTracker,
        request: EmitRequest,
        ack_timeout: Duration,
    ) -> Result<PendingClusterAcks, EmitError> {
        self.emit_with_ack_skipping_nodes(local, order, request, ack_timeout, ack_timeout, &[])
            .await
    }

    /// Emits to the cluster except `skip_nodes`, and requests acknowledgements. Peers wait
    /// `peer_timeout` for their clients, and this node waits `ack_timeout`.
    pub async fn emit_with_ack_skipping_nodes(
        &self,
        local: &LocalNode,
        order: &mut EmitOrderTracker,
        mut request: EmitRequest,
        ack_timeout: Duration,
        peer_timeout: Duration,
        skip_nodes: &[String],
    ) -> Result<PendingClusterAcks, EmitError> {
        add_numeric_aliases_to_emit(local, &mut request);
        let after = local
            .hub
            .wait_for_earlier_emits(local, order, &request)
            .await;
        let Some(cluster) = self.cluster().filter(|_| !request.local_only) else {
            let local_acks = local
                .hub
                .publish_with_ack(local, request, ack_timeout)
                .await?;
            return Ok(PendingClusterAcks {
                local_acks,
                peer_acks: None,
            });
        };
        let local_acks = local
            .hub
            .publish_with_ack(local, request.clone(), ack_timeout)
            .await?;
        let call = RemoteAckRequest {
            ack_collection_id: u64::from_ne_bytes(crate::random::bytes()),
            timeout: peer_timeout,
        };
        let peers = self
            .peers
            .forward_emit_with_ack(cluster, &request, call, skip_nodes, &after);
        let names = cluster.peer_names_in_mask(peers);
        if names.is_empty() {
            return Ok(PendingClusterAcks {
                local_acks,
                peer_acks: None,
            });
        }
        let collect_request = PeerRequest::CollectAcks {
            from: local.node_name().to_owned(),
            collection_id: call.ack_collection_id,
            timeout_ms: peer_timeout.as_millis() as u64,
        };
        let cluster = cluster.clone();
        let peer_acks = tokio::spawn(async move {
            request_peers(
                &cluster,
                &names,
                &collect_request,
                ack_timeout + 2 * PEER_ACK_GRACE_PERIOD,
            )
            .await
        });
        Ok(PendingClusterAcks {
            local_acks,
            peer_acks: Some(peer_acks),
        })
    }
}

impl PendingClusterAcks {
    /// Reports local acknowledgements as they arrive, the peers' in one batch, and finally the
    /// total number of recipients.
    pub async fn for_each_ack(self, on_progress: impl Fn(AckProgress)) {
        let Some(peer_acks) = self.peer_acks else {
            self.local_acks.for_each_ack(on_progress).await;
            return;
        };
        let recipient_count = AtomicUsize::new(0);
        let own = self.local_acks.for_each_ack(|progress| match progress {
            AckProgress::RecipientCount(count) => drop(recipient_count.fetch_add(count, Relaxed)),
            progress => on_progress(progress),
        });
        let of_peers = async {
            let (collected, _) = peer_acks.await.unwrap_or_default();
            for collected in collected {
                let mut responses = AckResponses::default();
                collected.merge_into(&mut responses);
                let count = responses.responses.len() + responses.unacked_socket_ids.len();
                recipient_count.fetch_add(count, Relaxed);
                let acks = responses
                    .responses
                    .into_iter()
                    .map(AckProgress::ClientAcked);
                acks.for_each(&on_progress);
            }
        };
        // Run both concurrently, so that a slow local client does not delay the peers'
        // acknowledgements.
        tokio::join!(own, of_peers);
        on_progress(AckProgress::RecipientCount(recipient_count.into_inner()));
    }

    /// Collects acknowledgements until all have arrived or the timeout passes. Also returns the
    /// names of unresponsive peers.
    pub async fn collect(self) -> (AckResponses, Vec<Arc<str>>) {
        let mut responses = self.local_acks.collect().await;
        let Some(peer_acks) = self.peer_acks else {
            return (responses, Vec::new());
        };
        let (collected, unresponsive) = peer_acks.await.unwrap_or_default();
        for collected in collected {
            collected.merge_into(&mut responses);
        }
        (responses, unresponsive)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "acks").assert_round_trip::<CollectedAcks>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_request_leaves_no_collection() {
        let collector = PeerAckCollector::default();
        let request = collector.wait_for_collected_acks("peer", 1, Duration::from_secs(60));
        assert!(futures_util::FutureExt::now_or_never(request).is_none());
        assert!(lock(&collector.0).is_empty());
    }
}
