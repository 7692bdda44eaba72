//! PURE: the URL and origin on the command line.

use std::{net::IpAddr, str::FromStr};

use hyper::Uri;

use crate::http::origin::OriginRule;

const DEFAULT_SOCKET_IO_PATH: &str = "/socket.io/";

/// The address that clients connect to.
#[derive(Clone, Debug)]
pub(in crate::cli) struct PublicUrl {
    pub(super) is_tls: bool,
    /// Name or IP address, without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// Value of the `Host` header, which omits a default port.
    pub(super) authority: String,
    pub(super) socket_io_path: String,
}

impl PublicUrl {
    /// Returns the origin of a page at this address.
    pub(super) fn origin(&self) -> String {
        let scheme = if self.is_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
    }

    /// Returns the path of Server-Sent Events, under the same prefix as `/socket.io/`.
    pub(super) fn events_path(&self) -> String {
        let prefix = self.socket_io_path.strip_suffix(DEFAULT_SOCKET_IO_PATH);
        format!("{}/events", prefix.unwrap_or_default())
    }

    /// Returns the path and query of an Engine.IO request.
    pub(super) fn engine_target(&self, transport: &str, sid: Option<&str>) -> String {
        let sid = sid.map(|it| format!("&sid={it}")).unwrap_or_default();
        format!("{}?EIO=4&transport={transport}{sid}", self.socket_io_path)
    }
}

impl FromStr for PublicUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str =
            "expected a URL such as https://live.example.com, without a login or query";
        let uri = text.parse::<Uri>().map_err(|_| EXPECTED)?;
        let (is_tls, default_port) = match uri.scheme_str() {
            Some("https" | "wss") => (true, 443),
            Some("http" | "ws") => (false, 80),
            _ => return Err(EXPECTED),
        };
        let authority = uri.authority().ok_or(EXPECTED)?;
        let host = authority.host().to_ascii_lowercase();
        if host.is_empty() || authority.as_str().contains('@') || uri.query().is_some() {
            return Err(EXPECTED);
        }
        let port = match authority.as_str() == authority.host() {
            true => default_port,
            false => authority.port_u16().ok_or("the port is invalid")?,
        };
        Ok(Self {
            is_tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            authority: match port == default_port {
                true => host,
                false => format!("{host}:{port}"),
            },
            socket_io_path: match uri.path().trim_end_matches('/') {
                "" => DEFAULT_SOCKET_IO_PATH.to_owned(),
                path => format!("{path}/"),
            },
        })
    }
}

/// Returns an origin in the form that a browser sends.
pub(in crate::cli) fn parse_origin(text: &str) -> Result<String, &'static str> {
    let rule = OriginRule::from_str(text);
    match rule.or_else(|_| OriginRule::from_str(text.trim_end_matches('/'))) {
        Ok(OriginRule::Any | OriginRule::Subdomains(_)) | Err(_) => {
            Err("expected one origin such as https://app.example.com, without a path")
        }
        Ok(origin) => Ok(origin.to_string()),
    }
}
