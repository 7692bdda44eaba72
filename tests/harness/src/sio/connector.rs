//! Connection options and handshake of the test Socket.IO client.

use serde_json::{Value, json};

use super::SioClient;
use super::wire::namespace_prefix;
use crate::engine_ws::{EngineWsClient, UpgradeError};

/// Builder for a Socket.IO client connection.
#[derive(Debug, Clone)]
pub struct SioClientBuilder {
    /// Server address, `127.0.0.1:PORT`.
    address: String,
    /// Endpoint path, `/socket.io/` by default.
    path: String,
    /// Namespace to join, `/` by default.
    namespace: String,
    /// CONNECT payload; `null` sends none.
    auth: Value,
    /// Extra query parameters for the handshake.
    query: String,
    /// Extra headers for the handshake.
    headers: Vec<(String, String)>,
}

/// Reason why a client failed to connect.
#[derive(Debug)]
pub enum ConnectFailure {
    /// The WebSocket upgrade got an HTTP error.
    UpgradeRejected(UpgradeError),
    /// The server sent CONNECT_ERROR, with `message` and `data`.
    ConnectError(Value),
    /// The transport closed before the CONNECT reply, with this close frame if any.
    TransportClosed(Option<(u16, String)>),
}

/// The pid and offset that a client presents to recover missed events.
#[derive(Debug, Clone)]
pub struct RecoveryToken {
    /// Private id from the CONNECT reply.
    pub recovery_id: String,
    /// Last offset received.
    pub last_event_offset: Option<String>,
}

impl SioClientBuilder {
    /// Creates a builder for the namespace `/` at `address`, without credentials.
    pub fn new(address: &str) -> SioClientBuilder {
        SioClientBuilder {
            address: address.to_owned(),
            path: "/socket.io/".to_owned(),
            namespace: "/".to_owned(),
            auth: Value::Null,
            query: String::new(),
            headers: Vec::new(),
        }
    }

    /// Sets the namespace to join.
    pub fn namespace(mut self, namespace: &str) -> SioClientBuilder {
        self.namespace = namespace.to_owned();
        self
    }

    /// Sets the CONNECT payload.
    pub fn auth(mut self, auth: Value) -> SioClientBuilder {
        self.auth = auth;
        self
    }

    /// Adds the pid and offset of an earlier connection to the CONNECT payload.
    pub fn with_recovery_token(mut self, recovery: &RecoveryToken) -> SioClientBuilder {
        if self.auth.is_null() {
            self.auth = json!({});
        }
        self.auth["pid"] = json!(recovery.recovery_id);
        if let Some(offset) = &recovery.last_event_offset {
            self.auth["offset"] = json!(offset);
        }
        self
    }

    /// Adds `name=value` to the handshake's query.
    pub fn query(mut self, pair: &str) -> SioClientBuilder {
        self.query.push('&');
        self.query.push_str(pair);
        self
    }

    /// Adds a header to the handshake's request.
    pub fn header(mut self, name: &str, value: &str) -> SioClientBuilder {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Performs only the Engine.IO handshake, and leaves Socket.IO packets to the test.
    pub async fn open_engine_connection(&self) -> Result<EngineWsClient, UpgradeError> {
        let query = format!("EIO=4&transport=websocket{}", self.query);
        let mut ws =
            EngineWsClient::try_connect(&self.address, &self.path, &query, &self.headers).await?;
        ws.read_handshake().await;
        Ok(ws)
    }

    /// Connects and waits for the CONNECT reply.
    pub async fn connect(&self) -> Result<SioClient, ConnectFailure> {
        let mut ws = self
            .open_engine_connection()
            .await
            .map_err(ConnectFailure::UpgradeRejected)?;
        let payload = if self.auth.is_null() {
            String::new()
        } else {
            self.auth.to_string()
        };
        ws.send(format!("40{}{payload}", namespace_prefix(&self.namespace)))
            .await;
        let presented_pid = self.auth["pid"].as_str().map(str::to_owned);
        let mut client = SioClient::from_engine_connection(ws, &self.namespace, presented_pid);
        client.wait_for_connect_reply().await?;
        Ok(client)
    }

    /// Connects, asserts that the upgrade is rejected, and returns the error response.
    pub async fn expect_upgrade_error(&self) -> UpgradeError {
        match self.connect().await {
            Err(ConnectFailure::UpgradeRejected(upgrade_error)) => upgrade_error,
            Err(other) => panic!("expected the upgrade to be rejected, got {other:?}"),
            Ok(_) => panic!("expected the upgrade to be rejected, but the client connected"),
        }
    }

    /// Connects, asserts that the server sends CONNECT_ERROR, and returns its payload.
    pub async fn expect_connect_error(&self) -> Value {
        match self.connect().await {
            Err(ConnectFailure::ConnectError(error)) => error,
            Err(other) => panic!("expected CONNECT_ERROR, got {other:?}"),
            Ok(_) => panic!("expected CONNECT_ERROR, but the client connected"),
        }
    }
}
