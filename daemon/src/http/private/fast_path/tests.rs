//! How a connection ends. What callers are answered is tested with a real node.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::{
    io::{DuplexStream, duplex},
    sync::{Semaphore, oneshot},
    task::JoinHandle,
};

use super::{super::response::JsonAnswer, *};

/// Longer than anything takes that is to happen.
const LONG: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(400);

/// Does what a body says: `w` waits for a permit, `p` panics.
struct Fake {
    permits: Semaphore,
    done: AtomicUsize,
}

impl Emitter for Arc<Fake> {
    async fn perform(&self, emit: PlainEmit<'_>) -> Outcome {
        assert_ne!(emit.body, b"p");
        if emit.body == b"w" {
            self.permits.acquire().await.unwrap().forget();
        }
        self.done.fetch_add(1, Relaxed);
        Ok(JsonAnswer::accepted(&String::from_utf8_lossy(emit.body)))
    }

    fn answered(&self, _: StatusCode) {}
}

struct Caller {
    stream: DuplexStream,
    fake: Arc<Fake>,
    shutdown: CancellationToken,
    /// Ends when the place is free.
    place: oneshot::Receiver<()>,
    served: JoinHandle<()>,
}

impl Caller {
    fn new(idle: Duration, grace: Duration) -> Self {
        let (stream, other) = duplex(1 << 10);
        let (taken, place) = oneshot::channel();
        let fake = Arc::new(Fake {
            permits: Semaphore::new(0),
            done: AtomicUsize::new(0),
        });
        let shutdown = CancellationToken::new();
        let (emitter, stop) = (fake.clone(), shutdown.clone());
        let terms = Terms {
            header: 8 << 10,
            body: 1,
            idle,
            grace,
        };
        let served = tokio::spawn(async move {
            assert!(serve(&emitter, other, taken, terms, &stop).await.is_none());
        });
        Self {
            stream,
            fake,
            shutdown,
            place,
            served,
        }
    }

    /// Returns once the other side has looked at it.
    async fn send(&mut self, body: char) {
        let head = "POST /api/v1/emit HTTP/1.1\r\nAuthorization: Bearer k\r\nContent-Length: 1";
        let request = format!("{head}\r\n\r\n{body}");
        self.stream.write_all(request.as_bytes()).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }

    /// What has come; nothing at the end.
    async fn read(&mut self) -> String {
        let mut bytes = Vec::with_capacity(1 << 10);
        let read = timeout(LONG, self.stream.read_buf(&mut bytes)).await;
        read.unwrap().unwrap();
        String::from_utf8(bytes).unwrap()
    }
}

#[tokio::test]
async fn a_connection_ends_when_it_was_idle_since_its_last_answer() {
    let mut caller = Caller::new(SHORT * 3, LONG);
    sleep(SHORT).await;
    let asked = Instant::now();
    caller.send('a').await;
    assert!(caller.read().await.starts_with("HTTP/1.1 202"));
    assert_eq!(caller.read().await, "");
    assert!(asked.elapsed() >= SHORT * 3);
}

#[tokio::test]
async fn a_panic_fails_a_request_and_no_connection() {
    let mut caller = Caller::new(LONG, LONG);
    for (body, status) in [('p', "HTTP/1.1 500"), ('a', "HTTP/1.1 202")] {
        caller.send(body).await;
        assert!(caller.read().await.starts_with(status));
    }
}

#[tokio::test]
async fn a_caller_that_leaves_frees_its_place_and_its_emit_takes_place() {
    let mut caller = Caller::new(LONG, LONG);
    caller.send('w').await;
    drop(caller.stream);
    assert!(timeout(LONG, caller.place).await.unwrap().is_err());
    caller.fake.permits.add_permits(1);
    caller.served.await.unwrap();
    assert_eq!(caller.fake.done.load(Relaxed), 1);
}

#[tokio::test]
async fn what_comes_while_an_emit_waits_is_answered_after_it() {
    let mut caller = Caller::new(LONG, LONG);
    caller.send('w').await;
    caller.send('a').await;
    caller.fake.permits.add_permits(1);
    let mut answers = caller.read().await;
    if !answers.ends_with("\"a\"") {
        answers += &caller.read().await;
    }
    assert!(answers.contains("\"w\"HTTP/1.1 202") && answers.ends_with("\"a\""));
}

#[tokio::test]
async fn a_node_that_leaves_says_so_with_its_last_answer() {
    let mut caller = Caller::new(LONG, LONG);
    caller.send('w').await;
    caller.shutdown.cancel();
    caller.fake.permits.add_permits(1);
    assert!(caller.read().await.contains("\r\nconnection: close\r\n"));
    assert_eq!(caller.read().await, "");
}

#[tokio::test]
async fn a_node_that_leaves_does_not_wait_for_ever() {
    let mut waits = Caller::new(LONG, SHORT);
    waits.send('w').await;
    // More answers than the stream has room for.
    let mut deaf = Caller::new(LONG, SHORT);
    for _ in 0..10 {
        deaf.send('a').await;
    }
    for caller in [waits, deaf] {
        caller.shutdown.cancel();
        timeout(LONG / 2, caller.served).await.unwrap().unwrap();
    }
}
