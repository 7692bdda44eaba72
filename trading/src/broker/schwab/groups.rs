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
    parse::{all, front, id, is_pair, moment, ours, view},
    search::is_at,
};
use crate::{
    broker::price,
    order::{Order, Standing},
    order_types::Kind,
};

/// The new orders are entered when the old ones end, give or take so much, in ms.
const CLOSE: u64 = 5_000;
/// What is said of an order again.
const SAID: [&str; 8] = [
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
    pub(super) number: &'a str,
    pub(super) kind: Kind,
    /// Of each order of the group: they are about the same shares.
    pub(super) quantity: Decimal,
}

/// An order, all below it, and what holds these together.
fn nodes(order: &Value) -> Vec<&Value> {
    let below = order["childOrderStrategies"].as_array();
    let below = below.into_iter().flatten().flat_map(nodes);
    [order].into_iter().chain(below).collect()
}

/// An order by its number. What holds a pair together has the number of one of both, so who asks for that one may get
/// either (recorded at the API that Schwab took over, and kept among the tests of schwab-py).
pub(super) fn numbered<'a>(found: &'a Value, number: &str) -> Option<&'a Value> {
    let mut all = all(found).into_iter();
    all.find(|order| id(order).as_deref() == Some(number))
}

/// The pair that an order is in.
pub(super) fn pair_of<'a>(found: &'a [Value], number: &str) -> Option<&'a Value> {
    let mut pairs = found.iter().flat_map(nodes).filter(|node| is_pair(node));
    pairs.find(|pair| numbered(pair, number).is_some())
}

/// All that has to be replaced together with an order. An entry that is filled stays.
pub(super) fn group<'a>(order: &'a Value, number: &str) -> Option<&'a Value> {
    numbered(order, number)?;
    let is_over = view(order).is_ok_and(|view| !view.is_open()) && !is_pair(order);
    let below = order["childOrderStrategies"].as_array();
    let mut below = below.into_iter().flatten();
    match is_over {
        true => below.find_map(|order| group(order, number)).or(Some(order)),
        false => Some(order),
    }
}

/// The same group with other prices of one of its orders; why not, if that could trade anything twice.
pub(super) fn changed(group: &Value, wanted: &GroupChange<'_>) -> Result<Value, String> {
    if wanted.quantity <= Decimal::ZERO {
        return Err("as much is filled already".into());
    }
    for order in all(group) {
        let order = view(order).map_err(|why| why.to_string())?;
        if !order.filled.is_zero() {
            return Err("a part of it is filled".into());
        }
        if !order.is_open() {
            let (id, status) = (order.id, order.status);
            return Err(format!("order {id}, which belongs to it, is {status}"));
        }
    }
    Ok(again(group, wanted))
}

fn again(order: &Value, wanted: &GroupChange<'_>) -> Value {
    let mut new = json!({});
    for name in SAID {
        if !order[name].is_null() {
            new[name] = order[name].clone();
        }
    }
    let is_it = order["status"].is_string() && id(order).as_deref() == Some(wanted.number);
    let (limit, stop) = match is_it {
        true => (wanted.kind.limit(), wanted.kind.stop()),
        false => (price(&order["price"]), price(&order["stopPrice"])),
    };
    for (name, price) in [("price", limit), ("stopPrice", stop)] {
        if let Some(price) = price {
            new[name] = json!(price.normalize().to_string());
        }
    }
    let leg = |leg: &Value| {
        json!({
            "instruction": leg["instruction"],
            "quantity": u64::try_from(wanted.quantity.trunc()).unwrap_or_default(),
            "instrument": {"symbol": leg["instrument"]["symbol"], "assetType": leg["instrument"]["assetType"]},
        })
    };
    if let Some(legs) = order["orderLegCollection"].as_array() {
        new["orderLegCollection"] = legs.iter().map(leg).collect();
    }
    if let Some(below) = order["childOrderStrategies"].as_array() {
        let below = below.iter().map(|order| again(order, wanted));
        new["childOrderStrategies"] = below.collect();
    }
    new
}

/// An order that the broker calls replaced.
pub(super) struct Replaced<'a> {
    pub(super) order: &'a Order,
    /// As the broker has it.
    pub(super) old: &'a Value,
    /// Those that are known to be others.
    pub(super) taken: &'a HashSet<String>,
    /// What the broker has named as the new one, if this program has asked for it.
    pub(super) named: Option<String>,
}

impl Replaced<'_> {
    /// The order that stands in its place, as far as these show it.
    pub(super) fn by<'a>(&self, found: &'a [Value]) -> Option<&'a Value> {
        let all = found.iter().flat_map(|whole| {
            let is_named = nodes(whole).iter().any(|node| id(node) == self.named);
            let is_named = is_named && self.named.is_some();
            nodes(whole).into_iter().map(move |node| (node, is_named))
        });
        let like = all.filter(|(node, _)| self.is_like(node));
        let rank =
            |(node, is_named): &(&Value, bool)| (!is_named, !self.is_wanted(node), self.away(node));
        let (node, is_named) = like.min_by_key(rank)?;
        let is_it = is_named || self.is_wanted(node) || self.away(node) <= CLOSE;
        is_it.then_some(node)
    }

    /// Whether it may be that: it is open or was, and of the same kind.
    fn is_like(&self, node: &Value) -> bool {
        let wish = &self.order.wish;
        let (new, old) = (front(node), front(self.old));
        let leg = |order: &Value| order["orderLegCollection"][0].clone();
        let (new_leg, old_leg) = (leg(new), leg(old));
        let symbol = new_leg["instrument"]["symbol"].as_str().map(ours);
        let is_other = |id: String| !self.taken.contains(&id);
        is_pair(node) == wish.or_stop.is_some()
            && (node["orderStrategyType"] == "TRIGGER") == wish.exits.is_some()
            && symbol.as_ref() == Some(&wish.symbol)
            && new_leg["instruction"] == old_leg["instruction"]
            && new["orderType"] == old["orderType"]
            && id(new).is_some_and(is_other)
            && view(new).is_ok_and(|new| new.standing != Standing::Replaced)
            && entered(new)
                .zip(entered(old))
                .is_none_or(|(new, old)| new >= old)
    }

    /// Whether it has the prices that it is to have.
    fn is_wanted(&self, node: &Value) -> bool {
        let wants = self.order.wants.as_ref();
        let kind = wants.map_or(self.order.wish.kind, |wants| wants.kind);
        let new = front(node);
        is_at(new, "price", kind.limit()) && is_at(new, "stopPrice", kind.stop())
    }

    /// How long after the end of the old one it was entered, or before, in ms.
    fn away(&self, node: &Value) -> u64 {
        let both = moment(&self.old["closeTime"]).zip(entered(front(node)));
        both.map_or(0, |(ended, entered)| ended.abs_diff(entered))
    }
}

fn entered(order: &Value) -> Option<u64> {
    moment(&order["enteredTime"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        order::{Terms, Wish},
        order_types::{Side, stop_at},
    };

    /// One of a pair that closes ten shares.
    fn part(number: u64, kind: &str, name: &str, price: f64, status: &str, time: &str) -> Value {
        json!({
            "orderStrategyType": "SINGLE", "orderId": number, "status": status, "orderType": kind, name: price,
            "session": "NORMAL", "duration": "GOOD_TILL_CANCEL", "quantity": 10.0, "filledQuantity": 0.0,
            "cancelable": true, "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": [{"instruction": "SELL", "quantity": 10.0, "legId": 1,
                                    "instrument": {"symbol": "BRK/B", "assetType": "EQUITY", "cusip": "1"}}],
        })
    }

    /// A pair whose stop has the next number, and so has the pair.
    fn pair(number: u64, profit: f64, stop: f64, status: &str, time: &str) -> Value {
        let parts = [
            part(number, "LIMIT", "price", profit, status, time),
            part(number + 1, "STOP", "stopPrice", stop, status, time),
        ];
        json!({"orderStrategyType": "OCO", "orderId": number + 1, "cancelable": true, "editable": false,
               "childOrderStrategies": parts})
    }

    /// The stop of such a pair.
    fn order(kind: Kind) -> Order {
        Order::new("one.loss", Wish::new("BRK.B", Side::Sell, kind, 10), 0)
    }

    fn wanted(number: &str) -> GroupChange<'_> {
        GroupChange {
            number,
            kind: stop_at(95),
            quantity: Decimal::TEN,
        }
    }

    #[test]
    fn a_stop_is_replaced_together_with_its_profit() {
        let old = pair(7, 130.0, 90.0, "WORKING", "15:12:14");
        assert_eq!(numbered(&old, "8").unwrap()["orderType"], "STOP");
        assert_eq!(group(&old, "8"), Some(&old));
        let new = changed(&old, &wanted("8")).unwrap();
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
    fn an_entry_belongs_to_its_exits_until_it_is_filled() {
        let exits = pair(7, 130.0, 90.0, "AWAITING_PARENT_ORDER", "15:12:14");
        let mut entry = part(6, "LIMIT", "price", 100.0, "WORKING", "15:12:14");
        entry["orderStrategyType"] = json!("TRIGGER");
        entry["childOrderStrategies"] = json!([exits]);
        assert_eq!(group(&entry, "8").unwrap()["orderId"], 6);
        let new = changed(&entry, &wanted("8")).unwrap();
        assert_eq!(new["price"], "100");
        let stop = &new["childOrderStrategies"][0]["childOrderStrategies"][1];
        assert_eq!(stop["stopPrice"], "95");
        (entry["status"], entry["filledQuantity"]) = (json!("FILLED"), json!(10.0));
        assert_eq!(group(&entry, "8"), Some(&exits));
        assert_eq!(group(&entry, "9"), None);
    }

    #[test]
    fn what_could_be_traded_twice_is_not_replaced() {
        for (name, value) in [
            ("filledQuantity", json!(1.0)),
            ("status", json!("CANCELED")),
        ] {
            let mut old = pair(7, 130.0, 90.0, "WORKING", "15:12:14");
            old["childOrderStrategies"][0][name] = value;
            assert!(changed(&old, &wanted("8")).is_err(), "{name}");
        }
    }

    #[test]
    fn the_new_order_is_found_though_nothing_names_it() {
        let mut old = part(8, "STOP", "stopPrice", 90.0, "REPLACED", "15:12:14");
        old["closeTime"] = json!("2024-09-16T15:40:00+0000");
        let by = |order: &Order, found: &[Value], taken: &[&str], named: Option<&str>| {
            let taken = taken.iter().map(|id| (*id).to_owned()).collect();
            let replaced = Replaced {
                order,
                old: &old,
                taken: &taken,
                named: named.map(str::to_owned),
            };
            replaced.by(found).and_then(id)
        };
        let mut moved = order(stop_at(90));
        moved.wants = Some(Terms {
            kind: stop_at(95),
            quantity: Decimal::TEN,
            valid_until: 0,
        });
        let (before, new) = (
            pair(5, 130.0, 95.0, "WORKING", "15:00:00"),
            pair(9, 130.0, 95.0, "WORKING", "15:40:00"),
        );
        let gone = pair(7, 130.0, 90.0, "REPLACED", "15:12:14");
        let mut found = vec![gone, before, new];
        assert_eq!(by(&moved, &found, &["8"], None), Some("10".into()));
        assert_eq!(by(&moved, &found, &["8", "10"], None), None);
        // Two that are alike were moved at once: the broker has named each.
        found.push(pair(11, 130.0, 95.0, "WORKING", "15:40:00"));
        assert_eq!(by(&moved, &found, &["8"], Some("12")), Some("12".into()));
        // In the broker's own app it got another price.
        let theirs = [pair(9, 130.0, 80.0, "WORKING", "15:40:01")];
        assert_eq!(
            by(&order(stop_at(90)), &theirs, &["8"], None),
            Some("10".into())
        );
        let later = [pair(9, 130.0, 80.0, "WORKING", "16:40:01")];
        assert_eq!(by(&order(stop_at(90)), &later, &["8"], None), None);
    }
}
