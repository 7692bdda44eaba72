//! Randomized test of order reconciliation against a model of IBKR's responses.

use fastrand::Rng;
use serde_json::{Value, json};

use super::{
    super::{order_row::parse_order_report, orders::tests::build_market_order},
    *,
};
use crate::order::OrderEvent;

/// True state of the order at the fake broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ActualOrderState {
    NeverPlaced,
    Open,
    /// Filled this many days ago.
    FilledDaysAgo(u32),
    CanceledDaysAgo(u32),
}

/// Fake broker with one order, which has client id `one` and broker id 7.
struct FakeBroker {
    actual_order_state: ActualOrderState,
    rng: Rng,
    /// Whether this session has fetched the order list before.
    has_served_order_list: bool,
}

impl FakeBroker {
    fn build_order_row(&self, names: [&str; 4]) -> Option<Value> {
        let (status, filled) = match self.actual_order_state {
            ActualOrderState::NeverPlaced => return None,
            ActualOrderState::Open => ("Submitted", 0),
            ActualOrderState::FilledDaysAgo(_) => ("Filled", 5),
            ActualOrderState::CanceledDaysAgo(_) => ("Cancelled", 0),
        };
        let [id, state, size, fills] = names;
        Some(
            json!({id: 7, state: status, size: 5, fills: filled, "order_ref": "one", "avgPrice": "10"}),
        )
    }

    fn is_order_from_today(&self) -> bool {
        !matches!(self.actual_order_state, ActualOrderState::FilledDaysAgo(days) | ActualOrderState::CanceledDaysAgo(days) if days > 0)
    }

    /// Returns `None` (a 503) at random, or if the order is from an earlier day.
    fn simulate_status_response(&mut self) -> Option<OrderReport> {
        let names = ["order_id", "order_status", "total_size", "cum_fill"];
        let row = self
            .build_order_row(names)
            .filter(|_| self.is_order_from_today())?;
        (self.rng.u32(0..4) > 0).then(|| parse_order_report(&row).unwrap())
    }

    fn simulate_order_list(&mut self) -> OrderList {
        let is_known =
            std::mem::replace(&mut self.has_served_order_list, true) && self.rng.u32(0..4) > 0;
        let names = ["orderId", "status", "totalSize", "filledQuantity"];
        let row = self
            .build_order_row(names)
            .filter(|_| is_known && self.is_order_from_today());
        let rows: Vec<Value> = row.into_iter().collect();
        let response = json!({"orders": rows, "snapshot": is_known});
        OrderList::parse(&response, "U1", &Default::default()).unwrap()
    }

    fn simulate_trade_list(&self) -> Value {
        match self.actual_order_state {
            ActualOrderState::FilledDaysAgo(days) if days < 7 => {
                json!([{"order_ref": "one", "size": 5, "price": "10"}])
            }
            _ => json!([]),
        }
    }

    fn look_up_order(&mut self, order_to_find: &Order) -> OrderLookupResult {
        let status_report = order_to_find
            .last_broker_report
            .is_some()
            .then(|| self.simulate_status_response())
            .flatten();
        let claimed = HashSet::new();
        let mut evidence = OrderLookupResponses {
            order_to_find,
            status_report,
            order_list: None,
            trade_list: None,
            other_orders_broker_ids: &claimed,
            exit_rejection_reasons: vec![],
            are_exit_legs_overdue: false,
        };
        loop {
            match evidence.determine_result().unwrap() {
                OrderLookupResult::NeedsOrderList => {
                    evidence.order_list = Some(Arc::new(self.simulate_order_list()))
                }
                OrderLookupResult::NeedsTradeList => {
                    let trades =
                        TradeList::parse(&self.simulate_trade_list(), "U1", &Default::default());
                    evidence.trade_list = Some(Arc::new(trades.unwrap()))
                }
                result => return result,
            }
        }
    }
}

#[test]
fn lookup_never_contradicts_actual_state() {
    for seed in 0..4_000 {
        let mut rng = Rng::with_seed(seed);
        let days = rng.u32(0..3);
        let states = [
            ActualOrderState::NeverPlaced,
            ActualOrderState::Open,
            ActualOrderState::FilledDaysAgo(days),
            ActualOrderState::CanceledDaysAgo(days),
        ];
        let actual_order_state = states[rng.usize(0..states.len())];
        let mut order = build_market_order("one", 5);
        if actual_order_state != ActualOrderState::NeverPlaced && rng.bool() {
            let known = json!({"order_id": 7, "order_status": "Submitted", "cum_fill": "0.0"});
            order.apply_event(&OrderEvent::AboutToSend, 0);
            order.apply_event(
                &OrderEvent::ReportedByBroker(parse_order_report(&known).unwrap()),
                0,
            );
        }
        let mut broker = FakeBroker {
            actual_order_state,
            rng,
            has_served_order_list: false,
        };
        let mut is_resolved = false;
        for _ in 0..20 {
            if broker.rng.u32(0..8) == 0 {
                // A new session.
                broker.has_served_order_list = false;
            }
            let status = match broker.look_up_order(&order) {
                OrderLookupResult::Found(report) => Some(report.status),
                OrderLookupResult::NotAtBroker => None,
                OrderLookupResult::Inconclusive => continue,
                other => panic!("seed {seed}: {other:?}"),
            };
            is_resolved = true;
            let expected = match actual_order_state {
                ActualOrderState::Open => Some(BrokerOrderStatus::Open),
                ActualOrderState::FilledDaysAgo(_) => Some(BrokerOrderStatus::Filled),
                ActualOrderState::CanceledDaysAgo(0) => Some(BrokerOrderStatus::Canceled),
                ActualOrderState::NeverPlaced | ActualOrderState::CanceledDaysAgo(_) => None,
            };
            assert_eq!(status, expected, "seed {seed}: {actual_order_state:?}");
        }
        assert!(
            is_resolved,
            "seed {seed}: {actual_order_state:?} was never resolved"
        );
    }
}
