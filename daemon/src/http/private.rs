//! The private listener, which serves the HTTP API, health checks and metrics to backends and
//! operators, and the admin socket, through which the command line reaches a running daemon.
//!
//! | module | purpose |
//! |---|---|
//! | `routes` | the route table, declared in `routes.json` |
//! | `openapi` | PURE: the OpenAPI document generated from it |
//! | `fields`, `query` | PURE: parsing of JSON bodies and query strings |
//! | `emit_command` | PURE: parsing of an emit's JSON |
//! | `emit_response` | PURE: encoding of an emit's result |
//! | `emit`, `stream` | single and batch emits; streamed emits |
//! | `body`, `lines` | reading a body whole, or line by line |
//! | `idempotency` | the idempotency cache |
//! | `trading_routes` | emit routes of the trading profile |
//! | `sessions` | creating and revoking sessions |
//! | `inspect`, `socket_actions` | listing rooms, sockets and users; join, leave and disconnect |
//! | `linked_servers`, `hooks` | status and metrics of linked servers and hooks |
//! | `traders` | status reports of traders, and commands for them |
//! | `backup` | streaming backup of the store |
//! | `link` | WebSocket upgrade for linked servers |
//! | `listener` | accepting and serving connections |
//! | `connection` | whether a caller still waits, and when the node closes its connection |
//! | `fast_path` | fast path for small emits, bypassing hyper |
//! | `authorize`, `login` | authorization by API key or admin session; admin login |
//! | `admin_page` | static files of the admin page |
//! | `overview` | data for the admin page's dashboard |
//! | `tail` | live activity, for admins only |
//! | `status`, `certificate` | detailed health and metrics; those of TLS |
//! | `failures` | what has recently failed for clients and applications |
//! | `memory`, `process` | status and metrics of the memory budget; `process_*` metrics |
//! | `metrics` | PURE: tables of metric definitions |
//! | `reload` | reloading the settings |
//! | `cluster`, `slots`, `history` | cluster status; history slots; a room's stored events |
//! | `rebalance` | starting, following and stopping a rebalance |
//! | `detached` | finishing work after its caller disconnects |
//! | `response`, `error` | response and error types |

mod admin_page;
mod authorize;
pub(in crate::http) mod backup;
mod body;
mod certificate;
pub(in crate::http) mod cluster;
mod connection;
mod detached;
mod emit;
mod emit_command;
mod emit_response;
mod error;
mod failures;
mod fast_path;
mod fields;
mod history;
mod hooks;
mod idempotency;
mod inspect;
mod lines;
mod link;
mod linked_servers;
mod listener;
mod login;
mod memory;
mod metrics;
mod mongo;
mod openapi;
mod overview;
mod process;
mod query;
pub(in crate::http) mod rebalance;
pub(crate) mod reload;
mod response;
mod routes;
mod sessions;
pub(in crate::http) mod slots;
mod socket_actions;
pub(in crate::http) mod status;
mod stream;
pub(in crate::http) mod tail;
mod traders;
mod trading_routes;

use std::{collections::BTreeMap, panic::AssertUnwindSafe, path::PathBuf, sync::Arc};

use authorize::{CallerConnection, Principal};
use bytes::Bytes;
use connection::{CANCEL_ON_CLOSE_HEADER, ConnectionState};
use detached::SpawnOnDropFuture;
use emit_command::{IDEMPOTENCY_KEY_HEADER, validate_idempotency_key};
use error::ApiError;
use futures_util::FutureExt;
use hyper::{HeaderMap, Request, body::Incoming, header::AUTHORIZATION, http::request::Parts};
use idempotency::IdempotencyCache;
use query::Query;
use tidings_common::rejection_log::{Cause, log_rejection, redact_path};
use tidings_common::{
    bearer::parse_bearer_token, clock::now_ms, prometheus, reloadable::Reloadable,
};
use tidings_config::{Channel, Config};
use tidings_dataplane::{hub::availability, ingress::relay::may_be_cut_off};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{body_budget::BodyMemoryBudget, public_state::AccessPolicy};
use crate::{
    auth::{
        accounts::Accounts,
        keys::{ApiCaller, ApiKeyError, Scope},
        logins::Logins,
    },
    http::health,
    node::Node,
};
pub(super) use response::JsonResponse;
use response::Response;
use routes::{Operation, PathParams, Route};
use status::ApiMetrics;

/// Shared state of the private HTTP API.
pub(crate) struct PrivateApi {
    pub(super) node: Arc<Node>,
    pub(super) accounts: Accounts,
    /// Access policy of the public listener.
    access_policy: Reloadable<AccessPolicy>,
    /// Configured channels, which determine the rooms of the trading routes.
    channels: Reloadable<BTreeMap<String, Channel>>,
    /// Data directory, used for backups.
    data_dir: PathBuf,
    /// Maximum size in bytes of a body, or of one line in a stream.
    max_body_bytes: usize,
    /// Maximum size in bytes of a request head.
    max_header_bytes: usize,
    /// Memory budget shared by all request bodies.
    body_memory_budget: BodyMemoryBudget,
    /// Idempotency cache for emits.
    idempotency_cache: IdempotencyCache,
    /// Request and emit counters.
    metrics: ApiMetrics,
    /// Latest status report of each trader.
    trader_registry: traders::TraderRegistry,
    /// Commands that the Redis listeners have refused.
    pub(crate) refused_redis_commands: Arc<crate::redis::RefusedCommands>,
    /// URL path of Socket.IO on the public listener.
    socket_io_path: String,
    /// Whether the clients of linked namespaces need a session.
    linked_clients_need_session: bool,
    /// First domain of the ACME certificate, if ACME is configured.
    acme_domain: Option<String>,
    /// Source of the metrics of tokens and forwarded logins.
    logins: Logins,
    /// Clients per second of a rebalance whose request names no rate.
    rebalance_rate: usize,
    /// Channel to the task that reloads the settings.
    reload_tx: Option<mpsc::Sender<reload::ReloadRequest>>,
}

impl PrivateApi {
    /// Creates the API for a node.
    pub(crate) fn new(
        node: Arc<Node>,
        accounts: Accounts,
        logins: Logins,
        channels: Reloadable<BTreeMap<String, Channel>>,
        access_policy: Reloadable<AccessPolicy>,
        config: &Config,
    ) -> Self {
        let node_budget_bytes = node.memory_budget.limit_bytes();
        Self {
            node,
            accounts,
            access_policy,
            channels,
            data_dir: config.node.data_dir.clone(),
            max_body_bytes: config.limits.api_body,
            max_header_bytes: config.limits.header,
            body_memory_budget: BodyMemoryBudget::new(config.limits.api_body, node_budget_bytes),
            idempotency_cache: IdempotencyCache::default(),
            metrics: ApiMetrics::default(),
            trader_registry: traders::TraderRegistry::default(),
            refused_redis_commands: Arc::default(),
            socket_io_path: config.listen.path.clone(),
            linked_clients_need_session: !config.is_auth_left_to_linked_server()
                && config.auth.mode != tidings_config::AuthMode::None,
            acme_domain: config.acme.domains.first().cloned(),
            logins,
            rebalance_rate: config.cluster.rebalance_rate,
            reload_tx: None,
        }
    }
}

/// Handles one request on the private listener.
async fn serve_request(
    api: Arc<PrivateApi>,
    request: Request<Incoming>,
    peer: CallerConnection,
    connection: ConnectionState,
    shutdown: CancellationToken,
) -> Response {
    let (head, mut body) = request.into_parts();
    if let Some(file) = admin_page::serve_asset(&head) {
        return file;
    }
    let has_no_key = !head.headers.contains_key(AUTHORIZATION);
    let mut is_health_check = false;
    let result = match route_and_authorize(&api, &head, peer).await {
        Ok(admitted) => {
            is_health_check = matches!(
                admitted.route.operation,
                Operation::Health
                    | Operation::HealthReady
                    | Operation::HealthLive
                    | Operation::HealthDetailed
            );
            handle_authorized_request(api.clone(), admitted, head, body, &connection, shutdown)
                .await
        }
        Err(error) => {
            body::drain_unwanted_body(&head.headers, &mut body).await;
            Err(error)
        }
    };
    let mut response = result.unwrap_or_else(|error| error.to_http_response());
    if has_no_key && response.status() == hyper::StatusCode::UNAUTHORIZED {
        link::add_api_key_file_header(&api, peer, response.headers_mut());
    }
    // A health check that reports an unready node has not failed.
    if !(is_health_check && response.status() == hyper::StatusCode::SERVICE_UNAVAILABLE) {
        api.metrics.record_response(response.status(), !has_no_key);
    }
    response
}

/// A request that has been routed and authorized.
struct AuthorizedRequest {
    route: &'static Route,
    path_params: PathParams,
    query: Query,
    principal: Principal,
    caller_connection: CallerConnection,
}

/// Checks the size of the request head, finds the route, and authorizes the caller.
async fn route_and_authorize(
    api: &PrivateApi,
    head: &Parts,
    caller_connection: CallerConnection,
) -> Result<AuthorizedRequest, ApiError> {
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 4);
    let target = head.uri.path_and_query().map_or(0, |it| it.as_str().len());
    if target + headers.sum::<usize>() > api.max_header_bytes {
        return Err(ApiError::header_too_large(api.max_header_bytes));
    }
    let (route, path_params) = routes::find_route(head.method.as_str(), head.uri.path())
        .map_err(|error| wrong_port_error(head).unwrap_or(error))?;
    if route.operation.is_admin_session_route() {
        authorize::require_same_origin(head)?;
    }
    let principal = authorize::authorize_request(api, route, head, caller_connection).await?;
    Ok(AuthorizedRequest {
        route,
        path_params,
        query: route.parse_query(head.uri.query())?,
        principal,
        caller_connection,
    })
}

async fn handle_authorized_request(
    api: Arc<PrivateApi>,
    admitted: AuthorizedRequest,
    head: Parts,
    body: Incoming,
    connection: &ConnectionState,
    shutdown: CancellationToken,
) -> Result<Response, ApiError> {
    let AuthorizedRequest {
        route,
        path_params,
        query,
        principal,
        caller_connection,
    } = admitted;
    if route.operation == Operation::Link {
        return link::accept_linked_server_websocket(api, head, caller_connection, shutdown);
    }
    let id = head.headers.get(IDEMPOTENCY_KEY_HEADER);
    let id = id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    if route.operation == Operation::EmitStream {
        let id = id
            .map(|id| validate_idempotency_key(IDEMPOTENCY_KEY_HEADER, id))
            .transpose()
            .inspect_err(ApiError::report_malformed_emit)?;
        let body = body::open_body_stream(&head.headers, body).await?;
        let (out, lines) = mpsc::channel(stream::MAX_BUFFERED_CHUNKS);
        let should_close = availability::check(&api.node).is_err() || may_be_cut_off(&api.node);
        tokio::spawn(stream::serve_emit_stream(
            api,
            head.headers,
            id,
            body,
            out,
            shutdown,
        ));
        let mut response = response::ndjson_stream_response(lines);
        if should_close {
            response::close_connection_after(&mut response);
        }
        return Ok(response);
    }
    let limit = match route.operation.is_admin_session_route() {
        true => login::MAX_BODY_BYTES.min(api.max_body_bytes),
        false => api.max_body_bytes,
    };
    let body = body::read(&api.body_memory_budget, &head.headers, body, limit).await;
    if let Err(error) = &body
        && route.operation.is_non_streaming_emit()
    {
        error.report_malformed_emit();
    }
    let (body, permit) = body?;
    if route.operation.is_admin_session_route() {
        return login::handle_session_request(
            &api,
            route.operation,
            &head,
            caller_connection,
            &body,
        )
        .await;
    }
    if let (Operation::Tail, Principal::Admin(session)) = (route.operation, &principal) {
        let response = tail::poll(&api, Some(&session.admin_name), &body).await;
        return response.map(JsonResponse::into_http_response);
    }
    if route.operation == Operation::Backup {
        return backup::stream_backup_response(&api).await;
    }
    if head.headers.contains_key(CANCEL_ON_CLOSE_HEADER) {
        connection.require_open()?;
    }
    let should_close = route.operation.is_cluster_call() && connection.should_close(&api.node);
    let is_cut_off = route.operation.is_cluster_call() && may_be_cut_off(&api.node);
    let work = async move {
        let target = path_params.first().cloned();
        let result = dispatch_operation(&api, route.operation, path_params, &query, id, body).await;
        drop(permit);
        authorize::log_admin_action(
            &principal,
            caller_connection,
            route,
            target.as_deref(),
            &result,
        );
        result
    };
    // A panic fails only this request, not the connection.
    let work = SpawnOnDropFuture::new(AssertUnwindSafe(work).catch_unwind());
    let mut response = work.await.unwrap_or_else(|_| Err(ApiError::internal()))?;
    if should_close {
        response::close_connection_after(&mut response);
    }
    if is_cut_off {
        response::mark_as_cut_off(&mut response);
    }
    Ok(response)
}

/// Checks that the request's API key has `scope`.
async fn require_api_key_scope(
    api: &PrivateApi,
    scope: Scope,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    Ok(authenticate_api_key(api, headers)
        .await?
        .require_scope(scope)?)
}

/// Returns the request's API key. Other schemes, such as a proxy's `Basic`, are not for the node.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    parse_bearer_token(headers.get(AUTHORIZATION)?.to_str().ok()?)
}

/// Verifies the request's API key and returns its caller.
async fn authenticate_api_key(
    api: &PrivateApi,
    headers: &HeaderMap,
) -> Result<ApiCaller, ApiKeyError> {
    let token = bearer_token(headers).ok_or(ApiKeyError::Unauthorized)?;
    api.accounts.api_keys().verify(token, now_ms()).await
}

/// Calls the handler for `operation`.
async fn dispatch_operation(
    api: &Arc<PrivateApi>,
    operation: Operation,
    params: PathParams,
    query: &Query,
    id: Option<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    // Emits are checked one by one, so that a batch has a result for each.
    if operation.is_cluster_call() && !operation.is_non_streaming_emit() {
        availability::check(&api.node)?;
    }
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    let response = match operation {
        Operation::Health | Operation::HealthReady | Operation::HealthLive => {
            let probe = match operation {
                Operation::HealthLive => health::HealthCheckKind::Liveness,
                _ => health::HealthCheckKind::Readiness,
            };
            return Ok(health::respond_to_probe(&api.node, probe).map(http_body_util::Either::Left));
        }
        Operation::Metrics => {
            return Ok(status::get_metrics(api)
                .await
                .into_response_with_content_type(prometheus::CONTENT_TYPE));
        }
        Operation::HealthDetailed => status::get_detailed_health(api).await,
        Operation::Description => Ok(JsonResponse::ok(&openapi::build_document())),
        Operation::Overview => overview::get_overview(api).await,
        Operation::Executors => traders::list_status_reports(api),
        Operation::Report => traders::handle_trader_status_report(api, param(0), &body),
        Operation::Flatten => traders::handle_close_positions_request(api, param(0), &body),
        Operation::Cluster => cluster::get_cluster_status(api).await,
        Operation::Slots => slots::get_history_slot_status(api).await,
        Operation::Forget => slots::remove_cluster_member(api, param(0)).await,
        Operation::EmitStream | Operation::Backup | Operation::Link => {
            unreachable!("streaming routes are handled earlier")
        }
        Operation::AdminLogin
        | Operation::AdminLogout
        | Operation::AdminSession
        | Operation::Tail
        | Operation::RenewAdminSession => {
            unreachable!("admin session routes are handled earlier")
        }
        Operation::Emit
        | Operation::EmitBatch
        | Operation::Portfolio
        | Operation::TradeExecuted
        | Operation::TradeFailed
        | Operation::Notice
        | Operation::Quote
        | Operation::UserQuote => dispatch_emit_request(api, operation, &params, id, &body).await,
        Operation::CreateSession => sessions::create(api, &body).await,
        Operation::Session => sessions::get(api, param(0)).await,
        Operation::DeleteSession => sessions::delete(api, param(0)).await,
        Operation::DeleteSessions => sessions::delete_user_sessions(api, param(0)).await,
        Operation::LogOutDevice => sessions::log_out_device(api, param(0), param(1)).await,
        Operation::Rooms => inspect::list_rooms(api, query).await,
        Operation::OccupiedRooms => inspect::list_occupied_rooms(api, param(0), query).await,
        Operation::Room => inspect::list_room_sockets(api, param(0), query).await,
        Operation::Presence => inspect::list_room_users(api, param(0), query).await,
        Operation::History => history::get_room_history(api, param(0), query).await,
        Operation::DeleteHistory => history::delete_room_history(api, param(0), query, &body).await,
        Operation::Join => socket_actions::join_room(api, param(0), &body).await,
        Operation::Leave => socket_actions::leave_room(api, param(0), &body).await,
        Operation::Sockets => inspect::list_sockets(api, query).await,
        Operation::Socket => inspect::get_socket(api, param(0)).await,
        Operation::DisconnectSocket => {
            socket_actions::disconnect_socket(api, param(0), &body).await
        }
        Operation::User => inspect::get_user(api, param(0), query).await,
        Operation::DisconnectUser => socket_actions::disconnect_user(api, param(0), &body).await,
    };
    response.map(JsonResponse::into_http_response)
}

/// Handles an emit route whose body has been read in full.
async fn dispatch_emit_request(
    api: &Arc<PrivateApi>,
    operation: Operation,
    params: &PathParams,
    id: Option<String>,
    body: &[u8],
) -> emit::ApiResult {
    let id = id
        .map(|id| validate_idempotency_key(IDEMPOTENCY_KEY_HEADER, id))
        .transpose()
        .inspect_err(ApiError::report_malformed_emit)?;
    match operation {
        Operation::Emit => emit::handle_single_emit(api, id, body).await,
        Operation::EmitBatch => emit::handle_emit_batch(api, id.as_deref(), body).await,
        _ => trading_routes::handle_request(api, operation, params, id, body).await,
    }
}

/// Returns the error for a request that has no route here, if it is a client's.
fn wrong_port_error(head: &Parts) -> Option<ApiError> {
    let is_engine_io = head.uri.query().is_some_and(|it| it.contains("EIO="));
    (is_engine_io || matches!(head.uri.path(), "/events" | "/auth/login")).then(|| {
        log_rejection(Cause::ClientAtPrivatePort, || {
            redact_path(head.uri.path()).to_string()
        });
        ApiError::not_found(
            "this port is for the HTTP API; clients connect to listen.public, by default port 8080",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bearer_token() {
        for (header, token) in [
            ("Bearer tk_a_b", Some("tk_a_b")),
            ("bearer  tk", Some("tk")),
            ("Basic dTpw", None),
            ("Bearer", None),
            ("tk_a_b", None),
        ] {
            assert_eq!(parse_bearer_token(header), token);
        }
    }
}
