//! Requests over pooled HTTP and HTTPS connections.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{client::legacy, rt::TokioExecutor};
use rustls::RootCertStore;

use super::{HttpError, read_body, with_timeout};
use crate::{dial::TcpConnector, tls};

/// Settings of a [`PooledClient`].
#[derive(Debug)]
pub struct PoolConfig {
    /// CA certificates to trust for `https` URLs.
    pub trusted_root_certs: RootCertStore,
    /// Time limit for DNS resolution and the TCP connection. Does not cover the TLS handshake.
    pub connect_timeout: Duration,
    /// Whether to retry on another connection if a reused one closes before the request is written.
    pub retry_unsent_requests: bool,
}

/// HTTP client with connection pooling. Clones share the pool.
#[derive(Clone, Debug)]
pub struct PooledClient(legacy::Client<HttpsConnector<TcpConnector>, Full<Bytes>>);

impl PooledClient {
    /// Creates a client with an empty pool.
    pub fn new(config: PoolConfig) -> Result<Self, rustls::Error> {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls::client_config(config.trusted_root_certs)?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(TcpConnector::new(config.connect_timeout));
        let client = legacy::Client::builder(TokioExecutor::new())
            .retry_canceled_requests(config.retry_unsent_requests)
            .build(connector);
        Ok(Self(client))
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
    ) -> Result<Response<Incoming>, HttpError> {
        self.0
            .request(request)
            .await
            .map_err(HttpError::from_pool_error)
    }
}
