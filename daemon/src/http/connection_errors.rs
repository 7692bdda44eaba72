//! Logs why a connection failed before it had a request that could be routed.

use std::{io, net::IpAddr};

use tidings_common::rejection_log::{Cause, log_rejection};

use super::proxy_protocol;

/// The content type of a TLS handshake record, and the protocol's major version (RFC 8446, 5.1).
const TLS_HANDSHAKE_PREFIX: [u8; 2] = [22, 3];

/// Returns the cause for which a connection that starts with `first` will fail, if those bytes
/// belong to a protocol that the port does not expect.
pub(super) fn detect_wrong_protocol(first: &[u8], expects_tls: bool) -> Option<Cause> {
    if proxy_protocol::starts_with_proxy_header(first) {
        return Some(Cause::UnexpectedProxyHeader);
    }
    (!expects_tls && first.starts_with(&TLS_HANDSHAKE_PREFIX)).then_some(Cause::UnexpectedTls)
}

/// Logs a request that hyper has refused. Its other errors mean that the client has left.
pub(super) fn log_http_error(error: &hyper::Error, wrong_protocol: Option<Cause>, ip: IpAddr) {
    let cause = match error.is_parse_too_large() {
        true => Some(Cause::HeaderTooLarge),
        false => error.is_parse().then_some(Cause::MalformedHttp),
    };
    if let Some(cause) = wrong_protocol.or(cause) {
        log_rejection(cause, || ip.to_canonical().to_string());
    }
}

/// Logs a TLS handshake that either side has refused. A client that merely leaves, as a balancer's
/// check does, is not logged.
pub(super) fn log_tls_error(error: &io::Error, wrong_protocol: Option<Cause>, ip: IpAddr) {
    let is_refused = error.kind() == io::ErrorKind::InvalidData;
    if let Some(cause) = wrong_protocol.or(is_refused.then_some(Cause::TlsHandshake)) {
        log_rejection(cause, || format!("{}: {error}", ip.to_canonical()));
    }
}
