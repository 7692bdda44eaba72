//! PURE: gives the trades of *lost orders* the ids under which they were announced.
//!
//! An order that was placed after a backup is missing from the restored journal, so its trades are
//! logged with the external ones. Its client id at the broker still has the order's id.

use std::collections::HashMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::ExternalTrade;
use crate::ledger::new_york_date;

/// The lost order to which a trade belongs.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct LostOrder {
    pub(crate) id: String,
    /// Cumulative quantity after the trade, including that of the broker orders replaced before.
    pub(crate) filled: Decimal,
}

#[derive(Debug, Default)]
pub(crate) struct LostOrders {
    /// Time of the last restore in Unix ms, or 0. Later trades cannot have been announced before.
    pub(crate) restored_at: u64,
    order_ids_by_broker_id: HashMap<String, String>,
    filled_by_order_id: HashMap<String, Decimal>,
}

impl LostOrders {
    pub(super) fn new(restored_at: u64) -> Self {
        Self {
            restored_at,
            ..Self::default()
        }
    }

    /// Records that a broker order belongs to `order`.
    pub(crate) fn insert(&mut self, broker_id: &str, order: LostOrder) {
        self.order_ids_by_broker_id
            .entry(broker_id.to_owned())
            .or_insert_with(|| order.id.clone());
        let filled = self.filled_by_order_id.entry(order.id).or_default();
        *filled = order.filled.max(*filled);
    }

    pub(crate) fn contains(&self, order_id: &str) -> bool {
        self.filled_by_order_id.contains_key(order_id)
    }

    /// Records a trade that is in the log.
    pub(super) fn record_trade(&mut self, trade: &ExternalTrade) {
        if let Some(order) = &trade.lost_order {
            self.insert(&trade.broker_order_id, order.clone());
        }
    }

    /// Assigns new trades, oldest first, to their lost orders. A broker order's trades of one day are
    /// merged, because a poll may have combined them before they were announced.
    pub(super) fn identify(&self, trades: Vec<ExternalTrade>) -> Vec<ExternalTrade> {
        let mut identified: Vec<ExternalTrade> = Vec::new();
        let mut latest_by_order_id: HashMap<&str, (usize, Decimal)> = HashMap::new();
        for mut trade in trades {
            let id = self.order_ids_by_broker_id.get(&trade.broker_order_id);
            let Some(id) =
                id.filter(|_| trade.traded_at < self.restored_at && trade.instrument.is_tradable())
            else {
                identified.push(trade);
                continue;
            };
            let (index, filled) = latest_by_order_id
                .entry(id)
                .or_insert((identified.len(), self.filled_by_order_id[id]));
            *filled += trade.quantity;
            trade.lost_order = Some(LostOrder {
                id: id.clone(),
                filled: *filled,
            });
            match identified
                .get_mut(*index)
                .filter(|it| can_merge(it, &trade))
            {
                Some(earlier) => {
                    trade.quantity += earlier.quantity;
                    trade.cost = trade.cost.saturating_add(earlier.cost);
                    *earlier = trade;
                }
                None => {
                    *index = identified.len();
                    identified.push(trade);
                }
            }
        }
        identified
    }
}

fn can_merge(one: &ExternalTrade, other: &ExternalTrade) -> bool {
    one.broker_order_id == other.broker_order_id
        && new_york_date(one.traded_at) == new_york_date(other.traded_at)
}
