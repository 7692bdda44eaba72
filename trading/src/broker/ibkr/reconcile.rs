//! PURE: reconciles an order with IBKR's responses. The `orders` module lists what each response
//! proves.

use std::{collections::HashSet, sync::Arc};

use super::{
    orders::{OrderList, merge_status_and_list_reports},
    trades::TradeList,
};
use crate::{
    broker::BrokerError,
    order::{BrokerOrderStatus, Order, OrderReport},
};

/// IBKR's responses collected so far about one order, from which its state is derived.
pub(super) struct OrderLookupResponses<'a> {
    pub(super) order_to_find: &'a Order,
    /// Result of the single-order status request.
    pub(super) status_report: Option<OrderReport>,
    /// The order list, once fetched.
    pub(super) order_list: Option<Arc<OrderList>>,
    pub(super) trade_list: Option<Arc<TradeList>>,
    /// Broker ids known to belong to other orders.
    pub(super) other_orders_broker_ids: &'a HashSet<String>,
    /// Rejection reasons of the order's exits.
    pub(super) exit_rejection_reasons: Vec<String>,
    /// Whether IBKR has had enough time to list the exits.
    pub(super) are_exit_legs_overdue: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum OrderLookupResult {
    Found(OrderReport),
    /// The order exists, but its exits are not listed yet.
    FoundWithoutExitLegs(OrderReport),
    /// The broker does not have the order, or no longer has it.
    NotAtBroker,
    /// The order list must be fetched to decide.
    NeedsOrderList,
    /// The trade list must be fetched to decide.
    NeedsTradeList,
    /// The responses do not show whether the broker has the order.
    Inconclusive,
}

impl OrderLookupResponses<'_> {
    pub(super) fn determine_result(&self) -> Result<OrderLookupResult, BrokerError> {
        self.determine_result_from_list(self.order_list.as_deref())
    }

    /// Evaluates the evidence using the given order list.
    pub(super) fn determine_result_from_list(
        &self,
        orders: Option<&OrderList>,
    ) -> Result<OrderLookupResult, BrokerError> {
        let report = self.order_to_find.last_broker_report.as_ref();
        let exit_legs = report
            .map(|report| report.exit_legs.clone())
            .unwrap_or_default();
        let lacks_exits = self.order_to_find.has_exit_legs() && exit_legs.is_empty();
        // The single-order status has no prices.
        let lacks_prices =
            |report: &OrderReport| self.order_to_find.is_modifying_in_place() && report.is_open();
        let Some(orders) = orders else {
            // Only the list may have the rejection reason.
            let is_clear = |report: &&OrderReport| {
                !lacks_exits
                    && !lacks_prices(report)
                    && report.status != BrokerOrderStatus::Rejected
            };
            let status_report = self.status_report.as_ref().filter(is_clear);
            return Ok(
                status_report.map_or(OrderLookupResult::NeedsOrderList, |report| {
                    let report = report.clone();
                    OrderLookupResult::Found(OrderReport {
                        exit_legs,
                        ..report
                    })
                }),
            );
        };
        let listed = orders.find_report(self.order_to_find);
        let Some(found) = merge_status_and_list_reports(
            self.status_report.clone(),
            listed.clone().ok().flatten(),
        ) else {
            let traded = match &self.trade_list {
                Some(trades) => trades.build_order_report(self.order_to_find)?,
                None if orders.is_complete || listed.is_err() => {
                    return Ok(OrderLookupResult::NeedsTradeList);
                }
                None => None,
            };
            // Only the order list has the exits.
            let is_unlisted = orders.is_complete && listed.is_ok();
            return match (traded, listed) {
                (Some(report), _) if is_unlisted || !lacks_exits => {
                    Ok(OrderLookupResult::Found(report))
                }
                (Some(report), _) => Ok(OrderLookupResult::FoundWithoutExitLegs(OrderReport {
                    status: BrokerOrderStatus::Open,
                    ..report
                })),
                (None, Err(error)) => Err(error.into()),
                (None, Ok(_)) if is_unlisted => Ok(OrderLookupResult::NotAtBroker),
                (None, Ok(_)) => Ok(OrderLookupResult::Inconclusive),
            };
        };
        if !lacks_exits {
            return Ok(OrderLookupResult::Found(OrderReport { exit_legs, ..found }));
        }
        let exits = orders.find_exit_leg_reports(
            self.order_to_find,
            &found.id,
            self.other_orders_broker_ids,
            &self.exit_rejection_reasons,
            self.are_exit_legs_overdue,
        );
        Ok(match exits? {
            Some(exit_legs) => OrderLookupResult::Found(OrderReport { exit_legs, ..found }),
            // Report it as open, so that it is polled until the exits protecting its fills are
            // known.
            None if !found.filled_quantity.is_zero() => {
                OrderLookupResult::FoundWithoutExitLegs(OrderReport {
                    status: BrokerOrderStatus::Open,
                    ..found
                })
            }
            None => OrderLookupResult::FoundWithoutExitLegs(found),
        })
    }
}

#[cfg(test)]
mod tests;
