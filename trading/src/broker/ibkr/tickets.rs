//! PURE: order tickets, as the broker's API takes them.

use serde_json::{Value, json};

use crate::{
    json_fields::shown,
    order::Order,
    order_types::{Kind, Side, TimeInForce, Trail},
};

/// The broker takes names of up to 64 characters. An order in the place of another one has a few more, and so has the
/// stop of a pair.
const LONGEST: (usize, usize) = (60, 55);

/// An order as it is sent, with its exits; an error, if the broker does not know such orders.
pub(super) fn tickets(order: &Order, account: &str, contract: u64) -> Result<Value, String> {
    let wish = &order.wish;
    let longest = match wish.or_stop {
        None => LONGEST.0,
        Some(_) => LONGEST.1,
    };
    if order.id.len() > longest {
        return Err(format!(
            "ids have at most {longest} characters for such an order at this broker"
        ));
    }
    let ticket = |side, kind| ticket(order, side, kind, account, contract);
    let mut all = vec![ticket(wish.side, wish.kind)?];
    all[0]["cOID"] = json!(order.name());
    let exits = wish.exits.into_iter();
    for kind in exits.flat_map(|exits| [exits.profit, exits.loss]) {
        let mut exit = ticket(wish.side.other(), kind)?;
        exit["parentId"] = json!(order.name());
        all.push(exit);
    }
    if let Some(kind) = wish.or_stop {
        // A group without an entry: each order has a name of its own, as in the broker's «How to Code an OCA Order in the
        // Web API». What one has filled, the broker takes from the other («partial completion causes the group to
        // rebalance»).
        let mut stop = ticket(wish.side, kind)?;
        stop["cOID"] = json!(order.stop_name());
        all.push(stop);
        all.iter_mut()
            .for_each(|ticket| ticket["isSingleGroup"] = json!(true));
    }
    Ok(json!({ "orders": all }))
}

/// An order with other prices, as it is sent to take the place of itself.
///
/// The broker's page wants «the content of the original order with the desired changes», and its schema for this request
/// had neither a name, nor a parent, nor a group. They are left out: with the group, «OCA group revision is not allowed»
/// (nautechsystems/nautilus_trader#2978), and with a parent that is filled, none «with id» is found
/// (erdewit/ib_insync#647), as people report of the same orders through the broker's other API.
pub(super) fn changed(
    order: &Order,
    kind: Kind,
    account: &str,
    contract: u64,
) -> Result<Value, String> {
    ticket(order, order.wish.side, kind, account, contract)
}

fn ticket(
    order: &Order,
    side: Side,
    kind: Kind,
    account: &str,
    contract: u64,
) -> Result<Value, String> {
    let quantity = order.quantity();
    if !quantity.fract().is_zero() {
        return Err("this broker trades whole shares only".into());
    }
    let holds = match order.wish.holds {
        TimeInForce::Day => "DAY",
        TimeInForce::UntilCanceled => "GTC",
        TimeInForce::AtOnce => "IOC",
        TimeInForce::AllAtOnce => return Err("this broker has no fok".into()),
    };
    let mut ticket = json!({
        "acctId": account,
        "conid": contract,
        "orderType": name(kind),
        "side": side.name().to_uppercase(),
        "tif": holds,
        "quantity": u64::try_from(quantity.trunc()).unwrap_or_default(),
    });
    let (price, other) = match kind {
        Kind::Market | Kind::Trail(_) => (None, None),
        Kind::Limit { limit } => (Some(limit), None),
        Kind::Stop { stop } => (Some(stop), None),
        Kind::StopLimit { stop, limit } => (Some(limit), Some(stop)),
    };
    for (name, price) in [("price", price), ("auxPrice", other)] {
        if let Some(price) = price {
            ticket[name] = shown(price);
        }
    }
    if let Some(trail) = kind.trail() {
        let (name, far) = match trail {
            Trail::Amount(far) => ("amt", far),
            Trail::Percent(far) => ("%", far),
        };
        ticket["trailingType"] = json!(name);
        ticket["trailingAmt"] = shown(far);
    }
    Ok(ticket)
}

fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Market => "MKT",
        Kind::Limit { .. } => "LMT",
        Kind::Stop { .. } => "STP",
        Kind::StopLimit { .. } => "STOP_LIMIT",
        Kind::Trail(_) => "TRAIL",
    }
}

/// The share that a symbol stands for among the broker's companies: those of other countries have the same symbols.
pub(super) fn contract(symbol: &str, companies: &Value) -> Result<u64, String> {
    let companies = companies.as_array().into_iter().flatten();
    let shares =
        companies.filter(|company| company["assetClass"].as_str().unwrap_or("STK") == "STK");
    let mut found: Vec<(u64, &str)> = vec![];
    for company in shares {
        let contracts = company["contracts"].as_array().into_iter().flatten();
        for contract in contracts.filter(|contract| contract["isUS"] == true) {
            let number = contract["conid"].as_u64();
            if let Some(number) = number.filter(|new| found.iter().all(|(old, _)| old != new)) {
                found.push((number, company["name"].as_str().unwrap_or("?")));
            }
        }
    }
    match &found[..] {
        [] => Err(format!("there is no share {symbol} in the United States")),
        [(number, _)] => Ok(*number),
        several => {
            let names: Vec<&str> = several.iter().map(|(_, name)| *name).collect();
            let names = names.join(", ");
            Err(format!("{symbol} stands for several shares there: {names}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::{
        super::orders::tests::{order, pair},
        *,
    };
    use crate::order_types::stop_at;

    #[test]
    fn a_symbol_is_refused_unless_one_share_is_left() {
        let contract = |companies: Value| super::contract("AAPL", &companies);
        // As a paper account was answered in 2026.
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
        let refused = contract(two).unwrap_err();
        assert!(refused.contains("APPLE INC, APPLE INC-CDR"), "{refused}");
        let foreign = json!([{"name": "A", "contracts": [{"conid": 1, "isUS": false}]}]);
        assert!(contract(foreign).is_err());
    }

    /// Both fields, as the documents have them.
    #[test]
    fn a_stop_that_trails_says_how_far() {
        for (trail, kind, far) in [
            (Trail::Amount(Decimal::new(25, 1)), "amt", 2.5),
            (Trail::Percent(3.into()), "%", 3.0),
        ] {
            let mut order = order("one", 1);
            order.wish.kind = Kind::Trail(trail);
            let ticket = tickets(&order, "U1", 1).unwrap()["orders"][0].take();
            assert_eq!(ticket["orderType"], "TRAIL");
            assert_eq!(ticket["trailingType"], kind);
            assert_eq!(ticket["trailingAmt"], far);
            assert!(ticket["price"].is_null());
        }
    }

    #[test]
    fn a_name_that_the_broker_would_cut_is_refused() {
        for (order, longest) in [(order("", 1), 60), (pair(), 55)] {
            let tickets = |length| {
                let mut order = order.clone();
                order.id = "x".repeat(length);
                tickets(&order, "U1", 1)
            };
            assert!(tickets(longest).is_ok() && tickets(longest + 1).is_err());
        }
    }

    /// As two orders rested together on a paper account in 2026.
    #[test]
    fn a_profit_and_a_stop_of_held_shares_are_one_group() {
        let sent = tickets(&pair(), "U1", 7).unwrap();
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
    fn an_order_that_is_changed_stays_in_its_group_unnamed() {
        let stop = stop_at(160);
        let order = pair().exits(0).remove(0);
        let sent = changed(&order, stop, "U1", 7).unwrap();
        let expected = json!({"acctId": "U1", "conid": 7, "orderType": "STP", "side": "SELL", "tif": "GTC",
                              "quantity": 5, "price": 160.0});
        assert_eq!(sent, expected);
    }
}
