//! PURE: request bodies for IBKR's order endpoints.

use serde_json::{Value, json};

use crate::{
    json_fields::decimal_to_json,
    order::Order,
    order_types::{OrderType, Side, TimeInForce, TrailingStopOffset},
};

/// Maximum length of an order id. IBKR allows client ids of 64 characters, and replacements add a
/// suffix.
const MAX_ORDER_ID_LENGTH: usize = 60;
/// Maximum length of an OCO order's id, to which its stop adds another suffix.
const MAX_OCO_ORDER_ID_LENGTH: usize = 55;

/// Builds the body for a new order and its exits. Fails if IBKR does not support such an order.
pub(super) fn build_order_body(
    order: &Order,
    account: &str,
    contract: u64,
) -> Result<Value, String> {
    let request = &order.request;
    let max_length = match request.oco_stop {
        None => MAX_ORDER_ID_LENGTH,
        Some(_) => MAX_OCO_ORDER_ID_LENGTH,
    };
    if order.id.len() > max_length {
        return Err(format!(
            "the id of such an order may have at most {max_length} characters at this broker"
        ));
    }
    let ticket = |side, kind| build_order_ticket(order, side, kind, account, contract);
    let mut all = vec![ticket(request.side, request.order_type)?];
    all[0]["cOID"] = json!(order.client_id());
    let exits = request.bracket_exits.into_iter();
    for kind in exits.flat_map(|exits| [exits.take_profit, exits.stop_loss]) {
        let mut exit = ticket(request.side.opposite(), kind)?;
        exit["parentId"] = json!(order.client_id());
        all.push(exit);
    }
    if let Some(kind) = request.oco_stop {
        // An OCO group has no parent, and each order has its own client id, as in IBKR's «How to
        // Code an OCA Order in the Web API». IBKR reduces one leg by the other's fills («partial
        // completion causes the group to rebalance»).
        let mut stop = ticket(request.side, kind)?;
        stop["cOID"] = json!(order.oco_stop_client_id());
        all.push(stop);
        all.iter_mut()
            .for_each(|ticket| ticket["isSingleGroup"] = json!(true));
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
) -> Result<Value, String> {
    build_order_ticket(order, order.request.side, kind, account, contract)
}

fn build_order_ticket(
    order: &Order,
    side: Side,
    kind: OrderType,
    account: &str,
    contract: u64,
) -> Result<Value, String> {
    let quantity = order.quantity();
    if !quantity.fract().is_zero() {
        return Err("this broker trades whole shares only".into());
    }
    let time_in_force = match order.request.time_in_force {
        TimeInForce::Day => "DAY",
        TimeInForce::GoodTillCanceled => "GTC",
        TimeInForce::ImmediateOrCancel => "IOC",
        TimeInForce::FillOrKill => return Err("this broker does not support fok".into()),
    };
    let mut ticket = json!({
        "acctId": account,
        "conid": contract,
        "orderType": order_type_name(kind),
        "side": side.name().to_uppercase(),
        "tif": time_in_force,
        "quantity": u64::try_from(quantity.trunc()).unwrap_or_default(),
    });
    let (price, other) = match kind {
        OrderType::Market | OrderType::TrailingStop(_) => (None, None),
        OrderType::Limit { limit_price } => (Some(limit_price), None),
        OrderType::Stop { stop_price } => (Some(stop_price), None),
        OrderType::StopLimit {
            stop_price,
            limit_price,
        } => (Some(limit_price), Some(stop_price)),
    };
    for (name, price) in [("price", price), ("auxPrice", other)] {
        if let Some(price) = price {
            ticket[name] = decimal_to_json(price);
        }
    }
    if let Some(trail) = kind.trail_offset() {
        let (name, distance) = match trail {
            TrailingStopOffset::Amount(distance) => ("amt", distance),
            TrailingStopOffset::Percent(distance) => ("%", distance),
        };
        ticket["trailingType"] = json!(name);
        ticket["trailingAmt"] = decimal_to_json(distance);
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

/// Returns the contract id of the US stock with this symbol. Foreign listings may share the symbol.
pub(super) fn find_us_contract_id(symbol: &str, companies: &Value) -> Result<u64, String> {
    let companies = companies.as_array().into_iter().flatten();
    let shares =
        companies.filter(|company| company["assetClass"].as_str().unwrap_or("STK") == "STK");
    let mut found: Vec<(u64, &str)> = vec![];
    for company in shares {
        let contracts = company["contracts"].as_array().into_iter().flatten();
        for us_contract in contracts.filter(|us_contract| us_contract["isUS"] == true) {
            let number = us_contract["conid"].as_u64();
            if let Some(number) = number.filter(|new| found.iter().all(|(old, _)| old != new)) {
                found.push((number, company["name"].as_str().unwrap_or("?")));
            }
        }
    }
    match &found[..] {
        [] => Err(format!("no US stock has the symbol {symbol}")),
        [(number, _)] => Ok(*number),
        several => {
            let names: Vec<&str> = several.iter().map(|(_, name)| *name).collect();
            let names = names.join(", ");
            Err(format!("{symbol} matches several US stocks: {names}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::{
        super::orders::tests::{build_market_order, build_oco_order},
        *,
    };
    use crate::order_types::stop_order_with_price;

    #[test]
    fn symbol_must_match_exactly_one_us_stock() {
        let contract = |companies: Value| super::find_us_contract_id("AAPL", &companies);
        // Recorded on a paper account in 2026.
        let real = json!([
            {"name": "APPLE INC", "assetClass": "STK", "contracts": [
                {"conid": 265_598, "exchange": "NASDAQ", "isUS": true},
                {"conid": 38_708_077, "exchange": "MEXI", "isUS": false},
                {"conid": 273_982_664, "exchange": "EBS", "isUS": false}]},
            {"name": "APPLE INC-CDR", "assetClass": "STK",
             "contracts": [{"conid": 532_640_894, "exchange": "TSE", "isUS": false}]},
        ]);
        assert_eq!(contract(real.clone()), Ok(265_598));
        let mut two = real;
        two[1]["contracts"][0]["isUS"] = json!(true);
        let error = contract(two).unwrap_err();
        assert!(error.contains("APPLE INC, APPLE INC-CDR"), "{error}");
        let foreign = json!([{"name": "A", "contracts": [{"conid": 1, "isUS": false}]}]);
        assert!(contract(foreign).is_err());
    }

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
