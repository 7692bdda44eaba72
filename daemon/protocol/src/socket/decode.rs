//! Decoding of Socket.IO packets from Engine.IO messages.

use super::super::DecodeError;
use super::super::json::{self, Tokenizer};
use super::event::parse_event_name;
use super::{MAX_ACK_ID, MAX_ATTACHMENTS};

/// Type of a Socket.IO packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PacketKind {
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

impl PacketKind {
    /// Returns whether binary attachments follow this packet.
    pub fn is_binary(self) -> bool {
        matches!(self, Self::BinaryEvent | Self::BinaryAck)
    }
}

/// A Socket.IO packet from a client, with its payload unparsed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Packet<'a> {
    /// Packet type.
    pub kind: PacketKind,
    /// Target namespace, or `/` if the client named none.
    pub namespace: &'a str,
    /// Acknowledgement id that an event requests or an ACK refers to.
    pub ack_id: Option<u64>,
    /// Number of binary attachments that follow. Non-zero exactly for the binary packet types.
    pub attachment_count: usize,
    /// JSON payload, validated for syntax and for the shape that the packet type requires.
    pub json_payload: Option<&'a str>,
}

/// Decodes a Socket.IO packet from the text after Engine.IO's `4` prefix.
///
/// # Errors
///
/// Any [`DecodeError`] that applies. Placeholders are not checked; use
/// [`check_attachment_placeholders`](super::check_attachment_placeholders) for that.
pub fn decode(text: &str) -> Result<Packet<'_>, DecodeError> {
    let (envelope, attachment_count) = split_envelope(text)?;
    let data = Some(envelope.raw_payload).filter(|data| !data.is_empty());
    let json_payload = data.map(json::trim);
    check_payload_shape(envelope.kind, envelope.ack_id, json_payload)?;
    Ok(Packet {
        kind: envelope.kind,
        namespace: envelope.namespace,
        ack_id: envelope.ack_id,
        attachment_count,
        json_payload,
    })
}

/// The header fields of a packet, with its payload unvalidated.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Envelope<'a> {
    /// Packet type.
    pub kind: PacketKind,
    /// Target namespace.
    pub namespace: &'a str,
    /// Acknowledgement id that an event requests or an ACK refers to.
    pub ack_id: Option<u64>,
    /// Raw payload. Not validated.
    pub raw_payload: &'a str,
}

/// Decodes only the header of a packet from a trusted sender.
///
/// # Errors
///
/// The errors that [`decode`] returns for an invalid header.
pub fn decode_envelope(text: &str) -> Result<Envelope<'_>, DecodeError> {
    split_envelope(text).map(|(envelope, _)| envelope)
}

/// Splits a packet into its envelope and its attachment count.
fn split_envelope(text: &str) -> Result<(Envelope<'_>, usize), DecodeError> {
    let (kind, rest) = split_packet_kind(text)?;
    let (attachments, rest) = match kind.is_binary() {
        true => split_attachment_count(rest)?,
        false => (0, rest),
    };
    let (namespace, rest) = split_namespace(rest)?;
    let (ack_id, raw_payload) = split_ack_id(rest)?;
    let envelope = Envelope {
        kind,
        namespace,
        ack_id,
        raw_payload,
    };
    Ok((envelope, attachments))
}

fn split_packet_kind(text: &str) -> Result<(PacketKind, &str), DecodeError> {
    let mut chars = text.chars();
    let kind = match chars.next().ok_or(DecodeError::EmptyPacket)? {
        '0' => PacketKind::Connect,
        '1' => PacketKind::Disconnect,
        '2' => PacketKind::Event,
        '3' => PacketKind::Ack,
        '4' => PacketKind::ConnectError,
        '5' => PacketKind::BinaryEvent,
        '6' => PacketKind::BinaryAck,
        _ => return Err(DecodeError::UnknownSocketPacketType),
    };
    Ok((kind, chars.as_str()))
}

fn split_attachment_count(text: &str) -> Result<(usize, &str), DecodeError> {
    let (digits, rest) = split_leading_digits(text);
    let rest = rest
        .strip_prefix('-')
        .ok_or(DecodeError::InvalidAttachmentCount)?;
    if digits.trim_start_matches('0').is_empty() {
        return Err(DecodeError::InvalidAttachmentCount);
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
        return Err(DecodeError::InvalidNamespace);
    }
    Ok((namespace, rest))
}

fn split_ack_id(text: &str) -> Result<(Option<u64>, &str), DecodeError> {
    match split_leading_digits(text) {
        ("", rest) => Ok((None, rest)),
        (digits, rest) => match digits.parse() {
            Ok(id) if id <= MAX_ACK_ID => Ok((Some(id), rest)),
            _ => Err(DecodeError::AckIdTooLarge),
        },
    }
}

fn split_leading_digits(text: &str) -> (&str, &str) {
    let end = text
        .find(|char: char| !char.is_ascii_digit())
        .unwrap_or(text.len());
    text.split_at(end)
}

fn check_payload_shape(
    kind: PacketKind,
    id: Option<u64>,
    data: Option<&str>,
) -> Result<(), DecodeError> {
    match (kind, data) {
        (PacketKind::Connect, None) | (PacketKind::Disconnect, None) => Ok(()),
        (PacketKind::Connect, Some(data)) => {
            check_json_container(data, '{', DecodeError::InvalidConnectPayload)
        }
        (PacketKind::Disconnect, Some(_)) => Err(DecodeError::UnexpectedDisconnectPayload),
        (PacketKind::ConnectError, _) => Err(DecodeError::ConnectErrorFromClient),
        (PacketKind::Event | PacketKind::BinaryEvent, data) => {
            let data = data.ok_or(DecodeError::InvalidEventPayload)?;
            check_json_container(data, '[', DecodeError::InvalidEventPayload)?;
            parse_event_name(Tokenizer::new(data).nth(1)).map(drop)
        }
        (PacketKind::Ack | PacketKind::BinaryAck, data) => {
            check_json_container(
                data.ok_or(DecodeError::InvalidAckPayload)?,
                '[',
                DecodeError::InvalidAckPayload,
            )?;
            id.map(drop).ok_or(DecodeError::MissingAckId)
        }
    }
}

fn check_json_container(
    data: &str,
    opening: char,
    otherwise: DecodeError,
) -> Result<(), DecodeError> {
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

    use super::super::super::{MAX_NESTING_DEPTH, arbitrary};
    use super::super::{RESERVED_EVENT_NAMES, parse_ack_args, parse_event};
    use super::*;

    proptest! {
        #[test]
        fn envelope_agrees_with_full_decode(text in arbitrary::packet_like_text_strategy()) {
            if let Ok(packet) = decode(&text) {
                let envelope = decode_envelope(&text).unwrap();
                prop_assert_eq!(envelope.kind, packet.kind);
                prop_assert_eq!(envelope.namespace, packet.namespace);
                prop_assert_eq!(envelope.ack_id, packet.ack_id);
                prop_assert_eq!(json::trim(envelope.raw_payload), packet.json_payload.unwrap_or_default());
            }
        }

        #[test]
        fn envelope_never_panics(text in ".{0,40}") {
            let _ = decode_envelope(&text);
        }
    }

    #[test]
    fn decodes_valid_client_packets() {
        use PacketKind::{Ack, BinaryAck, BinaryEvent, Connect, Disconnect, Event};
        let two = r#"["x",{"_placeholder":true,"num":0},{"_placeholder":true,"num":1}]"#;
        for (head, data, kind, attachment_count, namespace, ack_id) in [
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
                ack_id,
                attachment_count,
                json_payload: (!data.is_empty()).then(|| data.trim()),
            };
            let text = [head, data].concat();
            assert_eq!(decode(&text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn rejects_protocol_violations() {
        use DecodeError as E;
        let rows = [
            ("", E::EmptyPacket),
            ("abc", E::UnknownSocketPacketType),
            ("7", E::UnknownSocketPacketType),
            ("999", E::UnknownSocketPacketType),
            ("€", E::UnknownSocketPacketType),
            ("0[]", E::InvalidConnectPayload),
            ("0null", E::InvalidConnectPayload),
            (r#"0/admin,"invalid""#, E::InvalidConnectPayload),
            ("0{", E::InvalidJson),
            ("1/admin,{}", E::UnexpectedDisconnectPayload),
            ("1[", E::UnexpectedDisconnectPayload),
            ("1 ", E::UnexpectedDisconnectPayload),
            ("2", E::InvalidEventPayload),
            ("2{}", E::InvalidEventPayload),
            ("2/admin,{}", E::InvalidEventPayload),
            ("2[]", E::InvalidEventPayload),
            ("2 ", E::InvalidJson),
            ("2abc[\"message\"]", E::InvalidJson),
            (r#"2/admin,"invalid"#, E::InvalidJson),
            (r#"2["some","data""#, E::InvalidJson),
            (r#"2["a"]["b"]"#, E::InvalidJson),
            ("2[\"a\u{1e}\"]", E::InvalidJson),
            (r#"2[{"toString":"foo"}]"#, E::InvalidEventPayload),
            (r#"2[["a"]]"#, E::InvalidEventPayload),
            (r#"2[true,"foo"]"#, E::InvalidEventPayload),
            (r#"2[null,"bar"]"#, E::InvalidEventPayload),
            (r#"2["\ud800"]"#, E::InvalidEventPayload),
            (r#"2["disconnect","123"]"#, E::ReservedEventName),
            (r#"2["\u0063onnect"]"#, E::ReservedEventName),
            (r#"51-["newListener"]"#, E::ReservedEventName),
            ("3[]", E::MissingAckId),
            ("31", E::InvalidAckPayload),
            ("31{}", E::InvalidAckPayload),
            (r#"31"a""#, E::InvalidAckPayload),
            ("4", E::ConnectErrorFromClient),
            (r#"4{"message":"no"}"#, E::ConnectErrorFromClient),
            ("5", E::InvalidAttachmentCount),
            ("51", E::InvalidAttachmentCount),
            (r#"51["a"]"#, E::InvalidAttachmentCount),
            (r#"5-["a"]"#, E::InvalidAttachmentCount),
            (r#"50-["a"]"#, E::InvalidAttachmentCount),
            (r#"600-1["a"]"#, E::InvalidAttachmentCount),
            ("5a-", E::InvalidAttachmentCount),
            ("51.23-", E::InvalidAttachmentCount),
            ("5-1-", E::InvalidAttachmentCount),
            (r#"511-["a"]"#, E::TooManyAttachments),
            (r#"599999999999999999999999-["a"]"#, E::TooManyAttachments),
            (r#"29007199254740992["a"]"#, E::AckIdTooLarge),
            (r#"2184467440737095516150["a"]"#, E::AckIdTooLarge),
            ("0/a\u{1e}4,", E::InvalidNamespace),
            ("0/a\n", E::InvalidNamespace),
        ];
        for (text, expected) in rows {
            assert_eq!(decode(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn rejects_reserved_event_names() {
        for name in RESERVED_EVENT_NAMES {
            assert_eq!(
                decode(&format!("2[\"{name}\"]")),
                Err(DecodeError::ReservedEventName)
            );
            let other = format!("2[\"{name}s\",\"{name}\"]");
            assert!(decode(&other).is_ok(), "{other}");
        }
    }

    #[test]
    fn accepts_max_safe_integer_as_ack_id() {
        assert_eq!(
            decode("39007199254740991[]").unwrap().ack_id,
            Some(MAX_ACK_ID)
        );
    }

    #[test]
    fn rejects_payload_nested_too_deeply() {
        let nested = |levels: usize| format!("2[0{}{}]", ",[".repeat(levels), "]".repeat(levels));
        let nested = |levels| nested(levels).replace("[,", "[0,");
        assert!(decode(&nested(MAX_NESTING_DEPTH - 1)).is_ok());
        assert_eq!(
            decode(&nested(MAX_NESTING_DEPTH)),
            Err(DecodeError::NestingTooDeep)
        );
        assert_eq!(decode(&nested(300_000)), Err(DecodeError::NestingTooDeep));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn decoded_payload_always_parses(text in arbitrary::packet_like_text_strategy()) {
            let Ok(packet) = decode(&text) else { return Ok(()) };
            prop_assert!(packet.attachment_count <= MAX_ATTACHMENTS);
            prop_assert_eq!(packet.attachment_count > 0, packet.kind.is_binary());
            prop_assert!(!packet.namespace.contains('\x1e'));
            let Some(data) = packet.json_payload else { return Ok(()) };
            prop_assert!(!data.contains('\x1e'));
            match packet.kind {
                PacketKind::Event | PacketKind::BinaryEvent => prop_assert!(parse_event(data).is_ok()),
                PacketKind::Ack | PacketKind::BinaryAck => prop_assert!(parse_ack_args(data).is_ok()),
                _ => prop_assert_eq!(packet.kind, PacketKind::Connect),
            }
        }

        #[test]
        fn decoding_never_panics(text in arbitrary::packet_like_text_strategy()) {
            let _ = decode(&text);
            let _ = parse_event(&text);
            let _ = parse_ack_args(&text);
        }
    }
}
