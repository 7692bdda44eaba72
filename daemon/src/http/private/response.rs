//! Answers of the API, whole or line by line.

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
    header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS},
};
use serde::Serialize;
use tokio::sync::mpsc;

/// The type of most answers.
pub(super) const JSON_CONTENT_TYPE: &str = "application/json";

/// Headers of every answer.
pub(super) static COMMON_HEADERS: [(HeaderName, &str); 2] = [
    (CACHE_CONTROL, "no-store"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
];

/// An answer on its way to the caller.
pub(crate) type Response = hyper::Response<Either<Full<Bytes>, ChannelBody>>;

/// A whole JSON answer; cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JsonResponse {
    /// What became of the request.
    pub(super) status: StatusCode,
    /// A JSON text, or nothing.
    pub(super) body: Bytes,
}

/// A body that is written while it is being made; it ends when its sender is gone.
#[derive(Debug)]
pub(crate) struct ChannelBody(pub(super) mpsc::Receiver<Bytes>);

/// Names the nodes that did not answer, if any: then the rest is not all that there is.
pub(super) fn with_unreachable(
    mut body: serde_json::Value,
    unreachable: &[Arc<str>],
) -> serde_json::Value {
    if let Some(fields) = body.as_object_mut().filter(|_| !unreachable.is_empty()) {
        fields.insert("unreachable".to_owned(), serde_json::json!(unreachable));
    }
    body
}

impl JsonResponse {
    /// An answer with a JSON text.
    pub(in crate::http) fn new(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self {
            status,
            body: body.into(),
        }
    }

    /// An answer with a value as JSON.
    pub(super) fn with_status(status: StatusCode, value: &impl Serialize) -> Self {
        let body = serde_json::to_vec(value).expect("answers have string keys only");
        Self::new(status, body)
    }

    /// What was asked for.
    pub(super) fn ok(value: &impl Serialize) -> Self {
        Self::with_status(StatusCode::OK, value)
    }

    /// It was taken in.
    pub(super) fn accepted(value: &impl Serialize) -> Self {
        Self::with_status(StatusCode::ACCEPTED, value)
    }

    /// It was made.
    pub(super) fn created(value: &impl Serialize) -> Self {
        Self::with_status(StatusCode::CREATED, value)
    }

    /// It is gone.
    pub(super) fn no_content() -> Self {
        Self::new(StatusCode::NO_CONTENT, Bytes::new())
    }

    /// It is over, except perhaps on these nodes.
    pub(super) fn revoked(unreachable: &[Arc<str>]) -> Self {
        match unreachable {
            [] => Self::no_content(),
            _ => Self::ok(&with_unreachable(serde_json::json!({}), unreachable)),
        }
    }

    /// The HTTP form.
    pub(super) fn http_response(self) -> Response {
        let empty = self.body.is_empty();
        let mut http_response = self.http_response_as(JSON_CONTENT_TYPE);
        if empty {
            http_response.headers_mut().remove(CONTENT_TYPE);
        }
        http_response
    }

    /// The HTTP form of an answer that is no JSON.
    pub(super) fn http_response_as(self, content_type: &'static str) -> Response {
        with_headers(
            self.status,
            content_type,
            Either::Left(Full::new(self.body)),
        )
    }
}

/// An answer of which more comes through the sender of `lines`.
pub(super) fn ndjson_stream(lines: mpsc::Receiver<Bytes>) -> Response {
    with_headers(
        StatusCode::OK,
        "application/x-ndjson",
        Either::Right(ChannelBody(lines)),
    )
}

/// Bytes of which more come through the sender of `pieces`.
pub(super) fn byte_stream(chunks: mpsc::Receiver<Bytes>) -> Response {
    let body = Either::Right(ChannelBody(chunks));
    with_headers(StatusCode::OK, "application/octet-stream", body)
}

fn with_headers(
    status: StatusCode,
    content_type: &'static str,
    body: Either<Full<Bytes>, ChannelBody>,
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

impl hyper::body::Body for ChannelBody {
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
