//! PURE: finds a sent order among Schwab's orders by its terms.
//!
//! Entry times alone are not enough, because clock skew remains even after correcting by the `Date`
//! header. An order that did not exist before the send therefore matches even outside the expected
//! time window, unless another is inside it.

use std::{collections::HashSet, ops::RangeInclusive};

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, TrailingStopOffset};

use super::{orders::SchwabOrder, seen_orders::OrdersSeenBeforeSend};
use crate::{
    broker::BrokerError,
    order::{MAX_REQUEST_IN_FLIGHT_MS, Order},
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

/// Result of a comparison. Several results combine to their minimum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    No,
    /// A field is unreadable, and the others agree.
    Unknown,
    Yes,
}

impl SentOrderSearch<'_> {
    /// Finds the sent order among the broker's orders in `found`. Fails with `AmbiguousOrderMatch`
    /// if a person must decide.
    pub(super) fn find_sent_order<'a>(
        &self,
        found: &'a [SchwabOrder],
        before: &OrdersSeenBeforeSend<'_>,
    ) -> Result<Option<&'a SchwabOrder>, BrokerError> {
        let is_candidate = |number: &String| {
            !self.other_orders_broker_ids.contains(number) && !before.was_listed_before_send(number)
        };
        let like = found
            .iter()
            .filter(|found| matches_sent_order(found, self.sent_order));
        let like = like.filter_map(|found| {
            Some((
                found,
                found.main_order().order_id.clone().filter(&is_candidate)?,
            ))
        });
        let (in_window, mut out_of_window): (Vec<_>, Vec<_>) =
            like.partition(|(found, _)| self.was_created_during_send(found));
        // If the order was sent before a restart, it is unknown which orders existed then.
        let is_certain = before.is_send_time_known();
        out_of_window.retain(|(_, number)| !is_certain || before.was_unseen_before_send(number));
        let may_be_sent_order = |found: &SchwabOrder| {
            let id = found.main_order().order_id.as_ref();
            compare_terms(found, self.sent_order) != Match::No
                && id.is_none_or(is_candidate)
                && self.was_created_during_send(found)
        };
        if in_window.is_empty() && found.iter().any(may_be_sent_order) {
            return Err(unreadable_candidate_error());
        }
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
    fn was_created_during_send(&self, found: &SchwabOrder) -> bool {
        may_have_been_sent_within(found, &(self.sent_at..=self.sent_at))
    }
}

/// Returns the ids of the unclaimed orders that may be `order`, if that was sent within `period` by
/// the broker's clock.
pub(super) fn find_stored_order_candidates(
    found: &[SchwabOrder],
    order: &Order,
    claimed: &HashSet<String>,
    period: &RangeInclusive<u64>,
) -> Result<Vec<String>, BrokerError> {
    found
        .iter()
        .filter(|found| compare_terms(found, order) != Match::No)
        .filter(|found| may_have_been_sent_within(found, period))
        .map(|found| found.main_order().order_id.clone())
        .filter(|id| id.as_ref().is_none_or(|id| !claimed.contains(id)))
        .map(|id| id.ok_or_else(unreadable_candidate_error))
        .collect()
}

pub(super) fn unreadable_candidate_error() -> BrokerError {
    BrokerError::OutcomeUnknown("the broker lists an unreadable order that may be this one".into())
}

fn may_have_been_sent_within(found: &SchwabOrder, period: &RangeInclusive<u64>) -> bool {
    let first = period.start().saturating_sub(ORDER_CREATION_TOLERANCE_MS);
    // A request that has not arrived by then has been given up.
    let last = period
        .end()
        .saturating_add(MAX_REQUEST_IN_FLIGHT_MS + ORDER_CREATION_TOLERANCE_MS);
    found
        .main_order()
        .entered_time
        .is_none_or(|at| (first..=last).contains(&at))
}

/// Returns whether a broker order has the same terms as the sent order.
pub(super) fn matches_sent_order(found: &SchwabOrder, order: &Order) -> bool {
    compare_terms(found, order) == Match::Yes
}

/// Returns whether an order has the same symbol, side, quantity and OCO structure.
pub(super) fn has_same_symbol_side_and_quantity(found: &SchwabOrder, order: &Order) -> bool {
    compare_shares(found, order) == Match::Yes
}

fn compare_terms(found: &SchwabOrder, order: &Order) -> Match {
    let request = &order.request;
    let stop = request.oco_stop.map_or(Match::Yes, |stop| {
        let legs = found.child_order_strategies.iter();
        legs.map(|leg| compare_type_and_prices(leg, stop))
            .max()
            .unwrap_or(Match::Unknown)
    });
    compare_shares(found, order)
        .min(compare_strategy(
            found,
            "TRIGGER",
            request.bracket_exits.is_some(),
        ))
        .min(compare_type_and_prices(
            found.main_order(),
            request.order_type,
        ))
        .min(stop)
}

fn compare_shares(found: &SchwabOrder, order: &Order) -> Match {
    let (request, main) = (&order.request, found.main_order());
    // Schwab may extend the instruction, as in `SELL_SHORT`.
    let side = main.instruction().and_then(|it| it.split('_').next());
    compare_strategy(found, "OCO", request.oco_stop.is_some())
        .min(compare(main.symbol().as_deref(), &request.symbol))
        .min(compare(side, &request.side.name().to_uppercase()))
        .min(compare(main.quantity, order.quantity()))
}

fn compare_strategy(found: &SchwabOrder, strategy: &str, is_expected: bool) -> Match {
    match found.order_strategy_type.as_deref() {
        None if !is_expected => Match::Yes,
        found => compare(found.map(|it| it == strategy), is_expected),
    }
}

fn compare_type_and_prices(found: &SchwabOrder, kind: OrderType) -> Match {
    let price = |found, sent: Option<Decimal>| sent.map_or(Match::Yes, |sent| compare(found, sent));
    let offset = kind.trail_offset().map(TrailingStopOffset::value);
    compare(found.order_type.as_deref(), &kind.name().to_uppercase())
        .min(price(found.price, kind.limit_price()))
        .min(price(found.stop_price, kind.stop_price()))
        .min(price(found.stop_price_offset, offset))
}

fn compare<T: Copy + PartialEq>(found: Option<T>, sent: T) -> Match {
    match found {
        None => Match::Unknown,
        Some(found) if found == sent => Match::Yes,
        Some(_) => Match::No,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tidings_trading_common::order_types::{Side, limit_order_with_price};

    use super::{
        super::{parse::parse_or_blank, seen_orders::SeenOrders},
        *,
    };
    use crate::order::OrderRequest;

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
        let all: Vec<_> = all.iter().cloned().map(parse_or_blank).collect();
        let it = search.find_sent_order(&all, &seen_orders.orders_seen_before_send("one"));
        Ok(it?.and_then(|it| it.order_id.as_ref()?.parse().ok()))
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
        assert!(matches_sent_order(
            &parse_or_blank(in_window.clone()),
            &build_sent_order()
        ));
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
            assert!(
                !matches_sent_order(&parse_or_blank(other), &build_sent_order()),
                "{name}"
            );
        }
    }
}
