//! HTTP/1.1 client for all outgoing requests of the daemon and the trader.
//!
//! | item | connections |
//! |---|---|
//! | [`PooledClient`] | HTTP or HTTPS, direct or through a proxy; decompresses gzip |
//! | [`Connection`] | one stream that the caller has opened, such as a Unix socket |
//!
//! `fetch` reads a whole response within a timeout and a size limit. `send` returns after the
//! response head and has neither, for callers that stream the body or upgrade the connection.
//! A request that may have been sent is never retried.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{HeaderMap, Response, body::Body, header::RETRY_AFTER};

mod connection;
mod error;
mod pool;
mod proxy;
#[cfg(test)]
mod tests;

pub use connection::Connection;
pub use error::{HttpError, format_error_chain};
pub use pool::{PoolConfig, PooledClient, ResponseBody};
pub use proxy::{ProxyChoice, is_proxy_url};

/// The `User-Agent` of requests that do not set one.
pub const DEFAULT_USER_AGENT: &str = concat!("tidings/", env!("CARGO_PKG_VERSION"));

/// Reads the body of `response`. Fails if it is larger than `max_bytes` after decompression.
pub async fn read_body(
    response: Response<impl Body<Error: Into<error::BoxError>>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, max_bytes).collect().await;
    let body = body.map_err(HttpError::IncompleteResponse)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Awaits `operation`, or fails with [`HttpError::Timeout`] after `timeout`.
pub async fn with_timeout<T>(
    timeout: Duration,
    operation: impl Future<Output = Result<T, HttpError>>,
) -> Result<T, HttpError> {
    let result = tokio::time::timeout(timeout, operation).await;
    result.map_err(|_| HttpError::Timeout(timeout))?
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110, 10.2.3).
pub fn parse_retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // Saturate if the number overflows.
        return (!text.is_empty()).then(|| Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    let until = httpdate::parse_http_date(text).ok()?;
    Some(until.duration_since(now).unwrap_or_default())
}
