//! PURE: the entries that a node publishes to its peers. They last until it withdraws them or is lost.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{NamespacedRoom, UserInRoom};
use crate::login::MemberState;

/// One thing that is present at a node. Comparisons look only at what identifies it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PresenceEntry {
    /// A user in a room with presence.
    User(UserInRoom),
    /// A room with members, in a channel that a hook lists.
    Room(NamespacedRoom),
    /// A socket's state in a room.
    State(Arc<StateEntry>),
    /// A socket whose disconnect a hook awaits.
    Socket(Arc<SocketEntry>),
    /// The node's offer to report to hooks.
    Reporter(ReporterEntry),
}

/// A socket's state in a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateEntry {
    pub(crate) room: NamespacedRoom,
    pub(crate) socket: Arc<str>,
    pub(crate) user: Arc<str>,
    /// A withdrawn entry keeps its state if the socket may still recover it.
    pub(crate) state: Option<MemberState>,
}

/// A socket whose disconnect a hook awaits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketEntry {
    /// The socket's namespace.
    pub namespace: Arc<str>,
    /// The hook's position among those that list the namespace's disconnects.
    pub hook: usize,
    /// The socket's id.
    pub id: Arc<str>,
    /// The socket's user.
    pub user: Option<Arc<str>>,
    /// The number of the connect. It is higher after each recovery, at any node.
    pub seq: u64,
    /// How far the connection has come.
    pub phase: SocketPhase,
}

/// The stage of a socket's connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SocketPhase {
    /// The hook has not yet allowed the client.
    Admitting,
    /// The client is connected.
    Connected,
    /// The connection has ended for this reason.
    Closed(Arc<str>),
    /// The hook has refused the client, or never heard of it.
    Refused,
}

/// A node's offer to report to hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReporterEntry {
    /// Higher than that of all nodes that were there before.
    pub rank: u64,
    /// Identifies the node's process.
    pub run: u64,
}

/// A change of an entry at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryStatus {
    /// The node has added or replaced it.
    Published,
    /// The node has removed it.
    Withdrawn,
    /// The node is dead, or out of reach.
    Lost,
}

/// A change of an entry.
#[derive(Clone, Debug)]
pub struct EntryChange {
    /// The peer that the entry belongs to, or `None` for this node.
    pub peer: Option<Arc<str>>,
    /// The entry, with its last value.
    pub entry: PresenceEntry,
    /// The kind of change.
    pub status: EntryStatus,
}

impl PresenceEntry {
    /// Returns whether the entry can be published again with another value.
    pub(super) fn is_replaceable(&self) -> bool {
        matches!(self, Self::State(_) | Self::Socket(_))
    }

    /// Returns the size of the part that a client chooses.
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::User(user) => user.claims.byte_len(),
            Self::State(entry) => entry.state_bytes(),
            Self::Room(_) | Self::Socket(_) | Self::Reporter(_) => 0,
        }
    }

    fn key(&self) -> (u8, usize, [&str; 3]) {
        match self {
            Self::User(it) => (0, 0, [&it.namespace, &it.room, &it.user]),
            Self::Room((namespace, room)) => (1, 0, [namespace, room, ""]),
            Self::State(it) => (2, 0, [&it.room.0, &it.room.1, &it.socket]),
            Self::Socket(it) => (3, it.hook, [&it.namespace, &it.id, ""]),
            Self::Reporter(_) => (4, 0, [""; 3]),
        }
    }
}

impl PartialEq for PresenceEntry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for PresenceEntry {}

impl Hash for PresenceEntry {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl StateEntry {
    pub(super) fn state_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, |it| it.json.len())
    }
}

impl SocketPhase {
    /// Returns whether the connection has not ended.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Admitting | Self::Connected)
    }
}
