//! Client for Interactive Brokers' Web API, either through its Client Portal gateway (where a
//! person logs in) or with the trader's own OAuth credentials.
//!
//! | module | purpose |
//! |---|---|
//! | `api_client` | HTTP requests and the brokerage session |
//! | `auth` | OAuth login with a private key |
//! | `tickets` | PURE: request bodies of orders |
//! | `confirmations` | PURE: answers to the broker's confirmation prompts |
//! | `responses` | PURE: parses responses to new and modified orders |
//! | `orders` | PURE: parses the lists of orders and trades |
//! | `reconcile` | PURE: derives an order's state from those lists |
//! | `lookup` | fetches what is needed to reconcile an order |
//! | `portfolio` | PURE: parses balances and positions |
//! | `fills` | executions |
//! | `fees` | PURE: commissions |

use std::{
    collections::{HashMap, HashSet},
    num::NonZeroU32,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use futures_util::{SinkExt, StreamExt};
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, OnceCell},
    time::timeout,
};
use tokio_tungstenite::tungstenite::Message;

use self::{
    api_client::IbkrClient,
    lookup::{ListCache, is_order_id},
    orders::missing_exit_report,
    portfolio::{parse_daily_pnl, parse_ledger, parse_position},
    responses::{OrderResponse, parse_order_response},
};
use super::{
    AccountSnapshot, Broker, BrokerError, Position, SIMULATED_HEADER, UpdateCallback, parse_id,
    select_account,
};
use crate::{
    client::HttpClient,
    fees::Charge,
    fill::FillPage,
    hours::MarketHours,
    limits::RiskLimits,
    order::{ListedOrder, Order, OrderReport, StreamUpdate},
    order_types::OrderType,
    timestamp::now_ms,
};

mod api_client;
mod auth;
mod confirmations;
mod fees;
mod fills;
mod lookup;
mod market;
mod orders;
mod portfolio;
mod reconcile;
mod responses;
mod tickets;

pub(crate) use auth::IbkrCredentials;

/// Interval between keepalive ("tickle") requests, without which the session expires.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(50);
/// Maximum number of confirmation prompts for one order.
const MAX_CONFIRMATIONS: usize = 20;
/// Number of positions in a full page.
const POSITIONS_PER_PAGE: usize = 100;
/// Maximum number of pages of positions that are read.
const MAX_POSITION_PAGES: usize = 100;

pub(crate) struct Ibkr {
    client: IbkrClient,
    /// Account to trade, if the login has several.
    pub(crate) selected_account: Option<String>,
    /// The account's risk limits, which decide some confirmation prompts.
    pub(crate) limits: RiskLimits,
    /// The account number, and whether it is a paper account.
    account: OnceCell<(String, bool)>,
    /// Cache of contract ids by symbol.
    contracts: Mutex<HashMap<String, u64>>,
    list_cache: ListCache,
    /// The account's base currency.
    currency: Mutex<Option<String>>,
    /// Today's profit or loss, from the stream.
    daily_pnl: Mutex<Option<Decimal>>,
}

impl Ibkr {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(
        client: HttpClient,
        url: &str,
        credentials: Option<IbkrCredentials>,
        rate: NonZeroU32,
    ) -> Self {
        Self {
            client: IbkrClient::new(client, url, credentials, rate),
            selected_account: None,
            limits: RiskLimits::default(),
            account: OnceCell::new(),
            contracts: Mutex::default(),
            list_cache: ListCache::default(),
            currency: Mutex::default(),
            daily_pnl: Mutex::default(),
        }
    }

    async fn account(&self) -> Result<&(String, bool), BrokerError> {
        let account = self.account.get_or_try_init(async || {
            let found = self.client.accounts().await?;
            self.ready().await;
            let all = found["accounts"].as_array().into_iter().flatten();
            let all = all.filter_map(Value::as_str).map(str::to_owned);
            let all: Vec<String> = all.collect();
            let number = select_account(&all, self.selected_account.as_deref())?;
            Ok::<_, BrokerError>((number.to_owned(), found["isPaper"] == true))
        });
        let account = account.await?;
        self.client.select_account(&account.0).await?;
        Ok(account)
    }

    async fn contract_id(&self, symbol: &str) -> Result<u64, BrokerError> {
        let mut contracts = self.contracts.lock().await;
        if let Some(known) = contracts.get(symbol) {
            return Ok(*known);
        }
        // IBKR writes share classes with a space instead of a dot.
        let name = symbol.replace('.', " ");
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("symbols", &name)
            .finish();
        let found = self.client.get(&format!("/trsrv/stocks?{query}")).await?;
        self.ready().await;
        if found[&name].is_null() {
            let reason = format!("the broker returned no contract for {symbol}");
            return Err(BrokerError::Indeterminate(reason));
        }
        let number =
            tickets::find_us_contract(symbol, &found[&name]).map_err(BrokerError::Rejected)?;
        contracts.insert(symbol.to_owned(), number);
        Ok(number)
    }

    /// Returns the request path and body for placing an order.
    async fn order_path_and_body(&self, order: &Order) -> Result<(String, Value), BrokerError> {
        let account = &self.account().await?.0;
        let contract = self.contract_id(&order.request.symbol).await?;
        let body = tickets::order_body(order, account, contract).map_err(BrokerError::Rejected)?;
        Ok((format!("/iserver/account/{account}/orders"), body))
    }

    /// Submits a new or modified order and answers the confirmation prompts. Returns the accepted
    /// order and the rejection reasons of any legs.
    async fn submit(
        &self,
        path: &str,
        body: &Value,
        order: &Order,
        read: impl Fn(&Value) -> Result<OrderResponse, BrokerError> + Send + Sync,
    ) -> Result<(OrderReport, Vec<String>), BrokerError> {
        let exclusive = self.client.exclusive().await;
        let mut response = exclusive
            .post(path, body)
            .await
            .map_err(unsent_if_rejected_early)?;
        for _ in 0..MAX_CONFIRMATIONS {
            let prompt = match read(&response)? {
                OrderResponse::Rejected(reason) => return Err(BrokerError::Rejected(reason)),
                OrderResponse::Accepted(report, leg_errors) => return Ok((*report, leg_errors)),
                OrderResponse::NeedsConfirmation(prompt) => prompt,
            };
            self.ready().await;
            let path = format!("/iserver/reply/{}", prompt.id);
            let is_confirmed = prompt.should_confirm(&self.limits, order.only_closes());
            let reply = exclusive
                .post(&path, &json!({ "confirmed": is_confirmed }))
                .await;
            if !is_confirmed {
                // An unconfirmed order is not placed.
                return Err(BrokerError::Rejected(prompt.text));
            }
            response = match reply {
                // Another request invalidated the prompt, so the order can be sent again.
                Err(BrokerError::Rejected(reason)) => {
                    return Err(BrokerError::Indeterminate(reason));
                }
                reply => reply?,
            };
        }
        Err(BrokerError::Indeterminate(
            "the broker sent too many confirmation prompts".into(),
        ))
    }

    /// Fetches all position rows of the account.
    async fn fetch_positions(&self, account: &str) -> Result<Vec<Value>, BrokerError> {
        let rows = |found: Value| match found {
            Value::Array(rows) => Ok(rows),
            _ => Err(BrokerError::Indeterminate(
                "invalid broker response: expected a list of positions".into(),
            )),
        };
        let path = format!("/portfolio2/{account}/positions");
        match self.client.get(&path).await {
            // Older gateways have only the paginated endpoint.
            Err(BrokerError::Indeterminate(_)) => {}
            found => return rows(found?),
        }
        let path = format!("/portfolio/{account}/positions");
        let (invalidate_path, empty_body) = (format!("{path}/invalidate"), json!({}));
        self.ready().await;
        // The pages are cached. If invalidation fails, they are merely stale.
        drop(
            self.client
                .request(Method::POST, &invalidate_path, &empty_body)
                .await,
        );
        let mut all = vec![];
        for page in 0..MAX_POSITION_PAGES {
            self.ready().await;
            let found = rows(self.client.get(&format!("{path}/{page}")).await?)?;
            let is_last = found.len() < POSITIONS_PER_PAGE;
            all.extend(found);
            if is_last {
                return Ok(all);
            }
        }
        Err(BrokerError::Indeterminate(
            "the broker returned too many pages of positions".into(),
        ))
    }
}

#[async_trait]
impl Broker for Ibkr {
    async fn ready(&self) {
        self.client.rate_limiter.ready().await;
    }

    fn rate_limited_for(&self) -> Option<Duration> {
        self.client.rate_limiter.paused_for()
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let (path, body) = self.order_path_and_body(order).await.map_err(into_unsent)?;
        let (report, leg_errors) = self
            .submit(&path, &body, order, |response| {
                parse_order_response(response, order)
            })
            .await?;
        if leg_errors.len() > 1 {
            let legs = leg_errors
                .iter()
                .map(|reason| missing_exit_report(reason))
                .collect();
            return Ok(OrderReport { legs, ..report });
        }
        if !leg_errors.is_empty() {
            self.list_cache
                .record_leg_errors(order.client_id(), leg_errors);
        }
        Ok(report)
    }

    /// IBKR modifies the order in place and keeps its id.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        let report = order
            .last_report
            .as_ref()
            .filter(|report| is_order_id(&report.id));
        let missing =
            || BrokerError::Indeterminate("the broker has not confirmed the order yet".into());
        let id = &report.ok_or_else(missing)?.id;
        let account = &self.account().await?.0;
        let contract = self.contract_id(&order.request.symbol).await?;
        let body =
            tickets::modify_body(order, kind, account, contract).map_err(BrokerError::Rejected)?;
        let path = format!("/iserver/account/{account}/order/{id}");
        let result = self
            .submit(&path, &body, order, responses::modify_outcome)
            .await;
        self.list_cache.invalidate().await;
        result.map(drop)
    }

    async fn poll_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.find_order(order, claimed).await
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        if !is_order_id(id) {
            let reason = format!("the broker has no order {id}");
            return Err(BrokerError::Rejected(reason));
        }
        let account = &self.account().await?.0;
        let path = format!("/iserver/account/{account}/order/{id}");
        let response = self
            .client
            .request(Method::DELETE, &path, &Value::Null)
            .await?;
        match response["error"].as_str() {
            Some(reason) => Err(BrokerError::Rejected(reason.to_owned())),
            None => Ok(()),
        }
    }

    async fn positions(&self) -> Result<Vec<Position>, BrokerError> {
        self.ready().await;
        let number = &self.account().await?.0;
        if let Some(accounts) = self.client.portfolios().await? {
            let mut accounts = accounts.as_array().into_iter().flatten();
            let own = accounts.find(|account| account["accountId"] == **number);
            let currency = own.and_then(|account| account["currency"].as_str());
            *self.currency.lock().await = currency.map(str::to_owned);
        }
        self.fetch_positions(number)
            .await?
            .iter()
            .map(parse_position)
            .collect()
    }

    async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        let positions = self.positions().await?;
        let (number, is_paper) = self.account().await?;
        self.ready().await;
        let path = format!("/portfolio/{number}/ledger");
        let funds = parse_ledger(&self.client.get(&path).await?)?;
        let daily_pnl = *self.daily_pnl.lock().await;
        Ok(AccountSnapshot {
            account_number: number.clone(),
            is_live: !is_paper,
            is_simulated: self.client.is_simulated(),
            currency: funds.currency.or(self.currency.lock().await.clone()),
            day_change: daily_pnl.unwrap_or_default(),
            lacks_day_change: daily_pnl.is_none(),
            buying_power: self.buying_power(number).await,
            positions,
            ..funds
        })
    }

    async fn restriction(&self) -> Result<Option<String>, BrokerError> {
        self.ready().await;
        let path = format!("/iserver/account/{}/summary", self.account().await?.0);
        let summary = self.client.get(&path).await?;
        // "If the account is currently non-tradeable, a status message will be displayed" (Web API,
        // OpenAPI 2.28).
        let status = summary["status"]
            .as_str()
            .filter(|it| !it.trim().is_empty());
        Ok(status.map(str::to_owned))
    }

    async fn last_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.ready().await;
        self.fetch_last_price(symbol).await
    }

    async fn instrument_id(&self, symbol: &str) -> Result<Option<String>, BrokerError> {
        Ok(Some(self.contract_id(symbol).await?.to_string()))
    }

    async fn market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        self.ready().await;
        self.fetch_market_hours().await
    }

    async fn fills(&self, _: u64, _: Option<&str>) -> Result<FillPage, BrokerError> {
        let fills = self.recent_fills().await?;
        Ok(FillPage { fills, next: None })
    }

    /// Covers the whole seven-day list, because an empty response proves nothing.
    fn fill_delay_ms(&self) -> u64 {
        7 * 24 * 3_600_000
    }

    async fn charges(&self, _: u64) -> Result<Vec<Charge>, BrokerError> {
        let account = &self.account().await?.0;
        // IBKR lists only the last seven days.
        fees::parse_charges(&self.trades().await?, account, now_ms())
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        let path = format!("/portfolio/{}/positions/0", self.account().await?.0);
        self.client.get(&path).await.map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        let all = self
            .orders(|orders| orders.is_complete)
            .await?
            .to_listed_orders()?;
        let is_match = |listed: &ListedOrder| listed.report.is_open() == is_open;
        Ok(all.into_iter().filter(is_match).collect())
    }

    async fn stream_updates(&self, on_update: &UpdateCallback<'_>) -> Result<(), BrokerError> {
        self.ready().await;
        let mut stream = self.client.open_stream().await?;
        for topic in ["sor+{}", "spl+{}"] {
            stream.send(Message::text(topic)).await?;
        }
        let account = &self.account().await?.0;
        // Updates from before the subscription are not replayed.
        on_update(None);
        let mut last_keepalive = Instant::now();
        loop {
            let message = match timeout(KEEPALIVE_INTERVAL, stream.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(message)) => Some(message?),
                Err(_) => None,
            };
            if last_keepalive.elapsed() >= KEEPALIVE_INTERVAL {
                last_keepalive = Instant::now();
                stream.send(Message::text("tic")).await?;
                self.ready().await;
                self.client.tickle().await?;
            }
            let Some(message) = message else { continue };
            let payload: Value = serde_json::from_slice(&message.into_data()).unwrap_or_default();
            match payload["topic"].as_str() {
                Some("sts") if payload["args"]["authenticated"] == false => {
                    return Err(BrokerError::Indeterminate("the session has ended".into()));
                }
                Some("sor") => {
                    for order in payload["args"].as_array().into_iter().flatten() {
                        // Most updates contain nothing but these ids.
                        let id = parse_id(&order["orderId"]).unwrap_or_default();
                        let client_id = order["order_ref"].as_str().unwrap_or_default();
                        on_update(Some(StreamUpdate {
                            client_id,
                            broker_id: &id,
                        }));
                    }
                }
                Some("spl") => {
                    if let Some(daily_pnl) = parse_daily_pnl(account, &payload["args"]) {
                        *self.daily_pnl.lock().await = Some(daily_pnl);
                    }
                }
                _ => {}
            }
        }
    }
}

/// Maps an error that occurred before the order was sent to `Unsent`. Rejections and errors that
/// need a person are kept.
fn into_unsent(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::Rejected(_) | BrokerError::ActionRequired { .. } => error,
        other => BrokerError::Unsent(other.to_string()),
    }
}

/// Maps rate-limit and authentication errors to `Unsent`, since the broker did not process the
/// request.
fn unsent_if_rejected_early(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::RateLimited(_) | BrokerError::Unauthorized(_) => {
            BrokerError::Unsent(error.to_string())
        }
        other => other,
    }
}
