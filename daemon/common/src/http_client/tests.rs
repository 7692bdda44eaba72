//! Tests of the HTTP client against scripted servers on loopback.

use std::{net::SocketAddr, sync::Arc};

use http_body_util::Full;
use hyper::{Request, header::HOST};
use rustls::RootCertStore;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_rustls::TlsConnector;

use super::*;
use crate::tls;

const TIMEOUT: Duration = Duration::from_secs(10);
const BODY: &str = "hello";
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";

/// Accepts one connection, replies to each request with the next of `responses`, and then closes.
async fn serve_canned_responses(responses: &'static [&'static str]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        for response in responses {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}

/// Returns a socket that reserves a port but refuses connections, and its address.
fn bind_refusing_socket() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

fn build_get_request(url: &str) -> Request<Full<Bytes>> {
    Request::get(url).body(Full::default()).unwrap()
}

async fn fetch_pooled(
    address: SocketAddr,
    timeout: Duration,
    max_response_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let client = PooledClient::new(PoolConfig {
        trusted_root_certs: RootCertStore::empty(),
        connect_timeout: TIMEOUT,
        retry_unsent_requests: false,
    });
    let request = build_get_request(&format!("http://{address}/"));
    client
        .unwrap()
        .fetch(request, timeout, max_response_bytes)
        .await
}

#[tokio::test]
async fn body_is_read_up_to_the_size_limit() {
    let response = fetch_pooled(
        serve_canned_responses(&[RESPONSE]).await,
        TIMEOUT,
        BODY.len(),
    )
    .await;
    assert_eq!(response.unwrap().into_body(), BODY);

    let response = fetch_pooled(
        serve_canned_responses(&[RESPONSE]).await,
        TIMEOUT,
        BODY.len() - 1,
    )
    .await;
    let error = response.unwrap_err();
    assert!(!error.is_request_unsent());
    assert_eq!(format_error_chain(&error), "length limit exceeded");
}

#[tokio::test]
async fn refused_connection_reports_request_unsent() {
    let (_socket, address) = bind_refusing_socket();
    let error = fetch_pooled(address, TIMEOUT, 0).await.unwrap_err();
    assert!(error.is_request_unsent());
    let text = format_error_chain(&error);
    assert!(
        text.starts_with(&format!("client error (Connect): {address}: ")),
        "{text}"
    );
}

#[tokio::test]
async fn close_without_response_reports_request_possibly_sent() {
    let error = fetch_pooled(serve_canned_responses(&[""]).await, TIMEOUT, 0)
        .await
        .unwrap_err();
    assert!(!error.is_request_unsent());
    // The trader journals this text.
    assert_eq!(
        format_error_chain(&error),
        "client error (SendRequest): connection closed before message completed"
    );
}

#[tokio::test]
async fn timeout_reports_request_possibly_sent() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let response = fetch_pooled(silent.local_addr().unwrap(), Duration::from_millis(50), 0).await;
    let error = response.unwrap_err();
    assert!(!error.is_request_unsent());
    assert_eq!(error.to_string(), "no response within 50ms");
}

#[tokio::test]
async fn request_on_a_closed_connection_is_unsent() {
    let stream = TcpStream::connect(serve_canned_responses(&[RESPONSE]).await)
        .await
        .unwrap();
    let mut connection = Connection::handshake(stream).await.unwrap();
    let response = connection
        .fetch(build_get_request("/"), TIMEOUT, BODY.len())
        .await;
    assert_eq!(response.unwrap().into_body(), BODY);

    // The first failure races with the close, so that request may have been written.
    connection
        .fetch(build_get_request("/"), TIMEOUT, 0)
        .await
        .unwrap_err();
    let error = connection
        .fetch(build_get_request("/"), TIMEOUT, 0)
        .await
        .unwrap_err();
    assert!(matches!(error, HttpError::ClosedBeforeSend(_)), "{error:?}");
    assert!(error.is_request_unsent());
}

#[tokio::test]
async fn fetch_on_new_connection_requires_https() {
    let config = tls::client_config(RootCertStore::empty()).unwrap();
    let tls = TlsConnector::from(Arc::new(config));
    let (_socket, address) = bind_refusing_socket();
    let request = build_get_request(&format!("http://{address}/"));
    let error = fetch_on_new_connection(&tls, request, TIMEOUT, 0)
        .await
        .unwrap_err();
    assert!(error.is_request_unsent());
    assert_eq!(error.to_string(), "the URL does not use HTTPS");
}

#[test]
fn origin_form_moves_the_authority_to_the_host_header() {
    let mut request = build_get_request("https://[::1]:14000/order?id=1");
    connection::convert_to_origin_form(&mut request);
    assert_eq!(request.uri(), "/order?id=1");
    assert_eq!(request.headers()[HOST], "[::1]:14000");
}
