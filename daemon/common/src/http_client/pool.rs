//! Requests over pooled HTTP and HTTPS connections.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response};
pub use reqwest::Body as ResponseBody;
use reqwest::{redirect, retry};
use rustls::RootCertStore;

use super::{
    DEFAULT_USER_AGENT, HttpError, ProxyChoice, format_error_chain, read_body, with_timeout,
};
use crate::tls;

/// Maximum number of redirects for one request.
const MAX_REDIRECTS: usize = 5;

/// Settings of a [`PooledClient`].
#[derive(Debug)]
pub struct PoolConfig {
    /// CA certificates to trust for `https` URLs.
    pub trusted_root_certs: RootCertStore,
    /// Time limit for DNS resolution, the connection and the TLS handshake. The addresses of a host
    /// share it.
    pub connect_timeout: Duration,
    /// The proxy to use.
    pub proxy: ProxyChoice,
    /// Whether to follow redirects, except from HTTPS to HTTP.
    pub follow_redirects: bool,
    /// Whether to keep connections open for later requests.
    pub reuse_connections: bool,
}

/// HTTP client with connection pooling. Clones share the pool.
///
/// If an idle connection closes before any byte of a request is written, the request takes another.
#[derive(Clone, Debug)]
pub struct PooledClient(reqwest::Client);

impl PoolConfig {
    /// Returns settings that reuse connections and follow no redirects.
    pub fn new(
        trusted_root_certs: RootCertStore,
        connect_timeout: Duration,
        proxy: ProxyChoice,
    ) -> Self {
        Self {
            trusted_root_certs,
            connect_timeout,
            proxy,
            follow_redirects: false,
            reuse_connections: true,
        }
    }
}

impl PooledClient {
    /// Creates a client with an empty pool.
    pub fn new(config: PoolConfig) -> Result<Self, String> {
        let tls = tls::client_config(config.trusted_root_certs).map_err(|it| it.to_string())?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(config.connect_timeout)
            .user_agent(DEFAULT_USER_AGENT)
            .retry(retry::never())
            .redirect(match config.follow_redirects {
                true => redirect::Policy::custom(decide_on_redirect),
                false => redirect::Policy::none(),
            })
            .referer(false)
            .no_proxy();
        if !config.reuse_connections {
            builder = builder.pool_max_idle_per_host(0);
        }
        for proxy in config.proxy.resolve()? {
            builder = builder.proxy(proxy);
        }
        builder
            .build()
            .map(Self)
            .map_err(|it| format_error_chain(&it))
    }

    /// Sends a request and reads the whole response. `timeout` includes connecting.
    pub async fn fetch(
        &self,
        request: Request<Full<Bytes>>,
        timeout: Duration,
        max_response_bytes: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let exchange = async { read_body(self.send(request).await?, max_response_bytes).await };
        with_timeout(timeout, exchange).await
    }

    /// Sends a request and reads the response head. Only the connect timeout applies.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<ResponseBody>, HttpError> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, body.to_bytes()).try_into();
        let response = self
            .0
            .execute(request.map_err(HttpError::from_pool_error)?)
            .await;
        response
            .map(Response::from)
            .map_err(HttpError::from_pool_error)
    }
}

fn decide_on_redirect(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let is_https = |url: &reqwest::Url| url.scheme() == "https";
    if attempt.previous().iter().any(is_https) && !is_https(attempt.url()) {
        attempt.error("refused a redirect from HTTPS to HTTP")
    } else if attempt.previous().len() > MAX_REDIRECTS {
        attempt.error("too many redirects")
    } else {
        attempt.follow()
    }
}
