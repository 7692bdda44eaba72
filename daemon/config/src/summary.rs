//! Human-readable summary of a configuration, printed by `tidings check`.

use std::fmt::Write;

use super::value_type::units::{format_duration, format_size};
use super::{
    AdminUiMode, AuthMode, Channel, ClientIpHeader, Config, DeliveryClass, FilterCondition,
    HookEvent, RoomTemplate,
};

/// Width of the label column.
const LABEL_WIDTH: usize = 13;

/// Returns a summary of `config` followed by its warnings. Secrets are counted, never printed.
pub fn summarize_config(config: &Config) -> String {
    let mut out = SummaryWriter(String::new());
    out.write_section("node", &describe_node(config));
    out.write_section("public", &describe_public_listener(config));
    out.write_section("private", &describe_private_listener(config));
    let mut clients = vec![describe_authentication(config)];
    clients.extend(super::logins::describe_logins(config));
    clients.push(describe_origins_and_proxies(config));
    out.write_section("clients", &clients);
    out.write_section("limits", &describe_limits(config));
    out.write_section("connections", &describe_engine_io(config));
    out.write_section("namespaces", &describe_namespaces(config));
    out.write_section("channels", &describe_channels(config));
    out.write_section("hooks", &describe_hooks(config));
    out.write_section("recovery", &[describe_recovery(config)]);
    out.write_section("cluster", &describe_cluster(config));
    out.write_section("mongodb", &describe_mongodb(config));
    out.write_section("admin UI", &[describe_admin_ui(config)]);
    out.write_section("drain", &[describe_shutdown_drain(config)]);
    out.write_section("log", &[describe_logging(config)]);
    for warning in config.warnings() {
        out.write_section("WARNING", &[warning]);
    }
    out.0
}

struct SummaryWriter(String);

impl SummaryWriter {
    /// Writes `lines`, with the section's label in front of the first one.
    fn write_section(&mut self, section: &str, lines: &[String]) {
        for (at, line) in lines.iter().enumerate() {
            let section = if at == 0 { section } else { "" };
            writeln!(self.0, "{section:LABEL_WIDTH$}{line}")
                .expect("writing to a String cannot fail");
        }
    }
}

fn describe_node(config: &Config) -> [String; 2] {
    let threads = match config.node.shards {
        0 => "up to one thread per core".to_owned(),
        1 => "one thread".to_owned(),
        count => format!("{count} threads"),
    };
    [
        format!("{}, connections on {threads}", config.node.name),
        format!("stores its data in {}", config.node.data_dir.display()),
    ]
}

fn describe_cluster(config: &Config) -> Vec<String> {
    let cluster = &config.cluster;
    let Some(key) = &cluster.key else {
        return vec!["none (standalone node)".to_owned()];
    };
    let address = cluster
        .advertised_address()
        .map(|address| address.to_string());
    let address = address.or_else(|| cluster.advertise.clone());
    let address = address.unwrap_or_else(|| "an address detected at startup".to_owned());
    let seeds = match comma_separated(&cluster.seeds) {
        list if list.is_empty() => "no seeds, so other nodes must connect to it".to_owned(),
        list => format!("seeds {list}"),
    };
    vec![
        format!("{:?}, advertised as {address} (UDP); {seeds}", cluster.name),
        format!(
            "key {key}; send queue of {} per peer",
            format_size(cluster.queue).unwrap_or_else(|| format!("{} bytes", cluster.queue))
        ),
    ]
}

fn describe_hooks(config: &Config) -> Vec<String> {
    let hooks = config.hooks.iter().map(|hook| {
        let events = comma_separated(&hook.events);
        let timeout = format_duration(hook.timeout);
        format!("{} receives {events}; timeout {timeout}", hook.url)
    });
    hooks.collect()
}

fn describe_mongodb(config: &Config) -> Vec<String> {
    let mongodb = &config.mongodb;
    if mongodb.uri.is_none() {
        return vec!["not configured".to_owned()];
    }
    let database = match mongodb.database.as_str() {
        "" => "database from the connection string (***)".to_owned(),
        name => format!("database {name} (connection string ***)"),
    };
    let sessions = match mongodb.sessions.as_str() {
        "" => "shared sessions disabled".to_owned(),
        name => format!("sessions in {name}"),
    };
    let timeout = format_duration(mongodb.timeout);
    let mut lines = vec![format!(
        "{database}; {sessions}; operation timeout {timeout}"
    )];
    lines.extend(mongodb.streams.iter().map(|stream| {
        let room = stream.room.as_ref().map(RoomTemplate::to_string);
        let events = stream.events.iter().map(|event| event.name.as_str());
        let events: Vec<_> = events.chain(stream.default_event_name()).collect();
        format!(
            "stream {}: {} on {} emits {} to {}",
            stream.name,
            stream.operations.join(", "),
            stream.collection,
            events.join(" or "),
            room.unwrap_or_default()
        )
    }));
    lines
}

fn describe_public_listener(config: &Config) -> Vec<String> {
    let scheme = if config.public_listener_uses_tls() {
        "https"
    } else {
        "http"
    };
    let listen = &config.listen;
    let mut lines = vec![format!(
        "{scheme}://{}{} for Socket.IO clients",
        listen.public, listen.path
    )];
    let quic = listen.quic.iter();
    lines.extend(quic.map(|quic| format!("{quic} (UDP) for WebTransport clients")));
    if let Some(tls) = &config.tls {
        let (cert, key) = (tls.cert.display(), tls.key.display());
        lines.push(format!("certificate {cert}, key {key}"));
    }
    if !config.acme.domains.is_empty() {
        let (domains, directory) = (
            comma_separated(&config.acme.domains),
            &config.acme.directory,
        );
        lines.push(format!(
            "certificate for {domains} from {directory}, validated on port 443"
        ));
    }
    if let Some(dir) = &listen.client_dir {
        lines.push(format!("serves the browser client from {}", dir.display()));
    }
    lines
}

fn describe_private_listener(config: &Config) -> Vec<String> {
    let scheme = if config.private_listener_uses_tls() {
        "https"
    } else {
        "http"
    };
    let key = match config.auth.api_key {
        Some(_) => "keys created with `tidings key`, and the configured key (***)",
        None => "keys created with `tidings key`",
    };
    let lines = [
        format!(
            "{scheme}://{} for the HTTP API and metrics",
            config.listen.private
        ),
        format!("accepts {key}"),
    ];
    let redis = config.listen.redis.iter();
    let redis = redis.map(|redis| format!("redis://{redis} for Redis emitters"));
    let pubsub = config
        .listen
        .pubsub
        .map(|it| format!("redis://{it} for publish and subscribe"));
    lines.into_iter().chain(redis).chain(pubsub).collect()
}

fn describe_authentication(config: &Config) -> String {
    let auth = &config.auth;
    let secret = match auth.secrets.len() {
        _ if auth.mode == AuthMode::None => {
            return "no authentication: anyone may connect as any user".to_owned();
        }
        0 => "signed with a generated secret".to_owned(),
        1 => "signed with the configured secret (***)".to_owned(),
        count => format!("signed with the first of {count} secrets (***)"),
    };
    let has_linked = config.namespaces.iter().any(|namespace| namespace.linked);
    let linked = match has_linked && config.is_auth_left_to_linked_server() {
        true => "the linked server authenticates clients of linked namespaces; other ",
        false => "",
    };
    format!(
        "{linked}clients need a session, sent in `auth` or the cookie {} ({secret}); sessions \
         last {}",
        auth.cookie,
        format_duration(auth.session_ttl)
    )
}

fn describe_origins_and_proxies(config: &Config) -> String {
    let pages = match comma_separated(&config.http.origins) {
        list if list.is_empty() => "same-host pages may connect".to_owned(),
        list => format!("same-host pages and {list} may connect"),
    };
    match comma_separated(&config.http.trusted_proxies) {
        list if list.is_empty() => format!("{pages}; forwarding headers are ignored"),
        list => match &config.http.client_ip_header {
            ClientIpHeader::Auto => {
                format!("{pages}; forwarding headers are trusted from {list}")
            }
            ClientIpHeader::Named(name) => {
                format!("{pages}; the {name} header is trusted from {list}")
            }
        },
    }
}

fn describe_limits(config: &Config) -> Vec<String> {
    let limits = &config.limits;
    let mut lines = vec![
        format!(
            "{} events a minute per user",
            format_limit(limits.events_per_minute_per_user)
        ),
        format!(
            "{} connections a minute per address{}",
            format_limit(limits.effective_connections_per_ip()),
            match limits.connections_per_minute_per_ip {
                Some(_) => "",
                None => ", unlimited if Socket.IO servers are linked",
            }
        ),
        format!(
            "{} subscriptions per user",
            format_limit(limits.subscriptions_per_user)
        ),
        format!(
            "{} connections on this node",
            format_limit(limits.connections)
        ),
        format!(
            "{} logins a minute per address, {} per user",
            format_limit(limits.logins_per_minute_per_ip),
            format_limit(limits.logins_per_minute_per_user)
        ),
        format!(
            "{} per packet, {} send buffer per client, {} of request headers, {} per API request",
            format_bytes(limits.payload),
            format_bytes(limits.outbox),
            format_bytes(limits.header),
            format_bytes(limits.api_body)
        ),
    ];
    if let Some(limit) = config.effective_connections_per_user() {
        // Follows the limit per address, which it qualifies.
        lines.insert(
            2,
            format!(
                "{} connections a minute per user; token logins do not count for their address",
                format_limit(limit)
            ),
        );
    }
    if limits.abuse_windows > 0 && limits.events_per_minute_per_user > 0 {
        let refused =
            u64::from(limits.abuse_windows) * u64::from(limits.events_per_minute_per_user);
        lines.push(format!(
            "clients are disconnected after {refused} rejected events within a minute"
        ));
    }
    lines
}

fn describe_engine_io(config: &Config) -> [String; 2] {
    let engine = &config.engine;
    let transports = match (engine.transports.polling, engine.transports.websocket) {
        (true, true) => "polling and WebSocket",
        (true, false) => "polling",
        _ => "WebSocket",
    };
    [
        format!(
            "over {transports}; closed after {} without a CONNECT",
            format_duration(config.auth.connect_timeout)
        ),
        format!(
            "ping interval {}, ping timeout {}",
            format_duration(engine.ping_interval),
            format_duration(engine.ping_timeout)
        ),
    ]
}

fn describe_namespaces(config: &Config) -> [String; 1] {
    let names: Vec<_> = config
        .namespaces
        .iter()
        .map(|namespace| match namespace.linked {
            true => format!("{} (linked)", namespace.name),
            false => namespace.name.clone(),
        })
        .collect();
    let until = match config.linked_server_can_take_over() {
        true => ", until a linked Socket.IO server takes over all namespaces",
        false => "",
    };
    [names.join(" ") + until]
}

fn describe_channels(config: &Config) -> Vec<String> {
    if config.channels.is_empty() {
        return vec!["none: clients cannot subscribe to anything".to_owned()];
    }
    config
        .channels
        .iter()
        .flat_map(|(name, channel)| {
            let data = describe_channel_queries(name, channel).into_iter();
            let access = describe_channel_access(config, name, channel);
            std::iter::once(describe_channel(name, channel))
                .chain(access)
                .chain(data)
        })
        .chain(describe_removed_built_in_channels(config))
        .collect()
}

fn describe_removed_built_in_channels(config: &Config) -> Option<String> {
    let names = super::defaults::built_in_channels().into_keys();
    let removed: Vec<_> = names
        .filter(|it| !config.channels.contains_key(it))
        .collect();
    (!removed.is_empty()).then(|| {
        format!(
            "[channels] removes these built-in channels: {}",
            removed.join(", ")
        )
    })
}

/// Describes who may subscribe to a channel, and what its members may send.
fn describe_channel_access(config: &Config, name: &str, channel: &Channel) -> Vec<String> {
    let mut lines = Vec::new();
    if channel.history {
        lines.push(format!("  subscribers may read up to {} earlier events of the last {}; automatic recovery ends \
             at recovery.window ({})", channel.max_entries.unwrap_or(config.recovery.entries_per_room), format_duration(channel.window.unwrap_or(config.recovery.window)), format_duration(config.recovery.window)));
    }
    if channel.guests {
        lines.push("  open to guests without a login".to_owned());
    }
    if !channel.require.is_empty() {
        lines.push(format!("  requires the claims {}", channel.require));
    }
    for (variable, rule) in &channel.params {
        let claim = rule.claim.iter();
        lines.extend(claim.map(|claim| format!("  {variable} must be in the claim {claim}")));
        if rule.chars.is_none() && !rule.separators.is_empty() {
            lines.push(format!(
                "  {variable} cannot contain any of {:?}",
                rule.separators
            ));
        }
    }
    let is_open = |room: &&RoomTemplate| !room.is_per_user() && !channel.has_claim_variable(room);
    let open: Vec<_> = channel.rooms.iter().filter(is_open).collect();
    let mut hooks = config.hooks_for(&channel.namespace, HookEvent::Subscribe(name));
    let free = channel.free_variables();
    if hooks.next().is_some() {
        lines.push("  a hook must approve each subscription".to_owned());
    } else if !open.is_empty() && !channel.guests && channel.require.is_empty() {
        lines.push(format!("  every user may join {}", comma_separated(&open)));
    } else if !free.is_empty() {
        lines.push(format!(
            "  a subscriber may choose any {}",
            free.join(" and ")
        ));
    }
    if channel.rooms.iter().any(RoomTemplate::is_per_user) {
        lines.push("  only its own user may join a room with {user}".to_owned());
    }
    if !channel.client_events.is_empty() {
        let events = comma_separated(&channel.client_events);
        lines.push(format!("  members may send each other {events}"));
    }
    lines
}

/// Describes the MongoDB snapshot and stored list of a channel.
fn describe_channel_queries(name: &str, channel: &Channel) -> Vec<String> {
    let of = |collection: &str, filter: &[FilterCondition]| match comma_separated(filter) {
        list if list.is_empty() => collection.to_owned(),
        list => format!("{collection} where {list}"),
    };
    let mut lines = Vec::new();
    if let Some(snapshot) = &channel.snapshot {
        let documents = match (snapshot.single, snapshot.limit) {
            (true, _) => "the first document".to_owned(),
            (false, limit) => format!("up to {limit} documents"),
        };
        let from = of(&snapshot.collection, &snapshot.filter);
        lines.push(format!("  snapshot: {documents} from {from}"));
    }
    if let Some(stored) = &channel.stored {
        let when = match stored.at_connect {
            true => "on connect and on",
            false => "on",
        };
        let (field, from) = (&stored.field, of(&stored.collection, &stored.filter));
        lines.push(format!(
            "  stored list: {field} from {from}, subscribed {when} subscribe:{name} without values"
        ));
    }
    lines
}

fn describe_channel(name: &str, channel: &Channel) -> String {
    let mut params: Vec<_> = channel
        .rooms
        .iter()
        .flat_map(RoomTemplate::client_supplied_variables)
        .collect();
    params.dedup();
    let event = match params[..] {
        [] => format!("subscribe:{name}"),
        _ => format!("subscribe:{name} {{{}}}", params.join(", ")),
    };
    let class = match channel.class {
        DeliveryClass::Live => "live".to_owned(),
        DeliveryClass::Conflated => {
            format!(
                "conflated, one value{} every {}",
                if channel.per_event {
                    " per event name"
                } else {
                    ""
                },
                format_duration(channel.interval)
            )
        }
        DeliveryClass::Recoverable => "recoverable".to_owned(),
    };
    let namespace = match channel.namespace.as_str() {
        "/" => String::new(),
        name => format!(" in {name}"),
    };
    format!(
        "{event:32} joins {}{namespace}: {class}",
        comma_separated(&channel.rooms)
    )
}

fn describe_recovery(config: &Config) -> String {
    let recovery = &config.recovery;
    if recovery.window.is_zero() {
        return "off".to_owned();
    }
    format!(
        "clients can recover within {}; {} events per room, {} in total",
        format_duration(recovery.window),
        recovery.entries_per_room,
        format_bytes(recovery.effective_memory())
    )
}

fn describe_admin_ui(config: &Config) -> String {
    let admin_ui = &config.admin_ui;
    if !admin_ui.enabled {
        return "off".to_owned();
    }
    let shows = match admin_ui.mode {
        AdminUiMode::Development => "clients, rooms and events",
        AdminUiMode::Production => "statistics",
    };
    let acts = match admin_ui.read_only {
        true => "; read-only",
        false => ", and can control sockets",
    };
    let (namespace, username) = (&admin_ui.namespace, &admin_ui.username);
    format!("on {namespace} for {username} (password hash ***): shows {shows}{acts}")
}

fn describe_shutdown_drain(config: &Config) -> String {
    format!(
        "on SIGTERM, disconnects clients over {} and exits within {}",
        format_duration(config.drain.spread),
        format_duration(config.drain.deadline)
    )
}

fn describe_logging(config: &Config) -> String {
    let format = match config.log.format {
        super::LogFormat::Text => "text",
        super::LogFormat::Json => "JSON",
    };
    format!(
        "{} and above, as {format} on standard error",
        config.log.level
    )
}

fn format_limit(limit: impl TryInto<u64>) -> String {
    match limit.try_into() {
        Ok(0) => "unlimited".to_owned(),
        Ok(limit) => limit.to_string(),
        Err(_) => "very many".to_owned(),
    }
}

fn format_bytes(size: usize) -> String {
    format_size(size).unwrap_or_else(|| format!("{size} bytes"))
}

fn comma_separated<T: ToString>(items: &[T]) -> String {
    items
        .iter()
        .map(T::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{EnabledTransports, Secret, TlsPaths};
    use super::*;

    fn assert_summary_contains(config: &Config, parts: &[&str]) {
        let text = summarize_config(config);
        for part in parts {
            assert!(text.contains(part), "no {part:?} in:\n{text}");
        }
    }

    #[test]
    fn summarizes_defaults() {
        assert_summary_contains(
            &Config::default(),
            &[
                "public       http://[::]:8080/socket.io/ for Socket.IO clients\n",
                "accepts keys created with `tidings key`\n",
                "signed with a generated secret); sessions last 24h\n",
                "same-host pages may connect; forwarding headers are ignored\n",
                "limits       100 events a minute per user\n",
                "disconnected after 300 rejected events within a minute\n",
                "over polling and WebSocket; closed after 10s without a CONNECT\n",
                "subscribe:watchlist {symbol}     joins quote:{symbol}: conflated, one value every \
                 250ms\n",
                "clients can recover within 120s; 1000 events per room, 64MiB in total\n",
                "on SIGTERM, disconnects clients over 5s and exits within 25s\n",
                "\nWARNING      listen.public",
            ],
        );
    }

    #[test]
    fn summarizes_snapshots_and_streams() {
        let text = "[mongodb]\nuri = 'mongodb://db/app'\n[[mongodb.streams]]\nname = 's'
            collection = 'c'\nevent = 'e'\nroom = 'r:{userId}'\noperations = ['insert', 'update']";
        let config = Config::from_toml_and_env(text, &Default::default()).unwrap();
        assert_summary_contains(
            &config,
            &[
                "  snapshot: the first document from portfolios where userId={user}\n",
                "  snapshot: up to 50 documents from trades where userId={user}\n",
                "  stored list: symbols from watchlists where",
                "stream s: insert, update on c emits e to r:{userId}\n",
            ],
        );
    }

    #[test]
    fn names_the_built_in_channels_that_the_file_removes() {
        let text = "[channels.trades]\nrooms = ['r']";
        let config = Config::from_toml_and_env(text, &Default::default()).unwrap();
        assert_summary_contains(&config, &["built-in channels: portfolio, watchlist\n"]);
        assert!(!summarize_config(&Config::default()).contains("removes"));
    }

    #[test]
    fn summarizes_disabled_features() {
        let mut config = Config::default();
        config.limits.events_per_minute_per_user = 0;
        config.limits.connections = 0;
        config.recovery.window = Duration::ZERO;
        config.engine.transports = EnabledTransports {
            polling: false,
            websocket: true,
        };
        config.auth.mode = AuthMode::None;
        config.channels.clear();
        assert_summary_contains(
            &config,
            &[
                "unlimited events a minute per user",
                "unlimited connections on this node",
                "recovery     off",
                "over WebSocket;",
                "clients      no authentication: anyone may connect as any user",
                "channels     none: clients cannot subscribe to anything",
            ],
        );
        assert!(!summarize_config(&config).contains("rejected events"));
    }

    #[test]
    fn summarizes_tls_and_proxies_without_secrets() {
        let tls = TlsPaths {
            cert: "/etc/tidings/cert.pem".into(),
            key: "key.pem".into(),
        };
        let mut config = Config {
            tls: Some(tls),
            ..Config::default()
        };
        config.listen.private = "10.0.0.1:8081".parse().unwrap();
        config.auth.secrets = ["first secret of all", "second secret of all"]
            .map(Secret::new)
            .into();
        config.auth.api_key = Some(Secret::new("key of keys to all"));
        config.http.trusted_proxies = vec!["10.0.0.0/8".parse().unwrap()];
        assert_summary_contains(
            &config,
            &[
                "https://[::]:8080/socket.io/",
                "certificate /etc/tidings/cert.pem, key key.pem",
                "https://10.0.0.1:8081 for the HTTP API",
                "and the configured key (***)",
                "signed with the first of 2 secrets (***)",
                "forwarding headers are trusted from 10.0.0.0/8",
            ],
        );
        assert!(
            !summarize_config(&config).contains("of all")
                && !summarize_config(&config).contains("of keys")
        );
    }
}
