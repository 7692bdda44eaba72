//! The public listener: Socket.IO, health, and what the application adds.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use tokio::sync::oneshot;

use super::{
    client_ip, engine,
    health::Probe,
    origin::Page,
    public_state::{Entrance, Front},
    serve::Peer,
    upgrade::Purpose,
};
use crate::{
    handler::BoxFuture,
    node::{Node, Phase},
    rejection_log::{self, Cause},
};

/// Bytes in the body of a request to one of the application's own routes.
const MAX_BODY: usize = 64 << 10;

/// Where a request came from, as far as trusted proxies tell.
#[derive(Clone, Copy, Debug)]
pub struct From {
    /// The client's address.
    pub ip: IpAddr,
    /// Whether the client used TLS.
    pub secure: bool,
}

/// A request to one of the application's own routes.
#[derive(Debug)]
pub struct PublicRequest {
    /// Its method.
    pub method: Method,
    /// Its path.
    pub path: String,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
    /// Where it came from.
    pub from: From,
}

/// What the application serves on the public listener beside Socket.IO and health. Runs on the
/// control plane.
pub trait Routes: Send + Sync + 'static {
    /// Whether there is anything at a path.
    fn has(&self, path: &str) -> bool;

    /// Answers a request to such a path.
    fn answer(&self, node: Arc<Node>, request: PublicRequest) -> BoxFuture<Response<Full<Bytes>>>;
}

/// Answers a request on the public listener.
pub(crate) async fn answer(
    at: &Entrance,
    peer: Peer,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (front, headers) = (&at.front, request.headers());
    let engine = match route(front, request.uri().path()) {
        Route::Health(probe) => return super::health::answer(&front.node, probe),
        Route::Starting => {
            let message = "this node has not joined its cluster yet";
            return error(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message);
        }
        Route::Nothing => {
            tell_of_path(front, peer, &request);
            return not_found();
        }
        Route::Engine { raw } => Some(raw),
        Route::Application => None,
    };
    let from = from(front, peer, headers);
    let verdict = front.access.now().origins.check(headers, from.secure);
    if !verdict.is_allowed() {
        tell_of_page(&from, headers);
        return match engine {
            Some(_) => engine::forbidden(&request),
            None => error(
                StatusCode::FORBIDDEN,
                "forbidden",
                "this origin is not allowed",
            ),
        };
    }
    if request.method() == Method::OPTIONS {
        let mut answer = Response::new(Full::default());
        *answer.status_mut() = StatusCode::NO_CONTENT;
        verdict.preflight(headers, answer.headers_mut());
        return answer;
    }
    let mut answer = match engine {
        Some(raw) => engine::answer(at, &from, raw, request).await,
        None => application(at, from, request).await,
    };
    verdict.cors(answer.headers_mut());
    answer
}

/// Decides over a request for a WebSocket of which only the head is known: the answer, and what the
/// WebSocket is for unless that is a refusal. Nothing if it is for another than Socket.IO's path.
pub(crate) async fn upgrade(
    at: &Entrance,
    peer: Peer,
    request: &Request<()>,
) -> Option<(Response<Full<Bytes>>, Option<Purpose>)> {
    let (front, headers) = (&at.front, request.headers());
    let Route::Engine { raw } = route(front, request.uri().path()) else {
        return None;
    };
    let from = from(front, peer, headers);
    let verdict = front.access.now().origins.check(headers, from.secure);
    if !verdict.is_allowed() {
        tell_of_page(&from, headers);
        return Some((engine::forbidden(request), None));
    }
    let (mut answer, purpose) = engine::upgrade(at, &from, raw, request).await;
    verdict.cors(answer.headers_mut());
    Some((answer, purpose))
}

/// Whose a path is.
enum Route {
    Health(Probe),
    /// Any other path, while the node is not ready.
    Starting,
    /// Socket.IO's, or raw Engine.IO's.
    Engine {
        raw: bool,
    },
    /// One of the application's own.
    Application,
    Nothing,
}

fn route(front: &Front, path: &str) -> Route {
    let settings = &front.settings;
    let raw = settings.raw_path.as_deref();
    let raw = raw.is_some_and(|raw| is_below(path, raw));
    if path == "/health" || path == "/health/ready" {
        Route::Health(Probe::Readiness)
    } else if path == "/health/live" {
        Route::Health(Probe::Liveness)
    } else if front.node.phase() == Phase::Starting {
        Route::Starting
    } else if raw || is_below(path, &settings.path) {
        Route::Engine { raw }
    } else if front.routes.has(path) {
        Route::Application
    } else if front.node.local.backends.are_at(path) {
        Route::Engine { raw: false }
    } else {
        Route::Nothing
    }
}

fn from(front: &Front, peer: Peer, headers: &HeaderMap) -> From {
    let ip = peer.address.ip().to_canonical();
    let direct = From {
        ip,
        secure: peer.secure,
    };
    if !peer.may_forward {
        return direct;
    }
    let access = front.access.now();
    let trust = &access.trust;
    let named = trust.client_ip(ip, headers);
    if named.is_err() {
        rejection_log::refused(Cause::Headers, || {
            format!("{ip} sent {}", client_ip::sent(headers))
        });
    }
    From {
        ip: named.unwrap_or(ip),
        secure: trust.client_tls(ip, headers).unwrap_or(peer.secure),
    }
}

/// Tells the log of a client of Socket.IO that looks for it elsewhere.
fn tell_of_path<B>(front: &Front, peer: Peer, request: &Request<B>) {
    let uri = request.uri();
    if uri.query().is_some_and(|query| query.contains("EIO=")) {
        rejection_log::refused(Cause::Path, || {
            let from = from(front, peer, request.headers());
            format!("{} from {}", rejection_log::shown(uri.path()), from.ip)
        });
    }
}

/// Tells the log of a page that may not connect: its browser tells it nothing.
fn tell_of_page(from: &From, headers: &HeaderMap) {
    let page = Page::of(headers, from.secure);
    let cause = match page.differs_by_scheme {
        true => Cause::Scheme,
        false => Cause::Origin,
    };
    rejection_log::refused(cause, || format!("{page}, from {}", from.ip));
}

/// Lets the control plane answer.
async fn application(
    at: &Entrance,
    from: From,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let node = at.front.node.clone();
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let headers = request.headers().clone();
    let Ok(body) = engine::body(request, MAX_BODY).await else {
        return error(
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
        from,
    };
    let (reply, answer) = oneshot::channel();
    let routes = at.front.routes.clone();
    let work = {
        let node = node.clone();
        async move {
            let _ = reply.send(routes.answer(node, request).await);
        }
    };
    let overloaded = || error(StatusCode::SERVICE_UNAVAILABLE, "unavailable", "overloaded");
    if node.jobs.try_send(Box::pin(work)).is_err() {
        return overloaded();
    }
    answer.await.unwrap_or_else(|_| overloaded())
}

/// Whether a path is an endpoint's: with or without its last slash.
fn is_below(path: &str, endpoint: &str) -> bool {
    path == endpoint || path == endpoint.trim_end_matches('/')
}

/// A JSON answer that nobody may keep.
pub(crate) fn json(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// An error as the HTTP API reports it.
pub(crate) fn error(status: StatusCode, code: &str, message: &str) -> Response<Full<Bytes>> {
    let body = serde_json::json!({ "error": { "code": code, "message": message } });
    json(status, body.to_string())
}

/// The path is there for these methods only.
pub(super) fn not_allowed(allow: &'static str, message: &str) -> Response<Full<Bytes>> {
    let mut answer = error(
        StatusCode::METHOD_NOT_ALLOWED,
        "method_not_allowed",
        message,
    );
    let headers = answer.headers_mut();
    headers.insert(ALLOW, HeaderValue::from_static(allow));
    answer
}

/// Nothing is there.
pub(crate) fn not_found() -> Response<Full<Bytes>> {
    error(
        StatusCode::NOT_FOUND,
        "not_found",
        "there is nothing at this path",
    )
}
