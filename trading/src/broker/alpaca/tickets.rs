//! PURE: the bodies of requests that place or replace an order at Alpaca.

use serde_json::{Value, json};
use tidings_trading_common::order_types::{OrderType, TrailingStopOffset};

use crate::order::Order;

pub(super) fn new_order_body(order: &Order) -> Value {
    let request = &order.request;
    let (class, exits) = match (request.oco_stop, request.bracket_exits) {
        (Some(stop), _) => (Some("oco"), Some((request.order_type, stop))),
        (None, Some(exits)) => (Some("bracket"), Some((exits.take_profit, exits.stop_loss))),
        (None, None) => (None, None),
    };
    let (trail_price, trail_percent) = match request.order_type.trail_offset() {
        Some(TrailingStopOffset::Amount(amount)) => (Some(amount), None),
        Some(TrailingStopOffset::Percent(percent)) => (None, Some(percent)),
        None => (None, None),
    };
    without_nulls(json!({
        "client_order_id": order.client_id(),
        "symbol": request.symbol,
        "qty": order.quantity(),
        "side": request.side.name(),
        "type": request.order_type.name(),
        "limit_price": request.order_type.limit_price(),
        "stop_price": request.order_type.stop_price(),
        "time_in_force": request.time_in_force.name(),
        "trail_price": trail_price,
        "trail_percent": trail_percent,
        "order_class": class,
        "take_profit": exits.map(|(take_profit, _)| prices_body(take_profit)),
        "stop_loss": exits.map(|(_, stop_loss)| prices_body(stop_loss)),
    }))
}

pub(super) fn modify_body(order: &Order, kind: OrderType) -> Value {
    let mut body = if order.is_reducing() {
        json!({})
    } else {
        prices_body(kind)
    };
    if order.is_resizing() {
        body["qty"] = json!(order.modified_quantity().normalize());
    }
    body
}

/// Returns the prices of an exit or a replacement.
fn prices_body(kind: OrderType) -> Value {
    without_nulls(json!({"limit_price": kind.limit_price(), "stop_price": kind.stop_price()}))
}

fn without_nulls(mut body: Value) -> Value {
    if let Value::Object(fields) = &mut body {
        fields.retain(|_, value| !value.is_null());
    }
    body
}
