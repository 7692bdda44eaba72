//! What operators see of sockets, which sockets they mean, and what they do with them.

use std::{collections::HashMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{handler::Handshake, protocol::reason::Transport};

/// Sessions that ended, with the user whom each belongs to now, if any: an application can put another
/// user into one.
pub type EndedSessionOwners = HashMap<String, Option<String>>;

/// A socket as an operator sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SocketInfo {
    /// Its id.
    pub id: Arc<str>,
    /// Its namespace.
    pub namespace: Arc<str>,
    /// Its user.
    pub user: Option<Arc<str>>,
    /// The rooms that it is in.
    pub rooms: Vec<Arc<str>>,
    /// What carries its connection.
    pub transport: Transport,
    /// Whether it was recovered.
    pub recovered: bool,
    /// Its address.
    pub ip: std::net::IpAddr,
    /// When its connection was opened, unix milliseconds; 0 from a node that does not tell.
    #[serde(default)]
    pub since_ms: u64,
    /// The node that holds it; empty from a node that does not tell.
    #[serde(default)]
    pub node: String,
    /// The id of its connection. A secret: whoever knows it can speak for the client.
    pub connection: Arc<str>,
    /// Its CONNECT payload, if the handler keeps it.
    pub auth: Option<Box<serde_json::value::RawValue>>,
    /// Its handshake.
    pub handshake: Arc<Handshake>,
}

/// Which sockets are meant.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Target {
    /// Only of this namespace.
    pub namespace: Option<String>,
    /// Members of any of these rooms. A socket's id is a room.
    pub rooms: Vec<String>,
    /// Sockets of any of these users.
    pub users: Vec<String>,
    /// But none of these rooms' members.
    pub except: Vec<String>,
    /// Everybody, if neither rooms nor users are named. Otherwise nobody.
    pub everybody: bool,
}

impl Target {
    /// One socket.
    pub fn socket(id: &str) -> Self {
        Self {
            rooms: vec![id.to_owned()],
            ..Self::default()
        }
    }

    /// All sockets of a user.
    pub fn user(user: &str) -> Self {
        Self {
            users: vec![user.to_owned()],
            ..Self::default()
        }
    }

    /// All sockets of the node.
    pub fn all() -> Self {
        Self {
            everybody: true,
            ..Self::default()
        }
    }
}

/// What to do with sockets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SocketAction {
    /// Put them into rooms.
    Join(Vec<String>),
    /// Take them out of rooms.
    Leave(Vec<String>),
    /// Put them out of their namespace; close their connection as well if `close`.
    Disconnect {
        /// Whether the connection closes.
        close: bool,
    },
    /// Close the transport, as a network would.
    CloseTransport,
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        Samples::load("cluster", "socket")
            .assert_round_trip::<SocketInfo>()
            .assert_covers::<Handshake>();
    }
}
