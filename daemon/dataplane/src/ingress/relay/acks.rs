//! Emits with acknowledgements across nodes.
//!
//! The emit is forwarded like any other, which preserves its order. Each peer collects its own
//! clients' acknowledgements, and returns them in response to separate requests.

mod collector;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidings_common::pacing::pace;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::{
    confirmation::find_unreachable_nodes,
    rpc::{PeerRequest, encode_json},
};
use crate::{
    event::Emit,
    hub::{
        AckResponses, EmitError, LocalNode,
        linked_servers::is_namespace_wide,
        publish::{AckProgress, PendingAcks},
    },
    peers::{ForwardOptions, frame::RemoteAckRequest},
};
pub(super) use collector::PeerAckCollector;
use collector::{CollectedAcks, PEER_ACK_GRACE_PERIOD};

/// Some of a peer's acknowledgements, or the name of a peer that did not respond.
type PeerAcks = Result<AckResponses, Arc<str>>;

/// A cluster-wide emit whose acknowledgements are pending.
#[must_use = "the acknowledgements must be collected"]
pub struct PendingClusterAcks {
    local_acks: Vec<PendingAcks>,
    /// Bounded by the number of recipients. Closes when all peers have finished.
    peer_acks: UnboundedReceiver<PeerAcks>,
    /// The peers that were alive when the emit started.
    live_peers: Vec<Arc<str>>,
    /// The live peers that may have recipients, but had no link.
    unlinked_peers: Vec<Arc<str>>,
}

/// Emits to the whole cluster and requests acknowledgements.
pub(crate) async fn emit_with_ack(
    local: &LocalNode,
    mut emit: Emit,
    timeout: Duration,
    patience: crate::peers::Patience<'_>,
) -> Result<PendingClusterAcks, EmitError> {
    if tidings_common::tail::is_watched() {
        // The id links the reports of all nodes.
        emit.request
            .idempotency_key
            .get_or_insert_with(crate::ids::new_emit_id);
    }
    let (hub, request) = (&local.hub, &emit.request);
    pace(request.rooms.len(), request.event.serialized_len()).await;
    let _room =
        crate::hub::backpressure::reserve_for_emit(local, &emit, !request.local_only, patience)
            .await?;
    let mut local_acks = vec![hub.publish_with_ack(local, &emit, timeout).await?];
    let (live_peers, mut unlinked_peers) = (local.peers.live_peer_names(), Vec::new());
    let (peer_acks_tx, peer_acks) = mpsc::unbounded_channel();
    let mut request_acks = |peer_mask, call| {
        let unlinked = request_peer_acks(local, &live_peers, peer_mask, call, &peer_acks_tx);
        unlinked_peers.extend(unlinked);
    };
    let new_call = || RemoteAckRequest {
        ack_collection_id: u64::from_ne_bytes(tidings_common::random::bytes()),
        timeout,
    };
    if !request.local_only && local.peers.server_directory.may_have_servers() {
        let call = new_call();
        let (acks, peers) = hub.publish_namespace_event_with_ack(local, &emit, call);
        local_acks.push(acks);
        request_acks(peers, call);
    }
    if !request.local_only && local.peers.cluster().is_some() {
        let call = new_call();
        let options = ForwardOptions {
            id: request.idempotency_key.as_deref().unwrap_or_default(),
            is_ordered: true,
            ack_request: Some(call),
            value_version: None,
            is_namespace_wide: is_namespace_wide(local, &emit),
        };
        let peers = local.peers.forward_emit(&emit, options);
        request_acks(peers, call);
    }
    Ok(PendingClusterAcks {
        local_acks,
        peer_acks,
        live_peers,
        unlinked_peers,
    })
}

/// Fetches a collection from each peer in the background. Returns the live peers without a link.
fn request_peer_acks(
    local: &LocalNode,
    live_peers: &[Arc<str>],
    peer_mask: u64,
    call: RemoteAckRequest,
    acks_tx: &UnboundedSender<PeerAcks>,
) -> Vec<Arc<str>> {
    let Some(cluster) = local.peers.cluster() else {
        return Vec::new();
    };
    let linked = cluster.peer_names_in_mask(peer_mask);
    let mut unlinked = live_peers.to_vec();
    unlinked.retain(|it| !linked.contains(it) && cluster.mask_of_peer(it) & peer_mask != 0);
    for name in linked {
        if local.peers.server_directory.read().is_peer_stopping(&name) {
            continue;
        }
        let request = encode_json(&PeerRequest::CollectAcks {
            from: cluster.node_name().to_string(),
            collection_id: call.ack_collection_id,
            timeout_ms: call.timeout.as_millis() as u64,
            allows_partial: true,
        });
        let (cluster, acks_tx) = (cluster.clone(), acks_tx.clone());
        tokio::spawn(async move {
            let timeout = call.timeout + 2 * PEER_ACK_GRACE_PERIOD;
            loop {
                let response = cluster.request_peer(&name, request.clone(), timeout).await;
                let acks = response
                    .ok()
                    .and_then(|it| serde_json::from_slice::<CollectedAcks>(&it).ok());
                let has_more = acks.as_ref().is_some_and(|it| it.has_more);
                let _ = acks_tx.send(acks.map(AckResponses::from).ok_or_else(|| name.clone()));
                if !has_more {
                    return;
                }
            }
        });
    }
    unlinked
}

impl PendingClusterAcks {
    /// Reports acknowledgements as they arrive, and the number of recipients once it is known. If a
    /// peer does not respond, the number is reported only with `allows_partial_count`.
    ///
    /// Returns the sockets that did not acknowledge, and the names of the unresponsive peers.
    pub async fn for_each_ack(
        mut self,
        allows_partial_count: bool,
        on_progress: impl Fn(AckProgress),
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        // The peers together report one count.
        let counts = Mutex::new((self.local_acks.len() + 1, 0));
        let report = |progress| match progress {
            AckProgress::RecipientCount(count) => {
                let (awaited, total) = &mut *counts.lock();
                (*awaited, *total) = (*awaited - 1, *total + count);
                if *awaited == 0 {
                    on_progress(AckProgress::RecipientCount(*total));
                }
            }
            progress => on_progress(progress),
        };
        let own: Vec<_> = self
            .local_acks
            .into_iter()
            .map(|it| it.for_each_ack(&report))
            .collect();
        let (mut unacked, mut unresponsive) = (Vec::new(), Vec::new());
        let of_peers = async {
            let mut count = 0;
            while let Some(result) = self.peer_acks.recv().await {
                match result {
                    Ok(acks) => {
                        count += acks.responses.len() + acks.unacked_socket_ids.len();
                        unacked.extend(acks.unacked_socket_ids);
                        acks.responses
                            .into_iter()
                            .map(AckProgress::ClientAcked)
                            .for_each(&report);
                    }
                    Err(name) => unresponsive.push(name),
                }
            }
            if allows_partial_count || unresponsive.is_empty() {
                report(AckProgress::RecipientCount(count));
            }
        };
        let ((), own_unacked) = tokio::join!(of_peers, join_all(own));
        unacked.extend(own_unacked.into_iter().flatten());
        unresponsive.sort();
        unresponsive.dedup();
        (unacked, unresponsive)
    }

    /// Collects acknowledgements until all have arrived or the timeout passes. Also returns the
    /// unreachable nodes, whose acknowledgements may be missing.
    pub async fn collect(mut self, local: &LocalNode) -> (AckResponses, Vec<Arc<str>>) {
        let live_peers = std::mem::take(&mut self.live_peers);
        let mut unresponsive = std::mem::take(&mut self.unlinked_peers);
        let responses = Mutex::new(Vec::new());
        let on_progress = |progress| {
            if let AckProgress::ClientAcked(ack) = progress {
                responses.lock().push(ack);
            }
        };
        let (unacked_socket_ids, silent_peers) = self.for_each_ack(true, on_progress).await;
        unresponsive.extend(silent_peers);
        let responses = std::mem::take(&mut *responses.lock());
        (
            AckResponses {
                responses,
                unacked_socket_ids,
            },
            find_unreachable_nodes(local, live_peers, unresponsive).await,
        )
    }
}
