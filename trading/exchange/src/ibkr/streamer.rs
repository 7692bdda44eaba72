//! IBKR's WebSocket stream of order updates and profit and loss.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, body::Incoming, header::USER_AGENT};
use serde_json::{Value, json};
use tidings_trading_common::{http::HttpResponse, timestamp::now_ms};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::{
    super::{
        account::OrderUpdate,
        socket::{self, UpgradedWebSocket},
        venue::{SimulatedExchange, next_order_update},
    },
    Credentials, access_denied_response, render,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between profit and loss updates.
const PNL_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Upgrades a request to a WebSocket and serves the stream on it.
pub(in super::super) fn accept_websocket(
    venue: Arc<SimulatedExchange>,
    request: &mut Request<Incoming>,
) -> HttpResponse {
    let query = request.uri().query().unwrap_or_default();
    let mut query = form_urlencoded::parse(query.as_bytes());
    let token = query.find(|(name, _)| name == "bearer_token");
    // IBKR's gateway does not need the header: ibind sends it only with OAuth.
    if token.is_some()
        && request
            .headers()
            .get(USER_AGENT)
            .is_none_or(|it| it.is_empty())
    {
        return access_denied_response();
    }
    let login = venue
        .lock()
        .ibkr_sessions
        .credentials_for_token(token.map(|(_, token)| token).as_deref());
    socket::accept_upgrade(request, async move |socket| match login {
        Some(login) => serve_websocket(&venue, socket, &login).await,
        None => Ok(()),
    })
}

async fn serve_websocket(
    venue: &SimulatedExchange,
    mut socket: UpgradedWebSocket,
    login: &Credentials,
) -> Result<(), Error> {
    let updates = {
        let mut state = venue.lock();
        let customer = state.authenticate(&login.0, &login.1);
        customer.map(|(_, customer)| customer.order_update_tx.subscribe())
    };
    let Some(mut updates) = updates else {
        return Ok(());
    };
    let greeting = [
        json!({"topic": "system", "success": login.0, "isFT": false, "isPaper": true}),
        json!({"topic": "sts", "args": render::auth_status_json(false)}),
    ];
    for payload in greeting {
        socket.send(Message::text(payload.to_string())).await?;
    }
    let (mut sends_orders, mut sends_pnl) = (false, false);
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    let mut pnl_timer = tokio::time::interval(PNL_UPDATE_INTERVAL);
    loop {
        let payload = tokio::select! {
            message = socket.next() => match message.transpose()? {
                None | Some(Message::Close(_)) => return socket.close(None).await,
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    let payload = message.into_data();
                    match &payload[..payload.len().min(3)] {
                        b"sor" => sends_orders = true,
                        b"uor" => sends_orders = false,
                        b"spl" => sends_pnl = true,
                        b"upl" => sends_pnl = false,
                        _ => {}
                    }
                    continue;
                }
                Some(_) => continue,
            },
            update = next_order_update(Some(&mut updates)) => match sends_orders {
                true => order_update_message(venue, login, &update),
                false => continue,
            },
            _ = pnl_timer.tick(), if sends_pnl => pnl_message(venue, login),
            _ = heartbeat.tick() => json!({"topic": "system", "hb": now_ms()}),
        };
        socket.send(Message::text(payload.to_string())).await?;
    }
}

fn pnl_message(venue: &SimulatedExchange, login: &Credentials) -> Value {
    let mut state = venue.lock();
    let customer = state.authenticate(&login.0, &login.1);
    let body = customer.map(|(market, customer)| render::daily_pnl_json(&customer.account, market));
    body.unwrap_or_default()
}

fn order_update_message(
    venue: &SimulatedExchange,
    login: &Credentials,
    update: &OrderUpdate,
) -> Value {
    let mut state = venue.lock();
    let customer = state.authenticate(&login.0, &login.1);
    let body =
        customer.map(|(_, customer)| render::live_order_json(&customer.account, &update.order));
    json!({"topic": "sor", "args": [body]})
}
