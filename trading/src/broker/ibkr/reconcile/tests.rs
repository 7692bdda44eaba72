//! A broker that answers as Interactive Brokers does, and is asked in thousands of seeded courses.

use fastrand::Rng;
use serde_json::json;

use super::{super::orders::tests::order, *};
use crate::order::Event;

/// What has really become of the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Truth {
    NeverPlaced,
    Open,
    /// So many days ago.
    Filled(u32),
    Canceled(u32),
}

/// The broker with one order, under the name `one` and the number 7.
struct Broker {
    truth: Truth,
    chance: Rng,
    /// Whether this session has asked for the list before.
    has_listed: bool,
}

impl Broker {
    fn row(&self, names: [&str; 4]) -> Option<Value> {
        let (status, filled) = match self.truth {
            Truth::NeverPlaced => return None,
            Truth::Open => ("Submitted", 0),
            Truth::Filled(_) => ("Filled", 5),
            Truth::Canceled(_) => ("Cancelled", 0),
        };
        let [id, state, size, fills] = names;
        Some(
            json!({id: 7, state: status, size: 5, fills: filled, "order_ref": "one", "avgPrice": "10"}),
        )
    }

    fn is_of_today(&self) -> bool {
        !matches!(self.truth, Truth::Filled(days) | Truth::Canceled(days) if days > 0)
    }

    /// 503, if it is slow or has forgotten it.
    fn status(&mut self) -> Option<View> {
        let names = ["order_id", "order_status", "total_size", "cum_fill"];
        let row = self.row(names).filter(|_| self.is_of_today())?;
        (self.chance.u32(0..4) > 0).then(|| view(&row).unwrap())
    }

    fn orders(&mut self) -> Orders {
        let is_known = std::mem::replace(&mut self.has_listed, true) && self.chance.u32(0..4) > 0;
        let names = ["orderId", "status", "totalSize", "filledQuantity"];
        let row = self.row(names).filter(|_| is_known && self.is_of_today());
        let rows: Vec<Value> = row.into_iter().collect();
        let answer = json!({"orders": rows, "snapshot": is_known});
        Orders::read(&answer, "U1").unwrap()
    }

    fn trades(&self) -> Value {
        match self.truth {
            Truth::Filled(days) if days < 7 => {
                json!([{"order_ref": "one", "size": 5, "price": "10"}])
            }
            _ => json!([]),
        }
    }

    fn judged(&mut self, order: &Order) -> Verdict {
        let alone = order.seen.is_some().then(|| self.status()).flatten();
        let nobody = HashSet::new();
        let mut proof = Proof {
            order,
            alone,
            orders: None,
            trades: None,
            taken: &nobody,
            refused: vec![],
            is_late: false,
        };
        loop {
            match proof.verdict().unwrap() {
                Verdict::AskOrders => proof.orders = Some(Arc::new(self.orders())),
                Verdict::AskTrades => proof.trades = Some(self.trades()),
                verdict => return verdict,
            }
        }
    }
}

#[test]
fn nothing_is_said_of_an_order_that_is_not_so() {
    for seed in 0..4_000 {
        let mut chance = Rng::with_seed(seed);
        let days = chance.u32(0..3);
        let truths = [
            Truth::NeverPlaced,
            Truth::Open,
            Truth::Filled(days),
            Truth::Canceled(days),
        ];
        let truth = truths[chance.usize(0..truths.len())];
        let mut order = order("one", 5);
        if truth != Truth::NeverPlaced && chance.bool() {
            let known = json!({"order_id": 7, "order_status": "Submitted"});
            order.apply(&Event::Sending, 0);
            order.apply(&Event::Seen(view(&known).unwrap()), 0);
        }
        let mut broker = Broker {
            truth,
            chance,
            has_listed: false,
        };
        let mut is_clear = false;
        for _ in 0..20 {
            if broker.chance.u32(0..8) == 0 {
                // A new session.
                broker.has_listed = false;
            }
            let standing = match broker.judged(&order) {
                Verdict::There(view) => Some(view.standing),
                Verdict::Absent => None,
                Verdict::Unclear => continue,
                other => panic!("seed {seed}: {other:?}"),
            };
            is_clear = true;
            let expected = match truth {
                Truth::Open => Some(Standing::Open),
                Truth::Filled(_) => Some(Standing::Filled),
                Truth::Canceled(0) => Some(Standing::Canceled),
                Truth::NeverPlaced | Truth::Canceled(_) => None,
            };
            assert_eq!(standing, expected, "seed {seed}: {truth:?}");
        }
        assert!(is_clear, "seed {seed}: {truth:?} never gets clear");
    }
}
