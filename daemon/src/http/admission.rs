//! Admission control by a linked server, which is asked before a client may connect.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING},
};

use super::public_state::PublicContext;
use crate::{
    linked_servers::{message::ConnectionInfo, verdict::Verdict},
    protocol::poll_response::Rejection,
};

/// Extra headers that result from admitting a client.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Headers added to the client's handshake, by which the linked server recognizes it later.
    pub(super) request_headers: Vec<(String, String)>,
    /// Headers to add to the HTTP response.
    response_headers: Vec<(String, String)>,
}

/// Rejection of a client, either by the node or with a linked server's own response.
pub(super) enum AdmissionError {
    Node(Rejection),
    LinkedServer(Response<Full<Bytes>>),
}

impl Admission {
    /// Adds the linked server's headers to a response.
    pub(super) fn add_response_headers(&self, response_headers: &mut HeaderMap) {
        append_headers(response_headers, &self.response_headers);
    }
}

/// Asks a linked server whether `client` may connect. Admits the client if no server checks
/// admission.
pub(super) async fn admit(
    ctx: &PublicContext,
    client: &ConnectionInfo,
) -> Result<Admission, AdmissionError> {
    let servers = &ctx.state.node.local.linked_servers;
    let response = servers.request_verdict(client).await;
    let response = response.map_err(|_| AdmissionError::Node(Rejection::Unavailable))?;
    let Some((server, verdict)) = response else {
        return Ok(Admission::default());
    };
    let Verdict {
        rejection,
        headers: response_headers,
        token,
    } = verdict;
    let Some((status, body)) = rejection else {
        let request_headers = server.routing_headers(token);
        return Ok(Admission {
            request_headers,
            response_headers,
        });
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::FORBIDDEN);
    append_headers(response.headers_mut(), &response_headers);
    Err(AdmissionError::LinkedServer(response))
}

/// Appends `extra` to `headers`, skipping invalid headers and those that control the connection or
/// framing.
fn append_headers(headers: &mut HeaderMap, extra: &[(String, String)]) {
    for (name, value) in extra {
        let name = HeaderName::try_from(name);
        let value = HeaderValue::from_bytes(value.as_bytes());
        if let (Ok(name), Ok(value)) = (name, value)
            && ![CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name)
        {
            headers.append(name, value);
        }
    }
}
