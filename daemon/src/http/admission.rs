//! Admission of clients by a linked application, which is asked before they connect.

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

/// A client that may connect.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Headers of its request by which the application knows it again.
    pub(super) request_headers: Vec<(String, String)>,
    /// Headers of the answer.
    response_headers: Vec<(String, String)>,
}

/// Why one may not: the node's own reason, or the application's answer.
pub(super) enum AdmissionError {
    Node(Rejection),
    LinkedServer(Response<Full<Bytes>>),
}

impl Admission {
    /// Adds to an answer what the application sends along.
    pub(super) fn add_response_headers(&self, response_headers: &mut HeaderMap) {
        append_headers(response_headers, &self.response_headers);
    }
}

/// Asks the application of a client whether it may connect, if that wants to be asked.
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

/// Adds headers, but for those of the connection, which has its own.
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
