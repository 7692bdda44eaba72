//! Notices for users, through the gateway: what becomes of their orders.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::timeout};

use crate::{
    account_worker::{AccountStanding, Desk, ExternalTrade},
    broker::{Funds, Position, held},
    client::{Client, NoAnswer},
    discord::Discord,
    journal::Lost,
    json_fields::shown,
    order::{News, NewsKind, Order, Traded},
    order_json::moment,
    settings::Gateway,
};

/// From a failure to the next try, at first and at most.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// A notice is given up after so many tries.
const TRIES: u32 = 20;
/// Changes within this time make one portfolio.
const JOINED: Duration = Duration::from_secs(1);

/// Why a request to the node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GatewayError {
    #[error(transparent)]
    NoResponse(#[from] NoAnswer),
    /// The status and the body of its response.
    #[error("{0} {1}")]
    Status(StatusCode, String),
}

pub(crate) struct Notifier {
    client: Client,
    gateway: Gateway,
    discord: Arc<Discord>,
}

impl Notifier {
    pub(crate) fn new(client: Client, gateway: Gateway, discord: Arc<Discord>) -> Self {
        Self {
            client,
            gateway,
            discord,
        }
    }

    /// Tells the owner of an account all that happens, until the disk fails.
    pub(crate) async fn run(&self, desk: &Desk) -> Lost {
        let traded = Notify::new();
        // What happened while nobody told.
        traded.notify_one();
        tokio::select! {
            lost = self.tell_all(desk, &traded) => lost,
            never = self.notify_external_trades(desk, &traded) => match never {},
            never = self.tell_notices(desk) => match never {},
            never = self.show_portfolios(desk, &traded) => match never {},
        }
    }

    /// Each of the news, in order, until the gateway has it.
    async fn tell_all(&self, desk: &Desk, traded: &Notify) -> Lost {
        loop {
            let (news, order) = match desk.next_news().await {
                Ok(news) => news,
                Err(lost) => return lost,
            };
            if matches!(news.what, NewsKind::Unprotected(_)) && !holds(desk, &order).await {
                // They were sold elsewhere.
                if let Err(lost) = desk.told(news).await {
                    return lost;
                }
                continue;
            }
            let (route, body) = body(&news, &order);
            self.discord.tell(&sentence(desk, &news, &order));
            // Backends that share a node must not share ids.
            let id = json!(format!("{}:{}", order.created, news.id));
            self.insist(desk, route, &id, &body).await;
            traded.notify_one();
            if let Err(lost) = desk.told(news).await {
                return lost;
            }
        }
    }

    /// Each trade that was made elsewhere.
    async fn notify_external_trades(&self, desk: &Desk, traded: &Notify) -> Infallible {
        loop {
            let trade = desk.next_external_trade().await;
            let body = external_body(&trade);
            let (side, quantity, symbol) = (trade.side.name(), trade.quantity, &trade.symbol);
            let name = &desk.name;
            self.discord.tell(&format!(
                "{name}: {side} {quantity} {symbol}, made elsewhere"
            ));
            self.insist(desk, "trades/executed", &body["tradeId"], &body)
                .await;
            desk.mark_external_trade_notified();
            traded.notify_one();
        }
    }

    /// What else a user should know. It is not worth more than a few tries.
    async fn tell_notices(&self, desk: &Desk) -> Infallible {
        loop {
            let notice = desk.next_notice().await;
            let order = notice.order.as_ref();
            let body = json!({
                "noticeId": notice.id,
                "account": desk.name,
                "kind": notice.kind,
                "orderId": order.map(|(id, _)| id),
                "symbol": order.map(|(_, symbol)| symbol),
                "text": notice.text,
                "time": moment(notice.at),
            });
            for _ in 0..TRIES {
                let id = format!("{}:{}", notice.at, notice.id);
                match self.post(desk, "notices", Some(&id), &body).await {
                    Ok(()) => break,
                    // A node of before knows no notices.
                    Err(GatewayError::Status(StatusCode::NOT_FOUND, _)) => break,
                    Err(_) => tokio::time::sleep(PAUSES.1).await,
                }
            }
        }
    }

    /// Says something until the gateway has it.
    async fn insist(&self, desk: &Desk, route: &str, id: &Value, body: &Value) {
        let mut pause = PAUSES.0;
        while let Err(why) = self.post(desk, route, id.as_str(), body).await {
            desk.is_heard(Some(why.to_string()));
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
        desk.is_heard(None);
    }

    /// The newest portfolio, after each trade, and now and then as prices move.
    async fn show_portfolios(&self, desk: &Desk, traded: &Notify) -> Infallible {
        loop {
            let _ = timeout(desk.account.shown_every, traded.notified()).await;
            tokio::time::sleep(JOINED).await;
            if desk.standing() != AccountStanding::Good {
                // It may be somebody else's.
                traded.notify_one();
                continue;
            }
            let is_shown = match desk.recent_funds(Duration::ZERO).await {
                Ok(funds) => (self.post(desk, "portfolio", None, &portfolio(&funds)).await).is_ok(),
                Err(_) => false,
            };
            desk.is_shown.store(is_shown, Relaxed);
            if !is_shown {
                tokio::time::sleep(PAUSES.1).await;
                traded.notify_one();
            }
        }
    }

    async fn post(
        &self,
        desk: &Desk,
        route: &str,
        id: Option<&str>,
        body: &Value,
    ) -> Result<(), GatewayError> {
        let user = utf8_percent_encode(&desk.account.user, NON_ALPHANUMERIC);
        let path = format!("users/{user}/{route}");
        self.say(Method::POST, &path, id, body).await.map(drop)
    }

    /// Says how this program does, for the node's admin page.
    /// Gives what the node says to that.
    pub(crate) async fn report(&self, name: &str, report: &Value) -> Result<Value, GatewayError> {
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let path = format!("executors/{name}");
        self.say(Method::PUT, &path, None, report).await
    }

    async fn say(
        &self,
        method: Method,
        path: &str,
        id: Option<&str>,
        body: &Value,
    ) -> Result<Value, GatewayError> {
        let url = format!("{}/api/v1/{path}", self.gateway.url);
        let bearer = format!("Bearer {}", self.gateway.api_key.expose());
        let mut headers = vec![("Authorization", &*bearer)];
        headers.extend(id.map(|id| ("Idempotency-Key", id)));
        let answer = self.client.send(method, &url, &headers, Some(body)).await?;
        match answer.status.is_success() {
            true => Ok(answer.json()),
            false => {
                let body = String::from_utf8_lossy(&answer.body).into_owned();
                Err(GatewayError::Status(answer.status, body))
            }
        }
    }
}

/// Whether the account holds shares that an order is about, as far as the broker says.
async fn holds(desk: &Desk, order: &Order) -> bool {
    let funds = desk.funds().await;
    !funds.is_ok_and(|funds| held(&funds.positions, &order.wish.symbol, None).is_zero())
}

/// The same for people who watch over it.
fn sentence(desk: &Desk, news: &News, order: &Order) -> String {
    let (side, symbol) = (order.wish.side.name(), &order.wish.symbol);
    let what = match &news.what {
        NewsKind::Filled(Traded { quantity, cost, .. }) => {
            let price = cost.checked_div(*quantity).unwrap_or_default();
            let price = price.round_dp(4).normalize();
            format!("{side} {quantity} {symbol} at {price}")
        }
        NewsKind::Corrected(Traded { filled, .. }) => {
            format!("the broker has corrected {side} {symbol}: {filled} in all")
        }
        NewsKind::Failed(why) => format!("{side} {symbol} failed: {why}"),
        NewsKind::Unprotected(quantity) => format!("⚠ {quantity} {symbol} are held without a stop"),
    };
    format!("{}: {what} ({})", desk.name, order.id)
}

/// What is said of something that happened, and the route that it takes.
fn body(news: &News, order: &Order) -> (&'static str, Value) {
    let mut body = json!({
        "tradeId": news.id,
        "orderId": order.id,
        "symbol": order.wish.symbol,
        "side": order.wish.side.name(),
        "time": moment(news.at),
    });
    match &news.what {
        NewsKind::Filled(traded) | NewsKind::Corrected(traded) => {
            let price = match traded.quantity.is_zero() {
                true => order.cost.checked_div(traded.filled),
                false => traded.cost.checked_div(traded.quantity),
            };
            if matches!(news.what, NewsKind::Corrected(_)) {
                body["correction"] = json!(true);
            }
            body["time"] = json!(moment(traded.filled_at.unwrap_or(news.at)));
            body["quantity"] = shown(traded.quantity);
            body["price"] = shown(price.unwrap_or_default().round_dp(6));
            body["filled"] = shown(traded.filled);
            ("trades/executed", body)
        }
        NewsKind::Unprotected(quantity) => {
            body["quantity"] = shown(*quantity);
            body["filled"] = shown(order.filled);
            body["unprotected"] = json!(true);
            body["reason"] = json!("the position has lost its stop");
            ("trades/failed", body)
        }
        NewsKind::Failed(reason) => {
            body["quantity"] = shown(order.wish.quantity);
            body["filled"] = shown(order.filled);
            body["reason"] = json!(reason);
            ("trades/failed", body)
        }
    }
}

/// What is said of a trade that was made elsewhere.
fn external_body(trade: &ExternalTrade) -> Value {
    let price = trade.cost.checked_div(trade.quantity);
    let mut body = json!({
        "tradeId": trade.trade_id(),
        "orderId": trade.order,
        "elsewhere": true,
        "symbol": trade.symbol,
        "side": trade.side.name(),
        "quantity": shown(trade.quantity),
        "price": shown(price.unwrap_or_default().round_dp(6)),
        "filled": shown(trade.filled),
        "time": moment(trade.at),
    });
    trade.instrument.describe(&mut body);
    body
}

/// An account, as dashboards have it. What the broker does not say is null, and not 0.
pub(crate) fn portfolio(funds: &Funds) -> Value {
    let known = |number, is_missing: bool| (!is_missing).then(|| shown(number));
    let position = |held: &Position| {
        let mut position = json!({
            "symbol": held.symbol,
            "quantity": shown(held.quantity),
            "price": known(held.price, held.lacks_price),
            "value": known(held.value, held.lacks_price),
            "change": known(held.change, held.lacks_price),
        });
        if let Some(currency) = &held.instrument.currency {
            position["currency"] = json!(currency);
        }
        held.instrument.describe(&mut position);
        position
    };
    let mut portfolio = json!({
        "cash": shown(funds.cash),
        "buyingPower": funds.power.map(shown),
        "total": shown(funds.total),
        "dayChange": known(funds.day_change, funds.lacks_day_change),
        "positions": funds.positions.iter().map(position).collect::<Vec<_>>(),
    });
    if let Some(currency) = &funds.currency {
        portfolio["currency"] = json!(currency);
    }
    portfolio
}
