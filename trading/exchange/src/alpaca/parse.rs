//! PURE: parses and validates Alpaca order requests.

use rust_decimal::Decimal;
use serde::Deserialize;
use tidings_trading_common::{
    json_fields::{
        self, JsonDecimal, PriceField, parse_order_type, parse_price, parse_time_in_force,
    },
    order_types::{OrderType, Side, TimeInForce},
};

use super::super::{
    InvalidRequest,
    account::{OrderRequest, ReplaceRequest as OrderChanges},
    order::{Order, OrderGroupRole, OrderStatus, Quote},
};

#[derive(Debug, Deserialize)]
pub(super) struct OrderBody {
    symbol: String,
    side: String,
    #[serde(rename = "type")]
    kind: String,
    time_in_force: String,
    qty: Option<JsonDecimal>,
    notional: Option<JsonDecimal>,
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
    trail_price: Option<JsonDecimal>,
    trail_percent: Option<JsonDecimal>,
    client_order_id: Option<String>,
    order_class: Option<String>,
    take_profit: Option<ExitLegBody>,
    stop_loss: Option<ExitLegBody>,
    #[serde(default)]
    extended_hours: bool,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct ExitLegBody {
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ReplaceBody {
    client_order_id: Option<String>,
    qty: Option<JsonDecimal>,
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
    time_in_force: Option<String>,
}

impl OrderBody {
    pub(super) fn symbol(&self) -> &str {
        &self.symbol
    }

    /// Validates the order against the current quote, and converts it to an `OrderRequest`.
    pub(super) fn into_request(self, quote: Quote) -> Result<OrderRequest, InvalidRequest> {
        json_fields::validate_symbol(&self.symbol)?;
        if self.extended_hours {
            return Err(InvalidRequest::Rule(
                "the simulated exchange does not support extended hours",
            ));
        }
        let side = json_fields::parse_side(&self.side)?;
        let time_in_force = parse_time_in_force(&self.time_in_force)?;
        let is_oco = self.order_class.as_deref() == Some("oco");
        // An OCO order has its limit price in `take_profit`.
        let profit = self.take_profit.filter(|_| is_oco);
        let limit = self.limit_price.or(profit.and_then(|it| it.limit_price));
        let order_type = match self.kind.as_str() {
            "trailing_stop" => json_fields::parse_trailing_stop(
                PriceField::new("trail_price", self.trail_price),
                PriceField::new("trail_percent", self.trail_percent),
            )?,
            other => parse_order_type(
                other,
                PriceField::new("limit_price", limit),
                PriceField::new("stop_price", self.stop_price),
            )?,
        };
        check_no_superfluous_price(order_type, self.limit_price, self.stop_price)?;
        check_stop_price(side, order_type.stop_price(), quote)?;
        let brackets = match self.order_class.as_deref() {
            None | Some("" | "simple") => None,
            Some("oco") if order_type.name() != "limit" => {
                return Err(InvalidRequest::Rule("oco orders must be limit orders"));
            }
            Some("oco") => None,
            Some("bracket") => Some(parse_bracket_exits(
                self.take_profit,
                self.stop_loss,
                side,
                time_in_force,
            )?),
            Some(other) => return Err(InvalidRequest::OrderClass(other.into())),
        };
        let loss = match is_oco {
            true => Some(
                parse_bracket_exits(
                    self.take_profit,
                    self.stop_loss,
                    side.opposite(),
                    time_in_force,
                )?
                .1,
            ),
            false => None,
        };
        let quantity = match (self.qty, self.notional) {
            (Some(quantity), None) => quantity,
            (None, Some(JsonDecimal(dollars))) => JsonDecimal(
                (dollars / quote.market_order_price(side))
                    .round_dp(9)
                    .normalize(),
            ),
            _ => {
                return Err(InvalidRequest::Rule(
                    "qty or notional is required, and not both",
                ));
            }
        };
        let quantity = json_fields::parse_quantity("qty", quantity)?;
        check_fraction(quantity, time_in_force, brackets.is_none() && !is_oco)?;
        check_client_order_id(self.client_order_id.as_deref())?;
        Ok(OrderRequest {
            client_order_id: self.client_order_id.filter(|name| !name.is_empty()),
            symbol: self.symbol,
            side,
            order_type,
            time_in_force,
            quantity,
            bracket_exits: brackets,
            oco_stop_leg: loss.map(|loss| (loss, None)),
        })
    }
}

impl ReplaceBody {
    /// Validates the changes to `old` by the rules for a new order.
    pub(super) fn into_request(
        self,
        old: &Order,
        quote: Quote,
    ) -> Result<OrderChanges, InvalidRequest> {
        let price = |name, value: Option<JsonDecimal>| {
            value
                .map(|one| parse_price(PriceField::new(name, Some(one))))
                .transpose()
        };
        let limit_price = price("limit_price", self.limit_price)?;
        let stop_price = price("stop_price", self.stop_price)?;
        let quantity = self
            .qty
            .map(|quantity| json_fields::parse_quantity("qty", quantity))
            .transpose()?;
        check_client_order_id(self.client_order_id.as_deref())?;
        let time_in_force = self
            .time_in_force
            .as_deref()
            .map(parse_time_in_force)
            .transpose()?;
        check_no_superfluous_price(old.order_type, self.limit_price, self.stop_price)?;
        if matches!(old.status, OrderStatus::Open | OrderStatus::PartlyFilled) {
            check_stop_price(old.side, stop_price, quote)?;
        }
        check_fraction(
            quantity.unwrap_or(old.quantity),
            time_in_force.unwrap_or(old.time_in_force),
            old.group_role == OrderGroupRole::Standalone,
        )?;
        Ok(OrderChanges {
            client_order_id: self.client_order_id.filter(|name| !name.is_empty()),
            quantity,
            limit_price,
            stop_price,
            time_in_force,
        })
    }
}

/// Rejects a price that the order type does not use (alpacahq/Alpaca-API#80).
fn check_no_superfluous_price(
    order_type: OrderType,
    limit: Option<JsonDecimal>,
    stop: Option<JsonDecimal>,
) -> Result<(), InvalidRequest> {
    if limit.is_some() && order_type.limit_price().is_none()
        || stop.is_some() && order_type.stop_price().is_none()
    {
        return Err(InvalidRequest::SuperfluousPrice(order_type.name()));
    }
    Ok(())
}

fn check_stop_price(side: Side, stop: Option<Decimal>, quote: Quote) -> Result<(), InvalidRequest> {
    if side == Side::Sell && stop.is_some_and(|stop| stop >= quote.mid_price()) {
        return Err(InvalidRequest::Rule(
            "stop price must be less than current price",
        ));
    }
    Ok(())
}

/// Applies the rules of docs.alpaca.markets/docs/fractional-trading.
fn check_fraction(
    quantity: Decimal,
    time_in_force: TimeInForce,
    is_simple: bool,
) -> Result<(), InvalidRequest> {
    match quantity.fract().is_zero() || is_simple && time_in_force == TimeInForce::Day {
        true => Ok(()),
        false => Err(InvalidRequest::Rule(
            "fractional orders must be simple DAY orders",
        )),
    }
}

fn parse_bracket_exits(
    profit: Option<ExitLegBody>,
    loss: Option<ExitLegBody>,
    side: Side,
    time_in_force: TimeInForce,
) -> Result<(OrderType, OrderType), InvalidRequest> {
    let (Some(profit), Some(loss)) = (profit, loss) else {
        return Err(InvalidRequest::Rule(
            "bracket orders require take_profit and stop_loss",
        ));
    };
    if !matches!(
        time_in_force,
        TimeInForce::Day | TimeInForce::GoodTillCanceled
    ) {
        return Err(InvalidRequest::Rule("bracket orders must be day or gtc"));
    }
    let exits = json_fields::parse_bracket_exits(
        side,
        PriceField::new("take_profit.limit_price", profit.limit_price),
        PriceField::new("stop_loss.stop_price", loss.stop_price),
        PriceField::new("stop_loss.limit_price", loss.limit_price),
    )?;
    Ok((exits.take_profit, exits.stop_loss))
}

fn check_client_order_id(name: Option<&str>) -> Result<(), InvalidRequest> {
    match name.is_some_and(|name| name.chars().count() > 128) {
        true => Err(InvalidRequest::Rule(
            "client_order_id must be no more than 128 characters",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::{Value, from_value, json};

    use super::*;
    use tidings_trading_common::order_types::limit_order_with_price;

    const QUOTE: Quote = Quote {
        bid: Decimal::ONE_HUNDRED,
        ask: Decimal::ONE_HUNDRED,
    };

    /// Parses a market order for one share, with `fields` overridden.
    fn parse_order(fields: &Value) -> Result<OrderRequest, Box<dyn std::error::Error>> {
        let mut order = json!({"symbol": "AAPL", "qty": "1", "side": "buy", "type": "market",
                               "time_in_force": "day"});
        for (name, value) in fields.as_object().unwrap() {
            order[name] = value.clone();
        }
        let order: OrderBody = from_value(order)?;
        Ok(order.into_request(QUOTE)?)
    }

    #[test]
    fn accepts_numbers_as_json_numbers_or_strings() {
        let limit = Decimal::new(15_025, 2);
        for (qty, price) in [(json!("2"), json!("150.25")), (json!(2.0), json!(150.25))] {
            let request =
                parse_order(&json!({"type": "limit", "qty": qty, "limit_price": price})).unwrap();
            assert_eq!(
                (request.quantity, request.order_type),
                (Decimal::TWO, limit_order_with_price(limit))
            );
        }
        let half = parse_order(&json!({"qty": null, "notional": "50"})).unwrap();
        assert_eq!(half.quantity, Decimal::new(5, 1));
    }

    #[test]
    fn rejects_invalid_orders_with_reason() {
        let bracket = |profit: i32, loss: i32| {
            json!({"order_class": "bracket", "take_profit": {"limit_price": profit},
                   "stop_loss": {"stop_price": loss}})
        };
        assert!(parse_order(&bracket(120, 80)).is_ok());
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
            (json!({"qty": 1.5, "time_in_force": "gtc"}), "fractional"),
            (json!({"qty": 0}), "invalid qty"),
            (json!({"qty": "many"}), "not a number"),
            (json!({"notional": 10}), "not both"),
            (json!({"symbol": "no such"}), "not found"),
            (json!({"client_order_id": "x".repeat(129)}), "128"),
        ] {
            let error = parse_order(&fields).unwrap_err().to_string();
            assert!(error.contains(reason), "{fields}: {error}");
        }
    }

    #[test]
    fn replacement_is_checked_like_a_new_order() {
        let (now, rng) = (std::time::UNIX_EPOCH, fastrand::Rng::with_seed(1));
        let mut account = crate::account::Account::new("1".into(), 1_000.into(), rng, now);
        let stop = json!({"type": "stop", "side": "sell", "stop_price": 90});
        account
            .place_order(parse_order(&stop).unwrap(), QUOTE, now)
            .unwrap();
        for (change, is_valid) in [
            (json!({"stop_price": 99}), true),
            (json!({"stop_price": 100}), false),
            (json!({"limit_price": 80}), false),
            (json!({"qty": 0.5, "time_in_force": "gtc"}), false),
        ] {
            let body = ReplaceBody::deserialize(&change).unwrap();
            let result = body.into_request(&account.orders()[0], QUOTE);
            assert_eq!(result.is_ok(), is_valid, "{change}");
        }
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_numbers(text in ".*", number in any::<f64>()) {
            drop(parse_order(&json!({"qty": text})));
            drop(parse_order(&json!({"qty": number, "type": "limit", "limit_price": number})));
        }
    }
}
