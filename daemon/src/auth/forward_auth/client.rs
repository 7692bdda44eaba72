//! Sends the checks of logins to the application, at its pace.

use std::{
    net::IpAddr,
    sync::Once,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    header::{ACCEPT, AUTHORIZATION, COOKIE, SET_COOKIE, USER_AGENT},
};
use tidings_common::{
    backoff::{MAX_RETRY_AFTER, RequestPermit, RequestQueue},
    expiring_map::{MapLimits, SharedExpiringMap},
    http_client::{
        DEFAULT_USER_AGENT, HttpError, PoolConfig, PooledClient, ProxyChoice, format_error_chain,
        parse_retry_after,
    },
    tls,
};
use tidings_config::{ForwardAuthSettings, Secret};
use tokio::{sync::Semaphore, time::timeout};

use super::{ForwardError, ForwardedCredentials, MAX_RESPONSE_BYTES, busy_error};

/// Maximum time that a request waits for its turn.
pub(super) const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of requests that are queued or in flight, with those whose clients have left.
const MAX_PENDING_REQUESTS: usize = 1024;

/// Longest interval between the probes of an overloaded application.
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Pause for an address after a 429 without `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Maximum memory of the addresses that the application has limited.
const MAX_LIMITED_ADDRESSES_BYTES: usize = 1 << 20;

pub(super) struct ApplicationClient {
    settings: ForwardAuthSettings,
    http_client: PooledClient,
    queue: RequestQueue,
    pending_requests: Semaphore,
    /// When each address that got a 429 may be checked again.
    limited_addresses: SharedExpiringMap<IpAddr, Instant>,
    set_cookie_warning: Once,
}

impl ApplicationClient {
    pub(super) fn new(settings: &ForwardAuthSettings) -> Result<Self, String> {
        let roots = tls::trusted_roots(settings.ca.as_deref())?;
        let proxy =
            ProxyChoice::Direct.unless_configured(settings.proxy.as_ref().map(Secret::expose));
        Ok(Self {
            settings: settings.clone(),
            http_client: PooledClient::new(PoolConfig::new(roots, settings.timeout, proxy))?,
            queue: RequestQueue::new(settings.concurrency, MAX_PROBE_INTERVAL),
            pending_requests: Semaphore::new(MAX_PENDING_REQUESTS),
            limited_addresses: SharedExpiringMap::disposable(MapLimits {
                ttl: MAX_RETRY_AFTER,
                max_bytes: MAX_LIMITED_ADDRESSES_BYTES,
                max_entries: None,
            }),
            set_cookie_warning: Once::new(),
        })
    }

    /// Sends a check when it is its turn.
    pub(super) async fn fetch(
        &self,
        credentials: &ForwardedCredentials,
    ) -> Result<Response<Bytes>, ForwardError> {
        let request = self.build_request(credentials)?;
        let _pending = self.pending_requests.try_acquire().map_err(busy_error)?;
        let permit = timeout(QUEUE_TIMEOUT, self.queue.acquire())
            .await
            .map_err(busy_error)?;
        if self.is_limited(credentials.ip) {
            return Err(ForwardError::Unavailable(
                "it has returned 429 for the client's address".to_owned(),
            ));
        }
        match self
            .http_client
            .fetch(request, self.settings.timeout, MAX_RESPONSE_BYTES)
            .await
        {
            Ok(response) => {
                self.adjust_pace(permit, &response, credentials.ip);
                Ok(response)
            }
            Err(error) => {
                if matches!(error, HttpError::Timeout(_)) {
                    permit.record_overload(None);
                }
                Err(ForwardError::Unavailable(format_error_chain(&error)))
            }
        }
    }

    /// Warns, once, if the response to a valid login renews a cookie that expires.
    pub(super) fn warn_if_cookie_is_set(&self, response: &Response<Bytes>) {
        let cookies = response.headers().get_all(SET_COOKIE);
        let mut attributes = cookies
            .iter()
            .flat_map(|it| it.as_bytes().split(|byte| *byte == b';').skip(1));
        let is_expiry = |attribute: &[u8]| {
            let attribute = attribute.trim_ascii().to_ascii_lowercase();
            attribute.starts_with(b"expires=") || attribute.starts_with(b"max-age=")
        };
        if attributes.any(is_expiry) {
            self.set_cookie_warning.call_once(|| {
                tracing::warn!(
                    "the route of auth.forward sets a cookie, which no browser receives; if that \
                     renews the session, users may be logged out early (see docs/auth.md)"
                );
            });
        }
    }

    fn is_limited(&self, ip: IpAddr) -> bool {
        let now = Instant::now();
        self.limited_addresses
            .lock()
            .get_mut(&ip, now)
            .is_some_and(|until| *until > now)
    }

    fn adjust_pace(&self, permit: RequestPermit<'_>, response: &Response<Bytes>, ip: IpAddr) {
        let retry_after = parse_retry_after(response.headers(), SystemTime::now())
            .map(|it| it.min(MAX_RETRY_AFTER));
        match response.status() {
            // Rate limits are usually by address, and one client must not lock out all others.
            StatusCode::TOO_MANY_REQUESTS if self.is_limited(ip) => {}
            StatusCode::TOO_MANY_REQUESTS => {
                let now = Instant::now();
                let until = now + retry_after.unwrap_or(DEFAULT_RETRY_AFTER);
                self.limited_addresses.lock().insert(
                    ip,
                    until,
                    size_of::<(IpAddr, Instant)>(),
                    now,
                );
                permit.record_overload(None);
            }
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
                permit.record_overload(retry_after)
            }
            _ => permit.record_success(),
        }
    }

    fn build_request(
        &self,
        credentials: &ForwardedCredentials,
    ) -> Result<Request<Full<Bytes>>, ForwardError> {
        let ip = credentials.ip.to_canonical().to_string();
        let user_agent = credentials
            .user_agent
            .as_deref()
            .unwrap_or(DEFAULT_USER_AGENT);
        let scheme = if credentials.uses_tls {
            "https"
        } else {
            "http"
        };
        let mut request = Request::get(self.settings.url.expose())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, user_agent.as_bytes())
            .header("x-forwarded-for", &ip)
            .header("x-real-ip", &ip)
            .header("x-forwarded-proto", scheme);
        if let Some(host) = &credentials.host {
            request = request.header("x-forwarded-host", host.as_bytes());
        }
        if let Some(cookie) = &credentials.cookie {
            request = request.header(COOKIE, cookie.as_bytes());
        }
        if let Some(authorization) = &credentials.authorization {
            request = request.header(AUTHORIZATION, authorization.as_bytes());
        }
        let request = request.body(Full::default());
        let mut request =
            request.map_err(|_| ForwardError::Rejected("the token has invalid characters"))?;
        for (name, value) in &self.settings.headers {
            request.headers_mut().insert(name, value.clone());
        }
        Ok(request)
    }
}
