//! The trait that all brokers implement, with its types.

use std::{collections::HashSet, time::Duration};

use async_trait::async_trait;
use rust_decimal::Decimal;
use serde_json::Value;
use tokio_tungstenite::tungstenite;

use crate::{
    client::TransportError,
    fees::Charge,
    fill::FillPage,
    hours::MarketHours,
    instrument::{Instrument, USD},
    json_fields::JsonDecimal,
    order::{ListedOrder, Order, OrderReport, StreamUpdate},
    order_types::{OrderType, Side},
};

mod account;
pub(crate) mod alpaca;
pub(crate) mod ibkr;
mod rate_limit;
pub(crate) mod schwab;

pub(crate) use account::select_account;

/// Is told which order has changed, or that any may have.
pub(crate) type UpdateCallback<'a> = dyn for<'b> Fn(Option<StreamUpdate<'b>>) + Send + Sync + 'a;

/// One account at a broker.
#[async_trait]
pub(crate) trait Broker: Send + Sync {
    /// Ready once the broker's limits allow one of the first three requests.
    async fn ready(&self);

    /// How long the broker will take no requests at all, if that is so.
    fn rate_limited_for(&self) -> Option<Duration> {
        None
    }

    /// Whether an order that is sent again under the same name is the same order there.
    fn has_idempotent_orders(&self) -> bool {
        true
    }

    /// Whether a sale can open a short position there. If not, the broker itself refuses to sell what is not held.
    fn allows_short_sales(&self) -> bool {
        true
    }

    /// Asks for other prices of an order that it has, so that the old ones hold until the new ones do, and nothing can be
    /// traded twice. What comes of it is to be looked at.
    async fn modify_order(&self, order: &Order, kind: OrderType) -> Result<(), BrokerError>;

    /// Sends an order.
    async fn send_order(&self, order: &Order) -> Result<OrderReport, BrokerError>;

    /// What the broker has of an order. `taken` are those there that are known to be others.
    async fn poll_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError>;

    /// Asks for an end, by the broker's own name. What comes of it is to be looked at.
    async fn cancel_order(&self, id: &str) -> Result<(), BrokerError>;

    async fn account_snapshot(&self) -> Result<AccountSnapshot, BrokerError>;

    /// Why the broker takes no orders for the account, or only some, if it says so.
    async fn restriction(&self) -> Result<Option<String>, BrokerError> {
        Ok(None)
    }

    /// The last price of a share, where the broker says it.
    async fn last_price(&self, _symbol: &str) -> Result<Option<Decimal>, BrokerError> {
        Ok(None)
    }

    /// The id of the instrument that orders for a symbol go to, where a symbol may stand for several.
    async fn instrument_id(&self, _symbol: &str) -> Result<Option<String>, BrokerError> {
        Ok(None)
    }

    /// Today's deposits less withdrawals, as far as [`Funds::day_change`] includes them.
    async fn net_deposits_today(&self) -> Result<Decimal, BrokerError> {
        Ok(Decimal::ZERO)
    }

    /// Whether its market is open, where the broker says it.
    async fn market_hours(&self) -> Result<Option<MarketHours>, BrokerError> {
        Ok(None)
    }

    /// What the account holds, as far as the broker knows it already: that lags behind its trades.
    async fn positions(&self) -> Result<Vec<Position>, BrokerError> {
        self.account_snapshot()
            .await
            .map(|account_snapshot| account_snapshot.positions)
    }

    /// A page of the account's fills since a time, in ms since 1970. It may have earlier ones too.
    async fn fills(&self, _since_ms: u64, _page: Option<&str>) -> Result<FillPage, BrokerError> {
        Ok(FillPage::default())
    }

    /// How long after its time a fill may first be listed.
    fn fill_delay_ms(&self) -> u64 {
        10 * 60_000
    }

    /// What the account was charged since then, in ms since 1970, as far as the broker still tells it.
    async fn charges(&self, _since: u64) -> Result<Vec<Charge>, BrokerError> {
        Ok(vec![])
    }

    /// Whether it charges days of trades, and not each trade.
    fn charges_by_day(&self) -> bool {
        false
    }

    /// One request that changes nothing.
    async fn ping(&self) -> Result<(), BrokerError>;

    /// The orders that are open, or those of the last day that are not.
    async fn list_orders(&self, is_open: bool) -> Result<Vec<ListedOrder>, BrokerError>;

    /// Listens until the connection ends, and tells which order has changed, or that any may have; it misses some.
    async fn stream_updates(&self, on_update: &UpdateCallback<'_>) -> Result<(), BrokerError>;
}

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BrokerError {
    /// The broker's word: nothing was done, and nothing will be.
    #[error("{0}")]
    Rejected(String),
    /// The same, as the shares are promised to other orders. Those that have just ended may hold them a moment longer.
    #[error("{0}")]
    SharesReserved(String),
    #[error("the broker takes no more requests for {} s", .0.as_secs())]
    RateLimited(Duration),
    #[error("the broker refuses the key: {0}")]
    Unauthorized(String),
    /// A person must do something first: what is said of it to users, and how whoever runs this program does it.
    #[error("{problem}: {remedy}")]
    ActionRequired { problem: String, remedy: String },
    #[error("the broker has another order with this id")]
    DuplicateClientId,
    /// The broker knows no names, and has these orders.
    #[error("the broker has several such orders")]
    Ambiguous(Vec<String>),
    /// The request has not left.
    #[error("{0}")]
    Unsent(String),
    /// It may have been done.
    #[error("{0}")]
    Indeterminate(String),
}

impl BrokerError {
    /// Whether it ends once somebody has logged in, or has chosen an account.
    pub(crate) fn needs_login(&self) -> bool {
        matches!(self, Self::Unauthorized(_) | Self::ActionRequired { .. })
    }

    /// The same for the account's user, who has no command line here.
    pub(crate) fn user_message(&self) -> String {
        match self {
            Self::ActionRequired { problem, .. } => problem.clone(),
            other => other.to_string(),
        }
    }
}

/// Why a code or a refresh token yields no access token.
#[derive(Debug)]
pub(crate) enum TokenError {
    /// The broker takes what it was given no more, or never did.
    Rejected(String),
    Other(BrokerError),
}

/// What a program shows a broker to say which one it is.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) key: String,
    pub(crate) secret: String,
}

/// What an account holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountSnapshot {
    /// The broker's number for it.
    pub(crate) account_number: String,
    /// Whether it is about real money.
    pub(crate) is_live: bool,
    /// Whether the broker is an exchange with play money.
    pub(crate) is_simulated: bool,
    /// In which the sums are, where the broker says it.
    pub(crate) currency: Option<String>,
    pub(crate) cash: Decimal,
    /// What new positions may cost, where the broker says it.
    pub(crate) buying_power: Option<Decimal>,
    /// The price of a dollar in its currency, if that is another and the broker says it.
    pub(crate) usd_rate: Option<Decimal>,
    pub(crate) total_value: Decimal,
    pub(crate) day_change: Decimal,
    /// Whether the broker does not say what was won today.
    pub(crate) lacks_day_change: bool,
    pub(crate) positions: Vec<Position>,
}

impl AccountSnapshot {
    /// Converts dollars into the account's currency, if the rate is known.
    pub(crate) fn convert_dollars(&self, dollars: Decimal) -> Option<Decimal> {
        match self.currency.as_deref() {
            None | Some(USD) => Some(dollars),
            Some(_) => dollars.checked_mul(self.usd_rate?),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) symbol: String,
    pub(crate) quantity: Decimal,
    pub(crate) price: Decimal,
    pub(crate) value: Decimal,
    pub(crate) unrealized_pnl: Decimal,
    pub(crate) instrument: Instrument,
    /// Whether the broker does not say what it is worth: then these are no numbers.
    pub(crate) lacks_price: bool,
}

impl Position {
    /// The side of the order that closes it.
    pub(crate) fn closing_side(&self) -> Side {
        match self.quantity > Decimal::ZERO {
            true => Side::Sell,
            false => Side::Buy,
        }
    }
}

/// The quantity that is held of the US stock with a symbol and, if the broker has ids, this id.
pub(crate) fn held_quantity(positions: &[Position], symbol: &str, id: Option<&str>) -> Decimal {
    let is_match = |position: &&Position| {
        let mut instrument = position.instrument.clone();
        instrument.compare_listing(id);
        position.symbol == symbol && instrument.is_tradable()
    };
    positions
        .iter()
        .filter(is_match)
        .map(|it| it.quantity)
        .sum()
}

/// The header by which an exchange with play money says that it is one.
pub(crate) const SIMULATED_HEADER: &str = "tidings-play-money";

impl From<TransportError> for BrokerError {
    fn from(error: TransportError) -> Self {
        match error.is_unsent {
            true => Self::Unsent(error.to_string()),
            false => Self::Indeterminate(error.to_string()),
        }
    }
}

impl From<tungstenite::Error> for BrokerError {
    fn from(error: tungstenite::Error) -> Self {
        Self::Indeterminate(error.to_string())
    }
}

/// Larger numbers from a broker count as missing, so that no product of two overflows.
const MAX_NUMBER: i64 = 10_000_000_000_000;

/// A number, if there is one.
fn parse_decimal(value: &Value) -> Option<Decimal> {
    let JsonDecimal(number) = JsonDecimal::try_from(value.clone()).ok()?;
    (number.abs() <= MAX_NUMBER.into()).then_some(number)
}

/// An id that is written as a text or as a number.
fn parse_id(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// A number, or 0 where there is none.
fn decimal_or_zero(value: &Value) -> Decimal {
    parse_decimal(value).unwrap_or_default()
}

/// A price, unless there is none: some write 0 then.
fn parse_price(value: &Value) -> Option<Decimal> {
    parse_decimal(value).filter(|nonzero_price| !nonzero_price.is_zero())
}
