//! Validation of settings that are valid individually but conflict with each other.

mod access;
mod channels;

use std::net::SocketAddr;
use std::path::Path;

use tidings_common::{pem, text_file::redact_path};
use tidings_mongo::{UNAVAILABLE_REASON, parse_uri, tls_file_paths, uri_warnings};
use tidings_util::os::MAX_SOCKET_PATH_BYTES;

use super::{Channel, Config, problem::ProblemCollector, value_type, warnings::is_loopback};
use crate::tls;

pub(super) use access::{check_access, needs_open};

/// Reports every combination of settings that is unsafe or cannot work.
pub(super) fn check_setting_conflicts(config: &Config, problems: &mut ProblemCollector) {
    check_data_dir(config, problems);
    check_listeners(config, problems);
    check_redis_listeners(config, problems);
    check_quic_listener(config, problems);
    check_tls(config, problems);
    check_acme(config, problems);
    check_client_dir(config, problems);
    check_cluster(config, problems);
    check_mongodb(config, problems);
    super::streams::validate_mongodb_streams(config, problems);
    super::hooks::check_hooks(config, problems);
    super::logins::check_logins(config, problems);
    check_outbox_size(config, problems);
    check_link_payload_cap(config, problems);
    check_admin_ui(config, problems);
    check_drain_timing(config, problems);
    check_namespaces(config, problems);
    channels::check_channel_conflicts(config, problems);
}

fn check_data_dir(config: &Config, problems: &mut ProblemCollector) {
    let socket = config.node.admin_socket_path();
    let length = socket.as_os_str().len();
    if length > MAX_SOCKET_PATH_BYTES {
        let message = format!(
            "too long: a Unix socket path is limited to {MAX_SOCKET_PATH_BYTES} bytes, but the \
             admin socket {} would have {length}",
            socket.display()
        );
        let value = quote_as_toml(config.node.data_dir.display());
        problems.add_conflict("node.data_dir", value, &[], message);
    }
}

fn check_listeners(config: &Config, problems: &mut ProblemCollector) {
    let listen = &config.listen;
    let value = quote_as_toml(listen.private);
    if addresses_collide(listen.public, listen.private) {
        let message = format!(
            "conflicts with listen.public = {}",
            quote_as_toml(listen.public)
        );
        problems.add_conflict("listen.private", value.clone(), &["listen.public"], message);
    }
    if !is_loopback(listen.private)
        && !config.public_listener_uses_tls()
        && !listen.insecure_private
    {
        let message = "API keys would be sent unencrypted; a non-loopback address requires [tls], [acme] or \
             listen.insecure_private = true";
        let others = [
            "listen.insecure_private",
            "tls.cert",
            "tls.key",
            "acme.domains",
        ];
        problems.add_conflict("listen.private", value, &others, message);
    }
}

fn check_quic_listener(config: &Config, problems: &mut ProblemCollector) {
    let Some(quic) = config.listen.quic else {
        return;
    };
    let cluster = &config.cluster;
    if !config.public_listener_uses_tls() {
        let message = "WebTransport is always encrypted and requires [tls] or [acme]";
        let others = ["tls.cert", "tls.key", "acme.domains"];
        problems.add_conflict("listen.quic", quote_as_toml(quic), &others, message);
    } else if !config.engine.transports.websocket {
        let message = "WebTransport requires \"websocket\" in engine.transports";
        let others = ["engine.transports"];
        problems.add_conflict("listen.quic", quote_as_toml(quic), &others, message);
    } else if cluster.key.is_some() && addresses_collide(quic, cluster.listen) {
        let message = format!(
            "conflicts with cluster.listen = {}",
            quote_as_toml(cluster.listen)
        );
        problems.add_conflict(
            "listen.quic",
            quote_as_toml(quic),
            &["cluster.listen"],
            message,
        );
    }
}

fn check_redis_listeners(config: &Config, problems: &mut ProblemCollector) {
    let listen = &config.listen;
    let mut others = vec![
        ("listen.public", listen.public),
        ("listen.private", listen.private),
    ];
    for (key, address) in [
        ("listen.redis", listen.redis),
        ("listen.pubsub", listen.pubsub),
    ] {
        let Some(address) = address else { continue };
        for &(other_key, other) in &others {
            if addresses_collide(address, other) {
                let message = format!("conflicts with {other_key} = {}", quote_as_toml(other));
                problems.add_conflict(key, quote_as_toml(address), &[other_key], message);
            }
        }
        if !is_loopback(address) && !listen.insecure_private {
            let message = "API keys would be sent unencrypted, as this port does not support TLS; \
                 a non-loopback address requires listen.insecure_private = true";
            problems.add_conflict(
                key,
                quote_as_toml(address),
                &["listen.insecure_private"],
                message,
            );
        }
        others.push((key, address));
    }
}

fn check_tls(config: &Config, problems: &mut ProblemCollector) {
    let Some(tls) = &config.tls else { return };
    for (key, path, partner) in [
        ("tls.cert", &tls.cert, "tls.key"),
        ("tls.key", &tls.key, "tls.cert"),
    ] {
        let value = quote_as_toml(redact_path(path));
        if path.as_os_str().is_empty() {
            let value = quote_as_toml("");
            let message = format!("must be the path of a PEM file when {partner} is set");
            problems.add_conflict(key, value, &[partner], message);
        } else if path.exists() && !path.is_file() {
            problems.add_conflict(key, value, &[], "must be a PEM file".to_owned());
        } else if let Err(error) = std::fs::File::open(path) {
            problems.add_conflict(key, value, &[], format!("cannot be read: {error}"));
        }
    }
}

fn check_acme(config: &Config, problems: &mut ProblemCollector) {
    let acme = &config.acme;
    if acme.domains.is_empty() {
        return;
    }
    let value = format!("{:?}", acme.domains);
    if config.tls.is_some() {
        let message = "cannot be combined with [tls]; configure only one of them";
        problems.add_conflict("acme.domains", value, &["tls.cert", "tls.key"], message);
    }
    if !acme.terms_agreed {
        let message = format!(
            "must be true: {} issues certificates only if you accept its terms of service",
            acme.directory
        );
        let others = ["acme.domains", "acme.directory"];
        problems.add_conflict("acme.terms_agreed", "false".to_owned(), &others, message);
    }
    let (has_key, is_valid_key) = (
        acme.eab_hmac_key.is_some(),
        acme.decode_hmac_key().is_some(),
    );
    if acme.eab_kid.is_empty() == has_key || has_key != is_valid_key {
        let message = "eab_kid and eab_hmac_key must be set together, and the key must be base64";
        let (value, others) = (quote_as_toml(&acme.eab_kid), ["acme.eab_hmac_key"]);
        problems.add_conflict("acme.eab_kid", value, &others, message);
    }
    if let Some(file) = &acme.ca
        && let Err(message) = tls::load_root_store(file)
    {
        problems.add_conflict("acme.ca", quote_as_toml(file.display()), &[], message);
    }
}

fn check_client_dir(config: &Config, problems: &mut ProblemCollector) {
    let missing = |dir: &&Path| !dir.is_dir();
    if let Some(dir) = config.listen.client_dir.as_deref().filter(missing) {
        let message =
            "no such directory; set it to the dist directory of an installed socket.io-client";
        problems.add_conflict(
            "listen.client_dir",
            quote_as_toml(dir.display()),
            &[],
            message,
        );
    }
}

fn check_cluster(config: &Config, problems: &mut ProblemCollector) {
    let cluster = &config.cluster;
    let Some(key) = &cluster.key else {
        if !cluster.seeds.is_empty() {
            let message = "requires cluster.key; create one with `tidings cluster key`";
            let value = format!("{:?}", cluster.seeds);
            problems.add_conflict("cluster.seeds", value, &["cluster.key"], message);
        }
        return;
    };
    if let Err(error) = key.load_key() {
        return problems.add_conflict("cluster.key", quote_as_toml(key), &[], error);
    }
    let name = &config.node.name;
    if !is_valid_host_name(name) {
        let message =
            "must be a valid host name in a cluster: at most 200 letters, digits, - and .";
        problems.add_conflict("node.name", quote_as_toml(name), &["cluster.key"], message);
    }
    let (Some(address), Some(advertise)) = (cluster.advertised_address(), &cluster.advertise)
    else {
        return;
    };
    let listen = cluster.listen.ip().to_canonical();
    if address.ip().is_unspecified() {
        let message = "must be an address that other nodes can reach";
        problems.add_conflict("cluster.advertise", quote_as_toml(advertise), &[], message);
    } else if !listen.is_unspecified() && listen.is_ipv4() != address.is_ipv4() {
        let message = format!(
            "must have the same address family (IPv4 or IPv6) as cluster.listen = {}",
            quote_as_toml(cluster.listen)
        );
        problems.add_conflict(
            "cluster.advertise",
            quote_as_toml(advertise),
            &["cluster.listen"],
            message,
        );
    }
}

fn check_mongodb(config: &Config, problems: &mut ProblemCollector) {
    let mongodb = &config.mongodb;
    let Some(uri) = &mongodb.uri else {
        let mut channels = config.channels.iter();
        let found = channels.find_map(|(name, channel)| match channel {
            Channel {
                snapshot: Some(_), ..
            } => Some((name, "snapshot")),
            Channel {
                stored: Some(_), ..
            } => Some((name, "stored")),
            _ => None,
        });
        if let Some((name, key)) = found {
            let message = "requires MongoDB; set mongodb.uri";
            let others = ["mongodb.uri", "mongodb.uri_file"];
            let key = format!("channels.{name}.{key}");
            problems.add_conflict(&key, "{…}", &others, message);
        }
        return;
    };
    if let Some(missing) = UNAVAILABLE_REASON {
        return problems.add_conflict("mongodb.uri", "***", &[], missing.to_string());
    }
    for warning in uri_warnings(uri.expose()) {
        problems.add_warning(format!("mongodb.uri: {warning}"));
    }
    let files = ["tlsCAFile", "tlsCertificateKeyFile"]
        .into_iter()
        .zip(tls_file_paths(uri.expose()));
    for (option, path) in files.filter_map(|(option, path)| Some((option, path?))) {
        // Only a warning: the driver opens these files on first use, so they may appear after
        // startup.
        if let Err(error) = pem::check_strict_parser_accepts(&path, option != "tlsCAFile") {
            problems.add_warning(format!("mongodb.uri: {option} cannot be used: {error}"));
        }
    }
    let lacks_database = matches!(parse_uri(uri.expose()), Ok(None));
    if lacks_database && mongodb.database.is_empty() {
        let message = "required, because the connection string names no database (…@host/DATABASE)";
        let others = ["mongodb.uri", "mongodb.uri_file"];
        problems.add_conflict("mongodb.database", quote_as_toml(""), &others, message);
    }
}

fn check_admin_ui(config: &Config, problems: &mut ProblemCollector) {
    let admin_ui = &config.admin_ui;
    if !admin_ui.enabled {
        return;
    }
    if admin_ui.password_hash.is_none() {
        let message =
            "required when admin_ui.enabled is set; create one with `tidings hash-password`";
        let others = ["admin_ui.enabled", "admin_ui.password_hash_file"];
        problems.add_conflict(
            "admin_ui.password_hash",
            quote_as_toml(""),
            &others,
            message,
        );
    }
    let mut names = config.namespaces.iter();
    if names.any(|namespace| namespace.name == admin_ui.namespace) {
        let message = "must not be listed in [[namespaces]], which any client may connect to";
        let others = ["namespaces", "namespaces.name"];
        let value = quote_as_toml(&admin_ui.namespace);
        problems.add_conflict("admin_ui.namespace", value, &others, message);
    }
}

/// Returns whether `name` is a host name that is valid in a certificate.
fn is_valid_host_name(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    name.len() <= 200 && name.split('.').all(label)
}

fn check_outbox_size(config: &Config, problems: &mut ProblemCollector) {
    const MIN_MEMORY_BUDGET_BYTES: usize = 16 << 20;
    let limits = &config.limits;
    let display = |bytes: &usize| (value_type::BYTE_SIZE_TYPE.to_toml)(bytes).to_string();
    if let Some(backlog) = limits.backlog.filter(|backlog| *backlog < limits.outbox) {
        let message = format!(
            "must be at least limits.outbox = {}",
            display(&limits.outbox)
        );
        problems.add_conflict(
            "limits.backlog",
            display(&backlog),
            &["limits.outbox"],
            message,
        );
    }
    if let Some(memory) = limits
        .memory
        .filter(|memory| *memory < MIN_MEMORY_BUDGET_BYTES)
    {
        let message = format!("must be at least {}", display(&MIN_MEMORY_BUDGET_BYTES));
        problems.add_conflict("limits.memory", display(&memory), &[], message);
    }
    if limits.outbox < limits.payload {
        let message = format!(
            "must be at least limits.payload = {}, or a single packet could overflow it",
            display(&limits.payload)
        );
        let (display, others) = (display(&limits.outbox), ["limits.payload"]);
        problems.add_conflict("limits.outbox", display, &others, message);
    }
}

fn check_link_payload_cap(config: &Config, problems: &mut ProblemCollector) {
    let (cap, max) = (config.link.max_payload, super::keys::MAX_LINK_PAYLOAD_BYTES);
    if cap > max {
        let display = |bytes: &usize| (value_type::BYTE_SIZE_TYPE.to_toml)(bytes).to_string();
        let message = format!("must be at most {}", display(&max));
        problems.add_conflict("link.max_payload", display(&cap), &[], message);
    }
}

fn check_drain_timing(config: &Config, problems: &mut ProblemCollector) {
    let drain = &config.drain;
    if drain.spread > drain.deadline {
        let display = |time: &_| (value_type::POSITIVE_DURATION_TYPE.to_toml)(time).to_string();
        let message = format!(
            "must not exceed drain.deadline = {}, or the node would exit before all clients are \
             moved",
            display(&drain.deadline)
        );
        let (display, others) = (display(&drain.spread), ["drain.deadline"]);
        problems.add_conflict("drain.spread", display, &others, message);
    }
}

fn check_namespaces(config: &Config, problems: &mut ProblemCollector) {
    let names: Vec<_> = config
        .namespaces
        .iter()
        .map(|namespace| &namespace.name)
        .collect();
    if names.is_empty() {
        let message = "at least one namespace is required, such as \"/\"";
        problems.add_conflict("namespaces", "[]", &["namespaces.name"], message);
    }
    for (at, name) in names.iter().enumerate() {
        if name.is_empty() {
            let message = format!("must be {}", value_type::NAMESPACE_NAME_TYPE.allowed_values);
            problems.add_missing("namespaces.name", message);
        } else if names[..at].contains(name) {
            problems.add_conflict(
                "namespaces.name",
                quote_as_toml(name),
                &[],
                "is listed twice",
            );
        }
    }
}

fn addresses_collide(left: SocketAddr, right: SocketAddr) -> bool {
    let (a, b) = (left.ip().to_canonical(), right.ip().to_canonical());
    left.port() != 0
        && left.port() == right.port()
        && (a == b || a.is_unspecified() || b.is_unspecified())
}

fn quote_as_toml(text: impl std::fmt::Display) -> String {
    toml::Value::String(text.to_string()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn overlapping_addresses_collide() {
        for (left, right, expected) in [
            ("127.0.0.1:80", "127.0.0.1:80", true),
            ("0.0.0.0:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "[::]:80", true),
            ("[::ffff:127.0.0.1]:80", "127.0.0.1:80", true),
            ("127.0.0.1:80", "127.0.0.1:81", false),
            ("127.0.0.1:80", "127.0.0.2:80", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
        ] {
            assert_eq!(
                addresses_collide(parse_address(left), parse_address(right)),
                expected,
                "{left} {right}"
            );
            assert_eq!(
                addresses_collide(parse_address(right), parse_address(left)),
                expected,
                "{right} {left}"
            );
        }
    }
}
