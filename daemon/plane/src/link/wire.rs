//! PURE: what is said on a link, as MessagePack. A message is a list of words in order; a word is a map
//! with one entry, its name and its fields.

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
    linked_servers::message::{self, ConnectionInfo, ToServer},
};

/// The newest protocol that is spoken here. All before it are, too.
pub(super) const PROTOCOL_VERSION: u32 = 2;

/// What a backend must know of the node.
#[derive(Clone, Debug, Serialize)]
pub struct Hello {
    /// The newest protocol that the node speaks.
    protocol: u32,
    /// The node's name.
    node: String,
    /// Its version.
    version: &'static str,
    /// Where clients reach it.
    public: PublicEndpoint,
}

/// Where clients reach a node, seen from this machine.
#[derive(Clone, Debug, Serialize)]
pub struct PublicEndpoint {
    /// The port.
    pub port: u16,
    /// The path of Socket.IO.
    pub path: String,
    /// Whether it speaks TLS.
    pub secure: bool,
    /// A name that its certificate is for, if it is known.
    pub name: Option<String>,
    /// The proxies that are believed about where a request comes from.
    pub trusted_proxies: Vec<String>,
    /// The header in which they name the client, or `auto`.
    pub client_ip_header: String,
}

impl Hello {
    /// What the node of this name says.
    pub fn new(node: &str, public: PublicEndpoint) -> Self {
        Self {
            protocol: PROTOCOL_VERSION,
            node: node.to_owned(),
            version: env!("CARGO_PKG_VERSION"),
            public,
        }
    }
}

/// What a backend is told.
struct OutboundMessage<'a>(&'a ToServer);

/// Writes a word: its name, then its fields with theirs.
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
            ToServer::VerdictRequest(request_id, connection) => {
                serialize_connection(to, "arrive", "q", *request_id, connection)
            }
            ToServer::Open(client, connection) => {
                serialize_connection(to, "open", "c", *client, connection)
            }
            ToServer::Connect(it) => message!(
                to, "connect",
                "c" => it.client,
                "nsp" => it.namespace,
                "sid" => it.id,
                "user" => it.user.as_ref().filter(|user| !is_anonymous(user)),
                // JSON.
                "auth" => it.auth.as_deref().map(RawValue::get),
                "rooms" => it.rooms,
                "recovered" => it.recovered,
                "resumed" => it.resumed,
                "data" => it.data.as_deref().map(Bin)
            ),
            ToServer::Packet(client, packet) => {
                message!(to, "packet", "c" => client, "p" => PacketParts(packet))
            }
            ToServer::Upgraded(client) => message!(to, "upgrade", "c" => client),
            ToServer::Joined(client, namespace, rooms) => {
                message!(to, "join", "c" => client, "nsp" => namespace, "rooms" => rooms)
            }
            ToServer::Left(client, namespace, rooms) => {
                message!(to, "leave", "c" => client, "nsp" => namespace, "rooms" => rooms)
            }
            ToServer::Disconnected {
                client,
                namespace,
                reason,
                ..
            } => message!(to, "gone", "c" => client, "nsp" => namespace, "reason" => reason.name()),
            ToServer::Closed { client, reason, .. } => {
                message!(to, "close", "c" => client, "reason" => reason.name())
            }
            ToServer::AckCount(request_id, clients) => {
                message!(to, "count", "q" => request_id, "n" => clients)
            }
            ToServer::Ack(request_id, packet) => {
                message!(to, "ack", "q" => request_id, "p" => PacketParts(packet))
            }
            ToServer::Relayed(from, body) => {
                message!(to, "relay", "from" => from, "body" => Bin(body))
            }
            ToServer::ServerLost(id) => message!(to, "lost", "id" => id),
        }
    }
}

/// What a client showed, behind the number of a question or of the client.
fn serialize_connection<S: Serializer>(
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
        "url" => handshake.url,
        "headers" => handshake.headers,
        "address" => handshake.ip.to_string(),
        "secure" => handshake.secure,
        "transport" => connection.transport.name()
    )
}

/// Bytes, which serde would take for numbers.
struct Bin<'a>(&'a [u8]);

impl Serialize for Bin<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// A packet: its text, then its attachments.
struct PacketParts<'a>(&'a message::Packet);

impl Serialize for PacketParts<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let message::Packet { text, attachments } = self.0;
        let mut parts = serializer.serialize_seq(Some(1 + attachments.len()))?;
        parts.serialize_element(text)?;
        for attachment in attachments {
            parts.serialize_element(&Bin(attachment))?;
        }
        parts.end()
    }
}

/// The first message.
pub(super) fn hello(hello: &Hello) -> Bytes {
    let mut bytes = Vec::new();
    write(&mut bytes, &HashMap::from([("hello", hello)]));
    encode_array(1, &bytes)
}

/// Words as messages, each of about so many bytes.
pub(super) fn outbound_messages(words: &[Arc<ToServer>], size: usize) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let (mut bytes, mut count) = (Vec::new(), 0);
    for message in words {
        write(&mut bytes, &OutboundMessage(message));
        count += 1;
        if bytes.len() >= size {
            messages.push(encode_array(count, &bytes));
            bytes.clear();
            count = 0;
        }
    }
    if count > 0 {
        messages.push(encode_array(count, &bytes));
    }
    messages
}

fn write(bytes: &mut Vec<u8>, message: &impl Serialize) {
    let mut serializer = rmp_serde::Serializer::new(bytes).with_struct_map();
    message
        .serialize(&mut serializer)
        .expect("memory takes all, and MessagePack all of these types");
}

/// A list of so many words.
fn encode_array(count: u32, messages: &[u8]) -> Bytes {
    /// MessagePack's `array 32`.
    const ARRAY_32: u8 = 0xdd;
    [&[ARRAY_32], &count.to_be_bytes()[..], messages]
        .concat()
        .into()
}

/// What a backend asks for.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(super) enum ServerRequest {
    /// Who it is.
    Ready(Ready),
    /// It takes clients from here on.
    Take {},
    /// It is asked from here on before they connect.
    Judge {},
    /// What becomes of one.
    Verdict {
        #[serde(rename = "q")]
        request_id: u64,
        /// By what the backend knows the client again.
        #[serde(default)]
        token: String,
        /// If it is refused.
        #[serde(default)]
        status: Option<u16>,
        #[serde(default)]
        headers: Vec<(String, String)>,
        #[serde(default, deserialize_with = "bytes")]
        body: Bytes,
    },
    Packet {
        #[serde(rename = "c")]
        client: u64,
        #[serde(deserialize_with = "packet")]
        #[serde(rename = "p")]
        packet: message::Packet,
        #[serde(default)]
        volatile: bool,
    },
    Close {
        #[serde(rename = "c")]
        client: u64,
    },
    Join {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    Leave {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    Data {
        #[serde(rename = "c")]
        client: u64,
        nsp: String,
        #[serde(deserialize_with = "bytes")]
        data: Bytes,
    },
    Emit(Emit),
    Ask {
        #[serde(rename = "q")]
        request_id: u64,
        /// Milliseconds.
        #[serde(default)]
        timeout: Option<u64>,
        emit: Emit,
    },
    Relay {
        #[serde(default)]
        to: Option<String>,
        #[serde(deserialize_with = "bytes")]
        body: Bytes,
    },
    /// It has dealt with so many more of the words that it was told.
    Done {
        #[serde(rename = "n")]
        count: u64,
    },
    /// It takes no more clients; others get those that it has.
    Bye {},
}

/// Who a backend is. What it does not say is as in protocol 1.
#[derive(Debug, Deserialize, PartialEq)]
pub(super) struct Ready {
    pub(super) protocol: u32,
    pub(super) id: String,
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) application: String,
    #[serde(default)]
    pub(super) path: Option<String>,
    /// Whether its clients go on with another when it is gone.
    #[serde(default = "yes")]
    #[serde(rename = "survive")]
    pub(super) supports_failover: bool,
    /// Whether it takes clients before it says so.
    #[serde(default = "yes")]
    #[serde(rename = "takes")]
    pub(super) accepts_clients: bool,
}

fn yes() -> bool {
    true
}

/// An event for rooms.
#[derive(Debug, Deserialize, PartialEq)]
pub(super) struct Emit {
    pub(super) nsp: String,
    /// Everybody, if there are none.
    #[serde(default, deserialize_with = "names_of")]
    pub(super) rooms: Vec<String>,
    #[serde(default, deserialize_with = "names_of")]
    pub(super) except: Vec<String>,
    #[serde(default)]
    pub(super) volatile: bool,
    #[serde(deserialize_with = "packet")]
    #[serde(rename = "p")]
    pub(super) packet: message::Packet,
    /// For this node's clients only.
    #[serde(default)]
    #[serde(rename = "near")]
    pub(super) local_only: bool,
    /// Nodes that hear it from the backend itself.
    #[serde(default)]
    #[serde(rename = "skip")]
    pub(super) skip_nodes: Vec<String>,
}

/// Lists and maps within one another that are read. Words have five levels; what is unknown may have more.
const MAX_NESTING_DEPTH: usize = 100;

/// Reads a message.
pub(super) fn read(bytes: &[u8]) -> Result<Vec<ServerRequest>, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    // Each takes room on the thread's stack.
    reader.set_max_depth(MAX_NESTING_DEPTH);
    Vec::deserialize(&mut reader)
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Part::deserialize(deserializer).map(Bytes::from)
}

/// Names of rooms.
fn names_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<LenientRoomName>::deserialize(deserializer)?.into_iter();
    Ok(names.map(|LenientRoomName(name)| name).collect())
}

fn packet<'de, D: Deserializer<'de>>(deserializer: D) -> Result<message::Packet, D::Error> {
    struct PacketParts;

    impl<'de> Visitor<'de> for PacketParts {
        type Value = message::Packet;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a list of a text and attachments")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<message::Packet, A::Error> {
            let Some(Part::Text(text)) = parts.next_element()? else {
                return Err(serde::de::Error::invalid_length(0, &self));
            };
            let mut attachments = Vec::new();
            while let Some(part) = parts.next_element::<Part>()? {
                attachments.push(Bytes::from(part));
            }
            Ok(message::Packet { text, attachments })
        }
    }

    deserializer.deserialize_seq(PacketParts)
}

/// What a server in JavaScript takes for a room's name. Many have numbers, some nothing by mistake; a text
/// that a client said may end within a character, which MessagePack's library there writes as bytes that
/// are no UTF-8. None of it is to break the link: what can be no name becomes the empty one, which is
/// refused.
struct LenientRoomName(String);

impl<'de> Deserialize<'de> for LenientRoomName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NameVisitor;

        impl<'de> Visitor<'de> for NameVisitor {
            type Value = String;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a room's name")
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

/// One part of a packet.
enum Part {
    Text(String),
    Bytes(Bytes),
}

impl From<Part> for Bytes {
    fn from(part: Part) -> Self {
        match part {
            Part::Text(text) => text.into(),
            Part::Bytes(bytes) => bytes,
        }
    }
}

impl<'de> Deserialize<'de> for Part {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PartVisitor;

        impl Visitor<'_> for PartVisitor {
            type Value = Part;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("text or bytes")
            }

            fn visit_str<E>(self, text: &str) -> Result<Part, E> {
                Ok(Part::Text(text.to_owned()))
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Part, E> {
                Ok(Part::Bytes(Bytes::copy_from_slice(bytes)))
            }
        }

        deserializer.deserialize_any(PartVisitor)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, any, prop_assert_eq, proptest};
    use serde_json::json;
    use tidings_bounds::{assert_memory_bound_with_base, msgpack, mutated};

    use super::*;

    /// As a backend in another language would write it.
    fn written(value: &serde_json::Value) -> Vec<u8> {
        rmp_serde::to_vec_named(value).unwrap()
    }

    #[test]
    fn decodes_server_requests() {
        let bytes = written(&json!([
            { "ready": { "protocol": 1, "id": "a", "more": true } },
            { "packet": { "c": 65, "p": ["2[\"a\"]"] } },
            { "emit": { "nsp": "/", "p": ["2[\"b\"]"], "skip": ["n2"] } },
            { "done": { "n": 3 } },
            { "bye": {} },
        ]));
        let messages = read(&bytes).unwrap();
        let text = |text: &str| message::Packet {
            text: text.to_owned(),
            attachments: Vec::new(),
        };
        let expected = [
            ServerRequest::Ready(Ready {
                protocol: 1,
                id: "a".into(),
                name: String::new(),
                application: String::new(),
                path: None,
                supports_failover: true,
                accepts_clients: true,
            }),
            ServerRequest::Packet {
                client: 65,
                packet: text("2[\"a\"]"),
                volatile: false,
            },
            ServerRequest::Emit(Emit {
                nsp: "/".into(),
                rooms: Vec::new(),
                except: Vec::new(),
                volatile: false,
                packet: text("2[\"b\"]"),
                local_only: false,
                skip_nodes: vec!["n2".into()],
            }),
            ServerRequest::Done { count: 3 },
            ServerRequest::Bye {},
        ];
        assert_eq!(messages, expected);
    }

    /// Of @msgpack/msgpack 3.1: `encode([{ join: { c: 1, nsp: "/", rooms: ["a\ud83d", 42, undefined, new
    /// Date(0), [1], {}, 0.5] } }])`.
    #[test]
    fn any_javascript_value_decodes_as_a_room_name() {
        let bytes =
            b"\x91\x81\xa4join\x83\xa1c\x01\xa3nsp\xa1/\xa5rooms\x97\xa4a\xed\xa0\xbd\x2a\xc0\
                      \xd6\xff\0\0\0\0\x91\x01\x80\xcb\x3f\xe0\0\0\0\0\0\0";
        let messages = read(bytes).unwrap();
        let ServerRequest::Join { rooms, .. } = &messages[0] else {
            panic!("another word");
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
            read(&deep(MAX_NESTING_DEPTH / 2)).unwrap(),
            [ServerRequest::Bye {}]
        );
        assert!(read(&deep(100_000)).is_err());
    }

    #[test]
    fn messages_are_split_into_batches() {
        let message = || Arc::new(ToServer::ServerLost("x".repeat(40).into()));
        let all = [message(), message(), message()];
        let messages = outbound_messages(&all, 60);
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
            let queued = [Arc::new(ToServer::Packet(7, packet.clone()))];
            // A backend may say the same.
            let read = read(&outbound_messages(&queued, 100)[0]).unwrap();
            prop_assert_eq!(read, [ServerRequest::Packet { client: 7, packet, volatile: false }]);
        }

        #[test]
        fn decode_memory_is_bounded(
            arbitrary in msgpack(),
            messages in mutated(Just(written(&json!([
                { "ready": { "protocol": 1, "id": "a", "more": [[{}]] } },
                { "packet": { "c": 65, "p": ["2[\"a\"]"], "volatile": true } },
                { "emit": { "nsp": "/", "rooms": ["r", "s"], "p": ["2[\"b\"]"], "skip": ["n2"] } },
                { "join": { "c": 65, "nsp": "/", "rooms": ["r"] } },
                { "ask": { "q": 1, "timeout": 5, "emit": { "nsp": "/", "p": ["2[\"b\"]"] } } },
                { "data": { "c": 65, "nsp": "/", "data": "x" } },
                { "done": { "n": 3 } },
                { "bye": {} },
            ])))),
        ) {
            /// What serde takes at once for each list that says how long it is.
            const SERDE_PREALLOC_BYTES: usize = 4 << 20;
            for bytes in [arbitrary, messages] {
                assert_memory_bound_with_base(SERDE_PREALLOC_BYTES, 60, &bytes, || read(&bytes).is_ok());
            }
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = read(&bytes);
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::{Samples, assert_snapshot};

    use super::*;

    #[test]
    fn inbound_messages_are_unchanged() {
        Samples::load("link", "from-server")
            .assert_fields_are_read::<ServerRequest>()
            .assert_covers::<Ready>()
            .assert_covers::<Emit>();
    }

    #[test]
    fn hello_is_unchanged() {
        let public = PublicEndpoint {
            port: 3000,
            path: "/socket.io/".into(),
            secure: true,
            name: Some("a.example".into()),
            trusted_proxies: vec!["10.0.0.0/8".into()],
            client_ip_header: "auto".into(),
        };
        let hello = Hello {
            version: "1.2.3",
            ..Hello::new("a", public)
        };
        assert_snapshot(
            "link-hello",
            &(serde_json::to_string_pretty(&hello).unwrap() + "\n"),
        );
    }
}
