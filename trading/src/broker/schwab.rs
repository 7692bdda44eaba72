//! Client for Schwab's Trader API. Schwab has no client order ids, so a sent order is found again
//! by its terms.
//!
//! | module | purpose |
//! |---|---|
//! | `api_client` | HTTP requests and access tokens |
//! | `session` | state that the accounts of one login share |
//! | `tickets` | PURE: request bodies of orders |
//! | `parse`, `orders`, `portfolio`, `transactions` | PURE: typed responses |
//! | `lookup` | fetches orders by id, by time and by terms |
//! | `search` | PURE: finds a sent order among the broker's orders |
//! | `seen_orders` | tracks which orders existed before a send |
//! | `groups` | PURE: order groups and their replacements |
//! | `replacements` | replaces orders and follows replaced ones |
//! | `stream` | account activity stream |
//! | `fills`, `transfers` | executions, their fees, and deposits |
//! | `calendar` | PURE: past trading days |
//! | `market` | prices and market hours |

use std::{
    collections::HashSet,
    num::NonZeroU32,
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use hyper::Method;
use rust_decimal::Decimal;
use tidings_trading_common::{hours::MarketHours, order_types::OrderType, timestamp};

use self::{
    api_client::{SchwabClient, ensure_not_delayed, into_not_sent_error},
    portfolio::{parse_account, parse_trading_restriction},
    seen_orders::SeenOrders,
    tickets::build_order_body,
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, OrderUpdateCallback, RowKind, UnreadableRow,
    logins::BrokerLogin,
    rate_limit::{Permit, RequestRateLimiter},
    unreadable::UnreadableRows,
};
use crate::{
    client::HttpClient,
    fees::BrokerCharge,
    fill::FillPage,
    order::{BrokerOrderStatus, ListedOrder, Order, OrderReport},
};

mod api_client;
mod calendar;
mod fills;
mod groups;
mod lookup;
mod market;
mod orders;
mod parse;
mod portfolio;
mod replacements;
mod search;
mod seen_orders;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod tickets;
mod transactions;
mod transfers;

pub(crate) use api_client::{fetch_account_numbers, request_tokens};

/// Longest time for which an order can stay open.
const MAX_ORDER_LIFETIME_MS: u64 = 180 * DAY_MS;
/// Age up to which orders and transactions can certainly be listed. Schwab's specification says a
/// year, but schwab-py's documentation says 60 days.
const GUARANTEED_HISTORY_MS: u64 = 59 * DAY_MS;
const DAY_MS: u64 = 24 * 3_600_000;
/// Maximum rows in a list. The only way to get the rest is to ask for a shorter time span.
const MAX_ROWS_PER_RESPONSE: usize = 3_000;
const MIN_QUERY_SPAN_MS: u64 = 1_000;

pub(crate) struct SchwabBroker {
    client: SchwabClient,
    /// Account number from the settings, if any.
    pub(crate) configured_account_number: Option<String>,
    /// Time until which order lists stay within `GUARANTEED_HISTORY_MS`, after a refusal.
    history_limited_until: AtomicU64,
    unreadable_rows: UnreadableRows,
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
            history_limited_until: AtomicU64::new(0),
            unreadable_rows: UnreadableRows::default(),
            seen_orders: SeenOrders::default(),
        }
    }

    pub(crate) fn rate_limiter(&self) -> Arc<RequestRateLimiter> {
        self.client.rate_limiter.clone()
    }

    /// Returns the account's request path.
    async fn resolve_account_path(&self) -> Result<String, BrokerError> {
        self.client
            .account_path(self.configured_account_number.as_deref())
            .await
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
        let started_at = Instant::now();
        let body = build_order_body(order)?;
        let path = format!(
            "{}/orders",
            self.resolve_account_path()
                .await
                .map_err(into_not_sent_error)?
        );
        if !self.seen_orders.has_fetched_full_order_list() {
            // Needed only once; later listings keep the set current.
            self.fetch_recent_orders(DAY_MS, Permit::Wait)
                .await
                .map_err(into_not_sent_error)?;
        }
        ensure_not_delayed(started_at)?;
        self.seen_orders.record_order_send_time(&order.client_id());
        let response = self
            .client
            .request(Method::POST, &path, Some(&body), Permit::Prepaid)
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
            None => {
                self.search_order_by_terms(order, claimed, Permit::Prepaid)
                    .await
            }
        }
    }

    async fn find_stored_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let ids = self.fetch_stored_order_candidates(order, claimed).await?;
        match ids.is_empty() {
            true => Ok(None),
            // Even a single match may be the user's own order, because the send time is unknown.
            false => Err(BrokerError::AmbiguousOrderMatch(ids)),
        }
    }

    fn unreadable_rows(&self) -> Vec<UnreadableRow> {
        self.unreadable_rows.to_vec()
    }

    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        self.replace_order_group(order, kind).await
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("{}/orders/{id}", self.resolve_account_path().await?);
        self.client
            .request(Method::DELETE, &path, None, Permit::Prepaid)
            .await
            .map(drop)
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        let path = format!("{}?fields=positions", self.resolve_account_path().await?);
        let response = self
            .client
            .request(Method::GET, &path, None, Permit::Wait)
            .await?;
        Ok(parse_account(&response, &self.unreadable_rows)?)
    }

    async fn forget_account(&self) {
        self.client.forget_account().await;
    }

    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        let account = self.resolve_account_path().await?;
        let response = self
            .client
            .request(Method::GET, &account, None, Permit::Wait)
            .await?;
        Ok(parse_trading_restriction(&response.body)?)
    }

    async fn fetch_last_stock_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.fetch_last_price(symbol).await
    }

    async fn fetch_net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        self.fetch_net_deposits().await
    }

    async fn fetch_current_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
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
            .fetch_account_numbers_and_hashes(Permit::Prepaid)
            .await
            .map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        let max_age_ms = if is_open {
            MAX_ORDER_LIFETIME_MS
        } else {
            DAY_MS
        };
        let (mut all, mut unreadable) = (Vec::new(), Vec::new());
        for root in self.fetch_recent_orders(max_age_ms, Permit::Wait).await? {
            match root.to_listed_group() {
                Ok(group) => all.extend(group),
                Err(error) => {
                    unreadable.push(UnreadableRow::new(RowKind::Order, root.order_id, &error))
                }
            }
        }
        self.unreadable_rows.record(RowKind::Order, unreadable);
        let is_match =
            |listed: &ListedOrder| (listed.report.status == BrokerOrderStatus::Open) == is_open;
        Ok(all.into_iter().filter(is_match).collect())
    }

    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        stream::stream_updates(&self.client, &self.seen_orders, on_update).await
    }
}
