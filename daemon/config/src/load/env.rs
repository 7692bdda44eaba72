//! The environment: `TIDINGS_SECTION__KEY`, and a few names that others already set.

use tidings_base::shell_syntax::{self, Finding};

use super::super::channels::{CHANNEL_KEYS, PARAM_KEYS};
use super::super::keys::SECTIONS;
use super::super::problem::{Problem, nearest};
use super::super::{Namespace, Secret, Snapshot, Stored, defaults, value_type};
use super::raw_values::{self, Odd};
use super::service_links::is_service_link;
use super::{Loader, Place, Raw, Source, assign};

/// Names the configuration file when the command line does not.
pub const FILE_VARIABLE: &str = "TIDINGS_CONFIG";

/// Says where a node is to applications, which may share an environment with it.
const OF_APPLICATIONS: &str = "TIDINGS_URL";

/// What the names of all other variables of ours start with.
const PREFIX: &str = "TIDINGS_";

/// What those of channels start with.
pub(super) const CHANNELS: &str = "TIDINGS_CHANNELS__";

impl Loader {
    /// Applies one variable of the environment, if it is meant for us.
    pub(super) fn variable(&mut self, name: &str, value: &str) {
        if let Some(name) = name.strip_prefix('\u{feff}') {
            let what = "its file begins with a byte-order mark, which was left out";
            self.problems.remark(format!("{name}: {what}"));
            return self.variable(name, value);
        }
        if name == OF_APPLICATIONS {
            return;
        }
        let is_ours = name.starts_with(PREFIX) && !is_service_link(name, value);
        let is_ours = is_ours || ["PORT", "SESSION_SECRET"].contains(&name);
        let is_ours = is_ours || name == "DATABASE_URL" && is_of_mongodb(raw_values::meant(value));
        if let Some(odd) = Odd::find(value).filter(|_| is_ours) {
            let what = match (name, odd) {
                (_, Odd::Comment) => "it counts as part of the value",
                ("SESSION_SECRET", _) => "cookies count that are signed with that or without",
                (_, Odd::Quotes) if is_shared_secret(name) => "they count as part of the value",
                _ => "that was left out",
            };
            self.problems
                .remark(format!("{name} {}: {what}", odd.name()));
        }
        let value = match name {
            "SESSION_SECRET" => value,
            // No header can carry the end of a line.
            _ if is_shared_secret(name) => value.trim_end_matches(['\r', '\n']),
            _ => raw_values::meant(value),
        };
        match name {
            FILE_VARIABLE => {}
            "PORT" | "SESSION_SECRET" | "TIDINGS_API_KEY" | "TIDINGS_LOG" if value.is_empty() => {}
            "PORT" => self.port(value),
            "SESSION_SECRET" => self.session_secret(value),
            "TIDINGS_API_KEY" => self.setting(name, "auth", "api_key", value),
            "TIDINGS_LOG" => self.setting(name, "log", "level", value),
            "DATABASE_URL" if is_of_mongodb(value) => self.setting(name, "mongodb", "uri", value),
            _ if is_service_link(name, value) => {}
            _ => {
                if let Some(path) = name.strip_prefix(PREFIX) {
                    self.path(name, &path.to_ascii_lowercase(), value);
                }
            }
        }
    }

    /// A setting by its path, such as `listen__public` or `channels__watchlist__interval`.
    fn path(&mut self, variable: &str, path: &str, value: &str) {
        let steps: Vec<_> = path.split("__").collect();
        match steps[..] {
            ["namespaces"] => self.namespace_list(variable, value),
            ["channels", channel, ref path @ ..]
                if matches!(path, [_] | ["snapshot" | "stored", _] | ["params", _, _]) =>
            {
                self.channel_setting(variable, channel, path, value);
            }
            [section, key] => self.setting(variable, section, key, value),
            _ => self.unknown_variable(variable),
        }
    }

    fn setting(&mut self, variable: &str, section: &str, key: &str, value: &str) {
        let Some(section) = SECTIONS.iter().find(|known| known.name == section) else {
            return self.unknown_variable(variable);
        };
        let place = at(section.name, key, variable);
        assign(
            &mut self.config,
            section.keys,
            place,
            Raw::Env(value),
            &mut self.problems,
        );
    }

    fn namespace_list(&mut self, variable: &str, value: &str) {
        self.config.names_namespaces = true;
        self.config.namespaces.clear();
        for name in Raw::Env(value).list().unwrap_or_default() {
            match (value_type::NAMESPACE.read)(Raw::Env(&name)) {
                Ok(name) => self.config.namespaces.push(Namespace {
                    name,
                    linked: false,
                }),
                Err(_) => {
                    let what = format!("must be {}", value_type::NAMESPACE.allowed);
                    let place = at("namespaces", "name", variable);
                    self.problems
                        .add(place.problem(Some(Raw::Env(&name).to_string()), what));
                }
            }
        }
    }

    /// Changes one key of a channel, or of what it has; unlike a table in the file, it keeps the rest.
    fn channel_setting(&mut self, variable: &str, channel: &str, path: &[&str], value: &str) {
        let name = self.channel_called(channel, variable);
        let table = format!("channels.{name}");
        let draft = self.channels.entry(name.clone()).or_default();
        let (raw, problems) = (Raw::Env(value), &mut self.problems);
        match *path {
            ["snapshot", key] => {
                let of_profile = defaults::profile_snapshot(&name).filter(|_| self.is_profile);
                let snapshot = draft.snapshot.get_or_insert(of_profile.unwrap_or_default());
                let table = format!("{table}.snapshot");
                assign(
                    snapshot,
                    Snapshot::KEYS,
                    at(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["stored", key] => {
                let at_connect = self.config.mongodb.join_watchlists;
                let of_profile = defaults::profile_stored(&name, at_connect);
                let of_profile = of_profile.filter(|_| self.is_profile);
                let stored = draft.stored.get_or_insert(of_profile.unwrap_or_default());
                let table = format!("{table}.stored");
                assign(
                    stored,
                    Stored::KEYS,
                    at(&table, key, variable),
                    raw,
                    problems,
                );
            }
            ["params", param, key] => {
                let param = draft.variable_called(param);
                let table = format!("{table}.params.{param}");
                let param = draft.params.entry(param).or_default();
                assign(param, &PARAM_KEYS, at(&table, key, variable), raw, problems);
            }
            [key, ..] => assign(
                draft,
                &CHANNEL_KEYS,
                at(&table, key, variable),
                raw,
                problems,
            ),
            [] => {}
        }
    }

    /// The channel that is meant: names of variables know neither lower case nor hyphens.
    fn channel_called(&mut self, lowered: &str, variable: &str) -> String {
        let same = |name: &&String| name.to_ascii_lowercase().replace('-', "_") == lowered;
        if let Some(name) = self.channels.keys().find(same) {
            return name.clone();
        }
        self.check_channel_name(lowered, from(variable));
        lowered.to_owned()
    }

    fn port(&mut self, value: &str) {
        match value.parse() {
            Ok(port) => self.config.listen.public.set_port(port),
            Err(_) => {
                let what = "must be a port number from 0 to 65535".to_owned();
                let place = at("", "listen.public", "PORT");
                self.problems
                    .add(place.problem(Some(Raw::Env(value).to_string()), what));
            }
        }
    }

    fn session_secret(&mut self, value: &str) {
        if let Some(Finding::Refuse(what) | Finding::Warn(what)) =
            shell_syntax::in_secret(value, "write the value itself")
        {
            // The application has the same, so its cookies would not count without it.
            self.problems.remark(format!("SESSION_SECRET: {what}"));
        }
        let mut read = Vec::new();
        // The application may have the same text from another reader of the same file.
        if let Ok(Some(secret)) =
            (value_type::OPTIONAL_SECRET.read)(Raw::Env(raw_values::meant(value)))
        {
            read.push(secret);
        }
        let place = at("auth", "secrets", "SESSION_SECRET");
        match (value_type::OPTIONAL_SECRET.read)(Raw::Env(value)) {
            Ok(Some(secret)) if !read.contains(&secret) => read.insert(0, secret),
            Ok(_) => {}
            Err(_) => {
                let what = "must be a secret of 16 characters or more".to_owned();
                self.problems
                    .add(place.problem(Some(Secret::new(value).to_string()), what));
            }
        }
        read.retain(|secret| !self.config.auth.secrets.contains(secret));
        self.config.auth.secrets.append(&mut read);
    }

    fn unknown_variable(&mut self, variable: &str) {
        let keys = SECTIONS.iter().flat_map(|section| {
            section
                .keys
                .iter()
                .map(|key| format!("{PREFIX}{}__{}", section.name, key.name))
        });
        let names: Vec<_> = keys.map(|name| name.to_ascii_uppercase()).collect();
        let hint = match nearest(variable, names.iter().map(String::as_str)) {
            Some(name) => format!("; did you mean {name}?"),
            None => ";".to_owned(),
        };
        let what = format!("unknown{hint} settings are named {PREFIX}SECTION__KEY");
        self.problems.add(Problem {
            key: variable.to_owned(),
            value: None,
            source: None,
            what,
        });
    }
}

fn at<'a>(table: &'a str, name: &'a str, variable: &str) -> Place<'a> {
    Place {
        table,
        name,
        source: from(variable),
        beside: &[],
    }
}

fn from(variable: &str) -> Source {
    Source::Env(variable.to_owned())
}

/// Whether others prove who they are by the same text, byte for byte.
fn is_shared_secret(name: &str) -> bool {
    [
        "TIDINGS_API_KEY",
        "TIDINGS_AUTH__API_KEY",
        "TIDINGS_AUTH__SECRETS",
        "TIDINGS_SESSION__SECRET",
    ]
    .contains(&name)
}

/// Platforms set `DATABASE_URL` for databases of every kind.
fn is_of_mongodb(url: &str) -> bool {
    url.starts_with("mongodb://") || url.starts_with("mongodb+srv://")
}
