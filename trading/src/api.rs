//! HTTP API through which local programs place and query orders.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use hyper::{Request, StatusCode, body::Incoming};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tidings_common::{prometheus, reloadable::Reloadable};
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::{
    account_worker::{AccountVerification, AccountWorker, OrderError},
    book::OrderBook,
    discord::DiscordWebhook,
    http::{self, ConnectionAborted, HttpRequest, HttpResponse},
    journal::{self, Journal},
    limits::RiskCheckKind,
    metrics::Metrics,
    notifier,
    oauth::{LoginError, OAuthFlow},
    order::{Order, OrderRequest},
    order_json,
    settings::{ApiKeyScope, ApiKeys, AuthorizationResult, Secret},
};

mod accounts;
mod flatten;
mod health;
mod reload;
mod requests;
mod strict;
mod trades;

pub(crate) use accounts::{AccountChange, AccountChangeRequest};
pub(crate) use reload::{ReloadOutcome, ReloadReplySender};
use requests::{ManualOrderMatchBody, OAuthCallbackParams};
pub(crate) use requests::{NewOrderBody, ReplaceOrderBody};
pub(crate) use strict::{CallerSuppliedId, deserialize_json_object};
use strict::{parse_body, reject_unused_query_or_body};

/// Default number of orders in a list response.
const DEFAULT_ORDER_LIST_LIMIT: usize = 100;
/// Maximum number of orders in a list response.
const MAX_ORDER_LIST_LIMIT: usize = 1_000;

#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) api_keys: ApiKeys,
    /// Secret with which the gateway signs hook requests.
    pub(crate) hook_secret: Option<Secret>,
    pub(crate) oauth_flow: Arc<OAuthFlow>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) discord_webhook: Arc<DiscordWebhook>,
    pub(crate) account_workers: Vec<Arc<AccountWorker>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) journal: Journal,
    /// Channel for requesting a settings reload.
    pub(crate) reload_sender: mpsc::Sender<ReloadReplySender>,
    pub(crate) account_command_sender: mpsc::Sender<AccountChangeRequest>,
}

/// HTTP status, error code and message of a failed request.
pub(crate) type ApiError = (StatusCode, &'static str, String);

pub(crate) type ApiResult = Result<(StatusCode, Value), ApiError>;

pub(crate) fn bad_request_error(message: String) -> ApiError {
    (StatusCode::BAD_REQUEST, "bad_request", message)
}

pub(crate) fn not_found_error(what: &str) -> ApiError {
    (
        StatusCode::NOT_FOUND,
        "not_found",
        format!("there is no {what}"),
    )
}

fn login_error_to_api_error(reason: LoginError) -> ApiError {
    let (status, code) = match &reason {
        LoginError::OAuthNotSupported(_)
        | LoginError::UnknownOAuthState
        | LoginError::AccountMismatch(_)
        | LoginError::MissingEncryptionKey => (StatusCode::CONFLICT, "no_login"),
        LoginError::RejectedByBroker(_) => (StatusCode::FORBIDDEN, "refused"),
        LoginError::BrokerRequestFailed(_) => (StatusCode::BAD_GATEWAY, "broker"),
        LoginError::StorageFailed(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
    };
    (status, code, reason.to_string())
}

fn order_error_to_api_error(worker: &AccountWorker, error: OrderError) -> ApiError {
    let code = match error {
        OrderError::DuplicateOrderId => "id_taken",
        OrderError::WrongAccount(_) => "wrong_account",
        OrderError::NotModifiable(_) => "not_replaceable",
        OrderError::AccountDisconnected => "disconnected",
        OrderError::JournalWriteFailed(_) => return failed_write_error(worker),
    };
    (StatusCode::CONFLICT, code, error.to_string())
}

/// Rejects requests for a disconnected account. Anything queued for it would run whenever it is
/// reconnected.
fn ensure_account_connected(worker: &AccountWorker) -> Result<(), ApiError> {
    match worker.verification_status() == AccountVerification::Disconnected {
        true => Err(order_error_to_api_error(
            worker,
            OrderError::AccountDisconnected,
        )),
        false => Ok(()),
    }
}

/// Error for an order that violates the account's risk limits.
fn risk_limit_error(reason: String) -> ApiError {
    (StatusCode::UNPROCESSABLE_ENTITY, "limit", reason)
}

/// Error for a failed write: either the worker was closed during the request, or the disk failed.
fn failed_write_error(worker: &AccountWorker) -> ApiError {
    if !worker.is_closed() {
        return storage_error(());
    }
    let message =
        "the account was changed or removed during the request; the request had no effect";
    (
        StatusCode::SERVICE_UNAVAILABLE,
        "account_changed",
        message.into(),
    )
}

fn storage_error<E>(_: E) -> ApiError {
    let message = journal::JournalWriteError.to_string();
    (StatusCode::INTERNAL_SERVER_ERROR, "storage", message)
}

impl Api {
    pub(crate) async fn serve_request(
        api: Reloadable<Self>,
        request: Request<Incoming>,
    ) -> Result<HttpResponse, ConnectionAborted> {
        let request = match HttpRequest::read(request).await? {
            Ok(request) => request,
            Err(too_large) => return Ok(too_large),
        };
        // Take the accounts and keys only after the body has been read, so that they are current.
        api.load_full().build_response(request).await
    }

    async fn build_response(
        self: Arc<Self>,
        request: HttpRequest,
    ) -> Result<HttpResponse, ConnectionAborted> {
        if request.path == "/metrics" {
            let metrics = self.metrics.clone().render_prometheus().await;
            return Ok(http::text_response(prometheus::CONTENT_TYPE, metrics));
        }
        // Spawned so that the request completes even if the caller disconnects.
        let work = tokio::spawn(async move {
            if request.path == "/login" {
                let (page, account) = self.oauth_flow.handle_callback(&request).await;
                if let Some(worker) = account.and_then(|name| self.find_account_worker(&name).ok())
                {
                    worker.on_broker_login();
                }
                return page;
            }
            let done = match self.try_handle_trades_export(&request).await {
                Some(table) => table,
                None => self
                    .route_request(&request)
                    .await
                    .map(|(status, body)| http::json_response(status, &body)),
            };
            done.unwrap_or_else(|(status, code, message)| {
                let error = json!({"error": {"code": code, "message": message}});
                http::json_response(status, &error)
            })
        });
        work.await.map_err(|_| ConnectionAborted)
    }

    async fn route_request(&self, request: &HttpRequest) -> ApiResult {
        let path = request.path.trim_matches('/').split('/');
        let path = path.map(|part| percent_decode_str(part).decode_utf8_lossy());
        let path: Vec<_> = path.collect();
        let path: Vec<&str> = path.iter().map(|part| &**part).collect();
        if path == ["health"] {
            return Ok(self.health_response());
        }
        if path == ["health", "live"] {
            return Ok((StatusCode::OK, json!({"status": "ok"})));
        }
        if path == ["api", "health", "detailed"] || path == ["api", "v1", "health"] {
            self.authorize(request)?;
            return Ok(self.detailed_health_response());
        }
        if path == ["hook"] {
            return self.handle_hook(request).await;
        }
        self.authorize(request)?;
        let ["api", "v1", path @ ..] = &path[..] else {
            return Err(not_found_error("such route"));
        };
        reject_unused_query_or_body(request)?;
        match (request.method.as_str(), path) {
            ("GET", ["accounts"]) => {
                let accounts = self
                    .account_workers
                    .iter()
                    .map(|worker| self.account_status_json(worker))
                    .collect();
                Ok((StatusCode::OK, accounts))
            }
            ("POST", ["accounts"]) => self.add_account(request).await,
            ("PATCH", ["accounts", name]) => self.update_account(name, request).await,
            ("DELETE", ["accounts", name]) => {
                self.change_account(name, AccountChange::Remove).await
            }
            ("POST", ["accounts", name, "disconnect"]) => {
                self.disconnect_account(name, request).await
            }
            ("GET", ["accounts", name]) => {
                let worker = self.find_account_worker(name)?;
                let funds = worker
                    .fetch_account_snapshot()
                    .await
                    .map_err(|error| (StatusCode::BAD_GATEWAY, "broker", error.to_string()))?;
                let mut response = self.account_status_json(worker);
                response["portfolio"] = notifier::portfolio_json(&funds);
                Ok((StatusCode::OK, response))
            }
            ("POST", ["accounts", name, "login"]) => {
                let worker = self.find_account_worker(name)?;
                let url = self
                    .oauth_flow
                    .start_login(&worker.account_name)
                    .map_err(login_error_to_api_error)?;
                Ok((StatusCode::OK, json!({ "url": url })))
            }
            ("POST", ["login"]) => {
                let callback: OAuthCallbackParams = parse_body(request)?;
                let number = callback.account_number.as_deref();
                let outcome = self
                    .oauth_flow
                    .finish_login(&callback.state, callback.authorization_code(), number)
                    .await;
                let outcome = outcome.map_err(login_error_to_api_error)?;
                let worker = self.find_account_worker(&outcome.account_name)?;
                worker.on_broker_login();
                let mut response = self.account_status_json(worker);
                if !outcome.account_number_choices.is_empty() {
                    response["choices"] = json!(outcome.account_number_choices);
                }
                Ok((StatusCode::OK, response))
            }
            ("POST", ["accounts", name, "orders"]) => {
                let worker = self.find_account_worker(name)?;
                let mut new_order: NewOrderBody = parse_body(request)?;
                let new = || Uuid::from_u128(fastrand::u128(..)).to_string();
                new_order.id.get_or_insert_with(|| CallerSuppliedId(new()));
                self.place_order(worker, new_order).await
            }
            ("GET", ["accounts", name, "orders"]) => {
                let limit = request
                    .query("limit")
                    .map_err(bad_request_error)?
                    .unwrap_or(DEFAULT_ORDER_LIST_LIMIT);
                let state: Option<String> = request.query("state").map_err(bad_request_error)?;
                let is_open = match state.as_deref() {
                    None | Some("all") => false,
                    Some("open") => true,
                    Some(_) => return Err(bad_request_error("state must be open or all".into())),
                };
                Ok((
                    StatusCode::OK,
                    list_orders(
                        self.find_account_worker(name)?,
                        is_open,
                        limit.min(MAX_ORDER_LIST_LIMIT),
                    )
                    .collect(),
                ))
            }
            ("GET", ["orders", id]) => {
                let (worker, order) = self.find_order(id)?;
                Ok((
                    StatusCode::OK,
                    render_order_with_wait_reason(worker, &order),
                ))
            }
            ("DELETE", ["orders", id]) => {
                let (worker, _) = self.find_order(id)?;
                self.cancel_order(worker, id).await
            }
            ("PATCH", ["orders", id]) => {
                let (worker, order) = self.find_order(id)?;
                self.replace_order(worker, &order, &parse_body(request)?)
                    .await
            }
            ("POST", ["orders", id, "settle"]) => {
                let (worker, _) = self.find_order(id)?;
                let ManualOrderMatchBody { broker_order_id } = parse_body(request)?;
                let order = worker
                    .resolve_order_manually(id, broker_order_id)
                    .await
                    .map_err(|reason| order_error_to_api_error(worker, reason))?;
                let order = order.ok_or_else(|| not_found_error("such order"))?;
                Ok((
                    StatusCode::OK,
                    render_order_with_wait_reason(worker, &order),
                ))
            }
            ("GET", ["orders", id, "story"]) => {
                Ok((StatusCode::OK, self.order_history_json(id).await?))
            }
            ("POST", ["reload"]) => self.handle_reload_request().await,
            (method, ["accounts", name, "flatten"]) => {
                self.handle_flatten_request(method, self.find_account_worker(name)?, request)
                    .await
            }
            ("POST", [command @ ("halt" | "resume")]) => {
                self.handle_halt_or_resume(*command == "halt", request)
            }
            _ => Err(not_found_error("such route")),
        }
    }

    /// Checks that the request's API key has the scope that the route requires.
    fn authorize(&self, request: &HttpRequest) -> Result<(), ApiError> {
        let path = request.path.trim_matches('/');
        let path = path.strip_prefix("api/v1/").unwrap_or(path);
        let path: Vec<&str> = path.split('/').collect();
        let needed = ApiKeyScope::required_for_route(&request.method, &path);
        let message = match self
            .api_keys
            .authorize(request.bearer_token().unwrap_or_default(), needed)
        {
            AuthorizationResult::Granted => return Ok(()),
            AuthorizationResult::UnknownKey => {
                let message = "missing or invalid API key";
                return Err((StatusCode::UNAUTHORIZED, "unauthorized", message.into()));
            }
            AuthorizationResult::MissingScope => match needed {
                Some(scope) => format!("this key lacks the scope {:?}", scope.name()),
                None => "this route requires the trader's main api_key".into(),
            },
        };
        Err((StatusCode::FORBIDDEN, "forbidden", message))
    }

    /// Validates and places an order. The order id is the idempotency key: a retry returns the same
    /// order.
    pub(crate) async fn place_order(
        &self,
        worker: &AccountWorker,
        new_order: NewOrderBody,
    ) -> ApiResult {
        let request = new_order.to_order_request().map_err(bad_request_error)?;
        let Some(id) = new_order.id.as_ref().map(|id| &*id.0) else {
            let message = "an order id is required; reuse it when you retry the request";
            return Err(bad_request_error(message.into()));
        };
        let is_valid =
            (1..=80).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if id.ends_with(".profit") || id.ends_with(".loss") {
            return Err(bad_request_error(
                "ids that end in .profit or .loss are reserved for exits".into(),
            ));
        }
        if !is_valid || id.contains('/') {
            return Err(bad_request_error(
                "an id must have 1 to 80 visible ASCII characters and no /".into(),
            ));
        }
        let is_in_other_account = |other: &&Arc<AccountWorker>| {
            other.account_name != worker.account_name && other.order_book().find_order(id).is_some()
        };
        let is_taken = self
            .account_workers
            .iter()
            .any(|other| is_in_other_account(&other));
        ensure_account_connected(worker)?;
        let _admission = worker.lock_risk_checks_if_needed(&request).await;
        // A retry has already passed these checks.
        if !is_taken && worker.order_book().find_order(id).is_none() {
            if let Some(reason) = worker.orders_blocked_by_flatten_reason() {
                return Err((StatusCode::CONFLICT, "flattening", reason));
            }
            worker
                .check_risk_limits(id, &request, RiskCheckKind::NewOrReplacedOrder)
                .await
                .map_err(|error| risk_limit_error(error.to_string()))?;
        }
        let placed = match is_taken {
            true => Err(OrderError::DuplicateOrderId),
            false => worker.place_order(id, request).await,
        };
        let order = placed.map_err(|reason| order_error_to_api_error(worker, reason))?;
        Ok((
            StatusCode::CREATED,
            render_order_with_wait_reason(worker, &order),
        ))
    }

    pub(crate) async fn cancel_order(&self, worker: &AccountWorker, id: &str) -> ApiResult {
        ensure_account_connected(worker)?;
        let order = worker
            .cancel_order(id)
            .await
            .map_err(|_| failed_write_error(worker))?;
        let order = order.ok_or_else(|| not_found_error(&format!("order {id:?}")))?;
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
    ) -> ApiResult {
        ensure_account_connected(worker)?;
        let terms = change
            .to_replace_request(order)
            .map_err(bad_request_error)?;
        let request = OrderRequest {
            order_type: terms.order_type,
            quantity: terms.quantity,
            ..order.request.clone()
        };
        let _admission = worker.lock_risk_checks_if_needed(&request).await;
        if !order.state.is_final() && !order.is_redundant_replacement(&terms) {
            let role = if order.is_exit_leg {
                RiskCheckKind::ExitPriceChange
            } else {
                RiskCheckKind::NewOrReplacedOrder
            };
            worker
                .check_risk_limits(&order.id, &request, role)
                .await
                .map_err(|error| risk_limit_error(error.to_string()))?;
        }
        let order = worker
            .replace_order(&order.id, terms)
            .await
            .map_err(|reason| order_error_to_api_error(worker, reason))?;
        let order = order.ok_or_else(|| not_found_error("such order"))?;
        Ok((
            StatusCode::ACCEPTED,
            render_order_with_wait_reason(worker, &order),
        ))
    }

    pub(crate) fn find_account_worker(&self, name: &str) -> Result<&Arc<AccountWorker>, ApiError> {
        let worker = self
            .account_workers
            .iter()
            .find(|worker| worker.account_name == name);
        worker.ok_or_else(|| {
            let new = "if it was just added to the settings, run `tidings-trader reload`";
            not_found_error(&format!("account {name:?}; {new}"))
        })
    }

    fn find_order(&self, id: &str) -> Result<(&AccountWorker, Order), ApiError> {
        let mut workers = self.account_workers.iter();
        let found = workers
            .find_map(|worker| Some((&**worker, worker.order_book().find_order(id)?.clone())));
        found.ok_or_else(|| not_found_error(&format!("order {id:?}")))
    }

    /// Returns an order and its event history, including for archived orders.
    async fn order_history_json(&self, id: &str) -> Result<Value, ApiError> {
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
        let latest = histories
            .iter()
            .flatten()
            .max_by_key(|record| record.recorded_at);
        let owner = self
            .find_order(id)
            .ok()
            .map(|(worker, _)| worker.account_name.clone());
        let owner = owner.or_else(|| Some(latest?.account_name.clone()));
        for history in &mut histories {
            history.retain(|record| Some(&record.account_name) == owner.as_ref());
        }
        let order = match self.find_order(id) {
            Ok((worker, order)) => render_order_with_wait_reason(worker, &order),
            Err(unknown) => {
                let mut all = histories.concat();
                all.sort_by_key(|record| record.recorded_at);
                let order = OrderBook::replay_order(&all, id).ok_or(unknown)?;
                order_json::render_order(&all[0].account_name, &order)
            }
        };
        let history = histories.last().into_iter().flatten();
        let history: Vec<Value> = history.map(order_json::render_journal_event).collect();
        Ok(json!({"order": order, "story": history}))
    }

    /// Renders an account's status, including when its broker login expires.
    pub(crate) fn account_status_json(&self, worker: &AccountWorker) -> Value {
        let mut body = account_summary_json(worker);
        let ends = self.oauth_flow.login_expires_at(&worker.account_name);
        body["loginEnds"] = json!(ends.map(order_json::format_timestamp));
        body
    }
}

fn account_summary_json(worker: &AccountWorker) -> Value {
    let (status, last_error) = (worker.verification_status(), worker.last_error());
    let state = match &status {
        AccountVerification::Unconfirmed => "asked",
        AccountVerification::Disconnected => "disconnected",
        AccountVerification::CredentialsMismatch(_) => "wrong",
        AccountVerification::Confirmed if last_error.is_some() => "trouble",
        AccountVerification::Confirmed if worker.is_halted() => "halted",
        AccountVerification::Confirmed => "ok",
    };
    let reason = match status {
        AccountVerification::CredentialsMismatch(reason) => Some(reason),
        AccountVerification::Disconnected => Some(OrderError::AccountDisconnected.to_string()),
        AccountVerification::Unconfirmed | AccountVerification::Confirmed => last_error,
    };
    json!({
        "name": worker.account_name,
        "user": worker.account_settings.gateway_user,
        "broker": worker.account_settings.broker.name(),
        "environment": worker.account_settings.environment.name(),
        "state": state,
        "hasTraded": worker.order_book().has_traded(),
        "isShown": worker.has_gateway_latest_portfolio.load(Relaxed),
        "limits": worker.account_settings.risk_limits.to_json(),
        "flattening": worker.orders_blocked_by_flatten_reason().is_some(),
        "flattenResult": worker.describe_unclosed_positions(),
        "reason": reason,
        "number": worker.account_number(),
        "restriction": worker.trading_restriction(),
    })
}

/// Renders an order, with the reason why it is waiting, if any.
pub(crate) fn render_order_with_wait_reason(worker: &AccountWorker, order: &Order) -> Value {
    let mut order_response = order_json::render_order(&worker.account_name, order);
    if let Some(reason) = worker.order_wait_reason(order) {
        order_response["reason"] = json!(reason);
    }
    order_response
}

/// Lists own orders, newest first, followed by open external orders.
pub(crate) fn list_orders(
    worker: &AccountWorker,
    is_open: bool,
    limit: usize,
) -> impl Iterator<Item = Value> {
    let orders: Vec<Order> = {
        let book = worker.order_book();
        let mut orders: Vec<&Order> = book.orders().collect();
        orders.retain(|order| !is_open || !order.state.is_final());
        orders.sort_by_key(|order| std::cmp::Reverse(order.created_at));
        orders.into_iter().take(limit).cloned().collect()
    };
    let orders = orders
        .into_iter()
        .map(|order| render_order_with_wait_reason(worker, &order));
    let external = worker.external_orders().into_iter();
    orders.chain(
        external.map(|listed| order_json::render_external_order(&worker.account_name, &listed)),
    )
}
