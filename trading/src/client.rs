//! HTTP client for brokers, the gateway and Discord.

use std::{error::Error, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Method, Request, Response, StatusCode, header, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tidings_common::{
    http_client::{
        HttpError, PoolConfig, PooledClient, ProxyChoice, ResponseBody, format_error_chain,
        with_timeout,
    },
    tls,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        handshake::client::generate_key,
        protocol::{Role, WebSocketConfig},
    },
};

/// Time limit for a whole request, including the response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size, far above any legitimate one.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// WebSocket read buffer size. The default of 128 KiB is too large with one socket per account.
const WEBSOCKET_READ_BUFFER_BYTES: usize = 4 << 10;

/// Error for a request that got no response. Unless `is_request_unsent` is set, the request may
/// have taken effect.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct TransportError {
    message: String,
    /// Whether the request certainly was not sent.
    pub(crate) was_never_sent: bool,
}

impl From<HttpError> for TransportError {
    fn from(error: HttpError) -> Self {
        let message = match &error {
            HttpError::Timeout(timeout) => format!("no answer within {} s", timeout.as_secs()),
            error => format_error_chain(error),
        };
        Self {
            message,
            was_never_sent: error.is_request_unsent(),
        }
    }
}

/// Client WebSocket connection.
pub(crate) type WebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// HTTP response with its complete body.
pub(crate) struct ClientResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl ClientResponse {
    #[cfg(test)]
    pub(crate) fn new(status: u16, headers: &[(&'static str, &str)], body: &str) -> Self {
        let headers = headers.iter().map(|(name, value)| {
            let name = header::HeaderName::from_static(name);
            (name, value.parse().unwrap())
        });
        Self {
            status: StatusCode::from_u16(status).unwrap(),
            headers: headers.collect(),
            body: body.to_owned().into(),
        }
    }

    /// Parses the body as JSON, or returns `Null`.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// HTTP client with connection pooling. Never repeats a request that may have been sent.
#[derive(Clone, Debug)]
pub(crate) struct HttpClient(PooledClient);

impl HttpClient {
    /// Creates a client for brokers and Discord, which uses the environment's proxy.
    pub(crate) fn new() -> Self {
        Self::with_proxy(ProxyChoice::Environment)
    }

    /// Creates a client for the gateway and the trader's own API.
    pub(crate) fn direct() -> Self {
        Self::with_proxy(ProxyChoice::Direct)
    }

    fn with_proxy(proxy: ProxyChoice) -> Self {
        // Shorter than the request timeout, so that a connect timeout is known to have sent nothing.
        let connect_timeout = REQUEST_TIMEOUT / 2;
        let client = PooledClient::new(PoolConfig::new(
            tls::public_ca_roots(),
            connect_timeout,
            proxy,
        ));
        Self(client.expect("aws-lc supports the default TLS versions"))
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn execute(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<ClientResponse, TransportError> {
        let response = self.0.fetch(request, REQUEST_TIMEOUT, MAX_RESPONSE_BYTES);
        let (head, body) = response.await?.into_parts();
        Ok(ClientResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }

    /// Sends a request with an optional JSON body, and reads the whole response.
    pub(crate) async fn send_json(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<ClientResponse, TransportError> {
        self.execute(build_json_request(method, url, headers, body)?)
            .await
    }

    /// Posts a URL-encoded form, and reads the whole response.
    pub(crate) async fn post_form(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        form: &[(&str, &str)],
    ) -> Result<ClientResponse, TransportError> {
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .finish();
        self.execute(build_request(
            Method::POST,
            url,
            headers,
            Some(("application/x-www-form-urlencoded", body)),
        )?)
        .await
    }

    /// Sends a GET without a time or size limit. The caller reads the body.
    pub(crate) async fn get_streaming(
        &self,
        url: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response<ResponseBody>, TransportError> {
        let request = build_json_request(Method::GET, url, headers, None)?;
        Ok(self.0.send(request).await?)
    }

    /// Opens a WebSocket. The URL may use a `ws` or `http` scheme.
    pub(crate) async fn connect_websocket(
        &self,
        url: &str,
        headers: &[(&str, &str)],
    ) -> Result<WebSocket, TransportError> {
        let url = match url.strip_prefix("ws") {
            Some(rest) => format!("http{rest}"),
            None => url.to_owned(),
        };
        let mut request = Request::builder()
            .uri(url)
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, generate_key());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request
            .body(Full::default())
            .map_err(|error| to_transport_error(&error))?;
        let response = with_timeout(REQUEST_TIMEOUT, self.0.send(request)).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let status = response.status();
            return Err(transport_error_from_message(format!(
                "the stream answers {status}"
            )));
        }
        let upgraded = hyper::upgrade::on(response).await;
        let io = TokioIo::new(upgraded.map_err(|error| to_transport_error(&error))?);
        let config = WebSocketConfig::default().read_buffer_size(WEBSOCKET_READ_BUFFER_BYTES);
        Ok(WebSocketStream::from_raw_socket(io, Role::Client, Some(config)).await)
    }
}

fn build_json_request(
    method: Method,
    url: &str,
    headers: &[(&str, &str)],
    body: Option<&Value>,
) -> Result<Request<Full<Bytes>>, TransportError> {
    build_request(
        method,
        url,
        headers,
        body.map(|body| ("application/json", body.to_string())),
    )
}

/// Builds a request. Without a body it has no `Content-Type`, for which Schwab would refuse it.
fn build_request(
    method: Method,
    url: &str,
    headers: &[(&str, &str)],
    content_type_and_body: Option<(&str, String)>,
) -> Result<Request<Full<Bytes>>, TransportError> {
    let (content_type, body) = content_type_and_body.unzip();
    let content_header = match content_type {
        Some(content_type) => Some(("Content-Type", content_type)),
        // Some servers answer 411 otherwise (RFC 9110, 8.6).
        None => (method == Method::POST).then_some(("Content-Length", "0")),
    };
    let mut request = Request::builder().method(method).uri(url);
    for (name, value) in content_header.iter().chain(headers) {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::from(body.unwrap_or_default()));
    request.map_err(|error| TransportError {
        was_never_sent: true,
        ..to_transport_error(&error)
    })
}

/// Converts an error, including its chain of sources.
fn to_transport_error(error: &dyn Error) -> TransportError {
    transport_error_from_message(format_error_chain(error))
}

fn transport_error_from_message(message: String) -> TransportError {
    TransportError {
        message,
        was_never_sent: false,
    }
}
