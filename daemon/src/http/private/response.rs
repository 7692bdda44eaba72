//! Response types of the private API, buffered or streamed.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::{
    StatusCode,
    body::Frame,
    header::{
        CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS,
    },
};
use serde::Serialize;
use tokio::sync::mpsc;

/// Content type of JSON responses.
pub(super) const JSON_CONTENT_TYPE: &str = "application/json";

/// Headers added to every response.
pub(super) static COMMON_HEADERS: [(HeaderName, &str); 2] = [
    (CACHE_CONTROL, "no-store"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

/// Marks a successful call at a node that may be cut off, which a live emit's result does not show.
pub(super) const CUT_OFF_HEADER: &str = "tidings-cut-off";

/// An HTTP response with a buffered or streamed body.
pub(crate) type Response = hyper::Response<Either<Full<Bytes>, ChannelStreamBody>>;

/// A status code and a complete JSON body. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JsonResponse {
    /// HTTP status code.
    pub(super) status: StatusCode,
    /// JSON body. May be empty.
    pub(super) body: Bytes,
    /// Whether another node may do better. Behind a load balancer, only a new connection reaches one.
    pub(super) closes_connection: bool,
    /// Whether the response has [`CUT_OFF_HEADER`].
    pub(super) is_cut_off: bool,
}

/// A response body streamed from a channel. Ends when the sender is dropped.
#[derive(Debug)]
pub(crate) struct ChannelStreamBody(pub(super) mpsc::Receiver<Bytes>);

/// A body that all nodes contribute to.
#[derive(Serialize)]
struct ClusterResult<'a, T> {
    #[serde(flatten)]
    body: T,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unreachable: &'a [Arc<str>],
}

impl JsonResponse {
    /// Creates a response from serialized JSON.
    pub(in crate::http) fn new(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self {
            status,
            body: body.into(),
            closes_connection: false,
            is_cut_off: false,
        }
    }

    /// Creates a response by serializing `value`.
    pub(in crate::http) fn with_status(status: StatusCode, value: &impl Serialize) -> Self {
        let body = serde_json::to_vec(value).expect("responses have only string keys");
        Self::new(status, body)
    }

    /// Returns 200 OK with `value`.
    pub(in crate::http) fn ok(value: &impl Serialize) -> Self {
        Self::with_status(StatusCode::OK, value)
    }

    /// Returns the result of a call on the whole cluster. It is incomplete if it lists nodes as
    /// `unreachable`.
    pub(super) fn cluster_result(
        status: StatusCode,
        body: impl Serialize,
        unreachable: &[Arc<str>],
    ) -> Self {
        Self::with_status(status, &ClusterResult { body, unreachable })
            .close_connection_if(!unreachable.is_empty())
    }

    /// Makes this the last response of its connection, if `condition` holds.
    pub(super) fn close_connection_if(mut self, condition: bool) -> Self {
        self.closes_connection |= condition;
        self
    }

    /// Returns 202 Accepted with `value`.
    pub(super) fn accepted(value: &impl Serialize) -> Self {
        Self::with_status(StatusCode::ACCEPTED, value)
    }

    /// Returns 204 No Content.
    pub(super) fn no_content() -> Self {
        Self::new(StatusCode::NO_CONTENT, Bytes::new())
    }

    /// Converts this into an HTTP response.
    pub(super) fn into_http_response(self) -> Response {
        let empty = self.body.is_empty();
        let mut http_response = self.into_response_with_content_type(JSON_CONTENT_TYPE);
        if empty {
            http_response.headers_mut().remove(CONTENT_TYPE);
        }
        http_response
    }

    /// Converts this into an HTTP response with a content type other than JSON.
    pub(super) fn into_response_with_content_type(self, content_type: &'static str) -> Response {
        let body = Either::Left(Full::new(self.body));
        let mut response = build_response(self.status, content_type, body);
        if self.closes_connection {
            close_connection_after(&mut response);
        }
        if self.is_cut_off {
            mark_as_cut_off(&mut response);
        }
        response
    }
}

/// Makes hyper close the connection after `response`.
pub(super) fn close_connection_after(response: &mut Response) {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
}

/// Adds [`CUT_OFF_HEADER`].
pub(super) fn mark_as_cut_off(response: &mut Response) {
    let value = HeaderValue::from_static("true");
    response.headers_mut().insert(CUT_OFF_HEADER, value);
}

/// Returns an NDJSON response whose body is streamed from `lines`.
pub(super) fn ndjson_stream_response(lines: mpsc::Receiver<Bytes>) -> Response {
    build_response(
        StatusCode::OK,
        "application/x-ndjson",
        Either::Right(ChannelStreamBody(lines)),
    )
}

/// Returns a binary response whose body is streamed from `chunks`.
pub(super) fn byte_stream_response(chunks: mpsc::Receiver<Bytes>) -> Response {
    let body = Either::Right(ChannelStreamBody(chunks));
    build_response(StatusCode::OK, "application/octet-stream", body)
}

fn build_response(
    status: StatusCode,
    content_type: &'static str,
    body: Either<Full<Bytes>, ChannelStreamBody>,
) -> Response {
    let mut response = hyper::Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    for (name, value) in &COMMON_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

impl hyper::body::Body for ChannelStreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0
            .poll_recv(cx)
            .map(|lines| lines.map(|lines| Ok(Frame::data(lines))))
    }
}
