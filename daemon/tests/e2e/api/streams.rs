//! Tests for the streaming emit route, which takes one emit per line.

use tidings_harness::DEFAULT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

#[tokio::test]
async fn stream_responds_to_each_line_immediately() {
    let node = NodeBuilder::new().start().await;
    let mut stream = TcpStream::connect(node.private_address())
        .await
        .expect("TCP connect");
    let head = format!(
        "POST /api/v1/emit/stream HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {API_KEY}\r\n\
         Transfer-Encoding: chunked\r\n\r\n"
    );
    stream
        .write_all(head.as_bytes())
        .await
        .expect("connection is open");
    let mut received = String::new();
    for room in ["live", "trades:alice", "live"] {
        let line = format!("{}\n", json!({"room": room, "event": "e", "id": room}));
        let chunk = format!("{:x}\r\n{line}\r\n", line.len());
        stream
            .write_all(chunk.as_bytes())
            .await
            .expect("connection is open");
        let expected = format!("\"id\":\"{room}\"");
        received.clear();
        while !received.contains(&expected) {
            let mut bytes = vec![0; 4096];
            let read = tokio::time::timeout(DEFAULT_TIMEOUT, stream.read(&mut bytes));
            let len = read
                .await
                .expect("response before timeout")
                .expect("connection is open");
            assert_ne!(len, 0, "the stream ended");
            received.push_str(std::str::from_utf8(&bytes[..len]).expect("text"));
        }
    }
}
