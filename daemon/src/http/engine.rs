//! Engine.IO over HTTP: handshakes, polls, posts, upgrades. Bodies and order of checks are those
//! of Engine.IO 4; see `docs/WEBSOCKET_API.md`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body as _, Incoming},
    header::{
        ACCEPT_LANGUAGE, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, ORIGIN, RETRY_AFTER,
        SEC_WEBSOCKET_EXTENSIONS, USER_AGENT,
    },
};
use tokio::sync::oneshot;

use super::{
    admission::{self, Admission, Refused},
    body_budget::NoRoom,
    public::{From, json},
    public_state::Entrance,
    upgrade::{self, Purpose},
};
use crate::{
    clock::now_ms,
    cookies,
    handler::Handshake,
    ids::{BootTag, Place},
    limits::LimitKind,
    linked_servers::message::Opened,
    protocol::{
        poll_response::{PollAnswer, PostAnswer, Rejection},
        reason::Transport,
    },
    rejection_log::{self, Cause, refused},
    shard::{connection::Terms, polling},
};

/// How long a client is asked to stay away from a node that is full or leaving.
const COME_BACK: Duration = Duration::from_secs(5);

/// How long the body of a request may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// The answer; `upgrade` if the request asked for a WebSocket.
fn refusal(rejection: Rejection, upgrade: bool) -> Response<Full<Bytes>> {
    let (code, message) = match rejection {
        Rejection::UnknownTransport => (0, "Transport unknown"),
        Rejection::UnknownSid => (1, "Session ID unknown"),
        Rejection::BadMethod => (2, "Bad handshake method"),
        Rejection::BadRequest => (3, "Bad request"),
        Rejection::Forbidden => (4, "Forbidden"),
        Rejection::BadVersion => (5, "Unsupported protocol version"),
        Rejection::Overlap | Rejection::Malformed => return status(StatusCode::BAD_REQUEST),
        Rejection::TooLarge => return status(StatusCode::PAYLOAD_TOO_LARGE),
        Rejection::RateLimited(wait) => {
            let message = "too many connections from this address";
            return passing(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message, wait);
        }
        Rejection::Unavailable => {
            let message = "this node takes no more connections";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return passing(status, "unavailable", message, COME_BACK);
        }
        Rejection::ShuttingDown => {
            let message = "this node is shutting down";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return passing(status, "shutting_down", message, COME_BACK);
        }
    };
    let status = match rejection {
        Rejection::Forbidden => StatusCode::FORBIDDEN,
        _ => StatusCode::BAD_REQUEST,
    };
    if !upgrade {
        return json(
            status,
            format!("{{\"code\":{code},\"message\":\"{message}\"}}"),
        );
    }
    let mut answer = Response::new(Full::from(message));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html"));
    answer
}

/// What the query of a request says.
#[derive(Debug, Default)]
struct Query {
    version: Option<String>,
    transport: Option<String>,
    sid: Option<String>,
    recovery: bool,
    /// What the application has said of a client that is about to connect.
    admission: Admission,
}

impl Query {
    fn parse(query: Option<&str>) -> Self {
        let mut parsed = Self {
            recovery: true,
            ..Self::default()
        };
        for pair in query.unwrap_or_default().split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
            match name {
                "EIO" => parsed.version = Some(value.into_owned()),
                "transport" => parsed.transport = Some(value.into_owned()),
                "sid" => parsed.sid = Some(value.into_owned()),
                "recovery" => parsed.recovery = value != "0",
                _ => {}
            }
        }
        parsed
    }
}

/// Answers a request on an Engine.IO path.
pub(crate) async fn answer(
    at: &Entrance,
    from: &From,
    raw: bool,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let upgrade = upgrade::is_upgrade(request.headers());
    let query = match asked(at, from, &request).await {
        Ok(query) => query,
        Err(refused) => return refused.answer(upgrade),
    };
    match serve(at, from, raw, upgrade, query, request).await {
        Ok(answer) => answer,
        Err(rejection) => refusal(rejection, upgrade),
    }
}

/// What a request asks for, and what the application says of it if it is a client's first.
async fn asked<B>(at: &Entrance, from: &From, request: &Request<B>) -> Result<Query, Refused> {
    let mut query = Query::parse(request.uri().query());
    if query.sid.is_none() && at.front.node.local.backends.are_judging() {
        let transport = offered(at, from, &query).map_err(Refused::Here)?;
        let handshake = Arc::new(handshake(at, from, &query, request));
        let client = Opened {
            handshake,
            transport,
        };
        query.admission = Box::pin(admission::admit(at, &client)).await?;
    }
    Ok(query)
}

impl Refused {
    fn answer(self, upgrade: bool) -> Response<Full<Bytes>> {
        match self {
            Self::Here(rejection) => refusal(rejection, upgrade),
            Self::There(answer) => answer,
        }
    }
}

/// Decides over a request for a WebSocket: the answer, and what the WebSocket is for unless that is
/// a refusal.
pub(crate) async fn upgrade<B>(
    at: &Entrance,
    from: &From,
    raw: bool,
    request: &Request<B>,
) -> (Response<Full<Bytes>>, Option<Purpose>) {
    let query = match asked(at, from, request).await {
        Ok(query) => query,
        Err(refused) => return (refused.answer(true), None),
    };
    let decided = async {
        let transport = offered(at, from, &query)?;
        websocket(at, from, raw, transport, query, request).await
    };
    match decided.await {
        Ok((answer, purpose)) => (answer, Some(purpose)),
        Err(rejection) => (refusal(rejection, true), None),
    }
}

/// The answer to a page that may not connect.
pub(crate) fn forbidden<B>(request: &Request<B>) -> Response<Full<Bytes>> {
    refusal(Rejection::Forbidden, upgrade::is_upgrade(request.headers()))
}

async fn serve(
    at: &Entrance,
    from: &From,
    raw: bool,
    upgrade: bool,
    query: Query,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Rejection> {
    let transport = offered(at, from, &query)?;
    if upgrade {
        let (answer, purpose) = websocket(at, from, raw, transport, query, &request).await?;
        upgrade::take_over(at.shard.clone(), request, purpose);
        return Ok(answer);
    }
    if let Some(sid) = query.sid {
        return serve_known(at, from, transport, sid, request).await;
    }
    begins(from, &query, transport, Transport::Polling, &request)?;
    let terms = admit(at, from)?;
    let handshake = Arc::new(handshake(at, from, &query, &request));
    let (reply, answer) = oneshot::channel();
    {
        let mut state = at.shard.state.borrow_mut();
        let key = state.open(Transport::Polling, raw, handshake, terms, None);
        state.poll_connection(key, reply);
    }
    let answer = answer.await;
    let mut answer = polled(answer.unwrap_or(PollAnswer::Rejected(Rejection::UnknownSid)))?;
    query.admission.add_to(answer.headers_mut());
    Ok(answer)
}

/// The transport that a request names, if it is offered.
fn offered(at: &Entrance, from: &From, query: &Query) -> Result<Transport, Rejection> {
    let offered = at.front.settings.transports;
    match query.transport.as_deref() {
        Some("polling") if offered.polling => Ok(Transport::Polling),
        Some("websocket") if offered.websocket => Ok(Transport::WebSocket),
        Some(known @ ("polling" | "websocket")) => {
            refused(Cause::Transport, || format!("{known} from {}", from.ip));
            Err(Rejection::UnknownTransport)
        }
        _ => Err(Rejection::UnknownTransport),
    }
}

/// Whether a request may open a connection; `carrier` is what it came by.
fn begins<B>(
    from: &From,
    query: &Query,
    transport: Transport,
    carrier: Transport,
    request: &Request<B>,
) -> Result<(), Rejection> {
    if request.method() != Method::GET {
        return Err(Rejection::BadMethod);
    }
    if transport != carrier {
        return Err(Rejection::BadRequest);
    }
    if query.version.as_deref() != Some("4") {
        refused(Cause::Version, || from.ip.to_string());
        return Err(Rejection::BadVersion);
    }
    Ok(())
}

/// A request for a WebSocket: for a new connection, or for one that polls.
async fn websocket<B>(
    at: &Entrance,
    from: &From,
    raw: bool,
    transport: Transport,
    query: Query,
    request: &Request<B>,
) -> Result<(Response<Full<Bytes>>, Purpose), Rejection> {
    if let Some(sid) = query.sid {
        let place = at.shard.plane.place(&sid)?;
        if transport != Transport::WebSocket {
            return Err(Rejection::BadRequest);
        }
        let answer = upgrade::accept(request.headers()).ok_or(Rejection::BadRequest)?;
        let purpose = match place {
            Place::Here(_) => Purpose::Upgrade { sid },
            // Few need it, and its state is not small.
            Place::There(boot) => Box::pin(tunnel(at, boot, &sid)).await?,
        };
        return Ok((answer, purpose));
    }
    begins(from, &query, transport, Transport::WebSocket, request)?;
    let mut answer = upgrade::accept(request.headers()).ok_or(Rejection::BadRequest)?;
    query.admission.add_to(answer.headers_mut());
    let purpose = Purpose::Open {
        raw,
        terms: admit(at, from)?,
        handshake: Arc::new(handshake(at, from, &query, request)),
    };
    Ok((answer, purpose))
}

/// The way of a WebSocket to the peer that holds its connection.
async fn tunnel(at: &Entrance, boot: BootTag, sid: &str) -> Result<Purpose, Rejection> {
    let node = &at.front.node;
    if node.is_draining() {
        // It goes on to poll, through another node.
        return Err(Rejection::ShuttingDown);
    }
    let tunnel = node.relay.open_tunnel(boot, sid).await?;
    Ok(Purpose::Tunnel(Box::new(tunnel)))
}

/// A poll or a post of a connection that exists, on this shard, another one, or another node.
async fn serve_known(
    at: &Entrance,
    from: &From,
    transport: Transport,
    sid: String,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Rejection> {
    let node = &at.front.node;
    let place = node.place(&sid)?;
    let sid: Arc<str> = sid.into();
    match *request.method() {
        _ if transport != Transport::Polling => Err(Rejection::BadRequest),
        Method::GET => polled(match place {
            Place::Here(owner) if owner == at.shard.index => {
                let (reply, answer) = oneshot::channel();
                at.shard.state.borrow_mut().poll(&sid, reply);
                node.polled(owner, sid, answer).await
            }
            Place::Here(owner) => node.poll(owner, sid).await,
            Place::There(boot) => {
                let carried = node.relay.carry_poll(boot, &sid);
                let carried = at.shard.for_guest(carried).await;
                carried.unwrap_or(PollAnswer::Rejected(Rejection::ShuttingDown))
            }
        }),
        Method::POST => {
            if place == Place::Here(at.shard.index) && !at.shard.state.borrow().has(&sid) {
                return Err(Rejection::UnknownSid);
            }
            let taken = at
                .front
                .bodies
                .take(request.body(), node.settings.payload)
                .await;
            let _taken = taken.map_err(|NoRoom| Rejection::Unavailable)?;
            let body = body(request, node.settings.payload).await;
            let body = body.inspect_err(|rejection| {
                if *rejection == Rejection::TooLarge {
                    refused(Cause::Payload, || from.ip.to_string());
                }
            })?;
            posted(match place {
                Place::Here(owner) if owner == at.shard.index => {
                    let (reply, answer) = oneshot::channel();
                    let state = &at.shard.state;
                    state
                        .borrow_mut()
                        .step(|state| state.post(&sid, body, reply));
                    polling::posted(answer).await
                }
                Place::Here(owner) => node.post(owner, sid, body).await,
                Place::There(boot) => node.relay.carry_post(boot, &sid, body).await,
            })
        }
        _ => Err(Rejection::BadRequest),
    }
}

/// Whether a new connection may open, and on what terms.
fn admit(at: &Entrance, from: &From) -> Result<Terms, Rejection> {
    let node = &at.front.node;
    if node.is_draining() {
        return Err(Rejection::ShuttingDown);
    }
    let access = at.front.access.now();
    let limit = access.connections;
    if limit > 0 && node.connections() >= limit {
        node.limits.hold(LimitKind::Connections);
        refused(Cause::Connections, || from.ip.to_string());
        return Err(Rejection::Unavailable);
    }
    if !access.limits_addresses(&*node.handler) {
        return Ok(Terms::Free);
    }
    match node.limits.handshake(from.ip, now_ms()) {
        Ok(()) => Ok(Terms::Counted),
        // One that lost its connection here may be coming back.
        Err(_) if node.recovery.lost().redeem(from.ip) => Ok(Terms::RecoveryOnly),
        Err(wait) => {
            rejection_log::crowded(from.ip);
            Err(Rejection::RateLimited(wait.0))
        }
    }
}

fn handshake<B>(at: &Entrance, from: &From, query: &Query, request: &Request<B>) -> Handshake {
    let headers = request.headers();
    let keeps = at.front.node.handler.keeps_handshake();
    let texts = || {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        headers
            .iter()
            .map(|(name, value)| (name.to_string(), text(value)))
            .chain(query.admission.marks.iter().cloned())
            .collect()
    };
    Handshake {
        ip: from.ip,
        secure: from.secure,
        hears_why: hears_why(headers),
        reads_all: reads_all(headers),
        cookie: cookies::header(headers),
        recovery: query.recovery,
        url: keeps.then(|| request.uri().to_string()),
        headers: keeps.then(texts),
    }
}

/// Whether a client goes on after a close frame. Java's and Android's, which use OkHttp, read no
/// further, and .NET's takes no notice: both stay away until their heartbeat fails. .NET's is known by
/// saying nothing of itself.
fn hears_why(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
    let is_named = agent.is_some()
        || headers.contains_key(ORIGIN)
        || headers.contains_key(SEC_WEBSOCKET_EXTENSIONS);
    is_named && !agent.is_some_and(|agent| agent.starts_with(b"okhttp/"))
}

/// Whether a client reads any number of packets in an answer. Browsers do, which name their languages,
/// and the JavaScript client elsewhere.
fn reads_all(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT);
    headers.contains_key(ACCEPT_LANGUAGE) || agent.is_some_and(|it| it == "node-XMLHttpRequest")
}

/// A request's body, up to a length.
pub(crate) async fn body(request: Request<Incoming>, limit: usize) -> Result<Bytes, Rejection> {
    if request.body().size_hint().lower() > limit as u64 {
        return Err(Rejection::TooLarge);
    }
    let body = Limited::new(request.into_body(), limit).collect();
    match tokio::time::timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Rejection::TooLarge),
        Ok(Err(_)) | Err(_) => Err(Rejection::BadRequest),
    }
}

fn polled(answer: PollAnswer) -> Result<Response<Full<Bytes>>, Rejection> {
    match answer {
        PollAnswer::Packets(body, _) => Ok(uncached("text/plain; charset=UTF-8", body)),
        PollAnswer::Rejected(rejection) => Err(rejection),
    }
}

fn posted(answer: PostAnswer) -> Result<Response<Full<Bytes>>, Rejection> {
    match answer {
        PostAnswer::Ok(body) => Ok(uncached("text/html", body)),
        PostAnswer::Rejected(rejection) => Err(rejection),
    }
}

fn uncached(content_type: &'static str, body: Bytes) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(body));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

fn status(status: StatusCode) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::default());
    *answer.status_mut() = status;
    answer
}

/// A refusal for now: the client may come back after a while.
fn passing(status: StatusCode, code: &str, message: &str, wait: Duration) -> Response<Full<Bytes>> {
    let mut answer = json(
        status,
        format!("{{\"code\":\"{code}\",\"message\":\"{message}\"}}"),
    );
    let seconds = wait.as_secs_f64().ceil().max(1.0) as u64;
    answer
        .headers_mut()
        .insert(RETRY_AFTER, HeaderValue::from(seconds));
    answer
}
