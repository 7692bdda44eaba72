//! The PROXY protocol, versions 1 and 2: what a proxy that passes TCP through says before the client's
//! first byte. Read only from proxies that are trusted, where the settings say that they send it.
//!
//! `header` is PURE: what the bytes mean. HAProxy's `doc/proxy-protocol.txt` is the specification.

mod header;

use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use super::serve::Peer;
use header::{HeaderError, ProxyHeader, V1_MAX_LEN};

/// How long a proxy may take for it.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection of a proxy cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyReadError {
    /// It ended before its first byte, or had none in time: a look whether the port is open.
    #[error("it said nothing")]
    NoData,
    /// It ended within the header, or that had no end in time.
    #[error("its header did not end")]
    Truncated,
    /// What it said is not allowed.
    #[error(transparent)]
    Invalid(#[from] HeaderError),
}

/// Takes the header off a stream of `proxy`, and no byte more. Gives who speaks from there on.
pub(super) async fn read_peer(
    stream: &mut (impl AsyncRead + Unpin),
    proxy: SocketAddr,
) -> Result<Peer, ProxyReadError> {
    let mut head = Vec::with_capacity(V1_MAX_LEN);
    let result = timeout(HEADER_TIMEOUT, read_header(stream, &mut head)).await;
    let ProxyHeader { client, secure } = match result {
        Ok(Err(ProxyReadError::Invalid(error))) => return Err(error.into()),
        Ok(Err(_)) | Err(_) if head.is_empty() => return Err(ProxyReadError::NoData),
        Ok(Err(_)) | Err(_) => return Err(ProxyReadError::Truncated),
        Ok(Ok(parsed)) => parsed,
    };
    Ok(Peer {
        address: client.unwrap_or(proxy),
        secure,
        // HAProxy also passes clients through whom it cannot name: these would name themselves.
        may_forward: client.is_some(),
    })
}

/// Whether a connection that begins so begins with a header.
pub(super) fn starts_with_header(bytes: &[u8]) -> bool {
    const MIN_PREFIX_LEN: usize = 6;
    bytes.len() >= MIN_PREFIX_LEN && header::is_valid_prefix(bytes)
}

/// Reads a header into `head`, of which each byte is known to belong to it before it is read.
async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
    head: &mut Vec<u8>,
) -> Result<ProxyHeader, ProxyReadError> {
    loop {
        let missing = header::bytes_needed(head)?;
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
