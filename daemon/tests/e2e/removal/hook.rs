//! A hook whose requests the test answers one by one.

use serde_json::{Value, json};
use tidings_harness::DEFAULT_TIMEOUT;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};

pub(crate) struct ManualHook(TcpListener);

/// A request with one event.
pub(crate) struct HookCall {
    pub(crate) event: Value,
    stream: BufReader<TcpStream>,
}

impl ManualHook {
    pub(crate) async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.expect("bind"))
    }

    pub(crate) fn toml(&self, event: &str) -> String {
        let address = self.0.local_addr().expect("an address");
        format!(
            "[[hooks]]\nurl = 'http://{address}/'\nevents = ['{event}']\ntimeout = '30s'\n\
             secret = 'the secret of a hook in a test'\n"
        )
    }

    pub(crate) async fn next_call(&self) -> HookCall {
        let accepted = timeout(DEFAULT_TIMEOUT, self.0.accept()).await;
        let mut stream = BufReader::new(accepted.expect("a call").expect("accept").0);
        let (mut line, mut body) = (String::new(), Vec::new());
        while stream.read_line(&mut line).await.expect("a header") > "\r\n".len() {
            if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
                body.resize(length.trim().parse().expect("a length"), 0);
            }
            line.clear();
        }
        stream.read_exact(&mut body).await.expect("a body");
        let event = serde_json::from_slice::<Value>(&body).expect("JSON")["events"][0].take();
        HookCall { event, stream }
    }
}

impl HookCall {
    pub(crate) async fn respond(mut self, mut result: Value) {
        result["id"] = self.event["id"].take();
        let body = json!({"results": [result]}).to_string();
        let length = body.len();
        let response = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        self.stream
            .write_all(response.as_bytes())
            .await
            .expect("write");
    }
}
