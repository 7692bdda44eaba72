//! A stream is an ordinary socket.

use serde_json::json;
use tidings_harness::{eventually, node::API_KEY, port::free_loopback_address};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::{BOB, client::Stream, open_node};

#[tokio::test]
async fn stream_is_listed_and_present_until_its_client_leaves() {
    let node = open_node().start().await;
    let mut bob = Stream::open(&node, "userId=bob&subscribe=lobby").await;
    while bob.next().await["event"] != "presence:here" {}
    let list = async || node.api_get("/api/v1/sockets").await["sockets"].take();
    assert_eq!(list().await[0]["transport"], "sse");
    drop(bob);
    eventually("the socket is gone", async || list().await == json!([])).await;
}

#[tokio::test]
async fn emit_with_ack_is_delivered_but_not_awaited() {
    let node = open_node().start().await;
    let mut bob = Stream::open(&node, "userId=bob&namespace=/other").await;
    let emit = json!({"namespace": "/other", "user": "bob", "event": "ask", "data": 1, "ack": {"timeoutMs": 60000}});
    let (_, response) = node.api_request("POST", "/api/v1/emit", emit).await;
    assert_eq!(response["missing"], json!([]));
    assert_eq!(bob.expect("ask").await, 1);
}

#[tokio::test]
async fn binary_arguments_become_base64() {
    let address = free_loopback_address();
    let node = open_node()
        .with_setting("listen.redis", &*address)
        .start()
        .await;
    let mut bob = Stream::open(&node, BOB).await;
    // A Redis emitter's MessagePack. The attachments look like a DISCONNECT and a ping.
    let event =
        b"\x93\xa1x\x82\xa4data\x93\xa1e\xc4\x0241\xc4\x012\xa3nsp\xa1/\x81\xa5rooms\x91\xa4news";
    let head = format!(
        "AUTH {API_KEY}\r\n*3\r\n$7\r\nPUBLISH\r\n$12\r\nsocket.io#/#\r\n${}\r\n",
        event.len()
    );
    let mut redis = TcpStream::connect(address).await.expect("connect");
    redis
        .write_all(&[head.as_bytes(), event, b"\r\n"].concat())
        .await
        .expect("write");
    assert_eq!(
        bob.next().await["args"],
        json!([{"base64": "NDE="}, {"base64": "Mg=="}])
    );
}

#[tokio::test]
async fn pings_need_no_answer() {
    let node = open_node()
        .with_setting("engine.ping_interval", "100ms")
        .start()
        .await;
    let mut bob = Stream::open(&node, BOB).await;
    for _ in 0..3 {
        assert_eq!(bob.next_block().await.0.as_deref(), Some("ping"));
    }
}
