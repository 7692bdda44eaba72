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

use super::{Api, emit::ApiResult, error::ApiError};
use crate::{clock::now_ms, http::first_request::PrefixedStream};
use encoder::ResponseEncoder;
use request::{MAX_REQUEST_BYTES, ParseResult, SimpleEmit};

/// Reads in which a request may come: many clients write head and body apart. It is looked at anew after each.
const MAX_READS_PER_REQUEST: usize = 4;

/// How long they may take. What is slower has hyper's patience.
const PARTIAL_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// What a connection is held to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnLimits {
    /// Bytes in a head.
    pub(super) max_header_bytes: usize,
    /// Bytes in a body.
    pub(super) max_body_bytes: usize,
    /// How long it may be idle.
    pub(super) idle_timeout: Duration,
    /// How long an answer may take once the node is leaving.
    pub(super) shutdown_grace: Duration,
}

/// Who carries emits out.
pub(super) trait EmitHandler {
    /// Emits, if the key allows it.
    fn handle(&self, emit: SimpleEmit<'_>) -> impl Future<Output = ApiResult> + Send;

    /// One was answered so.
    fn record_response(&self, status: StatusCode);
}

impl EmitHandler for Arc<Api> {
    async fn handle(&self, emit: SimpleEmit<'_>) -> ApiResult {
        let caller = self.accounts.keys().verify(emit.token, now_ms()).await?;
        caller.require(emit.scope)?;
        let id = emit
            .idempotency_key
            .map(|id| String::from_utf8_lossy(id).into_owned());
        super::dispatch_emit(self, emit.operation, &emit.params, id, emit.body).await
    }

    fn record_response(&self, status: StatusCode) {
        self.metrics.record_response(status);
    }
}

/// Answers plain emits. Gives the connection and its `place` back if another request comes; else both are dropped
/// as soon as the connection is over.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin, P>(
    handler: &impl EmitHandler,
    mut stream: S,
    permit: P,
    limits: ConnLimits,
    shutdown: &CancellationToken,
) -> Option<(PrefixedStream<S>, P)> {
    let mut buffer = Vec::with_capacity(MAX_REQUEST_BYTES);
    // What comes while `read` is in use.
    let mut pipelined = Vec::new();
    let mut encoder = ResponseEncoder::default();
    let mut shutting_down = pin!(shutdown.cancelled());
    // One for all requests, and moved only when it ends.
    let mut idle = pin!(sleep(limits.idle_timeout));
    let mut last_response_at = Instant::now();
    let mut read_budget = None;
    loop {
        while buffer.is_empty() {
            // All are cancel-safe.
            let is_open = tokio::select! {
                biased;
                len = stream.read_buf(&mut buffer) => matches!(len, Ok(1..)),
                () = &mut shutting_down => false,
                () = &mut idle => {
                    idle.as_mut().reset(last_response_at + limits.idle_timeout);
                    idle.deadline() > Instant::now()
                }
            };
            if !is_open {
                return close(stream).await;
            }
        }
        let emit = match request::parse(&buffer, limits.max_body_bytes) {
            ParseResult::Emit(emit) if emit.len - emit.body.len() <= limits.max_header_bytes => {
                emit
            }
            ParseResult::Incomplete => {
                match read_more(&mut stream, &mut buffer, &mut read_budget).await {
                    true => continue,
                    false => break,
                }
            }
            ParseResult::Emit(_) | ParseResult::Unsupported => break,
        };
        let len = emit.len;
        let outcome = {
            let mut work = pin!(AssertUnwindSafe(handler.handle(emit)).catch_unwind());
            tokio::select! {
                biased;
                // One that panics is a request that failed, not a connection.
                outcome = &mut work => outcome.unwrap_or_else(|_| Err(ApiError::internal())),
                () = wait_for_hangup(&mut stream, &mut pipelined), if len == buffer.len() => {
                    // The emit takes place all the same.
                    drop((stream, permit));
                    within_grace(work, limits.shutdown_grace, shutdown).await;
                    return None;
                }
                () = grace_expired(limits.shutdown_grace, shutdown) => return None,
            }
        };
        let is_last = shutdown.is_cancelled();
        let (status, bytes) = encoder.encode(outcome, is_last);
        handler.record_response(status);
        let written = async { stream.write_all(bytes).await.and(stream.flush().await) };
        within_grace(written, limits.shutdown_grace, shutdown)
            .await?
            .ok()?;
        if is_last {
            return close(stream).await;
        }
        buffer.drain(..len);
        buffer.append(&mut pipelined);
        (last_response_at, read_budget) = (Instant::now(), None);
    }
    let bytes = buffer.into();
    Some((PrefixedStream { bytes, stream }, permit))
}

/// Reads more of a request that is not all there; false if that is left to hyper. `rest` has until when it may
/// come, and in how many reads.
async fn read_more(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
    read_budget: &mut Option<(Instant, usize)>,
) -> bool {
    let (deadline, reads) = read_budget.get_or_insert_with(|| {
        (
            Instant::now() + PARTIAL_REQUEST_TIMEOUT,
            MAX_READS_PER_REQUEST,
        )
    });
    *reads -= 1;
    *reads > 0
        && matches!(
            timeout_at(*deadline, stream.read_buf(buffer)).await,
            Ok(Ok(1..))
        )
}

/// Ready when the caller has left without saying more. What it says instead is kept. Cancel-safe.
async fn wait_for_hangup(stream: &mut (impl AsyncRead + Unpin), pipelined: &mut Vec<u8>) {
    if matches!(stream.read_buf(pipelined).await, Ok(1..)) {
        std::future::pending().await
    }
}

/// Ready when the node has waited long enough to leave.
async fn grace_expired(grace: Duration, shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    sleep(grace).await;
}

/// What some work comes to, unless it is cut off.
async fn within_grace<T>(
    work: impl Future<Output = T>,
    grace: Duration,
    shutdown: &CancellationToken,
) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = grace_expired(grace, shutdown) => None,
    }
}

/// Ends a connection in order: over TLS, clients take an end without a word for a fault.
async fn close<T>(mut stream: impl AsyncWrite + Unpin) -> Option<T> {
    let _ = timeout(PARTIAL_REQUEST_TIMEOUT, stream.shutdown()).await;
    None
}
