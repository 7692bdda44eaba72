//! Origin checks and CORS headers. Pure.
//!
//! A browser sends the user's cookies with cross-site requests, so a page on another site must not
//! get access just because its visitor is logged in here. Other clients are always allowed:
//! they send no `Origin`, or one that no browser can send.

mod forwarded;

use hyper::HeaderMap;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS, HOST,
    HeaderValue, ORIGIN, VARY,
};
use std::fmt::{self, Display, Formatter};
use std::net::Ipv6Addr;
use std::str::FromStr;

use forwarded::FORWARDED_ORIGIN;
pub use forwarded::OriginAccess;

/// Time for which a browser may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE: HeaderValue = HeaderValue::from_static("600");
const PREFLIGHT_METHODS: HeaderValue = HeaderValue::from_static("GET, POST, OPTIONS");
/// Headers allowed when a preflight lists none. Enough for `socket.io-client` and a login form.
const DEFAULT_PREFLIGHT_HEADERS: HeaderValue = HeaderValue::from_static("content-type");

/// One entry of `http.origins`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginRule {
    /// `*`: any origin, including `null`.
    Any,
    /// `null`: the origin that browsers send for local files and sandboxed frames.
    NullOrigin,
    /// `file://`: the origin that some programs send for a page loaded from disk.
    FileScheme,
    /// `https://app.example.com`: exactly this origin.
    Exact(WebOrigin),
    /// `https://*.example.com`: all subdomains, but not the domain itself.
    Subdomains(WebOrigin),
}

/// An origin normalized as in RFC 6454: lower case, and without the default port. The schemes `ws`
/// and `wss`, which non-browser clients send, become `http` and `https`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebOrigin {
    scheme: String,
    host: String,
    port: Option<u16>,
}

/// Error for a string that is not a valid origin rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid origin: expected `scheme://host` with an optional `:port` and no path, \
     `scheme://*.domain`, `null`, `file://` or `*`"
)]
pub struct InvalidOriginError(String);

/// The set of origins that may access this node.
#[derive(Clone, Debug, Default)]
pub struct OriginPolicy {
    rules: Vec<OriginRule>,
    /// Whether the node admits clients to linked namespaces without reading a session.
    leaves_auth_to_linked_servers: bool,
}

/// Result of checking a request's origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginVerdict {
    /// The request has no `Origin`, or is same-origin.
    SameOrigin,
    /// An allowed cross-site origin. The response needs [`OriginVerdict::add_cors_headers`].
    AllowedCrossOrigin(HeaderValue),
    /// The request came through an application's port, which answers preflights and adds any CORS
    /// headers itself.
    Forwarded(OriginAccess),
    /// The origin is not allowed. Respond with 403 and no CORS headers.
    Rejected,
}

impl OriginPolicy {
    /// Creates a policy that allows same-origin requests and origins that match one of `rules`.
    pub fn new(rules: impl IntoIterator<Item = OriginRule>) -> Self {
        Self {
            rules: rules.into_iter().collect(),
            leaves_auth_to_linked_servers: false,
        }
    }

    /// Sets whether linked servers alone authenticate their clients. If they do and there are no
    /// rules, any origin may connect to them through an application's port.
    pub fn with_auth_left_to_linked_servers(self, leaves_auth_to_linked_servers: bool) -> Self {
        Self {
            leaves_auth_to_linked_servers,
            ..self
        }
    }

    /// Checks a request's `Origin` header. `tls` is whether the client used TLS, to this node or to
    /// a trusted proxy in front of it.
    pub fn check(&self, headers: &HeaderMap, tls: bool) -> OriginVerdict {
        let mut lines = headers.get_all(ORIGIN).iter();
        let Some(line) = lines.next() else {
            return self.check_forwarded(headers);
        };
        let (None, Ok(text)) = (lines.next(), line.to_str()) else {
            return OriginVerdict::Rejected;
        };
        if is_impossible_in_browser(line) {
            return self.check_forwarded(headers);
        }
        let origin = WebOrigin::from_str(text).ok();
        let host = headers.get(HOST).and_then(|host| host.to_str().ok());
        if origin
            .as_ref()
            .is_some_and(|origin| origin.matches_host(host, tls))
        {
            return OriginVerdict::SameOrigin;
        }
        if self.is_listed(text) {
            OriginVerdict::AllowedCrossOrigin(line.clone())
        } else {
            OriginVerdict::Rejected
        }
    }

    fn is_listed(&self, text: &str) -> bool {
        let origin = WebOrigin::from_str(text).ok();
        let mut rules = self.rules.iter();
        rules.any(|rule| rule.matches(text, origin.as_ref()))
    }
}

/// Description of a rejected origin that is safe to log. Other request headers may contain secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedOrigin {
    origin: Option<WebOrigin>,
    /// Scheme and host that the request was addressed to, as far as this node knows.
    request_host: Option<WebOrigin>,
    /// Whether the request would be same-origin if not for the scheme.
    pub differs_only_by_scheme: bool,
}

impl RejectedOrigin {
    /// Extracts the origin and host from a request. `tls` is as in [`OriginPolicy::check`].
    pub fn from_headers(headers: &HeaderMap, tls: bool) -> Self {
        let text = |name| {
            let value = headers.get(name)?;
            value.to_str().ok()
        };
        let origin = text(ORIGIN).or_else(|| text(FORWARDED_ORIGIN));
        let origin: Option<WebOrigin> = origin.and_then(|text| text.parse().ok());
        let scheme = if tls { "https" } else { "http" };
        let host = text(HOST);
        Self {
            differs_only_by_scheme: origin
                .as_ref()
                .is_some_and(|it| it.matches_host(host, !tls)),
            origin,
            request_host: host.and_then(|host| format!("{scheme}://{host}").parse().ok()),
        }
    }
}

impl Display for RejectedOrigin {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Some(origin) => origin.fmt_with_host_prefix(f, "")?,
            None => f.write_str("a page without an origin")?,
        }
        if let Some(host) = &self.request_host {
            f.write_str(", requesting ")?;
            host.fmt_with_host_prefix(f, "")?;
        }
        Ok(())
    }
}

impl OriginVerdict {
    /// Returns whether the request may proceed.
    pub fn is_allowed(&self) -> bool {
        *self != Self::Rejected
    }

    /// Returns the access of a client whose request is allowed.
    pub fn access(&self) -> OriginAccess {
        match self {
            Self::Forwarded(access) => *access,
            _ => OriginAccess::Full,
        }
    }

    /// Returns whether CORS is left to the application that forwarded the request.
    pub fn is_forwarded(&self) -> bool {
        matches!(self, Self::Forwarded(_))
    }

    /// Adds the CORS headers for an allowed cross-site origin, and `Vary: Origin` so that caches do
    /// not serve the response to other origins.
    pub fn add_cors_headers(&self, response: &mut HeaderMap) {
        if self.is_forwarded() {
            return;
        }
        response.append(VARY, HeaderValue::from_static("Origin"));
        if let Self::AllowedCrossOrigin(origin) = self {
            response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            response.insert(
                ACCESS_CONTROL_ALLOW_CREDENTIALS,
                HeaderValue::from_static("true"),
            );
        }
    }

    /// Adds the headers of a preflight response, which should be sent with status 204 and no body.
    pub fn add_preflight_headers(&self, request: &HeaderMap, response: &mut HeaderMap) {
        self.add_cors_headers(response);
        if matches!(self, Self::AllowedCrossOrigin(_)) {
            let requested = request.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
            response.insert(ACCESS_CONTROL_ALLOW_METHODS, PREFLIGHT_METHODS);
            response.insert(
                ACCESS_CONTROL_ALLOW_HEADERS,
                requested.unwrap_or(DEFAULT_PREFLIGHT_HEADERS),
            );
            response.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE);
            response.append(
                VARY,
                HeaderValue::from_static("Access-Control-Request-Headers"),
            );
        }
    }
}

impl OriginRule {
    fn matches(&self, text: &str, origin: Option<&WebOrigin>) -> bool {
        match self {
            Self::Any => true,
            Self::NullOrigin => text == "null",
            Self::FileScheme => text == "file://",
            Self::Exact(listed) => origin == Some(listed),
            Self::Subdomains(listed) => origin.is_some_and(|origin| origin.is_subdomain_of(listed)),
        }
    }
}

impl Display for OriginRule {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::NullOrigin => f.write_str("null"),
            Self::FileScheme => f.write_str("file://"),
            Self::Exact(origin) => origin.fmt_with_host_prefix(f, ""),
            Self::Subdomains(origin) => origin.fmt_with_host_prefix(f, "*."),
        }
    }
}

impl FromStr for OriginRule {
    type Err = InvalidOriginError;

    fn from_str(text: &str) -> Result<Self, InvalidOriginError> {
        match text {
            "*" => return Ok(Self::Any),
            "null" => return Ok(Self::NullOrigin),
            "file://" => return Ok(Self::FileScheme),
            _ => {}
        }
        match text.split_once("://*.") {
            Some((scheme, domain)) => {
                let parent = WebOrigin::from_str(&format!("{scheme}://{domain}"));
                parent
                    .map(Self::Subdomains)
                    .map_err(|_| InvalidOriginError(text.to_owned()))
            }
            None => text.parse().map(Self::Exact),
        }
    }
}

impl FromStr for WebOrigin {
    type Err = InvalidOriginError;

    fn from_str(text: &str) -> Result<Self, InvalidOriginError> {
        let parsed = || {
            let (scheme, authority) = text
                .split_once("://")
                .filter(|(scheme, _)| is_valid_scheme(scheme))?;
            let scheme = match scheme.to_ascii_lowercase() {
                scheme if scheme == "ws" => "http".to_owned(),
                scheme if scheme == "wss" => "https".to_owned(),
                scheme => scheme,
            };
            let (host, port) = parse_host_and_port(authority, default_port(&scheme))?;
            Some(Self { scheme, host, port })
        };
        parsed().ok_or_else(|| InvalidOriginError(text.to_owned()))
    }
}

impl WebOrigin {
    /// Returns whether this origin equals the request's scheme and `Host` header.
    fn matches_host(&self, host: Option<&str>, tls: bool) -> bool {
        let scheme = if tls { "https" } else { "http" };
        let named = host.and_then(|host| parse_host_and_port(host, default_port(scheme)));
        self.scheme == scheme
            && named.is_some_and(|(host, port)| host == self.host && port == self.port)
    }

    fn fmt_with_host_prefix(&self, f: &mut Formatter<'_>, before_host: &str) -> fmt::Result {
        let Self { scheme, host, port } = self;
        write!(f, "{scheme}://{before_host}{host}")?;
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }

    fn is_subdomain_of(&self, parent: &Self) -> bool {
        let names = self
            .host
            .strip_suffix(&parent.host)
            .and_then(|names| names.strip_suffix('.'));
        let named = names.is_some_and(|names| !names.is_empty());
        named && self.scheme == parent.scheme && self.port == parent.port
    }
}

/// Returns the `Origin` that the client sent, to this node or to an application's port.
pub(super) fn sent_by_client(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers
        .get(ORIGIN)
        .or_else(|| headers.get(FORWARDED_ORIGIN))
}

/// Returns whether an `Origin` is a WebSocket URL, or an HTTP URL with a path. A browser sends only
/// the scheme, host and port of a page (RFC 6454, section 6.2), and no page has a WebSocket URL.
pub(super) fn is_impossible_in_browser(origin: &HeaderValue) -> bool {
    let Some((scheme, rest)) = origin.to_str().ok().and_then(|it| it.split_once("://")) else {
        return false;
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    // A list of origins has slashes too, but an invalid authority before them.
    let is_url = || parse_host_and_port(authority, None).is_some() && !path.contains("://");
    match scheme {
        "ws" | "wss" => is_url(),
        "http" | "https" => !path.is_empty() && is_url(),
        _ => false,
    }
}

/// Splits an authority into its lower-case host and its port, omitting the default port.
fn parse_host_and_port(authority: &str, default: Option<u16>) -> Option<(String, Option<u16>)> {
    let end = authority.rfind(']').map_or(0, |bracket| bracket + 1);
    let (host, port) = match authority[end..].find(':') {
        Some(colon) => {
            let digits = &authority[end + colon + 1..];
            let digits =
                Some(digits).filter(|digits| digits.bytes().all(|b| b.is_ascii_digit()))?;
            (&authority[..end + colon], Some(digits.parse().ok()?))
        }
        None => (authority, None),
    };
    is_valid_host(host).then(|| (host.to_ascii_lowercase(), port.filter(|_| port != default)))
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    }
}

fn is_valid_scheme(scheme: &str) -> bool {
    let rest = |b: u8| b.is_ascii_alphanumeric() || b"+-.".contains(&b);
    scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.bytes().all(rest)
}

fn is_valid_host(host: &str) -> bool {
    match host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => {
            let legal = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
            !host.is_empty() && host.bytes().all(legal)
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
