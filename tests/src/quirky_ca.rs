//! Imitates the quirks of other ACME CAs with a proxy in front of Pebble that intercepts requests
//! and rewrites responses.

use std::convert::Infallible;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::pebble::acme_directory_url;
use crate::{PebbleAcmeServer, RawHttpClient, TlsClient};

/// An ACME request from the node.
#[derive(Debug)]
pub struct AcmeRequest {
    /// URL path.
    pub path: String,
    /// Decoded JWS payload, or `null` if there is none.
    pub jws_payload: Value,
}

/// A response to the node.
#[derive(Debug)]
pub struct AcmeResponse {
    /// HTTP status code.
    pub status: u16,
    /// Response headers. Those from Pebble have lower-case names.
    pub headers: Vec<(String, String)>,
    /// Response body.
    pub body: Vec<u8>,
}

impl AcmeResponse {
    /// Creates a response without headers.
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> AcmeResponse {
        AcmeResponse {
            status,
            headers: Vec::new(),
            body: body.into(),
        }
    }

    /// Creates an ACME error response with a type from RFC 8555, section 6.7.
    pub fn acme_error(status: u16, kind: &str) -> AcmeResponse {
        let kind = format!("urn:ietf:params:acme:error:{kind}");
        let body = serde_json::json!({ "type": kind, "detail": "as the test wants" });
        AcmeResponse::new(status, body.to_string())
    }

    /// Returns the response with a header set.
    pub fn with_header(mut self, name: &str, value: &str) -> AcmeResponse {
        self.set_header(name, value);
        self
    }

    /// Sets a header, replacing any previous value.
    pub fn set_header(&mut self, name: &str, value: &str) {
        self.headers.retain(|(it, _)| it != name);
        self.headers.push((name.to_owned(), value.to_owned()));
    }

    /// Edits the JSON body in place.
    pub fn edit_json(&mut self, edit: impl FnOnce(&mut Value)) {
        let mut body = serde_json::from_slice(&self.body).expect("CA response is not JSON");
        edit(&mut body);
        self.body = body.to_string().into_bytes();
    }
}

/// Callback that may return a response to send instead of forwarding the request to Pebble.
type RequestInterceptor = dyn Fn(&AcmeRequest) -> Option<AcmeResponse> + Send + Sync;
/// Callback that modifies Pebble's response before the node receives it.
type ResponseRewriter = dyn Fn(&AcmeRequest, &mut AcmeResponse) + Send + Sync;

/// A running proxy that imitates an ACME CA's quirks, with the Pebble test CA behind it. Both stop
/// on drop.
pub struct QuirkyAcmeProxy {
    pebble: Arc<PebbleAcmeServer>,
    port: u16,
    _server_tasks: JoinSet<()>,
}

impl QuirkyAcmeProxy {
    /// Starts a CA that validates challenges at `localhost:challenge_port`, and issues certificates
    /// valid for a day.
    pub async fn start(
        challenge_port: u16,
        before: impl Fn(&AcmeRequest) -> Option<AcmeResponse> + Send + Sync + 'static,
        after: impl Fn(&AcmeRequest, &mut AcmeResponse) + Send + Sync + 'static,
    ) -> QuirkyAcmeProxy {
        let pebble = Arc::new(PebbleAcmeServer::start_without_nonce_rejects(challenge_port).await);
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("failed to bind a port");
        let port = listener
            .local_addr()
            .expect("listener has a local address")
            .port();
        let hooks: (Arc<RequestInterceptor>, Arc<ResponseRewriter>) =
            (Arc::new(before), Arc::new(after));
        let mut server = JoinSet::new();
        server.spawn(accept_connections(listener, pebble.clone(), hooks));
        QuirkyAcmeProxy {
            pebble,
            port,
            _server_tasks: server,
        }
    }

    /// Returns the ACME directory URL.
    pub fn directory_url(&self) -> String {
        acme_directory_url(self.port)
    }

    /// Returns the path of the CA certificate that verifies the ACME server itself.
    pub fn ca_cert_path(&self) -> String {
        self.pebble.ca_cert_path()
    }

    /// Returns a TLS client that trusts the certificates this CA issues.
    pub async fn trusting_tls_client(&self) -> TlsClient {
        self.pebble.trusting_tls_client().await
    }
}

async fn accept_connections(
    listener: TcpListener,
    pebble: Arc<PebbleAcmeServer>,
    hooks: (Arc<RequestInterceptor>, Arc<ResponseRewriter>),
) {
    let acceptor = TlsAcceptor::from(pebble.https_certificate().server_config());
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, pebble, hooks) = (acceptor.clone(), pebble.clone(), hooks.clone());
        connections.spawn(async move {
            // The handshake fails for clients that do not trust the certificate.
            let Ok(stream) = acceptor.accept(stream).await else {
                return;
            };
            let service = service_fn(|request| {
                let (pebble, hooks) = (pebble.clone(), hooks.clone());
                async move { Ok::<_, Infallible>(handle_request(&pebble, &hooks, request).await) }
            });
            // The node closes the connection after the response.
            let _ = http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn handle_request(
    pebble: &PebbleAcmeServer,
    (before, after): &(Arc<RequestInterceptor>, Arc<ResponseRewriter>),
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let body = body
        .collect()
        .await
        .expect("failed to read the request body")
        .to_bytes();
    let ca_request = AcmeRequest {
        path: head.uri.path().to_owned(),
        jws_payload: decode_jws_payload(&body),
    };
    let ca_response = match before(&ca_request) {
        Some(ca_response) => ca_response,
        None => {
            let header = |name: &str| {
                let value = head.headers.get(name).map(|value| value.to_str());
                value.map(|value| value.expect("visible").to_owned())
            };
            // Pebble builds its URLs from `Host`, so they point at this proxy, and checks signed
            // URLs against it.
            let host = header("host").expect("request has no Host header");
            let kind = header("content-type").unwrap_or_default();
            let stream = pebble
                .https_certificate()
                .open_tls_stream(&pebble.address())
                .await;
            let mut http = RawHttpClient::from_stream(stream, &host);
            let headers = [("content-type", &*kind), ("connection", "close")];
            let is_head = head.method == "HEAD";
            let method = if is_head { "GET" } else { head.method.as_str() };
            let upstream = http
                .request(method, &ca_request.path, &headers, &body)
                .await;
            let forwarded_headers = [
                "replay-nonce",
                "location",
                "link",
                "retry-after",
                "content-type",
            ];
            // A nonce request gets 204 for GET but 200 for HEAD (RFC 8555, 7.2).
            let status = if is_head { 200 } else { upstream.status };
            let mut ca_response = AcmeResponse::new(status, upstream.body);
            ca_response.headers = upstream.headers;
            ca_response
                .headers
                .retain(|(name, _)| forwarded_headers.contains(&&**name));
            after(&ca_request, &mut ca_response);
            ca_response
        }
    };
    let mut response = Response::builder().status(ca_response.status);
    for (name, value) in ca_response.headers {
        response = response.header(name, value);
    }
    response
        .body(Full::new(ca_response.body.into()))
        .expect("failed to build the response")
}

/// Decodes the payload of a JWS.
fn decode_jws_payload(body: &[u8]) -> Value {
    let jws: Value = serde_json::from_slice(body).unwrap_or_default();
    let payload = jws["payload"].as_str().unwrap_or_default();
    let payload = BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap_or_default();
    serde_json::from_slice(&payload).unwrap_or_default()
}
