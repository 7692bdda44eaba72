//! PURE: parsing and validation of the JSON fields of orders: numbers, prices, sides and types.

use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::order_types::{
    BracketExits, OrderType, Side, TimeInForce, TrailingStopOffset, limit_order_with_price,
    stop_order_with_price,
};

/// Maximum order price in dollars. Even at the maximum quantity, no order value comes near
/// overflow.
const MAX_PRICE: u32 = 10_000_000;
const MAX_QUANTITY: u32 = 1_000_000_000;

/// Decimal that deserializes from a JSON number or string, since clients send both.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(try_from = "Value")]
pub(crate) struct JsonDecimal(pub(crate) Decimal);

impl TryFrom<Value> for JsonDecimal {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let text = match &value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            _ => return Err(format!("not a number: {value}")),
        };
        let number = text.parse().or_else(|_| Decimal::from_scientific(&text));
        let number = number.map(|number| Self(number.normalize()));
        number.map_err(|_| format!("not a number: {text}"))
    }
}

/// An optional price, with its field name for error messages.
#[derive(Clone, Copy)]
pub(crate) struct PriceField<'a> {
    pub(crate) name: &'a str,
    pub(crate) price: Option<JsonDecimal>,
}

impl<'a> PriceField<'a> {
    pub(crate) fn new(name: &'a str, price: Option<JsonDecimal>) -> Self {
        Self { name, price }
    }
}

/// Converts a decimal to a JSON number.
pub(crate) fn decimal_to_json(number: Decimal) -> Value {
    json!(number.to_f64())
}

pub(crate) fn parse_side(name: &str) -> Result<Side, String> {
    let sides = [Side::Buy, Side::Sell];
    let side = sides.into_iter().find(|side| side.name() == name);
    side.ok_or_else(|| format!("invalid side {name:?}: buy or sell"))
}

pub(crate) fn parse_time_in_force(name: &str) -> Result<TimeInForce, String> {
    let all = [
        TimeInForce::Day,
        TimeInForce::GoodTillCanceled,
        TimeInForce::ImmediateOrCancel,
        TimeInForce::FillOrKill,
    ];
    let time_in_force = all
        .into_iter()
        .find(|time_in_force| time_in_force.name() == name);
    time_in_force
        .ok_or_else(|| format!("unknown time in force {name:?}: expected day, gtc, ioc or fok"))
}

pub(crate) fn parse_order_type(
    name: &str,
    limit: PriceField<'_>,
    stop: PriceField<'_>,
) -> Result<OrderType, String> {
    match name {
        "market" => Ok(OrderType::Market),
        "limit" => Ok(limit_order_with_price(parse_price(limit)?)),
        "stop" => Ok(stop_order_with_price(parse_price(stop)?)),
        "stop_limit" => Ok(OrderType::StopLimit {
            stop_price: parse_price(stop)?,
            limit_price: parse_price(limit)?,
        }),
        other => Err(format!(
            "unknown order type {other:?}: expected market, limit, stop or stop_limit"
        )),
    }
}

/// Parses a trailing stop from either a dollar amount or a percentage.
pub(crate) fn parse_trailing_stop(
    amount: PriceField<'_>,
    percent: PriceField<'_>,
) -> Result<OrderType, String> {
    let trail = match (amount.price, percent.price) {
        (Some(_), None) => TrailingStopOffset::Amount(parse_price(amount)?),
        (None, Some(JsonDecimal(part))) => {
            let is_valid = part > Decimal::ZERO && part < Decimal::ONE_HUNDRED && part.scale() <= 2;
            match is_valid {
                true => TrailingStopOffset::Percent(part),
                false => {
                    let name = percent.name;
                    return Err(format!(
                        "{name} must be above 0 and below 100, with at most two decimal places"
                    ));
                }
            }
        }
        _ => {
            return Err(format!(
                "either {} or {} is required",
                amount.name, percent.name
            ));
        }
    };
    Ok(OrderType::TrailingStop(trail))
}

/// Validates a price: whole cents, or hundredths of a cent below one dollar.
pub(crate) fn parse_price(field: PriceField<'_>) -> Result<Decimal, String> {
    let PriceField { name, price } = field;
    let JsonDecimal(price) = price.ok_or_else(|| format!("{name} is required"))?;
    let digits = if price < Decimal::ONE { 4 } else { 2 };
    match price.scale() <= digits {
        _ if price <= Decimal::ZERO => Err(format!("{name} must be above 0")),
        _ if price > MAX_PRICE.into() => Err(format!("{name} may be at most {MAX_PRICE}")),
        true => Ok(price),
        false => Err(format!(
            "invalid {name} {price}. sub-penny increment does not fulfill minimum pricing criteria"
        )),
    }
}

/// Validates the exits of a position that is opened on `side`.
pub(crate) fn parse_bracket_exits(
    side: Side,
    profit: PriceField<'_>,
    stop: PriceField<'_>,
    limit: PriceField<'_>,
) -> Result<BracketExits, String> {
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
        return Err(format!(
            "{} and {} are the wrong way round",
            names.0, names.1
        ));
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

pub(crate) fn parse_quantity(
    name: &str,
    JsonDecimal(quantity): JsonDecimal,
) -> Result<Decimal, String> {
    let is_valid = quantity > Decimal::ZERO && quantity <= MAX_QUANTITY.into();
    match is_valid && quantity.scale() <= 9 {
        true => Ok(quantity),
        false => Err(format!("invalid {name} {quantity}")),
    }
}

pub(crate) fn validate_symbol(symbol: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '.';
    match !symbol.is_empty() && symbol.len() <= 20 && symbol.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(format!("asset {symbol:?} not found")),
    }
}
