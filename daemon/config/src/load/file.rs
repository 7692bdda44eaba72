//! Settings from the TOML file.

use toml::{Table, Value};

use super::{
    super::{
        ChangeStreamSettings, ForwardAuthSettings, Hook, JwtSettings, Namespace, SnapshotQuery,
        StoredList, StreamEvent,
        channels::{CHANNEL_PARAM_KEYS, Channel, NAMESPACE_KEYS, is_valid_channel_name},
        keys::{ConfigKey, SECTIONS},
        problem,
    },
    ConfigLoader, RawSetting, SettingLocation, SettingSource, parse_and_assign_setting,
};

impl ConfigLoader {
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
                .add_error(file_setting_location("", name).into_problem(None, message));
        };
        let Some(table) = self.require_table(name, value) else {
            return;
        };
        for (key, value) in table {
            match (name, key.as_str()) {
                ("mongodb", "streams") => self.apply_mongodb_streams(value),
                ("auth", "jwt") => self.apply_jwt_issuers(value),
                ("auth", "forward") => {
                    let mut forward = ForwardAuthSettings::default();
                    let keys = ForwardAuthSettings::KEYS;
                    self.apply_table_entries(&mut forward, keys, "auth.forward", value);
                    self.config.auth.forward = Some(forward);
                }
                _ => parse_and_assign_setting(
                    &mut self.config,
                    section.keys,
                    file_setting_location(name, key),
                    RawSetting::TomlValue(value),
                    &mut self.problems,
                ),
            }
        }
    }

    /// Applies one `[auth.jwt]` table, or an array of them.
    fn apply_jwt_issuers(&mut self, value: &Value) {
        let tables = match value {
            Value::Table(_) => &Value::Array(vec![value.clone()]),
            _ => value,
        };
        self.config.auth.jwt =
            self.parse_table_array("auth", "jwt", "auth.jwt", tables, JwtSettings::KEYS);
    }

    fn apply_namespaces(&mut self, value: &Value) {
        let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
        if items.is_empty() || !items.iter().all(Value::is_table) {
            let message = "must be one or more [[namespaces]] tables, each with name = \"/…\"";
            let displayed = Some(value.to_string());
            return self.problems.add_error(
                file_setting_location("", "namespaces").into_problem(displayed, message.to_owned()),
            );
        }
        self.config.has_explicit_namespaces = true;
        self.config.namespaces.clear();
        for item in items {
            let mut namespace = Namespace {
                name: String::new(),
                linked: false,
            };
            self.apply_table_entries(&mut namespace, &NAMESPACE_KEYS, "namespaces", item);
            self.config.namespaces.push(namespace);
        }
    }

    fn apply_mongodb_streams(&mut self, value: &Value) {
        for table in self.require_table_array("mongodb", "streams", "mongodb.streams", value) {
            let stream = self.parse_stream(table);
            self.config.mongodb.streams.push(stream);
        }
    }

    fn parse_stream(&mut self, table: &Value) -> ChangeStreamSettings {
        let path = "mongodb.streams";
        let mut stream = ChangeStreamSettings::default();
        for (key, value) in self.require_table(path, table).into_iter().flatten() {
            if key == "events" {
                let events = "mongodb.streams.events";
                stream.events = self.parse_table_array(path, key, events, value, StreamEvent::KEYS);
                continue;
            }
            let location = SettingLocation {
                sibling_keys: &["events"],
                ..file_setting_location(path, key)
            };
            let (keys, raw) = (ChangeStreamSettings::KEYS, RawSetting::TomlValue(value));
            parse_and_assign_setting(&mut stream, keys, location, raw, &mut self.problems);
        }
        stream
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
        let items = self.require_table_array(section, name, path, value);
        let read = |item| {
            let mut one = T::default();
            self.apply_table_entries(&mut one, keys, path, item);
            one
        };
        items.iter().map(read).collect()
    }

    /// Applies each entry of `table` to `target`.
    fn apply_table_entries<T>(
        &mut self,
        target: &mut T,
        keys: &[ConfigKey<T>],
        path: &str,
        table: &Value,
    ) {
        for (key, value) in self.require_table(path, table).into_iter().flatten() {
            let raw = RawSetting::TomlValue(value);
            parse_and_assign_setting(
                target,
                keys,
                file_setting_location(path, key),
                raw,
                &mut self.problems,
            );
        }
    }

    /// Replaces all built-in channels with those in the file.
    fn apply_channels(&mut self, value: &Value) {
        let Some(table) = self.require_table("channels", value) else {
            return;
        };
        self.channels.clear();
        self.uses_default_channels = false;
        for (name, value) in table {
            let draft = self.parse_channel(name, value);
            self.channels.insert(name.clone(), draft);
        }
    }

    fn parse_channel(&mut self, name: &str, value: &Value) -> Channel {
        let mut draft = Channel::default();
        self.check_channel_name(name, SettingSource::File);
        let path = format!("channels.{name}");
        for (key, value) in self.require_table(&path, value).into_iter().flatten() {
            match key.as_str() {
                "params" => self.apply_channel_param_rules(&path, value, &mut draft),
                "snapshot" => {
                    let snapshot = draft.snapshot.get_or_insert_default();
                    self.apply_table_entries(
                        snapshot,
                        SnapshotQuery::KEYS,
                        &format!("{path}.snapshot"),
                        value,
                    );
                }
                "stored" => {
                    let stored = draft.stored.get_or_insert_default();
                    self.apply_table_entries(
                        stored,
                        StoredList::KEYS,
                        &format!("{path}.stored"),
                        value,
                    );
                }
                key => {
                    let location = SettingLocation {
                        sibling_keys: &["params", "snapshot", "stored"],
                        ..file_setting_location(&path, key)
                    };
                    let raw = RawSetting::TomlValue(value);
                    parse_and_assign_setting(
                        &mut draft,
                        Channel::KEYS,
                        location,
                        raw,
                        &mut self.problems,
                    );
                }
            }
        }
        draft
    }

    fn apply_channel_param_rules(&mut self, channel: &str, value: &Value, draft: &mut Channel) {
        let path = format!("{channel}.params");
        for (name, value) in self.require_table(&path, value).into_iter().flatten() {
            let param = draft.params.entry(name.clone()).or_default();
            self.apply_table_entries(param, &CHANNEL_PARAM_KEYS, &format!("{path}.{name}"), value);
        }
    }

    fn require_table_array<'v>(
        &mut self,
        section: &str,
        name: &str,
        path: &str,
        value: &'v Value,
    ) -> &'v [Value] {
        let items = value.as_array();
        let Some(items) = items.filter(|items| items.iter().all(Value::is_table)) else {
            let message = format!("must be an array of tables, written as [[{path}]]");
            self.problems
                .add_error(file_setting_location(section, name).into_problem(None, message));
            return &[];
        };
        items
    }

    fn require_table<'v>(&mut self, path: &str, value: &'v Value) -> Option<&'v Table> {
        if !value.is_table() {
            let message = format!("must be a table, written as [{path}]");
            self.problems
                .add_error(file_setting_location("", path).into_problem(None, message));
        }
        value.as_table()
    }

    pub(super) fn check_channel_name(&mut self, name: &str, source: SettingSource) {
        if !is_valid_channel_name(name) {
            let message = "a channel name must have 1 to 64 letters, digits, `_` or `-`".to_owned();
            self.problems.add_error(
                SettingLocation {
                    source,
                    ..file_setting_location("channels", name)
                }
                .into_problem(None, message),
            );
        }
    }
}

fn file_setting_location<'a>(table_path: &'a str, name: &'a str) -> SettingLocation<'a> {
    SettingLocation {
        table_path,
        name,
        source: SettingSource::File,
        sibling_keys: &[],
    }
}
