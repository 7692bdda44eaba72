//! Tests of loading valid and invalid files and environments.

use std::net::SocketAddr;
use std::time::Duration;

use super::*;
use crate::{AllowedOrigin, AuthMode, DeliveryClass, LogFormat, Secret};

fn load_config(text: &str, env: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let env = env
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Config::from_toml_and_env(text, &env.collect())
}

fn config_error_messages(text: &str, env: &[(&str, &str)]) -> Vec<String> {
    match load_config(text, env) {
        Err(ConfigError::InvalidSettings(problems)) => {
            problems.iter().map(ToString::to_string).collect()
        }
        Err(other) => vec![other.to_string()],
        Ok(_) => Vec::new(),
    }
}

fn parse_address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn log_level_accepts_directives() {
    let level = "info,tidings::hub=debug,tidings_cluster=debug,hyper::idle=off";
    let config = load_config("", &[("TIDINGS_LOG", level)]).unwrap();
    assert_eq!(config.log.level, level);
}

#[test]
fn empty_config_equals_defaults() {
    assert_eq!(
        load_config("", &[("LANG", "C"), ("PATH", "")]).unwrap(),
        Config::default()
    );
}

#[test]
fn linked_server_authenticates_in_backend_mode_or_without_namespaces() {
    let linked = "[[namespaces]]\nname = '/'\nlinked = true\n";
    let backend = format!("{linked}[auth]\nmode = 'backend'");
    for (text, expected) in [
        ("", true),
        ("[auth]\nmode = 'session'", false),
        (linked, false),
        (&backend, true),
    ] {
        assert_eq!(
            load_config(text, &[])
                .unwrap()
                .is_auth_left_to_linked_server(),
            expected,
            "{text}"
        );
    }
}

#[test]
fn ipv4_mapped_proxies_are_read_as_ipv4() {
    for (written, read) in [
        ("::ffff:127.0.0.1", "127.0.0.1/32"),
        ("[::ffff:10.1.2.3]/104", "10.0.0.0/8"),
        ("::ffff:0:0/96", "0.0.0.0/0"),
        ("2001:db8::/96", "2001:db8::/96"),
    ] {
        let config = load_config(&format!("http.trusted_proxies = ['{written}']"), &[]).unwrap();
        assert_eq!(config.http.trusted_proxies[0].to_string(), read);
    }
}

#[test]
fn file_overrides_defaults() {
    let config = load_config(
        r#"
        [node]
        name = "n1"
        [listen]
        public = "[::]:9000"
        [http]
        origins = ["https://App.example:443"]
        trusted_proxies = ["10.1.2.3/8", "::1"]
        [auth]
        mode = "none"
        secrets = ["0123456789abcdef", "an older secret of ours"]
        [limits]
        events_per_minute_per_user = 0
        payload = "64KiB"
        outbox = 2000000
        [engine]
        transports = ["websocket"]
        ping_interval = "1m 30s"
        [log]
        format = "json"
        level = "warn,tidings::hub=trace"
        "#,
        &[],
    )
    .unwrap();
    assert_eq!(config.node.name, "n1");
    assert_eq!(config.listen.public, parse_address("[::]:9000"));
    assert_eq!(
        config.http.origins,
        [AllowedOrigin::Exact("https://app.example".into())]
    );
    assert_eq!(config.http.trusted_proxies[0].to_string(), "10.0.0.0/8");
    assert_eq!(config.http.trusted_proxies[1].to_string(), "::1/128");
    assert_eq!(config.auth.mode, AuthMode::None);
    assert_eq!(config.auth.secrets.len(), 2);
    assert_eq!(config.limits.events_per_minute_per_user, 0);
    assert_eq!(
        (config.limits.payload, config.limits.outbox),
        (65_536, 2_000_000)
    );
    assert!(!config.engine.transports.polling);
    assert_eq!(config.engine.ping_interval, Duration::from_secs(90));
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(config.limits.header, Config::default().limits.header);
}

#[test]
fn environment_overrides_file() {
    let config = load_config(
        "[listen]\npublic = \"127.0.0.1:9000\"\npath = \"/live/\"\n[limits]\nconnections = 5",
        &[
            ("TIDINGS_LISTEN__PUBLIC", "127.0.0.1:9001"),
            ("TIDINGS_LISTEN__INSECURE_PRIVATE", "true"),
            ("TIDINGS_LIMITS__CONNECTIONS", "7"),
            ("TIDINGS_LIMITS__PAYLOAD", "1000"),
            ("TIDINGS_ENGINE__TRANSPORTS", "polling, websocket"),
            ("TIDINGS_HTTP__ORIGINS", r#"["https://a.example"]"#),
            ("TIDINGS_NAMESPACES", "/,/admin"),
            ("TIDINGS_LOG", "debug"),
            ("TIDINGS_TLS__CERT", ""),
        ],
    )
    .unwrap();
    assert_eq!(config.listen.public, parse_address("127.0.0.1:9001"));
    assert_eq!(config.listen.path, "/live/");
    assert!(config.listen.insecure_private);
    assert_eq!(
        (config.limits.connections, config.limits.payload),
        (7, 1000)
    );
    assert_eq!(config.http.origins.len(), 1);
    assert_eq!(config.namespaces[1].name, "/admin");
    assert_eq!(config.log.level, "debug");
    assert_eq!(config.tls, None);
}

#[test]
fn hosting_env_vars_are_applied_and_kubernetes_vars_ignored() {
    let config = load_config(
        "[auth]\nsecrets = [\"0123456789abcdef\"]",
        &[
            ("PORT", "5000"),
            ("SESSION_SECRET", "fedcba9876543210"),
            ("TIDINGS_API_KEY", "a key of all scopes"),
            ("TIDINGS_PORT", "tcp://10.0.0.1:8080"),
            ("TIDINGS_PORT_8080_TCP_ADDR", "10.0.0.1"),
            ("TIDINGS_SERVICE_HOST", "10.0.0.1"),
            ("TIDINGS_URL", "\"http://tidings:8081\""),
        ],
    )
    .unwrap();
    assert_eq!(config.load_warnings, [""; 0]);
    assert_eq!(config.listen.public, parse_address("[::]:5000"));
    let secrets: Vec<_> = config.auth.secrets.iter().map(Secret::expose).collect();
    assert_eq!(secrets, ["0123456789abcdef", "fedcba9876543210"]);
    assert_eq!(
        config.auth.api_key,
        Some(Secret::new("a key of all scopes"))
    );

    let repeated = [("SESSION_SECRET", "0123456789abcdef"), ("PORT", "")];
    let config = load_config("[auth]\nsecrets = [\"0123456789abcdef\"]", &repeated).unwrap();
    assert_eq!(config.auth.secrets.len(), 1);
    assert_eq!(config.listen.public.port(), 8080);
}

#[test]
fn mongodb_uri_comes_from_config_environment_or_uri_file() {
    let uri = |config: &Config| {
        config
            .mongodb
            .uri
            .as_ref()
            .map(|uri| uri.expose().to_owned())
    };
    let [a, b] = ["mongodb://u:hunter2@a/app", "mongodb://b/app"];
    let in_file = format!("[mongodb]\nuri = \"{a}\"");
    assert_eq!(
        uri(&load_config(&in_file, &[]).unwrap()).as_deref(),
        Some(a)
    );
    let env = [("DATABASE_URL", b)];
    assert_eq!(
        uri(&load_config(&in_file, &env).unwrap()).as_deref(),
        Some(b)
    );
    let env = [("DATABASE_URL", b), ("TIDINGS_MONGODB__URI", a)];
    assert_eq!(uri(&load_config("", &env).unwrap()).as_deref(), Some(a));
    let env = [("DATABASE_URL", "postgres://db/app")];
    assert_eq!(uri(&load_config("", &env).unwrap()), None);

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("uri");
    let by_file = format!("[mongodb]\nuri_file = {path:?}");
    let assert_rejected = |expected: &str| {
        let found = config_error_messages(&by_file, &[]);
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        assert!(!found[0].contains("hunter2"), "{found:?}");
    };
    assert_rejected("cannot be read: No such file");
    std::fs::write(&path, "\n").unwrap();
    assert_rejected("is empty");
    std::fs::write(&path, "mongodb://u:hunter2@a:b/app").unwrap();
    assert_rejected("must contain a connection string");
    std::fs::write(&path, "mongodb://u:hunter2@a").unwrap();
    assert_rejected(
        "mongodb.database = \"\": required, because the connection string names no database",
    );
    std::fs::write(&path, format!("{a}\n")).unwrap();
    assert_eq!(
        uri(&load_config(&by_file, &[]).unwrap()).as_deref(),
        Some(a)
    );
    let both = config_error_messages(&by_file, &[("DATABASE_URL", b)]);
    assert!(both[0].contains("mongodb.uri is set too"), "{both:?}");
}

#[test]
fn configured_channels_replace_default_channels() {
    let config = load_config(
        r#"
        [channels.news]
        rooms = ["news", "news:{topic}", "desk:{user}:{topic}"]
        open = true
        [channels.prices]
        rooms = ["price:{item}"]
        open = true
        class = "conflated"
        params.item = { max = 8, case = "upper" }
        "#,
        &[],
    )
    .unwrap();
    assert_eq!(
        config.channels.keys().collect::<Vec<_>>(),
        ["news", "prices"]
    );
    let news = &config.channels["news"];
    assert_eq!(
        (news.class, news.interval),
        (DeliveryClass::Recoverable, Duration::ZERO)
    );
    let topic = crate::ParamRule {
        separators: ":".into(),
        ..Default::default()
    };
    assert_eq!(news.params["topic"], topic);
    let prices = &config.channels["prices"];
    assert_eq!(prices.interval, Duration::from_millis(250));
    assert_eq!(
        prices.params["item"].normalize_if_valid("ab.c@d"),
        Some("AB.C@D".into())
    );
    assert_eq!(prices.params["item"].normalize_if_valid("abcdefghi"), None);
    assert!(load_config("[channels]", &[]).unwrap().channels.is_empty());
}

#[test]
fn environment_overrides_single_channel_keys() {
    let config = load_config(
        "",
        &[
            ("TIDINGS_CHANNELS__WATCHLIST__INTERVAL", "1s"),
            ("TIDINGS_CHANNELS__WATCHLIST__PARAMS__SYMBOL__MAX", "5"),
            ("TIDINGS_CHANNELS__NEWS__ROOMS", "news,flash"),
        ],
    )
    .unwrap();
    let names: Vec<_> = config.channels.keys().map(String::as_str).collect();
    assert_eq!(names, ["news", "portfolio", "trades", "watchlist"]);
    let watchlist = &config.channels["watchlist"];
    assert_eq!(watchlist.interval, Duration::from_secs(1));
    assert_eq!(watchlist.params["symbol"].max_len, 5);
    assert!(watchlist.params["symbol"].converts_to_uppercase);

    let file =
        "[channels.Order-Book]\nrooms = [\"book:{Item}\"]\nopen = true\nclass = \"conflated\"";
    let env = [
        ("TIDINGS_CHANNELS__ORDER_BOOK__INTERVAL", "2s"),
        ("TIDINGS_CHANNELS__ORDER_BOOK__PARAMS__ITEM__MAX", "3"),
    ];
    let config = load_config(file, &env).unwrap();
    let book = &config.channels["Order-Book"];
    assert_eq!(
        (book.interval.as_secs(), book.params["Item"].max_len),
        (2, 3)
    );
}

/// Checks the error messages for invalid values. Each message starts with the setting as written,
/// so it doubles as the test input.
#[test]
fn reports_invalid_values() {
    for expected in [
        "listen.public = 8080: must be an IP address and a port, such as \"127.0.0.1:8081\" or \
         \"[::]:8080\"",
        "listen.path = \"/socket.io\": must be a path that starts and ends with /, such as \
         \"/socket.io/\", but is not / itself",
        "engine.ping_timeout = \"0s\": must be a duration above 0, such as \"25s\", \"250ms\" or \
         \"2m\"",
        "engine.transports = [\"websocket\", \"webtransport\"]: must be a non-empty list of \
         \"polling\" and \"websocket\" (\"webtransport\" is not a transport)",
        "engine.transports = []: must be a non-empty list of \"polling\" and \"websocket\"",
        "limits.connections = -1: must be a whole number, 0 for no limit",
        "limits.payload = \"0B\": must be a size above 0 such as \"1MB\" (1,000,000) or \"1MiB\" \
         (1,048,576), or bytes",
        "limits.outbox = \"10kB\": must be at least limits.payload = \"1MB\", or a single packet \
         could overflow it",
        "auth.mode = \"token\": must be \"auto\", \"session\", \"backend\" or \"none\"",
        "auth.cookie = \"my sid\": must be a cookie name of letters, digits and any of \
         !#$%&'*+-.^_`|~",
        "http.origins = [\"app.example\"]: must be a list of origins such as \
         [\"https://app.example\", \"null\", \"file://\"], or [\"*\"] for all (\"app.example\" is \
         not an origin)",
        "http.trusted_proxies = [\"10.0.0.0/33\"]: must be a list of addresses or networks such as \
         [\"10.0.0.0/8\", \"::1\"] (\"10.0.0.0/33\" is not an address)",
        "log.level = \"loud\": must be off, error, warn, info, debug or trace, or directives such \
         as \"info,tidings::shard=debug\"",
        "listen.private = \"0.0.0.0:8081\": API keys would be sent unencrypted; a non-loopback \
         address requires [tls], [acme] or listen.insecure_private = true",
        "listen.private = \"127.0.0.1:8080\": conflicts with listen.public = \"[::]:8080\"",
        "listen.quic = \"0.0.0.0:443\": WebTransport is always encrypted and requires [tls] or \
         [acme]",
        "listen.client_dir = \"/nowhere\": no such directory; set it to the dist directory of an \
         installed socket.io-client",
        "namespaces = []: must be one or more [[namespaces]] tables, each with name = \"/…\"",
    ] {
        let (setting, _) = expected.split_once(": ").unwrap();
        assert_eq!(config_error_messages(setting, &[]), [expected]);
    }
}

/// Checks that each invalid configuration file produces exactly the expected problem.
#[test]
fn reports_errors_in_file() {
    for (text, expected) in [
        (
            "[listen]\npubic = \"0.0.0.0:1\"",
            "listen.pubic: unknown; did you mean public? valid keys: public, private, redis, \
             pubsub, quic, path, sse_path, client_dir, insecure_private",
        ),
        (
            "[lisen]",
            "lisen: unknown; did you mean listen? valid keys: node, listen, tls, acme, http, \
             auth, limits, engine, recovery, drain, link, cluster, mongodb, session, admin_ui, \
             log, hooks, namespaces, channels",
        ),
        ("listen = 5", "listen: must be a table, written as [listen]"),
        (
            "[auth]\nsecrets = [\"0123456789abcdef\", \"too short\"]",
            "auth.secrets = ***: must be a list of secrets of 16 characters or more",
        ),
        (
            "[drain]\nspread = \"1m\"",
            "drain.spread = \"60s\": must not exceed drain.deadline = \"25s\", or the node would \
             exit before all clients are moved",
        ),
        (
            "[tls]\nkey = \"Cargo.toml\"",
            "tls.cert = \"\": must be the path of a PEM file when tls.key is set",
        ),
        (
            "[tls]\ncert = \"Cargo.toml\"\nkey = \"/nowhere/key.pem\"",
            "tls.key = \"/nowhere/key.pem\": cannot be read: No such file or directory (os \
             error 2)",
        ),
        (
            "[[namespaces]]\nname = \"admin\"",
            "namespaces.name = \"admin\": must be a name that starts with / and has no space, \
             comma or question mark",
        ),
        (
            "[[namespaces]]",
            "namespaces.name = \"\": must be a name that starts with / and has no space, comma \
             or question mark",
        ),
        (
            "[[namespaces]]\nname = \"/\"\n[[namespaces]]\nname = \"/\"",
            "namespaces.name = \"/\": is listed twice",
        ),
        (
            "[listen",
            "line 1 of the configuration file is not valid TOML: unclosed table, expected `]`",
        ),
        (
            "[auth]\n\nsecrets = \"my secret\n",
            "line 3 of the configuration file is not valid TOML: invalid basic string, expected \
             `\"`",
        ),
    ] {
        assert_eq!(config_error_messages(text, &[]), [expected], "{text}");
    }
}

#[test]
fn reports_invalid_channels() {
    for (text, expected) in [
        (
            "[channels.news]",
            "channels.news.rooms = []: a channel needs at least one room, such as [\"news\"]",
        ),
        (
            "[channels.\"a b\"]\nrooms = [\"news\"]",
            "channels.a b: a channel name must have 1 to 64 letters, digits, `_` or `-`",
        ),
        (
            "[channels.news]\nrooms = [\"news:{topic\"]",
            "channels.news.rooms = [\"news:{topic\"]: must be a list of room names with \
             variables, such as [\"quote:{symbol}\"] (\"news:{topic\" has an unmatched brace)",
        ),
        (
            "[channels.news]\nroom = \"news\"\nrooms = [\"news\"]",
            "channels.news.room: unknown; did you mean rooms? valid keys: rooms, class, interval, \
             per_event, window, max_entries, max_bytes, presence, presence_interval, presence_claims, \
             presence_state, require, guests, open, history, client_events, namespace, params, snapshot, stored",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\npresence_interval = \"1s\"",
            "channels.news.presence_interval = \"1s\": needs presence = true",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\nclass = \"fast\"",
            "channels.news.class = \"fast\": must be \"live\", \"conflated\" or \
             \"recoverable\"",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\nclass = \"recoverable\"\ninterval = \"1s\"",
            "channels.news.interval = \"1s\": only a channel of class \"conflated\" has an \
             interval; this one is \"recoverable\"",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\nclass = \"live\"\nmax_entries = 5",
            "channels.news.max_entries = 5: only a channel of class \"recoverable\" retains \
             events; this one is \"live\"",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\nclass = \"conflated\"\ninterval = \"0s\"",
            "channels.news.interval = \"0s\": must be a duration above 0, such as \"25s\", \
             \"250ms\" or \"2m\"",
        ),
        (
            "[channels.news]\nrooms = [\"news\"]\nnamespace = \"/news\"",
            "channels.news.namespace = \"/news\": is not listed in [[namespaces]]: /",
        ),
        (
            "[channels.news]\nrooms = [\"news:{topic}\"]\nopen = true\nparams.topik.max = 5",
            "channels.news.params.topik: no such variable in the channel's rooms: topic",
        ),
        (
            "[channels.news]\nrooms = [\"news:{user}\"]\nparams.user.max = 5",
            "channels.news.params.user: {user} is the session's user and cannot be supplied by \
             clients",
        ),
        (
            "[channels.news]\nrooms = [\"news:{topic}\"]\nopen = true\nparams.topic.chars = \"z-a\"",
            "channels.news.params.topic.chars = \"z-a\": must be ranges and single characters, \
             such as \"A-Z0-9._-\", or \"any text\" (\"z-a\" has the reversed range z-a)",
        ),
        (
            "[channels.a]\nrooms = [\"x:{i}\"]\nopen = true\n[channels.b]\nrooms = [\"x:{j}\"]\nopen = true\n\
             class = \"conflated\"",
            "channels.b.rooms = \"x:{j}\": overlaps a room of channels.a (\"x:{i}\", recoverable), but \
             a room can have only one class; this channel is conflated every 250ms",
        ),
        (
            "[channels.a]\nrooms = [\"{any}\"]\nopen = true",
            "channels.a.rooms = \"{any}\": overlaps \"user:{user}\", so any client could join \
             another user's private room; give one of them another prefix",
        ),
        (
            "[channels.a]\nrooms = [\"p:{user}\"]\n[channels.b]\nrooms = [\"p:{id}\"]\nopen = true",
            "channels.b.rooms = \"p:{id}\": overlaps \"p:{user}\", so any client could join \
             another user's private room; give one of them another prefix",
        ),
    ] {
        assert_eq!(config_error_messages(text, &[]), [expected], "{text}");
    }
}

#[test]
fn reports_invalid_environment_variables() {
    for (name, value, expected) in [
        (
            "TIDINGS_LISTEN_PUBLIC",
            "0.0.0.0:1",
            "TIDINGS_LISTEN_PUBLIC: unknown; did you mean TIDINGS_LISTEN__PUBLIC? settings \
             are named TIDINGS_SECTION__KEY",
        ),
        (
            "TIDINGS_LISTEN__PUBIC",
            "0.0.0.0:1",
            "listen.pubic (from TIDINGS_LISTEN__PUBIC): unknown; did you mean public? valid keys: \
             public, private, redis, pubsub, quic, path, sse_path, client_dir, insecure_private",
        ),
        (
            "TIDINGS_FROBNICATE",
            "1",
            "TIDINGS_FROBNICATE: unknown; settings are named TIDINGS_SECTION__KEY",
        ),
        (
            "TIDINGS_PORT",
            "8080",
            "TIDINGS_PORT: unknown; settings are named TIDINGS_SECTION__KEY",
        ),
        (
            "TIDINGS_LIMITS__CONNECTIONS",
            "many",
            "limits.connections = \"many\" (from TIDINGS_LIMITS__CONNECTIONS): must be a \
             whole number, 0 for no limit",
        ),
        (
            "PORT",
            "80808",
            "listen.public = \"80808\" (from PORT): must be a port number from 0 to 65535",
        ),
        (
            "SESSION_SECRET",
            "hunter2",
            "auth.secrets = *** (from SESSION_SECRET): must be a secret of 16 characters or \
             more",
        ),
        (
            "TIDINGS_API_KEY",
            "hunter2",
            "auth.api_key = *** (from TIDINGS_API_KEY): must be a secret of 16 characters or \
             more, or \"\" for none",
        ),
        (
            "TIDINGS_NAMESPACES",
            "admin",
            "namespaces.name = \"admin\" (from TIDINGS_NAMESPACES): must be a name that \
             starts with / and has no space, comma or question mark",
        ),
    ] {
        assert_eq!(
            config_error_messages("", &[(name, value)]),
            [expected],
            "{name}"
        );
    }
}

#[test]
fn reports_all_problems_at_once() {
    let found = config_error_messages(
        "[nodes]\n[listen]\npublic = 1\nprivate = \"0.0.0.0:8080\"\n[limits]\nheader = 1",
        &[("TIDINGS_AUTH__MODE", "open")],
    );
    let keys: Vec<_> = found
        .iter()
        .filter_map(|line| line.split([' ', ':']).next())
        .collect();
    // `listen.public` falls back to its default, whose collision with `listen.private` is not
    // reported.
    assert_eq!(
        keys,
        [
            "limits.header",
            "listen.public",
            "nodes",
            "auth.mode",
            "listen.private"
        ],
        "{found:#?}"
    );
}

#[test]
fn missing_file_error_includes_path() {
    let error = Config::load(Some(Path::new("/nowhere/tidings.toml")), []).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot read the configuration file /nowhere/tidings.toml: No such file or directory \
         (os error 2)"
    );
    let named = [("TIDINGS_CONFIG".to_owned(), "/nowhere/else.toml".to_owned())];
    let error = Config::load(None, named).unwrap_err();
    assert!(error.to_string().contains("/nowhere/else.toml"), "{error}");
}

/// Values of every TOML type, each invalid for most keys.
const EDGE_CASE_VALUES: [&str; 12] = [
    "\"\"",
    "\"-1\"",
    "\"a b\\u0000\"",
    "-9223372036854775808",
    "9223372036854775807",
    "1.5",
    "nan",
    "true",
    "2026-01-01T00:00:00Z",
    "[1, \"a\"]",
    "[[]]",
    "{ a = 1 }",
];

#[test]
fn wrong_value_type_error_names_the_key() {
    for section in &crate::keys::SECTIONS {
        for (key, value) in section
            .keys
            .iter()
            .flat_map(|key| EDGE_CASE_VALUES.map(|v| (key, v)))
        {
            let path = format!("{}.{}", section.name, key.name);
            for problem in config_error_messages(&format!("{path} = {value}"), &[]) {
                let named = problem.contains(&path) && !problem.contains("not valid TOML");
                assert!(named, "{path} = {value}: {problem}");
            }
            let variable = format!("TIDINGS_{}__{}", section.name, key.name).to_uppercase();
            let env = [(variable.as_str(), value)];
            assert!(
                config_error_messages("", &env)
                    .iter()
                    .all(|problem| !problem.contains("unknown"))
            );
        }
    }
}

#[test]
fn errors_never_include_secrets() {
    let secret = "hunter2hunter2";
    for text in [
        format!("[auth]\nsecrets = \"{secret}\""),
        format!("[auth]\nsecrets = [\"{secret}\"]"),
        format!("[auth]\nsecrets = [[\"{secret}\"]]"),
        format!("[auth]\nsecrets = {{ a = \"{secret}\" }}"),
        format!("[auth]\nsecrets = {secret}"),
        format!("[auth]\nsecrets = [\"{secret}"),
        format!("[auth]\nsecrets = [\"{secret}\" \"{secret}\"]"),
        format!("[auth]\napi_key = \"{secret}\"\napi_key = \"{secret}\""),
        format!("[auth]\napi_key = \"{secret}\\q\""),
        format!("[auth]\napi_key = \"{secret}\""),
        format!("[mongodb]\nuri = \"mongodb:/user:{secret}@localhost/app\""),
        format!("[mongodb]\nuri = \"mongodb://user:{secret}@localhost\""),
        format!("[mongodb]\nuri = [\"mongodb://user:{secret}@localhost/app\"]"),
    ] {
        let found = config_error_messages(&text, &[]);
        assert_eq!(found.len(), 1, "{text}: {found:?}");
        assert!(!found[0].contains("hunter2"), "{text}: {found:?}");
    }
}

#[test]
fn credentials_override_file_but_not_environment() {
    let dir = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    put("auth.api_key", "a key of 16 characters\n");
    put(
        "auth.secrets",
        "the first, with a comma\n\nthe second, as old\n",
    );
    put("somebody.elses", "secret");
    put("mongodb.uri", "mongodb://u:p@db/app\n");
    put("session.secret", "of the application\n");
    let key = tidings_cluster::ClusterKey::generate().unwrap();
    put("cluster.key", &key);
    let file = "[auth]\napi_key = \"one that the file has\"\n
                [cluster]\nadvertise = \"10.0.0.1:7946\"\n[node]\nname = \"n\"";
    let dir_name = dir.path().to_str().unwrap();
    let directory = ("CREDENTIALS_DIRECTORY", dir_name);
    let config = load_config(file, &[directory]).unwrap();
    let key = Some(Secret::new("a key of 16 characters"));
    assert_eq!(config.auth.api_key, key);
    let secrets = ["the first, with a comma", "the second, as old"].map(Secret::new);
    assert_eq!(config.auth.secrets, secrets);
    let key_file = crate::ClusterKeySource::File(dir.path().join("cluster.key"));
    assert_eq!(config.cluster.key, Some(key_file));
    let uri = Some(Secret::new("mongodb://u:p@db/app"));
    assert_eq!(config.mongodb.uri, uri);
    let secret = Some(Secret::new("of the application"));
    assert_eq!(config.session.secret, secret);
    let config = load_config(
        file,
        &[directory, ("TIDINGS_API_KEY", "one that comes before all")],
    );
    let key = config.unwrap().auth.api_key;
    assert_eq!(key, Some(Secret::new("one that comes before all")));
}

#[test]
fn invalid_credential_is_reported_without_its_value() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("auth.api_key"), "short").unwrap();
    let dir = dir.path().to_str().unwrap();
    let errors = config_error_messages("", &[("CREDENTIALS_DIRECTORY", dir)]).join("\n");
    assert!(
        errors.contains("auth.api_key = *** (from the credential auth.api_key)"),
        "{errors}"
    );
}

#[test]
fn admin_ui_requires_password_hash_and_own_namespace() {
    let hash = "password_hash = '$argon2id$v=19$m=19456,t=2,p=1$dGlkaW5ncy1ub2JvZHkhIQ\
                $AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8'";
    let admin_ui = |more: &str| format!("[admin_ui]\nenabled = true\n{more}");
    assert_eq!(config_error_messages(&admin_ui(hash), &[]), [""; 0]);
    for (text, key) in [
        (admin_ui(""), "admin_ui.password_hash"),
        (
            admin_ui("password_hash = '$2b$10$heqvAkYMez'"),
            "admin_ui.password_hash",
        ),
        (
            admin_ui(&format!("{hash}\nnamespace = '/'")),
            "admin_ui.namespace",
        ),
    ] {
        let errors = config_error_messages(&text, &[]);
        assert!(errors.iter().all(|it| it.starts_with(key)), "{errors:?}");
        assert!(
            !errors.is_empty() && !errors[0].contains("heqvAk"),
            "{errors:?}"
        );
    }
}

#[test]
fn incomplete_or_conflicting_acme_settings_are_rejected() {
    let valid = "[acme]\ndomains = ['Live.example.com', 'b.example']\ncontact = ['ops@example.com']
                 terms_agreed = true\n[listen]\nprivate = '10.0.0.1:8081'";
    let config = load_config(valid, &[]).unwrap();
    assert_eq!(config.acme.domains, ["live.example.com", "b.example"]);
    assert!(config.public_listener_uses_tls() && config.private_listener_uses_tls());
    let by_environment = [("TIDINGS_ACME__DOMAINS", "a.example,b.example")];
    let text = "[acme]\nterms_agreed = true";
    let config = load_config(text, &by_environment).unwrap();
    assert_eq!(config.acme.domains, ["a.example", "b.example"]);

    for (text, expected) in [
        (
            "[acme]\ndomains = ['a.example']",
            "acme.terms_agreed = false: must be true: \
             https://acme-v02.api.letsencrypt.org/directory issues certificates only if you accept \
             its terms of service",
        ),
        (
            "[acme]\ndomains = ['*.a.example']\nterms_agreed = true",
            "acme.domains = [\"*.a.example\"]: must be a list of host names such as \
             [\"live.example.com\"], without wildcards (\"*.a.example\" is not a host name)",
        ),
        (
            "[acme]\ndirectory = 'http://ca'",
            "acme.directory = \"http://ca\": must be a URL that begins with https://",
        ),
        (
            "[acme]\ncontact = ['a@b.example', 'nobody']",
            "acme.contact = [\"a@b.example\", \"nobody\"]: must be a list of email addresses such \
             as [\"ops@example.com\"] (\"nobody\" is not an email address)",
        ),
        (
            "[acme]\ndomains = ['a.example']\nterms_agreed = true\nca = '/no/such'",
            "acme.ca = \"/no/such\": cannot read the file: No such file or directory (os error 2)",
        ),
    ] {
        assert_eq!(config_error_messages(text, &[]), [expected], "{text}");
    }
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let both = format!(
        "[tls]\ncert = {file:?}\nkey = {file:?}\n[acme]\ndomains = ['a.example']\nterms_agreed = true"
    );
    let expected =
        "acme.domains = [\"a.example\"]: cannot be combined with [tls]; configure only one of them";
    assert_eq!(config_error_messages(&both, &[]), [expected]);
}

/// Checks that every base64 variant of the external account binding (EAB) key is accepted. RFC 8555
/// (section 7.3.4) does not specify how a CA encodes the key. Some use padding or the standard
/// alphabet, and copying may add whitespace.
#[test]
fn acme_eab_key_accepts_any_base64_variant() {
    let bound = |key: &str| {
        format!(
            "[acme]\ndomains = ['a.example']\nterms_agreed = true\neab_kid = 'k'\n\
             eab_hmac_key = {key:?}"
        )
    };
    let expected_key: Vec<u8> = (0..19).map(|byte| 255 - byte).collect();
    for key in [
        "__79_Pv6-fj39vX08_Lx8O_u7Q",
        "__79_Pv6-fj39vX08_Lx8O_u7Q==",
        "//79/Pv6+fj39vX08/Lx8O/u7Q==",
        " //79/Pv6+fj39vX08/Lx8O/u7Q\n",
        // The last character has non-zero trailing bits.
        "__79_Pv6-fj39vX08_Lx8O_u7R",
    ] {
        let config = load_config(&bound(key), &[]).unwrap();
        assert_eq!(
            config.acme.decode_hmac_key(),
            Some(expected_key.clone()),
            "{key:?}"
        );
    }
    for key in ["no base64 at all: *", "================"] {
        let errors = config_error_messages(&bound(key), &[]);
        assert!(
            errors[0].contains("must be set together, and the key must be base64"),
            "{errors:?}"
        );
    }
}

/// Checks the handling of stray text in environment values: `docker run --env-file` keeps quotes,
/// systemd keeps a trailing comment, `source` keeps the `\r` of a Windows file, and a secret
/// created with `echo` keeps its newline.
#[test]
fn stray_syntax_in_env_value_triggers_warning() {
    let key = "0123456789abcdef";
    let read = |name: &str, value: &str| {
        let config = load_config("", &[(name, value)]).unwrap();
        assert_eq!(
            config.load_warnings.len(),
            1,
            "{name}={value:?}: {:?}",
            config.load_warnings
        );
        assert!(
            config.load_warnings[0].starts_with(name) && !config.load_warnings[0].contains(key)
        );
        assert_eq!(config.warnings()[0], config.load_warnings[0]);
        config
    };
    let secrets = |config: Config| {
        let secrets = config.auth.secrets.iter();
        secrets.map(|it| it.expose().to_owned()).collect::<Vec<_>>()
    };
    let api_key = |config: Config| config.auth.api_key.map(|it| it.expose().to_owned());

    let uri = "mongodb://127.0.0.1:9/app";
    let config = read("DATABASE_URL", &format!("\"{uri}\""));
    assert_eq!(config.mongodb.uri, Some(Secret::new(uri)));
    let config = read("TIDINGS_RECOVERY__WINDOW", "'5m'\r");
    assert_eq!(config.recovery.window, Duration::from_secs(300));
    for value in [format!("{key}\r"), format!("{key}\n")] {
        assert_eq!(
            api_key(read("TIDINGS_API_KEY", &value)).as_deref(),
            Some(key)
        );
    }
    // Backends may send the literal value, so it is not stripped.
    for value in [format!("\"{key}\""), format!("{key} # the shop's")] {
        assert_eq!(api_key(read("TIDINGS_API_KEY", &value)), Some(value));
    }
    // The application may sign with either the raw or the stripped value.
    for value in [format!("\"{key}\""), format!("{key}\r")] {
        let read = secrets(read("SESSION_SECRET", &value));
        assert_eq!(read, [value, key.to_owned()]);
    }
    assert_eq!(
        load_config(
            "",
            &[("PGPASSWORD", "\"x\""), ("DATABASE_URL", "'postgres://a'")]
        )
        .unwrap()
        .load_warnings,
        [""; 0]
    );
}

#[test]
fn invisible_characters_are_reported() {
    let marked = load_config("", &[("\u{feff}TIDINGS_API_KEY", "0123456789abcdef")]).unwrap();
    assert!(marked.auth.api_key.is_some());
    assert!(
        marked.load_warnings[0].contains("byte-order mark"),
        "{:?}",
        marked.load_warnings
    );
    let spaced = config_error_messages("[log]\n\u{a0}level = \"info\"", &[]);
    assert!(
        spaced[0].contains("line 2") && spaced[0].contains("U+00A0"),
        "{spaced:?}"
    );
    let named = config_error_messages("[node]\nname = \"Büro\"", &[]);
    assert!(named[0].contains("'ü'"), "{named:?}");
}

#[test]
fn duration_in_months_triggers_warning() {
    for (text, remarks) in [("1M", 1), ("1m", 0), ("30d", 0)] {
        let config = load_config(&format!("[recovery]\nwindow = {text:?}"), &[]).unwrap();
        assert_eq!(
            config.load_warnings.len(),
            remarks,
            "{text}: {:?}",
            config.load_warnings
        );
    }
}

#[test]
fn env_vars_override_mongodb_settings_of_default_channels() {
    let uri = ("TIDINGS_MONGODB__URI", "mongodb://db/app");
    let join = ("TIDINGS_MONGODB__JOIN_WATCHLISTS", "true");
    let limit = ("TIDINGS_CHANNELS__TRADES__SNAPSHOT__LIMIT", "7");
    let field = ("TIDINGS_CHANNELS__WATCHLIST__STORED__FIELD", "tickers");
    let plain = load_config("", &[uri, join]).unwrap();
    let changed = load_config("", &[uri, join, limit, field]).unwrap();
    let mut expected = plain.channels.clone();
    let trades = expected.get_mut("trades").unwrap();
    trades.snapshot.as_mut().unwrap().limit = 7;
    let watchlist = expected.get_mut("watchlist").unwrap();
    watchlist.stored.as_mut().unwrap().field = "tickers".to_owned();
    assert!(watchlist.stored.as_ref().unwrap().at_connect);
    assert_eq!(changed.channels, expected);
}

#[test]
fn public_listen_env_var_takes_precedence_over_port_env_var() {
    let public = |env: &[(&str, &str)]| load_config("", env).unwrap().listen.public;
    let ours = ("TIDINGS_LISTEN__PUBLIC", "127.0.0.1:9000");
    assert_eq!(public(&[("PORT", "3000")]), parse_address("[::]:3000"));
    assert_eq!(
        public(&[("PORT", "3000"), ours]),
        parse_address("127.0.0.1:9000")
    );
}

#[test]
fn user_data_dir_follows_xdg_spec() {
    let dir = |env: &[(&str, &str)]| {
        let env = env
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        user_data_dir(&env.collect()).map(|it| it.display().to_string())
    };
    let (home, data) = (("HOME", "/home/ann"), ("XDG_DATA_HOME", "/data"));
    assert_eq!(dir(&[home]).unwrap(), "/home/ann/.local/share/tidings");
    assert_eq!(dir(&[home, data]).unwrap(), "/data/tidings");
    let relative = ("XDG_DATA_HOME", "data");
    assert_eq!(dir(&[home, relative]), dir(&[home]));
    assert_eq!(dir(&[relative]), None);
}

#[test]
fn existing_user_data_dir_takes_precedence() {
    let dir = tempfile::tempdir().unwrap();
    let (own, service) = (dir.path().join("own"), dir.path().join("service"));
    let chosen = || choose_user_or_system_data_dir(own.clone(), service.clone());
    assert_eq!(chosen(), own);
    std::fs::create_dir(&service).unwrap();
    assert_eq!(chosen(), service);
    std::fs::create_dir(&own).unwrap();
    assert_eq!(chosen(), own);
}

#[test]
fn data_dir_lookup_tolerates_invalid_but_readable_config() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tidings.toml");
    let by = |name: &str, path: &Path| (name.to_owned(), path.display().to_string());
    assert_eq!(find_data_dir(Some(&file), []), None);
    assert_eq!(find_data_dir(None, [by(CONFIG_FILE_VAR, &file)]), None);
    let dir_var = by("TIDINGS_NODE__DATA_DIR", Path::new("/data"));
    assert_eq!(
        find_data_dir(Some(&file), [dir_var]).unwrap(),
        Path::new("/data")
    );
    let default_dir = find_data_dir(None, []);
    for (text, expected) in [
        ("node.data_dir = '/its'\nlisten = 1", Some("/its".into())),
        ("listen = 1", default_dir.clone()),
        // Invalid TOML, as in a file that is being edited.
        ("listen = ", default_dir.clone()),
        (" # node.data_dir = '/its'\nlisten = ", default_dir),
        ("node.data_dir = '/its'\nlisten = ", Some("/its".into())),
        ("[node]\ndata_dir = '/its'\nlisten = ", Some("/its".into())),
        ("node.data_dir = '/its", None),
    ] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(find_data_dir(Some(&file), []), expected, "{text}");
    }
}

const CLUSTER_SECRET: &str = "q7Lm2Xc9Vb4Nz8Kd1Rf6Tg3Yh5Uj0PwA";

#[test]
fn cluster_key_can_be_given_inline() {
    let pem = tidings_cluster::ClusterKey::generate().unwrap();
    let padded = format!("/{CLUSTER_SECRET}+a=");
    let escaped = format!("\"{}\"", pem.replace('\n', "\\n"));
    for key in [&pem, &escaped, CLUSTER_SECRET, &padded] {
        let env = [("TIDINGS_CLUSTER__KEY", key), ("TIDINGS_NODE__NAME", "a")];
        let config = load_config("", &env).unwrap();
        let output = format!("{config:?} {}", crate::summarize_config(&config));
        assert!(!output.contains(&key[key.len() / 2..][..8]), "{output}");
        assert_eq!(config.cluster.advertised_address(), None);
    }
}

#[test]
fn missing_cluster_key_file_is_an_error() {
    for path in ["/usr/secrets/tidings/production/clusterkey", "cluster.key"] {
        let found = config_error_messages("", &[("TIDINGS_CLUSTER__KEY", path)]).join("\n");
        assert!(
            found.contains(&format!("{path}\": cannot be read")),
            "{found}"
        );
    }
}

#[test]
fn malformed_or_misplaced_secret_is_redacted() {
    let pem = tidings_cluster::ClusterKey::generate().unwrap();
    let line = pem.lines().nth(2).unwrap();
    let mut cases = vec![
        ("TIDINGS_CLUSTER__KEY", pem[..180].to_owned(), line),
        ("TIDINGS_CLUSTER__KEY", pem[30..].to_owned(), line),
        (
            "TIDINGS_CLUSTER__KEY",
            format!("/{CLUSTER_SECRET}"),
            CLUSTER_SECRET,
        ),
        (
            "TIDINGS_CLUSTER__KEY",
            CLUSTER_SECRET[..20].to_owned(),
            CLUSTER_SECRET,
        ),
        ("TIDINGS_CLUSTER__SEEDS", pem.clone(), line),
    ];
    for name in [
        "TIDINGS_TLS__KEY",
        "TIDINGS_SESSION__SECRET_FILE",
        "TIDINGS_MONGODB__URI_FILE",
        "TIDINGS_ADMIN_UI__PASSWORD_HASH_FILE",
    ] {
        cases.push((name, pem.clone(), line));
        cases.push((name, CLUSTER_SECRET.to_owned(), CLUSTER_SECRET));
        cases.push((
            name,
            format!("mongodb://u:{CLUSTER_SECRET}@h/a.key"),
            CLUSTER_SECRET,
        ));
    }
    for (name, value, secret) in cases {
        let found = config_error_messages("", &[(name, &value)]).join("\n");
        assert!(
            !found.is_empty() && !found.contains(&secret[..12]),
            "{name}: {found}"
        );
    }
}

#[test]
fn environment_list_may_start_with_ipv6_address() {
    let env = [
        ("TIDINGS_NODE__NAME", "a"),
        ("TIDINGS_CLUSTER__KEY", CLUSTER_SECRET),
        ("TIDINGS_CLUSTER__SEEDS", "[::1]:7946, [fd00::2],gw"),
        ("TIDINGS_HTTP__TRUSTED_PROXIES", "[fd00::]/8,[::1]"),
    ];
    let config = load_config("", &env).unwrap();
    assert_eq!(config.cluster.seeds, ["[::1]:7946", "[fd00::2]", "gw"]);
    assert_eq!(config.http.trusted_proxies.len(), 2);
}

#[test]
fn advertised_address_inherits_listen_port_and_must_match_ip_version() {
    let with = |listen, advertise| {
        [
            ("TIDINGS_NODE__NAME", "a"),
            ("TIDINGS_CLUSTER__KEY", CLUSTER_SECRET),
            ("TIDINGS_CLUSTER__LISTEN", listen),
            ("TIDINGS_CLUSTER__ADVERTISE", advertise),
        ]
    };
    for (advertise, expected) in [
        ("10.0.0.1", Some("10.0.0.1:7946")),
        ("fd00::5:12", Some("[fd00::5:12]:7946")),
        ("fd00::5:7946", Some("[fd00::5]:7946")),
        ("gw-1.internal", None),
    ] {
        let config = load_config("", &with("0.0.0.0:7946", advertise)).unwrap();
        assert_eq!(
            config.cluster.advertised_address(),
            expected.map(parse_address)
        );
    }
    let found = config_error_messages("", &with("10.0.0.1:7946", "fd00::5"));
    assert!(found[0].contains("address family"), "{found:?}");
}

#[test]
fn shell_syntax_is_rejected_or_warned_about() {
    for (text, advice) in [
        (
            "auth.api_key = '${GATEWAY_API_KEY}'",
            "set TIDINGS_AUTH__API_KEY",
        ),
        (
            "auth.secrets = ['$(cat /run/secrets/cookie)']",
            "not expanded",
        ),
        ("node.data_dir = '~/tidings'", "absolute path"),
        ("cluster.key = '~/cluster.key'", "absolute path"),
        ("mongodb.uri_file = '$HOME/uri'", "absolute path"),
    ] {
        let found = config_error_messages(text, &[]);
        assert!(found[0].contains(advice), "{found:?}");
    }
    let remarks = load_config("node.name = '${HOSTNAME}'", &[])
        .unwrap()
        .load_warnings;
    assert!(remarks[0].contains("set TIDINGS_NODE__NAME"), "{remarks:?}");
}

#[test]
fn secret_file_is_stripped_of_bom_and_newline() {
    const SECRET: &str = "what both sides know";
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    for name in ["auth.api_key", "auth.secrets", "hook"] {
        write(name, &format!("\u{feff}{SECRET}\r\n"));
    }
    let directory = dir.path().to_str().unwrap();
    let hook =
        format!("[[hooks]]\nurl = 'http://app/'\nevents = ['e']\nsecret_file = '{directory}/hook'");
    let config = load_config(&hook, &[("CREDENTIALS_DIRECTORY", directory)]).unwrap();
    let secret = Some(Secret::new(SECRET));
    assert_eq!(
        (&config.auth.api_key, &config.hooks[0].secret),
        (&secret, &secret)
    );
    assert_eq!(config.auth.secrets, [Secret::new(SECRET)]);
    let marks = config
        .load_warnings
        .iter()
        .filter(|it| it.contains("byte-order mark"));
    assert_eq!((marks.count(), config.load_warnings.len()), (3, 3));

    write("hook", &format!("\"{SECRET}\"\n"));
    assert!(load_config(&hook, &[]).unwrap().load_warnings[0].contains("quotes"));
    write("auth.api_key", "\n");
    let remarks = load_config("", &[("CREDENTIALS_DIRECTORY", directory)])
        .unwrap()
        .load_warnings;
    assert!(remarks[0].contains("credential is empty"), "{remarks:?}");
}
