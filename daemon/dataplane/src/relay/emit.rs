//! Applies emits that peers forwarded.

use bytes::Bytes;
use tidings_cluster::Peer;

use super::{ClusterRelay, linked_servers::InterServerMessage};
use crate::peers::frame::{self, ForwardedEmit};

impl ClusterRelay {
    /// Applies a peer's forwarded emits and server messages, in order.
    pub(super) async fn apply_forwarded_frames(&self, from: &Peer, frames: Vec<Bytes>) {
        let Some(local) = self.local_node() else {
            return;
        };
        for bytes in frames {
            if InterServerMessage::has_server_message_tag(&bytes) {
                self.receive_server_message(&local, &bytes).await;
                continue;
            }
            match frame::decode(bytes) {
                Ok(ForwardedEmit {
                    request,
                    ack_request,
                    dependencies,
                    value_version,
                }) => {
                    local
                        .hub
                        .wait_for_emit_dependencies(&local, dependencies)
                        .await;
                    if let Some(call) = ack_request {
                        self.ack_collector
                            .emit_and_collect_acks(&local, from, request, call)
                            .await;
                    } else if let Err(error) = local
                        .hub
                        .publish_forwarded(&local, request, value_version)
                        .await
                    {
                        // Only log it: the peer has already responded to the emitter.
                        tracing::debug!(peer = %from.name, %error, "rejected an emit forwarded by a peer");
                    }
                }
                Err(error) => {
                    tracing::warn!(peer = %from.name, %error, "failed to decode an emit forwarded by a peer")
                }
            }
        }
    }
}
