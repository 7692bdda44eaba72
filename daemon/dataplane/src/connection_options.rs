//! PURE: the Engine.IO options in force for a connection.
//!
//! They are the node's settings, overridden by those of the client's linked server. A connection
//! gets them at its handshake and keeps them, so all connections of a server share one allocation.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::compression::CompressionSettings;

/// The default of Socket.IO's `connectTimeout`, for which it also keeps a refused connection.
pub(crate) const SOCKET_IO_CONNECT_TIMEOUT: Duration = Duration::from_secs(45);

/// The default of `auth.connect_timeout`.
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// Intervals and timeouts of the protocol.
    pub timeouts: ConnectionTimeouts,
    /// Options that apply to the connection's HTTP requests.
    pub transport: TransportOptions,
    /// Whether the handshake offers upgrades. As in Engine.IO, a client may upgrade regardless.
    pub offers_upgrades: bool,
    /// Bytes that may be queued for the client while it keeps reading, even if the node's own limit
    /// is lower.
    pub min_backlog_bytes: usize,
    /// Cookie that the response to a polling handshake sets.
    pub sid_cookie: Option<SidCookie>,
}

/// Intervals and timeouts of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionTimeouts {
    /// Time from a pong to the next ping.
    pub ping_interval: Duration,
    /// Time allowed for a pong after a ping.
    pub ping_timeout: Duration,
    /// Time allowed from opening a probe to completing the upgrade.
    pub upgrade_timeout: Duration,
    /// Time allowed from the handshake to the first CONNECT.
    pub connect_timeout: Duration,
    /// Whether `connect_timeout` runs until a CONNECT has been accepted, as in Socket.IO, so that
    /// it includes the time that a linked server's middlewares take.
    pub connect_timeout_includes_approval: bool,
}

impl ConnectionTimeouts {
    /// Returns the time from the handshake to the close of a refused connection. A connect timeout
    /// that was lowered applies here too.
    pub(crate) fn refusal_timeout(&self) -> Duration {
        match self.connect_timeout < DEFAULT_CONNECT_TIMEOUT {
            true => self.connect_timeout,
            false => self.connect_timeout.max(SOCKET_IO_CONNECT_TIMEOUT),
        }
    }
}

/// The options that a node needs to serve a poll, POST or upgrade. Peers exchange them, because
/// such a request may reach any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransportOptions {
    /// Transports that the client may use.
    pub allowed: AllowedTransports,
    /// Maximum size of a WebSocket message or request body from the client.
    pub max_payload_bytes: usize,
    /// Time allowed for a request body to arrive.
    pub body_timeout: Duration,
    /// Size from which poll responses are compressed; `None` for no compression.
    pub poll_compression_threshold: Option<usize>,
    /// Size from which WebSocket messages are compressed; `None` to decline permessage-deflate.
    pub websocket_compression_threshold: Option<usize>,
}

/// A set of Engine.IO transports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowedTransports {
    /// HTTP long-polling.
    pub polling: bool,
    /// WebSocket.
    pub websocket: bool,
    /// WebTransport.
    pub webtransport: bool,
}

/// A cookie whose value is the connection's `sid`, for load balancers with sticky sessions.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SidCookie {
    name: String,
    /// The text after the value, such as `; Path=/; HttpOnly`.
    #[serde(default)]
    attributes: String,
}

impl ConnectionOptions {
    /// Returns the transports that the handshake offers to a polling client.
    pub fn upgrades(&self) -> Vec<&'static str> {
        let allowed = self.transport.allowed.names();
        allowed
            .filter(|name| self.offers_upgrades && *name != "polling")
            .collect()
    }
}

impl ConnectionTimeouts {
    /// Returns how long a client may be silent before it is disconnected.
    pub fn max_silence(&self) -> Duration {
        self.ping_interval + self.ping_timeout
    }
}

impl TransportOptions {
    /// Returns the compression for clients that accept it.
    pub fn compression(&self) -> CompressionSettings {
        CompressionSettings::new(
            self.poll_compression_threshold,
            self.websocket_compression_threshold,
        )
    }
}

impl AllowedTransports {
    /// Returns the transports' names in Engine.IO's order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            ("polling", self.polling),
            ("websocket", self.websocket),
            ("webtransport", self.webtransport),
        ];
        all.into_iter()
            .filter_map(|(name, is_allowed)| is_allowed.then_some(name))
    }

    /// Returns whether the transport with this name is in the set.
    pub fn contains(self, name: &str) -> bool {
        self.names().any(|allowed| allowed == name)
    }

    /// Returns the transports that are both in this set and in `names`.
    pub(crate) fn restricted_to(self, names: &[String]) -> Self {
        let is_named = |name: &str| names.iter().any(|other| other == name);
        Self {
            polling: self.polling && is_named("polling"),
            websocket: self.websocket && is_named("websocket"),
            webtransport: self.webtransport && is_named("webtransport"),
        }
    }
}

impl SidCookie {
    /// Returns the value of the `Set-Cookie` header for a connection.
    pub fn header_value(&self, sid: &str) -> String {
        format!("{}={sid}{}", self.name, self.attributes)
    }
}
