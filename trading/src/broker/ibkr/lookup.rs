//! Order lookup at IBKR: fetches and caches the lists needed to reconcile an order.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    Ibkr,
    api_client::Pacer,
    orders::{OrderList, known_broker_id, list_not_ready, parse_report},
    reconcile::{LookupResult, OrderEvidence},
};
use crate::{
    broker::BrokerError,
    locks::lock,
    order::{MAX_IN_FLIGHT_MS, Order, OrderReport},
    timestamp::now_ms,
};

/// Time for which a fetched order list is reused.
const ORDER_LIST_TTL: Duration = Duration::from_secs(5);
/// Maximum consecutive fetches of the order list. The first response of a session is always
/// incomplete.
const MAX_LIST_ATTEMPTS: usize = 2;

/// Cached lists and pacing state for order lookups.
#[derive(Default)]
pub(super) struct ListCache {
    /// The last order list and its fetch time. The lock ensures one fetch at a time.
    orders: tokio::sync::Mutex<Option<(Instant, Arc<OrderList>)>>,
    orders_pacer: Pacer,
    trades_pacer: Pacer,
    /// Generation of the session that last fetched the trade list.
    trades_session: Mutex<Option<u32>>,
    /// Rejection reasons of exits, by their entry's client id, kept until the rejected exits are
    /// identified.
    leg_errors: Mutex<HashMap<String, Vec<String>>>,
}

impl ListCache {
    /// Records why exits of an entry order were rejected.
    pub(super) fn record_leg_errors(&self, entry: String, reasons: Vec<String>) {
        lock(&self.leg_errors).insert(entry, reasons);
    }

    /// Drops the cached order list after an order has changed.
    pub(super) async fn invalidate(&self) {
        self.orders.lock().await.take();
    }
}

impl Ibkr {
    /// Returns today's orders. Reuses the cached list if it is fresh and `is_sufficient`; otherwise
    /// fetches it, retrying while it may be incomplete.
    pub(super) async fn orders(
        &self,
        is_sufficient: impl Fn(&OrderList) -> bool + Send,
    ) -> Result<Arc<OrderList>, BrokerError> {
        let account = &self.account().await?.0;
        let mut last = self.list_cache.orders.lock().await;
        if let Some((at, orders)) = &*last
            && at.elapsed() < ORDER_LIST_TTL
            && is_sufficient(orders)
        {
            return Ok(orders.clone());
        }
        let mut attempts = 0;
        loop {
            attempts += 1;
            let _permit = self.list_cache.orders_pacer.acquire().await;
            self.client.rate_limiter.ready().await;
            // `force=true` would clear IBKR's cache and return an empty list.
            let path = format!("/iserver/account/orders?accountId={account}");
            let response = self.client.get(&path).await?;
            let orders = Arc::new(OrderList::parse(&response, account)?);
            *last = Some((Instant::now(), orders.clone()));
            if orders.is_complete || is_sufficient(&orders) || attempts == MAX_LIST_ATTEMPTS {
                return Ok(orders);
            }
        }
    }

    /// Fetches the trades of the last seven days.
    pub(super) async fn trades(&self) -> Result<Value, BrokerError> {
        loop {
            let _permit = self.list_cache.trades_pacer.acquire().await;
            self.client.rate_limiter.ready().await;
            let trades = self.client.get("/iserver/account/trades?days=7").await?;
            let session = self.client.session_generation();
            let before = lock(&self.list_cache.trades_session).replace(session);
            let has_some = trades.as_array().is_some_and(|trades| !trades.is_empty());
            if has_some || before == Some(session) {
                return Ok(trades);
            }
        }
    }

    /// Fetches a single order's status. `None` means that IBKR did not report it, which proves
    /// nothing.
    async fn fetch_order_status(&self, id: &str) -> Result<Option<OrderReport>, BrokerError> {
        let path = format!("/iserver/account/order/status/{id}");
        match self.client.get(&path).await {
            Ok(found) => parse_report(&found).map(Some),
            Err(BrokerError::Indeterminate(_) | BrokerError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Determines an order's state. Returns `None` if the broker definitely does not have it.
    pub(super) async fn find_order(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.account().await?;
        let status_report = match known_broker_id(order).filter(|id| is_order_id(id)) {
            Some(id) => self.fetch_order_status(id).await?,
            None => None,
        };
        let leg_errors = lock(&self.list_cache.leg_errors)
            .get(&order.client_id())
            .cloned();
        let mut evidence = OrderEvidence {
            order,
            status_report,
            orders: None,
            trades: None,
            claimed,
            leg_errors: leg_errors.unwrap_or_default(),
            are_exits_overdue: now_ms() > order.sent_at + MAX_IN_FLIGHT_MS,
        };
        loop {
            match evidence.evaluate()? {
                LookupResult::Found(report) => {
                    lock(&self.list_cache.leg_errors).remove(&order.client_id());
                    return self.refresh_oco_stop(order, report).await.map(Some);
                }
                LookupResult::FoundWithoutExits(report) => return Ok(Some(report)),
                LookupResult::Absent => return Ok(None),
                LookupResult::Inconclusive => return Err(list_not_ready()),
                LookupResult::NeedsOrderList => {
                    let is_sufficient = |orders: &OrderList| {
                        matches!(
                            evidence.evaluate_with(Some(orders)),
                            Ok(LookupResult::Found(_))
                        )
                    };
                    let orders = match self.orders(is_sufficient).await {
                        Ok(orders) => orders,
                        // Fall back to the single-order status rather than fail.
                        Err(_) if evidence.status_report.is_some() => Arc::default(),
                        Err(error) => return Err(error),
                    };
                    evidence.orders = Some(orders);
                }
                LookupResult::NeedsTrades => evidence.trades = Some(self.trades().await?),
            }
        }
    }
}

impl Ibkr {
    /// Refreshes the stop leg in an OCO order's report. The stop's state explains why the
    /// take-profit ended.
    async fn refresh_oco_stop(
        &self,
        order: &Order,
        mut report: OrderReport,
    ) -> Result<OrderReport, BrokerError> {
        let is_oco = order.request.oco_stop.is_some();
        for stop in report.legs.iter_mut().filter(|it| is_oco && it.is_open()) {
            self.client.rate_limiter.ready().await;
            if let Some(known) = self.fetch_order_status(&stop.id).await? {
                *stop = known;
                continue;
            }
            // The stop is from an earlier session.
            let orders = self.orders(|orders| orders.find_by_id(&stop.id).is_some());
            if let Some(row) = orders.await?.find_by_id(&stop.id) {
                *stop = self::parse_report(row)?;
            }
        }
        Ok(report)
    }
}

/// Returns whether `id` is a valid IBKR order id. In particular, -1 would mean all orders.
pub(super) fn is_order_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit())
}
