//! Plain emits, answered before hyper is asked for.
//!
//! Most connections of backends carry nothing but short emits, one after the other, and for those HTTP in
//! general is a good part of the work. With its first other request a connection goes to hyper for good,
//! together with the bytes that were read.
//!
//! | module | what it is |
//! |---|---|
//! | `request` | PURE: whether bytes begin with a plain emit |
//! | `answers` | what goes back |

mod encoder;
mod request;
#[cfg(test)]
mod tests;

use std::{panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt;
use hyper::StatusCode;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{Api, emit::Outcome, error::ApiRefusal};
use crate::{clock::now_ms, http::first_request::Ahead};
use encoder::Answers;
use request::{MAX_REQUEST, PlainEmit, Seen};

/// Reads in which a request may come: many clients write head and body apart. It is looked at anew after each.
const READS: usize = 4;

/// How long they may take. What is slower has hyper's patience.
const PATIENCE: Duration = Duration::from_millis(500);

/// What a connection is held to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// Bytes in a head.
    pub(super) header: usize,
    /// Bytes in a body.
    pub(super) body: usize,
    /// How long it may be idle.
    pub(super) idle: Duration,
    /// How long an answer may take once the node is leaving.
    pub(super) grace: Duration,
}

/// Who carries emits out.
pub(super) trait Emitter {
    /// Emits, if the key allows it.
    fn perform(&self, emit: PlainEmit<'_>) -> impl Future<Output = Outcome> + Send;

    /// One was answered so.
    fn answered(&self, status: StatusCode);
}

impl Emitter for Arc<Api> {
    async fn perform(&self, emit: PlainEmit<'_>) -> Outcome {
        let caller = self.accounts.keys().verify(emit.token, now_ms()).await?;
        caller.require(emit.scope)?;
        let id = emit.id.map(|id| String::from_utf8_lossy(id).into_owned());
        super::emit_at(self, emit.call, &emit.params, id, emit.body).await
    }

    fn answered(&self, status: StatusCode) {
        self.counts.request(status);
    }
}

/// Answers plain emits. Gives the connection and its `place` back if another request comes; else both are dropped
/// as soon as the connection is over.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin, P>(
    emitter: &impl Emitter,
    mut stream: S,
    place: P,
    terms: Terms,
    shutdown: &CancellationToken,
) -> Option<(Ahead<S>, P)> {
    let mut read = Vec::with_capacity(MAX_REQUEST);
    // What comes while `read` is in use.
    let mut behind = Vec::new();
    let mut answers = Answers::default();
    let mut leaving = pin!(shutdown.cancelled());
    // One for all requests, and moved only when it ends.
    let mut idle = pin!(sleep(terms.idle));
    let mut answered = Instant::now();
    let mut rest = None;
    loop {
        while read.is_empty() {
            // All are cancel-safe.
            let goes_on = tokio::select! {
                biased;
                len = stream.read_buf(&mut read) => matches!(len, Ok(1..)),
                () = &mut leaving => false,
                () = &mut idle => {
                    idle.as_mut().reset(answered + terms.idle);
                    idle.deadline() > Instant::now()
                }
            };
            if !goes_on {
                return close(stream).await;
            }
        }
        let emit = match request::look(&read, terms.body) {
            Seen::Emit(emit) if emit.len - emit.body.len() <= terms.header => emit,
            Seen::Part => match read_on(&mut stream, &mut read, &mut rest).await {
                true => continue,
                false => break,
            },
            Seen::Emit(_) | Seen::Other => break,
        };
        let len = emit.len;
        let outcome = {
            let mut work = pin!(AssertUnwindSafe(emitter.perform(emit)).catch_unwind());
            tokio::select! {
                biased;
                // One that panics is a request that failed, not a connection.
                outcome = &mut work => outcome.unwrap_or_else(|_| Err(ApiRefusal::internal())),
                () = hung_up(&mut stream, &mut behind), if len == read.len() => {
                    // The emit takes place all the same.
                    drop((stream, place));
                    in_time(work, terms.grace, shutdown).await;
                    return None;
                }
                () = cut_off(terms.grace, shutdown) => return None,
            }
        };
        let is_last = shutdown.is_cancelled();
        let (status, bytes) = answers.encode(outcome, is_last);
        emitter.answered(status);
        let written = async { stream.write_all(bytes).await.and(stream.flush().await) };
        in_time(written, terms.grace, shutdown).await?.ok()?;
        if is_last {
            return close(stream).await;
        }
        read.drain(..len);
        read.append(&mut behind);
        (answered, rest) = (Instant::now(), None);
    }
    let bytes = read.into();
    Some((Ahead { bytes, stream }, place))
}

/// Reads more of a request that is not all there; false if that is left to hyper. `rest` has until when it may
/// come, and in how many reads.
async fn read_on(
    stream: &mut (impl AsyncRead + Unpin),
    read: &mut Vec<u8>,
    rest: &mut Option<(Instant, usize)>,
) -> bool {
    let (until, reads) = rest.get_or_insert_with(|| (Instant::now() + PATIENCE, READS));
    *reads -= 1;
    *reads > 0 && matches!(timeout_at(*until, stream.read_buf(read)).await, Ok(Ok(1..)))
}

/// Ready when the caller has left without saying more. What it says instead is kept. Cancel-safe.
async fn hung_up(stream: &mut (impl AsyncRead + Unpin), said: &mut Vec<u8>) {
    if matches!(stream.read_buf(said).await, Ok(1..)) {
        std::future::pending().await
    }
}

/// Ready when the node has waited long enough to leave.
async fn cut_off(grace: Duration, shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    sleep(grace).await;
}

/// What some work comes to, unless it is cut off.
async fn in_time<T>(
    work: impl Future<Output = T>,
    grace: Duration,
    shutdown: &CancellationToken,
) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = cut_off(grace, shutdown) => None,
    }
}

/// Ends a connection in order: over TLS, clients take an end without a word for a fault.
async fn close<T>(mut stream: impl AsyncWrite + Unpin) -> Option<T> {
    let _ = timeout(PATIENCE, stream.shutdown()).await;
    None
}
