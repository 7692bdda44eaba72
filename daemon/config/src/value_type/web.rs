//! Value types for addresses, URLs and HTTP settings.

use std::net::SocketAddr;

use ipnet::{IpNet, Ipv4Net};
use tidings_cluster::address::HostPort;
use toml::Value;

use super::super::defaults::host_name;
use super::super::source::RawSetting;
use super::super::{AllowedOrigin, ClientIpHeader, EnabledTransports, RedactedUrl};
use super::{
    InvalidValue, OrInvalidValue as _, ValueCategory, ValueType, parse_ascii_name,
    parse_printable_ascii, unexpected_value_message,
};

pub(crate) const HOST_NAME_TYPE: ValueType<String> = ValueType::new_text(
    "1 to 255 printable ASCII characters without spaces, or \"\" for the machine's host name",
    |raw| match raw.as_text() {
        Some("") => Ok(host_name()),
        _ => parse_ascii_name(raw),
    },
);

pub(crate) const DOMAIN_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of host names such as [\"live.example.com\"], without wildcards",
    |text| {
        Some(text.to_ascii_lowercase())
            .filter(|name| is_domain(name))
            .ok_or_else(|| unexpected_value_message(text, "a host name"))
    }
);

pub(crate) const EMAIL_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of email addresses such as [\"ops@example.com\"]",
    |text| {
        let is_printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let parts = text.split_once('@').filter(|(user, _)| !user.is_empty());
        parts
            .filter(|(_, host)| is_domain(&host.to_ascii_lowercase()) && is_printable(text))
            .map(|_| text.to_owned())
            .ok_or_else(|| unexpected_value_message(text, "an email address"))
    }
);

pub(crate) const HTTPS_URL_TYPE: ValueType<RedactedUrl> =
    ValueType::new_text("a URL that begins with https://", |raw| {
        let is_valid = |text: &String| {
            let uri: Option<hyper::Uri> = text.parse().ok();
            uri.is_some_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some())
        };
        let url = parse_printable_ascii(raw).filter(is_valid);
        url.map(RedactedUrl::new).ok_or_invalid_value()
    });

pub(crate) const HTTP_OR_HTTPS_URL_TYPE: ValueType<RedactedUrl> = ValueType::new_text(
    "a URL that begins with https:// or http:// and has no user name or password",
    |raw| {
        let is_valid = |text: &String| {
            let uri: Option<hyper::Uri> = text.parse().ok();
            let authority = uri.as_ref().and_then(hyper::Uri::authority);
            let scheme = uri.as_ref().and_then(hyper::Uri::scheme_str);
            matches!(scheme, Some("https" | "http"))
                && authority.is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'))
        };
        let url = parse_printable_ascii(raw).filter(is_valid);
        url.map(RedactedUrl::new).ok_or_invalid_value()
    },
);

pub(crate) const URL_PATH_TYPE: ValueType<String> = parse_validated_string!(
    "a path that starts and ends with /, such as \"/socket.io/\", but is not / itself",
    is_url_path
);

pub(crate) const OPTIONAL_URL_PATH_TYPE: ValueType<Option<String>> = optional_value_type!(
    "a path such as \"/events\", but not / itself, or \"\" for none",
    |text| {
        let with_slash = format!("{}/", text.strip_suffix('/').unwrap_or(text));
        let is_valid = is_url_path(&with_slash) && text.bytes().all(|it| it.is_ascii_graphic());
        is_valid.then(|| text.to_owned()).ok_or_invalid_value()
    }
);

pub(crate) const COOKIE_NAME_TYPE: ValueType<String> = parse_validated_string!(
    "a cookie name of letters, digits and any of !#$%&'*+-.^_`|~",
    |name| name.bytes().all(is_http_token_char)
);

pub(crate) const SOCKET_ADDRESS_TYPE: ValueType<SocketAddr> = ValueType::new_text(
    "an IP address and a port, such as \"127.0.0.1:8081\" or \"[::]:8080\"",
    |raw| {
        raw.as_text()
            .and_then(|text| text.parse().ok())
            .ok_or_invalid_value()
    },
);

pub(crate) const OPTIONAL_SOCKET_ADDRESS_TYPE: ValueType<Option<SocketAddr>> = optional_value_type!(
    "an IP address and a port, such as \"10.0.0.1:7946\", or \"\" for none",
    |text| text.parse().ok().ok_or_invalid_value()
);

pub(crate) const OPTIONAL_HOST_TYPE: ValueType<Option<String>> = optional_value_type!(
    "an IP address or host name with an optional port (by default that of cluster.listen), or \"\"",
    |text| HostPort::parse_seed(text)
        .map(|_| text.to_owned())
        .ok_or_invalid_value()
);

pub(crate) const SEED_HOST_LIST_TYPE: ValueType<Vec<String>> = list_value_type!(
    "a list of hosts such as [\"10.0.0.1:7946\", \"[fd00::2]:7946\", \"gw.internal\"]; the port \
     defaults to that of cluster.listen",
    |text| {
        HostPort::parse_seed(text)
            .map(|_| text.to_owned())
            .ok_or_else(|| unexpected_value_message(text, "a host, with or without a port"))
    }
);

pub(crate) const ORIGIN_LIST_TYPE: ValueType<Vec<AllowedOrigin>> = list_value_type!(
    "a list of origins such as [\"https://app.example\", \"null\", \"file://\"], or [\"*\"] for all",
    |text| {
        AllowedOrigin::parse(text).ok_or_else(|| {
            AllowedOrigin::describe_extra_path(text)
                .unwrap_or_else(|| unexpected_value_message(text, "an origin"))
        })
    }
);

pub(crate) const IP_NETWORK_LIST_TYPE: ValueType<Vec<IpNet>> = list_value_type!(
    "a list of addresses or networks such as [\"10.0.0.0/8\", \"::1\"]",
    |text| { parse_ip_network(text).ok_or_else(|| unexpected_value_message(text, "an address")) }
);

pub(crate) const CLIENT_IP_HEADER_TYPE: ValueType<ClientIpHeader> = ValueType::new_text(
    "\"auto\", or a header name such as \"x-forwarded-for\", \"forwarded\", \"x-real-ip\" or \
     \"cf-connecting-ip\"",
    |raw| {
        raw.as_text()
            .and_then(ClientIpHeader::parse)
            .ok_or_invalid_value()
    },
);

pub(crate) const TRANSPORT_LIST_TYPE: ValueType<EnabledTransports> = ValueType {
    category: ValueCategory::Other,
    allowed_values: "a non-empty list of \"polling\" and \"websocket\"",
    parse_raw: parse_transports,
    to_toml: |value| {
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

fn is_http_token_char(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn parse_ip_network(text: &str) -> Option<IpNet> {
    let text = text.replace(['[', ']'], "");
    let network: Option<IpNet> = text.parse().ok();
    network
        .map(|network| network.trunc())
        .or_else(|| Some(IpNet::from(text.parse::<std::net::IpAddr>().ok()?)))
        .map(|network| unmap_ipv4_network(network).map_or(network, IpNet::V4))
}

/// Converts a network such as `::ffff:10.0.0.0/104`, since peers' addresses are compared as IPv4.
fn unmap_ipv4_network(network: IpNet) -> Option<Ipv4Net> {
    let IpNet::V6(network) = network else {
        return None;
    };
    let prefix_len = network.prefix_len().checked_sub(96)?;
    Ipv4Net::new(network.addr().to_ipv4_mapped()?, prefix_len).ok()
}

fn parse_transports(raw: RawSetting<'_>) -> Result<EnabledTransports, InvalidValue> {
    let mut found = EnabledTransports {
        polling: false,
        websocket: false,
    };
    for name in raw.to_list().ok_or_invalid_value()? {
        match &*name {
            "polling" => found.polling = true,
            "websocket" => found.websocket = true,
            other => {
                return Err(InvalidValue(Some(unexpected_value_message(
                    other,
                    "a transport",
                ))));
            }
        }
    }
    Some(found)
        .filter(|found| found.polling || found.websocket)
        .ok_or_invalid_value()
}
