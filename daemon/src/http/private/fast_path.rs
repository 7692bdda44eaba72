//! Fast path for small emits, which bypasses hyper.
//!
//! Most backend connections carry nothing but a sequence of small emits, for which general HTTP
//! handling is a large part of the cost. At the first request of any other kind, the connection is
//! handed to hyper permanently, together with the bytes already read.
//!
//! Compared with hyper alone, the fast path gives 1.24 (1.02–1.49) times the rate of recoverable
//! emits on one node, at 0.79 (0.63–0.97) of the CPU per emit. These are medians of nine
//! alternating rounds under the flat-out load of `bench/run kept`.
//!
//! | module | purpose |
//! |---|---|
//! | `request` | PURE: recognizes and parses a simple emit |
//! | `encoder` | encodes responses |

mod encoder;
mod request;
#[cfg(test)]
mod tests;

use std::{panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use encoder::ResponseEncoder;
use futures_util::FutureExt;
use hyper::StatusCode;
use request::{FastPathEmitRequest, MAX_REQUEST_BYTES, ParseResult};
use tidings_common::clock::now_ms;
use tidings_dataplane::ingress::relay::may_be_cut_off;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{PrivateApi, connection::ConnectionState, emit::ApiResult, error::ApiError};
use crate::http::first_request::PrefixedStream;

/// Maximum number of reads for one request, since many clients write the head and body separately.
/// The request is reparsed after each.
const MAX_READS_PER_REQUEST: usize = 4;

/// Time allowed for the rest of a partly read request. Slower requests fall back to hyper and its
/// timeouts.
const PARTIAL_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Size limits and timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionLimits {
    /// Maximum size of a request head.
    pub(super) max_header_bytes: usize,
    /// Maximum size of a request body.
    pub(super) max_body_bytes: usize,
    /// Maximum time between requests.
    pub(super) idle_timeout: Duration,
    /// Time that an in-flight response gets to complete after shutdown begins.
    pub(super) shutdown_grace_period: Duration,
}

/// Executes the emits that the fast path has parsed.
pub(super) trait EmitHandler {
    /// Authorizes and executes an emit.
    fn handle_emit(&self, emit: FastPathEmitRequest<'_>) -> impl Future<Output = ApiResult> + Send;

    /// Records the status of a response in the metrics.
    fn record_response(&self, status: StatusCode);
}

/// Executes the emits of one connection to the API.
pub(super) struct ApiEmitHandler<'a> {
    pub(super) api: &'a Arc<PrivateApi>,
    pub(super) connection: &'a ConnectionState,
}

impl EmitHandler for ApiEmitHandler<'_> {
    async fn handle_emit(&self, emit: FastPathEmitRequest<'_>) -> ApiResult {
        let Self { api, connection } = self;
        let caller = api
            .accounts
            .api_keys()
            .verify(emit.bearer_token, now_ms())
            .await?;
        caller.require_scope(emit.required_scope)?;
        if emit.cancels_on_close {
            connection.require_open()?;
        }
        let id = emit
            .idempotency_key
            .map(|id| String::from_utf8_lossy(id).into_owned());
        let response =
            super::dispatch_emit_request(api, emit.operation, &emit.path_params, id, emit.body);
        let mut response = response.await?;
        response.is_cut_off = may_be_cut_off(&api.node);
        Ok(response.close_connection_if(connection.should_close(&api.node)))
    }

    fn record_response(&self, status: StatusCode) {
        self.api.metrics.record_response(status, true);
    }
}

/// Serves simple emits on `stream`. Returns the stream and `permit` when a request needs hyper, or
/// `None` once the connection has ended.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin, P>(
    handler: &impl EmitHandler,
    mut stream: S,
    permit: P,
    limits: ConnectionLimits,
    shutdown: &CancellationToken,
) -> Option<(PrefixedStream<S>, P)> {
    let mut buffer = Vec::with_capacity(MAX_REQUEST_BYTES);
    // Holds input that arrives while `buffer` is borrowed.
    let mut pipelined = Vec::new();
    let mut encoder = ResponseEncoder::default();
    let mut shutting_down = pin!(shutdown.cancelled());
    // One timer serves all requests, and is reset only when it fires.
    let mut idle = pin!(sleep(limits.idle_timeout));
    let mut last_response_at = Instant::now();
    let mut read_budget = None;
    loop {
        while buffer.is_empty() {
            // All branches are cancel-safe.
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
                return shut_down_stream(stream).await;
            }
        }
        let emit = match request::parse(&buffer, limits.max_body_bytes) {
            ParseResult::CompleteEmit(emit)
                if emit.request_len - emit.body.len() <= limits.max_header_bytes =>
            {
                emit
            }
            ParseResult::Incomplete => {
                match read_more_of_request(&mut stream, &mut buffer, &mut read_budget).await {
                    true => continue,
                    false => break,
                }
            }
            ParseResult::CompleteEmit(_) | ParseResult::Unsupported => break,
        };
        let len = emit.request_len;
        let outcome = {
            let mut work = pin!(AssertUnwindSafe(handler.handle_emit(emit)).catch_unwind());
            tokio::select! {
                biased;
                // A panic fails only this request, not the connection.
                outcome = &mut work => outcome.unwrap_or_else(|_| Err(ApiError::internal())),
                () = wait_for_client_disconnect(&mut stream, &mut pipelined), if len == buffer.len() => {
                    // Complete the emit even though the caller is gone.
                    drop((stream, permit));
                    run_until_shutdown_deadline(work, limits.shutdown_grace_period, shutdown).await;
                    return None;
                }
                () = wait_for_shutdown_deadline(limits.shutdown_grace_period, shutdown) => return None,
            }
        };
        let is_last = shutdown.is_cancelled()
            || match &outcome {
                Ok(response) => response.closes_connection,
                Err(error) => error.closes_connection(),
            };
        let (status, bytes) = encoder.encode(outcome, is_last);
        handler.record_response(status);
        let written = async { stream.write_all(bytes).await.and(stream.flush().await) };
        run_until_shutdown_deadline(written, limits.shutdown_grace_period, shutdown)
            .await?
            .ok()?;
        if is_last {
            return shut_down_stream(stream).await;
        }
        buffer.drain(..len);
        buffer.append(&mut pipelined);
        (last_response_at, read_budget) = (Instant::now(), None);
    }
    let prefix = buffer.into();
    Some((PrefixedStream { prefix, stream }, permit))
}

/// Reads more of an incomplete request. Returns `false` if it should fall back to hyper.
/// `read_budget` holds the request's deadline and remaining reads.
async fn read_more_of_request(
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

/// Completes if the caller closes the connection. If more data arrives instead, stores it in
/// `pipelined` and never completes. Cancel-safe.
async fn wait_for_client_disconnect(
    stream: &mut (impl AsyncRead + Unpin),
    pipelined: &mut Vec<u8>,
) {
    if matches!(stream.read_buf(pipelined).await, Ok(1..)) {
        std::future::pending().await
    }
}

/// Completes when the grace period after `shutdown` has elapsed.
async fn wait_for_shutdown_deadline(grace: Duration, shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    sleep(grace).await;
}

/// Runs `work`, or returns `None` if the shutdown grace period expires first.
async fn run_until_shutdown_deadline<T>(
    work: impl Future<Output = T>,
    grace: Duration,
    shutdown: &CancellationToken,
) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = wait_for_shutdown_deadline(grace, shutdown) => None,
    }
}

/// Shuts the stream down cleanly, since TLS clients treat a missing `close_notify` as an error.
async fn shut_down_stream<T>(mut stream: impl AsyncWrite + Unpin) -> Option<T> {
    let _ = timeout(PARTIAL_REQUEST_TIMEOUT, stream.shutdown()).await;
    None
}
