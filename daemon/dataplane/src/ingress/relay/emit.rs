//! Applies the frames that peers forwarded.

use bytes::Bytes;
use tidings_cluster::Peer;

use super::ClusterRelay;
use crate::{
    hub::LocalNode,
    peers::frame::{self, ForwardedEmit, FrameDecodeError, tag},
};

impl ClusterRelay {
    /// Applies a peer's frames in order.
    pub(super) async fn apply_forwarded_frames(&self, from: &Peer, frames: Vec<Bytes>) {
        let Some(local) = self.local_node.upgrade() else {
            return;
        };
        for bytes in frames {
            if let Err(error) = self.apply_frame(&local, from, bytes).await {
                tracing::warn!(peer = %from.name, %error, "failed to decode an emit forwarded by a peer");
            }
        }
    }

    async fn apply_frame(
        &self,
        local: &LocalNode,
        from: &Peer,
        bytes: Bytes,
    ) -> Result<(), FrameDecodeError> {
        match bytes.first().copied().unwrap_or_default() {
            tag::SERVER_MESSAGE => self.receive_server_message(local, &bytes).await,
            tag::NAMESPACE_EVENT => {
                if let Some((call, acks)) = local.hub.receive_namespace_event(local, bytes)? {
                    let key = (from.name.clone(), call.ack_collection_id);
                    self.ack_collector.start(local, key, Some(acks));
                }
            }
            tag::FLUSH_REQUEST | tag::FLUSH_RESPONSE => self.receive_flush_frame(from, bytes)?,
            tag::PUBSUB_MESSAGE => self.pubsub.receive(bytes)?,
            _ => self.apply_emit(local, from, frame::decode(bytes)?).await,
        }
        Ok(())
    }

    async fn apply_emit(&self, local: &LocalNode, from: &Peer, emit: ForwardedEmit) {
        let hub = &local.hub;
        hub.wait_for_emit_dependencies(local, emit.dependencies)
            .await;
        if let Some(call) = emit.ack_request {
            let acks = hub
                .publish_with_ack(local, emit.request, call.timeout)
                .await;
            let key = (from.name.clone(), call.ack_collection_id);
            self.ack_collector.start(local, key, acks.ok());
        } else if let Err(error) = hub
            .publish_forwarded(local, emit.request, emit.value_version)
            .await
        {
            // Only log it: the peer has already responded to the emitter.
            tracing::debug!(peer = %from.name, %error, "rejected an emit forwarded by a peer");
        }
    }
}
