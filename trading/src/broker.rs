//! The `Broker` trait, and the types shared by its implementations.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use async_trait::async_trait;
use rust_decimal::Decimal;
use serde_json::Value;
use tidings_trading_common::{
    hours::MarketHours,
    instrument::{Instrument, USD},
    json_fields::JsonDecimal,
    order_types::{OrderType, Side},
};
use tokio_tungstenite::tungstenite;

use crate::{
    client::TransportError,
    fees::BrokerCharge,
    fill::FillPage,
    order::{ListedOrder, Order, OrderReport, OrderStreamUpdate},
};

mod account;
pub(crate) mod alpaca;
pub(crate) mod ibkr;
pub(crate) mod logins;
mod rate_limit;
mod response;
pub(crate) mod schwab;
mod unreadable;

pub(crate) use account::select_account;
pub(crate) use rate_limit::RequestRateLimiter;
pub(crate) use unreadable::{RowKind, UnreadableRow};

/// Callback for stream updates. Receives the order that changed, or `None` if any order may have
/// changed. A stream sends `None` once it is logged in and subscribed, and nothing before that.
pub(crate) type OrderUpdateCallback<'a> =
    dyn for<'b> Fn(Option<OrderStreamUpdate<'b>>) + Send + Sync + 'a;

/// Client for one account at a broker.
#[async_trait]
pub(crate) trait Broker: Send + Sync {
    /// Waits until the rate limit allows a request. Callers await this before sending, polling,
    /// finding, modifying or canceling an order, which pays for one request. All other requests wait
    /// by themselves.
    async fn wait_for_rate_limit(&self);

    /// Returns the time until the broker accepts requests again, if it has rate-limited the
    /// account.
    fn rate_limit_pause_remaining(&self) -> Option<Duration> {
        None
    }

    /// Returns whether the broker deduplicates orders by client id, so that resending is safe.
    fn deduplicates_by_client_id(&self) -> bool {
        true
    }

    /// Returns whether a sale can open a short position. If not, the broker itself rejects sales of
    /// shares that are not held.
    fn allows_short_sales(&self) -> bool {
        true
    }

    /// Modifies an order's prices or quantity in place, so that the old terms apply until the new
    /// ones do and nothing can trade twice. Poll the order for the result.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError>;

    /// Submits an order.
    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError>;

    /// Fetches an order's current state, or `None` if the broker does not have it. `claimed` holds
    /// the broker ids known to belong to other orders.
    async fn poll_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError>;

    /// Looks for an order that the journal shows as unsent. If the journal was restored from a backup,
    /// it may have been sent at any time between its creation and its deadline.
    async fn find_stored_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.poll_order(order, claimed).await
    }

    /// Returns the rows that were left out of the broker's lists because they could not be read.
    fn unreadable_rows(&self) -> Vec<UnreadableRow> {
        Vec::new()
    }

    /// Requests cancellation of the order with this broker id. Poll the order for the result.
    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError>;

    async fn fetch_account_snapshot(&self) -> Result<AccountSnapshot, BrokerError>;

    /// Forgets which account the login led to, so that the next request looks it up again. Must not
    /// be called once the account is confirmed.
    async fn forget_account(&self) {}

    /// Returns the trading restriction on the account, if the broker reports one.
    async fn fetch_trading_restriction(&self) -> Result<Option<String>, BrokerError> {
        Ok(None)
    }

    /// Returns the last price of a stock, if the broker reports it.
    async fn fetch_last_stock_price(&self, _symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        Ok(None)
    }

    /// Returns the id of the instrument that orders for a symbol go to, at brokers where a symbol
    /// is ambiguous.
    async fn fetch_instrument_id(&self, _symbol: &str) -> Result<Option<String>, BrokerError> {
        Ok(None)
    }

    /// Returns today's deposits less withdrawals, as far as `AccountSnapshot::daily_pnl` includes
    /// them.
    async fn fetch_net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        Ok(Decimal::ZERO)
    }

    /// Returns whether the market is open, if the broker reports it.
    async fn fetch_current_market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        Ok(None)
    }

    /// Returns the account's positions. These may lag behind recent fills.
    async fn fetch_positions(&self) -> Result<Vec<Position>, BrokerError> {
        self.fetch_account_snapshot()
            .await
            .map(|account_snapshot| account_snapshot.positions)
    }

    /// Returns a page of the account's fills since `since_ms` (Unix time). The page may include
    /// earlier fills.
    async fn fetch_fill_page(
        &self,
        _since_ms: u64,
        _page: Option<&str>,
    ) -> Result<FillPage, BrokerError> {
        Ok(FillPage::default())
    }

    /// Returns the client ids of the orders that programs have placed since `since_ms`, by broker id,
    /// if fills lack them. An exit has its entry's, followed by `.profit` or `.loss`.
    async fn fetch_client_ids(
        &self,
        _since_ms: u64,
    ) -> Result<HashMap<String, String>, BrokerError> {
        Ok(HashMap::new())
    }

    /// Returns the maximum delay between a fill and its appearance in the broker's list.
    fn max_fill_listing_delay_ms(&self) -> u64 {
        10 * 60_000
    }

    /// Returns the fees charged since the given Unix time in ms, as far back as the broker reports
    /// them.
    async fn fetch_charges_since(&self, _since: u64) -> Result<Vec<BrokerCharge>, BrokerError> {
        Ok(vec![])
    }

    /// Returns whether the broker charges fees per trading day rather than per trade.
    fn charges_fees_per_day(&self) -> bool {
        false
    }

    /// Makes one read-only request, to measure whether and how fast the broker responds.
    async fn ping(&self) -> Result<(), BrokerError>;

    /// Lists the open orders, or the orders closed within the last day.
    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError>;

    /// Streams order updates to `on_update` until the connection ends. Updates may be missed.
    async fn stream_order_updates(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError>;
}

/// Error from a broker request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BrokerError {
    /// The broker definitely rejected the request; it has no effect.
    #[error("{0}")]
    Rejected(String),
    /// Rejected because the shares are reserved for other orders. An order that has just ended may
    /// hold them a moment longer.
    #[error("{0}")]
    SharesHeldForOtherOrders(String),
    /// The order cannot be modified in place, whatever its new price. It is unchanged.
    #[error("{0}")]
    CannotModifyInPlace(String),
    #[error("the broker takes no more requests for {} s", .0.as_secs())]
    RateLimited(Duration),
    #[error("the broker refuses the key: {0}")]
    Unauthorized(String),
    /// A person must act first. `problem` is shown to users; `remedy` tells the operator what to
    /// do.
    #[error("{problem}: {remedy}")]
    ManualActionRequired { problem: String, remedy: String },
    #[error("the broker has another order with this id")]
    DuplicateClientId,
    /// Several broker orders, whose ids are listed, could be the one sent, and the broker has no
    /// client ids to tell them apart.
    #[error("several orders at the broker match this one")]
    AmbiguousOrderMatch(Vec<String>),
    /// The request was certainly not sent.
    #[error("{0}")]
    RequestNotSent(String),
    /// The outcome is unknown: the request may have taken effect.
    #[error("{0}")]
    OutcomeUnknown(String),
}

impl BrokerError {
    /// Returns whether logging in or selecting an account would resolve the error.
    pub(crate) fn needs_login(&self) -> bool {
        matches!(
            self,
            Self::Unauthorized(_) | Self::ManualActionRequired { .. }
        )
    }

    /// Returns the message for the account's user, without instructions meant for the operator.
    pub(crate) fn user_message(&self) -> String {
        match self {
            Self::ManualActionRequired { problem, .. } => problem.clone(),
            other => other.to_string(),
        }
    }
}

/// Error from exchanging an authorization code or refresh token for an access token.
#[derive(Debug)]
pub(crate) enum TokenExchangeError {
    /// The code or token is invalid or has expired.
    Rejected(String),
    Other(BrokerError),
}

/// Key and secret that identify an API client to a broker.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) key: String,
    pub(crate) secret: String,
}

/// Balances and positions of an account. An amount is `None` if the broker does not report it.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountSnapshot {
    pub(crate) account_number: String,
    /// Whether the account trades real money.
    pub(crate) is_live: bool,
    /// Whether the broker is the simulated exchange.
    pub(crate) is_simulated: bool,
    /// Currency of the balances, if the broker reports it.
    pub(crate) currency: Option<String>,
    pub(crate) cash: Option<Decimal>,
    /// Amount available for new positions, if the broker reports it.
    pub(crate) buying_power: Option<Decimal>,
    /// Price of one US dollar in the account's currency, if that differs and the broker reports it.
    pub(crate) usd_exchange_rate: Option<Decimal>,
    pub(crate) total_value: Option<Decimal>,
    pub(crate) daily_pnl: Option<Decimal>,
    pub(crate) positions: Vec<Position>,
}

impl AccountSnapshot {
    /// Converts US dollars into the account's currency. Returns `None` if the rate is unknown.
    pub(crate) fn usd_to_account_currency(&self, dollars: Decimal) -> Option<Decimal> {
        match self.currency.as_deref() {
            None | Some(USD) => Some(dollars),
            Some(_) => dollars.checked_mul(self.usd_exchange_rate?),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) symbol: String,
    pub(crate) quantity: Decimal,
    pub(crate) price: Option<Decimal>,
    pub(crate) market_value: Option<Decimal>,
    /// Cost per share.
    pub(crate) average_price: Option<Decimal>,
    pub(crate) unrealized_pnl: Option<Decimal>,
    pub(crate) instrument: Instrument,
}

impl Position {
    /// Returns the side of an order that closes this position.
    pub(crate) fn closing_side(&self) -> Side {
        match self.quantity > Decimal::ZERO {
            true => Side::Sell,
            false => Side::Buy,
        }
    }
}

/// Returns the quantity held of the US stock with this symbol and, if given, this instrument id.
pub(crate) fn held_stock_quantity(
    positions: &[Position],
    symbol: &str,
    id: Option<&str>,
) -> Decimal {
    let is_match = |position: &&Position| {
        let mut instrument = position.instrument.clone();
        instrument.mark_if_different_listing(id);
        position.symbol == symbol && instrument.is_tradable()
    };
    positions
        .iter()
        .filter(is_match)
        .map(|it| it.quantity)
        .sum()
}

impl From<TransportError> for BrokerError {
    fn from(error: TransportError) -> Self {
        match error.was_never_sent {
            true => Self::RequestNotSent(error.to_string()),
            false => Self::OutcomeUnknown(error.to_string()),
        }
    }
}

impl From<tungstenite::Error> for BrokerError {
    fn from(error: tungstenite::Error) -> Self {
        Self::OutcomeUnknown(error.to_string())
    }
}

/// Largest number accepted from a broker. Larger ones count as missing, so that no product of two
/// overflows.
const MAX_BROKER_DECIMAL_VALUE: i64 = 10_000_000_000_000;

/// Parses a decimal from a JSON number or string.
fn parse_decimal(value: &Value) -> Option<Decimal> {
    let JsonDecimal(number) = JsonDecimal::try_from(value.clone()).ok()?;
    (number.abs() <= MAX_BROKER_DECIMAL_VALUE.into()).then_some(number)
}

/// Parses an id from a JSON string or number.
fn parse_id(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
