//! Tests of how fast path connections end. The responses themselves are tested against a real node.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::{
    io::{DuplexStream, duplex},
    sync::{Semaphore, oneshot},
    task::JoinHandle,
};

use super::{super::response::JsonResponse, *};

/// A timeout longer than any operation in these tests is expected to take.
const LONG_TIMEOUT: Duration = Duration::from_secs(20);
const SHORT_TIMEOUT: Duration = Duration::from_millis(400);

/// Handler controlled by the request body: `w` waits for a permit, and `p` panics.
struct FakeHandler {
    unblock_semaphore: Semaphore,
    completed_emit_count: AtomicUsize,
}

impl EmitHandler for Arc<FakeHandler> {
    async fn handle_emit(&self, emit: FastPathEmitRequest<'_>) -> ApiResult {
        assert_ne!(emit.body, b"p");
        if emit.body == b"w" {
            self.unblock_semaphore.acquire().await.unwrap().forget();
        }
        self.completed_emit_count.fetch_add(1, Relaxed);
        Ok(JsonResponse::accepted(&String::from_utf8_lossy(emit.body)))
    }

    fn record_response(&self, _: StatusCode) {}
}

struct TestClient {
    stream: DuplexStream,
    fake_handler: Arc<FakeHandler>,
    shutdown: CancellationToken,
    /// Resolves when the server drops the connection's permit.
    permit_released_rx: oneshot::Receiver<()>,
    server_task: JoinHandle<()>,
}

impl TestClient {
    fn new(idle_timeout: Duration, shutdown_grace_period: Duration) -> Self {
        let (stream, other) = duplex(1 << 10);
        let (permit, permit_released_rx) = oneshot::channel();
        let fake_handler = Arc::new(FakeHandler {
            unblock_semaphore: Semaphore::new(0),
            completed_emit_count: AtomicUsize::new(0),
        });
        let shutdown = CancellationToken::new();
        let (handler, stop) = (fake_handler.clone(), shutdown.clone());
        let limits = ConnectionLimits {
            max_header_bytes: 8 << 10,
            max_body_bytes: 1,
            idle_timeout,
            shutdown_grace_period,
        };
        let server_task = tokio::spawn(async move {
            assert!(
                serve(&handler, other, permit, limits, &stop)
                    .await
                    .is_none()
            );
        });
        Self {
            stream,
            fake_handler,
            shutdown,
            permit_released_rx,
            server_task,
        }
    }

    /// Sends an emit, and gives the server time to read it.
    async fn send_emit(&mut self, body: char) {
        let head = "POST /api/v1/emit HTTP/1.1\r\nAuthorization: Bearer k\r\nContent-Length: 1";
        let request = format!("{head}\r\n\r\n{body}");
        self.stream.write_all(request.as_bytes()).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }

    /// Reads the available response bytes. Returns an empty string at the end of the stream.
    async fn read_response(&mut self) -> String {
        let mut bytes = Vec::with_capacity(1 << 10);
        let read = timeout(LONG_TIMEOUT, self.stream.read_buf(&mut bytes)).await;
        read.unwrap().unwrap();
        String::from_utf8(bytes).unwrap()
    }
}

#[tokio::test]
async fn idle_timeout_counts_from_last_response() {
    let mut client = TestClient::new(SHORT_TIMEOUT * 3, LONG_TIMEOUT);
    sleep(SHORT_TIMEOUT).await;
    let sent_at = Instant::now();
    client.send_emit('a').await;
    assert!(client.read_response().await.starts_with("HTTP/1.1 202"));
    assert_eq!(client.read_response().await, "");
    assert!(sent_at.elapsed() >= SHORT_TIMEOUT * 3);
}

#[tokio::test]
async fn panic_fails_request_but_keeps_connection() {
    let mut client = TestClient::new(LONG_TIMEOUT, LONG_TIMEOUT);
    for (body, status) in [('p', "HTTP/1.1 500"), ('a', "HTTP/1.1 202")] {
        client.send_emit(body).await;
        assert!(client.read_response().await.starts_with(status));
    }
}

#[tokio::test]
async fn client_disconnect_frees_connection_permit_but_emit_completes() {
    let mut client = TestClient::new(LONG_TIMEOUT, LONG_TIMEOUT);
    client.send_emit('w').await;
    drop(client.stream);
    assert!(
        timeout(LONG_TIMEOUT, client.permit_released_rx)
            .await
            .unwrap()
            .is_err()
    );
    client.fake_handler.unblock_semaphore.add_permits(1);
    client.server_task.await.unwrap();
    assert_eq!(client.fake_handler.completed_emit_count.load(Relaxed), 1);
}

#[tokio::test]
async fn pipelined_request_is_answered_in_order() {
    let mut client = TestClient::new(LONG_TIMEOUT, LONG_TIMEOUT);
    client.send_emit('w').await;
    client.send_emit('a').await;
    client.fake_handler.unblock_semaphore.add_permits(1);
    let mut responses = client.read_response().await;
    if !responses.ends_with("\"a\"") {
        responses += &client.read_response().await;
    }
    assert!(responses.contains("\"w\"HTTP/1.1 202") && responses.ends_with("\"a\""));
}

#[tokio::test]
async fn shutdown_sends_connection_close() {
    let mut client = TestClient::new(LONG_TIMEOUT, LONG_TIMEOUT);
    client.send_emit('w').await;
    client.shutdown.cancel();
    client.fake_handler.unblock_semaphore.add_permits(1);
    assert!(
        client
            .read_response()
            .await
            .contains("\r\nconnection: close\r\n")
    );
    assert_eq!(client.read_response().await, "");
}

#[tokio::test]
async fn shutdown_gives_up_after_grace_period() {
    let mut waits = TestClient::new(LONG_TIMEOUT, SHORT_TIMEOUT);
    waits.send_emit('w').await;
    // Produce more responses than the stream can buffer.
    let mut not_reading = TestClient::new(LONG_TIMEOUT, SHORT_TIMEOUT);
    for _ in 0..10 {
        not_reading.send_emit('a').await;
    }
    for client in [waits, not_reading] {
        client.shutdown.cancel();
        timeout(LONG_TIMEOUT / 2, client.server_task)
            .await
            .unwrap()
            .unwrap();
    }
}
