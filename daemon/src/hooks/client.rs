//! HTTP client for hooks: signs requests, retries transient failures, and backs off from an
//! application that is overloaded or down.

use std::{
    pin::pin,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Method, Request, StatusCode, Uri, header::CONTENT_TYPE};
use tidings_common::{
    backoff::{Backoff, RequestPermit, RequestQueue},
    clock::now_ms,
    http_client::{
        HttpError, PoolConfig, PooledClient, ProxyChoice, format_error_chain, parse_retry_after,
        read_body,
    },
    tls,
};
use tidings_config as config;
use tidings_config::Secret;
use tokio::time::{Instant, timeout_at};

use super::{
    response::{self, ResponseParseError, ResponsesById},
    wire,
};

/// Maximum number of concurrent requests per hook.
pub(super) const MAX_IN_FLIGHT_REQUESTS: usize = 32;

/// Longest delay between two retries of a request, or two probes of a failing hook.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delays between the retries of a request.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), MAX_RETRY_DELAY);

/// Maximum size of a response body, far above any legitimate one.
const MAX_RESPONSE_BYTES: usize = 10 << 20;

/// Reason why a hook call produced no usable response.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("the request timed out")]
    Timeout,
    /// The hook is overloaded, so the event was never sent.
    #[error("too many events are queued for the hook")]
    QueueFull,
    #[error("{reason}")]
    Transport {
        reason: String,
        /// Whether the request may have reached the application.
        maybe_delivered: bool,
    },
    #[error(
        "the hook returned {0}; redirects are not followed: check the URL, or set X-Forwarded-Proto in the hook's headers"
    )]
    Redirect(StatusCode),
    #[error("the hook returned {status}{hint}", hint = misconfiguration_hint(.status))]
    HttpErrorStatus {
        status: StatusCode,
        retry_after: Option<Duration>,
    },
    #[error("invalid response (see docs/hooks.md): {0}")]
    InvalidResponse(ResponseParseError),
    #[error(
        "the response has no result with the event's id; to allow a client, return {{\"id\": ID}}"
    )]
    MissingResult,
    /// The hook has responded, but the node could not do all that its result asks for.
    #[error("an action of the result failed")]
    ActionFailed,
}

/// Returns a hint at the likely misconfiguration behind an HTTP status.
fn misconfiguration_hint(status: &StatusCode) -> &'static str {
    match status.as_u16() {
        400 => ": does the application accept the URL's host? The hook's headers can set another",
        401 => ": is the secret the same on both sides?",
        403 => {
            ": is the route exempt from CSRF protection and host checks, and is the secret the same on both sides?"
        }
        404 | 405 => ": is the URL's path correct?",
        _ => "",
    }
}

impl HookError {
    /// Returns whether an event in the request may have caused the error.
    pub(super) fn may_be_caused_by_payload(&self) -> bool {
        matches!(
            self,
            Self::HttpErrorStatus { .. } | Self::InvalidResponse(_)
        ) && !self.is_retryable()
    }

    /// Returns whether the request definitely did not reach the application.
    pub(super) fn is_undelivered(&self) -> bool {
        matches!(
            self,
            Self::QueueFull
                | Self::Transport {
                    maybe_delivered: false,
                    ..
                }
        )
    }

    /// Returns whether retrying the same request may succeed.
    pub(super) fn is_retryable(&self) -> bool {
        match self {
            Self::Transport { .. } => true,
            Self::HttpErrorStatus { status, .. } => {
                matches!(status.as_u16(), 429 | 502 | 503 | 504)
            }
            Self::Timeout
            | Self::QueueFull
            | Self::Redirect(_)
            | Self::InvalidResponse(_)
            | Self::MissingResult
            | Self::ActionFailed => false,
        }
    }
}

impl From<HttpError> for HookError {
    fn from(error: HttpError) -> Self {
        Self::Transport {
            reason: format_error_chain(&error),
            // Only a failure to connect counts as proof that the application received nothing.
            maybe_delivered: !matches!(error, HttpError::Connect(_)),
        }
    }
}

/// HTTP client for one hook URL.
pub(super) struct HookClient {
    http_client: PooledClient,
    uri: Uri,
    signing_secret: Secret,
    timeout: Duration,
    /// The configured headers, which cannot replace the signature.
    headers: HeaderMap,
    pub(super) queue: RequestQueue,
}

impl HookClient {
    pub(super) fn new(hook: &config::Hook) -> Result<Self, String> {
        let roots = tls::trusted_roots(hook.ca.as_deref())?;
        let proxy = ProxyChoice::Direct.unless_configured(hook.proxy.as_ref().map(Secret::expose));
        let http_client = PooledClient::new(PoolConfig::new(roots, hook.timeout, proxy))?;
        let signing_secret = hook.secret.clone().ok_or("no secret is configured")?;
        Ok(Self {
            http_client,
            uri: hook
                .url
                .expose()
                .parse()
                .map_err(|_| "the URL is invalid")?,
            signing_secret,
            headers: hook.headers.iter().cloned().collect(),
            timeout: hook.timeout,
            // Each event's timeout must span a few probes.
            queue: RequestQueue::new(
                MAX_IN_FLIGHT_REQUESTS,
                MAX_RETRY_DELAY.min(hook.timeout / 3),
            ),
        })
    }

    /// Sends `body`, retrying with backoff until there is a response or the timeout expires.
    /// Returns the responses by event id.
    ///
    /// `request_timeout` is re-evaluated while waiting, since it can grow.
    pub(super) async fn send_with_retry<'a>(
        &'a self,
        mut permit: RequestPermit<'a>,
        body: &Bytes,
        request_timeout: impl Fn() -> Duration,
    ) -> Result<ResponsesById, HookError> {
        let retry_deadline = Instant::now() + self.timeout;
        let mut backoff = RETRY_BACKOFF;
        let mut any_delivered = false;
        loop {
            let result =
                await_with_extendable_timeout(self.send_once(body), &request_timeout).await;
            adjust_pace(permit, result.as_ref().err());
            let mut error = match result {
                Ok(response) => {
                    return response::parse_responses(&response)
                        .map_err(HookError::InvalidResponse);
                }
                Err(error) => error,
            };
            any_delivered |= !error.is_undelivered();
            if let HookError::Transport {
                maybe_delivered, ..
            } = &mut error
            {
                *maybe_delivered = any_delivered;
            }
            let delay = backoff.next_delay();
            if !error.is_retryable() || Instant::now() + delay >= retry_deadline {
                return Err(error);
            }
            tokio::time::sleep(delay).await;
            permit = timeout_at(retry_deadline, self.queue.acquire())
                .await
                .map_err(|_| error)?;
        }
    }

    async fn send_once(&self, body: &Bytes) -> Result<Bytes, HookError> {
        let signature =
            wire::compute_signature_header(self.signing_secret.expose(), now_ms() / 1000, body);
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(self.uri.clone())
            .header(CONTENT_TYPE, "application/json")
            .header("Tidings-Signature", signature)
            .body(Full::new(body.clone()))
            .map_err(|error| HookError::Transport {
                reason: format_error_chain(&error),
                maybe_delivered: false,
            })?;
        for (name, value) in &self.headers {
            request
                .headers_mut()
                .entry(name)
                .or_insert_with(|| value.clone());
        }
        let response = self.http_client.send(request).await?;
        let status = response.status();
        if status.is_redirection() {
            return Err(HookError::Redirect(status));
        }
        if !status.is_success() {
            let retry_after = parse_retry_after(response.headers(), SystemTime::now());
            return Err(HookError::HttpErrorStatus {
                status,
                retry_after,
            });
        }
        Ok(read_body(response, MAX_RESPONSE_BYTES).await?.into_body())
    }
}

fn adjust_pace(permit: RequestPermit<'_>, error: Option<&HookError>) {
    match error {
        Some(HookError::Timeout) => permit.record_slow_request(),
        Some(HookError::Transport { .. }) => permit.record_overload(None),
        Some(error @ HookError::HttpErrorStatus { retry_after, .. }) if error.is_retryable() => {
            permit.record_overload(*retry_after)
        }
        _ => permit.record_success(),
    }
}

/// Awaits `request` until `request_timeout` has elapsed, re-checking at the deadline whether the
/// timeout has grown.
async fn await_with_extendable_timeout(
    request: impl Future<Output = Result<Bytes, HookError>>,
    request_timeout: impl Fn() -> Duration,
) -> Result<Bytes, HookError> {
    let (mut request, started_at) = (pin!(request), Instant::now());
    loop {
        let deadline = started_at + request_timeout();
        if let Ok(response) = timeout_at(deadline, &mut request).await {
            return response;
        }
        if started_at + request_timeout() <= deadline {
            return Err(HookError::Timeout);
        }
    }
}
