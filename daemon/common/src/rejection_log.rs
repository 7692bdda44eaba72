//! Counting and throttled logging of rejected clients.
//!
//! A client learns little about why it was rejected, and a web page often nothing, so the log has
//! to explain it. Each cause gets at most one line a minute, with an example and the relevant
//! setting.
//!
//! Examples may contain addresses, users and origins, but never a token, cookie, payload or full
//! URL.

use std::{
    cell::LazyCell,
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use crate::{
    clock::now_ms,
    log_throttle::{LogSummary, LogThrottle},
    tail::{self, Kind, Line},
};

/// Declares the rejection causes, each with its log message and the relevant setting.
macro_rules! causes {
    ($($(#[$about:meta])+ $cause:ident: $what:literal, $setting:literal;)+) => {
        /// Reason for rejecting a client.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Cause {
            $($(#[$about])+ $cause,)+
        }

        /// All causes, in declaration order.
        const CAUSES: [Cause; [$($setting),+].len()] = [$(Cause::$cause),+];

        impl Cause {
            /// Returns the log message and the relevant setting.
            pub fn words(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$cause => ($what, $setting),)+
                }
            }
        }
    };
}

causes! {
    /// The request's origin is on another host and is not in `http.origins`.
    Origin: "rejected a cross-site request: its origin is not allowed", "http.origins";
    /// The origin differs from this host only in its scheme, typically because a proxy did not
    /// report TLS.
    Scheme:
        "rejected a request whose origin differs from this host only in its scheme; if a proxy \
         terminates TLS, it must be trusted and send X-Forwarded-Proto",
        "http.trusted_proxies";
    /// An address exceeded its rate of new connections.
    ConnectionRate:
        "rejected a connection: its address exceeded the limit of new connections per minute",
        "limits.connections_per_minute_per_ip";
    /// A private address, which may be shared by many clients, exceeded its rate of new
    /// connections.
    SharedAddressRate:
        "rejected a connection: a private address exceeded the limit of new connections per \
         minute; if it is a proxy, add it to http.trusted_proxies, otherwise raise the limit",
        "limits.connections_per_minute_per_ip";
    /// A user exceeded the rate of new connections.
    UserConnectionRate:
        "rejected a connection: its user exceeded the limit of new connections per minute",
        "limits.connections_per_minute_per_user";
    /// The node has reached its connection limit.
    ConnectionLimit: "rejected a connection: this node has reached its connection limit", "limits.connections";
    /// A Socket.IO client requested the wrong path.
    Path:
        "rejected a client: it requested Socket.IO at the wrong path",
        "listen.path";
    /// A client requested an event stream at the wrong path.
    StreamPath: "rejected a client: it requested an event stream at the wrong path", "listen.sse_path";
    /// A client connected to the private listener.
    ClientAtPrivatePort:
        "rejected a client: it connected to the port of the HTTP API, not to the public one",
        "listen.public";
    /// A backend called the public listener.
    BackendAtPublicPort:
        "rejected an API request: it was sent to the clients' port, not to the private one",
        "listen.private";
    /// The client uses Socket.IO 2 or older.
    Version:
        "rejected a client: unsupported protocol version, only Socket.IO 3 and 4 are supported",
        "none: upgrade the client";
    /// The requested transport is disabled.
    Transport:
        "rejected a client: the requested transport is disabled or unknown",
        "engine.transports";
    /// A request for a WebSocket lacks the headers of an upgrade.
    MissingUpgrade:
        "rejected a WebSocket request without its upgrade headers; a proxy must use HTTP/1.1, and \
         pass Upgrade, Connection and Sec-WebSocket-* on",
        "none: see docs/proxies.md";
    /// A request to the Socket.IO endpoint names no transport.
    MissingQuery:
        "rejected a request for Socket.IO without its query; a proxy must pass the query on, and \
         a plain WebSocket client cannot connect",
        "none: see docs/proxies.md";
    /// A request's `sid` belongs to no running node of this cluster.
    UnknownSession:
        "rejected a request for a session that no running node has; that is normal after a node \
         has stopped, and otherwise the nodes behind one address are not one cluster",
        "cluster.seeds";
    /// A request's `sid` belongs to a connection that has closed.
    EndedSession: "rejected a request for a session that has ended", "none: the client reconnects";
    /// A request breaks the rules of Engine.IO, or of an event stream.
    InvalidRequest: "rejected a request that its protocol does not allow", "none: check the client";
    /// A request's head is too large.
    HeaderTooLarge:
        "rejected a request: its headers or its URL are too large, as with many cookies",
        "limits.header";
    /// A connection has sent something other than HTTP/1.
    MalformedHttp: "rejected a connection that does not speak HTTP/1.1", "none: check the proxy";
    /// A TLS handshake has arrived at a port without TLS.
    UnexpectedTls:
        "rejected a TLS connection at a port without TLS; use http:// or ws://, or set a certificate",
        "[tls], [acme]";
    /// A TLS handshake has failed.
    TlsHandshake:
        "a TLS handshake failed; the client must use https:// or wss://, and trust the certificate",
        "[tls], [acme]";
    /// The node is not ready yet, or is draining.
    NotServing: "told a client to retry: this node is starting or stopping", "none: the client retries";
    /// The node lacks the memory for another client.
    Memory: "told a client to retry: this node is short of memory", "limits.memory";
    /// Something that a request needs has not responded in time.
    Unavailable:
        "told a client to retry: this node is overloaded, or the peer or linked server that must \
         answer does not",
        "none: see tidings cluster status";
    /// A linked server has refused a handshake.
    RejectedByLinkedServer: "a linked server has rejected a handshake", "none: see its allowRequest";
    /// The requested namespace does not exist.
    Namespace:
        "rejected a client: unknown namespace; add it to the configuration, with linked = true if \
         a Socket.IO server handles it",
        "[[namespaces]]";
    /// The client may belong to a server that is linked only to other nodes.
    LinkedElsewhere:
        "told a client to retry: this node does not admit it, and a Socket.IO server is linked \
         only to other nodes; list every node in that server's TIDINGS_URL",
        "[[namespaces]]";
    /// A packet or request body is too large.
    PayloadTooLarge: "rejected a client: its payload is too large", "limits.payload";
    /// A client does not keep up with the data sent to it.
    SlowReader:
        "disconnected a slow reader: its outbox is full",
        "limits.outbox";
    /// More was sent to a client than may be queued for it.
    Backlog:
        "disconnected a client: more was sent to it than may be queued; send less at once, or \
         raise the limit",
        "limits.backlog";
    /// A user exceeded the event rate limit.
    EventRate: "rejected events: the user exceeded the rate limit", "limits.events_per_minute_per_user";
    /// A user exceeded the subscription limit.
    SubscriptionLimit: "rejected a subscription: the user is in too many rooms", "limits.subscriptions_per_user";
    /// An address exceeded the login rate limit.
    LoginRatePerIp:
        "rejected a login: too many attempts from this address",
        "limits.logins_per_minute_per_ip";
    /// A username exceeded the login rate limit.
    LoginRatePerUser:
        "rejected a login: too many attempts for this username",
        "limits.logins_per_minute_per_user";
    /// A trusted proxy sent no PROXY protocol header, or an invalid one.
    MissingProxyHeader:
        "rejected a connection from a trusted proxy: it must start with a valid PROXY protocol \
         header",
        "http.proxy_protocol";
    /// A peer sent a PROXY protocol header that was not expected from it.
    UnexpectedProxyHeader:
        "rejected a connection that starts with a PROXY protocol header; the header is accepted \
         only with http.proxy_protocol, and only from http.trusted_proxies",
        "http.trusted_proxies";
    /// Forwarding headers from a trusted proxy disagree about the client's address.
    ConflictingClientIp:
        "forwarding headers from a trusted proxy disagree about the client, so the proxy's \
         address is used; configure the header that the proxy sets",
        "http.client_ip_header";
    /// The client presented no valid session.
    InvalidSession: "rejected a client: it has no valid session", "auth.mode";
    /// The client presented nothing, on a node that takes the application's cookies.
    MissingCookie:
        "rejected a client: it sent no login cookie; check the cookie's name and domain, and the \
         page's withCredentials",
        "auth.forward.cookies, auth.jwt.cookie";
    /// The client's token or session was valid once.
    EndedLogin: "rejected a client: its token or session has expired or was revoked", "none: log in again";
    /// The client's token was rejected.
    InvalidToken: "rejected a client's token; `tidings token check` explains why", "auth.jwt";
    /// The application did not accept the client's credentials.
    RejectedByApplication: "rejected a client: the application does not accept its login", "auth.forward";
    /// The client's token could not be verified.
    KeysUnavailable: "cannot verify a token without its issuer's key; the client will retry", "auth.jwt";
    /// The client's token is dated later than this node's clock.
    TokenNotYetValid:
        "cannot accept a token from the future yet; check the clocks of this node and the issuer",
        "auth.jwt.leeway";
    /// The application could not be asked about a client.
    ApplicationUnavailable: "cannot ask the application about a client's login", "auth.forward";
    /// A hook has neither approved nor refused a client.
    MissingHookResult:
        "told a client to retry: a hook's response has no result with the event's id, which \
         connect, subscribe: and snapshot: need",
        "[[hooks]]";
    /// A user's id is outside the configured rule.
    InvalidUserId: "rejected a client: its user id is not allowed", "auth.user_id_chars, auth.user_id_max";
    /// The application's response has an expiry that cannot be read.
    InvalidLoginExpiry:
        "ignored the expiry of a login: it is neither a number nor a date with a time zone",
        "auth.forward.expires_claim";
    /// A subscription would have joined a room that has another owner.
    ForeignRoom:
        "rejected a subscription: the room's name can also be read as that of another user or \
         claim; see docs/auth.md",
        "channels";
    /// Some values of a subscription were rejected, and the client may not learn why.
    PartialSubscription: "rejected part of a subscription", "channels";
    /// A user exceeded the rate limit of events to other clients.
    ClientEventRate:
        "dropped client events: the user exceeded the rate limit",
        "limits.client_events_per_minute_per_user";
    /// A user has read too many earlier events.
    ReplayRate:
        "rejected a subscription: the user has read too many earlier events this minute",
        "limits.events_per_minute_per_user";
}

/// One log throttle per cause.
static THROTTLES_BY_CAUSE: [LogThrottle; CAUSES.len()] =
    [const { LogThrottle::new() }; CAUSES.len()];

static COUNTERS_BY_CAUSE: [RejectionCounter; CAUSES.len()] =
    [const { RejectionCounter::new() }; CAUSES.len()];

/// The causes that turn a client away before it can log in, each with its metric label.
pub const HANDSHAKE_CAUSES: [(Cause, &str); 15] = [
    (Cause::ConnectionLimit, "connection_limit"),
    (Cause::ConnectionRate, "address_rate"),
    (Cause::SharedAddressRate, "private_address_rate"),
    (Cause::Origin, "origin"),
    (Cause::Scheme, "scheme"),
    (Cause::MissingProxyHeader, "missing_proxy_header"),
    (Cause::UnexpectedProxyHeader, "unexpected_proxy_header"),
    (Cause::Path, "path"),
    (Cause::StreamPath, "stream_path"),
    (Cause::Transport, "transport"),
    (Cause::Version, "version"),
    (Cause::MissingUpgrade, "missing_upgrade"),
    (Cause::MissingQuery, "missing_query"),
    (Cause::HeaderTooLarge, "header_size"),
    (Cause::UnexpectedTls, "unexpected_tls"),
];

/// Counts the logins that have succeeded, to tell logged-out visitors from a broken setup.
pub static ACCEPTED_LOGINS: RejectionCounter = RejectionCounter::new();

/// The number of rejections of one kind, and the time of the latest.
#[derive(Debug, Default)]
pub struct RejectionCounter {
    count: AtomicU64,
    last_at_ms: AtomicU64,
}

impl RejectionCounter {
    /// Creates a counter at zero.
    pub const fn new() -> Self {
        Self {
            count: AtomicU64::new(0),
            last_at_ms: AtomicU64::new(0),
        }
    }

    /// Counts a rejection.
    pub fn record(&self) {
        self.last_at_ms.store(now_ms(), Relaxed);
        self.count.fetch_add(1, Relaxed);
    }

    /// Returns the number of rejections since startup.
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Returns the time since the latest rejection, if there was one.
    pub fn time_since_last(&self) -> Option<Duration> {
        let at_ms = self.last_at_ms.load(Relaxed);
        (at_ms > 0).then(|| Duration::from_millis(now_ms().saturating_sub(at_ms)))
    }
}

impl Cause {
    /// Returns this process's counter for the cause.
    pub fn counter(self) -> &'static RejectionCounter {
        &COUNTERS_BY_CAUSE[self as usize]
    }

    /// Returns whether `tidings tail` needs a line for this cause. The others refuse nothing, or are
    /// reported where the socket is known.
    fn needs_tail_line(self) -> bool {
        !matches!(
            self,
            Self::SlowReader
                | Self::Backlog
                | Self::EventRate
                | Self::ClientEventRate
                | Self::SubscriptionLimit
                | Self::ForeignRoom
                | Self::PartialSubscription
                | Self::ConflictingClientIp
                | Self::InvalidLoginExpiry
                | Self::MissingHookResult
        )
    }

    fn log_summary(self, line: &LogSummary) {
        let (message, setting) = self.words();
        let (times, example) = (line.occurrence_count, line.example_message.as_str());
        match self {
            // A correct setup has these too.
            Self::EndedSession | Self::NotServing | Self::RejectedByLinkedServer => {
                tracing::info!(times, example, setting, "{message}");
            }
            _ => tracing::warn!(times, example, setting, "{message}"),
        }
    }
}

/// Counts a rejection and logs it, subject to throttling. `example` describes the client and is
/// called only when needed.
pub fn log_rejection(cause: Cause, example: impl FnOnce() -> String) {
    cause.counter().record();
    let example = LazyCell::new(example);
    // The client has no user yet, so it may be the one that a watcher waits for.
    tail::record(
        |filter| cause.needs_tail_line() && (filter.user.is_some() || filter.room.is_none()),
        |_| {
            let (message, setting) = cause.words();
            Line::new(Kind::Refused)
                .with_detail(format!("{}; {message}; setting: {setting}", *example))
        },
    );
    let example = || String::clone(&example);
    if let Some(line) = THROTTLES_BY_CAUSE[cause as usize].record_occurrence(now_ms(), example) {
        cause.log_summary(&line);
    }
}

/// Logs that `ip` exceeded its connection rate. A private address gets its own message, since it
/// may be a proxy or container network with many clients behind it.
pub fn log_rate_limited_ip(ip: IpAddr) {
    let is_private = match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            ip.is_private() || ip.is_loopback() || (a == 100 && b & 0xc0 == 64)
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    };
    let cause = match is_private {
        true => Cause::SharedAddressRate,
        false => Cause::ConnectionRate,
    };
    log_rejection(cause, || ip.to_string());
}

/// Makes a client-supplied path or namespace safe to log: drops the query, and hides segments that
/// could be tokens.
pub fn redact_path(path: &str) -> String {
    const MAX_SEGMENT_BYTES: usize = 16;
    const MAX_SEGMENT_DIGITS: usize = 3;
    let is_name = |part: &&str| {
        let digits = part.bytes().filter(u8::is_ascii_digit).count();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        part.len() <= MAX_SEGMENT_BYTES
            && digits <= MAX_SEGMENT_DIGITS
            && part.bytes().all(is_plain)
    };
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    let parts = path.split('/').take(8);
    let parts = parts.map(|part| Some(part).filter(is_name).unwrap_or("…"));
    parts.collect::<Vec<_>>().join("/")
}

/// Logs the rejections that were suppressed by throttling. Call this every few seconds.
pub fn log_suppressed_rejections() {
    let now_ms = now_ms();
    for cause in CAUSES {
        if let Some(line) = THROTTLES_BY_CAUSE[cause as usize].take_due_summary(now_ms) {
            cause.log_summary(&line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_listed_in_discriminant_order() {
        for (number, cause) in CAUSES.into_iter().enumerate() {
            assert_eq!(cause as usize, number, "{cause:?}");
        }
    }

    #[test]
    fn redacts_token_like_path_segments() {
        for (path, expected) in [
            ("/ws/socket.io/", "/ws/socket.io/"),
            ("/room-12", "/room-12"),
            ("/live/6f1c2ab94e0d/", "/live/…/"),
            ("/chat?token=abc", "/chat"),
            ("/eyJhbGciOiJIUzI1NiJ9.e30", "/…"),
            ("/a%20b", "/…"),
        ] {
            assert_eq!(redact_path(path), expected);
        }
    }
}
