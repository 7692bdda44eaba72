//! Messages between linked servers, on the same node or on different ones, and their actions on the
//! sockets of other nodes.

use std::{collections::BTreeSet, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};
use tidings_history::slots::Room;

use super::ClusterRelay;
use crate::{
    hub::{
        LocalNode,
        linked_servers::{EmitNodeScope, skips_own_clients},
        order::EmitOrderTracker,
        room_changes::{recoverable_rooms, rooms_with_remote_feeds},
    },
    linked_servers::{LinkedServers, message::MessageToServer},
    peers::{
        frame::{self, tag},
        sequence::SequenceNumber,
    },
    shard::target::{SocketAction, SocketSelector},
};

/// Recipient of a message whose body is a socket action for the node itself. Older nodes find no
/// server with this id, and ignore the message.
const NODE_RECIPIENT_ID: &str = "\u{1}node";

/// Like `NODE_RECIPIENT_ID`, for a body that lists events which the node must deliver before it
/// applies the sender's next frame.
const DEPENDENCIES_RECIPIENT_ID: &str = "\u{1}dependencies";

/// A message from one linked server to another, or to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterServerMessage {
    /// Id of the sender.
    pub sender_id: String,
    /// Id of the recipient, or `None` for all other servers.
    pub recipient_id: Option<String>,
    /// The payload, or `None` to report that the sender was lost.
    pub body: Option<Bytes>,
}

impl InterServerMessage {
    /// Encodes the tag, a flag for the body's presence, and a length-prefixed list of sender,
    /// recipient and body. Absent fields are empty. Earlier releases ignore the sequence number
    /// at the end.
    fn encode(&self, sequence: Option<SequenceNumber>) -> Bytes {
        let to = self.recipient_id.as_deref().unwrap_or_default();
        let body = self.body.as_deref().unwrap_or_default();
        let mut bytes = BytesMut::with_capacity(32 + self.sender_id.len() + to.len() + body.len());
        bytes.put_u8(tag::SERVER_MESSAGE);
        bytes.put_u8(u8::from(self.body.is_some()));
        let parts = [self.sender_id.as_bytes(), to.as_bytes(), body];
        bytes.put_list(parts.into_iter());
        if let Some(sequence) = sequence {
            sequence.write_to(&mut bytes);
        }
        bytes.freeze()
    }

    fn decode(bytes: &Bytes) -> Option<(Self, Option<SequenceNumber>)> {
        let has_body = *bytes.get(1)? != 0;
        let mut rest = bytes.slice(2..);
        let parts = rest.take_list(Bytes::take_length_prefixed::<u32>)?;
        let [from, to, body] = <[Bytes; 3]>::try_from(parts).ok()?;
        let into_string = |part: Bytes| String::from_utf8(part.into()).ok();
        let message = Self {
            sender_id: into_string(from)?,
            recipient_id: into_string(to).map(|to| Some(to).filter(|to| !to.is_empty()))?,
            body: has_body.then_some(body),
        };
        Some((message, SequenceNumber::read_from(&mut rest)))
    }

    /// Queues the message for its recipients that are linked to this node.
    fn deliver_locally(&self, servers: &LinkedServers, sequence: Option<SequenceNumber>) {
        let linked = servers.connected_servers();
        let is_here = linked.iter().any(|it| *it.info.id == *self.sender_id);
        if self.body.is_none() && is_here {
            // The sender lost its link to another node but is still linked here.
            return;
        }
        for server in linked {
            let id = &*server.info.id;
            if *id == *self.sender_id || self.recipient_id.as_ref().is_some_and(|to| **to != *id) {
                continue;
            }
            let from = self.sender_id.as_str().into();
            server.send(match &self.body {
                Some(body) => MessageToServer::RelayedFromServer(from, body.clone(), sequence),
                None => MessageToServer::ServerLost(from),
            });
        }
    }
}

impl ClusterRelay {
    /// Sends a local server's message to its recipients on this node and on peers. Never blocks.
    pub fn send_to_linked_servers(&self, local: &LocalNode, message: &InterServerMessage) {
        self.peers.sequencer.send(|sequence| {
            message.deliver_locally(&local.linked_servers, Some(sequence));
            self.peers
                .forward_linked_server_message(&message.encode(Some(sequence)), &[]);
        });
    }

    /// Applies a local server's action to the sockets of all nodes. Unlike a request to peers, a
    /// forwarded message keeps its place among the forwarded emits.
    pub(crate) async fn apply_server_action(
        self: &Arc<Self>,
        local: &LocalNode,
        target: SocketSelector,
        action: SocketAction,
        scope: &EmitNodeScope,
    ) {
        if scope.local_only {
            return apply_in_shards(local, target, action).await;
        }
        if !skips_own_clients(local, &target.except) {
            self.store_server_removals(local, &target, &action).await;
        }
        let message = InterServerMessage {
            sender_id: local.node_name().to_owned(),
            recipient_id: Some(NODE_RECIPIENT_ID.to_owned()),
            body: serde_json::to_vec(&(&target, &action))
                .ok()
                .map(Bytes::from),
        };
        self.peers
            .forward_linked_server_message(&message.encode(None), &scope.excluded_nodes);
        let changes_recoverable_room = !rooms_to_await(local, &target, &action).is_empty();
        apply_in_shards(local, target, action).await;
        if changes_recoverable_room {
            // The events of such a room are not forwarded, so they would not follow the action.
            self.wait_briefly_for_barrier(local).await;
        }
    }

    /// Makes every node deliver an emitter's recoverable events, and those that this node has just
    /// acknowledged, before whatever this node applies or forwards next.
    pub(crate) async fn order_after_emits(&self, local: &LocalNode, order: &mut EmitOrderTracker) {
        let own = local.hub.wait_for_commits(order).await;
        self.peers.send_removal_dependencies(&own, |dependencies| {
            let mut body = Vec::new();
            frame::append_dependencies(&mut body, dependencies);
            let message = InterServerMessage {
                sender_id: local.node_name().to_owned(),
                recipient_id: Some(DEPENDENCIES_RECIPIENT_ID.to_owned()),
                body: Some(body.into()),
            };
            self.peers
                .forward_linked_server_message(&message.encode(None), &[]);
        });
    }

    /// Delivers a server message that a peer forwarded.
    pub(super) async fn receive_server_message(&self, local: &LocalNode, bytes: &Bytes) {
        let Some((message, sequence)) = InterServerMessage::decode(bytes) else {
            return tracing::warn!(
                "failed to decode a linked server's message forwarded by a peer"
            );
        };
        if message.recipient_id.as_deref() == Some(DEPENDENCIES_RECIPIENT_ID) {
            return match frame::read_dependencies(&mut message.body.unwrap_or_default()) {
                Some(events) => local.hub.wait_for_removal_dependencies(local, events).await,
                None => tracing::warn!("failed to decode the emit dependencies sent by a peer"),
            };
        }
        if message.recipient_id.as_deref() != Some(NODE_RECIPIENT_ID) {
            return message.deliver_locally(&local.linked_servers, sequence);
        }
        match serde_json::from_slice(&message.body.unwrap_or_default()) {
            Ok((target, action)) => apply_in_shards(local, target, action).await,
            Err(error) => {
                tracing::warn!(%error, "failed to decode a linked server's action forwarded by a peer")
            }
        }
    }
}

async fn apply_in_shards(local: &LocalNode, target: SocketSelector, action: SocketAction) {
    if skips_own_clients(local, &target.except) {
        return;
    }
    let rooms = rooms_to_await(local, &target, &action);
    let is_join = matches!(action, SocketAction::Join(_));
    let shared = Arc::new((target, action));
    let has_matched = local
        .hub
        .query_shards(move |state| state.apply_server_action(&shared.0, &shared.1))
        .await;
    if !has_matched.contains(&true) {
        return;
    }
    if is_join {
        local.hub.open_room_feeds(local, rooms).await;
    } else {
        local.hub.wait_for_leaves(rooms).await;
    }
}

/// Returns the rooms in which an emit could overtake an action.
fn rooms_to_await(
    local: &LocalNode,
    target: &SocketSelector,
    action: &SocketAction,
) -> BTreeSet<Room> {
    match (&target.namespace, action) {
        _ if skips_own_clients(local, &target.except) => BTreeSet::new(),
        (Some(namespace), SocketAction::Leave(rooms)) => recoverable_rooms(local, namespace, rooms),
        (Some(namespace), SocketAction::Join(rooms)) => {
            rooms_with_remote_feeds(local, namespace, rooms)
        }
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    proptest! {
        #[test]
        fn message_round_trips(
            sender_id in "[a-z]{1,9}",
            recipient_id in proptest::option::of("[a-z]{1,9}"),
            body in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..20)),
        ) {
            let message = InterServerMessage { sender_id, recipient_id, body: body.map(Bytes::from) };
            let bytes = message.encode(None);
            prop_assert_eq!(bytes[0], tag::SERVER_MESSAGE);
            for len in 0..bytes.len() {
                prop_assert_eq!(InterServerMessage::decode(&bytes.slice(..len)), None);
            }
            prop_assert_eq!(InterServerMessage::decode(&bytes), Some((message.clone(), None)));
            let sequence = crate::peers::sequence::Sequencer::default().send(Some);
            prop_assert_eq!(InterServerMessage::decode(&message.encode(sequence)), Some((message, sequence)));
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in with_random_mutations(("[a-z]{0,9}", "[a-z]{0,9}").prop_map(|(sender_id, body)| {
                InterServerMessage { sender_id, recipient_id: None, body: Some(body.into()) }.encode(None).into()
            })),
        ) {
            assert_memory_bound(60, &bytes, || InterServerMessage::decode(&Bytes::copy_from_slice(&bytes)).is_some());
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = InterServerMessage::decode(&bytes.into());
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let message = InterServerMessage {
            sender_id: "s".into(),
            recipient_id: None,
            body: Some("xy".into()),
        };
        let expected = b"\x02\x01\0\0\0\x03\0\0\0\x01s\0\0\0\0\0\0\0\x02xy";
        assert_eq!(&message.encode(None)[..], expected);
    }
}
