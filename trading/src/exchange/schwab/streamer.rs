//! Schwab's WebSocket stream of account activity. It only signals that an order changed; clients
//! then fetch the details.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming};
use serde_json::{Value, json};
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
use crate::{http::HttpResponse, timestamp::now_ms};

const ACCOUNT_ACTIVITY_SERVICE: &str = "ACCT_ACTIVITY";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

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
    /// Credentials and order updates of the logged-in account.
    logged_in_account: Option<((String, String), Receiver<OrderUpdate>)>,
    /// Key from the client's subscribe command, echoed in each update.
    subscription_key: Option<String>,
}

async fn serve_websocket(
    venue: &SimulatedExchange,
    mut socket: UpgradedWebSocket,
) -> Result<(), Error> {
    let mut subscriber = Subscriber::default();
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    loop {
        let updates = subscriber
            .logged_in_account
            .as_mut()
            .map(|(_, updates)| updates);
        let updates = updates.filter(|_| subscriber.subscription_key.is_some());
        let outgoing = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    subscriber.handle_message(venue, &message.into_data())
                }
                Some(_) => continue,
            },
            update = next_order_update(updates) => {
                let order = &update.order;
                let (number, id) = {
                    let mut state = venue.lock();
                    let login = subscriber.logged_in_account.as_ref().map(|(login, _)| login);
                    let customer = login.and_then(|login| state.authenticate(&login.0, &login.1));
                    let Some((_, customer)) = customer else { continue };
                    let id = render::schwab_order_id(&customer.account, order.id);
                    (render::account_number(&customer.account), id.to_string())
                };
                let body = json!({"SchwabOrderID": id, "AccountNumber": number}).to_string();
                let event = render::stream_message_type(order.side, order.status);
                let key = subscriber.subscription_key.clone();
                let content = json!({"seq": 1, "key": key, "1": number, "2": event, "3": body});
                json!({"data": [{"service": ACCOUNT_ACTIVITY_SERVICE, "timestamp": now_ms(), "command": "SUBS",
                                 "content": [content]}]})
            }
            _ = heartbeat.tick() => json!({"notify": [{"heartbeat": now_ms().to_string()}]}),
        };
        socket.send(Message::text(outgoing.to_string())).await?;
    }
}

impl Subscriber {
    fn handle_message(&mut self, venue: &SimulatedExchange, incoming: &[u8]) -> Value {
        let incoming: Value = serde_json::from_slice(incoming).unwrap_or_default();
        let requests = match &incoming["requests"] {
            Value::Array(requests) => requests.clone(),
            // A single request, not wrapped in `requests`.
            _ => vec![incoming],
        };
        let responses = requests
            .iter()
            .map(|request| self.handle_command(venue, request));
        json!({ "response": responses.collect::<Vec<_>>() })
    }

    fn handle_command(&mut self, venue: &SimulatedExchange, request: &Value) -> Value {
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let (service, command) = (text(&request["service"]), text(&request["command"]));
        let (code, message) = match (service.as_str(), command.as_str()) {
            ("ADMIN", "LOGIN") => {
                let token = text(&request["parameters"]["Authorization"]);
                let mut state = venue.lock();
                let login = state.schwab_logins.credentials_for_token(&token);
                self.logged_in_account = login.and_then(|(subscription_key, secret)| {
                    let updates = state
                        .authenticate(&subscription_key, &secret)?
                        .1
                        .order_update_tx
                        .subscribe();
                    Some(((subscription_key, secret), updates))
                });
                match self.logged_in_account {
                    Some(_) => (0, "server=play;status=NP"),
                    None => (3, "LOGIN_DENIED"),
                }
            }
            ("ADMIN", "LOGOUT") => {
                self.logged_in_account = None;
                (0, "SUCCESS")
            }
            _ if self.logged_in_account.is_none() => (20, "STREAM_CONN_NOT_FOUND"),
            (ACCOUNT_ACTIVITY_SERVICE, "SUBS" | "ADD") => {
                self.subscription_key = Some(text(&request["parameters"]["keys"]));
                (0, "SUBS command succeeded")
            }
            (ACCOUNT_ACTIVITY_SERVICE, "UNSUBS") => {
                self.subscription_key = None;
                (0, "UNSUBS command succeeded")
            }
            _ => (11, "SERVICE_NOT_AVAILABLE"),
        };
        json!({
            "service": service,
            "command": command,
            "requestid": text(&request["requestid"]),
            "SchwabClientCorrelId": request["SchwabClientCorrelId"],
            "timestamp": now_ms(),
            "content": {"code": code, "msg": message},
        })
    }
}
