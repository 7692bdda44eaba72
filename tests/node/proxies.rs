//! Tests for resolving the client address behind a proxy, from headers or from the PROXY protocol
//! (HAProxy's `doc/proxy-protocol.txt`).

use serde_json::json;
use tidings_tests::{EngineWsClient, NodeBuilder, RawHttpClient, RunningNode, raw_http::Response};

const POLLING_HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";

/// Returns a node that trusts loopback as a proxy and allows `connections` per minute per address.
fn build_node_trusting_loopback_proxy(connections: u32) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("http.trusted_proxies", json!(["127.0.0.1"]))
        .with_setting("limits.connections_per_minute_per_ip", connections)
}

async fn fetch_handshake_status(node: &RunningNode, headers: &[(&str, &str)]) -> u16 {
    let response = RawHttpClient::request_on_new_connection(
        node.public_address(),
        "GET",
        POLLING_HANDSHAKE_PATH,
        headers,
        b"",
    )
    .await;
    response.status
}

/// Checks that a client cannot evade the per-address limit by forging a second address header. A
/// proxy that sets one such header typically passes the client's own copies of the others through.
#[tokio::test]
async fn client_cannot_spoof_address_with_conflicting_header() {
    let node = build_node_trusting_loopback_proxy(3).start().await;
    let own = ("X-Real-IP", "203.0.113.9");
    let mut accepted = 0;
    for n in 0..20 {
        let forged = format!("198.51.100.{n}");
        let standard = format!("for={forged}");
        for forged in [("X-Forwarded-For", &forged), ("Forwarded", &standard)] {
            let forged = (forged.0, forged.1.as_str());
            accepted += u32::from(fetch_handshake_status(&node, &[own, forged]).await == 200);
        }
    }
    // Requests with conflicting headers count against the proxy's address.
    assert_eq!(accepted, 3);
    let log = node.log_output();
    assert_eq!(log.matches("http.client_ip_header").count(), 1, "{log}");
    // Typical nginx setup: `X-Real-IP`, plus the same address appended to the client's
    // `X-Forwarded-For`.
    let forwarded_for = ("X-Forwarded-For", "198.51.100.1, 203.0.113.9");
    assert_eq!(
        fetch_handshake_status(&node, &[own, forwarded_for]).await,
        200
    );
}

#[tokio::test]
async fn client_ip_header_is_configurable() {
    let named = build_node_trusting_loopback_proxy(1)
        .with_setting("http.client_ip_header", "CF-Connecting-IP");
    let node = named.start().await;
    let from = async |client: &str| {
        let headers = [
            ("X-Forwarded-For", "198.51.100.1"),
            ("Forwarded", "for=198.51.100.2"),
            ("CF-Connecting-IP", client),
        ];
        fetch_handshake_status(&node, &headers).await
    };
    assert_eq!(from("203.0.113.1").await, 200);
    assert_eq!(from("203.0.113.2").await, 200);
    assert_eq!(from("203.0.113.1").await, 429);
}

/// Builds a PROXY protocol v2 header.
fn encode_proxy_v2_header(command: u8, family: u8, addresses: &[u8], tlvs: &[u8]) -> Vec<u8> {
    let length = (addresses.len() + tlvs.len()) as u16;
    let [high, low] = length.to_be_bytes();
    let fixed = [0x20 | command, family, high, low];
    [b"\r\n\r\n\0\r\nQUIT\n", &fixed[..], addresses, tlvs].concat()
}

fn proxy_v2_ipv4_address_block(client: u8) -> [u8; 12] {
    [192, 0, 2, client, 10, 0, 0, 1, 0xc0, 0, 1, 0xbb]
}

/// Sends a PROXY header in several chunks, followed by a handshake request.
async fn send_proxy_header_and_handshake(
    node: &RunningNode,
    header: &[u8],
    headers: &[(&str, &str)],
) -> Response {
    let mut http = RawHttpClient::connect(node.public_address()).await;
    for chunk in header.chunks(1 + header.len() / 3) {
        http.send_bytes(chunk).await.expect("write to socket");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    http.request("GET", POLLING_HANDSHAKE_PATH, headers, b"")
        .await
}

#[tokio::test]
async fn proxy_protocol_header_is_read_without_consuming_request() {
    let node = build_node_trusting_loopback_proxy(1)
        .with_setting("http.proxy_protocol", true)
        .start()
        .await;
    let long = [&[0x04, 0xff, 0][..], &[0; 0xff00]].concat();
    for (header, status) in [
        (
            encode_proxy_v2_header(1, 0x11, &proxy_v2_ipv4_address_block(1), &[]),
            200,
        ),
        (
            encode_proxy_v2_header(1, 0x11, &proxy_v2_ipv4_address_block(2), &long),
            200,
        ),
        (
            encode_proxy_v2_header(1, 0x11, &proxy_v2_ipv4_address_block(1), &long),
            429,
        ),
        (b"PROXY TCP4 192.0.2.3 10.0.0.1 49152 443\r\n".to_vec(), 200),
        (b"PROXY TCP4 192.0.2.2 10.0.0.1 49152 443\r\n".to_vec(), 429),
        // Headers without a client address all count against the proxy's own address.
        (encode_proxy_v2_header(0, 0x00, &[], &[]), 200),
        (encode_proxy_v2_header(0, 0x11, &[], &[]), 429),
        (encode_proxy_v2_header(1, 0x31, &[0; 216], &[]), 429),
        (encode_proxy_v2_header(1, 0x00, &[1; 30], &[]), 429),
        (b"PROXY UNKNOWN\r\n".to_vec(), 429),
    ] {
        let forged = [("X-Forwarded-For", "198.51.100.1")];
        let response = send_proxy_header_and_handshake(&node, &header, &forged).await;
        assert_eq!(
            response.status,
            status,
            "{:?}",
            &header[..header.len().min(40)]
        );
    }
    // A request without the header is logged, but a bare port probe is not.
    drop(RawHttpClient::connect(node.public_address()).await);
    let mut unnamed = RawHttpClient::connect(node.public_address()).await;
    let request = b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n";
    unnamed.send_bytes(request).await.expect("write to socket");
    assert!(unnamed.wait_for_close().await);
    node.wait_for_log("http.proxy_protocol").await;
    let log = node.log_output();
    let line = log
        .lines()
        .find(|line| line.contains("http.proxy_protocol"));
    let line = line.unwrap_or_else(|| panic!("missing PROXY header was not logged: {log}"));
    assert!(line.contains("127.0.0.1: the header is missing"), "{line}");
}

/// Checks that the TLS flag of a PROXY protocol header decides whether the node's own origin is
/// `https`. Imitates HAProxy's `send-proxy-v2-ssl`.
#[tokio::test]
async fn proxy_protocol_tls_flag_sets_origin_scheme() {
    let node = build_node_trusting_loopback_proxy(0)
        .with_setting("http.proxy_protocol", true)
        .start()
        .await;
    let tls = |client: u8| {
        [0x20, 0, 15, client, 0, 0, 0, 0, 0x21, 0, 7]
            .into_iter()
            .chain(*b"TLSv1.3")
    };
    let page = |scheme: &str| format!("{scheme}://{}", node.public_address());
    for (client, scheme, status) in [
        (1, "https", 200),
        (1, "http", 403),
        (0, "http", 200),
        (0, "https", 403),
    ] {
        let header = encode_proxy_v2_header(
            1,
            0x11,
            &proxy_v2_ipv4_address_block(7),
            &tls(client).collect::<Vec<u8>>(),
        );
        let page = page(scheme);
        let response = send_proxy_header_and_handshake(&node, &header, &[("Origin", &page)]).await;
        assert_eq!(response.status, status, "{client} {scheme}");
    }
}

#[tokio::test]
async fn unexpected_proxy_protocol_header_is_logged() {
    let node = NodeBuilder::new().start().await;
    let request = b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n";
    let bytes = [
        encode_proxy_v2_header(1, 0x11, &proxy_v2_ipv4_address_block(7), &[]),
        request.to_vec(),
    ]
    .concat();
    let mut http = RawHttpClient::connect(node.public_address()).await;
    http.send_bytes(&bytes).await.expect("write to socket");
    // The response may be lost, since the connection is closed with unread bytes.
    if let Ok(response) = http.read_response_with_timeout().await {
        assert_eq!(response.status, 400);
    }
    // The node learns of the failure only after the connection has closed.
    node.wait_for_log("starts with a PROXY protocol header")
        .await;
    // Other clients are unaffected.
    EngineWsClient::open(node.public_address(), "/socket.io/").await;
}
