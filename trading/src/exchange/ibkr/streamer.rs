//! The stream of order updates.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{
    super::{
        account::Happened,
        socket::{self, Socket},
        venue::{Floor, next},
    },
    Login, render,
};
use crate::{http::HttpResponse, timestamp::now_ms};

const HEARTBEAT: Duration = Duration::from_secs(10);
/// How often it says what was won.
const PROFITS: Duration = Duration::from_secs(1);

/// Turns a request into a WebSocket.
pub(in super::super) fn stream(floor: Arc<Floor>, request: &mut Request<Incoming>) -> HttpResponse {
    let query = request.uri().query().unwrap_or_default();
    let mut query = form_urlencoded::parse(query.as_bytes());
    let token = query.find(|(name, _)| name == "bearer_token");
    let login = floor
        .lock()
        .ibkr
        .of_token(token.map(|(_, token)| token).as_deref());
    socket::open(request, async move |socket| match login {
        Some(login) => serve(&floor, socket, &login).await,
        None => Ok(()),
    })
}

async fn serve(floor: &Floor, mut socket: Socket, login: &Login) -> Result<(), Error> {
    let updates = {
        let mut state = floor.lock();
        let member = state.enter(&login.0, &login.1);
        member.map(|(_, member)| member.updates.subscribe())
    };
    let Some(mut updates) = updates else {
        return Ok(());
    };
    let begin = [
        json!({"topic": "system", "success": login.0, "isFT": false, "isPaper": true}),
        json!({"topic": "sts", "args": render::status(false)}),
    ];
    for said in begin {
        socket.send(Message::text(said.to_string())).await?;
    }
    let (mut wants_orders, mut wants_profits) = (false, false);
    let mut heartbeat = tokio::time::interval(HEARTBEAT);
    let mut profits = tokio::time::interval(PROFITS);
    loop {
        let said = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    let said = message.into_data();
                    match &said[..said.len().min(3)] {
                        b"sor" => wants_orders = true,
                        b"uor" => wants_orders = false,
                        b"spl" => wants_profits = true,
                        b"upl" => wants_profits = false,
                        _ => {}
                    }
                    continue;
                }
                Some(_) => continue,
            },
            happened = next(Some(&mut updates)) => match wants_orders {
                true => order(floor, login, &happened),
                false => continue,
            },
            _ = profits.tick(), if wants_profits => profit(floor, login),
            _ = heartbeat.tick() => json!({"topic": "system", "hb": now_ms()}),
        };
        socket.send(Message::text(said.to_string())).await?;
    }
}

fn profit(floor: &Floor, login: &Login) -> Value {
    let mut state = floor.lock();
    let member = state.enter(&login.0, &login.1);
    let shown = member.map(|(market, member)| render::profit(&member.account, market));
    shown.unwrap_or_default()
}

fn order(floor: &Floor, login: &Login, happened: &Happened) -> Value {
    let mut state = floor.lock();
    let member = state.enter(&login.0, &login.1);
    let shown = member.map(|(_, member)| render::live(&member.account, &happened.order));
    json!({"topic": "sor", "args": [shown]})
}
