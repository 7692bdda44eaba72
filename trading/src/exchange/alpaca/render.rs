//! PURE: renders orders, accounts, positions and errors in Alpaca's JSON format.

use std::time::SystemTime;

use hyper::StatusCode;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, OrderError, OrderEvent, OrderUpdate, Position},
        instrument::{InstrumentKind, multiplier},
        market::Market,
        order::{Order, OrderLink, Quote, Status},
    },
    ApiError,
};
use crate::{
    order_types::{OrderType, TrailOffset},
    timestamp,
};

/// Renders an order with its legs.
pub(super) fn order(account: &Account, id: Uuid) -> Value {
    let Some(order) = account.order(id) else {
        return Value::Null;
    };
    let mut body = order_without_legs(order);
    let legs = match order.link {
        OrderLink::Entry { profit, loss } => vec![profit, loss],
        OrderLink::Exit { entry, sibling } if entry == id => vec![sibling],
        _ => vec![],
    };
    if !legs.is_empty() {
        let legs = legs.into_iter().filter_map(|id| account.order(id));
        body["legs"] = legs.map(order_without_legs).collect();
    }
    body
}

pub(super) fn order_without_legs(order: &Order) -> Value {
    let kind = order.kind.name();
    let ended =
        |status| (order.status == status).then(|| timestamp::format_rfc3339(order.updated_at));
    json!({
        "id": order.id,
        "client_order_id": order.client_id,
        "created_at": timestamp::format_rfc3339(order.created_at),
        "updated_at": timestamp::format_rfc3339(order.updated_at),
        "submitted_at": timestamp::format_rfc3339(order.created_at),
        "filled_at": ended(Status::Filled),
        "expired_at": null,
        "canceled_at": ended(Status::Canceled),
        "failed_at": ended(Status::Rejected),
        "replaced_at": ended(Status::Replaced),
        "replaced_by": order.replaced_by,
        "replaces": order.replaces,
        "asset_id": asset_id(&order.symbol),
        "symbol": order.symbol,
        "asset_class": asset_class(&order.symbol),
        "notional": null,
        "qty": order.quantity,
        "filled_qty": order.filled,
        "filled_avg_price": order.average_price(),
        "order_class": match order.link {
            OrderLink::Standalone => "",
            OrderLink::Exit { entry, sibling } if entry == order.id || entry == sibling => "oco",
            OrderLink::Entry { .. } | OrderLink::Exit { .. } => "bracket",
        },
        "order_type": kind,
        "type": kind,
        "side": order.side.name(),
        "time_in_force": order.time_in_force.name(),
        "limit_price": order.kind.limit(),
        "stop_price": order.stop_price(),
        "status": status(order),
        "extended_hours": false,
        "legs": null,
        "trail_percent": match order.kind.trail() {
            Some(TrailOffset::Percent(percent)) => Some(percent),
            _ => None,
        },
        "trail_price": match order.kind.trail() {
            Some(TrailOffset::Amount(amount)) => Some(amount),
            _ => None,
        },
        "hwm": order.best_price,
        "subtag": null,
        "source": null,
    })
}

pub(super) fn account(account: &Account, market: &mut Market) -> Value {
    let (mut long, mut short) = (Decimal::ZERO, Decimal::ZERO);
    for (symbol, position) in &account.positions {
        let value = market.value(symbol, position.quantity);
        *(if value < Decimal::ZERO {
            &mut short
        } else {
            &mut long
        }) += value;
    }
    let equity = account.cash + long + short;
    json!({
        "id": account.id,
        "account_number": account.number,
        "status": "ACTIVE",
        "currency": "USD",
        "cash": account.cash,
        "equity": equity,
        "last_equity": account.initial_cash,
        "portfolio_value": equity,
        "buying_power": account.buying_power(),
        "regt_buying_power": account.buying_power(),
        "long_market_value": long,
        "short_market_value": short,
        "initial_margin": "0",
        "maintenance_margin": "0",
        "multiplier": "1",
        "shorting_enabled": true,
        "account_blocked": false,
        "trading_blocked": false,
        "transfers_blocked": false,
        "trade_suspended_by_user": false,
        "created_at": timestamp::format_rfc3339(account.created_at),
    })
}

pub(super) fn position(symbol: &str, position: Position, quote: Quote) -> Value {
    let price = quote.mid();
    let value = position.quantity * price * multiplier(symbol);
    let cost = position.cost * multiplier(symbol);
    let gain = value - cost;
    let gained = gain
        .checked_div(cost.abs())
        .unwrap_or_default()
        .round_dp(6)
        .normalize();
    json!({
        "asset_id": asset_id(symbol),
        "symbol": symbol.replace('/', ""),
        "exchange": "NASDAQ",
        "asset_class": asset_class(symbol),
        "asset_marginable": false,
        "avg_entry_price": position.average_price(),
        "qty": position.quantity,
        "qty_available": position.quantity,
        "side": if position.quantity > Decimal::ZERO { "long" } else { "short" },
        "market_value": value,
        "cost_basis": cost,
        "unrealized_pl": gain,
        "unrealized_plpc": gained,
        "unrealized_intraday_pl": gain,
        "unrealized_intraday_plpc": gained,
        "current_price": price,
        "lastday_price": price,
        "change_today": "0",
    })
}

/// Renders a quote. Unlike elsewhere in this API, prices are JSON numbers.
pub(super) fn quote(quote: Quote, now: SystemTime) -> Value {
    let number = |price: Decimal| price.to_string().parse::<f64>().ok();
    json!({
        "ap": number(quote.ask), "as": 1, "ax": "V",
        "bp": number(quote.bid), "bs": 1, "bx": "V",
        "c": ["R"], "t": timestamp::format_rfc3339(now), "z": "C",
    })
}

/// Renders an order update for the `trade_updates` stream.
pub(super) fn update(order_update: &OrderUpdate) -> Value {
    let order = &order_update.order;
    let event = match order_update.event {
        OrderEvent::New => "new",
        OrderEvent::Held => "held",
        OrderEvent::Filled { .. } if order.status == Status::Filled => "fill",
        OrderEvent::Filled { .. } => "partial_fill",
        OrderEvent::Canceled => "canceled",
        OrderEvent::Replaced => "replaced",
        OrderEvent::Rejected => "rejected",
    };
    let mut update = json!({
        "event": event,
        "execution_id": order_update.id,
        "order": order_without_legs(order),
        "timestamp": timestamp::format_rfc3339(order.updated_at),
    });
    if let OrderEvent::Filled { quantity, price } = order_update.event {
        update["qty"] = json!(quantity);
        update["price"] = json!(price);
        update["position_qty"] = json!(order_update.position_quantity);
    }
    update
}

/// Returns the HTTP status and body for an error.
pub(super) fn api_error(api_error: &ApiError) -> (StatusCode, Value) {
    let plain = |status: u16, message: &str| {
        let code = u32::from(status) * 100_000 + 10_000;
        let status = StatusCode::from_u16(status).unwrap_or_default();
        (status, json!({"code": code, "message": message}))
    };
    let unprocessable = |message: &str| {
        let body = json!({"code": 40_010_001, "message": message});
        (StatusCode::UNPROCESSABLE_ENTITY, body)
    };
    match api_error {
        ApiError::Unauthorized => plain(401, "request is not authorized"),
        ApiError::NoRoute => plain(404, "endpoint not found"),
        ApiError::NoPosition => plain(404, "position does not exist"),
        ApiError::RateLimited => plain(429, "rate limit exceeded"),
        ApiError::Injected(status) => plain(status.as_u16(), "injected failure"),
        ApiError::InvalidRequest(message) => plain(422, message),
        ApiError::UnknownActivityType(kind) => {
            unprocessable(&format!("invalid activity type: {kind}"))
        }
        ApiError::Order(order_error) => match order_error {
            OrderError::DuplicateClientId => unprocessable("client_order_id must be unique"),
            OrderError::QuantityAlreadyFilled => {
                plain(422, "qty must be greater than the filled qty")
            }
            OrderError::AlreadyFinal(order) => {
                let status = status(order);
                plain(422, &format!("order is already in \"{status}\" state"))
            }
            OrderError::NotFound(id) => plain(404, &format!("order not found for {id}")),
            OrderError::InsufficientFunds {
                available,
                required,
            } => {
                let body = json!({
                    "code": 40_310_000, "message": "insufficient buying power",
                    "buying_power": available, "cost_basis": required,
                });
                (StatusCode::FORBIDDEN, body)
            }
            OrderError::InsufficientShares {
                symbol,
                held,
                available,
                requested,
            } => {
                let message = format!(
                    "insufficient qty available for order (requested: {requested}, available: {available})"
                );
                let body = json!({
                    "code": 40_310_000, "message": message, "symbol": symbol,
                    "available": available, "existing_qty": held, "held_for_orders": held - available,
                });
                (StatusCode::FORBIDDEN, body)
            }
        },
    }
}

fn status(order: &Order) -> &'static str {
    let is_bracket_stop = matches!(order.link, OrderLink::Exit { .. })
        && matches!(
            order.kind,
            OrderType::Stop { .. } | OrderType::StopLimit { .. }
        );
    match order.status {
        // The stop leg of a bracket is reported as held until it triggers.
        Status::Working | Status::PartlyFilled if order.delays.cancel_at.is_some() => {
            "pending_cancel"
        }
        Status::Working if is_bracket_stop && !order.is_triggered => "held",
        Status::Working => "new",
        Status::Held => "held",
        Status::PartlyFilled => "partially_filled",
        Status::Filled => "filled",
        Status::Canceled => "canceled",
        Status::Replaced => "replaced",
        Status::Rejected => "rejected",
    }
}

/// Returns the asset class of a symbol. Alpaca has no foreign listings.
fn asset_class(symbol: &str) -> &'static str {
    match InstrumentKind::of(symbol) {
        InstrumentKind::UsStock | InstrumentKind::ForeignStock => "us_equity",
        InstrumentKind::Option => "us_option",
        InstrumentKind::Crypto => "crypto",
    }
}

/// Derives a stable asset id from a symbol.
fn asset_id(symbol: &str) -> Uuid {
    let mut bytes = [0; 16];
    symbol
        .bytes()
        .enumerate()
        .for_each(|(at, byte)| bytes[at % 16] ^= byte);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}
