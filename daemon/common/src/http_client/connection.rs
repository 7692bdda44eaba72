//! Requests over a single connection, without pooling or retries.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{HttpError, read_body, with_timeout};

/// One HTTP/1.1 connection, closed on drop.
///
/// Requests are written as given, so each needs a `Host` header and a URI that is only a path and
/// query.
#[derive(Debug)]
pub struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    /// Starts HTTP/1.1 on `stream`.
    pub async fn handshake(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, HttpError> {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, driver) = handshake.map_err(|error| HttpError::Connect(error.into()))?;
        // The task ends when `sender` is dropped. Connection errors are reported to each request.
        tokio::spawn(driver);
        Ok(Self(sender))
    }

    /// Sends a request and reads the whole response.
    pub async fn fetch(
        &mut self,
        request: Request<Full<Bytes>>,
        timeout: Duration,
        max_response_bytes: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let exchange = async { read_body(self.send(request).await?, max_response_bytes).await };
        with_timeout(timeout, exchange).await
    }

    /// Sends a request and reads the response head, without a timeout.
    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, HttpError> {
        let response = self.0.send_request(request).await;
        response.map_err(HttpError::from_connection_error)
    }
}
