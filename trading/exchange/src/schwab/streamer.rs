//! Schwab's WebSocket stream of account activity. It only signals that an order changed; clients
//! then fetch the details.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt, future::select_all};
use hyper::{Request, body::Incoming};
use serde_json::{Value, json};
use tidings_trading_common::{http::HttpResponse, timestamp::now_ms};
use tokio::sync::{broadcast::Receiver, oneshot};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{
    super::{
        account::OrderUpdate,
        consent::Credentials,
        socket::{self, UpgradedWebSocket},
        venue::{SimulatedExchange, next_order_update},
    },
    render,
};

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
    login: Option<StreamLogin>,
    /// Key from the client's subscribe command, echoed in each update.
    subscription_key: Option<String>,
}

struct StreamLogin {
    /// Credentials and order updates of each account of the login. Never empty.
    accounts: Vec<(Credentials, Receiver<OrderUpdate>)>,
    /// Completes when the login opens another connection. Schwab allows only one.
    superseded: oneshot::Receiver<()>,
}

impl StreamLogin {
    fn open(venue: &SimulatedExchange, token: &str) -> Option<Self> {
        let mut state = venue.lock();
        let (key, secret) = state.schwab_logins.credentials_for_token(token)?;
        let mut accounts = Vec::new();
        for key in state.schwab_logins.quirks(&key).account_keys(&key) {
            let (_, customer) = state.authenticate(&key, &secret)?;
            accounts.push(((key, secret.clone()), customer.order_update_tx.subscribe()));
        }
        let (sender, superseded) = oneshot::channel();
        state.schwab_logins.streams.insert(key, sender);
        Some(Self {
            accounts,
            superseded,
        })
    }
}

async fn serve_websocket(
    venue: &SimulatedExchange,
    mut socket: UpgradedWebSocket,
) -> Result<(), Error> {
    let mut subscriber = Subscriber::default();
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    loop {
        let outgoing = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    subscriber.handle_message(venue, &message.into_data())
                }
                Some(_) => continue,
            },
            update = subscriber.next_update() => {
                let Some(((key, secret), update)) = update else {
                    let content = json!({"code": 12, "msg": "CLOSE_CONNECTION"});
                    let notice = json!({"notify": [{"service": "ADMIN", "content": content}]});
                    socket.send(Message::text(notice.to_string())).await?;
                    return socket.close(None).await;
                };
                let order = &update.order;
                let (number, id) = {
                    let mut state = venue.lock();
                    let customer = state.authenticate(&key, &secret);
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
    /// Waits for an update of any account. Returns `None` if the connection is superseded. Cancel-safe.
    async fn next_update(&mut self) -> Option<(Credentials, OrderUpdate)> {
        let Some(login) = &mut self.login else {
            return std::future::pending().await;
        };
        let updates = login.accounts.iter_mut().map(|(credentials, updates)| {
            Box::pin(async { (credentials.clone(), next_order_update(Some(updates)).await) })
        });
        tokio::select! {
            (update, ..) = select_all(updates), if self.subscription_key.is_some() => Some(update),
            _ = &mut login.superseded => None,
        }
    }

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
                self.login = StreamLogin::open(venue, &token);
                match self.login {
                    Some(_) => (0, "server=play;status=NP"),
                    None => (3, "LOGIN_DENIED"),
                }
            }
            ("ADMIN", "LOGOUT") => {
                self.login = None;
                (0, "SUCCESS")
            }
            _ if self.login.is_none() => (20, "STREAM_CONN_NOT_FOUND"),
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
