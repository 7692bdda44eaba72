//! PURE: finds a sent order among Schwab's orders by its terms.
//!
//! Entry times alone are not enough, because clock skew remains even after correcting by the `Date`
//! header. An order that did not exist before the send therefore matches even outside the expected
//! time window, unless another is inside it.

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    parse::{from_schwab_symbol, is_oco, oco_legs, order_id, parse_time, primary_order},
    seen_orders::SendBaseline,
};
use crate::{
    broker::{BrokerError, decimal_or_zero},
    order::{MAX_IN_FLIGHT_MS, Order},
    order_types::{OrderType, TrailOffset},
};

/// Time by which an order's entry may appear to precede its send.
const ENTRY_TIME_TOLERANCE_MS: u64 = 5_000;
/// Largest clock skew that a search allows for.
pub(super) const MAX_CLOCK_SKEW_MS: u64 = 600_000;

/// Parameters of the search for one sent order.
pub(super) struct OrderSearch<'a> {
    pub(super) order: &'a Order,
    /// Broker ids known to belong to other orders.
    pub(super) claimed: &'a HashSet<String>,
    /// Time of the send. This and `now` are by the broker's clock.
    pub(super) sent_at: u64,
    pub(super) now: u64,
}

impl OrderSearch<'_> {
    /// Finds the sent order among `found`. Fails with `Ambiguous` if a person must decide.
    pub(super) fn find_in<'a>(
        &self,
        found: &'a [Value],
        before: &SendBaseline<'_>,
    ) -> Result<Option<&'a Value>, BrokerError> {
        let is_candidate =
            |number: &String| !self.claimed.contains(number) && !before.was_listed_before(number);
        let like = found
            .iter()
            .filter(|found| matches_order(found, self.order));
        let like = like.filter_map(|found| {
            Some((found, order_id(primary_order(found)).filter(&is_candidate)?))
        });
        let (in_window, mut out_of_window): (Vec<_>, Vec<_>) =
            like.partition(|(found, _)| self.is_in_send_window(found));
        // If the order was sent before a restart, it is unknown which orders existed then.
        let is_certain = before.is_known();
        out_of_window.retain(|(_, number)| !is_certain || before.is_new(number));
        match (&in_window[..], &out_of_window[..]) {
            ([(one, _)], _) => Ok(Some(one)),
            ([], []) => Ok(None),
            ([], [(one, _)]) if is_certain => Ok(Some(one)),
            // An order inside the window may still appear.
            ([], _) if !is_certain && self.now < self.sent_at + MAX_IN_FLIGHT_MS => Ok(None),
            ([], several) | (several, _) => {
                let numbers = several.iter().map(|(_, number)| number.clone());
                Err(BrokerError::Ambiguous(numbers.collect()))
            }
        }
    }

    /// Returns whether an order was entered while the request was in flight.
    fn is_in_send_window(&self, found: &Value) -> bool {
        let entered = parse_time(&primary_order(found)["enteredTime"]);
        // Later orders cannot be this one, which had been given up by then.
        let window = self.sent_at.saturating_sub(ENTRY_TIME_TOLERANCE_MS)
            ..=self.sent_at + MAX_IN_FLIGHT_MS + ENTRY_TIME_TOLERANCE_MS;
        entered.is_none_or(|at| window.contains(&at))
    }
}

/// Returns whether a broker order has the same terms as the sent order.
pub(super) fn matches_order(found: &Value, order: &Order) -> bool {
    let has_type_and_prices = |found: &Value, kind: OrderType| {
        found["orderType"] == kind.name().to_uppercase()
            && has_price(found, "price", kind.limit())
            && has_price(found, "stopPrice", kind.stop())
            && has_price(
                found,
                "stopPriceOffset",
                kind.trail().map(TrailOffset::value),
            )
    };
    let is_bracket = found["orderStrategyType"] == json!("TRIGGER");
    let stop = order.request.oco_stop;
    is_same_trade(found, order)
        && is_bracket == order.request.exits.is_some()
        && has_type_and_prices(primary_order(found), order.request.kind)
        && stop.is_none_or(|stop| {
            oco_legs(found)
                .iter()
                .any(|part| has_type_and_prices(part, stop))
        })
}

/// Returns whether an order has `price` in field `name`. `None`, as for a market order, matches
/// anything.
pub(super) fn has_price(found: &Value, name: &str, price: Option<Decimal>) -> bool {
    price.is_none_or(|price| decimal_or_zero(&found[name]) == price)
}

/// Returns whether an order has the same symbol, side, quantity and OCO structure.
pub(super) fn is_same_trade(found: &Value, order: &Order) -> bool {
    let is_same_group = is_oco(found) == order.request.oco_stop.is_some();
    let found = primary_order(found);
    let (request, leg) = (&order.request, &found["orderLegCollection"][0]);
    let side = leg["instruction"].as_str().unwrap_or_default();
    is_same_group
        && leg["instrument"]["symbol"].as_str().map(from_schwab_symbol).as_ref() == Some(&request.symbol)
        // Schwab may extend the instruction, as in `SELL_SHORT`.
        && side.starts_with(&request.side.name().to_uppercase())
        && decimal_or_zero(&found["quantity"]) == order.quantity()
}

#[cfg(test)]
mod tests {
    use super::{super::seen_orders::SeenOrders, *};
    use crate::{
        order::OrderRequest,
        order_types::{Side, limit_at},
    };

    /// 2024-09-16T15:12:14Z.
    const SENT_AT: u64 = 1_726_499_534_000;

    fn order() -> Order {
        let request = OrderRequest::new("BRK.B", Side::Buy, limit_at(100), 1);
        let mut order = Order::new("one", request, SENT_AT);
        order.sent_at = SENT_AT;
        order
    }

    fn leg(side: &str, symbol: &str) -> Value {
        json!([{"instruction": side, "instrument": {"symbol": symbol}}])
    }

    fn at_broker(number: u64, time: &str) -> Value {
        json!({
            "orderId": number, "orderType": "LIMIT", "price": 100.0, "quantity": 1.0, "orderStrategyType": "SINGLE",
            "enteredTime": format!("2024-09-16T{time}+0000"),
            "orderLegCollection": leg("BUY", "BRK/B"),
        })
    }

    /// Returns the id of the order found `after` seconds after the send.
    fn find_id(
        seen_orders: &SeenOrders,
        all: &[Value],
        after: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let (order, claimed) = (order(), HashSet::from(["9".to_owned()]));
        let search = OrderSearch {
            order: &order,
            claimed: &claimed,
            sent_at: SENT_AT,
            now: SENT_AT + after * 1_000,
        };
        let it = search.find_in(all, &seen_orders.baseline_for("one"));
        Ok(it?.and_then(|it| it["orderId"].as_u64()))
    }

    #[test]
    fn order_is_found_despite_clock_skew() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_listing(["1".to_owned()]);
        seen_orders.record_send("one");
        let old = at_broker(1, "15:12:14");
        assert_eq!(
            find_id(&seen_orders, std::slice::from_ref(&old), 1),
            Ok(None)
        );
        for time in ["15:12:15", "15:11:44", "15:12:44", "15:14:14"] {
            let all = [old.clone(), at_broker(2, time), at_broker(9, time)];
            assert_eq!(find_id(&seen_orders, &all, 1), Ok(Some(2)), "{time}");
        }
        // An order inside the time window is preferred.
        let both = [at_broker(2, "15:11:44"), at_broker(3, "15:12:14")];
        assert_eq!(find_id(&seen_orders, &both, 1), Ok(Some(3)));
        let several = BrokerError::Ambiguous(vec!["2".into(), "3".into()]);
        let both = [at_broker(2, "15:12:14"), at_broker(3, "15:12:14")];
        assert_eq!(find_id(&seen_orders, &both, 1), Err(several));
    }

    #[test]
    fn slightly_earlier_external_order_is_not_matched() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_listing([]);
        seen_orders.record_streamed("2");
        seen_orders.record_send("one");
        let out_of_window = [at_broker(2, "15:11:44")];
        assert_eq!(find_id(&seen_orders, &out_of_window, 1), Ok(None));
        assert_eq!(find_id(&seen_orders, &out_of_window, 71), Ok(None));
    }

    #[test]
    fn out_of_window_match_needs_review_after_restart() {
        let seen_orders = SeenOrders::default();
        seen_orders.record_full_listing(["2".to_owned()]);
        let out_of_window = [at_broker(2, "15:11:44")];
        assert_eq!(find_id(&seen_orders, &out_of_window, 1), Ok(None));
        let person = BrokerError::Ambiguous(vec!["2".into()]);
        assert_eq!(find_id(&seen_orders, &out_of_window, 71), Err(person));
        assert_eq!(
            find_id(&seen_orders, &[at_broker(2, "15:12:16")], 1),
            Ok(Some(2))
        );
    }

    #[test]
    fn match_requires_identical_terms() {
        let in_window = at_broker(1, "15:12:14");
        assert!(matches_order(&in_window, &order()));
        for (name, value) in [
            ("orderType", json!("STOP")),
            ("price", json!(100.5)),
            ("quantity", json!(2)),
            ("orderStrategyType", json!("TRIGGER")),
            ("orderLegCollection", leg("SELL", "BRK/B")),
            ("orderLegCollection", leg("BUY", "BRK/A")),
        ] {
            let mut other = in_window.clone();
            other[name] = value;
            assert!(!matches_order(&other, &order()), "{name}");
        }
    }
}
