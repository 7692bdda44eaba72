//! Authorization of API requests, by API key or by the session of an admin who logged in on the
//! admin page.
//!
//! A browser sends the session cookie no matter which page triggers the request. To prevent CSRF, a
//! session is accepted only from the admin page's own origin, and with a proof in a header that
//! other origins cannot set. This applies to reads as well, since other ports on the same host
//! count as the same site.

use std::net::IpAddr;

use hyper::{
    HeaderMap, Method,
    header::{HOST, HeaderValue, ORIGIN},
    http::{request::Parts, uri::Authority},
};
use tidings_common::{clock::now_ms, cookies};

use super::{ApiError, PrivateApi, response::Response, routes::Route};
use crate::auth::admins::AdminSession;

/// Header that carries the admin session's CSRF token.
pub(super) const CSRF_TOKEN_HEADER: &str = "x-admin-proof";

/// The remote end of a connection to the private listener.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallerConnection {
    /// The peer's address.
    pub(super) ip: IpAddr,
    /// Whether the connection uses TLS.
    pub(super) is_tls: bool,
}

/// Maximum number of same-named cookies that are checked.
const MAX_SESSION_COOKIES: usize = 8;

/// The caller of an authorized request.
pub(super) enum Principal {
    /// A caller with an API key, or any caller of a route that needs none.
    ApiClient,
    /// An admin who is logged in on the admin page.
    Admin(AdminSession),
}

/// Authorizes a request for `route`, and returns its principal.
pub(super) async fn authorize_request(
    api: &PrivateApi,
    route: &Route,
    head: &Parts,
    peer: CallerConnection,
) -> Result<Principal, ApiError> {
    let Some(scope) = route.required_scope else {
        if route.allows_admin_session {
            let token = admin_session_token(api, &head.headers, peer);
            let token = token.ok_or_else(ApiError::not_logged_in)?;
            return verify_admin_session(api, head, &token).map(Principal::Admin);
        }
        return Ok(Principal::ApiClient);
    };
    let cookie = admin_session_token(api, &head.headers, peer);
    let (None, Some(token)) = (super::bearer_token(&head.headers), cookie) else {
        super::require_api_key_scope(api, scope, &head.headers).await?;
        return Ok(Principal::ApiClient);
    };
    let session = verify_admin_session(api, head, &token)?;
    if route.allows_admin_session {
        Ok(Principal::Admin(session))
    } else {
        let message = "an admin session cannot use this route; it needs an API key";
        Err(ApiError::forbidden(message))
    }
}

/// Returns the admin session for `token`, after checking the request's origin and CSRF proof.
pub(super) fn verify_admin_session(
    api: &PrivateApi,
    head: &Parts,
    token: &str,
) -> Result<AdminSession, ApiError> {
    require_same_origin(head)?;
    let admin_session = api.accounts.admins().find_session(token, now_ms());
    let admin_session = admin_session.ok_or_else(ApiError::not_logged_in)?;
    let proof = head
        .headers
        .get(CSRF_TOKEN_HEADER)
        .and_then(|it| it.to_str().ok());
    if proof.is_some_and(|proof| admin_session.verify_csrf_token(proof)) {
        Ok(admin_session)
    } else {
        Err(ApiError::forbidden(
            "the header X-Admin-Proof is missing or wrong",
        ))
    }
}

/// Rejects cross-origin browser requests. Methods other than GET and HEAD must include `Origin`,
/// which browsers always send for them.
pub(super) fn require_same_origin(head: &Parts) -> Result<(), ApiError> {
    let text = |name| head.headers.get(name).and_then(|it| it.to_str().ok());
    let site = head.headers.get("sec-fetch-site");
    let is_cross_site = site.is_some_and(|site| site != "same-origin");
    let origin = head.headers.get(ORIGIN);
    let is_same_origin = match origin {
        None => head.method == Method::GET || head.method == Method::HEAD,
        Some(origin) => origin
            .to_str()
            .is_ok_and(|origin| text(HOST).is_some_and(|host| origin_matches_host(origin, host))),
    };
    if is_cross_site || !is_same_origin {
        return Err(ApiError::forbidden(
            "only the admin page itself may make this request",
        ));
    }
    Ok(())
}

/// Returns whether `origin` refers to `host`. Both schemes are accepted, since a proxy may
/// terminate TLS.
fn origin_matches_host(origin: &str, host: &str) -> bool {
    let http = origin.strip_prefix("http://");
    let authority = http.or_else(|| origin.strip_prefix("https://"));
    authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
}

/// Returns the name of the admin session cookie. The `__Host-` prefix restricts it to this host and
/// to TLS. Cookies ignore ports, so the name has the one that the browser uses, as of a tunnel.
pub(super) fn admin_cookie_name(headers: &HeaderMap, secure: bool) -> String {
    let prefix = if secure { "__Host-" } else { "" };
    let host = headers.get(HOST).map(HeaderValue::as_bytes);
    match host.and_then(|host| Authority::try_from(host).ok()?.port_u16()) {
        Some(port) => format!("{prefix}tidings-admin-{port}"),
        None => format!("{prefix}tidings-admin"),
    }
}

/// Returns the token from the admin session cookie. If there are several, prefers the first valid
/// one, since a page on another port of this host may have set a cookie with the same name.
pub(super) fn admin_session_token(
    api: &PrivateApi,
    headers: &HeaderMap,
    peer: CallerConnection,
) -> Option<String> {
    let admins = api.accounts.admins();
    let is_valid = |token: &&String| admins.find_session(token, now_ms()).is_some();
    let tokens = session_cookie_values(headers, peer.is_tls);
    tokens.iter().find(is_valid).or(tokens.first()).cloned()
}

/// Returns the values of up to `MAX_SESSION_COOKIES` admin session cookies.
fn session_cookie_values(headers: &HeaderMap, secure: bool) -> Vec<String> {
    let Some(header) = cookies::join_cookie_headers(headers) else {
        return Vec::new();
    };
    let name = admin_cookie_name(headers, secure);
    cookies::cookie_values_by_name(&header, &name)
        .take(MAX_SESSION_COOKIES)
        .map(str::to_owned)
        .collect()
}

/// Writes an admin's action, its target and its result to the audit log. Reads are not logged.
pub(super) fn log_admin_action(
    principal: &Principal,
    peer: CallerConnection,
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
    // Usernames are untrusted. `Debug` formatting escapes them, so they cannot forge a log line.
    tracing::info!(
        target: "tidings::audit",
        admin = ?session.admin_name,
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

    fn passes_same_origin_check(method: &str, headers: &[(&str, &str)]) -> bool {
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
            assert_eq!(
                passes_same_origin_check(method, headers),
                allowed,
                "{method} {headers:?}"
            );
        }
    }

    #[test]
    fn cookie_name_has_the_port_of_the_host_header() {
        for (host, name) in [
            ("localhost:8081", "tidings-admin-8081"),
            ("[::1]:9", "tidings-admin-9"),
            ("[::1]", "tidings-admin"),
            ("a:1; Domain=b", "tidings-admin"),
        ] {
            let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            assert_eq!(admin_cookie_name(&headers, false), name);
        }
    }

    #[test]
    fn finds_session_cookie_among_others() {
        let mut headers = HeaderMap::new();
        headers.append(COOKIE, "a=b; tidings-admin=one".parse().unwrap());
        headers.append(COOKIE, "__Host-tidings-admin=two".parse().unwrap());
        headers.append(COOKIE, "tidings-admin=three".parse().unwrap());
        assert_eq!(session_cookie_values(&headers, false), ["one", "three"]);
        assert_eq!(session_cookie_values(&headers, true), ["two"]);
        assert!(session_cookie_values(&HeaderMap::new(), true).is_empty());
    }
}
