//! PURE: Schwab's order groups (brackets and OCO pairs), and finding the orders that replace them.
//!
//! Schwab replaces an order with a new one under a new id and does not link the two (its schema has
//! `replacingOrderCollection`, but that has never been seen populated). It is undocumented whether
//! a replaced leg stays in its group; if not, the take-profit and the stop could both sell. A group
//! is therefore replaced as a whole in one request, and the old orders stand until Schwab has
//! accepted all the new ones.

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

/// Maximum difference between an order's close time and its replacement's entry time.
const MAX_REPLACEMENT_GAP_MS: u64 = 5_000;
/// Fields copied unchanged into a replacement order.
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

/// Change to one order in a group.
pub(super) struct GroupChange<'a> {
    /// Broker id of the order whose prices change.
    pub(super) order_id: &'a str,
    pub(super) kind: OrderType,
    /// New quantity of every order in the group, since all trade the same shares.
    pub(super) quantity: Decimal,
}

/// Returns an order and all its descendants, including OCO container nodes.
fn tree_nodes(order: &Value) -> Vec<&Value> {
    let children = order["childOrderStrategies"].as_array();
    let children = children.into_iter().flatten().flat_map(tree_nodes);
    [order].into_iter().chain(children).collect()
}

/// Finds an order by broker id. An OCO container shares its id with one of its legs, so fetching
/// that id may return either (recorded on the API that Schwab took over; see schwab-py's tests).
pub(super) fn find_by_id<'a>(found: &'a Value, number: &str) -> Option<&'a Value> {
    let mut all = flatten_orders(found).into_iter();
    all.find(|order| order_id(order).as_deref() == Some(number))
}

/// Finds the OCO container that holds an order.
pub(super) fn find_oco_parent<'a>(found: &'a [Value], number: &str) -> Option<&'a Value> {
    let mut pairs = found
        .iter()
        .flat_map(tree_nodes)
        .filter(|node| is_oco(node));
    pairs.find(|pair| find_by_id(pair, number).is_some())
}

/// Returns the subtree that must be replaced together with an order. A filled entry is excluded.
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

/// Builds the body that replaces a group, with one order repriced. Fails if that could trade
/// anything twice.
pub(super) fn replacement_body(group: &Value, change: &GroupChange<'_>) -> Result<Value, String> {
    if change.quantity <= Decimal::ZERO {
        return Err("the requested quantity is already filled".into());
    }
    for order in flatten_orders(group) {
        let order = parse_report(order).map_err(|reason| reason.to_string())?;
        if !order.filled.is_zero() {
            return Err("the order is partly filled".into());
        }
        if !order.is_open() {
            let (id, status) = (order.id, order.raw_status);
            return Err(format!("linked order {id} is {status}"));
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

/// Search for the order that replaced one with status `REPLACED`.
pub(super) struct ReplacementSearch<'a> {
    pub(super) order: &'a Order,
    /// The replaced order, as Schwab returns it.
    pub(super) old: &'a Value,
    /// Broker ids known to belong to other orders.
    pub(super) claimed: &'a HashSet<String>,
    /// Id that Schwab returned for the replacement, if the trader requested it.
    pub(super) announced_id: Option<String>,
}

impl ReplacementSearch<'_> {
    /// Finds the replacement among the given orders.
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

    /// Returns whether an order could be the replacement: same kind and symbol, unclaimed, and not
    /// entered earlier.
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

    /// Returns whether an order has the expected prices.
    fn has_requested_prices(&self, node: &Value) -> bool {
        let pending = self.order.pending_replace.as_ref();
        let kind = pending.map_or(self.order.request.kind, |pending| pending.kind);
        let new = primary_order(node);
        has_price(new, "price", kind.limit()) && has_price(new, "stopPrice", kind.stop())
    }

    /// Returns the time between the old order's close and this order's entry.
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

    /// Builds one leg of an OCO pair that sells ten shares.
    fn oco_leg(number: u64, kind: &str, name: &str, price: f64, status: &str, time: &str) -> Value {
        json!({
            "orderStrategyType": "SINGLE", "orderId": number, "status": status, "orderType": kind, name: price,
            "session": "NORMAL", "duration": "GOOD_TILL_CANCEL", "quantity": 10.0, "filledQuantity": 0.0,
            "cancelable": true, "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": [{"instruction": "SELL", "quantity": 10.0, "legId": 1,
                                    "instrument": {"symbol": "BRK/B", "assetType": "EQUITY", "cusip": "1"}}],
        })
    }

    /// Builds an OCO pair. The stop and the container both have id `number + 1`.
    fn oco_pair(number: u64, profit: f64, stop: f64, status: &str, time: &str) -> Value {
        let parts = [
            oco_leg(number, "LIMIT", "price", profit, status, time),
            oco_leg(number + 1, "STOP", "stopPrice", stop, status, time),
        ];
        json!({"orderStrategyType": "OCO", "orderId": number + 1, "cancelable": true, "editable": false,
               "childOrderStrategies": parts})
    }

    /// Builds our order for the pair's stop.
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

    /// An unfilled entry is replaced too; without it, the exits would sell shares that are not
    /// held.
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
        // Two identical pairs were replaced at once, so the announced id decides.
        found.push(oco_pair(11, 130.0, 95.0, "WORKING", "15:40:00"));
        assert_eq!(find(&moved, &found, &["8"], Some("12")), Some("12".into()));
        // The user changed the price in the broker's app.
        let theirs = [oco_pair(9, 130.0, 80.0, "WORKING", "15:40:01")];
        assert_eq!(
            find(&order(stop_at(90)), &theirs, &["8"], None),
            Some("10".into())
        );
        let later = [oco_pair(9, 130.0, 80.0, "WORKING", "16:40:01")];
        assert_eq!(find(&order(stop_at(90)), &later, &["8"], None), None);
    }
}
