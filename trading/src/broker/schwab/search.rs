//! PURE: search for an order that was sent among all that the broker has.
//!
//! Times alone do not tell: the broker's clock and ours differ, also after the `Date` of its answers was taken into
//! account. So an order that was not there before counts even if its time is odd, unless another one fits better.

use std::collections::HashSet;

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{
    parse::{front, id, is_pair, moment, ours, parts},
    seen_orders::Before,
};
use crate::{
    broker::{Failure, decimal},
    order::{LATE, Order},
    order_types::{Kind, Trail},
};

/// An order may be entered so long before we have noted that it was sent, in ms.
const SKEW: u64 = 5_000;
/// No clock is further off, in ms.
pub(super) const AROUND: u64 = 600_000;

/// What is looked for.
pub(super) struct Search<'a> {
    pub(super) order: &'a Order,
    /// Those that are known to be others.
    pub(super) taken: &'a HashSet<String>,
    /// When it was sent, and now, by the broker's clock.
    pub(super) sent: u64,
    pub(super) now: u64,
}

impl Search<'_> {
    /// The one that it is, as far as these show it.
    pub(super) fn of<'a>(
        &self,
        found: &'a [Value],
        before: &Before<'_>,
    ) -> Result<Option<&'a Value>, Failure> {
        let may_be = |number: &String| !self.taken.contains(number) && !before.had(number);
        let like = found.iter().filter(|found| is_like(found, self.order));
        let like = like.filter_map(|found| Some((found, id(front(found)).filter(&may_be)?)));
        let (good, mut odd): (Vec<_>, Vec<_>) = like.partition(|(found, _)| self.fits(found));
        // If another run of this program has sent it, nobody knows what was there before.
        let is_certain = before.is_known();
        odd.retain(|(_, number)| !is_certain || before.is_new(number));
        match (&good[..], &odd[..]) {
            ([(one, _)], _) => Ok(Some(one)),
            ([], []) => Ok(None),
            ([], [(one, _)]) if is_certain => Ok(Some(one)),
            // One that fits may come yet.
            ([], _) if !is_certain && self.now < self.sent + LATE => Ok(None),
            ([], several) | (several, _) => {
                let numbers = several.iter().map(|(_, number)| number.clone());
                Err(Failure::Several(numbers.collect()))
            }
        }
    }

    /// Whether an order was entered when this one was under way.
    fn fits(&self, found: &Value) -> bool {
        let entered = moment(&front(found)["enteredTime"]);
        // Later ones are others: this one had been given up before they were sent.
        let may_be = self.sent.saturating_sub(SKEW)..=self.sent + LATE + SKEW;
        entered.is_none_or(|at| may_be.contains(&at))
    }
}

/// Whether an order at the broker asks for the same as one that was sent.
pub(super) fn is_like(found: &Value, order: &Order) -> bool {
    let is_for = |found: &Value, kind: Kind| {
        found["orderType"] == kind.name().to_uppercase()
            && is_at(found, "price", kind.limit())
            && is_at(found, "stopPrice", kind.stop())
            && is_at(found, "stopPriceOffset", kind.trail().map(Trail::away))
    };
    let is_whole = found["orderStrategyType"] == json!("TRIGGER");
    let stop = order.wish.or_stop;
    is_akin(found, order)
        && is_whole == order.wish.exits.is_some()
        && is_for(front(found), order.wish.kind)
        && stop.is_none_or(|stop| parts(found).iter().any(|part| is_for(part, stop)))
}

/// Whether an order has a price. What is not said of one, as the price of one at the market, may be anything.
pub(super) fn is_at(found: &Value, name: &str, price: Option<Decimal>) -> bool {
    price.is_none_or(|price| decimal(&found[name]) == price)
}

/// Whether it trades the same shares.
pub(super) fn is_akin(found: &Value, order: &Order) -> bool {
    let is_same_group = is_pair(found) == order.wish.or_stop.is_some();
    let found = front(found);
    let (wish, leg) = (&order.wish, &found["orderLegCollection"][0]);
    let side = leg["instruction"].as_str().unwrap_or_default();
    is_same_group
        && leg["instrument"]["symbol"].as_str().map(ours).as_ref() == Some(&wish.symbol)
        // It may say more than was said to it: SELL_SHORT.
        && side.starts_with(&wish.side.name().to_uppercase())
        && decimal(&found["quantity"]) == order.quantity()
}

#[cfg(test)]
mod tests {
    use super::{super::seen_orders::SeenOrders, *};
    use crate::{
        order::Wish,
        order_types::{Side, limit_at},
    };

    /// Sent at 2024-09-16T15:12:14Z.
    const SENT: u64 = 1_726_499_534_000;

    fn order() -> Order {
        let wish = Wish::new("BRK.B", Side::Buy, limit_at(100), 1);
        let mut order = Order::new("one", wish, SENT);
        order.sent = SENT;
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

    /// The number of what is found at a time after the order was sent, in s.
    fn found(seen_orders: &SeenOrders, all: &[Value], after: u64) -> Result<Option<u64>, Failure> {
        let (order, taken) = (order(), HashSet::from(["9".to_owned()]));
        let search = Search {
            order: &order,
            taken: &taken,
            sent: SENT,
            now: SENT + after * 1_000,
        };
        let it = search.of(all, &seen_orders.before("one"));
        Ok(it?.and_then(|it| it["orderId"].as_u64()))
    }

    #[test]
    fn an_order_is_found_though_the_clocks_differ() {
        let seen_orders = SeenOrders::default();
        seen_orders.saw_all(["1".to_owned()]);
        seen_orders.leaves("one");
        let old = at_broker(1, "15:12:14");
        assert_eq!(found(&seen_orders, std::slice::from_ref(&old), 1), Ok(None));
        for time in ["15:12:15", "15:11:44", "15:12:44", "15:14:14"] {
            let all = [old.clone(), at_broker(2, time), at_broker(9, time)];
            assert_eq!(found(&seen_orders, &all, 1), Ok(Some(2)), "{time}");
        }
        // One that fits is preferred.
        let both = [at_broker(2, "15:11:44"), at_broker(3, "15:12:14")];
        assert_eq!(found(&seen_orders, &both, 1), Ok(Some(3)));
        let several = Failure::Several(vec!["2".into(), "3".into()]);
        let both = [at_broker(2, "15:12:14"), at_broker(3, "15:12:14")];
        assert_eq!(found(&seen_orders, &both, 1), Err(several));
    }

    #[test]
    fn what_was_made_elsewhere_a_little_earlier_is_another() {
        let seen_orders = SeenOrders::default();
        seen_orders.saw_all([]);
        seen_orders.heard("2");
        seen_orders.leaves("one");
        let odd = [at_broker(2, "15:11:44")];
        assert_eq!(found(&seen_orders, &odd, 1), Ok(None));
        assert_eq!(found(&seen_orders, &odd, 71), Ok(None));
    }

    #[test]
    fn after_a_restart_a_person_decides_over_odd_times_once_nothing_else_can_come() {
        let seen_orders = SeenOrders::default();
        seen_orders.saw_all(["2".to_owned()]);
        let odd = [at_broker(2, "15:11:44")];
        assert_eq!(found(&seen_orders, &odd, 1), Ok(None));
        let person = Failure::Several(vec!["2".into()]);
        assert_eq!(found(&seen_orders, &odd, 71), Err(person));
        assert_eq!(
            found(&seen_orders, &[at_broker(2, "15:12:16")], 1),
            Ok(Some(2))
        );
    }

    #[test]
    fn only_the_same_order_is_like_it() {
        let good = at_broker(1, "15:12:14");
        assert!(is_like(&good, &order()));
        for (name, value) in [
            ("orderType", json!("STOP")),
            ("price", json!(100.5)),
            ("quantity", json!(2)),
            ("orderStrategyType", json!("TRIGGER")),
            ("orderLegCollection", leg("SELL", "BRK/B")),
            ("orderLegCollection", leg("BUY", "BRK/A")),
        ] {
            let mut other = good.clone();
            other[name] = value;
            assert!(!is_like(&other, &order()), "{name}");
        }
    }
}
