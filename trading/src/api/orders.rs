//! Routes that place, list, show and change orders.

use std::collections::BTreeSet;

use hyper::StatusCode;
use tidings_trading_common::http::HttpRequest;

use super::{
    Api, ApiError, ApiResult, CallerSuppliedId, bad_request_error, ensure_account_connected,
    failed_write_error, not_found_error, order_error_to_api_error, parse_body,
    requests::{ManualOrderMatchBody, NewOrderBody, ReplaceOrderBody},
    storage_error, with_json_body,
};
use crate::{
    account_worker::{AccountVerification, AccountWorker, OrderError},
    book::OrderBook,
    limits::{LimitError, RiskCheckKind},
    order::{Order, OrderRequest, generate_order_id},
    order_json,
    responses::{ListedOrderBody, OrderBody, OrderHistoryBody, to_json},
};

/// Default number of orders in a list response.
const DEFAULT_ORDER_LIST_LIMIT: usize = 100;
/// Maximum number of orders in a list response.
const MAX_ORDER_LIST_LIMIT: usize = 1_000;

impl Api {
    pub(super) async fn handle_new_order(&self, account: &str, request: &HttpRequest) -> ApiResult {
        let worker = self.find_account_worker(account)?;
        let mut new_order: NewOrderBody = parse_body(request)?;
        let new = || generate_order_id(fastrand::u128(..));
        new_order.id.get_or_insert_with(|| CallerSuppliedId(new()));
        self.place_order(worker, new_order)
            .await
            .map(with_json_body)
    }

    pub(super) fn handle_order_list(&self, account: &str, request: &HttpRequest) -> ApiResult {
        let limit = request.query("limit").map_err(bad_request_error)?;
        let limit = limit
            .unwrap_or(DEFAULT_ORDER_LIST_LIMIT)
            .min(MAX_ORDER_LIST_LIMIT);
        let state: Option<String> = request.query("state").map_err(bad_request_error)?;
        let is_open = match state.as_deref() {
            None | Some("all") => false,
            Some("open") => true,
            Some(_) => return Err(bad_request_error("state must be open or all")),
        };
        let orders = list_orders(self.find_account_worker(account)?, is_open, limit);
        Ok((StatusCode::OK, orders.map(to_json).collect()))
    }

    /// Serves `orders/{id}/{subpath}`, for the orders of one account or of all.
    pub(super) async fn handle_order_request(
        &self,
        account: Option<&str>,
        id: &str,
        subpath: &[&str],
        request: &HttpRequest,
    ) -> ApiResult {
        let find = || {
            self.find_order(account, id)?
                .ok_or_else(|| unknown_order_error(id))
        };
        match (request.method.as_str(), subpath) {
            ("GET", []) => {
                let (worker, order) = find()?;
                Ok((
                    StatusCode::OK,
                    to_json(render_order_with_wait_reason(worker, &order)),
                ))
            }
            ("DELETE", []) => self.cancel_order(find()?.0, id).await.map(with_json_body),
            ("PATCH", []) => {
                let (worker, order) = find()?;
                self.replace_order(worker, &order, &parse_body(request)?)
                    .await
                    .map(with_json_body)
            }
            ("POST", ["settle"]) => {
                let (worker, _) = find()?;
                let ManualOrderMatchBody { broker_order_id } = parse_body(request)?;
                let order = worker
                    .orders
                    .resolve_order_manually(id, broker_order_id)
                    .await
                    .map_err(|reason| order_error_to_api_error(worker, reason))?;
                let order = order.ok_or_else(|| not_found_error("such order"))?;
                Ok((
                    StatusCode::OK,
                    to_json(render_order_with_wait_reason(worker, &order)),
                ))
            }
            ("GET", ["story"]) => Ok((
                StatusCode::OK,
                to_json(self.order_history_json(account, id).await?),
            )),
            _ => Err(not_found_error("such route")),
        }
    }

    /// Validates and places an order. The order id is the idempotency key: a retry returns the same
    /// order.
    pub(crate) async fn place_order(
        &self,
        worker: &AccountWorker,
        new_order: NewOrderBody,
    ) -> ApiResult<OrderBody> {
        let request = new_order.to_order_request().map_err(bad_request_error)?;
        let Some(id) = new_order.id.as_ref().map(|id| &*id.0) else {
            let message = "an order id is required; reuse it when you retry the request";
            return Err(bad_request_error(message));
        };
        let is_valid =
            (1..=80).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if id.ends_with(".profit") || id.ends_with(".loss") {
            return Err(bad_request_error(
                "ids that end in .profit or .loss are reserved for exits",
            ));
        }
        if !is_valid || id.contains('/') {
            return Err(bad_request_error(
                "an id must have 1 to 80 visible ASCII characters and no /",
            ));
        }
        ensure_account_connected(worker)?;
        let reservation = self
            .order_ids
            .reserve(id, &worker.account_name)
            .map_err(|reason| order_error_to_api_error(worker, reason))?;
        let _turn = reservation.wait_for_earlier_requests().await;
        let _admission = worker.risk.lock_risk_checks_if_needed(&request).await;
        // A retry has already passed these checks.
        if worker.orders.order_book().find_order(id).is_none() {
            if let Some(reason) = worker.flattener.orders_blocked_by_flatten_reason() {
                return Err((StatusCode::CONFLICT, "flattening", reason));
            }
            worker
                .risk
                .check_risk_limits(id, &request, RiskCheckKind::NewOrReplacedOrder)
                .await
                .map_err(|reason| risk_limit_error(worker, reason))?;
        }
        let placed = worker.orders.place_order(id, request).await;
        let order = placed.map_err(|reason| order_error_to_api_error(worker, reason))?;
        Ok((
            StatusCode::CREATED,
            render_order_with_wait_reason(worker, &order),
        ))
    }

    pub(crate) async fn cancel_order(
        &self,
        worker: &AccountWorker,
        id: &str,
    ) -> ApiResult<OrderBody> {
        ensure_account_connected(worker)?;
        let order = worker
            .orders
            .cancel_order(id)
            .await
            .map_err(|_| failed_write_error(worker))?;
        let order = order.ok_or_else(|| unknown_order_error(id))?;
        Ok((
            StatusCode::ACCEPTED,
            render_order_with_wait_reason(worker, &order),
        ))
    }

    pub(crate) async fn replace_order(
        &self,
        worker: &AccountWorker,
        order: &Order,
        change: &ReplaceOrderBody,
    ) -> ApiResult<OrderBody> {
        ensure_account_connected(worker)?;
        let terms = change
            .to_replace_request(order)
            .map_err(bad_request_error)?;
        let request = OrderRequest {
            order_type: terms.order_type,
            quantity: terms.quantity,
            ..order.request.clone()
        };
        let _admission = worker.risk.lock_risk_checks_if_needed(&request).await;
        if !order.state.is_final() && !order.is_redundant_replacement(&terms) {
            let role = if order.is_exit_leg {
                RiskCheckKind::ExitPriceChange
            } else {
                RiskCheckKind::NewOrReplacedOrder
            };
            worker
                .risk
                .check_risk_limits(&order.id, &request, role)
                .await
                .map_err(|reason| risk_limit_error(worker, reason))?;
        }
        let order = worker
            .orders
            .replace_order(&order.id, terms)
            .await
            .map_err(|reason| order_error_to_api_error(worker, reason))?;
        let order = order.ok_or_else(|| not_found_error("such order"))?;
        Ok((
            StatusCode::ACCEPTED,
            render_order_with_wait_reason(worker, &order),
        ))
    }

    fn find_order(
        &self,
        account: Option<&str>,
        id: &str,
    ) -> Result<Option<(&AccountWorker, Order)>, ApiError> {
        let workers = self.account_workers.iter().map(|worker| &**worker);
        let selected =
            workers.filter(|worker| account.is_none_or(|name| name == worker.account_name));
        find_order_among(selected, id)
    }

    /// Returns an order and its event history, including for archived orders.
    async fn order_history_json(
        &self,
        account: Option<&str>,
        id: &str,
    ) -> Result<OrderHistoryBody, ApiError> {
        // An exit's history starts with its entry order.
        let entry = [".profit", ".loss"]
            .iter()
            .find_map(|end| id.strip_suffix(end));
        let ids = entry.into_iter().chain([id]).map(str::to_owned);
        let (journal, ids) = (self.journal.clone(), ids.collect::<Vec<_>>());
        let histories = tokio::task::spawn_blocking(move || {
            ids.iter()
                .map(|id| journal.read_order_history(id))
                .collect::<Result<Vec<_>, _>>()
        });
        let histories = histories.await.ok().and_then(Result::ok);
        let mut histories = histories.ok_or_else(|| storage_error(()))?;
        // A removed account may have used the same order id.
        let current = self.find_order(account, id)?;
        let owner = current
            .as_ref()
            .map(|(worker, _)| &*worker.account_name)
            .or(account);
        for history in &mut histories {
            history.retain(|record| owner.is_none_or(|owner| owner == record.account_name));
        }
        let records = histories.iter().flatten();
        ensure_single_owner(id, records.map(|record| &*record.account_name).collect())?;
        let order = match current {
            Some((worker, order)) => render_order_with_wait_reason(worker, &order),
            None => {
                let mut all = histories.concat();
                all.sort_by_key(|record| record.recorded_at);
                let order =
                    OrderBook::replay_order(&all, id).ok_or_else(|| unknown_order_error(id))?;
                order_json::render_order(&all[0].account_name, &order)
            }
        };
        let history = histories.last().into_iter().flatten();
        let events = history.map(order_json::render_journal_event).collect();
        Ok(OrderHistoryBody { order, events })
    }
}

/// Finds an order. Fails if several accounts have its id, as in journals of earlier releases, or
/// after a removed account has returned.
pub(crate) fn find_order_among<'a>(
    workers: impl Iterator<Item = &'a AccountWorker>,
    id: &str,
) -> Result<Option<(&'a AccountWorker, Order)>, ApiError> {
    let mut found: Vec<_> = workers
        .filter_map(|worker| Some((worker, worker.orders.order_book().find_order(id)?.clone())))
        .collect();
    ensure_single_owner(
        id,
        found
            .iter()
            .map(|(worker, _)| &*worker.account_name)
            .collect(),
    )?;
    Ok(found.pop())
}

fn ensure_single_owner(id: &str, accounts: BTreeSet<&str>) -> Result<(), ApiError> {
    if accounts.len() <= 1 {
        return Ok(());
    }
    let accounts = Vec::from_iter(accounts).join(", ");
    let message = format!("several accounts have an order {id:?}; specify one of them: {accounts}");
    Err((StatusCode::CONFLICT, "ambiguous_id", message))
}

fn unknown_order_error(id: &str) -> ApiError {
    not_found_error(&format!("order {id:?}"))
}

/// Error for an order that violates the account's risk limits. It shows a loss only if the account
/// is confirmed, since the loss may be another user's.
fn risk_limit_error(worker: &AccountWorker, reason: LimitError) -> ApiError {
    let reason = match (worker.connection.verification_status(), reason) {
        (AccountVerification::CredentialsMismatch(mismatch), _) => {
            return order_error_to_api_error(worker, OrderError::WrongAccount(mismatch));
        }
        (AccountVerification::Unconfirmed, LimitError::DayLoss { max, .. }) => {
            LimitError::MissingData {
                name: "day_loss",
                limit: max,
                what: "which account this is".into(),
            }
        }
        (_, reason) => reason,
    };
    (
        StatusCode::UNPROCESSABLE_ENTITY,
        "limit",
        reason.to_string(),
    )
}

/// Renders an order, with the reason why it is waiting, if any.
fn render_order_with_wait_reason(worker: &AccountWorker, order: &Order) -> OrderBody {
    let mut order_response = order_json::render_order(&worker.account_name, order);
    if let Some(reason) = worker.order_wait_reason(order) {
        order_response.reason = Some(reason);
    }
    order_response
}

/// Lists own orders, newest first, followed by open external orders.
pub(crate) fn list_orders(
    worker: &AccountWorker,
    is_open: bool,
    limit: usize,
) -> impl Iterator<Item = ListedOrderBody> {
    let orders: Vec<Order> = {
        let book = worker.orders.order_book();
        let mut orders: Vec<&Order> = book.orders().collect();
        orders.retain(|order| !is_open || !order.state.is_final());
        orders.sort_by_key(|order| std::cmp::Reverse(order.created_at));
        orders.into_iter().take(limit).cloned().collect()
    };
    let orders = orders
        .into_iter()
        .map(|order| render_order_with_wait_reason(worker, &order));
    let external = worker.orders.external_orders().into_iter();
    let external =
        external.map(|listed| order_json::render_external_order(&worker.account_name, &listed));
    orders
        .map(ListedOrderBody::Own)
        .chain(external.map(ListedOrderBody::External))
}
