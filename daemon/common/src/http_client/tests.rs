//! Tests of the HTTP client against scripted servers on loopback.

use std::{io::Write, net::SocketAddr};

use http_body_util::Full;
use hyper::Request;
use rustls::RootCertStore;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);
const BODY: &str = "hello";
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";

/// Accepts one connection, replies to each request with the next of `responses`, and then closes.
async fn serve_canned_responses(responses: &[impl AsRef<[u8]>]) -> SocketAddr {
    let responses = Vec::from_iter(responses.iter().map(|it| it.as_ref().to_vec()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        for response in responses {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(&response).await.unwrap();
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

fn new_client() -> PooledClient {
    PooledClient::new(PoolConfig::new(
        RootCertStore::empty(),
        TIMEOUT,
        ProxyChoice::Direct,
    ))
    .unwrap()
}

async fn fetch_pooled(
    address: SocketAddr,
    timeout: Duration,
    max_response_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let request = build_get_request(&format!("http://{address}/"));
    new_client()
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
        text.starts_with("client error (Connect): ")
            && text.contains("refused")
            && !text.contains("http://"),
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

fn gzip_response(body: &[u8]) -> Vec<u8> {
    let head = b"HTTP/1.1 400 Bad Request\r\nContent-Encoding: gzip\r\n\r\n".to_vec();
    let mut encoder = flate2::write::GzEncoder::new(head, flate2::Compression::default());
    encoder.write_all(body).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn size_limit_applies_after_decompression() {
    let body = vec![b'a'; 100_000];
    let fetch = async |response: &[u8], limit| {
        fetch_pooled(serve_canned_responses(&[response]).await, TIMEOUT, limit).await
    };
    let response = gzip_response(&body);
    assert_eq!(
        fetch(&response, body.len()).await.unwrap().into_body(),
        body
    );
    let error = fetch(&response, body.len() - 1).await.unwrap_err();
    assert_eq!(error.to_string(), "length limit exceeded");
    let truncated = fetch(&response[..response.len() - 4], body.len()).await;
    assert!(!truncated.unwrap_err().is_request_unsent());
}

#[tokio::test]
async fn empty_body_may_claim_to_be_compressed() {
    for (framing, body) in [
        ("Content-Length: 0", ""),
        ("Transfer-Encoding: chunked", "0\r\n\r\n"),
    ] {
        let response =
            format!("HTTP/1.1 201 Created\r\nContent-Encoding: gzip\r\n{framing}\r\n\r\n{body}");
        let response = fetch_pooled(serve_canned_responses(&[response]).await, TIMEOUT, 0).await;
        assert_eq!(response.unwrap().status(), 201);
    }
}

#[tokio::test]
async fn request_is_neither_redirected_nor_repeated_on_a_reused_connection() {
    let redirect = "HTTP/1.1 307 Temporary Redirect\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n";
    let (client, address) = (new_client(), serve_canned_responses(&[redirect, ""]).await);
    let fetch = || client.fetch(build_get_request(&format!("http://{address}/")), TIMEOUT, 0);
    assert_eq!(fetch().await.unwrap().status(), 307);
    // A retry would find the port closed, and report that nothing was sent.
    assert!(!fetch().await.unwrap_err().is_request_unsent());
}

#[tokio::test]
async fn stalled_tls_handshake_reports_request_unsent() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = PoolConfig::new(
        RootCertStore::empty(),
        Duration::from_millis(50),
        ProxyChoice::Direct,
    );
    let request = build_get_request(&format!("https://{}/", silent.local_addr().unwrap()));
    let response = PooledClient::new(config)
        .unwrap()
        .fetch(request, TIMEOUT, 0)
        .await;
    assert!(response.unwrap_err().is_request_unsent());
}
