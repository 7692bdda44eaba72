//! Client for Alpaca's Trading API.

use std::{
    collections::HashSet,
    num::NonZeroU32,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use self::parse::{
    active_legs, matches_order, parse_listed_order, parse_position, parse_report, parse_response,
    parse_restriction, replace_chain, sum_fills_after,
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, Position, SIMULATED_HEADER, UpdateCallback,
    decimal_or_zero, logins::BrokerLogin, parse_decimal, rate_limit::RequestLimiter,
};
use crate::{
    client::HttpClient,
    fees::Charge,
    fill::FillPage,
    hours::MarketHours,
    order::{FillTotals, ListedOrder, Order, OrderReport, StreamUpdate},
    order_types::{BracketExits, OrderType, TrailOffset},
    timestamp,
};

mod activities;
mod fees;
mod market;
pub(crate) mod oauth;
mod parse;
mod transfers;

/// Idle time after which the stream is pinged, and after a second such period considered dead.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Age of the oldest closed orders that are listed for reconciliation.
const CLOSED_ORDERS_WINDOW: Duration = Duration::from_secs(24 * 3_600);

/// Authentication method for Alpaca requests.
pub(crate) enum Auth {
    Key(Credentials),
    OAuth(Arc<BrokerLogin>),
}

pub(crate) struct Alpaca {
    client: HttpClient,
    url: String,
    auth: Auth,
    rate_limiter: RequestLimiter,
    /// Whether the server is the simulated exchange.
    is_simulated: AtomicBool,
}

impl Alpaca {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(client: HttpClient, url: &str, auth: Auth, rate: NonZeroU32) -> Self {
        Self {
            client,
            url: url.trim_end_matches('/').to_owned(),
            auth,
            rate_limiter: RequestLimiter::new(rate, Duration::from_secs(60)),
            is_simulated: AtomicBool::new(false),
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, BrokerError> {
        self.request_at(&self.url, method, path, body).await
    }

    async fn request_at(
        &self,
        url: &str,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, BrokerError> {
        let full = format!("{url}{path}");
        let bearer;
        let login = match &self.auth {
            Auth::Key(Credentials { key, secret }) => {
                vec![
                    ("APCA-API-KEY-ID", &**key),
                    ("APCA-API-SECRET-KEY", &**secret),
                ]
            }
            Auth::OAuth(login) => {
                bearer = format!("Bearer {}", login.token()?);
                vec![("Authorization", &*bearer)]
            }
        };
        let response = self
            .client
            .send(method, &full, &login, body.as_ref())
            .await?;
        self.is_simulated
            .store(response.headers.contains_key(SIMULATED_HEADER), Relaxed);
        let response = parse_response(&response);
        match (&response, &self.auth) {
            // Market data has its own rate limit and OAuth scope.
            _ if url != self.url => {}
            (Err(BrokerError::RateLimited(delay)), _) => self.rate_limiter.pause(*delay),
            (Err(BrokerError::Unauthorized(reason)), Auth::OAuth(login)) => {
                return Err(login.mark_revoked(reason));
            }
            (Ok(_), Auth::OAuth(login)) => login.mark_valid(),
            _ => {}
        }
        response
    }

    async fn get_order(&self, id: &str) -> Result<Value, BrokerError> {
        let path = format!("/v2/orders/{id}?nested=true");
        self.request(Method::GET, &path, None).await
    }

    /// Sums an order's executions since the last report. The rounded average price is too coarse to
    /// price a partial fill.
    async fn fills_since(
        &self,
        report: &OrderReport,
        last_report: &OrderReport,
    ) -> Option<FillTotals> {
        let is_later = !last_report.filled.is_zero() && report.filled > last_report.filled;
        if !is_later || report.replace_chain.is_some() {
            return None;
        }
        self.ready().await;
        let path = "/v2/account/activities/FILL?direction=desc&page_size=100";
        let trades = self.request(Method::GET, path, None).await.ok()?;
        Some(sum_fills_after(&trades, &report.id, last_report.filled))
    }

    /// Builds the report of an order, including its chain of replacements and its exits.
    async fn report_with_legs(
        &self,
        found: Value,
        last_report: Option<&OrderReport>,
    ) -> Result<OrderReport, BrokerError> {
        let (found, mut full_report) = self.follow_replacements(found, last_report).await?;
        let known = last_report
            .map(|last_report| &last_report.legs[..])
            .unwrap_or_default();
        for leg in active_legs(&found) {
            let last_report = known.iter().find(|known| leg["id"] == json!(known.id));
            full_report
                .legs
                .push(self.follow_replacements(leg.clone(), last_report).await?.1);
        }
        Ok(full_report)
    }

    /// Follows a chain of replacements to its last order. The returned report includes the fills of
    /// the whole chain.
    async fn follow_replacements(
        &self,
        mut found: Value,
        last_report: Option<&OrderReport>,
    ) -> Result<(Value, OrderReport), BrokerError> {
        let mut report = parse_report(&found)?;
        let known = last_report.filter(|last_report| last_report.id == report.id);
        let known = known.and_then(|last_report| last_report.replace_chain.as_ref());
        let mut earlier = match known {
            Some(known) => FillTotals {
                quantity: known.filled,
                cost: known.cost,
            },
            None => self.predecessor_fills(&found).await?,
        };
        // Until its status is `replaced`, the old order can still fill.
        while found["status"] == "replaced"
            && let Some(next) = found["replaced_by"].as_str()
        {
            earlier = earlier + report.fills();
            self.ready().await;
            found = self.get_order(next).await?;
            report = self::parse_report(&found)?;
        }
        if found["replaces"].is_string() {
            report.replace_chain = Some(replace_chain(&found, earlier).into());
            let FillTotals { quantity, cost } = earlier + report.fills();
            (report.filled, report.cost) = (quantity, cost);
        }
        Ok((found, report))
    }

    /// Returns the total fills of the orders that this order replaced.
    async fn predecessor_fills(&self, found: &Value) -> Result<FillTotals, BrokerError> {
        let mut fills = FillTotals::default();
        let mut previous_id = found["replaces"].as_str().map(str::to_owned);
        while let Some(id) = previous_id {
            self.ready().await;
            let found = self.get_order(&id).await?;
            fills = fills + parse_report(&found)?.fills();
            previous_id = found["replaces"].as_str().map(str::to_owned);
        }
        Ok(fills)
    }
}

#[async_trait]
impl Broker for Alpaca {
    async fn ready(&self) {
        self.rate_limiter.ready().await;
    }

    fn rate_limited_for(&self) -> Option<Duration> {
        self.rate_limiter.paused_for()
    }

    /// Alpaca's documentation: «if the existing open order is filled before the replacing order
    /// reaches the execution venue, the replacing order is rejected». Users report that a partly
    /// filled order is replaced by one for the full quantity, so only unfilled orders are modified.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        let Some(last_report) = &order.last_report else {
            return Err(BrokerError::Rejected(
                "the broker has not confirmed the order yet".into(),
            ));
        };
        let mut body = json!({});
        for (name, value) in [("limit_price", kind.limit()), ("stop_price", kind.stop())] {
            if let Some(value) = value {
                body[name] = json!(value);
            }
        }
        let path = format!("/v2/orders/{}", last_report.id);
        let next = self.request(Method::PATCH, &path, Some(body)).await?;
        match next["id"].as_str() {
            Some(id) if id != last_report.id => Ok(()),
            _ => Err(BrokerError::Rejected(
                "the broker did not replace the order".into(),
            )),
        }
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let request = &order.request;
        let mut body = json!({
            "client_order_id": order.client_id(),
            "symbol": request.symbol,
            "qty": order.quantity(),
            "side": request.side.name(),
            "type": request.kind.name(),
            "limit_price": request.kind.limit(),
            "stop_price": request.kind.stop(),
            "time_in_force": request.time_in_force.name(),
        });
        if let Some(BracketExits {
            take_profit,
            stop_loss,
        }) = request.exits
        {
            body["order_class"] = json!("bracket");
            body["take_profit"] = json!({ "limit_price": take_profit.limit() });
            body["stop_loss"] =
                json!({"stop_price": stop_loss.stop(), "limit_price": stop_loss.limit()});
        }
        match request.kind.trail() {
            Some(TrailOffset::Amount(amount)) => body["trail_price"] = json!(amount),
            Some(TrailOffset::Percent(percent)) => body["trail_percent"] = json!(percent),
            None => {}
        }
        if let Some(loss) = request.oco_stop {
            body["order_class"] = json!("oco");
            body["take_profit"] = json!({ "limit_price": request.kind.limit() });
            body["stop_loss"] = json!({"stop_price": loss.stop(), "limit_price": loss.limit()});
        }
        let accepted = self.request(Method::POST, "/v2/orders", Some(body)).await?;
        self.report_with_legs(accepted, None).await
    }

    async fn poll_order(
        &self,
        order: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        if let Some(last_report) = &order.last_report {
            return match self.get_order(&last_report.id).await? {
                Value::Null => Ok(None),
                found => {
                    let report = self.report_with_legs(found, Some(last_report)).await?;
                    let part = self.fills_since(&report, last_report).await;
                    Ok(Some(OrderReport {
                        new_fills: part,
                        ..report
                    }))
                }
            };
        }
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("client_order_id", &order.client_id())
            .finish();
        let path = format!("/v2/orders:by_client_order_id?{query}");
        let mut found = self.request(Method::GET, &path, None).await?;
        if found.is_null() {
            return Ok(None);
        }
        if !matches_order(&found, order) {
            return Err(BrokerError::DuplicateClientId);
        }
        if order.has_exits()
            && let Some(id) = found["id"].as_str()
        {
            // Exits are included only when the order is fetched by broker id.
            self.ready().await;
            found = self.get_order(id).await?;
        }
        self.report_with_legs(found, None).await.map(Some)
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("/v2/orders/{id}");
        self.request(Method::DELETE, &path, None).await.map(drop)
    }

    async fn positions(&self) -> Result<Vec<Position>, BrokerError> {
        self.ready().await;
        let positions = self.request(Method::GET, "/v2/positions", None).await?;
        let missing = || {
            BrokerError::Indeterminate(
                "invalid broker response: expected a list of positions".into(),
            )
        };
        let positions = positions.as_array().ok_or_else(missing)?;
        Ok(positions.iter().map(parse_position).collect())
    }

    async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        self.ready().await;
        let account = self.request(Method::GET, "/v2/account", None).await?;
        let positions = self.positions().await?;
        let number = account["account_number"].as_str();
        let missing = || {
            BrokerError::Indeterminate(
                "invalid broker response: expected an account; check `url`".into(),
            )
        };
        let number = number.ok_or_else(missing)?;
        let total_value = decimal_or_zero(&account["equity"]);
        let equities =
            parse_decimal(&account["equity"]).zip(parse_decimal(&account["last_equity"]));
        let day_change = equities.map(|(now, previous_id)| now - previous_id);
        Ok(AccountSnapshot {
            account_number: number.to_owned(),
            // Alpaca's paper account numbers start with `PA`.
            is_live: !number.starts_with("PA"),
            is_simulated: self.is_simulated.load(Relaxed),
            cash: decimal_or_zero(&account["cash"]),
            buying_power: parse_decimal(&account["buying_power"]),
            total_value,
            day_change: day_change.unwrap_or_default(),
            lacks_day_change: day_change.is_none(),
            positions,
            ..AccountSnapshot::default()
        })
    }

    async fn restriction(&self) -> Result<Option<String>, BrokerError> {
        self.ready().await;
        let account = self.request(Method::GET, "/v2/account", None).await?;
        Ok(parse_restriction(&account))
    }

    async fn last_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.ready().await;
        self.fetch_last_price(symbol).await
    }

    async fn net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        self.net_deposits(timestamp::now_ms()).await
    }

    async fn market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        self.ready().await;
        self.fetch_market_hours().await
    }

    async fn fills(&self, since_ms: u64, page: Option<&str>) -> Result<FillPage, BrokerError> {
        self.fill_page(since_ms, page).await
    }

    async fn charges(&self, since: u64) -> Result<Vec<Charge>, BrokerError> {
        self.fetch_charges(since).await
    }

    fn charges_by_day(&self) -> bool {
        true
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        self.request(Method::GET, "/v2/clock", None).await.map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        self.ready().await;
        let path = match is_open {
            true => "/v2/orders?status=open&limit=500".to_owned(),
            false => {
                let since =
                    timestamp::format_rfc3339(OffsetDateTime::now_utc() - CLOSED_ORDERS_WINDOW);
                format!("/v2/orders?status=closed&limit=500&after={since}")
            }
        };
        let found = self.request(Method::GET, &path, None).await?;
        found
            .as_array()
            .into_iter()
            .flatten()
            .map(parse_listed_order)
            .collect()
    }

    async fn stream_updates(&self, on_update: &UpdateCallback<'_>) -> Result<(), BrokerError> {
        self.ready().await;
        let mut stream = self
            .client
            .connect_websocket(&format!("{}/stream", self.url), None)
            .await?;
        let login = match &self.auth {
            Auth::Key(Credentials { key, secret }) => {
                json!({"action": "auth", "key": key, "secret": secret})
            }
            Auth::OAuth(login) => {
                json!({"action": "authenticate", "data": {"oauth_token": login.token()?}})
            }
        };
        let listen = json!({"action": "listen", "data": {"streams": ["trade_updates"]}});
        for payload in [login, listen] {
            stream.send(Message::text(payload.to_string())).await?;
        }
        let mut ping_sent = false;
        loop {
            let message = match timeout(STREAM_IDLE_TIMEOUT, stream.next()).await {
                Ok(Some(message)) => message?,
                Err(_) if !ping_sent => {
                    ping_sent = true;
                    stream.send(Message::Ping(Bytes::new())).await?;
                    continue;
                }
                Ok(None) | Err(_) => return Ok(()),
            };
            ping_sent = false;
            let payload: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            match payload["stream"].as_str() {
                // Updates from before the subscription are not replayed.
                Some("listening") => on_update(None),
                Some("authorization") if payload["data"]["status"] == "unauthorized" => {
                    return Err(BrokerError::Unauthorized(
                        "the stream is not authorized".into(),
                    ));
                }
                Some("trade_updates") => {
                    let order = &payload["data"]["order"];
                    let text = |name: &str| order[name].as_str().unwrap_or_default();
                    on_update(Some(StreamUpdate {
                        client_id: text("client_order_id"),
                        broker_id: text("id"),
                    }));
                }
                _ => {}
            }
        }
    }
}
