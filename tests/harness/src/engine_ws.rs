//! Low-level Engine.IO client over WebSocket. Exposes raw packets and does not answer pings
//! automatically.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::handshake::client::Request;
use tokio_tungstenite::tungstenite::http::{HeaderName, HeaderValue};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::DEFAULT_TIMEOUT;
use crate::raw_http::AsyncStream;

/// Size of the read buffer. It is zeroed before each read, so the default of 128 KiB slows down
/// tests with thousands of clients.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// An Engine.IO connection over WebSocket.
pub struct EngineWsClient {
    stream: WebSocketStream<Box<dyn AsyncStream>>,
}

/// A message or close received from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IncomingMessage {
    /// A text packet, starting with its type digit.
    Text(String),
    /// A binary message.
    Binary(Bytes),
    /// The connection closed, with the close frame's code and reason if one was sent.
    Closed(Option<(u16, String)>),
}

/// A WebSocket upgrade that did not get a 101 response.
#[derive(Debug)]
pub struct UpgradeError {
    /// HTTP status, or 0 if the connection failed or closed without a response.
    pub status: u16,
    /// Response body, or the error text if there was no response.
    pub body: String,
    /// Value of the `Retry-After` header.
    pub retry_after: Option<String>,
}

impl EngineWsClient {
    /// Connects to `path?EIO=4&transport=websocket` at `address`, and reads the open packet.
    pub async fn open(address: &str, path: &str) -> (EngineWsClient, Value) {
        let mut ws = EngineWsClient::connect(address, path, "EIO=4&transport=websocket").await;
        let handshake = ws.read_handshake().await;
        (ws, handshake)
    }

    /// Connects with the given query. Panics if the upgrade is rejected.
    pub async fn connect(address: &str, path: &str, query: &str) -> EngineWsClient {
        EngineWsClient::try_connect(address, path, query, &[])
            .await
            .unwrap_or_else(|error| panic!("upgrade of {path}?{query} was rejected: {error:?}"))
    }

    /// Connects with the given query and headers.
    pub async fn try_connect(
        address: &str,
        path: &str,
        query: &str,
        headers: &[(String, String)],
    ) -> Result<EngineWsClient, UpgradeError> {
        let stream = TcpStream::connect(address)
            .await
            .map_err(|error| UpgradeError {
                status: 0,
                body: format!("cannot connect to {address}: {error}"),
                retry_after: None,
            })?;
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        EngineWsClient::from_stream(Box::new(stream), address, path, query, headers).await
    }

    /// Performs the WebSocket upgrade on an existing stream.
    pub async fn from_stream(
        stream: Box<dyn AsyncStream>,
        host: &str,
        path: &str,
        query: &str,
        headers: &[(String, String)],
    ) -> Result<EngineWsClient, UpgradeError> {
        let request = build_upgrade_request(host, path, query, headers);
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        match timeout(
            DEFAULT_TIMEOUT,
            tokio_tungstenite::client_async_with_config(request, stream, Some(config)),
        )
        .await
        {
            Ok(Ok((stream, _))) => Ok(EngineWsClient { stream }),
            Ok(Err(error)) => Err(to_upgrade_error(error)),
            Err(_) => panic!("no response to the upgrade within {DEFAULT_TIMEOUT:?}"),
        }
    }

    /// Reads the open packet and returns its JSON.
    pub async fn read_handshake(&mut self) -> Value {
        let packet = self.recv_text().await;
        let json = packet
            .strip_prefix('0')
            .unwrap_or_else(|| panic!("expected an open packet, got {packet:?}"));
        serde_json::from_str(json).unwrap_or_else(|e| panic!("{json:?}: {e}"))
    }

    /// Sends a text packet.
    pub async fn send(&mut self, packet: impl Into<String>) {
        let packet: String = packet.into();
        // The next read reports a closed connection.
        let _ = self.stream.send(Message::text(packet)).await;
    }

    /// Sends text packets in one write, so that they arrive together.
    pub async fn send_together(&mut self, packets: impl IntoIterator<Item = String>) {
        for packet in packets {
            self.stream.feed(Message::text(packet)).await.expect("send");
        }
        self.stream.flush().await.expect("flush");
    }

    /// Sends a binary message.
    pub async fn send_binary(&mut self, message: impl Into<Bytes>) {
        let message: Bytes = message.into();
        let _ = self.stream.send(Message::binary(message)).await;
    }

    /// Sends a WebSocket (not Engine.IO) ping.
    pub async fn send_ping(&mut self) {
        let _ = self.stream.send(Message::Ping(Bytes::new())).await;
    }

    /// Sends a WebSocket (not Engine.IO) ping and waits for the pong, discarding other messages.
    pub async fn ping_and_await_pong(&mut self) {
        self.send_ping().await;
        let pong =
            async { while !matches!(self.stream.next().await, Some(Ok(Message::Pong(_)))) {} };
        timeout(DEFAULT_TIMEOUT, pong)
            .await
            .unwrap_or_else(|_| panic!("no pong within {DEFAULT_TIMEOUT:?}"));
    }

    /// Returns the next message or the close. Panics after `DEFAULT_TIMEOUT`.
    pub async fn recv(&mut self) -> IncomingMessage {
        timeout(DEFAULT_TIMEOUT, self.recv_without_timeout())
            .await
            .unwrap_or_else(|_| panic!("nothing received within {DEFAULT_TIMEOUT:?}"))
    }

    /// Returns the next packet, which must be text.
    pub async fn recv_text(&mut self) -> String {
        match self.recv().await {
            IncomingMessage::Text(text) => text,
            other => panic!("expected a text packet, got {other:?}"),
        }
    }

    /// Returns the next text packet other than a ping. Answers pings.
    pub async fn recv_text_skipping_pings(&mut self) -> String {
        let started_at = Instant::now();
        loop {
            assert!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "received only pings for {DEFAULT_TIMEOUT:?}"
            );
            let text = self.recv_text().await;
            if text != "2" {
                return text;
            }
            self.send("3").await;
        }
    }

    /// Sends a text packet and asserts that the next packet, apart from pings, is `expected`.
    pub async fn send_and_assert_reply(&mut self, packet: impl Into<String>, expected: &str) {
        let packet: String = packet.into();
        self.send(packet.as_str()).await;
        assert_eq!(
            self.recv_text_skipping_pings().await,
            expected,
            "after {packet:?}"
        );
    }

    /// Returns the next packet, which must be binary.
    pub async fn recv_binary(&mut self) -> Bytes {
        match self.recv().await {
            IncomingMessage::Binary(bytes) => bytes,
            other => panic!("expected a binary message, got {other:?}"),
        }
    }

    /// Waits for the connection to close, and returns the close frame. Ignores pings; panics on any
    /// other packet.
    pub async fn wait_for_close(&mut self) -> Option<(u16, String)> {
        let started_at = Instant::now();
        loop {
            assert!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "still open after {DEFAULT_TIMEOUT:?}"
            );
            match self.recv().await {
                IncomingMessage::Closed(frame) => return frame,
                IncomingMessage::Text(text) if text == "2" => {}
                other => panic!("expected the connection to close, got {other:?}"),
            }
        }
    }

    /// Asserts that nothing arrives for `duration`.
    pub async fn assert_silent_for(&mut self, duration: Duration) {
        if let Ok(incoming) = timeout(duration, self.recv_without_timeout()).await {
            panic!("expected silence for {duration:?}, got {incoming:?}");
        }
    }

    /// Drops the connection without a close frame.
    pub fn drop_connection(self) {
        drop(self);
    }

    /// Returns the next message or the close, without a timeout. Cancel-safe.
    pub(crate) async fn recv_without_timeout(&mut self) -> IncomingMessage {
        loop {
            return match self.stream.next().await {
                // Libraries drop the transport at the node's reconnect marker, which is no packet.
                Some(Ok(Message::Text(text))) if text == "retry" => IncomingMessage::Closed(None),
                Some(Ok(Message::Text(text))) => IncomingMessage::Text(text.as_str().to_owned()),
                Some(Ok(Message::Binary(bytes))) => IncomingMessage::Binary(bytes),
                Some(Ok(Message::Close(frame))) => IncomingMessage::Closed(
                    frame.map(|f| (f.code.into(), f.reason.as_str().to_owned())),
                ),
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => IncomingMessage::Closed(None),
            };
        }
    }
}

fn build_upgrade_request(
    host: &str,
    path: &str,
    query: &str,
    headers: &[(String, String)],
) -> Request {
    let url = format!("ws://{host}{path}?{query}");
    let mut request = url.into_client_request().expect("invalid URL");
    for (name, value) in headers {
        let name = HeaderName::try_from(name.as_str()).expect("invalid header name");
        let value = HeaderValue::try_from(value.as_str()).expect("invalid header value");
        request.headers_mut().append(name, value);
    }
    request
}

fn to_upgrade_error(error: Error) -> UpgradeError {
    let Error::Http(response) = error else {
        return UpgradeError {
            status: 0,
            body: error.to_string(),
            retry_after: None,
        };
    };
    let retry_after = response.headers().get("retry-after");
    UpgradeError {
        status: response.status().as_u16(),
        retry_after: retry_after.and_then(|v| v.to_str().ok()).map(str::to_owned),
        body: String::from_utf8_lossy(response.body().as_deref().unwrap_or_default()).into_owned(),
    }
}
