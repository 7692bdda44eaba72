//! Messages between shards and linked servers.
//!
//! A packet here is a Socket.IO packet: its text without the Engine.IO type prefix, and its
//! attachments.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::value::RawValue;
use tidings_protocol::reason::{Reason, Transport};

use crate::{
    event::{EncodingOptions, Exclusions},
    handler::Handshake,
    peers::{sequence::SequenceNumber, server_directory::ServerRoster},
};

/// Identifies a connection on the link. The low bits are its shard; the value fits a JavaScript
/// number.
pub type ClientNumber = u64;

const SHARD_INDEX_BITS: u32 = 6;

/// Least size with which a client's packet counts for backpressure. Tiny packets would otherwise
/// take dozens of times the queue's limit in memory.
pub(super) const MIN_COUNTED_PACKET_BYTES: usize = 128;

/// Combines a counter and a shard index into a client number.
pub(super) fn compose_client_number(number: u64, shard: usize) -> ClientNumber {
    number << SHARD_INDEX_BITS | shard as u64
}

/// Returns the shard that owns a client.
pub fn shard_of_client(client: ClientNumber) -> usize {
    (client & ((1 << SHARD_INDEX_BITS) - 1)) as usize
}

/// A Socket.IO packet with its attachments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The encoded packet, without the Engine.IO type prefix.
    pub text: String,
    /// Binary attachments that placeholders in `text` refer to.
    pub attachments: Vec<Bytes>,
}

impl Packet {
    /// Returns the size of the text and the attachments.
    pub(crate) fn byte_len(&self) -> usize {
        self.text.len() + self.attachments.iter().map(Bytes::len).sum::<usize>()
    }
}

/// Description of a connected or connecting socket, as sent to a linked server.
#[derive(Clone, Debug)]
pub struct LinkedSocketInfo {
    /// The socket's connection.
    pub client_number: ClientNumber,
    /// Namespace name.
    pub namespace: Arc<str>,
    /// Socket id.
    pub id: Arc<str>,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
    /// Payload of the CONNECT packet.
    pub auth_payload: Option<Box<RawValue>>,
    /// Rooms that the socket is in.
    pub rooms: Vec<Arc<str>>,
    /// Whether the socket was recovered with its previous id and rooms.
    pub was_recovered: bool,
    /// Whether a linked server that has since been lost already admitted the socket.
    pub was_admitted_by_lost_server: bool,
    /// The `socket.data` that the socket's previous linked server stored.
    pub socket_data: Option<Bytes>,
}

/// A connection's handshake and transport, as sent to a linked server.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The Engine.IO session id; `None` before the connection is opened.
    pub sid: Option<Arc<str>>,
    /// The client's handshake.
    pub handshake: Arc<Handshake>,
    /// The current transport.
    pub transport: Transport,
}

/// An event for a server that has subscribed to one of its rooms.
#[derive(Debug)]
pub struct RoomEvent {
    /// Namespace name.
    pub namespace: String,
    /// Target rooms; the empty name stands for the whole namespace.
    pub rooms: Vec<Arc<str>>,
    /// Rooms whose members are excluded.
    pub(crate) exclusions: Exclusions,
    /// Options for the frames that the server builds.
    pub(crate) encoding: EncodingOptions,
    /// Whether the event may be dropped for a client that is not writable.
    pub volatile: bool,
    /// The emit's id, which is the same on every node.
    pub emit_id: String,
    /// Present in the events of a namespace subscription, unless only this node has the event.
    pub sequence: Option<SequenceNumber>,
    /// The event, without an acknowledgement id.
    pub packet: Packet,
}

/// A backend's action on sockets, for a server that has subscribed to one of its rooms.
#[derive(Debug)]
pub struct RoomAction {
    /// Namespace name.
    pub namespace: String,
    /// Rooms whose members are selected; the empty name stands for the whole namespace.
    pub rooms: Vec<Arc<str>>,
    /// Rooms whose members are excluded.
    pub excluded_rooms: Vec<String>,
    /// The change to apply to the selected sockets.
    pub change: RoomChange,
    /// When the backend called, in Unix milliseconds.
    pub issued_ms: u64,
    /// The time since then, if this is a stored action that the server may have missed.
    pub age_ms: Option<u64>,
}

/// The effect of a `RoomAction`.
#[derive(Debug)]
pub enum RoomChange {
    /// Adds the sockets to rooms.
    Join(Vec<String>),
    /// Removes the sockets from rooms.
    Leave(Vec<String>),
    /// Disconnects the sockets from their namespace.
    Disconnect {
        /// Whether to close their connections too.
        close: bool,
    },
}

/// A message from the node to a linked server.
#[derive(Debug)]
pub enum MessageToServer {
    /// Asks whether a client may connect. Carries the request id.
    ConnectVerdictRequest(u64, ConnectionInfo),
    /// A connection was assigned to the server.
    ConnectionOpened(ClientNumber, ConnectionInfo),
    /// A socket requests a namespace, or is already in it after a failover.
    SocketConnectRequest(Box<LinkedSocketInfo>),
    /// A client sent a packet.
    ClientPacket(ClientNumber, Packet),
    /// A client upgraded from polling to this transport.
    TransportUpgraded(ClientNumber, Transport),
    /// A socket was added to rooms by something other than this server.
    RoomsJoined(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// A socket was removed from rooms by something other than this server.
    RoomsLeft(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// A socket left its namespace.
    SocketDisconnected {
        /// The socket's connection.
        client_number: ClientNumber,
        /// Namespace name.
        namespace: Arc<str>,
        /// Disconnect reason.
        reason: Reason,
        /// The socket's last state, for replay to a server that never saw it.
        last_socket_info: Option<Box<LinkedSocketInfo>>,
    },
    /// A connection was closed.
    ConnectionClosed {
        /// The connection.
        client_number: ClientNumber,
        /// Close reason.
        reason: Reason,
        /// The connection's details, for replay to a server that never saw it.
        connection_info: Option<ConnectionInfo>,
    },
    /// The number of clients that received the emit with this request id.
    EmitRecipientCount(u64, usize),
    /// A client acknowledged the emit with this request id.
    ClientAck(u64, Packet),
    /// A message from another linked server, with that server's id.
    RelayedFromServer(Arc<str>, Bytes, Option<SequenceNumber>),
    /// The linked server with this id was lost.
    ServerLost(Arc<str>),
    /// An event for subscribed rooms, with a request id if acknowledgements are requested.
    RoomEvent(Arc<RoomEvent>, Option<u64>),
    /// An action on the members of subscribed rooms, with its request id.
    RoomAction(Arc<RoomAction>, u64),
    /// The clients that the server holds in this namespace, or in all, must reconnect. They may
    /// have missed a removal.
    ResetClients(Option<String>),
    /// The node has applied everything that the server sent before the `sync` with this request id.
    Synced(u64),
    /// The emit with this id is stored, or has failed with this error.
    Stored(String, Option<String>),
    /// The servers of the application have changed.
    Roster(ServerRoster),
    /// The node will close the link.
    Drain {
        /// Whether the cluster has other nodes to move to.
        has_peers: bool,
    },
}

impl MessageToServer {
    /// Returns the client that the message is about, if any.
    pub(crate) fn client_number(&self) -> Option<ClientNumber> {
        match self {
            Self::SocketConnectRequest(socket) => Some(socket.client_number),
            Self::ConnectionOpened(client_number, _)
            | Self::ClientPacket(client_number, _)
            | Self::TransportUpgraded(client_number, _)
            | Self::RoomsJoined(client_number, ..)
            | Self::RoomsLeft(client_number, ..)
            | Self::SocketDisconnected { client_number, .. }
            | Self::ConnectionClosed { client_number, .. } => Some(*client_number),
            Self::ConnectVerdictRequest(..)
            | Self::EmitRecipientCount(..)
            | Self::ClientAck(..)
            | Self::RelayedFromServer(..)
            | Self::ServerLost(_)
            | Self::RoomEvent(..)
            | Self::RoomAction(..)
            | Self::ResetClients(_)
            | Self::Roster(_)
            | Self::Drain { .. }
            | Self::Stored(..)
            | Self::Synced(_) => None,
        }
    }

    /// Returns the size of a client packet for backpressure, or 0 for other messages.
    pub(super) fn packet_len(&self) -> usize {
        match self {
            Self::ClientPacket(_, packet) => packet.byte_len().max(MIN_COUNTED_PACKET_BYTES),
            _ => 0,
        }
    }
}

/// A linked server's command for one client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientCommand {
    /// Sends a packet. CONNECT, CONNECT_ERROR and DISCONNECT also admit, reject and disconnect the
    /// socket.
    SendPacket {
        /// The packet to send.
        packet: Packet,
        /// Whether the packet may be dropped if the client is not writable.
        volatile: bool,
    },
    /// Closes the connection.
    CloseConnection,
    /// Adds the socket of a namespace to rooms.
    JoinRooms(String, Vec<String>),
    /// Removes the socket of a namespace from rooms.
    LeaveRooms(String, Vec<String>),
    /// Stores `socket.data` for the socket of a namespace.
    SetSocketData(String, Bytes),
}

impl ClientCommand {
    /// Returns whether the command must wait for the server's earlier emits. Acknowledgements and
    /// CONNECT replies must not wait for the disk.
    pub(crate) fn must_wait_for_earlier_emits(&self) -> bool {
        match self {
            Self::SendPacket { packet, .. } => packet.text.starts_with(['1', '2', '5']),
            Self::CloseConnection | Self::LeaveRooms(..) => true,
            Self::JoinRooms(..) | Self::SetSocketData(..) => false,
        }
    }

    /// Returns whether the command ends a socket or its connection.
    pub(crate) fn is_disconnect(&self) -> bool {
        match self {
            Self::SendPacket { packet, .. } => packet.text.starts_with('1'),
            _ => *self == Self::CloseConnection,
        }
    }

    /// Returns whether the command may change a socket's rooms, as admitting it also does.
    pub(crate) fn may_change_rooms(&self) -> bool {
        match self {
            Self::SendPacket { packet, .. } => packet.text.starts_with(['0', '1']),
            Self::JoinRooms(..) | Self::LeaveRooms(..) | Self::CloseConnection => true,
            Self::SetSocketData(..) => false,
        }
    }
}

/// Acknowledgement timeout for a linked server's emit that specifies none.
pub const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(60);
