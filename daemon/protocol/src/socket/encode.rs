//! Encoding of server-to-client Socket.IO packets as frames.
//!
//! Arguments and data are raw JSON. The caller must ensure that each is one valid value, and that
//! its placeholders match the attachments.

use std::{borrow::Cow, fmt::Write, ops::Range};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::super::frame::Frame;
use super::super::json;

/// Encodes a CONNECT reply with the socket id `sid`. `pid` is the secret with which the client can
/// recover the connection, if recovery is enabled. `members` are further ones, as raw JSON.
pub fn encode_connect_reply(
    namespace: &str,
    sid: &str,
    pid: Option<&str>,
    members: Option<&str>,
) -> Frame {
    let (namespace, comma) = namespace_and_separator(namespace);
    let (sid, pid) = (json::quote(sid), pid.map(json::quote));
    let (pid_key, pid) = pid.as_deref().map_or(("", ""), |it| (",\"pid\":", it));
    let (separator, members) = members.map_or(("", ""), |it| (",", it));
    Frame::from_text_parts(&[
        "40",
        namespace,
        comma,
        "{\"sid\":",
        &sid,
        pid_key,
        pid,
        separator,
        members,
        "}",
    ])
}

/// Encodes a CONNECT_ERROR. The client does not retry after it. `data` is raw JSON.
pub fn encode_connect_error(namespace: &str, message: &str, data: Option<&str>) -> Frame {
    let (namespace, comma) = namespace_and_separator(namespace);
    let message = json::quote(message);
    let (key, data) = data.map_or(("", ""), |data| (",\"data\":", data));
    Frame::from_text_parts(&[
        "44",
        namespace,
        comma,
        "{\"message\":",
        &message,
        key,
        data,
        "}",
    ])
}

/// Encodes a DISCONNECT from a namespace. The client does not reconnect after it.
pub fn encode_disconnect(namespace: &str) -> Frame {
    let (namespace, comma) = namespace_and_separator(namespace);
    Frame::from_text_parts(&["41", namespace, comma])
}

/// Encodes the acknowledgement `id` as a text frame followed by one frame per attachment.
pub fn encode_ack(namespace: &str, id: u64, args: &[&str], attachments: &[Bytes]) -> Vec<Frame> {
    let start = encode_packet_header(['3', '6'], namespace, Some(id), attachments.len(), 0);
    let text = Frame::from_text_parts(&[&start, "[", &args.join(","), "]"]);
    [text]
        .into_iter()
        .chain(attachment_frames(attachments))
        .collect()
}

/// Returns the Socket.IO text of an event packet, without the Engine.IO type prefix. `data` is the
/// JSON array of name and arguments, with placeholders for `attachments` attachments.
pub fn encode_event_text(
    namespace: &str,
    id: Option<u64>,
    attachments: usize,
    data: &str,
) -> String {
    encode_packet_text(['2', '5'], namespace, id, attachments, data)
}

/// Returns the Socket.IO text of an acknowledgement packet, like `encode_event_text`.
pub fn encode_ack_text(namespace: &str, id: u64, attachments: usize, data: &str) -> String {
    encode_packet_text(['3', '6'], namespace, Some(id), attachments, data)
}

fn encode_packet_text(
    kinds: [char; 2],
    namespace: &str,
    id: Option<u64>,
    attachments: usize,
    data: &str,
) -> String {
    let mut text = encode_packet_header(kinds, namespace, id, attachments, data.len());
    text.remove(0);
    text + data
}

/// A pre-encoded event to which a different last argument can be appended for each recipient.
///
/// A recoverable event ends in each socket's own offset. Everything else is encoded once and
/// shared. Clients reject more than [`MAX_ATTACHMENTS`](super::MAX_ATTACHMENTS) attachments.
#[derive(Clone, Debug)]
pub struct EventTemplate {
    /// The text frame without an appended argument, then one binary frame per attachment.
    frames: Vec<Frame>,
    /// Byte offset in the text at which the JSON array starts.
    json_array_offset: usize,
    /// Length of the name as JSON.
    name_len: usize,
    last_arg_is_string: bool,
}

impl EventTemplate {
    /// Encodes an event, which requests an acknowledgement if `id` is set. `name` is JSON: a quoted
    /// string or a number.
    pub fn new<'a>(
        namespace: &str,
        id: Option<u64>,
        name: &str,
        args: impl Iterator<Item = &'a str> + Clone,
        attachments: &[Bytes],
    ) -> Self {
        let header = encode_packet_header(['2', '5'], namespace, id, attachments.len(), 0);
        let start = [&header, "[", name];
        let items = args.clone().flat_map(|arg| [",", arg]);
        let mut frames = Vec::with_capacity(1 + attachments.len());
        frames.push(Frame::from_text_iter(
            start.iter().copied().chain(items).chain(["]"]),
        ));
        frames.extend(attachments.iter().map(|bytes| Frame::binary(bytes)));
        Self {
            frames,
            json_array_offset: header.len(),
            name_len: name.len(),
            last_arg_is_string: args
                .last()
                .map_or(name, |arg| json::trim(arg))
                .starts_with('"'),
        }
    }

    /// Returns the event's frames without an appended argument: the text, then the attachments.
    pub fn frames(&self) -> &[Frame] {
        &self.frames
    }

    /// Returns the length of the text before its closing bracket, where an argument is appended.
    pub fn prefix_len(&self) -> usize {
        self.frames[0].payload().len() - "]".len()
    }

    /// Returns the position of the name's JSON in the text. Each argument follows after a comma.
    pub fn name_range(&self) -> Range<usize> {
        let start = self.json_array_offset + "[".len();
        start..start + self.name_len
    }

    /// Returns the text frame's packet.
    pub fn text(&self) -> &str {
        str::from_utf8(self.frames[0].payload()).expect("the frame was built from strings")
    }

    /// Returns the event's frames, appending `trailer` (raw JSON) as the last argument if given.
    pub fn build_frames(&self, trailer: Option<&str>) -> Vec<Frame> {
        let mut frames = self.frames.clone();
        if let Some(trailer) = trailer {
            frames[0] =
                Frame::from_text_parts(&[&self.text()[..self.prefix_len()], ",", trailer, "]"]);
        }
        frames
    }

    /// Decodes the name and arguments back from the template. The limits for client input do not
    /// apply. A numeric name becomes its text. Returns `None` if an argument was not JSON.
    pub fn decode_name_and_args(&self) -> Option<(String, Vec<Box<RawValue>>)> {
        let items = &self.text()[self.json_array_offset..];
        let mut items = serde_json::from_str::<Vec<Box<RawValue>>>(items)
            .ok()?
            .into_iter();
        let name = items.next()?;
        let name = json::unquote(name.get()).unwrap_or(Cow::Borrowed(name.get()));
        Some((name.into_owned(), items.collect()))
    }

    /// Returns copies of the event's binary attachments.
    pub fn attachments(&self) -> impl Iterator<Item = Bytes> {
        let attachments = self.frames[1..].iter();
        attachments.map(|frame| Bytes::copy_from_slice(frame.payload()))
    }

    /// Returns whether the last argument, or the name if there are no arguments, is a string. A
    /// client with connection state recovery enabled would mistake that string for its recovery
    /// offset.
    pub fn last_arg_is_string(&self) -> bool {
        self.last_arg_is_string
    }
}

/// Returns the namespace and its trailing comma as written in a packet. Both are empty for `/`.
fn namespace_and_separator(namespace: &str) -> (&str, &str) {
    match namespace {
        "/" => ("", ""),
        other => (other, ","),
    }
}

/// Encodes the part of a packet before its JSON, reserving `extra_capacity` more bytes. `kinds`
/// holds the packet types without and with attachments.
fn encode_packet_header(
    kinds: [char; 2],
    namespace: &str,
    id: Option<u64>,
    attachments: usize,
    extra_capacity: usize,
) -> String {
    /// Typical space needed for the packet types, attachment count and id.
    const HEADER_OVERHEAD: usize = 12;
    let (namespace, comma) = namespace_and_separator(namespace);
    let mut header = String::with_capacity(HEADER_OVERHEAD + namespace.len() + extra_capacity);
    header.push('4');
    header.push(kinds[usize::from(attachments > 0)]);
    // Writing to a `String` cannot fail.
    if attachments > 0 {
        let _ = write!(header, "{attachments}-");
    }
    header.push_str(namespace);
    header.push_str(comma);
    if let Some(id) = id {
        let _ = write!(header, "{id}");
    }
    header
}

fn attachment_frames(attachments: &[Bytes]) -> Vec<Frame> {
    attachments
        .iter()
        .map(|bytes| Frame::binary(bytes))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::arbitrary;
    use super::super::{Packet, PacketKind, decode, parse_ack_args, parse_event};
    use super::*;

    const FIRST_PLACEHOLDER_JSON: &str = r#"{"_placeholder":true,"num":0}"#;
    const SECOND_PLACEHOLDER_JSON: &str = r#"{"_placeholder":true,"num":1}"#;

    fn encode_event(
        namespace: &str,
        id: Option<u64>,
        name: &str,
        args: &[&str],
        trailer: Option<&str>,
        attachments: &[Bytes],
    ) -> Vec<Frame> {
        EventTemplate::new(
            namespace,
            id,
            &json::quote(name),
            args.iter().copied(),
            attachments,
        )
        .build_frames(trailer)
    }

    fn two_attachments() -> [Bytes; 2] {
        [
            Bytes::from_static(&[1, 2, 3]),
            Bytes::from_static(&[4, 5, 6]),
        ]
    }

    #[test]
    fn encodes_connect() {
        assert_eq!(
            encode_connect_reply("/", "abc", None, None),
            Frame::text(r#"40{"sid":"abc"}"#)
        );
        assert_eq!(
            encode_connect_reply("/custom", "abc", None, None),
            Frame::text(r#"40/custom,{"sid":"abc"}"#)
        );
        let recoverable = encode_connect_reply("/", "abc", Some("def"), None);
        assert_eq!(recoverable, Frame::text(r#"40{"sid":"abc","pid":"def"}"#));
    }

    #[test]
    fn encodes_connect_error() {
        assert_eq!(
            encode_connect_error("/random", "Invalid namespace", None),
            Frame::text(r#"44/random,{"message":"Invalid namespace"}"#)
        );
        assert_eq!(
            encode_connect_error("/", "say \"who\"", Some(r#"{"code":"unknown_session"}"#)),
            Frame::text(r#"44{"message":"say \"who\"","data":{"code":"unknown_session"}}"#)
        );
    }

    #[test]
    fn encodes_disconnect() {
        assert_eq!(encode_disconnect("/"), Frame::text("41"));
        assert_eq!(encode_disconnect("/admin"), Frame::text("41/admin,"));
    }

    #[test]
    fn encodes_events() {
        let args = ["1", "\"2\"", r#"{"3":[true]}"#];
        assert_eq!(
            encode_event("/", None, "message-back", &args, None, &[]),
            [Frame::text(r#"42["message-back",1,"2",{"3":[true]}]"#)]
        );
        assert_eq!(
            encode_event("/custom", Some(7), "auth", &["{}"], Some("\"offset\""), &[]),
            [Frame::text(r#"42/custom,7["auth",{},"offset"]"#)]
        );
        assert_eq!(
            encode_event("/", None, "\n", &[], None, &[]),
            [Frame::text(r#"42["\n"]"#)]
        );
    }

    #[test]
    fn encodes_binary_events() {
        assert_eq!(
            encode_event(
                "/",
                None,
                "message-back",
                &[FIRST_PLACEHOLDER_JSON, SECOND_PLACEHOLDER_JSON],
                None,
                &two_attachments()
            ),
            [
                Frame::text(&format!(
                    r#"452-["message-back",{FIRST_PLACEHOLDER_JSON},{SECOND_PLACEHOLDER_JSON}]"#
                )),
                Frame::binary(&[1, 2, 3]),
                Frame::binary(&[4, 5, 6]),
            ]
        );
    }

    #[test]
    fn encodes_acks() {
        let args = ["1", "\"2\"", r#"{"3":[false]}"#];
        assert_eq!(
            encode_ack("/", 456, &args, &[]),
            [Frame::text(r#"43456[1,"2",{"3":[false]}]"#)]
        );
        assert_eq!(
            encode_ack("/admin", 13, &[], &[]),
            [Frame::text("43/admin,13[]")]
        );
        assert_eq!(
            encode_ack(
                "/",
                789,
                &[FIRST_PLACEHOLDER_JSON, SECOND_PLACEHOLDER_JSON],
                &two_attachments()
            ),
            [
                Frame::text(&format!(
                    "462-789[{FIRST_PLACEHOLDER_JSON},{SECOND_PLACEHOLDER_JSON}]"
                )),
                Frame::binary(&[1, 2, 3]),
                Frame::binary(&[4, 5, 6]),
            ]
        );
    }

    #[test]
    fn template_frames_differ_only_in_appended_argument() {
        let template = EventTemplate::new(
            "/",
            None,
            r#""trade""#,
            [FIRST_PLACEHOLDER_JSON, SECOND_PLACEHOLDER_JSON].into_iter(),
            &two_attachments(),
        );
        let bare = template.build_frames(None);
        let trailed = template.build_frames(Some("\"7\""));
        assert_eq!(
            bare[0],
            Frame::text(&format!(
                r#"452-["trade",{FIRST_PLACEHOLDER_JSON},{SECOND_PLACEHOLDER_JSON}]"#
            ))
        );
        assert_eq!(
            trailed[0],
            Frame::text(&format!(
                r#"452-["trade",{FIRST_PLACEHOLDER_JSON},{SECOND_PLACEHOLDER_JSON},"7"]"#
            ))
        );
        assert_eq!(
            bare[1].websocket_bytes().as_ptr(),
            trailed[1].websocket_bytes().as_ptr()
        );
        assert_eq!(bare[1..], trailed[1..]);
    }

    #[test]
    fn template_detects_string_as_last_argument() {
        let ends_in_string = |args: &[&str]| {
            EventTemplate::new("/", None, r#""x""#, args.iter().copied(), &[]).last_arg_is_string()
        };
        assert!(ends_in_string(&[]));
        assert!(ends_in_string(&["1", "\"s\""]));
        assert!(ends_in_string(&[" \n\"s\" "]));
        assert!(!ends_in_string(&["\"s\"", "null"]));
        assert!(!ends_in_string(&["[\"s\"]"]));
    }

    fn namespace_strategy() -> impl Strategy<Value = String> {
        prop_oneof![Just("/".to_owned()), "/[a-z0-9?:.€-]{1,8}"]
    }

    fn raw_values_to_strings(raw: &[&RawValue]) -> Vec<String> {
        raw.iter().map(|value| value.get().to_owned()).collect()
    }

    fn payload_as_str(frame: &Frame) -> &str {
        std::str::from_utf8(frame.payload()).unwrap()
    }

    prop_compose! {
        fn raw_args()(values in prop::collection::vec(arbitrary::json_value_strategy(), 0..5)) -> Vec<String> {
            values.iter().map(ToString::to_string).collect()
        }
    }

    proptest! {
        #[test]
        fn events_round_trip(
            namespace in namespace_strategy(),
            ack_id in prop::option::of(0..=super::super::MAX_ACK_ID),
            name: String,
            raw in raw_args(),
            trailer in prop::option::of(arbitrary::json_value_strategy()),
            attachments in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..4),
        ) {
            prop_assume!(!super::super::RESERVED_EVENT_NAMES.contains(&name.as_str()));
            let attachments: Vec<Bytes> = attachments.into_iter().map(Bytes::from).collect();
            let trailer = trailer.map(|trailer| trailer.to_string());
            let args: Vec<&str> = raw.iter().map(String::as_str).collect();
            let frames =
                encode_event(&namespace, ack_id, &name, &args, trailer.as_deref(), &attachments);

            prop_assert!(!frames[0].payload().contains(&0x1e));
            let text = payload_as_str(&frames[0]);
            let packet = decode(&text[1..]).unwrap();
            let again = encode_event_text(&namespace, ack_id, attachments.len(), packet.json_payload.unwrap());
            prop_assert_eq!(&again, &text[1..]);
            let kind = if attachments.is_empty() { PacketKind::Event } else { PacketKind::BinaryEvent };
            let count = attachments.len();
            let Packet { json_payload, .. } = packet;
            let namespace = namespace.as_str();
            prop_assert_eq!(packet, Packet { kind, namespace, ack_id, attachment_count: count, json_payload });

            let event = parse_event(json_payload.unwrap()).unwrap();
            prop_assert_eq!(event.name, name);
            let sent: Vec<String> = raw.iter().cloned().chain(trailer).collect();
            prop_assert_eq!(raw_values_to_strings(&event.args), sent);
            let carried: Vec<&[u8]> = frames[1..].iter().map(Frame::payload).collect();
            prop_assert_eq!(carried, attachments);
        }

        #[test]
        fn acks_round_trip(
            namespace in namespace_strategy(),
            id in 0..=super::super::MAX_ACK_ID,
            raw in raw_args(),
        ) {
            let list: Vec<&str> = raw.iter().map(String::as_str).collect();
            let frames = encode_ack(&namespace, id, &list, &[]);
            prop_assert_eq!(frames.len(), 1);
            prop_assert!(!frames[0].payload().contains(&0x1e));
            let packet = decode(&payload_as_str(&frames[0])[1..]).unwrap();
            prop_assert_eq!(packet.kind, PacketKind::Ack);
            prop_assert_eq!(packet.namespace, namespace);
            prop_assert_eq!(packet.ack_id, Some(id));
            prop_assert_eq!(raw_values_to_strings(&parse_ack_args(packet.json_payload.unwrap()).unwrap()), raw);
        }

        #[test]
        fn connect_replies_are_valid_json_without_separator(text: String, data in arbitrary::json_value_strategy()) {
            let data = data.to_string();
            for frame in [
                encode_connect_reply("/n", &text, Some(&text), None),
                encode_connect_error("/n", &text, Some(&data)),
            ] {
                let (header, json) = payload_as_str(&frame).split_once(',').unwrap();
                prop_assert!(header == "40/n" || header == "44/n");
                prop_assert!(serde_json::from_str::<serde_json::Value>(json).is_ok());
                prop_assert!(!json.contains('\x1e'));
            }
        }
    }
}
