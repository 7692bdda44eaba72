//! Tests of a link's first messages, and of clients that overtake them.

use std::time::{Duration, Instant};

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tidings_tests::{
    DEFAULT_TIMEOUT, EXPECT_NOTHING_DURATION, EngineWsClient, RawHttpClient, RunningNode,
    eventually, node::API_KEY,
};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, client::IntoClientRequest},
};

use super::build_node_with_linked_namespaces;

/// Maximum time that a node delays a client for a server that is linking.
const LINK_HANDSHAKE_WAIT: Duration = Duration::from_secs(1);

type RawLink = WebSocketStream<TcpStream>;

/// Opens a link without the package, and reads the node's `hello`.
async fn open_raw_link(node: &RunningNode) -> RawLink {
    let url = format!("ws://{}/api/v1/link", node.private_address());
    let mut request = url.into_client_request().expect("valid URL");
    let key = format!("Bearer {API_KEY}").parse();
    let key = key.expect("valid header value");
    request.headers_mut().insert("authorization", key);
    let stream = TcpStream::connect(node.private_address()).await;
    let stream = stream.expect("the node listens");
    let linked = tokio_tungstenite::client_async(request, stream).await;
    let (mut link, _) = linked.expect("link handshake");
    receive_message(&mut link, "hello").await;
    link
}

async fn send_messages(link: &mut RawLink, messages: Value) {
    let bytes = rmp_serde::to_vec(&messages).expect("JSON can be encoded");
    link.send(Message::binary(bytes))
        .await
        .expect("write to socket");
}

/// Returns the fields of the next message called `name`.
async fn receive_message(link: &mut RawLink, name: &str) -> Value {
    let receive = async {
        loop {
            let frame = link.next().await.expect("the link is open");
            if let Message::Binary(bytes) = frame.expect("read from socket") {
                let batch: Vec<Value> = rmp_serde::from_slice(&bytes).expect("valid MessagePack");
                if let Some(fields) = batch.iter().find_map(|message| message.get(name)) {
                    return fields.clone();
                }
            }
        }
    };
    timeout(DEFAULT_TIMEOUT, receive).await.expect(name)
}

/// Returns the `ready` of a server whose id and application are its path.
fn ready_message(path: &str, ping_interval: u64) -> Value {
    let options = json!({ "ping_interval": ping_interval });
    json!({ "ready": { "protocol": 5, "id": path, "application": path, "path": path, "options": options } })
}

/// Links a server, and waits until the node has registered it.
async fn link_server(node: &RunningNode, path: &str) -> RawLink {
    let mut link = open_raw_link(node).await;
    send_messages(&mut link, json!([ready_message(path, 40_000)])).await;
    send_messages(&mut link, json!([{ "sync": { "q": 1 } }])).await;
    receive_message(&mut link, "synced").await;
    link
}

/// Returns the `pingInterval` of a new connection, or the HTTP status of its rejection.
async fn connect(node: &RunningNode, path: &str, transport: &str) -> Result<Value, u16> {
    let (address, query) = (
        node.public_address(),
        format!("EIO=4&transport={transport}"),
    );
    let handshake = if transport == "websocket" {
        let client = EngineWsClient::try_connect(address, path, &query, &[]).await;
        client.map_err(|error| error.status)?.read_handshake().await
    } else {
        let response = RawHttpClient::get(address, &format!("{path}/?{query}")).await;
        if response.status != 200 {
            return Err(response.status);
        }
        serde_json::from_slice(&response.body[1..]).expect("an open packet")
    };
    Ok(handshake["pingInterval"].clone())
}

/// Checks that a client that connects before its server's `ready` gets `expected`: with both
/// transports, at a new path and at that of an earlier server, and beside another application.
async fn check_early_clients(
    serve: impl AsyncFn(&mut RawLink, &str),
    expected: Result<Value, u16>,
) {
    let node = build_node_with_linked_namespaces().start().await;
    for transport in ["polling", "websocket"] {
        for is_known_path in [false, true] {
            let case = format!("{expected:?} with {transport}, known path: {is_known_path}");
            eventually(&case, async || {
                let _other_application = link_server(&node, "/other").await;
                let path = format!("/app-{}", fastrand::u64(..));
                if is_known_path {
                    let mut earlier = link_server(&node, &path).await;
                    send_messages(&mut earlier, json!([{ "bye": {} }])).await;
                    let closed = async { while let Some(Ok(_)) = earlier.next().await {} };
                    timeout(DEFAULT_TIMEOUT, closed)
                        .await
                        .expect("the node closes the link");
                }
                let mut link = open_raw_link(&node).await;
                let server = async {
                    sleep(EXPECT_NOTHING_DURATION).await;
                    serve(&mut link, &path).await;
                    std::future::pending().await
                };
                let started_at = Instant::now();
                let result = tokio::select! {
                    result = connect(&node, &path, transport) => result,
                    never = server => never,
                };
                // Repeat only an attempt that was held up for longer than the node waits.
                if started_at.elapsed() < LINK_HANDSHAKE_WAIT {
                    assert_eq!(result, expected, "{case}");
                }
                result == expected
            })
            .await;
        }
    }
}

#[tokio::test]
async fn early_client_gets_the_options_of_its_own_server() {
    let serve = async |link: &mut RawLink, path: &str| {
        send_messages(link, json!([ready_message(path, 12_345)])).await;
    };
    check_early_clients(serve, Ok(json!(12_345))).await;
}

#[tokio::test]
async fn early_client_gets_the_rejection_of_its_own_server() {
    let serve = async |link: &mut RawLink, path: &str| {
        send_messages(link, json!([ready_message(path, 12_345), { "judge": {} }])).await;
        let request = receive_message(link, "arrive").await;
        send_messages(
            link,
            json!([{ "verdict": { "q": request["q"], "status": 418 } }]),
        )
        .await;
    };
    check_early_clients(serve, Err(418)).await;
}

/// The npm package proxies clients from its own port even before it has sent `take`.
#[tokio::test]
async fn early_proxied_client_gets_the_options_of_the_server_that_it_names() {
    let node = build_node_with_linked_namespaces().start().await;
    for takes in [true, false] {
        eventually(
            &format!("the server's options, takes: {takes}"),
            async || {
                let _server_of_the_path = link_server(&node, "/socket.io").await;
                let id = format!("/app-{}", fastrand::u64(..));
                let mut link = open_raw_link(&node).await;
                let headers = ["tidings-server", "tidings-application"].map(|name| (name, &*id));
                let target = "/socket.io/?EIO=4&transport=polling";
                let client = RawHttpClient::request_on_new_connection(
                    node.public_address(),
                    "GET",
                    target,
                    &headers,
                    b"",
                );
                let started_at = Instant::now();
                let (response, ()) = tokio::join!(client, async {
                    sleep(EXPECT_NOTHING_DURATION).await;
                    let mut ready = ready_message(&id, 12_345);
                    ready["ready"]["takes"] = takes.into();
                    send_messages(&mut link, json!([ready])).await;
                });
                let body = String::from_utf8_lossy(&response.body);
                let has_options = body.contains(r#""pingInterval":12345"#);
                let was_held_up = started_at.elapsed() >= LINK_HANDSHAKE_WAIT;
                assert!(has_options || was_held_up, "takes: {takes}: {body}");
                has_options
            },
        )
        .await;
    }
}

#[tokio::test]
async fn unknown_path_is_rejected_while_a_link_is_stalled() {
    let node = build_node_with_linked_namespaces().start().await;
    let _stalled = open_raw_link(&node).await;
    for transport in ["polling", "websocket"] {
        assert_eq!(connect(&node, "/unknown", transport).await, Err(404));
    }
}

#[tokio::test]
async fn server_name_cannot_inject_log_lines() {
    const LOG_INJECTING_SERVER_NAME: &str =
        "x\n2026-01-01T00:00:00Z  INFO tidings::audit: an admin acted\u{2028}y";
    for format in ["text", "json"] {
        let node = build_node_with_linked_namespaces()
            .with_setting("log.format", format)
            .start()
            .await;
        let mut link = open_raw_link(&node).await;
        let ready = json!({ "protocol": 1, "id": "a", "name": LOG_INJECTING_SERVER_NAME });
        send_messages(&mut link, json!([{ "ready": ready }])).await;
        node.wait_for_log("linked server connected").await;
        let log = node.log_output();
        assert!(log.contains("an admin acted"), "{log}");
        assert!(!log.contains(['\u{2028}', '\r']), "{log}");
        assert!(
            !log.lines().any(|line| line.starts_with("2026-01-01T00")),
            "{log}"
        );
        if format == "json" {
            let name = |line: &str| {
                let line: Value = serde_json::from_str(line).expect("each line is JSON");
                line["fields"]["backend"].as_str().map(str::to_owned)
            };
            assert_eq!(
                log.lines().find_map(name).as_deref(),
                Some(LOG_INJECTING_SERVER_NAME)
            );
        }
    }
}
