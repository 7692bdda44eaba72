//! Admission of clients by a linked application, which is asked before they connect.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TRANSFER_ENCODING},
};

use super::public_state::Entrance;
use crate::{
    linked_servers::{message::Opened, verdict::Verdict},
    protocol::poll_response::Rejection,
};

/// A client that may connect.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Headers of its request by which the application knows it again.
    pub(super) marks: Vec<(String, String)>,
    /// Headers of the answer.
    headers: Vec<(String, String)>,
}

/// Why one may not: the node's own reason, or the application's answer.
pub(super) enum Refused {
    Here(Rejection),
    There(Response<Full<Bytes>>),
}

impl Admission {
    /// Adds to an answer what the application sends along.
    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        add(headers, &self.headers);
    }
}

/// Asks the application of a client whether it may connect, if that wants to be asked.
pub(super) async fn admit(at: &Entrance, client: &Opened) -> Result<Admission, Refused> {
    let backends = &at.front.node.local.backends;
    let asked = backends.ask_about(client).await;
    let asked = asked.map_err(|_| Refused::Here(Rejection::Unavailable))?;
    let Some((backend, verdict)) = asked else {
        return Ok(Admission::default());
    };
    let Verdict {
        refusal,
        headers,
        token,
    } = verdict;
    let Some((status, body)) = refusal else {
        let marks = backend.marks(token);
        return Ok(Admission { marks, headers });
    };
    let mut answer = Response::new(Full::new(body));
    *answer.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::FORBIDDEN);
    add(answer.headers_mut(), &headers);
    Err(Refused::There(answer))
}

/// Adds headers, but for those of the connection, which has its own.
fn add(headers: &mut HeaderMap, more: &[(String, String)]) {
    for (name, value) in more {
        let name = HeaderName::try_from(name);
        let value = HeaderValue::from_bytes(value.as_bytes());
        if let (Ok(name), Ok(value)) = (name, value)
            && ![CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name)
        {
            headers.append(name, value);
        }
    }
}
