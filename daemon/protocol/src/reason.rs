//! Transports, and disconnect reasons with their names and WebSocket close codes.

/// The transport that carries a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// HTTP long polling.
    Polling,
    /// WebSocket.
    WebSocket,
    /// WebTransport, which a shard sees as a WebSocket.
    WebTransport,
    /// Server-Sent Events, which are not part of Engine.IO.
    Sse,
}

impl Transport {
    /// All transports, in declaration order.
    pub const ALL: [Self; 4] = [
        Self::Polling,
        Self::WebSocket,
        Self::WebTransport,
        Self::Sse,
    ];

    /// Returns the transport's name in the Engine.IO protocol.
    pub fn name(self) -> &'static str {
        match self {
            Transport::Polling => "polling",
            Transport::WebSocket => "websocket",
            Transport::WebTransport => "webtransport",
            Transport::Sse => "sse",
        }
    }
}

tidings_common::named! {
    /// Reason why a connection or socket ended. Uses Socket.IO's name where one exists.
    pub enum Reason {
        /// The client or the network closed the transport.
        TransportClose = "transport close",
        /// The transport violated its protocol.
        TransportError = "transport error",
        /// The client did not reply to a ping in time.
        PingTimeout = "ping timeout",
        /// A packet could not be decoded.
        ParseError = "parse error",
        /// The client did not join a namespace in time.
        ConnectTimeout = "connect timeout",
        /// The client left the namespace.
        ClientDisconnect = "client namespace disconnect",
        /// The server removed the client from the namespace.
        ServerDisconnect = "server namespace disconnect",
        /// The server closed the connection.
        ForcedClose = "forced close",
        /// The node is draining.
        ShuttingDown = "server shutting down",
        /// The client does not keep up with the data sent to it.
        SlowReader = "slow reader",
        /// The client's address opened too many connections.
        RateLimited = "rate limited",
        /// A dependency of the node did not respond.
        Unavailable = "unavailable",
        /// A newer connection replaced this one.
        Replaced = "replaced",
        /// The client's token has expired, or its login could not be confirmed for too long.
        LoginExpired = "login expired",
    }

    /// Returns Socket.IO's name for the reason, or our own if it has none.
    name
}

impl Reason {
    /// Returns the WebSocket close code and reason to send to the client.
    pub fn close_code_and_reason(self) -> (u16, &'static str) {
        match self {
            Reason::ShuttingDown => (1013, "shutting_down"),
            Reason::SlowReader => (1013, "slow_reader"),
            Reason::RateLimited => (1013, "rate_limited"),
            Reason::Unavailable => (1013, "unavailable"),
            Reason::LoginExpired => (1013, "login_expired"),
            Reason::Replaced => (1000, "replaced"),
            Reason::ParseError => (1002, "parse_error"),
            Reason::TransportError => (1002, "transport_error"),
            Reason::PingTimeout => (1001, "ping_timeout"),
            Reason::ConnectTimeout => (1008, "connect_timeout"),
            _ => (1000, ""),
        }
    }

    /// Returns whether the failure is temporary, so the client should reconnect to this or another
    /// node.
    pub fn is_transient(self) -> bool {
        self.close_code_and_reason().0 == 1013
    }

    /// Returns whether a reconnecting client may recover the events that it missed.
    pub fn is_recoverable(self) -> bool {
        !matches!(self, Reason::ClientDisconnect | Reason::ServerDisconnect)
    }
}
