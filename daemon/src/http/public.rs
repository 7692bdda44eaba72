//! Routing on the public listener: Socket.IO, health checks, and the application's routes.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use tidings_common::rejection_log::{self, Cause};
use tidings_dataplane::{handler::BoxFuture, linked_servers::SERVER_ID_HEADER};
use tokio::sync::oneshot;

use super::{
    bodies::ErrorBody,
    client_ip, engine,
    health::HealthCheckKind,
    origin::{OriginAccess, OriginVerdict, RejectedOrigin},
    public_body::PublicBody,
    public_state::{PublicConnectionContext, PublicListenerState},
    serve::RemoteEndpoint,
    sse::{self, AcceptedStream},
    upgrade::{UpgradeTarget, is_websocket_upgrade},
};
use crate::{
    json::to_json_text,
    node::{Node, NodePhase},
};

/// Maximum body size for the application's routes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// Time allowed for the body of a request to the application's routes to arrive.
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The client behind a request, taking trusted proxies into account.
#[derive(Clone, Copy, Debug)]
pub struct ClientInfo {
    /// The client's address.
    pub ip: IpAddr,
    /// Whether the client used TLS.
    pub is_tls: bool,
    /// Whether the request stands for a WebTransport session.
    pub is_quic: bool,
    /// The access that the request's origin grants.
    pub origin_access: OriginAccess,
}

/// A request to one of the application's routes, with its body already read.
#[derive(Debug)]
pub struct PublicRequest {
    /// HTTP method.
    pub method: Method,
    /// URL path, without the query.
    pub path: String,
    /// Request headers.
    pub headers: HeaderMap,
    /// Request body.
    pub body: Bytes,
    /// The client that sent the request.
    pub client: ClientInfo,
}

/// Routes that the application adds to the public listener. They run on the control plane.
pub trait AppRoutes: Send + Sync + 'static {
    /// Returns whether the application serves `path`.
    fn has_path(&self, path: &str) -> bool;

    /// Handles a request to a path for which `has_path` returns `true`.
    fn handle_request(
        &self,
        node: Arc<Node>,
        request: PublicRequest,
    ) -> BoxFuture<Response<Full<Bytes>>>;
}

/// Handles a request on the public listener.
pub(crate) async fn handle_request(
    ctx: &PublicConnectionContext,
    peer: RemoteEndpoint,
    request: Request<Incoming>,
) -> Response<PublicBody> {
    let (state, headers) = (&ctx.listener_state, request.headers());
    wait_for_linking_server(state, &request).await;
    let engine = match route_for_path(state, request.uri().path()) {
        Route::Health(probe) => {
            return super::health::respond_to_probe(&state.node, probe).map(PublicBody::Full);
        }
        Route::NodeStarting => {
            rejection_log::log_rejection(Cause::NotServing, || {
                resolve_client_info(state, peer, headers).ip.to_string()
            });
            let message = "this node has not joined its cluster yet";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
                .map(PublicBody::Full);
        }
        Route::NotFound => {
            log_wrong_path(state, peer, &request);
            if request.uri().path().starts_with("/api/v1/") {
                return wrong_port_response(headers).map(PublicBody::Full);
            }
            return not_found_response().map(PublicBody::Full);
        }
        Route::EngineIo { is_raw_engine_io } => Some(is_raw_engine_io),
        Route::Application => None,
    };
    let (client, verdict) = check_origin(state, peer, headers);
    if !verdict.is_allowed() {
        return match engine {
            Some(_) => engine::forbidden_response(&request),
            None => forbidden_origin_response(),
        }
        .map(PublicBody::Full);
    }
    if request.method() == Method::OPTIONS && !verdict.is_forwarded() {
        return preflight_response(&verdict, headers).map(PublicBody::Full);
    }
    let mut reply = match engine {
        Some(raw) => engine::handle_request(ctx, &client, raw, request).await,
        None => serve_app_route(ctx, client, request)
            .await
            .map(PublicBody::Full),
    };
    verdict.add_cors_headers(reply.headers_mut());
    reply
}

pub(super) fn is_health_check<B>(state: &PublicListenerState, request: &Request<B>) -> bool {
    matches!(
        route_for_path(state, request.uri().path()),
        Route::Health(_)
    )
}

/// Returns whether a request is for Server-Sent Events. Every other route takes precedence, as does
/// the client of a server that has not linked yet.
pub(super) fn is_sse_request<B>(state: &PublicListenerState, request: &Request<B>) -> bool {
    let (path, endpoint) = (request.uri().path(), state.settings.sse_path.as_deref());
    let mut fields = request.uri().query().unwrap_or_default().split('&');
    endpoint.is_some_and(|it| it.trim_end_matches('/') == path.trim_end_matches('/'))
        && matches!(
            route_for_path(state, path),
            Route::NotFound | Route::NodeStarting
        )
        && !fields.any(|it| it.starts_with("EIO="))
}

/// Handles a request for Server-Sent Events. With a stream, the response is only its head.
pub(super) async fn handle_sse_request(
    ctx: &PublicConnectionContext,
    peer: RemoteEndpoint,
    request: Request<Incoming>,
) -> (Response<Full<Bytes>>, Option<Box<AcceptedStream>>) {
    let (client, verdict) = check_origin(&ctx.listener_state, peer, request.headers());
    if !verdict.is_allowed() {
        return (forbidden_origin_response(), None);
    }
    if request.method() == Method::OPTIONS {
        return (preflight_response(&verdict, request.headers()), None);
    }
    let (mut response, stream) = sse::handle_request(ctx, &client, request).await;
    verdict.add_cors_headers(response.headers_mut());
    (response, stream)
}

fn forbidden_origin_response() -> Response<Full<Bytes>> {
    error_response(
        StatusCode::FORBIDDEN,
        "forbidden",
        "this origin is not allowed",
    )
}

fn preflight_response(verdict: &OriginVerdict, headers: &HeaderMap) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    verdict.add_preflight_headers(headers, response.headers_mut());
    response
}

/// Handles a WebSocket handshake from the fast path. Returns the response and, unless it is a
/// rejection, what to attach the WebSocket to. Returns `None` if the path is not an Engine.IO
/// endpoint.
pub(crate) async fn handle_websocket_handshake(
    ctx: &PublicConnectionContext,
    peer: RemoteEndpoint,
    request: &Request<()>,
) -> Option<(Response<Full<Bytes>>, Option<UpgradeTarget>)> {
    let (state, headers) = (&ctx.listener_state, request.headers());
    let Route::EngineIo { is_raw_engine_io } = route_for_path(state, request.uri().path()) else {
        return None;
    };
    wait_for_linking_server(state, request).await;
    let (client, verdict) = check_origin(state, peer, headers);
    if !verdict.is_allowed() {
        return Some((engine::forbidden_response(request), None));
    }
    let (mut response, purpose) =
        engine::handle_websocket_request(ctx, &client, is_raw_engine_io, request).await;
    verdict.add_cors_headers(response.headers_mut());
    Some((response, purpose))
}

/// Delays a handshake if its server may be just linking. The route, the admission check and the
/// options all depend on that server.
async fn wait_for_linking_server<B>(state: &PublicListenerState, request: &Request<B>) {
    let servers = &state.node.linked_servers;
    if servers.is_any_server_linking()
        && state.node.client_handler.has_linked_namespaces()
        && engine::is_handshake(request)
    {
        let server_id = request.headers().get(SERVER_ID_HEADER);
        let server_id = server_id.and_then(|id| id.to_str().ok());
        // Boxed because this future is large and rarely needed.
        Box::pin(servers.wait_for_linking_server(server_id, request.uri().path())).await;
    }
}

/// The handler that a path belongs to.
enum Route {
    Health(HealthCheckKind),
    /// Any path other than a health check, while the node is starting.
    NodeStarting,
    /// The Socket.IO endpoint, or the raw Engine.IO one.
    EngineIo {
        is_raw_engine_io: bool,
    },
    /// One of the application's routes.
    Application,
    NotFound,
}

fn route_for_path(state: &PublicListenerState, path: &str) -> Route {
    let settings = &state.settings;
    let raw = settings.raw_engine_io_path.as_deref();
    let is_raw_engine_io = raw.is_some_and(|raw| matches_endpoint(path, raw));
    if path == "/health" || path == "/health/ready" {
        Route::Health(HealthCheckKind::Readiness)
    } else if path == "/health/live" {
        Route::Health(HealthCheckKind::Liveness)
    } else if state.node.phase() == NodePhase::Starting {
        Route::NodeStarting
    } else if is_raw_engine_io || matches_endpoint(path, &settings.socket_io_path) {
        Route::EngineIo { is_raw_engine_io }
    } else if state.app_routes.has_path(path) {
        Route::Application
    } else if state.node.local_node.linked_servers.is_known_url_path(path) {
        Route::EngineIo {
            is_raw_engine_io: false,
        }
    } else {
        Route::NotFound
    }
}

/// Determines the client and checks its origin. Logs a rejection.
fn check_origin(
    state: &PublicListenerState,
    peer: RemoteEndpoint,
    headers: &HeaderMap,
) -> (ClientInfo, OriginVerdict) {
    let mut client = resolve_client_info(state, peer, headers);
    let access = state.access_policy.load();
    let verdict = access.origin_policy.check(headers, client.is_tls);
    if !verdict.is_allowed() {
        log_rejected_origin(&client, headers);
    }
    client.origin_access = verdict.access();
    (client, verdict)
}

fn resolve_client_info(
    state: &PublicListenerState,
    peer: RemoteEndpoint,
    headers: &HeaderMap,
) -> ClientInfo {
    let ip = peer.address.ip().to_canonical();
    let direct = ClientInfo {
        ip,
        is_tls: peer.is_tls,
        is_quic: peer.is_quic,
        origin_access: OriginAccess::Full,
    };
    if !peer.allows_forwarding_headers {
        return direct;
    }
    let access = state.access_policy.load();
    let trust = &access.trusted_proxies;
    let client_ip_result = trust.client_ip(ip, headers);
    if client_ip_result.is_err() {
        rejection_log::log_rejection(Cause::ConflictingClientIp, || {
            format!(
                "{ip} sent {}",
                client_ip::describe_forwarding_headers(headers)
            )
        });
    }
    ClientInfo {
        ip: client_ip_result.unwrap_or(ip),
        is_tls: trust.client_used_tls(ip, headers).unwrap_or(peer.is_tls),
        ..direct
    }
}

/// Logs a client that requested the wrong path.
fn log_wrong_path<B>(state: &PublicListenerState, peer: RemoteEndpoint, request: &Request<B>) {
    let uri = request.uri();
    let headers = request.headers();
    let is_engine_io = uri.query().is_some_and(|query| query.contains("EIO="));
    let cause = match headers.get(ACCEPT) {
        _ if is_engine_io || is_websocket_upgrade(headers) => Cause::Path,
        Some(accepted) if accepted == "text/event-stream" => Cause::StreamPath,
        _ => return,
    };
    rejection_log::log_rejection(cause, || {
        let ip = resolve_client_info(state, peer, headers).ip;
        format!("{} from {ip}", rejection_log::redact_path(uri.path()))
    });
}

/// Logs a rejected origin, since the browser gives the page no details.
fn log_rejected_origin(client: &ClientInfo, headers: &HeaderMap) {
    let origin = RejectedOrigin::from_headers(headers, client.is_tls);
    let cause = match origin.differs_only_by_scheme {
        true => Cause::Scheme,
        false => Cause::Origin,
    };
    rejection_log::log_rejection(cause, || format!("{origin}, from {}", client.ip));
}

/// Reads the body, and runs the application's route on the control plane.
async fn serve_app_route(
    ctx: &PublicConnectionContext,
    client: ClientInfo,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let node = ctx.listener_state.node.clone();
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let headers = request.headers().clone();
    let Ok((body, _permit)) =
        engine::read_body(ctx, request, MAX_BODY_BYTES, BODY_READ_TIMEOUT).await
    else {
        rejection_log::log_rejection(Cause::PayloadTooLarge, || client.ip.to_string());
        return error_response(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too_large",
            "the body has over 64 KiB",
        );
    };
    let request = PublicRequest {
        method,
        path,
        headers,
        body,
        client,
    };
    let (reply_tx, reply_rx) = oneshot::channel();
    let routes = ctx.listener_state.app_routes.clone();
    let work = {
        let node = node.clone();
        async move {
            let _ = reply_tx.send(routes.handle_request(node, request).await);
        }
    };
    let overloaded = || {
        rejection_log::log_rejection(Cause::Unavailable, || client.ip.to_string());
        error_response(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "overloaded")
    };
    if node.control_plane_job_tx.try_send(Box::pin(work)).is_err() {
        return overloaded();
    }
    reply_rx.await.unwrap_or_else(|_| overloaded())
}

/// Returns whether `path` equals `endpoint`, with or without its trailing slash.
fn matches_endpoint(path: &str, endpoint: &str) -> bool {
    path == endpoint || path == endpoint.trim_end_matches('/')
}

/// Builds an uncacheable JSON response.
pub(crate) fn json_response(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Builds an error response in the format of the HTTP API.
pub(crate) fn error_response(
    status: StatusCode,
    code: &str,
    message: &str,
) -> Response<Full<Bytes>> {
    json_response(status, to_json_text(&ErrorBody::new(code, message)))
}

/// Builds a 405 response with an `Allow` header.
pub(super) fn method_not_allowed_response(
    allow: &'static str,
    message: &str,
) -> Response<Full<Bytes>> {
    let mut response = error_response(
        StatusCode::METHOD_NOT_ALLOWED,
        "method_not_allowed",
        message,
    );
    let headers = response.headers_mut();
    headers.insert(ALLOW, HeaderValue::from_static(allow));
    response
}

/// By this exact text, released libraries tell a wrong address from a session that has already ended.
const UNKNOWN_PATH_MESSAGE: &str = "there is nothing at this path";

/// Builds the 404 response for a request to the HTTP API, and logs one that is likely a backend's.
fn wrong_port_response(headers: &HeaderMap) -> Response<Full<Bytes>> {
    if headers.contains_key(hyper::header::AUTHORIZATION) {
        rejection_log::log_rejection(Cause::BackendAtPublicPort, || {
            "a path under /api/v1/".to_owned()
        });
    }
    let hint = "this port is for clients; the HTTP API is at listen.private, by default port 8081";
    let error =
        serde_json::json!({"code": "not_found", "message": UNKNOWN_PATH_MESSAGE, "hint": hint});
    json_response(
        StatusCode::NOT_FOUND,
        serde_json::json!({ "error": error }).to_string(),
    )
}

/// Builds a 404 response.
pub(crate) fn not_found_response() -> Response<Full<Bytes>> {
    error_response(StatusCode::NOT_FOUND, "not_found", UNKNOWN_PATH_MESSAGE)
}
