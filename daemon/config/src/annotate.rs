//! Renders the default configuration as commented TOML, for `tidings config`.

use super::channels::{CHANNEL_KEYS, ChannelBuilder, NAMESPACE_KEYS, PARAM_KEYS};
use super::keys::{ConfigKey, SECTIONS};
use super::{Channel, Class, Config, Hook, Param, Snapshot, Stored, Stream};

/// Column at which comments are wrapped.
const MAX_COMMENT_WIDTH: usize = 96;

const FILE_INTRO: &str = "Tidings configuration, with every setting at its default. Keep only the settings that you \
     change; omitted ones have the value shown here. Every setting can also be given as an \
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

const STORED_HELP: &str = "A per-user list of values in MongoDB to subscribe to, such as a watchlist. Requires a \
     channel with exactly one client-supplied variable.";

const STREAMS_HELP: &str = "Streams: turn changes in MongoDB into events. Add one [[mongodb.streams]] table for each \
     stream. Requires a replica set. In a cluster, each stream is read by one node at a time.";

const HOOKS_HELP: &str = "Hooks: application URLs that are notified of clients and reply to their events. Add one \
     [[hooks]] table for each URL.";

const PARAMS_HELP: &str =
    "Rules for the value that a client supplies for {VARIABLE}. The default is";

/// Returns a configuration file that documents every setting and sets it to its default.
pub fn annotated_defaults() -> String {
    let mut config = Config::default();
    // An empty name means "use the host name", which keeps the output machine-independent.
    config.node.name.clear();

    let mut out = TomlWriter::default();
    out.comment(FILE_INTRO);
    for section in &SECTIONS {
        out.text.push('\n');
        out.comment(section.help);
        out.line(&format!("[{}]", section.name));
        for key in section.keys {
            out.setting(key, &config);
        }
    }
    out.text.push('\n');
    out.comment(STREAMS_HELP);
    out.document_keys("  ", Stream::KEYS);
    out.text.push('\n');
    out.comment(HOOKS_HELP);
    out.document_keys("  ", Hook::KEYS);
    out.text.push('\n');
    out.comment(NAMESPACES_HELP);
    out.document_keys("  ", &NAMESPACE_KEYS);
    out.channels(&config);
    out.text
}

#[derive(Default)]
struct TomlWriter {
    text: String,
}

impl TomlWriter {
    fn channels(&mut self, config: &Config) {
        self.text.push('\n');
        self.comment(CHANNELS_HELP);
        self.document_keys("  ", &CHANNEL_KEYS);
        let default = inline_table(&Param::default());
        self.comment(&format!("  params.VARIABLE: {PARAMS_HELP} {default}."));
        self.document_keys("    ", &PARAM_KEYS);
        self.comment(&format!("  snapshot: {SNAPSHOT_HELP}"));
        self.document_keys("    ", Snapshot::KEYS);
        self.comment(&format!("  stored: {STORED_HELP}"));
        self.document_keys("    ", Stored::KEYS);
        for (name, channel) in &config.channels {
            self.line(&format!("\n[channels.{name}]"));
            self.channel(channel);
        }
    }

    fn channel(&mut self, channel: &Channel) {
        let draft = ChannelBuilder::from(channel);
        let is_relevant = |key: &&ConfigKey<ChannelBuilder>| match key.name {
            "interval" => channel.class == Class::Conflated,
            "window" | "max_entries" | "max_bytes" => draft.has_retention_setting(key.name),
            _ => true,
        };
        for key in CHANNEL_KEYS.iter().filter(is_relevant) {
            self.line(&format!("{} = {}", key.name, (key.show)(&draft)));
        }
        for (variable, param) in &channel.params {
            self.line(&format!("params.{variable} = {}", inline_table(param)));
        }
    }

    /// Documents `keys` in comments only, for tables that are absent by default.
    fn document_keys<T>(&mut self, indent: &str, keys: &[ConfigKey<T>]) {
        for key in keys {
            self.comment(&format!("{indent}{}: {}", key.name, key.help));
            self.comment(&format!("{indent}  Allowed: {}.", key.allowed));
        }
    }

    fn setting<T>(&mut self, key: &ConfigKey<T>, table: &T) {
        self.comment(key.help);
        self.comment(&format!("Allowed: {}.", key.allowed));
        self.line(&format!("{} = {}", key.name, (key.show)(table)));
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Writes `text` as a wrapped comment. Continuation lines keep the first line's indentation.
    fn comment(&mut self, text: &str) {
        let indent = &text[..text.len() - text.trim_start().len()];
        let mut line = format!("#{indent}");
        for word in text.split_whitespace() {
            if line.len() + 1 + word.len() > MAX_COMMENT_WIDTH {
                self.line(&line);
                line = format!("#{indent}");
            }
            line.push(' ');
            line.push_str(word);
        }
        self.line(&line);
    }
}

fn inline_table(param: &Param) -> String {
    let pairs: Vec<_> = PARAM_KEYS
        .iter()
        .map(|key| format!("{} = {}", key.name, (key.show)(param)))
        .collect();
    format!("{{ {} }}", pairs.join(", "))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use toml::Table;

    use super::*;

    fn repository_file(path: &str) -> String {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../..")
            .join(path);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    #[test]
    fn annotated_file_parses_as_default_config() {
        let read = Config::read(&annotated_defaults(), &BTreeMap::new()).unwrap();
        assert_eq!(read, Config::default());
    }

    #[test]
    fn annotated_file_contains_every_key() {
        let table: Table = annotated_defaults().parse().unwrap();
        for section in &SECTIONS {
            for key in section.keys {
                assert!(table[section.name].get(key.name).is_some(), "{}", key.name);
            }
        }
        assert_eq!(table.len(), SECTIONS.len() + 1, "sections and channels");
        let watchlist = &table["channels"]["watchlist"];
        // Per-channel retention overrides are omitted unless they are set.
        let optional = ["window", "max_entries", "max_bytes"];
        for key in &CHANNEL_KEYS {
            let is_present = watchlist.get(key.name).is_some();
            assert_eq!(is_present, !optional.contains(&key.name), "{}", key.name);
        }
        for key in &PARAM_KEYS {
            assert!(
                watchlist["params"]["symbol"].get(key.name).is_some(),
                "{}",
                key.name
            );
        }
    }

    #[test]
    fn comments_fit_max_width() {
        for line in annotated_defaults()
            .lines()
            .filter(|line| line.starts_with('#'))
        {
            assert!(line.len() <= MAX_COMMENT_WIDTH, "{line}");
        }
    }

    #[test]
    fn packaged_example_is_up_to_date() {
        let packaged = repository_file("packaging/tidings.toml");
        assert!(
            packaged == annotated_defaults(),
            "run `cargo run -- config > packaging/tidings.toml`"
        );
    }

    #[test]
    fn manual_documents_keys_of_repeatable_tables() {
        let manual = repository_file("docs/configuration.md");
        fn names<T>(keys: &[ConfigKey<T>]) -> Vec<&'static str> {
            keys.iter().map(|key| key.name).collect()
        }
        let tables = [
            names(&CHANNEL_KEYS),
            names(&PARAM_KEYS),
            names(Snapshot::KEYS),
            names(Stored::KEYS),
            names(Stream::KEYS),
            names(Hook::KEYS),
        ];
        for name in tables.concat() {
            let has_row = manual.contains(&format!("| `{name}` |"));
            assert!(has_row, "no row for the key {name}");
        }
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::assert_snapshot;

    use super::*;

    fn list<T>(table: &str, keys: &[ConfigKey<T>]) -> String {
        keys.iter()
            .map(|key| format!("{table}.{}\n", key.name))
            .collect()
    }

    #[test]
    fn setting_names_are_unchanged() {
        let sections = SECTIONS
            .iter()
            .map(|section| list(section.name, section.keys));
        let tables = [
            list("namespaces[]", &NAMESPACE_KEYS),
            list("channels.*", &CHANNEL_KEYS),
            list("channels.*.params.*", &PARAM_KEYS),
            list("channels.*.snapshot", Snapshot::KEYS),
            list("channels.*.stored", Stored::KEYS),
            list("mongodb.streams[]", Stream::KEYS),
            list("hooks[]", Hook::KEYS),
        ];
        assert_snapshot("settings", &sections.chain(tables).collect::<String>());
    }
}
