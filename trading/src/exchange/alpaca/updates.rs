//! The stream of order updates.

use std::sync::Arc;

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming};
use serde::Deserialize;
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
use crate::http::HttpResponse;

const UPDATES: &str = "trade_updates";

/// What a client says; the second way to log in names its fields otherwise.
#[derive(Deserialize)]
struct Says {
    action: String,
    #[serde(default)]
    data: Data,
    key: Option<String>,
    secret: Option<String>,
}

#[derive(Default, Deserialize)]
struct Data {
    key_id: Option<String>,
    secret_key: Option<String>,
    oauth_token: Option<String>,
    #[serde(default)]
    streams: Vec<String>,
}

impl Says {
    fn login(self) -> (String, String) {
        let key = self.data.key_id.or(self.data.oauth_token).or(self.key);
        let secret = self.data.secret_key.or(self.secret);
        (key.unwrap_or_default(), secret.unwrap_or_default())
    }
}

/// Turns a request into a WebSocket.
pub(in super::super) fn stream(floor: Arc<Floor>, request: &mut Request<Incoming>) -> HttpResponse {
    socket::open(request, async move |socket| serve(&floor, socket).await)
}

/// Who listens to what.
#[derive(Default)]
struct Listener {
    account: Option<Receiver<Happened>>,
    wants_updates: bool,
}

async fn serve(floor: &Floor, mut socket: Socket) -> Result<(), Error> {
    let mut listener = Listener::default();
    loop {
        let said = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    listener.answer(floor, &message.into_data())
                }
                Some(_) => continue,
            },
            happened = next(listener.account.as_mut().filter(|_| listener.wants_updates)) => {
                json!({"stream": UPDATES, "data": render::update(&happened)})
            }
        };
        // Binary, as the broker itself sends its JSON.
        socket.send(Message::binary(said.to_string())).await?;
    }
}

impl Listener {
    fn answer(&mut self, floor: &Floor, said: &[u8]) -> Value {
        let wrong = json!({"stream": "error", "data": {"message": "invalid syntax"}});
        let Ok(said) = serde_json::from_slice::<Says>(said) else {
            return wrong;
        };
        match said.action.as_str() {
            "authenticate" | "auth" => {
                let mut state = floor.lock();
                let (key, secret) = state.resolve(said.login()).unwrap_or_default();
                let member = state.enter(&key, &secret).filter(|_| !key.is_empty());
                self.account = member.map(|(_, member)| member.updates.subscribe());
                let status = match self.account.is_some() {
                    true => "authorized",
                    false => "unauthorized",
                };
                let data = json!({"status": status, "action": "authenticate"});
                json!({"stream": "authorization", "data": data})
            }
            "listen" if self.account.is_none() => {
                let data = json!({"status": "unauthorized", "action": "listen"});
                json!({"stream": "authorization", "data": data})
            }
            "listen" => {
                self.wants_updates = said.data.streams.iter().any(|name| name == UPDATES);
                let streams: &[&str] = if self.wants_updates { &[UPDATES] } else { &[] };
                json!({"stream": "listening", "data": {"streams": streams}})
            }
            _ => wrong,
        }
    }
}
