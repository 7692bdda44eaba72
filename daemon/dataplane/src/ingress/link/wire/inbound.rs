//! PURE: decodes the messages from a linked server to the node.

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::DisconnectScope;
use crate::linked_servers::{message, options::RequestedOptions};

/// A message from a linked server.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(in crate::ingress::link) enum LinkedServerRequest {
    /// Identifies the server; must be its first message.
    Ready(ReadyMessage),
    /// Replaces the options for clients that connect from now on.
    Configure {
        options: Box<RequestedOptions>,
    },
    /// The server accepts clients from now on.
    #[serde(rename = "take")]
    StartAcceptingClients {},
    /// Asks the node to request this server's verdict on each client before it connects, from now
    /// on.
    #[serde(rename = "judge")]
    StartVettingClients {},
    /// The server's verdict on a connecting client.
    #[serde(rename = "verdict")]
    ConnectVerdict {
        #[serde(rename = "q")]
        request_id: u64,
        /// Token by which the server recognizes the client later.
        #[serde(default)]
        token: String,
        /// HTTP status, if the client is rejected.
        #[serde(default)]
        status: Option<u16>,
        #[serde(default)]
        headers: Vec<(String, String)>,
        #[serde(default, deserialize_with = "bytes")]
        body: Bytes,
    },
    #[serde(rename = "packet")]
    SendPacket {
        #[serde(rename = "c")]
        client: u64,
        #[serde(deserialize_with = "packet")]
        #[serde(rename = "p")]
        packet: message::Packet,
        #[serde(default)]
        volatile: bool,
    },
    #[serde(rename = "close")]
    CloseClient {
        #[serde(rename = "c")]
        client: u64,
    },
    #[serde(rename = "join")]
    JoinRooms {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    #[serde(rename = "leave")]
    LeaveRooms {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    #[serde(rename = "data")]
    SetSocketData {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "bytes")]
        data: Bytes,
    },
    Emit(EmitMessage),
    #[serde(rename = "ask")]
    EmitWithAck {
        #[serde(rename = "q")]
        request_id: u64,
        /// Acknowledgement timeout in milliseconds.
        #[serde(default)]
        #[serde(rename = "timeout")]
        timeout_ms: Option<u64>,
        emit: EmitMessage,
    },
    #[serde(rename = "relay")]
    RelayToServers {
        #[serde(default)]
        to: Option<String>,
        #[serde(deserialize_with = "bytes")]
        body: Bytes,
    },
    /// The server holds members of these rooms itself, and wants their events.
    Subscribe {
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
        /// Present if the server holds sockets already: its time without a link, in milliseconds.
        #[serde(default, rename = "unlinked")]
        unlinked_ms: Option<u64>,
    },
    Unsubscribe {
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    /// The sockets that an `event` or `action` with a request id has reached.
    Recipients {
        #[serde(rename = "q")]
        request_id: u64,
        #[serde(rename = "sids", deserialize_with = "names_of")]
        socket_ids: Vec<String>,
    },
    /// One recipient's acknowledgement of an `event`.
    #[serde(rename = "ack")]
    RecipientAck {
        #[serde(rename = "q")]
        request_id: u64,
        #[serde(rename = "sid")]
        socket_id: String,
        #[serde(rename = "p", deserialize_with = "packet")]
        packet: message::Packet,
    },
    /// Changes the rooms of the selected clients of all nodes, or disconnects them.
    Action(ActionMessage),
    /// Asks for a `synced` once all earlier requests are applied.
    Sync {
        #[serde(rename = "q")]
        request_id: u64,
    },
    /// Like `Sync`, but also waits for the other nodes.
    Barrier {
        #[serde(rename = "q")]
        request_id: u64,
    },
    /// The server has reacted to `drain`, and no longer needs this link.
    Drained {},
    /// The server has processed `count` more of the node's messages.
    #[serde(rename = "done")]
    AckMessages {
        #[serde(rename = "n")]
        count: u64,
    },
    /// The server is leaving; its clients fail over.
    Bye {},
}

/// A server's identity and options. Omitted fields default to the behaviour of protocol 1.
#[derive(Debug, Deserialize, PartialEq)]
pub(in crate::ingress::link) struct ReadyMessage {
    #[serde(rename = "protocol")]
    pub(in crate::ingress::link) protocol_version: u32,
    pub(in crate::ingress::link) id: String,
    #[serde(default)]
    pub(in crate::ingress::link) name: String,
    #[serde(default)]
    pub(in crate::ingress::link) application: String,
    #[serde(default)]
    pub(in crate::ingress::link) path: Option<String>,
    /// Whether the server's clients fail over to another server when this one is lost.
    #[serde(default = "yes")]
    #[serde(rename = "survive")]
    pub(in crate::ingress::link) supports_failover: bool,
    /// Whether the server accepts clients immediately, without first sending a `take` message.
    #[serde(default = "yes")]
    #[serde(rename = "takes")]
    pub(in crate::ingress::link) accepts_clients: bool,
    /// Whether the server forwards live events to some of the node's clients itself.
    #[serde(default, rename = "delivers")]
    pub(in crate::ingress::link) delivers_events: bool,
    /// Whether the server wants the messages `servers` and `drain`.
    #[serde(default, rename = "roster")]
    pub(in crate::ingress::link) wants_roster: bool,
    /// How long the server may be busy, and therefore silent.
    #[serde(default, rename = "timeout")]
    pub(in crate::ingress::link) idle_timeout_ms: u64,
    /// Engine.IO options for the server's clients.
    #[serde(default)]
    pub(in crate::ingress::link) options: Box<RequestedOptions>,
}

fn yes() -> bool {
    true
}

/// A server's emit to rooms.
#[derive(Debug, Deserialize, PartialEq)]
pub(in crate::ingress::link) struct EmitMessage {
    /// Asks for `stored`, and lets the history recognize a resend.
    #[serde(default)]
    pub(in crate::ingress::link) id: Option<String>,
    /// Whether a node may have had the emit, so that only its recoverable rooms get it.
    #[serde(default, rename = "resent")]
    pub(in crate::ingress::link) is_resent: bool,
    pub(in crate::ingress::link) nsp: String,
    /// Target rooms; empty for the whole namespace.
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) rooms: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) except: Vec<String>,
    #[serde(default)]
    pub(in crate::ingress::link) volatile: bool,
    #[serde(deserialize_with = "packet")]
    #[serde(rename = "p")]
    pub(in crate::ingress::link) packet: message::Packet,
    /// Whether to deliver only to this node's clients.
    #[serde(default)]
    #[serde(rename = "near")]
    pub(in crate::ingress::link) local_only: bool,
    /// Nodes that get the emit directly from the server.
    #[serde(default)]
    #[serde(rename = "skip")]
    pub(in crate::ingress::link) skip_nodes: Vec<String>,
}

/// A server's action on the sockets that nodes hold.
#[derive(Debug, Deserialize, PartialEq)]
pub(in crate::ingress::link) struct ActionMessage {
    pub(in crate::ingress::link) nsp: String,
    /// Rooms whose members are selected; empty for the whole namespace.
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) rooms: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) except: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) join: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(in crate::ingress::link) leave: Vec<String>,
    #[serde(default)]
    pub(in crate::ingress::link) disconnect: Option<DisconnectScope>,
    #[serde(default, rename = "near")]
    pub(in crate::ingress::link) local_only: bool,
    #[serde(default, rename = "skip")]
    pub(in crate::ingress::link) skip_nodes: Vec<String>,
}

/// Maximum nesting of arrays and maps. Known messages have five levels; unknown fields may have
/// more.
pub(super) const MAX_NESTING_DEPTH: usize = 100;

/// Decodes a batch from a server.
pub(in crate::ingress::link) fn decode_batch(
    bytes: &[u8],
) -> Result<Vec<LinkedServerRequest>, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    // Each level uses stack space.
    reader.set_max_depth(MAX_NESTING_DEPTH);
    Vec::deserialize(&mut reader)
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    PacketPart::deserialize(deserializer).map(Bytes::from)
}

/// Deserializes a list of room names leniently.
fn names_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<LenientRoomName>::deserialize(deserializer)?.into_iter();
    Ok(names.map(|LenientRoomName(name)| name).collect())
}

fn packet<'de, D: Deserializer<'de>>(deserializer: D) -> Result<message::Packet, D::Error> {
    struct PacketParts;

    impl<'de> Visitor<'de> for PacketParts {
        type Value = message::Packet;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an array of packet text and attachments")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<message::Packet, A::Error> {
            let Some(PacketPart::Text(text)) = parts.next_element()? else {
                return Err(serde::de::Error::invalid_length(0, &self));
            };
            let mut attachments = Vec::new();
            while let Some(part) = parts.next_element::<PacketPart>()? {
                attachments.push(Bytes::from(part));
            }
            Ok(message::Packet { text, attachments })
        }
    }

    deserializer.deserialize_seq(PacketParts)
}

/// Any value that a JavaScript server may pass as a room name.
///
/// Many servers use numbers, and some pass `undefined` by mistake. A client's string may end in a
/// lone surrogate, which the JavaScript MessagePack library writes as invalid UTF-8. None of these
/// may break the link: an unusable value becomes the empty name, which is rejected later.
struct LenientRoomName(String);

impl<'de> Deserialize<'de> for LenientRoomName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NameVisitor;

        impl<'de> Visitor<'de> for NameVisitor {
            type Value = String;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a room name")
            }

            fn visit_str<E>(self, text: &str) -> Result<String, E> {
                Ok(text.to_owned())
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
                Ok(String::from_utf8_lossy(bytes).into_owned())
            }

            fn visit_u64<E>(self, number: u64) -> Result<String, E> {
                Ok(number.to_string())
            }

            fn visit_i64<E>(self, number: i64) -> Result<String, E> {
                Ok(number.to_string())
            }

            fn visit_f64<E>(self, number: f64) -> Result<String, E> {
                Ok(number.to_string())
            }

            fn visit_bool<E>(self, truth: bool) -> Result<String, E> {
                Ok(truth.to_string())
            }

            fn visit_unit<E>(self) -> Result<String, E> {
                Ok("null".to_owned())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<String, A::Error> {
                while items.next_element::<IgnoredAny>()?.is_some() {}
                Ok(String::new())
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<String, A::Error> {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(String::new())
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, of: D) -> Result<String, D::Error> {
                IgnoredAny::deserialize(of).map(|_| String::new())
            }
        }

        deserializer
            .deserialize_any(NameVisitor)
            .map(LenientRoomName)
    }
}

/// One element of an encoded packet: its text or an attachment.
enum PacketPart {
    Text(String),
    Bytes(Bytes),
}

impl From<PacketPart> for Bytes {
    fn from(part: PacketPart) -> Self {
        match part {
            PacketPart::Text(text) => text.into(),
            PacketPart::Bytes(bytes) => bytes,
        }
    }
}

impl<'de> Deserialize<'de> for PacketPart {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PartVisitor;

        impl Visitor<'_> for PartVisitor {
            type Value = PacketPart;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("text or bytes")
            }

            fn visit_str<E>(self, text: &str) -> Result<PacketPart, E> {
                Ok(PacketPart::Text(text.to_owned()))
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<PacketPart, E> {
                Ok(PacketPart::Bytes(Bytes::copy_from_slice(bytes)))
            }
        }

        deserializer.deserialize_any(PartVisitor)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn inbound_wire_format_is_unchanged() {
        GoldenSamples::load("link", "from-server")
            .assert_no_field_is_ignored::<LinkedServerRequest>()
            .assert_covers_fields_and_variants::<ReadyMessage>()
            .assert_covers_fields_and_variants::<RequestedOptions>()
            .assert_covers_fields_and_variants::<EmitMessage>();
    }
}
