//! Decoding of Socket.IO packets from Engine.IO messages.

use super::super::DecodeError;
use super::super::json::{self, Tokens};
use super::event::event_name;
use super::{MAX_ACK_ID, MAX_ATTACHMENTS};

/// Type of a Socket.IO packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// Requests or confirms a connection to a namespace.
    Connect,
    /// Leaves a namespace.
    Disconnect,
    /// Carries an event.
    Event,
    /// Acknowledges an event.
    Ack,
    /// Rejects a connection to a namespace.
    ConnectError,
    /// An event followed by binary attachments.
    BinaryEvent,
    /// An acknowledgement followed by binary attachments.
    BinaryAck,
}

impl Kind {
    /// Returns whether binary attachments follow this packet.
    pub fn is_binary(self) -> bool {
        matches!(self, Self::BinaryEvent | Self::BinaryAck)
    }
}

/// A Socket.IO packet from a client, with its payload unparsed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Packet<'a> {
    /// Packet type.
    pub kind: Kind,
    /// Target namespace, or `/` if the client named none.
    pub namespace: &'a str,
    /// Acknowledgement id that an event requests or an ACK refers to.
    pub id: Option<u64>,
    /// Number of binary attachments that follow. Non-zero exactly for the binary packet types.
    pub attachments: usize,
    /// JSON payload, validated for syntax and for the shape that the packet type requires.
    pub data: Option<&'a str>,
}

/// Decodes a Socket.IO packet from the text after Engine.IO's `4` prefix.
///
/// # Errors
///
/// Any [`DecodeError`] that applies. Placeholders are not checked; use
/// [`check_placeholders`](super::check_placeholders) for that.
pub fn decode(text: &str) -> Result<Packet<'_>, DecodeError> {
    let (envelope, attachments) = split(text)?;
    let data = Some(envelope.data).filter(|data| !data.is_empty());
    let data = data.map(json::trim);
    check_shape(envelope.kind, envelope.id, data)?;
    Ok(Packet {
        kind: envelope.kind,
        namespace: envelope.namespace,
        id: envelope.id,
        attachments,
        data,
    })
}

/// The header fields of a packet, with its payload unvalidated.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Envelope<'a> {
    /// Packet type.
    pub kind: Kind,
    /// Target namespace.
    pub namespace: &'a str,
    /// Acknowledgement id that an event requests or an ACK refers to.
    pub id: Option<u64>,
    /// Raw payload. Not validated.
    pub data: &'a str,
}

/// Decodes only the header of a packet from a trusted sender.
///
/// # Errors
///
/// The errors that [`decode`] returns for an invalid header.
pub fn envelope(text: &str) -> Result<Envelope<'_>, DecodeError> {
    split(text).map(|(envelope, _)| envelope)
}

/// Splits a packet into its envelope and its attachment count.
fn split(text: &str) -> Result<(Envelope<'_>, usize), DecodeError> {
    let (kind, rest) = split_kind(text)?;
    let (attachments, rest) = match kind.is_binary() {
        true => split_count(rest)?,
        false => (0, rest),
    };
    let (namespace, rest) = split_namespace(rest)?;
    let (id, data) = split_id(rest)?;
    let envelope = Envelope {
        kind,
        namespace,
        id,
        data,
    };
    Ok((envelope, attachments))
}

fn split_kind(text: &str) -> Result<(Kind, &str), DecodeError> {
    let mut chars = text.chars();
    let kind = match chars.next().ok_or(DecodeError::Empty)? {
        '0' => Kind::Connect,
        '1' => Kind::Disconnect,
        '2' => Kind::Event,
        '3' => Kind::Ack,
        '4' => Kind::ConnectError,
        '5' => Kind::BinaryEvent,
        '6' => Kind::BinaryAck,
        _ => return Err(DecodeError::SocketType),
    };
    Ok((kind, chars.as_str()))
}

fn split_count(text: &str) -> Result<(usize, &str), DecodeError> {
    let (digits, rest) = split_digits(text);
    let rest = rest.strip_prefix('-').ok_or(DecodeError::AttachmentCount)?;
    if digits.trim_start_matches('0').is_empty() {
        return Err(DecodeError::AttachmentCount);
    }
    match digits.parse() {
        Ok(count) if count <= MAX_ATTACHMENTS => Ok((count, rest)),
        _ => Err(DecodeError::TooManyAttachments),
    }
}

fn split_namespace(text: &str) -> Result<(&str, &str), DecodeError> {
    if !text.starts_with('/') {
        return Ok(("/", text));
    }
    let (namespace, rest) = text.split_once(',').unwrap_or((text, ""));
    if namespace.contains(char::is_control) {
        return Err(DecodeError::Namespace);
    }
    Ok((namespace, rest))
}

fn split_id(text: &str) -> Result<(Option<u64>, &str), DecodeError> {
    match split_digits(text) {
        ("", rest) => Ok((None, rest)),
        (digits, rest) => match digits.parse() {
            Ok(id) if id <= MAX_ACK_ID => Ok((Some(id), rest)),
            _ => Err(DecodeError::IdTooLarge),
        },
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    let end = text
        .find(|char: char| !char.is_ascii_digit())
        .unwrap_or(text.len());
    text.split_at(end)
}

fn check_shape(kind: Kind, id: Option<u64>, data: Option<&str>) -> Result<(), DecodeError> {
    match (kind, data) {
        (Kind::Connect, None) | (Kind::Disconnect, None) => Ok(()),
        (Kind::Connect, Some(data)) => check_container(data, '{', DecodeError::ConnectData),
        (Kind::Disconnect, Some(_)) => Err(DecodeError::DisconnectData),
        (Kind::ConnectError, _) => Err(DecodeError::ConnectError),
        (Kind::Event | Kind::BinaryEvent, data) => {
            let data = data.ok_or(DecodeError::EventData)?;
            check_container(data, '[', DecodeError::EventData)?;
            event_name(Tokens::new(data).nth(1)).map(drop)
        }
        (Kind::Ack | Kind::BinaryAck, data) => {
            check_container(data.ok_or(DecodeError::AckData)?, '[', DecodeError::AckData)?;
            id.map(drop).ok_or(DecodeError::MissingId)
        }
    }
}

fn check_container(data: &str, opening: char, otherwise: DecodeError) -> Result<(), DecodeError> {
    json::validate(data)?;
    if data.starts_with(opening) {
        Ok(())
    } else {
        Err(otherwise)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::{MAX_DEPTH, arbitrary};
    use super::super::{RESERVED_NAMES, args, event};
    use super::*;

    proptest! {
        #[test]
        fn envelope_agrees_with_full_decode(text in arbitrary::packet_like_text()) {
            if let Ok(packet) = decode(&text) {
                let envelope = envelope(&text).unwrap();
                prop_assert_eq!(envelope.kind, packet.kind);
                prop_assert_eq!(envelope.namespace, packet.namespace);
                prop_assert_eq!(envelope.id, packet.id);
                prop_assert_eq!(json::trim(envelope.data), packet.data.unwrap_or_default());
            }
        }

        #[test]
        fn envelope_never_panics(text in ".{0,40}") {
            let _ = envelope(&text);
        }
    }

    #[test]
    fn decodes_valid_client_packets() {
        use Kind::{Ack, BinaryAck, BinaryEvent, Connect, Disconnect, Event};
        let two = r#"["x",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
        for (head, data, kind, attachments, namespace, id) in [
            ("0", "", Connect, 0, "/", None),
            ("0", r#"{"token":"123"}"#, Connect, 0, "/", None),
            ("0/custom,", "", Connect, 0, "/custom", None),
            ("0/custom,", "{}", Connect, 0, "/custom", None),
            ("0/random", "", Connect, 0, "/random", None),
            ("0/", "", Connect, 0, "/", None),
            ("0/a?token=b,", "", Connect, 0, "/a?token=b", None),
            ("1", "", Disconnect, 0, "/", None),
            ("1/custom,", "", Disconnect, 0, "/custom", None),
            ("2", r#"["a",1]"#, Event, 0, "/", None),
            ("2456", r#"["a"]"#, Event, 0, "/", Some(456)),
            ("2/n,0", r#"["a"]"#, Event, 0, "/n", Some(0)),
            ("2", " [\"a\"]\n", Event, 0, "/", None),
            ("2", "[1]", Event, 0, "/", None),
            ("2", "[-1.5,2]", Event, 0, "/", None),
            ("312", "[]", Ack, 0, "/", Some(12)),
            ("3/n,007", "[{}]", Ack, 0, "/n", Some(7)),
            ("52-", two, BinaryEvent, 2, "/", None),
            ("52-/n,789", two, BinaryEvent, 2, "/n", Some(789)),
            ("610-15", r#"["bar"]"#, BinaryAck, 10, "/", Some(15)),
        ] {
            let expected = Packet {
                kind,
                namespace,
                id,
                attachments,
                data: (!data.is_empty()).then(|| data.trim()),
            };
            let text = [head, data].concat();
            assert_eq!(decode(&text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn rejects_protocol_violations() {
        use DecodeError as E;
        let rows = [
            ("", E::Empty),
            ("abc", E::SocketType),
            ("7", E::SocketType),
            ("999", E::SocketType),
            ("€", E::SocketType),
            ("0[]", E::ConnectData),
            ("0null", E::ConnectData),
            (r#"0/admin,"invalid""#, E::ConnectData),
            ("0{", E::Json),
            ("1/admin,{}", E::DisconnectData),
            ("1[", E::DisconnectData),
            ("1 ", E::DisconnectData),
            ("2", E::EventData),
            ("2{}", E::EventData),
            ("2/admin,{}", E::EventData),
            ("2[]", E::EventData),
            ("2 ", E::Json),
            ("2abc[\"message\"]", E::Json),
            (r#"2/admin,"invalid"#, E::Json),
            (r#"2["some","data""#, E::Json),
            (r#"2["a"]["b"]"#, E::Json),
            ("2[\"a\u{1e}\"]", E::Json),
            (r#"2[{"toString":"foo"}]"#, E::EventData),
            (r#"2[["a"]]"#, E::EventData),
            (r#"2[true,"foo"]"#, E::EventData),
            (r#"2[null,"bar"]"#, E::EventData),
            (r#"2["\ud800"]"#, E::EventData),
            (r#"2["disconnect","123"]"#, E::ReservedName),
            (r#"2["\u0063onnect"]"#, E::ReservedName),
            (r#"51-["newListener"]"#, E::ReservedName),
            ("3[]", E::MissingId),
            ("31", E::AckData),
            ("31{}", E::AckData),
            (r#"31"a""#, E::AckData),
            ("4", E::ConnectError),
            (r#"4{"message":"no"}"#, E::ConnectError),
            ("5", E::AttachmentCount),
            ("51", E::AttachmentCount),
            (r#"51["a"]"#, E::AttachmentCount),
            (r#"5-["a"]"#, E::AttachmentCount),
            (r#"50-["a"]"#, E::AttachmentCount),
            (r#"600-1["a"]"#, E::AttachmentCount),
            ("5a-", E::AttachmentCount),
            ("51.23-", E::AttachmentCount),
            ("5-1-", E::AttachmentCount),
            (r#"511-["a"]"#, E::TooManyAttachments),
            (r#"599999999999999999999999-["a"]"#, E::TooManyAttachments),
            (r#"29007199254740992["a"]"#, E::IdTooLarge),
            (r#"2184467440737095516150["a"]"#, E::IdTooLarge),
            ("0/a\u{1e}4,", E::Namespace),
            ("0/a\n", E::Namespace),
        ];
        for (text, expected) in rows {
            assert_eq!(decode(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn rejects_reserved_event_names() {
        for name in RESERVED_NAMES {
            assert_eq!(
                decode(&format!("2[\"{name}\"]")),
                Err(DecodeError::ReservedName)
            );
            let other = format!("2[\"{name}s\",\"{name}\"]");
            assert!(decode(&other).is_ok(), "{other}");
        }
    }

    #[test]
    fn accepts_max_safe_integer_as_ack_id() {
        assert_eq!(decode("39007199254740991[]").unwrap().id, Some(MAX_ACK_ID));
    }

    #[test]
    fn depth_is_bounded() {
        let nested = |levels: usize| format!("2[0{}{}]", ",[".repeat(levels), "]".repeat(levels));
        let nested = |levels| nested(levels).replace("[,", "[0,");
        assert!(decode(&nested(MAX_DEPTH - 1)).is_ok());
        assert_eq!(decode(&nested(MAX_DEPTH)), Err(DecodeError::Depth));
        assert_eq!(decode(&nested(300_000)), Err(DecodeError::Depth));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn decoded_payload_always_parses(text in arbitrary::packet_like_text()) {
            let Ok(packet) = decode(&text) else { return Ok(()) };
            prop_assert!(packet.attachments <= MAX_ATTACHMENTS);
            prop_assert_eq!(packet.attachments > 0, packet.kind.is_binary());
            prop_assert!(!packet.namespace.contains('\x1e'));
            let Some(data) = packet.data else { return Ok(()) };
            prop_assert!(!data.contains('\x1e'));
            match packet.kind {
                Kind::Event | Kind::BinaryEvent => prop_assert!(event(data).is_ok()),
                Kind::Ack | Kind::BinaryAck => prop_assert!(args(data).is_ok()),
                _ => prop_assert_eq!(packet.kind, Kind::Connect),
            }
        }

        #[test]
        fn decoding_never_panics(text in arbitrary::packet_like_text()) {
            let _ = decode(&text);
            let _ = event(&text);
            let _ = args(&text);
        }
    }
}
