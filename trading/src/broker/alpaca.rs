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
    active_exit_legs, build_replacement_chain_totals, matches_sent_order, parse_listed_order,
    parse_order_report, parse_position, parse_response, parse_trading_restriction,
    sum_fills_after_first_shares,
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, OrderUpdateCallback, Position,
    SIMULATED_EXCHANGE_HEADER, logins::BrokerLogin, parse_decimal, parse_decimal_or_zero,
    rate_limit::RequestRateLimiter,
};
use crate::{
    client::HttpClient,
    fees::BrokerCharge,
    fill::FillPage,
    hours::MarketHours,
    order::{FillTotals, ListedOrder, Order, OrderReport, OrderStreamUpdate},
    order_types::{BracketExits, OrderType, TrailingStopOffset},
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
const CLOSED_ORDERS_LOOKBACK: Duration = Duration::from_secs(24 * 3_600);

/// Authentication method for Alpaca requests.
pub(crate) enum AlpacaAuth {
    ApiKey(Credentials),
    OAuth(Arc<BrokerLogin>),
}

pub(crate) struct AlpacaBroker {
    client: HttpClient,
    base_url: String,
    auth: AlpacaAuth,
    rate_limiter: RequestRateLimiter,
    /// Whether the server is the simulated exchange.
    is_simulated: AtomicBool,
}

impl AlpacaBroker {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(client: HttpClient, url: &str, auth: AlpacaAuth, rate: NonZeroU32) -> Self {
        Self {
            client,
            base_url: url.trim_end_matches('/').to_owned(),
            auth,
            rate_limiter: RequestRateLimiter::new(rate, Duration::from_secs(60)),
            is_simulated: AtomicBool::new(false),
        }
    }

    async fn send_request(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, BrokerError> {
        self.send_request_to_host(&self.base_url, method, path, body)
            .await
    }

    async fn send_request_to_host(
        &self,
        url: &str,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, BrokerError> {
        let full = format!("{url}{path}");
        let bearer;
        let login = match &self.auth {
            AlpacaAuth::ApiKey(Credentials { key, secret }) => {
                vec![
                    ("APCA-API-KEY-ID", &**key),
                    ("APCA-API-SECRET-KEY", &**secret),
                ]
            }
            AlpacaAuth::OAuth(login) => {
                bearer = format!("Bearer {}", login.token()?);
                vec![("Authorization", &*bearer)]
            }
        };
        let response = self
            .client
            .send_json(method, &full, &login, body.as_ref())
            .await?;
        self.is_simulated.store(
            response.headers.contains_key(SIMULATED_EXCHANGE_HEADER),
            Relaxed,
        );
        let response = parse_response(&response);
        match (&response, &self.auth) {
            // Market data has its own rate limit and OAuth scope.
            _ if url != self.base_url => {}
            (Err(BrokerError::RateLimited(delay)), _) => self.rate_limiter.pause_requests(*delay),
            (Err(BrokerError::Unauthorized(reason)), AlpacaAuth::OAuth(login)) => {
                return Err(login.mark_token_revoked(reason));
            }
            (Ok(_), AlpacaAuth::OAuth(login)) => login.mark_token_valid(),
            _ => {}
        }
        response
    }

    async fn fetch_order_json(&self, id: &str) -> Result<Value, BrokerError> {
        let path = format!("/v2/orders/{id}?nested=true");
        self.send_request(Method::GET, &path, None).await
    }

    /// Sums an order's executions since the last report. The rounded average price is too coarse to
    /// price a partial fill.
    async fn fetch_fills_since_report(
        &self,
        report: &OrderReport,
        last_report: &OrderReport,
    ) -> Option<FillTotals> {
        let is_later = !last_report.filled_quantity.is_zero()
            && report.filled_quantity > last_report.filled_quantity;
        if !is_later || report.replace_chain.is_some() {
            return None;
        }
        self.wait_for_rate_limit().await;
        let path = "/v2/account/activities/FILL?direction=desc&page_size=100";
        let trades = self.send_request(Method::GET, path, None).await.ok()?;
        Some(sum_fills_after_first_shares(
            &trades,
            &report.id,
            last_report.filled_quantity,
        ))
    }

    /// Builds the report of an order, including its chain of replacements and its exits.
    async fn build_report_with_legs(
        &self,
        found: Value,
        last_report: Option<&OrderReport>,
    ) -> Result<OrderReport, BrokerError> {
        let (found, mut full_report) = self.fetch_latest_replacement(found, last_report).await?;
        let known = last_report
            .map(|last_report| &last_report.exit_legs[..])
            .unwrap_or_default();
        for leg in active_exit_legs(&found) {
            let last_report = known.iter().find(|known| leg["id"] == json!(known.id));
            full_report.exit_legs.push(
                self.fetch_latest_replacement(leg.clone(), last_report)
                    .await?
                    .1,
            );
        }
        Ok(full_report)
    }

    /// Follows a chain of replacements to its last order. The returned report includes the fills of
    /// the whole chain.
    async fn fetch_latest_replacement(
        &self,
        mut found: Value,
        last_report: Option<&OrderReport>,
    ) -> Result<(Value, OrderReport), BrokerError> {
        let mut report = parse_order_report(&found)?;
        let known = last_report.filter(|last_report| last_report.id == report.id);
        let known = known.and_then(|last_report| last_report.replace_chain.as_ref());
        let mut earlier = match known {
            Some(known) => FillTotals {
                quantity: known.predecessor_filled_quantity,
                cost: known.predecessor_fill_cost,
            },
            None => self.fetch_replaced_order_fills(&found).await?,
        };
        // Until its status is `replaced`, the old order can still fill.
        while found["status"] == "replaced"
            && let Some(next) = found["replaced_by"].as_str()
        {
            earlier = earlier + report.fill_totals();
            self.wait_for_rate_limit().await;
            found = self.fetch_order_json(next).await?;
            report = self::parse_order_report(&found)?;
        }
        if found["replaces"].is_string() {
            report.replace_chain = Some(build_replacement_chain_totals(&found, earlier).into());
            let FillTotals { quantity, cost } = earlier + report.fill_totals();
            (report.filled_quantity, report.filled_cost) = (quantity, cost);
        }
        Ok((found, report))
    }

    /// Returns the total fills of the orders that this order replaced.
    async fn fetch_replaced_order_fills(&self, found: &Value) -> Result<FillTotals, BrokerError> {
        let mut fills = FillTotals::default();
        let mut previous_id = found["replaces"].as_str().map(str::to_owned);
        while let Some(id) = previous_id {
            self.wait_for_rate_limit().await;
            let found = self.fetch_order_json(&id).await?;
            fills = fills + parse_order_report(&found)?.fill_totals();
            previous_id = found["replaces"].as_str().map(str::to_owned);
        }
        Ok(fills)
    }
}

#[async_trait]
impl Broker for AlpacaBroker {
    async fn wait_for_rate_limit(&self) {
        self.rate_limiter.wait_for_permit().await;
    }

    fn rate_limit_pause_remaining(&self) -> Option<Duration> {
        self.rate_limiter.remaining_pause()
    }

    /// Modifies an order by replacing it, which is safe according to Alpaca's documentation: «if
    /// the existing open order is filled before the replacing order reaches the execution venue,
    /// the replacing order is rejected». Users report that a partly filled order is replaced by one
    /// for the full quantity, so only unfilled orders are modified.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        let Some(last_report) = &order.last_broker_report else {
            return Err(BrokerError::Rejected(
                "the broker has not confirmed the order yet".into(),
            ));
        };
        let mut body = json!({});
        for (name, value) in [
            ("limit_price", kind.limit_price()),
            ("stop_price", kind.stop_price()),
        ] {
            if let Some(value) = value {
                body[name] = json!(value);
            }
        }
        let path = format!("/v2/orders/{}", last_report.id);
        let next = self.send_request(Method::PATCH, &path, Some(body)).await?;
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
            "type": request.order_type.name(),
            "limit_price": request.order_type.limit_price(),
            "stop_price": request.order_type.stop_price(),
            "time_in_force": request.time_in_force.name(),
        });
        if let Some(BracketExits {
            take_profit,
            stop_loss,
        }) = request.bracket_exits
        {
            body["order_class"] = json!("bracket");
            body["take_profit"] = json!({ "limit_price": take_profit.limit_price() });
            body["stop_loss"] = json!({"stop_price": stop_loss.stop_price(), "limit_price": stop_loss.limit_price()});
        }
        match request.order_type.trail_offset() {
            Some(TrailingStopOffset::Amount(amount)) => body["trail_price"] = json!(amount),
            Some(TrailingStopOffset::Percent(percent)) => body["trail_percent"] = json!(percent),
            None => {}
        }
        if let Some(loss) = request.oco_stop {
            body["order_class"] = json!("oco");
            body["take_profit"] = json!({ "limit_price": request.order_type.limit_price() });
            body["stop_loss"] =
                json!({"stop_price": loss.stop_price(), "limit_price": loss.limit_price()});
        }
        let accepted = self
            .send_request(Method::POST, "/v2/orders", Some(body))
            .await?;
        self.build_report_with_legs(accepted, None).await
    }

    async fn poll_order(
        &self,
        order: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        if let Some(last_report) = &order.last_broker_report {
            return match self.fetch_order_json(&last_report.id).await? {
                Value::Null => Ok(None),
                found => {
                    let report = self
                        .build_report_with_legs(found, Some(last_report))
                        .await?;
                    let part = self.fetch_fills_since_report(&report, last_report).await;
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
        let mut found = self.send_request(Method::GET, &path, None).await?;
        if found.is_null() {
            return Ok(None);
        }
        if !matches_sent_order(&found, order) {
            return Err(BrokerError::DuplicateClientId);
        }
        if order.has_exit_legs()
            && let Some(id) = found["id"].as_str()
        {
            // Exits are included only when the order is fetched by broker id.
            self.wait_for_rate_limit().await;
            found = self.fetch_order_json(id).await?;
        }
        self.build_report_with_legs(found, None).await.map(Some)
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("/v2/orders/{id}");
        self.send_request(Method::DELETE, &path, None)
            .await
            .map(drop)
    }

    async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        self.wait_for_rate_limit().await;
        let positions = self
            .send_request(Method::GET, "/v2/positions", None)
            .await?;
        let missing = || {
            BrokerError::OutcomeUnknown(
                "invalid broker response: expected a list of positions".into(),
            )
        };
        let positions = positions.as_array().ok_or_else(missing)?;
        Ok(positions.iter().map(parse_position).collect())
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        self.wait_for_rate_limit().await;
        let account = self.send_request(Method::GET, "/v2/account", None).await?;
        let positions = self.fetch_positions().await?;
        let number = account["account_number"].as_str();
        let missing = || {
            BrokerError::OutcomeUnknown(
                "invalid broker response: expected an account; check `url`".into(),
            )
        };
        let number = number.ok_or_else(missing)?;
        let total_value = parse_decimal_or_zero(&account["equity"]);
        let equities =
            parse_decimal(&account["equity"]).zip(parse_decimal(&account["last_equity"]));
        let day_change = equities.map(|(now, previous_id)| now - previous_id);
        Ok(AccountSnapshot {
            account_number: number.to_owned(),
            // Alpaca's paper account numbers start with `PA`.
            is_live: !number.starts_with("PA"),
            is_simulated: self.is_simulated.load(Relaxed),
            cash: parse_decimal(&account["cash"]),
            buying_power: parse_decimal(&account["buying_power"]),
            total_value: Some(total_value),
            daily_pnl: day_change,
            positions,
            ..AccountSnapshot::default()
        })
    }

    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        self.wait_for_rate_limit().await;
        let account = self.send_request(Method::GET, "/v2/account", None).await?;
        Ok(parse_trading_restriction(&account))
    }

    async fn fetch_last_stock_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.wait_for_rate_limit().await;
        self.fetch_last_price(symbol).await
    }

    async fn fetch_net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        self.fetch_net_deposits(timestamp::now_ms()).await
    }

    async fn fetch_current_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        self.wait_for_rate_limit().await;
        self.fetch_market_hours().await
    }

    async fn fetch_fill_page(
        &self,
        since_ms: u64,
        page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        self.fetch_fill_activities_page(since_ms, page).await
    }

    async fn fetch_charges_since(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        self.fetch_charges(since).await
    }

    fn charges_fees_per_day(&self) -> bool {
        true
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        self.send_request(Method::GET, "/v2/clock", None)
            .await
            .map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        self.wait_for_rate_limit().await;
        let path = match is_open {
            true => "/v2/orders?status=open&limit=500".to_owned(),
            false => {
                let since =
                    timestamp::format_rfc3339(OffsetDateTime::now_utc() - CLOSED_ORDERS_LOOKBACK);
                format!("/v2/orders?status=closed&limit=500&after={since}")
            }
        };
        let found = self.send_request(Method::GET, &path, None).await?;
        found
            .as_array()
            .into_iter()
            .flatten()
            .map(parse_listed_order)
            .collect()
    }

    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        self.wait_for_rate_limit().await;
        let mut stream = self
            .client
            .connect_websocket(&format!("{}/stream", self.base_url), None)
            .await?;
        let login = match &self.auth {
            AlpacaAuth::ApiKey(Credentials { key, secret }) => {
                json!({"action": "auth", "key": key, "secret": secret})
            }
            AlpacaAuth::OAuth(login) => {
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
                    on_update(Some(OrderStreamUpdate {
                        client_id: text("client_order_id"),
                        broker_order_id: text("id"),
                    }));
                }
                _ => {}
            }
        }
    }
}
