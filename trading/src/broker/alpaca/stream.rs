//! Alpaca's stream of order updates.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use super::{AlpacaAuth, AlpacaBroker, order_row::OrderRow};
use crate::{
    broker::{
        BrokerError, Credentials, OrderUpdateCallback,
        response::{lenient, parse_body},
    },
    client::WebSocket,
    order::OrderStreamUpdate,
};

/// Idle time after which the stream is pinged, and after a second such period considered dead.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const TRADE_UPDATES: &str = "trade_updates";

/// A message from Alpaca.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamMessage {
    #[serde(deserialize_with = "lenient")]
    stream: String,
    #[serde(deserialize_with = "lenient")]
    action: String,
    #[serde(deserialize_with = "lenient")]
    data: StreamData,
}

/// The content of a message. Each stream uses one of the fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamData {
    #[serde(deserialize_with = "lenient")]
    status: String,
    streams: Vec<String>,
    order: OrderRow,
}

impl AlpacaBroker {
    pub(super) async fn run_stream(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        let mut socket = self.connect_stream().await?;
        let (mut is_subscribed, mut ping_sent) = (false, false);
        loop {
            let frame = match timeout(STREAM_IDLE_TIMEOUT, socket.next()).await {
                Ok(Some(frame)) => frame?,
                Err(_) if is_subscribed && !ping_sent => {
                    ping_sent = true;
                    socket.send(Message::Ping(Bytes::new())).await?;
                    continue;
                }
                Ok(None) | Err(_) => return Ok(()),
            };
            ping_sent = false;
            let StreamMessage {
                stream,
                action,
                data,
            } = parse_body(&frame.into_data()).unwrap_or_default();
            match (&*stream, &*action) {
                ("authorization", _) if data.status == "authorized" => {
                    let listen = json!({"action": "listen", "data": {"streams": [TRADE_UPDATES]}});
                    socket.send(Message::text(listen.to_string())).await?;
                }
                ("authorization", _) => {
                    return Err(BrokerError::Unauthorized(
                        "the stream is not authorized".into(),
                    ));
                }
                ("listening", _) if data.streams.iter().any(|it| it == TRADE_UPDATES) => {
                    is_subscribed = true;
                    // Updates from before the subscription are not replayed.
                    on_update(None);
                }
                ("listening" | "error", _) | (_, "error") => {
                    return Err(BrokerError::OutcomeUnknown(
                        "the stream refuses to send order updates".into(),
                    ));
                }
                (TRADE_UPDATES, _) if is_subscribed => {
                    on_update(data.order.id.as_deref().map(|id| OrderStreamUpdate {
                        client_id: &data.order.client_order_id,
                        broker_order_id: id,
                    }));
                }
                _ => {}
            }
        }
    }

    /// Opens the stream and sends the credentials.
    async fn connect_stream(&self) -> Result<WebSocket, BrokerError> {
        let credentials = match &self.auth {
            AlpacaAuth::ApiKey(Credentials { key, secret }) => {
                json!({"key_id": key, "secret_key": secret})
            }
            AlpacaAuth::OAuth(login) => json!({"oauth_token": login.token()?}),
        };
        self.rate_limiter.wait_for_permit().await;
        let url = format!("{}/stream", self.base_url);
        let mut socket = self.client.connect_websocket(&url, &[]).await?;
        let login = json!({"action": "authenticate", "data": credentials});
        socket.send(Message::text(login.to_string())).await?;
        Ok(socket)
    }
}
