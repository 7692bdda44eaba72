//! The private listener, which serves the HTTP API, health checks and metrics to backends and
//! operators, and the admin socket, through which the command line reaches a running daemon.
//!
//! | module | purpose |
//! |---|---|
//! | `routes` | the route table, declared in `routes.json` |
//! | `openapi` | PURE: the OpenAPI document generated from it |
//! | `fields`, `query` | PURE: parsing of JSON bodies and query strings |
//! | `emit_command` | PURE: parsing of an emit's JSON |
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
//! | `fast_path` | fast path for small emits, bypassing hyper |
//! | `authorize`, `login` | authorization by API key or admin session; admin login |
//! | `admin_page` | static files of the admin page |
//! | `overview` | data for the admin page's dashboard |
//! | `status`, `certificate` | detailed health and metrics; those of TLS |
//! | `metrics` | PURE: tables of metric definitions |
//! | `reload` | reloading the settings |
//! | `cluster`, `slots`, `history` | cluster status; history slots; a room's stored events |
//! | `detached` | finishing work after its caller disconnects |
//! | `response`, `error` | response and error types |

mod admin_page;
mod authorize;
pub(in crate::http) mod backup;
mod body;
mod certificate;
pub(in crate::http) mod cluster;
mod detached;
mod emit;
mod emit_command;
mod error;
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
mod metrics;
mod mongo;
mod openapi;
mod overview;
mod query;
pub(crate) mod reload;
mod response;
mod routes;
mod sessions;
pub(in crate::http) mod slots;
mod socket_actions;
pub(in crate::http) mod status;
mod stream;
mod traders;
mod trading_routes;

use std::{collections::BTreeMap, panic::AssertUnwindSafe, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt;
use hyper::{HeaderMap, Request, body::Incoming, header::AUTHORIZATION, http::request::Parts};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{body_budget::BodyBudget, public_state::AccessPolicy};
use crate::{
    app::{
        accounts::Accounts,
        keys::{Caller, KeyError, Scope},
    },
    clock::now_ms,
    config::{Channel, Config},
    http::health,
    node::Node,
    prometheus,
    reloadable::Reloadable,
};
use authorize::{PeerInfo, Principal};
use detached::DetachOnDrop;
use emit_command::{IDEMPOTENCY_KEY_HEADER, validate_idempotency_key};
use error::ApiError;
use idempotency::IdempotencyCache;
use query::Query;
pub(super) use response::JsonResponse;
use response::Response;
use routes::{Operation, PathParams, Route};
use status::ApiMetrics;

/// Shared state of the private HTTP API.
pub(crate) struct Api {
    pub(super) node: Arc<Node>,
    pub(super) accounts: Accounts,
    /// Access policy of the public listener.
    access: Reloadable<AccessPolicy>,
    /// Configured channels, which determine the rooms of the trading routes.
    channels: Reloadable<BTreeMap<String, Channel>>,
    /// Data directory, used for backups.
    data_dir: PathBuf,
    /// Maximum size in bytes of a body, or of one line in a stream.
    body_limit: usize,
    /// Maximum size in bytes of a request head.
    header_limit: usize,
    /// Memory budget shared by all request bodies.
    body_budget: BodyBudget,
    /// Idempotency cache for emits.
    idempotency: IdempotencyCache,
    /// Request and emit counters.
    metrics: ApiMetrics,
    /// Latest status report of each trader.
    traders: traders::TraderRegistry,
    /// URL path of Socket.IO on the public listener.
    socket_io_path: String,
    /// First domain of the ACME certificate, if ACME is configured.
    acme_domain: Option<String>,
    /// Channel to the task that reloads the settings.
    reload: Option<mpsc::Sender<reload::ReloadRequest>>,
}

impl Api {
    /// Creates the API for a node.
    pub(crate) fn new(
        node: Arc<Node>,
        accounts: Accounts,
        channels: Reloadable<BTreeMap<String, Channel>>,
        access: Reloadable<AccessPolicy>,
        config: &Config,
    ) -> Self {
        Self {
            node,
            accounts,
            access,
            channels,
            data_dir: config.node.data_dir.clone(),
            body_limit: config.limits.api_body,
            header_limit: config.limits.header,
            body_budget: BodyBudget::new(config.limits.api_body),
            idempotency: IdempotencyCache::default(),
            metrics: ApiMetrics::default(),
            traders: traders::TraderRegistry::default(),
            socket_io_path: config.listen.path.clone(),
            acme_domain: config.acme.domains.first().cloned(),
            reload: None,
        }
    }
}

/// Handles one request on the private listener.
async fn serve_request(
    api: Arc<Api>,
    request: Request<Incoming>,
    peer: PeerInfo,
    shutdown: CancellationToken,
) -> Response {
    let (head, mut body) = request.into_parts();
    if let Some(file) = admin_page::serve_asset(&head) {
        return file;
    }
    let has_no_key = !head.headers.contains_key(AUTHORIZATION);
    let result = match admit(&api, &head, peer).await {
        Ok(admitted) => handle(api.clone(), admitted, head, body, shutdown).await,
        Err(error) => {
            body::discard(&head.headers, &mut body).await;
            Err(error)
        }
    };
    let mut response = result.unwrap_or_else(|error| error.http_response());
    if has_no_key && response.status() == hyper::StatusCode::UNAUTHORIZED {
        link::add_key_file_header(&api, peer, response.headers_mut());
    }
    api.metrics.record_response(response.status());
    response
}

/// A request that has been routed and authorized.
struct ApiRequest {
    route: &'static Route,
    params: PathParams,
    query: Query,
    principal: Principal,
    peer: PeerInfo,
}

/// Checks the size of the request head, finds the route, and authorizes the caller.
async fn admit(api: &Api, head: &Parts, peer: PeerInfo) -> Result<ApiRequest, ApiError> {
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 4);
    let target = head.uri.path_and_query().map_or(0, |it| it.as_str().len());
    if target + headers.sum::<usize>() > api.header_limit {
        return Err(ApiError::header_too_large(api.header_limit));
    }
    let (route, params) = routes::find(head.method.as_str(), head.uri.path())?;
    if route.operation.is_login() {
        authorize::require_same_origin(head)?;
    }
    let principal = authorize::authorize_request(api, route, head, peer).await?;
    Ok(ApiRequest {
        route,
        params,
        query: route.query(head.uri.query())?,
        principal,
        peer,
    })
}

async fn handle(
    api: Arc<Api>,
    admitted: ApiRequest,
    head: Parts,
    body: Incoming,
    shutdown: CancellationToken,
) -> Result<Response, ApiError> {
    let ApiRequest {
        route,
        params,
        query,
        principal,
        peer,
    } = admitted;
    if route.operation == Operation::Link {
        return link::accept_link(api, head, shutdown);
    }
    let id = head.headers.get(IDEMPOTENCY_KEY_HEADER);
    let id = id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    if route.operation == Operation::EmitStream {
        let id = id
            .map(|id| validate_idempotency_key(IDEMPOTENCY_KEY_HEADER, id))
            .transpose()?;
        let body = body::open_stream(&head.headers, body).await?;
        let (out, lines) = mpsc::channel(stream::MAX_BUFFERED_CHUNKS);
        tokio::spawn(stream::run(api, head.headers, id, body, out, shutdown));
        return Ok(response::ndjson_stream(lines));
    }
    let limit = match route.operation.is_login() {
        true => login::MAX_BODY_BYTES.min(api.body_limit),
        false => api.body_limit,
    };
    let (body, permit) = body::read(&api.body_budget, &head.headers, body, limit).await?;
    if route.operation.is_login() {
        return login::reply(&api, route.operation, &head, peer, &body).await;
    }
    if route.operation == Operation::Backup {
        return backup::respond(&api).await;
    }
    let work = async move {
        let target = params.first().cloned();
        let result = dispatch(&api, route.operation, params, &query, id, body).await;
        drop(permit);
        authorize::log_admin_action(&principal, peer, route, target.as_deref(), &result);
        result
    };
    // A panic fails only this request, not the connection.
    let work = DetachOnDrop::new(AssertUnwindSafe(work).catch_unwind());
    work.await.unwrap_or_else(|_| Err(ApiError::internal()))
}

/// Checks that the request's API key has `scope`.
async fn authorize(api: &Api, scope: Scope, headers: &HeaderMap) -> Result<(), ApiError> {
    Ok(authenticate(api, headers).await?.require(scope)?)
}

/// Verifies the request's API key and returns its caller.
async fn authenticate(api: &Api, headers: &HeaderMap) -> Result<Caller, KeyError> {
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|header| header.to_str().ok());
    let token = header.and_then(bearer).ok_or(KeyError::Unauthorized)?;
    api.accounts.keys().verify(token, now_ms()).await
}

/// Extracts the token from `Bearer TOKEN` (RFC 6750). The scheme is case-insensitive.
fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Calls the handler for `operation`.
async fn dispatch(
    api: &Arc<Api>,
    operation: Operation,
    params: PathParams,
    query: &Query,
    id: Option<String>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    let response = match operation {
        Operation::Health | Operation::HealthReady | Operation::HealthLive => {
            let probe = match operation {
                Operation::HealthLive => health::Probe::Liveness,
                _ => health::Probe::Readiness,
            };
            return Ok(health::respond(&api.node, probe).map(http_body_util::Either::Left));
        }
        Operation::Metrics => {
            return Ok(status::get_metrics(api)
                .await
                .http_response_as(prometheus::CONTENT_TYPE));
        }
        Operation::HealthDetailed => status::get_detailed(api).await,
        Operation::Description => Ok(JsonResponse::ok(&openapi::document())),
        Operation::Overview => overview::get(api).await,
        Operation::Executors => traders::list(api),
        Operation::Report => traders::report(api, param(0), &body),
        Operation::Flatten => traders::post_flatten(api, param(0), &body),
        Operation::Cluster => cluster::get(api).await,
        Operation::Slots => slots::get(api).await,
        Operation::Forget => slots::forget_node(api, param(0)).await,
        Operation::EmitStream | Operation::Backup | Operation::Link => {
            unreachable!("streaming routes are handled earlier")
        }
        Operation::AdminLogin
        | Operation::AdminLogout
        | Operation::AdminSession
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
        | Operation::UserQuote => dispatch_emit(api, operation, &params, id, &body).await,
        Operation::CreateSession => sessions::create(api, &body).await,
        Operation::Session => sessions::get(api, param(0)).await,
        Operation::DeleteSession => sessions::delete(api, param(0)).await,
        Operation::DeleteSessions => sessions::delete_all(api, param(0)).await,
        Operation::Rooms => inspect::rooms(api, query).await,
        Operation::Room => inspect::room(api, param(0), query).await,
        Operation::Presence => inspect::presence(api, param(0), query).await,
        Operation::History => history::get(api, param(0), query).await,
        Operation::Join => socket_actions::join(api, param(0), &body).await,
        Operation::Leave => socket_actions::leave(api, param(0), &body).await,
        Operation::Sockets => inspect::sockets(api, query).await,
        Operation::Socket => inspect::socket(api, param(0)).await,
        Operation::DisconnectSocket => {
            socket_actions::disconnect_socket(api, param(0), &body).await
        }
        Operation::User => inspect::user(api, param(0), query).await,
        Operation::DisconnectUser => socket_actions::disconnect_user(api, param(0), &body).await,
    };
    response.map(JsonResponse::http_response)
}

/// Handles an emit route whose body has been read in full.
async fn dispatch_emit(
    api: &Arc<Api>,
    operation: Operation,
    params: &PathParams,
    id: Option<String>,
    body: &[u8],
) -> emit::ApiResult {
    let id = id
        .map(|id| validate_idempotency_key(IDEMPOTENCY_KEY_HEADER, id))
        .transpose()?;
    match operation {
        Operation::Emit => emit::emit_one(api, id, body).await,
        Operation::EmitBatch => emit::emit_batch(api, id.as_deref(), body).await,
        _ => trading_routes::handle(api, operation, params, id, body).await,
    }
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
            assert_eq!(bearer(header), token);
        }
    }
}
