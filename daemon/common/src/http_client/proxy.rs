//! Chooses the proxy for outgoing requests.

use std::{env, fmt};

use reqwest::{NoProxy, Proxy, Url};

/// Hosts that are always added to `NO_PROXY`.
const LOOPBACK_HOSTS: &str = "localhost,127.0.0.0/8,::1,::ffff:127.0.0.0/104,0.0.0.0,::";

const PROXY_SCHEMES: [&str; 4] = ["http", "https", "socks5", "socks5h"];

/// The way in which a client reaches its servers.
pub enum ProxyChoice {
    /// No proxy.
    Direct,
    /// The proxy in `HTTPS_PROXY`, `HTTP_PROXY` or `ALL_PROXY`, except for `NO_PROXY` and loopback.
    Environment,
    /// This proxy, for every host. The URL may have a password: `Debug` does not print it.
    Url(String),
}

impl ProxyChoice {
    /// Replaces this default with the URL from a setting, if there is one.
    pub fn unless_configured(self, url: Option<&str>) -> Self {
        url.map_or(self, |url| Self::Url(url.to_owned()))
    }

    pub(super) fn resolve(self) -> Result<Vec<Proxy>, &'static str> {
        match self {
            Self::Direct => Ok(Vec::new()),
            Self::Environment => Ok(proxies_from_environment()),
            Self::Url(url) => Ok(vec![
                Proxy::all(url).map_err(|_| "the proxy's URL is invalid")?,
            ]),
        }
    }
}

impl fmt::Debug for ProxyChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "Direct",
            Self::Environment => "Environment",
            Self::Url(_) => "Url(***)",
        })
    }
}

/// Returns whether `text` is the URL of a supported kind of proxy.
pub fn is_proxy_url(text: &str) -> bool {
    Url::parse(text).is_ok_and(|url| url.has_host() && PROXY_SCHEMES.contains(&url.scheme()))
}

/// Reads the variables here, because reqwest's own reading cannot exempt further hosts.
fn proxies_from_environment() -> Vec<Proxy> {
    let exempt = read_variable("NO_PROXY").unwrap_or_default();
    if exempt.split(',').any(|host| host.trim() == "*") {
        return Vec::new();
    }
    // Lists are also written with spaces, and with `*.example` for `.example`.
    let exempt = exempt.replace("*.", ".").replace(' ', ",");
    let exempt = NoProxy::from_string(&format!("{LOOPBACK_HOSTS},{exempt}"));
    let proxies = [
        read_proxy_url("HTTPS_PROXY").map(Proxy::https),
        read_proxy_url("HTTP_PROXY").map(Proxy::http),
        read_proxy_url("ALL_PROXY").map(Proxy::all),
    ];
    proxies
        .into_iter()
        .filter_map(|proxy| Some(proxy?.ok()?.no_proxy(exempt.clone())))
        .collect()
}

fn read_proxy_url(variable: &str) -> Option<String> {
    let mut url = read_variable(variable)?;
    if !url.contains("://") {
        url.insert_str(0, "http://");
    }
    if !is_proxy_url(&url) {
        tracing::warn!("{variable} is ignored: it is not the URL of an HTTP or SOCKS5 proxy");
        return None;
    }
    Some(url)
}

/// Prefers the lower-case name, as curl does. An empty value counts as unset.
fn read_variable(name: &str) -> Option<String> {
    [&name.to_ascii_lowercase(), name]
        .into_iter()
        .filter_map(|name| env::var(name).ok())
        .find(|value| !value.trim().is_empty())
}
