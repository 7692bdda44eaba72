//! A minimal HTTP/1.1 client that gives tests exact control over the bytes on the wire.

use std::io;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::DEFAULT_TIMEOUT;

/// A plain or TLS byte stream, so that the same code tests both.
pub trait AsyncStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> AsyncStream for S {}

/// An HTTP/1.1 connection for sequential requests.
pub struct RawHttpClient {
    stream: Box<dyn AsyncStream>,
    /// Value of the `Host` header.
    host: String,
    /// Bytes read beyond the last response.
    read_buffer: Vec<u8>,
}

/// A parsed HTTP response.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status line, such as `HTTP/1.1 200 OK`.
    pub status_line: String,
    /// The status code.
    pub status: u16,
    /// Headers in order, with lower-case names and trimmed values.
    pub headers: Vec<(String, String)>,
    /// The body, after chunked decoding.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the first header with this lower-case name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, v)| v.as_str())
    }

    /// Returns the `name=value` part of `Set-Cookie`. Panics if the header is missing.
    pub fn cookie(&self) -> String {
        let set = self
            .header("set-cookie")
            .expect("response has no Set-Cookie header");
        let (cookie, _) = set.split_once(';').unwrap_or((set, ""));
        cookie.to_owned()
    }

    /// Returns the body as a string. Panics if it is not UTF-8.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("body is not UTF-8")
    }

    /// Parses the body as JSON; an empty body is `null`. Panics with the body if it is invalid.
    pub fn json(&self) -> Value {
        if self.body.is_empty() {
            return Value::Null;
        }
        serde_json::from_slice(&self.body).unwrap_or_else(|e| {
            panic!(
                "not JSON ({e}): {} {:?}",
                self.status,
                String::from_utf8_lossy(&self.body)
            )
        })
    }
}

impl RawHttpClient {
    /// Connects to `address` (`127.0.0.1:8080`).
    pub async fn connect(address: &str) -> RawHttpClient {
        let stream = timeout(DEFAULT_TIMEOUT, TcpStream::connect(address))
            .await
            .unwrap_or_else(|_| panic!("connecting to {address} took too long"))
            .unwrap_or_else(|e| panic!("cannot connect to {address}: {e}"));
        RawHttpClient::from_stream(Box::new(stream), address)
    }

    /// Wraps an existing stream.
    pub fn from_stream(stream: Box<dyn AsyncStream>, host: &str) -> RawHttpClient {
        RawHttpClient {
            stream,
            host: host.to_owned(),
            read_buffer: Vec::new(),
        }
    }

    /// Sends one request on a new connection.
    pub async fn request_on_new_connection(
        address: &str,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        RawHttpClient::connect(address)
            .await
            .request(method, target, headers, body)
            .await
    }

    /// Sends a GET on a new connection.
    pub async fn get(address: &str, target: &str) -> Response {
        RawHttpClient::request_on_new_connection(address, "GET", target, &[], b"").await
    }

    /// Sends a request and reads its response. Panics on I/O errors.
    pub async fn request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        self.try_request(method, target, headers, body)
            .await
            .unwrap_or_else(|e| panic!("{method} {target}: {e}"))
    }

    /// Sends a request and reads its response. Fails if the connection closes or breaks.
    pub async fn try_request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Response> {
        self.send_request(method, target, headers, body).await?;
        self.read_response_with_timeout().await
    }

    /// Sends a request without waiting for its response.
    pub async fn send_request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<()> {
        let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {}\r\n", self.host);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        if !body.is_empty() || method == "POST" || method == "PUT" {
            head.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        head.push_str("\r\n");
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(body);
        self.send_bytes(&bytes).await
    }

    /// Sends raw bytes.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Reads one response. Fails after `DEFAULT_TIMEOUT`.
    pub async fn read_response_with_timeout(&mut self) -> io::Result<Response> {
        timeout(DEFAULT_TIMEOUT, self.read_response())
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no response in time"))?
    }

    /// Waits for the peer to close the connection, then returns true. Panics on data, or after
    /// `DEFAULT_TIMEOUT`.
    pub async fn wait_for_close(&mut self) -> bool {
        self.wait_for_close_within(DEFAULT_TIMEOUT).await
    }

    /// Like [`RawHttpClient::wait_for_close`], with a custom timeout.
    pub async fn wait_for_close_within(&mut self, deadline: Duration) -> bool {
        let mut byte = [0];
        match timeout(deadline, self.stream.read(&mut byte)).await {
            Ok(Ok(0) | Err(_)) => true,
            Ok(Ok(_)) => panic!("expected the connection to close, got data"),
            Err(_) => panic!("the connection stayed open for {deadline:?}"),
        }
    }

    /// Returns the stream and any bytes read past the last response, for a protocol upgrade.
    pub fn into_parts(self) -> (Box<dyn AsyncStream>, Vec<u8>) {
        (self.stream, self.read_buffer)
    }

    async fn read_response(&mut self) -> io::Result<Response> {
        let head = self.read_until(b"\r\n\r\n").await?;
        let mut response = parse_response_head(&head)?;
        let bodiless = response.status < 200 || matches!(response.status, 204 | 304);
        response.body = if bodiless {
            Vec::new()
        } else if response.header("transfer-encoding") == Some("chunked") {
            self.read_chunked_body().await?
        } else if let Some(length) = response.header("content-length") {
            let length = length
                .parse()
                .map_err(|_| invalid_data_error("invalid content-length"))?;
            self.read_exactly(length).await?
        } else {
            self.read_to_end().await?
        };
        Ok(response)
    }

    async fn read_chunked_body(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.read_until(b"\r\n").await?;
            let digits = std::str::from_utf8(&line)
                .map_err(|_| invalid_data_error("invalid chunk size"))?
                .trim();
            let size = usize::from_str_radix(digits, 16)
                .map_err(|_| invalid_data_error("invalid chunk size"))?;
            body.extend(self.read_exactly(size).await?);
            self.read_exactly(2).await?;
            if size == 0 {
                return Ok(body);
            }
        }
    }

    async fn read_until(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        loop {
            if let Some(at) = self.read_buffer.windows(end.len()).position(|w| w == end) {
                return Ok(self.read_buffer.drain(..at + end.len()).collect());
            }
            self.read_more_into_buffer().await?;
        }
    }

    async fn read_exactly(&mut self, length: usize) -> io::Result<Vec<u8>> {
        while self.read_buffer.len() < length {
            self.read_more_into_buffer().await?;
        }
        Ok(self.read_buffer.drain(..length).collect())
    }

    async fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        let mut body = std::mem::take(&mut self.read_buffer);
        self.stream.read_to_end(&mut body).await?;
        Ok(body)
    }

    async fn read_more_into_buffer(&mut self) -> io::Result<()> {
        if self.stream.read_buf(&mut self.read_buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

fn parse_response_head(head: &[u8]) -> io::Result<Response> {
    let text =
        std::str::from_utf8(head).map_err(|_| invalid_data_error("response head is not UTF-8"))?;
    let mut lines = text.trim_end().split("\r\n");
    let status_line = lines.next().unwrap_or_default().to_owned();
    let status = status_line
        .split(' ')
        .nth(1)
        .and_then(|s| s.parse().ok())
        .ok_or_else(|| invalid_data_error("status line has no status code"))?;
    let headers = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    Ok(Response {
        status_line,
        status,
        headers,
        body: Vec::new(),
    })
}

fn invalid_data_error(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
