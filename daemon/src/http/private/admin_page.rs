//! Static files of the admin page, embedded in the binary. They contain no secrets: the page
//! fetches all data after the admin has logged in.

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::{
    Method, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, LOCATION,
        REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};

use super::response::Response;
use crate::http::assets::{
    CSS_CONTENT_TYPE, EmbeddedFile, HTML_CONTENT_TYPE, SCRIPT_CONTENT_TYPE, SVG_CONTENT_TYPE,
    files, find_embedded_file,
};

/// Content security policy that allows only the page's own files and requests to its own node.
const PAGE_CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const EMBEDDED_FILES: &[EmbeddedFile] = files! {
    "/admin/" => HTML_CONTENT_TYPE, "index.html";
    "/admin/style.css" => CSS_CONTENT_TYPE, "style.css";
    "/admin/icon.svg" => SVG_CONTENT_TYPE, "icon.svg";
    "/admin/app.js" => SCRIPT_CONTENT_TYPE, "app.js";
    "/admin/acts.js" => SCRIPT_CONTENT_TYPE, "acts.js";
    "/admin/api.js" => SCRIPT_CONTENT_TYPE, "api.js";
    "/admin/charts.js" => SCRIPT_CONTENT_TYPE, "charts.js";
    "/admin/elements.js" => SCRIPT_CONTENT_TYPE, "elements.js";
    "/admin/figures.js" => SCRIPT_CONTENT_TYPE, "figures.js";
    "/admin/format.js" => SCRIPT_CONTENT_TYPE, "format.js";
    "/admin/gaps.js" => SCRIPT_CONTENT_TYPE, "gaps.js";
    "/admin/orders.js" => SCRIPT_CONTENT_TYPE, "orders.js";
    "/admin/overview.js" => SCRIPT_CONTENT_TYPE, "overview.js";
    "/admin/rooms.js" => SCRIPT_CONTENT_TYPE, "rooms.js";
    "/admin/sockets.js" => SCRIPT_CONTENT_TYPE, "sockets.js";
    "/admin/tail.js" => SCRIPT_CONTENT_TYPE, "tail.js";
    "/admin/users.js" => SCRIPT_CONTENT_TYPE, "users.js";
};

/// Returns the response for a request to one of the page's files, or `None` for any other request.
pub(super) fn serve_asset(head: &Parts) -> Option<Response> {
    if head.method != Method::GET && head.method != Method::HEAD {
        return None;
    }
    let path = head.uri.path();
    if path == "/admin" {
        let mut response = build_asset_response(HTML_CONTENT_TYPE, "");
        *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
        let to = HeaderValue::from_static("/admin/");
        response.headers_mut().insert(LOCATION, to);
        return Some(response);
    }
    let (_, content_type, body) = find_embedded_file(EMBEDDED_FILES, path)?;
    Some(build_asset_response(content_type, body))
}

fn build_asset_response(content_type: &'static str, body: &'static str) -> Response {
    let body = Full::new(Bytes::from_static(body.as_bytes()));
    let mut response = Response::new(Either::Left(body));
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, PAGE_CSP),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    for name in ["cross-origin-opener-policy", "cross-origin-resource-policy"] {
        headers.insert(name, HeaderValue::from_static("same-origin"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::assets::tests::assert_page_is_self_contained;

    #[test]
    fn page_is_self_contained_and_obeys_csp() {
        assert_page_is_self_contained(EMBEDDED_FILES, "/admin/");
        for (path, _, text) in EMBEDDED_FILES {
            for forbidden in ["localStorage", "sessionStorage"] {
                assert!(!text.contains(forbidden), "{forbidden} in {path}");
            }
        }
    }

    #[test]
    fn serves_only_embedded_files() {
        for (method, path, found) in [
            ("GET", "/admin/", true),
            ("HEAD", "/admin/app.js", true),
            ("GET", "/admin", true),
            ("POST", "/admin/", false),
            ("GET", "/admin/index.html", false),
            ("GET", "/admin/../Cargo.toml", false),
            ("GET", "/admin/session", false),
        ] {
            let request = hyper::Request::builder().method(method).uri(path);
            let (head, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(serve_asset(&head).is_some(), found, "{method} {path}");
        }
    }
}
