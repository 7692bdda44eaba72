//! `POST /api/v1/emit/stream`: emits as lines of JSON, answered line by line, for as long as the
//! caller likes.
//!
//! Lines are taken in one after the other, which gives them their order, and answered in that
//! order; several are under way at once, so that they share flushes to the disk. A caller that does
//! not read its answers is not read from.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream::FuturesOrdered};
use hyper::{HeaderMap, body::Body};
use tokio::{
    sync::mpsc,
    time::{Interval, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;

use super::{
    Api,
    emit::{self, ApiResult},
    error::ApiError,
    lines::{Line, LineReader},
};
use crate::{app::keys::Scope, handler::BoxFuture, hub::order::EmitOrder};

/// Lines that were taken in and are not answered. When there are so many, no more are read.
const MAX_IN_FLIGHT_LINES: usize = 256;

/// Pieces of the answer that wait for the connection. When it is full, answers wait.
pub(super) const MAX_BUFFERED_CHUNKS: usize = 4;

/// Bytes after which answers are handed on rather than gathered.
const MAX_CHUNK_BYTES: usize = 64 << 10;

/// How soon a stream ends after its key was revoked.
const KEY_RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// What happens next in a stream.
enum StreamEvent {
    Completed(ApiResult),
    Line(Line),
    /// The caller has said everything, or is gone.
    Eof,
    /// It is time to look whether the key still holds.
    RecheckKey,
    Draining,
}

/// Serves one stream to its end.
pub(super) async fn run<B>(
    api: Arc<Api>,
    headers: HeaderMap,
    key: Option<String>,
    body: B,
    out: mpsc::Sender<Bytes>,
    shutdown: CancellationToken,
) where
    B: Body<Data = Bytes> + Unpin,
{
    let mut lines = LineReader::new(body, api.body_limit);
    let mut in_flight: FuturesOrdered<BoxFuture<ApiResult>> = FuturesOrdered::new();
    let mut order = EmitOrder::default();
    let mut checks = tokio::time::interval(KEY_RECHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut is_open, mut count) = (true, 0);
    while is_open || !in_flight.is_empty() {
        match next_event(&mut lines, &mut in_flight, &mut checks, is_open, &shutdown).await {
            StreamEvent::Completed(outcome) => {
                if out
                    .send(encode_ready_results(outcome, &mut in_flight))
                    .await
                    .is_err()
                {
                    // Nobody reads on. What was taken in takes place, and is remembered, all the
                    // same.
                    while in_flight.next().await.is_some() {}
                    return;
                }
            }
            StreamEvent::Line(Line::Text(line)) => {
                let key = emit::item_idempotency_key(key.as_deref(), count);
                count += 1;
                in_flight.push_back(emit::begin(&api, &mut order, key, &line).await);
            }
            StreamEvent::Line(Line::TooLong) => {
                count += 1;
                let error = ApiError::too_large("the line", api.body_limit);
                in_flight.push_back(ready_error(error));
            }
            StreamEvent::Eof => is_open = false,
            StreamEvent::RecheckKey => {
                if let Err(error) = super::authorize(&api, Scope::Emit, &headers).await {
                    is_open = false;
                    in_flight.push_back(ready_error(error));
                }
            }
            StreamEvent::Draining => {
                is_open = false;
                in_flight.push_back(ready_error(ApiError::draining()));
            }
        }
    }
}

async fn next_event<B>(
    lines: &mut LineReader<B>,
    in_flight: &mut FuturesOrdered<BoxFuture<ApiResult>>,
    checks: &mut Interval,
    is_open: bool,
    shutdown: &CancellationToken,
) -> StreamEvent
where
    B: Body<Data = Bytes> + Unpin,
{
    let has_capacity = in_flight.len() < MAX_IN_FLIGHT_LINES;
    // What has been read is taken in first, so that its answers leave together.
    if is_open
        && has_capacity
        && let Some(line) = lines.next_buffered()
    {
        return StreamEvent::Line(line);
    }
    // All of them are cancel-safe.
    tokio::select! {
        biased;
        Some(outcome) = in_flight.next() => StreamEvent::Completed(outcome),
        () = shutdown.cancelled(), if is_open => StreamEvent::Draining,
        _ = checks.tick(), if is_open => StreamEvent::RecheckKey,
        line = lines.next(), if is_open && has_capacity => match line {
            Ok(Some(line)) => StreamEvent::Line(line),
            Ok(None) | Err(_) => StreamEvent::Eof,
        },
        else => StreamEvent::Eof,
    }
}

fn ready_error(error: ApiError) -> BoxFuture<ApiResult> {
    Box::pin(std::future::ready(Err(error)))
}

/// An answer, and those after it that are there already.
fn encode_ready_results(
    first: ApiResult,
    in_flight: &mut FuturesOrdered<BoxFuture<ApiResult>>,
) -> Bytes {
    let mut lines = BytesMut::new();
    let mut next = Some(first);
    while let Some(outcome) = next {
        lines.extend_from_slice(&emit::result_json(outcome));
        lines.extend_from_slice(b"\n");
        let is_full = lines.len() >= MAX_CHUNK_BYTES;
        next = if is_full {
            None
        } else {
            in_flight.next().now_or_never().flatten()
        };
    }
    lines.freeze()
}
