//! PURE: the state of an order, as far as the broker's answers prove it. `orders` says what proves
//! what.

use std::{collections::HashSet, sync::Arc};

use serde_json::Value;

use super::orders::{Orders, joined, traded, view};
use crate::{
    broker::Failure,
    order::{Order, Standing, View},
};

/// What the broker has said of an order.
pub(super) struct Proof<'a> {
    pub(super) order: &'a Order,
    /// By itself.
    pub(super) alone: Option<View>,
    /// The last list, once there is one.
    pub(super) orders: Option<Arc<Orders>>,
    pub(super) trades: Option<Value>,
    /// Orders that are known to be others.
    pub(super) taken: &'a HashSet<String>,
    /// Why exits of it were refused.
    pub(super) refused: Vec<String>,
    /// Whether the broker has had time enough to list its exits.
    pub(super) is_late: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    There(View),
    /// It is there, and has exits that are not listed yet.
    WithoutExits(View),
    /// The broker says that it does not have it, or no longer.
    Absent,
    /// It depends on the list of orders.
    AskOrders,
    /// It depends on the trades.
    AskTrades,
    /// The broker does not say.
    Unclear,
}

impl Proof<'_> {
    pub(super) fn verdict(&self) -> Result<Verdict, Failure> {
        self.with(self.orders.as_deref())
    }

    /// What would follow from this list.
    pub(super) fn with(&self, orders: Option<&Orders>) -> Result<Verdict, Failure> {
        let seen = self.order.seen.as_ref();
        let legs = seen.map(|seen| seen.legs.clone()).unwrap_or_default();
        let lacks_exits = self.order.has_exits() && legs.is_empty();
        // An order by itself says no prices.
        let lacks_prices = |view: &View| self.order.is_changing() && view.is_open();
        let Some(orders) = orders else {
            // Why it was refused, only the list may know.
            let is_clear = |view: &&View| {
                !lacks_exits && !lacks_prices(view) && view.standing != Standing::Rejected
            };
            let alone = self.alone.as_ref().filter(is_clear);
            return Ok(alone.map_or(Verdict::AskOrders, |view| {
                let view = view.clone();
                Verdict::There(View { legs, ..view })
            }));
        };
        let listed = orders.find(self.order).map(view).transpose()?;
        let Some(found) = joined(self.alone.clone(), listed) else {
            return Ok(match &self.trades {
                _ if !orders.is_whole => Verdict::Unclear,
                None => Verdict::AskTrades,
                Some(trades) => traded(trades, self.order).map_or(Verdict::Absent, Verdict::There),
            });
        };
        if !lacks_exits {
            return Ok(Verdict::There(View { legs, ..found }));
        }
        let exits = orders.exits(
            self.order,
            &found.id,
            self.taken,
            &self.refused,
            self.is_late,
        );
        Ok(match exits? {
            Some(legs) => Verdict::There(View { legs, ..found }),
            // It is looked at until it is known who guards what it has bought.
            None if !found.filled.is_zero() => Verdict::WithoutExits(View {
                standing: Standing::Open,
                ..found
            }),
            None => Verdict::WithoutExits(found),
        })
    }
}

#[cfg(test)]
mod tests;
