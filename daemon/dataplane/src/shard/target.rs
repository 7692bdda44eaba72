//! Types for operators' queries: socket details, selectors and actions.

mod user_page;

use std::{collections::HashMap, sync::Arc};

use serde::{Deserialize, Serialize};
use tidings_protocol::reason::Transport;

use crate::{
    event::BROADCAST_ROOM,
    handler::{ApplicationHandler, Handshake},
    linked_servers::{application::ApplicationName, message::ClientNumber},
    login::RemovalLog,
};

pub use user_page::{UserPage, UserPageQuery};

/// Ended session ids, each with its new user, if any. An application can reassign a session to
/// another user.
pub type NewUserByEndedSession = HashMap<String, Option<String>>;

/// Details of a socket, as returned to operators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SocketInfo {
    /// Socket id.
    pub id: Arc<str>,
    /// Namespace name.
    pub namespace: Arc<str>,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
    /// Rooms that the socket is in.
    pub rooms: Vec<Arc<str>>,
    /// The connection's current transport, as polling or WebSocket. See [`SocketInfo::transport`].
    #[serde(rename = "transport")]
    pub(crate) base_transport: Transport,
    /// Whether the transport is WebTransport.
    #[serde(
        default,
        rename = "webtransport",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub(crate) is_webtransport: bool,
    /// Whether the socket was recovered.
    pub recovered: bool,
    /// Client address.
    pub ip: std::net::IpAddr,
    /// When the connection was opened, in Unix milliseconds.
    pub since_ms: u64,
    /// Name of the node that holds the socket.
    pub node: String,
    /// Engine.IO session id. A secret, because it is enough to impersonate the client.
    pub connection: Arc<str>,
    /// The CONNECT payload, if the handler retains it.
    pub auth: Option<Box<serde_json::value::RawValue>>,
    /// The connection's handshake.
    pub handshake: Arc<Handshake>,
    /// In a page of a room's users: the JSON of the socket's presence state there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Arc<str>>,
}

impl SocketInfo {
    /// Returns the connection's current transport.
    pub fn transport(&self) -> Transport {
        match self.is_webtransport {
            _ if self.handshake.is_sse => Transport::Sse,
            true => Transport::WebTransport,
            false => self.base_transport,
        }
    }

    /// Returns the values of `base_transport` and `is_webtransport` that stand for `transport`.
    pub(super) fn encode_transport(transport: Transport) -> (Transport, bool) {
        match transport {
            Transport::WebTransport => (Transport::WebSocket, true),
            // The handshake tells the difference.
            Transport::Sse => (Transport::Polling, false),
            Transport::Polling | Transport::WebSocket => (transport, false),
        }
    }
}

/// Selects sockets for a query or an action.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SocketSelector {
    /// Restricts the selection to this namespace.
    pub namespace: Option<String>,
    /// Selects the members of these rooms. A socket id also counts as a room.
    pub rooms: Vec<String>,
    /// Selects the sockets of these users.
    pub users: Vec<String>,
    /// Excludes the members of these rooms.
    pub except: Vec<String>,
    /// Selects all sockets. Without it, empty `rooms` and `users` select none.
    pub everybody: bool,
}

impl SocketSelector {
    /// Selects one socket.
    pub fn for_socket(id: &str) -> Self {
        Self {
            rooms: vec![id.to_owned()],
            ..Self::default()
        }
    }

    /// Selects all sockets of a user.
    pub fn for_user(user: &str) -> Self {
        Self {
            users: vec![user.to_owned()],
            ..Self::default()
        }
    }

    /// Restricts the selection, and the rooms of its action, to one application.
    pub fn restrict(&mut self, action: &mut SocketAction, application: ApplicationName<'_>) {
        if application != ApplicationName::UNNAMED {
            // Users belong to the node. An emit to a user means this room too.
            self.rooms
                .extend(self.users.drain(..).map(|user| format!("user:{user}")));
        }
        if self.everybody || !self.rooms.is_empty() || !self.users.is_empty() {
            application.restrict(&mut self.rooms, &mut self.except);
            self.everybody &= self.rooms.is_empty();
        }
        if let SocketAction::Join(rooms) | SocketAction::Leave(rooms) = action {
            application.qualify(rooms);
        }
    }

    /// Returns whether sockets that a linked server holds itself can match.
    pub(crate) fn may_select_sockets_of_servers(&self) -> bool {
        self.namespace.is_some()
            && (self.everybody || !self.rooms.is_empty() || !self.users.is_empty())
    }

    /// Returns the rooms that select such sockets. As in an emit, a user means that user's room.
    pub(crate) fn rooms_at_servers(&self) -> Vec<String> {
        let of_users = self.users.iter().map(|user| format!("user:{user}"));
        self.rooms.iter().cloned().chain(of_users).collect()
    }

    /// Selects all sockets.
    pub fn all() -> Self {
        Self {
            everybody: true,
            ..Self::default()
        }
    }
}

/// An operator's action on sockets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SocketAction {
    /// Adds the sockets to rooms.
    Join(Vec<String>),
    /// Removes the sockets from rooms.
    Leave(Vec<String>),
    /// Disconnects the sockets from their namespace.
    Disconnect {
        /// Whether to close their connections too.
        close: bool,
    },
    /// Closes the transport without a DISCONNECT packet, like a network failure.
    CloseTransport,
}

/// When an action was issued, which matters once it has waited out an outage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActionTime {
    pub(crate) issued_ms: u64,
    /// Whether its caller may have repeated it at another node, and gone on from there.
    pub(crate) is_unconfirmed: bool,
}

impl SocketAction {
    pub(crate) fn is_join(&self) -> bool {
        matches!(self, Self::Join(_))
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, Self::Leave(_) | Self::Disconnect { .. })
    }

    /// Returns the rooms that are joined or left.
    pub(crate) fn rooms(&self) -> &[String] {
        match self {
            Self::Join(rooms) | Self::Leave(rooms) => rooms,
            Self::Disconnect { .. } | Self::CloseTransport => &[],
        }
    }
}

/// An action with the sockets that it applies to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ActionCommand {
    pub(crate) target: SocketSelector,
    pub(crate) action: SocketAction,
    pub(crate) source: ActionSource,
}

impl ActionCommand {
    /// Cancels the pending joins of the rooms that this action empties. A socket that is about to
    /// join is no member yet, so the action does not find it.
    pub(super) fn cancel_pending_joins(&self, removals: &mut RemovalLog) {
        let target = &self.target;
        let is_emptied = |room: &&String| match &self.action {
            SocketAction::Leave(rooms) => rooms.contains(room),
            SocketAction::Disconnect { .. } => true,
            SocketAction::Join(_) | SocketAction::CloseTransport => false,
        };
        for room in target.rooms.iter().filter(is_emptied) {
            removals.record_for_room(target.namespace.as_deref(), room, &target.except);
        }
    }

    /// Tells the handler who is affected, if the action is a removal.
    pub(crate) fn report_removal(&self, handler: &dyn ApplicationHandler) {
        if !self.action.is_removal() {
            return;
        }
        let target = &self.target;
        let everybody = target.everybody.then_some(BROADCAST_ROOM);
        let rooms = Vec::from_iter(target.rooms.iter().map(String::as_str).chain(everybody));
        handler.on_removal(
            &Vec::from_iter(target.users.iter().map(String::as_str)),
            &rooms,
        );
    }
}

/// The sender of an action. Servers and adapters tell each other of theirs, so those apply only to
/// the sockets that nodes hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ActionSource {
    Backend,
    Server,
    Adapter,
}

/// A name for some of the clients that a command affects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Recipient {
    /// The members of a room, given as namespace and name.
    Room(Arc<str>, Arc<str>),
    User(Arc<str>),
    /// A client of a server that is linked to this node.
    Client(ClientNumber),
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        GoldenSamples::load("cluster", "socket")
            .assert_round_trip::<SocketInfo>()
            .assert_covers_fields_and_variants::<Handshake>();
        GoldenSamples::load("cluster", "user-page").assert_round_trip::<UserPage>();
    }
}
