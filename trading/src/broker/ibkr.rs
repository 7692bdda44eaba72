//! Client for Interactive Brokers' Web API, either through its Client Portal gateway (where a
//! person logs in) or with the trader's own OAuth credentials.
//!
//! | module | purpose |
//! |---|---|
//! | `api_client` | HTTP requests and the brokerage session |
//! | `login` | state that the accounts of one login share |
//! | `transport` | sends each request within the rate limit |
//! | `pacing` | the separate rate limits of the lists |
//! | `session` | PURE: responses about the session |
//! | `stream` | order updates and the day's profit or loss |
//! | `fields` | PURE: fields that several responses share |
//! | `contracts` | PURE: finds a symbol's contract |
//! | `auth` | OAuth login with a private key |
//! | `tickets` | PURE: request bodies of orders |
//! | `confirmations` | PURE: answers to the broker's confirmation prompts |
//! | `responses` | PURE: parses responses to new and modified orders |
//! | `order_row` | PURE: parses one order |
//! | `orders`, `trades` | PURE: the lists of orders and trades |
//! | `reconcile` | PURE: derives an order's state from those lists |
//! | `lookup` | fetches what is needed to reconcile an order |
//! | `portfolio` | PURE: parses balances and positions |
//! | `market` | prices and market hours |
//! | `fills` | executions |
//! | `fees` | PURE: commissions |

use std::{
    collections::{HashMap, HashSet},
    num::NonZeroU32,
    time::Duration,
};

use async_trait::async_trait;
use hyper::Method;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{hours::MarketHours, order_types::OrderType, timestamp::now_ms};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use self::{
    api_client::IbkrClient,
    fields::{error_message, expect_list},
    lookup::{ORDER_LIST_TTL, OrderLookupCache, is_valid_order_id},
    orders::build_missing_exit_report,
    responses::{OrderResponse, parse_order_response},
};
use super::{
    AccountSnapshot, Broker, BrokerError, OrderUpdateCallback, Position, UnreadableRow,
    rate_limit::Permit, unreadable::UnreadableRows,
};
use crate::{
    client::HttpClient,
    fees::BrokerCharge,
    fill::FillPage,
    limits::RiskLimits,
    order::{ListedOrder, Order, OrderReport},
};

mod api_client;
mod auth;
mod confirmations;
mod contracts;
mod fees;
mod fields;
mod fills;
mod login;
mod lookup;
mod market;
mod order_row;
mod orders;
mod pacing;
mod portfolio;
mod reconcile;
mod responses;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod tickets;
mod trades;
mod transport;

pub(crate) use auth::IbkrCredentials;

/// Base URL of a Client Portal gateway with its default port.
pub(crate) const DEFAULT_GATEWAY_URL: &str = "http://localhost:5000/v1/api";
/// Time limit for the requests that precede an order, so that a rate-limit block cannot make it late.
const ORDER_PREPARATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of confirmation prompts for one order.
const MAX_CONFIRMATION_PROMPTS: usize = 20;
/// Number of positions in a full page.
const POSITIONS_PER_PAGE: usize = 100;
/// Maximum number of pages of positions that are read.
const MAX_POSITION_PAGES: usize = 100;

pub(crate) struct IbkrBroker {
    client: IbkrClient,
    /// Account to trade, if the login has several.
    pub(crate) selected_account_number: Option<String>,
    /// The account's risk limits, which decide some confirmation prompts.
    pub(crate) risk_limits: RiskLimits,
    /// Cache of contract ids by symbol.
    contract_ids_by_symbol: Mutex<HashMap<String, u64>>,
    order_lookup_cache: OrderLookupCache,
    /// The account's base currency.
    base_currency: Mutex<Option<String>>,
    /// Today's profit or loss, and the time of the last message on the stream that reported it.
    daily_pnl: parking_lot::Mutex<Option<(Decimal, Instant)>>,
    unreadable_rows: UnreadableRows,
}

impl IbkrBroker {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(
        client: HttpClient,
        url: &str,
        credentials: Option<IbkrCredentials>,
        rate: NonZeroU32,
    ) -> Self {
        Self {
            client: IbkrClient::new(client, url, credentials, rate),
            selected_account_number: None,
            risk_limits: RiskLimits::default(),
            contract_ids_by_symbol: Mutex::default(),
            order_lookup_cache: OrderLookupCache::default(),
            base_currency: Mutex::default(),
            daily_pnl: parking_lot::Mutex::default(),
            unreadable_rows: UnreadableRows::default(),
        }
    }

    pub(crate) fn share_rate_limit_with_login(&self, account: &str) {
        let scope = self.client.login.rate_limit_scope();
        self.client.transport.rate_limiter.share(&scope, account);
    }

    async fn account_number_and_paper_flag(&self) -> Result<(String, bool), BrokerError> {
        let selected = self.selected_account_number.as_deref();
        self.client.resolve_account(selected).await
    }

    async fn resolve_contract_id(&self, symbol: &str) -> Result<u64, BrokerError> {
        let mut contracts = self.contract_ids_by_symbol.lock().await;
        if let Some(known) = contracts.get(symbol) {
            return Ok(*known);
        }
        // IBKR writes share classes with a space instead of a dot.
        let name = symbol.replace('.', " ");
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("symbols", &name)
            .finish();
        let found = self.client.get(&format!("/trsrv/stocks?{query}")).await?;
        let number = contracts::find_us_contract_id(symbol, &found)?;
        contracts.insert(symbol.to_owned(), number);
        Ok(number)
    }

    /// Returns the request path and body for placing an order.
    async fn build_order_path_and_body(
        &self,
        order: &Order,
    ) -> Result<(String, Value), BrokerError> {
        let account = &self.account_number_and_paper_flag().await?.0;
        let contract = self.resolve_contract_id(&order.request.symbol).await?;
        let body = tickets::build_order_body(order, account, contract)?;
        Ok((format!("/iserver/account/{account}/orders"), body))
    }

    /// Submits a new or modified order and answers the confirmation prompts. Returns the accepted
    /// order and the rejection reasons of any legs.
    async fn submit_and_confirm_order(
        &self,
        path: &str,
        body: &Value,
        order: &Order,
        read: impl Fn(&Value) -> Result<OrderResponse, BrokerError> + Send + Sync,
    ) -> Result<(OrderReport, Vec<String>), BrokerError> {
        let exclusive = self.client.lock_exclusive().await;
        let mut response = exclusive
            .post(Permit::Prepaid, path, body)
            .await
            .map_err(into_not_sent_if_unprocessed)?;
        for _ in 0..MAX_CONFIRMATION_PROMPTS {
            let prompt = match read(&response)? {
                OrderResponse::Rejected(reason) => return Err(BrokerError::Rejected(reason)),
                OrderResponse::Accepted(report, leg_errors) => return Ok((*report, leg_errors)),
                OrderResponse::NeedsConfirmation(prompt) => prompt,
            };
            let path = format!("/iserver/reply/{}", prompt.id);
            let is_confirmed = prompt.should_confirm(&self.risk_limits, order.is_close_only());
            let reply = exclusive
                .post(Permit::Wait, &path, &json!({ "confirmed": is_confirmed }))
                .await;
            if !is_confirmed {
                // An unconfirmed order is not placed.
                return Err(BrokerError::Rejected(prompt.text));
            }
            response = match reply {
                // Another request invalidated the prompt, so the order can be sent again.
                Err(BrokerError::Rejected(reason)) => {
                    return Err(BrokerError::OutcomeUnknown(reason));
                }
                reply => reply?,
            };
        }
        Err(BrokerError::OutcomeUnknown(
            "the broker sent too many confirmation prompts".into(),
        ))
    }

    /// Fetches all position rows of the account.
    async fn fetch_position_rows(&self, account: &str) -> Result<Vec<Value>, BrokerError> {
        let rows = |found: Value| expect_list(&found, "the list of positions").map(<[_]>::to_vec);
        let path = format!("/portfolio2/{account}/positions");
        match self.client.get(&path).await {
            // Older gateways have only the paginated endpoint.
            Err(BrokerError::OutcomeUnknown(_)) => {}
            found => return Ok(rows(found?)?),
        }
        let path = format!("/portfolio/{account}/positions");
        let invalidate_path = format!("{path}/invalidate");
        // The pages are cached. If invalidation fails, they are merely stale.
        drop(
            self.client
                .request(Permit::Wait, Method::POST, &invalidate_path, &Value::Null)
                .await,
        );
        let mut all = vec![];
        for page in 0..MAX_POSITION_PAGES {
            let found = rows(self.client.get(&format!("{path}/{page}")).await?)?;
            let is_last = found.len() < POSITIONS_PER_PAGE;
            all.extend(found);
            if is_last {
                return Ok(all);
            }
        }
        Err(BrokerError::OutcomeUnknown(
            "the broker returned too many pages of positions".into(),
        ))
    }
}

#[async_trait]
impl Broker for IbkrBroker {
    async fn wait_for_rate_limit(&self) {
        self.client.transport.rate_limiter.wait_for_permit().await;
    }

    fn rate_limit_pause_remaining(&self) -> Option<Duration> {
        self.client.transport.rate_limiter.remaining_pause()
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let (path, body) = timeout(
            ORDER_PREPARATION_TIMEOUT,
            self.build_order_path_and_body(order),
        )
        .await
        .map_err(|_| BrokerError::RequestNotSent("the contract lookup timed out".into()))?
        .map_err(into_not_sent_error)?;
        let (report, leg_errors) = self
            .submit_and_confirm_order(&path, &body, order, |response| {
                parse_order_response(response, order)
            })
            .await?;
        if leg_errors.len() > 1 {
            let exit_legs = leg_errors
                .iter()
                .map(|reason| build_missing_exit_report(reason))
                .collect();
            return Ok(OrderReport {
                exit_legs,
                ..report
            });
        }
        if !leg_errors.is_empty() {
            self.order_lookup_cache
                .record_exit_rejections(order.client_id(), leg_errors);
        }
        Ok(report)
    }

    /// IBKR modifies the order in place and keeps its id.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError> {
        if order.is_reducing() && !order.has_reported_prices() {
            return Err(BrokerError::Rejected(
                "the broker does not report its current price".into(),
            ));
        }
        let report = order
            .last_broker_report
            .as_ref()
            .filter(|report| is_valid_order_id(&report.id));
        let missing =
            || BrokerError::OutcomeUnknown("the broker has not confirmed the order yet".into());
        let id = &report.ok_or_else(missing)?.id;
        let account = &self.account_number_and_paper_flag().await?.0;
        let contract = self.resolve_contract_id(&order.request.symbol).await?;
        let body = tickets::build_modify_body(order, kind, account, contract)?;
        let path = format!("/iserver/account/{account}/order/{id}");
        let result = self
            .submit_and_confirm_order(&path, &body, order, responses::parse_modify_response)
            .await;
        self.order_lookup_cache.invalidate_order_list().await;
        result.map(drop)
    }

    async fn poll_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.find_order(order, claimed).await
    }

    async fn find_stored_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.find_order_of_earlier_process(order, claimed).await
    }

    fn unreadable_rows(&self) -> Vec<UnreadableRow> {
        self.unreadable_rows.to_vec()
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        if !is_valid_order_id(id) {
            let reason = format!("the broker has no order {id}");
            return Err(BrokerError::Rejected(reason));
        }
        let account = &self.account_number_and_paper_flag().await?.0;
        let path = format!("/iserver/account/{account}/order/{id}");
        let response = self
            .client
            .request(Permit::Prepaid, Method::DELETE, &path, &Value::Null)
            .await?;
        match error_message(&response) {
            Some(reason) => Err(BrokerError::Rejected(reason)),
            None => Ok(()),
        }
    }

    async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        let number = &self.account_number_and_paper_flag().await?.0;
        if let Some(accounts) = self.client.portfolios().await? {
            *self.base_currency.lock().await = portfolio::parse_account_currency(&accounts, number);
        }
        let rows = self.fetch_position_rows(number).await?;
        Ok(portfolio::parse_positions(&rows, &self.unreadable_rows))
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        let (number, is_paper) = self.account_number_and_paper_flag().await?;
        let positions = self.fetch_positions().await?;
        let path = format!("/portfolio/{number}/ledger");
        let funds = portfolio::parse_ledger_balances(&self.client.get(&path).await?)?;
        let summary = self
            .client
            .get(&format!("/portfolio/{number}/summary"))
            .await;
        Ok(AccountSnapshot {
            account_number: number,
            is_live: !is_paper,
            is_simulated: self.client.transport.is_simulated(),
            currency: funds.currency.or(self.base_currency.lock().await.clone()),
            daily_pnl: self.current_daily_pnl(),
            buying_power: summary
                .ok()
                .as_ref()
                .and_then(portfolio::parse_buying_power),
            positions,
            ..funds
        })
    }

    async fn forget_account(&self) {
        self.client.forget_account();
    }

    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        let path = format!(
            "/iserver/account/{}/summary",
            self.account_number_and_paper_flag().await?.0
        );
        let summary = self.client.get(&path).await?;
        Ok(portfolio::parse_trading_restriction(&summary)?)
    }

    async fn fetch_last_stock_price(&self, symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        self.fetch_last_price(symbol).await
    }

    async fn fetch_instrument_id(&self, symbol: &str) -> Result<Option<String>, BrokerError> {
        Ok(Some(self.resolve_contract_id(symbol).await?.to_string()))
    }

    async fn fetch_current_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        self.fetch_market_hours().await
    }

    async fn fetch_fill_page(&self, _: u64, _: Option<&str>) -> Result<FillPage, BrokerError> {
        self.fetch_recent_fills().await
    }

    /// Returns seven days, the whole span of IBKR's trade list, because an empty response does not
    /// prove that there are no fills.
    fn max_fill_listing_delay_ms(&self) -> u64 {
        7 * 24 * 3_600_000
    }

    async fn fetch_charges_since(&self, _: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        // IBKR lists only the last seven days.
        let trades = self.fetch_recent_trades(Duration::ZERO).await?;
        Ok(fees::extract_charges(&trades, now_ms()))
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        let path = format!(
            "/portfolio/{}/positions/0",
            self.account_number_and_paper_flag().await?.0
        );
        self.client
            .request(Permit::Prepaid, Method::GET, &path, &Value::Null)
            .await
            .map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        let all = self
            .get_or_fetch_order_list(Permit::Wait, ORDER_LIST_TTL, |orders| orders.is_complete)
            .await?
            .to_listed_orders()?;
        let is_match = |listed: &ListedOrder| listed.report.is_open() == is_open;
        Ok(all.into_iter().filter(is_match).collect())
    }

    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        self.run_stream(on_update).await
    }
}

/// Maps an error that occurred before the order was sent to `RequestNotSent`. Rejections and errors
/// that need a person are kept.
fn into_not_sent_error(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::Rejected(_) | BrokerError::ManualActionRequired { .. } => error,
        BrokerError::Unauthorized(_) => into_not_sent_if_unprocessed(error),
        other => BrokerError::RequestNotSent(other.to_string()),
    }
}

/// Maps rate-limit and authentication errors to ones that leave an order unsent, since the broker
/// did not process the request.
fn into_not_sent_if_unprocessed(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::RateLimited(_) => BrokerError::RequestNotSent(error.to_string()),
        BrokerError::Unauthorized(_) => BrokerError::ManualActionRequired {
            problem: error.to_string(),
            remedy: "check the account's credentials".into(),
        },
        other => other,
    }
}
