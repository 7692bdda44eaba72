//! Who may ask: whoever has an API key, or an admin who has logged in at the page.
//!
//! A browser sends the cookie of a session by itself, whichever page has it ask. So a session counts
//! only with its proof, in a header that no page of another origin can set, and from the page's own
//! origin; this holds for questions, too, as other ports of the same machine are the same site.

use std::net::IpAddr;

use hyper::{
    HeaderMap, Method,
    header::{AUTHORIZATION, HOST, ORIGIN},
    http::request::Parts,
};

use super::{Api, ApiError, response::Response, routes::Route};
use crate::{app::admins::AdminSession, clock::now_ms, cookies};

/// The header with the proof.
pub(super) const CSRF_PROOF_HEADER: &str = "x-admin-proof";

/// Where a request comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerInfo {
    /// The peer's address.
    pub(super) ip: IpAddr,
    /// Whether it came by TLS.
    pub(super) secure: bool,
}

/// Cookies of one name that are looked at.
const MAX_SESSION_COOKIES: usize = 8;

/// Who makes a request.
pub(super) enum Principal {
    /// Whoever asks, or has an API key.
    Backend,
    /// An admin at the page.
    Admin(AdminSession),
}

/// Lets a request in, or says why not.
pub(super) async fn authorize_request(
    api: &Api,
    route: &Route,
    head: &Parts,
    peer: PeerInfo,
) -> Result<Principal, ApiError> {
    let Some(scope) = route.scope else {
        return Ok(Principal::Backend);
    };
    let cookie = session_token(api, &head.headers, peer);
    let (None, Some(token)) = (head.headers.get(AUTHORIZATION), cookie) else {
        super::authorize(api, scope, &head.headers).await?;
        return Ok(Principal::Backend);
    };
    let session = admin_session(api, head, &token)?;
    if route.allows_admin_session {
        Ok(Principal::Admin(session))
    } else {
        let message = "the session of an admin may not do this; it needs an API key";
        Err(ApiError::forbidden(message))
    }
}

/// Whose session a request carries, if the page itself makes the request.
pub(super) fn admin_session(
    api: &Api,
    head: &Parts,
    token: &str,
) -> Result<AdminSession, ApiError> {
    require_same_origin(head)?;
    let admin_session = api.accounts.admins().session(token, now_ms());
    let admin_session = admin_session.ok_or_else(ApiError::not_logged_in)?;
    let proof = head
        .headers
        .get(CSRF_PROOF_HEADER)
        .and_then(|it| it.to_str().ok());
    if proof.is_some_and(|proof| admin_session.verify_csrf_token(proof)) {
        Ok(admin_session)
    } else {
        Err(ApiError::forbidden(
            "the header X-Admin-Proof is missing or wrong",
        ))
    }
}

/// Refuses what pages of other origins have a browser ask. What changes something has to name its
/// origin, as browsers do.
pub(super) fn require_same_origin(head: &Parts) -> Result<(), ApiError> {
    let text = |name| head.headers.get(name).and_then(|it| it.to_str().ok());
    let site = head.headers.get("sec-fetch-site");
    let is_cross_site = site.is_some_and(|site| site != "same-origin");
    let origin = head.headers.get(ORIGIN);
    let is_same_origin = match origin {
        None => head.method == Method::GET || head.method == Method::HEAD,
        Some(origin) => origin
            .to_str()
            .is_ok_and(|origin| text(HOST).is_some_and(|host| is_origin_of(origin, host))),
    };
    if is_cross_site || !is_same_origin {
        return Err(ApiError::forbidden(
            "only the admin page itself may ask for this",
        ));
    }
    Ok(())
}

/// Whether an origin is that of the host that was asked. A proxy may speak TLS in front.
fn is_origin_of(origin: &str, host: &str) -> bool {
    let http = origin.strip_prefix("http://");
    let authority = http.or_else(|| origin.strip_prefix("https://"));
    authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
}

/// The name of the cookie. Over TLS a browser keeps it to this very host, and to TLS.
pub(super) fn cookie_name(secure: bool) -> &'static str {
    if secure {
        "__Host-tidings-admin"
    } else {
        "tidings-admin"
    }
}

/// The token of a session's cookie: of several the first that opens one, as a page at another port
/// of this host may have set one of that name, too.
pub(super) fn session_token(api: &Api, headers: &HeaderMap, peer: PeerInfo) -> Option<String> {
    let admins = api.accounts.admins();
    let is_valid = |token: &&String| admins.session(token, now_ms()).is_some();
    let tokens = cookie_tokens(headers, peer.secure);
    tokens.iter().find(is_valid).or(tokens.first()).cloned()
}

/// What may be one; a few at most.
fn cookie_tokens(headers: &HeaderMap, secure: bool) -> Vec<String> {
    let header = cookies::header(headers).unwrap_or_default();
    let values = cookies::values(&header, cookie_name(secure));
    values
        .take(MAX_SESSION_COOKIES)
        .map(str::to_owned)
        .collect()
}

/// Writes into the log what an admin did to whom, and what came of it.
pub(super) fn log_admin_action(
    principal: &Principal,
    peer: PeerInfo,
    route: &Route,
    target: Option<&str>,
    result: &Result<Response, ApiError>,
) {
    let Principal::Admin(session) = principal else {
        return;
    };
    if route.method == "GET" {
        return;
    }
    let status = match result {
        Ok(response) => response.status(),
        Err(error) => error.status(),
    };
    // Names of users come from outside: shown so that they cannot look like another line.
    tracing::info!(
        target: "tidings::audit",
        admin = ?session.name,
        ip = %peer.ip,
        act = ?route.operation,
        on = ?target.unwrap_or_default(),
        status = status.as_u16(),
        "an admin acted"
    );
}

#[cfg(test)]
mod tests {
    use hyper::header::COOKIE;

    use super::*;

    fn is_allowed(method: &str, headers: &[(&str, &str)]) -> bool {
        let mut request = hyper::Request::builder().method(method).uri("/");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        require_same_origin(&request.body(()).unwrap().into_parts().0).is_ok()
    }

    #[test]
    fn allows_only_same_origin_requests() {
        let host = ("host", "localhost:8081");
        let origin = |value| ("origin", value);
        let site = |value| ("sec-fetch-site", value);
        for (method, headers, allowed) in [
            ("GET", &[host][..], true),
            ("GET", &[host, site("same-origin")], true),
            ("GET", &[host, site("same-site")], false),
            ("GET", &[host, site("cross-site")], false),
            ("GET", &[host, site("none")], false),
            ("GET", &[host, origin("http://localhost:8080")], false),
            ("POST", &[host], false),
            ("POST", &[host, origin("http://localhost:8081")], true),
            ("POST", &[host, origin("https://LOCALHOST:8081")], true),
            ("POST", &[host, origin("http://localhost:8080")], false),
            ("POST", &[host, origin("http://localhost:80811")], false),
            ("POST", &[host, origin("null")], false),
            ("POST", &[origin("http://localhost:8081")], false),
            (
                "POST",
                &[host, origin("http://localhost:8081"), site("same-site")],
                false,
            ),
            ("DELETE", &[host], false),
        ] {
            assert_eq!(is_allowed(method, headers), allowed, "{method} {headers:?}");
        }
    }

    #[test]
    fn finds_session_cookie_among_others() {
        let mut headers = HeaderMap::new();
        headers.append(COOKIE, "a=b; tidings-admin=one".parse().unwrap());
        headers.append(COOKIE, "__Host-tidings-admin=two".parse().unwrap());
        headers.append(COOKIE, "tidings-admin=three".parse().unwrap());
        assert_eq!(cookie_tokens(&headers, false), ["one", "three"]);
        assert_eq!(cookie_tokens(&headers, true), ["two"]);
        assert!(cookie_tokens(&HeaderMap::new(), true).is_empty());
    }
}
