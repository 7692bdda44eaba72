//! PURE: a socket as the Admin UI displays it.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidings_protocol::reason::Transport;
use tidings_util::timestamp::format_rfc3339;

use super::redact;
use crate::handler::Handshake;

/// Length of the hashed connection id.
const HASHED_CLIENT_ID_LEN: usize = 12;

/// Snapshot of a socket for the Admin UI.
#[derive(Clone, Debug)]
pub struct AdminSocketView {
    pub(crate) id: Arc<str>,
    pub(crate) namespace: Arc<str>,
    /// Engine.IO session id. A secret, displayed only as a hash.
    pub(crate) connection_id: Arc<str>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) transport: Transport,
    /// The socket's rooms, excluding the one named by its id.
    pub(crate) rooms: Vec<Arc<str>>,
    pub(crate) handshake: Arc<Handshake>,
    /// When the connection was opened, in Unix milliseconds.
    pub(crate) opened_at_ms: u64,
}

impl AdminSocketView {
    /// Serializes in the format of `socket.io`'s Admin UI, without the CONNECT payload or any
    /// secrets.
    pub fn to_json(&self) -> Value {
        let handshake = &*self.handshake;
        let headers = handshake.headers.as_deref().unwrap_or_default();
        let has_origin = headers.iter().any(|(name, _)| name == "origin");
        let (url, query) = redact::redact_url(handshake.url.as_deref().unwrap_or_default());
        let data = self.user.as_ref().map(|user| json!({ "userId": user }));
        let rooms: Vec<&Arc<str>> = std::iter::once(&self.id).chain(&self.rooms).collect();
        json!({
            "id": self.id,
            "clientId": hashed_client_id(&self.connection_id),
            "transport": self.transport.name(),
            "nsp": self.namespace,
            "data": data.unwrap_or_else(|| json!({})),
            "handshake": {
                "address": handshake.ip,
                "headers": redact::redact_headers(headers),
                "query": query,
                "issued": self.opened_at_ms,
                "secure": handshake.secure,
                "time": format_rfc3339(self.opened_at_ms),
                "url": url,
                "xdomain": has_origin,
            },
            "rooms": rooms,
        })
    }
}

/// Derives a public id from a connection id with a one-way hash.
fn hashed_client_id(connection: &str) -> String {
    let mut text = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(connection));
    text.truncate(HASHED_CLIENT_ID_LEN);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_contains_no_secrets() {
        let handshake = Handshake {
            auth_headers: Box::default(),
            library: tidings_protocol::client_library::ClientLibrary::other(),
            ip: [192, 0, 2, 7].into(),
            secure: true,
            cookie: Some("connect.sid=secret".into()),
            is_limited_to_linked_namespaces: false,
            is_sse: false,
            accepts_recovery: true,
            url: Some("/socket.io/?EIO=4&transport=websocket&token=secret".into()),
            headers: Some(vec![
                ("cookie".into(), "connect.sid=secret".into()),
                ("origin".into(), "https://a.example".into()),
            ]),
        };
        let view = AdminSocketView {
            id: "id".into(),
            namespace: "/".into(),
            connection_id: "secret connection".into(),
            user: Some("alice".into()),
            transport: Transport::WebSocket,
            rooms: vec!["news".into()],
            handshake: Arc::new(handshake),
            opened_at_ms: 1_000,
        };
        let rendered = view.to_json();
        assert!(!rendered.to_string().contains("secret"), "{rendered:#}");
        assert_eq!(rendered["rooms"], json!(["id", "news"]));
        assert_eq!(rendered["data"], json!({ "userId": "alice" }));
        assert_eq!(rendered["handshake"]["time"], "1970-01-01T00:00:01.000Z");
        assert_eq!(rendered["handshake"]["xdomain"], true);
        assert_eq!(
            rendered["clientId"].as_str().unwrap().len(),
            HASHED_CLIENT_ID_LEN
        );
    }
}
