//! PURE: basic order attributes: side, type, prices and time in force.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

/// Side of an order.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// A purchase.
    #[default]
    Buy,
    /// A sale.
    Sell,
}

/// Order type, with its prices.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderType {
    /// Executes at any price.
    #[default]
    Market,
    /// Executes at the limit price or better.
    Limit {
        /// Limit price.
        #[serde(rename = "limit")]
        limit_price: Decimal,
    },
    /// Becomes a market order when the stop price is reached.
    Stop {
        /// Trigger price.
        #[serde(rename = "stop")]
        stop_price: Decimal,
    },
    /// Becomes a limit order when the stop price is reached.
    StopLimit {
        /// Trigger price.
        #[serde(rename = "stop")]
        stop_price: Decimal,
        /// Limit price.
        #[serde(rename = "limit")]
        limit_price: Decimal,
    },
    /// Becomes a market order when the price moves by the offset from its best since placement.
    #[serde(rename = "trail")]
    TrailingStop(TrailingStopOffset),
}

/// Distance of a trailing stop from the best price.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TrailingStopOffset {
    /// Dollars per share.
    Amount(Decimal),
    /// Percent of the best price.
    Percent(Decimal),
}

impl TrailingStopOffset {
    /// Returns the offset without its unit.
    pub fn value(self) -> Decimal {
        match self {
            Self::Amount(value) | Self::Percent(value) => value,
        }
    }
}

/// Time for which an order stays active.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub enum TimeInForce {
    /// Expires at the market close.
    #[default]
    #[serde(rename = "day")]
    Day,
    /// Stays active until canceled.
    #[serde(rename = "gtc")]
    GoodTillCanceled,
    /// Any quantity that cannot fill immediately is canceled.
    #[serde(rename = "ioc")]
    ImmediateOrCancel,
    /// Fills immediately and completely, or not at all.
    #[serde(rename = "fok")]
    FillOrKill,
}

/// The two exits of a bracket order, which close the position that it opens. One cancels the other.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct BracketExits {
    /// Limit order that takes the profit.
    #[serde(rename = "profit")]
    pub take_profit: OrderType,
    /// Stop or stop-limit order that caps the loss.
    #[serde(rename = "loss")]
    pub stop_loss: OrderType,
}

impl Side {
    /// Parses a side in any broker's spelling: `buy`, `B`, `BUY_TO_COVER`, `sell_short`.
    pub fn parse_any_broker_format(text: &str) -> Option<Self> {
        match text.chars().next()?.to_ascii_lowercase() {
            'b' => Some(Self::Buy),
            's' => Some(Self::Sell),
            _ => None,
        }
    }

    /// Returns the opposite side.
    pub fn opposite(self) -> Self {
        match self {
            Self::Buy => Self::Sell,
            Self::Sell => Self::Buy,
        }
    }

    /// Returns the sign of the position that this side closes: 1 (long) for a sale, -1 (short) for
    /// a purchase.
    pub fn sign_of_position_to_close(self) -> Decimal {
        match self {
            Self::Buy => Decimal::NEGATIVE_ONE,
            Self::Sell => Decimal::ONE,
        }
    }

    /// Returns the name used in APIs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Buy => "buy",
            Self::Sell => "sell",
        }
    }
}

/// Returns a limit order type with this price.
pub fn limit_order_with_price(price: impl Into<Decimal>) -> OrderType {
    let limit_price = price.into();
    OrderType::Limit { limit_price }
}

/// Returns a stop order type with this price.
pub fn stop_order_with_price(price: impl Into<Decimal>) -> OrderType {
    let stop_price = price.into();
    OrderType::Stop { stop_price }
}

impl OrderType {
    /// Returns the name used in APIs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Market => "market",
            Self::Limit { .. } => "limit",
            Self::Stop { .. } => "stop",
            Self::StopLimit { .. } => "stop_limit",
            Self::TrailingStop(_) => "trailing_stop",
        }
    }

    /// Returns the limit price, if any.
    pub fn limit_price(self) -> Option<Decimal> {
        match self {
            Self::Limit { limit_price } | Self::StopLimit { limit_price, .. } => Some(limit_price),
            Self::Market | Self::Stop { .. } | Self::TrailingStop(_) => None,
        }
    }

    /// Returns the stop price, if any.
    pub fn stop_price(self) -> Option<Decimal> {
        match self {
            Self::Stop { stop_price } | Self::StopLimit { stop_price, .. } => Some(stop_price),
            Self::Market | Self::Limit { .. } | Self::TrailingStop(_) => None,
        }
    }

    /// Returns the offset of a trailing stop.
    pub fn trail_offset(self) -> Option<TrailingStopOffset> {
        match self {
            Self::TrailingStop(trail) => Some(trail),
            _ => None,
        }
    }

    /// Returns whether this is a stop, stop-limit or trailing stop.
    pub fn is_stop(self) -> bool {
        matches!(
            self,
            Self::Stop { .. } | Self::StopLimit { .. } | Self::TrailingStop(_)
        )
    }

    /// Returns the same type with new prices. Prices that the type does not use are ignored.
    pub fn with_prices(self, new_stop: Option<Decimal>, new_limit: Option<Decimal>) -> Self {
        match self {
            Self::Market | Self::TrailingStop(_) => self,
            Self::Limit { limit_price } => Self::Limit {
                limit_price: new_limit.unwrap_or(limit_price),
            },
            Self::Stop { stop_price } => Self::Stop {
                stop_price: new_stop.unwrap_or(stop_price),
            },
            Self::StopLimit {
                stop_price,
                limit_price,
            } => Self::StopLimit {
                stop_price: new_stop.unwrap_or(stop_price),
                limit_price: new_limit.unwrap_or(limit_price),
            },
        }
    }
}

impl TimeInForce {
    /// Returns the name used in APIs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::GoodTillCanceled => "gtc",
            Self::ImmediateOrCancel => "ioc",
            Self::FillOrKill => "fok",
        }
    }
}

/// Returns Schwab's `duration` value for a time in force.
pub fn time_in_force_to_schwab(ticket_duration: TimeInForce) -> &'static str {
    match ticket_duration {
        TimeInForce::Day => "DAY",
        TimeInForce::GoodTillCanceled => "GOOD_TILL_CANCEL",
        TimeInForce::ImmediateOrCancel => "IMMEDIATE_OR_CANCEL",
        TimeInForce::FillOrKill => "FILL_OR_KILL",
    }
}
