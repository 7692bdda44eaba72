//! PURE: decides which configuration changes apply at runtime and which need a restart.
//!
//! Certificates, origins, secrets and most limits are reloadable. Channels are too, unless the
//! guarantees of an existing room would change; a deleted one is then closed until the restart.
//! MongoDB settings are not, because cached sessions and open change streams depend on the
//! connection.

mod dependencies;

use super::keys::SECTIONS;
use super::problem::ProblemCollector;
use super::{Channel, Config, ConfigError, DeliveryClass, check};

/// Result of comparing a running configuration with a newly loaded one.
#[derive(Debug)]
pub struct ReloadPlan {
    /// The validated configuration to use after the reload.
    pub config: Config,
    /// Changed settings that take effect, as `section.key` or `channels.NAME`.
    pub applied_settings: Vec<String>,
    /// Changed settings that keep their old value until a restart.
    pub settings_needing_restart: Vec<String>,
}

impl ReloadPlan {
    /// Plans the reload from `running` to `requested`.
    ///
    /// Fails if the reloadable changes conflict with the settings that stay as they are.
    pub fn between(running: &Config, requested: &Config) -> Result<Self, ConfigError> {
        let mut config = running.clone();
        let keys = SECTIONS.iter().flat_map(|section| section.keys);
        for reload in keys.filter_map(|key| key.reload) {
            reload(&mut config, requested);
        }
        // TLS cannot be turned on or off at runtime; only the certificate can change.
        if running.tls.is_some() && requested.tls.is_some() {
            config.tls.clone_from(&requested.tls);
            config
                .file_digests
                .copy_certificate_from(&requested.file_digests);
        }
        for name in dependencies::applicable_channel_changes(running, requested) {
            let Some(mut new) = requested.channels.get(&name).cloned() else {
                config.channels.remove(&name);
                continue;
            };
            if running.mongodb.uri.is_none() {
                // There is no MongoDB connection until the restart.
                new.snapshot = None;
                new.stored = None;
            }
            // The hook that replaces this setting starts only with the restart.
            new.open |= check::needs_open(running, &name, &new);
            config.channels.insert(name, new);
        }
        for (name, channel) in &mut config.channels {
            if dependencies::is_deleted_with_its_rooms(running, requested, name) {
                channel.close();
            }
        }
        if dependencies::must_origins_wait(running, &config, requested) {
            config.http.origins.clone_from(&running.http.origins);
        }
        let mut problems = ProblemCollector::default();
        check::check_setting_conflicts(&config, &mut problems);
        problems.into_result()?;
        Ok(Self {
            applied_settings: changed_settings(running, &config),
            settings_needing_restart: changed_settings(&config, requested),
            config,
        })
    }

    /// Returns the channels that this reload adds and that are conflated, recoverable or have
    /// presence.
    ///
    /// The reload must be rejected if a room of such a channel already has members, because the
    /// room's guarantees would change.
    pub fn added_stateful_channels<'a>(
        &'a self,
        running: &Config,
    ) -> impl Iterator<Item = (&'a str, &'a Channel)> {
        let is_new = |name: &str| !running.channels.contains_key(name);
        let new: Vec<_> = self
            .config
            .channels
            .iter()
            .filter(|(name, channel)| {
                is_new(name) && (channel.class != DeliveryClass::Live || channel.presence)
            })
            .map(|(name, channel)| (name.as_str(), channel))
            .collect();
        new.into_iter()
    }
}

/// Returns whether existing rooms keep their guarantees when a channel changes from `old` to `new`.
fn is_channel_change_reloadable(old: Option<&Channel>, new: Option<&Channel>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => Channel::KEYS
            .iter()
            .all(|key| key.reload.is_some() || !(key.values_differ)(old, new)),
        // Rooms without a channel are live and have no presence.
        (Some(old), None) => old.class == DeliveryClass::Live && !old.presence,
        (None, _) => true,
    }
}

fn changed_channels(one: &Config, other: &Config) -> Vec<String> {
    let names = one.channels.keys().chain(other.channels.keys());
    let mut names: Vec<_> = names
        .filter(|name| one.channels.get(*name) != other.channels.get(*name))
        .cloned()
        .collect();
    names.sort();
    names.dedup();
    names
}

/// Returns the names of the settings that differ between two configurations.
fn changed_settings(one: &Config, other: &Config) -> Vec<String> {
    let mut names = Vec::new();
    for section in &SECTIONS {
        for key in section.keys {
            if (key.values_differ)(one, other) {
                names.push(format!("{}.{}", section.name, key.name));
            }
        }
    }
    if one.mongodb.streams != other.mongodb.streams {
        names.push("mongodb.streams".to_owned());
    }
    if one.auth.jwt != other.auth.jwt {
        names.push("auth.jwt".to_owned());
    }
    if one.auth.forward != other.auth.forward {
        names.push("auth.forward".to_owned());
    }
    if one.hooks != other.hooks {
        names.push("hooks".to_owned());
    }
    for setting in one.file_digests.replaced_files(&other.file_digests) {
        if !names.iter().any(|it| it == setting) {
            names.push(setting.to_owned());
        }
    }
    let named = |config: &Config| {
        config
            .has_explicit_namespaces
            .then(|| config.namespaces.clone())
    };
    if named(one) != named(other) {
        names.push("namespaces".to_owned());
    }
    let channels = changed_channels(one, other).into_iter();
    names.extend(channels.map(|name| format!("channels.{name}")));
    names
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use super::*;

    /// Reloadable settings other than channels.
    const RELOADABLE_SETTINGS: [(&str, &[&str]); 4] = [
        ("tls", &["cert", "key"]),
        (
            "http",
            &[
                "origins",
                "trusted_proxies",
                "client_ip_header",
                "proxy_protocol",
            ],
        ),
        ("auth", &["secrets", "api_key"]),
        (
            "limits",
            &[
                "events_per_minute_per_user",
                "client_events_per_minute_per_user",
                "client_event_payload",
                "connections_per_minute_per_ip",
                "connections_per_minute_per_user",
                "subscriptions_per_user",
                "connections",
                "logins_per_minute_per_ip",
                "logins_per_minute_per_user",
                "abuse_windows",
            ],
        ),
    ];

    fn parse_config(text: &str) -> Config {
        Config::from_toml_and_env(text, &BTreeMap::new()).unwrap()
    }

    fn plan_reload(old: &str, new: &str) -> (Vec<String>, Vec<String>) {
        let change = ReloadPlan::between(&parse_config(old), &parse_config(new)).unwrap();
        (change.applied_settings, change.settings_needing_restart)
    }

    #[test]
    fn reload_applies_reloadable_settings_and_lists_those_needing_restart() {
        let requested = "
            [node]\nname = 'other'
            [http]\norigins = ['https://a.example']\ntrusted_proxies = ['10.0.0.1']
            client_ip_header = 'X-Real-IP'
proxy_protocol = true
            [auth]\nsecrets = ['0123456789abcdef']\napi_key = 'fedcba9876543210'\nsession_ttl = '1h'
            [limits]\nevents_per_minute_per_user = 1\nconnections_per_minute_per_ip = 1
            connections_per_minute_per_user = 1
            client_events_per_minute_per_user = 1\nclient_event_payload = 1000
            subscriptions_per_user = 1\nconnections = 1\nlogins_per_minute_per_ip = 1
            logins_per_minute_per_user = 1\nabuse_windows = 1\npayload = 1000
            [log]\nlevel = 'debug'
            [[namespaces]]\nname = '/'\n[[namespaces]]\nname = '/more'";
        let (applied, restart) = plan_reload("[node]\nname = 'one'", requested);
        let reloadable = RELOADABLE_SETTINGS
            .iter()
            .filter(|(section, _)| *section != "tls");
        let reloadable = reloadable
            .flat_map(|(section, keys)| keys.iter().map(move |key| format!("{section}.{key}")));
        assert_eq!(applied, reloadable.collect::<Vec<_>>());
        let others = [
            "node.name",
            "auth.session_ttl",
            "limits.payload",
            "log.level",
            "namespaces",
        ];
        assert_eq!(restart, others);
    }

    #[test]
    fn certificate_reloads_but_toggling_tls_needs_restart() {
        let file = |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
        let of = |cert: &str| {
            let (cert, key) = (file(cert), file("Cargo.toml"));
            format!("[tls]\ncert = {cert:?}\nkey = {key:?}\n[node]\nname = 'n'")
        };
        let (one, other) = (of("Cargo.toml"), of("src/lib.rs"));
        let none = "[node]\nname = 'n'";
        let keys = |keys: &[&str]| keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>();
        assert_eq!(plan_reload(&one, &other), (keys(&["tls.cert"]), vec![]));
        assert_eq!(
            plan_reload(none, &one),
            (vec![], keys(&["tls.cert", "tls.key"]))
        );
        assert_eq!(
            plan_reload(&one, none),
            (vec![], keys(&["tls.cert", "tls.key"]))
        );
    }

    #[test]
    fn changing_channel_class_or_rooms_needs_restart() {
        let old = "[channels.a]\nrooms = ['a:{user}']\nclass = 'recoverable'
                   [channels.b]\nrooms = ['b']\nclass = 'live'
                   [node]\nname = 'n'";
        let applied = |new: &str| plan_reload(old, &format!("{new}\n[node]\nname = 'n'"));
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|it| format!("channels.{it}"))
                .collect::<Vec<_>>()
        };
        let a = "[channels.a]\nrooms = ['a:{user}']\nclass = 'recoverable'\n";
        let b = "[channels.b]\nrooms = ['b']\nclass = 'live'\n";
        let c = "[channels.c]\nrooms = ['c']\nclass = 'conflated'\n";
        let live = a.replace("recoverable", "live");
        let renamed_room = b.replace("'b'", "'e'");
        assert_eq!(applied(&format!("{a}{b}{c}")), (names(&["c"]), vec![]));
        assert_eq!(applied(a), (names(&["b"]), vec![]));
        assert_eq!(
            applied(&format!("{a}window = '9s'\n{b}")),
            (names(&["a"]), vec![])
        );
        assert_eq!(applied(b), (names(&["a"]), names(&["a"])));
        assert_eq!(applied(&format!("{live}{b}")), (vec![], names(&["a"])));
        assert_eq!(
            applied(&format!("{a}{renamed_room}")),
            (vec![], names(&["b"]))
        );
    }

    #[test]
    fn adding_a_channel_that_a_hook_follows_needs_restart() {
        let running = "hooks = [{ url = 'http://a/', secret = '0123456789abcdef', \
                       events = ['room-occupied:*', 'room-empty:*'] }]\n\
                       channels.a = { rooms = ['a'], class = 'live' }\n";
        let requested = format!("{running}channels.b = {{ rooms = ['b'], class = 'live' }}\n");
        let needs_restart = (vec![], vec!["channels.b".to_owned()]);
        assert_eq!(plan_reload(running, &requested), needs_restart);
        let is_closed = (needs_restart.1.clone(), needs_restart.1);
        assert_eq!(plan_reload(&requested, running), is_closed);
    }

    #[test]
    fn deleted_channel_is_closed_unless_another_one_gets_its_rooms() {
        let reload = |running: &Config, text: &str| {
            let plan = ReloadPlan::between(running, &parse_config(text)).unwrap();
            (plan.config, plan.applied_settings)
        };
        let other = "channels.b = { rooms = ['b'], class = 'live' }\n";
        let both = format!(
            "{other}channels.a = {{ rooms = ['a'], class = 'recoverable', guests = true }}"
        );
        let running = parse_config(&both);

        let (closed, _) = reload(&running, other);
        let channel = &closed.channels["a"];
        assert!(channel.is_closed() && !channel.guests && !closed.channels["b"].is_closed());
        assert_eq!(channel.class, DeliveryClass::Recoverable);
        assert!(reload(&closed, other).1.is_empty());
        assert_eq!(reload(&closed, &both).0.channels, running.channels);

        let renamed = both.replace("channels.a", "channels.c");
        assert_eq!(reload(&running, &renamed).0.channels, running.channels);
    }

    #[test]
    fn changing_presence_interval_needs_restart() {
        let channel = "[channels.a]\nrooms = ['a']\npresence = true\n";
        let change = plan_reload(channel, &format!("{channel}presence_interval = '1s'"));
        assert_eq!(change, (vec![], vec!["channels.a".to_owned()]));
    }

    #[test]
    fn changed_secret_is_detected_despite_redaction() {
        let text = |key| format!("[acme]\neab_hmac_key = '{key}'");
        let change = plan_reload(&text("0123456789abcdef"), &text("fedcba9876543210"));
        assert_eq!(change, (vec![], vec!["acme.eab_hmac_key".to_owned()]));
    }

    #[test]
    fn mongodb_settings_need_restart_except_snapshots() {
        let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
        let node = "[node]\nname = 'n'\n";
        let one = format!("{node}[mongodb]\nuri = 'mongodb://u:one@db/app'\n");
        let other = format!(
            "{node}[mongodb]\nuri = 'mongodb://u:other@db/app'\nsessions = 'logins'\ntimeout = '1s'
             [session]\nsecret = 'one'\ncache = '9s'
             [[mongodb.streams]]\nname = 's'\ncollection = 'c'\nevent = 'e'\nroom = 'r'"
        );
        let all = [
            "mongodb.uri",
            "mongodb.sessions",
            "mongodb.timeout",
            "session.secret",
            "session.cache",
            "mongodb.streams",
        ];
        assert_eq!(plan_reload(&one, &other), (vec![], names(&all)));

        let news = |limit: u32| {
            format!(
                "[channels.news]\nrooms = ['news']\nsnapshot.collection = 'news'
                 snapshot.limit = {limit}\n"
            )
        };
        let (few, many) = (one.clone() + &news(1), one.clone() + &news(9));
        assert_eq!(
            plan_reload(&few, &many),
            (names(&["channels.news"]), vec![])
        );
        // Adding MongoDB also gives the built-in channels their snapshots.
        let first = [
            "mongodb.uri",
            "channels.portfolio",
            "channels.trades",
            "channels.watchlist",
        ];
        assert_eq!(plan_reload(node, &one), (vec![], names(&first)));
    }

    #[test]
    fn inconsistent_reload_is_rejected() {
        let old = "[node]\nname = 'n'";
        let new = "[node]\nname = 'n'\n[[namespaces]]\nname = '/'\n[[namespaces]]\nname = '/b'
                   [channels.b]\nrooms = ['b']\nclass = 'live'\nnamespace = '/b'";
        let refused = ReloadPlan::between(&parse_config(old), &parse_config(new)).unwrap_err();
        let message = refused.to_string();
        assert!(message.contains("channels.b.namespace"), "{message}");
    }
}
