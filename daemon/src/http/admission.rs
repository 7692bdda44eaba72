//! Admission control by a linked server, which is asked before a client may connect.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING},
};
use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_dataplane::linked_servers::{message::ConnectionInfo, verdict::ConnectVerdict};
use tidings_protocol::poll_response::Rejection;

use super::public_state::PublicConnectionContext;

/// Extra headers that result from admitting a client.
#[derive(Debug, Default)]
pub(super) struct AdmissionHeaders {
    /// Headers added to the client's handshake, by which the linked server recognizes it later.
    pub(super) extra_request_headers: Vec<(String, String)>,
    /// Headers to add to the HTTP response.
    extra_response_headers: Vec<(String, String)>,
}

/// Rejection of a client, either by the node or with a linked server's own response.
pub(super) enum AdmissionError {
    RejectedByNode(Rejection),
    RejectedByLinkedServer(Response<Full<Bytes>>),
}

impl AdmissionHeaders {
    /// Adds the linked server's headers to a response.
    pub(super) fn add_response_headers(&self, response_headers: &mut HeaderMap) {
        append_headers(response_headers, &self.extra_response_headers);
    }
}

/// Asks a linked server whether `client` may connect. Admits the client if no server checks
/// admission.
pub(super) async fn request_linked_server_approval(
    ctx: &PublicConnectionContext,
    client: &ConnectionInfo,
) -> Result<AdmissionHeaders, AdmissionError> {
    let servers = &ctx.listener_state.node.local_node.linked_servers;
    let response = servers.request_connect_verdict(client).await;
    let response = response.map_err(|_| {
        log_rejection(Cause::Unavailable, || client.handshake.ip.to_string());
        AdmissionError::RejectedByNode(Rejection::Unavailable)
    })?;
    let Some((server, verdict)) = response else {
        return Ok(AdmissionHeaders::default());
    };
    let ConnectVerdict {
        http_rejection,
        response_headers: extra_response_headers,
        client_token,
    } = verdict;
    let Some((status, body)) = http_rejection else {
        let extra_request_headers = server.routing_headers(client_token);
        return Ok(AdmissionHeaders {
            extra_request_headers,
            extra_response_headers,
        });
    };
    log_rejection(Cause::RejectedByLinkedServer, || {
        format!("status {status} for {}", client.handshake.ip)
    });
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::FORBIDDEN);
    append_headers(response.headers_mut(), &extra_response_headers);
    Err(AdmissionError::RejectedByLinkedServer(response))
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
