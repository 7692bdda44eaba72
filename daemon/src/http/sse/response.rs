//! The head of an event stream, and the responses to requests that start none.
//!
//! **Invariant:** a transient failure has status 200, because `EventSource` gives up on any other.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde_json::Value;
use tidings_common::random;
use tidings_dataplane::{
    shard::connections::SseOpenError,
    transport::sse::{
        EventId, SERVER_DISCONNECT_REASON, SseFormat, close_reason_name, encode_disconnect,
        write_json_without_markup,
    },
};
use tidings_protocol::{poll_response::Rejection, reason::Reason};

use crate::{
    http::{bodies::ErrorBody, public::json_response},
    json::to_json_text,
};

const MIN_RETRY_DELAY_MS: u64 = 1000;
const RETRY_JITTER_MS: u64 = 2000;

/// Added to the delay if an attempt may have counted against a limit. It keeps a client below the
/// default of ten handshakes a minute.
const COUNTED_ATTEMPT_WAIT: Duration = Duration::from_secs(6);

/// The reason why a request starts no stream.
pub(super) enum Refusal {
    /// The same request would fail again.
    Permanent { code: String, message: String },
    /// The client is to retry after `wait` and the usual delay.
    Transient { reason: String, wait: Duration },
    /// A backend has ended the stream before it started.
    Disconnected,
}

impl Refusal {
    /// Converts the `error` of a subscription's acknowledgement.
    pub(super) fn from_subscription_error(channel: &str, error: &Value, has_id: bool) -> Self {
        let code = error["code"].as_str().unwrap_or("forbidden").to_owned();
        // A returning client's earlier subscriptions may still count, such as on a dead node.
        if matches!(&*code, "unavailable" | "rate_limited")
            || code == "subscription_limit" && has_id
        {
            let wait = Duration::from_secs(error["retryAfter"].as_u64().unwrap_or(0));
            return Self::Transient {
                reason: code,
                wait: wait.max(COUNTED_ATTEMPT_WAIT),
            };
        }
        let cause = error["message"].as_str().unwrap_or("refused");
        let message = match &*code {
            "unknown_event" => format!("this namespace has no channel {channel:?}"),
            "invalid_params" => {
                format!("{cause} (write {channel}.NAME=VALUE, and repeat that for a list)")
            }
            _ => format!("{channel}: {cause}"),
        };
        Self::Permanent { code, message }
    }

    /// Returns whether the request has no valid login.
    pub(super) fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Permanent { code, .. } if error_status(code) == StatusCode::UNAUTHORIZED)
    }

    /// Returns whether the request's token or session has expired.
    pub(super) fn is_login_expired(&self) -> bool {
        let codes = ["expired_token", "expired_session"];
        matches!(self, Self::Permanent { code, .. } if codes.contains(&code.as_str()))
    }

    /// Builds the response. `id` is where the stream was to start, and `has_id` says whether the
    /// client has presented one.
    pub(super) fn into_response(
        self,
        format: SseFormat,
        mut id: EventId,
        has_id: bool,
    ) -> Response<Full<Bytes>> {
        match self {
            Self::Permanent { code, message } => permanent_error_response(&code, &message),
            Self::Transient { reason, wait } => {
                let retry = wait + random_retry_delay();
                let event = encode_disconnect(format, has_id.then_some(&id), &reason, retry);
                let mut response = event_stream_response(event);
                let seconds = HeaderValue::from(retry.as_secs());
                response.headers_mut().insert(RETRY_AFTER, seconds);
                response
            }
            Self::Disconnected => {
                id.finish();
                let retry = random_retry_delay();
                event_stream_response(encode_disconnect(
                    format,
                    Some(&id),
                    SERVER_DISCONNECT_REASON,
                    retry,
                ))
            }
        }
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        let wait = match reason {
            Reason::ShuttingDown | Reason::Unavailable => Duration::ZERO,
            _ => COUNTED_ATTEMPT_WAIT,
        };
        Self::Transient {
            reason: close_reason_name(reason).into(),
            wait,
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let (reason, wait) = match rejection {
            Rejection::RateLimited(wait) => (Reason::RateLimited, wait),
            Rejection::ShuttingDown => (Reason::ShuttingDown, Duration::ZERO),
            _ => (Reason::Unavailable, Duration::ZERO),
        };
        Self::Transient {
            reason: close_reason_name(reason).into(),
            wait,
        }
    }
}

impl From<SseOpenError> for Refusal {
    fn from(error: SseOpenError) -> Self {
        match error {
            SseOpenError::Rejected(json) => {
                let error: Value = serde_json::from_str(&json).unwrap_or_default();
                let code = error["data"]["code"].as_str().unwrap_or("forbidden");
                let message = match code {
                    "missing_credentials" => {
                        "no login: send Authorization, ?token= or a cookie from an allowed origin"
                    }
                    _ => error["message"].as_str().unwrap_or("refused"),
                };
                Self::Permanent {
                    code: code.into(),
                    message: message.into(),
                }
            }
            SseOpenError::Disconnected => Self::Disconnected,
            SseOpenError::Closed(reason) => reason.into(),
        }
    }
}

/// Builds a 4xx response with the status that fits `code`.
pub(super) fn permanent_error_response(code: &str, message: &str) -> Response<Full<Bytes>> {
    let status = error_status(code);
    // The message may quote the request, and libraries that fetch a stream insert such a body too.
    let mut body = Vec::new();
    write_json_without_markup(
        to_json_text(&ErrorBody::new(code, message)).as_bytes(),
        &mut body,
    );
    let mut response = json_response(status, body);
    if status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn error_status(code: &str) -> StatusCode {
    match code {
        "bad_request" | "invalid_params" | "unknown_event" | "too_large" => StatusCode::BAD_REQUEST,
        "missing_credentials"
        | "invalid_session"
        | "expired_session"
        | "user_mismatch"
        | "invalid_token"
        | "expired_token"
        | "revoked_token"
        | "unauthorized"
        | "invalid_user" => StatusCode::UNAUTHORIZED,
        _ => StatusCode::FORBIDDEN,
    }
}

/// Builds a 200 response that proxies pass on at once.
pub(super) fn event_stream_response(body: Vec<u8>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/event-stream; charset=utf-8"),
    );
    headers.insert(
        CACHE_CONTROL,
        HeaderValue::from_static("no-store, no-transform"),
    );
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Returns a client's delay before it reconnects. Browsers add no jitter themselves.
pub(super) fn random_retry_delay() -> Duration {
    let jitter = u64::from_le_bytes(random::bytes()) % RETRY_JITTER_MS;
    Duration::from_millis(MIN_RETRY_DELAY_MS + jitter)
}
