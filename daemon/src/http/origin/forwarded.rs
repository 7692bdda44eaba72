//! Origin checks for requests that a linked server forwards from the application's own port. Pure.
//!
//! The server moves the client's `Origin` to another header, and adds the result of its own check.
//! These headers need no authentication. They count only in a request without an `Origin`, which is
//! allowed anyway, and a browser does not let a page omit its `Origin`.

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};

use super::{OriginPolicy, OriginVerdict, is_impossible_in_browser};

/// The `Origin` that the client sent to the application's port.
pub(super) const FORWARDED_ORIGIN: HeaderName = HeaderName::from_static("tidings-origin");

/// The result of the server's check: `own`, `listed`, `any` or `unchecked`.
const ORIGIN_CHECK: HeaderName = HeaderName::from_static("tidings-origin-check");

/// The id of the forwarding server.
const FORWARDING_SERVER: HeaderName = HeaderName::from_static("tidings-server");

/// The access that a client gets, given its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OriginAccess {
    /// No restriction.
    #[default]
    Full,
    /// The application allows every origin, so the node must ignore the client's cookies.
    WithoutCookies,
    /// The origin is unchecked, so the client may only join namespaces of linked servers, which
    /// authenticate it themselves. The node ignores its cookies.
    LinkedNamespacesOnly,
}

impl OriginPolicy {
    /// Checks a request that has no browser's `Origin` header.
    pub(super) fn check_forwarded(&self, headers: &HeaderMap) -> OriginVerdict {
        let origin = headers.get(FORWARDED_ORIGIN);
        let Some(origin) = origin.filter(|it| !is_impossible_in_browser(it)) else {
            return match headers.contains_key(FORWARDING_SERVER) && self.rules.is_empty() {
                true => OriginVerdict::Forwarded(OriginAccess::Full),
                false => OriginVerdict::SameOrigin,
            };
        };
        let is_listed = origin.to_str().is_ok_and(|text| self.is_listed(text));
        match headers.get(ORIGIN_CHECK).map(HeaderValue::as_bytes) {
            Some(b"own" | b"listed") => OriginVerdict::Forwarded(OriginAccess::Full),
            Some(b"any") if is_listed => OriginVerdict::Forwarded(OriginAccess::Full),
            Some(b"any") => OriginVerdict::Forwarded(OriginAccess::WithoutCookies),
            _ if is_listed => OriginVerdict::AllowedCrossOrigin(origin.clone()),
            _ if self.rules.is_empty() && self.leaves_auth_to_linked_servers => {
                OriginVerdict::Forwarded(OriginAccess::LinkedNamespacesOnly)
            }
            _ => OriginVerdict::Rejected,
        }
    }
}
