//! The endpoint's path, methods, HTTP versions and errors.

use serde_json::json;
use tidings_harness::{Certificate, DEFAULT_TIMEOUT};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{BOB, client::Stream, open_node};
use crate::removal::hook::ManualHook;

#[tokio::test]
async fn bad_input_gets_its_cause_and_leaves_no_socket() {
    // An unknown channel must not reach this hook, which never answers.
    let hook = ManualHook::bind().await;
    let node = open_node()
        .toml_tables("[[namespaces]]\nname = '/app'\nlinked = true\n")
        .toml_tables(&hook.toml("*"))
        .start()
        .await;
    let many: Vec<_> = (0..17).map(|n| format!("subscribe=c{n}")).collect();
    for query in [
        "subscibe=news",
        "chat.id=tea",
        "subscribe=chat&chat.last=x",
        "until=%ff",
        "namespace=/none",
        "namespace=/app",
        "resume=7",
        &many.join("&"),
        &format!("until={}", "x".repeat(4091)),
        &format!("resume=12345678..{}", "x".repeat(10_231)),
    ] {
        Stream::get(&node, query, &[])
            .await
            .expect_error(400, "bad_request")
            .await;
    }
    for (query, status, code) in [
        ("subscribe=weather", 400, "unknown_event"),
        ("subscribe=chat", 400, "invalid_params"),
        ("subscribe=news&news.user=eve", 403, "forbidden"),
    ] {
        Stream::get(&node, query, &[])
            .await
            .expect_error(status, code)
            .await;
    }
    assert_eq!(node.api_get("/api/v1/sockets").await["sockets"], json!([]));
}

#[tokio::test]
async fn path_moves_is_disabled_and_yields_to_socket_io() {
    let handshake = "/events/?EIO=4&transport=polling";
    for (key, value, expected) in [
        (
            "listen.sse_path",
            "/live",
            [("/live", 200), ("/events", 404)],
        ),
        ("listen.sse_path", "", [("/", 404), ("/events", 404)]),
        (
            "listen.sse_path",
            "/events",
            [(handshake, 404), ("/events/", 200)],
        ),
        (
            "listen.path",
            "/events/",
            [(handshake, 200), ("/events", 400)],
        ),
    ] {
        let node = open_node().with_setting(key, value).start().await;
        for (url, status) in expected {
            assert_eq!(
                Stream::request(&node, "GET", url, &[]).await.status(),
                status,
                "{value} {url}"
            );
        }
    }
}

#[tokio::test]
async fn every_method_gets_cors_headers() {
    let origin = "https://app.test";
    let node = open_node()
        .with_setting("http.origins", vec![origin])
        .start()
        .await;
    for (method, status) in [("HEAD", 200), ("OPTIONS", 204), ("POST", 405), ("GET", 200)] {
        let stream = Stream::request(&node, method, "/events", &[("origin", origin)]).await;
        assert_eq!(stream.status(), status);
        assert_eq!(
            stream.response.headers()["access-control-allow-origin"],
            origin
        );
    }
}

/// RFC 9112, section 6.1. nginx uses HTTP/1.0 by default.
#[tokio::test]
async fn http_1_0_gets_no_chunks() {
    let node = open_node().start().await;
    node.emit_to_room("chat:tea", "done", 0).await;
    let mut io = TcpStream::connect(node.public_address())
        .await
        .expect("connect");
    let request = format!("GET /events?{BOB}&chat.all=true&until=done HTTP/1.0\r\n\r\n");
    io.write_all(request.as_bytes()).await.expect("write");
    let mut text = String::new();
    timeout(DEFAULT_TIMEOUT, io.read_to_string(&mut text))
        .await
        .expect("the end")
        .expect("read");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    assert!(head.contains("x-accel-buffering: no") && !head.contains("chunked"));
    assert!(body.contains("done") && !body.contains('\r'), "{body}");
}

#[tokio::test]
async fn large_events_arrive_over_tls() {
    let certificate = Certificate::new();
    let node = open_node().with_tls(&certificate).start().await;
    let io = certificate.open_tls_stream(node.public_address()).await;
    let mut bob = Stream::request_on(io, "GET", "/events?subscribe=news&until=done", &[]).await;
    assert_eq!(
        bob.expect("connect").await["subscriptions"]["news"]["ok"],
        true
    );
    let text = "\u{2028}".repeat(200_000);
    node.emit_to_room("news", "done", &*text).await;
    assert!(bob.expect("done").await == text);
    bob.expect_end("until", false).await;
}
