//! What carries a connection, and why it ends: the name for handlers, the close code for the client.

/// The transport that carries a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// HTTP long polling.
    Polling,
    /// WebSocket.
    WebSocket,
}

impl Transport {
    /// The name that the protocol uses.
    pub fn name(self) -> &'static str {
        match self {
            Transport::Polling => "polling",
            Transport::WebSocket => "websocket",
        }
    }
}

crate::named! {
    /// Why a connection or a socket ended, in Socket.IO's words where it has one.
    pub enum Reason {
        /// The client or the network closed the transport.
        TransportClose = "transport close",
        /// The transport broke its rules.
        TransportError = "transport error",
        /// No pong came in time.
        PingTimeout = "ping timeout",
        /// A packet could not be read.
        ParseError = "parse error",
        /// No namespace was joined in time.
        ConnectTimeout = "connect timeout",
        /// The client left the namespace.
        ClientDisconnect = "client namespace disconnect",
        /// The server put the client out of the namespace.
        ServerDisconnect = "server namespace disconnect",
        /// The server closed the connection.
        ForcedClose = "forced close",
        /// The node drains.
        ShuttingDown = "server shutting down",
        /// The client reads more slowly than it is sent to.
        SlowReader = "slow reader",
        /// Too many connections from the address.
        RateLimited = "rate limited",
        /// Something that the node needs did not answer.
        Unavailable = "unavailable",
        /// A newer connection took this one's place.
        Replaced = "replaced",
    }

    /// Socket.IO's name of the reason, or ours where it has none.
    name
}

impl Reason {
    /// The WebSocket close code and reason that tell the client.
    pub fn close_code(self) -> (u16, &'static str) {
        match self {
            Reason::ShuttingDown => (1013, "shutting_down"),
            Reason::SlowReader => (1013, "slow_reader"),
            Reason::RateLimited => (1013, "rate_limited"),
            Reason::Unavailable => (1013, "unavailable"),
            Reason::Replaced => (1000, "replaced"),
            Reason::ParseError => (1002, "parse_error"),
            Reason::TransportError => (1002, "transport_error"),
            Reason::PingTimeout => (1001, "ping_timeout"),
            Reason::ConnectTimeout => (1008, "connect_timeout"),
            _ => (1000, ""),
        }
    }

    /// Whether the client is to come again, here or at another node.
    pub fn is_transient(self) -> bool {
        self.close_code().0 == 1013
    }

    /// Whether a client that comes back may be given what it missed.
    pub fn is_recoverable(self) -> bool {
        !matches!(self, Reason::ClientDisconnect | Reason::ServerDisconnect)
    }
}
