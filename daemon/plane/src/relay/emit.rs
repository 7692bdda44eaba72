//! Emits from peers.

use bytes::Bytes;
use tidings_cluster::Peer;

use super::{Relay, linked_servers::Word};
use crate::peers::frame::{self, Forwarded};

impl Relay {
    /// Applies what a peer forwarded, in order.
    pub(super) async fn apply(&self, from: &Peer, frames: Vec<Bytes>) {
        let Some(local) = self.local() else {
            return;
        };
        for bytes in frames {
            if Word::is_one(&bytes) {
                self.heard_of_backend(&local, &bytes);
                continue;
            }
            match frame::decode(bytes) {
                Ok(Forwarded {
                    request,
                    call,
                    after,
                }) => {
                    local.hub.reach(&local, after).await;
                    if let Some(call) = call {
                        self.calls.take_in(&local, from, request, call).await;
                    } else if let Err(error) = local.hub.begin(&local, request).await.map(drop) {
                        // Whoever emitted it was answered by the peer.
                        tracing::debug!(peer = %from.name, %error, "a forwarded emit was refused");
                    }
                }
                Err(error) => tracing::warn!(peer = %from.name, %error, "not applied"),
            }
        }
    }
}
