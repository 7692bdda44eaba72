//! PURE: request bodies for IBKR's order endpoints.

use serde::Serialize;
use serde_json::{Value, json};
use tidings_trading_common::{
    json_fields::decimal_to_json,
    order_types::{OrderType, Side, TimeInForce, TrailingStopOffset},
};

use crate::{broker::BrokerError, order::Order};

/// Maximum length of an order id. IBKR allows client ids of 64 characters, and replacements add a
/// suffix.
const MAX_ORDER_ID_LENGTH: usize = 60;
/// Maximum length of an OCO order's id, to which its stop adds another suffix.
const MAX_OCO_ORDER_ID_LENGTH: usize = 55;

/// The reason why IBKR does not support an order.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnsupportedOrder {
    #[error("the id of such an order may have at most {0} characters at this broker")]
    IdTooLong(usize),
    #[error("this broker trades whole shares only")]
    FractionalShares,
    #[error("this broker does not support fok")]
    FillOrKill,
}

/// One order in a request.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Ticket {
    acct_id: String,
    conid: u64,
    order_type: &'static str,
    side: String,
    tif: &'static str,
    quantity: u64,
    #[serde(rename = "cOID", skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_single_group: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    price: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    aux_price: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trailing_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trailing_amt: Option<Value>,
}

impl From<UnsupportedOrder> for BrokerError {
    fn from(error: UnsupportedOrder) -> Self {
        Self::Rejected(error.to_string())
    }
}

/// Builds the body for a new order and its exits. Fails if IBKR does not support such an order.
pub(super) fn build_order_body(
    order: &Order,
    account: &str,
    contract: u64,
) -> Result<Value, UnsupportedOrder> {
    let request = &order.request;
    let max_length = match request.oco_stop {
        None => MAX_ORDER_ID_LENGTH,
        Some(_) => MAX_OCO_ORDER_ID_LENGTH,
    };
    if order.id.len() > max_length {
        return Err(UnsupportedOrder::IdTooLong(max_length));
    }
    let ticket = |side, kind| build_order_ticket(order, side, kind, account, contract);
    let mut all = vec![ticket(request.side, request.order_type)?];
    all[0].client_id = Some(order.client_id());
    let exits = request.bracket_exits.into_iter();
    for kind in exits.flat_map(|exits| [exits.take_profit, exits.stop_loss]) {
        let mut exit = ticket(request.side.opposite(), kind)?;
        exit.parent_id = Some(order.client_id());
        all.push(exit);
    }
    if let Some(kind) = request.oco_stop {
        // An OCO group has no parent, and each order has its own client id, as in IBKR's «How to
        // Code an OCA Order in the Web API». IBKR reduces one leg by the other's fills («partial
        // completion causes the group to rebalance»).
        let mut stop = ticket(request.side, kind)?;
        stop.client_id = Some(order.oco_stop_client_id());
        all.push(stop);
        all.iter_mut()
            .for_each(|ticket| ticket.is_single_group = Some(true));
    }
    Ok(json!({ "orders": all }))
}

/// Builds the body that modifies an order's prices in place.
///
/// IBKR's documentation asks for «the content of the original order with the desired changes», but
/// the request schema has no client id, parent or group, so these are omitted. Users of IBKR's
/// other API report that including the group fails with «OCA group revision is not allowed»
/// (nautechsystems/nautilus_trader#2978), and that a filled parent is not found
/// (erdewit/ib_insync#647).
pub(super) fn build_modify_body(
    order: &Order,
    kind: OrderType,
    account: &str,
    contract: u64,
) -> Result<Value, UnsupportedOrder> {
    build_order_ticket(order, order.request.side, kind, account, contract)
        .map(|ticket| json!(ticket))
}

fn build_order_ticket(
    order: &Order,
    side: Side,
    kind: OrderType,
    account: &str,
    contract: u64,
) -> Result<Ticket, UnsupportedOrder> {
    let quantity = order.modified_quantity();
    if !quantity.fract().is_zero() {
        return Err(UnsupportedOrder::FractionalShares);
    }
    let time_in_force = match order.request.time_in_force {
        TimeInForce::Day => "DAY",
        TimeInForce::GoodTillCanceled => "GTC",
        TimeInForce::ImmediateOrCancel => "IOC",
        TimeInForce::FillOrKill => return Err(UnsupportedOrder::FillOrKill),
    };
    let (price, other) = match kind {
        OrderType::Market | OrderType::TrailingStop(_) => (None, None),
        OrderType::Limit { limit_price } => (Some(limit_price), None),
        OrderType::Stop { stop_price } => (Some(stop_price), None),
        OrderType::StopLimit {
            stop_price,
            limit_price,
        } => (Some(limit_price), Some(stop_price)),
    };
    let mut ticket = Ticket {
        acct_id: account.to_owned(),
        conid: contract,
        order_type: order_type_name(kind),
        side: side.name().to_uppercase(),
        tif: time_in_force,
        quantity: u64::try_from(quantity.trunc()).unwrap_or_default(),
        price: price.map(decimal_to_json),
        aux_price: other.map(decimal_to_json),
        ..Ticket::default()
    };
    if let Some(trail) = kind.trail_offset() {
        let (name, distance) = match trail {
            TrailingStopOffset::Amount(distance) => ("amt", distance),
            TrailingStopOffset::Percent(distance) => ("%", distance),
        };
        ticket.trailing_type = Some(name);
        ticket.trailing_amt = Some(decimal_to_json(distance));
    }
    Ok(ticket)
}

fn order_type_name(kind: OrderType) -> &'static str {
    match kind {
        OrderType::Market => "MKT",
        OrderType::Limit { .. } => "LMT",
        OrderType::Stop { .. } => "STP",
        OrderType::StopLimit { .. } => "STOP_LIMIT",
        OrderType::TrailingStop(_) => "TRAIL",
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;
    use tidings_trading_common::order_types::stop_order_with_price;

    use super::{
        super::orders::tests::{build_market_order, build_oco_order},
        *,
    };

    /// Checks that both `trailingType` and `trailingAmt` are sent, as IBKR's documentation
    /// requires.
    #[test]
    fn trailing_stop_has_type_and_amount() {
        for (trail, kind, distance) in [
            (TrailingStopOffset::Amount(Decimal::new(25, 1)), "amt", 2.5),
            (TrailingStopOffset::Percent(3.into()), "%", 3.0),
        ] {
            let mut order = build_market_order("one", 1);
            order.request.order_type = OrderType::TrailingStop(trail);
            let ticket = build_order_body(&order, "U1", 1).unwrap()["orders"][0].take();
            assert_eq!(ticket["orderType"], "TRAIL");
            assert_eq!(ticket["trailingType"], kind);
            assert_eq!(ticket["trailingAmt"], distance);
            assert!(ticket["price"].is_null());
        }
    }

    #[test]
    fn overlong_client_id_is_rejected() {
        for (order, max_length) in [(build_market_order("", 1), 60), (build_oco_order(), 55)] {
            let order_body = |length| {
                let mut order = order.clone();
                order.id = "x".repeat(length);
                build_order_body(&order, "U1", 1)
            };
            assert!(order_body(max_length).is_ok() && order_body(max_length + 1).is_err());
        }
    }

    /// Matches two orders that rested together on a paper account in 2026.
    #[test]
    fn oco_legs_are_sent_as_one_group() {
        let sent = build_order_body(&build_oco_order(), "U1", 7).unwrap();
        let ticket = |kind, name, price| {
            json!({"acctId": "U1", "conid": 7, "orderType": kind, "side": "SELL", "tif": "GTC", "quantity": 5,
                   "price": price, "cOID": name, "isSingleGroup": true})
        };
        let both = [
            ticket("LMT", "one", 200.0),
            ticket("STP", "one.loss", 157.0),
        ];
        assert_eq!(sent, json!({"orders": both}));
    }

    #[test]
    fn modify_body_omits_client_id_and_group() {
        let stop = stop_order_with_price(160);
        let order = build_oco_order().build_exit_orders(0).remove(0);
        let sent = build_modify_body(&order, stop, "U1", 7).unwrap();
        let expected = json!({"acctId": "U1", "conid": 7, "orderType": "STP", "side": "SELL", "tif": "GTC",
                              "quantity": 5, "price": 160.0});
        assert_eq!(sent, expected);
    }
}
