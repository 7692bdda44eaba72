//! Requests over a single connection, without pooling or retries.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, Uri,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
    header::{HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{HttpError, error::BoxError, read_body, with_timeout};
use crate::dial;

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

/// Sends a request to an `https` URL on a new connection, and reads the whole response. `timeout`
/// includes connecting.
pub async fn fetch_on_new_connection(
    tls: &TlsConnector,
    mut request: Request<Full<Bytes>>,
    timeout: Duration,
    max_response_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let exchange = async {
        let stream = connect_tls(tls, request.uri()).await;
        let mut connection = Connection::handshake(stream.map_err(HttpError::Connect)?).await?;
        convert_to_origin_form(&mut request);
        read_body(connection.send(request).await?, max_response_bytes).await
    };
    with_timeout(timeout, exchange).await
}

async fn connect_tls(tls: &TlsConnector, url: &Uri) -> Result<TlsStream<TcpStream>, BoxError> {
    let authority = url.authority().ok_or("the URL has no host")?;
    if url.scheme_str() != Some("https") {
        return Err("the URL does not use HTTPS".into());
    }
    // IPv6 addresses are enclosed in brackets.
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    let stream = dial::connect(&host, authority.port_u16().unwrap_or(443)).await?;
    Ok(tls.connect(ServerName::try_from(host)?, stream).await?)
}

/// Moves the authority of the request's URL into the `Host` header (RFC 9112, section 3.2.1).
pub(super) fn convert_to_origin_form(request: &mut Request<Full<Bytes>>) {
    let url = std::mem::replace(request.uri_mut(), Uri::from_static("/"));
    if let Some(authority) = url.authority() {
        let host = HeaderValue::from_str(authority.as_str());
        let host = host.expect("an authority has no control characters");
        request.headers_mut().insert(HOST, host);
    }
    if let Some(path) = url.path_and_query() {
        *request.uri_mut() = Uri::from(path.clone());
    }
}
