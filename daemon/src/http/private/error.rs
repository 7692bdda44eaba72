//! Why the API does not do what was asked: status, code and a sentence, always in the same form.

use hyper::{
    StatusCode,
    header::{ALLOW, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde_json::{Value, json, value::RawValue};

use super::response::{JsonResponse, Response};
use crate::{
    app::{
        accounts::AccountError,
        admins::{Lockout, LoginError},
        keys::KeyError,
    },
    hub::EmitError,
    json_object::describe_type,
};

/// When to come again if nothing better is known, in seconds.
const DEFAULT_RETRY_AFTER_SECS: u64 = 1;

/// A request that was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ApiError {
    status: StatusCode,
    /// For programs.
    code: &'static str,
    /// For people.
    message: String,
    /// The same request may succeed after so many seconds.
    retry_after: Option<u64>,
    /// The methods that the path knows, if the request's is none of them.
    allow: Option<String>,
}

impl ApiError {
    fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            retry_after: None,
            allow: None,
        }
    }

    /// The same request may succeed after so many seconds.
    fn with_retry_after(mut self, seconds: u64) -> Self {
        self.retry_after = Some(seconds);
        self
    }

    /// The body is no JSON.
    pub(super) fn invalid_json(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_json", message)
    }

    /// Something in the request is not as it must be.
    pub(super) fn invalid_params(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_params", message)
    }

    /// A field holds the wrong kind of value.
    pub(super) fn wrong_type(name: &str, found: &RawValue, allowed: &str) -> Self {
        Self::invalid_params(format!(
            "`{name}` is {}; it must be {allowed}",
            describe_type(found)
        ))
    }

    /// What the path names is not there.
    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    /// What is asked for was there, and is not any more.
    pub(super) fn gone(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GONE, "gone", message)
    }

    /// The path knows other methods.
    pub(super) fn method_not_allowed(allow: String) -> Self {
        let message = format!("this path allows {allow} only");
        let status = StatusCode::METHOD_NOT_ALLOWED;
        Self {
            allow: Some(allow),
            ..Self::new(status, "method_not_allowed", message)
        }
    }

    /// The body, or a line of it, has more bytes than `limits.api_body`.
    pub(super) fn too_large(what: &str, limit: usize) -> Self {
        let message = format!("{what} has more than {limit} bytes (limits.api_body)");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    }

    /// The request's head has more bytes than `limits.header`.
    pub(super) fn header_too_large(limit: usize) -> Self {
        let message = format!("the request's head has more than {limit} bytes (limits.header)");
        Self::new(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "too_large",
            message,
        )
    }

    /// The body did not arrive in time, or broke off.
    pub(super) fn incomplete_body(message: &str) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "timeout", message)
    }

    /// The session of an admin may not be used so.
    pub(super) fn forbidden(message: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    /// There is no session of an admin, or not any more.
    pub(super) fn not_logged_in() -> Self {
        let message = "log in at /admin/ first";
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
    }

    /// The body must be JSON and say so.
    pub(super) fn unsupported_media_type() -> Self {
        let message = "the Content-Type must be application/json";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        Self::new(status, "unsupported_media_type", message)
    }

    /// The node is leaving.
    pub(super) fn draining() -> Self {
        let message = "this node is shutting down, send it to another one or try again";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "draining", message)
            .with_retry_after(DEFAULT_RETRY_AFTER_SECS)
    }

    /// Something else is in the way.
    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "conflict", message)
    }

    /// It cannot be done now.
    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self::new(status, "unavailable", message).with_retry_after(DEFAULT_RETRY_AFTER_SECS)
    }

    /// The node is at fault; the log says more.
    pub(super) fn internal() -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "an internal error, see the node's log",
        )
    }

    /// What the answer's status is.
    pub(super) fn status(&self) -> StatusCode {
        self.status
    }

    /// `{"error":{"code","message"}}`.
    pub(super) fn to_json(&self) -> Value {
        json!({ "error": { "code": self.code, "message": self.message } })
    }

    /// The answer, without what only HTTP has to say.
    pub(in crate::http) fn to_json_response(&self) -> JsonResponse {
        JsonResponse::new(self.status, self.to_json().to_string())
    }

    /// The answer to the request.
    pub(super) fn http_response(&self) -> Response {
        let mut http_response = self.to_json_response().http_response();
        http_response.headers_mut().extend(self.headers());
        http_response
    }

    /// What only HTTP has to say.
    pub(super) fn headers(&self) -> Vec<(HeaderName, HeaderValue)> {
        let mut headers = Vec::new();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.push((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")));
        }
        if let Some(seconds) = self.retry_after {
            headers.push((RETRY_AFTER, HeaderValue::from(seconds)));
        }
        if let Some(allow) = self.allow.as_deref().and_then(|allow| allow.parse().ok()) {
            headers.push((ALLOW, allow));
        }
        headers
    }
}

impl From<EmitError> for ApiError {
    fn from(error: EmitError) -> Self {
        match error {
            EmitError::Namespace(_)
            | EmitError::Room(_)
            | EmitError::EventName(_)
            | EmitError::TooLong(_) => Self::invalid_params(error.to_string()),
            EmitError::History(_) | EmitError::Joining => Self::unavailable(error.to_string()),
            EmitError::Draining => Self::draining(),
        }
    }
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        let status = StatusCode::from_u16(error.status()).expect("it names a status");
        let retry_after =
            (status == StatusCode::SERVICE_UNAVAILABLE).then_some(DEFAULT_RETRY_AFTER_SECS);
        Self {
            retry_after,
            ..Self::new(status, error.code(), error.to_string())
        }
    }
}

impl From<LoginError> for ApiError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Account(error) => error.into(),
            LoginError::Locked(Lockout {
                retry_after: after, ..
            }) => {
                let message = "too many failed attempts to log in";
                let status = StatusCode::TOO_MANY_REQUESTS;
                Self::new(status, "rate_limited", message).with_retry_after(after.seconds())
            }
        }
    }
}

impl From<KeyError> for ApiError {
    fn from(error: KeyError) -> Self {
        let status = StatusCode::from_u16(error.status()).expect("it names a status");
        let retry_after = match &error {
            KeyError::RateLimited(after) => Some(after.seconds()),
            KeyError::Unavailable(_) => Some(DEFAULT_RETRY_AFTER_SECS),
            KeyError::Unauthorized | KeyError::Forbidden(_) => None,
        };
        Self {
            retry_after,
            ..Self::new(status, error.code(), error.to_string())
        }
    }
}
