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
    account_worker::{AccountStatus, AccountWorker, OrderError},
    book::OrderBook,
    discord::DiscordWebhook,
    http::{self, ConnectionAborted, HttpRequest, HttpResponse},
    journal::{self, Journal},
    limits::CheckKind,
    metrics::Metrics,
    notifier,
    oauth::{LoginError, OAuth},
    order::{Order, OrderRequest},
    order_json,
    settings::{ApiKeys, Authorization, Scope, Secret},
};

mod accounts;
mod flatten;
mod health;
mod reload;
mod requests;
mod strict;
mod trades;

pub(crate) use accounts::{AccountChange, AccountCommand};
pub(crate) use reload::{ReloadOutcome, ReloadRequest};
use requests::{LoginCallback, SettleBody};
pub(crate) use requests::{NewOrderBody, ReplaceOrderBody};
pub(crate) use strict::{RequestId, from_object};
use strict::{parse_body, reject_ignored_input};

/// Default number of orders in a list response.
const DEFAULT_LIST_LIMIT: usize = 100;
/// Maximum number of orders in a list response.
const MAX_LIST_LIMIT: usize = 1_000;

#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) keys: ApiKeys,
    /// Secret with which the gateway signs hook requests.
    pub(crate) hook_secret: Option<Secret>,
    pub(crate) oauth: Arc<OAuth>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) discord: Arc<DiscordWebhook>,
    pub(crate) workers: Vec<Arc<AccountWorker>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) journal: Journal,
    /// Channel for requesting a settings reload.
    pub(crate) reload: mpsc::Sender<ReloadRequest>,
    pub(crate) account_commands: mpsc::Sender<AccountCommand>,
}

/// HTTP status, error code and message of a failed request.
pub(crate) type ApiError = (StatusCode, &'static str, String);

pub(crate) type ApiResult = Result<(StatusCode, Value), ApiError>;

pub(crate) fn bad_request(message: String) -> ApiError {
    (StatusCode::BAD_REQUEST, "bad_request", message)
}

pub(crate) fn not_found(what: &str) -> ApiError {
    (
        StatusCode::NOT_FOUND,
        "not_found",
        format!("there is no {what}"),
    )
}

fn login_error(reason: LoginError) -> ApiError {
    let (status, code) = match &reason {
        LoginError::NotSupported(_)
        | LoginError::UnknownState
        | LoginError::AccountMismatch(_)
        | LoginError::NoTokenKey => (StatusCode::CONFLICT, "no_login"),
        LoginError::Rejected(_) => (StatusCode::FORBIDDEN, "refused"),
        LoginError::Broker(_) => (StatusCode::BAD_GATEWAY, "broker"),
        LoginError::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "storage"),
    };
    (status, code, reason.to_string())
}

fn order_error(worker: &AccountWorker, error: OrderError) -> ApiError {
    let code = match error {
        OrderError::DuplicateId => "id_taken",
        OrderError::WrongAccount(_) => "wrong_account",
        OrderError::NotModifiable(_) => "not_replaceable",
        OrderError::Disconnected => "disconnected",
        OrderError::Journal(_) => return write_error(worker),
    };
    (StatusCode::CONFLICT, code, error.to_string())
}

/// Rejects requests for a disconnected account. Anything queued for it would run whenever it is
/// reconnected.
fn ensure_connected(worker: &AccountWorker) -> Result<(), ApiError> {
    match worker.status() == AccountStatus::Disconnected {
        true => Err(order_error(worker, OrderError::Disconnected)),
        false => Ok(()),
    }
}

/// Error for an order that violates the account's risk limits.
fn limit_exceeded(reason: String) -> ApiError {
    (StatusCode::UNPROCESSABLE_ENTITY, "limit", reason)
}

/// Error for a failed write: either the worker was closed during the request, or the disk failed.
fn write_error(worker: &AccountWorker) -> ApiError {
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
        api.load_full().respond(request).await
    }

    async fn respond(
        self: Arc<Self>,
        request: HttpRequest,
    ) -> Result<HttpResponse, ConnectionAborted> {
        if request.path == "/metrics" {
            let metrics = self.metrics.clone().render_prometheus().await;
            return Ok(http::text(prometheus::CONTENT_TYPE, metrics));
        }
        // Spawned so that the request completes even if the caller disconnects.
        let work = tokio::spawn(async move {
            if request.path == "/login" {
                let (page, account) = self.oauth.handle_callback(&request).await;
                if let Some(worker) = account.and_then(|name| self.worker(&name).ok()) {
                    worker.on_login();
                }
                return page;
            }
            let done = match self.route_trades(&request).await {
                Some(table) => table,
                None => self
                    .route(&request)
                    .await
                    .map(|(status, body)| http::json(status, &body)),
            };
            done.unwrap_or_else(|(status, code, message)| {
                let error = json!({"error": {"code": code, "message": message}});
                http::json(status, &error)
            })
        });
        work.await.map_err(|_| ConnectionAborted)
    }

    async fn route(&self, request: &HttpRequest) -> ApiResult {
        let path = request.path.trim_matches('/').split('/');
        let path = path.map(|part| percent_decode_str(part).decode_utf8_lossy());
        let path: Vec<_> = path.collect();
        let path: Vec<&str> = path.iter().map(|part| &**part).collect();
        if path == ["health"] {
            return Ok(self.health());
        }
        if path == ["health", "live"] {
            return Ok((StatusCode::OK, json!({"status": "ok"})));
        }
        if path == ["api", "health", "detailed"] || path == ["api", "v1", "health"] {
            self.authorize(request)?;
            return Ok(self.detailed_health());
        }
        if path == ["hook"] {
            return self.handle_hook(request).await;
        }
        self.authorize(request)?;
        let ["api", "v1", path @ ..] = &path[..] else {
            return Err(not_found("such route"));
        };
        reject_ignored_input(request)?;
        match (request.method.as_str(), path) {
            ("GET", ["accounts"]) => {
                let accounts = self
                    .workers
                    .iter()
                    .map(|worker| self.account_status(worker))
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
                let worker = self.worker(name)?;
                let funds = worker
                    .account_snapshot()
                    .await
                    .map_err(|error| (StatusCode::BAD_GATEWAY, "broker", error.to_string()))?;
                let mut response = self.account_status(worker);
                response["portfolio"] = notifier::portfolio_json(&funds);
                Ok((StatusCode::OK, response))
            }
            ("POST", ["accounts", name, "login"]) => {
                let worker = self.worker(name)?;
                let url = self.oauth.start_login(&worker.name).map_err(login_error)?;
                Ok((StatusCode::OK, json!({ "url": url })))
            }
            ("POST", ["login"]) => {
                let callback: LoginCallback = parse_body(request)?;
                let number = callback.number.as_deref();
                let outcome = self
                    .oauth
                    .finish_login(&callback.state, callback.code(), number)
                    .await;
                let outcome = outcome.map_err(login_error)?;
                let worker = self.worker(&outcome.account)?;
                worker.on_login();
                let mut response = self.account_status(worker);
                if !outcome.choices.is_empty() {
                    response["choices"] = json!(outcome.choices);
                }
                Ok((StatusCode::OK, response))
            }
            ("POST", ["accounts", name, "orders"]) => {
                let worker = self.worker(name)?;
                let mut new_order: NewOrderBody = parse_body(request)?;
                let new = || Uuid::from_u128(fastrand::u128(..)).to_string();
                new_order.id.get_or_insert_with(|| RequestId(new()));
                self.place(worker, new_order).await
            }
            ("GET", ["accounts", name, "orders"]) => {
                let limit = request
                    .query("limit")
                    .map_err(bad_request)?
                    .unwrap_or(DEFAULT_LIST_LIMIT);
                let state: Option<String> = request.query("state").map_err(bad_request)?;
                let is_open = match state.as_deref() {
                    None | Some("all") => false,
                    Some("open") => true,
                    Some(_) => return Err(bad_request("state must be open or all".into())),
                };
                Ok((
                    StatusCode::OK,
                    list_orders(self.worker(name)?, is_open, limit.min(MAX_LIST_LIMIT)).collect(),
                ))
            }
            ("GET", ["orders", id]) => {
                let (worker, order) = self.order(id)?;
                Ok((StatusCode::OK, order_response(worker, &order)))
            }
            ("DELETE", ["orders", id]) => {
                let (worker, _) = self.order(id)?;
                self.cancel(worker, id).await
            }
            ("PATCH", ["orders", id]) => {
                let (worker, order) = self.order(id)?;
                self.replace(worker, &order, &parse_body(request)?).await
            }
            ("POST", ["orders", id, "settle"]) => {
                let (worker, _) = self.order(id)?;
                let SettleBody { broker_id } = parse_body(request)?;
                let order = worker
                    .resolve_manually(id, broker_id)
                    .await
                    .map_err(|reason| order_error(worker, reason))?;
                let order = order.ok_or_else(|| not_found("such order"))?;
                Ok((StatusCode::OK, order_response(worker, &order)))
            }
            ("GET", ["orders", id, "story"]) => Ok((StatusCode::OK, self.history(id).await?)),
            ("POST", ["reload"]) => self.reload().await,
            (method, ["accounts", name, "flatten"]) => {
                self.flatten(method, self.worker(name)?, request).await
            }
            ("POST", [command @ ("halt" | "resume")]) => self.halt(*command == "halt", request),
            _ => Err(not_found("such route")),
        }
    }

    /// Checks that the request's API key has the scope that the route requires.
    fn authorize(&self, request: &HttpRequest) -> Result<(), ApiError> {
        let path = request.path.trim_matches('/');
        let path = path.strip_prefix("api/v1/").unwrap_or(path);
        let path: Vec<&str> = path.split('/').collect();
        let needed = Scope::required_for(&request.method, &path);
        let message = match self
            .keys
            .authorize(request.bearer_token().unwrap_or_default(), needed)
        {
            Authorization::Granted => return Ok(()),
            Authorization::UnknownKey => {
                let message = "missing or invalid API key";
                return Err((StatusCode::UNAUTHORIZED, "unauthorized", message.into()));
            }
            Authorization::MissingScope => match needed {
                Some(scope) => format!("this key lacks the scope {:?}", scope.name()),
                None => "this route requires the trader's main api_key".into(),
            },
        };
        Err((StatusCode::FORBIDDEN, "forbidden", message))
    }

    /// Validates and places an order. The order id is the idempotency key: a retry returns the same
    /// order.
    pub(crate) async fn place(&self, worker: &AccountWorker, new_order: NewOrderBody) -> ApiResult {
        let request = new_order.to_order_request().map_err(bad_request)?;
        let Some(id) = new_order.id.as_ref().map(|id| &*id.0) else {
            let message = "an order id is required; reuse it when you retry the request";
            return Err(bad_request(message.into()));
        };
        let is_valid =
            (1..=80).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if id.ends_with(".profit") || id.ends_with(".loss") {
            return Err(bad_request(
                "ids that end in .profit or .loss are reserved for exits".into(),
            ));
        }
        if !is_valid || id.contains('/') {
            return Err(bad_request(
                "an id must have 1 to 80 visible ASCII characters and no /".into(),
            ));
        }
        let is_in_other_account = |other: &&Arc<AccountWorker>| {
            other.name != worker.name && other.book().order(id).is_some()
        };
        let is_taken = self.workers.iter().any(|other| is_in_other_account(&other));
        ensure_connected(worker)?;
        let _admission = worker.lock_admission(&request).await;
        // A retry has already passed these checks.
        if !is_taken && worker.book().order(id).is_none() {
            if let Some(reason) = worker.flatten_blocker() {
                return Err((StatusCode::CONFLICT, "flattening", reason));
            }
            worker
                .check_limits(id, &request, CheckKind::Order)
                .await
                .map_err(limit_exceeded)?;
        }
        let placed = match is_taken {
            true => Err(OrderError::DuplicateId),
            false => worker.place(id, request).await,
        };
        let order = placed.map_err(|reason| order_error(worker, reason))?;
        Ok((StatusCode::CREATED, order_response(worker, &order)))
    }

    pub(crate) async fn cancel(&self, worker: &AccountWorker, id: &str) -> ApiResult {
        ensure_connected(worker)?;
        let order = worker.cancel(id).await.map_err(|_| write_error(worker))?;
        let order = order.ok_or_else(|| not_found(&format!("order {id:?}")))?;
        Ok((StatusCode::ACCEPTED, order_response(worker, &order)))
    }

    pub(crate) async fn replace(
        &self,
        worker: &AccountWorker,
        order: &Order,
        change: &ReplaceOrderBody,
    ) -> ApiResult {
        ensure_connected(worker)?;
        let terms = change.to_replace_request(order).map_err(bad_request)?;
        let request = OrderRequest {
            kind: terms.kind,
            quantity: terms.quantity,
            ..order.request.clone()
        };
        let _admission = worker.lock_admission(&request).await;
        if !order.state.is_final() && !order.already_targets(&terms) {
            let role = if order.is_leg {
                CheckKind::Exit
            } else {
                CheckKind::Order
            };
            worker
                .check_limits(&order.id, &request, role)
                .await
                .map_err(limit_exceeded)?;
        }
        let order = worker
            .replace(&order.id, terms)
            .await
            .map_err(|reason| order_error(worker, reason))?;
        let order = order.ok_or_else(|| not_found("such order"))?;
        Ok((StatusCode::ACCEPTED, order_response(worker, &order)))
    }

    pub(crate) fn worker(&self, name: &str) -> Result<&Arc<AccountWorker>, ApiError> {
        let worker = self.workers.iter().find(|worker| worker.name == name);
        worker.ok_or_else(|| {
            let new = "if it was just added to the settings, run `tidings-trader reload`";
            not_found(&format!("account {name:?}; {new}"))
        })
    }

    fn order(&self, id: &str) -> Result<(&AccountWorker, Order), ApiError> {
        let mut workers = self.workers.iter();
        let found = workers.find_map(|worker| Some((&**worker, worker.book().order(id)?.clone())));
        found.ok_or_else(|| not_found(&format!("order {id:?}")))
    }

    /// Returns an order and its event history, including for archived orders.
    async fn history(&self, id: &str) -> Result<Value, ApiError> {
        // An exit's history starts with its entry order.
        let entry = [".profit", ".loss"]
            .iter()
            .find_map(|end| id.strip_suffix(end));
        let ids = entry.into_iter().chain([id]).map(str::to_owned);
        let (journal, ids) = (self.journal.clone(), ids.collect::<Vec<_>>());
        let histories = tokio::task::spawn_blocking(move || {
            ids.iter()
                .map(|id| journal.order_history(id))
                .collect::<Result<Vec<_>, _>>()
        });
        let histories = histories.await.ok().and_then(Result::ok);
        let mut histories = histories.ok_or_else(|| storage_error(()))?;
        // A removed account may have used the same order id.
        let latest = histories.iter().flatten().max_by_key(|record| record.at);
        let owner = self.order(id).ok().map(|(worker, _)| worker.name.clone());
        let owner = owner.or_else(|| Some(latest?.account.clone()));
        for history in &mut histories {
            history.retain(|record| Some(&record.account) == owner.as_ref());
        }
        let order = match self.order(id) {
            Ok((worker, order)) => order_response(worker, &order),
            Err(unknown) => {
                let mut all = histories.concat();
                all.sort_by_key(|record| record.at);
                let order = OrderBook::replay_order(&all, id).ok_or(unknown)?;
                order_json::render_order(&all[0].account, &order)
            }
        };
        let history = histories.last().into_iter().flatten();
        let history: Vec<Value> = history.map(order_json::event).collect();
        Ok(json!({"order": order, "story": history}))
    }

    /// Renders an account's status, including when its broker login expires.
    pub(crate) fn account_status(&self, worker: &AccountWorker) -> Value {
        let mut body = account_summary(worker);
        let ends = self.oauth.login_expires_at(&worker.name);
        body["loginEnds"] = json!(ends.map(order_json::format_timestamp));
        body
    }
}

fn account_summary(worker: &AccountWorker) -> Value {
    let (status, last_error) = (worker.status(), worker.last_error());
    let state = match &status {
        AccountStatus::Unconfirmed => "asked",
        AccountStatus::Disconnected => "disconnected",
        AccountStatus::Mismatch(_) => "wrong",
        AccountStatus::Confirmed if last_error.is_some() => "trouble",
        AccountStatus::Confirmed if worker.is_halted() => "halted",
        AccountStatus::Confirmed => "ok",
    };
    let reason = match status {
        AccountStatus::Mismatch(reason) => Some(reason),
        AccountStatus::Disconnected => Some(OrderError::Disconnected.to_string()),
        AccountStatus::Unconfirmed | AccountStatus::Confirmed => last_error,
    };
    json!({
        "name": worker.name,
        "user": worker.account.user,
        "broker": worker.account.broker.name(),
        "environment": worker.account.environment.name(),
        "state": state,
        "hasTraded": worker.book().has_traded(),
        "isShown": worker.is_portfolio_synced.load(Relaxed),
        "limits": worker.account.limits.to_json(),
        "flattening": worker.flatten_blocker().is_some(),
        "flattenResult": worker.flatten_result(),
        "reason": reason,
        "number": worker.account_number(),
        "restriction": worker.restriction(),
    })
}

/// Renders an order, with the reason why it is waiting, if any.
pub(crate) fn order_response(worker: &AccountWorker, order: &Order) -> Value {
    let mut order_response = order_json::render_order(&worker.name, order);
    if let Some(reason) = worker.wait_reason(order) {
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
        let book = worker.book();
        let mut orders: Vec<&Order> = book.orders().collect();
        orders.retain(|order| !is_open || !order.state.is_final());
        orders.sort_by_key(|order| std::cmp::Reverse(order.created_at));
        orders.into_iter().take(limit).cloned().collect()
    };
    let orders = orders
        .into_iter()
        .map(|order| order_response(worker, &order));
    let external = worker.external_orders().into_iter();
    orders.chain(external.map(|listed| order_json::external_order(&worker.name, &listed)))
}
