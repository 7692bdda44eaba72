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
    api_client::{SchwabClient, into_not_sent_error},
    parse::{
        flatten_without_oco_containers, parse_account, parse_listed_order_group, parse_order_id,
        parse_order_report, parse_trading_restriction,
    },
    replacements::order_id_from_location_header,
    search::{
        MAX_CLOCK_SKEW_MS, SentOrderSearch, has_same_symbol_side_and_quantity, matches_sent_order,
    },
    seen_orders::SeenOrders,
    tickets::build_order_body,
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, OrderUpdateCallback, logins::BrokerLogin,
    rate_limit::RequestRateLimiter, select_account,
};
use crate::{
    client::{ClientResponse, HttpClient},
    fees::BrokerCharge,
    fill::FillPage,
    hours::MarketHours,
    order::{BrokerOrderStatus, ListedOrder, Order, OrderReport},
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
pub(crate) use tickets::time_in_force_to_schwab;

/// Longest time for which an order can stay open.
const MAX_ORDER_LIFETIME: Duration = Duration::from_secs(180 * 24 * 3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

pub(crate) struct SchwabBroker {
    client: SchwabClient,
    /// Account number from the settings, if any.
    pub(crate) configured_account_number: Option<String>,
    /// Hash that identifies the account in request paths.
    account_hash: OnceCell<String>,
    seen_orders: SeenOrders,
}

impl SchwabBroker {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(
        client: HttpClient,
        url: &str,
        credentials: Credentials,
        login: Arc<BrokerLogin>,
        rate: NonZeroU32,
    ) -> Self {
        let limit = RequestRateLimiter::new(rate, Duration::from_secs(60));
        Self {
            client: SchwabClient::new(client, url, credentials, login, limit),
            configured_account_number: None,
            account_hash: OnceCell::new(),
            seen_orders: SeenOrders::default(),
        }
    }

    /// Returns the account's request path.
    async fn resolve_account_path(&self) -> Result<String, BrokerError> {
        let found = self.account_hash.get_or_try_init(async || {
            let all = self.client.fetch_account_numbers_and_hashes().await?;
            self.wait_for_rate_limit().await;
            let numbers: Vec<String> = all.iter().map(|(number, _)| number.clone()).collect();
            // Fall back to the previously confirmed account, or the one that the user selected.
            let selected = self
                .configured_account_number
                .clone()
                .or_else(|| self.client.login.account_number());
            let selected = select_account(&numbers, selected.as_deref())?;
            let found = all.iter().find(|(number, _)| number == selected);
            let found = found.map(|(_, hash)| hash.clone());
            found.ok_or_else(|| {
                BrokerError::OutcomeUnknown("the broker login has no accounts".into())
            })
        });
        Ok(format!("/trader/v1/accounts/{}", found.await?))
    }

    /// Fetches an order by broker id. Returns `None` if Schwab reports that it does not exist.
    async fn fetch_order_json(&self, number: &str) -> Result<Option<Value>, BrokerError> {
        let path = format!("{}/orders/{number}", self.resolve_account_path().await?);
        match self.client.get_json(&path).await {
            Ok(found) => {
                self.seen_orders.record_listed_orders(
                    flatten_without_oco_containers(&found)
                        .into_iter()
                        .filter_map(parse_order_id),
                );
                Ok(Some(found))
            }
            Err(BrokerError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fetches the orders entered since `from`, by the broker's clock.
    async fn fetch_orders_since(&self, from: u64) -> Result<Vec<Value>, BrokerError> {
        let (from, to) = (
            format_query_time(from),
            format_query_time(self.client.broker_clock.now_ms() + MAX_CLOCK_SKEW_MS),
        );
        let account = self.resolve_account_path().await?;
        let path = format!("{account}/orders?fromEnteredTime={from}&toEnteredTime={to}");
        let found = self.client.get_json(&path).await?;
        Ok(found.as_array().cloned().unwrap_or_default())
    }

    /// Fetches all orders entered within the last `max_age`.
    async fn fetch_recent_orders(&self, max_age: Duration) -> Result<Vec<Value>, BrokerError> {
        let max_age = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let found =
            self.fetch_orders_since(self.client.broker_clock.now_ms().saturating_sub(max_age));
        let found = found.await?;
        let ids = found
            .iter()
            .flat_map(flatten_without_oco_containers)
            .filter_map(parse_order_id);
        self.seen_orders.record_full_order_list(ids);
        Ok(found)
    }

    /// Searches for a sent order by its terms.
    async fn search_order_by_terms(
        &self,
        sent_order: &Order,
        other_orders_broker_ids: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let sent_at = self.client.broker_clock.to_broker_time(sent_order.sent_at);
        let found = self
            .fetch_orders_since(sent_at.saturating_sub(MAX_CLOCK_SKEW_MS))
            .await?;
        let search = SentOrderSearch {
            sent_order,
            other_orders_broker_ids,
            sent_at,
            broker_now_ms: self.client.broker_clock.now_ms(),
        };
        let it = search.find_sent_order(
            &found,
            &self
                .seen_orders
                .orders_seen_before_send(&sent_order.client_id()),
        )?;
        it.map(parse_order_report).transpose()
    }

    /// Finds the order that Schwab has just accepted. The response may name another order that
    /// triggered at that moment, or none if it filled immediately (both were reported for the
    /// predecessor of Schwab's API).
    async fn find_accepted_order(
        &self,
        order: &Order,
        response: &ClientResponse,
    ) -> Result<Option<OrderReport>, BrokerError> {
        // An order that existed before the send cannot be this one.
        let before = |number: &String| {
            self.seen_orders
                .orders_seen_before_send(&order.client_id())
                .was_listed_before_send(number)
        };
        let number = order_id_from_location_header(response).filter(|number| !before(number));
        let mut similar = None;
        if let Some(number) = number
            && let Some(found) = self.fetch_order_json(&number).await?
        {
            if matches_sent_order(&found, order) {
                return parse_order_report(&found).map(Some);
            }
            similar = Some(found).filter(|found| has_same_symbol_side_and_quantity(found, order));
        }
        match self.search_order_by_terms(order, &HashSet::new()).await? {
            Some(report) => Ok(Some(report)),
            // The broker changed the order's terms on acceptance.
            None => similar.as_ref().map(parse_order_report).transpose(),
        }
    }
}

/// Formats a Unix time in ms for a query string.
fn format_query_time(ms: u64) -> String {
    let text = timestamp::format_rfc3339(timestamp::from_unix_ms(ms / 1_000 * 1_000));
    // Schwab requires milliseconds.
    text.replace('Z', ".000Z")
}

#[async_trait]
impl Broker for SchwabBroker {
    fn deduplicates_by_client_id(&self) -> bool {
        false
    }

    fn allows_short_sales(&self) -> bool {
        // Short sales need a separate instruction, which is never sent.
        false
    }

    async fn wait_for_rate_limit(&self) {
        self.client.rate_limiter.wait_for_permit().await;
    }

    fn rate_limit_pause_remaining(&self) -> Option<Duration> {
        self.client.rate_limiter.remaining_pause()
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let body = build_order_body(order).map_err(BrokerError::Rejected)?;
        let path = format!(
            "{}/orders",
            self.resolve_account_path()
                .await
                .map_err(into_not_sent_error)?
        );
        if !self.seen_orders.has_fetched_full_order_list() {
            // Needed only once; later listings keep the set current.
            self.fetch_recent_orders(DAY)
                .await
                .map_err(into_not_sent_error)?;
        }
        self.seen_orders.record_order_send_time(&order.client_id());
        let response = self
            .client
            .request(Method::POST, &path, Some(&body))
            .await?;
        // The broker has the order now, so every error must be `OutcomeUnknown`.
        let not_visible_yet =
            || "the broker accepted the order but does not list it yet".to_owned();
        match self.find_accepted_order(order, &response).await {
            Ok(report) => report.ok_or_else(|| BrokerError::OutcomeUnknown(not_visible_yet())),
            Err(reason) => Err(BrokerError::OutcomeUnknown(format!(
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
        let known = order.last_broker_report.as_ref().map(|report| &report.id);
        match known.or(order.manually_resolved_broker_id.as_ref()) {
            Some(number) => {
                self.fetch_latest_replacement_report(order, number, claimed)
                    .await
            }
            None => self.search_order_by_terms(order, claimed).await,
        }
    }

    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        self.replace_order_group(order, kind).await
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("{}/orders/{id}", self.resolve_account_path().await?);
        self.client
            .request(Method::DELETE, &path, None)
            .await
            .map(drop)
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        self.wait_for_rate_limit().await;
        let path = format!("{}?fields=positions", self.resolve_account_path().await?);
        let response = self.client.request(Method::GET, &path, None).await?;
        parse_account(&response)
    }

    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        self.wait_for_rate_limit().await;
        let account = self.resolve_account_path().await?;
        Ok(parse_trading_restriction(
            &self.client.get_json(&account).await?,
        ))
    }

    async fn fetch_last_stock_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.wait_for_rate_limit().await;
        self.fetch_last_price(symbol).await
    }

    async fn fetch_net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        self.fetch_net_deposits().await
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
        self.fetch_fill_transactions_page(since_ms, page).await
    }

    /// Returns four days, which reaches the next business day after a long weekend. Schwab
    /// documents no delay.
    fn max_fill_listing_delay_ms(&self) -> u64 {
        4 * 24 * 3_600_000
    }

    async fn fetch_charges_since(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        self.fetch_charges(since).await
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        self.client
            .fetch_account_numbers_and_hashes()
            .await
            .map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        self.wait_for_rate_limit().await;
        let found = self
            .fetch_recent_orders(if is_open { MAX_ORDER_LIFETIME } else { DAY })
            .await?;
        let groups = found.iter().map(parse_listed_order_group);
        let all = groups.collect::<Result<Vec<_>, _>>()?.concat();
        let is_match =
            |listed: &ListedOrder| (listed.report.status == BrokerOrderStatus::Open) == is_open;
        Ok(all.into_iter().filter(is_match).collect())
    }

    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        self.wait_for_rate_limit().await;
        stream::stream_updates(&self.client, &self.seen_orders, on_update).await
    }
}
