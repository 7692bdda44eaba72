//! Sends requests to IBKR within its rate limit.

use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use tidings_trading_common::http::SIMULATED_EXCHANGE_HEADER;

use crate::{
    broker::{
        BrokerError,
        rate_limit::{Permit, RequestRateLimiter},
    },
    client::{ClientResponse, HttpClient, WebSocket},
};

/// Time for which IBKR blocks a client that exceeded the rate limit.
const RATE_LIMIT_BLOCK_DURATION: Duration = Duration::from_secs(15 * 60);

/// The only holder of the HTTP client, so that no request goes without a permit.
pub(super) struct Transport {
    http_client: HttpClient,
    pub(super) rate_limiter: RequestRateLimiter,
    /// Whether the server is the simulated exchange.
    is_simulated: AtomicBool,
}

impl Transport {
    pub(super) fn new(http_client: HttpClient, requests_per_minute: NonZeroU32) -> Self {
        // IBKR's limit is per second.
        let rate = NonZeroU32::new(requests_per_minute.get() / 60).unwrap_or(NonZeroU32::MIN);
        Self {
            http_client,
            rate_limiter: RequestRateLimiter::new(rate, Duration::from_secs(1)),
            is_simulated: AtomicBool::new(false),
        }
    }

    pub(super) fn is_simulated(&self) -> bool {
        self.is_simulated.load(Relaxed)
    }

    /// Sends one request. Fails at once while IBKR blocks the client, because the caller may hold a
    /// lock that an order needs.
    pub(super) async fn send(
        &self,
        permit: Permit,
        method: Method,
        url: &str,
        token: Option<&str>,
        content_type_and_body: Option<(&str, String)>,
    ) -> Result<ClientResponse, BrokerError> {
        if let Some(remaining) = self.rate_limiter.remaining_pause() {
            return Err(BrokerError::RateLimited(remaining));
        }
        self.rate_limiter.admit(permit).await;
        let (content_type, body) = content_type_and_body.unzip();
        let mut request = Request::builder().method(&method).uri(url);
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        if let Some(content_type) = content_type {
            request = request.header(header::CONTENT_TYPE, content_type);
        } else if method == Method::POST {
            request = request.header(header::CONTENT_LENGTH, 0);
        }
        let request = request.body(Full::from(body.unwrap_or_default()));
        let request = request.map_err(|error| BrokerError::RequestNotSent(error.to_string()))?;
        let response = self.http_client.execute(request).await?;
        self.is_simulated.store(
            response.headers.contains_key(SIMULATED_EXCHANGE_HEADER),
            Relaxed,
        );
        if response.status == StatusCode::TOO_MANY_REQUESTS {
            self.rate_limiter.pause_requests(RATE_LIMIT_BLOCK_DURATION);
            return Err(BrokerError::RateLimited(RATE_LIMIT_BLOCK_DURATION));
        }
        Ok(response)
    }

    pub(super) async fn connect_websocket(
        &self,
        url: &str,
        cookie: &str,
    ) -> Result<WebSocket, BrokerError> {
        self.rate_limiter.admit(Permit::Wait).await;
        // The value that ibind and ibkr-conduit send, and so the only one known to work with OAuth.
        let headers = [("Cookie", cookie), ("User-Agent", "ClientPortalGW/1")];
        Ok(self.http_client.connect_websocket(url, &headers).await?)
    }
}
