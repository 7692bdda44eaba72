//! Bodies of requests: orders and changes, as programs and users write them.

use rust_decimal::Decimal;
use serde::Deserialize;

use crate::{
    json_fields::{self, Number, PriceField},
    order::{Order, Terms, Wish},
    order_types::{Exits, Kind, Side},
    timestamp::now_ms,
};

/// How long an order may wait to be sent, in s, unless it says so itself; and at most.
const VALID: (u64, u64) = (60, 86_400);

/// An order, as a program asks for it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Wanted {
    pub(super) id: Option<super::Id>,
    symbol: String,
    side: String,
    #[serde(rename = "type")]
    kind: String,
    quantity: Number,
    limit_price: Option<Number>,
    stop_price: Option<Number>,
    time_in_force: Option<String>,
    take_profit: Option<Exit>,
    stop_loss: Option<Exit>,
    /// Stops the loss of what a limit order closes with a profit.
    or_stop: Option<Exit>,
    /// How far a trailing stop stays behind the price.
    trail_amount: Option<Number>,
    trail_percent: Option<Number>,
    /// Whether it may open nothing.
    close_only: Option<bool>,
    /// In s.
    valid_for: Option<u64>,
}

/// What a program wants of an order instead.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Change {
    quantity: Option<Number>,
    limit_price: Option<Number>,
    stop_price: Option<Number>,
    /// In s.
    valid_for: Option<u64>,
}

impl Change {
    /// What is wanted, where the rest stays as it is.
    pub(super) fn terms(&self, order: &Order) -> Result<Terms, String> {
        let (kind, quantity) = match &order.wants {
            Some(terms) => (terms.kind, terms.quantity),
            None => (order.wish.kind, order.wish.quantity),
        };
        has_no_other(kind, self.limit_price, self.stop_price)?;
        let limit = PriceField::new("limitPrice", self.limit_price.or(kind.limit().map(Number)));
        let stop = PriceField::new("stopPrice", self.stop_price.or(kind.stop().map(Number)));
        Ok(Terms {
            kind: match kind {
                Kind::Trail(_) => kind,
                kind => json_fields::kind(kind.name(), limit, stop)?,
            },
            quantity: match self.quantity {
                Some(quantity) => json_fields::quantity("quantity", quantity)?,
                None => quantity,
            },
            valid_until: valid_until(self.valid_for)?,
        })
    }
}

/// Refuses a price that an order of this kind does not take: whoever gives it has meant another kind, and
/// without it the order would be carried out at any price.
fn has_no_other(kind: Kind, limit: Option<Number>, stop: Option<Number>) -> Result<(), String> {
    let is_other =
        |given: Option<Number>, taken: Option<Decimal>| given.is_some() && taken.is_none();
    let other = match () {
        () if is_other(limit, kind.limit()) => "limitPrice",
        () if is_other(stop, kind.stop()) => "stopPrice",
        () => return Ok(()),
    };
    Err(format!("a {} order has no {other}", kind.name()))
}

/// Until when something may be sent that may wait so many seconds.
fn valid_until(valid_for: Option<u64>) -> Result<u64, String> {
    match valid_for.unwrap_or(VALID.0) {
        valid_for if valid_for > VALID.1 => Err(format!("validFor may be at most {}", VALID.1)),
        valid_for => Ok(now_ms() + valid_for * 1_000),
    }
}

/// With what a user comes back from the broker.
#[derive(Deserialize)]
pub(super) struct Back {
    pub(super) state: String,
    pub(super) code: Option<String>,
    /// Why there is no code.
    pub(super) error: Option<String>,
    /// The account at the broker that is meant, if the login has several.
    pub(super) number: Option<String>,
}

impl Back {
    pub(super) fn code(&self) -> Result<&str, &str> {
        let why = self.error.as_deref().unwrap_or("it gives no code");
        self.code.as_deref().ok_or(why)
    }
}

/// Which order at the broker one is.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Settled {
    /// It must be there, be it null.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) broker_id: Option<String>,
}

/// Where a position is closed again.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Exit {
    limit_price: Option<Number>,
    stop_price: Option<Number>,
}

impl Wanted {
    fn exits(&self, side: Side, entry: Kind) -> Result<Option<Exits>, String> {
        let (Some(profit), Some(loss)) = (&self.take_profit, &self.stop_loss) else {
            return match (&self.take_profit, &self.stop_loss) {
                (None, None) => Ok(None),
                _ => Err("takeProfit and stopLoss go together".into()),
            };
        };
        if profit.stop_price.is_some() {
            return Err("takeProfit has no stopPrice: it is a limit".into());
        }
        let profit = PriceField::new("takeProfit.limitPrice", profit.limit_price);
        let stop = PriceField::new("stopLoss.stopPrice", loss.stop_price);
        let limit = PriceField::new("stopLoss.limitPrice", loss.limit_price);
        let exits = json_fields::exits(side, profit, stop, limit)?;
        is_on_its_side(side, entry, &exits)?;
        Ok(Some(exits))
    }

    /// The other half of a pair that closes shares that are held.
    fn or_stop(&self, side: Side, kind: Kind) -> Result<Option<Kind>, String> {
        let Some(exit) = &self.or_stop else {
            return Ok(None);
        };
        let Kind::Limit { limit } = kind else {
            return Err(format!(
                "a {} order has no orStop: a limit order has",
                kind.name()
            ));
        };
        if self.take_profit.is_some() || self.stop_loss.is_some() {
            return Err(
                "orStop closes what is held, takeProfit and stopLoss what is still to be opened"
                    .into(),
            );
        }
        if self.close_only == Some(false) {
            return Err("an order with orStop only closes what is held".into());
        }
        let profit = PriceField::new("limitPrice", Some(Number(limit)));
        let stop = PriceField::new("orStop.stopPrice", exit.stop_price);
        let worst = PriceField::new("orStop.limitPrice", exit.limit_price);
        // It closes what was opened on the other side.
        let exits = json_fields::exits(side.other(), profit, stop, worst)?;
        is_on_its_side(side.other(), Kind::Market, &exits)?;
        Ok(Some(exits.loss))
    }

    pub(super) fn wish(&self) -> Result<Wish, String> {
        let symbol = self.symbol.to_uppercase();
        json_fields::symbol(&symbol)?;
        let prices = (
            PriceField::new("limitPrice", self.limit_price),
            PriceField::new("stopPrice", self.stop_price),
        );
        let valid_until = valid_until(self.valid_for)?;
        let side = json_fields::side(&self.side)?;
        let trail = (
            PriceField::new("trailAmount", self.trail_amount),
            PriceField::new("trailPercent", self.trail_percent),
        );
        let kind = match self.kind.as_str() {
            "trailing_stop" => json_fields::trail(trail.0, trail.1)?,
            other => json_fields::kind(other, prices.0, prices.1)
                .map_err(|why| why.replace(" or stop_limit", ", stop_limit or trailing_stop"))?,
        };
        has_no_other(kind, self.limit_price, self.stop_price)?;
        let trails = [trail.0, trail.1];
        if let Some(PriceField { name, .. }) = trails.iter().find(|it| it.number.is_some())
            && kind.trail().is_none()
        {
            return Err(format!("a {} order has no {name}", kind.name()));
        }
        Ok(Wish {
            symbol,
            exits: self.exits(side, kind)?,
            or_stop: self.or_stop(side, kind)?,
            close_only: self.close_only,
            side,
            kind,
            holds: json_fields::holds(self.time_in_force.as_deref().unwrap_or("day"))?,
            quantity: json_fields::quantity("quantity", self.quantity)?,
            valid_until,
        })
    }
}

/// Refuses exits that would close the position at once, or never: those on the wrong side of the price at which
/// it is opened, as far as the order says it, and a stop whose limit the price has passed when it is reached.
fn is_on_its_side(side: Side, entry: Kind, exits: &Exits) -> Result<(), String> {
    let is_before = |one: Decimal, other: Decimal| match side {
        Side::Buy => one < other,
        Side::Sell => one > other,
    };
    let beyond = match side {
        Side::Buy => ("above", "below"),
        Side::Sell => ("below", "above"),
    };
    let (profit, stop) = (exits.profit.limit(), exits.loss.stop());
    if let Some(price) = entry.limit().or(entry.stop()) {
        if profit.is_some_and(|profit| !is_before(price, profit)) {
            let side = beyond.0;
            return Err(format!(
                "takeProfit.limitPrice must be {side} the order's price, {price}"
            ));
        }
        if stop.is_some_and(|stop| !is_before(stop, price)) {
            let side = beyond.1;
            return Err(format!(
                "stopLoss.stopPrice must be {side} the order's price, {price}"
            ));
        }
    }
    match exits.loss.limit().zip(stop) {
        Some((limit, stop)) if is_before(stop, limit) => {
            let side = beyond.0;
            Err(format!(
                "stopLoss.limitPrice must not be {side} its stopPrice, {stop}"
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::order_types::{Trail, stop_at};

    /// An order for a share with these fields changed.
    fn read(fields: &Value) -> Result<Wish, String> {
        let mut order = json!({"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1});
        for (name, value) in fields.as_object().unwrap() {
            order[name] = value.clone();
        }
        let wanted: Wanted = from_value(order).map_err(|error| error.to_string())?;
        wanted.wish()
    }

    /// A program whose order was of the wrong kind has bought at any price (alpacahq/Alpaca-API#80).
    #[test]
    fn a_price_that_would_be_ignored_is_refused_by_its_name() {
        for (kind, limit, stop, name) in [
            ("market", Some(100), None, "limitPrice"),
            ("market", None, Some(100), "stopPrice"),
            ("stop", Some(99), Some(100), "limitPrice"),
            ("limit", Some(95), Some(90), "stopPrice"),
        ] {
            let fields = json!({"type": kind, "limitPrice": limit, "stopPrice": stop});
            let reason = format!("a {kind} order has no {name}");
            assert_eq!(read(&fields), Err(reason));
        }
        for (fields, reason) in [
            (
                json!({"takeProfit": {"limitPrice": 170, "stopPrice": 165}, "stopLoss": {"stopPrice": 140}}),
                "takeProfit has no stopPrice",
            ),
            (json!({"price": 100}), "unknown field `price`"),
            (
                json!({"takeProfit": {"price": 170}, "stopLoss": {"stopPrice": 140}}),
                "unknown field `price`",
            ),
        ] {
            let refusal = read(&fields).unwrap_err();
            assert!(refusal.contains(reason), "{fields}: {refusal}");
        }
        // What is null was not given.
        assert!(read(&json!({"limitPrice": null, "stopPrice": null})).is_ok());
    }

    #[test]
    fn what_is_held_is_closed_by_a_stop_that_trails_or_by_a_pair() {
        let trail = read(&json!({"type": "trailing_stop", "side": "sell", "trailPercent": 2.5}));
        let percent = Trail::Percent(Decimal::new(25, 1));
        assert_eq!(trail.unwrap().kind, Kind::Trail(percent));
        let pair = |side, limit: i32, stop: i32| {
            read(
                &json!({"type": "limit", "side": side, "limitPrice": limit, "orStop": {"stopPrice": stop}}),
            )
        };
        assert_eq!(pair("sell", 170, 140).unwrap().or_stop, Some(stop_at(140)));
        assert!(pair("buy", 130, 140).is_ok());
        let shut = json!({"side": "sell", "closeOnly": true});
        assert_eq!(read(&shut).unwrap().close_only, Some(true));
        for (fields, kind, name) in [
            (json!({"orStop": {"stopPrice": 1}}), "market", "orStop"),
            (json!({"trailAmount": 1}), "market", "trailAmount"),
            (
                json!({"type": "trailing_stop", "trailAmount": 1, "stopPrice": 5}),
                "trailing_stop",
                "stopPrice",
            ),
        ] {
            let refusal = read(&fields).unwrap_err();
            let reason = format!("a {kind} order has no {name}");
            assert!(refusal.starts_with(&reason), "{refusal}");
        }
        let of_kind = |kind: &str| read(&json!({ "type": kind }));
        for (wrong, reason) in [
            (pair("sell", 140, 170), "the wrong way round"),
            (of_kind("trailing_stop"), "trailPercent is required"),
            (of_kind("no"), "stop, stop_limit or trailing_stop"),
        ] {
            let refusal = wrong.unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }

    #[test]
    fn every_price_has_a_maximum() {
        for fields in [
            json!({"type": "limit", "limitPrice": 1e26}),
            json!({"type": "stop", "stopPrice": 10_000_001}),
            json!({"type": "trailing_stop", "trailAmount": "1e20"}),
            json!({"takeProfit": {"limitPrice": 1e26}, "stopLoss": {"stopPrice": 1}}),
        ] {
            assert!(
                read(&fields)
                    .unwrap_err()
                    .ends_with("may be at most 10000000"),
                "{fields}"
            );
        }
    }

    #[test]
    fn exits_lie_on_both_sides_of_the_entry() {
        let bracket = |side, profit: i32, stop: i32, worst: Option<i32>| {
            read(&json!({
                "side": side, "type": "limit", "limitPrice": 150, "takeProfit": {"limitPrice": profit},
                "stopLoss": {"stopPrice": stop, "limitPrice": worst},
            }))
        };
        let (buy, sell) = ("buy", "sell");
        assert!(bracket(buy, 160, 140, None).is_ok());
        assert!(bracket(buy, 160, 140, Some(140)).is_ok());
        assert!(bracket(sell, 140, 160, Some(161)).is_ok());
        for (side, profit, stop, worst, reason) in [
            (buy, 149, 140, None, "takeProfit.limitPrice must be above"),
            (buy, 160, 150, None, "stopLoss.stopPrice must be below"),
            (sell, 151, 160, None, "takeProfit.limitPrice must be below"),
            (sell, 140, 145, None, "stopLoss.stopPrice must be above"),
            (buy, 160, 140, Some(141), "must not be above its stopPrice"),
            (sell, 140, 160, Some(159), "must not be below its stopPrice"),
        ] {
            let refusal = bracket(side, profit, stop, worst).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
