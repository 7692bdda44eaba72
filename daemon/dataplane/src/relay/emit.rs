//! Applies emits that peers forwarded.

use bytes::Bytes;
use tidings_cluster::Peer;

use super::{Relay, linked_servers::ServerMessage};
use crate::peers::frame::{self, ForwardedEmit};

impl Relay {
    /// Applies a peer's forwarded emits and server messages, in order.
    pub(super) async fn apply_forwarded(&self, from: &Peer, frames: Vec<Bytes>) {
        let Some(local) = self.local() else {
            return;
        };
        for bytes in frames {
            if ServerMessage::has_tag(&bytes) {
                self.receive_server_message(&local, &bytes);
                continue;
            }
            match frame::decode(bytes) {
                Ok(ForwardedEmit {
                    request,
                    call,
                    after,
                }) => {
                    local.hub.wait_for_dependencies(&local, after).await;
                    if let Some(call) = call {
                        self.ack_collections
                            .emit_and_collect(&local, from, request, call)
                            .await;
                    } else if let Err(error) = local.hub.publish(&local, request).await.map(drop) {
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
