//! Order replacement at Schwab, whether requested by the trader or made in Schwab's app.

use std::collections::HashSet;

use hyper::{Method, header};
use serde_json::Value;

use super::{
    MAX_ORDER_LIFETIME, Schwab,
    groups::{
        GroupChange, ReplacementSearch, find_by_id, find_oco_parent, replaceable_group,
        replacement_body,
    },
    parse::{flatten_orders, order_id, parse_report, parse_time},
};
use crate::{
    broker::{Broker, BrokerError},
    client::ClientResponse,
    order::{BrokerStatus, MAX_IN_FLIGHT_MS, Order, OrderReport},
    order_types::OrderType,
};

/// Extracts the order id from a response's `Location` header.
pub(super) fn order_id_from_location(response: &ClientResponse) -> Option<String> {
    let location = response.headers.get(header::LOCATION)?.to_str().ok()?;
    location.rsplit('/').next().map(str::to_owned)
}

impl Schwab {
    /// Fetches the report of a known broker order or, if it was replaced, of its replacement.
    pub(super) async fn follow_replacements(
        &self,
        order: &Order,
        number: &str,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let Some(found) = self.get_order(number).await? else {
            return Ok(None);
        };
        let old = find_by_id(&found, number).unwrap_or(&found);
        let mut report = parse_report(old)?;
        let is_oco_order = order.request.oco_stop.is_some();
        if is_oco_order {
            report.legs = self.oco_stop_report(order, &found, number).await?;
        }
        let is_replaced = |report: &OrderReport| report.status == BrokerStatus::Replaced;
        let was_open = order.last_report.as_ref().is_some_and(OrderReport::is_open);
        let is_moved = is_replaced(&report) || is_oco_order && report.legs.iter().any(is_replaced);
        match was_open && is_moved {
            true => self
                .find_replacement(order, old, report, claimed)
                .await
                .map(Some),
            false => Ok(Some(report)),
        }
    }

    /// Fetches the report of an OCO order's stop leg.
    async fn oco_stop_report(
        &self,
        order: &Order,
        found: &Value,
        number: &str,
    ) -> Result<Vec<OrderReport>, BrokerError> {
        if let Some(pair) = find_oco_parent(std::slice::from_ref(found), number) {
            return Ok(parse_report(pair)?.legs);
        }
        self.ready().await;
        let known = order
            .last_report
            .as_ref()
            .and_then(|report| report.legs.first());
        let Some(stop) = known else {
            let all = self.recent_orders(MAX_ORDER_LIFETIME).await?;
            let pair = find_oco_parent(&all, number)
                .map(parse_report)
                .transpose()?;
            return Ok(pair.map(|pair| pair.legs).unwrap_or_default());
        };
        let Some(found) = self.get_order(&stop.id).await? else {
            return Ok(vec![stop.clone()]);
        };
        let found = find_by_id(&found, &stop.id).unwrap_or(&found);
        Ok(vec![parse_report(found)?])
    }

    /// Returns the report of a replaced order's successor, or of the order itself if there is none.
    async fn find_replacement(
        &self,
        order: &Order,
        old: &Value,
        report: OrderReport,
        claimed: &HashSet<String>,
    ) -> Result<OrderReport, BrokerError> {
        self.ready().await;
        let found = self.recent_orders(MAX_ORDER_LIFETIME).await?;
        let search = ReplacementSearch {
            order,
            old,
            claimed,
            announced_id: self.seen_orders.replacement_of(&report.id),
        };
        let Some(new) = search.find(&found) else {
            let is_late = |at: u64| self.client.clock.now() > at + MAX_IN_FLIGHT_MS;
            return match parse_time(&old["closeTime"]).is_none_or(is_late) {
                true => Ok(report),
                // The order list may lag behind.
                false => Err(BrokerError::Indeterminate(format!(
                    "the broker has replaced order {}, but does not list its replacement yet",
                    report.id
                ))),
            };
        };
        let mut new = parse_report(new)?;
        for (leg, old) in new.legs.iter_mut().zip(&report.legs) {
            leg.predecessor = Some(old.clone().into());
        }
        new.predecessor = Some(Box::new(OrderReport {
            legs: vec![],
            ..report
        }));
        Ok(new)
    }

    /// Replaces an order, together with its group, by one with new prices.
    pub(super) async fn replace_group(
        &self,
        order: &Order,
        kind: OrderType,
    ) -> Result<(), BrokerError> {
        let missing = || BrokerError::Indeterminate("the broker does not list the order".into());
        let report = order.last_report.as_ref().ok_or_else(missing)?;
        let found = self.recent_orders(MAX_ORDER_LIFETIME).await?;
        let group = found
            .iter()
            .find_map(|found| replaceable_group(found, &report.id));
        let group = group.ok_or_else(missing)?;
        let change = GroupChange {
            order_id: &report.id,
            kind,
            quantity: order.replacement_quantity(),
        };
        let body = replacement_body(group, &change).map_err(BrokerError::Rejected)?;
        let number = order_id(group).ok_or_else(missing)?;
        let path = format!("{}/orders/{number}", self.account_path().await?);
        self.ready().await;
        let response = self.client.request(Method::PUT, &path, Some(&body)).await?;
        let Some(new) = order_id_from_location(&response) else {
            return Ok(());
        };
        self.seen_orders
            .record_replacement(flatten_orders(group).into_iter().filter_map(order_id), &new);
        self.ready().await;
        // Schwab accepts any well-formed request and rejects the order afterwards.
        let found = self.get_order(&new).await?;
        let rejected = found
            .iter()
            .flat_map(flatten_orders)
            .filter_map(|it| parse_report(it).ok());
        let mut rejected = rejected.filter(|it| it.status == BrokerStatus::Rejected);
        match rejected.next() {
            Some(rejected) => Err(BrokerError::Rejected(rejected.raw_status)),
            None => Ok(()),
        }
    }
}
