//! PURE: recognizes a client's library by its handshake, and lists what each library needs.
//!
//! All knowledge of particular libraries is in `LIBRARIES`, where each row cites its source.

use crate::reason::Reason;

/// Text that is no Engine.IO packet. Libraries answer it by dropping the transport and
/// reconnecting, except .NET's, which skips it.
pub const RECONNECT_MARKER: &str = "retry";

/// The parts of a handshake that tell libraries apart.
#[derive(Clone, Copy, Debug, Default)]
pub struct HandshakeSignature<'a> {
    /// The `User-Agent` header, or nothing.
    pub user_agent: &'a [u8],
    /// The `Origin` header.
    pub origin: Option<&'a [u8]>,
    /// Whether there is an `Accept` header.
    pub has_accept: bool,
    /// Whether there is an `Accept-Language` header.
    pub has_accept_language: bool,
    /// Whether there is a `Sec-WebSocket-Extensions` header.
    pub has_extensions: bool,
    /// Whether the query has `b64`, and no `t`.
    pub is_unstamped_base64: bool,
}

/// The behaviour of a library, or of a group of libraries.
#[derive(Debug)]
pub struct ClientLibrary {
    /// Name for debug output and tests.
    pub name: &'static str,
    matches: fn(&HandshakeSignature<'_>) -> bool,
    on_close_frame: OnCloseFrame,
    /// Reaction to a transport that closes before the reply to a CONNECT.
    pub retry: Retry,
    /// Whether the library accepts any number of packets in one poll response.
    pub accepts_unlimited_poll_packets: bool,
}

/// A library's reaction to a WebSocket close frame.
#[derive(Clone, Copy, Debug)]
enum OnCloseFrame {
    Reconnects,
    /// It reconnects, even after a CONNECT_ERROR, unless the code is 1000.
    ReconnectsUnlessNormal,
    /// It stops reading without an event. Only the end of the stream makes it reconnect.
    Stalls,
    /// Like `Stalls`, and its CONNECT can be late, because the application may block its thread.
    StallsAndBlocks,
}

/// A library's reaction to a transport that closes before the reply to its CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// It reconnects after a second or more.
    AfterBackoff,
    /// It reconnects at once, as after any other close, even if it was refused or disconnected.
    Immediately,
    /// It raises no event and never reconnects. It does report a CONNECT_ERROR.
    Never,
}

/// The known libraries. The first match applies, and `DOTNET` if there is none.
static LIBRARIES: [&ClientLibrary; 6] = [
    // Java and Android. engine.io-client-java 2.1.0, `transports/WebSocket.java`, has no
    // `onClosing`, so OkHttp never answers a close frame.
    &ClientLibrary {
        name: "OkHttp",
        matches: |it| it.user_agent.starts_with(b"okhttp/"),
        on_close_frame: OnCloseFrame::StallsAndBlocks,
        retry: Retry::AfterBackoff,
        accepts_unlimited_poll_packets: false,
    },
    // Socket.IO-Client-Swift 16.1.1: `_engineDidClose` in `SocketManager.swift`, and `createURLs`
    // in `SocketEngine.swift`. Starscream 4.0.8 sends the WebSocket's own URL as its origin.
    &ClientLibrary {
        name: "Swift",
        matches: |it| match it.origin {
            Some(origin) => origin.starts_with(b"ws:") || origin.starts_with(b"wss:"),
            None => it.is_unstamped_base64 && it.has_accept_language,
        },
        on_close_frame: OnCloseFrame::Reconnects,
        retry: Retry::Immediately,
        accepts_unlimited_poll_packets: true,
    },
    // socket.io-client-cpp 18b0435: `client_impl::on_close` in `sio_client_impl.cpp`.
    &ClientLibrary {
        name: "C++",
        matches: |it| it.user_agent.starts_with(b"WebSocket++/"),
        on_close_frame: OnCloseFrame::ReconnectsUnlessNormal,
        retry: Retry::AfterBackoff,
        accepts_unlimited_poll_packets: false,
    },
    // socket.io-client 4.8, in a browser or polling under Node.js: `reconnect` in `manager.ts`, and
    // `decodePayload` in engine.io-parser 5.2.
    &ClientLibrary {
        name: "JavaScript",
        matches: |it| it.has_accept_language || it.user_agent == b"node-XMLHttpRequest",
        on_close_frame: OnCloseFrame::Reconnects,
        retry: Retry::AfterBackoff,
        accepts_unlimited_poll_packets: true,
    },
    &OTHER,
    // A client with only a name of its own gets no packet that the protocol lacks. It may be a .NET
    // application, though, and the end of the stream makes every client reconnect.
    &ClientLibrary {
        name: "named",
        matches: |it| {
            !it.user_agent.is_empty() && !it.user_agent.windows(4).any(|part| part == b".NET")
        },
        on_close_frame: OnCloseFrame::Stalls,
        retry: Retry::AfterBackoff,
        accepts_unlimited_poll_packets: false,
    },
];

/// Anything with a header that .NET does not send, such as Node.js's `ws`, Dart, Python and Go.
/// python-engineio 4 limits a payload to `Payload.max_decode_packets`.
static OTHER: ClientLibrary = ClientLibrary {
    name: "other",
    matches: |it| {
        let agents: [&[u8]; 3] = [b"Dart/", b"Go-http-client/", b"Python/"];
        it.origin.is_some()
            || it.has_extensions
            || it.has_accept
            || agents.iter().any(|name| it.user_agent.starts_with(name))
    },
    on_close_frame: OnCloseFrame::Reconnects,
    retry: Retry::AfterBackoff,
    accepts_unlimited_poll_packets: false,
};

/// SocketIOClient 4.0.3 for .NET: `ReceiveAsync` in `WebSocketAdapter.cs`, and
/// `HandleConnectedMessage` in `SocketIO.cs`. It sends no optional header, unless its application
/// adds a `User-Agent`, which must then contain `.NET`. Other libraries can look the same; see
/// [`RECONNECT_MARKER`].
static DOTNET: ClientLibrary = ClientLibrary {
    name: ".NET",
    matches: |_| true,
    on_close_frame: OnCloseFrame::Stalls,
    retry: Retry::Never,
    accepts_unlimited_poll_packets: false,
};

impl ClientLibrary {
    /// Returns the library that has sent a handshake.
    pub fn recognize(signature: &HandshakeSignature<'_>) -> &'static Self {
        let found = LIBRARIES.iter().find(|it| (it.matches)(signature));
        found.copied().unwrap_or(&DOTNET)
    }

    /// Returns the behaviour of a client that needs nothing special.
    pub fn other() -> &'static Self {
        &OTHER
    }

    /// Returns the code and text of the close frame for `reason`, or `None` if the stream must end
    /// without one.
    pub fn close_frame(&self, reason: Reason) -> Option<(u16, &'static str)> {
        let (code, text) = reason.close_code_and_reason();
        match (self.on_close_frame, reason) {
            (OnCloseFrame::Stalls | OnCloseFrame::StallsAndBlocks, _)
                if reason.is_transient() || reason == Reason::PingTimeout =>
            {
                None
            }
            (OnCloseFrame::StallsAndBlocks, Reason::ConnectTimeout) => None,
            (OnCloseFrame::ReconnectsUnlessNormal, Reason::ConnectTimeout) => Some((1000, text)),
            _ => Some((code, text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recognizes a handshake from its optional headers, and from `b64` for that query.
    fn recognize(parts: &[&'static str]) -> &'static ClientLibrary {
        let value = |name| parts.iter().find_map(|it| it.strip_prefix(name));
        ClientLibrary::recognize(&HandshakeSignature {
            user_agent: value("agent ").unwrap_or_default().as_bytes(),
            origin: value("origin ").map(str::as_bytes),
            has_accept: parts.contains(&"accept"),
            has_accept_language: parts.contains(&"language"),
            has_extensions: parts.contains(&"extensions"),
            is_unstamped_base64: parts.contains(&"b64"),
        })
    }

    #[test]
    fn libraries_are_recognized_by_their_handshakes() {
        let handshakes: [(&str, &[&str]); 17] = [
            ("OkHttp", &["agent okhttp/3.13.1"]),
            ("OkHttp", &["agent okhttp/4.12.0", "extensions"]),
            ("Swift", &["agent App/1 CFNetwork/1568", "language", "b64"]),
            ("Swift", &["origin wss://a.example"]),
            ("Swift", &["origin ws://a.example", "extensions"]),
            ("C++", &["agent WebSocket++/0.8.2"]),
            ("JavaScript", &["agent App/1 CFNetwork/1568", "language"]),
            (
                "JavaScript",
                &["origin https://a.example", "language", "b64"],
            ),
            ("JavaScript", &["agent node-XMLHttpRequest", "accept"]),
            ("other", &["extensions"]),
            ("other", &["origin http://a.example"]),
            ("other", &["agent Dart/3.12 (dart:io)"]),
            ("other", &["agent Shop/4.2", "accept"]),
            (".NET", &[]),
            (".NET", &["agent Shop/4.2 (.NET 10)"]),
            ("named", &["agent Shop/4.2"]),
            ("named", &["agent doorbell/1.0 (example.net)"]),
        ];
        for (name, parts) in handshakes {
            assert_eq!(recognize(parts).name, name, "{parts:?}");
        }
        assert_eq!(ClientLibrary::other().name, "other");
    }

    #[test]
    fn close_frame_never_strands_a_client_or_revives_a_refused_one() {
        for library in [&[][..], &["agent Shop/4.2"], &["agent okhttp/3.13.1"]].map(recognize) {
            for reason in [
                Reason::ShuttingDown,
                Reason::LoginExpired,
                Reason::PingTimeout,
            ] {
                assert_eq!(library.close_frame(reason), None);
            }
            assert_eq!(
                library.close_frame(Reason::Replaced),
                Some((1000, "replaced"))
            );
        }
        let java = recognize(&["agent okhttp/3.13.1"]);
        assert_eq!(java.close_frame(Reason::ConnectTimeout), None);
        let cpp = recognize(&["agent WebSocket++/0.8.2"]);
        assert_eq!(
            cpp.close_frame(Reason::ConnectTimeout),
            Some((1000, "connect_timeout"))
        );
        assert_eq!(
            cpp.close_frame(Reason::Unavailable),
            Some((1013, "unavailable"))
        );
    }

    #[test]
    fn reconnect_marker_is_no_packet() {
        assert!(crate::engine::decode_polling_payload(RECONNECT_MARKER).all(|it| it.is_err()));
    }
}
