//! Whom this node refuses, and why: a client is told little of it, and a page often nothing. The log has a
//! line a minute for each cause, with an example and the setting that decides.
//!
//! An example names addresses, users and origins; never a token, a cookie or a payload, so also no URL.

use std::net::IpAddr;

use crate::{
    clock::now_ms,
    log_throttle::{LogSummary, LogThrottle},
};

/// Declares the causes: what the log says of each, and the setting that decides.
macro_rules! causes {
    ($($(#[$about:meta])+ $cause:ident: $what:literal, $setting:literal;)+) => {
        /// Why somebody is refused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Cause {
            $($(#[$about])+ $cause,)+
        }

        /// All of them, as they are numbered.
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
    /// A page of another host that is not listed.
    Origin: "a page of another host is refused, as its origin is not listed", "http.origins";
    /// A page of this very host, but for the scheme: a proxy in front does not say that it speaks TLS.
    Scheme:
        "a page of this host is refused: it was served by another scheme than its request seems to \
        come by. A proxy in front must be trusted, and say X-Forwarded-Proto",
        "http.trusted_proxies";
    /// An address has had its new connections.
    ConnectionRate:
        "an address is refused: it has had its new connections for this minute",
        "limits.connections_per_minute_per_ip";
    /// The same, where the address may hide many clients.
    SharedAddressRate:
        "many clients come from one private address, which is refused: if it hides them, as a proxy \
        does, name it in http.trusted_proxies; else raise the limit",
        "limits.connections_per_minute_per_ip";
    /// The node has as many connections as it may.
    ConnectionLimit: "clients are refused: this node has as many as it may", "limits.connections";
    /// Somebody looks for Socket.IO where it is not.
    Path:
        "a client is refused: it looks for Socket.IO at another path than this node's",
        "listen.path";
    /// A client of Socket.IO 2 or older.
    Version:
        "a client is refused: it speaks another protocol than Socket.IO 3 and 4",
        "none: the client must be newer";
    /// A transport that is not offered.
    Transport:
        "a client is refused: it asks for a transport that is not offered",
        "engine.transports";
    /// A namespace that is not there.
    Namespace:
        "a client is refused: it asks for a namespace that is not there. Name it to have it here, with \
        linked = true if it is a Socket.IO server's",
        "[[namespaces]]";
    /// A packet or a body is too long.
    PayloadTooLarge: "a client is refused: what it sends is too long", "limits.payload";
    /// A client reads more slowly than it is sent to.
    SlowReader:
        "a client is closed: it takes less than it is sent, and too much waits for it",
        "limits.outbox";
    /// A user has sent too many events.
    EventRate: "events of a user are refused: there are too many", "limits.events_per_minute_per_user";
    /// A user has too many rooms.
    SubscriptionLimit: "a user is refused a room: it is in too many", "limits.subscriptions_per_user";
    /// An address has tried to log in too often.
    LoginRatePerIp:
        "a login is refused: there were too many from its address",
        "limits.logins_per_minute_per_ip";
    /// Somebody has tried to log in as one user too often.
    LoginRatePerUser:
        "a login is refused: there were too many under its name",
        "limits.logins_per_minute_per_user";
    /// A proxy that is to speak the PROXY protocol does not, or not well.
    MissingProxyHeader:
        "a connection of a trusted proxy is refused: it must begin with a header of the PROXY \
        protocol",
        "http.proxy_protocol";
    /// Somebody speaks the PROXY protocol who is not to.
    UnexpectedProxyHeader:
        "a connection is refused: it begins with a header of the PROXY protocol, which is read \
        with http.proxy_protocol from http.trusted_proxies alone",
        "http.trusted_proxies";
    /// Headers of a trusted proxy name different clients.
    ConflictingClientIp:
        "the headers of a trusted proxy name different clients, so it counts as the client: say \
        which header is the proxy's own",
        "http.client_ip_header";
    /// A client shows no session that counts.
    InvalidSession: "a client is not let in: what it shows is no session that counts here", "auth.mode";
}

/// What the log has not heard of each.
static THROTTLES: [LogThrottle; CAUSES.len()] = [const { LogThrottle::new() }; CAUSES.len()];

impl Cause {
    fn log(self, line: &LogSummary) {
        let (message, setting) = self.words();
        let (times, example) = (line.count, line.example.as_str());
        tracing::warn!(times, example, setting, "{message}");
    }
}

/// Somebody is refused. `example` says who, if the log is to hear of it.
pub fn log_rejection(cause: Cause, example: impl FnOnce() -> String) {
    if let Some(line) = THROTTLES[cause as usize].record(now_ms(), example) {
        cause.log(&line);
    }
}

/// An address is refused, as it has had its new connections. One of a private network may be that of a
/// proxy or of a container's network, behind which many clients are.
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

/// A path or a namespace that a client named, as the log may have it: what does not look like a name may be
/// a token.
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

/// Tells the log of those whom it has not heard of. To be called every few seconds.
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
