//! PURE: the body and signature of hook requests. See `docs/hooks.md` for the format.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use serde_json::value::RawValue;
use sha2::Sha256;
use tidings_config as config;
use tidings_config::HookEvent;
use tidings_dataplane::{
    event::BROADCAST_ROOM,
    handler::{SocketContext, SocketView},
    login::Login,
};

/// One event in the body of a hook request.
#[derive(Debug, Default, Serialize)]
pub(crate) struct HookPayload {
    /// Unique event id. Unchanged on retries, so the application can deduplicate.
    pub(crate) id: String,
    /// Sequence number, which increases with each event of a client.
    pub(crate) seq: u64,
    pub(crate) event: String,
    /// Empty in a report on a room.
    #[serde(rename = "socket", skip_serializing_if = "str::is_empty")]
    pub(crate) socket_id: Arc<str>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) namespace: Arc<str>,
    pub(crate) args: Vec<Box<RawValue>>,
    /// The room of a report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) room: Option<Arc<str>>,
    /// Rooms that a subscription concerns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rooms: Vec<Arc<str>>,
    /// Whether the client expects an acknowledgement.
    #[serde(rename = "ack")]
    pub(crate) expects_ack: bool,
    /// For a disconnect: whether the user has other connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "others")]
    pub(crate) has_other_connections: Option<bool>,
    /// The encoded [`SenderDetails`], if the hook asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sender: Option<Box<RawValue>>,
}

impl HookPayload {
    pub(super) fn kind(&self) -> HookEvent<'_> {
        HookEvent::parse(&self.event)
    }

    /// Returns whether the event asks for a permission, which silence must not grant.
    pub(super) fn needs_result(&self) -> bool {
        match self.kind() {
            HookEvent::Connect | HookEvent::Subscribe(_) | HookEvent::Snapshot(_) => true,
            HookEvent::Disconnect | HookEvent::Report(..) | HookEvent::Client(_) => false,
        }
    }
}

/// The claims and rooms that a client had when the node received its event.
#[derive(Serialize)]
pub(super) struct SenderDetails<'a> {
    claims: Option<&'a RawValue>,
    rooms: Vec<&'a str>,
}

impl<'a> SenderDetails<'a> {
    pub(super) fn new(context: &SocketContext<'a>) -> Self {
        let claims = context.socket.login.and_then(Login::claims);
        let rooms = context.rooms.iter().map(|room| &**room);
        Self {
            claims: claims.and_then(|claims| claims.as_json()),
            rooms: rooms
                .filter(|room| *room != BROADCAST_ROOM && !context.socket.join_log.is_pending(room))
                .collect(),
        }
    }
}

/// The argument of a `connect` event. Credentials are included only if the hook asks for them.
#[derive(Serialize)]
pub(super) struct ConnectDetails<'a> {
    recovered: bool,
    transport: &'static str,
    ip: IpAddr,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    guest: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    claims: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<BTreeMap<&'a str, &'a str>>,
}

impl<'a> ConnectDetails<'a> {
    pub(super) fn new(socket: &SocketView<'a>, hook: &config::Hook) -> Self {
        let claims = socket
            .login
            .and_then(Login::claims)
            .filter(|_| hook.include_auth);
        let headers = socket.handshake.auth_headers.iter();
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_str()));
        let included = headers.filter(|(name, _)| hook.include_headers.iter().any(|it| it == name));
        Self {
            recovered: socket.was_recovered,
            transport: socket.transport.name(),
            ip: socket.handshake.ip,
            guest: socket.login.is_some_and(Login::is_guest),
            auth: socket.auth_payload.filter(|_| hook.include_auth),
            claims: claims.and_then(|claims| claims.as_json()),
            headers: (!hook.include_headers.is_empty()).then(|| included.collect()),
        }
    }
}

/// Encodes the body of a request.
pub(super) fn encode_request_body(events: &[&HookPayload]) -> Bytes {
    #[derive(Serialize)]
    struct Request<'a> {
        events: &'a [&'a HookPayload],
    }
    let request = Request { events };
    // Serializing these types cannot fail.
    serde_json::to_vec(&request).unwrap_or_default().into()
}

/// Returns the `Tidings-Signature` header for a body sent at `timestamp` (Unix seconds).
pub(super) fn compute_signature_header(secret: &str, timestamp: u64, body: &[u8]) -> String {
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
        assert_eq!(
            compute_signature_header("secret", 1_790_000_000, b"{}"),
            expected
        );
    }
}
