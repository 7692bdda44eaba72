//! Settings from environment variables: `TIDINGS_SECTION__KEY`, plus conventional ones such as
//! `CLUSTER_PORT`.

use tidings_common::shell_syntax::{self, Finding};

use super::super::channels::{CHANNEL_KEYS, PARAM_KEYS};
use super::super::keys::SECTIONS;
use super::super::problem::{Problem, closest_match};
use super::super::{Namespace, Secret, Snapshot, Stored, defaults, value_type};
use super::raw_values::{self, Artifact};
use super::service_links::is_service_link;
use super::{Loader, Location, RawSetting, Source, assign};

/// Environment variable with the path of the configuration file, used if `--config` is absent.
pub const CONFIG_FILE_VAR: &str = "TIDINGS_CONFIG";

/// Variable that applications use to find a node. Ignored, as they may share its environment.
const CLIENT_URL_VAR: &str = "TIDINGS_URL";

/// Prefix of all other Tidings variables.
const ENV_PREFIX: &str = "TIDINGS_";

/// Prefix of variables that configure channels.
pub(super) const CHANNELS_ENV_PREFIX: &str = "TIDINGS_CHANNELS__";

impl Loader {
    /// Applies one environment variable, ignoring those that are not settings.
    pub(super) fn apply_env_var(&mut self, name: &str, value: &str) {
        if let Some(name) = name.strip_prefix('\u{feff}') {
            let message = "ignored a byte-order mark at the start of the environment file";
            self.problems.warn(format!("{name}: {message}"));
            return self.apply_env_var(name, value);
        }
        if name == CLIENT_URL_VAR {
            return;
        }
        let is_ours = name.starts_with(ENV_PREFIX) && !is_service_link(name, value);
        let is_ours = is_ours || ["PORT", "SESSION_SECRET"].contains(&name);
        let is_ours =
            is_ours || name == "DATABASE_URL" && is_mongodb_url(raw_values::normalize(value));
        if let Some(artifact) = Artifact::detect(value).filter(|_| is_ours) {
            let message = match (name, artifact) {
                (_, Artifact::TrailingComment) => "it is treated as part of the value",
                ("SESSION_SECRET", _) => {
                    "cookies signed with either the raw or the stripped value are accepted"
                }
                (_, Artifact::Quotes) if is_shared_secret(name) => {
                    "they are treated as part of the value"
                }
                _ => "the extra characters were removed",
            };
            self.problems
                .warn(format!("{name} {}: {message}", artifact.description()));
        }
        let value = match name {
            "SESSION_SECRET" => value,
            // An HTTP header cannot contain a newline, so it cannot be part of the secret.
            _ if is_shared_secret(name) => value.trim_end_matches(['\r', '\n']),
            _ => raw_values::normalize(value),
        };
        match name {
            CONFIG_FILE_VAR => {}
            "PORT" | "SESSION_SECRET" | "TIDINGS_API_KEY" | "TIDINGS_LOG" if value.is_empty() => {}
            "PORT" => self.public_port(value),
            "SESSION_SECRET" => self.apply_session_secret(value),
            "TIDINGS_API_KEY" => self.apply_env_setting(name, "auth", "api_key", value),
            "TIDINGS_LOG" => self.apply_env_setting(name, "log", "level", value),
            "DATABASE_URL" if is_mongodb_url(value) => {
                self.apply_env_setting(name, "mongodb", "uri", value)
            }
            _ if is_service_link(name, value) => {}
            _ => {
                if let Some(path) = name.strip_prefix(ENV_PREFIX) {
                    self.path(name, &path.to_ascii_lowercase(), value);
                }
            }
        }
    }

    /// Applies a setting given by its path, such as `listen__public` or
    /// `channels__watchlist__interval`.
    fn path(&mut self, variable: &str, setting_path: &str, value: &str) {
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
            [section, key] => self.apply_env_setting(variable, section, key, value),
            _ => self.report_unknown_variable(variable),
        }
    }

    fn apply_env_setting(&mut self, variable: &str, section: &str, key: &str, value: &str) {
        let Some(section) = SECTIONS.iter().find(|known| known.name == section) else {
            return self.report_unknown_variable(variable);
        };
        let location = env_location(section.name, key, variable);
        assign(
            &mut self.config,
            section.keys,
            location,
            RawSetting::Env(value),
            &mut self.problems,
        );
    }

    fn apply_env_namespaces(&mut self, variable: &str, value: &str) {
        self.config.names_namespaces = true;
        self.config.namespaces.clear();
        for name in RawSetting::Env(value).list().unwrap_or_default() {
            match (value_type::NAMESPACE.read)(RawSetting::Env(&name)) {
                Ok(name) => self.config.namespaces.push(Namespace {
                    name,
                    linked: false,
                }),
                Err(_) => {
                    let message = format!("must be {}", value_type::NAMESPACE.allowed);
                    let location = env_location("namespaces", "name", variable);
                    self.problems
                        .add(location.problem(Some(RawSetting::Env(&name).to_string()), message));
                }
            }
        }
    }

    /// Overrides one key of a channel. Unlike `[channels]` in the file, this keeps the other
    /// settings.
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
        let (raw, problems) = (RawSetting::Env(value), &mut self.problems);
        match *path {
            ["snapshot", key] => {
                let profile_default =
                    defaults::profile_snapshot(&name).filter(|_| self.uses_default_channels);
                let snapshot = draft
                    .snapshot
                    .get_or_insert(profile_default.unwrap_or_default());
                let table = format!("{table}.snapshot");
                assign(
                    snapshot,
                    Snapshot::KEYS,
                    env_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["stored", key] => {
                let at_connect = self.config.mongodb.join_watchlists;
                let profile_default = defaults::profile_stored(&name, at_connect);
                let profile_default = profile_default.filter(|_| self.uses_default_channels);
                let stored = draft
                    .stored
                    .get_or_insert(profile_default.unwrap_or_default());
                let table = format!("{table}.stored");
                assign(
                    stored,
                    Stored::KEYS,
                    env_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["params", param, key] => {
                let param = draft.resolve_variable_name(param);
                let table = format!("{table}.params.{param}");
                let param = draft.params.entry(param).or_default();
                assign(
                    param,
                    &PARAM_KEYS,
                    env_location(&table, key, variable),
                    raw,
                    problems,
                );
            }
            [key, ..] => assign(
                draft,
                &CHANNEL_KEYS,
                env_location(&table, key, variable),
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
        self.check_channel_name(lowered, env_source(variable));
        lowered.to_owned()
    }

    fn public_port(&mut self, value: &str) {
        match value.parse() {
            Ok(port) => self.config.listen.public.set_port(port),
            Err(_) => {
                let message = "must be a port number from 0 to 65535".to_owned();
                let location = env_location("", "listen.public", "PORT");
                self.problems
                    .add(location.problem(Some(RawSetting::Env(value).to_string()), message));
            }
        }
    }

    fn apply_session_secret(&mut self, value: &str) {
        if let Some(Finding::Reject(message) | Finding::Warn(message)) =
            shell_syntax::check_secret(value, "write the value itself")
        {
            // Only a warning: the application signs its cookies with the same literal value.
            self.problems.warn(format!("SESSION_SECRET: {message}"));
        }
        let mut read = Vec::new();
        // Also accept the normalized value: the application's `.env` parser may have stripped it.
        if let Ok(Some(secret)) =
            (value_type::OPTIONAL_SECRET.read)(RawSetting::Env(raw_values::normalize(value)))
        {
            read.push(secret);
        }
        let location = env_location("auth", "secrets", "SESSION_SECRET");
        match (value_type::OPTIONAL_SECRET.read)(RawSetting::Env(value)) {
            Ok(Some(secret)) if !read.contains(&secret) => read.insert(0, secret),
            Ok(_) => {}
            Err(_) => {
                let message = "must be a secret of 16 characters or more".to_owned();
                self.problems
                    .add(location.problem(Some(Secret::new(value).to_string()), message));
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
        let hint = match closest_match(variable, names.iter().map(String::as_str)) {
            Some(name) => format!("; did you mean {name}?"),
            None => ";".to_owned(),
        };
        let message = format!("unknown{hint} settings are named {ENV_PREFIX}SECTION__KEY");
        self.problems.add(Problem {
            key: variable.to_owned(),
            value: None,
            source: None,
            message,
        });
    }
}

fn env_location<'a>(table: &'a str, name: &'a str, variable: &str) -> Location<'a> {
    Location {
        table,
        name,
        source: env_source(variable),
        sibling_keys: &[],
    }
}

fn env_source(variable: &str) -> Source {
    Source::Env(variable.to_owned())
}

/// Returns whether the variable holds a secret that must match another program's byte for byte.
fn is_shared_secret(name: &str) -> bool {
    [
        "TIDINGS_API_KEY",
        "TIDINGS_AUTH__API_KEY",
        "TIDINGS_AUTH__SECRETS",
        "TIDINGS_SESSION__SECRET",
    ]
    .contains(&name)
}

/// Returns whether `url` is a MongoDB URL. Platforms set `DATABASE_URL` for any kind of database.
fn is_mongodb_url(url: &str) -> bool {
    url.starts_with("mongodb://") || url.starts_with("mongodb+srv://")
}
