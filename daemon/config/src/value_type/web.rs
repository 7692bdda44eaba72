//! Value types for addresses, URLs and HTTP settings.

use std::net::SocketAddr;

use ipnet::IpNet;
use tidings_cluster::address::HostPort;
use toml::Value;

use super::super::defaults::host_name;
use super::super::source::RawSetting;
use super::super::{ClientIpHeader, Origin, Transports, Url};
use super::{
    Category, InvalidValue, OrInvalid as _, ValueType, not_a, parse_name, printable_ascii,
};

pub(crate) const HOST_NAME: ValueType<String> = ValueType::text(
    "1 to 255 printable ASCII characters without spaces, or \"\" for the machine's host name",
    |raw| match raw.text() {
        Some("") => Ok(host_name()),
        _ => parse_name(raw),
    },
);

pub(crate) const DOMAINS: ValueType<Vec<String>> = list!(
    "a list of host names such as [\"live.example.com\"], without wildcards",
    |text| {
        Some(text.to_ascii_lowercase())
            .filter(|name| is_domain(name))
            .ok_or_else(|| not_a(text, "a host name"))
    }
);

pub(crate) const CONTACT: ValueType<Vec<String>> = list!(
    "a list of email addresses such as [\"ops@example.com\"]",
    |text| {
        let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let parts = text.split_once('@').filter(|(user, _)| !user.is_empty());
        parts
            .filter(|(_, host)| is_domain(&host.to_ascii_lowercase()) && is_printable(text))
            .map(|_| text.to_owned())
            .ok_or_else(|| not_a(text, "an email address"))
    }
);

pub(crate) const HTTPS_URL: ValueType<Url> =
    ValueType::text("a URL that begins with https://", |raw| {
        let is_valid = |text: &String| {
            let uri: Option<hyper::Uri> = text.parse().ok();
            uri.is_some_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some())
        };
        let url = printable_ascii(raw).filter(is_valid);
        url.map(Url::new).or_invalid()
    });

pub(crate) const URL: ValueType<Url> = ValueType::text(
    "a URL that begins with https:// or http:// and has no user name or password",
    |raw| {
        let is_valid = |text: &String| {
            let uri: Option<hyper::Uri> = text.parse().ok();
            let authority = uri.as_ref().and_then(hyper::Uri::authority);
            let scheme = uri.as_ref().and_then(hyper::Uri::scheme_str);
            matches!(scheme, Some("https" | "http"))
                && authority.is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'))
        };
        let url = printable_ascii(raw).filter(is_valid);
        url.map(Url::new).or_invalid()
    },
);

pub(crate) const URL_PATH: ValueType<String> = such!(
    "a path that starts and ends with /, such as \"/socket.io/\", but is not / itself",
    is_url_path
);

pub(crate) const COOKIE: ValueType<String> = such!(
    "a cookie name of letters, digits and any of !#$%&'*+-.^_`|~",
    |name| name.bytes().all(is_token_char)
);

pub(crate) const ADDRESS: ValueType<SocketAddr> = ValueType::text(
    "an IP address and a port, such as \"127.0.0.1:8081\" or \"[::]:8080\"",
    |raw| raw.text().and_then(|text| text.parse().ok()).or_invalid(),
);

pub(crate) const OPTIONAL_ADDRESS: ValueType<Option<SocketAddr>> = optional!(
    "an IP address and a port, such as \"10.0.0.1:7946\", or \"\" for none",
    |text| text.parse().ok().or_invalid()
);

pub(crate) const OPTIONAL_HOST: ValueType<Option<String>> = optional!(
    "an IP address or host name with an optional port (by default that of cluster.listen), or \"\"",
    |text| HostPort::parse_seed(text)
        .map(|_| text.to_owned())
        .or_invalid()
);

pub(crate) const SEEDS: ValueType<Vec<String>> = list!(
    "a list of hosts such as [\"10.0.0.1:7946\", \"[fd00::2]:7946\", \"gw.internal\"]; the port \
     defaults to that of cluster.listen",
    |text| {
        HostPort::parse_seed(text)
            .map(|_| text.to_owned())
            .ok_or_else(|| not_a(text, "a host, with or without a port"))
    }
);

pub(crate) const ORIGINS: ValueType<Vec<Origin>> = list!(
    "a list of origins such as [\"https://app.example\", \"null\", \"file://\"], or [\"*\"] for all",
    |text| { Origin::parse(text).ok_or_else(|| not_a(text, "an origin")) }
);

pub(crate) const NETWORKS: ValueType<Vec<IpNet>> = list!(
    "a list of addresses or networks such as [\"10.0.0.0/8\", \"::1\"]",
    |text| { network(text).ok_or_else(|| not_a(text, "an address")) }
);

pub(crate) const CLIENT_IP_HEADER: ValueType<ClientIpHeader> = ValueType::text(
    "\"auto\", or a header name such as \"x-forwarded-for\", \"forwarded\", \"x-real-ip\" or \
     \"cf-connecting-ip\"",
    |raw| raw.text().and_then(ClientIpHeader::parse).or_invalid(),
);

pub(crate) const TRANSPORTS: ValueType<Transports> = ValueType {
    category: Category::Other,
    allowed: "a non-empty list of \"polling\" and \"websocket\"",
    read: parse_transports,
    show: |value| {
        let names = [(value.polling, "polling"), (value.websocket, "websocket")];
        Value::Array(
            names
                .into_iter()
                .filter(|n| n.0)
                .map(|n| Value::from(n.1))
                .collect(),
        )
    },
};

fn is_url_path(path: &str) -> bool {
    path.len() > 1
        && path.starts_with('/')
        && path.ends_with('/')
        && !path.contains("//")
        && !path.contains(['?', '#', '%', '"', '\\'])
}

/// Returns whether `name` is a lower-case DNS name (RFC 1123, 2.1).
fn is_domain(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
    };
    name.len() <= 253 && name.split('.').all(label) && name.parse::<std::net::IpAddr>().is_err()
}

fn is_token_char(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn network(text: &str) -> Option<IpNet> {
    let text = text.replace(['[', ']'], "");
    let network: Option<IpNet> = text.parse().ok();
    network
        .map(|network| network.trunc())
        .or_else(|| Some(IpNet::from(text.parse::<std::net::IpAddr>().ok()?)))
}

fn parse_transports(raw: RawSetting<'_>) -> Result<Transports, InvalidValue> {
    let mut found = Transports {
        polling: false,
        websocket: false,
    };
    for name in raw.list().or_invalid()? {
        match &*name {
            "polling" => found.polling = true,
            "websocket" => found.websocket = true,
            other => return Err(InvalidValue(Some(not_a(other, "a transport")))),
        }
    }
    Some(found)
        .filter(|found| found.polling || found.websocket)
        .or_invalid()
}
