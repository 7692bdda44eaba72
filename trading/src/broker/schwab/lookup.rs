//! Fetches Schwab's orders by id, by entry time and by terms.

use std::{collections::HashSet, mem, sync::atomic::Ordering};

use hyper::Method;
use serde_json::Value;

use super::{
    GUARANTEED_HISTORY_MS, MAX_ORDER_LIFETIME_MS, MAX_ROWS_PER_RESPONSE, MIN_QUERY_SPAN_MS,
    SchwabBroker, format_query_time,
    orders::SchwabOrder,
    parse::{may_be_unknown_order, parse_error, parse_or_blank},
    replacements::order_id_from_location_header,
    search::{
        MAX_CLOCK_SKEW_MS, SentOrderSearch, find_stored_order_candidates,
        has_same_symbol_side_and_quantity, matches_sent_order, unreadable_candidate_error,
    },
};
use crate::{
    broker::{BrokerError, rate_limit::Permit, response::parse_body},
    client::ClientResponse,
    order::{Order, OrderReport},
};

/// Time after which a long order list is requested again. Its refusal may have had another cause.
const LONG_HISTORY_RETRY_MS: u64 = 600_000;

impl SchwabBroker {
    /// Fetches an order by broker id. Returns `None` only if the account has no such order.
    pub(super) async fn fetch_order(
        &self,
        id: &str,
        permit: Permit,
    ) -> Result<Option<SchwabOrder>, BrokerError> {
        let path = format!("{}/orders/{id}", self.resolve_account_path().await?);
        let response = self.client.send(Method::GET, &path, None, permit).await?;
        if response.status.is_success() {
            let found: SchwabOrder = parse_or_blank(parse_body(&response.body)?);
            self.seen_orders.record_listed_orders(found.ids());
            return Ok(Some(found));
        }
        if !may_be_unknown_order(&response) {
            return Err(into_read_error(parse_error(&response)));
        }
        // "Not Found" does not say what is missing, so the account's list must confirm it.
        let listed = self
            .fetch_recent_orders(MAX_ORDER_LIFETIME_MS, Permit::Wait)
            .await?;
        let lacks_id = listed
            .iter()
            .flat_map(SchwabOrder::orders)
            .any(|order| order.order_id.is_none());
        match listed.into_iter().find(|root| root.find(id).is_some()) {
            None if lacks_id => Err(unreadable_candidate_error()),
            found => Ok(found),
        }
    }

    /// Fetches all orders entered within the last `max_age_ms`, including unreadable ones.
    pub(super) async fn fetch_recent_orders(
        &self,
        max_age_ms: u64,
        permit: Permit,
    ) -> Result<Vec<SchwabOrder>, BrokerError> {
        let from = self.client.broker_clock.now_ms().saturating_sub(max_age_ms);
        let found = self.fetch_orders_since(from, permit).await?;
        self.seen_orders
            .record_full_order_list(found.iter().flat_map(SchwabOrder::ids));
        Ok(found)
    }

    /// Fetches the orders entered since `from` by the broker's clock, as far back as Schwab allows.
    async fn fetch_orders_since(
        &self,
        from: u64,
        permit: Permit,
    ) -> Result<Vec<SchwabOrder>, BrokerError> {
        let now = self.client.broker_clock.now_ms();
        let (guaranteed, to) = (
            now.saturating_sub(GUARANTEED_HISTORY_MS),
            now + MAX_CLOCK_SKEW_MS,
        );
        let is_limited = now < self.history_limited_until.load(Ordering::Relaxed);
        let from = if is_limited {
            from.max(guaranteed)
        } else {
            from
        };
        let mut found = self.fetch_orders_between(from, to, permit).await;
        if from < guaranteed && matches!(found, Err(BrokerError::Rejected(_))) {
            found = self
                .fetch_orders_between(guaranteed, to, Permit::Wait)
                .await;
            if found.is_ok() {
                self.history_limited_until
                    .store(now + LONG_HISTORY_RETRY_MS, Ordering::Relaxed);
            }
        }
        found.map_err(into_read_error)
    }

    /// Fetches the orders of a time span, which is halved until no response is truncated.
    async fn fetch_orders_between(
        &self,
        from: u64,
        to: u64,
        mut permit: Permit,
    ) -> Result<Vec<SchwabOrder>, BrokerError> {
        let account = self.resolve_account_path().await?;
        let (mut orders, mut spans) = (Vec::<SchwabOrder>::new(), vec![(from, to)]);
        while let Some((from, to)) = spans.pop() {
            let (first, last) = (format_query_time(from), format_query_time(to));
            let path = format!("{account}/orders?fromEnteredTime={first}&toEnteredTime={last}");
            let permit = mem::replace(&mut permit, Permit::Wait);
            let rows: Vec<Value> = self.client.fetch(&path, permit).await?;
            if rows.len() < MAX_ROWS_PER_RESPONSE {
                orders.extend(rows.into_iter().map(parse_or_blank));
            } else if to > from + MIN_QUERY_SPAN_MS {
                spans.extend([(from, from.midpoint(to)), (from.midpoint(to), to)]);
            } else {
                return Err(BrokerError::OutcomeUnknown(
                    "the broker's order list is incomplete".into(),
                ));
            }
        }
        // Adjacent spans share a second.
        let mut ids = HashSet::new();
        orders.retain(|order| order.order_id.clone().is_none_or(|id| ids.insert(id)));
        Ok(orders)
    }

    /// Returns the ids of the orders that an earlier run may have sent for `order`.
    pub(super) async fn fetch_stored_order_candidates(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Vec<String>, BrokerError> {
        let clock = &self.client.broker_clock;
        let queued_at = order
            .last_replaced_order_ended_at()
            .unwrap_or(order.created_at);
        let from = clock
            .to_broker_time(queued_at)
            .saturating_sub(MAX_CLOCK_SKEW_MS);
        let found = self.fetch_orders_since(from, Permit::Prepaid).await?;
        let period =
            clock.to_broker_time(queued_at)..=clock.to_broker_time(order.request.send_deadline_ms);
        find_stored_order_candidates(&found, order, claimed, &period)
    }

    /// Searches for a sent order by its terms.
    pub(super) async fn search_order_by_terms(
        &self,
        sent_order: &Order,
        other_orders_broker_ids: &HashSet<String>,
        permit: Permit,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let sent_at = self.client.broker_clock.to_broker_time(sent_order.sent_at);
        let found = self
            .fetch_orders_since(sent_at.saturating_sub(MAX_CLOCK_SKEW_MS), permit)
            .await?;
        let search = SentOrderSearch {
            sent_order,
            other_orders_broker_ids,
            sent_at,
            broker_now_ms: self.client.broker_clock.now_ms(),
        };
        let it = search.find_sent_order(
            &found,
            &self
                .seen_orders
                .orders_seen_before_send(&sent_order.client_id()),
        )?;
        Ok(it.map(SchwabOrder::to_report).transpose()?)
    }

    /// Finds the order that Schwab has just accepted. The response may name another order that
    /// triggered at that moment, or none if it filled immediately (both were reported for the
    /// predecessor of Schwab's API).
    pub(super) async fn find_accepted_order(
        &self,
        order: &Order,
        response: &ClientResponse,
    ) -> Result<Option<OrderReport>, BrokerError> {
        // An order that existed before the send cannot be this one.
        let before = |number: &String| {
            self.seen_orders
                .orders_seen_before_send(&order.client_id())
                .was_listed_before_send(number)
        };
        let number = order_id_from_location_header(response).filter(|number| !before(number));
        let mut similar = None;
        if let Some(number) = number
            && let Some(found) = self.fetch_order(&number, Permit::Wait).await?
        {
            if matches_sent_order(&found, order) {
                return Ok(Some(found.to_report()?));
            }
            similar = Some(found).filter(|found| has_same_symbol_side_and_quantity(found, order));
        }
        match self
            .search_order_by_terms(order, &HashSet::new(), Permit::Wait)
            .await?
        {
            Some(report) => Ok(Some(report)),
            // The broker changed the order's terms on acceptance.
            None => Ok(similar.as_ref().map(SchwabOrder::to_report).transpose()?),
        }
    }
}

/// Converts the refusal of a read, so that it cannot be mistaken for the rejection of an order.
fn into_read_error(error: BrokerError) -> BrokerError {
    match error {
        BrokerError::Rejected(reason) => BrokerError::OutcomeUnknown(reason),
        other => other,
    }
}
