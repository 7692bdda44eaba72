//! Order lookup at IBKR: fetches and caches the lists needed to reconcile an order.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    IbkrBroker,
    api_client::EndpointRateLimiter,
    orders::{OrderList, known_broker_order_id, order_list_not_ready_error, parse_order_report},
    reconcile::{OrderLookupResponses, OrderLookupResult},
};
use crate::{
    broker::BrokerError,
    locks::lock,
    order::{MAX_REQUEST_IN_FLIGHT_MS, Order, OrderReport},
    timestamp::now_ms,
};

/// Time for which a fetched order list is reused.
const ORDER_LIST_TTL: Duration = Duration::from_secs(5);
/// Maximum consecutive fetches of the order list. The first response of a session is always
/// incomplete.
const MAX_ORDER_LIST_FETCH_ATTEMPTS: usize = 2;

/// Cached lists and pacing state for order lookups.
#[derive(Default)]
pub(super) struct OrderLookupCache {
    /// The last order list and its fetch time. The lock ensures one fetch at a time.
    cached_order_list: tokio::sync::Mutex<Option<(Instant, Arc<OrderList>)>>,
    order_list_rate_limiter: EndpointRateLimiter,
    trade_list_rate_limiter: EndpointRateLimiter,
    /// Generation of the session that last fetched the trade list.
    last_trade_fetch_session: Mutex<Option<u32>>,
    /// Rejection reasons of exits, by their entry's client id, kept until the rejected exits are
    /// identified.
    exit_rejections_by_entry_id: Mutex<HashMap<String, Vec<String>>>,
}

impl OrderLookupCache {
    /// Records why exits of an entry order were rejected.
    pub(super) fn record_exit_rejections(&self, entry: String, reasons: Vec<String>) {
        lock(&self.exit_rejections_by_entry_id).insert(entry, reasons);
    }

    /// Drops the cached order list after an order has changed.
    pub(super) async fn invalidate_order_list(&self) {
        self.cached_order_list.lock().await.take();
    }
}

impl IbkrBroker {
    /// Returns today's orders. Reuses the cached list if it is fresh and `is_sufficient`; otherwise
    /// fetches it, retrying while it may be incomplete.
    pub(super) async fn get_or_fetch_order_list(
        &self,
        is_sufficient: impl Fn(&OrderList) -> bool + Send,
    ) -> Result<Arc<OrderList>, BrokerError> {
        let account = &self.account_number_and_paper_flag().await?.0;
        let mut last = self.order_lookup_cache.cached_order_list.lock().await;
        if let Some((at, orders)) = &*last
            && at.elapsed() < ORDER_LIST_TTL
            && is_sufficient(orders)
        {
            return Ok(orders.clone());
        }
        let mut attempts = 0;
        loop {
            attempts += 1;
            let _permit = self
                .order_lookup_cache
                .order_list_rate_limiter
                .acquire()
                .await;
            self.client.rate_limiter.wait_for_permit().await;
            // `force=true` would clear IBKR's cache and return an empty list.
            let path = format!("/iserver/account/orders?accountId={account}");
            let response = self.client.get(&path).await?;
            let orders = Arc::new(OrderList::parse(&response, account)?);
            *last = Some((Instant::now(), orders.clone()));
            if orders.is_complete
                || is_sufficient(&orders)
                || attempts == MAX_ORDER_LIST_FETCH_ATTEMPTS
            {
                return Ok(orders);
            }
        }
    }

    /// Fetches the trades of the last seven days.
    pub(super) async fn fetch_recent_trades(&self) -> Result<Value, BrokerError> {
        loop {
            let _permit = self
                .order_lookup_cache
                .trade_list_rate_limiter
                .acquire()
                .await;
            self.client.rate_limiter.wait_for_permit().await;
            let trades = self.client.get("/iserver/account/trades?days=7").await?;
            let session = self.client.session_generation();
            let before = lock(&self.order_lookup_cache.last_trade_fetch_session).replace(session);
            let has_some = trades.as_array().is_some_and(|trades| !trades.is_empty());
            if has_some || before == Some(session) {
                return Ok(trades);
            }
        }
    }

    /// Fetches a single order's status. `None` means that IBKR did not report it; the order may
    /// still exist.
    async fn fetch_order_status(&self, id: &str) -> Result<Option<OrderReport>, BrokerError> {
        let path = format!("/iserver/account/order/status/{id}");
        match self.client.get(&path).await {
            Ok(found) => parse_order_report(&found).map(Some),
            Err(BrokerError::OutcomeUnknown(_) | BrokerError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Determines an order's state. Returns `None` if the broker definitely does not have it.
    pub(super) async fn find_order(
        &self,
        order_to_find: &Order,
        other_orders_broker_ids: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.account_number_and_paper_flag().await?;
        let status_report =
            match known_broker_order_id(order_to_find).filter(|id| is_valid_order_id(id)) {
                Some(id) => self.fetch_order_status(id).await?,
                None => None,
            };
        let leg_errors = lock(&self.order_lookup_cache.exit_rejections_by_entry_id)
            .get(&order_to_find.client_id())
            .cloned();
        let mut evidence = OrderLookupResponses {
            order_to_find,
            status_report,
            order_list: None,
            trade_list: None,
            other_orders_broker_ids,
            exit_rejection_reasons: leg_errors.unwrap_or_default(),
            are_exit_legs_overdue: now_ms() > order_to_find.sent_at + MAX_REQUEST_IN_FLIGHT_MS,
        };
        loop {
            match evidence.determine_result()? {
                OrderLookupResult::Found(report) => {
                    lock(&self.order_lookup_cache.exit_rejections_by_entry_id)
                        .remove(&order_to_find.client_id());
                    return self
                        .refresh_oco_stop_report(order_to_find, report)
                        .await
                        .map(Some);
                }
                OrderLookupResult::FoundWithoutExitLegs(report) => return Ok(Some(report)),
                OrderLookupResult::NotAtBroker => return Ok(None),
                OrderLookupResult::Inconclusive => return Err(order_list_not_ready_error()),
                OrderLookupResult::NeedsOrderList => {
                    let is_sufficient = |orders: &OrderList| {
                        matches!(
                            evidence.determine_result_from_list(Some(orders)),
                            Ok(OrderLookupResult::Found(_))
                        )
                    };
                    let orders = match self.get_or_fetch_order_list(is_sufficient).await {
                        Ok(orders) => orders,
                        // Fall back to the single-order status rather than fail.
                        Err(_) if evidence.status_report.is_some() => Arc::default(),
                        Err(error) => return Err(error),
                    };
                    evidence.order_list = Some(orders);
                }
                OrderLookupResult::NeedsTradeList => {
                    evidence.trade_list = Some(self.fetch_recent_trades().await?)
                }
            }
        }
    }
}

impl IbkrBroker {
    /// Refreshes the stop leg in an OCO order's report. The stop's state explains why the
    /// take-profit ended.
    async fn refresh_oco_stop_report(
        &self,
        order: &Order,
        mut report: OrderReport,
    ) -> Result<OrderReport, BrokerError> {
        let is_oco = order.request.oco_stop.is_some();
        for stop in report
            .exit_legs
            .iter_mut()
            .filter(|it| is_oco && it.is_open())
        {
            self.client.rate_limiter.wait_for_permit().await;
            if let Some(known) = self.fetch_order_status(&stop.id).await? {
                *stop = known;
                continue;
            }
            // The stop is from an earlier session.
            let orders = self
                .get_or_fetch_order_list(|orders| orders.find_row_by_broker_id(&stop.id).is_some());
            if let Some(row) = orders.await?.find_row_by_broker_id(&stop.id) {
                *stop = self::parse_order_report(row)?;
            }
        }
        Ok(report)
    }
}

/// Returns whether `id` is a valid IBKR order id. In particular, -1 would mean all orders.
pub(super) fn is_valid_order_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit())
}
