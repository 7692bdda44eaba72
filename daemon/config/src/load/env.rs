//! Settings from environment variables: `TIDINGS_SECTION__KEY`, plus conventional ones such as
//! `PORT`.

use tidings_common::shell_syntax::{self, UnexpandedShellSyntax};

use super::{
    super::{
        ForwardAuthSettings, Namespace, Secret, SnapshotQuery, StoredList,
        channels::{CHANNEL_PARAM_KEYS, Channel},
        defaults,
        keys::SECTIONS,
        problem::{SettingProblem, closest_known_name},
        value_type,
    },
    ConfigLoader, RawSetting, SettingLocation, SettingSource, parse_and_assign_setting,
    raw_values::{self, StrayEnvSyntax},
    service_links::is_container_injected_var,
};

/// Environment variable with the path of the configuration file, used if `--config` is absent.
pub const CONFIG_FILE_VAR: &str = "TIDINGS_CONFIG";

/// Variable that applications use to find a node. Ignored, as they may share its environment.
const CLIENT_URL_VAR: &str = "TIDINGS_URL";

/// Prefix of the environment variables that hold Tidings settings.
const ENV_PREFIX: &str = "TIDINGS_";

/// Prefix of variables that configure channels.
pub(super) const CHANNELS_ENV_PREFIX: &str = "TIDINGS_CHANNELS__";

impl ConfigLoader {
    /// Applies one environment variable, ignoring those that are not settings.
    pub(super) fn apply_env_var(&mut self, name: &str, value: &str) {
        if let Some(name) = name.strip_prefix('\u{feff}') {
            let message = "ignored a byte-order mark at the start of the environment file";
            self.problems.add_warning(format!("{name}: {message}"));
            return self.apply_env_var(name, value);
        }
        if name == CLIENT_URL_VAR {
            return;
        }
        let is_ours = name.starts_with(ENV_PREFIX) && !is_container_injected_var(name, value);
        let is_ours = is_ours || ["PORT", "SESSION_SECRET"].contains(&name);
        let is_ours = is_ours
            || name == "DATABASE_URL"
                && is_mongodb_url(raw_values::strip_quotes_and_whitespace(value));
        if let Some(artifact) = StrayEnvSyntax::detect(value).filter(|_| is_ours) {
            let message = match (name, artifact) {
                (_, StrayEnvSyntax::TrailingComment) => "it is treated as part of the value",
                ("SESSION_SECRET", _) => {
                    "cookies signed with either the raw or the stripped value are accepted"
                }
                (_, StrayEnvSyntax::Quotes) if is_shared_secret_var(name) => {
                    "they are treated as part of the value"
                }
                _ => "the extra characters were removed",
            };
            self.problems
                .add_warning(format!("{name} {}: {message}", artifact.description()));
        }
        let value = match name {
            "SESSION_SECRET" => value,
            // As in a secret's file, and as an HTTP header would lose it too.
            _ if is_shared_secret_var(name) => value.trim(),
            _ => raw_values::strip_quotes_and_whitespace(value),
        };
        match name {
            CONFIG_FILE_VAR => {}
            "PORT" | "SESSION_SECRET" | "TIDINGS_API_KEY" | "TIDINGS_LOG" if value.is_empty() => {}
            "PORT" => self.apply_public_port(value),
            "SESSION_SECRET" => self.apply_session_secret(value),
            "TIDINGS_API_KEY" => self.apply_env_setting(name, "auth", "api_key", value),
            "TIDINGS_LOG" => self.apply_env_setting(name, "log", "level", value),
            "DATABASE_URL" if is_mongodb_url(value) => {
                self.apply_env_setting(name, "mongodb", "uri", value)
            }
            _ if is_container_injected_var(name, value) => {}
            _ => {
                if let Some(path) = name.strip_prefix(ENV_PREFIX) {
                    self.apply_env_setting_by_path(name, &path.to_ascii_lowercase(), value);
                }
            }
        }
    }

    /// Applies a setting given by its path, such as `listen__public` or
    /// `channels__watchlist__interval`.
    fn apply_env_setting_by_path(&mut self, variable: &str, setting_path: &str, value: &str) {
        let steps: Vec<_> = setting_path.split("__").collect();
        match steps[..] {
            ["namespaces"] => self.apply_env_namespaces(variable, value),
            ["channels", channel, ref setting_path @ ..]
                if matches!(
                    setting_path,
                    [_] | ["snapshot" | "stored", _] | ["params", _, _]
                ) =>
            {
                self.apply_env_channel_setting(variable, channel, setting_path, value);
            }
            ["auth", "jwt", key] => {
                let location = env_setting_location("auth.jwt", key, variable);
                self.apply_first_issuer_setting(location, RawSetting::EnvString(value));
            }
            ["auth", "forward", key] => parse_and_assign_setting(
                self.config.auth.forward.get_or_insert_default(),
                ForwardAuthSettings::KEYS,
                env_setting_location("auth.forward", key, variable),
                RawSetting::EnvString(value),
                &mut self.problems,
            ),
            [section, key] => self.apply_env_setting(variable, section, key, value),
            _ => self.report_unknown_variable(variable),
        }
    }

    fn apply_env_setting(&mut self, variable: &str, section: &str, key: &str, value: &str) {
        let Some(section) = SECTIONS.iter().find(|known| known.name == section) else {
            return self.report_unknown_variable(variable);
        };
        let location = env_setting_location(section.name, key, variable);
        parse_and_assign_setting(
            &mut self.config,
            section.keys,
            location,
            RawSetting::EnvString(value),
            &mut self.problems,
        );
    }

    fn apply_env_namespaces(&mut self, variable: &str, value: &str) {
        self.config.has_explicit_namespaces = true;
        self.config.namespaces.clear();
        for name in RawSetting::EnvString(value).to_list().unwrap_or_default() {
            match (value_type::NAMESPACE_NAME_TYPE.parse_raw)(RawSetting::EnvString(&name)) {
                Ok(name) => self.config.namespaces.push(Namespace {
                    name,
                    linked: false,
                }),
                Err(_) => {
                    let message =
                        format!("must be {}", value_type::NAMESPACE_NAME_TYPE.allowed_values);
                    let location = env_setting_location("namespaces", "name", variable);
                    self.problems.add_error(
                        location
                            .into_problem(Some(RawSetting::EnvString(&name).to_string()), message),
                    );
                }
            }
        }
    }

    /// Overrides one key of a channel from an environment variable. Unlike `[channels]` in the
    /// file, this keeps all other channels and keys.
    fn apply_env_channel_setting(
        &mut self,
        variable: &str,
        channel: &str,
        path: &[&str],
        value: &str,
    ) {
        let name = self.resolve_channel_name(channel, variable);
        let table = format!("channels.{name}");
        let draft = self.channels.entry(name.clone()).or_default();
        let (raw, problems) = (RawSetting::EnvString(value), &mut self.problems);
        match *path {
            ["snapshot", key] => {
                let profile_default =
                    defaults::built_in_snapshot_query(&name).filter(|_| self.uses_default_channels);
                let snapshot = draft
                    .snapshot
                    .get_or_insert(profile_default.unwrap_or_default());
                let table = format!("{table}.snapshot");
                parse_and_assign_setting(
                    snapshot,
                    SnapshotQuery::KEYS,
                    env_setting_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["stored", key] => {
                let at_connect = self.config.mongodb.join_watchlists;
                let profile_default = defaults::built_in_subscription_list(&name, at_connect);
                let profile_default = profile_default.filter(|_| self.uses_default_channels);
                let stored = draft
                    .stored
                    .get_or_insert(profile_default.unwrap_or_default());
                let table = format!("{table}.stored");
                parse_and_assign_setting(
                    stored,
                    StoredList::KEYS,
                    env_setting_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["params", param, key] => {
                let param = draft.restore_variable_name_case(param);
                let table = format!("{table}.params.{param}");
                let param = draft.params.entry(param).or_default();
                parse_and_assign_setting(
                    param,
                    &CHANNEL_PARAM_KEYS,
                    env_setting_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            [key, ..] => parse_and_assign_setting(
                draft,
                Channel::KEYS,
                env_setting_location(&table, key, variable),
                raw,
                problems,
            ),
            [] => {}
        }
    }

    /// Maps a name from an environment variable, which has no case or hyphens, to a channel name.
    fn resolve_channel_name(&mut self, lowered: &str, variable: &str) -> String {
        let same = |name: &&String| name.to_ascii_lowercase().replace('-', "_") == lowered;
        if let Some(name) = self.channels.keys().find(same) {
            return name.clone();
        }
        self.check_channel_name(lowered, env_setting_source(variable));
        lowered.to_owned()
    }

    fn apply_public_port(&mut self, value: &str) {
        match value.parse() {
            Ok(port) => self.config.listen.public.set_port(port),
            Err(_) => {
                let message = "must be a port number from 0 to 65535".to_owned();
                let location = env_setting_location("", "listen.public", "PORT");
                self.problems.add_error(
                    location.into_problem(Some(RawSetting::EnvString(value).to_string()), message),
                );
            }
        }
    }

    fn apply_session_secret(&mut self, value: &str) {
        if let Some(UnexpandedShellSyntax::Reject(message) | UnexpandedShellSyntax::Warn(message)) =
            shell_syntax::check_unexpanded_secret(value, "write the value itself")
        {
            // Only a warning: the application signs its cookies with the same literal value.
            self.problems
                .add_warning(format!("SESSION_SECRET: {message}"));
        }
        let mut read = Vec::new();
        // Also accept the normalized value: the application's `.env` parser may have stripped it.
        if let Ok(Some(secret)) = (value_type::OPTIONAL_SECRET_TYPE.parse_raw)(
            RawSetting::EnvString(raw_values::strip_quotes_and_whitespace(value)),
        ) {
            read.push(secret);
        }
        let location = env_setting_location("auth", "secrets", "SESSION_SECRET");
        match (value_type::OPTIONAL_SECRET_TYPE.parse_raw)(RawSetting::EnvString(value)) {
            Ok(Some(secret)) if !read.contains(&secret) => read.insert(0, secret),
            Ok(_) => {}
            Err(_) => {
                let message = "must be a secret of 16 characters or more".to_owned();
                self.problems.add_error(
                    location.into_problem(Some(Secret::new(value).to_string()), message),
                );
            }
        }
        read.retain(|secret| !self.config.auth.secrets.contains(secret));
        self.config.auth.secrets.append(&mut read);
    }

    fn report_unknown_variable(&mut self, variable: &str) {
        let keys = SECTIONS.iter().flat_map(|section| {
            section
                .keys
                .iter()
                .map(|key| format!("{ENV_PREFIX}{}__{}", section.name, key.name))
        });
        let names: Vec<_> = keys.map(|name| name.to_ascii_uppercase()).collect();
        let hint = match closest_known_name(variable, names.iter().map(String::as_str)) {
            Some(name) => format!("; did you mean {name}?"),
            None => ";".to_owned(),
        };
        let message = format!("unknown{hint} settings are named {ENV_PREFIX}SECTION__KEY");
        self.problems.add_error(SettingProblem {
            key: variable.to_owned(),
            value: None,
            source: None,
            message,
        });
    }
}

fn env_setting_location<'a>(
    table_path: &'a str,
    name: &'a str,
    variable: &str,
) -> SettingLocation<'a> {
    SettingLocation {
        table_path,
        name,
        source: env_setting_source(variable),
        sibling_keys: &[],
    }
}

fn env_setting_source(variable: &str) -> SettingSource {
    SettingSource::Env(variable.to_owned())
}

/// Returns whether the variable holds a secret that must match another program's byte for byte.
fn is_shared_secret_var(name: &str) -> bool {
    [
        "TIDINGS_API_KEY",
        "TIDINGS_AUTH__API_KEY",
        "TIDINGS_AUTH__JWT__SECRET",
        "TIDINGS_AUTH__SECRETS",
        "TIDINGS_SESSION__SECRET",
    ]
    .contains(&name)
}

/// Returns whether `url` is a MongoDB URL. Platforms set `DATABASE_URL` for any kind of database.
fn is_mongodb_url(url: &str) -> bool {
    url.starts_with("mongodb://") || url.starts_with("mongodb+srv://")
}
