//! PURE: the link's MessagePack encoding.
//!
//! Each WebSocket message is a batch: an array of link messages, in order. A link message is a map
//! with one entry, from its name to its fields.

mod inbound;
mod outbound;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(super) use inbound::{
    ActionMessage, EmitMessage, LinkedServerRequest, ReadyMessage, decode_batch,
};
pub use outbound::{HelloMessage, PublicEndpoint};
pub(super) use outbound::{encode_batches, encode_hello};

/// The protocol version that the node announces.
pub(super) const PROTOCOL_VERSION: u32 = 5;

/// The version that a server may name instead, if it only serves its own clients.
pub(super) const BASIC_PROTOCOL_VERSION: u32 = 1;

/// The scope of a disconnect: one namespace or the whole connection.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DisconnectScope {
    Namespace,
    Connection,
}
