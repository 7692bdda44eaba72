//! The `http.client_ip_header` setting.

use std::fmt;

use hyper::header::HeaderName;

/// Header from which the client's IP address is read when a request comes from a trusted proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientIpHeader {
    /// Use whichever of the common forwarding headers is present.
    Auto,
    /// Use only this header.
    Named(HeaderName),
}

impl ClientIpHeader {
    /// Parses `auto` or a header name.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "auto" {
            return Some(Self::Auto);
        }
        text.parse().ok().map(Self::Named)
    }
}

impl fmt::Display for ClientIpHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Named(name) => f.write_str(name.as_str()),
        }
    }
}
