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

/// The newest supported protocol version. All earlier versions are supported too.
pub(super) const PROTOCOL_VERSION: u32 = 5;

/// The scope of a disconnect: one namespace or the whole connection.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DisconnectScope {
    Namespace,
    Connection,
}
