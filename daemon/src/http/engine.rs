//! The Engine.IO HTTP endpoint: handshakes, polls, posts and upgrades. Response bodies and the
//! order of checks match Engine.IO 4; see `docs/WEBSOCKET_API.md`.

mod rejections;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{Full, LengthLimitError};
use hyper::{
    HeaderMap, Method, Request, Response,
    body::{Body as _, Incoming},
    header::{
        ACCEPT, ACCEPT_LANGUAGE, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue,
        SEC_WEBSOCKET_EXTENSIONS, SET_COOKIE, USER_AGENT,
    },
};
use tidings_common::{
    clock::now_ms,
    cookies,
    rejection_log::{self, Cause, log_rejection},
};
use tidings_dataplane::{
    compression::{CompressionSettings, compress_poll_body},
    connection_options::TransportOptions,
    handler::Handshake,
    ids::{ConnectionLocation, NodeBootHash},
    limits::LimitKind,
    linked_servers::message::ConnectionInfo,
    shard::{connections::HandshakeLimitStatus, polling},
};
use tidings_protocol::{
    client_library::{ClientLibrary, HandshakeSignature, Retry},
    poll_response::{PollResponse, PostResponse, Rejection},
    reason::Transport,
    request_stamp::RequestStamp,
};
use tokio::sync::oneshot;

use self::rejections::{RejectableRequest, rejection_response};
use super::{
    admission::{self, AdmissionError, AdmissionHeaders},
    body_budget::{BodyMemoryPermit, BudgetExhausted},
    client_options,
    negotiation::{self, DeflateOffer},
    origin::{self, OriginAccess},
    public::ClientInfo,
    public_body::PublicBody,
    public_state::PublicConnectionContext,
    upgrade::{self, UpgradeTarget},
};

const POLL_CONTENT_TYPE: &str = "text/plain; charset=UTF-8";

/// Engine.IO parameters from the query string.
#[derive(Debug, Default)]
struct EngineIoQuery {
    protocol_version: Option<String>,
    transport: Option<String>,
    sid: Option<String>,
    /// The `t` parameter, if it identifies the request.
    stamp: Option<RequestStamp>,
    /// Whether there is a `t` parameter of any form.
    has_timestamp: bool,
    wants_base64: bool,
    wants_state_recovery: bool,
    /// Result of the linked server's admission check, for a handshake.
    admission_headers: AdmissionHeaders,
}

impl EngineIoQuery {
    fn parse(query: Option<&str>) -> Self {
        let mut parsed = Self {
            wants_state_recovery: true,
            ..Self::default()
        };
        for pair in query.unwrap_or_default().split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
            match name {
                "EIO" => parsed.protocol_version = Some(value.into_owned()),
                "transport" => parsed.transport = Some(value.into_owned()),
                // As in Engine.IO, an empty one means none.
                "sid" if !value.is_empty() => parsed.sid = Some(value.into_owned()),
                "t" => {
                    parsed.has_timestamp = true;
                    parsed.stamp = RequestStamp::parse(&value, now_ms());
                }
                "b64" => parsed.wants_base64 = true,
                "recovery" => parsed.wants_state_recovery = value != "0",
                _ => {}
            }
        }
        parsed
    }
}

/// Returns whether a request would open a new Engine.IO connection.
pub(super) fn is_handshake<B>(request: &Request<B>) -> bool {
    let query = EngineIoQuery::parse(request.uri().query());
    query.transport.is_some() && query.sid.is_none()
}

/// Handles a request to an Engine.IO path.
pub(crate) async fn handle_request(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    raw: bool,
    request: Request<Incoming>,
) -> Response<PublicBody> {
    let upgrade = upgrade::is_websocket_upgrade(request.headers());
    let rejectable = RejectableRequest {
        node: &ctx.listener_state.node,
        client,
        uri: &request.uri().clone(),
        is_upgrade: upgrade,
    };
    let query = match parse_query_and_check_admission(ctx, client, &request).await {
        Ok(query) => query,
        Err(error) => return error.into_response(&rejectable).map(PublicBody::Full),
    };
    match dispatch_request(ctx, client, raw, upgrade, query, request).await {
        Ok(reply) => reply,
        Err(rejection) => rejectable.reject(rejection).map(PublicBody::Full),
    }
}

/// Parses the query and, for a handshake, asks the linked server to admit the client.
async fn parse_query_and_check_admission<B>(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    request: &Request<B>,
) -> Result<EngineIoQuery, AdmissionError> {
    let mut query = EngineIoQuery::parse(request.uri().query());
    if query.sid.is_none()
        && ctx
            .listener_state
            .node
            .local_node
            .linked_servers
            .any_requires_connect_verdict()
    {
        let transport =
            parse_enabled_transport(ctx, client, &query).map_err(AdmissionError::RejectedByNode)?;
        let handshake = Arc::new(build_handshake(ctx, client, &query, request));
        let opened = ConnectionInfo {
            sid: None,
            handshake,
            transport,
        };
        query.admission_headers =
            Box::pin(admission::request_linked_server_approval(ctx, &opened)).await?;
    }
    Ok(query)
}

impl AdmissionError {
    fn into_response(self, request: &RejectableRequest<'_>) -> Response<Full<Bytes>> {
        match self {
            Self::RejectedByNode(rejection) => request.reject(rejection),
            Self::RejectedByLinkedServer(response) => response,
        }
    }
}

/// Handles a WebSocket request. Returns the response and, unless it is a rejection, what to attach
/// the WebSocket to.
pub(crate) async fn handle_websocket_request<B>(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    raw: bool,
    request: &Request<B>,
) -> (Response<Full<Bytes>>, Option<UpgradeTarget>) {
    let rejectable = RejectableRequest {
        node: &ctx.listener_state.node,
        client,
        uri: request.uri(),
        is_upgrade: true,
    };
    let query = match parse_query_and_check_admission(ctx, client, request).await {
        Ok(query) => query,
        Err(error) => return (error.into_response(&rejectable), None),
    };
    let result = async {
        let transport = parse_enabled_transport(ctx, client, &query)?;
        accept_websocket(ctx, client, raw, transport, query, request).await
    };
    match result.await {
        Ok((response, purpose)) => (response, Some(purpose)),
        Err(rejection) => (rejectable.reject(rejection), None),
    }
}

/// Returns the response for a request from a disallowed origin.
pub(crate) fn forbidden_response<B>(request: &Request<B>) -> Response<Full<Bytes>> {
    rejection_response(
        Rejection::ForbiddenOrigin,
        upgrade::is_websocket_upgrade(request.headers()),
    )
}

async fn dispatch_request(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    raw: bool,
    upgrade: bool,
    query: EngineIoQuery,
    request: Request<Incoming>,
) -> Result<Response<PublicBody>, Rejection> {
    let transport = parse_enabled_transport(ctx, client, &query)?;
    if upgrade {
        let (response, purpose) =
            accept_websocket(ctx, client, raw, transport, query, &request).await?;
        upgrade::spawn_websocket_upgrade(ctx.shard.clone(), request, purpose);
        return Ok(response.map(PublicBody::Full));
    }
    if let Some(sid) = query.sid {
        return serve_existing_connection(ctx, transport, sid, query.stamp, request).await;
    }
    validate_handshake(&query, transport, Transport::Polling, &request)?;
    let handshake = Arc::new(build_handshake(ctx, client, &query, &request));
    let options = client_options::for_handshake(ctx, &handshake);
    check_transport_allowed(&options.transport, transport)?;
    let rate_limit_class = check_connection_limits(ctx, client, handshake.library)?;
    let (reply_tx, response) = oneshot::channel();
    let cookie = {
        let mut state = ctx.shard.state.borrow_mut();
        let key = state.open_connection(
            Transport::Polling,
            raw,
            handshake,
            options.clone(),
            rate_limit_class,
            None,
        );
        // The handshake counts, so that the first poll, with the reply to CONNECT, is protected.
        state.register_long_poll(key, query.stamp, reply_tx);
        let cookie = options
            .sid_cookie
            .as_ref()
            .zip(state.connections().sid_of(key));
        cookie.and_then(|(cookie, sid)| HeaderValue::try_from(cookie.header_value(sid)).ok())
    };
    let response = response.await;
    let mut response =
        poll_response_to_http(response.unwrap_or(PollResponse::Rejected(Rejection::UnknownSid)))?;
    // Engine.IO sets the cookie only here, not in a WebSocket handshake.
    response
        .headers_mut()
        .extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    query
        .admission_headers
        .add_response_headers(response.headers_mut());
    Ok(response)
}

/// Returns the requested transport, or an error if it is unknown or disabled.
fn parse_enabled_transport(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    query: &EngineIoQuery,
) -> Result<Transport, Rejection> {
    let offered_transport = ctx.listener_state.settings.transports;
    match query.transport.as_deref() {
        Some("polling") if offered_transport.polling => Ok(Transport::Polling),
        Some("websocket") if offered_transport.websocket => Ok(Transport::WebSocket),
        Some("webtransport") if offered_transport.websocket && client.is_quic => {
            Ok(Transport::WebTransport)
        }
        _ => Err(Rejection::UnknownTransport),
    }
}

/// Validates the method, transport and protocol version of a handshake. `actual_transport` is the
/// one that the request arrived on.
fn validate_handshake<B>(
    query: &EngineIoQuery,
    transport: Transport,
    actual_transport: Transport,
    request: &Request<B>,
) -> Result<(), Rejection> {
    if request.method() != Method::GET {
        return Err(Rejection::BadMethod);
    }
    if transport != actual_transport {
        return Err(Rejection::BadRequest);
    }
    if query.protocol_version.as_deref() != Some("4") {
        return Err(Rejection::UnsupportedVersion);
    }
    Ok(())
}

/// Rejects a transport that the client's linked server has not enabled.
fn check_transport_allowed(
    options: &TransportOptions,
    transport: Transport,
) -> Result<(), Rejection> {
    match options.allowed.contains(transport.name()) {
        true => Ok(()),
        false => Err(Rejection::UnknownTransport),
    }
}

/// Accepts a WebSocket, either for a new connection or as the upgrade of a polling one.
async fn accept_websocket<B>(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    is_raw_engine_io: bool,
    transport: Transport,
    query: EngineIoQuery,
    request: &Request<B>,
) -> Result<(Response<Full<Bytes>>, UpgradeTarget), Rejection> {
    let actual_transport = match client.is_quic {
        true => Transport::WebTransport,
        false => Transport::WebSocket,
    };
    let offer = || DeflateOffer::from_headers(request.headers());
    let accepted_deflate = |options: &TransportOptions| {
        let deflate = options.compression().per_message_deflate;
        deflate.filter(|_| offer().is_some())
    };
    let confirm_extension = |mut response: Response<Full<Bytes>>, target: UpgradeTarget| {
        if target.uses_deflate()
            && let Some(offer) = offer()
        {
            offer.accept(response.headers_mut());
        }
        (response, target)
    };
    if let Some(sid) = query.sid {
        let location = ctx.shard.data_plane.locate_connection(&sid)?;
        let options = client_options::for_existing_connection(ctx, location, &sid).await;
        check_transport_allowed(&options, transport)?;
        if transport != actual_transport {
            return Err(Rejection::BadRequest);
        }
        let response =
            upgrade::build_handshake_response(request.headers()).ok_or(Rejection::BadRequest)?;
        let purpose = match location {
            ConnectionLocation::Local(_) => UpgradeTarget::LocalPollingConnection {
                sid,
                transport,
                per_message_deflate: accepted_deflate(&options),
            },
            // Boxed because this future is large and rarely needed.
            ConnectionLocation::Remote(boot) => {
                Box::pin(open_tunnel_to_owner_node(
                    ctx,
                    boot,
                    &sid,
                    transport,
                    offer().is_some(),
                ))
                .await?
            }
        };
        return Ok(confirm_extension(response, purpose));
    }
    validate_handshake(&query, transport, actual_transport, request)?;
    let handshake = Arc::new(build_handshake(ctx, client, &query, request));
    let options = client_options::for_handshake(ctx, &handshake);
    check_transport_allowed(&options.transport, transport)?;
    let mut response =
        upgrade::build_handshake_response(request.headers()).ok_or(Rejection::BadRequest)?;
    query
        .admission_headers
        .add_response_headers(response.headers_mut());
    let purpose = UpgradeTarget::NewConnection {
        transport,
        is_raw_engine_io,
        rate_limit_status: check_connection_limits(ctx, client, handshake.library)?,
        handshake,
        per_message_deflate: accepted_deflate(&options.transport),
        options,
    };
    Ok(confirm_extension(response, purpose))
}

/// Opens a tunnel that forwards a WebSocket to the cluster node that owns the connection `sid`.
async fn open_tunnel_to_owner_node(
    ctx: &PublicConnectionContext,
    boot: NodeBootHash,
    sid: &str,
    transport: Transport,
    offers_deflate: bool,
) -> Result<UpgradeTarget, Rejection> {
    let node = &ctx.listener_state.node;
    if node.is_draining() {
        // The client keeps polling, through another node.
        return Err(Rejection::ShuttingDown);
    }
    let tunnel = node
        .relay
        .client_proxy
        .open_tunnel(boot, sid, transport, offers_deflate)
        .await?;
    Ok(UpgradeTarget::TunnelToPeer(Box::new(tunnel)))
}

/// Handles a poll or POST for an existing connection, which may be on this shard, another shard or
/// another node.
async fn serve_existing_connection(
    ctx: &PublicConnectionContext,
    transport: Transport,
    sid: String,
    stamp: Option<RequestStamp>,
    request: Request<Incoming>,
) -> Result<Response<PublicBody>, Rejection> {
    let node = &ctx.listener_state.node;
    let location = node.locate_connection(&sid)?;
    let options = client_options::for_existing_connection(ctx, location, &sid).await;
    let sid: Arc<str> = sid.into();
    match *request.method() {
        _ if transport != Transport::Polling => Err(Rejection::BadRequest),
        Method::GET => {
            let response = match location {
                ConnectionLocation::Local(owner) if owner == ctx.shard.index => {
                    let (reply_tx, response) = oneshot::channel();
                    ctx.shard
                        .state
                        .borrow_mut()
                        .handle_long_poll(&sid, stamp, reply_tx);
                    node.wait_for_poll_response(owner, sid, response).await
                }
                ConnectionLocation::Local(owner) => {
                    node.route_long_poll_to_shard(owner, sid, stamp).await
                }
                ConnectionLocation::Remote(boot) => {
                    let proxied = node.relay.client_proxy.proxy_poll(boot, &sid, stamp);
                    let proxied = ctx.shard.run_until_cancelled_by_drain(proxied).await;
                    proxied.unwrap_or(PollResponse::Rejected(Rejection::ShuttingDown))
                }
            };
            compress_poll_response(response, options.compression(), request.headers()).await
        }
        Method::POST => {
            if location == ConnectionLocation::Local(ctx.shard.index)
                && !ctx.shard.state.borrow().connections().contains_sid(&sid)
            {
                return Err(Rejection::UnknownSid);
            }
            let body = read_body(
                ctx,
                request,
                options.max_payload_bytes,
                options.body_timeout,
            )
            .await;
            let (body, _permit) = body?;
            post_response_to_http(match location {
                ConnectionLocation::Local(owner) if owner == ctx.shard.index => {
                    let (reply_tx, response) = oneshot::channel();
                    let state = &ctx.shard.state;
                    state.borrow_mut().run_step_and_flush(|state| {
                        state.handle_post_request(&sid, stamp, body, reply_tx)
                    });
                    polling::wait_for_post_response(response).await
                }
                ConnectionLocation::Local(owner) => {
                    node.route_post_to_shard(owner, sid, stamp, body).await
                }
                ConnectionLocation::Remote(boot) => {
                    node.relay
                        .client_proxy
                        .proxy_post(boot, &sid, stamp, body)
                        .await
                }
            })
        }
        _ => Err(Rejection::BadRequest),
    }
}

/// Checks the node's phase, connection limit and memory for a new connection.
fn check_node_capacity(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
) -> Result<(), Rejection> {
    let node = &ctx.listener_state.node;
    if node.is_draining() {
        log_rejection(Cause::NotServing, || client.ip.to_string());
        return Err(Rejection::ShuttingDown);
    }
    let access = ctx.listener_state.access_policy.load();
    if !node.has_room_for_connection(access.max_connections) {
        node.limits.record_rejection(LimitKind::Connections);
        log_rejection(Cause::ConnectionLimit, || client.ip.to_string());
        return Err(Rejection::Unavailable);
    }
    if !node.memory_budget.try_admit_client() {
        log_rejection(Cause::Memory, || client.ip.to_string());
        return Err(Rejection::Unavailable);
    }
    Ok(())
}

/// Checks the node's capacity and the per-address rate for a new connection. Returns its rate limit
/// class.
pub(super) fn check_connection_limits(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    library: &ClientLibrary,
) -> Result<HandshakeLimitStatus, Rejection> {
    check_node_capacity(ctx, client)?;
    let (node, access) = (&ctx.listener_state.node, &ctx.listener_state.access_policy);
    if !access.load().applies_ip_rate_limit(&*node.client_handler)
        || node.relay.rebalancer.try_admit_moved_client(client.ip)
    {
        return Ok(HandshakeLimitStatus::Exempt);
    }
    let exemptions = node.recovery_service.reconnect_limit_exemptions();
    // The flood limit has room for refused clients, and must count their CONNECTs.
    if library.retry == Retry::Immediately
        && !node.limits.has_flood_limit()
        && exemptions.try_exempt_refused_client(client.ip)
    {
        return Ok(HandshakeLimitStatus::Exempt);
    }
    // Make an exception for a client that lost its connection here and may be recovering it.
    match node.limits.try_admit_handshake(client.ip, now_ms()) {
        Ok(status) => Ok(status),
        Err(_) if exemptions.try_use_exemption(client.ip) => {
            Ok(HandshakeLimitStatus::OverLimitUnlessRecovering)
        }
        Err(wait) => {
            rejection_log::log_rate_limited_ip(client.ip);
            Err(Rejection::RateLimited(wait.0))
        }
    }
}

/// Builds the handshake of an event stream. It retains no URL, which may hold a credential.
pub(super) fn build_sse_handshake<B>(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    request: &Request<B>,
) -> Handshake {
    Handshake {
        is_sse: true,
        library: ClientLibrary::other(),
        url: None,
        headers: None,
        ..build_handshake(ctx, client, &EngineIoQuery::parse(None), request)
    }
}

fn build_handshake<B>(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    query: &EngineIoQuery,
    request: &Request<B>,
) -> Handshake {
    let headers = request.headers();
    let handler = &ctx.listener_state.node.client_handler;
    let keep_request = handler.keeps_handshake();
    let may_use_cookies = client.origin_access == OriginAccess::Full;
    let cookie = cookies::join_cookie_headers(headers).filter(|_| may_use_cookies);
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let auth_header = |name: &String| match name.as_str() {
        "cookie" => Some((name.clone(), cookie.clone()?)),
        _ => Some((name.clone(), text(headers.get(name)?))),
    };
    let header_pairs = || {
        headers
            .iter()
            .map(|(name, value)| (name.to_string(), text(value)))
            .chain(
                query
                    .admission_headers
                    .extra_request_headers
                    .iter()
                    .cloned(),
            )
            .collect()
    };
    Handshake {
        ip: client.ip,
        secure: client.is_tls,
        library: recognize_library(headers, query),
        auth_headers: handler
            .auth_header_names()
            .iter()
            .filter_map(auth_header)
            .collect(),
        cookie,
        is_limited_to_linked_namespaces: client.origin_access == OriginAccess::LinkedNamespacesOnly,
        is_sse: false,
        accepts_recovery: query.wants_state_recovery,
        url: keep_request.then(|| request.uri().to_string()),
        headers: keep_request.then(header_pairs),
    }
}

fn recognize_library(headers: &HeaderMap, query: &EngineIoQuery) -> &'static ClientLibrary {
    ClientLibrary::recognize(&HandshakeSignature {
        user_agent: headers.get(USER_AGENT).map_or(&[], HeaderValue::as_bytes),
        origin: origin::sent_by_client(headers).map(HeaderValue::as_bytes),
        has_accept: headers.contains_key(ACCEPT),
        has_accept_language: headers.contains_key(ACCEPT_LANGUAGE),
        has_extensions: headers.contains_key(SEC_WEBSOCKET_EXTENSIONS),
        is_unstamped_base64: query.wants_base64 && !query.has_timestamp,
    })
}

/// Reads a request body of at most `limit` bytes, with a timeout. The permit counts its memory.
pub(crate) async fn read_body(
    ctx: &PublicConnectionContext,
    request: Request<Incoming>,
    limit: usize,
    timeout: Duration,
) -> Result<(Bytes, BodyMemoryPermit), Rejection> {
    if request.body().size_hint().lower() > limit as u64 {
        return Err(Rejection::PayloadTooLarge);
    }
    let permit = ctx
        .listener_state
        .body_memory_budget
        .acquire(request.body(), limit)
        .await;
    let mut permit = permit.map_err(|BudgetExhausted| Rejection::Unavailable)?;
    let body = permit.read_body(request.into_body(), limit);
    match tokio::time::timeout(timeout, body).await {
        Ok(Ok(body)) => Ok((body, permit)),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Rejection::PayloadTooLarge),
        Ok(Err(_)) | Err(_) => Err(Rejection::BadRequest),
    }
}

fn poll_response_to_http(response: PollResponse) -> Result<Response<PublicBody>, Rejection> {
    match response {
        PollResponse::Packets(body, _) => Ok(uncacheable_response(
            POLL_CONTENT_TYPE,
            PublicBody::Packets(body),
        )),
        PollResponse::Rejected(rejection) => Err(rejection),
    }
}

/// Like `poll_response_to_http`, but compresses a large body if the client accepts that.
async fn compress_poll_response(
    response: PollResponse,
    settings: CompressionSettings,
    request_headers: &HeaderMap,
) -> Result<Response<PublicBody>, Rejection> {
    let mut body = match response {
        PollResponse::Packets(body, _) => body,
        PollResponse::Rejected(rejection) => return Err(rejection),
    };
    if settings
        .http_threshold_bytes
        .is_some_and(|threshold| body.remaining_bytes() >= threshold)
        && let Some(coding) = negotiation::preferred_content_coding(request_headers)
    {
        // Boxed, so that a pending poll does not carry this future's state.
        match Box::pin(compress_poll_body(body, coding)).await {
            Ok(compressed) => {
                let mut response =
                    uncacheable_response(POLL_CONTENT_TYPE, PublicBody::Full(compressed.into()));
                let coding = HeaderValue::from_static(coding.name());
                response.headers_mut().insert(CONTENT_ENCODING, coding);
                return Ok(response);
            }
            Err(plain) => body = plain,
        }
    }
    poll_response_to_http(PollResponse::Packets(body, None))
}

fn post_response_to_http(response: PostResponse) -> Result<Response<PublicBody>, Rejection> {
    match response {
        PostResponse::Ok(body) => Ok(uncacheable_response(
            "text/html",
            PublicBody::Full(body.into()),
        )),
        PostResponse::Rejected(rejection) => Err(rejection),
    }
}

fn uncacheable_response(content_type: &'static str, body: PublicBody) -> Response<PublicBody> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
