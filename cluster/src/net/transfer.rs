//! Requests that copy much data. They take as long as the link needs: a deadline would have a slow
//! link start the same copy again and again.

use std::time::Duration;

use bytes::Bytes;

use super::{
    OutboundLink, RequestError,
    stream::{
        BULK_REQUEST_STREAM_KIND, BULK_STREAM_PRIORITY, MAX_RESPONSE_BYTES, REQUEST_STREAM_KIND,
    },
};
use crate::extension::Priority;

/// Time without progress after which a transfer fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for bulk transfers, which wait behind all other traffic. The loss of the peer or its
/// link ends them sooner.
const BULK_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Size below which a request only asks for data, and must not starve behind other traffic.
const MIN_BULK_REQUEST_BYTES: usize = 16 << 10;

impl OutboundLink {
    /// Sends a request, and reads the response for as long as it keeps arriving.
    pub(crate) async fn transfer(
        &self,
        request: Bytes,
        priority: Priority,
    ) -> Result<Bytes, RequestError> {
        let (kind, quic_priority, limit) = match priority {
            Priority::Normal => (REQUEST_STREAM_KIND, 0, STALL_TIMEOUT),
            Priority::Bulk => (
                BULK_REQUEST_STREAM_KIND,
                BULK_STREAM_PRIORITY,
                BULK_STALL_TIMEOUT,
            ),
        };
        let (mut send, mut receive) = within(limit, self.connection.open_bi()).await?;
        if request.len() >= MIN_BULK_REQUEST_BYTES {
            let _ = send.set_priority(quic_priority);
        }
        within(limit, send.write_all(&[kind])).await?;
        within(limit, send.write_chunk(request)).await?;
        let _ = send.finish();
        let mut response = Vec::new();
        while let Some(chunk) = within(limit, receive.read_chunk(usize::MAX, true)).await? {
            if response.len() + chunk.bytes.len() > MAX_RESPONSE_BYTES {
                return Err(RequestError::Unreachable);
            }
            response.extend_from_slice(&chunk.bytes);
        }
        Ok(response.into())
    }
}

async fn within<T, E>(
    limit: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, RequestError> {
    let result = tokio::time::timeout(limit, step).await;
    result
        .or(Err(RequestError::Timeout))?
        .or(Err(RequestError::Unreachable))
}
