//! PURE: the link's MessagePack encoding.
//!
//! Each WebSocket message is a batch: an array of link messages, in order. A link message is a map
//! with one entry, from its name to its fields.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
    ser::{SerializeSeq, SerializeStructVariant},
};
use serde_json::value::RawValue;

use crate::{
    ids::is_anonymous,
    linked_servers::{
        message::{self, ConnectionInfo, MessageToServer, RoomAction, RoomChange},
        options::{OptionLimits, RequestedOptions},
    },
};

/// The newest supported protocol version. All earlier versions are supported too.
pub(super) const PROTOCOL_VERSION: u32 = 3;

/// The node's first message to a linked server.
#[derive(Clone, Debug, Serialize)]
pub struct HelloMessage {
    /// The newest protocol version that the node supports.
    #[serde(rename = "protocol")]
    protocol_version: u32,
    /// Node name.
    #[serde(rename = "node")]
    node_name: String,
    /// Software version of the node.
    #[serde(rename = "version")]
    software_version: &'static str,
    /// Whether the clients of linked namespaces need a session, which only the node can check.
    #[serde(rename = "authenticates")]
    requires_session: bool,
    /// The range of options that the node grants.
    #[serde(rename = "limits")]
    option_limits: OptionLimits,
    /// Whether the node accepts stream connections.
    #[serde(rename = "streams")]
    accepts_streams: bool,
    /// The node's public listener.
    #[serde(rename = "public")]
    public_endpoint: PublicEndpoint,
}

/// The node's public listener, as seen from this machine.
#[derive(Clone, Debug, Serialize)]
pub struct PublicEndpoint {
    /// TCP port.
    pub port: u16,
    /// URL path of Socket.IO.
    pub path: String,
    /// Whether the listener uses TLS.
    pub secure: bool,
    /// A host name for which the listener's TLS certificate is valid, if known.
    #[serde(rename = "name")]
    pub certificate_host_name: Option<String>,
    /// Proxies that are trusted to report client addresses.
    pub trusted_proxies: Vec<String>,
    /// Header in which trusted proxies report the client address, or `auto`.
    pub client_ip_header: String,
}

impl HelloMessage {
    /// Creates the greeting of the named node.
    pub fn new(
        node: &str,
        public_endpoint: PublicEndpoint,
        requires_session: bool,
        option_limits: OptionLimits,
    ) -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            node_name: node.to_owned(),
            software_version: env!("CARGO_PKG_VERSION"),
            requires_session,
            option_limits,
            accepts_streams: true,
            public_endpoint,
        }
    }
}

/// Serializes a `MessageToServer` in the wire format.
struct OutboundMessage<'a>(&'a MessageToServer);

/// Serializes a link message from its name and `field => value` pairs.
macro_rules! message {
    ($to:ident, $name:expr, $($field:expr => $value:expr),+) => {{
        let mut word = $to.serialize_struct_variant("", 0, $name, [$($field),+].len())?;
        $(word.serialize_field($field, &$value)?;)+
        word.end()
    }};
}

impl Serialize for OutboundMessage<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            MessageToServer::ConnectVerdictRequest(request_id, connection) => {
                serialize_connection_message(to, "arrive", "q", *request_id, connection)
            }
            MessageToServer::ConnectionOpened(client, connection) => {
                serialize_connection_message(to, "open", "c", *client, connection)
            }
            MessageToServer::SocketConnectRequest(it) => message!(
                to, "connect",
                "c" => it.client_number,
                "nsp" => it.namespace,
                "sid" => it.id,
                "user" => it.user.as_ref().filter(|user| !is_anonymous(user)),
                // JSON.
                "auth" => it.auth_payload.as_deref().map(RawValue::get),
                "rooms" => it.rooms,
                "recovered" => it.was_recovered,
                "resumed" => it.was_admitted_by_lost_server,
                "data" => it.socket_data.as_deref().map(MessagePackBinary)
            ),
            MessageToServer::ClientPacket(client, packet) => {
                message!(to, "packet", "c" => client, "p" => PacketParts(packet))
            }
            MessageToServer::TransportUpgraded(client, transport) => {
                message!(to, "upgrade", "c" => client, "transport" => transport.name())
            }
            MessageToServer::RoomsJoined(client, namespace, rooms) => {
                message!(to, "join", "c" => client, "nsp" => namespace, "rooms" => rooms)
            }
            MessageToServer::RoomsLeft(client, namespace, rooms) => {
                message!(to, "leave", "c" => client, "nsp" => namespace, "rooms" => rooms)
            }
            MessageToServer::SocketDisconnected {
                client_number,
                namespace,
                reason,
                ..
            } => {
                message!(to, "gone", "c" => client_number, "nsp" => namespace, "reason" => reason.name())
            }
            MessageToServer::ConnectionClosed {
                client_number,
                reason,
                ..
            } => {
                message!(to, "close", "c" => client_number, "reason" => reason.name())
            }
            MessageToServer::EmitRecipientCount(request_id, clients) => {
                message!(to, "count", "q" => request_id, "n" => clients)
            }
            MessageToServer::ClientAck(request_id, packet) => {
                message!(to, "ack", "q" => request_id, "p" => PacketParts(packet))
            }
            MessageToServer::RelayedFromServer(from, body) => {
                message!(to, "relay", "from" => from, "body" => MessagePackBinary(body))
            }
            MessageToServer::ServerLost(id) => message!(to, "lost", "id" => id),
            MessageToServer::RoomEvent(it, request_id) => message!(
                to, "event",
                "q" => request_id,
                "id" => it.emit_id,
                "nsp" => it.namespace,
                "rooms" => it.rooms,
                "except" => it.excluded_rooms,
                "volatile" => it.volatile,
                "p" => PacketParts(&it.packet)
            ),
            MessageToServer::RoomAction(action, request_id) => {
                serialize_room_action(to, *request_id, action)
            }
            MessageToServer::Synced(request_id) => message!(to, "synced", "q" => request_id),
        }
    }
}

fn serialize_room_action<S: Serializer>(
    to: S,
    request_id: u64,
    action: &RoomAction,
) -> Result<S::Ok, S::Error> {
    let (join, leave, disconnect) = match &action.change {
        RoomChange::Join(rooms) => (Some(rooms), None, None),
        RoomChange::Leave(rooms) => (None, Some(rooms), None),
        RoomChange::Disconnect { close: true } => (None, None, Some(DisconnectScope::Connection)),
        RoomChange::Disconnect { close: false } => (None, None, Some(DisconnectScope::Namespace)),
    };
    message!(
        to, "action",
        "q" => request_id,
        "nsp" => action.namespace,
        "rooms" => action.rooms,
        "except" => action.excluded_rooms,
        "join" => join,
        "leave" => leave,
        "disconnect" => disconnect
    )
}

/// Serializes a message that describes a connection. `number` is a request id or a client number,
/// stored under `key`.
fn serialize_connection_message<S: Serializer>(
    to: S,
    name: &'static str,
    key: &'static str,
    number: u64,
    connection: &ConnectionInfo,
) -> Result<S::Ok, S::Error> {
    let handshake = &connection.handshake;
    message!(
        to, name,
        key => number,
        "sid" => connection.sid,
        "url" => handshake.url,
        "headers" => handshake.headers,
        "address" => handshake.ip.to_string(),
        "secure" => handshake.secure,
        "transport" => connection.transport.name()
    )
}

/// Serializes as MessagePack binary rather than as an array of integers.
struct MessagePackBinary<'a>(&'a [u8]);

impl Serialize for MessagePackBinary<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Serializes a packet as an array of its text and its attachments.
struct PacketParts<'a>(&'a message::Packet);

impl Serialize for PacketParts<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let message::Packet { text, attachments } = self.0;
        let mut parts = serializer.serialize_seq(Some(1 + attachments.len()))?;
        parts.serialize_element(text)?;
        for attachment in attachments {
            parts.serialize_element(&MessagePackBinary(attachment))?;
        }
        parts.end()
    }
}

/// Encodes the batch that opens a link.
pub(super) fn encode_hello(hello: &HelloMessage) -> Bytes {
    let mut bytes = Vec::new();
    write_message(&mut bytes, &HashMap::from([("hello", hello)]));
    prepend_msgpack_array_header(1, &bytes)
}

/// Encodes messages into batches of about `size` bytes each.
pub(super) fn encode_batches(words: &[Arc<MessageToServer>], size: usize) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let (mut bytes, mut count) = (Vec::new(), 0);
    for message in words {
        write_message(&mut bytes, &OutboundMessage(message));
        count += 1;
        if bytes.len() >= size {
            messages.push(prepend_msgpack_array_header(count, &bytes));
            bytes.clear();
            count = 0;
        }
    }
    if count > 0 {
        messages.push(prepend_msgpack_array_header(count, &bytes));
    }
    messages
}

fn write_message(bytes: &mut Vec<u8>, message: &impl Serialize) {
    let mut serializer = rmp_serde::Serializer::new(bytes).with_struct_map();
    message
        .serialize(&mut serializer)
        .expect("serializing these types to a Vec cannot fail");
}

/// Prefixes `count` encoded messages with an array header.
fn prepend_msgpack_array_header(count: u32, messages: &[u8]) -> Bytes {
    /// MessagePack's `array 32`.
    const ARRAY_32_MARKER: u8 = 0xdd;
    [&[ARRAY_32_MARKER], &count.to_be_bytes()[..], messages]
        .concat()
        .into()
}

/// A message from a linked server.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(super) enum LinkedServerRequest {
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
pub(super) struct ReadyMessage {
    #[serde(rename = "protocol")]
    pub(super) protocol_version: u32,
    pub(super) id: String,
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) application: String,
    #[serde(default)]
    pub(super) path: Option<String>,
    /// Whether the server's clients fail over to another server when this one is lost.
    #[serde(default = "yes")]
    #[serde(rename = "survive")]
    pub(super) supports_failover: bool,
    /// Whether the server accepts clients immediately, without first sending a `take` message.
    #[serde(default = "yes")]
    #[serde(rename = "takes")]
    pub(super) accepts_clients: bool,
    /// Whether the server forwards live events to some of the node's clients itself.
    #[serde(default, rename = "delivers")]
    pub(super) delivers_events: bool,
    /// How long the server may be busy, and therefore silent.
    #[serde(default, rename = "timeout")]
    pub(super) idle_timeout_ms: u64,
    /// Engine.IO options for the server's clients.
    #[serde(default)]
    pub(super) options: Box<RequestedOptions>,
}

fn yes() -> bool {
    true
}

/// A server's emit to rooms.
#[derive(Debug, Deserialize, PartialEq)]
pub(super) struct EmitMessage {
    pub(super) nsp: String,
    /// Target rooms; empty for the whole namespace.
    #[serde(default, deserialize_with = "names_of")]
    pub(super) rooms: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(super) except: Vec<String>,
    #[serde(default)]
    pub(super) volatile: bool,
    #[serde(deserialize_with = "packet")]
    #[serde(rename = "p")]
    pub(super) packet: message::Packet,
    /// Whether to deliver only to this node's clients.
    #[serde(default)]
    #[serde(rename = "near")]
    pub(super) local_only: bool,
    /// Nodes that get the emit directly from the server.
    #[serde(default)]
    #[serde(rename = "skip")]
    pub(super) skip_nodes: Vec<String>,
}

/// A server's action on the sockets that nodes hold.
#[derive(Debug, Deserialize, PartialEq)]
pub(super) struct ActionMessage {
    pub(super) nsp: String,
    /// Rooms whose members are selected; empty for the whole namespace.
    #[serde(default, deserialize_with = "names_of")]
    pub(super) rooms: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(super) except: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(super) join: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(super) leave: Vec<String>,
    #[serde(default)]
    pub(super) disconnect: Option<DisconnectScope>,
}

/// The scope of a disconnect: one namespace or the whole connection.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DisconnectScope {
    Namespace,
    Connection,
}

/// Maximum nesting of arrays and maps. Known messages have five levels; unknown fields may have
/// more.
const MAX_NESTING_DEPTH: usize = 100;

/// Decodes a batch from a server.
pub(super) fn decode_batch(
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
mod tests {
    use proptest::prelude::{Just, any, prop_assert_eq, proptest};
    use serde_json::json;
    use tidings_test_support::{
        assert_memory_bound_with_base, msgpack_bytes_strategy, with_random_mutations,
    };

    use super::*;

    /// Encodes `value` as a server in another language would.
    fn encode_as_msgpack(value: &serde_json::Value) -> Vec<u8> {
        rmp_serde::to_vec_named(value).unwrap()
    }

    #[test]
    fn decodes_server_requests() {
        let bytes = encode_as_msgpack(&json!([
            { "ready": { "protocol": 1, "id": "a", "more": true } },
            { "packet": { "c": 65, "p": ["2[\"a\"]"] } },
            { "emit": { "nsp": "/", "p": ["2[\"b\"]"], "skip": ["n2"] } },
            { "done": { "n": 3 } },
            { "bye": {} },
        ]));
        let messages = decode_batch(&bytes).unwrap();
        let text = |text: &str| message::Packet {
            text: text.to_owned(),
            attachments: Vec::new(),
        };
        let expected = [
            LinkedServerRequest::Ready(ReadyMessage {
                protocol_version: 1,
                id: "a".into(),
                name: String::new(),
                application: String::new(),
                path: None,
                supports_failover: true,
                accepts_clients: true,
                delivers_events: false,
                idle_timeout_ms: 0,
                options: Box::default(),
            }),
            LinkedServerRequest::SendPacket {
                client: 65,
                packet: text("2[\"a\"]"),
                volatile: false,
            },
            LinkedServerRequest::Emit(EmitMessage {
                nsp: "/".into(),
                rooms: Vec::new(),
                except: Vec::new(),
                volatile: false,
                packet: text("2[\"b\"]"),
                local_only: false,
                skip_nodes: vec!["n2".into()],
            }),
            LinkedServerRequest::AckMessages { count: 3 },
            LinkedServerRequest::Bye {},
        ];
        assert_eq!(messages, expected);
    }

    /// The input is from @msgpack/msgpack 3.1: `encode([{ join: { c: 1, nsp: "/", rooms:
    /// ["a\ud83d", 42, undefined, new Date(0), [1], {}, 0.5] } }])`.
    #[test]
    fn any_javascript_value_decodes_as_a_room_name() {
        let bytes =
            b"\x91\x81\xa4join\x83\xa1c\x01\xa3nsp\xa1/\xa5rooms\x97\xa4a\xed\xa0\xbd\x2a\xc0\
                      \xd6\xff\0\0\0\0\x91\x01\x80\xcb\x3f\xe0\0\0\0\0\0\0";
        let messages = decode_batch(bytes).unwrap();
        let LinkedServerRequest::JoinRooms { rooms, .. } = &messages[0] else {
            panic!("expected a join");
        };
        let cut = "a\u{fffd}\u{fffd}\u{fffd}";
        assert_eq!(rooms, &[cut, "42", "null", "", "", "", "0.5"]);
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep = |levels: usize| {
            let head = b"\x91\x81\xa3bye\x81\xa4more";
            let lists = std::iter::repeat_n(0x91, levels);
            [&head[..], &lists.collect::<Vec<u8>>(), b"\x01"].concat()
        };
        assert_eq!(
            decode_batch(&deep(MAX_NESTING_DEPTH / 2)).unwrap(),
            [LinkedServerRequest::Bye {}]
        );
        assert!(decode_batch(&deep(100_000)).is_err());
    }

    #[test]
    fn messages_are_split_into_batches() {
        let message = || Arc::new(MessageToServer::ServerLost("x".repeat(40).into()));
        let all = [message(), message(), message()];
        let messages = encode_batches(&all, 60);
        let counts: Vec<u32> = messages
            .iter()
            .map(|bytes| u32::from_be_bytes(bytes[1..5].try_into().unwrap()))
            .collect();
        assert_eq!(counts, [2, 1]);
        let first: Vec<serde_json::Value> = rmp_serde::from_slice(&messages[1]).unwrap();
        assert_eq!(first, [json!({ "lost": { "id": "x".repeat(40) } })]);
    }

    proptest! {
        #[test]
        fn packet_round_trips(
            text in ".{0,20}",
            attachments in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..3),
        ) {
            let attachments = attachments.into_iter().map(Bytes::from).collect();
            let packet = message::Packet { text, attachments };
            let queued = [Arc::new(MessageToServer::ClientPacket(7, packet.clone()))];
            // `packet` has the same format in both directions.
            let read = decode_batch(&encode_batches(&queued, 100)[0]).unwrap();
            prop_assert_eq!(read, [LinkedServerRequest::SendPacket { client: 7, packet, volatile: false }]);
        }

        #[test]
        fn decode_memory_is_bounded(
            arbitrary in msgpack_bytes_strategy(),
            messages in with_random_mutations(Just(encode_as_msgpack(&json!([
                { "ready": { "protocol": 1, "id": "a", "more": [[{}]] } },
                { "packet": { "c": 65, "p": ["2[\"a\"]"], "volatile": true } },
                { "emit": { "nsp": "/", "rooms": ["r", "s"], "p": ["2[\"b\"]"], "skip": ["n2"] } },
                { "join": { "c": 65, "nsp": "/", "rooms": ["r"] } },
                { "ask": { "q": 1, "timeout": 5, "emit": { "nsp": "/", "p": ["2[\"b\"]"] } } },
                { "data": { "c": 65, "nsp": "/", "data": "x" } },
                { "configure": { "options": { "max_payload": 5, "transports": ["polling"], "cookie": { "name": "io" } } } },
                { "subscribe": { "nsp": "/", "rooms": ["r"] } },
                { "recipients": { "q": 1, "sids": ["s"] } },
                { "ack": { "q": 1, "sid": "s", "p": ["30[]"] } },
                { "done": { "n": 3 } },
                { "bye": {} },
            ])))),
        ) {
            /// Memory that serde preallocates for lists from their declared length.
            const SERDE_PREALLOC_BYTES: usize = 4 << 20;
            for bytes in [arbitrary, messages] {
                assert_memory_bound_with_base(SERDE_PREALLOC_BYTES, 60, &bytes, || decode_batch(&bytes).is_ok());
            }
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = decode_batch(&bytes);
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::{GoldenSamples, assert_matches_golden_file};

    use super::*;
    use crate::linked_servers::options::tests::{TEST_CAPS, test_defaults};

    #[test]
    fn inbound_wire_format_is_unchanged() {
        GoldenSamples::load("link", "from-server")
            .assert_no_field_is_ignored::<LinkedServerRequest>()
            .assert_covers_fields_and_variants::<ReadyMessage>()
            .assert_covers_fields_and_variants::<RequestedOptions>()
            .assert_covers_fields_and_variants::<EmitMessage>();
    }

    #[test]
    fn hello_wire_format_is_unchanged() {
        let public = PublicEndpoint {
            port: 3000,
            path: "/socket.io/".into(),
            secure: true,
            certificate_host_name: Some("a.example".into()),
            trusted_proxies: vec!["10.0.0.0/8".into()],
            client_ip_header: "auto".into(),
        };
        let hello = HelloMessage {
            protocol_version: 2,
            software_version: "1.2.3",
            ..HelloMessage::new(
                "a",
                public,
                true,
                OptionLimits::new(TEST_CAPS, &test_defaults()),
            )
        };
        assert_matches_golden_file(
            "link-hello",
            &(serde_json::to_string_pretty(&hello).unwrap() + "\n"),
        );
    }
}
