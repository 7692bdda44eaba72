//! Request bodies for placing and replacing orders, and their validation.

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use tidings_trading_common::{
    json_fields::{self, FieldError, JsonDecimal, PriceField},
    order_types::{BracketExits, OrderType, Side},
    timestamp::now_ms,
};

use crate::order::{Order, OrderRequest, ReplaceRequest};

#[cfg(test)]
mod tests;

/// Default of `validFor`, the time for which an order may wait to be sent.
const DEFAULT_SEND_TIMEOUT_SECS: u64 = 60;
/// Maximum of `validFor`.
const MAX_SEND_TIMEOUT_SECS: u64 = 86_400;

/// Error for an invalid order or replacement. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum OrderBodyError {
    #[error(transparent)]
    InvalidField(#[from] FieldError),
    #[error("unknown order type {0:?}: expected market, limit, stop, stop_limit or trailing_stop")]
    UnknownOrderType(String),
    #[error("a {0} order has no {1}")]
    UnusedField(&'static str, &'static str),
    #[error("validFor may be at most {MAX_SEND_TIMEOUT_SECS}")]
    ValidForTooLong,
    #[error("takeProfit and stopLoss must be given together")]
    IncompleteBracket,
    #[error("takeProfit has no stopPrice: it is a limit order")]
    TakeProfitWithStopPrice,
    #[error("a {0} order has no orStop: only a limit order can have one")]
    OrStopWithoutLimit(&'static str),
    #[error(
        "orStop cannot be combined with takeProfit or stopLoss: it closes an existing position, \
         and they close a new one"
    )]
    OrStopWithExits,
    #[error("orStop cannot be combined with closeOnly: false, because it only closes a position")]
    OrStopMayOpen,
    #[error("takeProfit.limitPrice must be {0} the order's price, {1}")]
    MisplacedTakeProfit(&'static str, Decimal),
    #[error("stopLoss.stopPrice must be {0} the order's price, {1}")]
    MisplacedStop(&'static str, Decimal),
    #[error("stopLoss.limitPrice must not be {0} its stopPrice, {1}")]
    MisplacedStopLimit(&'static str, Decimal),
}

/// Body of a request to place an order.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct NewOrderBody {
    pub(crate) id: Option<super::CallerSuppliedId>,
    pub(crate) symbol: String,
    pub(crate) side: String,
    #[serde(rename = "type")]
    pub(crate) order_type: String,
    pub(crate) quantity: JsonDecimal,
    pub(crate) limit_price: Option<JsonDecimal>,
    pub(crate) stop_price: Option<JsonDecimal>,
    pub(crate) time_in_force: Option<String>,
    pub(crate) take_profit: Option<ExitOrderPrices>,
    pub(crate) stop_loss: Option<ExitOrderPrices>,
    /// Stop that forms a one-cancels-other (OCO) pair with this limit order.
    #[serde(rename = "orStop")]
    pub(crate) oco_stop: Option<ExitOrderPrices>,
    /// Distance of a trailing stop from the best price.
    pub(crate) trail_amount: Option<JsonDecimal>,
    pub(crate) trail_percent: Option<JsonDecimal>,
    /// Whether the order may only reduce a position.
    pub(crate) close_only: Option<bool>,
    /// Seconds within which the order must be sent.
    #[serde(rename = "validFor")]
    pub(crate) valid_for_secs: Option<u64>,
}

/// Body of a request to replace an order.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ReplaceOrderBody {
    pub(crate) quantity: Option<JsonDecimal>,
    pub(crate) limit_price: Option<JsonDecimal>,
    pub(crate) stop_price: Option<JsonDecimal>,
    /// Seconds within which the replacement must be sent.
    #[serde(rename = "validFor")]
    pub(crate) valid_for_secs: Option<u64>,
}

impl ReplaceOrderBody {
    /// Builds the replace request, taking omitted fields from the order.
    pub(super) fn to_replace_request(
        &self,
        order: &Order,
    ) -> Result<ReplaceRequest, OrderBodyError> {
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
) -> Result<(), OrderBodyError> {
    let is_unused =
        |given: Option<JsonDecimal>, used: Option<Decimal>| given.is_some() && used.is_none();
    let unused = match () {
        () if is_unused(limit, kind.limit_price()) => "limitPrice",
        () if is_unused(stop, kind.stop_price()) => "stopPrice",
        () => return Ok(()),
    };
    Err(OrderBodyError::UnusedField(kind.name(), unused))
}

/// Converts `validFor` seconds into a send deadline, in ms since the Unix epoch.
fn compute_send_deadline(valid_for: Option<u64>) -> Result<u64, OrderBodyError> {
    match valid_for.unwrap_or(DEFAULT_SEND_TIMEOUT_SECS) {
        valid_for if valid_for > MAX_SEND_TIMEOUT_SECS => Err(OrderBodyError::ValidForTooLong),
        valid_for => Ok(now_ms() + valid_for * 1_000),
    }
}

/// Parameters of the broker's OAuth redirect.
#[derive(Deserialize, Serialize)]
pub(crate) struct OAuthCallbackParams {
    pub(crate) state: String,
    #[serde(rename = "code")]
    pub(crate) authorization_code: Option<String>,
    /// The broker's error, if there is no code.
    pub(crate) error: Option<String>,
    /// Broker account number to use, if the login has several accounts.
    #[serde(rename = "number")]
    pub(crate) account_number: Option<String>,
}

impl OAuthCallbackParams {
    pub(super) fn authorization_code(&self) -> Result<&str, &str> {
        let reason = self.error.as_deref().unwrap_or("no authorization code");
        self.authorization_code.as_deref().ok_or(reason)
    }
}

/// Body of `POST …/settle`, which manually matches an order with a broker order.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ManualOrderMatchBody {
    /// The broker's id for the order. The field is required; `null` means that the broker does not
    /// have the order.
    #[serde(deserialize_with = "Option::deserialize")]
    #[serde(rename = "brokerId")]
    pub(crate) broker_order_id: Option<String>,
}

/// Prices of a take-profit or stop-loss order.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ExitOrderPrices {
    pub(crate) limit_price: Option<JsonDecimal>,
    pub(crate) stop_price: Option<JsonDecimal>,
}

impl NewOrderBody {
    fn parse_bracket_exits(
        &self,
        side: Side,
        entry: OrderType,
    ) -> Result<Option<BracketExits>, OrderBodyError> {
        let (Some(profit), Some(loss)) = (&self.take_profit, &self.stop_loss) else {
            return match (&self.take_profit, &self.stop_loss) {
                (None, None) => Ok(None),
                _ => Err(OrderBodyError::IncompleteBracket),
            };
        };
        if profit.stop_price.is_some() {
            return Err(OrderBodyError::TakeProfitWithStopPrice);
        }
        let profit = PriceField::new("takeProfit.limitPrice", profit.limit_price);
        let stop = PriceField::new("stopLoss.stopPrice", loss.stop_price);
        let limit = PriceField::new("stopLoss.limitPrice", loss.limit_price);
        let exits = json_fields::parse_bracket_exits(side, profit, stop, limit)?;
        validate_exit_prices(side, entry, &exits)?;
        Ok(Some(exits))
    }

    /// Validates `orStop`, the stop leg of an OCO pair that closes an existing position.
    fn oco_stop(&self, side: Side, kind: OrderType) -> Result<Option<OrderType>, OrderBodyError> {
        let Some(exit) = &self.oco_stop else {
            return Ok(None);
        };
        let OrderType::Limit { limit_price } = kind else {
            return Err(OrderBodyError::OrStopWithoutLimit(kind.name()));
        };
        if self.take_profit.is_some() || self.stop_loss.is_some() {
            return Err(OrderBodyError::OrStopWithExits);
        }
        if self.close_only == Some(false) {
            return Err(OrderBodyError::OrStopMayOpen);
        }
        let profit = PriceField::new("limitPrice", Some(JsonDecimal(limit_price)));
        let stop = PriceField::new("orStop.stopPrice", exit.stop_price);
        let stop_limit = PriceField::new("orStop.limitPrice", exit.limit_price);
        // The position being closed was opened on the opposite side.
        let exits = json_fields::parse_bracket_exits(side.opposite(), profit, stop, stop_limit)?;
        validate_exit_prices(side.opposite(), OrderType::Market, &exits)?;
        Ok(Some(exits.stop_loss))
    }

    pub(super) fn to_order_request(&self) -> Result<OrderRequest, OrderBodyError> {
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
            other => json_fields::parse_order_type(other, prices.0, prices.1).map_err(|error| {
                match error {
                    FieldError::UnknownOrderType(name) => OrderBodyError::UnknownOrderType(name),
                    other => other.into(),
                }
            })?,
        };
        reject_unused_prices(order_type, self.limit_price, self.stop_price)?;
        let trails = [trail.0, trail.1];
        if let Some(PriceField { name, .. }) = trails.iter().find(|it| it.price.is_some())
            && order_type.trail_offset().is_none()
        {
            return Err(OrderBodyError::UnusedField(order_type.name(), name));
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
fn validate_exit_prices(
    side: Side,
    entry: OrderType,
    exits: &BracketExits,
) -> Result<(), OrderBodyError> {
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
            return Err(OrderBodyError::MisplacedTakeProfit(side, price));
        }
        if stop.is_some_and(|stop| !is_before(stop, price)) {
            let side = beyond.1;
            return Err(OrderBodyError::MisplacedStop(side, price));
        }
    }
    match exits.stop_loss.limit_price().zip(stop) {
        Some((limit, stop)) if is_before(stop, limit) => {
            let side = beyond.0;
            Err(OrderBodyError::MisplacedStopLimit(side, stop))
        }
        _ => Ok(()),
    }
}
