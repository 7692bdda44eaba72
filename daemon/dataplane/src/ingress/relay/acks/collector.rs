//! Collects the acknowledgements of forwarded emits, until the emitting peer requests them. The
//! request may arrive before the emit.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, UnboundedReceiver, UnboundedSender},
    time::{Instant, timeout_at},
};

use crate::{
    event::ClientAck,
    hub::{
        AckResponses, LocalNode,
        publish::{AckProgress, PendingAcks},
    },
};

/// Time that a peer is allowed beyond the emit's own timeout.
pub(super) const PEER_ACK_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Time for which a partial response waits for more acknowledgements.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// The acknowledgements that this node is collecting for peers.
#[derive(Default)]
pub(in crate::ingress::relay) struct PeerAckCollector(
    Arc<Mutex<HashMap<CollectionKey, Collection>>>,
);

/// The requesting peer and its collection id.
type CollectionKey = (Arc<str>, u64);

/// The end of a collection's channel that is not in use. The channel is bounded by the number of
/// recipients.
enum Collection {
    AwaitingRequest(UnboundedReceiver<CollectionUpdate>),
    AwaitingEmit(UnboundedSender<CollectionUpdate>),
}

enum CollectionUpdate {
    Acked(ClientAck),
    /// The collection has ended without the acknowledgements of these sockets.
    Ended(Vec<Arc<str>>),
}

/// Removes a collection when its request ends, even by cancellation.
struct CollectionGuard<'a>(&'a PeerAckCollector, &'a CollectionKey);

impl Drop for CollectionGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(self.1);
    }
}

/// Wire format of the acknowledgements that one node collected.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::ingress::relay) struct CollectedAcks {
    responses: Vec<(Arc<str>, String, Vec<Vec<u8>>)>,
    #[serde(rename = "missing")]
    unacked_socket_ids: Vec<Arc<str>>,
    /// Whether the request must be repeated for the rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_more: bool,
}

impl From<CollectedAcks> for AckResponses {
    fn from(collected: CollectedAcks) -> Self {
        let responses = collected
            .responses
            .into_iter()
            .map(|(socket, data, attachments)| {
                (
                    socket,
                    data,
                    attachments.into_iter().map(Bytes::from).collect(),
                )
            });
        Self {
            responses: responses.collect(),
            unacked_socket_ids: collected.unacked_socket_ids,
        }
    }
}

impl PeerAckCollector {
    /// Collects in the background. `pending` is `None` if this node has rejected the emit.
    pub(in crate::ingress::relay) fn start(
        &self,
        local: &LocalNode,
        key: CollectionKey,
        pending: Option<PendingAcks>,
    ) {
        let mut collections = self.0.lock();
        let sender = match collections.remove(&key) {
            Some(Collection::AwaitingEmit(sender)) => sender,
            _ => {
                let (sender, receiver) = mpsc::unbounded_channel();
                collections.insert(key.clone(), Collection::AwaitingRequest(receiver));
                sender
            }
        };
        let (collections, blocker) = (
            self.0.clone(),
            local.linked_servers.handover_blockers.token(),
        );
        tokio::spawn(async move {
            let on_progress = |progress| {
                if let AckProgress::ClientAcked(ack) = progress {
                    let _ = sender.send(CollectionUpdate::Acked(ack));
                }
            };
            let missing = match pending {
                Some(pending) => pending.for_each_ack(on_progress).await,
                None => Vec::new(),
            };
            let _ = sender.send(CollectionUpdate::Ended(missing));
            drop(blocker);
            tokio::time::sleep(PEER_ACK_GRACE_PERIOD).await;
            collections.lock().remove(&key);
        });
    }

    /// Waits until a collection has ended or, if `allows_partial`, has some acknowledgements.
    /// Returns an empty set on timeout.
    pub(in crate::ingress::relay) async fn wait_for_acks(
        &self,
        key: CollectionKey,
        ack_timeout: Duration,
        allows_partial: bool,
    ) -> CollectedAcks {
        let mut receiver = {
            let mut collections = self.0.lock();
            match collections.remove(&key) {
                Some(Collection::AwaitingRequest(receiver)) => receiver,
                _ => {
                    let (sender, receiver) = mpsc::unbounded_channel();
                    collections.insert(key.clone(), Collection::AwaitingEmit(sender));
                    receiver
                }
            }
        };
        let guard = CollectionGuard(self, &key);
        let mut deadline = Instant::now() + ack_timeout + PEER_ACK_GRACE_PERIOD;
        let mut collected = CollectedAcks::default();
        while let Ok(Some(update)) = timeout_at(deadline, receiver.recv()).await {
            match update {
                CollectionUpdate::Acked((socket, data, attachments)) => {
                    let attachments = attachments.into_iter().map(Vec::from).collect();
                    collected.responses.push((socket, data, attachments));
                }
                CollectionUpdate::Ended(unacked_socket_ids) => {
                    return CollectedAcks {
                        unacked_socket_ids,
                        ..collected
                    };
                }
            }
            if allows_partial {
                deadline = deadline.min(Instant::now() + BATCH_DELAY);
            }
        }
        drop(guard);
        collected.has_more = allows_partial && !collected.responses.is_empty();
        if collected.has_more {
            self.0
                .lock()
                .insert(key, Collection::AwaitingRequest(receiver));
        }
        collected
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
        let request = collector.wait_for_acks(("peer".into(), 1), Duration::from_secs(60), true);
        assert!(futures_util::FutureExt::now_or_never(request).is_none());
        assert!(collector.0.lock().is_empty());
    }
}
