//! Plain emits, answered before hyper is asked for.
//!
//! Most connections of backends carry nothing but short emits, one after the other, and for those HTTP in
//! general is a good part of the work. With its first other request a connection goes to hyper for good,
//! together with the bytes that were read.
//!
//! | module | what it is |
//! |---|---|
//! | `request` | PURE: whether bytes begin with a plain emit |

mod request;

use std::{
    io::Write,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::FutureExt;
use hyper::StatusCode;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{
    Api,
    answer::{self, JsonAnswer},
    emit::Outcome,
    refusal::ApiRefusal,
};
use crate::clock::now_ms;
use request::{MAX_REQUEST, PlainEmit, Seen};

/// Reads in which a request may come: many clients write head and body apart. It is looked at anew after each.
const READS: usize = 4;

/// How long they may take. What is slower has hyper's patience.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long a connection may be idle, and how long a caller may take to have its answer once the node is leaving.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    pub(super) idle: Duration,
    pub(super) grace: Duration,
}

/// Answers plain emits. Returns what was read of another request, or nothing if the connection is over.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    api: &Arc<Api>,
    stream: &mut S,
    times: Times,
    shutdown: &CancellationToken,
) -> Option<Bytes> {
    let mut read = Vec::with_capacity(MAX_REQUEST);
    let mut out = Answers::default();
    let mut leaving = pin!(shutdown.cancelled());
    // One for all requests, and moved only when it ends.
    let mut idle = pin!(sleep(times.idle));
    let mut answered = Instant::now();
    // Of a request that is not all there: until when it may come, and in how many more reads.
    let mut rest: Option<(Instant, usize)> = None;
    loop {
        while read.is_empty() {
            // All are cancel-safe.
            tokio::select! {
                biased;
                len = stream.read_buf(&mut read) => if !matches!(len, Ok(1..)) { return None },
                () = &mut leaving => return None,
                () = &mut idle => match answered + times.idle {
                    until if until > idle.deadline() => idle.as_mut().reset(until),
                    _ => return None,
                },
            }
        }
        let emit = match request::look(&read, api.body_limit) {
            Seen::Emit(emit) => emit,
            Seen::Other => return Some(read.into()),
            Seen::Part => {
                let (until, reads) = rest.get_or_insert_with(|| (Instant::now() + PATIENCE, READS));
                *reads -= 1;
                let more = timeout_at(*until, stream.read_buf(&mut read));
                if *reads == 0 || !matches!(more.await, Ok(Ok(1..))) {
                    return Some(read.into());
                }
                continue;
            }
        };
        let len = emit.len;
        let answer = async {
            let outcome = AssertUnwindSafe(perform(api, emit)).catch_unwind().await;
            // One that panics is a request that failed, not a connection.
            let outcome = outcome.unwrap_or_else(|_| Err(ApiRefusal::internal()));
            let is_last = shutdown.is_cancelled();
            let (status, bytes) = out.encode(outcome, is_last);
            api.counts.request(status);
            stream.write_all(bytes).await.ok()?;
            if is_last {
                let _ = stream.shutdown().await;
                return None;
            }
            stream.flush().await.ok()
        };
        tokio::select! {
            biased;
            goes_on = answer => goes_on?,
            () = cut_off(shutdown, times.grace) => return None,
        }
        read.drain(..len);
        (answered, rest) = (Instant::now(), None);
    }
}

/// Ready when an answer is not waited for any more.
async fn cut_off(shutdown: &CancellationToken, grace: Duration) {
    shutdown.cancelled().await;
    sleep(grace).await;
}

/// Emits, if the key allows it. It is done to its end, whether or not the caller is still there.
async fn perform(api: &Arc<Api>, emit: PlainEmit<'_>) -> Outcome {
    let caller = api.accounts.keys().verify(emit.token, now_ms()).await?;
    caller.require(emit.scope)?;
    let id = emit.id.map(|id| String::from_utf8_lossy(id).into_owned());
    super::emit_at(api, emit.call, &emit.params, id, emit.body).await
}

/// Writes the answers of one connection as HTTP.
#[derive(Default)]
struct Answers {
    bytes: Vec<u8>,
    /// The header `date`, and the second that it names.
    date: (String, u64),
}

impl Answers {
    /// Bytes that are kept for the next answer.
    const KEPT: usize = 4 << 10;

    fn encode(&mut self, outcome: Outcome, is_last: bool) -> (StatusCode, &[u8]) {
        let second = now_ms() / 1000;
        if second != self.date.1 {
            self.date = (httpdate::fmt_http_date(SystemTime::now()), second);
        }
        let (JsonAnswer { status, body }, more) = match outcome {
            Ok(answer) => (answer, Vec::new()),
            Err(refusal) => (refusal.answer(), refusal.headers()),
        };
        let bytes = &mut self.bytes;
        bytes.clear();
        bytes.shrink_to(Self::KEPT);
        let reason = status.canonical_reason().unwrap_or_default();
        for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
            bytes.extend_from_slice(part.as_bytes());
        }
        let mut header = |name: &str, value: &[u8]| {
            for part in [name.as_bytes(), b": ", value, b"\r\n"] {
                bytes.extend_from_slice(part);
            }
        };
        header("content-type", answer::JSON.as_bytes());
        for (name, value) in &answer::ALWAYS {
            header(name.as_str(), value.as_bytes());
        }
        for (name, value) in &more {
            header(name.as_str(), value.as_bytes());
        }
        if is_last {
            header("connection", b"close");
        }
        header("date", self.date.0.as_bytes());
        // Memory takes all.
        let _ = write!(bytes, "content-length: {}\r\n\r\n", body.len());
        bytes.extend_from_slice(&body);
        (status, bytes)
    }
}
