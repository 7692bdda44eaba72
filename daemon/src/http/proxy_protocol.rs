//! The PROXY protocol, versions 1 and 2, with which a TCP proxy sends the client's address ahead of
//! its data. The header is read only from trusted proxies, and only if enabled in the settings.
//!
//! `header` is PURE and parses the bytes. The specification is HAProxy's `doc/proxy-protocol.txt`.

mod header;

use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use super::serve::RemoteEndpoint;
use header::{HeaderError, ProxyHeader, V1_MAX_LEN};

/// Time that a proxy has to send the header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Error from reading a PROXY protocol header.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyReadError {
    /// The connection closed or timed out before its first byte, as a TCP health check does.
    #[error("no data received")]
    NoData,
    /// The connection closed or timed out in the middle of the header.
    #[error("the header is incomplete")]
    Truncated,
    /// The header is missing or invalid.
    #[error(transparent)]
    Invalid(#[from] HeaderError),
}

/// Reads exactly the header from a connection of `proxy`, and returns the peer that it describes.
pub(super) async fn read_client_from_proxy_header(
    stream: &mut (impl AsyncRead + Unpin),
    proxy: SocketAddr,
) -> Result<RemoteEndpoint, ProxyReadError> {
    let mut head = Vec::with_capacity(V1_MAX_LEN);
    let result = timeout(HEADER_TIMEOUT, read_header(stream, &mut head)).await;
    let ProxyHeader {
        client_address,
        client_used_tls,
    } = match result {
        Ok(Err(ProxyReadError::Invalid(error))) => return Err(error.into()),
        Ok(Err(_)) | Err(_) if head.is_empty() => return Err(ProxyReadError::NoData),
        Ok(Err(_)) | Err(_) => return Err(ProxyReadError::Truncated),
        Ok(Ok(parsed)) => parsed,
    };
    Ok(RemoteEndpoint {
        is_quic: false,
        address: client_address.unwrap_or(proxy),
        is_tls: client_used_tls,
        // HAProxy also passes on clients whose address it cannot report. They must not be able to
        // supply their own.
        allows_forwarding_headers: client_address.is_some(),
    })
}

/// Returns whether `bytes` start like a PROXY protocol header.
pub(super) fn starts_with_proxy_header(bytes: &[u8]) -> bool {
    const MIN_PREFIX_LEN: usize = 6;
    bytes.len() >= MIN_PREFIX_LEN && header::is_valid_header_prefix(bytes)
}

/// Reads a header into `head`, without ever reading past its end.
async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
    head: &mut Vec<u8>,
) -> Result<ProxyHeader, ProxyReadError> {
    loop {
        let missing = header::missing_header_byte_count(head)?;
        if missing == 0 {
            return Ok(header::parse(head)?);
        }
        let mut next = (&mut *stream).take(missing as u64);
        if matches!(next.read_buf(head).await, Ok(0) | Err(_)) {
            return Err(ProxyReadError::Truncated);
        }
    }
}

#[cfg(test)]
mod memory_tests;
