//! PURE: the login that the request for an event stream presents.

use hyper::{
    HeaderMap,
    header::{ACCEPT, AUTHORIZATION, HOST, ORIGIN, REFERER},
};
use serde_json::json;
use tidings_dataplane::transport::sse::{EventId, SseFormat};

use super::query::StreamQuery;
use crate::{auth::logins::has_token_scheme, http::origin};

/// Returns the `auth` of the stream's CONNECT, as JSON.
pub(super) fn auth_payload(headers: &HeaderMap, query: &StreamQuery, id: &EventId) -> String {
    let header = headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok());
    let token = header.filter(|it| has_token_scheme(it));
    // A raw event cannot name its rooms, so an emit to several must arrive once.
    let mut auth = json!({ "withRooms": query.format == SseFormat::Json });
    for (name, value) in [
        ("token", token.or(query.token.as_deref())),
        ("userId", query.user_id.as_deref()),
        ("pid", id.pid()),
        ("offset", id.offset()),
    ] {
        if let Some(value) = value {
            auth[name] = value.into();
        }
    }
    auth.to_string()
}

/// Returns whether a foreign page has caused a request that `http.origins` cannot check, as with an
/// image or a frame. Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback.
pub(super) fn is_from_unchecked_origin(headers: &HeaderMap) -> bool {
    if headers
        .get(ORIGIN)
        .is_some_and(|it| !origin::is_impossible_in_browser(it))
    {
        return false;
    }
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    if let Some(url) = headers.get(REFERER) {
        let authority = url.as_bytes().split(|byte| *byte == b'/').nth(2);
        return authority != headers.get(HOST).map(|host| host.as_bytes());
    }
    let accept = headers.get(ACCEPT).and_then(|it| it.to_str().ok());
    accept.is_some_and(|it| it != "*/*" && !it.contains("text/event-stream"))
}
