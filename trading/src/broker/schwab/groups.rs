//! PURE: groups of orders that belong together, and the orders that replace them.
//!
//! The broker replaces an order by a new one with a number of its own, and names neither in the other (its schema has
//! `replacingOrderCollection`, and nobody has seen it filled). Of an order within a group no document says whether the
//! new one belongs to that, too: if not, the profit and the stop could both sell. So a group is replaced as a whole, by
//! one request: the old orders stand until the broker has taken all that come in their place.

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    parse::{
        flatten_orders, from_schwab_symbol, is_oco, order_id, parse_report, parse_time,
        primary_order,
    },
    search::has_price,
};
use crate::{
    broker::parse_price,
    order::{BrokerStatus, Order},
    order_types::OrderType,
};

/// The new orders are entered when the old ones end, give or take so much, in ms.
const MAX_REPLACEMENT_GAP_MS: u64 = 5_000;
/// What is said of an order again.
const COPIED_FIELDS: [&str; 8] = [
    "orderStrategyType",
    "orderType",
    "session",
    "duration",
    "stopPriceLinkBasis",
    "stopPriceLinkType",
    "stopPriceOffset",
    "stopType",
];

/// What is wanted of an order in a group.
pub(super) struct GroupChange<'a> {
    /// Which one it is.
    pub(super) order_id: &'a str,
    pub(super) kind: OrderType,
    /// Of each order of the group: they are about the same shares.
    pub(super) quantity: Decimal,
}

/// An order, all below it, and what holds these together.
fn tree_nodes(order: &Value) -> Vec<&Value> {
    let children = order["childOrderStrategies"].as_array();
    let children = children.into_iter().flatten().flat_map(tree_nodes);
    [order].into_iter().chain(children).collect()
}

/// An order by its number. What holds a pair together has the number of one of both, so who asks for that one may get
/// either (recorded at the API that Schwab took over, and kept among the tests of schwab-py).
pub(super) fn find_by_id<'a>(found: &'a Value, number: &str) -> Option<&'a Value> {
    let mut all = flatten_orders(found).into_iter();
    all.find(|order| order_id(order).as_deref() == Some(number))
}

/// The pair that an order is in.
pub(super) fn find_oco_parent<'a>(found: &'a [Value], number: &str) -> Option<&'a Value> {
    let mut pairs = found
        .iter()
        .flat_map(tree_nodes)
        .filter(|node| is_oco(node));
    pairs.find(|pair| find_by_id(pair, number).is_some())
}

/// All that has to be replaced together with an order. An entry that is filled stays.
pub(super) fn replaceable_group<'a>(order: &'a Value, number: &str) -> Option<&'a Value> {
    find_by_id(order, number)?;
    let is_over = parse_report(order).is_ok_and(|report| !report.is_open()) && !is_oco(order);
    let children = order["childOrderStrategies"].as_array();
    let mut children = children.into_iter().flatten();
    match is_over {
        true => children
            .find_map(|order| replaceable_group(order, number))
            .or(Some(order)),
        false => Some(order),
    }
}

/// The same group with other prices of one of its orders; why not, if that could trade anything twice.
pub(super) fn replacement_body(group: &Value, change: &GroupChange<'_>) -> Result<Value, String> {
    if change.quantity <= Decimal::ZERO {
        return Err("as much is filled already".into());
    }
    for order in flatten_orders(group) {
        let order = parse_report(order).map_err(|reason| reason.to_string())?;
        if !order.filled.is_zero() {
            return Err("a part of it is filled".into());
        }
        if !order.is_open() {
            let (id, status) = (order.id, order.raw_status);
            return Err(format!("order {id}, which belongs to it, is {status}"));
        }
    }
    Ok(copy_with_change(group, change))
}

fn copy_with_change(order: &Value, change: &GroupChange<'_>) -> Value {
    let mut new = json!({});
    for name in COPIED_FIELDS {
        if !order[name].is_null() {
            new[name] = order[name].clone();
        }
    }
    let is_target =
        order["status"].is_string() && order_id(order).as_deref() == Some(change.order_id);
    let (limit, stop) = match is_target {
        true => (change.kind.limit(), change.kind.stop()),
        false => (
            parse_price(&order["price"]),
            parse_price(&order["stopPrice"]),
        ),
    };
    for (name, price) in [("price", limit), ("stopPrice", stop)] {
        if let Some(price) = price {
            new[name] = json!(price.normalize().to_string());
        }
    }
    let leg = |leg: &Value| {
        json!({
            "instruction": leg["instruction"],
            "quantity": u64::try_from(change.quantity.trunc()).unwrap_or_default(),
            "instrument": {"symbol": leg["instrument"]["symbol"], "assetType": leg["instrument"]["assetType"]},
        })
    };
    if let Some(legs) = order["orderLegCollection"].as_array() {
        new["orderLegCollection"] = legs.iter().map(leg).collect();
    }
    if let Some(children) = order["childOrderStrategies"].as_array() {
        let children = children.iter().map(|order| copy_with_change(order, change));
        new["childOrderStrategies"] = children.collect();
    }
    new
}

/// An order that the broker calls replaced.
pub(super) struct ReplacementSearch<'a> {
    pub(super) order: &'a Order,
    /// As the broker has it.
    pub(super) old: &'a Value,
    /// Those that are known to be others.
    pub(super) claimed: &'a HashSet<String>,
    /// What the broker has named as the new one, if this program has asked for it.
    pub(super) announced_id: Option<String>,
}

impl ReplacementSearch<'_> {
    /// The order that stands in its place, as far as these show it.
    pub(super) fn find<'a>(&self, found: &'a [Value]) -> Option<&'a Value> {
        let all = found.iter().flat_map(|root| {
            let is_named = tree_nodes(root)
                .iter()
                .any(|node| order_id(node) == self.announced_id);
            let is_named = is_named && self.announced_id.is_some();
            tree_nodes(root)
                .into_iter()
                .map(move |node| (node, is_named))
        });
        let like = all.filter(|(node, _)| self.is_candidate(node));
        let rank = |(node, is_named): &(&Value, bool)| {
            (
                !is_named,
                !self.has_requested_prices(node),
                self.time_gap_ms(node),
            )
        };
        let (node, is_named) = like.min_by_key(rank)?;
        let is_target = is_named
            || self.has_requested_prices(node)
            || self.time_gap_ms(node) <= MAX_REPLACEMENT_GAP_MS;
        is_target.then_some(node)
    }

    /// Whether it may be that: it is open or was, and of the same kind.
    fn is_candidate(&self, node: &Value) -> bool {
        let request = &self.order.request;
        let (new, old) = (primary_order(node), primary_order(self.old));
        let leg = |order: &Value| order["orderLegCollection"][0].clone();
        let (new_leg, old_leg) = (leg(new), leg(old));
        let symbol = new_leg["instrument"]["symbol"]
            .as_str()
            .map(from_schwab_symbol);
        let is_other = |id: String| !self.claimed.contains(&id);
        is_oco(node) == request.oco_stop.is_some()
            && (node["orderStrategyType"] == "TRIGGER") == request.exits.is_some()
            && symbol.as_ref() == Some(&request.symbol)
            && new_leg["instruction"] == old_leg["instruction"]
            && new["orderType"] == old["orderType"]
            && order_id(new).is_some_and(is_other)
            && parse_report(new).is_ok_and(|new| new.status != BrokerStatus::Replaced)
            && entered_at(new)
                .zip(entered_at(old))
                .is_none_or(|(new, old)| new >= old)
    }

    /// Whether it has the prices that it is to have.
    fn has_requested_prices(&self, node: &Value) -> bool {
        let pending = self.order.pending_replace.as_ref();
        let kind = pending.map_or(self.order.request.kind, |pending| pending.kind);
        let new = primary_order(node);
        has_price(new, "price", kind.limit()) && has_price(new, "stopPrice", kind.stop())
    }

    /// How long after the end of the old one it was entered, or before, in ms.
    fn time_gap_ms(&self, node: &Value) -> u64 {
        let both = parse_time(&self.old["closeTime"]).zip(entered_at(primary_order(node)));
        both.map_or(0, |(ended, entered)| ended.abs_diff(entered))
    }
}

fn entered_at(order: &Value) -> Option<u64> {
    parse_time(&order["enteredTime"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        order::{OrderRequest, ReplaceRequest},
        order_types::{Side, stop_at},
    };

    /// One of a pair that closes ten shares.
    fn oco_leg(number: u64, kind: &str, name: &str, price: f64, status: &str, time: &str) -> Value {
        json!({
            "orderStrategyType": "SINGLE", "orderId": number, "status": status, "orderType": kind, name: price,
            "session": "NORMAL", "duration": "GOOD_TILL_CANCEL", "quantity": 10.0, "filledQuantity": 0.0,
            "cancelable": true, "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": [{"instruction": "SELL", "quantity": 10.0, "legId": 1,
                                    "instrument": {"symbol": "BRK/B", "assetType": "EQUITY", "cusip": "1"}}],
        })
    }

    /// A pair whose stop has the next number, and so has the pair.
    fn oco_pair(number: u64, profit: f64, stop: f64, status: &str, time: &str) -> Value {
        let parts = [
            oco_leg(number, "LIMIT", "price", profit, status, time),
            oco_leg(number + 1, "STOP", "stopPrice", stop, status, time),
        ];
        json!({"orderStrategyType": "OCO", "orderId": number + 1, "cancelable": true, "editable": false,
               "childOrderStrategies": parts})
    }

    /// The stop of such a pair.
    fn order(kind: OrderType) -> Order {
        Order::new(
            "one.loss",
            OrderRequest::new("BRK.B", Side::Sell, kind, 10),
            0,
        )
    }

    fn stop_change(order_id: &str) -> GroupChange<'_> {
        GroupChange {
            order_id,
            kind: stop_at(95),
            quantity: Decimal::TEN,
        }
    }

    #[test]
    fn stop_is_replaced_together_with_take_profit() {
        let old = oco_pair(7, 130.0, 90.0, "WORKING", "15:12:14");
        assert_eq!(find_by_id(&old, "8").unwrap()["orderType"], "STOP");
        assert_eq!(replaceable_group(&old, "8"), Some(&old));
        let new = replacement_body(&old, &stop_change("8")).unwrap();
        let leg = json!([{"instruction": "SELL", "quantity": 10,
                          "instrument": {"symbol": "BRK/B", "assetType": "EQUITY"}}]);
        let part = |kind, name: &str, price| {
            json!({"orderStrategyType": "SINGLE", "session": "NORMAL", "duration": "GOOD_TILL_CANCEL",
                   "orderType": kind, name: price, "orderLegCollection": leg})
        };
        let parts = [
            part("LIMIT", "price", "130"),
            part("STOP", "stopPrice", "95"),
        ];
        let expected = json!({"orderStrategyType": "OCO", "childOrderStrategies": parts});
        assert_eq!(new, expected);
    }

    /// An entry that waits is replaced, too: without it, its exits would sell what is not held.
    #[test]
    fn group_includes_entry_until_filled() {
        let exits = oco_pair(7, 130.0, 90.0, "AWAITING_PARENT_ORDER", "15:12:14");
        let mut entry = oco_leg(6, "LIMIT", "price", 100.0, "WORKING", "15:12:14");
        entry["orderStrategyType"] = json!("TRIGGER");
        entry["childOrderStrategies"] = json!([exits]);
        assert_eq!(replaceable_group(&entry, "8").unwrap()["orderId"], 6);
        let new = replacement_body(&entry, &stop_change("8")).unwrap();
        assert_eq!(new["price"], "100");
        let stop = &new["childOrderStrategies"][0]["childOrderStrategies"][1];
        assert_eq!(stop["stopPrice"], "95");
        (entry["status"], entry["filledQuantity"]) = (json!("FILLED"), json!(10.0));
        assert_eq!(replaceable_group(&entry, "8"), Some(&exits));
        assert_eq!(replaceable_group(&entry, "9"), None);
    }

    #[test]
    fn partly_filled_or_closed_group_is_not_replaced() {
        for (name, value) in [
            ("filledQuantity", json!(1.0)),
            ("status", json!("CANCELED")),
        ] {
            let mut old = oco_pair(7, 130.0, 90.0, "WORKING", "15:12:14");
            old["childOrderStrategies"][0][name] = value;
            assert!(replacement_body(&old, &stop_change("8")).is_err(), "{name}");
        }
    }

    #[test]
    fn replacement_is_found_without_explicit_link() {
        let mut old = oco_leg(8, "STOP", "stopPrice", 90.0, "REPLACED", "15:12:14");
        old["closeTime"] = json!("2024-09-16T15:40:00+0000");
        let find = |order: &Order, found: &[Value], claimed: &[&str], named: Option<&str>| {
            let claimed = claimed.iter().map(|id| (*id).to_owned()).collect();
            let replaced = ReplacementSearch {
                order,
                old: &old,
                claimed: &claimed,
                announced_id: named.map(str::to_owned),
            };
            replaced.find(found).and_then(order_id)
        };
        let mut moved = order(stop_at(90));
        moved.pending_replace = Some(ReplaceRequest {
            kind: stop_at(95),
            quantity: Decimal::TEN,
            valid_until: 0,
        });
        let (before, new) = (
            oco_pair(5, 130.0, 95.0, "WORKING", "15:00:00"),
            oco_pair(9, 130.0, 95.0, "WORKING", "15:40:00"),
        );
        let gone = oco_pair(7, 130.0, 90.0, "REPLACED", "15:12:14");
        let mut found = vec![gone, before, new];
        assert_eq!(find(&moved, &found, &["8"], None), Some("10".into()));
        assert_eq!(find(&moved, &found, &["8", "10"], None), None);
        // Two that are alike were moved at once: the broker has named each.
        found.push(oco_pair(11, 130.0, 95.0, "WORKING", "15:40:00"));
        assert_eq!(find(&moved, &found, &["8"], Some("12")), Some("12".into()));
        // In the broker's own app it got another price.
        let theirs = [oco_pair(9, 130.0, 80.0, "WORKING", "15:40:01")];
        assert_eq!(
            find(&order(stop_at(90)), &theirs, &["8"], None),
            Some("10".into())
        );
        let later = [oco_pair(9, 130.0, 80.0, "WORKING", "16:40:01")];
        assert_eq!(find(&order(stop_at(90)), &later, &["8"], None), None);
    }
}
