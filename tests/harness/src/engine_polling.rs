//! Low-level Engine.IO client over HTTP long polling. Each call makes one request, with raw
//! packets.

use serde_json::Value;

use crate::raw_http::{RawHttpClient, Response};

/// Separates packets in a payload.
pub const PACKET_SEPARATOR: char = '\u{1e}';

/// An Engine.IO session over long polling.
pub struct EnginePollingClient {
    /// Server address, `127.0.0.1:PORT`.
    address: String,
    /// Endpoint path, such as `/socket.io/`.
    path: String,
    /// Engine.IO session id.
    sid: String,
}

impl EnginePollingClient {
    /// Opens a session, and returns it with the handshake data.
    pub async fn open(address: &str, path: &str) -> (EnginePollingClient, Value) {
        EnginePollingClient::open_with_headers(address, path, &[]).await
    }

    /// Like [`Self::open`], with extra headers on the handshake request.
    pub async fn open_with_headers(
        address: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> (EnginePollingClient, Value) {
        let target = format!("{path}?EIO=4&transport=polling");
        let response =
            RawHttpClient::request_on_new_connection(address, "GET", &target, headers, b"").await;
        assert_eq!(response.status, 200, "{target}: {}", response.text());
        let packet = response.text();
        let json = packet
            .strip_prefix('0')
            .unwrap_or_else(|| panic!("expected an open packet, got {packet:?}"));
        let handshake: Value =
            serde_json::from_str(json).unwrap_or_else(|e| panic!("{json:?}: {e}"));
        let sid = handshake["sid"]
            .as_str()
            .expect("an open packet has a sid")
            .to_owned();
        (
            EnginePollingClient {
                address: address.to_owned(),
                path: path.to_owned(),
                sid,
            },
            handshake,
        )
    }

    /// Returns a handle to the same session that sends its requests to `address`.
    pub fn with_address(&self, address: &str) -> EnginePollingClient {
        EnginePollingClient {
            address: address.to_owned(),
            path: self.path.clone(),
            sid: self.sid.clone(),
        }
    }

    /// Returns the Engine.IO session id.
    pub fn sid(&self) -> &str {
        &self.sid
    }

    /// Returns the path and query of this session's requests.
    pub fn path_and_query(&self) -> String {
        format!("{}?EIO=4&transport=polling&sid={}", self.path, self.sid)
    }

    /// Returns the query string for upgrading this session to a WebSocket.
    pub fn upgrade_query(&self) -> String {
        format!("EIO=4&transport=websocket&sid={}", self.sid)
    }

    /// Sends one GET and returns the response, whatever its status.
    pub async fn get(&self) -> Response {
        RawHttpClient::get(&self.address, &self.path_and_query()).await
    }

    /// Sends one POST and returns the response, whatever its status.
    pub async fn post(&self, body: impl AsRef<[u8]>) -> Response {
        let headers = [("Content-Type", "text/plain;charset=UTF-8")];
        RawHttpClient::request_on_new_connection(
            &self.address,
            "POST",
            &self.path_and_query(),
            &headers,
            body.as_ref(),
        )
        .await
    }

    /// Posts packets and asserts that the server accepted them.
    pub async fn send(&self, packets: &[&str]) {
        let response = self.post(packets.join(&PACKET_SEPARATOR.to_string())).await;
        assert_eq!(
            (response.status, response.text()),
            (200, "ok"),
            "posting {packets:?}"
        );
    }

    /// Polls once and returns the packets received.
    pub async fn poll(&self) -> Vec<String> {
        let response = self.get().await;
        assert_eq!(response.status, 200, "poll failed: {}", response.text());
        response
            .text()
            .split(PACKET_SEPARATOR)
            .map(str::to_owned)
            .collect()
    }

    /// Sends a GET without waiting for the response.
    pub async fn start_pending_poll(&self) -> RawHttpClient {
        let mut http = RawHttpClient::connect(&self.address).await;
        http.send_request("GET", &self.path_and_query(), &[], b"")
            .await
            .expect("failed to send the GET");
        http
    }
}
