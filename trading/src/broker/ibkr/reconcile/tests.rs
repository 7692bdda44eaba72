//! Randomized test of order reconciliation against a model of IBKR's responses.

use fastrand::Rng;
use serde_json::json;

use super::{super::orders::tests::order, *};
use crate::order::OrderEvent;

/// True state of the order at the fake broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ActualState {
    NeverPlaced,
    Open,
    /// Filled this many days ago.
    Filled(u32),
    Canceled(u32),
}

/// Fake broker with one order, which has client id `one` and broker id 7.
struct FakeBroker {
    actual: ActualState,
    chance: Rng,
    /// Whether this session has fetched the order list before.
    has_listed: bool,
}

impl FakeBroker {
    fn row(&self, names: [&str; 4]) -> Option<Value> {
        let (status, filled) = match self.actual {
            ActualState::NeverPlaced => return None,
            ActualState::Open => ("Submitted", 0),
            ActualState::Filled(_) => ("Filled", 5),
            ActualState::Canceled(_) => ("Cancelled", 0),
        };
        let [id, state, size, fills] = names;
        Some(
            json!({id: 7, state: status, size: 5, fills: filled, "order_ref": "one", "avgPrice": "10"}),
        )
    }

    fn is_from_today(&self) -> bool {
        !matches!(self.actual, ActualState::Filled(days) | ActualState::Canceled(days) if days > 0)
    }

    /// Returns `None` (a 503) at random, or if the order is from an earlier day.
    fn status(&mut self) -> Option<OrderReport> {
        let names = ["order_id", "order_status", "total_size", "cum_fill"];
        let row = self.row(names).filter(|_| self.is_from_today())?;
        (self.chance.u32(0..4) > 0).then(|| parse_report(&row).unwrap())
    }

    fn orders(&mut self) -> OrderList {
        let is_known = std::mem::replace(&mut self.has_listed, true) && self.chance.u32(0..4) > 0;
        let names = ["orderId", "status", "totalSize", "filledQuantity"];
        let row = self.row(names).filter(|_| is_known && self.is_from_today());
        let rows: Vec<Value> = row.into_iter().collect();
        let response = json!({"orders": rows, "snapshot": is_known});
        OrderList::parse(&response, "U1").unwrap()
    }

    fn trades(&self) -> Value {
        match self.actual {
            ActualState::Filled(days) if days < 7 => {
                json!([{"order_ref": "one", "size": 5, "price": "10"}])
            }
            _ => json!([]),
        }
    }

    fn look_up(&mut self, order: &Order) -> LookupResult {
        let status_report = order.last_report.is_some().then(|| self.status()).flatten();
        let claimed = HashSet::new();
        let mut evidence = OrderEvidence {
            order,
            status_report,
            orders: None,
            trades: None,
            claimed: &claimed,
            leg_errors: vec![],
            are_exits_overdue: false,
        };
        loop {
            match evidence.evaluate().unwrap() {
                LookupResult::NeedsOrderList => evidence.orders = Some(Arc::new(self.orders())),
                LookupResult::NeedsTrades => evidence.trades = Some(self.trades()),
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
            ActualState::NeverPlaced,
            ActualState::Open,
            ActualState::Filled(days),
            ActualState::Canceled(days),
        ];
        let actual = states[rng.usize(0..states.len())];
        let mut order = order("one", 5);
        if actual != ActualState::NeverPlaced && rng.bool() {
            let known = json!({"order_id": 7, "order_status": "Submitted"});
            order.apply(&OrderEvent::Sending, 0);
            order.apply(&OrderEvent::Reported(parse_report(&known).unwrap()), 0);
        }
        let mut broker = FakeBroker {
            actual,
            chance: rng,
            has_listed: false,
        };
        let mut is_resolved = false;
        for _ in 0..20 {
            if broker.chance.u32(0..8) == 0 {
                // A new session.
                broker.has_listed = false;
            }
            let status = match broker.look_up(&order) {
                LookupResult::Found(report) => Some(report.status),
                LookupResult::Absent => None,
                LookupResult::Inconclusive => continue,
                other => panic!("seed {seed}: {other:?}"),
            };
            is_resolved = true;
            let expected = match actual {
                ActualState::Open => Some(BrokerStatus::Open),
                ActualState::Filled(_) => Some(BrokerStatus::Filled),
                ActualState::Canceled(0) => Some(BrokerStatus::Canceled),
                ActualState::NeverPlaced | ActualState::Canceled(_) => None,
            };
            assert_eq!(status, expected, "seed {seed}: {actual:?}");
        }
        assert!(is_resolved, "seed {seed}: {actual:?} was never resolved");
    }
}
