//! Bodies of requests, bounded in bytes and time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, BodyStream, LengthLimitError, Limited, StreamBody};
use hyper::{
    HeaderMap,
    body::{Body, Incoming},
    header::{CONTENT_ENCODING, EXPECT},
};

use super::error::ApiRefusal;
use crate::http::body_budget::{Bodies, Taken};

/// How long a body may take to arrive.
const PATIENCE: Duration = Duration::from_secs(30);

/// Bytes of a refused body that are read nevertheless.
const MAX_DISCARDED: usize = 4 << 20;

/// How long a refused body is read.
const DISCARD_TIME: Duration = Duration::from_secs(1);

/// A body of at most `limit` bytes, and the room that it takes until it is done with.
pub(super) async fn read(
    bodies: &Bodies,
    headers: &HeaderMap,
    mut body: Incoming,
    limit: usize,
) -> Result<(Bytes, Taken), ApiRefusal> {
    refuse_encoded(headers, &mut body).await?;
    let too_large = || ApiRefusal::too_large("the body", limit);
    if body.size_hint().lower() > limit as u64 {
        discard(headers, &mut body).await;
        return Err(too_large());
    }
    let Ok(mut taken) = bodies.take(&body, limit).await else {
        discard(headers, &mut body).await;
        return Err(ApiRefusal::unavailable(
            "too many large bodies arrive at once",
        ));
    };
    let read = tokio::time::timeout(PATIENCE, Limited::new(&mut body, limit).collect()).await;
    match read {
        Ok(Ok(body)) => {
            let body = body.to_bytes();
            taken.shrink(body.len());
            Ok((body, taken))
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            discard(headers, &mut body).await;
            Err(too_large())
        }
        Ok(Err(_)) => Err(ApiRefusal::incomplete("the body broke off")),
        Err(_) => {
            let message = format!("the body did not arrive within {PATIENCE:?}");
            Err(ApiRefusal::incomplete(&message))
        }
    }
}

/// A body that is read while the response is written.
pub(super) async fn open(
    headers: &HeaderMap,
    mut body: Incoming,
) -> Result<impl Body<Data = Bytes> + Unpin + use<>, ApiRefusal> {
    refuse_encoded(headers, &mut body).await?;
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

async fn refuse_encoded(headers: &HeaderMap, body: &mut Incoming) -> Result<(), ApiRefusal> {
    let Some(coding) = headers.get(CONTENT_ENCODING).filter(|it| *it != "identity") else {
        return Ok(());
    };
    discard(headers, body).await;
    let coding = String::from_utf8_lossy(coding.as_bytes());
    let what = format!("the body is encoded ({coding:?}); it must be sent as it is");
    Err(ApiRefusal::params(what))
}

/// Reads on, within bounds, what nobody wants: a caller whose connection closes while it is still
/// writing may never see the answer. One that asked first (`Expect: 100-continue`) is not writing.
pub(super) async fn discard(headers: &HeaderMap, body: &mut Incoming) {
    if headers.contains_key(EXPECT) {
        return;
    }
    let mut left = MAX_DISCARDED;
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            let len = frame.data_ref().map_or(0, Bytes::len);
            match left.checked_sub(len) {
                Some(rest) => left = rest,
                None => break,
            }
        }
    };
    // What is left unread then, hyper ends with the connection.
    let _ = tokio::time::timeout(DISCARD_TIME, reading).await;
}
