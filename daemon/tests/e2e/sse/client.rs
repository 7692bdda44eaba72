//! A strict client for event streams (WHATWG HTML, section 9.2.6), on hyper's HTTP client.

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{Request, Response, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tidings_harness::{DEFAULT_TIMEOUT, RunningNode, raw_http::AsyncStream};
use tokio::{net::TcpStream, time::timeout};

/// The characters other than LF at which Python's `str.splitlines`, and so httpx, ends a line.
const LINE_BREAKS: [char; 9] = [
    '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}',
];

pub(super) struct Stream {
    pub(super) response: Response<Incoming>,
    pub(super) id: String,
    pub(super) retry_ms: u64,
    unread: Vec<u8>,
}

impl Stream {
    pub(super) async fn request_on(
        io: Box<dyn AsyncStream>,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
    ) -> Self {
        let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await.expect("HTTP");
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(method)
            .uri(url)
            .header("host", "node.test");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Empty::<Bytes>::new()).expect("a request");
        let response = timeout(DEFAULT_TIMEOUT, sender.send_request(request)).await;
        Self {
            response: response.expect("in time").expect("a response"),
            id: String::new(),
            retry_ms: 0,
            unread: Vec::new(),
        }
    }

    pub(super) async fn request(
        node: &RunningNode,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
    ) -> Self {
        let io = TcpStream::connect(node.public_address())
            .await
            .expect("connect");
        Self::request_on(Box::new(io), method, url, headers).await
    }

    pub(super) async fn get(node: &RunningNode, query: &str, headers: &[(&str, &str)]) -> Self {
        Self::request(node, "GET", &format!("/events?{query}"), headers).await
    }

    /// Opens a new stream, and reads its first event.
    pub(super) async fn open(node: &RunningNode, query: &str) -> Self {
        Self::resume(node, query, "", false).await
    }

    /// Retries as `EventSource` does, and checks whether the stream has recovered.
    pub(super) async fn resume(node: &RunningNode, query: &str, id: &str, recovers: bool) -> Self {
        for _ in 0..30 {
            let mut stream = Self::get(node, query, &[("last-event-id", id)]).await;
            let first = stream.next().await;
            if first["event"] == "connect" {
                assert_eq!(first["args"][0]["recovered"], recovers, "{query}");
                return stream;
            }
            assert_eq!(first["args"][0]["reason"], "unavailable");
            tokio::time::sleep(std::time::Duration::from_millis(stream.retry_ms)).await;
        }
        panic!("the node stays unavailable");
    }

    pub(super) fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// Returns the data of the next event that `onmessage` would get.
    pub(super) async fn next(&mut self) -> Value {
        loop {
            if let (None, data) = self.next_block().await {
                return data;
            }
        }
    }

    /// Returns the type and the data of the next event.
    pub(super) async fn next_block(&mut self) -> (Option<String>, Value) {
        assert_eq!(self.status(), 200);
        let (mut kind, mut data) = (None, None);
        loop {
            let line = self.read_line().await;
            assert!(!line.contains(LINE_BREAKS), "{line:?}");
            match line.split_once(": ") {
                // Some clients adopt an id before its event is complete.
                Some(("id", id)) if data.is_some() => self.id = id.into(),
                Some(("retry", ms)) => self.retry_ms = ms.parse().expect("a number"),
                Some(("event", name)) => kind = Some(name.into()),
                Some(("data", text)) if data.is_none() => {
                    data = serde_json::from_str(text).expect("JSON")
                }
                _ if line.is_empty() => return (kind, data.expect("data")),
                _ => panic!("unexpected line {line:?}"),
            }
        }
    }

    /// Returns the first argument of the next event, which must be `name`.
    pub(super) async fn expect(&mut self, name: &str) -> Value {
        let event = self.next().await;
        assert_eq!(event["event"], name, "{event}");
        event["args"][0].clone()
    }

    pub(super) async fn expect_end(&mut self, reason: &str, reconnect: bool) {
        assert_eq!(
            self.expect("disconnect").await,
            json!({"reason": reason, "reconnect": reconnect})
        );
        assert!(!self.read_more().await && self.unread.is_empty());
    }

    pub(super) async fn expect_error(mut self, status: u16, code: &str) {
        assert_eq!(self.status(), status, "{code}");
        while self.read_more().await {}
        let body: Value = serde_json::from_slice(&self.unread).expect("JSON");
        assert_eq!(body["error"]["code"], code, "{body}");
    }

    async fn read_line(&mut self) -> String {
        loop {
            if let Some(end) = self.unread.iter().position(|it| *it == b'\n') {
                return String::from_utf8(self.unread.drain(..=end).take(end).collect())
                    .expect("UTF-8");
            }
            assert!(self.read_more().await, "the stream has ended");
        }
    }

    async fn read_more(&mut self) -> bool {
        let frame = timeout(DEFAULT_TIMEOUT, self.response.frame()).await;
        let Some(frame) = frame.expect("output in time") else {
            return false;
        };
        self.unread
            .extend_from_slice(frame.expect("a chunk").data_ref().expect("data"));
        true
    }
}
