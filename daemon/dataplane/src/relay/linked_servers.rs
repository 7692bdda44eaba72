//! Messages between linked servers, on the same node or on different ones.

use bytes::{BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};

use super::Relay;
use crate::{
    hub::LocalNode,
    linked_servers::{LinkedServers, message::ToServer},
};

/// First byte of an encoded `ServerMessage`. Forwarded emits start with a smaller one.
const MESSAGE_TAG: u8 = 2;

/// A message from one linked server to another, or to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerMessage {
    /// Id of the sender.
    pub from: String,
    /// Id of the recipient, or `None` for all other servers.
    pub to: Option<String>,
    /// The payload, or `None` to report that the sender was lost.
    pub body: Option<Bytes>,
}

impl ServerMessage {
    /// Returns whether `bytes` start with `MESSAGE_TAG`, without validating the rest.
    pub(super) fn has_tag(bytes: &[u8]) -> bool {
        bytes.first() == Some(&MESSAGE_TAG)
    }

    /// Encodes the tag, a flag for the body's presence, and a length-prefixed list of sender,
    /// recipient and body. Absent fields are empty.
    fn encode(&self) -> Bytes {
        let to = self.to.as_deref().unwrap_or_default();
        let body = self.body.as_deref().unwrap_or_default();
        let mut bytes = BytesMut::with_capacity(32 + self.from.len() + to.len() + body.len());
        bytes.put_u8(MESSAGE_TAG);
        bytes.put_u8(u8::from(self.body.is_some()));
        let parts = [self.from.as_bytes(), to.as_bytes(), body];
        bytes.put_list(parts.into_iter());
        bytes.freeze()
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let has_body = *bytes.get(1)? != 0;
        let parts = bytes.slice(2..).take_list(Bytes::take_prefixed::<u32>)?;
        let [from, to, body] = <[Bytes; 3]>::try_from(parts).ok()?;
        let into_string = |part: Bytes| String::from_utf8(part.into()).ok();
        Some(Self {
            from: into_string(from)?,
            to: into_string(to).map(|to| Some(to).filter(|to| !to.is_empty()))?,
            body: has_body.then_some(body),
        })
    }

    /// Queues the message for its recipients that are linked to this node.
    fn deliver_locally(&self, servers: &LinkedServers) {
        let linked = servers.linked();
        let is_here = linked.iter().any(|it| *it.info.id == *self.from);
        if self.body.is_none() && is_here {
            // The sender lost its link to another node but is still linked here.
            return;
        }
        for server in linked {
            let id = &*server.info.id;
            if *id == *self.from || self.to.as_ref().is_some_and(|to| **to != *id) {
                continue;
            }
            let from = self.from.as_str().into();
            server.send(match &self.body {
                Some(body) => ToServer::Relayed(from, body.clone()),
                None => ToServer::ServerLost(from),
            });
        }
    }
}

impl Relay {
    /// Sends a local server's message to its recipients on this node and on peers. Never blocks.
    pub fn send_to_servers(&self, local: &LocalNode, message: &ServerMessage) {
        message.deliver_locally(&local.linked_servers);
        self.peers.forward_server_message(&message.encode());
    }

    /// Delivers a server message that a peer forwarded.
    pub(super) fn receive_server_message(&self, local: &LocalNode, bytes: &Bytes) {
        match ServerMessage::decode(bytes) {
            Some(message) => message.deliver_locally(&local.linked_servers),
            None => {
                tracing::warn!("failed to decode a linked server's message forwarded by a peer")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, mutated};

    use super::*;

    proptest! {
        #[test]
        fn message_round_trips(
            from in "[a-z]{1,9}",
            to in proptest::option::of("[a-z]{1,9}"),
            body in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..20)),
        ) {
            let message = ServerMessage { from, to, body: body.map(Bytes::from) };
            let bytes = message.encode();
            assert!(ServerMessage::has_tag(&bytes));
            for len in 0..bytes.len() {
                prop_assert_eq!(ServerMessage::decode(&bytes.slice(..len)), None);
            }
            prop_assert_eq!(ServerMessage::decode(&bytes), Some(message));
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in mutated(("[a-z]{0,9}", "[a-z]{0,9}").prop_map(|(from, body)| {
                ServerMessage { from, to: None, body: Some(body.into()) }.encode().into()
            })),
        ) {
            assert_memory_bound(60, &bytes, || ServerMessage::decode(&Bytes::copy_from_slice(&bytes)).is_some());
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = ServerMessage::decode(&bytes.into());
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let message = ServerMessage {
            from: "s".into(),
            to: None,
            body: Some("xy".into()),
        };
        let expected = b"\x02\x01\0\0\0\x03\0\0\0\x01s\0\0\0\0\0\0\0\x02xy";
        assert_eq!(&message.encode()[..], expected);
    }
}
