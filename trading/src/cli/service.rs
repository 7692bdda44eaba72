//! Gives root's commands the secrets of the `tidings-trader` service.

use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::ArgMatches;
use tidings_common::{
    service::{self, Access, ServiceError},
    text_file,
};

use crate::settings::{Settings, SettingsError};

/// Path of the service's settings file.
pub(super) const SERVICE_CONFIG_PATH: &str = "/etc/tidings-trader.toml";

/// Runs the command through systemd if it needs the service's secrets or sandbox. Returns `None`
/// if this process should run it.
pub(super) fn run_as_service_if_root(
    matches: &ArgMatches,
) -> Option<Result<ExitCode, ServiceError>> {
    let config = config_path(matches).filter(|it| *it == Path::new(SERVICE_CONFIG_PATH))?;
    let access = required_access(matches.subcommand_name()?, config)?;
    let unit = service::find_enterable("tidings-trader")?;
    let args: Vec<_> = env::args_os().skip(1).collect();
    Some(service::run_current_program(unit, access, &args))
}

/// Returns the settings file of a command that has one.
fn config_path(matches: &ArgMatches) -> Option<&Path> {
    if matches.ids().any(|id| id == "config") {
        return matches.get_one::<PathBuf>("config").map(PathBuf::as_path);
    }
    config_path(matches.subcommand()?.1)
}

fn required_access(command: &str, config: &Path) -> Option<Access> {
    // Other errors are reported here, so that those of `ExecReload=` are in the service's own log.
    let may_lack_secret = |error| {
        matches!(
            error,
            SettingsError::UnsetEnvVariable { .. } | SettingsError::InvalidSetting { .. }
        )
    };
    match command {
        "serve" => None,
        // Secrets from the shell cannot be passed on: any user can read a unit's variables.
        "check" if uses_variables(config) && Settings::load(config).is_ok() => None,
        "check" => Some(Access::Sandbox),
        "drill" => Settings::load(config)
            .is_err_and(may_lack_secret)
            .then_some(Access::Root),
        // An emergency command such as `halt` depends on systemd only if it has to.
        _ => Settings::load_api_address_and_key(config)
            .is_err_and(may_lack_secret)
            .then_some(Access::Root),
    }
}

/// Returns whether a secret in the settings has the form `{ env = "NAME" }`.
fn uses_variables(config: &Path) -> bool {
    fn has_variable(table: &toml::Table) -> bool {
        table.get("env").is_some_and(toml::Value::is_str)
            || table
                .values()
                .filter_map(toml::Value::as_table)
                .any(has_variable)
    }
    text_file::read(config).is_ok_and(|text| text.parse().is_ok_and(|it| has_variable(&it)))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn settings_file_is_found_in_nested_commands() {
        for (line, expected) in [
            ("trader halt", Some(SERVICE_CONFIG_PATH)),
            ("trader account list", Some(SERVICE_CONFIG_PATH)),
            ("trader order list --account ann --config a", Some("a")),
            ("trader exchange", None),
        ] {
            let matches = Cli::command().get_matches_from(line.split(' '));
            assert_eq!(config_path(&matches), expected.map(Path::new), "{line}");
        }
    }

    #[test]
    fn commands_enter_the_service_for_the_secrets_that_they_lack() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let inline = "'0123456789abcdef0123456789abcdef'";
        let (set, unset) = ("{ env = 'PATH' }", "{ env = 'UNSET_TEST_VARIABLE' }");
        let (root, sandbox) = (Some(Access::Root), Some(Access::Sandbox));
        for (api_key, gateway_key, expected) in [
            (inline, inline, [None, sandbox, None, None]),
            (inline, set, [None; 4]),
            (unset, "not TOML", [None, sandbox, None, None]),
            (inline, unset, [None, sandbox, root, None]),
            (unset, inline, [None, sandbox, root, root]),
        ] {
            let text = format!("api_key = {api_key}\ngateway.api_key = {gateway_key}");
            std::fs::write(&file, &text).unwrap();
            let commands = ["serve", "check", "drill", "halt"];
            assert_eq!(
                commands.map(|it| required_access(it, file.path())),
                expected,
                "{text}"
            );
        }
    }
}
