//! Wire formats: Engine.IO 4 packets, Socket.IO 5 packets and WebSocket frame headers.
//!
//! Pure: no clock, no I/O, and no state that outlives a call. Frames count their own memory.
//!
//! - [`frame`]: an encoded packet, shared by all connections that send it
//! - [`engine`]: Engine.IO packets, polling payloads and the handshake
//! - [`socket`]: Socket.IO packets, events, acknowledgements and binary placeholders
//! - [`reason`]: transports and disconnect reasons
//! - [`client_library`]: recognition of client libraries, and what each of them needs
//! - `poll_response`, `poll_body`: responses to long-polling requests
//! - [`request_stamp`]: recognition of repeated long-polling requests
//!
//! **Invariant:** JSON from a client is validated but never re-serialized. It is relayed verbatim,
//! so key order, number formatting and whitespace are preserved.
//!
//! **Invariant:** no Socket.IO packet contains U+001E, the separator of polling payloads. JSON
//! cannot contain it unescaped, and namespaces with control characters are rejected.

#[cfg(test)]
mod arbitrary;
pub mod client_library;
pub mod engine;
pub mod frame;
mod json;
mod lenient_base64;
pub mod poll_body;
pub mod poll_response;
pub mod reason;
pub mod request_stamp;
pub mod socket;

pub use frame::Frame;
pub use json::MAX_NESTING_DEPTH;

/// Error from decoding a client's packet. The connection that sent it is closed.
///
/// No variant contains client input, so all are safe to log.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// A text frame, or a packet in a polling payload, is empty.
    #[error("packet is empty, must begin with its type")]
    EmptyPacket,
    /// A text packet or polling payload is not valid UTF-8.
    #[error("text is not valid UTF-8")]
    InvalidUtf8,
    /// The first character is not an Engine.IO packet type.
    #[error("engine packet type is unknown, must be 0 to 6 or b")]
    UnknownEnginePacketType,
    /// The first character of a message is not a Socket.IO packet type.
    #[error("packet type is unknown, must be 0 to 6")]
    UnknownSocketPacketType,
    /// A binary packet lacks `<count>-` after its type, or the count is zero.
    #[error("attachment count is malformed, must be a number above 0 and then -")]
    InvalidAttachmentCount,
    /// A binary packet announces more attachments than allowed.
    #[error(
        "packet has too many attachments, at most {} are allowed",
        socket::MAX_ATTACHMENTS
    )]
    TooManyAttachments,
    /// The namespace contains control characters.
    #[error("namespace holds a control character, must be printable")]
    InvalidNamespace,
    /// The acknowledgement id exceeds JavaScript's largest safe integer.
    #[error(
        "acknowledgement id is too large, at most {} is allowed",
        socket::MAX_ACK_ID
    )]
    AckIdTooLarge,
    /// The payload is not valid JSON.
    #[error("payload is not valid JSON")]
    InvalidJson,
    /// The payload is nested deeply enough to overflow the stack of a recursive parser.
    #[error("payload is nested too deeply, at most {MAX_NESTING_DEPTH} levels are allowed")]
    NestingTooDeep,
    /// The payload of a CONNECT is not an object.
    #[error("connect payload must be an object or absent")]
    InvalidConnectPayload,
    /// A DISCONNECT has a payload.
    #[error("disconnect must not have a payload")]
    UnexpectedDisconnectPayload,
    /// The client sent a CONNECT_ERROR, which only servers may send.
    #[error("connect_error must not be sent by a client")]
    ConnectErrorFromClient,
    /// An EVENT does not start with a valid event name.
    #[error("event payload must be an array that begins with a string or a number")]
    InvalidEventPayload,
    /// An EVENT uses a name that the client libraries reserve.
    #[error("event name is reserved, must be none of: {}", socket::RESERVED_EVENT_NAMES.join(", "))]
    ReservedEventName,
    /// The payload of an ACK is not an array.
    #[error("acknowledgement payload must be an array")]
    InvalidAckPayload,
    /// An ACK has no id.
    #[error("acknowledgement has no id, must have one")]
    MissingAckId,
    /// A placeholder does not refer to an attachment of the packet.
    #[error("placeholder is illegal, its num must be an integer from 0 up to the attachment count")]
    InvalidAttachmentPlaceholder,
}

/// Interprets bytes from a client as UTF-8.
///
/// # Errors
///
/// [`DecodeError::InvalidUtf8`] if they are not valid UTF-8.
pub fn decode_utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|_| DecodeError::InvalidUtf8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, proptest};
    use tidings_test_support::assert_memory_bound;

    use super::*;

    #[test]
    fn rejects_invalid_utf8() {
        assert_eq!(decode_utf8("4€".as_bytes()), Ok("4€"));
        assert_eq!(decode_utf8(b"42[\"\xff\"]"), Err(DecodeError::InvalidUtf8));
        assert_eq!(decode_utf8(b"\xed\xa0\x80"), Err(DecodeError::InvalidUtf8));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        /// Runs every decoder that client input passes through.
        #[test]
        fn memory_is_bounded_for_any_input(
            data in tidings_test_support::json_text_strategy(&["_placeholder", "num"]),
            kind in "(4?(2|3|5[1-3]-|6[1-3]-)[0-9]?|b)",
        ) {
            let text = kind + &data;
            assert_memory_bound(30, text.as_bytes(), || {
                for packet in engine::decode_polling_payload(&text) {
                    let Ok(engine::Packet::Message(message)) = packet else { continue };
                    let Ok(packet) = socket::decode(message) else { continue };
                    let data = packet.json_payload.unwrap_or_default();
                    let _ = (socket::parse_event(data).is_ok(), socket::parse_ack_args(data).is_ok());
                    let _ = socket::check_attachment_placeholders(data, packet.attachment_count);
                }
                let _ = socket::decode_envelope(&text);
            });
            assert_memory_bound(200, data.as_bytes(), || {
                let _ = socket::check_attachment_placeholders(&data, 2);
                socket::replace_placeholders(&data, &[Default::default()], |_| Some("null".into()))
            });
        }
    }

    #[test]
    fn error_messages_include_the_exceeded_limit() {
        let message = DecodeError::TooManyAttachments.to_string();
        assert_eq!(
            message,
            "packet has too many attachments, at most 10 are allowed"
        );
        let message = DecodeError::AckIdTooLarge.to_string();
        assert_eq!(
            message,
            "acknowledgement id is too large, at most 9007199254740991 is allowed"
        );
        let message = DecodeError::NestingTooDeep.to_string();
        assert_eq!(
            message,
            "payload is nested too deeply, at most 1000 levels are allowed"
        );
    }
}
