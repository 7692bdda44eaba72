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
        flatten_without_oco_containers, from_schwab_symbol, is_oco_container, parse_order_id,
        parse_order_report, parse_timestamp_ms, take_profit_leg_or_self,
    },
    search::price_field_matches,
};
use crate::{
    broker::parse_price,
    order::{BrokerOrderStatus, Order},
    order_types::OrderType,
};

/// Maximum difference between an order's close time and its replacement's entry time.
const MAX_REPLACEMENT_TIME_GAP_MS: u64 = 5_000;
/// Fields copied unchanged into a replacement order.
const FIELDS_COPIED_TO_REPLACEMENT: [&str; 8] = [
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
pub(super) struct OrderGroupChange<'a> {
    /// Broker id of the order whose prices change.
    pub(super) order_id: &'a str,
    pub(super) new_order_type: OrderType,
    /// New quantity of every order in the group, since all trade the same shares.
    pub(super) quantity: Decimal,
}

/// Returns an order and all its descendants, including OCO container nodes.
fn flatten_order_tree(order: &Value) -> Vec<&Value> {
    let children = order["childOrderStrategies"].as_array();
    let children = children.into_iter().flatten().flat_map(flatten_order_tree);
    [order].into_iter().chain(children).collect()
}

/// Finds an order by broker id. An OCO container shares its id with one of its legs, so fetching
/// that id may return either (recorded on the API that Schwab took over; see schwab-py's tests).
pub(super) fn find_order_by_broker_id<'a>(found: &'a Value, number: &str) -> Option<&'a Value> {
    let mut all = flatten_without_oco_containers(found).into_iter();
    all.find(|order| parse_order_id(order).as_deref() == Some(number))
}

/// Finds the OCO container that holds an order.
pub(super) fn find_oco_parent<'a>(found: &'a [Value], number: &str) -> Option<&'a Value> {
    let mut pairs = found
        .iter()
        .flat_map(flatten_order_tree)
        .filter(|node| is_oco_container(node));
    pairs.find(|pair| find_order_by_broker_id(pair, number).is_some())
}

/// Returns the subtree that must be replaced together with an order. A filled entry is excluded.
pub(super) fn find_group_to_replace<'a>(order: &'a Value, number: &str) -> Option<&'a Value> {
    find_order_by_broker_id(order, number)?;
    let is_over =
        parse_order_report(order).is_ok_and(|report| !report.is_open()) && !is_oco_container(order);
    let children = order["childOrderStrategies"].as_array();
    let mut children = children.into_iter().flatten();
    match is_over {
        true => children
            .find_map(|order| find_group_to_replace(order, number))
            .or(Some(order)),
        false => Some(order),
    }
}

/// Builds the body that replaces a group, with one order repriced. Fails if that could trade
/// anything twice.
pub(super) fn build_replacement_body(
    group: &Value,
    change: &OrderGroupChange<'_>,
) -> Result<Value, String> {
    if change.quantity <= Decimal::ZERO {
        return Err("the requested quantity is already filled".into());
    }
    for order in flatten_without_oco_containers(group) {
        let order = parse_order_report(order).map_err(|reason| reason.to_string())?;
        if !order.filled_quantity.is_zero() {
            return Err("the order is partly filled".into());
        }
        if !order.is_open() {
            let (id, status) = (order.id, order.raw_status);
            return Err(format!("linked order {id} is {status}"));
        }
    }
    Ok(copy_order_with_change(group, change))
}

fn copy_order_with_change(order: &Value, change: &OrderGroupChange<'_>) -> Value {
    let mut new = json!({});
    for name in FIELDS_COPIED_TO_REPLACEMENT {
        if !order[name].is_null() {
            new[name] = order[name].clone();
        }
    }
    let is_target =
        order["status"].is_string() && parse_order_id(order).as_deref() == Some(change.order_id);
    let (limit, stop) = match is_target {
        true => (
            change.new_order_type.limit_price(),
            change.new_order_type.stop_price(),
        ),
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
        let children = children
            .iter()
            .map(|order| copy_order_with_change(order, change));
        new["childOrderStrategies"] = children.collect();
    }
    new
}

/// Search for the order that replaced one with status `REPLACED`.
pub(super) struct ReplacementOrderSearch<'a> {
    pub(super) local_order: &'a Order,
    /// The replaced order, as Schwab returns it.
    pub(super) replaced_order_json: &'a Value,
    /// Broker ids known to belong to other orders.
    pub(super) other_orders_broker_ids: &'a HashSet<String>,
    /// Id that Schwab returned for the replacement, if the trader requested it.
    pub(super) reported_replacement_id: Option<String>,
}

impl ReplacementOrderSearch<'_> {
    /// Finds the replacement among the given orders.
    pub(super) fn find_replacement_order<'a>(&self, found: &'a [Value]) -> Option<&'a Value> {
        let all = found.iter().flat_map(|root| {
            let is_named = flatten_order_tree(root)
                .iter()
                .any(|node| parse_order_id(node) == self.reported_replacement_id);
            let is_named = is_named && self.reported_replacement_id.is_some();
            flatten_order_tree(root)
                .into_iter()
                .map(move |node| (node, is_named))
        });
        let like = all.filter(|(node, _)| self.could_be_replacement(node));
        let rank = |(node, is_named): &(&Value, bool)| {
            (
                !is_named,
                !self.has_requested_prices(node),
                self.replacement_time_gap_ms(node),
            )
        };
        let (node, is_named) = like.min_by_key(rank)?;
        let is_target = is_named
            || self.has_requested_prices(node)
            || self.replacement_time_gap_ms(node) <= MAX_REPLACEMENT_TIME_GAP_MS;
        is_target.then_some(node)
    }

    /// Returns whether an order could be the replacement: same kind and symbol, unclaimed, and not
    /// entered earlier.
    fn could_be_replacement(&self, node: &Value) -> bool {
        let request = &self.local_order.request;
        let (new, old) = (
            take_profit_leg_or_self(node),
            take_profit_leg_or_self(self.replaced_order_json),
        );
        let leg = |order: &Value| order["orderLegCollection"][0].clone();
        let (new_leg, old_leg) = (leg(new), leg(old));
        let symbol = new_leg["instrument"]["symbol"]
            .as_str()
            .map(from_schwab_symbol);
        let is_other = |id: String| !self.other_orders_broker_ids.contains(&id);
        is_oco_container(node) == request.oco_stop.is_some()
            && (node["orderStrategyType"] == "TRIGGER") == request.bracket_exits.is_some()
            && symbol.as_ref() == Some(&request.symbol)
            && new_leg["instruction"] == old_leg["instruction"]
            && new["orderType"] == old["orderType"]
            && parse_order_id(new).is_some_and(is_other)
            && parse_order_report(new).is_ok_and(|new| new.status != BrokerOrderStatus::Replaced)
            && parse_order_creation_time(new)
                .zip(parse_order_creation_time(old))
                .is_none_or(|(new, old)| new >= old)
    }

    /// Returns whether an order has the expected prices.
    fn has_requested_prices(&self, node: &Value) -> bool {
        let pending = self.local_order.pending_replacement.as_ref();
        let kind = pending.map_or(self.local_order.request.order_type, |pending| {
            pending.order_type
        });
        let new = take_profit_leg_or_self(node);
        price_field_matches(new, "price", kind.limit_price())
            && price_field_matches(new, "stopPrice", kind.stop_price())
    }

    /// Returns the time between the close of the replaced order and the entry of the candidate
    /// `node`.
    fn replacement_time_gap_ms(&self, node: &Value) -> u64 {
        let both = parse_timestamp_ms(&self.replaced_order_json["closeTime"])
            .zip(parse_order_creation_time(take_profit_leg_or_self(node)));
        both.map_or(0, |(ended, entered)| ended.abs_diff(entered))
    }
}

fn parse_order_creation_time(order: &Value) -> Option<u64> {
    parse_timestamp_ms(&order["enteredTime"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        order::{OrderRequest, ReplaceRequest},
        order_types::{Side, stop_order_with_price},
    };

    /// Builds one leg of an OCO pair that sells ten shares.
    fn build_oco_leg(
        number: u64,
        kind: &str,
        name: &str,
        price: f64,
        status: &str,
        time: &str,
    ) -> Value {
        json!({
            "orderStrategyType": "SINGLE", "orderId": number, "status": status, "orderType": kind, name: price,
            "session": "NORMAL", "duration": "GOOD_TILL_CANCEL", "quantity": 10.0, "filledQuantity": 0.0,
            "cancelable": true, "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": [{"instruction": "SELL", "quantity": 10.0, "legId": 1,
                                    "instrument": {"symbol": "BRK/B", "assetType": "EQUITY", "cusip": "1"}}],
        })
    }

    /// Builds an OCO pair. The stop and the container both have id `number + 1`.
    fn build_oco_pair(number: u64, profit: f64, stop: f64, status: &str, time: &str) -> Value {
        let parts = [
            build_oco_leg(number, "LIMIT", "price", profit, status, time),
            build_oco_leg(number + 1, "STOP", "stopPrice", stop, status, time),
        ];
        json!({"orderStrategyType": "OCO", "orderId": number + 1, "cancelable": true, "editable": false,
               "childOrderStrategies": parts})
    }

    /// Builds our order for the pair's stop.
    fn build_stop_loss_order(kind: OrderType) -> Order {
        Order::new(
            "one.loss",
            OrderRequest::new("BRK.B", Side::Sell, kind, 10),
            0,
        )
    }

    fn build_stop_price_change(order_id: &str) -> OrderGroupChange<'_> {
        OrderGroupChange {
            order_id,
            new_order_type: stop_order_with_price(95),
            quantity: Decimal::TEN,
        }
    }

    #[test]
    fn stop_is_replaced_together_with_take_profit() {
        let old = build_oco_pair(7, 130.0, 90.0, "WORKING", "15:12:14");
        assert_eq!(
            find_order_by_broker_id(&old, "8").unwrap()["orderType"],
            "STOP"
        );
        assert_eq!(find_group_to_replace(&old, "8"), Some(&old));
        let new = build_replacement_body(&old, &build_stop_price_change("8")).unwrap();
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
    fn replaced_group_includes_entry_order_only_while_unfilled() {
        let exits = build_oco_pair(7, 130.0, 90.0, "AWAITING_PARENT_ORDER", "15:12:14");
        let mut entry = build_oco_leg(6, "LIMIT", "price", 100.0, "WORKING", "15:12:14");
        entry["orderStrategyType"] = json!("TRIGGER");
        entry["childOrderStrategies"] = json!([exits]);
        assert_eq!(find_group_to_replace(&entry, "8").unwrap()["orderId"], 6);
        let new = build_replacement_body(&entry, &build_stop_price_change("8")).unwrap();
        assert_eq!(new["price"], "100");
        let stop = &new["childOrderStrategies"][0]["childOrderStrategies"][1];
        assert_eq!(stop["stopPrice"], "95");
        (entry["status"], entry["filledQuantity"]) = (json!("FILLED"), json!(10.0));
        assert_eq!(find_group_to_replace(&entry, "8"), Some(&exits));
        assert_eq!(find_group_to_replace(&entry, "9"), None);
    }

    #[test]
    fn partly_filled_or_closed_group_is_not_replaced() {
        for (name, value) in [
            ("filledQuantity", json!(1.0)),
            ("status", json!("CANCELED")),
        ] {
            let mut old = build_oco_pair(7, 130.0, 90.0, "WORKING", "15:12:14");
            old["childOrderStrategies"][0][name] = value;
            assert!(
                build_replacement_body(&old, &build_stop_price_change("8")).is_err(),
                "{name}"
            );
        }
    }

    #[test]
    fn replacement_is_found_without_explicit_link() {
        let mut old = build_oco_leg(8, "STOP", "stopPrice", 90.0, "REPLACED", "15:12:14");
        old["closeTime"] = json!("2024-09-16T15:40:00+0000");
        let find = |local_order: &Order, found: &[Value], claimed: &[&str], named: Option<&str>| {
            let claimed = claimed.iter().map(|id| (*id).to_owned()).collect();
            let replaced = ReplacementOrderSearch {
                local_order,
                replaced_order_json: &old,
                other_orders_broker_ids: &claimed,
                reported_replacement_id: named.map(str::to_owned),
            };
            replaced
                .find_replacement_order(found)
                .and_then(parse_order_id)
        };
        let mut moved = build_stop_loss_order(stop_order_with_price(90));
        moved.pending_replacement = Some(ReplaceRequest {
            order_type: stop_order_with_price(95),
            quantity: Decimal::TEN,
            send_deadline_ms: 0,
        });
        let (before, new) = (
            build_oco_pair(5, 130.0, 95.0, "WORKING", "15:00:00"),
            build_oco_pair(9, 130.0, 95.0, "WORKING", "15:40:00"),
        );
        let gone = build_oco_pair(7, 130.0, 90.0, "REPLACED", "15:12:14");
        let mut found = vec![gone, before, new];
        assert_eq!(find(&moved, &found, &["8"], None), Some("10".into()));
        assert_eq!(find(&moved, &found, &["8", "10"], None), None);
        // Two identical pairs were replaced at once, so the announced id decides.
        found.push(build_oco_pair(11, 130.0, 95.0, "WORKING", "15:40:00"));
        assert_eq!(find(&moved, &found, &["8"], Some("12")), Some("12".into()));
        // The user changed the price in the broker's app.
        let theirs = [build_oco_pair(9, 130.0, 80.0, "WORKING", "15:40:01")];
        assert_eq!(
            find(
                &build_stop_loss_order(stop_order_with_price(90)),
                &theirs,
                &["8"],
                None
            ),
            Some("10".into())
        );
        let later = [build_oco_pair(9, 130.0, 80.0, "WORKING", "16:40:01")];
        assert_eq!(
            find(
                &build_stop_loss_order(stop_order_with_price(90)),
                &later,
                &["8"],
                None
            ),
            None
        );
    }
}
