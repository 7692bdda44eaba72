//! PURE: encodes the messages from the node to a linked server.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use serde::{
    Serialize, Serializer,
    ser::{SerializeSeq, SerializeStructVariant},
};
use serde_json::value::RawValue;

use super::{DisconnectScope, PROTOCOL_VERSION};
use crate::{
    event::markers,
    ids::is_anonymous,
    linked_servers::{
        message::{self, ConnectionInfo, MessageToServer, RoomAction, RoomChange, RoomEvent},
        options::OptionLimits,
    },
};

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
    /// The namespaces and templates of the recoverable rooms.
    #[serde(rename = "recoverable")]
    recoverable_rooms: Vec<(String, String)>,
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
        recoverable_rooms: Vec<(String, String)>,
    ) -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            node_name: node.to_owned(),
            software_version: env!("CARGO_PKG_VERSION"),
            requires_session,
            option_limits,
            recoverable_rooms,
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
            MessageToServer::RelayedFromServer(from, body, sequence) => {
                message!(to, "relay", "from" => from, "body" => MessagePackBinary(body), "seq" => sequence)
            }
            MessageToServer::ServerLost(id) => message!(to, "lost", "id" => id),
            MessageToServer::RoomEvent(it, request_id) => message!(
                to, "event",
                "q" => request_id,
                "id" => it.emit_id,
                "seq" => it.sequence,
                "nsp" => it.namespace,
                "rooms" => it.rooms,
                "except" => ExceptList(it),
                "volatile" => it.volatile,
                "p" => PacketParts(&it.packet)
            ),
            MessageToServer::RoomAction(action, request_id) => {
                serialize_room_action(to, *request_id, action)
            }
            MessageToServer::ResetClients(namespace) => message!(to, "reset", "nsp" => namespace),
            MessageToServer::Synced(request_id) => message!(to, "synced", "q" => request_id),
            MessageToServer::Stored(id, error) => {
                message!(to, "stored", "id" => id, "error" => error)
            }
            MessageToServer::Roster(it) => message!(
                to, "servers",
                "linked" => it.linked,
                "missing" => it.missing,
                "complete" => it.is_complete
            ),
            MessageToServer::Drain { has_peers } => message!(to, "drain", "peers" => has_peers),
        }
    }
}

/// The `except` of an event, which also carries its options.
struct ExceptList<'a>(&'a RoomEvent);

impl Serialize for ExceptList<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(markers::encode_for_server(
            &self.0.exclusions,
            self.0.encoding,
        ))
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
        "disconnect" => disconnect,
        "at" => action.issued_ms,
        "age" => action.age_ms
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
pub(in crate::ingress::link) fn encode_hello(hello: &HelloMessage) -> Bytes {
    let mut bytes = Vec::new();
    write_message(&mut bytes, &HashMap::from([("hello", hello)]));
    prepend_msgpack_array_header(1, &bytes)
}

/// Encodes messages into batches of about `size` bytes each.
pub(in crate::ingress::link) fn encode_batches(
    words: &[Arc<MessageToServer>],
    size: usize,
) -> Vec<Bytes> {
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

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::assert_matches_golden_file;

    use super::*;
    use crate::linked_servers::options::tests::{TEST_CAPS, test_defaults};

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
                vec![("/".into(), "orders:{id}".into())],
            )
        };
        assert_matches_golden_file(
            "link-hello",
            &(serde_json::to_string_pretty(&hello).unwrap() + "\n"),
        );
    }
}
