//! What is wrong only in combination.

mod channels;

use std::net::SocketAddr;
use std::path::Path;

use tidings_base::{pem, text_file::redact_path};
use tidings_storage::mongo::{MISSING, read_uri, tls_files, uri_warnings};

use super::{Channel, Config, problem::Problems, value_type, warnings::is_loopback};
use crate::tls;

/// The longest path that a Unix socket can have on Linux.
const LONGEST_SOCKET_PATH: usize = 107;

/// Reports each combination that would be unsafe or cannot work.
pub(super) fn refuse_conflicts(config: &Config, problems: &mut Problems) {
    check_data_dir(config, problems);
    check_listeners(config, problems);
    check_redis(config, problems);
    check_quic(config, problems);
    check_tls(config, problems);
    check_acme(config, problems);
    check_client_dir(config, problems);
    check_cluster(config, problems);
    check_mongodb(config, problems);
    super::streams::check(config, problems);
    super::hooks::check(config, problems);
    check_outbox(config, problems);
    check_admin_ui(config, problems);
    check_drain(config, problems);
    check_namespaces(config, problems);
    channels::check(config, problems);
}

fn check_data_dir(config: &Config, problems: &mut Problems) {
    let socket = config.node.admin_socket();
    let length = socket.as_os_str().len();
    if length > LONGEST_SOCKET_PATH {
        let what = format!(
            "too long for the admin socket in it: a socket's path has at most \
             {LONGEST_SOCKET_PATH} bytes, {} has {length}",
            socket.display()
        );
        let shown = quoted(config.node.data_dir.display());
        problems.conflict("node.data_dir", shown, &[], what);
    }
}

fn check_listeners(config: &Config, problems: &mut Problems) {
    let listen = &config.listen;
    let shown = quoted(listen.private);
    if collide(listen.public, listen.private) {
        let what = format!("collides with listen.public = {}", quoted(listen.public));
        problems.conflict("listen.private", shown.clone(), &["listen.public"], what);
    }
    if !is_loopback(listen.private) && !config.speaks_tls() && !listen.insecure_private {
        let what = "API keys would travel in the clear: beyond loopback it needs [tls] or [acme], \
                    or listen.insecure_private = true";
        let others = [
            "listen.insecure_private",
            "tls.cert",
            "tls.key",
            "acme.domains",
        ];
        problems.conflict("listen.private", shown, &others, what);
    }
}

fn check_quic(config: &Config, problems: &mut Problems) {
    let Some(quic) = config.listen.quic else {
        return;
    };
    let cluster = &config.cluster;
    if !config.speaks_tls() {
        let what = "WebTransport is always encrypted: it needs [tls] or [acme]";
        let others = ["tls.cert", "tls.key", "acme.domains"];
        problems.conflict("listen.quic", quoted(quic), &others, what);
    } else if !config.engine.transports.websocket {
        let what = "it goes by the rules for WebSockets, which engine.transports leaves out";
        let others = ["engine.transports"];
        problems.conflict("listen.quic", quoted(quic), &others, what);
    } else if cluster.key.is_some() && collide(quic, cluster.listen) {
        let what = format!("collides with cluster.listen = {}", quoted(cluster.listen));
        problems.conflict("listen.quic", quoted(quic), &["cluster.listen"], what);
    }
}

fn check_redis(config: &Config, problems: &mut Problems) {
    let listen = &config.listen;
    let Some(redis) = listen.redis else { return };
    let others = [
        ("listen.public", listen.public),
        ("listen.private", listen.private),
    ];
    for (key, other) in others {
        if collide(redis, other) {
            let what = format!("collides with {key} = {}", quoted(other));
            problems.conflict("listen.redis", quoted(redis), &[key], what);
        }
    }
    if !is_loopback(redis) && !listen.insecure_private {
        let what = "API keys would travel in the clear, as this port speaks no TLS: beyond \
                    loopback it needs listen.insecure_private = true";
        let others = ["listen.insecure_private"];
        problems.conflict("listen.redis", quoted(redis), &others, what);
    }
}

fn check_tls(config: &Config, problems: &mut Problems) {
    let Some(tls) = &config.tls else { return };
    for (key, path, partner) in [
        ("tls.cert", &tls.cert, "tls.key"),
        ("tls.key", &tls.key, "tls.cert"),
    ] {
        let shown = quoted(redact_path(path));
        if path.as_os_str().is_empty() {
            let shown = quoted("");
            let what = format!("needed together with {partner}: the path of a PEM file");
            problems.conflict(key, shown, &[partner], what);
        } else if path.exists() && !path.is_file() {
            problems.conflict(key, shown, &[], "must be a PEM file".to_owned());
        } else if let Err(error) = std::fs::File::open(path) {
            problems.conflict(key, shown, &[], format!("cannot be read: {error}"));
        }
    }
}

fn check_acme(config: &Config, problems: &mut Problems) {
    let acme = &config.acme;
    if acme.domains.is_empty() {
        return;
    }
    let shown = format!("{:?}", acme.domains);
    if config.tls.is_some() {
        let what = "[tls] names a certificate already: set the one or the other";
        problems.conflict("acme.domains", shown, &["tls.cert", "tls.key"], what);
    }
    if !acme.terms_agreed {
        let what = format!(
            "must be true: {} issues nothing to who has not agreed to its terms",
            acme.directory
        );
        let others = ["acme.domains", "acme.directory"];
        problems.conflict("acme.terms_agreed", "false".to_owned(), &others, what);
    }
    let (has_key, is_key) = (acme.eab_hmac_key.is_some(), acme.hmac_key().is_some());
    if acme.eab_kid.is_empty() == has_key || has_key != is_key {
        let what = "eab_kid and eab_hmac_key go together, the key in base64";
        let (shown, others) = (quoted(&acme.eab_kid), ["acme.eab_hmac_key"]);
        problems.conflict("acme.eab_kid", shown, &others, what);
    }
    if let Some(file) = &acme.ca
        && let Err(what) = tls::authorities(file)
    {
        problems.conflict("acme.ca", quoted(file.display()), &[], what);
    }
}

fn check_client_dir(config: &Config, problems: &mut Problems) {
    let missing = |folder: &&Path| !folder.is_dir();
    if let Some(folder) = config.listen.client_dir.as_deref().filter(missing) {
        let what = "no such folder; it is the dist folder of an installed socket.io-client";
        problems.conflict("listen.client_dir", quoted(folder.display()), &[], what);
    }
}

fn check_cluster(config: &Config, problems: &mut Problems) {
    let cluster = &config.cluster;
    let Some(key) = &cluster.key else {
        if !cluster.seeds.is_empty() {
            let what = "of no use without cluster.key: `tidings cluster key` makes one";
            let shown = format!("{:?}", cluster.seeds);
            problems.conflict("cluster.seeds", shown, &["cluster.key"], what);
        }
        return;
    };
    if let Err(why) = key.read() {
        return problems.conflict("cluster.key", quoted(key), &[], why);
    }
    let name = &config.node.name;
    if !is_host_name(name) {
        let what =
            "must be a host name in a cluster: letters, digits, - and ., at most 200 of them";
        problems.conflict("node.name", quoted(name), &["cluster.key"], what);
    }
    let (Some(address), Some(written)) = (cluster.address(), &cluster.advertise) else {
        return;
    };
    let listen = cluster.listen.ip().to_canonical();
    if address.ip().is_unspecified() {
        let what = "must be an address that other nodes can reach";
        problems.conflict("cluster.advertise", quoted(written), &[], what);
    } else if !listen.is_unspecified() && listen.is_ipv4() != address.is_ipv4() {
        let what = format!(
            "is of another address family (IPv4 or IPv6) than cluster.listen = {}",
            quoted(cluster.listen)
        );
        problems.conflict(
            "cluster.advertise",
            quoted(written),
            &["cluster.listen"],
            what,
        );
    }
}

fn check_mongodb(config: &Config, problems: &mut Problems) {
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
            let what = "needs a MongoDB: set mongodb.uri";
            let others = ["mongodb.uri", "mongodb.uri_file"];
            let key = format!("channels.{name}.{key}");
            problems.conflict(&key, "{…}", &others, what);
        }
        return;
    };
    if let Some(missing) = MISSING {
        return problems.conflict("mongodb.uri", "***", &[], missing.to_string());
    }
    for warning in uri_warnings(uri.expose()) {
        problems.remark(format!("mongodb.uri: {warning}"));
    }
    let files = ["tlsCAFile", "tlsCertificateKeyFile"]
        .into_iter()
        .zip(tls_files(uri.expose()));
    for (option, path) in files.filter_map(|(option, path)| Some((option, path?))) {
        // The driver reads them at its first use, so they may come after the start.
        if let Err(error) = pem::check_strictly(&path, option != "tlsCAFile") {
            problems.remark(format!("mongodb.uri: {option} cannot be used: {error}"));
        }
    }
    let names_none = matches!(read_uri(uri.expose()), Ok(None));
    if names_none && mongodb.database.is_empty() {
        let what = "needed, as the connection string names no database (…@host/DATABASE)";
        let others = ["mongodb.uri", "mongodb.uri_file"];
        problems.conflict("mongodb.database", quoted(""), &others, what);
    }
}

fn check_admin_ui(config: &Config, problems: &mut Problems) {
    let admin_ui = &config.admin_ui;
    if !admin_ui.enabled {
        return;
    }
    if admin_ui.password_hash.is_none() {
        let what = "needed with admin_ui.enabled: `tidings hash-password` makes one";
        let others = ["admin_ui.enabled", "admin_ui.password_hash_file"];
        problems.conflict("admin_ui.password_hash", quoted(""), &others, what);
    }
    let mut names = config.namespaces.iter();
    if names.any(|namespace| namespace.name == admin_ui.namespace) {
        let what = "is among [[namespaces]], where any client may connect";
        let others = ["namespaces", "namespaces.name"];
        let shown = quoted(&admin_ui.namespace);
        problems.conflict("admin_ui.namespace", shown, &others, what);
    }
}

/// Whether the name can stand in a certificate.
fn is_host_name(name: &str) -> bool {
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

fn check_outbox(config: &Config, problems: &mut Problems) {
    let limits = &config.limits;
    if limits.outbox < limits.payload {
        let shown = |bytes: &usize| (value_type::SIZE.show)(bytes).to_string();
        let what = format!(
            "must not be less than limits.payload = {}, or one packet could fill it",
            shown(&limits.payload)
        );
        let (shown, others) = (shown(&limits.outbox), ["limits.payload"]);
        problems.conflict("limits.outbox", shown, &others, what);
    }
}

fn check_drain(config: &Config, problems: &mut Problems) {
    let drain = &config.drain;
    if drain.spread > drain.deadline {
        let shown = |time: &_| (value_type::DURATION.show)(time).to_string();
        let what = format!(
            "must not be longer than drain.deadline = {}, or some clients would never be told",
            shown(&drain.deadline)
        );
        let (shown, others) = (shown(&drain.spread), ["drain.deadline"]);
        problems.conflict("drain.spread", shown, &others, what);
    }
}

fn check_namespaces(config: &Config, problems: &mut Problems) {
    let names: Vec<_> = config
        .namespaces
        .iter()
        .map(|namespace| &namespace.name)
        .collect();
    if names.is_empty() {
        let what = "at least one is needed, such as \"/\"";
        problems.conflict("namespaces", "[]", &["namespaces.name"], what);
    }
    for (at, name) in names.iter().enumerate() {
        if name.is_empty() {
            let what = format!("must be {}", value_type::NAMESPACE.allowed);
            problems.conflict("namespaces.name", quoted(name), &[], what);
        } else if names[..at].contains(name) {
            problems.conflict("namespaces.name", quoted(name), &[], "is listed twice");
        }
    }
}

fn collide(left: SocketAddr, right: SocketAddr) -> bool {
    let (a, b) = (left.ip().to_canonical(), right.ip().to_canonical());
    left.port() != 0
        && left.port() == right.port()
        && (a == b || a.is_unspecified() || b.is_unspecified())
}

fn quoted(text: impl std::fmt::Display) -> String {
    toml::Value::String(text.to_string()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn addresses_collide_if_one_covers_the_other() {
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
                collide(address(left), address(right)),
                expected,
                "{left} {right}"
            );
            assert_eq!(
                collide(address(right), address(left)),
                expected,
                "{right} {left}"
            );
        }
    }
}
