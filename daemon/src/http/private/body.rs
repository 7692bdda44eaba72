//! Reading of request bodies, with limits on size and time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, LengthLimitError, StreamBody};
use hyper::{
    HeaderMap,
    body::{Body, Incoming},
    header::{CONTENT_ENCODING, EXPECT},
};
use tidings_common::pacing::pace;

use super::error::ApiError;
use crate::http::body_budget::{BodyMemoryBudget, BodyMemoryPermit};

/// Time allowed for a body to arrive.
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of bytes drained from a rejected request's body.
const MAX_DISCARD_BYTES: usize = 4 << 20;

/// Maximum time spent draining a rejected request's body.
const BODY_DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a body of at most `limit` bytes. Hold the returned permit until the body has been
/// processed.
pub(super) async fn read(
    budget: &BodyMemoryBudget,
    headers: &HeaderMap,
    mut body: Incoming,
    limit: usize,
) -> Result<(Bytes, BodyMemoryPermit), ApiError> {
    reject_content_encoding(headers, &mut body).await?;
    let too_large = || ApiError::body_too_large("the body", limit);
    if body.size_hint().lower() > limit as u64 {
        drain_unwanted_body(headers, &mut body).await;
        return Err(too_large());
    }
    let Ok(mut permit) = budget.acquire(&body, limit).await else {
        drain_unwanted_body(headers, &mut body).await;
        return Err(ApiError::unavailable(
            "too many large request bodies are in flight",
        ));
    };
    let read = tokio::time::timeout(BODY_READ_TIMEOUT, permit.read_body(&mut body, limit)).await;
    match read {
        Ok(Ok(body)) => {
            // Large bodies that arrive together are parsed one at a time.
            pace(0, body.len()).await;
            Ok((body, permit))
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            drain_unwanted_body(headers, &mut body).await;
            Err(too_large())
        }
        Ok(Err(_)) => Err(ApiError::incomplete_body(
            "the connection broke before the body was complete",
        )),
        Err(_) => {
            let message = format!("the body did not arrive within {BODY_READ_TIMEOUT:?}");
            Err(ApiError::incomplete_body(&message))
        }
    }
}

/// Prepares a body for being read while the response is written.
pub(super) async fn open_body_stream(
    headers: &HeaderMap,
    mut body: Incoming,
) -> Result<impl Body<Data = Bytes> + Unpin + use<>, ApiError> {
    reject_content_encoding(headers, &mut body).await?;
    let mut first = None;
    if headers.contains_key(EXPECT) {
        // hyper sends `100 Continue` once the body is polled, and only before the response begins.
        first = body.frame().now_or_never().flatten();
        tokio::task::yield_now().await;
    }
    Ok(StreamBody::new(
        stream::iter(first).chain(BodyStream::new(body)),
    ))
}

async fn reject_content_encoding(headers: &HeaderMap, body: &mut Incoming) -> Result<(), ApiError> {
    let Some(coding) = headers.get(CONTENT_ENCODING).filter(|it| *it != "identity") else {
        return Ok(());
    };
    drain_unwanted_body(headers, body).await;
    let coding = String::from_utf8_lossy(coding.as_bytes());
    let message = format!("the body is encoded ({coding:?}); send it without Content-Encoding");
    Err(ApiError::invalid_params(message))
}

/// Drains an unwanted body, within limits. A caller whose connection closes while it is still
/// writing may never see the response. A caller that sent `Expect: 100-continue` is not writing, so
/// it is skipped.
pub(super) async fn drain_unwanted_body(headers: &HeaderMap, body: &mut Incoming) {
    if headers.contains_key(EXPECT) {
        return;
    }
    let mut left = MAX_DISCARD_BYTES;
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            let len = frame.data_ref().map_or(0, Bytes::len);
            match left.checked_sub(len) {
                Some(rest) => left = rest,
                None => break,
            }
        }
    };
    // If any of the body remains unread, hyper closes the connection.
    let _ = tokio::time::timeout(BODY_DISCARD_TIMEOUT, reading).await;
}
