//! Builds a [`Config`] from the file and the environment, collecting all problems.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use tidings_common::text_file;

use super::{
    Config, JwtSettings, RedactedUrl,
    channels::Channel,
    check, defaults,
    keys::ConfigKey,
    problem::{ConfigError, ProblemCollector, SettingProblem, unknown_key_message},
    source::{RawSetting, SettingSource},
    value_type::ValueCategory,
};

mod credentials;
mod env;
mod file;
mod raw_values;
mod secrets;
mod service_links;
mod suspicious;
#[cfg(test)]
mod tests;

pub use env::CONFIG_FILE_VAR;

/// A check that only the user of a table can make, such as whether a key can verify tokens.
pub struct TableCheck {
    /// Name of the table. The check is skipped if that has other problems.
    pub table: &'static str,
    /// Returns the problem, if there is one.
    pub run: fn(&Config) -> Result<(), String>,
}

impl Config {
    /// Loads `file`, or else the file named by `TIDINGS_CONFIG`, and applies `env` on top.
    ///
    /// Without a file, `env` is applied to the defaults.
    pub fn load(
        file: Option<&Path>,
        env: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        Self::load_with_checks(file, env, &[])
    }

    /// Like [`Self::load`], but also lists the problems that `checks` find.
    pub fn load_with_checks(
        file: Option<&Path>,
        env: impl IntoIterator<Item = (String, String)>,
        checks: &[TableCheck],
    ) -> Result<Self, ConfigError> {
        let env: BTreeMap<String, String> = env.into_iter().collect();
        let named = env.get(CONFIG_FILE_VAR).filter(|path| !path.is_empty());
        let text = match file.map(Path::to_owned).or(named.map(PathBuf::from)) {
            Some(path) => {
                let text = text_file::read(&path);
                text.map_err(|error| ConfigError::UnreadableFile { path, error })?
            }
            None => String::new(),
        };
        ConfigLoader::from_toml_and_env(&text, &env)?.finish(checks)
    }

    #[cfg(test)]
    pub(super) fn from_toml_and_env(
        text: &str,
        env: &BTreeMap<String, String>,
    ) -> Result<Self, ConfigError> {
        ConfigLoader::from_toml_and_env(text, env)?.finish(&[])
    }
}

/// Determines the data directory even if the rest of the configuration is invalid.
///
/// Returns `None` if the file that may set it is unreadable: the default directory could belong to
/// another node.
pub fn find_data_dir(
    file: Option<&Path>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Option<PathBuf> {
    const DATA_DIR_KEY: &str = "data_dir";
    let env: BTreeMap<String, String> = env.into_iter().collect();
    let named = |name: &str| {
        let text = env.get(name).filter(|text| !text.is_empty());
        text.map(PathBuf::from)
    };
    let dir = named("TIDINGS_NODE__DATA_DIR");
    let file = file.map(Path::to_owned).or_else(|| named(CONFIG_FILE_VAR));
    let (None, Some(file)) = (&dir, file) else {
        return Some(dir.unwrap_or_else(|| default_data_dir(&env)));
    };
    let text = text_file::read(&file).ok()?;
    let mentions_key =
        |line: &&str| line.contains(DATA_DIR_KEY) && !line.trim_start().starts_with('#');
    let dir = match (text.parse::<toml::Table>(), text.lines().find(mentions_key)) {
        (Ok(table), _) => table
            .get("node")
            .and_then(|node| node.get(DATA_DIR_KEY))
            .cloned(),
        // The file is not valid TOML, but this one line may still parse.
        (Err(_), Some(line)) => {
            let table: toml::Table = line.parse().ok()?;
            let dir = table
                .get(DATA_DIR_KEY)
                .or_else(|| table.get("node")?.get(DATA_DIR_KEY));
            Some(dir?.clone())
        }
        (Err(_), None) => None,
    };
    let dir = dir.as_ref().and_then(toml::Value::as_str);
    let dir = dir.map(PathBuf::from);
    Some(dir.unwrap_or_else(|| default_data_dir(&env)))
}

/// Returns the data directory to use when none is configured.
fn default_data_dir(env: &BTreeMap<String, String>) -> PathBuf {
    let service = Config::default().node.data_dir;
    let own = user_data_dir(env).filter(|_| !rustix::process::geteuid().is_root());
    own.map_or(service.clone(), |own| {
        choose_user_or_system_data_dir(own, service)
    })
}

/// Chooses the default data directory: the per-user one (`own`) if it already exists or the system
/// service's does not, otherwise the service's.
fn choose_user_or_system_data_dir(own: PathBuf, service: PathBuf) -> PathBuf {
    match own.exists() || !service.exists() {
        true => own,
        false => service,
    }
}

/// Returns the per-user data directory. Relative paths are ignored, as the XDG Base Directory
/// Specification requires.
fn user_data_dir(env: &BTreeMap<String, String>) -> Option<PathBuf> {
    let path = |name| {
        env.get(name)
            .map(PathBuf::from)
            .filter(|it| it.is_absolute())
    };
    let data = path("XDG_DATA_HOME").or_else(|| Some(path("HOME")?.join(".local/share")));
    Some(data?.join("tidings"))
}

/// Returns the process environment, converting invalid Unicode lossily.
pub fn process_env_vars() -> impl Iterator<Item = (String, String)> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (lossy(name), lossy(value)))
}

fn toml_error_to_config_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let start = error.span().map_or(0, |span| span.start);
    let line = 1 + text
        .bytes()
        .take(start)
        .filter(|byte| *byte == b'\n')
        .count();
    let mut message = error.message().replace('\n', ", ");
    // Text pasted from a web page may contain non-ASCII whitespace that looks like a space.
    let line_text = text.lines().nth(line - 1).unwrap_or_default();
    if let Some(c) = line_text
        .chars()
        .find(|c| c.is_whitespace() && !c.is_ascii())
    {
        let code = u32::from(c);
        message += &format!("; the line contains a non-ASCII whitespace character (U+{code:04X})");
    }
    ConfigError::Syntax { line, message }
}

/// Builder that starts from the default configuration and applies one setting at a time.
struct ConfigLoader {
    config: Config,
    channels: BTreeMap<String, Channel>,
    /// Whether `channels` still holds the built-in channels.
    uses_default_channels: bool,
    problems: ProblemCollector,
}

impl ConfigLoader {
    fn new() -> Self {
        let config = Config::default();
        Self {
            channels: config.channels.clone(),
            config,
            uses_default_channels: true,
            problems: ProblemCollector::default(),
        }
    }

    /// Parses `text` as TOML, then applies systemd credentials and finally the environment.
    fn from_toml_and_env(text: &str, env: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let table = text
            .parse()
            .map_err(|error| toml_error_to_config_error(text, &error))?;
        let mut loader = Self::new();
        loader.config.node.data_dir = default_data_dir(env);
        loader.apply_file(&table);
        if let Some(dir) = env.get(credentials::CREDENTIALS_DIR_VAR) {
            loader.apply_systemd_credentials(Path::new(dir));
        }
        // Channel variables go last because channel defaults depend on other settings.
        let is_channel_variable = |name: &str| name.starts_with(env::CHANNELS_ENV_PREFIX);
        let (channels, others): (Vec<_>, Vec<_>) =
            env.iter().partition(|(name, _)| is_channel_variable(name));
        for (name, value) in others.into_iter().chain(channels) {
            loader.apply_env_var(name, value);
        }
        Ok(loader)
    }

    /// Applies a setting from outside the file to the first `[auth.jwt]` table, which is added if
    /// there is none.
    fn apply_first_issuer_setting(&mut self, location: SettingLocation<'_>, raw: RawSetting<'_>) {
        let issuers = &mut self.config.auth.jwt;
        if issuers.is_empty() {
            issuers.push(JwtSettings::default());
        }
        parse_and_assign_setting(
            &mut issuers[0],
            JwtSettings::KEYS,
            location,
            raw,
            &mut self.problems,
        );
    }

    /// Fills in derived values and validates the configuration as a whole.
    fn finish(mut self, checks: &[TableCheck]) -> Result<Config, ConfigError> {
        let problems = &mut self.problems;
        let channels = self.channels.into_iter().map(|(name, draft)| {
            let channel = draft.build(&name, problems);
            (name, channel)
        });
        self.config.channels = channels.collect();
        self.config.has_built_in_channels = self.config.channels == defaults::built_in_channels();
        let mut linked = self.config.namespaces.iter().filter(|it| it.linked);
        if self.uses_default_channels && linked.any(|it| it.matches(defaults::MAIN_NAMESPACE)) {
            // The linked server handles all events, as it did before it was linked.
            self.config.channels.clear();
        }
        secrets::read_secret_files(&mut self.config, &mut self.problems);
        if self.uses_default_channels
            && self.config.mongodb.uri.is_some()
            && self.config.mongodb.snapshots
        {
            let join_watchlists = self.config.mongodb.join_watchlists;
            defaults::add_built_in_mongodb_defaults(&mut self.config.channels, join_watchlists);
        }
        self.config
            .tls
            .take_if(|tls| *tls == super::TlsPaths::default());
        check::check_setting_conflicts(&self.config, &mut self.problems);
        check::check_access(&self.config, &mut self.problems);
        for TableCheck { table, run } in checks {
            if !self.problems.has_problem_in(table)
                && let Err(message) = run(&self.config)
            {
                self.problems.add_error(SettingProblem {
                    key: (*table).to_owned(),
                    value: None,
                    source: None,
                    message,
                });
            }
        }
        self.config.load_warnings = self.problems.take_warnings();
        self.problems.into_result()?;
        self.config.file_digests = super::FileDigests::read(&self.config);
        Ok(self.config)
    }
}

/// Path and source of a setting, for error messages.
struct SettingLocation<'a> {
    /// Dotted path of the enclosing table; empty at the top level.
    table_path: &'a str,
    name: &'a str,
    source: SettingSource,
    /// Other keys that are valid in the enclosing table but parsed elsewhere. Listed in the error
    /// for an unknown key.
    sibling_keys: &'static [&'static str],
}

impl SettingLocation<'_> {
    fn dotted_key(&self) -> String {
        match self.table_path {
            "" => self.name.to_owned(),
            table => format!("{table}.{}", self.name),
        }
    }

    fn into_problem(self, value: Option<String>, message: String) -> SettingProblem {
        SettingProblem {
            key: self.dotted_key(),
            value,
            source: Some(self.source),
            message,
        }
    }
}

/// Parses `raw` into the matching key of `target`. Reports an unknown key or an invalid value.
fn parse_and_assign_setting<T>(
    target: &mut T,
    keys: &[ConfigKey<T>],
    location: SettingLocation<'_>,
    raw: RawSetting<'_>,
    problems: &mut ProblemCollector,
) {
    let Some(key) = keys.iter().find(|key| key.name == location.name) else {
        let known = keys.iter().map(|key| key.name);
        let message = unknown_key_message(
            location.name,
            known.chain(location.sibling_keys.iter().copied()),
        );
        return problems.add_error(location.into_problem(None, message));
    };
    if let Some(message) = suspicious::check_suspicious_value(key, &location, raw, problems) {
        return problems.add_error(location.into_problem(None, message));
    }
    let Err(invalid) = (key.parse_into)(target, raw) else {
        let months = raw
            .as_text()
            .filter(|_| key.category == ValueCategory::Duration);
        if let Some(text) = months.filter(|text| text.contains('M')) {
            let message = "`M` means months; use `m` for minutes";
            problems.add_warning(format!(
                "{}.{} = {text:?}: {message}",
                location.table_path, location.name
            ));
        }
        return;
    };
    let value = match raw.as_text() {
        _ if key.secret || raw.to_string().contains("PRIVATE KEY") => "***".to_owned(),
        Some(text) if text.contains("://") => format!("{:?}", RedactedUrl::new(text)),
        _ => raw.to_string(),
    };
    let message = match invalid.0.filter(|detail| !detail.contains("PRIVATE KEY")) {
        Some(detail) => format!("must be {} ({detail})", key.allowed_values),
        None => format!("must be {}", key.allowed_values),
    };
    problems.add_error(location.into_problem(Some(value), message));
}
