//! PURE: orders, accounts, positions and refusals, as answers have them.

use std::time::SystemTime;

use hyper::StatusCode;
use rust_decimal::Decimal;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    super::{
        account::{Account, ExchangeRefusal, Happened, OrderChange, Position},
        instrument::{Listing, multiplier},
        market::Market,
        order::{Order, Part, Quote, Status},
    },
    Failure,
};
use crate::{
    order_types::{Kind, Trail},
    timestamp,
};

/// An order, with the orders that depend on it.
pub(super) fn order(account: &Account, id: Uuid) -> Value {
    let Some(order) = account.order(id) else {
        return Value::Null;
    };
    let mut shown = alone(order);
    let legs = match order.part {
        Part::Entry { profit, loss } => vec![profit, loss],
        Part::Exit { entry, other } if entry == id => vec![other],
        _ => vec![],
    };
    if !legs.is_empty() {
        let legs = legs.into_iter().filter_map(|id| account.order(id));
        shown["legs"] = legs.map(alone).collect();
    }
    shown
}

/// An order by itself.
pub(super) fn alone(order: &Order) -> Value {
    let kind = order.kind.name();
    let ended = |status| (order.status == status).then(|| timestamp::written(order.updated));
    json!({
        "id": order.id,
        "client_order_id": order.client_id,
        "created_at": timestamp::written(order.created),
        "updated_at": timestamp::written(order.updated),
        "submitted_at": timestamp::written(order.created),
        "filled_at": ended(Status::Filled),
        "expired_at": null,
        "canceled_at": ended(Status::Canceled),
        "failed_at": ended(Status::Rejected),
        "replaced_at": ended(Status::Replaced),
        "replaced_by": order.replaced_by,
        "replaces": order.replaces,
        "asset_id": asset(&order.symbol),
        "symbol": order.symbol,
        "asset_class": asset_class(&order.symbol),
        "notional": null,
        "qty": order.quantity,
        "filled_qty": order.filled,
        "filled_avg_price": order.price(),
        "order_class": match order.part {
            Part::Alone => "",
            Part::Exit { entry, other } if entry == order.id || entry == other => "oco",
            Part::Entry { .. } | Part::Exit { .. } => "bracket",
        },
        "order_type": kind,
        "type": kind,
        "side": order.side.name(),
        "time_in_force": order.holds.name(),
        "limit_price": order.kind.limit(),
        "stop_price": order.stop(),
        "status": status(order),
        "extended_hours": false,
        "legs": null,
        "trail_percent": match order.kind.trail() {
            Some(Trail::Percent(percent)) => Some(percent),
            _ => None,
        },
        "trail_price": match order.kind.trail() {
            Some(Trail::Amount(amount)) => Some(amount),
            _ => None,
        },
        "hwm": order.best,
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
        "last_equity": account.began,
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
        "created_at": timestamp::written(account.created),
    })
}

pub(super) fn position(symbol: &str, position: Position, quote: Quote) -> Value {
    let price = quote.price();
    let value = position.quantity * price * multiplier(symbol);
    let cost = position.cost * multiplier(symbol);
    let gain = value - cost;
    let gained = gain
        .checked_div(cost.abs())
        .unwrap_or_default()
        .round_dp(6)
        .normalize();
    json!({
        "asset_id": asset(symbol),
        "symbol": symbol.replace('/', ""),
        "exchange": "NASDAQ",
        "asset_class": asset_class(symbol),
        "asset_marginable": false,
        "avg_entry_price": position.price(),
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

/// Numbers are numbers here.
pub(super) fn quote(quote: Quote, now: SystemTime) -> Value {
    let number = |price: Decimal| price.to_string().parse::<f64>().ok();
    json!({
        "ap": number(quote.ask), "as": 1, "ax": "V",
        "bp": number(quote.bid), "bs": 1, "bx": "V",
        "c": ["R"], "t": timestamp::written(now), "z": "C",
    })
}

/// What the stream says of something that happened.
pub(super) fn update(happened: &Happened) -> Value {
    let order = &happened.order;
    let event = match happened.what {
        OrderChange::New => "new",
        OrderChange::Held => "held",
        OrderChange::Filled { .. } if order.status == Status::Filled => "fill",
        OrderChange::Filled { .. } => "partial_fill",
        OrderChange::Canceled => "canceled",
        OrderChange::Replaced => "replaced",
        OrderChange::Rejected => "rejected",
    };
    let mut update = json!({
        "event": event,
        "execution_id": happened.id,
        "order": alone(order),
        "timestamp": timestamp::written(order.updated),
    });
    if let OrderChange::Filled { quantity, price } = happened.what {
        update["qty"] = json!(quantity);
        update["price"] = json!(price);
        update["position_qty"] = json!(happened.holds);
    }
    update
}

/// Says why a request fails.
pub(super) fn failure(failure: &Failure) -> (StatusCode, Value) {
    let plain = |status: u16, message: &str| {
        let code = u32::from(status) * 100_000 + 10_000;
        let status = StatusCode::from_u16(status).unwrap_or_default();
        (status, json!({"code": code, "message": message}))
    };
    let odd = |message: &str| {
        let body = json!({"code": 40_010_001, "message": message});
        (StatusCode::UNPROCESSABLE_ENTITY, body)
    };
    match failure {
        Failure::Login => plain(401, "request is not authorized"),
        Failure::NoRoute => plain(404, "endpoint not found"),
        Failure::NoPosition => plain(404, "position does not exist"),
        Failure::Often => plain(429, "rate limit exceeded"),
        Failure::OnDemand(status) => plain(status.as_u16(), "this failure was asked for"),
        Failure::Wrong(message) => plain(422, message),
        Failure::NoActivity(kind) => odd(&format!("invalid activity type: {kind}")),
        Failure::Refused(refusal) => match refusal {
            ExchangeRefusal::Twice => odd("client_order_id must be unique"),
            ExchangeRefusal::Filled => plain(422, "qty must be greater than the filled qty"),
            ExchangeRefusal::Over(order) => {
                let status = status(order);
                plain(422, &format!("order is already in \"{status}\" state"))
            }
            ExchangeRefusal::Unknown(id) => plain(404, &format!("order not found for {id}")),
            ExchangeRefusal::Money { has, costs } => {
                let body = json!({
                    "code": 40_310_000, "message": "insufficient buying power",
                    "buying_power": has, "cost_basis": costs,
                });
                (StatusCode::FORBIDDEN, body)
            }
            ExchangeRefusal::Shares {
                symbol,
                held,
                has,
                wants,
            } => {
                let message = format!(
                    "insufficient qty available for order (requested: {wants}, available: {has})"
                );
                let body = json!({
                    "code": 40_310_000, "message": message, "symbol": symbol,
                    "available": has, "existing_qty": held, "held_for_orders": held - has,
                });
                (StatusCode::FORBIDDEN, body)
            }
        },
    }
}

fn status(order: &Order) -> &'static str {
    let waits_for_other = matches!(order.part, Part::Exit { .. })
        && matches!(order.kind, Kind::Stop { .. } | Kind::StopLimit { .. });
    match order.status {
        // The stop of a bracket is held until its price comes.
        Status::Working | Status::PartlyFilled if order.late.ends.is_some() => "pending_cancel",
        Status::Working if waits_for_other && !order.is_triggered => "held",
        Status::Working => "new",
        Status::Held => "held",
        Status::PartlyFilled => "partially_filled",
        Status::Filled => "filled",
        Status::Canceled => "canceled",
        Status::Replaced => "replaced",
        Status::Rejected => "rejected",
    }
}

/// Alpaca has no foreign listings.
fn asset_class(symbol: &str) -> &'static str {
    match Listing::of(symbol) {
        Listing::UsStock | Listing::ForeignStock => "us_equity",
        Listing::Option => "us_option",
        Listing::Crypto => "crypto",
    }
}

/// The same for the same symbol.
fn asset(symbol: &str) -> Uuid {
    let mut bytes = [0; 16];
    symbol
        .bytes()
        .enumerate()
        .for_each(|(at, byte)| bytes[at % 16] ^= byte);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}
