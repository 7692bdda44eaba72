//! Request bodies for placing and replacing orders, and their validation.

use rust_decimal::Decimal;
use serde::Deserialize;

use crate::{
    json_fields::{self, JsonDecimal, PriceField},
    order::{Order, OrderRequest, ReplaceRequest},
    order_types::{BracketExits, OrderType, Side},
    timestamp::now_ms,
};

/// Default of `validFor`, the time for which an order may wait to be sent.
const DEFAULT_SEND_TIMEOUT_SECS: u64 = 60;
/// Maximum of `validFor`.
const MAX_SEND_TIMEOUT_SECS: u64 = 86_400;

/// Body of a request to place an order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct NewOrderBody {
    pub(super) id: Option<super::CallerSuppliedId>,
    symbol: String,
    side: String,
    #[serde(rename = "type")]
    order_type: String,
    quantity: JsonDecimal,
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
    time_in_force: Option<String>,
    take_profit: Option<ExitOrderPrices>,
    stop_loss: Option<ExitOrderPrices>,
    /// Stop that forms a one-cancels-other (OCO) pair with this limit order.
    #[serde(rename = "orStop")]
    oco_stop: Option<ExitOrderPrices>,
    /// Distance of a trailing stop from the best price.
    trail_amount: Option<JsonDecimal>,
    trail_percent: Option<JsonDecimal>,
    /// Whether the order may only reduce a position.
    close_only: Option<bool>,
    /// Seconds within which the order must be sent.
    #[serde(rename = "validFor")]
    valid_for_secs: Option<u64>,
}

/// Body of a request to replace an order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ReplaceOrderBody {
    quantity: Option<JsonDecimal>,
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
    /// Seconds within which the replacement must be sent.
    #[serde(rename = "validFor")]
    valid_for_secs: Option<u64>,
}

impl ReplaceOrderBody {
    /// Builds the replace request, taking omitted fields from the order.
    pub(super) fn to_replace_request(&self, order: &Order) -> Result<ReplaceRequest, String> {
        let (kind, quantity) = match &order.pending_replacement {
            Some(replace_request) => (replace_request.order_type, replace_request.quantity),
            None => (order.request.order_type, order.request.quantity),
        };
        reject_unused_prices(kind, self.limit_price, self.stop_price)?;
        let limit = PriceField::new(
            "limitPrice",
            self.limit_price.or(kind.limit_price().map(JsonDecimal)),
        );
        let stop = PriceField::new(
            "stopPrice",
            self.stop_price.or(kind.stop_price().map(JsonDecimal)),
        );
        Ok(ReplaceRequest {
            order_type: match kind {
                OrderType::TrailingStop(_) => kind,
                kind => json_fields::parse_order_type(kind.name(), limit, stop)?,
            },
            quantity: match self.quantity {
                Some(quantity) => json_fields::parse_quantity("quantity", quantity)?,
                None => quantity,
            },
            send_deadline_ms: compute_send_deadline(self.valid_for_secs)?,
        })
    }
}

/// Rejects a price that the order type does not use. The caller probably meant another type, and
/// ignoring the price could execute the order at any price.
fn reject_unused_prices(
    kind: OrderType,
    limit: Option<JsonDecimal>,
    stop: Option<JsonDecimal>,
) -> Result<(), String> {
    let is_unused =
        |given: Option<JsonDecimal>, used: Option<Decimal>| given.is_some() && used.is_none();
    let unused = match () {
        () if is_unused(limit, kind.limit_price()) => "limitPrice",
        () if is_unused(stop, kind.stop_price()) => "stopPrice",
        () => return Ok(()),
    };
    Err(format!("a {} order has no {unused}", kind.name()))
}

/// Converts `validFor` seconds into a send deadline, in ms since the Unix epoch.
fn compute_send_deadline(valid_for: Option<u64>) -> Result<u64, String> {
    match valid_for.unwrap_or(DEFAULT_SEND_TIMEOUT_SECS) {
        valid_for if valid_for > MAX_SEND_TIMEOUT_SECS => {
            Err(format!("validFor may be at most {MAX_SEND_TIMEOUT_SECS}"))
        }
        valid_for => Ok(now_ms() + valid_for * 1_000),
    }
}

/// Parameters of the broker's OAuth redirect.
#[derive(Deserialize)]
pub(super) struct OAuthCallbackParams {
    pub(super) state: String,
    #[serde(rename = "code")]
    pub(super) authorization_code: Option<String>,
    /// The broker's error, if there is no code.
    pub(super) error: Option<String>,
    /// Broker account number to use, if the login has several accounts.
    #[serde(rename = "number")]
    pub(super) account_number: Option<String>,
}

impl OAuthCallbackParams {
    pub(super) fn authorization_code(&self) -> Result<&str, &str> {
        let reason = self.error.as_deref().unwrap_or("no authorization code");
        self.authorization_code.as_deref().ok_or(reason)
    }
}

/// Body of `POST …/settle`, which manually matches an order with a broker order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ManualOrderMatchBody {
    /// The broker's id for the order. The field is required; `null` means that the broker does not
    /// have the order.
    #[serde(deserialize_with = "Option::deserialize")]
    #[serde(rename = "brokerId")]
    pub(super) broker_order_id: Option<String>,
}

/// Prices of a take-profit or stop-loss order.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ExitOrderPrices {
    limit_price: Option<JsonDecimal>,
    stop_price: Option<JsonDecimal>,
}

impl NewOrderBody {
    fn parse_bracket_exits(
        &self,
        side: Side,
        entry: OrderType,
    ) -> Result<Option<BracketExits>, String> {
        let (Some(profit), Some(loss)) = (&self.take_profit, &self.stop_loss) else {
            return match (&self.take_profit, &self.stop_loss) {
                (None, None) => Ok(None),
                _ => Err("takeProfit and stopLoss must be given together".into()),
            };
        };
        if profit.stop_price.is_some() {
            return Err("takeProfit has no stopPrice: it is a limit order".into());
        }
        let profit = PriceField::new("takeProfit.limitPrice", profit.limit_price);
        let stop = PriceField::new("stopLoss.stopPrice", loss.stop_price);
        let limit = PriceField::new("stopLoss.limitPrice", loss.limit_price);
        let exits = json_fields::parse_bracket_exits(side, profit, stop, limit)?;
        validate_exit_prices(side, entry, &exits)?;
        Ok(Some(exits))
    }

    /// Validates `orStop`, the stop leg of an OCO pair that closes an existing position.
    fn oco_stop(&self, side: Side, kind: OrderType) -> Result<Option<OrderType>, String> {
        let Some(exit) = &self.oco_stop else {
            return Ok(None);
        };
        let OrderType::Limit { limit_price } = kind else {
            return Err(format!(
                "a {} order has no orStop: only a limit order can have one",
                kind.name()
            ));
        };
        if self.take_profit.is_some() || self.stop_loss.is_some() {
            return Err(
                "orStop cannot be combined with takeProfit or stopLoss: it closes an existing \
                 position, and they close a new one"
                    .into(),
            );
        }
        if self.close_only == Some(false) {
            return Err(
                "orStop cannot be combined with closeOnly: false, because it only closes a \
                 position"
                    .into(),
            );
        }
        let profit = PriceField::new("limitPrice", Some(JsonDecimal(limit_price)));
        let stop = PriceField::new("orStop.stopPrice", exit.stop_price);
        let stop_limit = PriceField::new("orStop.limitPrice", exit.limit_price);
        // The position being closed was opened on the opposite side.
        let exits = json_fields::parse_bracket_exits(side.opposite(), profit, stop, stop_limit)?;
        validate_exit_prices(side.opposite(), OrderType::Market, &exits)?;
        Ok(Some(exits.stop_loss))
    }

    pub(super) fn to_order_request(&self) -> Result<OrderRequest, String> {
        let symbol = self.symbol.to_uppercase();
        json_fields::validate_symbol(&symbol)?;
        let prices = (
            PriceField::new("limitPrice", self.limit_price),
            PriceField::new("stopPrice", self.stop_price),
        );
        let send_deadline_ms = compute_send_deadline(self.valid_for_secs)?;
        let side = json_fields::parse_side(&self.side)?;
        let trail = (
            PriceField::new("trailAmount", self.trail_amount),
            PriceField::new("trailPercent", self.trail_percent),
        );
        let order_type = match self.order_type.as_str() {
            "trailing_stop" => json_fields::parse_trailing_stop(trail.0, trail.1)?,
            other => {
                json_fields::parse_order_type(other, prices.0, prices.1).map_err(|reason| {
                    reason.replace(" or stop_limit", ", stop_limit or trailing_stop")
                })?
            }
        };
        reject_unused_prices(order_type, self.limit_price, self.stop_price)?;
        let trails = [trail.0, trail.1];
        if let Some(PriceField { name, .. }) = trails.iter().find(|it| it.price.is_some())
            && order_type.trail_offset().is_none()
        {
            return Err(format!("a {} order has no {name}", order_type.name()));
        }
        Ok(OrderRequest {
            symbol,
            bracket_exits: self.parse_bracket_exits(side, order_type)?,
            oco_stop: self.oco_stop(side, order_type)?,
            close_only: self.close_only,
            side,
            order_type,
            time_in_force: json_fields::parse_time_in_force(
                self.time_in_force.as_deref().unwrap_or("day"),
            )?,
            quantity: json_fields::parse_quantity("quantity", self.quantity)?,
            send_deadline_ms,
        })
    }
}

/// Rejects exits that would trigger immediately or never fill: exits on the wrong side of the entry
/// price (if the order has one), and a stop-limit whose limit has already been passed when it
/// triggers.
fn validate_exit_prices(side: Side, entry: OrderType, exits: &BracketExits) -> Result<(), String> {
    let is_before = |one: Decimal, other: Decimal| match side {
        Side::Buy => one < other,
        Side::Sell => one > other,
    };
    let beyond = match side {
        Side::Buy => ("above", "below"),
        Side::Sell => ("below", "above"),
    };
    let (profit, stop) = (
        exits.take_profit.limit_price(),
        exits.stop_loss.stop_price(),
    );
    if let Some(price) = entry.limit_price().or(entry.stop_price()) {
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
    match exits.stop_loss.limit_price().zip(stop) {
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
    use crate::order_types::{TrailingStopOffset, stop_order_with_price};

    /// Parses a market order for one share, with `fields` overridden.
    fn parse_order(fields: &Value) -> Result<OrderRequest, String> {
        let mut order = json!({"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1});
        for (name, value) in fields.as_object().unwrap() {
            order[name] = value.clone();
        }
        let body: NewOrderBody = from_value(order).map_err(|error| error.to_string())?;
        body.to_order_request()
    }

    /// Guards against buying at any price because of a wrong order type, as a program once did
    /// (alpacahq/Alpaca-API#80).
    #[test]
    fn error_for_unused_price_names_the_field() {
        for (kind, limit, stop, name) in [
            ("market", Some(100), None, "limitPrice"),
            ("market", None, Some(100), "stopPrice"),
            ("stop", Some(99), Some(100), "limitPrice"),
            ("limit", Some(95), Some(90), "stopPrice"),
        ] {
            let fields = json!({"type": kind, "limitPrice": limit, "stopPrice": stop});
            let reason = format!("a {kind} order has no {name}");
            assert_eq!(parse_order(&fields), Err(reason));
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
            let error = parse_order(&fields).unwrap_err();
            assert!(error.contains(reason), "{fields}: {error}");
        }
        // `null` counts as omitted.
        assert!(parse_order(&json!({"limitPrice": null, "stopPrice": null})).is_ok());
    }

    #[test]
    fn parses_trailing_stop_and_oco_orders() {
        let trail =
            parse_order(&json!({"type": "trailing_stop", "side": "sell", "trailPercent": 2.5}));
        let percent = TrailingStopOffset::Percent(Decimal::new(25, 1));
        assert_eq!(trail.unwrap().order_type, OrderType::TrailingStop(percent));
        let pair = |side, limit: i32, stop: i32| {
            parse_order(
                &json!({"type": "limit", "side": side, "limitPrice": limit, "orStop": {"stopPrice": stop}}),
            )
        };
        assert_eq!(
            pair("sell", 170, 140).unwrap().oco_stop,
            Some(stop_order_with_price(140))
        );
        assert!(pair("buy", 130, 140).is_ok());
        let close_only = json!({"side": "sell", "closeOnly": true});
        assert_eq!(parse_order(&close_only).unwrap().close_only, Some(true));
        for (fields, kind, name) in [
            (json!({"orStop": {"stopPrice": 1}}), "market", "orStop"),
            (json!({"trailAmount": 1}), "market", "trailAmount"),
            (
                json!({"type": "trailing_stop", "trailAmount": 1, "stopPrice": 5}),
                "trailing_stop",
                "stopPrice",
            ),
        ] {
            let error = parse_order(&fields).unwrap_err();
            let reason = format!("a {kind} order has no {name}");
            assert!(error.starts_with(&reason), "{error}");
        }
        let of_kind = |kind: &str| parse_order(&json!({ "type": kind }));
        for (result, reason) in [
            (pair("sell", 140, 170), "the wrong way round"),
            (of_kind("trailing_stop"), "trailPercent is required"),
            (of_kind("no"), "stop, stop_limit or trailing_stop"),
        ] {
            let error = result.unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn excessive_value_is_rejected_in_every_price_field() {
        for fields in [
            json!({"type": "limit", "limitPrice": 1e26}),
            json!({"type": "stop", "stopPrice": 10_000_001}),
            json!({"type": "trailing_stop", "trailAmount": "1e20"}),
            json!({"takeProfit": {"limitPrice": 1e26}, "stopLoss": {"stopPrice": 1}}),
        ] {
            assert!(
                parse_order(&fields)
                    .unwrap_err()
                    .ends_with("may be at most 10000000"),
                "{fields}"
            );
        }
    }

    #[test]
    fn bracket_exits_must_straddle_entry_price() {
        let bracket = |side, profit: i32, stop: i32, stop_limit: Option<i32>| {
            parse_order(&json!({
                "side": side, "type": "limit", "limitPrice": 150, "takeProfit": {"limitPrice": profit},
                "stopLoss": {"stopPrice": stop, "limitPrice": stop_limit},
            }))
        };
        let (buy, sell) = ("buy", "sell");
        assert!(bracket(buy, 160, 140, None).is_ok());
        assert!(bracket(buy, 160, 140, Some(140)).is_ok());
        assert!(bracket(sell, 140, 160, Some(161)).is_ok());
        for (side, profit, stop, stop_limit, reason) in [
            (buy, 149, 140, None, "takeProfit.limitPrice must be above"),
            (buy, 160, 150, None, "stopLoss.stopPrice must be below"),
            (sell, 151, 160, None, "takeProfit.limitPrice must be below"),
            (sell, 140, 145, None, "stopLoss.stopPrice must be above"),
            (buy, 160, 140, Some(141), "must not be above its stopPrice"),
            (sell, 140, 160, Some(159), "must not be below its stopPrice"),
        ] {
            let error = bracket(side, profit, stop, stop_limit).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
