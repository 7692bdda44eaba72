//! PURE: reconciles an order with IBKR's responses. The `orders` module lists what each response
//! proves.

use std::{collections::HashSet, sync::Arc};

use serde_json::Value;

use super::orders::{OrderList, merge_reports, parse_report, report_from_trades};
use crate::{
    broker::BrokerError,
    order::{BrokerStatus, Order, OrderReport},
};

/// The responses collected so far about one order.
pub(super) struct OrderEvidence<'a> {
    pub(super) order: &'a Order,
    /// Result of the single-order status request.
    pub(super) status_report: Option<OrderReport>,
    /// The order list, once fetched.
    pub(super) orders: Option<Arc<OrderList>>,
    pub(super) trades: Option<Value>,
    /// Broker ids known to belong to other orders.
    pub(super) claimed: &'a HashSet<String>,
    /// Rejection reasons of the order's exits.
    pub(super) leg_errors: Vec<String>,
    /// Whether IBKR has had enough time to list the exits.
    pub(super) are_exits_overdue: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum LookupResult {
    Found(OrderReport),
    /// The order exists, but its exits are not listed yet.
    FoundWithoutExits(OrderReport),
    /// The broker does not have the order, or no longer has it.
    Absent,
    /// The order list must be fetched to decide.
    NeedsOrderList,
    /// The trade list must be fetched to decide.
    NeedsTrades,
    /// The responses prove nothing.
    Inconclusive,
}

impl OrderEvidence<'_> {
    pub(super) fn evaluate(&self) -> Result<LookupResult, BrokerError> {
        self.evaluate_with(self.orders.as_deref())
    }

    /// Evaluates the evidence using the given order list.
    pub(super) fn evaluate_with(
        &self,
        orders: Option<&OrderList>,
    ) -> Result<LookupResult, BrokerError> {
        let report = self.order.last_report.as_ref();
        let legs = report.map(|report| report.legs.clone()).unwrap_or_default();
        let lacks_exits = self.order.has_exits() && legs.is_empty();
        // The single-order status has no prices.
        let lacks_prices = |report: &OrderReport| self.order.is_modifying() && report.is_open();
        let Some(orders) = orders else {
            // Only the list may have the rejection reason.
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
            // Report it as open, so that it is polled until the exits protecting its fills are
            // known.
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
