//! Throttled logging of rejected clients.
//!
//! A client learns little about why it was rejected, and a web page often nothing, so the log has
//! to explain it. Each cause gets at most one line a minute, with an example and the relevant
//! setting.
//!
//! Examples may contain addresses, users and origins, but never a token, cookie, payload or full
//! URL.

use std::net::IpAddr;

use crate::{
    clock::now_ms,
    log_throttle::{LogSummary, LogThrottle},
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
            fn words(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$cause => ($what, $setting),)+
                }
            }
        }
    };
}

causes! {
    /// The origin is on another host and is not in `http.origins`.
    Origin: "a page of another host is refused, as its origin is not listed", "http.origins";
    /// The origin differs from this host only in its scheme, typically because a proxy did not
    /// report TLS.
    Scheme:
        "a page of this host is refused: it was served by another scheme than its request seems to \
        come by. A proxy in front must be trusted, and say X-Forwarded-Proto",
        "http.trusted_proxies";
    /// An address exceeded its rate of new connections.
    ConnectionRate:
        "an address is refused: it has had its new connections for this minute",
        "limits.connections_per_minute_per_ip";
    /// A private address, which may be shared by many clients, exceeded its rate of new
    /// connections.
    SharedAddressRate:
        "many clients come from one private address, which is refused: if it hides them, as a proxy \
        does, name it in http.trusted_proxies; else raise the limit",
        "limits.connections_per_minute_per_ip";
    /// The node has reached its connection limit.
    ConnectionLimit: "clients are refused: this node has as many as it may", "limits.connections";
    /// A Socket.IO client requested the wrong path.
    Path:
        "a client is refused: it looks for Socket.IO at another path than this node's",
        "listen.path";
    /// The client uses Socket.IO 2 or older.
    Version:
        "a client is refused: it speaks another protocol than Socket.IO 3 and 4",
        "none: the client must be newer";
    /// The requested transport is disabled.
    Transport:
        "a client is refused: it asks for a transport that is not offered",
        "engine.transports";
    /// The requested namespace does not exist.
    Namespace:
        "a client is refused: it asks for a namespace that is not there. Name it to have it here, with \
        linked = true if it is a Socket.IO server's",
        "[[namespaces]]";
    /// A packet or request body is too large.
    PayloadTooLarge: "a client is refused: what it sends is too long", "limits.payload";
    /// A client does not keep up with the data sent to it.
    SlowReader:
        "a client is closed: it takes less than it is sent, and too much waits for it",
        "limits.outbox";
    /// A user exceeded the event rate limit.
    EventRate: "events of a user are refused: there are too many", "limits.events_per_minute_per_user";
    /// A user exceeded the subscription limit.
    SubscriptionLimit: "a user is refused a room: it is in too many", "limits.subscriptions_per_user";
    /// An address exceeded the login rate limit.
    LoginRatePerIp:
        "a login is refused: there were too many from its address",
        "limits.logins_per_minute_per_ip";
    /// A username exceeded the login rate limit.
    LoginRatePerUser:
        "a login is refused: there were too many under its name",
        "limits.logins_per_minute_per_user";
    /// A trusted proxy sent no PROXY protocol header, or an invalid one.
    MissingProxyHeader:
        "a connection of a trusted proxy is refused: it must begin with a header of the PROXY \
        protocol",
        "http.proxy_protocol";
    /// A peer sent a PROXY protocol header that was not expected from it.
    UnexpectedProxyHeader:
        "a connection is refused: it begins with a header of the PROXY protocol, which is read \
        with http.proxy_protocol from http.trusted_proxies alone",
        "http.trusted_proxies";
    /// Forwarding headers from a trusted proxy disagree about the client's address.
    ConflictingClientIp:
        "the headers of a trusted proxy name different clients, so it counts as the client: say \
        which header is the proxy's own",
        "http.client_ip_header";
    /// The client presented no valid session.
    InvalidSession: "a client is not let in: what it shows is no session that counts here", "auth.mode";
}

/// One log throttle per cause.
static THROTTLES: [LogThrottle; CAUSES.len()] = [const { LogThrottle::new() }; CAUSES.len()];

impl Cause {
    fn log(self, line: &LogSummary) {
        let (message, setting) = self.words();
        let (times, example) = (line.count, line.example.as_str());
        tracing::warn!(times, example, setting, "{message}");
    }
}

/// Counts a rejection and logs it, subject to throttling. `example` describes the client and is
/// called only when needed.
pub fn log_rejection(cause: Cause, example: impl FnOnce() -> String) {
    if let Some(line) = THROTTLES[cause as usize].record(now_ms(), example) {
        cause.log(&line);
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
pub fn flush() {
    let now_ms = now_ms();
    for cause in CAUSES {
        if let Some(line) = THROTTLES[cause as usize].flush(now_ms) {
            cause.log(&line);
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
