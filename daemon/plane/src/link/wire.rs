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
    ids::is_stranger,
    linked_servers::message::{self, Opened, ToBackend},
};

/// The newest protocol that is spoken here. All before it are, too.
pub(super) const PROTOCOL: u32 = 2;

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
    public: Public,
}

/// Where clients reach a node, seen from this machine.
#[derive(Clone, Debug, Serialize)]
pub struct Public {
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
    pub fn new(node: &str, public: Public) -> Self {
        Self {
            protocol: PROTOCOL,
            node: node.to_owned(),
            version: env!("CARGO_PKG_VERSION"),
            public,
        }
    }
}

/// What a backend is told.
struct Told<'a>(&'a ToBackend);

/// Writes a word: its name, then its fields with theirs.
macro_rules! word {
    ($to:ident, $name:expr, $($field:expr => $value:expr),+) => {{
        let mut word = $to.serialize_struct_variant("", 0, $name, [$($field),+].len())?;
        $(word.serialize_field($field, &$value)?;)+
        word.end()
    }};
}

impl Serialize for Told<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            ToBackend::Arrives(question, opened) => shown(to, "arrive", "q", *question, opened),
            ToBackend::Open(client, opened) => shown(to, "open", "c", *client, opened),
            ToBackend::Connect(it) => word!(
                to, "connect",
                "c" => it.client,
                "nsp" => it.namespace,
                "sid" => it.id,
                "user" => it.user.as_ref().filter(|user| !is_stranger(user)),
                // JSON.
                "auth" => it.auth.as_deref().map(RawValue::get),
                "rooms" => it.rooms,
                "recovered" => it.recovered,
                "resumed" => it.resumed,
                "data" => it.data.as_deref().map(Bin)
            ),
            ToBackend::Packet(c, packet) => word!(to, "packet", "c" => c, "p" => Parts(packet)),
            ToBackend::Upgraded(c) => word!(to, "upgrade", "c" => c),
            ToBackend::Joined(c, namespace, rooms) => {
                word!(to, "join", "c" => c, "nsp" => namespace, "rooms" => rooms)
            }
            ToBackend::Left(c, namespace, rooms) => {
                word!(to, "leave", "c" => c, "nsp" => namespace, "rooms" => rooms)
            }
            ToBackend::Gone {
                client,
                namespace,
                reason,
                ..
            } => word!(to, "gone", "c" => client, "nsp" => namespace, "reason" => reason.name()),
            ToBackend::Closed { client, reason, .. } => {
                word!(to, "close", "c" => client, "reason" => reason.name())
            }
            ToBackend::Asked(q, clients) => word!(to, "count", "q" => q, "n" => clients),
            ToBackend::Answered(q, packet) => word!(to, "ack", "q" => q, "p" => Parts(packet)),
            ToBackend::Relayed(from, body) => {
                word!(to, "relay", "from" => from, "body" => Bin(body))
            }
            ToBackend::Lost(id) => word!(to, "lost", "id" => id),
        }
    }
}

/// What a client showed, behind the number of a question or of the client.
fn shown<S: Serializer>(
    to: S,
    name: &'static str,
    key: &'static str,
    number: u64,
    opened: &Opened,
) -> Result<S::Ok, S::Error> {
    let handshake = &opened.handshake;
    word!(
        to, name,
        key => number,
        "url" => handshake.url,
        "headers" => handshake.headers,
        "address" => handshake.ip.to_string(),
        "secure" => handshake.secure,
        "transport" => opened.transport.name()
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
struct Parts<'a>(&'a message::Packet);

impl Serialize for Parts<'_> {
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
    message(1, &bytes)
}

/// Words as messages, each of about so many bytes.
pub(super) fn words(words: &[Arc<ToBackend>], size: usize) -> Vec<Bytes> {
    let mut messages = Vec::new();
    let (mut bytes, mut count) = (Vec::new(), 0);
    for word in words {
        write(&mut bytes, &Told(word));
        count += 1;
        if bytes.len() >= size {
            messages.push(message(count, &bytes));
            bytes.clear();
            count = 0;
        }
    }
    if count > 0 {
        messages.push(message(count, &bytes));
    }
    messages
}

fn write(bytes: &mut Vec<u8>, word: &impl Serialize) {
    let mut serializer = rmp_serde::Serializer::new(bytes).with_struct_map();
    word.serialize(&mut serializer)
        .expect("memory takes all, and MessagePack all of these types");
}

/// A list of so many words.
fn message(count: u32, words: &[u8]) -> Bytes {
    /// MessagePack's `array 32`.
    const ARRAY_32: u8 = 0xdd;
    [&[ARRAY_32], &count.to_be_bytes()[..], words]
        .concat()
        .into()
}

/// What a backend asks for.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
pub(super) enum BackendRequest {
    /// Who it is.
    Ready(Ready),
    /// It takes clients from here on.
    Take {},
    /// It is asked from here on before they connect.
    Judge {},
    /// What becomes of one.
    Verdict {
        q: u64,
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
        c: u64,
        #[serde(deserialize_with = "packet")]
        p: message::Packet,
        #[serde(default)]
        volatile: bool,
    },
    Close {
        c: u64,
    },
    Join {
        c: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    Leave {
        c: u64,
        nsp: String,
        #[serde(deserialize_with = "names_of")]
        rooms: Vec<String>,
    },
    Data {
        c: u64,
        nsp: String,
        #[serde(deserialize_with = "bytes")]
        data: Bytes,
    },
    Emit(Emit),
    Ask {
        q: u64,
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
        n: u64,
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
    pub(super) survive: bool,
    /// Whether it takes clients before it says so.
    #[serde(default = "yes")]
    pub(super) takes: bool,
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
    pub(super) p: message::Packet,
    /// For this node's clients only.
    #[serde(default)]
    pub(super) near: bool,
    /// Nodes that hear it from the backend itself.
    #[serde(default)]
    pub(super) skip: Vec<String>,
}

/// Lists and maps within one another that are read. Words have five levels; what is unknown may have more.
const LEVELS: usize = 100;

/// Reads a message.
pub(super) fn read(bytes: &[u8]) -> Result<Vec<BackendRequest>, rmp_serde::decode::Error> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    // Each takes room on the thread's stack.
    reader.set_max_depth(LEVELS);
    Vec::deserialize(&mut reader)
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Part::deserialize(deserializer).map(Bytes::from)
}

/// Names of rooms.
fn names_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<Name>::deserialize(deserializer)?.into_iter();
    Ok(names.map(|Name(name)| name).collect())
}

fn packet<'de, D: Deserializer<'de>>(deserializer: D) -> Result<message::Packet, D::Error> {
    struct Parts;

    impl<'de> Visitor<'de> for Parts {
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

    deserializer.deserialize_seq(Parts)
}

/// What a server in JavaScript takes for a room's name. Many have numbers, some nothing by mistake; a text
/// that a client said may end within a character, which MessagePack's library there writes as bytes that
/// are no UTF-8. None of it is to break the link: what can be no name becomes the empty one, which is
/// refused.
struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;

        impl<'de> Visitor<'de> for Any {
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

        deserializer.deserialize_any(Any).map(Name)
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
        struct Either;

        impl Visitor<'_> for Either {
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

        deserializer.deserialize_any(Either)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, any, prop_assert_eq, proptest};
    use serde_json::json;
    use tidings_bounds::{msgpack, spoilt, within_and};

    use super::*;

    /// As a backend in another language would write it.
    fn written(value: &serde_json::Value) -> Vec<u8> {
        rmp_serde::to_vec_named(value).unwrap()
    }

    #[test]
    fn reads_what_backends_write() {
        let bytes = written(&json!([
            { "ready": { "protocol": 1, "id": "a", "more": true } },
            { "packet": { "c": 65, "p": ["2[\"a\"]"] } },
            { "emit": { "nsp": "/", "p": ["2[\"b\"]"], "skip": ["n2"] } },
            { "done": { "n": 3 } },
            { "bye": {} },
        ]));
        let words = read(&bytes).unwrap();
        let text = |text: &str| message::Packet {
            text: text.to_owned(),
            attachments: Vec::new(),
        };
        let expected = [
            BackendRequest::Ready(Ready {
                protocol: 1,
                id: "a".into(),
                name: String::new(),
                application: String::new(),
                path: None,
                survive: true,
                takes: true,
            }),
            BackendRequest::Packet {
                c: 65,
                p: text("2[\"a\"]"),
                volatile: false,
            },
            BackendRequest::Emit(Emit {
                nsp: "/".into(),
                rooms: Vec::new(),
                except: Vec::new(),
                volatile: false,
                p: text("2[\"b\"]"),
                near: false,
                skip: vec!["n2".into()],
            }),
            BackendRequest::Done { n: 3 },
            BackendRequest::Bye {},
        ];
        assert_eq!(words, expected);
    }

    /// Of @msgpack/msgpack 3.1: `encode([{ join: { c: 1, nsp: "/", rooms: ["a\ud83d", 42, undefined, new
    /// Date(0), [1], {}, 0.5] } }])`.
    #[test]
    fn whatever_javascript_takes_for_a_room_breaks_nothing() {
        let bytes =
            b"\x91\x81\xa4join\x83\xa1c\x01\xa3nsp\xa1/\xa5rooms\x97\xa4a\xed\xa0\xbd\x2a\xc0\
                      \xd6\xff\0\0\0\0\x91\x01\x80\xcb\x3f\xe0\0\0\0\0\0\0";
        let words = read(bytes).unwrap();
        let BackendRequest::Join { rooms, .. } = &words[0] else {
            panic!("another word");
        };
        let cut = "a\u{fffd}\u{fffd}\u{fffd}";
        assert_eq!(rooms, &[cut, "42", "null", "", "", "", "0.5"]);
    }

    #[test]
    fn lists_within_lists_end_no_thread() {
        let deep = |levels: usize| {
            let head = b"\x91\x81\xa3bye\x81\xa4more";
            let lists = std::iter::repeat_n(0x91, levels);
            [&head[..], &lists.collect::<Vec<u8>>(), b"\x01"].concat()
        };
        assert_eq!(read(&deep(LEVELS / 2)).unwrap(), [BackendRequest::Bye {}]);
        assert!(read(&deep(100_000)).is_err());
    }

    #[test]
    fn words_are_parted_into_messages() {
        let word = || Arc::new(ToBackend::Lost("x".repeat(40).into()));
        let all = [word(), word(), word()];
        let messages = words(&all, 60);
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
        fn packets_go_as_they_are(
            text in ".{0,20}",
            attachments in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..3),
        ) {
            let attachments = attachments.into_iter().map(Bytes::from).collect();
            let packet = message::Packet { text, attachments };
            let told = [Arc::new(ToBackend::Packet(7, packet.clone()))];
            // A backend may say the same.
            let read = read(&words(&told, 100)[0]).unwrap();
            prop_assert_eq!(read, [BackendRequest::Packet { c: 7, p: packet, volatile: false }]);
        }

        #[test]
        fn whatever_comes_takes_little_memory(
            message in msgpack(),
            words in spoilt(Just(written(&json!([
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
            const LISTS: usize = 4 << 20;
            for bytes in [message, words] {
                within_and(LISTS, 60, &bytes, || read(&bytes).is_ok());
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
            .assert_fields_are_read::<BackendRequest>()
            .assert_covers::<Ready>()
            .assert_covers::<Emit>();
    }

    #[test]
    fn hello_is_unchanged() {
        let public = Public {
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
