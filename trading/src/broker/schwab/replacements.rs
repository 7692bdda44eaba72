//! Order replacement at Schwab, whether requested by the trader or made in Schwab's app.

use std::collections::HashSet;

use hyper::{Method, header};
use tidings_trading_common::order_types::OrderType;

use super::{
    MAX_ORDER_LIFETIME_MS, SchwabBroker,
    groups::{
        OrderGroupChange, ReplacementOrderSearch, build_replacement_body, find_group_to_replace,
        find_oco_parent,
    },
    orders::SchwabOrder,
    tickets::TicketError,
};
use crate::{
    broker::{BrokerError, rate_limit::Permit},
    client::ClientResponse,
    order::{BrokerOrderStatus, MAX_REQUEST_IN_FLIGHT_MS, Order, OrderReport},
};

/// Extracts the order id from a response's `Location` header.
pub(super) fn order_id_from_location_header(response: &ClientResponse) -> Option<String> {
    let location = response.headers.get(header::LOCATION)?.to_str().ok()?;
    location.rsplit('/').next().map(str::to_owned)
}

impl SchwabBroker {
    /// Fetches the report of a known broker order or, if it was replaced, of its replacement.
    pub(super) async fn fetch_latest_replacement_report(
        &self,
        order: &Order,
        number: &str,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let Some(found) = self.fetch_order(number, Permit::Prepaid).await? else {
            return Ok(None);
        };
        let old = found.find(number).unwrap_or(&found);
        let mut report = old.to_report()?;
        let is_oco_order = order.request.oco_stop.is_some();
        if is_oco_order {
            report.exit_legs = self.fetch_oco_stop_report(order, &found, number).await?;
        }
        let is_replaced = |report: &OrderReport| report.status == BrokerOrderStatus::Replaced;
        let was_open = order
            .last_broker_report
            .as_ref()
            .is_some_and(OrderReport::is_open);
        let is_moved =
            is_replaced(&report) || is_oco_order && report.exit_legs.iter().any(is_replaced);
        match was_open && is_moved {
            true => self
                .find_replacement(order, old, report, claimed)
                .await
                .map(Some),
            false => Ok(Some(report)),
        }
    }

    /// Fetches the report of an OCO order's stop leg.
    async fn fetch_oco_stop_report(
        &self,
        order: &Order,
        found: &SchwabOrder,
        number: &str,
    ) -> Result<Vec<OrderReport>, BrokerError> {
        if let Some(pair) = find_oco_parent(std::slice::from_ref(found), number) {
            return Ok(pair.to_report()?.exit_legs);
        }
        let known = order
            .last_broker_report
            .as_ref()
            .and_then(|report| report.exit_legs.first());
        let Some(stop) = known else {
            let all = self
                .fetch_recent_orders(MAX_ORDER_LIFETIME_MS, Permit::Wait)
                .await?;
            let pair = find_oco_parent(&all, number)
                .map(SchwabOrder::to_report)
                .transpose()?;
            return Ok(pair.map(|pair| pair.exit_legs).unwrap_or_default());
        };
        let Some(found) = self.fetch_order(&stop.id, Permit::Wait).await? else {
            return Ok(vec![stop.clone()]);
        };
        let found = found.find(&stop.id).unwrap_or(&found);
        Ok(vec![found.to_report()?])
    }

    /// Returns the report of a replaced order's successor, or of the order itself if there is none.
    async fn find_replacement(
        &self,
        local_order: &Order,
        replaced_order: &SchwabOrder,
        report: OrderReport,
        other_orders_broker_ids: &HashSet<String>,
    ) -> Result<OrderReport, BrokerError> {
        let found = self
            .fetch_recent_orders(MAX_ORDER_LIFETIME_MS, Permit::Wait)
            .await?;
        let search = ReplacementOrderSearch {
            local_order,
            replaced_order,
            other_orders_broker_ids,
            reported_replacement_id: self.seen_orders.reported_replacement_id(&report.id),
        };
        let Some(new) = search.find_replacement_order(&found) else {
            let is_late =
                |at: u64| self.client.broker_clock.now_ms() > at + MAX_REQUEST_IN_FLIGHT_MS;
            return match replaced_order.close_time.is_none_or(is_late) {
                true => Ok(report),
                // The order list may lag behind.
                false => Err(BrokerError::OutcomeUnknown(format!(
                    "the broker has replaced order {}, but does not list its replacement yet",
                    report.id
                ))),
            };
        };
        let mut new = new.to_report()?;
        for (leg, old) in new.exit_legs.iter_mut().zip(&report.exit_legs) {
            leg.predecessor = Some(old.clone().into());
        }
        new.predecessor = Some(Box::new(OrderReport {
            exit_legs: vec![],
            ..report
        }));
        Ok(new)
    }

    /// Replaces an order, together with its group, by one with new prices.
    pub(super) async fn replace_order_group(
        &self,
        order: &Order,
        new_order_type: OrderType,
    ) -> Result<(), BrokerError> {
        let missing = || BrokerError::OutcomeUnknown("the broker does not list the order".into());
        let report = order.last_broker_report.as_ref().ok_or_else(missing)?;
        let mut found = self
            .fetch_recent_orders(MAX_ORDER_LIFETIME_MS, Permit::Prepaid)
            .await?;
        if !found.iter().any(|root| root.find(&report.id).is_some()) {
            // The order may be older than the list. Its id does not always lead to its whole group.
            let root = self
                .fetch_order(&report.id, Permit::Wait)
                .await?
                .ok_or_else(missing)?;
            let is_in_group = order.is_exit_leg || order.has_exit_legs();
            if root.main_order().awaits_parent()
                || is_in_group && root.child_order_strategies.is_empty()
            {
                return Err(TicketError::GroupNotListed.into());
            }
            found = vec![root];
        }
        let group = found
            .iter()
            .find_map(|found| find_group_to_replace(found, &report.id));
        let group = group.ok_or_else(missing)?;
        let change = OrderGroupChange {
            order_id: &report.id,
            new_order_type,
            quantity: order.replacement_quantity(),
        };
        let body = build_replacement_body(group, &change)?;
        let number = group.order_id.clone().ok_or_else(missing)?;
        let path = format!("{}/orders/{number}", self.resolve_account_path().await?);
        let response = self
            .client
            .request(Method::PUT, &path, Some(&body), Permit::Wait)
            .await?;
        let Some(new) = order_id_from_location_header(&response) else {
            return Ok(());
        };
        self.seen_orders.record_replacement(group.ids(), &new);
        // Schwab accepts any well-formed request and rejects the order afterwards.
        let found = self.fetch_order(&new, Permit::Wait).await?;
        let rejected = found
            .iter()
            .flat_map(SchwabOrder::orders)
            .filter_map(|it| it.to_report().ok());
        let mut rejected = rejected.filter(|it| it.status == BrokerOrderStatus::Rejected);
        match rejected.next() {
            Some(rejected) => Err(BrokerError::Rejected(rejected.raw_status)),
            None => Ok(()),
        }
    }
}
