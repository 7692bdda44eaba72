//! PURE: renders orders, accounts, positions and errors in Alpaca's JSON format.

use std::time::SystemTime;

use hyper::StatusCode;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use tidings_trading_common::{
    order_types::{OrderType, TrailingStopOffset},
    timestamp,
};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, OrderError, OrderEvent, OrderUpdate, Position},
        instrument::{InstrumentKind, contract_multiplier},
        market::Market,
        order::{Order, OrderGroupRole, OrderStatus, Quote},
    },
    ApiError,
};

/// Renders an order with its legs.
pub(super) fn order_json(account: &Account, id: Uuid) -> Value {
    let Some(order) = account.find_order(id) else {
        return Value::Null;
    };
    let mut body = order_json_without_legs(order);
    let legs = match order.group_role {
        OrderGroupRole::Entry {
            take_profit_id,
            stop_loss_id,
        } => vec![take_profit_id, stop_loss_id],
        OrderGroupRole::Exit {
            entry_id,
            sibling_id,
        } if entry_id == id => vec![sibling_id],
        _ => vec![],
    };
    if !legs.is_empty() {
        let legs = legs.into_iter().filter_map(|id| account.find_order(id));
        body["legs"] = legs.map(order_json_without_legs).collect();
    }
    body
}

pub(super) fn order_json_without_legs(order: &Order) -> Value {
    let kind = order.order_type.name();
    let ended =
        |status| (order.status == status).then(|| timestamp::format_rfc3339(order.updated_at));
    json!({
        "id": order.id,
        "client_order_id": order.client_order_id,
        "created_at": timestamp::format_rfc3339(order.created_at),
        "updated_at": timestamp::format_rfc3339(order.updated_at),
        "submitted_at": timestamp::format_rfc3339(order.created_at),
        "filled_at": ended(OrderStatus::Filled),
        "expired_at": null,
        "canceled_at": ended(OrderStatus::Canceled),
        "failed_at": ended(OrderStatus::Rejected),
        "replaced_at": ended(OrderStatus::Replaced),
        "replaced_by": order.replaced_by,
        "replaces": order.replaced_order_id,
        "asset_id": asset_id(&order.symbol),
        "symbol": order.symbol,
        "asset_class": asset_class(&order.symbol),
        "notional": null,
        "qty": order.quantity,
        "filled_qty": order.filled_quantity,
        "filled_avg_price": order.average_price(),
        "order_class": match order.group_role {
            OrderGroupRole::Standalone => "",
            OrderGroupRole::Exit { entry_id, sibling_id } if entry_id == order.id || entry_id == sibling_id => "oco",
            OrderGroupRole::Entry { .. } | OrderGroupRole::Exit { .. } => "bracket",
        },
        "order_type": kind,
        "type": kind,
        "side": order.side.name(),
        "time_in_force": order.time_in_force.name(),
        "limit_price": order.order_type.limit_price(),
        "stop_price": order.stop_price(),
        "status": order_status_name(order),
        "extended_hours": false,
        "legs": null,
        "trail_percent": match order.order_type.trail_offset() {
            Some(TrailingStopOffset::Percent(percent)) => Some(percent),
            _ => None,
        },
        "trail_price": match order.order_type.trail_offset() {
            Some(TrailingStopOffset::Amount(amount)) => Some(amount),
            _ => None,
        },
        "hwm": order.trailing_best_price,
        "subtag": null,
        "source": null,
    })
}

pub(super) fn account_json(account: &Account, market: &mut Market) -> Value {
    let (mut long, mut short) = (Decimal::ZERO, Decimal::ZERO);
    for (symbol, position) in &account.positions {
        let value = market.position_value(symbol, position.quantity);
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

pub(super) fn position_json(symbol: &str, position: Position, quote: Quote) -> Value {
    let price = quote.mid_price();
    let value = position.quantity * price * contract_multiplier(symbol);
    let cost = position.cost_basis * contract_multiplier(symbol);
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
pub(super) fn quote_json(quote: Quote, now: SystemTime) -> Value {
    let number = |price: Decimal| price.to_string().parse::<f64>().ok();
    json!({
        "ap": number(quote.ask), "as": 1, "ax": "V",
        "bp": number(quote.bid), "bs": 1, "bx": "V",
        "c": ["R"], "t": timestamp::format_rfc3339(now), "z": "C",
    })
}

/// Renders a trade at the midpoint of a quote.
pub(super) fn trade_json(quote: Quote, now: SystemTime) -> Value {
    json!({
        "p": quote.mid_price().to_string().parse::<f64>().ok(), "s": 1, "x": "V", "i": 1,
        "c": ["@"], "t": timestamp::format_rfc3339(now), "z": "C",
    })
}

/// Renders an order update for the `trade_updates` stream.
pub(super) fn order_update_json(order_update: &OrderUpdate) -> Value {
    let order = &order_update.order;
    let event = match order_update.event {
        OrderEvent::New => "new",
        OrderEvent::AwaitingEntryFill => "held",
        OrderEvent::Filled { .. } if order.status == OrderStatus::Filled => "fill",
        OrderEvent::Filled { .. } => "partial_fill",
        OrderEvent::Canceled => "canceled",
        OrderEvent::Replaced => "replaced",
        OrderEvent::Rejected => "rejected",
    };
    let mut update = json!({
        "event": event,
        "execution_id": order_update.id,
        "order": order_json_without_legs(order),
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
pub(super) fn error_status_and_body(api_error: &ApiError) -> (StatusCode, Value) {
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
        ApiError::UnknownKey => (StatusCode::FORBIDDEN, json!({"message": "forbidden."})),
        ApiError::RouteNotFound => plain(404, "endpoint not found"),
        ApiError::PositionNotFound => plain(404, "position does not exist"),
        ApiError::RateLimited => plain(429, "rate limit exceeded"),
        ApiError::InjectedFault(status) => plain(status.as_u16(), "injected failure"),
        ApiError::InvalidRequest(message) => plain(422, message),
        ApiError::UnknownActivityType(kind) => {
            unprocessable(&format!("invalid activity type: {kind}"))
        }
        ApiError::OrderOperationFailed(order_error) => match order_error {
            OrderError::DuplicateClientId => unprocessable("client_order_id must be unique"),
            OrderError::NewQuantityNotAboveFilled => {
                plain(422, "qty must be greater than the filled qty")
            }
            OrderError::AlreadyInFinalState(order) => {
                let status = order_status_name(order);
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

pub(super) fn order_status_name(order: &Order) -> &'static str {
    let is_bracket_stop = matches!(order.group_role, OrderGroupRole::Exit { .. })
        && matches!(
            order.order_type,
            OrderType::Stop { .. } | OrderType::StopLimit { .. }
        );
    match order.status {
        // The stop leg of a bracket is reported as held until it triggers.
        OrderStatus::Open | OrderStatus::PartlyFilled
            if order.injected_delays.cancel_at.is_some() =>
        {
            "pending_cancel"
        }
        OrderStatus::Open if is_bracket_stop && !order.is_stop_triggered => "held",
        OrderStatus::Open => "new",
        OrderStatus::AwaitingEntryFill => "held",
        OrderStatus::PartlyFilled => "partially_filled",
        OrderStatus::Filled => "filled",
        OrderStatus::Canceled => "canceled",
        OrderStatus::Replaced => "replaced",
        OrderStatus::Rejected => "rejected",
    }
}

/// Returns the asset class of a symbol. Alpaca has no foreign listings.
fn asset_class(symbol: &str) -> &'static str {
    match InstrumentKind::from_symbol(symbol) {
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
