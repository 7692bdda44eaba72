//! Client for Alpaca's Trading API.

use std::{
    collections::{HashMap, HashSet},
    num::NonZeroU32,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use hyper::Method;
use parking_lot::Mutex;
use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::{
    hours::MarketHours, http::SIMULATED_EXCHANGE_HEADER, order_types::OrderType,
};
use time::Date;

use self::{
    account::{AccountRow, PositionRow},
    order_row::OrderRow,
    parse::{parse_response, require_found},
};
use super::{
    AccountSnapshot, Broker, BrokerError, Credentials, OrderUpdateCallback, Position,
    logins::BrokerLogin,
    rate_limit::{Permit, RequestRateLimiter},
    response::{Rows, parse_body, required},
    unreadable::{RowKind, UnreadableRow, UnreadableRows},
};
use crate::{
    client::HttpClient,
    fees::BrokerCharge,
    fill::FillPage,
    order::{ListedOrder, Order, OrderReport},
};

mod account;
mod activities;
mod fees;
mod lists;
mod market;
pub(crate) mod oauth;
mod order_row;
mod parse;
mod reports;
mod stream;
#[cfg(test)]
mod tests;
mod tickets;
mod transfers;

/// Authentication method for Alpaca requests.
pub(crate) enum AlpacaAuth {
    ApiKey(Credentials),
    OAuth(Arc<BrokerLogin>),
}

pub(crate) struct AlpacaBroker {
    client: HttpClient,
    base_url: String,
    auth: AlpacaAuth,
    pub(crate) rate_limiter: Arc<RequestRateLimiter>,
    /// Whether the server is the simulated exchange.
    is_simulated: AtomicBool,
    unreadable_rows: UnreadableRows,
    /// The balances last fetched, to which the day's deposits refer.
    last_account: Mutex<Option<AccountRow>>,
    /// A day's starting equity, if Alpaca reports neither that nor a deposit.
    unlisted_funding: Mutex<Option<(Date, Decimal)>>,
}

impl AlpacaBroker {
    /// Creates a client. `url` is the API's base URL, and `rate` the allowed requests per minute.
    pub(crate) fn new(client: HttpClient, url: &str, auth: AlpacaAuth, rate: NonZeroU32) -> Self {
        Self {
            client,
            base_url: url.trim_end_matches('/').to_owned(),
            auth,
            rate_limiter: Arc::new(RequestRateLimiter::new(rate, Duration::from_secs(60))),
            is_simulated: AtomicBool::new(false),
            unreadable_rows: UnreadableRows::default(),
            last_account: Mutex::default(),
            unlisted_funding: Mutex::default(),
        }
    }

    async fn send_request(
        &self,
        permit: Permit,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Option<Bytes>, BrokerError> {
        self.send_request_to_host(&self.base_url, permit, method, path, body)
            .await
    }

    /// Sends a request within the rate limit. Returns `None` for a missing resource.
    async fn send_request_to_host(
        &self,
        url: &str,
        permit: Permit,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Option<Bytes>, BrokerError> {
        self.rate_limiter.admit(permit).await;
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

    async fn fetch(&self, path: &str) -> Result<Bytes, BrokerError> {
        require_found(
            self.send_request(Permit::Wait, Method::GET, path, None)
                .await?,
        )
    }

    async fn fetch_list(&self, path: &str) -> Result<Vec<Value>, BrokerError> {
        Ok(parse_body(&self.fetch(path).await?)?)
    }

    async fn fetch_account(&self) -> Result<AccountRow, BrokerError> {
        let account = AccountRow::parse(&self.fetch("/v2/account").await?)?;
        *self.last_account.lock() = Some(account.clone());
        Ok(account)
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
        let path = format!("/v2/orders/{}", last_report.id);
        let body = tickets::modify_body(order, kind);
        let response = self.send_request(Permit::Prepaid, Method::PATCH, &path, Some(body));
        let classify = |error| match error {
            // Orders have this status outside market hours.
            BrokerError::Rejected(reason) if reason.contains("order in accepted status") => {
                BrokerError::CannotModifyInPlace(reason)
            }
            // An earlier change is pending, which may be this one. The next poll shows it.
            BrokerError::Rejected(reason)
                if reason.contains("not fully replaced")
                    || reason.contains("pending replacement") =>
            {
                BrokerError::OutcomeUnknown(reason)
            }
            // Users report that the order can be replaced despite this error.
            BrokerError::Rejected(reason) if reason.contains("isn't sent to exchange yet") => {
                BrokerError::OutcomeUnknown(reason)
            }
            // The legs of a pair or bracket keep their quantity.
            BrokerError::Rejected(reason) if reason.contains("qty cannot be changed") => {
                BrokerError::CannotModifyInPlace(reason)
            }
            error => error,
        };
        match response.await.map_err(classify)? {
            Some(next) if required(parse_body::<OrderRow>(&next)?.id, "id")? != last_report.id => {
                Ok(())
            }
            _ => Err(BrokerError::CannotModifyInPlace(
                "the broker did not replace the order".into(),
            )),
        }
    }

    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError> {
        let body = tickets::new_order_body(order);
        let accepted = self
            .send_request(Permit::Prepaid, Method::POST, "/v2/orders", Some(body))
            .await?;
        let accepted = parse_body(&require_found(accepted)?)?;
        // The order exists, even if a further request is refused.
        let report = self.build_report_with_legs(accepted, None).await;
        report.map_err(|error| BrokerError::OutcomeUnknown(error.to_string()))
    }

    async fn poll_order(
        &self,
        order: &Order,
        _: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let Some(last_report) = &order.last_broker_report else {
            return self.find_by_client_id(order).await;
        };
        let Some(found) = self.fetch_order(Permit::Prepaid, &last_report.id).await? else {
            return Ok(None);
        };
        let mut report = self
            .build_report_with_legs(found, Some(last_report))
            .await?;
        report.new_fills = self.fetch_fills_since_report(&report, last_report).await;
        Ok(Some(report))
    }

    fn unreadable_rows(&self) -> Vec<UnreadableRow> {
        self.unreadable_rows.to_vec()
    }

    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError> {
        let path = format!("/v2/orders/{id}");
        self.send_request(Permit::Prepaid, Method::DELETE, &path, None)
            .await
            .map(drop)
    }

    async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        let rows = self.fetch_list("/v2/positions").await?;
        let positions = Rows::parse(RowKind::Position, "/symbol", &rows, |row: PositionRow| {
            row.into_position().map(Some)
        });
        Ok(positions.report_to(&self.unreadable_rows))
    }

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError> {
        let account = self.fetch_account().await?;
        let positions = self.fetch_positions().await?;
        Ok(account.into_snapshot(positions, self.is_simulated.load(Relaxed)))
    }

    async fn forget_account(&self) {
        *self.unlisted_funding.lock() = None;
    }

    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        Ok(self.fetch_account().await?.trading_restriction())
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
        self.fetch_fill_activities_page(since_ms, page).await
    }

    async fn fetch_client_ids(
        &self,
        since_ms: u64,
    ) -> Result<HashMap<String, String>, BrokerError> {
        self.list_client_ids(since_ms).await
    }

    async fn fetch_charges_since(&self, since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        self.fetch_charges(since).await
    }

    fn charges_fees_per_day(&self) -> bool {
        true
    }

    async fn ping(&self) -> Result<(), BrokerError> {
        self.send_request(Permit::Prepaid, Method::GET, "/v2/clock", None)
            .await
            .map(drop)
    }

    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError> {
        match is_open {
            true => self.list_open_orders().await,
            false => self.list_closed_orders().await,
        }
    }

    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        self.run_stream(on_update).await
    }
}
