//! PURE: finds a sent order among Schwab's orders by its terms.
//!
//! Entry times alone are not enough, because clock skew remains even after correcting by the `Date`
//! header. An order that did not exist before the send therefore matches even outside the expected
//! time window, unless another is inside it.

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    parse::{
        from_schwab_symbol, is_oco_container, oco_legs, parse_order_id, parse_timestamp_ms,
        take_profit_leg_or_self,
    },
    seen_orders::OrdersSeenBeforeSend,
};
use crate::{
    broker::{BrokerError, parse_decimal_or_zero},
    order::{MAX_REQUEST_IN_FLIGHT_MS, Order},
    order_types::{OrderType, TrailingStopOffset},
};

/// Time by which an order's entry may appear to precede its send.
const ORDER_CREATION_TOLERANCE_MS: u64 = 5_000;
/// Largest clock skew that a search allows for.
pub(super) const MAX_CLOCK_SKEW_MS: u64 = 600_000;

/// Parameters of the search for one sent order.
pub(super) struct SentOrderSearch<'a> {
    pub(super) sent_order: &'a Order,
    /// Broker ids known to belong to other orders.
    pub(super) other_orders_broker_ids: &'a HashSet<String>,
    /// Time at which the order was sent, by the broker's clock.
    pub(super) sent_at: u64,
    pub(super) broker_now_ms: u64,
}

impl SentOrderSearch<'_> {
    /// Finds the sent order among the broker's orders in `found`. Fails with `AmbiguousOrderMatch`
    /// if a person must decide.
    pub(super) fn find_sent_order<'a>(
        &self,
        found: &'a [Value],
        before: &OrdersSeenBeforeSend<'_>,
    ) -> Result<Option<&'a Value>, BrokerError> {
        let is_candidate = |number: &String| {
            !self.other_orders_broker_ids.contains(number) && !before.was_listed_before_send(number)
        };
        let like = found
            .iter()
            .filter(|found| matches_sent_order(found, self.sent_order));
        let like = like.filter_map(|found| {
            Some((
                found,
                parse_order_id(take_profit_leg_or_self(found)).filter(&is_candidate)?,
            ))
        });
        let (in_window, mut out_of_window): (Vec<_>, Vec<_>) =
            like.partition(|(found, _)| self.was_created_during_send(found));
        // If the order was sent before a restart, it is unknown which orders existed then.
        let is_certain = before.is_send_time_known();
        out_of_window.retain(|(_, number)| !is_certain || before.was_unseen_before_send(number));
        match (&in_window[..], &out_of_window[..]) {
            ([(one, _)], _) => Ok(Some(one)),
            ([], []) => Ok(None),
            ([], [(one, _)]) if is_certain => Ok(Some(one)),
            // An order inside the window may still appear.
            ([], _)
                if !is_certain && self.broker_now_ms < self.sent_at + MAX_REQUEST_IN_FLIGHT_MS =>
            {
                Ok(None)
            }
            ([], several) | (several, _) => {
                let numbers = several.iter().map(|(_, number)| number.clone());
                Err(BrokerError::AmbiguousOrderMatch(numbers.collect()))
            }
        }
    }

    /// Returns whether an order was entered while the request was in flight.
    fn was_created_during_send(&self, found: &Value) -> bool {
        let entered = parse_timestamp_ms(&take_profit_leg_or_self(found)["enteredTime"]);
        // Later orders cannot be this one, which had been given up by then.
        let window = self.sent_at.saturating_sub(ORDER_CREATION_TOLERANCE_MS)
            ..=self.sent_at + MAX_REQUEST_IN_FLIGHT_MS + ORDER_CREATION_TOLERANCE_MS;
        entered.is_none_or(|at| window.contains(&at))
    }
}

/// Returns whether a broker order has the same terms as the sent order.
pub(super) fn matches_sent_order(found: &Value, order: &Order) -> bool {
    let has_type_and_prices = |found: &Value, kind: OrderType| {
        found["orderType"] == kind.name().to_uppercase()
            && price_field_matches(found, "price", kind.limit_price())
            && price_field_matches(found, "stopPrice", kind.stop_price())
            && price_field_matches(
                found,
                "stopPriceOffset",
                kind.trail_offset().map(TrailingStopOffset::value),
            )
    };
    let is_bracket = found["orderStrategyType"] == json!("TRIGGER");
    let stop = order.request.oco_stop;
    has_same_symbol_side_and_quantity(found, order)
        && is_bracket == order.request.bracket_exits.is_some()
        && has_type_and_prices(take_profit_leg_or_self(found), order.request.order_type)
        && stop.is_none_or(|stop| {
            oco_legs(found)
                .iter()
                .any(|part| has_type_and_prices(part, stop))
        })
}

/// Returns whether an order has `price` in field `name`. `None`, as for a market order, matches
/// anything.
pub(super) fn price_field_matches(found: &Value, name: &str, price: Option<Decimal>) -> bool {
    price.is_none_or(|price| parse_decimal_or_zero(&found[name]) == price)
}

/// Returns whether an order has the same symbol, side, quantity and OCO structure.
pub(super) fn has_same_symbol_side_and_quantity(found: &Value, order: &Order) -> bool {
    let is_same_group = is_oco_container(found) == order.request.oco_stop.is_some();
    let found = take_profit_leg_or_self(found);
    let (request, leg) = (&order.request, &found["orderLegCollection"][0]);
    let side = leg["instruction"].as_str().unwrap_or_default();
    is_same_group
        && leg["instrument"]["symbol"].as_str().map(from_schwab_symbol).as_ref() == Some(&request.symbol)
        // Schwab may extend the instruction, as in `SELL_SHORT`.
        && side.starts_with(&request.side.name().to_uppercase())
        && parse_decimal_or_zero(&found["quantity"]) == order.quantity()
}

#[cfg(test)]
mod tests {
    use super::{super::seen_orders::SeenOrders, *};
    use crate::{
        order::OrderRequest,
        order_types::{Side, limit_order_with_price},
    };

    /// 2024-09-16T15:12:14Z.
    const SENT_AT: u64 = 1_726_499_534_000;

    fn build_sent_order() -> Order {
        let request = OrderRequest::new("BRK.B", Side::Buy, limit_order_with_price(100), 1);
        let mut order = Order::new("one", request, SENT_AT);
        order.sent_at = SENT_AT;
        order
    }

    fn build_leg_collection(side: &str, symbol: &str) -> Value {
        json!([{"instruction": side, "instrument": {"symbol": symbol}}])
    }

    fn build_broker_order_json(number: u64, time: &str) -> Value {
        json!({
            "orderId": number, "orderType": "LIMIT", "price": 100.0, "quantity": 1.0, "orderStrategyType": "SINGLE",
            "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": build_leg_collection("BUY", "BRK/B"),
        })
    }

    /// Returns the id of the order found `after` seconds after the send.
    fn search_for_order_id(
        seen_orders: &SeenOrders,
        all: &[Value],
        after: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let (order, claimed) = (build_sent_order(), HashSet::from(["9".to_owned()]));
        let search = SentOrderSearch {
            sent_order: &order,
            other_orders_broker_ids: &claimed,
            sent_at: SENT_AT,
            broker_now_ms: SENT_AT + after * 1_000,
        };
        let it = search.find_sent_order(all, &seen_orders.orders_seen_before_send("one"));
        Ok(it?.and_then(|it| it["orderId"].as_u64()))
    }

    #[test]
    fn order_is_found_despite_clock_skew() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_order_list(["1".to_owned()]);
        seen_orders.record_order_send_time("one");
        let old = build_broker_order_json(1, "15:12:14");
        assert_eq!(
            search_for_order_id(&seen_orders, std::slice::from_ref(&old), 1),
            Ok(None)
        );
        for time in ["15:12:15", "15:11:44", "15:12:44", "15:14:14"] {
            let all = [
                old.clone(),
                build_broker_order_json(2, time),
                build_broker_order_json(9, time),
            ];
            assert_eq!(
                search_for_order_id(&seen_orders, &all, 1),
                Ok(Some(2)),
                "{time}"
            );
        }
        // An order inside the time window is preferred.
        let both = [
            build_broker_order_json(2, "15:11:44"),
            build_broker_order_json(3, "15:12:14"),
        ];
        assert_eq!(search_for_order_id(&seen_orders, &both, 1), Ok(Some(3)));
        let several = BrokerError::AmbiguousOrderMatch(vec!["2".into(), "3".into()]);
        let both = [
            build_broker_order_json(2, "15:12:14"),
            build_broker_order_json(3, "15:12:14"),
        ];
        assert_eq!(search_for_order_id(&seen_orders, &both, 1), Err(several));
    }

    #[test]
    fn slightly_earlier_external_order_is_not_matched() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_order_list([]);
        seen_orders.record_streamed_order("2");
        seen_orders.record_order_send_time("one");
        let out_of_window = [build_broker_order_json(2, "15:11:44")];
        assert_eq!(
            search_for_order_id(&seen_orders, &out_of_window, 1),
            Ok(None)
        );
        assert_eq!(
            search_for_order_id(&seen_orders, &out_of_window, 71),
            Ok(None)
        );
    }

    #[test]
    fn match_outside_send_time_window_needs_review_after_restart() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_order_list(["2".to_owned()]);
        let out_of_window = [build_broker_order_json(2, "15:11:44")];
        assert_eq!(
            search_for_order_id(&seen_orders, &out_of_window, 1),
            Ok(None)
        );
        let person = BrokerError::AmbiguousOrderMatch(vec!["2".into()]);
        assert_eq!(
            search_for_order_id(&seen_orders, &out_of_window, 71),
            Err(person)
        );
        assert_eq!(
            search_for_order_id(&seen_orders, &[build_broker_order_json(2, "15:12:16")], 1),
            Ok(Some(2))
        );
    }

    #[test]
    fn match_requires_identical_terms() {
        let in_window = build_broker_order_json(1, "15:12:14");
        assert!(matches_sent_order(&in_window, &build_sent_order()));
        for (name, value) in [
            ("orderType", json!("STOP")),
            ("price", json!(100.5)),
            ("quantity", json!(2)),
            ("orderStrategyType", json!("TRIGGER")),
            ("orderLegCollection", build_leg_collection("SELL", "BRK/B")),
            ("orderLegCollection", build_leg_collection("BUY", "BRK/A")),
        ] {
            let mut other = in_window.clone();
            other[name] = value;
            assert!(!matches_sent_order(&other, &build_sent_order()), "{name}");
        }
    }
}
