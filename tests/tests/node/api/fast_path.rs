//! Short emits are answered before hyper is asked for. No caller is to notice which of the two answers.

use tokio::time::sleep;

use super::*;

/// A request with a key, as it is sent.
fn post(path: &str, key: &str, more: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {key}\r\n{more}\
         Content-Length: {len}\r\n\r\n{body}"
    )
}

/// One that tells everybody a number.
fn tell(number: usize, more: &str) -> String {
    let emit = json!({"broadcast": true, "event": "e", "data": number});
    post("/api/v1/emit", API_KEY, more, &emit.to_string())
}

async fn send(http: &mut RawHttp, text: &str) {
    http.send_bytes(text.as_bytes()).await.expect("it is open");
}

async fn ask(http: &mut RawHttp, request: &str) -> Response {
    send(http, request).await;
    http.response().await.expect("it is answered")
}

/// A connection that hyper has.
async fn of_hyper(node: &RunningNode) -> RawHttp {
    let mut http = RawHttp::connect(node.private()).await;
    assert_eq!(http.request("GET", "/health", &[], b"").await.status, 200);
    http
}

/// Hyper writes the date last.
fn is_hypers(answer: &Response) -> bool {
    answer.headers.last().is_some_and(|it| it.0 == "date")
}

#[tokio::test]
async fn are_answered_as_hyper_answers_them() {
    let node = Node::new().config("limits.api_body", "1KB").start().await;
    let (_, reader) = key(&node, &["read"]);
    let (_, emitter) = key(&node, &["emit"]);
    let emit = r#"{"room":"r","event":"e","id":"same"}"#;
    let (batch, same) = (format!("[{emit},7]"), "Idempotency-Key: k\r\n");
    let trade = "/api/v1/users/a%20b/trades/executed";
    let mut plain = RawHttp::connect(node.private()).await;
    let mut hyper = of_hyper(&node).await;
    for (request, status) in [
        (post("/api/v1/emit", API_KEY, "", emit), 202),
        (post("/api/v1/emit", &emitter, "", emit), 202),
        (post("/api/v1/emit", &reader, "", emit), 403),
        (post("/api/v1/emit", "wrong", "", emit), 401),
        (post("/api/v1/emit", API_KEY, "", "{"), 400),
        (post("/api/v1/emit", API_KEY, "", ""), 400),
        (post("/api/v1/emit/batch", API_KEY, "", &batch), 202),
        (post(trade, API_KEY, same, r#"{"orderId":"o"}"#), 202),
        (post(trade, API_KEY, "Idempotency-Key: ä\r\n", "{}"), 400),
    ] {
        let mut answers = [
            ask(&mut plain, &request).await,
            ask(&mut hyper, &request).await,
        ];
        assert_eq!(answers.each_ref().map(is_hypers), [false, true]);
        let [one, other] = answers.each_mut().map(|answer| {
            assert_eq!(answer.status, status, "{request}: {}", answer.text());
            let date = answer.header("date").expect("it has a date");
            assert!(date.len() == 29 && date.ends_with(" GMT"), "{date}");
            answer.headers.retain(|(name, _)| name != "date");
            answer.headers.sort();
            (&answer.status_line, &answer.headers, answer.text())
        });
        assert_eq!(one, other, "{request}");
    }
    let refused = "tidings_api_requests_total{status=\"4xx\"} 10\n";
    assert!(node.metrics().await.contains(refused));
    let long = post("/api/v1/emit", API_KEY, "", &" ".repeat(2000));
    assert_eq!(ask(&mut plain, &long).await.status, 413);
}

#[tokio::test]
async fn keep_their_order_among_other_requests_however_they_are_cut() {
    let node = Node::new().start().await;
    let mut alice = node.client_of("alice").await;
    let other = tell(2, "Content-Encoding: identity\r\n");
    let all = [tell(0, ""), tell(1, ""), other, tell(3, "")].concat();
    for piece in [all.len(), 200, 100, 7] {
        let mut http = RawHttp::connect(node.private()).await;
        for piece in all.as_bytes().chunks(piece) {
            http.send_bytes(piece).await.expect("it is open");
            sleep(Duration::from_millis(2)).await;
        }
        for number in 0..4 {
            let answer = http.response().await.expect("it is answered");
            assert_eq!(answer.status, 202, "{piece} {number}: {}", answer.text());
            assert_eq!(*alice.expect("e").await.arg(), number);
            assert!(number < 2 || is_hypers(&answer));
        }
    }
    alice.silent_for(SILENCE).await;
}

#[tokio::test]
async fn may_take_their_time_and_are_not_emitted_in_part() {
    let node = Node::new().start().await;
    let mut alice = node.client_of("alice").await;
    let request = tell(1, "");
    let (most, rest) = request.split_at(request.len() - 1);
    send(&mut RawHttp::connect(node.private()).await, most).await;
    let mut http = RawHttp::connect(node.private()).await;
    send(&mut http, most).await;
    alice.silent_for(Duration::from_secs(1)).await;
    assert_eq!(ask(&mut http, rest).await.status, 202);
    alice.expect("e").await;
    alice.silent_for(SILENCE).await;
}

#[tokio::test]
async fn need_their_key_each_time() {
    let node = Node::new().start().await;
    let (id, key) = key(&node, &["emit"]);
    let request = post("/api/v1/emit", &key, "", r#"{"room":"r","event":"e"}"#);
    let mut http = RawHttp::connect(node.private()).await;
    assert_eq!(ask(&mut http, &request).await.status, 202);
    node.does(&["key", "revoke", &id], "");
    assert_eq!(ask(&mut http, &request).await.status, 401);
}

#[tokio::test]
async fn may_be_followed_by_a_link() {
    let node = Node::new().start().await;
    let mut http = RawHttp::connect(node.private()).await;
    let link = format!(
        "GET /api/v1/link HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {API_KEY}\r\n\
         Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    // Behind it, in the same packet: a binary message that is no list of words.
    let bytes = [(tell(1, "") + &link).as_bytes(), b"\x82\x81\0\0\0\0x"].concat();
    http.send_bytes(&bytes).await.expect("it is open");
    assert_eq!(http.response().await.expect("it is open").status, 202);
    assert_eq!(http.response().await.expect("it is open").status, 101);
    let (mut stream, mut said) = http.into_parts();
    let end = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut said);
    let end = tokio::time::timeout(Duration::from_secs(8), end).await;
    end.expect("it has heard that").expect("it ends in order");
}

#[tokio::test]
async fn that_are_under_way_are_answered_by_a_node_that_leaves() {
    let mut node = Node::new().start().await;
    let mut alice = node.client_of("alice").await;
    let mut idle = RawHttp::connect(node.private()).await;
    assert_eq!(ask(&mut idle, &tell(1, "")).await.status, 202);
    alice.expect("e").await;
    let mut http = RawHttp::connect(node.private()).await;
    let emit = json!({"user": "alice", "event": "ask", "ack": {"timeoutMs": 60_000}});
    let request = post("/api/v1/emit", API_KEY, "", &emit.to_string());
    send(&mut http, &request).await;
    alice.expect("ask").await;
    let (answer, status) = tokio::join!(http.response(), node.term());
    let answer = answer.expect("it is answered");
    assert_eq!(answer.json()["missing"], json!([alice.sid()]));
    assert!(!is_hypers(&answer));
    assert!(idle.closed().await && http.closed().await);
    assert!(status.success(), "{status} {}", node.log());
}
