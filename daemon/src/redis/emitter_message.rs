//! PURE: parses the messages that Socket.IO emitters publish. `docs/emitters.md` lists the
//! emitters.

use std::marker::PhantomData;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;
use tidings_dataplane::{
    event::{EmitRequest, Event},
    shard::target::{SocketAction, SocketSelector},
};
use tidings_protocol::socket::check_attachment_placeholders;

use super::message_pack::{self, EventData, FromMapFields, MapOrDefault, RoomNames, Scalar};

/// The action that an emitter's message requests.
#[derive(Debug)]
pub(super) enum EmitterAction {
    /// Emit an event to clients.
    EmitToClients(EmitRequest),
    /// Make sockets join or leave rooms, or disconnect them.
    SocketAction(SocketSelector, SocketAction),
    /// Send an event to linked servers: its namespace, then its name and arguments.
    ServerSideEmit(String, Vec<Box<RawValue>>),
}

/// Returns the emitter's option `key`, which is `channel` in python-socketio.
pub(super) fn key_of_channel(channel: &str) -> &str {
    match channel.split_once('#') {
        Some((prefix, _)) => prefix.strip_suffix("-request").unwrap_or(prefix),
        None => channel,
    }
}

/// Parses a message published on `channel`.
pub(super) fn parse_emitter_message(
    channel: &str,
    message: &Bytes,
) -> Result<EmitterAction, String> {
    // Events use PREFIX#NAMESPACE#, optionally followed by ROOM#. Requests use
    // PREFIX-request#NAMESPACE#.
    match channel.split_once('#') {
        Some((prefix, rest)) if prefix.ends_with("-request") => {
            parse_adapter_request(rest.trim_end_matches('#'), message)
        }
        Some((_, rest)) => {
            let (namespace, room) = rest.split_once('#').unwrap_or((rest, ""));
            let room = room.strip_suffix('#').filter(|room| !room.is_empty());
            parse_broadcast(namespace, room, message)
        }
        None => parse_python_message(message),
    }
}

/// Parses an event in the format `[uid, packet, {rooms, except, flags}]`.
fn parse_broadcast(
    namespace: &str,
    room: Option<&str>,
    message: &Bytes,
) -> Result<EmitterAction, String> {
    let BroadcastMessage(packet, options) = message_pack::decode_with_seed(message, PhantomData)?;
    // Some emitters omit the namespace from the channel name.
    let named = packet.nsp.filter(|name| !name.is_empty());
    let namespace = named.as_deref().unwrap_or(namespace);
    let data = packet.data.ok_or("the packet has no data")?;
    let event = Event {
        name: data.name.ok_or("the event has no name")?,
        args: data.args,
        attachments: data.attachments,
    };
    let (mut rooms, mut except) = (options.rooms, options.except);
    // Some emitters publish once per room, listing all rooms each time. Exclude the earlier rooms,
    // so that each client gets the event once.
    if let Some(room) = room
        && let Some(at) = rooms.iter().position(|other| other == room)
    {
        let mut earlier = rooms;
        earlier.truncate(at);
        except.extend(earlier);
        rooms = vec![room.to_owned()];
    }
    Ok(EmitterAction::EmitToClients(EmitRequest {
        volatile: options.flags.volatile,
        ..build_emit_request(namespace, rooms, except, event)
    }))
}

/// An emitter's broadcast message, without the leading sender id.
struct BroadcastMessage(EventPacket, Options);

/// The event and its namespace.
#[derive(Default)]
struct EventPacket {
    nsp: Option<String>,
    data: Option<EventData>,
}

/// The recipients of a broadcast, and its flags.
#[derive(Default)]
struct Options {
    rooms: Vec<String>,
    except: Vec<String>,
    flags: BroadcastFlags,
}

/// Delivery flags of a broadcast.
#[derive(Default)]
struct BroadcastFlags {
    volatile: bool,
}

impl<'de> Deserialize<'de> for BroadcastMessage {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MessageVisitor;

        impl<'de> Visitor<'de> for MessageVisitor {
            type Value = BroadcastMessage;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a list of sender, packet and options")
            }

            fn visit_seq<A: SeqAccess<'de>>(
                self,
                mut parts: A,
            ) -> Result<BroadcastMessage, A::Error> {
                let missing = || A::Error::invalid_length(0, &self);
                parts.next_element::<IgnoredAny>()?.ok_or_else(missing)?;
                let MapOrDefault(packet) = parts.next_element()?.ok_or_else(missing)?;
                let MapOrDefault(options) = parts.next_element()?.ok_or_else(missing)?;
                Ok(BroadcastMessage(packet, options))
            }
        }

        deserializer.deserialize_any(MessageVisitor)
    }
}

impl FromMapFields for EventPacket {
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<bool, A::Error> {
        match name {
            "nsp" => self.nsp = map.next_value::<Scalar>()?.into_text(),
            "data" => self.data = Some(map.next_value()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl FromMapFields for Options {
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<bool, A::Error> {
        match name {
            "rooms" => self.rooms = map.next_value::<RoomNames>()?.0,
            "except" => self.except = map.next_value::<RoomNames>()?.0,
            "flags" => self.flags = map.next_value::<MapOrDefault<BroadcastFlags>>()?.0,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl FromMapFields for BroadcastFlags {
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<bool, A::Error> {
        let is_known = name == "volatile";
        if is_known {
            self.volatile = map.next_value::<Scalar>()? == Scalar::Bool(true);
        }
        Ok(is_known)
    }
}

/// Builds an emit request. An empty namespace means `/`.
fn build_emit_request(
    namespace: &str,
    rooms: Vec<String>,
    excluded_rooms: Vec<String>,
    event: Event,
) -> EmitRequest {
    let namespace = match namespace {
        "" => "/",
        name => name,
    };
    EmitRequest {
        namespace: namespace.to_owned(),
        rooms,
        excluded_rooms,
        event,
        volatile: false,
        idempotency_key: None,
        local_only: false,
    }
}

/// Parses a JSON request of the Redis adapter: join, leave, disconnect or `serverSideEmit`.
fn parse_adapter_request(namespace: &str, message: &[u8]) -> Result<EmitterAction, String> {
    #[derive(Default, Deserialize)]
    struct Options {
        #[serde(default)]
        rooms: RoomList,
        #[serde(default)]
        except: RoomList,
    }
    #[derive(Deserialize)]
    struct Request {
        #[serde(rename = "type")]
        kind: u8,
        #[serde(default)]
        opts: Options,
        #[serde(default)]
        rooms: RoomList,
        #[serde(default)]
        close: bool,
        #[serde(default)]
        data: Vec<Box<RawValue>>,
    }
    let adapter_request: Request =
        serde_json::from_slice(message).map_err(|error| error.to_string())?;
    check_nesting_depth(&adapter_request.data)?;
    let (target_rooms, rooms) = (
        adapter_request.opts.rooms.into_vec(),
        adapter_request.rooms.into_vec(),
    );
    let target = SocketSelector {
        namespace: Some(namespace.to_owned()),
        everybody: target_rooms.is_empty(),
        rooms: target_rooms,
        users: Vec::new(),
        except: adapter_request.opts.except.into_vec(),
    };
    Ok(match adapter_request.kind {
        2 => EmitterAction::SocketAction(target, SocketAction::Join(rooms)),
        3 => EmitterAction::SocketAction(target, SocketAction::Leave(rooms)),
        4 => EmitterAction::SocketAction(
            target,
            SocketAction::Disconnect {
                close: adapter_request.close,
            },
        ),
        6 => EmitterAction::ServerSideEmit(namespace.to_owned(), adapter_request.data),
        other => return Err(format!("requests of type {other} are for servers only")),
    })
}

/// Zero, one or several room names, which may be numbers.
#[derive(Default, Deserialize)]
#[serde(untagged)]
enum RoomList {
    One(RoomName),
    Many(Vec<RoomName>),
    #[default]
    None,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum RoomName {
    Text(String),
    Number(i64),
}

impl RoomList {
    fn into_vec(self) -> Vec<String> {
        let names = match self {
            Self::One(name) => vec![name],
            Self::Many(names) => names,
            Self::None => Vec::new(),
        };
        let names = names.into_iter();
        names
            .map(|name| match name {
                RoomName::Text(text) => text,
                RoomName::Number(number) => number.to_string(),
            })
            .collect()
    }
}

/// Parses a python-socketio message. Only JSON is supported; versions before 5.14 send pickle.
fn parse_python_message(message: &[u8]) -> Result<EmitterAction, String> {
    #[derive(Deserialize)]
    struct BroadcastMessage {
        method: String,
        #[serde(default)]
        event: String,
        #[serde(default)]
        data: Vec<Box<RawValue>>,
        #[serde(default)]
        binary: bool,
        #[serde(default)]
        namespace: Option<String>,
        #[serde(default)]
        room: RoomList,
        #[serde(default)]
        skip_sid: RoomList,
        #[serde(default)]
        sid: Option<String>,
    }
    if message.first() == Some(&0x80) {
        return Err(
            "the message is a Python pickle, which is not supported; python-socketio 5.14 and \
             later send JSON"
                .into(),
        );
    }
    let message: BroadcastMessage = serde_json::from_slice(message).map_err(|error| {
        format!("the message is not in the format of any known Socket.IO emitter: {error}")
    })?;
    check_nesting_depth(&message.data)?;
    let namespace = message.namespace.unwrap_or_else(|| "/".to_owned());
    let socket_target = |sid: Option<String>| SocketSelector {
        namespace: Some(namespace.clone()),
        rooms: sid.into_iter().collect(),
        ..SocketSelector::default()
    };
    let rooms = message.room.into_vec();
    Ok(match &*message.method {
        "emit" => {
            let (args, attachments) = match message.binary {
                true => split_attachments(message.data)?,
                false => (message.data, Vec::new()),
            };
            let event = Event {
                name: message.event,
                args,
                attachments,
            };
            EmitterAction::EmitToClients(build_emit_request(
                &namespace,
                rooms,
                message.skip_sid.into_vec(),
                event,
            ))
        }
        "enter_room" => {
            EmitterAction::SocketAction(socket_target(message.sid), SocketAction::Join(rooms))
        }
        "leave_room" => {
            EmitterAction::SocketAction(socket_target(message.sid), SocketAction::Leave(rooms))
        }
        "close_room" => {
            let members = SocketSelector {
                namespace: Some(namespace),
                rooms: rooms.clone(),
                ..SocketSelector::default()
            };
            EmitterAction::SocketAction(members, SocketAction::Leave(rooms))
        }
        "disconnect" => EmitterAction::SocketAction(
            socket_target(message.sid),
            SocketAction::Disconnect { close: false },
        ),
        other => return Err(format!("the method {other:?} is for servers only")),
    })
}

/// Applies the nesting limit for client input, so that clients never receive JSON deeper than they
/// may send.
fn check_nesting_depth(args: &[Box<RawValue>]) -> Result<(), String> {
    let mut args = args.iter();
    args.try_for_each(|arg| check_attachment_placeholders(arg.get(), 0))
        .map_err(|error| error.to_string())
}

/// Splits the data of a binary event into its arguments and its base64-decoded attachments.
fn split_attachments(data: Vec<Box<RawValue>>) -> Result<(Vec<Box<RawValue>>, Vec<Bytes>), String> {
    let mut data = data.into_iter();
    let args = data.next().ok_or("the event has no data")?;
    let args = serde_json::from_str(args.get()).map_err(|error| error.to_string())?;
    let attachments = data.map(|text| {
        let text: String = serde_json::from_str(text.get()).map_err(|error| error.to_string())?;
        let bytes = BASE64_STANDARD.decode(text);
        bytes.map(Bytes::from).map_err(|error| error.to_string())
    });
    Ok((args, attachments.collect::<Result<_, _>>()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::{Value as Json, json};
    use tidings_test_support::{assert_memory_bound, json_text_strategy, msgpack_bytes_strategy};

    use super::*;

    fn parse_emit_request(channel: &str, message: &Json) -> EmitRequest {
        let message = rmp_serde::to_vec_named(message).unwrap();
        match parse_emitter_message(channel, &message.into()) {
            Ok(EmitterAction::EmitToClients(request)) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn per_room_message_excludes_rooms_listed_before_its_own() {
        let message = json!(["emitter", {"type": 2, "nsp": "/a", "data": ["e", 1]},
            {"rooms": ["r", "s", "t"], "flags": {"volatile": true}}]);
        let request = parse_emit_request("socket.io#/a#s#", &message);
        assert_eq!((&*request.namespace, request.volatile), ("/a", true));
        assert_eq!(
            (&request.rooms, &request.excluded_rooms),
            (&vec!["s".into()], &vec!["r".into()])
        );
        let request = parse_emit_request("socket.io#/a#", &message);
        assert_eq!((request.rooms.len(), request.excluded_rooms.len()), (3, 0));
    }

    #[test]
    fn accepts_emitter_format_variations() {
        let message = json!(["x", {"nsp": "/b", "data": ["e"]}, {"rooms": "", "flags": []}]);
        let request = parse_emit_request("socket.io#", &message);
        assert_eq!((&*request.namespace, request.rooms.len()), ("/b", 0));
        let message = json!(["x", {"data": ["e"]}, {"rooms": ["a#b"]}]);
        let request = parse_emit_request("app#/#a#b#", &message);
        assert_eq!(
            (&*request.namespace, &request.rooms[..]),
            ("/", &["a#b".to_owned()][..])
        );
    }

    #[test]
    fn invalid_room_name_is_rejected_not_sent_to_everyone() {
        let message = |rooms: Json| json!(["x", {"data": ["e"]}, {"rooms": rooms}]);
        let numbers = parse_emit_request("socket.io#/#", &message(json!([42, "a"])));
        assert_eq!(numbers.rooms, ["42", "a"]);
        for rooms in [json!([null]), json!([{}]), json!({"0": "a"}), json!([[1]])] {
            let message = rmp_serde::to_vec_named(&message(rooms)).unwrap();
            assert!(parse_emitter_message("socket.io#/#", &message.into()).is_err());
        }
    }

    #[test]
    fn accepts_python_json_and_rejects_pickle() {
        let message = json!({"method": "emit", "event": "e", "binary": true, "room": "r",
            "data": [[{"_placeholder": true, "num": 0}, 2], "AQI="], "namespace": "/",
            "skip_sid": ["s"], "callback": null, "host_id": "h"});
        let Ok(EmitterAction::EmitToClients(request)) =
            parse_emitter_message("socketio", &message.to_string().into())
        else {
            panic!("{message}");
        };
        assert_eq!(request.event.args.len(), 2);
        assert_eq!(request.event.attachments, [&b"\x01\x02"[..]]);
        assert_eq!(
            (request.rooms, request.excluded_rooms),
            (vec!["r".into()], vec!["s".into()])
        );
        let old = parse_emitter_message("socketio", &Bytes::from_static(b"\x80\x04}."));
        assert!(old.unwrap_err().contains("5.14"));
    }

    proptest! {
        /// Covers all formats: MessagePack from Node emitters, and JSON from adapters and Python.
        #[test]
        fn memory_is_bounded_for_any_input(
            parts in [msgpack_bytes_strategy(), msgpack_bytes_strategy(), msgpack_bytes_strategy()],
            json in json_text_strategy(&["type", "opts", "rooms", "except", "data", "method", "event", "room", "binary"]),
            is_event: bool,
        ) {
            let [sender, data, rooms] = parts;
            let packet = [&b"\x82\xa3nsp\xa1/\xa4data"[..], &data].concat();
            let options = [&b"\x82\xa5rooms"[..], &rooms, b"\xa5flags\x90"].concat();
            let parts = match is_event {
                true => [&b"\x93"[..], &sender, &packet, &options].concat(),
                false => [&b"\x93"[..], &packet, &options, &sender].concat(),
            };
            for (channel, message) in [("s#/#", parts), ("s-request#/#", json.clone().into()), ("s", json.into())] {
                let message = Bytes::from(message);
                assert_memory_bound(100, &message, || parse_emitter_message(channel, &message).is_ok());
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(channel in "(socket.io(-request)?)?#?/?#?r?#?",
            message in proptest::collection::vec(any::<u8>(), 0..100))
        {
            let _ = parse_emitter_message(&channel, &message.into());
        }

        #[test]
        fn arbitrary_json_never_panics(channel in "a(-request#/#)?",
            message in r#"\{"(method|type)":("emit"|"close_room"|[0-9]),"(data|rooms)":(\[\]|\[1\]|7)\}"#)
        {
            let _ = parse_emitter_message(&channel, &message.into());
        }
    }
}
