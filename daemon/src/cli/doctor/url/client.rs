//! Requests to the checked address, each on its own connection. Unlike `PooledClient`, this
//! exposes the certificate and supports upgrades.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Request, Response, body::Incoming, client::conn::http1, http::request::Builder,
};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tidings_common::tls;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::PublicUrl;

/// Timeout for each step of a request.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Size after which the rest of a body is ignored. A node's responses are far smaller.
const MAX_BODY_BYTES: usize = 16 << 10;

/// HTTP/1.1 client for one address.
pub(super) struct Client {
    pub(super) url: PublicUrl,
    connector: TlsConnector,
}

/// A response with the start of its body.
pub(super) struct Reply {
    pub(super) status: u16,
    headers: HeaderMap,
    pub(super) body: String,
}

impl Client {
    pub(super) fn new(url: PublicUrl) -> Result<Self, rustls::Error> {
        let config = tls::client_config(tls::public_ca_roots())?;
        let connector = TlsConnector::from(Arc::new(config));
        Ok(Self { url, connector })
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        with_timeout(TcpStream::connect((self.url.host.as_str(), self.url.port))).await
    }

    pub(super) async fn start_tls(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(self.url.host.clone()).map_err(io::Error::other)?;
        with_timeout(Box::pin(self.connector.connect(name, stream))).await
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub(super) async fn send(
        &self,
        request: Builder,
        body: &'static str,
    ) -> io::Result<Response<Incoming>> {
        let request = request
            .header("host", self.url.authority.as_str())
            .header("user-agent", "tidings-doctor")
            .body(Full::<Bytes>::from(body))
            .map_err(io::Error::other)?;
        let stream = self.connect().await?;
        if self.url.is_tls {
            exchange(Box::new(self.start_tls(stream).await?), request).await
        } else {
            exchange(stream, request).await
        }
    }

    /// Sends a request and reads the response.
    pub(super) async fn fetch(&self, request: Builder, body: &'static str) -> io::Result<Reply> {
        Reply::read(Box::pin(self.send(request, body)).await?).await
    }
}

impl Reply {
    /// Reads a response. Of an event stream, which may never end, it reads only the first chunk.
    pub(super) async fn read(response: Response<Incoming>) -> io::Result<Self> {
        let (head, mut body) = response.into_parts();
        let mut reply = Self {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::new(),
        };
        with_timeout(async move {
            while let Some(frame) = body.frame().await {
                if let Some(data) = frame.map_err(io::Error::other)?.data_ref() {
                    reply.body.push_str(&String::from_utf8_lossy(data));
                }
                if reply.is_event_stream() || reply.body.len() > MAX_BODY_BYTES {
                    break;
                }
            }
            Ok(reply)
        })
        .await
    }

    /// Returns all values of a header, joined as a browser does. Empty if there is none.
    pub(super) fn header(&self, name: &str) -> String {
        let values = self.headers.get_all(name).iter();
        let values: Vec<_> = values.filter_map(|it| it.to_str().ok()).collect();
        values.join(", ")
    }

    pub(super) fn is_event_stream(&self) -> bool {
        self.status == 200 && self.header("content-type").starts_with("text/event-stream")
    }

    /// Returns the message of an error in one of the node's formats, as opposed to a proxy's page.
    pub(super) fn node_error(&self) -> Option<String> {
        // A rejected upgrade has only the message.
        if matches!(
            &*self.body,
            "Transport unknown" | "Session ID unknown" | "Bad request"
        ) {
            return Some(self.body.clone());
        }
        let json: Value = serde_json::from_str(&self.body).ok()?;
        let error = json.get("error").unwrap_or(&json);
        error.get("code")?;
        error["message"].as_str().map(str::to_owned)
    }

    pub(super) fn is_node_error(&self, message: &str) -> bool {
        self.node_error().as_deref() == Some(message)
    }
}

/// Fails with `TimedOut` if `step` takes longer than `STEP_TIMEOUT`.
pub(super) async fn with_timeout<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, step)
        .await
        .unwrap_or_else(|_| {
            let message = format!("no response within {STEP_TIMEOUT:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, message))
        })
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> io::Result<Response<Incoming>> {
    let handshake = http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    // The task ends with the response, which also reports its errors.
    tokio::spawn(connection.with_upgrades());
    with_timeout(async { sender.send_request(request).await.map_err(io::Error::other) }).await
}
