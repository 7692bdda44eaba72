//! Client for Schwab's Trader API. Schwab has no client order ids, so a sent order is found again
//! by its terms.
//!
//! | module | purpose |
//! |---|---|
//! | `api_client` | HTTP requests and access tokens |
//! | `tickets` | PURE: request bodies of orders |
//! | `parse` | PURE: parses responses |
//! | `search` | PURE: finds a sent order among the broker's orders |
//! | `seen_orders` | tracks which orders existed before a send |
//! | `groups` | PURE: order groups and their replacements |
//! | `replacements` | replaces orders and follows replaced ones |
//! | `stream` | account activity stream |
//! | `fills`, `fees` | executions and their fees |

use std::{collections::HashSet, num::NonZeroU32, sync::Arc, time::Duration};

use async_trait::async_trait;
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::Value;
use tokio::sync::OnceCell;

use self::{
    api_client::{SchwabClient, into_unsent},
    parse::{
        flatten_orders, order_id, parse_account, parse_listed_group, parse_report,
        parse_restriction,
    },
    replacements::order_id_from_location,
    search::{MAX_CLOCK_SKEW_MS, OrderSearch, is_same_trade, matches_order},
    seen_orders::SeenOrders,
    tickets::order_body,
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, UpdateCallback, logins::BrokerLogin,
    rate_limit::RequestLimiter, select_account,
};
use crate::{
    client::{ClientResponse, HttpClient},
    fees::Charge,
    fill::FillPage,
    hours::MarketHours,
    order::{BrokerStatus, ListedOrder, Order, OrderReport},
    order_types::OrderType,
    timestamp,
};

mod api_client;
mod fees;
mod fills;
mod groups;
mod market;
mod parse;
mod replacements;
mod search;
mod seen_orders;
mod stream;
mod tickets;
mod transfers;

pub(crate) use api_client::{fetch_account_numbers, request_tokens};
pub(crate) use tickets::schwab_duration;

/// Longest time for which an order can stay open.
const MAX_ORDER_LIFETIME: Duration = Duration::from_secs(180 * 24 * 3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

pub(crate) struct Schwab {
    client: SchwabClient,
    /// Account number from the settings, if any.
    pub(crate) selected_account: Option<String>,
    /// Hash that identifies the account in request paths.
    account_hash: OnceCell<String>,
    seen_orders: SeenOrders,
}

impl Schwab {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(
        client: HttpClient,
        url: &str,
        credentials: Credentials,
        login: Arc<BrokerLogin>,
        rate: NonZeroU32,
    ) -> Self {
        let limit = RequestLimiter::new(rate, Duration::from_secs(60));
        Self {
            client: SchwabClient::new(client, url, credentials, login, limit),
            selected_account: None,
            account_hash: OnceCell::new(),
            seen_orders: SeenOrders::default(),
        }
    }

    /// Returns the account's request path.
    async fn account_path(&self) -> Result<String, BrokerError> {
        let found = self.account_hash.get_or_try_init(async || {
            let all = self.client.account_numbers().await?;
            self.ready().await;
            let numbers: Vec<String> = all.iter().map(|(number, _)| number.clone()).collect();
            // Fall back to the previously confirmed account, or the one that the user selected.
            let selected = self
                .selected_account
                .clone()
                .or_else(|| self.client.login.account_number());
            let selected = select_account(&numbers, selected.as_deref())?;
            let found = all.iter().find(|(number, _)| number == selected);
            let found = found.map(|(_, hash)| hash.clone());
            found.ok_or_else(|| {
                BrokerError::Indeterminate("the broker login has no accounts".into())
            })
        });
        Ok(format!("/trader/v1/accounts/{}", found.await?))
    }

    /// Fetches an order by broker id. Returns `None` if Schwab reports that it does not exist.
    async fn get_order(&self, number: &str) -> Result<Option<Value>, BrokerError> {
        let path = format!("{}/orders/{number}", self.account_path().await?);
        match self.client.get_json(&path).await {
            Ok(found) => {
                self.seen_orders
                    .record_listed(flatten_orders(&found).into_iter().filter_map(order_id));
                Ok(Some(found))
            }
            Err(BrokerError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fetches the orders entered since `from`, by the broker's clock.
    async fn orders_since(&self, from: u64) -> Result<Vec<Value>, BrokerError> {
        let (from, to) = (
            format_query_time(from),
            format_query_time(self.client.clock.now() + MAX_CLOCK_SKEW_MS),
        );
        let account = self.account_path().await?;
        let path = format!("{account}/orders?fromEnteredTime={from}&toEnteredTime={to}");
        let found = self.client.get_json(&path).await?;
        Ok(found.as_array().cloned().unwrap_or_default())
    }

    /// Fetches all orders entered within the last `max_age`.
    async fn recent_orders(&self, max_age: Duration) -> Result<Vec<Value>, BrokerError> {
        let max_age = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let found = self.orders_since(self.client.clock.now().saturating_sub(max_age));
        let found = found.await?;
        let ids = found.iter().flat_map(flatten_orders).filter_map(order_id);
        self.seen_orders.record_full_listing(ids);
        Ok(found)
    }

    /// Searches for a sent order by its terms.
    async fn search_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let sent_at = self.client.clock.to_broker_time(order.sent_at);
        let found = self
            .orders_since(sent_at.saturating_sub(MAX_CLOCK_SKEW_MS))
            .await?;
        let search = OrderSearch {
            order,
            claimed,
            sent_at,
            now: self.client.clock.now(),
        };
        let it = search.find_in(&found, &self.seen_orders.baseline_for(&order.client_id()))?;
        it.map(parse_report).transpose()
    }

    /// Finds the order that Schwab has just accepted. The response may name another order that
    /// triggered at that moment, or none if it filled immediately (both were reported for the API
    /// that Schwab took over).
    async fn find_accepted_order(
        &self,
        order: &Order,
        response: &ClientResponse,
    ) -> Result<Option<OrderReport>, BrokerError> {
        // An order that existed before the send cannot be this one.
        let before = |number: &String| {
            self.seen_orders
                .baseline_for(&order.client_id())
                .was_listed_before(number)
        };
        let number = order_id_from_location(response).filter(|number| !before(number));
        let mut similar = None;
        if let Some(number) = number
            && let Some(found) = self.get_order(&number).await?
        {
            if matches_order(&found, order) {
                return parse_report(&found).map(Some);
            }
            similar = Some(found).filter(|found| is_same_trade(found, order));
        }
        match self.search_order(order, &HashSet::new()).await? {
            Some(report) => Ok(Some(report)),
            // The broker changed the order's terms on acceptance.
            None => similar.as_ref().map(parse_report).transpose(),
        }
    }
}

/// Formats a Unix time in ms for a query string.
fn format_query_time(ms: u64) -> String {
    let text = timestamp::format_rfc3339(timestamp::from_ms(ms / 1_000 * 1_000));
    // Schwab requires milliseconds.
    text.replace('Z', ".000Z")
}

#[async_trait]
impl Broker for Schwab {
    fn has_idempotent_orders(&self) -> bool {
        false
    }

    fn allows_short_sales(&self) -> bool {
        // Short sales need a separate instruction, which is never sent.
        false
    }

    async fn ready(&self) {
        self.client.rate_limiter.ready().await;
    }

    fn rate_limited_for(&self) -> Option<Duration> {
        self.client.rate_limiter.paused_for()
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let body = order_body(order).map_err(BrokerError::Rejected)?;
        let path = format!("{}/orders", self.account_path().await.map_err(into_unsent)?);
        if !self.seen_orders.has_full_listing() {
            // Needed only once; later listings keep the set current.
            self.recent_orders(DAY).await.map_err(into_unsent)?;
        }
        self.seen_orders.record_send(&order.client_id());
        let response = self
            .client
            .request(Method::POST, &path, Some(&body))
            .await?;
        // The broker has the order now, so every error must be `Indeterminate`.
        let not_visible_yet =
            || "the broker accepted the order but does not list it yet".to_owned();
        match self.find_accepted_order(order, &response).await {
            Ok(report) => report.ok_or_else(|| BrokerError::Indeterminate(not_visible_yet())),
            Err(reason) => Err(BrokerError::Indeterminate(format!(
                "{}: {reason}",
                not_visible_yet()
            ))),
        }
    }

    async fn poll_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let known = order.last_report.as_ref().map(|report| &report.id);
        match known.or(order.resolved_broker_id.as_ref()) {
            Some(number) => self.follow_replacements(order, number, claimed).await,
            None => self.search_order(order, claimed).await,
        }
    }

    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        self.replace_group(order, kind).await
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("{}/orders/{id}", self.account_path().await?);
        self.client
            .request(Method::DELETE, &path, None)
            .await
            .map(drop)
    }

    async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        self.ready().await;
        let path = format!("{}?fields=positions", self.account_path().await?);
        let response = self.client.request(Method::GET, &path, None).await?;
        parse_account(&response)
    }

    async fn restriction(&self) -> Result<Option<String>, BrokerError> {
        self.ready().await;
        let account = self.account_path().await?;
        Ok(parse_restriction(&self.client.get_json(&account).await?))
    }

    async fn last_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.ready().await;
        self.fetch_last_price(symbol).await
    }

    async fn net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        self.net_deposits().await
    }

    async fn market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        self.ready().await;
        self.fetch_market_hours().await
    }

    async fn fills(&self, since_ms: u64, page: Option<&str>) -> Result<FillPage, BrokerError> {
        self.fill_page(since_ms, page).await
    }

    /// Schwab documents no delay. This allows for the next business day after a long weekend.
    fn fill_delay_ms(&self) -> u64 {
        4 * 24 * 3_600_000
    }

    async fn charges(&self, since: u64) -> Result<Vec<Charge>, BrokerError> {
        self.fetch_charges(since).await
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        self.client.account_numbers().await.map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        self.ready().await;
        let found = self
            .recent_orders(if is_open { MAX_ORDER_LIFETIME } else { DAY })
            .await?;
        let groups = found.iter().map(parse_listed_group);
        let all = groups.collect::<Result<Vec<_>, _>>()?.concat();
        let is_match =
            |listed: &ListedOrder| (listed.report.status == BrokerStatus::Open) == is_open;
        Ok(all.into_iter().filter(is_match).collect())
    }

    async fn stream_updates(&self, on_update: &UpdateCallback<'_>) -> Result<(), BrokerError> {
        self.ready().await;
        stream::stream_updates(&self.client, &self.seen_orders, on_update).await
    }
}
