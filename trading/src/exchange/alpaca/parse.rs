//! PURE: reading orders from requests.

use serde::Deserialize;

use super::super::{
    account::{Change as Changed, Wish},
    order::Quote,
};
use crate::{
    json_fields::{self, Number, PriceField, holds, kind, price},
    order_types::{Kind, Side, TimeInForce},
};

#[derive(Debug, Deserialize)]
pub(super) struct Order {
    symbol: String,
    side: String,
    #[serde(rename = "type")]
    kind: String,
    time_in_force: String,
    qty: Option<Number>,
    notional: Option<Number>,
    limit_price: Option<Number>,
    stop_price: Option<Number>,
    trail_price: Option<Number>,
    trail_percent: Option<Number>,
    client_order_id: Option<String>,
    order_class: Option<String>,
    take_profit: Option<Exit>,
    stop_loss: Option<Exit>,
    #[serde(default)]
    extended_hours: bool,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Exit {
    limit_price: Option<Number>,
    stop_price: Option<Number>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Change {
    client_order_id: Option<String>,
    qty: Option<Number>,
    limit_price: Option<Number>,
    stop_price: Option<Number>,
    time_in_force: Option<String>,
}

impl Order {
    pub(super) fn symbol(&self) -> &str {
        &self.symbol
    }

    /// What is wanted, if it makes sense at these prices.
    pub(super) fn wish(self, quote: Quote) -> Result<Wish, String> {
        json_fields::symbol(&self.symbol)?;
        if self.extended_hours {
            return Err("extended hours are not kept here: it is always open".into());
        }
        let side = json_fields::side(&self.side)?;
        let holds = holds(&self.time_in_force)?;
        let is_pair = self.order_class.as_deref() == Some("oco");
        // The limit of a pair is told with its profit.
        let profit = self.take_profit.filter(|_| is_pair);
        let limit = self.limit_price.or(profit.and_then(|it| it.limit_price));
        let kind = match self.kind.as_str() {
            "trailing_stop" => json_fields::trail(
                PriceField::new("trail_price", self.trail_price),
                PriceField::new("trail_percent", self.trail_percent),
            )?,
            other => kind(
                other,
                PriceField::new("limit_price", limit),
                PriceField::new("stop_price", self.stop_price),
            )?,
        };
        // So does the broker (alpacahq/Alpaca-API#80).
        if self.limit_price.is_some() && kind.limit().is_none()
            || self.stop_price.is_some() && kind.stop().is_none()
        {
            let name = kind.name();
            return Err(format!("{name} orders require no such limit or stop price"));
        }
        if let (Side::Sell, Kind::Stop { stop } | Kind::StopLimit { stop, .. }) = (side, kind)
            && stop >= quote.price()
        {
            return Err("stop price must be less than current price".into());
        }
        let brackets = match self.order_class.as_deref() {
            None | Some("" | "simple") => None,
            Some("oco") if kind.name() != "limit" => {
                return Err("oco orders must be limit orders".into());
            }
            Some("oco") => None,
            Some("bracket") => Some(exits(self.take_profit, self.stop_loss, side, holds)?),
            Some(other) => return Err(format!("order class {other} is not known here")),
        };
        let loss = match is_pair {
            true => Some(exits(self.take_profit, self.stop_loss, side.other(), holds)?.1),
            false => None,
        };
        let quantity = match (self.qty, self.notional) {
            (Some(quantity), None) => quantity,
            (None, Some(Number(dollars))) => {
                Number((dollars / quote.taken_by(side)).round_dp(9).normalize())
            }
            _ => return Err("qty or notional is required, and not both".into()),
        };
        let quantity = json_fields::quantity("qty", quantity)?;
        check_name(self.client_order_id.as_deref())?;
        Ok(Wish {
            client_id: self.client_order_id.filter(|name| !name.is_empty()),
            symbol: self.symbol,
            side,
            kind,
            holds,
            quantity,
            exits: brackets,
            or_stop: loss.map(|loss| (loss, None)),
        })
    }
}

impl Change {
    pub(super) fn change(self) -> Result<Changed, String> {
        let price = |name, value: Option<Number>| {
            value
                .map(|one| price(PriceField::new(name, Some(one))))
                .transpose()
        };
        let limit = price("limit_price", self.limit_price)?;
        let stop = price("stop_price", self.stop_price)?;
        let quantity = self
            .qty
            .map(|quantity| json_fields::quantity("qty", quantity))
            .transpose()?;
        check_name(self.client_order_id.as_deref())?;
        Ok(Changed {
            client_id: self.client_order_id.filter(|name| !name.is_empty()),
            quantity,
            limit,
            stop,
            holds: self.time_in_force.as_deref().map(holds).transpose()?,
        })
    }
}

fn exits(
    profit: Option<Exit>,
    loss: Option<Exit>,
    side: Side,
    holds: TimeInForce,
) -> Result<(Kind, Kind), String> {
    let (Some(profit), Some(loss)) = (profit, loss) else {
        return Err("bracket orders require take_profit and stop_loss".into());
    };
    if !matches!(holds, TimeInForce::Day | TimeInForce::UntilCanceled) {
        return Err("bracket orders must be day or gtc".into());
    }
    let exits = json_fields::exits(
        side,
        PriceField::new("take_profit.limit_price", profit.limit_price),
        PriceField::new("stop_loss.stop_price", loss.stop_price),
        PriceField::new("stop_loss.limit_price", loss.limit_price),
    )?;
    Ok((exits.profit, exits.loss))
}

fn check_name(name: Option<&str>) -> Result<(), String> {
    match name.is_some_and(|name| name.chars().count() > 128) {
        true => Err("client_order_id must be no more than 128 characters".into()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use rust_decimal::Decimal;
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::order_types::limit_at;

    const QUOTE: Quote = Quote {
        bid: Decimal::ONE_HUNDRED,
        ask: Decimal::ONE_HUNDRED,
    };

    /// An order for one share with these fields changed.
    fn read(fields: &Value) -> Result<Wish, String> {
        let mut order = json!({"symbol": "AAPL", "qty": "1", "side": "buy", "type": "market",
                               "time_in_force": "day"});
        for (name, value) in fields.as_object().unwrap() {
            order[name] = value.clone();
        }
        let order: Order = from_value(order).map_err(|error| error.to_string())?;
        order.wish(QUOTE)
    }

    #[test]
    fn numbers_come_as_numbers_and_as_text() {
        let limit = Decimal::new(15_025, 2);
        for (qty, price) in [(json!("2"), json!("150.25")), (json!(2.0), json!(150.25))] {
            let wish = read(&json!({"type": "limit", "qty": qty, "limit_price": price})).unwrap();
            assert_eq!((wish.quantity, wish.kind), (Decimal::TWO, limit_at(limit)));
        }
        let half = read(&json!({"qty": null, "notional": "50"})).unwrap();
        assert_eq!(half.quantity, Decimal::new(5, 1));
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_its_reason() {
        let bracket = |profit: i32, loss: i32| {
            json!({"order_class": "bracket", "take_profit": {"limit_price": profit},
                   "stop_loss": {"stop_price": loss}})
        };
        assert!(read(&bracket(120, 80)).is_ok());
        for (fields, reason) in [
            (bracket(80, 120), "wrong way round"),
            (json!({"order_class": "bracket"}), "require take_profit"),
            (json!({"type": "limit"}), "limit_price is required"),
            (json!({"type": "limit", "limit_price": 1.234}), "sub-penny"),
            (
                json!({"type": "trailing_stop"}),
                "either trail_price or trail_percent",
            ),
            (
                json!({"order_class": "oco", "side": "sell"}),
                "must be limit orders",
            ),
            (
                json!({"type": "stop", "side": "sell", "stop_price": 100}),
                "less than current price",
            ),
            (json!({"limit_price": 100}), "market orders require no"),
            (json!({"qty": 0}), "invalid qty"),
            (json!({"qty": "many"}), "not a number"),
            (json!({"notional": 10}), "not both"),
            (json!({"symbol": "no such"}), "not found"),
            (json!({"client_order_id": "x".repeat(129)}), "128"),
        ] {
            let refusal = read(&fields).unwrap_err();
            assert!(refusal.contains(reason), "{fields}: {refusal}");
        }
    }

    proptest! {
        #[test]
        fn any_number_is_read_or_refused(text in ".*", number in any::<f64>()) {
            drop(read(&json!({"qty": text})));
            drop(read(&json!({"qty": number, "type": "limit", "limit_price": number})));
        }
    }
}
