//! Socket.IO 5 packets, which are carried in Engine.IO messages.
//!
//! The format is `<type>[<attachments>-][<namespace>,][<id>][<JSON>]`; see
//! <https://github.com/socketio/socket.io-protocol>. Decoding follows the reference
//! implementation, socket.io-parser 4.2.7, but is stricter in these ways, none of which affects a
//! well-behaved client:
//!
//! - Attachment counts and ids must be plain digits. The reference accepts anything that
//!   JavaScript converts to a number: `51e0-` as a count, or a space as the id 0.
//! - Ids are limited to [`MAX_ACK_ID`]. The reference would reply with a rounded id.
//! - EVENT and ACK must have a payload, as the specification requires. The reference accepts a bare
//!   `2` and drops it later. ACK must have an id.
//! - CONNECT_ERROR from a client is a decode error. The reference rejects it one layer up.
//! - Namespaces must not contain control characters, so echoing one cannot split a polling payload.
//! - Nesting is limited to [`MAX_NESTING_DEPTH`](super::MAX_NESTING_DEPTH).
//!
//! A `?` in a namespace is part of its name, as in the reference; only Engine.IO 3 treated it as
//! the start of a query. A lone surrogate (`"\ud800"`), which JavaScript clients do send, is
//! accepted in arguments, but an event name must be valid Unicode.

mod client_limits;
mod decode;
mod encode;
mod event;
mod placeholder;

pub use client_limits::exceeded_client_limit;
pub use decode::{Envelope, Packet, PacketKind, decode, decode_envelope};
pub use encode::{
    EventTemplate, encode_ack, encode_ack_text, encode_connect_error, encode_connect_reply,
    encode_disconnect, encode_event_text,
};
pub use event::{Event, parse_ack_args, parse_event};
pub use placeholder::{check_attachment_placeholders, replace_placeholders};

/// Maximum number of attachments in one packet. Matches the reference implementation's default.
pub const MAX_ATTACHMENTS: usize = 10;

/// Largest acknowledgement id: JavaScript's `Number.MAX_SAFE_INTEGER`.
pub const MAX_ACK_ID: u64 = (1 << 53) - 1;

/// Event names that the client libraries reserve for themselves.
pub const RESERVED_EVENT_NAMES: [&str; 6] = [
    "connect",
    "connect_error",
    "disconnect",
    "disconnecting",
    "newListener",
    "removeListener",
];
