//! Errors of the private API, each with an HTTP status, a code and a message.

use hyper::{
    StatusCode,
    header::{ALLOW, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde_json::value::RawValue;
use tidings_common::json_object::describe_json_type;
use tidings_dataplane::hub::EmitError;

use super::response::{JsonResponse, Response};
use crate::{
    auth::{
        accounts::AccountError,
        admins::{Lockout, LoginError},
        keys::ApiKeyError,
    },
    http::bodies::ErrorBody,
};

/// `Retry-After` value when no better estimate is available.
const DEFAULT_RETRY_AFTER_SECS: u64 = 1;

/// An error response of the private API.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    status: StatusCode,
    /// Machine-readable error code.
    code: &'static str,
    /// Human-readable description.
    message: String,
    /// Seconds after which a retry may succeed.
    retry_after_secs: Option<u64>,
    /// Value of the `Allow` header of a 405 response.
    allowed_methods: Option<String>,
    /// Whether every node would respond alike, although the status is 503.
    is_cluster_wide: bool,
}

impl ApiError {
    fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            retry_after_secs: None,
            allowed_methods: None,
            is_cluster_wide: false,
        }
    }

    /// Shows in `tidings tail` that an emit could not be parsed.
    pub(super) fn report_malformed_emit(&self) {
        tidings_dataplane::hub::tail::report_malformed("HTTP emit", &self.message);
    }

    /// Sets the `Retry-After` header.
    fn with_retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_secs = Some(seconds);
        self
    }

    /// 400: the body is not valid JSON.
    pub(super) fn invalid_json(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_json", message)
    }

    /// 400: a field or parameter is invalid.
    pub(super) fn invalid_params(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_params", message)
    }

    /// 400: a field has the wrong JSON type.
    pub(super) fn wrong_type(name: &str, found: &RawValue, allowed: &str) -> Self {
        Self::invalid_params(format!(
            "`{name}` is {}; it must be {allowed}",
            describe_json_type(found)
        ))
    }

    /// 404: the resource does not exist.
    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    /// 410: the resource no longer exists.
    pub(super) fn gone(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GONE, "gone", message)
    }

    /// 405: the path supports only the methods in `allow`.
    pub(super) fn method_not_allowed(allow: String) -> Self {
        let message = format!("this path allows {allow} only");
        let status = StatusCode::METHOD_NOT_ALLOWED;
        Self {
            allowed_methods: Some(allow),
            ..Self::new(status, "method_not_allowed", message)
        }
    }

    /// 413: the body, or a line of it, exceeds `limits.api_body`.
    pub(super) fn body_too_large(what: &str, limit: usize) -> Self {
        let message = format!("{what} has more than {limit} bytes (limits.api_body)");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    }

    /// 431: the request head exceeds `limits.header`.
    pub(super) fn header_too_large(limit: usize) -> Self {
        let message = format!("the request's head has more than {limit} bytes (limits.header)");
        Self::new(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "too_large",
            message,
        )
    }

    /// 408: the body timed out, or the request was aborted.
    pub(super) fn incomplete_body(message: &str) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "timeout", message)
    }

    /// 403: an admin session is not allowed to make this request.
    pub(super) fn forbidden(message: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    /// 401: the admin session is missing or has expired.
    pub(super) fn not_logged_in() -> Self {
        let message = "log in at /admin/ first";
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
    }

    /// 415: the `Content-Type` is not JSON.
    pub(super) fn unsupported_media_type() -> Self {
        let message = "the Content-Type must be application/json";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        Self::new(status, "unsupported_media_type", message)
    }

    /// 503: the node is draining.
    pub(super) fn node_draining() -> Self {
        let message = "this node is shutting down; retry, or send the request to another node";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "draining", message)
            .with_retry_after(DEFAULT_RETRY_AFTER_SECS)
    }

    /// 409: the request conflicts with the current state.
    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "conflict", message)
    }

    /// 503: the request cannot be served right now.
    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self::new(status, "unavailable", message).with_retry_after(DEFAULT_RETRY_AFTER_SECS)
    }

    /// 503: the cluster cannot keep up, and reconnects would add to its load.
    pub(super) fn cluster_overloaded() -> Self {
        Self {
            is_cluster_wide: true,
            ..Self::unavailable("the cluster is overloaded")
        }
    }

    /// 500: an internal error, with details in the log.
    pub(super) fn internal() -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "internal error; see the node's log",
        )
    }

    /// Returns the HTTP status.
    pub(super) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns whether the connection ends with this error, because another node may serve the request.
    pub(super) fn closes_connection(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE && !self.is_cluster_wide
    }

    /// Returns the status and JSON body, without the error-specific headers.
    pub(in crate::http) fn to_json_response(&self) -> JsonResponse {
        JsonResponse::with_status(self.status, &ErrorBody::new(self.code, &self.message))
            .close_connection_if(self.closes_connection())
    }

    /// Returns the complete HTTP response.
    pub(super) fn to_http_response(&self) -> Response {
        let mut http_response = self.to_json_response().into_http_response();
        http_response.headers_mut().extend(self.extra_headers());
        http_response
    }

    /// Returns the error-specific headers: `WWW-Authenticate`, `Retry-After` and `Allow`.
    pub(super) fn extra_headers(&self) -> Vec<(HeaderName, HeaderValue)> {
        let mut headers = Vec::new();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.push((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")));
        }
        if let Some(seconds) = self.retry_after_secs {
            headers.push((RETRY_AFTER, HeaderValue::from(seconds)));
        }
        if let Some(allow) = self
            .allowed_methods
            .as_deref()
            .and_then(|allow| allow.parse().ok())
        {
            headers.push((ALLOW, allow));
        }
        headers
    }
}

impl From<EmitError> for ApiError {
    fn from(error: EmitError) -> Self {
        match error {
            EmitError::UnknownNamespace(_)
            | EmitError::InvalidRoomName(_)
            | EmitError::InvalidEventName(_)
            | EmitError::EventTooLarge(_) => Self::invalid_params(error.to_string()),
            EmitError::CommitFailed(_) | EmitError::NodeJoiningCluster => {
                Self::unavailable(error.to_string())
            }
            EmitError::IdConflict => Self::conflict(error.to_string()),
            EmitError::Overloaded => Self::cluster_overloaded(),
            EmitError::NodeDraining => Self::node_draining(),
        }
    }
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        let status = StatusCode::from_u16(error.http_status())
            .expect("account errors have valid status codes");
        let retry_after_secs =
            (status == StatusCode::SERVICE_UNAVAILABLE).then_some(DEFAULT_RETRY_AFTER_SECS);
        Self {
            retry_after_secs,
            ..Self::new(status, error.code(), error.to_string())
        }
    }
}

impl From<LoginError> for ApiError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Account(error) => error.into(),
            LoginError::LockedOut(Lockout {
                retry_after: after, ..
            }) => {
                let message = "too many failed attempts to log in";
                let status = StatusCode::TOO_MANY_REQUESTS;
                Self::new(status, "rate_limited", message).with_retry_after(after.seconds())
            }
        }
    }
}

impl From<ApiKeyError> for ApiError {
    fn from(error: ApiKeyError) -> Self {
        let status =
            StatusCode::from_u16(error.http_status()).expect("key errors have valid status codes");
        let retry_after_secs = match &error {
            ApiKeyError::RateLimited(after) => Some(after.seconds()),
            ApiKeyError::Unavailable(_) => Some(DEFAULT_RETRY_AFTER_SECS),
            ApiKeyError::Unauthorized | ApiKeyError::MissingScope(_) => None,
        };
        Self {
            retry_after_secs,
            ..Self::new(status, error.code(), error.to_string())
        }
    }
}
