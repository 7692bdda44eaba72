//! The stream that only says that something has happened. What it was is asked for then.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming};
use serde_json::{Value, json};
use tokio::sync::broadcast::Receiver;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{
    super::{
        account::Happened,
        socket::{self, Socket},
        venue::{Floor, next},
    },
    render,
};
use crate::{http::HttpResponse, timestamp::now_ms};

const ACTIVITY: &str = "ACCT_ACTIVITY";
const HEARTBEAT: Duration = Duration::from_secs(10);

/// Turns a request into a WebSocket.
pub(in super::super) fn stream(floor: Arc<Floor>, request: &mut Request<Incoming>) -> HttpResponse {
    socket::open(request, async move |socket| serve(&floor, socket).await)
}

/// Who listens to what.
#[derive(Default)]
struct Listener {
    /// The account's key and secret, and what happens there.
    account: Option<((String, String), Receiver<Happened>)>,
    /// What it named its account in its wish to hear of it.
    key: Option<String>,
}

async fn serve(floor: &Floor, mut socket: Socket) -> Result<(), Error> {
    let mut listener = Listener::default();
    let mut heartbeat = tokio::time::interval(HEARTBEAT);
    loop {
        let updates = listener.account.as_mut().map(|(_, updates)| updates);
        let updates = updates.filter(|_| listener.key.is_some());
        let said = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    listener.answer(floor, &message.into_data())
                }
                Some(_) => continue,
            },
            happened = next(updates) => {
                let order = &happened.order;
                let (number, id) = {
                    let mut state = floor.lock();
                    let login = listener.account.as_ref().map(|(login, _)| login);
                    let member = login.and_then(|login| state.enter(&login.0, &login.1));
                    let Some((_, member)) = member else { continue };
                    let id = render::order_number(&member.account, order.id);
                    (render::number(&member.account), id.to_string())
                };
                let body = json!({"SchwabOrderID": id, "AccountNumber": number}).to_string();
                let event = render::event(order.side, order.status);
                let key = listener.key.clone();
                let content = json!({"seq": 1, "key": key, "1": number, "2": event, "3": body});
                json!({"data": [{"service": ACTIVITY, "timestamp": now_ms(), "command": "SUBS",
                                 "content": [content]}]})
            }
            _ = heartbeat.tick() => json!({"notify": [{"heartbeat": now_ms().to_string()}]}),
        };
        socket.send(Message::text(said.to_string())).await?;
    }
}

impl Listener {
    fn answer(&mut self, floor: &Floor, said: &[u8]) -> Value {
        let said: Value = serde_json::from_slice(said).unwrap_or_default();
        let requests = match &said["requests"] {
            Value::Array(requests) => requests.clone(),
            // One by itself.
            _ => vec![said],
        };
        let answers = requests.iter().map(|request| self.obey(floor, request));
        json!({ "response": answers.collect::<Vec<_>>() })
    }

    fn obey(&mut self, floor: &Floor, request: &Value) -> Value {
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let (service, command) = (text(&request["service"]), text(&request["command"]));
        let (code, message) = match (service.as_str(), command.as_str()) {
            ("ADMIN", "LOGIN") => {
                let token = text(&request["parameters"]["Authorization"]);
                let mut state = floor.lock();
                let login = state.schwab.of_token(&token);
                self.account = login.and_then(|(key, secret)| {
                    let updates = state.enter(&key, &secret)?.1.updates.subscribe();
                    Some(((key, secret), updates))
                });
                match self.account {
                    Some(_) => (0, "server=play;status=NP"),
                    None => (3, "LOGIN_DENIED"),
                }
            }
            ("ADMIN", "LOGOUT") => {
                self.account = None;
                (0, "SUCCESS")
            }
            _ if self.account.is_none() => (20, "STREAM_CONN_NOT_FOUND"),
            (ACTIVITY, "SUBS" | "ADD") => {
                self.key = Some(text(&request["parameters"]["keys"]));
                (0, "SUBS command succeeded")
            }
            (ACTIVITY, "UNSUBS") => {
                self.key = None;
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
