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
use header::{Fault, LINE, Named};

/// How long a proxy may take for it.
const PATIENCE: Duration = Duration::from_secs(5);

/// Why a connection of a proxy cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unnamed {
    /// It ended before its first byte, or had none in time: a look whether the port is open.
    #[error("it said nothing")]
    Silent,
    /// It ended within the header, or that had no end in time.
    #[error("its header did not end")]
    Cut,
    /// What it said is not allowed.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Takes the header off a stream of `proxy`, and no byte more. Gives who speaks from there on.
pub(super) async fn peer(
    stream: &mut (impl AsyncRead + Unpin),
    proxy: SocketAddr,
) -> Result<Peer, Unnamed> {
    let mut head = Vec::with_capacity(LINE);
    let taken = timeout(PATIENCE, take(stream, &mut head)).await;
    let Named { client, secure } = match taken {
        Ok(Err(Unnamed::Fault(fault))) => return Err(fault.into()),
        Ok(Err(_)) | Err(_) if head.is_empty() => return Err(Unnamed::Silent),
        Ok(Err(_)) | Err(_) => return Err(Unnamed::Cut),
        Ok(Ok(named)) => named,
    };
    Ok(Peer {
        address: client.unwrap_or(proxy),
        secure,
        // HAProxy also passes clients through whom it cannot name: these would name themselves.
        may_forward: client.is_some(),
    })
}

/// Whether a connection that begins so begins with a header.
pub(super) fn is_header(bytes: &[u8]) -> bool {
    const ENOUGH: usize = 6;
    bytes.len() >= ENOUGH && header::may_begin(bytes)
}

/// Reads a header into `head`, of which each byte is known to belong to it before it is read.
async fn take(stream: &mut (impl AsyncRead + Unpin), head: &mut Vec<u8>) -> Result<Named, Unnamed> {
    loop {
        let missing = header::missing(head)?;
        if missing == 0 {
            return Ok(header::parse(head)?);
        }
        let mut next = (&mut *stream).take(missing as u64);
        if matches!(next.read_buf(head).await, Ok(0) | Err(_)) {
            return Err(Unnamed::Cut);
        }
    }
}

#[cfg(test)]
mod memory_tests;
