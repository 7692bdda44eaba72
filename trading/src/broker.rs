//! The trait that all brokers implement, with its types.

use std::{collections::HashSet, time::Duration};

use async_trait::async_trait;
use rust_decimal::Decimal;
use serde_json::Value;
use tokio_tungstenite::tungstenite;

use crate::{
    client::NoAnswer,
    fees::Charge,
    fill::FillPage,
    hours::Hours,
    instrument::{Instrument, USD},
    json_fields::Number,
    order::{Listed, Order, Touched, View},
    order_types::{Kind, Side},
};

mod account;
pub(crate) mod alpaca;
pub(crate) mod ibkr;
mod rate_limit;
pub(crate) mod schwab;

pub(crate) use account::choose;

/// Is told which order has changed, or that any may have.
pub(crate) type Changed<'a> = dyn for<'b> Fn(Option<Touched<'b>>) + Send + Sync + 'a;

/// One account at a broker.
#[async_trait]
pub(crate) trait Broker: Send + Sync {
    /// Ready once the broker's limits allow one of the first three requests.
    async fn ready(&self);

    /// How long the broker will take no requests at all, if that is so.
    fn shut_out(&self) -> Option<Duration> {
        None
    }

    /// Whether an order that is sent again under the same name is the same order there.
    fn is_repeatable(&self) -> bool {
        true
    }

    /// Whether a sale can open a short position there. If not, the broker itself refuses to sell what is not held.
    fn sells_short(&self) -> bool {
        true
    }

    /// Asks for other prices of an order that it has, so that the old ones hold until the new ones do, and nothing can be
    /// traded twice. What comes of it is to be looked at.
    async fn change(&self, order: &Order, kind: Kind) -> Result<(), Failure>;

    /// Sends an order.
    async fn send(&self, order: &Order) -> Result<View, Failure>;

    /// What the broker has of an order. `taken` are those there that are known to be others.
    async fn look(&self, order: &Order, taken: &HashSet<String>) -> Result<Option<View>, Failure>;

    /// Asks for an end, by the broker's own name. What comes of it is to be looked at.
    async fn cancel(&self, id: &str) -> Result<(), Failure>;

    async fn funds(&self) -> Result<Funds, Failure>;

    /// Why the broker takes no orders for the account, or only some, if it says so.
    async fn restriction(&self) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    /// The last price of a share, where the broker says it.
    async fn price(&self, _symbol: &str) -> Result<Option<Decimal>, Failure> {
        Ok(None)
    }

    /// The id of the instrument that orders for a symbol go to, where a symbol may stand for several.
    async fn instrument_id(&self, _symbol: &str) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    /// Today's deposits less withdrawals, as far as [`Funds::day_change`] includes them.
    async fn net_deposits_today(&self) -> Result<Decimal, Failure> {
        Ok(Decimal::ZERO)
    }

    /// Whether its market is open, where the broker says it.
    async fn hours(&self) -> Result<Option<Hours>, Failure> {
        Ok(None)
    }

    /// What the account holds, as far as the broker knows it already: that lags behind its trades.
    async fn positions(&self) -> Result<Vec<Position>, Failure> {
        self.funds().await.map(|funds| funds.positions)
    }

    /// A page of the account's fills since a time, in ms since 1970. It may have earlier ones too.
    async fn fills(&self, _since_ms: u64, _page: Option<&str>) -> Result<FillPage, Failure> {
        Ok(FillPage::default())
    }

    /// How long after its time a fill may first be listed.
    fn fill_delay_ms(&self) -> u64 {
        10 * 60_000
    }

    /// What the account was charged since then, in ms since 1970, as far as the broker still tells it.
    async fn charges(&self, _since: u64) -> Result<Vec<Charge>, Failure> {
        Ok(vec![])
    }

    /// Whether it charges days of trades, and not each trade.
    fn charges_by_day(&self) -> bool {
        false
    }

    /// One request that changes nothing.
    async fn ping(&self) -> Result<(), Failure>;

    /// The orders that are open, or those of the last day that are not.
    async fn list(&self, is_open: bool) -> Result<Vec<Listed>, Failure>;

    /// Listens until the connection ends, and tells which order has changed, or that any may have; it misses some.
    async fn listen(&self, changed: &Changed<'_>) -> Result<(), Failure>;
}

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The broker's word: nothing was done, and nothing will be.
    #[error("{0}")]
    Rejected(String),
    /// The same, as the shares are promised to other orders. Those that have just ended may hold them a moment longer.
    #[error("{0}")]
    NotFree(String),
    #[error("the broker takes no more requests for {} s", .0.as_secs())]
    Busy(Duration),
    #[error("the broker refuses the key: {0}")]
    Login(String),
    /// A person must do something first: what is said of it to users, and how whoever runs this program does it.
    #[error("{what}: {how}")]
    Person { what: String, how: String },
    #[error("the broker has another order with this id")]
    Taken,
    /// The broker knows no names, and has these orders.
    #[error("the broker has several such orders")]
    Several(Vec<String>),
    /// The request has not left.
    #[error("{0}")]
    Unsent(String),
    /// It may have been done.
    #[error("{0}")]
    Unclear(String),
}

impl Failure {
    /// Whether it ends once somebody has logged in, or has chosen an account.
    pub(crate) fn is_login(&self) -> bool {
        matches!(self, Self::Login(_) | Self::Person { .. })
    }

    /// The same for the account's user, who has no command line here.
    pub(crate) fn for_user(&self) -> String {
        match self {
            Self::Person { what, .. } => what.clone(),
            other => other.to_string(),
        }
    }
}

/// Why a code or a refresh token yields no access token.
#[derive(Debug)]
pub(crate) enum NoTokens {
    /// The broker takes what it was given no more, or never did.
    Refused(String),
    Other(Failure),
}

/// What a program shows a broker to say which one it is.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) key: String,
    pub(crate) secret: String,
}

/// What an account holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Funds {
    /// The broker's number for it.
    pub(crate) number: String,
    /// Whether it is about real money.
    pub(crate) is_live: bool,
    /// Whether the broker is an exchange with play money.
    pub(crate) is_play: bool,
    /// In which the sums are, where the broker says it.
    pub(crate) currency: Option<String>,
    pub(crate) cash: Decimal,
    /// What new positions may cost, where the broker says it.
    pub(crate) power: Option<Decimal>,
    /// The price of a dollar in its currency, if that is another and the broker says it.
    pub(crate) dollar_rate: Option<Decimal>,
    pub(crate) total: Decimal,
    pub(crate) day_change: Decimal,
    /// Whether the broker does not say what was won today.
    pub(crate) lacks_day_change: bool,
    pub(crate) positions: Vec<Position>,
}

impl Funds {
    /// Converts dollars into the account's currency, if the rate is known.
    pub(crate) fn convert_dollars(&self, dollars: Decimal) -> Option<Decimal> {
        match self.currency.as_deref() {
            None | Some(USD) => Some(dollars),
            Some(_) => dollars.checked_mul(self.dollar_rate?),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) symbol: String,
    pub(crate) quantity: Decimal,
    pub(crate) price: Decimal,
    pub(crate) value: Decimal,
    pub(crate) change: Decimal,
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
pub(crate) fn held(positions: &[Position], symbol: &str, id: Option<&str>) -> Decimal {
    let is_it = |position: &&Position| {
        let mut instrument = position.instrument.clone();
        instrument.compare_listing(id);
        position.symbol == symbol && instrument.is_tradable()
    };
    positions.iter().filter(is_it).map(|it| it.quantity).sum()
}

/// The header by which an exchange with play money says that it is one.
pub(crate) const PLAY: &str = "tidings-play-money";

impl From<NoAnswer> for Failure {
    fn from(error: NoAnswer) -> Self {
        match error.is_unsent {
            true => Self::Unsent(error.to_string()),
            false => Self::Unclear(error.to_string()),
        }
    }
}

impl From<tungstenite::Error> for Failure {
    fn from(error: tungstenite::Error) -> Self {
        Self::Unclear(error.to_string())
    }
}

/// Larger numbers from a broker count as missing, so that no product of two overflows.
const MAX_NUMBER: i64 = 10_000_000_000_000;

/// A number, if there is one.
fn perhaps(value: &Value) -> Option<Decimal> {
    let Number(number) = Number::try_from(value.clone()).ok()?;
    (number.abs() <= MAX_NUMBER.into()).then_some(number)
}

/// An id that is written as a text or as a number.
fn id_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// A number, or 0 where there is none.
fn decimal(value: &Value) -> Decimal {
    perhaps(value).unwrap_or_default()
}

/// A price, unless there is none: some write 0 then.
fn price(value: &Value) -> Option<Decimal> {
    perhaps(value).filter(|price| !price.is_zero())
}
