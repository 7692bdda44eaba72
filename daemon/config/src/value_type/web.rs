//! Addresses, and what HTTP is made of.

use std::net::SocketAddr;

use ipnet::IpNet;
use tidings_cluster::address::HostPort;
use toml::Value;

use super::super::defaults::host_name;
use super::super::source::Raw;
use super::super::{ClientIpHeader, Origin, Transports, Url};
use super::{Kind, OrDefault as _, WrongValue, named, not, visible};

pub(crate) const HOST_NAME: Kind<String> = Kind::text(
    "1 to 255 visible characters, or \"\" for the machine's host name",
    |raw| match raw.text() {
        Some("") => Ok(host_name()),
        _ => named(raw),
    },
);

pub(crate) const DOMAINS: Kind<Vec<String>> = list!(
    "a list of host names such as [\"live.example.com\"], without wildcards",
    |text| {
        Some(text.to_ascii_lowercase())
            .filter(|name| is_domain(name))
            .ok_or_else(|| not(text, "a host name"))
    }
);

pub(crate) const CONTACT: Kind<Vec<String>> = list!(
    "a list of mail addresses such as [\"ops@example.com\"]",
    |text| {
        let legal = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let parts = text.split_once('@').filter(|(user, _)| !user.is_empty());
        parts
            .filter(|(_, host)| is_domain(&host.to_ascii_lowercase()) && legal(text))
            .map(|_| text.to_owned())
            .ok_or_else(|| not(text, "a mail address"))
    }
);

pub(crate) const HTTPS_URL: Kind<Url> = Kind::text("a URL that begins with https://", |raw| {
    let is_legal = |text: &String| {
        let uri: Option<hyper::Uri> = text.parse().ok();
        uri.is_some_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some())
    };
    let url = visible(raw).filter(is_legal);
    url.map(Url::new).ok_or_default()
});

pub(crate) const URL: Kind<Url> = Kind::text(
    "a URL that begins with https:// or http://, without a user",
    |raw| {
        let is_legal = |text: &String| {
            let uri: Option<hyper::Uri> = text.parse().ok();
            let authority = uri.as_ref().and_then(hyper::Uri::authority);
            let scheme = uri.as_ref().and_then(hyper::Uri::scheme_str);
            matches!(scheme, Some("https" | "http"))
                && authority.is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'))
        };
        let url = visible(raw).filter(is_legal);
        url.map(Url::new).ok_or_default()
    },
);

pub(crate) const URL_PATH: Kind<String> = such!(
    "a path that starts and ends with /, such as \"/socket.io/\", but is not / itself",
    is_url_path
);

pub(crate) const COOKIE: Kind<String> = such!(
    "a cookie's name: letters, digits and any of !#$%&'*+-.^_`|~",
    |name| name.bytes().all(is_token)
);

pub(crate) const ADDRESS: Kind<SocketAddr> = Kind::text(
    "an IP address and a port, such as \"127.0.0.1:8081\" or \"[::]:8080\"",
    |raw| {
        raw.text()
            .and_then(|text| text.parse().ok())
            .ok_or_default()
    },
);

pub(crate) const OPTIONAL_ADDRESS: Kind<Option<SocketAddr>> = optional!(
    "an IP address and a port, such as \"10.0.0.1:7946\", or \"\" for none",
    |text| text.parse().ok().ok_or_default()
);

pub(crate) const OPTIONAL_HOST: Kind<Option<String>> = optional!(
    "an IP address or a host name, with the port if it is not that of cluster.listen, or \"\"",
    |text| HostPort::parse_seed(text)
        .map(|_| text.to_owned())
        .ok_or_default()
);

pub(crate) const SEEDS: Kind<Vec<String>> = list!(
    "a list of hosts such as [\"10.0.0.1:7946\", \"[fd00::2]:7946\", \"gw.internal\"]; the port \
     is by default that of cluster.listen",
    |text| {
        HostPort::parse_seed(text)
            .map(|_| text.to_owned())
            .ok_or_else(|| not(text, "a host, with or without a port"))
    }
);

pub(crate) const ORIGINS: Kind<Vec<Origin>> = list!(
    "a list of origins such as [\"https://app.example\", \"null\", \"file://\"], or [\"*\"] for all",
    |text| { Origin::parse(text).ok_or_else(|| not(text, "an origin")) }
);

pub(crate) const NETWORKS: Kind<Vec<IpNet>> = list!(
    "a list of addresses or networks such as [\"10.0.0.0/8\", \"::1\"]",
    |text| { network(text).ok_or_else(|| not(text, "an address")) }
);

pub(crate) const CLIENT_IP_HEADER: Kind<ClientIpHeader> = Kind::text(
    "\"auto\", or a header's name such as \"x-forwarded-for\", \"forwarded\", \"x-real-ip\" or \
              \"cf-connecting-ip\"",
    |raw| raw.text().and_then(ClientIpHeader::parse).ok_or_default(),
);

pub(crate) const TRANSPORTS: Kind<Transports> = Kind {
    allowed: "a list of \"polling\" and \"websocket\", with at least one of them",
    read: transports,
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

/// A name in DNS (RFC 1123, 2.1), in lower case.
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

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn network(text: &str) -> Option<IpNet> {
    let text = text.replace(['[', ']'], "");
    let network: Option<IpNet> = text.parse().ok();
    network
        .map(|network| network.trunc())
        .or_else(|| Some(IpNet::from(text.parse::<std::net::IpAddr>().ok()?)))
}

fn transports(raw: Raw<'_>) -> Result<Transports, WrongValue> {
    let mut found = Transports {
        polling: false,
        websocket: false,
    };
    for name in raw.list().ok_or_default()? {
        match &*name {
            "polling" => found.polling = true,
            "websocket" => found.websocket = true,
            other => return Err(WrongValue(Some(not(other, "a transport")))),
        }
    }
    Some(found)
        .filter(|found| found.polling || found.websocket)
        .ok_or_default()
}
