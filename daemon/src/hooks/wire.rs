//! PURE: what an application is sent. `docs/hooks.md` describes it.

use std::sync::Arc;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use serde_json::value::RawValue;
use sha2::Sha256;

/// One event, as the application gets it.
#[derive(Debug, Serialize)]
pub(crate) struct HookPayload {
    /// Tells it from all others; the same if it comes again.
    pub(crate) id: String,
    /// Later events of a client have larger ones.
    pub(crate) seq: u64,
    pub(crate) event: String,
    pub(crate) socket: Arc<str>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) namespace: Arc<str>,
    pub(crate) args: Vec<Box<RawValue>>,
    /// The rooms that a subscription is about.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client waits for an answer.
    pub(crate) ack: bool,
    /// Where a connection has ended: whether its user has others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) others: Option<bool>,
}

/// The body of a request.
pub(super) fn request(events: Vec<&HookPayload>) -> Bytes {
    #[derive(Serialize)]
    struct Request<'a> {
        events: Vec<&'a HookPayload>,
    }
    let request = Request { events };
    // None of these types has keys or values that JSON cannot take.
    serde_json::to_vec(&request).unwrap_or_default().into()
}

/// The header `Tidings-Signature` of a body that is sent at this time, in seconds.
pub(super) fn signature(secret: &str, timestamp: u64, body: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("keys have any length");
    mac.update(format!("{timestamp}.").as_bytes());
    mac.update(body);
    let hex = mac.finalize().into_bytes();
    let hex: String = hex.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("t={timestamp},v1={hex}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_openssl_hmac() {
        // printf '1790000000.{}' | openssl dgst -sha256 -hmac secret
        let expected = "t=1790000000,v1=\
                        d0cadd434460d4af55e7ab90d79c1802591d7001a77c9e06471d0e3ec8cc85ae";
        assert_eq!(signature("secret", 1_790_000_000, b"{}"), expected);
    }
}
