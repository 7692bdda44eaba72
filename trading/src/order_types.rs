//! PURE: side, type, price and duration of an order.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

/// Which way.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Side {
    /// Shares for money.
    #[default]
    Buy,
    /// Money for shares.
    Sell,
}

/// At which price.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderType {
    /// At any.
    #[default]
    Market,
    /// At this one or a better one.
    Limit {
        /// The worst.
        limit: Decimal,
    },
    /// At any, once this one is reached.
    Stop {
        /// The one that is waited for.
        stop: Decimal,
    },
    /// With a limit, once a price is reached.
    StopLimit {
        /// The one that is waited for.
        stop: Decimal,
        /// The worst.
        limit: Decimal,
    },
    /// At any, once the price has gone so far from the best one since then.
    #[serde(rename = "trail")]
    TrailingStop(TrailOffset),
}

/// How far a price may go from its best one.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TrailOffset {
    /// In money, for each share.
    Amount(Decimal),
    /// Of the best price, in hundredths.
    Percent(Decimal),
}

impl TrailOffset {
    /// The number, whatever it counts.
    pub(crate) fn value(self) -> Decimal {
        match self {
            Self::Amount(value) | Self::Percent(value) => value,
        }
    }
}

/// How long it holds.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) enum TimeInForce {
    /// Until the exchange closes.
    #[default]
    #[serde(rename = "day")]
    Day,
    /// Until somebody cancels it.
    #[serde(rename = "gtc")]
    GoodTillCanceled,
    /// What cannot be filled at once is canceled.
    #[serde(rename = "ioc")]
    ImmediateOrCancel,
    /// All at once, or nothing.
    #[serde(rename = "fok")]
    FillOrKill,
}

/// The orders that close again the position that another one opens; one ends the other.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct BracketExits {
    /// Takes the profit: a limit.
    #[serde(rename = "profit")]
    pub(crate) take_profit: OrderType,
    /// Stops the loss.
    #[serde(rename = "loss")]
    pub(crate) stop_loss: OrderType,
}

impl Side {
    /// Reads a side as any broker writes it: `buy`, `B`, `BUY_TO_COVER`, `sell_short`.
    pub(crate) fn from_broker(text: &str) -> Option<Self> {
        match text.chars().next()?.to_ascii_lowercase() {
            'b' => Some(Self::Buy),
            's' => Some(Self::Sell),
            _ => None,
        }
    }

    /// The one that undoes it.
    pub(crate) fn opposite(self) -> Self {
        match self {
            Self::Buy => Self::Sell,
            Self::Sell => Self::Buy,
        }
    }

    /// What holds the position that an order on this side closes: shares, or a debt of shares.
    pub(crate) fn closed_position_sign(self) -> Decimal {
        match self {
            Self::Buy => Decimal::NEGATIVE_ONE,
            Self::Sell => Decimal::ONE,
        }
    }

    /// As the brokers write it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
        }
    }
}

/// A limit at this price.
pub(crate) fn limit_at(price: impl Into<Decimal>) -> OrderType {
    let limit = price.into();
    OrderType::Limit { limit }
}

/// A stop at this price.
pub(crate) fn stop_at(price: impl Into<Decimal>) -> OrderType {
    let stop = price.into();
    OrderType::Stop { stop }
}

impl OrderType {
    /// As the brokers write it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Market => "market",
            Self::Limit { .. } => "limit",
            Self::Stop { .. } => "stop",
            Self::StopLimit { .. } => "stop_limit",
            Self::TrailingStop(_) => "trailing_stop",
        }
    }

    /// The worst price, if there is one.
    pub(crate) fn limit(self) -> Option<Decimal> {
        match self {
            Self::Limit { limit } | Self::StopLimit { limit, .. } => Some(limit),
            Self::Market | Self::Stop { .. } | Self::TrailingStop(_) => None,
        }
    }

    /// The price that is waited for, if there is one.
    pub(crate) fn stop(self) -> Option<Decimal> {
        match self {
            Self::Stop { stop } | Self::StopLimit { stop, .. } => Some(stop),
            Self::Market | Self::Limit { .. } | Self::TrailingStop(_) => None,
        }
    }

    /// How far the price may go, if that is what is waited for.
    pub(crate) fn trail(self) -> Option<TrailOffset> {
        match self {
            Self::TrailingStop(trail) => Some(trail),
            _ => None,
        }
    }

    /// Whether it waits for the price to get worse: so losses are stopped.
    pub(crate) fn is_stop(self) -> bool {
        matches!(
            self,
            Self::Stop { .. } | Self::StopLimit { .. } | Self::TrailingStop(_)
        )
    }

    /// The same with other prices, where it has such.
    pub(crate) fn with_prices(self, new_stop: Option<Decimal>, new_limit: Option<Decimal>) -> Self {
        match self {
            Self::Market | Self::TrailingStop(_) => self,
            Self::Limit { limit } => Self::Limit {
                limit: new_limit.unwrap_or(limit),
            },
            Self::Stop { stop } => Self::Stop {
                stop: new_stop.unwrap_or(stop),
            },
            Self::StopLimit { stop, limit } => Self::StopLimit {
                stop: new_stop.unwrap_or(stop),
                limit: new_limit.unwrap_or(limit),
            },
        }
    }
}

impl TimeInForce {
    /// As the brokers write it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::GoodTillCanceled => "gtc",
            Self::ImmediateOrCancel => "ioc",
            Self::FillOrKill => "fok",
        }
    }
}
