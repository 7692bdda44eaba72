//! Messages between linked servers, on the same node or on different ones.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};

use crate::{
    hub::LocalNode,
    linked_servers::{LinkedServers, message::MessageToServer},
    peers::{
        Patience,
        frame::{self, FrameDecodeError, tag},
        sequence::SequenceNumber,
    },
};

/// Recipient of a message whose body lists events which the node must deliver before it applies the
/// sender's next frame. No server has this id.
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
    /// Sends the message once the peers' queues have room for it.
    pub(crate) async fn send_in_turn(&self, local: &LocalNode) {
        let bytes = self.body.as_ref().map_or(0, Bytes::len);
        let _room = local
            .peers
            .reserve_forwarding(bytes, || u64::MAX, Patience::Unlimited)
            .await;
        self.send(local);
    }

    /// Sends the message to its recipients on this node and on peers. Never blocks.
    pub(crate) fn send(&self, local: &LocalNode) {
        local.peers.sequencer.send(|sequence| {
            self.deliver_locally(&local.linked_servers, Some(sequence));
            local
                .peers
                .forward_frame(u64::MAX, || self.encode(Some(sequence)).into());
        });
    }

    /// Encodes the tag, a flag for the body's presence, and a length-prefixed list of sender,
    /// recipient and body. Absent fields are empty. The sequence number follows, if there is one.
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

/// Makes every peer deliver the recoverable events that this node has acknowledged, before it applies
/// the next frame.
pub(super) fn send_fence(local: &LocalNode) {
    local.peers.forward_fence(|commits| {
        let mut body = Vec::new();
        frame::append_dependencies(&mut body, commits);
        let message = InterServerMessage {
            sender_id: local.node_name().to_owned(),
            recipient_id: Some(DEPENDENCIES_RECIPIENT_ID.to_owned()),
            body: Some(body.into()),
        };
        message.encode(None).into()
    });
}

/// Delivers a message that a peer forwarded.
pub(super) async fn receive_server_message(
    local: &LocalNode,
    from: &Arc<str>,
    bytes: &Bytes,
) -> Result<(), FrameDecodeError> {
    let (message, sequence) = InterServerMessage::decode(bytes).ok_or(FrameDecodeError)?;
    let mut body = message.body.clone().unwrap_or_default();
    match message.recipient_id.as_deref() {
        Some(DEPENDENCIES_RECIPIENT_ID) => {
            let commits = frame::read_dependencies(&mut body).ok_or(FrameDecodeError)?;
            local.hub.expect_commits(local, from, commits).await;
            local.hub.fence_action(from).await;
        }
        _ => message.deliver_locally(&local.linked_servers, sequence),
    }
    Ok(())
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
