//! Messages between shards and linked servers.
//!
//! A packet here is a Socket.IO packet: its text without the Engine.IO type prefix, and its
//! attachments.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::{
    handler::Handshake,
    protocol::reason::{Reason, Transport},
};

/// Identifies a connection on the link. The low bits are its shard; the value fits a JavaScript
/// number.
pub type ClientNumber = u64;

const SHARD_BITS: u32 = 6;

/// Combines a counter and a shard index into a client number.
pub(super) fn client(number: u64, shard: usize) -> ClientNumber {
    number << SHARD_BITS | shard as u64
}

/// Returns the shard that owns a client.
pub fn shard_of(client: ClientNumber) -> usize {
    (client & ((1 << SHARD_BITS) - 1)) as usize
}

/// A Socket.IO packet with its attachments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The encoded packet, without the Engine.IO type prefix.
    pub text: String,
    /// Binary attachments that placeholders in `text` refer to.
    pub attachments: Vec<Bytes>,
}

/// Description of a connected or connecting socket, as sent to a linked server.
#[derive(Clone, Debug)]
pub struct LinkedSocketInfo {
    /// The socket's connection.
    pub client: ClientNumber,
    /// Namespace name.
    pub namespace: Arc<str>,
    /// Socket id.
    pub id: Arc<str>,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
    /// Payload of the CONNECT packet.
    pub auth: Option<Box<RawValue>>,
    /// Rooms that the socket is in.
    pub rooms: Vec<Arc<str>>,
    /// Whether the socket was recovered with its previous id and rooms.
    pub recovered: bool,
    /// Whether an earlier server already admitted the socket.
    pub resumed: bool,
    /// The `socket.data` that the earlier server stored.
    pub data: Option<Bytes>,
}

/// A connection's handshake and transport, as sent to a linked server.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The client's handshake.
    pub handshake: Arc<Handshake>,
    /// The current transport.
    pub transport: Transport,
}

/// A message from the node to a linked server.
#[derive(Debug)]
pub enum ToServer {
    /// Asks whether a client may connect. Carries the request id.
    VerdictRequest(u64, ConnectionInfo),
    /// A connection was assigned to the server.
    Open(ClientNumber, ConnectionInfo),
    /// A socket requests a namespace, or is already in it after a failover.
    Connect(Box<LinkedSocketInfo>),
    /// A client sent a packet.
    Packet(ClientNumber, Packet),
    /// A client upgraded to WebSocket.
    Upgraded(ClientNumber),
    /// A socket was added to rooms by something other than this server.
    Joined(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// A socket was removed from rooms by something other than this server.
    Left(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// A socket left its namespace.
    Disconnected {
        /// The socket's connection.
        client: ClientNumber,
        /// Namespace name.
        namespace: Arc<str>,
        /// Disconnect reason.
        reason: Reason,
        /// The socket's last state, for replay to a server that never saw it.
        snapshot: Option<Box<LinkedSocketInfo>>,
    },
    /// A connection was closed.
    Closed {
        /// The connection.
        client: ClientNumber,
        /// Close reason.
        reason: Reason,
        /// The connection's details, for replay to a server that never saw it.
        snapshot: Option<ConnectionInfo>,
    },
    /// The number of clients that received the emit with this request id.
    AckCount(u64, usize),
    /// A client acknowledged the emit with this request id.
    Ack(u64, Packet),
    /// A message from another linked server, with that server's id.
    Relayed(Arc<str>, Bytes),
    /// The linked server with this id was lost.
    ServerLost(Arc<str>),
}

impl ToServer {
    /// Returns the client that the message is about, if any.
    pub(crate) fn client(&self) -> Option<ClientNumber> {
        match self {
            Self::Connect(socket) => Some(socket.client),
            Self::Open(client, _)
            | Self::Packet(client, _)
            | Self::Upgraded(client)
            | Self::Joined(client, ..)
            | Self::Left(client, ..)
            | Self::Disconnected { client, .. }
            | Self::Closed { client, .. } => Some(*client),
            Self::VerdictRequest(..)
            | Self::AckCount(..)
            | Self::Ack(..)
            | Self::Relayed(..)
            | Self::ServerLost(_) => None,
        }
    }

    /// Returns the size in bytes of a client packet, or 0 for other messages.
    pub(super) fn packet_len(&self) -> usize {
        match self {
            Self::Packet(_, Packet { text, attachments }) => {
                text.len() + attachments.iter().map(Bytes::len).sum::<usize>()
            }
            _ => 0,
        }
    }
}

/// A linked server's command for one client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientCommand {
    /// Sends a packet. CONNECT, CONNECT_ERROR and DISCONNECT also admit, reject and disconnect the
    /// socket.
    Packet {
        /// The packet to send.
        packet: Packet,
        /// Whether the packet may be dropped if the client is not writable.
        volatile: bool,
    },
    /// Closes the connection.
    Close,
    /// Adds the socket of a namespace to rooms.
    Join(String, Vec<String>),
    /// Removes the socket of a namespace from rooms.
    Leave(String, Vec<String>),
    /// Stores `socket.data` for the socket of a namespace.
    SetData(String, Bytes),
}

impl ClientCommand {
    /// Returns whether the command must wait for the server's earlier emits. Acknowledgements and
    /// CONNECT replies must not wait for the disk.
    pub(crate) fn is_ordered_after_emits(&self) -> bool {
        match self {
            Self::Packet { packet, .. } => packet.text.starts_with(['1', '2', '5']),
            Self::Close | Self::Leave(..) => true,
            Self::Join(..) | Self::SetData(..) => false,
        }
    }

    /// Returns whether the command may add a socket to rooms, which admitting it also does.
    pub(crate) fn may_join_rooms(&self) -> bool {
        match self {
            Self::Packet { packet, .. } => packet.text.starts_with('0'),
            Self::Join(..) => true,
            Self::Close | Self::Leave(..) | Self::SetData(..) => false,
        }
    }
}

/// Acknowledgement timeout for a linked server's emit that specifies none.
pub const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(60);
