//! What is said between clients and backends. A packet is Socket.IO's: its text without Engine.IO's type
//! before it, and the attachments that belong to it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::{
    handler::Handshake,
    protocol::reason::{Reason, Transport},
};

/// Names a client towards backends; the low bits are its shard. JavaScript can count so far.
pub type ClientNumber = u64;

const SHARD_BITS: u32 = 6;

/// The name of a shard's client.
pub(super) fn client(number: u64, shard: usize) -> ClientNumber {
    number << SHARD_BITS | shard as u64
}

/// The shard of a client.
pub fn shard_of(client: ClientNumber) -> usize {
    (client & ((1 << SHARD_BITS) - 1)) as usize
}

/// A packet with its attachments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Its text.
    pub text: String,
    /// The bytes that placeholders in it stand for.
    pub attachments: Vec<Bytes>,
}

/// A client in a namespace, or on its way there.
#[derive(Clone, Debug)]
pub struct LinkedSocketInfo {
    /// Its connection.
    pub client: ClientNumber,
    /// The namespace.
    pub namespace: Arc<str>,
    /// The socket's id.
    pub id: Arc<str>,
    /// Who it is, if the node knows.
    pub user: Option<Arc<str>>,
    /// Its CONNECT payload.
    pub auth: Option<Box<RawValue>>,
    /// Rooms that it is in.
    pub rooms: Vec<Arc<str>>,
    /// Whether it was recovered: it has the id and the rooms that it had before.
    pub recovered: bool,
    /// Whether it is in already, by the word of an earlier backend.
    pub resumed: bool,
    /// What that has kept with it.
    pub data: Option<Bytes>,
}

/// What a client showed, and what carries it.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Its handshake.
    pub handshake: Arc<Handshake>,
    /// What carries its connection.
    pub transport: Transport,
}

/// What a backend is told.
#[derive(Debug)]
pub enum ToServer {
    /// A client is about to connect: may it?
    VerdictRequest(u64, ConnectionInfo),
    /// It has a new client.
    Open(ClientNumber, ConnectionInfo),
    /// A client asks for a namespace, or is in it.
    Connect(Box<LinkedSocketInfo>),
    /// A client said something.
    Packet(ClientNumber, Packet),
    /// A client has changed over to a WebSocket.
    Upgraded(ClientNumber),
    /// Somebody else put a socket into rooms.
    Joined(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// Somebody else took a socket out of rooms.
    Left(ClientNumber, Arc<str>, Vec<Arc<str>>),
    /// A socket is out of its namespace.
    Disconnected {
        /// Its connection.
        client: ClientNumber,
        /// The namespace.
        namespace: Arc<str>,
        /// Why.
        reason: Reason,
        /// What it was, if there was no backend to know of it.
        snapshot: Option<Box<LinkedSocketInfo>>,
    },
    /// A connection has ended.
    Closed {
        /// Its name.
        client: ClientNumber,
        /// Why.
        reason: Reason,
        /// What it was, if there was no backend to know of it.
        snapshot: Option<ConnectionInfo>,
    },
    /// So many clients got the question of this number.
    AckCount(u64, usize),
    /// A client has answered such a question.
    Ack(u64, Packet),
    /// Another backend, which is named, says something.
    Relayed(Arc<str>, Bytes),
    /// Another backend is gone.
    ServerLost(Arc<str>),
}

impl ToServer {
    /// The client that it is about.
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

    /// Bytes of a client's packet.
    pub(super) fn packet_len(&self) -> usize {
        match self {
            Self::Packet(_, Packet { text, attachments }) => {
                text.len() + attachments.iter().map(Bytes::len).sum::<usize>()
            }
            _ => 0,
        }
    }
}

/// What a backend asks of one client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientCommand {
    /// To be sent this. CONNECT, CONNECT_ERROR and DISCONNECT also mean what they say.
    Packet {
        /// What.
        packet: Packet,
        /// Whether it may be dropped if the client cannot take it now.
        volatile: bool,
    },
    /// To be closed.
    Close,
    /// To be put into rooms.
    Join(String, Vec<String>),
    /// To be taken out of rooms.
    Leave(String, Vec<String>),
    /// That something is kept with its socket in a namespace.
    SetData(String, Bytes),
}

impl ClientCommand {
    /// Whether a client is to have the events before it first. Answers, and letting clients in,
    /// cannot wait for a disk.
    pub(crate) fn is_ordered_after_emits(&self) -> bool {
        match self {
            Self::Packet { packet, .. } => packet.text.starts_with(['1', '2', '5']),
            Self::Close | Self::Leave(..) => true,
            Self::Join(..) | Self::SetData(..) => false,
        }
    }

    /// Whether it may put a client into rooms. Letting it in does, too.
    pub(crate) fn may_join_rooms(&self) -> bool {
        match self {
            Self::Packet { packet, .. } => packet.text.starts_with('0'),
            Self::Join(..) => true,
            Self::Close | Self::Leave(..) | Self::SetData(..) => false,
        }
    }
}

/// An emit of a backend that asks for acknowledgements waits for them so long, if it does not say.
pub const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(60);
