//! PURE: the state of an order, as far as the broker's answers prove it. `orders` says what proves
//! what.

use std::{collections::HashSet, sync::Arc};

use serde_json::Value;

use super::orders::{OrderList, merge_reports, parse_report, report_from_trades};
use crate::{
    broker::BrokerError,
    order::{BrokerStatus, Order, OrderReport},
};

/// What the broker has said of an order.
pub(super) struct OrderEvidence<'a> {
    pub(super) order: &'a Order,
    /// By itself.
    pub(super) status_report: Option<OrderReport>,
    /// The last list, once there is one.
    pub(super) orders: Option<Arc<OrderList>>,
    pub(super) trades: Option<Value>,
    /// Orders that are known to be others.
    pub(super) claimed: &'a HashSet<String>,
    /// Why exits of it were refused.
    pub(super) leg_errors: Vec<String>,
    /// Whether the broker has had time enough to list its exits.
    pub(super) are_exits_overdue: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupResult {
    Found(OrderReport),
    /// It is there, and has exits that are not listed yet.
    FoundWithoutExits(OrderReport),
    /// The broker says that it does not have it, or no longer.
    Absent,
    /// It depends on the list of orders.
    NeedsOrderList,
    /// It depends on the trades.
    NeedsTrades,
    /// The broker does not say.
    Inconclusive,
}

impl OrderEvidence<'_> {
    pub(super) fn evaluate(&self) -> Result<LookupResult, BrokerError> {
        self.evaluate_with(self.orders.as_deref())
    }

    /// What would follow from this list.
    pub(super) fn evaluate_with(
        &self,
        orders: Option<&OrderList>,
    ) -> Result<LookupResult, BrokerError> {
        let report = self.order.last_report.as_ref();
        let legs = report.map(|report| report.legs.clone()).unwrap_or_default();
        let lacks_exits = self.order.has_exits() && legs.is_empty();
        // An order by itself says no prices.
        let lacks_prices = |report: &OrderReport| self.order.is_modifying() && report.is_open();
        let Some(orders) = orders else {
            // Why it was refused, only the list may know.
            let is_clear = |report: &&OrderReport| {
                !lacks_exits && !lacks_prices(report) && report.status != BrokerStatus::Rejected
            };
            let status_report = self.status_report.as_ref().filter(is_clear);
            return Ok(
                status_report.map_or(LookupResult::NeedsOrderList, |report| {
                    let report = report.clone();
                    LookupResult::Found(OrderReport { legs, ..report })
                }),
            );
        };
        let listed = orders.find(self.order).map(parse_report).transpose()?;
        let Some(found) = merge_reports(self.status_report.clone(), listed) else {
            return Ok(match &self.trades {
                _ if !orders.is_complete => LookupResult::Inconclusive,
                None => LookupResult::NeedsTrades,
                Some(trades) => report_from_trades(trades, self.order)
                    .map_or(LookupResult::Absent, LookupResult::Found),
            });
        };
        if !lacks_exits {
            return Ok(LookupResult::Found(OrderReport { legs, ..found }));
        }
        let exits = orders.find_exits(
            self.order,
            &found.id,
            self.claimed,
            &self.leg_errors,
            self.are_exits_overdue,
        );
        Ok(match exits? {
            Some(legs) => LookupResult::Found(OrderReport { legs, ..found }),
            // It is looked at until it is known who guards what it has bought.
            None if !found.filled.is_zero() => LookupResult::FoundWithoutExits(OrderReport {
                status: BrokerStatus::Open,
                ..found
            }),
            None => LookupResult::FoundWithoutExits(found),
        })
    }
}

#[cfg(test)]
mod tests;
