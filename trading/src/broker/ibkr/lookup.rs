//! Order lookup at IBKR: fetches and caches the lists needed to reconcile an order.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use hyper::Method;
use parking_lot::Mutex;
use serde_json::Value;
use tidings_trading_common::timestamp::now_ms;

use super::{
    IbkrBroker,
    order_row::parse_order_report,
    orders::{OrderList, known_broker_order_id, order_list_not_ready_error},
    reconcile::{OrderLookupResponses, OrderLookupResult},
    trades::TradeList,
};
use crate::{
    broker::{BrokerError, rate_limit::Permit, response::ParseError},
    order::{MAX_REQUEST_IN_FLIGHT_MS, Order, OrderReport},
};

/// Time for which a fetched order list is reused.
pub(super) const ORDER_LIST_TTL: Duration = Duration::from_secs(5);
/// Time for which the lists are reused to look for stored orders. Only an earlier process can have
/// sent those, so one pair of lists serves them all.
const STORED_ORDER_LISTS_TTL: Duration = Duration::from_secs(60);
/// Time for which IBKR certainly refuses a repeated client id: 24 hours, less a margin.
const CLIENT_ID_UNIQUE_MS: u64 = 23 * 3_600_000;

/// Cached lists for order lookups.
#[derive(Default)]
pub(super) struct OrderLookupCache {
    /// The last order list and its request time. The lock ensures one fetch at a time.
    cached_order_list: tokio::sync::Mutex<Option<(Instant, Arc<OrderList>)>>,
    /// The last trade list and its request time, locked likewise.
    cached_trade_list: tokio::sync::Mutex<Option<(Instant, Arc<TradeList>)>>,
    /// Time at which the stream last reported a change.
    last_stream_update: Mutex<Option<Instant>>,
    /// Generation of the session that last fetched the trade list.
    last_trade_fetch_session: Mutex<Option<u32>>,
    /// Rejection reasons of exits, by their entry's client id, kept until the rejected exits are
    /// identified.
    exit_rejections_by_entry_id: Mutex<HashMap<String, Vec<String>>>,
}

impl OrderLookupCache {
    /// Records why exits of an entry order were rejected.
    pub(super) fn record_exit_rejections(&self, entry: String, reasons: Vec<String>) {
        self.exit_rejections_by_entry_id
            .lock()
            .insert(entry, reasons);
    }

    pub(super) fn record_stream_update(&self) {
        *self.last_stream_update.lock() = Some(Instant::now());
    }

    /// Returns the maximum age of an order list that includes the changes reported by the stream.
    fn max_current_list_age(&self) -> Duration {
        self.last_stream_update
            .lock()
            .map_or(ORDER_LIST_TTL, |at| at.elapsed().min(ORDER_LIST_TTL))
    }

    /// Drops the cached order list after an order has changed.
    pub(super) async fn invalidate_order_list(&self) {
        self.cached_order_list.lock().await.take();
    }
}

impl IbkrBroker {
    /// Returns today's orders. Reuses the cached list if it is at most `max_age` old and
    /// `is_sufficient`; otherwise fetches it, retrying while it may be incomplete.
    pub(super) async fn get_or_fetch_order_list(
        &self,
        mut permit: Permit,
        max_age: Duration,
        is_sufficient: impl Fn(&OrderList) -> bool + Send,
    ) -> Result<Arc<OrderList>, BrokerError> {
        let (cache, called_at) = (&self.order_lookup_cache, Instant::now());
        let account = &self.account_number_and_paper_flag().await?.0;
        let mut last = cache.cached_order_list.lock().await;
        if let Some((at, orders)) = &*last
            && *at + max_age > called_at
            && is_sufficient(orders)
        {
            return Ok(orders.clone());
        }
        // `force=true` would clear IBKR's cache and return an empty list.
        let path = format!("/iserver/account/orders?accountId={account}");
        let mut is_refetched = false;
        loop {
            let _turn = self.client.login.order_list_rate_limiter.acquire().await;
            let requested_at = Instant::now();
            let response = self
                .client
                .request(permit, Method::GET, &path, &Value::Null)
                .await?;
            let mut orders = OrderList::parse(&response, account, &self.unreadable_rows)?;
            if orders.is_complete && !orders.has_readable_orders() {
                // Another login's list looks the same, and its session may have begun unnoticed.
                self.client.recheck_session().await?;
            }
            orders.is_refetched = is_refetched;
            let orders = Arc::new(orders);
            *last = Some((requested_at, orders.clone()));
            if orders.is_complete || is_sufficient(&orders) || is_refetched {
                return Ok(orders);
            }
            // The first response of a session is always incomplete.
            (permit, is_refetched) = (Permit::Wait, true);
        }
    }

    /// Returns the trades of the last seven days, requested at most `max_age` before this call.
    pub(super) async fn fetch_recent_trades(
        &self,
        max_age: Duration,
    ) -> Result<Arc<TradeList>, BrokerError> {
        let (cache, called_at) = (&self.order_lookup_cache, Instant::now());
        let account = &self.account_number_and_paper_flag().await?.0;
        let mut last = cache.cached_trade_list.lock().await;
        if let Some((at, trades)) = &*last
            && *at + max_age > called_at
        {
            return Ok(trades.clone());
        }
        let path = format!("/iserver/account/trades?days=7&accountId={account}");
        loop {
            let _turn = self.client.login.trade_list_rate_limiter.acquire().await;
            let requested_at = Instant::now();
            let response = self.client.get(&path).await?;
            let trades = Arc::new(TradeList::parse(&response, account, &self.unreadable_rows)?);
            let session = self.client.session_generation();
            let before = cache.last_trade_fetch_session.lock().replace(session);
            if !trades.rows.is_empty() || before == Some(session) {
                *last = Some((requested_at, trades.clone()));
                return Ok(trades);
            }
        }
    }

    /// Fetches a single order's status. `None` means that IBKR did not report it; the order may
    /// still exist.
    async fn fetch_order_status(
        &self,
        permit: Permit,
        id: &str,
    ) -> Result<Option<Result<OrderReport, ParseError>>, BrokerError> {
        let path = format!("/iserver/account/order/status/{id}");
        match self
            .client
            .request(permit, Method::GET, &path, &Value::Null)
            .await
        {
            Ok(found) => Ok(Some(parse_order_report(&found))),
            Err(BrokerError::OutcomeUnknown(_) | BrokerError::Rejected(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Looks for an order that an earlier process may have sent. The order list has it if it is open
    /// or ended today, and the trade list if it traded within seven days, which is longer than any
    /// order waits to be sent.
    pub(super) async fn find_order_of_earlier_process(
        &self,
        order: &Order,
        claimed: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        // IBKR may keep marking its list as incomplete. Sending then decides, as long as IBKR would
        // refuse a duplicate.
        let can_decide_by_sending = || {
            now_ms()
                < order.request.send_deadline_ms.min(
                    order
                        .last_replaced_order_ended_at()
                        .unwrap_or(order.created_at)
                        + CLIENT_ID_UNIQUE_MS,
                )
        };
        let is_sufficient = |orders: &OrderList| {
            orders.is_complete || orders.is_refetched && can_decide_by_sending()
        };
        let (orders, trades) = tokio::join!(
            self.get_or_fetch_order_list(Permit::Prepaid, STORED_ORDER_LISTS_TTL, is_sufficient),
            self.fetch_recent_trades(STORED_ORDER_LISTS_TTL),
        );
        let evidence = OrderLookupResponses {
            order_to_find: order,
            status_report: None,
            order_list: Some(orders?),
            trade_list: Some(trades?),
            other_orders_broker_ids: claimed,
            exit_rejection_reasons: vec![],
            are_exit_legs_overdue: false,
        };
        match evidence.determine_result()? {
            OrderLookupResult::Found(report) | OrderLookupResult::FoundWithoutExitLegs(report) => {
                Ok(Some(report))
            }
            OrderLookupResult::NotAtBroker => Ok(None),
            OrderLookupResult::Inconclusive if can_decide_by_sending() => Ok(None),
            _ => Err(order_list_not_ready_error()),
        }
    }

    /// Determines an order's state. Returns `None` if the broker definitely does not have it.
    pub(super) async fn find_order(
        &self,
        order_to_find: &Order,
        other_orders_broker_ids: &HashSet<String>,
    ) -> Result<Option<OrderReport>, BrokerError> {
        self.account_number_and_paper_flag().await?;
        let (status, list_permit) =
            match known_broker_order_id(order_to_find).filter(|id| is_valid_order_id(id)) {
                Some(id) => (
                    self.fetch_order_status(Permit::Prepaid, id).await?,
                    Permit::Wait,
                ),
                None => (None, Permit::Prepaid),
            };
        let leg_errors = self
            .order_lookup_cache
            .exit_rejections_by_entry_id
            .lock()
            .get(&order_to_find.client_id())
            .cloned();
        let mut evidence = OrderLookupResponses {
            order_to_find,
            status_report: status.clone().and_then(Result::ok),
            order_list: None,
            trade_list: None,
            other_orders_broker_ids,
            exit_rejection_reasons: leg_errors.unwrap_or_default(),
            are_exit_legs_overdue: now_ms() > order_to_find.sent_at + MAX_REQUEST_IN_FLIGHT_MS,
        };
        loop {
            match evidence.determine_result()? {
                OrderLookupResult::Found(report) => {
                    self.order_lookup_cache
                        .exit_rejections_by_entry_id
                        .lock()
                        .remove(&order_to_find.client_id());
                    return self
                        .refresh_oco_stop_report(order_to_find, report)
                        .await
                        .map(Some);
                }
                OrderLookupResult::FoundWithoutExitLegs(report) => return Ok(Some(report)),
                // An unreadable status may describe the order, so it stays an error.
                OrderLookupResult::NotAtBroker => return Ok(status.transpose()?),
                OrderLookupResult::Inconclusive => return Err(order_list_not_ready_error()),
                OrderLookupResult::NeedsOrderList => {
                    let is_sufficient = |orders: &OrderList| {
                        matches!(
                            evidence.determine_result_from_list(Some(orders)),
                            Ok(OrderLookupResult::Found(_))
                        )
                    };
                    let max_age = match evidence.status_report {
                        Some(_) => ORDER_LIST_TTL,
                        None => self.order_lookup_cache.max_current_list_age(),
                    };
                    let orders = match self
                        .get_or_fetch_order_list(list_permit, max_age, is_sufficient)
                        .await
                    {
                        Ok(orders) => orders,
                        // Fall back to the single-order status rather than fail.
                        Err(_) if evidence.status_report.is_some() => Arc::default(),
                        Err(error) => return Err(error),
                    };
                    evidence.order_list = Some(orders);
                }
                OrderLookupResult::NeedsTradeList => {
                    evidence.trade_list = Some(self.fetch_recent_trades(Duration::ZERO).await?)
                }
            }
        }
    }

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
            if let Some(Ok(known)) = self.fetch_order_status(Permit::Wait, &stop.id).await? {
                *stop = known;
                continue;
            }
            // The stop is from an earlier session.
            let orders = self.get_or_fetch_order_list(
                Permit::Wait,
                self.order_lookup_cache.max_current_list_age(),
                |orders| orders.find_row_by_broker_id(&stop.id).is_some(),
            );
            if let Some(row) = orders.await?.find_row_by_broker_id(&stop.id) {
                *stop = row.to_report()?;
            }
        }
        Ok(report)
    }
}

/// Returns whether `id` is a valid IBKR order id. In particular, -1 would mean all orders.
pub(super) fn is_valid_order_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit())
}
