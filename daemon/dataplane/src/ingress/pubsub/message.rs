//! PURE: a published message, its format between nodes, and its topic.
//!
//! Channels that are equal up to their first `#` share a topic, which is what a report of lost
//! messages names.

use std::borrow::Cow;

use bytes::{Buf, Bytes};
use tidings_codec::{Decode, Encode};

use super::glob;
use crate::peers::frame::tag;

/// The namespace of pub/sub rooms. Those of Socket.IO start with a slash.
pub(super) const INTEREST_NAMESPACE: &str = "pubsub";

/// The room of every node that has subscribers, and the topic of a pattern that spans several.
pub(super) const ANY_CHANNEL_ROOM: &str = "#";

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether the channel is a shard channel, which patterns never match.
    pub is_sharded: bool,
    /// The channel's name.
    pub channel: Bytes,
    /// The content.
    pub payload: Bytes,
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(6 + self.channel.len() + self.payload.len());
        bytes.extend([tag::PUBSUB_MESSAGE, self.is_sharded.into()]);
        bytes.put_length_prefixed::<u32>(&self.channel);
        bytes.extend_from_slice(&self.payload);
        bytes
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let [_tag, is_sharded] = bytes.try_get_u16().ok()?.to_be_bytes();
        Some(Self {
            is_sharded: is_sharded != 0,
            channel: bytes.take_length_prefixed::<u32>()?,
            payload: bytes,
        })
    }
}

pub(super) fn channel_topic(channel: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(
        channel
            .split(|byte| *byte == b'#')
            .next()
            .unwrap_or_default(),
    )
}

pub(super) fn pattern_topic(pattern: &[u8]) -> Cow<'_, str> {
    match glob::literal_prefix(pattern).contains(&b'#') {
        true => channel_topic(pattern),
        false => ANY_CHANNEL_ROOM.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn message_round_trips(is_sharded: bool, channel: Vec<u8>, payload: Vec<u8>) {
            let message = Message { is_sharded, channel: channel.into(), payload: payload.into() };
            let bytes = Bytes::from(message.encode());
            for len in 0..6 + message.channel.len() {
                prop_assert_eq!(Message::decode(bytes.slice(..len)), None);
            }
            prop_assert_eq!(Message::decode(bytes), Some(message));
        }

        #[test]
        fn pattern_has_the_topic_of_a_matching_channel(pattern in r"[a#*?\\]{0,4}\*", channel in "[a#]{0,5}") {
            let (pattern, channel) = (pattern.as_bytes(), channel.as_bytes());
            let room = pattern_topic(pattern);
            prop_assert!(!glob::matches(pattern, channel) || room == ANY_CHANNEL_ROOM || room == channel_topic(channel));
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let message = Message {
            is_sharded: true,
            channel: "c".into(),
            payload: "xy".into(),
        };
        assert_eq!(message.encode(), b"\x06\x01\0\0\0\x01cxy");
    }
}
