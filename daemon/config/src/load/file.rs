//! Settings from the TOML file.

use toml::{Table, Value};

use super::super::channels::{
    CHANNEL_KEYS, ChannelBuilder, NAMESPACE_KEYS, PARAM_KEYS, is_channel_name,
};
use super::super::keys::{ConfigKey, SECTIONS};
use super::super::{Hook, Namespace, Snapshot, Stored, Stream, problem};
use super::{Loader, Location, RawSetting, Source, assign};

impl Loader {
    /// Applies every table of the parsed file.
    pub(super) fn apply_file(&mut self, table: &Table) {
        for (name, value) in table {
            match name.as_str() {
                "channels" => self.apply_channels(value),
                "namespaces" => self.apply_namespaces(value),
                "hooks" => self.apply_hooks(value),
                name => self.apply_section(name, value),
            }
        }
    }

    fn apply_section(&mut self, name: &str, value: &Value) {
        let Some(section) = SECTIONS.iter().find(|section| section.name == name) else {
            let known = SECTIONS.iter().map(|section| section.name);
            let message = problem::unknown_key_message(
                name,
                known.chain(["hooks", "namespaces", "channels"]),
            );
            return self
                .problems
                .add(file_location("", name).problem(None, message));
        };
        let Some(table) = self.table(name, value) else {
            return;
        };
        for (key, value) in table {
            if (name, key.as_str()) == ("mongodb", "streams") {
                self.apply_streams(value);
                continue;
            }
            let (location, raw) = (file_location(name, key), RawSetting::File(value));
            assign(
                &mut self.config,
                section.keys,
                location,
                raw,
                &mut self.problems,
            );
        }
    }

    fn apply_namespaces(&mut self, value: &Value) {
        let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
        if items.is_empty() || !items.iter().all(Value::is_table) {
            let message = "must be one or more [[namespaces]] tables, each with name = \"/…\"";
            let displayed = Some(value.to_string());
            return self
                .problems
                .add(file_location("", "namespaces").problem(displayed, message.to_owned()));
        }
        self.config.names_namespaces = true;
        self.config.namespaces.clear();
        for item in items {
            let mut namespace = Namespace {
                name: String::new(),
                linked: false,
            };
            self.keys(&mut namespace, &NAMESPACE_KEYS, "namespaces", item);
            self.config.namespaces.push(namespace);
        }
    }

    fn apply_streams(&mut self, value: &Value) {
        let path = "mongodb.streams";
        let streams: Vec<Stream> =
            self.parse_table_array("mongodb", "streams", path, value, Stream::KEYS);
        self.config.mongodb.streams.extend(streams);
    }

    fn apply_hooks(&mut self, value: &Value) {
        let hooks: Vec<Hook> = self.parse_table_array("", "hooks", "hooks", value, Hook::KEYS);
        self.config.hooks.extend(hooks);
    }

    /// Parses an array of tables that all have the same keys.
    fn parse_table_array<T: Default>(
        &mut self,
        section: &str,
        name: &str,
        path: &str,
        value: &Value,
        keys: &[ConfigKey<T>],
    ) -> Vec<T> {
        let items = value.as_array();
        let Some(items) = items.filter(|items| items.iter().all(Value::is_table)) else {
            let message = format!("must be an array of tables, written as [[{path}]]");
            self.problems
                .add(file_location(section, name).problem(None, message));
            return Vec::new();
        };
        let read = |item| {
            let mut one = T::default();
            self.keys(&mut one, keys, path, item);
            one
        };
        items.iter().map(read).collect()
    }

    /// Applies each entry of `table` to `target`.
    fn keys<T>(&mut self, target: &mut T, keys: &[ConfigKey<T>], path: &str, table: &Value) {
        for (key, value) in self.table(path, table).into_iter().flatten() {
            let raw = RawSetting::File(value);
            assign(
                target,
                keys,
                file_location(path, key),
                raw,
                &mut self.problems,
            );
        }
    }

    /// Replaces all built-in channels with those in the file.
    fn apply_channels(&mut self, value: &Value) {
        let Some(table) = self.table("channels", value) else {
            return;
        };
        self.channels.clear();
        self.uses_default_channels = false;
        for (name, value) in table {
            let draft = self.parse_channel(name, value);
            self.channels.insert(name.clone(), draft);
        }
    }

    fn parse_channel(&mut self, name: &str, value: &Value) -> ChannelBuilder {
        let mut draft = ChannelBuilder::default();
        self.check_channel_name(name, Source::File);
        let path = format!("channels.{name}");
        for (key, value) in self.table(&path, value).into_iter().flatten() {
            match key.as_str() {
                "params" => self.apply_params(&path, value, &mut draft),
                "snapshot" => {
                    let snapshot = draft.snapshot.get_or_insert_default();
                    self.keys(snapshot, Snapshot::KEYS, &format!("{path}.snapshot"), value);
                }
                "stored" => {
                    let stored = draft.stored.get_or_insert_default();
                    self.keys(stored, Stored::KEYS, &format!("{path}.stored"), value);
                }
                key => {
                    let location = Location {
                        sibling_keys: &["params", "snapshot", "stored"],
                        ..file_location(&path, key)
                    };
                    let raw = RawSetting::File(value);
                    assign(&mut draft, &CHANNEL_KEYS, location, raw, &mut self.problems);
                }
            }
        }
        draft
    }

    fn apply_params(&mut self, channel: &str, value: &Value, draft: &mut ChannelBuilder) {
        let path = format!("{channel}.params");
        for (name, value) in self.table(&path, value).into_iter().flatten() {
            let param = draft.params.entry(name.clone()).or_default();
            self.keys(param, &PARAM_KEYS, &format!("{path}.{name}"), value);
        }
    }

    fn table<'v>(&mut self, path: &str, value: &'v Value) -> Option<&'v Table> {
        if !value.is_table() {
            let message = format!("must be a table, written as [{path}]");
            self.problems
                .add(file_location("", path).problem(None, message));
        }
        value.as_table()
    }

    pub(super) fn check_channel_name(&mut self, name: &str, source: Source) {
        if !is_channel_name(name) {
            let message = "a channel name must have 1 to 64 letters, digits, `_` or `-`".to_owned();
            self.problems.add(
                Location {
                    source,
                    ..file_location("channels", name)
                }
                .problem(None, message),
            );
        }
    }
}

fn file_location<'a>(table: &'a str, name: &'a str) -> Location<'a> {
    Location {
        table,
        name,
        source: Source::File,
        sibling_keys: &[],
    }
}
