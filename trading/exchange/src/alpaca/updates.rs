//! Alpaca's WebSocket stream of order updates.

use std::sync::Arc;

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings_trading_common::http::HttpResponse;
use tokio::sync::broadcast::Receiver;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{
    super::{
        account::OrderUpdate,
        socket::{self, UpgradedWebSocket},
        venue::{SimulatedExchange, next_order_update},
    },
    render,
};

const TRADE_UPDATES_STREAM_NAME: &str = "trade_updates";

/// A message from the client. The `auth` form has the credentials at the top level, the
/// `authenticate` form in `data`.
#[derive(Deserialize)]
struct ClientMessage {
    action: String,
    #[serde(default)]
    data: ClientMessageData,
    key: Option<String>,
    secret: Option<String>,
}

#[derive(Default, Deserialize)]
struct ClientMessageData {
    key_id: Option<String>,
    secret_key: Option<String>,
    oauth_token: Option<String>,
    #[serde(default)]
    streams: Vec<String>,
}

impl ClientMessage {
    fn into_credentials(self) -> (String, String) {
        let key = self.data.key_id.or(self.data.oauth_token).or(self.key);
        let secret = self.data.secret_key.or(self.secret);
        (key.unwrap_or_default(), secret.unwrap_or_default())
    }
}

/// Upgrades a request to a WebSocket and serves the stream on it.
pub(in super::super) fn accept_websocket(
    venue: Arc<SimulatedExchange>,
    request: &mut Request<Incoming>,
) -> HttpResponse {
    socket::accept_upgrade(request, async move |socket| {
        serve_websocket(&venue, socket).await
    })
}

/// Authentication and subscription state of one connection.
#[derive(Default)]
struct Subscriber {
    order_updates: Option<Receiver<OrderUpdate>>,
    is_subscribed: bool,
}

async fn serve_websocket(
    venue: &SimulatedExchange,
    mut socket: UpgradedWebSocket,
) -> Result<(), Error> {
    let mut subscriber = Subscriber::default();
    loop {
        let outgoing = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    subscriber.handle_message(venue, &message.into_data())
                }
                Some(_) => continue,
            },
            update = next_order_update(subscriber.order_updates.as_mut().filter(|_| subscriber.is_subscribed)) => {
                json!({"stream": TRADE_UPDATES_STREAM_NAME, "data": render::order_update_json(&update)})
            }
        };
        // Alpaca sends its JSON in binary frames.
        socket.send(Message::binary(outgoing.to_string())).await?;
    }
}

impl Subscriber {
    fn handle_message(&mut self, venue: &SimulatedExchange, incoming: &[u8]) -> Value {
        let syntax_error = json!({"stream": "error", "data": {"message": "invalid syntax"}});
        let Ok(incoming) = serde_json::from_slice::<ClientMessage>(incoming) else {
            return syntax_error;
        };
        match incoming.action.as_str() {
            "authenticate" | "auth" => {
                let mut state = venue.lock();
                let (key, secret) = state
                    .resolve_alpaca_token(incoming.into_credentials())
                    .unwrap_or_default();
                let customer = state
                    .authenticate(&key, &secret)
                    .filter(|_| !key.is_empty());
                self.order_updates =
                    customer.map(|(_, customer)| customer.order_update_tx.subscribe());
                let status = match self.order_updates.is_some() {
                    true => "authorized",
                    false => "unauthorized",
                };
                let data = json!({"status": status, "action": "authenticate"});
                json!({"stream": "authorization", "data": data})
            }
            "listen" if self.order_updates.is_none() => {
                let data = json!({"status": "unauthorized", "action": "listen"});
                json!({"stream": "authorization", "data": data})
            }
            "listen" => {
                self.is_subscribed = incoming
                    .data
                    .streams
                    .iter()
                    .any(|name| name == TRADE_UPDATES_STREAM_NAME);
                let streams: &[&str] = if self.is_subscribed {
                    &[TRADE_UPDATES_STREAM_NAME]
                } else {
                    &[]
                };
                json!({"stream": "listening", "data": {"streams": streams}})
            }
            _ => syntax_error,
        }
    }
}
