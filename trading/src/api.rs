//! HTTP API through which local programs place and query orders.

use std::{fmt::Display, path::PathBuf, sync::Arc};

use hyper::{Request, StatusCode, body::Incoming};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde_json::Value;
use tidings_common::{prometheus, reloadable::Reloadable, secret::Secret};
use tidings_trading_common::http::{self, ConnectionAborted, HttpRequest, HttpResponse};
use tokio::sync::mpsc;

use crate::{
    account_worker::{AccountVerification, AccountWorker, OrderError},
    discord::DiscordChannels,
    journal::{self, Journal},
    metrics::Metrics,
    oauth::{LoginError, OAuthFlow},
    responses::{HealthBody, HealthStatus, LoginFinishedBody, LoginStartedBody, to_json},
    settings::{ApiKeyScope, ApiKeys, AuthorizationResult},
};

mod account_status;
mod accounts;
mod flatten;
mod health;
mod order_ids;
mod orders;
mod reload;
mod requests;
mod strict;
mod trades;

pub(crate) use accounts::{AccountChange, AccountChangeRequest};
pub(crate) use flatten::{FlattenRequest, HaltRequest};
use order_ids::OrderIds;
pub(crate) use orders::{find_order_among, list_orders};
pub(crate) use reload::{ReloadError, ReloadOutcome, ReloadReplySender};
pub(crate) use requests::{
    ExitOrderPrices, ManualOrderMatchBody, NewOrderBody, OAuthCallbackParams, ReplaceOrderBody,
};
pub(crate) use strict::{CallerSuppliedId, deserialize_json_object};
use strict::{parse_body, reject_unused_query_or_body};

#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) api_keys: ApiKeys,
    /// Secret with which the gateway signs hook requests.
    pub(crate) hook_secrets: Vec<Secret>,
    pub(crate) oauth_flow: Arc<OAuthFlow>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) discord: Arc<DiscordChannels>,
    pub(crate) account_workers: Vec<Arc<AccountWorker>>,
    /// Reservations of order ids, which outlive this snapshot of the accounts.
    pub(crate) order_ids: Arc<OrderIds>,
    pub(crate) data_dir: PathBuf,
    pub(crate) journal: Journal,
    /// Channel for requesting a settings reload.
    pub(crate) reload_sender: mpsc::Sender<ReloadReplySender>,
    pub(crate) account_command_sender: mpsc::Sender<AccountChangeRequest>,
}

/// HTTP status, error code and message of a failed request.
pub(crate) type ApiError = (StatusCode, &'static str, String);

pub(crate) type ApiResult<T = Value> = Result<(StatusCode, T), ApiError>;

/// Converts a typed body, so that routes with different bodies have one result type.
fn with_json_body((status, body): (StatusCode, impl Serialize)) -> (StatusCode, Value) {
    (status, to_json(body))
}

pub(crate) fn bad_request_error(message: impl Display) -> ApiError {
    (StatusCode::BAD_REQUEST, "bad_request", message.to_string())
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
    match worker.connection.verification_status() == AccountVerification::Disconnected {
        true => Err(order_error_to_api_error(
            worker,
            OrderError::AccountDisconnected,
        )),
        false => Ok(()),
    }
}

/// Error for a failed write: either the worker was closed during the request, or the disk failed.
fn failed_write_error(worker: &AccountWorker) -> ApiError {
    if !worker.orders.is_closed() {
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
            let workers = self.account_workers.iter();
            let needing_login = workers
                .filter_map(|it| it.connection.login_problem())
                .count();
            let metrics = self.metrics.clone().render_prometheus(needing_login).await;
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
                self.wake_accounts_with_received_login();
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
                http::error_response(status, code, message)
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
            let (code, status) = self.health();
            return Ok((code, to_json(HealthBody { status })));
        }
        if path == ["health", "live"] {
            let status = HealthStatus::Ok;
            return Ok((StatusCode::OK, to_json(HealthBody { status })));
        }
        if path == ["api", "health", "detailed"] || path == ["api", "v1", "health"] {
            self.authorize(request)?;
            // Always respond with 200: the details are needed most when something is unhealthy.
            return Ok((StatusCode::OK, to_json(self.detailed_health())));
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
                    .map(|worker| to_json(self.account_status_json(worker)))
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
            ("GET", ["accounts", name]) => self.account_with_portfolio(name).await,
            ("POST", ["accounts", name, "login"]) => {
                let worker = self.find_account_worker(name)?;
                let url = self
                    .oauth_flow
                    .start_login(&worker.account_name)
                    .map_err(login_error_to_api_error)?;
                Ok((StatusCode::OK, to_json(LoginStartedBody { url })))
            }
            ("POST", ["login"]) => {
                let callback: OAuthCallbackParams = parse_body(request)?;
                let number = callback.account_number.as_deref();
                let outcome = self
                    .oauth_flow
                    .finish_login(&callback.state, callback.authorization_code(), number)
                    .await;
                self.wake_accounts_with_received_login();
                let outcome = outcome.map_err(login_error_to_api_error)?;
                let worker = self.find_account_worker(&outcome.account_name)?;
                worker.on_broker_login();
                let response = LoginFinishedBody {
                    account: self.account_status_json(worker),
                    choices: outcome.account_number_choices,
                };
                Ok((StatusCode::OK, to_json(response)))
            }
            ("POST", ["accounts", name, "orders"]) => self.handle_new_order(name, request).await,
            ("GET", ["accounts", name, "orders"]) => self.handle_order_list(name, request),
            (_, ["accounts", name, "orders", id, rest @ ..]) => {
                self.handle_order_request(Some(name), id, rest, request)
                    .await
            }
            (_, ["orders", id, rest @ ..]) => {
                self.handle_order_request(None, id, rest, request).await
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

    /// Wakes the workers of the accounts that share a new login.
    pub(crate) fn wake_accounts_with_received_login(&self) {
        for name in self.oauth_flow.take_accounts_with_received_login() {
            if let Ok(worker) = self.find_account_worker(name) {
                worker.on_broker_login();
            }
        }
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
}
