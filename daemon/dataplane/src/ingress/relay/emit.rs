//! Applies the frames that peers forwarded.

use std::collections::HashSet;

use bytes::Bytes;
use tidings_cluster::{Peer, proto::RoomKey};

use super::{ClusterRelay, linked_servers::receive_server_message};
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
        let mut lagging_rooms = HashSet::new();
        for bytes in frames {
            if let Err(error) = self
                .apply_frame(&local, from, bytes, &mut lagging_rooms)
                .await
            {
                tidings_common::warn_throttled!(
                    error = format_args!("{}: {error}", from.name),
                    "failed to decode a frame forwarded by a peer"
                );
            }
        }
        if !lagging_rooms.is_empty() {
            self.peers
                .report_lagging_rooms(&from.name, lagging_rooms.into_iter());
        }
    }

    async fn apply_frame(
        &self,
        local: &LocalNode,
        from: &Peer,
        bytes: Bytes,
        lagging_rooms: &mut HashSet<RoomKey>,
    ) -> Result<(), FrameDecodeError> {
        match bytes.first().copied().unwrap_or_default() {
            tag::SERVER_MESSAGE => receive_server_message(local, &from.name, &bytes).await?,
            tag::ACTION => {
                let action = serde_json::from_slice(&bytes[1..]).or(Err(FrameDecodeError))?;
                self.action_inbox.receive(local, &from.name, action).await;
            }
            tag::COMMITS => {
                let commits =
                    frame::read_dependencies(&mut bytes.slice(1..)).ok_or(FrameDecodeError)?;
                local.hub.expect_commits(local, &from.name, commits).await;
            }
            tag::NAMESPACE_EVENT => {
                if let Some((call, acks)) = local.hub.receive_namespace_event(local, bytes)? {
                    let key = (from.name.clone(), call.ack_collection_id);
                    self.ack_collector.start(local, key, Some(acks));
                }
            }
            tag::FLUSH_REQUEST | tag::FLUSH_RESPONSE => {
                self.peers.receive_flush_frame(from, bytes)?
            }
            tag::PUBSUB_MESSAGE => self.pubsub.receive(bytes)?,
            tag::LAGGING_ROOMS => self.peers.receive_lagging_rooms(&bytes[1..]),
            _ => {
                self.apply_emit(local, from, frame::decode(bytes)?, lagging_rooms)
                    .await
            }
        }
        Ok(())
    }

    async fn apply_emit(
        &self,
        local: &LocalNode,
        from: &Peer,
        forwarded: ForwardedEmit,
        lagging_rooms: &mut HashSet<RoomKey>,
    ) {
        let ForwardedEmit {
            emit,
            ack_request,
            dependencies,
            value_version,
        } = forwarded;
        let hub = &local.hub;
        // Conflated values wait for nothing.
        if value_version.is_none() || emit.request.rooms.len() > 1 || !dependencies.is_empty() {
            hub.expect_commits(local, &from.name, dependencies).await;
            hub.fence_emit(&from.name).await;
        }
        if let Some(call) = ack_request {
            let acks = hub.publish_with_ack(local, &emit, call.timeout).await;
            let key = (from.name.clone(), call.ack_collection_id);
            self.ack_collector.start(local, key, acks.ok());
        } else if let Err(error) = hub
            .publish_forwarded(local, emit, value_version, lagging_rooms)
            .await
        {
            // Only log it: the peer has already responded to the emitter.
            tracing::debug!(peer = %from.name, %error, "rejected an emit forwarded by a peer");
        }
    }
}
