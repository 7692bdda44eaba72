//! Renders the default configuration as commented TOML, for `tidings config`.

#[cfg(test)]
mod reference;

use super::{
    ChangeStreamSettings, Channel, Config, ForwardAuthSettings, Hook, JwtSettings, ParamRule,
    SnapshotQuery, StoredList, StreamEvent,
    channels::{CHANNEL_PARAM_KEYS, NAMESPACE_KEYS},
    keys::{ConfigKey, SECTIONS},
};

/// Column at which comments are wrapped.
const MAX_COMMENT_WIDTH: usize = 96;

const CONFIG_FILE_HEADER: &str = "Tidings configuration, with every setting at its default. Keep only the settings that you \
     change; omitted ones have the value shown here. Most settings can also be given as an \
     environment variable, which takes precedence, for example \
     TIDINGS_LISTEN__PUBLIC=127.0.0.1:9000; separate list items with commas. An invalid or unknown \
     setting stops the program before it opens any port. Use `tidings check` to validate a \
     configuration without starting a node.";

const NAMESPACES_HELP: &str = "Namespaces: independent sets of rooms that share one connection. Add one [[namespaces]] \
     table for each namespace. If there are none, the gateway serves \"/\" until a Socket.IO \
     server is linked, which then takes over all namespaces. Namespaces that are not listed are \
     linked if any listed one is; otherwise connections to them are rejected.";

const CHANNELS_HELP: &str = "Channels: what clients can subscribe to. The channels below are the built-in ones for a \
     trading dashboard; defining any channel in this file replaces all of them. A channel NAME \
     defines the events `subscribe:NAME` and `unsubscribe:NAME`. Backends emit to its rooms and do \
     not need to know about the channel.";

const SNAPSHOT_HELP: &str = "A MongoDB query whose result is returned with the subscription. It runs after the client has \
     joined the rooms.";

const STORED_SUBSCRIPTIONS_HELP: &str = "A per-user list of values in MongoDB to subscribe to, such as a watchlist. Requires a \
     channel with exactly one client-supplied variable.";

const JWT_HELP: &str = "Tokens: clients may log in with a JWT that the application or its identity provider has \
     issued. Add an [auth.jwt] table, or one [[auth.jwt]] table for each issuer.";

const FORWARD_AUTH_HELP: &str =
    "Other logins: the node asks the application who a client is. Add an [auth.forward] table.";

const STREAMS_HELP: &str = "Streams: turn changes in MongoDB into events. Add one [[mongodb.streams]] table for each \
     stream. Requires a replica set. In a cluster, each stream is read by one node at a time.";

const STREAM_EVENTS_HELP: &str = "Event names for particular changes of a stream. The first entry that matches a change names \
     its event.";

const HOOKS_HELP: &str = "Hooks: application URLs that are notified of clients and reply to their events. Add one \
     [[hooks]] table for each URL.";

const PARAMS_HELP: &str =
    "Rules for the value that a client supplies for {VARIABLE}. The default is";

/// Returns a configuration file that documents every setting and sets it to its default.
pub fn render_annotated_default_config() -> String {
    let mut config = Config::default();
    // An empty name means "use the host name", which keeps the output machine-independent.
    config.node.name.clear();

    let mut out = TomlWriter::default();
    out.write_comment(CONFIG_FILE_HEADER);
    for section in &SECTIONS {
        out.text.push('\n');
        out.write_comment(section.help);
        out.write_line(&format!("[{}]", section.name));
        for key in section.keys {
            out.write_setting(key, &config);
        }
    }
    out.text.push('\n');
    out.write_comment(JWT_HELP);
    out.write_key_help_comments("  ", JwtSettings::KEYS);
    out.text.push('\n');
    out.write_comment(FORWARD_AUTH_HELP);
    out.write_key_help_comments("  ", ForwardAuthSettings::KEYS);
    out.text.push('\n');
    out.write_comment(STREAMS_HELP);
    out.write_key_help_comments("  ", ChangeStreamSettings::KEYS);
    out.write_comment(&format!("  events: {STREAM_EVENTS_HELP}"));
    out.write_key_help_comments("    ", StreamEvent::KEYS);
    out.text.push('\n');
    out.write_comment(HOOKS_HELP);
    out.write_key_help_comments("  ", Hook::KEYS);
    out.text.push('\n');
    out.write_comment(NAMESPACES_HELP);
    out.write_key_help_comments("  ", &NAMESPACE_KEYS);
    out.write_channels(&config);
    out.text
}

#[derive(Default)]
struct TomlWriter {
    text: String,
}

impl TomlWriter {
    fn write_channels(&mut self, config: &Config) {
        self.text.push('\n');
        self.write_comment(CHANNELS_HELP);
        self.write_key_help_comments("  ", Channel::KEYS);
        let default = format_inline_table(&ParamRule::default());
        self.write_comment(&format!("  params.VARIABLE: {PARAMS_HELP} {default}."));
        self.write_key_help_comments("    ", &CHANNEL_PARAM_KEYS);
        self.write_comment(&format!("  snapshot: {SNAPSHOT_HELP}"));
        self.write_key_help_comments("    ", SnapshotQuery::KEYS);
        self.write_comment(&format!("  stored: {STORED_SUBSCRIPTIONS_HELP}"));
        self.write_key_help_comments("    ", StoredList::KEYS);
        for (name, channel) in &config.channels {
            self.write_line(&format!("\n[channels.{name}]"));
            self.write_channel(channel);
        }
    }

    fn write_channel(&mut self, channel: &Channel) {
        let default = Channel::default();
        let is_relevant = |key: &&ConfigKey<Channel>| {
            matches!(key.name, "class" | "presence" | "namespace")
                || (key.values_differ)(channel, &default)
        };
        for key in Channel::KEYS.iter().filter(is_relevant) {
            self.write_line(&format!("{} = {}", key.name, (key.to_toml)(channel)));
        }
        for (variable, param) in &channel.params {
            self.write_line(&format!(
                "params.{variable} = {}",
                format_inline_table(param)
            ));
        }
    }

    /// Writes the help text and allowed values of each of `keys` as TOML comments, without setting
    /// them. Used for tables that are absent by default.
    fn write_key_help_comments<T>(&mut self, indent: &str, keys: &[ConfigKey<T>]) {
        for key in keys {
            self.write_comment(&format!("{indent}{}: {}", key.name, key.help));
            self.write_comment(&format!("{indent}  Allowed: {}.", key.allowed_values));
        }
    }

    fn write_setting<T>(&mut self, key: &ConfigKey<T>, table: &T) {
        self.write_comment(key.help);
        self.write_comment(&format!("Allowed: {}.", key.allowed_values));
        self.write_line(&format!("{} = {}", key.name, (key.to_toml)(table)));
    }

    fn write_line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Writes `text` as a wrapped comment. Continuation lines keep the first line's indentation.
    fn write_comment(&mut self, text: &str) {
        let indent = &text[..text.len() - text.trim_start().len()];
        let mut line = format!("#{indent}");
        for word in text.split_whitespace() {
            if line.len() + 1 + word.len() > MAX_COMMENT_WIDTH {
                self.write_line(&line);
                line = format!("#{indent}");
            }
            line.push(' ');
            line.push_str(word);
        }
        self.write_line(&line);
    }
}

fn format_inline_table(param: &ParamRule) -> String {
    let pairs: Vec<_> = CHANNEL_PARAM_KEYS
        .iter()
        .filter(|key| (key.to_toml)(param).as_str() != Some(""))
        .map(|key| format!("{} = {}", key.name, (key.to_toml)(param)))
        .collect();
    format!("{{ {} }}", pairs.join(", "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use toml::Table;

    use super::*;

    #[test]
    fn annotated_file_parses_as_default_config() {
        let read = Config::from_toml_and_env(&render_annotated_default_config(), &BTreeMap::new())
            .unwrap();
        assert_eq!(read, Config::default());
    }

    #[test]
    fn annotated_file_contains_every_key() {
        let table: Table = render_annotated_default_config().parse().unwrap();
        for section in &SECTIONS {
            for key in section.keys {
                assert!(table[section.name].get(key.name).is_some(), "{}", key.name);
            }
        }
        assert_eq!(table.len(), SECTIONS.len() + 1, "sections and channels");
        let watchlist = &table["channels"]["watchlist"];
        // Retention overrides and permissions are omitted unless they are set.
        let optional = [
            "per_event",
            "window",
            "max_entries",
            "max_bytes",
            "presence_interval",
            "presence_claims",
            "presence_state",
            "require",
            "guests",
            "history",
            "client_events",
        ];
        for key in Channel::KEYS {
            let is_present = watchlist.get(key.name).is_some();
            assert_eq!(is_present, !optional.contains(&key.name), "{}", key.name);
        }
        for key in &CHANNEL_PARAM_KEYS {
            let is_present = watchlist["params"]["symbol"].get(key.name).is_some();
            assert_eq!(is_present, key.name != "claim", "{}", key.name);
        }
    }

    #[test]
    fn comments_fit_max_width() {
        for line in render_annotated_default_config()
            .lines()
            .filter(|line| line.starts_with('#'))
        {
            assert!(line.len() <= MAX_COMMENT_WIDTH, "{line}");
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::assert_matches_golden_file;

    use super::*;

    fn list_key_paths<T>(table: &str, keys: &[ConfigKey<T>]) -> String {
        keys.iter()
            .map(|key| format!("{table}.{}\n", key.name))
            .collect()
    }

    #[test]
    fn setting_names_are_unchanged() {
        let sections = SECTIONS
            .iter()
            .map(|section| list_key_paths(section.name, section.keys));
        let tables = [
            list_key_paths("namespaces[]", &NAMESPACE_KEYS),
            list_key_paths("channels.*", Channel::KEYS),
            list_key_paths("channels.*.params.*", &CHANNEL_PARAM_KEYS),
            list_key_paths("channels.*.snapshot", SnapshotQuery::KEYS),
            list_key_paths("channels.*.stored", StoredList::KEYS),
            list_key_paths("mongodb.streams[]", ChangeStreamSettings::KEYS),
            list_key_paths("mongodb.streams[].events[]", StreamEvent::KEYS),
            list_key_paths("hooks[]", Hook::KEYS),
        ];
        assert_matches_golden_file("settings", &sections.chain(tables).collect::<String>());
    }
}
