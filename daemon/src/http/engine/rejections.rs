//! Builds the response to a rejected Engine.IO request, and logs its cause.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response, StatusCode, Uri,
    header::{CONNECTION, CONTENT_TYPE, HeaderValue, RETRY_AFTER},
};
use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_dataplane::ids::ConnectionLocation;
use tidings_protocol::poll_response::Rejection;

use super::EngineIoQuery;
use crate::{
    http::public::{ClientInfo, json_response},
    node::Node,
};

/// `Retry-After` for clients of a node that is full or draining.
const UNAVAILABLE_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The parts of a request that its rejection needs after the handler has consumed it.
pub(super) struct RejectableRequest<'a> {
    pub(super) node: &'a Node,
    pub(super) client: &'a ClientInfo,
    pub(super) uri: &'a Uri,
    /// Whether the request has the headers of a WebSocket upgrade.
    pub(super) is_upgrade: bool,
}

impl RejectableRequest<'_> {
    /// Logs the rejection, and returns its response.
    pub(super) fn reject(&self, rejection: Rejection) -> Response<Full<Bytes>> {
        let query = EngineIoQuery::parse(self.uri.query());
        if let Some((cause, what)) = self.explain(rejection, &query) {
            log_rejection(cause, || format!("{what} from {}", self.client.ip));
        }
        rejection_response(rejection, self.is_upgrade)
    }

    /// Returns the cause and a description of the request. Returns `None` for the checks that event
    /// streams share, which log by themselves.
    fn explain(&self, rejection: Rejection, query: &EngineIoQuery) -> Option<(Cause, &str)> {
        let transport = match query.transport.as_deref() {
            Some("polling") => "polling",
            Some("websocket") => "websocket",
            Some("webtransport") => "webtransport",
            _ => "a request",
        };
        let cause = match rejection {
            Rejection::UnknownTransport if query.transport.is_none() => Cause::MissingQuery,
            Rejection::UnknownTransport => Cause::Transport,
            Rejection::UnsupportedVersion => Cause::Version,
            Rejection::UnknownSid if self.is_sid_of_running_node(query) => Cause::EndedSession,
            Rejection::UnknownSid => Cause::UnknownSession,
            Rejection::BadRequest if transport == "websocket" => Cause::MissingUpgrade,
            Rejection::BadRequest => Cause::InvalidRequest,
            Rejection::BadMethod => {
                return Some((Cause::InvalidRequest, "a handshake without GET"));
            }
            Rejection::OverlappingPoll => {
                return Some((Cause::InvalidRequest, "overlapping polls"));
            }
            Rejection::MalformedPackets => {
                return Some((Cause::InvalidRequest, "malformed packets"));
            }
            Rejection::PayloadTooLarge => Cause::PayloadTooLarge,
            Rejection::Unavailable if query.sid.is_some() => Cause::Unavailable,
            Rejection::ShuttingDown if query.sid.is_some() => Cause::NotServing,
            Rejection::Unavailable
            | Rejection::ShuttingDown
            | Rejection::ForbiddenOrigin
            | Rejection::RateLimited(_) => return None,
        };
        Some((cause, transport))
    }

    fn is_sid_of_running_node(&self, query: &EngineIoQuery) -> bool {
        let sid = query.sid.as_deref().unwrap_or_default();
        match self.node.locate_connection(sid) {
            Ok(ConnectionLocation::Local(_)) => true,
            Ok(ConnectionLocation::Remote(boot)) => self.node.relay.client_proxy.is_live_peer(boot),
            Err(_) => false,
        }
    }
}

/// Builds the HTTP response for a rejection. `upgrade` is set if the request was for a WebSocket.
pub(super) fn rejection_response(rejection: Rejection, upgrade: bool) -> Response<Full<Bytes>> {
    let (code, message) = match rejection {
        Rejection::UnknownTransport => (0, "Transport unknown"),
        Rejection::UnknownSid => (1, "Session ID unknown"),
        Rejection::BadMethod => (2, "Bad handshake method"),
        Rejection::BadRequest => (3, "Bad request"),
        Rejection::ForbiddenOrigin => (4, "Forbidden"),
        Rejection::UnsupportedVersion => (5, "Unsupported protocol version"),
        Rejection::OverlappingPoll | Rejection::MalformedPackets => {
            return empty_response(StatusCode::BAD_REQUEST);
        }
        Rejection::PayloadTooLarge => return empty_response(StatusCode::PAYLOAD_TOO_LARGE),
        Rejection::RateLimited(wait) => {
            let message = "too many connections from this address";
            return retry_later_response(
                StatusCode::TOO_MANY_REQUESTS,
                "rate_limited",
                message,
                wait,
            );
        }
        Rejection::Unavailable => {
            let message = "this node takes no more connections";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return retry_later_response(status, "unavailable", message, UNAVAILABLE_RETRY_AFTER);
        }
        Rejection::ShuttingDown => {
            let message = "this node is shutting down";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return retry_later_response(status, "shutting_down", message, UNAVAILABLE_RETRY_AFTER);
        }
    };
    let status = match rejection {
        Rejection::ForbiddenOrigin => StatusCode::FORBIDDEN,
        _ => StatusCode::BAD_REQUEST,
    };
    if !upgrade {
        return json_response(
            status,
            format!("{{\"code\":{code},\"message\":\"{message}\"}}"),
        );
    }
    let mut response = Response::new(Full::from(message));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html"));
    response
}

fn empty_response(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}

/// Builds the response for a temporary rejection, with a `Retry-After` header.
fn retry_later_response(
    status: StatusCode,
    code: &str,
    message: &str,
    wait: Duration,
) -> Response<Full<Bytes>> {
    let mut response = json_response(
        status,
        format!("{{\"code\":\"{code}\",\"message\":\"{message}\"}}"),
    );
    let seconds = wait.as_secs_f64().ceil().max(1.0) as u64;
    response
        .headers_mut()
        .insert(RETRY_AFTER, HeaderValue::from(seconds));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        // An idle HTTP connection takes more memory than an admitted client.
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(CONNECTION, close);
    }
    response
}
