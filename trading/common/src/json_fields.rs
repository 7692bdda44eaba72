//! PURE: parsing and validation of the JSON fields of orders: numbers, prices, sides and types.

use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::order_types::{
    BracketExits, OrderType, Side, TimeInForce, TrailingStopOffset, limit_order_with_price,
    stop_order_with_price,
};

/// Maximum order price in dollars. Even at the maximum quantity, no order value comes near
/// overflow.
const MAX_PRICE: u32 = 10_000_000;
const MAX_QUANTITY: u32 = 1_000_000_000;

/// Error for a missing or invalid field of an order.
#[expect(missing_docs, reason = "each variant's message describes it")]
#[derive(Debug, thiserror::Error)]
pub enum FieldError {
    #[error("not a number: {0}")]
    NotANumber(String),
    #[error("invalid side {0:?}: buy or sell")]
    UnknownSide(String),
    #[error("unknown time in force {0:?}: expected day, gtc, ioc or fok")]
    UnknownTimeInForce(String),
    #[error("unknown order type {0:?}: expected market, limit, stop or stop_limit")]
    UnknownOrderType(String),
    #[error("{0} must be above 0 and below 100, with at most two decimal places")]
    InvalidPercentage(String),
    #[error("either {0} or {1} is required")]
    ExactlyOneRequired(String, String),
    #[error("{0} is required")]
    Missing(String),
    #[error("{0} must be above 0")]
    PriceNotPositive(String),
    #[error("{0} may be at most {MAX_PRICE}")]
    PriceTooHigh(String),
    #[error("invalid {0} {1}. sub-penny increment does not fulfill minimum pricing criteria")]
    SubPennyPrice(String, Decimal),
    #[error("{0} and {1} are the wrong way round")]
    ExitsSwapped(String, String),
    #[error("invalid {0} {1}")]
    InvalidQuantity(String, Decimal),
    #[error("asset {0:?} not found")]
    InvalidSymbol(String),
}

/// Decimal that deserializes from a JSON number or string, since clients send both.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(try_from = "Value")]
pub struct JsonDecimal(pub Decimal);

impl TryFrom<Value> for JsonDecimal {
    type Error = FieldError;

    fn try_from(value: Value) -> Result<Self, FieldError> {
        let text = match &value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            _ => return Err(FieldError::NotANumber(value.to_string())),
        };
        let number = text.parse().or_else(|_| Decimal::from_scientific(&text));
        let number = number.map(|number| Self(number.normalize()));
        number.map_err(|_| FieldError::NotANumber(text))
    }
}

/// An optional price, with its field name for error messages.
#[derive(Clone, Copy)]
pub struct PriceField<'a> {
    /// Name of the field in the request.
    pub name: &'a str,
    /// Value of the field, if it was given.
    pub price: Option<JsonDecimal>,
}

impl<'a> PriceField<'a> {
    /// Pairs a price with the name of its field.
    pub fn new(name: &'a str, price: Option<JsonDecimal>) -> Self {
        Self { name, price }
    }
}

/// Converts a decimal to a JSON number.
pub fn decimal_to_json(number: Decimal) -> Value {
    json!(number.to_f64())
}

/// Parses `buy` or `sell`.
pub fn parse_side(name: &str) -> Result<Side, FieldError> {
    let sides = [Side::Buy, Side::Sell];
    let side = sides.into_iter().find(|side| side.name() == name);
    side.ok_or_else(|| FieldError::UnknownSide(name.into()))
}

/// Parses `day`, `gtc`, `ioc` or `fok`.
pub fn parse_time_in_force(name: &str) -> Result<TimeInForce, FieldError> {
    let all = [
        TimeInForce::Day,
        TimeInForce::GoodTillCanceled,
        TimeInForce::ImmediateOrCancel,
        TimeInForce::FillOrKill,
    ];
    let time_in_force = all
        .into_iter()
        .find(|time_in_force| time_in_force.name() == name);
    time_in_force.ok_or_else(|| FieldError::UnknownTimeInForce(name.into()))
}

/// Parses any order type but a trailing stop, and validates the prices that it uses.
pub fn parse_order_type(
    name: &str,
    limit: PriceField<'_>,
    stop: PriceField<'_>,
) -> Result<OrderType, FieldError> {
    match name {
        "market" => Ok(OrderType::Market),
        "limit" => Ok(limit_order_with_price(parse_price(limit)?)),
        "stop" => Ok(stop_order_with_price(parse_price(stop)?)),
        "stop_limit" => Ok(OrderType::StopLimit {
            stop_price: parse_price(stop)?,
            limit_price: parse_price(limit)?,
        }),
        other => Err(FieldError::UnknownOrderType(other.into())),
    }
}

/// Parses a trailing stop from either a dollar amount or a percentage.
pub fn parse_trailing_stop(
    amount: PriceField<'_>,
    percent: PriceField<'_>,
) -> Result<OrderType, FieldError> {
    let trail = match (amount.price, percent.price) {
        (Some(_), None) => TrailingStopOffset::Amount(parse_price(amount)?),
        (None, Some(JsonDecimal(part))) => {
            let is_valid = part > Decimal::ZERO && part < Decimal::ONE_HUNDRED && part.scale() <= 2;
            match is_valid {
                true => TrailingStopOffset::Percent(part),
                false => return Err(FieldError::InvalidPercentage(percent.name.into())),
            }
        }
        _ => {
            return Err(FieldError::ExactlyOneRequired(
                amount.name.into(),
                percent.name.into(),
            ));
        }
    };
    Ok(OrderType::TrailingStop(trail))
}

/// Validates a price: whole cents, or hundredths of a cent below one dollar.
pub fn parse_price(field: PriceField<'_>) -> Result<Decimal, FieldError> {
    let PriceField { name, price } = field;
    let JsonDecimal(price) = price.ok_or_else(|| FieldError::Missing(name.into()))?;
    let digits = if price < Decimal::ONE { 4 } else { 2 };
    match price.scale() <= digits {
        _ if price <= Decimal::ZERO => Err(FieldError::PriceNotPositive(name.into())),
        _ if price > MAX_PRICE.into() => Err(FieldError::PriceTooHigh(name.into())),
        true => Ok(price),
        false => Err(FieldError::SubPennyPrice(name.into(), price)),
    }
}

/// Validates the exits of a position that is opened on `side`.
pub fn parse_bracket_exits(
    side: Side,
    profit: PriceField<'_>,
    stop: PriceField<'_>,
    limit: PriceField<'_>,
) -> Result<BracketExits, FieldError> {
    let (names, limit) = (
        (profit.name, stop.name),
        limit.price.map(|_| parse_price(limit)).transpose()?,
    );
    let (profit, stop_price) = (parse_price(profit)?, parse_price(stop)?);
    let is_valid = match side {
        Side::Buy => profit > stop_price,
        Side::Sell => profit < stop_price,
    };
    if !is_valid {
        return Err(FieldError::ExitsSwapped(names.0.into(), names.1.into()));
    }
    Ok(BracketExits {
        take_profit: limit_order_with_price(profit),
        stop_loss: match limit {
            None => stop_order_with_price(stop_price),
            Some(limit_price) => OrderType::StopLimit {
                stop_price,
                limit_price,
            },
        },
    })
}

/// Validates a quantity: positive, bounded, and with at most nine decimal places.
pub fn parse_quantity(
    name: &str,
    JsonDecimal(quantity): JsonDecimal,
) -> Result<Decimal, FieldError> {
    let is_valid = quantity > Decimal::ZERO && quantity <= MAX_QUANTITY.into();
    match is_valid && quantity.scale() <= 9 {
        true => Ok(quantity),
        false => Err(FieldError::InvalidQuantity(name.into(), quantity)),
    }
}

/// Validates a symbol: 1 to 20 capital letters, digits and dots.
pub fn validate_symbol(symbol: &str) -> Result<(), FieldError> {
    let is_allowed = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '.';
    match !symbol.is_empty() && symbol.len() <= 20 && symbol.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(FieldError::InvalidSymbol(symbol.into())),
    }
}
