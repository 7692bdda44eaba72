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
use tidings_trading_common::{json_fields::decimal_to_json, order_types::OrderType};

use super::{
    orders::SchwabOrder,
    tickets::{Ticket, TicketError, build_leg},
};
use crate::{
    broker::response::{ParseError, required},
    order::{BrokerOrderStatus, Order},
};

/// Maximum difference between an order's close time and its replacement's entry time.
const MAX_REPLACEMENT_TIME_GAP_MS: u64 = 5_000;

/// Change to one order in a group.
pub(super) struct OrderGroupChange<'a> {
    /// Broker id of the order whose prices change.
    pub(super) order_id: &'a str,
    pub(super) new_order_type: OrderType,
    /// New quantity of every order in the group, since all trade the same shares.
    pub(super) quantity: Decimal,
}

/// Finds the OCO container that holds an order.
pub(super) fn find_oco_parent<'a>(
    found: &'a [SchwabOrder],
    number: &str,
) -> Option<&'a SchwabOrder> {
    let mut pairs = found
        .iter()
        .flat_map(SchwabOrder::nodes)
        .filter(|node| node.is_oco_container());
    pairs.find(|pair| pair.find(number).is_some())
}

/// Returns the subtree that must be replaced together with an order. A filled entry is excluded.
pub(super) fn find_group_to_replace<'a>(
    order: &'a SchwabOrder,
    number: &str,
) -> Option<&'a SchwabOrder> {
    order.find(number)?;
    let is_over =
        order.to_report().is_ok_and(|report| !report.is_open()) && !order.is_oco_container();
    let mut children = order.child_order_strategies.iter();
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
    group: &SchwabOrder,
    change: &OrderGroupChange<'_>,
) -> Result<Value, TicketError> {
    if change.quantity <= Decimal::ZERO {
        return Err(TicketError::AlreadyFilled);
    }
    for order in group.orders() {
        let order = order.to_report()?;
        if !order.filled_quantity.is_zero() {
            return Err(TicketError::PartlyFilled);
        }
        if !order.is_open() {
            let (id, status) = (order.id, order.raw_status);
            return Err(TicketError::LinkedOrderEnded { id, status });
        }
    }
    let ticket = copy_order_with_change(group, change)?;
    Ok(json!(ticket))
}

fn copy_order_with_change(
    order: &SchwabOrder,
    change: &OrderGroupChange<'_>,
) -> Result<Ticket, ParseError> {
    let children = order
        .child_order_strategies
        .iter()
        .map(|child| copy_order_with_change(child, change));
    let container = Ticket {
        order_strategy_type: order.order_strategy_type.clone(),
        child_order_strategies: children.collect::<Result<_, _>>()?,
        ..Ticket::default()
    };
    if order.is_oco_container() {
        return Ok(container);
    }
    let (limit, stop) = match order.order_id.as_deref() == Some(change.order_id) {
        true => (
            change.new_order_type.limit_price(),
            change.new_order_type.stop_price(),
        ),
        false => (order.price, order.stop_price),
    };
    let leg = required(order.order_leg_collection.first(), "orderLegCollection")?;
    let instruction = required(order.instruction(), "instruction")?;
    let symbol = required(leg.instrument.symbol.as_deref(), "symbol")?;
    Ok(Ticket {
        order_type: Some(required(order.order_type.clone(), "orderType")?),
        session: order.session.clone(),
        duration: order.duration.clone(),
        price: limit.map(|price| price.normalize().to_string()),
        stop_price: stop.map(|price| price.normalize().to_string()),
        stop_price_link_basis: order.stop_price_link_basis.clone(),
        stop_price_link_type: order.stop_price_link_type.clone(),
        stop_price_offset: order.stop_price_offset.map(decimal_to_json),
        stop_type: order.stop_type.clone(),
        order_leg_collection: vec![build_leg(instruction, change.quantity, symbol)],
        ..container
    })
}

/// Search for the order that replaced one with status `REPLACED`.
pub(super) struct ReplacementOrderSearch<'a> {
    pub(super) local_order: &'a Order,
    /// The replaced order, as Schwab returns it.
    pub(super) replaced_order: &'a SchwabOrder,
    /// Broker ids known to belong to other orders.
    pub(super) other_orders_broker_ids: &'a HashSet<String>,
    /// Id that Schwab returned for the replacement, if the trader requested it.
    pub(super) reported_replacement_id: Option<String>,
}

impl ReplacementOrderSearch<'_> {
    /// Finds the replacement among the given orders.
    pub(super) fn find_replacement_order<'a>(
        &self,
        found: &'a [SchwabOrder],
    ) -> Option<&'a SchwabOrder> {
        let all = found.iter().flat_map(|root| {
            let is_named = root
                .nodes()
                .iter()
                .any(|node| node.order_id == self.reported_replacement_id);
            let is_named = is_named && self.reported_replacement_id.is_some();
            root.nodes().into_iter().map(move |node| (node, is_named))
        });
        let like = all.filter(|(node, _)| self.could_be_replacement(node));
        let rank = |(node, is_named): &(&SchwabOrder, bool)| {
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
    fn could_be_replacement(&self, node: &SchwabOrder) -> bool {
        let request = &self.local_order.request;
        let (new, old) = (node.main_order(), self.replaced_order.main_order());
        let is_other = |id: String| !self.other_orders_broker_ids.contains(&id);
        node.is_oco_container() == request.oco_stop.is_some()
            && node.is_bracket() == request.bracket_exits.is_some()
            && new.symbol().as_ref() == Some(&request.symbol)
            && new.instruction() == old.instruction()
            && new.order_type == old.order_type
            && new.order_id.clone().is_some_and(is_other)
            && !new
                .to_report()
                .is_ok_and(|new| new.status == BrokerOrderStatus::Replaced)
            && new
                .entered_time
                .zip(old.entered_time)
                .is_none_or(|(new, old)| new >= old)
    }

    /// Returns whether an order has the expected prices.
    fn has_requested_prices(&self, node: &SchwabOrder) -> bool {
        let pending = self.local_order.pending_replacement.as_ref();
        let kind = pending.map_or(self.local_order.request.order_type, |pending| {
            pending.order_type
        });
        let new = node.main_order();
        kind.limit_price()
            .is_none_or(|price| new.price == Some(price))
            && kind
                .stop_price()
                .is_none_or(|price| new.stop_price == Some(price))
    }

    /// Returns the time between the close of the replaced order and the entry of the candidate
    /// `node`.
    fn replacement_time_gap_ms(&self, node: &SchwabOrder) -> u64 {
        let both = self
            .replaced_order
            .close_time
            .zip(node.main_order().entered_time);
        both.map_or(0, |(ended, entered)| ended.abs_diff(entered))
    }
}

#[cfg(test)]
mod tests {
    use tidings_trading_common::order_types::{Side, stop_order_with_price};

    use super::{super::parse::parse_or_blank, *};
    use crate::order::{OrderRequest, ReplaceRequest};

    fn parse(order: &Value) -> SchwabOrder {
        parse_or_blank(order.clone())
    }

    /// Returns the ids of the orders that are replaced together with order `id`.
    fn group_ids(order: &Value, id: &str) -> Option<Vec<String>> {
        find_group_to_replace(&parse(order), id).map(|group| group.ids().collect())
    }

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
                                    "instrument": {"symbol": "BRK/B", "assetType": "COLLECTIVE_INVESTMENT", "cusip": "1"}}],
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
            parse(&old).find("8").unwrap().order_type.as_ref().unwrap(),
            "STOP"
        );
        assert_eq!(group_ids(&old, "8").unwrap(), ["7", "8"]);
        let new = build_replacement_body(&parse(&old), &build_stop_price_change("8")).unwrap();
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
        assert_eq!(group_ids(&entry, "8").unwrap(), ["6", "7", "8"]);
        let new = build_replacement_body(&parse(&entry), &build_stop_price_change("8")).unwrap();
        assert_eq!(new["price"], "100");
        let stop = &new["childOrderStrategies"][0]["childOrderStrategies"][1];
        assert_eq!(stop["stopPrice"], "95");
        (entry["status"], entry["filledQuantity"]) = (json!("FILLED"), json!(10.0));
        entry["orderActivityCollection"] =
            json!([{"executionLegs": [{"quantity": 10, "price": 100}]}]);
        assert_eq!(group_ids(&entry, "8").unwrap(), ["7", "8"]);
        assert_eq!(group_ids(&entry, "9"), None);
    }

    #[test]
    fn partly_filled_or_closed_group_is_not_replaced() {
        for (name, value) in [
            ("filledQuantity", json!(1.0)),
            ("status", json!("CANCELED")),
        ] {
            let mut old = build_oco_pair(7, 130.0, 90.0, "WORKING", "15:12:14");
            old["childOrderStrategies"][0]["orderActivityCollection"] =
                json!([{"executionLegs": [{"quantity": 1, "price": 130}]}]);
            old["childOrderStrategies"][0][name] = value;
            assert!(
                build_replacement_body(&parse(&old), &build_stop_price_change("8")).is_err(),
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
                replaced_order: &parse(&old),
                other_orders_broker_ids: &claimed,
                reported_replacement_id: named.map(str::to_owned),
            };
            replaced
                .find_replacement_order(&found.iter().map(parse).collect::<Vec<_>>())
                .and_then(|order| order.order_id.clone())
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
