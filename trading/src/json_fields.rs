//! PURE: fields of orders in JSON, as programs write them: numbers, prices, sides.

use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::order_types::{Exits, Kind, Side, TimeInForce, Trail, limit_at, stop_at};

/// The highest price of an order, in dollars. With the largest quantity, no value comes near an overflow.
const MAX_PRICE: u32 = 10_000_000;
const MAX_QUANTITY: u32 = 1_000_000_000;

/// A number, as a number or as text: programs send both.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(try_from = "Value")]
pub(crate) struct Number(pub(crate) Decimal);

impl TryFrom<Value> for Number {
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

/// A field that may have a price.
#[derive(Clone, Copy)]
pub(crate) struct PriceField<'a> {
    pub(crate) name: &'a str,
    pub(crate) number: Option<Number>,
}

impl<'a> PriceField<'a> {
    pub(crate) fn new(name: &'a str, number: Option<Number>) -> Self {
        Self { name, number }
    }
}

/// A number for those who show it.
pub(crate) fn shown(number: Decimal) -> Value {
    json!(number.to_f64())
}

pub(crate) fn side(name: &str) -> Result<Side, String> {
    let sides = [Side::Buy, Side::Sell];
    let side = sides.into_iter().find(|side| side.name() == name);
    side.ok_or_else(|| format!("invalid side {name:?}: buy or sell"))
}

pub(crate) fn holds(name: &str) -> Result<TimeInForce, String> {
    let all = [
        TimeInForce::Day,
        TimeInForce::UntilCanceled,
        TimeInForce::AtOnce,
        TimeInForce::AllAtOnce,
    ];
    let holds = all.into_iter().find(|holds| holds.name() == name);
    holds.ok_or_else(|| format!("{name:?} is not known: day, gtc, ioc or fok"))
}

pub(crate) fn kind(
    name: &str,
    limit: PriceField<'_>,
    stop: PriceField<'_>,
) -> Result<Kind, String> {
    match name {
        "market" => Ok(Kind::Market),
        "limit" => Ok(limit_at(price(limit)?)),
        "stop" => Ok(stop_at(price(stop)?)),
        "stop_limit" => Ok(Kind::StopLimit {
            stop: price(stop)?,
            limit: price(limit)?,
        }),
        other => Err(format!(
            "{other:?} is not known: market, limit, stop or stop_limit"
        )),
    }
}

/// A stop that follows the price: by an amount of money, or by so many hundredths of it.
pub(crate) fn trail(amount: PriceField<'_>, percent: PriceField<'_>) -> Result<Kind, String> {
    let trail = match (amount.number, percent.number) {
        (Some(_), None) => Trail::Amount(price(amount)?),
        (None, Some(Number(part))) => {
            let is_sound = part > Decimal::ZERO && part < Decimal::ONE_HUNDRED && part.scale() <= 2;
            match is_sound {
                true => Trail::Percent(part),
                false => {
                    let name = percent.name;
                    return Err(format!(
                        "{name} is above 0 and below 100, with two digits at most"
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
    Ok(Kind::Trail(trail))
}

/// A price has whole cents; below a dollar, hundredths of them.
pub(crate) fn price(field: PriceField<'_>) -> Result<Decimal, String> {
    let PriceField { name, number } = field;
    let Number(price) = number.ok_or_else(|| format!("{name} is required"))?;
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

/// The exits of a position that is opened on this side.
pub(crate) fn exits(
    side: Side,
    profit: PriceField<'_>,
    stop: PriceField<'_>,
    limit: PriceField<'_>,
) -> Result<Exits, String> {
    let (names, limit) = (
        (profit.name, stop.name),
        limit.number.map(|_| price(limit)).transpose()?,
    );
    let (profit, stop) = (price(profit)?, price(stop)?);
    let is_sound = match side {
        Side::Buy => profit > stop,
        Side::Sell => profit < stop,
    };
    if !is_sound {
        return Err(format!(
            "{} and {} are the wrong way round",
            names.0, names.1
        ));
    }
    Ok(Exits {
        profit: limit_at(profit),
        loss: match limit {
            None => stop_at(stop),
            Some(limit) => Kind::StopLimit { stop, limit },
        },
    })
}

pub(crate) fn quantity(name: &str, Number(quantity): Number) -> Result<Decimal, String> {
    let is_sound = quantity > Decimal::ZERO && quantity <= MAX_QUANTITY.into();
    match is_sound && quantity.scale() <= 9 {
        true => Ok(quantity),
        false => Err(format!("invalid {name} {quantity}")),
    }
}

pub(crate) fn symbol(symbol: &str) -> Result<(), String> {
    let is_good = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '.';
    match !symbol.is_empty() && symbol.len() <= 20 && symbol.chars().all(is_good) {
        true => Ok(()),
        false => Err(format!("asset {symbol:?} not found")),
    }
}
